//! A pool of large compiled policies, shared between tokens.
//!
//! Identical rules are compiled only once, and remain in the pool for as long as a token uses them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use weft_proto::v1;

use super::glob_rule::GlobTable;
use super::merged_rules::RuleTables;

/// Minimum number of rules for a policy to be shared. Smaller policies are merged into each token's tables, which makes
/// lookups faster.
pub(super) const SHARED_RULES_MIN: usize = 32;

/// The rules of a policy, in both their original and their compiled form.
pub(super) struct SharedPolicy {
    pub(super) rules: Vec<v1::AclRule>,
    pub(super) tables: Arc<RuleTables>,
    pub(super) globs: Option<Arc<GlobTable>>,
}

/// The large policies currently used by tokens, keyed by the hash of their rules.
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
        let globs = GlobTable::new(rules.iter()).map(Arc::new);
        let policy = Arc::new(SharedPolicy {
            rules,
            tables,
            globs,
        });
        policies.insert(key, Arc::downgrade(&policy));
        policy
    }
}
