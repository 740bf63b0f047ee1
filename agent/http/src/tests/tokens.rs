//! ACL tokens and an audit log for tests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use weft_acl::{AccessControl, AccessSettings};
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, AclDefaults, secret_hash};
use weft_cluster::{AuditEvent, AuditSink, ReadError, TokenDirectory};
use weft_config::AclDownPolicy;
use weft_config::acl_rules;
use weft_proto::clock::Clock;
use weft_proto::v1;

/// In-memory ACL tokens, keyed by the hash of their secret. The anonymous token has an empty hash.
#[derive(Default)]
pub(super) struct TestTokens {
    tokens: Mutex<HashMap<Vec<u8>, v1::AclResolvedToken>>,
    index: AtomicU64,
}

impl TestTokens {
    /// Creates or changes the token with this secret.
    pub(super) fn grant(&self, secret: &str, rules: &str) {
        let accessor_id = match secret {
            "" => ANONYMOUS_ACCESSOR.to_owned(),
            secret => format!("accessor-of-{secret}"),
        };
        let source = v1::AclRuleSource {
            name: "policy \"test\"".to_owned(),
            role: String::new(),
            rules: acl_rules::parse(rules).unwrap(),
        };
        let token = v1::AclResolvedToken {
            accessor_id,
            sources: vec![source],
            ..Default::default()
        };
        self.tokens.lock().insert(hash(secret), token);
        self.index.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn delete(&self, secret: &str) {
        self.tokens.lock().remove(&hash(secret));
        self.index.fetch_add(1, Ordering::Relaxed);
    }

    /// Creates an `AccessControl` that resolves these tokens.
    pub(super) fn access(
        self: &Arc<Self>,
        defaults: AclDefaults,
        clock: Arc<dyn Clock>,
    ) -> AccessControl {
        let settings = AccessSettings {
            enabled: true,
            defaults,
            down_policy: AclDownPolicy::ExtendCache,
            ttl: Duration::from_secs(30),
            tokens: Default::default(),
            tokens_file: None,
            datacenter: "dc1".to_owned(),
            node_name: "n1".to_owned(),
        };
        AccessControl::open(settings, self.clone(), clock)
    }
}

fn hash(secret: &str) -> Vec<u8> {
    match secret {
        "" => Vec::new(),
        secret => secret_hash(secret).to_vec(),
    }
}

#[async_trait]
impl TokenDirectory for TestTokens {
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        let token = self.tokens.lock().get(secret_hash).cloned();
        Ok(token.map(|token| v1::AclResolvedToken {
            index: self.index.load(Ordering::Relaxed),
            ..token
        }))
    }

    fn acl_index(&self) -> Option<u64> {
        Some(self.index.load(Ordering::Relaxed))
    }
}

/// Audit sink that stores events in memory.
#[derive(Default)]
pub(super) struct TestAuditLog {
    pub(super) events: Mutex<Vec<AuditEvent>>,
    pub(super) is_full: AtomicBool,
}

impl AuditSink for TestAuditLog {
    fn record(&self, event: AuditEvent) {
        self.events.lock().push(event);
    }

    fn refuses(&self) -> Option<String> {
        let is_full = self.is_full.load(Ordering::Relaxed);
        is_full.then(|| "the audit log is full".to_owned())
    }
}
