//! Large policies, compiled once for all tokens that have them.
//!
//! Owns: finding the compiled form of equal rules, for as long as a token uses it.
//! Never: decides about a request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use weft_proto::v1;

use super::merged_rules::RuleTables;

/// Lowest number of rules of a shared policy. Smaller ones are merged for each token, which makes its lookups faster.
pub(super) const SHARED_RULES_MIN: usize = 32;

/// The rules of a policy as they were written, and compiled.
pub(super) struct SharedPolicy {
    pub(super) rules: Vec<v1::AclRule>,
    pub(super) tables: Arc<RuleTables>,
}

/// The large policies of the tokens in use, by the hash of their rules.
#[derive(Default)]
pub struct PolicyPool(Mutex<BTreeMap<[u8; 32], Weak<SharedPolicy>>>);

impl PolicyPool {
    pub(super) fn share(&self, rules: Vec<v1::AclRule>) -> Arc<SharedPolicy> {
        let mut hasher = Sha256::new();
        for rule in &rules {
            hasher.update(rule.encode_length_delimited_to_vec());
        }
        let key = hasher.finalize().into();
        let mut policies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = policies.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        policies.retain(|_, policy| policy.strong_count() > 0);
        let tables = Arc::new(RuleTables::new(rules.iter()));
        let policy = Arc::new(SharedPolicy { rules, tables });
        policies.insert(key, Arc::downgrade(&policy));
        policy
    }
}
