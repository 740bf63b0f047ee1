//! Agents find each other in a cloud.
//!
//! The cloud is a Kubernetes API that the test serves. It is the one provider whose address has no default, so nothing
//! else can be called; the others are tested in `agent/discovery/tests`.

use std::process::Command;

use serde_json::{Value, json};
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

#[test]
fn a_server_finds_itself_and_a_client_agent_finds_the_server() {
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

    // It waits for the cloud's answer, and forms a cluster because there is no other machine.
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
