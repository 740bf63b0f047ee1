//! Tests glob rules through a client agent: keys, discovery, DNS, warnings and snapshots.

use serde_json::json;
use weft_harness::dns::{self, A};
use weft_harness::{Api, World, acl, output_text};

fn status(api: &Api, method: &str, path: &str) -> u16 {
    api.request(method, path, b"").unwrap().status
}

#[test]
fn deny_glob_protects_keys_on_every_path_and_after_restore() {
    let mut w = World::servers(1).clients(1).start();
    let root = w.at(11);
    for key in ["apps/a/env/x", "apps/a/secret/x", "apps/b/secret/x"] {
        root.kv_put(key, "1");
    }
    let rules = r#"-rules=key_glob "apps/*/secret/**" { policy = "deny" }"#;
    let created = w.cli(11, &["acl", "policy", "create", "-name=no-secrets", rules]);
    assert!(
        created.status.success() && created.stderr.is_empty(),
        "{}",
        output_text(&created)
    );
    let role = json!({"Name": "restricted", "Policies": [{"Name": "no-secrets"}]});
    root.put("/v1/acl/role", role.to_string()).unwrap().ok();
    let grants =
        r#"key_glob "apps/**" { policy = "write" } key "apps/a/secret/x" { policy = "write" }"#;
    let grants = acl::policy(&root, grants);
    let token = json!({"Policies": [{"Name": grants}], "Roles": [{"Name": "restricted"}]});
    let token = acl::create(&root, &token);
    let check = |w: &World| {
        let user = w.at(11).with_token(&token.secret);
        user.kv_put("apps/a/env/x", "2");
        for (method, path) in [
            ("GET", "/v1/kv/apps/a/secret/x"),
            ("PUT", "/v1/kv/apps/new/secret/x"),
            ("DELETE", "/v1/kv/apps/a/?recurse"),
            ("PUT", "/v1/kv/other"),
        ] {
            assert_eq!(status(&user, method, path), 403, "{method} {path}");
        }
        let json = |path: &str| user.get(path).unwrap().ok().json();
        assert_eq!(json("/v1/kv/apps/?keys"), json!(["apps/a/env/x"]));
        assert_eq!(json("/v1/kv/apps/?keys&separator=/"), json!(["apps/a/"]));
        assert_eq!(json("/v1/kv/?recurse").as_array().unwrap().len(), 1);
        let txn = |verb: &str| {
            let body = json!([{"KV": {"Verb": verb, "Key": "apps/"}}]);
            user.put("/v1/txn", body.to_string()).unwrap()
        };
        assert!(!txn("get-tree").ok().text().contains("secret"));
        assert_ne!(txn("delete-tree").status, 200);
        assert_eq!(status(&user, "DELETE", "/v1/kv/apps/a/env/?recurse"), 200);
        assert!(w.at(11).kv_get("apps/b/secret/x", "").is_some());
    };
    check(&w);
    let why = w.cli(
        11,
        &["acl", "why", &token.accessor, "key:read", "apps/a/secret/x"],
    );
    let why = output_text(&why);
    assert!(why.contains("A glob that denies has precedence"), "{why}");
    assert!(why.contains("weft acl policy delete"), "{why}");

    let archive = root.get("/v1/snapshot").unwrap().ok().body;
    let deleted = w.cli(11, &["acl", "policy", "delete", "-name=no-secrets"]);
    assert!(deleted.status.success(), "{}", output_text(&deleted));
    w.at(1).put("/v1/snapshot", archive).unwrap().ok();
    w.kill(1);
    w.restart(1);
    w.settle();
    w.until("the client agent to reconnect", || {
        w.at(11).try_json("/v1/kv/apps/?keys")
    });
    check(&w);
}

#[test]
fn client_agent_applies_service_and_node_globs() {
    let w = World::servers(1).clients(1).start();
    let root = w.at(11);
    root.put("/v1/namespace/team-a", "{}").unwrap().ok();
    for (node, host, service) in [
        ("n1.db", 1, "web-1"),
        ("n1.vault", 2, "web-1"),
        ("n1.db", 1, "web-admin"),
    ] {
        let body = json!({"Node": node, "Address": format!("10.0.0.{host}"), "Service": {"Service": service}});
        root.put("/v1/catalog/register", body.to_string())
            .unwrap()
            .ok();
    }
    let user = root.with_rules(
        r#"service_glob "web-*" { policy = "write" intentions = "write" }
           service "web-admin" { policy = "write" intentions = "write" }
           node_prefix "" { policy = "read" }
           node_glob "*.vault" { policy = "deny" }
           namespace_prefix "" { service_glob "*-admin" { policy = "deny" } }
           namespace "team-a" { service_prefix "" { policy = "write" } }"#,
    );
    for (name, namespace, expected) in [
        ("web-2", "default", 200),
        ("WEB-ADMIN", "default", 403),
        ("db", "default", 403),
        ("db", "team-a", 200),
        ("db-admin", "team-a", 403),
    ] {
        let path = format!("/v1/agent/service/register?ns={namespace}");
        let reply = user.put(&path, json!({"Name": name}).to_string()).unwrap();
        assert_eq!(reply.status, expected, "{name}: {}", reply.text());
    }
    for (destination, expected) in [("web-1", 200), ("web-admin", 403), ("*", 403)] {
        let path = format!("/v1/connect/intentions/exact?source=a&destination={destination}");
        let reply = user.put(&path, r#"{"Action": "allow"}"#).unwrap();
        assert_eq!(reply.status, expected, "{destination}");
    }
    for query in ["", "?cached"] {
        let count = |service: &str| {
            let rows = user.get(&format!("/v1/health/service/{service}{query}"));
            rows.unwrap().ok().json().as_array().unwrap().len()
        };
        assert_eq!((count("web-1"), count("web-admin")), (1, 0), "{query}");
    }

    let body = json!({"Token": user.token()});
    root.put("/v1/agent/token/dns", body.to_string())
        .unwrap()
        .ok();
    let resolve = |name: &str| dns::udp(&w.address(11), &format!("{name}.consul"), A, None);
    assert_eq!(
        resolve("web-1.service").answers,
        ["web-1.service.consul. 0 A 10.0.0.1"]
    );
    for name in ["web-admin.service", "n1.vault.node"] {
        assert_eq!(resolve(name).rcode, 3, "{name}");
    }
}

#[test]
fn literal_star_in_deny_rule_is_reported_and_invalid_pattern_is_rejected() {
    let w = World::servers(1).clients(1).start();
    let rules = r#"-rules=key_prefix "apps/*/secret" { policy = "deny" }"#;
    for arguments in [
        &["create", "-name=star", rules][..],
        &["read", "-name=star"],
    ] {
        let output = w.cli(11, &[&["acl", "policy"], arguments].concat());
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{warning}");
        assert!(
            warning.contains(r#"write key_glob "apps/*/secret**""#),
            "{warning}"
        );
    }
    w.until("the warning in the log", || {
        w.log(1)
            .contains("acl.policy.ineffective_rule")
            .then_some(())
    });

    let body = json!({"Name": "bad", "Rules": r#"key_glob "**/secret" { policy = "deny" }"#});
    let reply = w.at(11).put("/v1/acl/policy", body.to_string()).unwrap();
    assert_eq!(
        (reply.status, reply.header("X-Weft-Reason")),
        (400, Some("acl.policy.rules"))
    );
    assert_eq!(status(&w.at(11), "GET", "/v1/acl/policy/name/bad"), 404);
}
