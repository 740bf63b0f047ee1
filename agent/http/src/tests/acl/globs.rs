//! Tests for writing policies with glob rules, and for replicating them.

use prost::Message as _;
use weft_catalog::acl::GLOB_RULES_MIN_VERSION;
use weft_catalog::acl::identity::rules_text;

use super::*;

const RULES: &str = r#"key_glob "apps/*/secret" { policy = "deny" }"#;

fn set_version(world: &AclWorld, version: u32) {
    world
        .backend
        .apply(Command::ClusterVersion(v1::ClusterVersion { version }));
}

#[tokio::test]
async fn glob_rules_are_confirmed_in_header() {
    let world = AclWorld::start().await;
    set_version(&world, GLOB_RULES_MIN_VERSION);
    for (name, rules, applied) in [("glob", RULES, "globs"), ("plain", r#"acl = "read""#, "")] {
        let body = json!({"Name": name, "Rules": rules});
        let answer = world.ask(ROOT, "PUT /v1/acl/policy", &body).await;
        let headers = ["X-Weft-Applied", "X-Weft-Warnings"].map(|name| answer.header(name));
        assert_eq!((answer.status, headers), (200, [applied, ""]));
    }
    world.stop().await;
}

#[tokio::test]
async fn older_datacenter_receives_prefix_rule_for_deny_glob() {
    let world = AclWorld::start().await;
    set_version(&world, GLOB_RULES_MIN_VERSION);
    world.policy("glob", RULES).await;
    for (query, expected) in [
        ("?globs", RULES),
        ("", r#"key_prefix "apps/" { policy = "deny" }"#),
    ] {
        let request = format!("GET /v1/internal/replication/acl{query}");
        let answer = world.ask(ROOT, &request, &Value::Null).await;
        let rows = v1::PrimaryRows::decode(&answer.body[..]).unwrap();
        let policies = rows.acl.unwrap().policies;
        let policy = policies.iter().find(|one| one.name == "glob").unwrap();
        let found = rules_text(&policy.parsed);
        assert_eq!(Vec::from_iter(found.split_whitespace()).join(" "), expected);
    }
    world.stop().await;
}
