//! Tests a sidecar in an ECS task, with fakes of STS, the credentials endpoint and the task metadata on loopback.

use std::sync::{Arc, Mutex};

use serde_json::json;
use weft_harness::fake::FakeAgent;
use weft_harness::machines::with_only_loopback;
use weft_harness::mesh::{Application, ask};

use super::{DB_UPSTREAM, Sidecar, SidecarCluster};

const CALLER: &str = "<GetCallerIdentityResponse><GetCallerIdentityResult>\
    <Arn>arn:aws:sts::111122223333:assumed-role/db/task-1</Arn><UserId>AROADB:task-1</UserId>\
    <Account>111122223333</Account></GetCallerIdentityResult></GetCallerIdentityResponse>";
const TASK_ADDRESS: &str = "127.0.0.77";

/// Returns the metadata of a task with the containers `db` and `weft`.
fn task(desired_status: &str, health: &str) -> String {
    let networks = json!([{"NetworkMode": "awsvpc", "IPv4Addresses": [TASK_ADDRESS]}]);
    let container = |name: &str, health: &str| json!({"Name": name, "Type": "NORMAL", "KnownStatus": "RUNNING", "Health": {"status": health}, "Networks": networks});
    let task = json!({
        "Cluster": "shop", "TaskARN": "arn:aws:ecs:us-east-1:111122223333:task/shop/0123abcd", "Family": "db",
        "Revision": "1", "DesiredStatus": desired_status,
        "Containers": [container("db", health), container("weft", "UNKNOWN")],
    });
    task.to_string()
}

#[test]
#[ignore = "needs network namespaces"]
fn task_logs_in_with_its_role_and_takes_address_and_health_from_ecs() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        let url = |server: &FakeAgent| format!("http://{}", server.address());
        let sts = FakeAgent::start(|_| Some((200, CALLER.to_owned())));
        let credentials = FakeAgent::start(|_| {
            let found =
                json!({"AccessKeyId": "ASIATASK", "SecretAccessKey": "hidden", "Token": "session"});
            Some((200, found.to_string()))
        });
        let state = Arc::new(Mutex::new(task("RUNNING", "HEALTHY")));
        let current = state.clone();
        let metadata = FakeAgent::start(move |request| match request {
            "GET /v4/task" => Some((200, current.lock().unwrap().clone())),
            _ => Some((200, json!({"Name": "weft"}).to_string())),
        });
        let config = json!({
            "BoundIAMPrincipalARNs": ["arn:aws:iam::111122223333:role/db"], "ServerIDHeaderValue": "prod",
            "STSEndpoint": url(&sts), "IAMEndpoint": url(&sts),
        });
        let method = json!({"Name": "ecs", "Type": "aws-iam", "Config": config});
        let rule =
            json!({"AuthMethod": "ecs", "BindType": "service", "BindName": "${entity_name}"});
        for (path, body) in [("auth-method", method), ("binding-rule", rule)] {
            let path = format!("/v1/acl/{path}");
            w.at(1).put(&path, body.to_string()).unwrap().ok();
        }

        let _application = Application::start("db", "127.0.0.1:9001");
        let variables = [
            ("AUTH_METHOD", "ecs"),
            ("AWS_LOGIN", "true"),
            ("AWS_SERVER_ID", "prod"),
            ("AWS_STS_ENDPOINT", &url(&sts)),
            ("PORT", "9001"),
            ("CHECK", "none"),
            ("$AWS_EC2_METADATA_DISABLED", "true"),
            ("$AWS_CONTAINER_CREDENTIALS_FULL_URI", &url(&credentials)),
            (
                "$ECS_CONTAINER_METADATA_URI_V4",
                &format!("{}/v4", url(&metadata)),
            ),
        ];
        let db = Sidecar::start(w, 1, "db", &variables);
        db.wait_for("/health");
        let _web = cluster.web();
        assert_eq!(ask(DB_UPSTREAM).unwrap(), "db");
        let instance = &cluster.list("/v1/catalog/service/db")[0];
        assert_eq!(instance["Address"], TASK_ADDRESS);
        assert_eq!(instance["ServiceMeta"]["ecs-task"], "0123abcd");

        for (desired_status, health, status, output) in [
            (
                "RUNNING",
                "UNHEALTHY",
                "critical",
                "the container db is unhealthy",
            ),
            ("RUNNING", "HEALTHY", "passing", "the task is healthy"),
            ("STOPPED", "HEALTHY", "critical", "ECS is stopping the task"),
        ] {
            *state.lock().unwrap() = task(desired_status, health);
            w.until(output, || {
                let check = &cluster.list("/v1/health/checks/db")[0];
                (check["Status"] == status && check["Output"] == output).then_some(())
            });
        }
    });
}
