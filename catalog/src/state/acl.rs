//! The ACL tables.
//!
//! Defines [`AclTables`] and the accessors for table-wide properties. Tokens are looked up by the hash of their secret,
//! and plaintext secrets are never stored.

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
    /// Tokens, keyed by accessor ID.
    pub(crate) tokens: HashedTable<FoldedName, Arc<v1::AclToken>>,
    /// Policies, keyed by ID.
    pub(crate) policies: HashedTable<FoldedName, Arc<v1::AclPolicy>>,
    /// Roles, keyed by ID.
    pub(crate) roles: HashedTable<FoldedName, Arc<v1::AclRole>>,
    /// Auth methods, keyed by name.
    pub(crate) auth_methods: HashedTable<FoldedName, Arc<v1::AclAuthMethod>>,
    /// Binding rules, keyed by ID.
    pub(crate) binding_rules: HashedTable<FoldedName, Arc<v1::AclBindingRule>>,
    pub(crate) indexes: AclIndexes,
    // Secondary indexes. These are derived from the rows and are not included in snapshots or the state hash.
    /// Maps the hash of a token's secret to its accessor ID.
    pub(crate) token_hashes: OrdMap<Bytes, FoldedName>,
    /// One (expiry time in Unix milliseconds, accessor ID) pair for each token that has an expiry time.
    pub(crate) token_expiries: OrdSet<(u64, FoldedName)>,
    /// Maps policy names to policy IDs.
    pub(crate) policy_names: OrdMap<FoldedName, FoldedName>,
    /// Maps role names to role IDs.
    pub(crate) role_names: OrdMap<FoldedName, FoldedName>,
    /// References between ACL rows, as (link kind, referenced row's key, referencing row's key).
    pub(crate) links: OrdSet<(AclLink, FoldedName, FoldedName)>,
}

/// The kind of reference from one ACL row to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AclLink {
    /// A token references a policy.
    TokenPolicy,
    /// A token references a role.
    TokenRole,
    /// A login token references the auth method that created it.
    TokenMethod,
    /// A role references a policy.
    RolePolicy,
    /// A binding rule references an auth method.
    RuleMethod,
}

impl AclTables {
    /// Returns `true` if no ACL data has ever been stored.
    pub(crate) fn is_unused(&self) -> bool {
        self.indexes.last_change() == 0 && self.indexes.secrets_key.is_empty()
    }

    /// Adds the ACL tables to the state hash. Does nothing if ACLs were never used, so that hashes remain compatible
    /// with older versions.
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

    /// Returns the keys of the rows that reference `target`.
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
    /// Returns the index of the last change to any ACL table, or 0 if there has been no change.
    pub(crate) fn last_change(&self) -> u64 {
        self.tokens
            .max(self.policies)
            .max(self.roles)
            .max(self.auth_methods)
            .max(self.binding_rules)
    }
}

impl CatalogState {
    /// Returns the index of the last change to any ACL table, or 0 if there has been no change.
    #[must_use]
    pub fn acl_index(&self) -> u64 {
        self.acl.indexes.last_change()
    }

    /// Returns the encryption key for token secrets, sealed so that only servers can read it. Empty if only hashes of
    /// the secrets are stored.
    #[must_use]
    pub fn acl_secrets_key(&self) -> &str {
        &self.acl.indexes.secrets_key
    }

    /// Returns `true` if an `AclInitialize` or `AclBootstrap` command has been applied.
    #[must_use]
    pub fn acl_initialized(&self) -> bool {
        self.acl.indexes.initialized
    }

    /// Returns the index at which the first management token was created, or 0 if ACLs can still be bootstrapped.
    #[must_use]
    pub fn acl_bootstrap_index(&self) -> u64 {
        self.acl.indexes.bootstrap
    }

    /// Returns the accessor IDs of up to `max` tokens that have expired by `now`, earliest expiry first.
    #[must_use]
    pub fn expired_tokens(&self, now: UnixMillis, max: usize) -> Vec<String> {
        let expired = self.acl.token_expiries.iter();
        expired
            .take_while(|(expiry, _)| *expiry <= now.get())
            .take(max)
            .map(|(_, accessor_id)| accessor_id.to_string())
            .collect()
    }

    /// Returns the earliest token expiry time, or `None` if no token has an expiry time.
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
