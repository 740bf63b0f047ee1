//! Tests that the proxy and container commands suggest the closest match for a misspelt name.

use std::process::{Command, Output};

use weft_base::platform::PlatformFeature;
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

fn run_against(agent: &FakeAgent, arguments: &[&str]) -> Output {
    Command::new(weft())
        .args(arguments)
        .args(["-http-addr", agent.address()])
        .output()
        .unwrap()
}

#[test]
fn containers_command_notes_local_scope_and_suggests_project() {
    let report = r#"{"Enabled": true, "Containers": [], "Projects": [{"Name": "shop-web-1", "Project": "shop"}]}"#;
    let agent = FakeAgent::start(move |_| Some((200, report.to_owned())));
    let listed = run_against(&agent, &["containers"]);
    let notes = String::from_utf8_lossy(&listed.stderr);
    assert!(
        notes.contains("only the containers of this agent's host"),
        "{notes}"
    );
    assert!(
        run_against(&agent, &["containers", "-o", "json"])
            .stderr
            .is_empty()
    );
    let text = output_text(&run_against(&agent, &["containers", "labels", "shpo"]));
    assert!(text.contains("did you mean shop?"), "{text}");
}

#[test]
fn misspelt_proxy_or_gateway_name_produces_suggestion() {
    let services = r#"-hcl=services = [
        { name = "orders", port = 8080, connect { sidecar_service {} } },
        { name = "edge", kind = "mesh-gateway", port = 8443 },
    ]"#;
    let w = World::servers(1).with(services).start();
    let mut cases = vec![
        (vec!["connect", "proxy", "-sidecar-for=ordres"], "orders"),
        (
            vec!["connect", "envoy", "-gateway=mesh", "-service=egde"],
            "edge",
        ),
    ];
    if PlatformFeature::TransparentCapture.is_supported() {
        cases.push((
            vec!["connect", "redirect-traffic", "-print", "-proxy-id=ordres"],
            "orders",
        ));
    }
    for (arguments, expected) in cases {
        let output = w.cli(1, &arguments);
        let text = output_text(&output);
        assert!(!output.status.success(), "{text}");
        assert!(
            text.contains(&format!("did you mean {expected}?")),
            "{text}"
        );
    }
}
