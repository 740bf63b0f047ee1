//! Tests that settings commonly found in production Consul config files take effect.

use std::process::Command;

use weft_harness::process::output_of;
use weft_harness::{World, acl, weft};

#[test]
fn auto_encrypt_requires_token_for_client_node() {
    let mut w = acl::denying(1).clients(1);
    let folder = w.path("tls");
    std::fs::create_dir(&folder).unwrap();
    for arguments in ["tls ca create", "tls cert create -server"] {
        output_of(
            Command::new(weft())
                .args(arguments.split(' '))
                .current_dir(&folder),
        )
        .unwrap();
    }
    let at = folder.display();
    let common = format!(
        "-hcl=ca_file = \"{at}/consul-agent-ca.pem\" verify_outgoing = true verify_server_hostname = true"
    );
    w.argument(1, &common);
    w.argument(
        1,
        format!(
            "-hcl=verify_incoming = true cert_file = \"{at}/dc1-server-consul-0.pem\" \
         key_file = \"{at}/dc1-server-consul-0-key.pem\" auto_encrypt {{ allow_tls = true }}"
        ),
    );
    w.restart(1);
    let token_for = |node: &str| {
        let token = acl::token(
            &w.at(1),
            &format!("node \"{node}\" {{ policy = \"write\" }}"),
        );
        format!("-hcl=acl {{ tokens {{ agent = \"{}\" }} }}", token.secret)
    };
    let foreign = token_for("other");
    let own = token_for(&w.node(11));

    w.argument(11, common);
    w.argument(11, "-hcl=auto_encrypt { tls = true }");
    w.argument(11, foreign);
    w.launch(11);
    w.until("the refusal", || {
        w.log(11).contains("rpc.agent_token").then_some(())
    });
    assert_ne!(w.at(11).put("/v1/kv/color", "red").unwrap().status, 200);

    w.stop(11);
    w.argument(11, own);
    w.restart(11);
    w.at(11).kv_put("color", "red");
}

#[test]
fn auto_reload_config_picks_up_changed_file() {
    let w = World::servers(1)
        .with("-hcl=auto_reload_config = true")
        .start();
    std::fs::write(
        w.config_dir(1).join("meta.hcl"),
        "node_meta { rack = \"7\" }",
    )
    .unwrap();
    w.until("the new metadata", || {
        (w.at(1).try_json("/v1/agent/self")?["Meta"]["rack"] == "7").then_some(())
    });
}

#[test]
fn gossip_from_outside_allowed_cidrs_is_rejected() {
    let mut w = World::plain(1).clients(1);
    w.argument(
        1,
        format!("-hcl=serf_lan_allowed_cidrs = [\"{}/32\"]", w.address(1)),
    );
    w.restart(1);
    w.launch(11);
    w.until("the refusal", || {
        w.log(1).contains("gossip.network").then_some(())
    });
    let members = w.at(1).get("/v1/agent/members").unwrap().json();
    assert_eq!(members.as_array().unwrap().len(), 1, "{members}");
}
