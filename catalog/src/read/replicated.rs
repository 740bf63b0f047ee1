//! The rows that all datacenters share: servers of the primary one send them, servers of the others compare them with
//! their own.
//!
//! Owns: which rows these are.
//! Never: hides anything: only callers with all permissions read this.
//! Source: Consul docs, `primary_datacenter` and `acl.enable_token_replication`.

use std::sync::Arc;

use weft_proto::v1;

use crate::config_entry::Kind;
use crate::read::{IndexedResult, StateReader};

impl StateReader<'_> {
    /// The config entries of the shared kinds. Scope: these kinds.
    #[must_use]
    pub fn shared_config_entries(&self) -> IndexedResult<Vec<v1::ConfigEntry>> {
        let kinds = Kind::ALL.iter().copied().filter(|kind| kind.is_shared());
        let mut index = 0;
        let mut rows = Vec::new();
        for kind in kinds {
            let entries = self.config_entries(kind);
            index = index.max(entries.index.get());
            rows.extend(entries.rows.into_iter().map(|entry| entry.row()));
        }
        self.answer(index, rows)
    }

    /// Policies, roles and global tokens, and the auth methods of global tokens with their binding rules. Scope: the ACL
    /// tables.
    #[must_use]
    pub fn shared_acl(&self) -> IndexedResult<v1::AclRows> {
        let policies = self.acl_policies();
        let roles = self.acl_roles();
        let methods = self.acl_auth_methods();
        let rules = self.acl_binding_rules();
        let tokens = self.acl_tokens();
        let indexes = [
            policies.index,
            roles.index,
            methods.index,
            rules.index,
            tokens.index,
        ];
        let index = indexes.map(|index| index.get()).into_iter().max();
        let mut methods = methods.rows;
        methods.retain(|method| method.token_locality == "global");
        let is_shared = |rule: &&Arc<v1::AclBindingRule>| {
            let mut methods = methods.iter();
            methods.any(|method| method.name == rule.auth_method)
        };
        let binding_rules = rules.rows.into_iter().filter(is_shared);
        let tokens = tokens.rows.into_iter().filter(|token| !token.local);
        let rows = v1::AclRows {
            policies: copied(policies.rows),
            roles: copied(roles.rows),
            binding_rules: copied(binding_rules),
            // Only the servers of this datacenter could open the secrets.
            tokens: tokens
                .map(|token| v1::AclToken {
                    sealed_secret: bytes::Bytes::new(),
                    ..v1::AclToken::clone(token)
                })
                .collect(),
            auth_methods: copied(methods),
        };
        self.answer(index.unwrap_or_default(), rows)
    }
}

/// Copies of rows that the state keeps.
fn copied<'r, T: Clone + 'r>(rows: impl IntoIterator<Item = &'r Arc<T>>) -> Vec<T> {
    rows.into_iter().map(|row| T::clone(row)).collect()
}
