//! Tests that invalid ACL changes are rejected with the same status and message as in Consul.

use serde_json::{Value, json};
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY};

use super::{AclWorld, ROOT, UNKNOWN_ID};

#[tokio::test]
async fn invalid_token_changes_return_consul_error_messages() {
    let world = AclWorld::start().await;
    let (accessor, _) = world.token(&json!({"Description": "a"})).await;
    let path = format!("PUT /v1/acl/token/{accessor}");
    world
        .refuses(&[
            (
                "PUT /v1/acl/token",
                json!({"Policies": [{"Name": "none"}]}),
                500,
                "No such ACL policy with name \"none\"",
            ),
            (
                "PUT /v1/acl/token",
                json!({"ExpirationTTL": "10s"}),
                500,
                "ExpirationTime cannot be less than 1m0s in the future (was 10s)",
            ),
            (
                "PUT /v1/acl/token",
                json!({"SecretID": "hunter2"}),
                500,
                "Invalid Token: SecretID - not a valid UUID",
            ),
            (
                "PUT /v1/acl/token",
                json!({"SecretID": ROOT}),
                500,
                "Invalid Token: SecretID is already in use",
            ),
            (
                "PUT /v1/acl/token",
                json!({"Local": 1}),
                400,
                "Token decoding failed: cannot decode number into field Local of type bool",
            ),
            (
                path.as_str(),
                json!({"SecretID": UNKNOWN_ID}),
                400,
                "Changing a token's SecretID is not permitted",
            ),
            (
                path.as_str(),
                json!({"AccessorID": UNKNOWN_ID}),
                400,
                "Token Accessor ID in URL and payload do not match",
            ),
            (
                path.as_str(),
                json!({"Local": true}),
                400,
                format!("Cannot toggle local mode of {accessor}").as_str(),
            ),
            (
                format!("PUT /v1/acl/token/{UNKNOWN_ID}").as_str(),
                json!({}),
                500,
                format!("Cannot find token {UNKNOWN_ID:?}").as_str(),
            ),
            (
                format!("DELETE /v1/acl/token/{ANONYMOUS_ACCESSOR}").as_str(),
                Value::Null,
                500,
                "Delete operation not permitted on the anonymous token",
            ),
        ])
        .await;
    let tokens = world.root("GET /v1/acl/tokens", &Value::Null).await;
    assert_eq!(
        tokens.as_array().unwrap().len(),
        3,
        "root, anonymous and one more"
    );
    world.stop().await;
}

#[tokio::test]
async fn invalid_policy_changes_return_consul_error_messages() {
    let world = AclWorld::start().await;
    let policy = world
        .policy("kv-ro", r#"key_prefix "" { policy = "read" }"#)
        .await;
    let id = policy["ID"].as_str().unwrap();
    let management = format!("/v1/acl/policy/{MANAGEMENT_POLICY}");
    world
        .refuses(&[
            (
                "PUT /v1/acl/policy",
                json!({}),
                500,
                "Invalid Policy: no Name is set",
            ),
            (
                "PUT /v1/acl/policy",
                json!({"Name": "a b"}),
                500,
                "Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are \
                 allowed",
            ),
            (
                "PUT /v1/acl/policy",
                json!({"Name": "kv-ro"}),
                500,
                "Invalid Policy: A Policy with Name \"kv-ro\" already exists",
            ),
            (
                "PUT /v1/acl/policy",
                json!({"ID": id, "Name": "x"}),
                400,
                "Cannot specify the ID when creating a new policy",
            ),
            (
                format!("PUT {management}").as_str(),
                json!({"Name": "global-management", "Rules": ""}),
                500,
                "Changing the Rules for the builtin global-management policy is not permitted",
            ),
            (
                format!("DELETE {management}").as_str(),
                Value::Null,
                500,
                "Delete operation not permitted on the builtin global-management policy",
            ),
            (
                format!("GET /v1/acl/policy/{UNKNOWN_ID}").as_str(),
                Value::Null,
                404,
                "Requested policy does not exist: ACL not found",
            ),
        ])
        .await;
    let rules = json!({"Name": "broken", "Rules": "key \"a\" {\n  policy = \"reed\"\n}"});
    let broken = world.ask(ROOT, "PUT /v1/acl/policy", &rules).await;
    assert_eq!(broken.status, 400);
    assert!(
        broken.text().contains("2:"),
        "the line is named: {}",
        broken.text()
    );
    world.stop().await;
}

#[tokio::test]
async fn invalid_role_and_login_requests_return_consul_error_messages() {
    let world = AclWorld::start().await;
    world
        .refuses(&[
            (
                "DELETE /v1/acl/role/x",
                Value::Null,
                404,
                "Cannot find role to delete",
            ),
            (
                "PUT /v1/acl/role",
                json!({"Name": ""}),
                500,
                "Invalid Role: no Name is set",
            ),
            (
                "PUT /v1/acl/binding-rule",
                json!({"AuthMethod": "ci", "BindType": "role", "BindName": "x"}),
                500,
                "cannot find auth method with name \"ci\"",
            ),
            (
                "POST /v1/acl/login",
                json!({"AuthMethod": "ci", "BearerToken": "x"}),
                403,
                "ACL not found: auth method \"ci\" not found",
            ),
            (
                "POST /v1/acl/logout",
                Value::Null,
                403,
                "Permission denied: token wasn't created via login",
            ),
        ])
        .await;
    let tokens = world.root("GET /v1/acl/tokens", &Value::Null).await;
    assert_eq!(tokens.as_array().unwrap().len(), 2, "root and anonymous");
    world.stop().await;
}
