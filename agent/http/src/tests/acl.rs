//! Tests for `/v1/acl/*`, with tokens, policies and roles stored in a real catalog.

mod globs;
mod invalid_changes;
mod narrowing_fields;
mod why;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, AccessSettings};
use weft_catalog::acl::{AclDefaults, MANAGEMENT_POLICY, secret_hash};
use weft_cluster::Backend as _;
use weft_config::{AclDownPolicy, AclTokensConfig};
use weft_proto::clock::SystemClock;
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use super::world::{Answer, World, exchange};
use crate::test_doubles::{StateDirectory, TestBackend, TestCluster, deps};
use crate::{HttpApiConfig, HttpDependencies, HttpServer, ListenAddress};

/// Secret of a management token.
const ROOT: &str = "11111111-1111-4111-8111-111111111111";
/// Secret of the agent's `default` token, in tests that configure this token.
const DEFAULT: &str = "22222222-2222-4222-8222-222222222222";
/// An id that does not belong to any record.
const UNKNOWN_ID: &str = "33333333-3333-4333-8333-333333333333";

/// The API of a server with ACLs and `default_policy = "deny"`.
struct AclWorld {
    backend: Arc<TestBackend>,
    address: SocketAddr,
    shutdown: CancellationToken,
    server: HttpServer,
}

impl AclWorld {
    /// Starts a cluster that is bootstrapped with the management token [`ROOT`].
    async fn start() -> Self {
        let root = v1::AclToken {
            accessor_id: "11111111-0000-4000-8000-000000000000".to_owned(),
            secret_hash: secret_hash(ROOT).to_vec().into(),
            policy_ids: vec![MANAGEMENT_POLICY.to_owned()],
            ..v1::AclToken::default()
        };
        Self::with(vec![root], 3, |_, _| {}).await
    }

    async fn with(
        tokens: Vec<v1::AclToken>,
        cluster_version: u32,
        change: impl FnOnce(&mut HttpApiConfig, &mut AccessSettings),
    ) -> Self {
        let backend = Arc::new(TestBackend::new());
        backend.apply(Command::ClusterVersion(v1::ClusterVersion {
            version: cluster_version,
        }));
        if cluster_version >= 3 {
            apply(&backend, Op::Initialize(v1::AclInitialize { tokens }));
        }
        let mut config = HttpApiConfig {
            addresses: vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())],
            ..HttpApiConfig::default()
        };
        let mut settings = AccessSettings {
            enabled: true,
            defaults: AclDefaults {
                allow: false,
                key_list_policy: false,
            },
            down_policy: AclDownPolicy::ExtendCache,
            ttl: Duration::from_secs(30),
            tokens: AclTokensConfig::default(),
            tokens_file: None,
            datacenter: "dc1".to_owned(),
            node_name: "n1".to_owned(),
        };
        change(&mut config, &mut settings);
        let directory = Arc::new(StateDirectory(Arc::clone(&backend)));
        let access = AccessControl::open(settings, directory, Arc::new(SystemClock::new()));
        let deps = HttpDependencies {
            access,
            ..deps(&backend, &Arc::new(TestCluster::default()))
        };
        let shutdown = CancellationToken::new();
        let server = HttpServer::start(config, deps, shutdown.clone())
            .await
            .unwrap();
        Self {
            address: server.addresses()[0],
            backend,
            shutdown,
            server,
        }
    }

    /// Sends a request with `token`. If `token` is empty, the token header is omitted.
    async fn ask(&self, token: &str, request: &str, body: &Value) -> Answer {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let header = match token {
            "" => String::new(),
            token => format!("X-Consul-Token: {token}\r\n"),
        };
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        exchange(stream, request, body.as_bytes(), &header).await
    }

    /// Sends a request with the management token, and expects success.
    async fn root(&self, request: &str, body: &Value) -> Value {
        let answer = self.ask(ROOT, request, body).await;
        assert_eq!(answer.status, 200, "{request} {body}: {}", answer.text());
        answer.json()
    }

    async fn policy(&self, name: &str, rules: &str) -> Value {
        let body = json!({"Name": name, "Rules": rules});
        self.root("PUT /v1/acl/policy", &body).await
    }

    /// Creates a token, and returns its accessor id and its secret.
    async fn token(&self, body: &Value) -> (String, String) {
        let token = self.root("PUT /v1/acl/token", body).await;
        let text = |name: &str| token[name].as_str().unwrap().to_owned();
        (text("AccessorID"), text("SecretID"))
    }

    /// Sends each request with the management token and asserts the expected status and error message.
    async fn refuses(&self, cases: &[(&str, Value, u16, &str)]) {
        for (request, body, status, text) in cases {
            let answer = self.ask(ROOT, request, body).await;
            let found = (answer.status, answer.text());
            assert_eq!(found, (*status, (*text).to_owned()), "{request} {body}");
        }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.server.stopped().await;
    }
}

fn apply(backend: &TestBackend, op: Op) {
    let command = v1::AclCommand {
        secret: Default::default(),
        op: Some(op),
        update: false,
    };
    let outcome = backend.apply(Command::Acl(command));
    let refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
    assert!(!refused, "{outcome:?}");
}

#[tokio::test]
async fn acl_endpoints_return_401_when_acls_are_disabled() {
    let world = World::start().await;
    let mut request_count = 0;
    for route in crate::routes() {
        let is_acl = [
            "/v1/acl/",
            "/v1/internal/acl/",
            "/v1/agent/token/",
            "/v1/agent/acl/",
        ]
        .iter()
        .any(|family| route.path.starts_with(family));
        if !is_acl {
            continue;
        }
        let name = if route.path.ends_with('/') { "x" } else { "" };
        let request = format!("{} {}{name}", route.method, route.path);
        let answer = world.ask(&request, "{}").await;
        let found = (answer.status, answer.text());
        assert_eq!(found, (401, "ACL support disabled".to_owned()), "{request}");
        request_count += 1;
    }
    assert!(request_count > 40);
    world.stop().await;
}

#[tokio::test]
async fn bootstrap_succeeds_only_once_without_reset_file() {
    let folder = tempfile::tempdir().unwrap();
    let reset_file = folder.path().join("acl-bootstrap-reset");
    let path = reset_file.clone();
    let world = AclWorld::with(Vec::new(), 3, |config, _| {
        config.acl_reset_file = Some(path)
    })
    .await;
    let request = "PUT /v1/acl/bootstrap";
    let wrong = json!({"BootstrapSecret": "hunter2"});
    assert_eq!(world.ask("", request, &wrong).await.status, 500);
    let body = json!({"BootstrapSecret": ROOT});
    let first = world.ask("", request, &body).await.json();
    assert_eq!(
        (&first["ID"], &first["SecretID"]),
        (&json!(ROOT), &json!(ROOT))
    );
    assert_eq!(first["Policies"][0]["Name"], "global-management");
    assert_eq!(
        world
            .ask(ROOT, "GET /v1/acl/tokens", &Value::Null)
            .await
            .status,
        200
    );

    let again = world.ask("", request, &Value::Null).await;
    let index = world.backend.state().acl_bootstrap_index();
    let text = format!("Permission denied: ACL bootstrap no longer allowed (reset index: {index})");
    assert_eq!((again.status, again.text()), (403, text));

    std::fs::write(&reset_file, index.to_string()).unwrap();
    let second = world.ask("", request, &Value::Null).await;
    assert_eq!(second.status, 200);
    assert_ne!(second.json()["SecretID"], ROOT);
    assert!(!reset_file.exists());
    world.stop().await;
}

#[tokio::test]
async fn token_secret_is_returned_only_on_create_and_self_read() {
    let world = AclWorld::start().await;
    let policy = world
        .policy("kv-ro", r#"key_prefix "" { policy = "read" }"#)
        .await;
    let body = json!({
        "Description": "ci",
        "Policies": [{"Name": "kv-ro"}, {"ID": policy["ID"]}],
        "ServiceIdentities": [{"ServiceName": "web"}],
    });
    let made = world.ask(ROOT, "PUT /v1/acl/token", &body).await;
    let token = made.json();
    let accessor = token["AccessorID"].as_str().unwrap();
    let secret = token["SecretID"].as_str().unwrap();
    let start = format!(
        r#"{{"AccessorID":"{accessor}","SecretID":"{secret}","Description":"ci","Policies":[{{"ID":{},"Name":"kv-ro"}}],"ServiceIdentities":[{{"ServiceName":"web"}}],"Local":false,"CreateTime":""#,
        policy["ID"]
    );
    assert!(made.text().starts_with(&start), "{}", made.text());

    let path = format!("/v1/acl/token/{accessor}");
    let mut shown = world.root(&format!("GET {path}"), &Value::Null).await;
    assert_eq!(shown["SecretID"], "<hidden>");
    let own = world
        .ask(secret, "GET /v1/acl/token/self", &Value::Null)
        .await;
    assert_eq!(own.json()["SecretID"], secret);

    // Read, modify, write: the client sends back what it has read.
    shown["Description"] = json!("changed");
    let changed = world.root(&format!("PUT {path}"), &shown).await;
    assert_eq!(changed["Description"], "changed");
    let own = world
        .ask(secret, "GET /v1/acl/token/self", &Value::Null)
        .await;
    assert_eq!(
        (own.status, &own.json()["Description"]),
        (200, &json!("changed"))
    );

    let copy = world.root(&format!("PUT {path}/clone"), &json!({})).await;
    assert_ne!(copy["SecretID"], secret);
    assert_eq!(copy["Policies"], token["Policies"]);
    let all = world
        .ask(ROOT, "GET /v1/acl/tokens", &Value::Null)
        .await
        .text();
    assert!(all.contains(accessor) && !all.contains(secret));

    assert_eq!(
        world.root(&format!("DELETE {path}"), &Value::Null).await,
        json!(true)
    );
    world
        .refuses(&[
            (
                format!("GET {path}").as_str(),
                Value::Null,
                403,
                "ACL not found",
            ),
            (
                format!("DELETE {path}").as_str(),
                Value::Null,
                404,
                "Cannot find token to delete",
            ),
        ])
        .await;
    world.stop().await;
}

#[tokio::test]
async fn expanded_token_includes_policies_and_roles() {
    let world = AclWorld::start().await;
    world.policy("ops", r#"operator = "read""#).await;
    let role = json!({"Name": "admin", "Policies": [{"Name": "ops"}]});
    world.root("PUT /v1/acl/role", &role).await;
    let body = json!({"Roles": [{"Name": "admin"}], "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]});
    let (accessor, _) = world.token(&body).await;
    let request = format!("GET /v1/acl/token/{accessor}?expanded=true");
    let token = world.root(&request, &Value::Null).await;
    let policies = token["ExpandedPolicies"].as_array().unwrap();
    assert_eq!(policies.len(), 2);
    assert!(policies.iter().any(|policy| policy["Name"] == "ops"));
    assert_eq!(token["ExpandedRoles"][0]["Name"], "admin");
    assert_eq!(token["AgentACLDefaultPolicy"], "deny");
    assert_eq!(token["ResolvedByAgent"], "n1");
    world.stop().await;
}

#[tokio::test]
async fn role_remains_linked_to_renamed_policy() {
    let world = AclWorld::start().await;
    let policy = world.policy("old", r#"operator = "read""#).await;
    let role = json!({"Name": "ops", "Policies": [{"Name": "old"}]});
    let role = world.root("PUT /v1/acl/role", &role).await;
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    let renamed = json!({"Name": "new", "Rules": policy["Rules"]});
    world.root(&format!("PUT {path}"), &renamed).await;
    let shown = world.root("GET /v1/acl/role/name/ops", &Value::Null).await;
    assert_eq!(shown["Policies"][0]["Name"], "new");
    assert_eq!(shown["Hash"], role["Hash"]);
    let listed = world.root("GET /v1/acl/policies", &Value::Null).await;
    let mut listed = listed.as_array().unwrap().iter();
    assert!(listed.all(|one| one.get("Rules").is_none()));
    world.root(&format!("DELETE {path}"), &Value::Null).await;
    let shown = world.root("GET /v1/acl/role/name/ops", &Value::Null).await;
    assert!(shown.get("Policies").is_none());
    world.stop().await;
}

#[tokio::test]
async fn authorize_endpoint_reports_token_permissions() {
    let world = AclWorld::start().await;
    world
        .policy("app", r#"key_prefix "app/" { policy = "write" }"#)
        .await;
    let (_, secret) = world.token(&json!({"Policies": [{"Name": "app"}]})).await;
    let body = json!([
        {"Resource": "key", "Access": "read", "Segment": "app/a"},
        {"Resource": "key", "Access": "write", "Segment": "b"},
        {"Resource": "operator", "Access": "read"},
    ]);
    let request = "POST /v1/internal/acl/authorize";
    let answer = world.ask(&secret, request, &body).await;
    let expected = concat!(
        r#"[{"Resource":"key","Segment":"app/a","Access":"read","Allow":true},"#,
        r#"{"Resource":"key","Segment":"b","Access":"write","Allow":false},"#,
        r#"{"Resource":"operator","Access":"read","Allow":false}]"#
    );
    assert_eq!(answer.text(), expected);
    let many = Value::Array(vec![json!({"Resource": "acl", "Access": "read"}); 65]);
    assert_eq!(world.ask(&secret, request, &many).await.status, 400);
    assert_eq!(
        world
            .ask(&secret, "GET /v1/acl/tokens", &Value::Null)
            .await
            .status,
        403
    );
    world.stop().await;
}

#[tokio::test]
async fn setting_agent_tokens_requires_agent_write() {
    let world = AclWorld::start().await;
    let body = json!({"Token": DEFAULT});
    for (token, slot, status) in [
        (ROOT, "default", 200),
        (ROOT, "acl_agent_token", 200),
        (ROOT, "nothing", 404),
        ("", "default", 403),
    ] {
        let request = format!("PUT /v1/agent/token/{slot}");
        assert_eq!(
            world.ask(token, &request, &body).await.status,
            status,
            "{request}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn acl_bootstrap_fails_until_cluster_version_supports_acls() {
    let world = AclWorld::with(Vec::new(), 2, |_, _| {}).await;
    let answer = world.ask("", "PUT /v1/acl/bootstrap", &Value::Null).await;
    assert_eq!(answer.status, 500);
    assert!(
        answer.text().starts_with("The ACL system is not ready: "),
        "{}",
        answer.text()
    );
    world.stop().await;
}

#[tokio::test]
async fn aws_iam_auth_method_requires_finalized_upgrade() {
    let world = AclWorld::start().await;
    let endpoint = "http://127.0.0.1:1";
    let method = json!({"Name": "aws", "Type": "aws-iam", "Config": {
        "BoundIAMPrincipalARNs": ["arn:aws:iam::111122223333:role/web"],
        "STSEndpoint": endpoint, "IAMEndpoint": endpoint,
    }});
    for (version, status) in [(6, 409), (7, 200)] {
        let version = v1::ClusterVersion { version };
        world.backend.apply(Command::ClusterVersion(version));
        let answer = world.ask(ROOT, "PUT /v1/acl/auth-method", &method).await;
        assert_eq!(answer.status, status, "{}", answer.text());
    }
    world.stop().await;
}
