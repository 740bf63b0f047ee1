//! Tests for selecting the port and the guarding service of a call to a pod.

use serde_json::{Value, json};

use super::containers::in_container;
use super::*;
use crate::config::HttpSettings;
use crate::plan::{ContainerPlan, PodPlan};
use crate::shard::pod_ports::PodCall;

/// Builds one of the test pod's services, using HTTP and the default port 80.
async fn name(service: &str, sources: &Value, mut ports: Value) -> Arc<MeshService> {
    let mesh = TestMesh::new(CLUSTER);
    let mut node = Node::new(&mesh);
    node.http = Some(HttpSettings::default());
    node.ports.insert(
        "raw".to_owned(),
        TcpOrUnixAddress::Tcp(([10, 244, 1, 7], 7000).into()),
    );
    node.add_service(
        &mesh,
        service,
        ([10, 244, 1, 7], 80).into(),
        &sources.to_string(),
    )
    .await;
    ports["Id"] = service.into();
    let pod = PodPlan {
        address: [10, 244, 1, 7].into(),
        second_address: None,
        name: serde_json::from_value(ports).unwrap(),
        is_caller: false,
    };
    in_container(
        &node.configured(&format!("{service}-proxy")),
        ContainerPlan {
            pod: Some(pod),
            ..ContainerPlan::default()
        },
    )
}

fn web(call: PodCall) -> AuthenticatedCaller {
    let id = SpiffeId::parse("spiffe://test.consul/ns/default/dc/dc1/svc/web").unwrap();
    AuthenticatedCaller {
        at_pod: Some(call),
        ..AuthenticatedCaller::here(id)
    }
}

fn source(name: &str, action: &str) -> Value {
    json!([{"Name": name, "Action": action}])
}

#[tokio::test]
async fn pod_port_is_guarded_by_most_specific_intention() {
    let none = source("other", "allow");
    let allow = source("web", "allow");
    let deny = source("web", "deny");
    for (of_account, of_service, port, expected) in [
        (&none, &none, 80, Some("db")),
        (&none, &allow, 80, Some("db")),
        (&allow, &none, 80, Some("account")),
        (&allow, &source("*", "deny"), 80, Some("account")),
        (&source("*", "allow"), &deny, 80, Some("db")),
        (&deny, &allow, 80, Some("account")),
        (&none, &allow, 22, Some("account")),
        (&allow, &allow, 9090, None),
    ] {
        let account = name("account", of_account, json!({"AllPortsExcept": [9090]})).await;
        let db = name("db", of_service, json!({"Ports": [{"Port": 80}]})).await;
        let config = RunningConfig {
            services: vec![account, db.clone()],
            ..RunningConfig::default()
        };
        let guard = |call| web(call).guard(&config, &db).map(|guard| &*guard.name);
        assert_eq!(
            guard(PodCall::Address(([10, 244, 1, 7], port).into())),
            expected,
            "{of_account} {of_service} {port}"
        );
        assert_eq!(guard(PodCall::Name([10, 244, 1, 7].into())), Some("db"));
    }
}

#[tokio::test]
async fn pod_call_keeps_ip_version_and_rejects_numbered_ports() {
    let ports = json!({"Ports": [{"Port": 80}, {"Port": 7000, "Protocol": "Tcp"}]});
    let db = name("db", &source("web", "allow"), ports).await;
    let by_name = PodCall::Name("fd00::7".parse().unwrap());
    let by_address = PodCall::Address(([10, 244, 1, 7], 22).into());
    for (call, requested, expected) in [
        (by_name, None, Some(("[fd00::7]:80", true))),
        (by_name, Some("raw"), Some(("[fd00::7]:7000", false))),
        (by_name, Some("unknown"), None),
        (by_name, Some("@22"), None),
        (by_name, Some("@127.0.0.1:22"), None),
        (
            by_address,
            Some("@127.0.0.1:80"),
            Some(("10.244.1.7:22", false)),
        ),
    ] {
        let port = web(call).port_of(&db, requested);
        let reached = db.application_at(port.as_deref()).map(|at| at.to_string());
        assert_eq!(
            reached
                .as_deref()
                .map(|at| (at, db.is_http_at(port.as_deref()))),
            expected,
            "{requested:?}"
        );
    }
}
