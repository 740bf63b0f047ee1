//! Tests rotating the CA for servers and agents in a running cluster, while only the operator has the CA key.

use std::path::Path;

use weft_harness::{World, output_text};

use super::outages::while_writing;

/// Disables the join token signer, as on servers with manually created certificates.
const WITHOUT_JOIN_TOKEN_SIGNER: &str = r#"-hcl=join_tokens { cert_file = "" key_file = "" }"#;
const CAN_RENEW: &str = "weft_tls_server_can_renew";

/// Runs `weft tls ca` in `folder` and returns its output, as an `Err` if the command fails.
fn tls_ca(w: &World, folder: &Path, arguments: &[&str]) -> Result<String, String> {
    std::fs::create_dir_all(folder).unwrap();
    let mut command = w.cli_command(1, w.token(), &[&["tls", "ca"], arguments].concat());
    let output = command.current_dir(folder).output().unwrap();
    if output.status.success() {
        Ok(output_text(&output))
    } else {
        Err(output_text(&output))
    }
}

#[test]
fn ca_signer_command_enables_renewal_on_existing_servers() {
    let w = World::servers(3).start();
    for n in w.names() {
        assert_eq!(w.at(n).metric(CAN_RENEW), Some(1.0));
        std::fs::remove_file(w.config_dir(n).join("server-signer-key.pem")).unwrap();
    }
    w.until("the finding", || {
        output_text(&w.cli(1, &["check"]))
            .contains("weft tls ca signer")
            .then_some(())
    });
    let other = w.path("other-ca");
    tls_ca(&w, &other, &["create"]).unwrap();
    let refusal = tls_ca(&w, &other, &["signer"]).unwrap_err();
    assert!(refusal.contains("not the CA of this cluster"), "{refusal}");

    tls_ca(&w, w.files().folder(), &["signer"]).unwrap();
    for n in w.names() {
        w.until("the signer", || {
            (w.at(n).metric(CAN_RENEW) == Some(1.0)).then_some(())
        });
    }
}

#[test]
fn machine_can_join_any_server_once_signer_is_set() {
    let mut w = World::servers(3).with(WITHOUT_JOIN_TOKEN_SIGNER).start();
    for n in w.names() {
        std::fs::remove_file(w.config_dir(n).join("server-signer-key.pem")).unwrap();
    }
    let node = "-node=c11";
    let server = format!("-server={}:8300", w.address(3));
    let create = ["join-token", "create", node, &server];
    let refusal = output_text(&w.cli(2, &create));
    assert!(refusal.contains("cannot issue certificates"), "{refusal}");

    // The first server receives the signer, the second creates the token, and the third redeems it.
    tls_ca(&w, w.files().folder(), &["signer"]).unwrap();
    let created = w.cli(2, &create);
    assert!(created.status.success(), "{}", output_text(&created));
    let file = w.path("c11.token");
    std::fs::write(&file, created.stdout).unwrap();
    w.add_client(11);
    w.keep_outside(11);
    let mut command = w.command(11);
    command.arg(format!("-join-token-file={}", file.display()));
    w.launch_as(11, command);
    w.wait_passing(11);
}

#[test]
fn ca_replacement_keeps_writes_joins_and_restarts_working() {
    let mut w = World::servers(3).clients(1).start();
    let folder = w.path("new-ca");
    tls_ca(&w, &folder, &["create"]).unwrap();
    while_writing(&w.at(11), || {
        tls_ca(&w, &folder, &["replace", "-timeout=60s"]).unwrap();
        assert!(
            tls_ca(&w, &folder, &["status"])
                .unwrap()
                .contains("Next: weft tls ca retire")
        );
        tls_ca(&w, &folder, &["retire"]).unwrap();
        wait_for_one_root(&w);
    });
    for n in w.names() {
        w.kill(n);
    }
    for n in w.names() {
        w.launch(n);
    }
    w.settle();
    w.add_client(12);
    w.restart(12);
    w.at(12).kv_put("color", "red");
}

#[test]
fn ca_replacement_locks_out_stolen_server() {
    let mut w = World::servers(3).start();
    let folder = w.path("new-ca");
    tls_ca(&w, &folder, &["create"]).unwrap();
    w.kill(3);
    w.wait_failed(3);
    w.settle();
    assert!(w.cli(1, &["force-leave", "s3"]).status.success());
    w.until("it to be no server", || {
        (w.raft_servers(1).len() == 2 && w.cli(1, &["revoke", "s3"]).status.success()).then_some(())
    });
    w.launch(3);
    w.until("its return to be refused", || {
        w.log(3).contains("revoked").then_some(())
    });
    assert_eq!(w.raft_servers(1).len(), 2);
    w.kill(3);
    tls_ca(&w, &folder, &["replace", "-timeout=60s"]).unwrap();
    tls_ca(&w, &folder, &["retire"]).unwrap();
    wait_for_one_root(&w);
    w.at(1).kv_put("secret", "42");

    // Let the stolen server trust the new CA, since the CA certificate is public.
    let trusted = w.config_dir(3).join("consul-agent-ca.pem");
    let both =
        [&trusted, &folder.join("consul-agent-ca.pem")].map(|file| std::fs::read(file).unwrap());
    std::fs::write(trusted, both.concat()).unwrap();
    let known = w.log(1).len();
    w.launch(3);
    w.wait_serving(3);
    w.until("its certificate to be refused", || {
        w.log(1)[known..]
            .contains("not signed by a CA")
            .then_some(())
    });
    assert_ne!(w.at(3).get("/v1/kv/secret?stale").unwrap().status, 200);
    w.at(2).kv_put("secret", "43");
}

#[test]
fn ca_replacement_waits_for_offline_machine_and_rejects_invalid_steps() {
    let mut w = World::servers(1).clients(1).start();
    let folder = w.path("new-ca");
    tls_ca(&w, &folder, &["create"]).unwrap();
    w.stop(11);
    for (folder, arguments, expected) in [
        (&*folder, &["retire"][..], "no replaced CA"),
        (&folder, &["replace", "-timeout=1s"], "c11 (has left)"),
        (&folder, &["retire", "-force"], "first complete"),
        (w.files().folder(), &["replace"], "is moving to"),
    ] {
        let refusal = tls_ca(&w, folder, arguments).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
    w.restart(11);
    tls_ca(&w, &folder, &["replace", "-timeout=60s"]).unwrap();
    tls_ca(&w, &folder, &["retire"]).unwrap();
    wait_for_one_root(&w);
    w.at(11).kv_put("color", "red");
}

/// Waits until each running machine trusts only the CA of its own certificate.
fn wait_for_one_root(w: &World) {
    for n in w.running() {
        w.until("the replaced CA to be distrusted", || {
            let own = w.at(n).try_json("/v1/agent/self")?;
            let (issuer, trusted) = own["Member"]["Tags"]["ca"].as_str()?.split_once(':')?;
            (issuer == trusted).then_some(())
        });
    }
}
