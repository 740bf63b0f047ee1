//! Tests cloud auto-join.
//!
//! The test serves a fake Kubernetes API. Kubernetes is the only provider without a default address, so the test cannot
//! accidentally contact a real service. The other providers are tested in `agent/discovery/tests`.

use std::process::Command;

use serde_json::{Value, json};
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

#[test]
fn server_and_client_discover_server_through_kubernetes_api() {
    let mut w = World::plain(1);
    let server = w.address(1);
    let pods = json!({"items": [
        {"status": {"phase": "Running", "podIP": server}},
        {"status": {"phase": "Failed", "podIP": "192.0.2.1"}},
    ]});
    let cloud = FakeAgent::start(move |request| {
        let list = "GET /api/v1/namespaces/default/pods?labelSelector=app%3Dweft&";
        let status = if request.starts_with(list) { 200 } else { 404 };
        Some((status, pods.to_string()))
    });
    let config = json!({
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", cloud.address())}}],
        "users": [{"name": "test", "user": {"token": "abc"}}],
    });
    let file = w.path("kubeconfig");
    std::fs::write(&file, config.to_string()).unwrap();
    let query = format!(
        "provider=k8s kubeconfig={} label_selector=\"app=weft\"",
        file.display()
    );

    // The server waits for the discovery result, then bootstraps a cluster because it finds only itself.
    w.argument(1, format!("-retry-join={query}"));
    let mut w = w.start();

    w.add_client(11);
    let address = w.address(11);
    let mut agent = Command::new(weft());
    agent
        .args(["agent", "-node=c11"])
        .arg(format!("-data-dir={}", w.data_dir(11).display()))
        .arg(format!("-bind={address}"))
        .arg(format!("-client={address}"))
        .arg(format!("-retry-join={query}"))
        .env_clear();
    w.launch_as(11, agent);
    w.wait_passing(11);

    let discover = |query: &str| {
        let mut command = Command::new(weft());
        command.args(["discover", query, "-o", "json"]).env_clear();
        command.output().unwrap()
    };
    let output = discover(&query);
    assert!(output.status.success(), "{}", output_text(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        found,
        json!({"Provider": "k8s", "Addresses": [w.address(1)]})
    );
    let output = discover(&query.replace("app=weft", "app=other"));
    assert_eq!(output.status.code(), Some(4), "{}", output_text(&output));
}
