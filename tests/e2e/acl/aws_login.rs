//! Tests `weft login` with an AWS identity, against a fake STS on loopback. `tests/python/aws.py` verifies signatures.

use serde_json::json;
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text};

const CALLER: &str = "<GetCallerIdentityResponse><GetCallerIdentityResult>\
    <Arn>arn:aws:sts::111122223333:assumed-role/web/task-1</Arn><UserId>AROAWEB:task-1</UserId>\
    <Account>111122223333</Account></GetCallerIdentityResult></GetCallerIdentityResponse>";

#[test]
fn task_logs_in_through_client_agent_and_only_configured_endpoint_is_called() {
    let w = World::servers(1).clients(1).start();
    let identity = || FakeAgent::start(|_| Some((200, CALLER.to_owned())));
    let sts = identity();
    let other = identity();
    let credentials = FakeAgent::start(|_| {
        let found =
            json!({"AccessKeyId": "ASIATASK", "SecretAccessKey": "hidden", "Token": "session"});
        Some((200, found.to_string()))
    });
    let url = |server: &FakeAgent| format!("http://{}", server.address());
    let config = json!({
        "BoundIAMPrincipalARNs": ["arn:aws:iam::111122223333:role/web"], "ServerIDHeaderValue": "prod",
        "STSEndpoint": url(&sts), "IAMEndpoint": url(&sts),
    });
    let method = json!({"Name": "aws", "Type": "aws-iam", "Config": config});
    let rule = json!({"AuthMethod": "aws", "BindType": "service", "BindName": "${entity_name}"});
    for (path, body) in [("auth-method", method), ("binding-rule", rule)] {
        let path = format!("/v1/acl/{path}");
        w.at(1).put(&path, body.to_string()).unwrap().ok();
    }
    let login = |signed_for: &FakeAgent, flags: &[&str]| {
        let mut command = w.cli_command(11, "", &["login", "-method=aws"]);
        command
            .args(flags)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_ENDPOINT_URL", url(signed_for))
            .env("AWS_CONTAINER_CREDENTIALS_FULL_URI", url(&credentials));
        command.output().unwrap()
    };
    let flags = ["-aws-auto-bearer-token", "-aws-server-id-header-value=prod"];

    let output = login(&sts, &flags);
    assert!(output.status.success(), "{}", output_text(&output));
    let secret = String::from_utf8(output.stdout).unwrap();
    let own = w.at(1).with_token(secret.trim());
    let own = own.get("/v1/acl/token/self").unwrap().ok().json();
    assert_eq!(own["ServiceIdentities"][0]["ServiceName"], "web", "{own}");

    for (signed_for, flags, code, expected) in [
        (&other, &flags[..], 4, "login.aws.token"),
        (&sts, &flags[..1], 4, "login.aws.server_id"),
        (&sts, &flags[1..], 2, "aws-auto-bearer-token"),
    ] {
        let output = login(signed_for, flags);
        let text = output_text(&output);
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!([sts.requests(""), other.requests("")], [1, 0]);
}
