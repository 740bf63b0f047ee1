//! Tests machine revocation and automatic renewal of machine certificates.

use std::path::Path;
use std::time::Duration;

use weft_harness::mesh::{proxy, register};
use weft_harness::{World, output_text};

fn copy_folder(from: &Path, to: &Path) {
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

fn join_again(w: &mut World, n: usize) {
    let file = w.path("new.token");
    std::fs::write(&file, w.join_token(&w.node(n))).unwrap();
    let mut command = w.command(n);
    command.arg(format!("-join-token-file={}", file.display()));
    w.launch_as(n, command);
    w.wait_passing(n);
}

#[test]
fn revoke_locks_out_machine_and_allows_reuse_of_node_name() {
    let mut w = World::servers(1).clients(2).start();
    let operator = w.at(1);
    let node = w.node(11);
    let db = format!("{}:9090", w.address(11)).parse().unwrap();
    register(&w.at(11), db, &proxy("db", 21_000, db, &[]));
    w.until("the proxy to be in the catalog", || {
        operator
            .try_json("/v1/catalog/connect/db")?
            .get(0)
            .map(drop)
    });
    let stolen = w.path("stolen");
    copy_folder(&w.data_dir(11).join("identity"), &stolen);

    let revoked = output_text(&w.cli(12, &["revoke", &node]));
    assert!(
        revoked.contains("Deleted agent tokens: 1") && revoked.contains("cut off: db"),
        "{revoked}"
    );
    assert!(!w.wait_exit(11).success());
    assert!(w.log(11).contains("rpc.revoked"), "{}", w.log(11));
    w.until("the member to be pruned", || {
        (!operator
            .get("/v1/agent/members")
            .ok()?
            .text()
            .contains(&format!("\"{node}\"")))
        .then_some(())
    });
    assert!(
        operator
            .try_json(&format!("/v1/catalog/node/{node}"))
            .unwrap()
            .is_null()
    );
    assert!(output_text(&w.cli(1, &["revoke", "-list"])).contains(&node));
    assert!(output_text(&w.cli(12, &["revoke", &w.node(1)])).contains("is a server"));

    join_again(&mut w, 11);
    w.at(11).kv_put("successor", "works");
    w.kill(11);
    let identity = w.data_dir(11).join("identity");
    std::fs::remove_dir_all(&identity).unwrap();
    copy_folder(&stolen, &identity);
    let (status, output) = w.run_to_end(11);
    assert!(
        !status.success() && output.contains("rpc.revoked"),
        "{output}"
    );
}

#[test]
fn revocation_of_departed_machine_survives_snapshot_restore() {
    let mut w = World::servers(1).clients(2).start();
    let operator = w.at(1);
    let node = w.node(11);
    let run = |w: &World, arguments: &[&str]| {
        let output = w.cli(1, arguments);
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    // The service uses its own token, so only the signed certificate links the service to the machine.
    w.at(11)
        .as_service("db")
        .get("/v1/agent/connect/ca/leaf/db")
        .unwrap()
        .ok();
    run(&w, &["machine", "services", "-add=web", &node]);
    let path = format!("/v1/operator/machine-services/{node}");
    let accessor = operator.try_json(&path).unwrap()["AccessorID"]
        .as_str()
        .unwrap()
        .to_owned();
    let archive = w.path("night.snap").display().to_string();
    run(&w, &["snapshot", "save", &archive]);
    assert!(w.cli(11, &["leave"]).status.success());
    w.wait_exit(11);
    // Restart the leader so that it loses its in-memory record of signed certificates.
    w.kill(1);
    w.restart(1);
    w.settle();

    let revoked = run(&w, &["revoke", &node]);
    assert!(
        revoked.contains("cut off: db, web, web-sidecar-proxy"),
        "{revoked}"
    );
    let restored = run(&w, &["snapshot", "restore", &archive]);
    assert!(
        restored.contains(&format!("stay revoked: {node}")),
        "{restored}"
    );
    assert!(!run(&w, &["acl", "token", "list"]).contains(&accessor));
    let roots = operator.try_json("/v1/connect/ca/roots").unwrap();
    assert_eq!(roots["CutOffs"].as_array().unwrap().len(), 3, "{roots}");
    let repeated = run(&w, &["revoke", &node]);
    assert!(!repeated.contains("replace the CA"), "{repeated}");
    assert_eq!(
        operator
            .put("/v1/operator/revoked/web-*", "")
            .unwrap()
            .status,
        400
    );
    let unknown = run(&w, &["revoke", "never-seen"]);
    assert!(unknown.contains("has no record of never-seen"), "{unknown}");
}

#[test]
fn cached_token_cannot_fetch_leaf_certificate_after_revocation() {
    let w = World::servers(1).clients(2).start();
    let node = w.node(11);
    let body = serde_json::json!({
        "NodeIdentities": [{"NodeName": node, "Datacenter": "dc1"}], "ServiceIdentities": [{"ServiceName": "web"}],
    });
    let secret = weft_harness::acl::create(&w.at(1), &body).secret;
    let at_other_agent = w.at(12).with_token(&secret);
    let leaf = || {
        at_other_agent
            .get("/v1/agent/connect/ca/leaf/web")
            .unwrap()
            .status
    };
    assert_eq!(leaf(), 200);
    assert!(w.cli(1, &["revoke", &node]).status.success());
    assert_eq!(leaf(), 403);
}

#[test]
fn certificate_renewal_fails_after_token_deletion_until_rejoin() {
    let mut w = World::servers(1).clients(1);
    w.argument(1, r#"-hcl=join_tokens { certificate_ttl = "24s" }"#);
    let mut w = w.start();
    let operator = w.at(1);
    let tokens = operator.try_json("/v1/acl/tokens").unwrap();
    let own = tokens
        .as_array()
        .unwrap()
        .iter()
        .find(|token| token["NodeIdentities"][0]["NodeName"] == w.node(11));
    operator
        .delete(&format!(
            "/v1/acl/token/{}",
            own.unwrap()["AccessorID"].as_str().unwrap()
        ))
        .unwrap()
        .ok();
    w.until("the renewal to be refused", || {
        w.log(11).contains("join.agent_token").then_some(())
    });

    // Also move the data directory before rejoining.
    w.stop(11);
    let moved = w.path("moved");
    std::fs::rename(w.data_dir(11), &moved).unwrap();
    w.keep_data_in(11, &moved);
    join_again(&mut w, 11);
    w.until("a renewal", || {
        w.log(11).contains("certificate was renewed").then_some(())
    });
    w.stop(11);
    std::fs::rename(w.data_dir(11), w.path("again")).unwrap();
    w.keep_data_in(11, &w.path("again"));
    w.restart(11);
}

#[test]
fn servers_renew_certificates_when_only_one_server_has_ca_key() {
    let mut w = World::servers(3).start();
    let expiry = |w: &World, n| {
        w.at(n)
            .metric(r#"weft_tls_certificate_expires_seconds{interface="internal_rpc"}"#)
    };
    let first = [1, 2].map(|n| expiry(&w, n).unwrap());
    assert!(first[1] - first[0] > Duration::from_hours(6 * 24).as_secs_f64());

    let ca = w.files().folder().join("consul-agent-ca.pem");
    let ca_key = ca.with_file_name("consul-agent-ca-key.pem");
    std::fs::copy(&ca_key, w.config_dir(1).join("consul-agent-ca-key.pem")).unwrap();
    for n in [1, 2] {
        let folder = w.config_dir(n);
        let key = std::fs::read_to_string(folder.join("dc1-server-consul-0-key.pem")).unwrap();
        let file = folder.join("dc1-server-consul-0.pem");
        let mut facts =
            weft_identity::certificate::CertificateFields::read_pem(&std::fs::read(&file).unwrap())
                .unwrap();
        facts.not_after =
            facts.not_before + weft_identity::pki::BACKDATED.as_secs().cast_signed() + 12;
        let key = weft_identity::pki::public_key(&key).unwrap();
        let now = weft_proto::clock::Clock::wall(&weft_proto::clock::SystemClock::new());
        std::fs::write(
            &file,
            weft_identity::enrolment::renew_server_certificate(
                &facts,
                &key,
                &weft_identity::pki::read_pair(&ca, &ca_key).unwrap(),
                now,
            )
            .unwrap(),
        )
        .unwrap();
        assert!(w.cli(n, &["reload"]).status.success());
    }
    let short = [1, 2].map(|n| expiry(&w, n).unwrap());
    assert!(short[0] < first[0]);
    for (n, short) in [1, 2].into_iter().zip(short) {
        w.until("a renewal", || {
            (expiry(&w, n)? > short + 10.0).then_some(())
        });
    }
    // By now the certificate file named in the configuration has expired, so the restart must use the renewed
    // certificate.
    w.kill(1);
    w.restart(1);
}
