//! Queries on the ACL tables.
//!
//! The index of each result is the index of the last change to the table. Results are not redacted: the HTTP API
//! decides which rows and fields a caller may see.

use std::sync::Arc;

use weft_proto::v1::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken};

use crate::keys;
use crate::read::{IndexedResult, StateReader};
use crate::record::AclIndexes;
use crate::state::AclTables;
use crate::topics::TableTopic;

impl<'a> StateReader<'a> {
    /// Returns all tokens sorted by accessor ID, including expired tokens that have not been deleted yet. Blocking
    /// queries watch the tokens table.
    #[must_use]
    pub fn acl_tokens(&self) -> IndexedResult<Vec<&'a Arc<AclToken>>> {
        let (acl, indexes) = self.acl();
        self.answer(indexes.tokens, acl.tokens.values().collect())
    }

    /// Looks up a token by accessor ID. Blocking queries watch the tokens table.
    #[must_use]
    pub fn acl_token(&self, accessor_id: &str) -> IndexedResult<Option<&'a Arc<AclToken>>> {
        let (acl, indexes) = self.acl();
        let row = acl.tokens.get(keys::fold(accessor_id).as_ref());
        self.answer(indexes.tokens, row)
    }

    /// Looks up a token by the [hash](crate::acl::secret_hash) of its secret. Blocking queries watch the tokens table.
    #[must_use]
    pub fn acl_token_by_hash(
        &self,
        secret_hash: &[u8],
    ) -> IndexedResult<Option<&'a Arc<AclToken>>> {
        let (acl, indexes) = self.acl();
        let key = acl.token_hashes.get(secret_hash);
        self.answer(indexes.tokens, key.and_then(|key| acl.tokens.get(key)))
    }

    /// Returns all policies, sorted by ID. Blocking queries watch the policies table.
    #[must_use]
    pub fn acl_policies(&self) -> IndexedResult<Vec<&'a Arc<AclPolicy>>> {
        let (acl, indexes) = self.acl();
        self.answer(indexes.policies, acl.policies.values().collect())
    }

    /// Looks up a policy by ID. Blocking queries watch the policies table.
    #[must_use]
    pub fn acl_policy(&self, id: &str) -> IndexedResult<Option<&'a Arc<AclPolicy>>> {
        let (acl, indexes) = self.acl();
        let row = acl.policies.get(keys::fold(id).as_ref());
        self.answer(indexes.policies, row)
    }

    /// Looks up a policy by name, ignoring case. Blocking queries watch the policies table.
    #[must_use]
    pub fn acl_policy_by_name(&self, name: &str) -> IndexedResult<Option<&'a Arc<AclPolicy>>> {
        let (acl, indexes) = self.acl();
        let key = acl.policy_names.get(keys::fold(name).as_ref());
        self.answer(indexes.policies, key.and_then(|key| acl.policies.get(key)))
    }

    /// Returns all roles, sorted by ID. Blocking queries watch the roles table.
    #[must_use]
    pub fn acl_roles(&self) -> IndexedResult<Vec<&'a Arc<AclRole>>> {
        let (acl, indexes) = self.acl();
        self.answer(indexes.roles, acl.roles.values().collect())
    }

    /// Looks up a role by ID. Blocking queries watch the roles table.
    #[must_use]
    pub fn acl_role(&self, id: &str) -> IndexedResult<Option<&'a Arc<AclRole>>> {
        let (acl, indexes) = self.acl();
        let row = acl.roles.get(keys::fold(id).as_ref());
        self.answer(indexes.roles, row)
    }

    /// Looks up a role by name, ignoring case. Blocking queries watch the roles table.
    #[must_use]
    pub fn acl_role_by_name(&self, name: &str) -> IndexedResult<Option<&'a Arc<AclRole>>> {
        let (acl, indexes) = self.acl();
        let key = acl.role_names.get(keys::fold(name).as_ref());
        self.answer(indexes.roles, key.and_then(|key| acl.roles.get(key)))
    }

    /// Returns all auth methods, sorted by name. Blocking queries watch the auth methods table.
    #[must_use]
    pub fn acl_auth_methods(&self) -> IndexedResult<Vec<&'a Arc<AclAuthMethod>>> {
        let (acl, indexes) = self.acl();
        self.answer(indexes.auth_methods, acl.auth_methods.values().collect())
    }

    /// Looks up an auth method by name, ignoring case. Blocking queries watch the auth methods table.
    #[must_use]
    pub fn acl_auth_method(&self, name: &str) -> IndexedResult<Option<&'a Arc<AclAuthMethod>>> {
        let (acl, indexes) = self.acl();
        let row = acl.auth_methods.get(keys::fold(name).as_ref());
        self.answer(indexes.auth_methods, row)
    }

    /// Returns all binding rules, sorted by ID. Blocking queries watch the binding rules table.
    #[must_use]
    pub fn acl_binding_rules(&self) -> IndexedResult<Vec<&'a Arc<AclBindingRule>>> {
        let (acl, indexes) = self.acl();
        self.answer(indexes.binding_rules, acl.binding_rules.values().collect())
    }

    /// Looks up a binding rule by ID. Blocking queries watch the binding rules table.
    #[must_use]
    pub fn acl_binding_rule(&self, id: &str) -> IndexedResult<Option<&'a Arc<AclBindingRule>>> {
        let (acl, indexes) = self.acl();
        let row = acl.binding_rules.get(keys::fold(id).as_ref());
        self.answer(indexes.binding_rules, row)
    }

    /// Returns the ACL tables and their indexes, and records the dependency in the read trace.
    fn acl(&self) -> (&'a AclTables, &'a AclIndexes) {
        self.trace.note_table(TableTopic::Acl);
        let tables = &*self.state.acl;
        (tables, &tables.indexes)
    }
}
