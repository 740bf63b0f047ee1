//! Tests for token resolution and registrations, using an in-memory server with ACLs enabled.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, secret_hash};
use weft_cluster::{AuditEvent, AuditSink};
use weft_proto::v1;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::stamped::Command;

use crate::config::{ServerConfig, default_deny_for_tests, for_tests};
use crate::error::WriteFailure;
use crate::server::Server;
use crate::test_servers::start;

/// Secret of the management token.
pub(crate) const MANAGEMENT: &str = "management";

/// Starts a server with initialized ACLs and a default policy of deny.
pub(crate) async fn default_deny_server() -> Server {
    server_with_default(false).await
}

/// Starts a server with initialized ACLs and a default policy of allow.
pub(crate) async fn default_allow_server() -> Server {
    server_with_default(true).await
}

async fn server_with_default(allow: bool) -> Server {
    let mut acl = default_deny_for_tests(MANAGEMENT);
    acl.defaults.allow = allow;
    let config = ServerConfig { acl, ..for_tests() };
    let server = start(config).await;
    server.parts.access.catch_up().await.unwrap();
    let token = server
        .state()
        .resolve_token(&secret_hash(MANAGEMENT), "dc1");
    assert!(token.is_some(), "the leader creates it");
    server
}

/// Collects the server's reports of access granted by the default policy, such as `service:write web 10.0.0.1`.
pub(crate) fn collect_reports(server: &Server) -> Arc<Mutex<Vec<String>>> {
    let reports = Arc::new(Mutex::new(Vec::new()));
    let list = reports.clone();
    server.attach_default_report(move |used| {
        let resource = used.resource.as_str();
        let access = used.access.as_str();
        let source = used.source.map_or("here".to_owned(), |ip| ip.to_string());
        let report = format!("{resource}:{access} {} {source}", used.name);
        list.lock().push(report);
    });
    reports
}

/// Changes the ACL tables, as the HTTP API does.
async fn change_acl(server: &Server, op: Op) {
    let command = Command::Acl(v1::AclCommand {
        secret: Default::default(),
        op: Some(op),
        update: false,
    });
    let outcome = server.write_as(command, "an operator").await.unwrap();
    let is_refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
    assert!(!is_refused, "{outcome:?}");
}

/// Creates a token with write access to the given resources, matched by exact name. If `expires_millis` is 0, the token
/// never expires.
pub(crate) async fn create_token(
    server: &Server,
    secret: &str,
    writes: &[(v1::AclRuleResource, &str)],
    expires_millis: u64,
) {
    let rule = |(resource, label): &(v1::AclRuleResource, &str)| v1::AclRule {
        resource: (*resource).into(),
        label: (*label).into(),
        access: v1::AclRuleAccess::Write.into(),
        ..v1::AclRule::default()
    };
    let policy = v1::AclPolicy {
        id: weft_proto::ids::new_uuid(),
        name: format!("policy-of-{secret}"),
        parsed: writes.iter().map(rule).collect(),
        ..v1::AclPolicy::default()
    };
    let token = v1::AclToken {
        accessor_id: weft_proto::ids::new_uuid(),
        secret_hash: secret_hash(secret).to_vec().into(),
        policy_ids: vec![policy.id.clone()],
        expires_millis,
        ..v1::AclToken::default()
    };
    change_acl(server, Op::PolicySet(policy)).await;
    change_acl(server, Op::TokenSet(token)).await;
}

/// Builds a command that registers a service on node `n1`.
pub(crate) fn service(id: &str, name: &str) -> Command {
    Command::Register(v1::Register {
        node: Some(v1::Node {
            name: "n1".into(),
            address: "10.0.0.1".into(),
            ..v1::Node::default()
        }),
        service: Some(v1::Service {
            id: id.into(),
            name: name.into(),
            ..v1::Service::default()
        }),
        ..v1::Register::default()
    })
}

fn deregister(service_id: &str) -> Command {
    Command::Deregister(v1::Deregister {
        node: "n1".into(),
        service_id: service_id.into(),
        ..v1::Deregister::default()
    })
}

#[derive(Default)]
struct RecordedAudit {
    events: Mutex<Vec<AuditEvent>>,
    is_full: Mutex<bool>,
}

impl AuditSink for RecordedAudit {
    fn record(&self, event: AuditEvent) {
        self.events.lock().push(event);
    }

    fn refuses(&self) -> Option<String> {
        let is_full = *self.is_full.lock();
        is_full.then(|| "the audit log is full".to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_creates_initial_tokens_and_deletes_expired_tokens() {
    let server = default_deny_server().await;
    let anonymous = server.resolve_token(b"").await.unwrap().unwrap();
    assert_eq!(anonymous.accessor_id, ANONYMOUS_ACCESSOR);
    assert!(server.is_acl_enabled() && server.state().acl_initialized());
    let soon = server.state().cluster_time().get() + 1_500;
    create_token(&server, "short-lived", &[], soon).await;
    let state = || server.state();
    let datacenter = "dc1";
    let hash = secret_hash("short-lived");
    assert!(state().resolve_token(&hash, datacenter).is_some());
    let deleted = async {
        while state().resolve_token(&hash, datacenter).is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let deleted = tokio::time::timeout(Duration::from_secs(30), deleted).await;
    assert!(deleted.is_ok(), "it is still there");
    assert_eq!(server.resolve_token(&hash).await.unwrap(), None);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_requires_token_with_write_permission() {
    let server = default_deny_server().await;
    let web = [(v1::AclRuleResource::Service, "web")];
    create_token(&server, "web-token", &web, 0).await;
    let denied = async |command, token| match server.register(command, token).await {
        Err(WriteFailure::Denied(why)) => why,
        other => panic!("not denied: {other:?}"),
    };
    let why = denied(service("w1", "web"), "web-token").await;
    assert!(why.contains("'node:write' on \"n1\""), "a new node: {why}");
    let db = server.register(service("d1", "db"), MANAGEMENT).await;
    assert!(db.unwrap().index > 0);
    let written = server.register(service("w1", "web"), "web-token").await;
    assert!(written.is_ok(), "the node exists: {written:?}");
    for (command, token, expected) in [
        (
            service("d1", "web"),
            "web-token",
            "'service:write' on \"db\"",
        ),
        (deregister("d1"), "web-token", "'service:write' on \"db\""),
        (service("w1", "web"), "", "anonymous token lacks permission"),
        (service("w1", "web"), "wrong", "ACL not found"),
        (deregister("gone"), "wrong", "ACL not found"),
    ] {
        let why = denied(command, token).await;
        assert!(why.contains(expected), "{why}");
    }
    for id in ["w1", "w1"] {
        let removed = server.register(deregister(id), "web-token").await;
        assert!(removed.is_ok(), "it may be repeated: {removed:?}");
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_allowed_only_by_default_policy_is_reported() {
    let server = default_allow_server().await;
    let reports = collect_reports(&server);
    let node = [(v1::AclRuleResource::Node, "n1")];
    create_token(&server, "of-node", &node, 0).await;
    for (command, token, expected) in [
        (service("w1", "web"), "", Some("service:write web here")),
        // Write access to the node is sufficient to deregister its services.
        (deregister("w1"), "of-node", None),
        (service("w1", "web"), MANAGEMENT, None),
        (deregister("w1"), "", Some("service:write web here")),
        (deregister("gone"), "", Some("node:write n1 here")),
    ] {
        let written = server.register(command, token).await;
        assert!(written.is_ok(), "{written:?}");
        let reported = std::mem::take(&mut *reports.lock());
        assert_eq!(reported, Vec::from_iter(expected));
    }
    let refused = server.register(service("w1", "web"), "unknown").await;
    assert!(matches!(refused, Err(WriteFailure::Denied(_))));
    assert!(reports.lock().is_empty(), "the policy makes no difference");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allowed_and_denied_registrations_are_audited() {
    let server = default_deny_server().await;
    let audit = Arc::new(RecordedAudit::default());
    server.attach_audit(audit.clone());
    let written = server.register(service("w1", "web"), MANAGEMENT).await;
    let index = written.unwrap().index;
    server.register(deregister("w1"), "").await.unwrap_err();
    let events = std::mem::take(&mut *audit.events.lock());
    let [allowed, refused] = &events[..] else {
        panic!("{events:?}");
    };
    assert_eq!(
        (&*allowed.verb, allowed.route, &*allowed.resource),
        ("SYNC", "/v1/catalog/register", "n1/w1")
    );
    assert_eq!((allowed.status, allowed.index), (200, index));
    assert!(allowed.allowed && !allowed.accessor.is_empty());
    assert!(allowed.policy.contains("global-management"), "{allowed:?}");
    assert_eq!((refused.status, &*refused.reason), (403, "acl.denied"));
    assert_eq!(refused.accessor, ANONYMOUS_ACCESSOR);
    *audit.is_full.lock() = true;
    let refused = server.register(service("w1", "web"), MANAGEMENT).await;
    assert!(matches!(refused, Err(WriteFailure::DiskFull(_))));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_is_allowed_when_acls_are_disabled() {
    let server = start(for_tests()).await;
    let written = server.register(service("w1", "web"), "any").await;
    assert!(written.is_ok(), "{written:?}");
    assert!(!server.is_acl_enabled());
    let token = server.resolve_token(&secret_hash("any")).await.unwrap();
    assert_eq!(token.unwrap().accessor_id, ANONYMOUS_ACCESSOR);
    server.shutdown().await;
}
