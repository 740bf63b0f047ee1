//! Contract tests for the ACL endpoints.

use serde_json::json;
use weft_api::acl::{
    AclAuthMethodOutline, AclAuthMethodRecord, AclBindingRuleRecord, AclPolicyRecord,
    AclTokenRecord,
};
use weft_api::agent::own_tokens::OwnTokenEntry;
use weft_catalog::acl::{MANAGEMENT_POLICY, secret_hash};
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use super::{get, put};
use crate::tests::permissions::ROOT;
use crate::tests::world::World;

const ACCESSOR: &str = "11111111-0000-4000-8000-000000000000";

/// Starts an API whose catalog contains the auth method `ci` and one token of that auth method.
async fn with_records() -> World {
    let world = World::with_rules(ROOT).await;
    world
        .backend
        .apply(Command::ClusterVersion(v1::ClusterVersion { version: 3 }));
    let config = json!({"JWKSURL": "https://login.example/keys", "ClaimMappings": {"team": "ns"}});
    let method = v1::AclAuthMethod {
        name: "ci".to_owned(),
        r#type: "jwt".to_owned(),
        config_json: config.to_string(),
        ..Default::default()
    };
    let token = v1::AclToken {
        accessor_id: ACCESSOR.to_owned(),
        secret_hash: secret_hash("s").to_vec().into(),
        description: "backup".to_owned(),
        policy_ids: vec![MANAGEMENT_POLICY.to_owned()],
        auth_method: "ci".to_owned(),
        // 2100-01-01T00:00:00Z
        expires_millis: 4_102_444_800_000,
        ..Default::default()
    };
    for op in [
        Op::Initialize(v1::AclInitialize::default()),
        Op::AuthMethodSet(method),
        Op::TokenSet(token),
    ] {
        let outcome = world.backend.apply(Command::Acl(v1::AclCommand {
            op: Some(op),
            ..Default::default()
        }));
        assert!(
            !matches!(outcome.result, Some(v1::outcome::Result::Refusal(_))),
            "{outcome:?}"
        );
    }
    world
}

#[tokio::test]
async fn tokens_and_policies_match_api_types() {
    let world = with_records().await;
    let tokens: Vec<AclTokenRecord> = get(&world, "/v1/acl/tokens").await;
    let token = tokens
        .iter()
        .find(|token| token.accessor_id == ACCESSOR)
        .unwrap();
    assert_eq!([&token.description, &token.auth_method], ["backup", "ci"]);
    assert!(token.expiration_time.starts_with("2100-01-01T"));
    assert_eq!(token.grants.policies[0].id, MANAGEMENT_POLICY);

    let policies: Vec<AclPolicyRecord> = get(&world, "/v1/acl/policies").await;
    assert!(policies.iter().any(|policy| policy.id == MANAGEMENT_POLICY));
    let policy: AclPolicyRecord = get(&world, &format!("/v1/acl/policy/{MANAGEMENT_POLICY}")).await;
    assert_eq!(policy.name, "global-management");
    assert!(policy.rules.contains("write"));
    world.stop().await;
}

#[tokio::test]
async fn auth_methods_and_binding_rules_match_api_types() {
    let world = with_records().await;
    let methods: Vec<AclAuthMethodRecord> = get(&world, "/v1/acl/auth-methods").await;
    assert_eq!([&methods[0].name, &methods[0].method_type], ["ci", "jwt"]);
    let method: AclAuthMethodOutline = get(&world, "/v1/acl/auth-method/ci").await;
    assert_eq!(
        [method.name, method.config.key_set_url],
        ["ci", "https://login.example/keys"]
    );
    assert_eq!(method.config.claim_mappings["team"], "ns");

    let rule = json!({"AuthMethod": "ci", "Selector": "value.ns == shop",
        "BindType": "templated-policy", "BindName": "builtin/service", "BindVars": {"Name": "web"}});
    put(&world, "/v1/acl/binding-rule", rule).await;
    let rules: Vec<AclBindingRuleRecord> = get(&world, "/v1/acl/binding-rules").await;
    let rule = &rules[0];
    assert_eq!(
        [&rule.auth_method, &rule.selector, &rule.bind_name],
        ["ci", "value.ns == shop", "builtin/service"]
    );
    assert_eq!(
        weft_api::acl::template_name_variable(&rule.bind_vars),
        "web"
    );
    world.stop().await;
}

#[tokio::test]
async fn own_tokens_match_api_type() {
    let world = World::with_rules(ROOT).await;
    world.tokens.grant("t", ROOT);
    let registered = world
        .ask_as("t", "PUT /v1/agent/service/register", r#"{"Name":"web"}"#)
        .await;
    assert_eq!(registered.status, 200, "{}", registered.text());
    let tokens: Vec<OwnTokenEntry> = get(&world, "/v1/agent/own-tokens").await;
    let token = tokens
        .iter()
        .find(|token| token.usage == "service")
        .unwrap();
    assert_eq!([&token.service, &token.state], ["web", "valid"]);
    world.stop().await;
}
