//! The tables of access control.
//!
//! Owns: [`AclTables`], and what callers ask about them as a whole.
//! Never: has a secret of a token, only its hash.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::digest::{HashedTable, WordHasher};
use crate::keys::FoldedName;
use crate::record::AclIndexes;
use crate::state::CatalogState;

/// Tokens, policies, roles, auth methods and binding rules.
#[derive(Clone, Default)]
pub(crate) struct AclTables {
    /// By accessor id.
    pub(crate) tokens: HashedTable<FoldedName, Arc<v1::AclToken>>,
    /// By id.
    pub(crate) policies: HashedTable<FoldedName, Arc<v1::AclPolicy>>,
    /// By id.
    pub(crate) roles: HashedTable<FoldedName, Arc<v1::AclRole>>,
    /// By name.
    pub(crate) auth_methods: HashedTable<FoldedName, Arc<v1::AclAuthMethod>>,
    /// By id.
    pub(crate) binding_rules: HashedTable<FoldedName, Arc<v1::AclBindingRule>>,
    pub(crate) indexes: AclIndexes,
    // Derived from the rows: never in a snapshot or in the hash.
    /// Accessor id by the hash of the secret.
    pub(crate) token_hashes: OrdMap<Bytes, FoldedName>,
    /// (expiry in Unix milliseconds, accessor id), for tokens that expire.
    pub(crate) token_expiries: OrdSet<(u64, FoldedName)>,
    /// Id by name.
    pub(crate) policy_names: OrdMap<FoldedName, FoldedName>,
    /// Id by name.
    pub(crate) role_names: OrdMap<FoldedName, FoldedName>,
    /// (kind of link, key of the row that is referred to, key of the row that refers to it).
    pub(crate) links: OrdSet<(AclLink, FoldedName, FoldedName)>,
}

/// How one row of the ACL tables refers to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AclLink {
    /// A policy, from a token.
    TokenPolicy,
    /// A role, from a token.
    TokenRole,
    /// An auth method, from a token that a login created.
    TokenMethod,
    /// A policy, from a role.
    RolePolicy,
    /// An auth method, from a binding rule.
    RuleMethod,
}

impl AclTables {
    /// Whether nothing was ever stored here.
    pub(crate) fn is_unused(&self) -> bool {
        self.indexes.last_change() == 0 && self.indexes.secrets_key.is_empty()
    }

    /// Adds the tables to the state hash. Without ACL data this does nothing, so that clusters without access control
    /// have the same hash as in older versions.
    pub(crate) fn digest(&self, fold: &mut WordHasher) {
        if self.is_unused() {
            return;
        }
        let indexes = &self.indexes;
        for word in [
            self.tokens.sum(),
            self.policies.sum(),
            self.roles.sum(),
            self.auth_methods.sum(),
            self.binding_rules.sum(),
            indexes.tokens,
            indexes.policies,
            indexes.roles,
            indexes.auth_methods,
            indexes.binding_rules,
            indexes.bootstrap,
            u64::from(indexes.initialized),
        ] {
            fold.word(word);
        }
    }

    /// Keys of the rows that refer to `target`.
    pub(crate) fn referring(&self, link: AclLink, target: &FoldedName) -> Vec<FoldedName> {
        let first = (link, target.clone(), FoldedName::from(""));
        self.links
            .range(first..)
            .take_while(|(kind, to, _)| *kind == link && to == target)
            .map(|(_, _, from)| from.clone())
            .collect()
    }
}

impl AclIndexes {
    /// Index of the last change of any ACL table; 0: there was none.
    pub(crate) fn last_change(&self) -> u64 {
        self.tokens
            .max(self.policies)
            .max(self.roles)
            .max(self.auth_methods)
            .max(self.binding_rules)
    }
}

impl CatalogState {
    /// Index of the last change of any ACL table; 0: there was none.
    #[must_use]
    pub fn acl_index(&self) -> u64 {
        self.acl.indexes.last_change()
    }

    /// The key for the secrets of tokens, sealed for the servers; empty: only hashes are stored.
    #[must_use]
    pub fn acl_secrets_key(&self) -> &str {
        &self.acl.indexes.secrets_key
    }

    /// Whether an `AclInitialize` or `AclBootstrap` command was applied.
    #[must_use]
    pub fn acl_initialized(&self) -> bool {
        self.acl.indexes.initialized
    }

    /// Index at which the first management token was created; 0: bootstrapping is possible.
    #[must_use]
    pub fn acl_bootstrap_index(&self) -> u64 {
        self.acl.indexes.bootstrap
    }

    /// Accessor ids of at most `max` tokens that have expired at `now`, those that expired first at the beginning.
    #[must_use]
    pub fn expired_tokens(&self, now: UnixMillis, max: usize) -> Vec<String> {
        let expired = self.acl.token_expiries.iter();
        expired
            .take_while(|(expiry, _)| *expiry <= now.get())
            .take(max)
            .map(|(_, accessor_id)| accessor_id.to_string())
            .collect()
    }

    /// When the next token expires. `None`: no token does.
    #[must_use]
    pub fn next_token_expiry(&self) -> Option<UnixMillis> {
        let (expiry, _) = self.acl.token_expiries.get_min()?;
        Some(UnixMillis(*expiry))
    }

    /// Marks every ACL table as changed at `index`, if there is ACL data.
    pub(crate) fn raise_acl_indexes(&mut self, index: u64) {
        if self.acl.is_unused() {
            return;
        }
        let indexes = &mut Arc::make_mut(&mut self.acl).indexes;
        *indexes = AclIndexes {
            tokens: index,
            policies: index,
            roles: index,
            auth_methods: index,
            binding_rules: index,
            ..indexes.clone()
        };
    }
}
