//! Queries for the rows that are replicated across datacenters.
//!
//! Servers in the primary datacenter send these rows, and servers in secondary datacenters compare them with their
//! local rows. Results are not filtered by ACLs, so callers must have full permissions.
//!
//! See `primary_datacenter` and `acl.enable_token_replication` in the Consul docs.

use std::sync::Arc;

use weft_proto::v1;

use crate::config_entry::Kind;
use crate::read::{IndexedResult, StateReader};

impl StateReader<'_> {
    /// Returns the config entries of all replicated kinds. Blocking queries watch those kinds.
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

    /// Returns the replicated ACL rows: policies, roles, global tokens, and the auth methods that issue global tokens
    /// together with their binding rules. Blocking queries watch the ACL tables.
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
            // Omit the sealed secrets, because only this datacenter's servers can decrypt them.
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

/// Clones shared rows into owned values.
fn copied<'r, T: Clone + 'r>(rows: impl IntoIterator<Item = &'r Arc<T>>) -> Vec<T> {
    rows.into_iter().map(|row| T::clone(row)).collect()
}
