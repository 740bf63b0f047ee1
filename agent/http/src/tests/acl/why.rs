//! Tests for `/v1/acl/why`, which explains ACL decisions.

use weft_identity::Secret;

use super::*;

#[tokio::test]
async fn why_endpoint_explains_common_policy_mistakes() {
    let world = AclWorld::start().await;
    for (name, rules) in [
        ("exact", r#"key "app/" { policy = "write" }"#),
        ("web", r#"service "web" { policy = "write" }"#),
        ("no-web", r#"service "web" { policy = "deny" }"#),
        ("services", r#"service_prefix "" { policy = "read" }"#),
        (
            "weak",
            "key_prefix \"\" { policy = \"write\" }\nkey \"a\" { policy = \"read\" }",
        ),
    ] {
        world.policy(name, rules).await;
    }
    let limited =
        json!({"Name": "elsewhere", "Rules": r#"operator = "read""#, "Datacenters": ["dc2"]});
    world.root("PUT /v1/acl/policy", &limited).await;
    let policies = |names: &[&str]| {
        let links: Vec<_> = names.iter().map(|name| json!({"Name": name})).collect();
        json!({"Policies": links})
    };
    let identity = json!({"ServiceIdentities": [{"ServiceName": "web"}]});
    for (grants, question, allowed, cause, fix) in [
        (
            policies(&["exact"]),
            "key:write&name=app/x",
            false,
            "for exactly that name",
            "key-write-app-x",
        ),
        (
            policies(&["web", "no-web"]),
            "service:write&name=web",
            false,
            "deny has precedence",
            "weft acl policy delete -id ",
        ),
        (
            policies(&["elsewhere"]),
            "operator:read",
            false,
            "valid in datacenter dc2 and not in dc1",
            "-valid-datacenter dc2 -valid-datacenter dc1",
        ),
        (
            identity.clone(),
            "key:read&name=app",
            false,
            "no permissions on key resources",
            "weft acl policy create",
        ),
        (
            policies(&["web"]),
            "intention:write&name=web",
            false,
            "Changing them needs `intentions",
            "intentions",
        ),
        (
            policies(&["weak"]),
            "key:write&name=a",
            false,
            "exact name has precedence",
            "weft acl policy create",
        ),
        (
            policies(&["services"]),
            "service:read&name=web",
            true,
            "may read no node",
            "node-read",
        ),
        (
            policies(&["services"]),
            "service:write&name=web",
            false,
            "does not give write access",
            "-append-service-identity web",
        ),
        (identity, "service:write&name=web", true, "allows it", ""),
    ] {
        let (accessor, secret) = world.token(&grants).await;
        let question = format!("GET /v1/acl/why?resource={question}");
        let answer = world.ask(&secret, &question, &Value::Null).await.json();
        assert_eq!(answer["Allowed"], allowed, "{question}: {answer}");
        assert!(
            answer["Cause"].as_str().unwrap().contains(cause),
            "{question}: {answer}"
        );
        assert!(
            answer["Fix"].as_str().unwrap().contains(fix),
            "{question}: {answer}"
        );
        // Querying the permissions of a different token requires `acl:read`.
        let other = format!("{question}&accessor={accessor}");
        assert_eq!(world.ask(ROOT, &other, &Value::Null).await.json(), answer);
        assert_eq!(world.ask(&secret, &other, &Value::Null).await.status, 403);
    }
    world.stop().await;
}

#[tokio::test]
async fn why_endpoint_reports_missing_expired_or_unknown_token() {
    let world = AclWorld::start().await;
    let expired = v1::AclToken {
        accessor_id: "44444444-4444-4444-8444-444444444444".to_owned(),
        secret_hash: secret_hash("x").to_vec().into(),
        created_millis: 1,
        expires_millis: 2,
        ..v1::AclToken::default()
    };
    let accessor = expired.accessor_id.clone();
    apply(&world.backend, Op::TokenSet(expired));
    for (token, accessor, cause) in [
        ("", "", "The request had no token"),
        (ROOT, accessor.as_str(), "The token expired at 1970-01-01"),
        (ROOT, UNKNOWN_ID, "belongs to another cluster"),
    ] {
        let question = format!("GET /v1/acl/why?resource=key:read&name=a&accessor={accessor}");
        let answer = world.ask(token, &question, &Value::Null).await.json();
        assert_eq!(answer["Allowed"], false);
        assert!(
            answer["Cause"].as_str().unwrap().contains(cause),
            "{answer}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn why_endpoint_reports_use_of_agent_default_token() {
    let default = v1::AclToken {
        accessor_id: "22222222-0000-4000-8000-000000000000".to_owned(),
        secret_hash: secret_hash(DEFAULT).to_vec().into(),
        ..v1::AclToken::default()
    };
    let world = AclWorld::with(vec![default], 3, |_, settings| {
        settings.tokens.default = Some(Secret::new(DEFAULT.to_owned()));
    })
    .await;
    let question = "GET /v1/acl/why?resource=key:read&name=a";
    let answer = world.ask("", question, &Value::Null).await.json();
    let cause = answer["Cause"].as_str().unwrap();
    assert!(cause.contains("`default` token of agent n1"), "{answer}");
    assert_eq!(answer["Fix"], "export CONSUL_HTTP_TOKEN=SECRET_ID");
    world.stop().await;
}
