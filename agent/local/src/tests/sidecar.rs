//! Sidecar proxies that are registered as part of their services.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_config::definition::{CheckKind, ServiceDefinition, UnknownKeys};
use weft_proto::v1;

use super::world::{API, TokioClock, node, open, service};
use crate::{LocalConfig, LocalErrorKind, LocalService, LocalState};

fn web(id: &str, sidecar: Value) -> ServiceDefinition {
    service(json!({"ID": id, "Name": "web", "Port": 80, "Connect": {"SidecarService": sidecar}}))
}

fn at(local: &LocalState, id: &str) -> Arc<LocalService> {
    local.service(id).expect(id).0
}

fn port(local: &LocalState, id: &str) -> u32 {
    at(local, &format!("{id}-sidecar-proxy")).service.port
}

fn proxy(local: &LocalState, id: &str) -> Value {
    serde_json::from_str(&at(local, id).service.proxy_json).unwrap()
}

#[tokio::test(start_paused = true)]
async fn sidecar_inherits_defaults_from_service() {
    let local = open(None);
    let web = service(json!({
        "ID": "web-1", "Name": "web", "Port": 80, "Address": "10.1.1.1", "Tags": ["a"], "Meta": {"k": "v"},
        "Weights": {"Passing": 5, "Warning": 2}, "EnableTagOverride": true, "Token": "t",
        "Locality": {"Region": "eu"}, "Connect": {"SidecarService": {}}}));
    local.register_service(web, API).await.unwrap();
    let parent = at(&local, "web-1");
    let sidecar = at(&local, "web-1-sidecar-proxy");
    let parent_record = &parent.service;
    let record = &sidecar.service;
    assert_eq!(
        (record.name.as_str(), record.kind.as_str(), record.port),
        ("web-sidecar-proxy", "connect-proxy", 21_000)
    );
    assert_eq!(
        v1::Service {
            id: record.id.clone(),
            name: record.name.clone(),
            kind: record.kind.clone(),
            port: record.port,
            proxy_json: record.proxy_json.clone(),
            tagged_addresses: record.tagged_addresses.clone(),
            ..parent_record.clone()
        },
        *record,
        "all else is the service's"
    );
    assert_eq!(
        record.tagged_addresses.get("lan_ipv4").unwrap().port,
        21_000
    );
    assert_eq!((sidecar.token.as_str(), parent.is_sidecar), ("t", false));
    assert_eq!(
        proxy(&local, "web-1-sidecar-proxy"),
        json!({"DestinationServiceName": "web", "DestinationServiceID": "web-1", "LocalServiceAddress": "127.0.0.1",
            "LocalServicePort": 80, "MeshGateway": {}, "Expose": {}})
    );
    assert_eq!(parent_record.connect_json, "");
    let listening = local.check("service:web-1-sidecar-proxy:1").unwrap();
    let CheckKind::Tcp(tcp) = &listening.definition.kind else {
        panic!("{listening:?}")
    };
    assert_eq!(
        (listening.record.name.as_str(), tcp.address.as_str()),
        ("Connect Sidecar Listening", "10.1.1.1:21000")
    );
    let aliasing = local.check("service:web-1-sidecar-proxy:2").unwrap();
    assert_eq!(aliasing.record.name, "Connect Sidecar Aliasing web-1");
}

#[tokio::test(start_paused = true)]
async fn explicit_sidecar_settings_override_the_defaults() {
    let local = open(None);
    let sidecar = json!({"Name": "edge", "Port": 5000, "Tags": ["t"], "Meta": {"own": "1"}, "Token": "u",
        "Weights": {"Passing": 9}, "Check": {"TTL": "10s"},
        "Proxy": {"LocalServicePort": 81, "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9001}]}});
    local
        .register_service(web("w", sidecar), API)
        .await
        .unwrap();
    let edge = at(&local, "w-sidecar-proxy");
    let record = &edge.service;
    assert_eq!(
        (record.name.as_str(), record.port, record.tags.as_slice()),
        ("edge", 5000, ["t".to_owned()].as_slice())
    );
    assert_eq!(
        (
            record.meta.get("own").unwrap().as_str(),
            edge.token.as_str()
        ),
        ("1", "u")
    );
    assert_eq!(record.weights.as_ref().unwrap().passing, 9);
    assert_eq!(
        local.checks().keys().collect::<Vec<_>>(),
        ["service:w-sidecar-proxy"]
    );
    let proxy = proxy(&local, "w-sidecar-proxy");
    assert_eq!(proxy["LocalServicePort"], 81);
    assert_eq!(
        proxy["Upstreams"],
        json!([{"DestinationName": "db", "DestinationType": "service", "LocalBindPort": 9001, "MeshGateway": {}}])
    );
}

#[test]
fn invalid_sidecar_definitions_are_rejected() {
    let nested = json!({"Connect": {"SidecarService": {}}});
    for (sidecar, reason) in [
        (json!({"ID": "own"}), "service.sidecar.id"),
        (nested, "service.sidecar.nested"),
        (json!({"Port": 70_000}), "service.port"),
        (json!({"Connect": {"Native": true}}), "service.kind"),
        (json!({"Check": {"Interval": "1s"}}), "check.times"),
    ] {
        let body = json!({"Name": "w", "Connect": {"SidecarService": sidecar}});
        let refused = ServiceDefinition::parse(&body, UnknownKeys::Ignore).unwrap_err();
        assert_eq!(refused.reason(), reason, "{body}: {refused}");
    }
    let typo = json!({"name": "w", "connect": {"sidecar_service": {"prot": 1}}});
    assert_eq!(
        ServiceDefinition::parse(&typo, UnknownKeys::Refuse)
            .unwrap_err()
            .to_string(),
        "invalid config key Connect.SidecarService.prot (did you mean port?)"
    );
}

#[tokio::test(start_paused = true)]
async fn sidecar_ports_are_stable_and_reused_after_release() {
    let config = LocalConfig {
        sidecar_ports: Some(21_000..=21_001),
        ..LocalConfig::in_memory(node())
    };
    let local = LocalState::open(config, Arc::new(TokioClock::new())).unwrap();
    for id in ["a", "b", "a"] {
        local
            .register_service(web(id, json!({})), API)
            .await
            .unwrap();
    }
    assert_eq!((port(&local, "a"), port(&local, "b")), (21_000, 21_001));
    let full = local
        .register_service(web("c", json!({})), API)
        .await
        .unwrap_err();
    assert_eq!(full.kind(), LocalErrorKind::Invalid);
    assert!(
        full.to_string()
            .ends_with("none left in the configured range [21000, 21001]"),
        "{full}"
    );
    assert!(local.service("c").is_none(), "nothing changed");
    local.deregister_service("a").await.unwrap();
    assert!(local.service("a-sidecar-proxy").is_none());
    local
        .register_service(web("c", json!({})), API)
        .await
        .unwrap();
    assert_eq!(port(&local, "c"), 21_000);
}

#[tokio::test(start_paused = true)]
async fn sidecar_ports_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let all = |ids: &[&str]| ids.iter().map(|id| web(id, json!({}))).collect::<Vec<_>>();
    let local = open(Some(dir.path()));
    local
        .replace_files(all(&["f1", "f2"]), Vec::new())
        .await
        .unwrap();
    local
        .register_service(web("api", json!({})), API)
        .await
        .unwrap();
    // `f1` is removed, but `f2` keeps its port, because clients connect to it.
    local.replace_files(all(&["f2"]), Vec::new()).await.unwrap();
    let ports = |local: &LocalState| (port(local, "f2"), port(local, "api"));
    assert_eq!(ports(&local), (21_001, 21_002));
    drop(local);

    let local = open(Some(dir.path()));
    // A service registered before the files are read must not take a port saved for a sidecar in those files.
    local
        .register_service(web("early", json!({})), API)
        .await
        .unwrap();
    local
        .replace_files(all(&["new", "f2"]), Vec::new())
        .await
        .unwrap();
    assert_eq!(ports(&local), (21_001, 21_002));
    assert_eq!(
        (port(&local, "early"), port(&local, "new")),
        (21_000, 21_003)
    );
    assert_eq!(local.checks().len(), 8);
    local.deregister_service("api").await.unwrap();
    assert!(
        local.service("api-sidecar-proxy").is_none(),
        "it is still known as the service's"
    );
}

#[tokio::test(start_paused = true)]
async fn sidecar_is_deregistered_when_removed_from_config_file() {
    let local = open(None);
    let files = |sidecar: Value| {
        let web = json!({"name": "web", "port": 80, "connect": [{"sidecar_service": sidecar}]});
        vec![service(web)]
    };
    local
        .replace_files(files(json!([{}])), Vec::new())
        .await
        .unwrap();
    assert_eq!(local.checks().len(), 2);
    local
        .replace_files(files(Value::Null), Vec::new())
        .await
        .unwrap();
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["web"]);
    assert!(local.checks().is_empty());
}

#[tokio::test(start_paused = true)]
async fn standalone_proxy_with_sidecar_id_survives_service_removal() {
    let local = open(None);
    local
        .register_service(web("w", json!({})), API)
        .await
        .unwrap();
    let own = json!({"Name": "w-sidecar-proxy", "Kind": "connect-proxy", "Port": 1,
        "Proxy": {"DestinationServiceName": "w"}});
    local.register_service(service(own), API).await.unwrap();
    local.deregister_service("w").await.unwrap();
    assert!(local.service("w-sidecar-proxy").is_some());
}
