//! Tests that a secondary datacenter replicates from the primary and keeps working when the primary is down.

use serde_json::json;
use weft_harness::acl::{self, MANAGEMENT};
use weft_harness::{Api, World};
use weft_identity::ca::{TrustDomain, verify_client_chain};
use weft_proto::clock::{Clock as _, SystemClock};

/// Starts a server in `dc2`. All of its tokens, including its agent token, are defined in `primary`.
fn secondary(primary: &World, replicates_tokens: bool) -> World {
    World::plain(1)
        .with("-datacenter=dc2")
        .with("-hcl=primary_datacenter = \"dc1\"")
        .with(format!(
            "-hcl=retry_join_wan = [\"{}\"]",
            primary.address(1)
        ))
        .with(format!(
            "-hcl=acl {{ enabled = true default_policy = \"deny\" enable_token_replication = {replicates_tokens} \
             tokens {{ replication = \"{MANAGEMENT}\" agent = \"{MANAGEMENT}\" }} }}"
        ))
        .with_token(MANAGEMENT)
        .start()
}

/// Requests a leaf certificate and returns its chain. Returns `None` while the CA is not ready.
fn leaf_chain(api: &Api, service: &str) -> Option<String> {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    let reply = api.get(&path).ok().filter(|reply| reply.status == 200)?;
    Some(reply.json()["CertPEM"].as_str()?.to_owned())
}

fn status(api: &Api, path: &str) -> u16 {
    api.get(path).unwrap().status
}

fn is_allowed(api: &Api) -> bool {
    let path = "/v1/connect/intentions/check?source=web&destination=db";
    api.get(path).unwrap().ok().json()["Allowed"] == true
}

#[test]
fn secondary_replicates_from_primary_and_survives_primary_outage() {
    let mut first = acl::denying(1).start();
    let second = secondary(&first, true);
    let dc1 = first.at(1);
    let dc2 = second.at(1);

    // Writes in the primary datacenter are replicated to the secondary.
    let intention = json!({"Action": "allow"}).to_string();
    let path = "/v1/connect/intentions/exact?source=web&destination=db";
    dc1.put(path, intention).unwrap().ok();
    let token = acl::token(&dc1, "key_prefix \"app/\" { policy = \"write\" }");
    let user = dc2.with_token(&token.secret);
    second.until("the intention", || is_allowed(&dc2).then_some(()));
    second.until("the token", || {
        let reply = user.put("/v1/kv/app/color", "red").ok()?;
        (reply.status == 200).then_some(())
    });
    assert_eq!(user.put("/v1/kv/other", "red").unwrap().status, 403);
    let report = dc2.get("/v1/acl/replication").unwrap().ok().json();
    assert_eq!(report["SourceDatacenter"], "dc1", "{report}");
    assert_eq!(report["ReplicationType"], "tokens", "{report}");
    assert!(report["Running"] == true && report["ReplicatedTokenIndex"] != 0);

    // Writes in the secondary datacenter are forwarded to the primary, except for datacenter-local kinds such as
    // `exported-services`.
    let defaults = json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"});
    dc2.put("/v1/config?dc=dc2", defaults.to_string())
        .unwrap()
        .ok();
    let path = "/v1/config/service-defaults/web";
    assert_eq!(status(&dc1, path), 200);
    second.until("the defaults", || (status(&dc2, path) == 200).then_some(()));
    // The indexes in the secondary datacenter's history are not valid for a write in the primary.
    let history = dc2.get(&format!("{path}?history")).unwrap().ok().json();
    assert_eq!(history["PrimaryDatacenter"], "dc1");
    assert_eq!(
        status(
            &dc2,
            &format!("/v1/config/?undo={}", history["ModifyIndex"])
        ),
        409
    );
    dc2.write_entry(&json!({"Kind": "kv-history", "Name": "app", "Prefix": "app/"}));
    assert_eq!(status(&dc1, "/v1/config/kv-history/app"), 404);
    dc1.delete(path).unwrap().ok();
    second.until("their end", || (status(&dc2, path) == 404).then_some(()));
    let exports = json!({"Kind": "exported-services", "Name": "default",
        "Services": [{"Name": "web", "Consumers": [{"Peer": "east"}]}]});
    dc2.put("/v1/config", exports.to_string()).unwrap().ok();
    let path = "/v1/config/exported-services/default";
    assert_eq!((status(&dc1, path), status(&dc2, path)), (404, 200));

    // Services in both datacenters share the same root CA.
    let chain = second.until("a leaf certificate", || leaf_chain(&dc2, "web"));
    let roots = dc1.get("/v1/connect/ca/roots").unwrap().ok().json();
    let root = roots["Roots"][0]["RootCert"].as_str().unwrap();
    let here = dc2.get("/v1/connect/ca/roots").unwrap().ok().json();
    assert_eq!(here["Roots"][0]["RootCert"], root);
    let domain = TrustDomain::parse(roots["TrustDomain"].as_str().unwrap()).unwrap();
    let now = SystemClock::new().wall();
    let peer = verify_client_chain(&domain, &[root], &chain, now).unwrap();
    assert!(
        peer.id.to_string().ends_with("/dc/dc2/svc/web"),
        "{}",
        peer.id
    );
    assert_eq!(chain.matches("BEGIN CERTIFICATE").count(), 2, "{chain}");

    first.kill(1);
    assert!(is_allowed(&dc2));
    user.put("/v1/kv/app/color", "blue").unwrap().ok();
    assert!(leaf_chain(&dc2, "api").is_some(), "certificates are signed");
    let refused = dc2.put("/v1/config", defaults.to_string()).unwrap();
    assert_eq!(refused.status, 500);
    assert!(refused.text().contains("\"dc1\""), "{}", refused.text());
    assert_eq!(status(&dc2, "/v1/config/service-defaults/web"), 404);
}

#[test]
fn primary_tokens_work_in_secondary_without_token_replication() {
    let first = acl::denying(1).start();
    let second = secondary(&first, false);
    let token = acl::token(&first.at(1), "key_prefix \"\" { policy = \"read\" }");
    let user = second.at(1).with_token(&token.secret);
    second.until("the token", || {
        (status(&user, "/v1/kv/none") == 404).then_some(())
    });
    first
        .at(1)
        .delete(&format!("/v1/acl/token/{}", token.accessor))
        .unwrap()
        .ok();
    second.until("its deletion", || {
        (status(&user, "/v1/kv/none") == 403).then_some(())
    });
}

#[test]
fn local_token_is_anonymous_in_other_datacenter() {
    let first = acl::denying(1).start();
    let second = secondary(&first, true);
    second.until("the primary datacenter", || {
        second.at(1).try_json("/v1/catalog/nodes?dc=dc1")
    });
    let local = acl::create(
        &second.at(1),
        &json!({"Local": true, "ServiceIdentities": [{"ServiceName": "web"}]}),
    )
    .secret;
    for (header, parameter) in [(local.as_str(), ""), ("", local.as_str())] {
        let reply = second
            .at(1)
            .with_token(header)
            .get(&format!("/v1/catalog/services?token={parameter}&dc=dc1"));
        assert_eq!(reply.unwrap().ok().json(), json!({}));
    }
}

#[test]
fn revocation_in_secondary_reaches_primary_after_outage() {
    let mut first = acl::denying(1).start();
    let second = secondary(&first, true);
    let dc1 = first.at(1);
    let dc2 = second.at(1);
    let token = acl::create(
        &dc1,
        &json!({
            "NodeIdentities": [{"NodeName": "web-1", "Datacenter": "dc2"}], "ServiceIdentities": [{"ServiceName": "web"}],
        }),
    );
    second.until("a leaf certificate", || {
        leaf_chain(&dc2.with_token(&token.secret), "web")
    });
    dc2.put(
        "/v1/catalog/register",
        json!({"Node": "web-1", "Address": "10.2.0.1"}).to_string(),
    )
    .unwrap()
    .ok();
    let is_locked_out = |api: &Api| {
        let roots = api.try_json("/v1/connect/ca/roots").unwrap_or_default();
        let own = api.with_token(&token.secret).get("/v1/acl/token/self");
        roots["CutOffs"].to_string().contains("/dc/dc2/svc/web\"")
            && own.is_ok_and(|reply| reply.status == 403)
    };

    let elsewhere = first.cli(1, &["revoke", "web-1"]);
    let printed = weft_harness::output_text(&elsewhere);
    assert!(
        !elsewhere.status.success() && printed.contains("-datacenter=dc2 web-1"),
        "{printed}"
    );
    assert!(!is_locked_out(&dc1));

    first.kill(1);
    let incomplete = dc2.put("/v1/operator/revoked/web-1", "").unwrap();
    assert!(
        incomplete.status == 500 && incomplete.text().contains("other datacenters still accept"),
        "{}",
        incomplete.text()
    );
    assert!(is_locked_out(&dc2));
    first.restart(1);
    first.until("the revocation", || is_locked_out(&dc1).then_some(()));
    assert!(is_locked_out(&dc2));
    assert!(second.cli(1, &["revoke", "web-1"]).status.success());
}

#[test]
fn revocation_covers_global_token_identities_in_other_datacenters() {
    let first = acl::denying(1).start();
    let second = secondary(&first, true);
    for (home, name, other, other_name) in [
        (&first, "dc1", &second, "dc2"),
        (&second, "dc2", &first, "dc1"),
    ] {
        let node = format!("vm-{name}");
        let service = format!("web-{name}");
        let token = acl::create(
            &first.at(1),
            &json!({
                "NodeIdentities": [{"NodeName": node, "Datacenter": name}],
                "ServiceIdentities": [{"ServiceName": service}, {"ServiceName": "db", "Datacenters": [name]}],
            }),
        );
        for world in [home, other] {
            world.until("a leaf certificate", || {
                leaf_chain(&world.at(1).with_token(&token.secret), &service)
            });
        }
        let printed = weft_harness::output_text(&home.cli(1, &["revoke", &node]));
        let line = format!("of {other_name} cut off: {service}, {service}-sidecar-proxy\n");
        assert!(printed.contains(&line), "{printed}");
        other.until("the cut-off", || {
            let roots = other.at(1).try_json("/v1/connect/ca/roots")?;
            let identity = format!("/dc/{other_name}/svc/{service}\"");
            roots["CutOffs"]
                .to_string()
                .contains(&identity)
                .then_some(())
        });
    }
}

#[test]
fn restore_in_secondary_does_not_undo_changes_from_primary() {
    let mut first = acl::denying(1).start();
    let second = secondary(&first, true);
    let dc1 = first.at(1);
    let dc2 = second.at(1);
    let token = acl::create(
        &dc1,
        &json!({"NodeIdentities": [{"NodeName": "web-1", "Datacenter": "dc1"}]}),
    );
    let token_status = || status(&dc2.with_token(&token.secret), "/v1/acl/token/self");
    let intention = "/v1/connect/intentions/exact?source=web&destination=db";
    dc1.put(intention, json!({"Action": "allow"}).to_string())
        .unwrap()
        .ok();
    second.until("a leaf certificate", || leaf_chain(&dc2, "web"));
    second.until("the token and the intention", || {
        (token_status() == 200 && is_allowed(&dc2)).then_some(())
    });
    let archive = second.path("dc2.snap").display().to_string();
    let snapshot = |verb| second.cli(1, &["snapshot", verb, &archive]).status;
    assert!(snapshot("save").success());
    assert!(first.cli(1, &["revoke", "web-1"]).status.success());
    dc1.put(intention, json!({"Action": "deny"}).to_string())
        .unwrap()
        .ok();
    second.until("both changes", || {
        (token_status() == 403 && !is_allowed(&dc2)).then_some(())
    });

    // Check the log to confirm that replication restarted, because the periodic full sync would also correct the
    // intention.
    let starts = || {
        second
            .log(1)
            .matches("replicating from the primary datacenter")
            .count()
    };
    let earlier_starts = starts();
    assert!(snapshot("restore").success());
    assert_eq!(token_status(), 403);
    second.until("the current intention", || {
        (starts() > earlier_starts && !is_allowed(&dc2)).then_some(())
    });
    first.kill(1);
    assert!(snapshot("restore").success());
    assert_eq!(token_status(), 403);
}

#[test]
fn deny_glob_is_replicated_to_secondary() {
    let first = acl::denying(1).start();
    let second = secondary(&first, true);
    let rules =
        r#"key_prefix "" { policy = "write" } key_glob "apps/*/secret" { policy = "deny" }"#;
    let token = acl::token(&first.at(1), rules);
    let user = second.at(1).with_token(&token.secret);
    second.until("the token", || {
        let reply = user.put("/v1/kv/apps/a/color", "red").ok()?;
        (reply.status == 200).then_some(())
    });
    assert_eq!(user.put("/v1/kv/apps/a/secret", "red").unwrap().status, 403);
}
