//! Tests that `weft init` creates a TLS-only cluster that rejects agents without its keys and certificates.

use std::path::Path;
use std::process::Command;

use weft_harness::profile::ClusterFiles;
use weft_harness::{World, output_text, weft};

#[test]
fn servers_configured_by_weft_init_form_cluster_and_serve_https() {
    let w = World::servers(3).start();
    w.at(2).kv_put("color", "red");
    let keys = w.path("keys");
    let address = format!("https://{}:8501", w.address(3));
    let ask = |arguments: &[&str]| {
        let mut command = Command::new(weft());
        command
            .args(arguments)
            .current_dir(&keys)
            .env_clear()
            .env("CONSUL_HTTP_TOKEN", w.token())
            .env("CONSUL_HTTP_ADDR", &address);
        command.output().unwrap()
    };
    let with_all = [
        "kv",
        "get",
        "-ca-file=consul-agent-ca.pem",
        "-client-cert=dc1-cli-consul-0.pem",
        "-client-key=dc1-cli-consul-0-key.pem",
        "color",
    ];
    let printed = ask(&with_all);
    assert_eq!(
        String::from_utf8_lossy(&printed.stdout).trim(),
        "red",
        "{}",
        output_text(&printed)
    );
    let without_certificate = ask(&["kv", "get", "-ca-file=consul-agent-ca.pem", "color"]);
    assert!(
        !without_certificate.status.success(),
        "HTTPS asks for a certificate: {}",
        output_text(&without_certificate)
    );
    let without_ca = ask(&[
        "kv",
        "get",
        "-client-cert=dc1-cli-consul-0.pem",
        "-client-key=dc1-cli-consul-0-key.pem",
        "color",
    ]);
    assert!(
        !without_ca.status.success(),
        "nobody trusts an unknown CA: {}",
        output_text(&without_ca)
    );
}

#[test]
fn agent_without_cluster_keys_is_rejected_with_reason() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    let key = w.files().gossip_key();
    w.add(4);
    let address = w.address(4);
    let other = w.path("other-keys");
    let other_key = ClusterFiles::unrelated(&other, "s4", &address).gossip_key();

    let of_other_ca = std::fs::read_to_string(other.join("weft.hcl"))
        .unwrap()
        .replace(&other_key, &key);
    std::fs::write(other.join("weft.hcl"), of_other_ca).unwrap();
    let clear = format!("-hcl=encrypt = \"{key}\"");
    let strange_gossip = format!("-hcl=encrypt = \"{other_key}\"");
    let other_ca = format!("-config-dir={}", other.display());
    for (what, arguments, expected) in [
        ("no certificate", vec![clear], &["TLS", "tls"][..]),
        (
            "a certificate of another CA",
            vec![other_ca],
            &["certificate", "UnknownIssuer", "UnknownCA"],
        ),
        (
            "another gossip key",
            vec![strange_gossip],
            &["key", "encrypt"],
        ),
        ("no gossip key", vec![], &["key", "encrypt"]),
    ] {
        w.add(4);
        w.keep_outside(4);
        let data_dir = w.path(&format!("outside {what}"));
        w.keep_data_in(4, &data_dir);
        for argument in arguments {
            w.argument(4, argument);
        }
        let before = w.log(4).len();
        w.launch(4);
        w.until(&format!("{what}: the reason"), || {
            let log = w.log(4)[before..].to_owned();
            let reasons: Vec<_> = log
                .lines()
                .filter(|line| {
                    line.contains("no cluster yet")
                        || line.contains("no address to join")
                        || line.contains("[WARN]")
                        || line.contains("[ERROR]")
                })
                .collect();
            let printed = reasons
                .iter()
                .find(|line| expected.iter().any(|word| line.contains(word)))?;
            println!("{what}: {printed}");
            Some(())
        });
        let servers = w.raft_servers(1);
        assert_eq!(servers.len(), 3, "{what}: {servers:?}");
        let outside = w.at(4).get("/v1/kv/color?stale");
        assert!(
            !outside.is_ok_and(|reply| reply.status == 200),
            "{what}: it has no data"
        );
        w.kill(4);
    }
    assert_eq!(w.at(2).kv_get("color", "").as_deref(), Some("red"));
}

#[test]
fn client_agent_needs_certificate_from_cluster_ca() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    let keys = w.path("keys");
    let other = w.path("other-keys");
    ClusterFiles::unrelated(&other, "s1", "127.0.0.1");
    let key = w.files().gossip_key();
    let tls = |ca: &Path, certificate: Option<&Path>| {
        let file = |dir: &Path, name: &str| dir.join(name).display().to_string();
        let certificate = certificate.map_or_else(String::new, |dir| {
            format!(
                "cert_file = \"{}\" key_file = \"{}\"",
                file(dir, "dc1-cli-consul-0.pem"),
                file(dir, "dc1-cli-consul-0-key.pem")
            )
        });
        format!(
            "tls {{ internal_rpc {{ ca_file = \"{}\" {certificate} verify_outgoing = true }} }}",
            file(ca, "consul-agent-ca.pem")
        )
    };
    for (n, what, config, expected) in [
        (11, "a certificate", tls(&keys, Some(&keys)), None),
        (12, "clear text", String::new(), Some("requires TLS")),
        (13, "no certificate", tls(&keys, None), Some("ertificate")),
        (
            14,
            "a certificate of another CA",
            tls(&keys, Some(&other)),
            Some("UnknownCA|ertificate"),
        ),
        (
            15,
            "trust in another CA",
            tls(&other, Some(&other)),
            Some("not signed by a CA"),
        ),
    ] {
        w.add_client(n);
        w.keep_outside(n);
        w.argument(n, format!("-hcl=encrypt = \"{key}\" {config}"));
        w.argument(n, "-hcl=performance { rpc_hold_timeout = \"1s\" }");
        w.launch(n);
        let answer = w.until(&format!("{what}: an answer"), || {
            let reply = w.at(n).get("/v1/kv/color").ok()?;
            (!reply.text().contains("No known Consul servers")).then_some(reply)
        });
        let text = answer.text();
        match expected {
            None => assert_eq!(answer.status, 200, "{what}: {text}"),
            Some(expected) => {
                assert_eq!(answer.status, 500, "{what}: {text}");
                assert_eq!(
                    answer.header("x-weft-reason").unwrap(),
                    "rpc.unreachable",
                    "{what}"
                );
                // Accept several messages, because the error depends on whether the rejection arrives before the
                // connection closes.
                let has_reason = |by: &str| expected.split('|').any(|word| by.contains(word));
                assert!(has_reason(&text), "{what}: {text}");
                assert!(has_reason(&w.log(n)), "{what}: {}", w.log(n));
            }
        }
    }
    // A client agent's certificate must not grant Raft membership.
    assert_eq!(w.raft_servers(1).len(), 3);
}
