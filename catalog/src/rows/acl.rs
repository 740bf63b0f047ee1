//! Mutations of the ACL tables.
//!
//! Each function updates a row, its secondary indexes and the table index together. Deletions do not cascade:
//! [`crate::apply`] removes the references to a deleted row.

use std::sync::Arc;

use weft_proto::v1;

use super::StateChange;
use crate::keys::{self, FoldedName};
use crate::state::{AclLink, AclTables};
use crate::topics::TableTopic;

impl StateChange<'_> {
    /// Returns the ACL tables for modification, and marks them as changed.
    fn acl_tables(&mut self) -> &mut AclTables {
        self.bump_table(TableTopic::Acl);
        Arc::make_mut(&mut self.state.acl)
    }

    /// Invalidates cached permissions after a change outside the ACL tables, such as the grant of a namespace.
    pub(crate) fn mark_acl_tokens_changed(&mut self) {
        self.acl_tables().indexes.tokens = self.index;
    }

    /// Inserts or replaces a token.
    pub(crate) fn put_acl_token(&mut self, token: v1::AclToken) {
        let key = keys::name(&token.accessor_id);
        self.drop_acl_token(&key);
        let index = self.index;
        let acl = self.acl_tables();
        acl.token_hashes
            .insert(token.secret_hash.clone(), key.clone());
        if token.expires_millis > 0 {
            acl.token_expiries
                .insert((token.expires_millis, key.clone()));
        }
        for (link, target) in token_links(&token) {
            acl.links.insert((link, target, key.clone()));
        }
        acl.tokens.insert(key, Arc::new(token));
        acl.indexes.tokens = index;
    }

    pub(crate) fn drop_acl_token(&mut self, key: &FoldedName) {
        let Some(before) = self.state.acl.tokens.get(key).cloned() else {
            return;
        };
        if !self.is_rebuild
            && let Some((node, leaves)) = self.state.fetchable_leaves(&before)
        {
            for leaf in &leaves {
                self.state.add_held_leaf(&node, leaf);
            }
        }
        let index = self.index;
        let acl = self.acl_tables();
        acl.token_hashes.remove(&before.secret_hash);
        acl.token_expiries
            .remove(&(before.expires_millis, key.clone()));
        for (link, target) in token_links(&before) {
            acl.links.remove(&(link, target, key.clone()));
        }
        acl.tokens.remove(key);
        acl.indexes.tokens = index;
    }

    /// Inserts or replaces a policy.
    pub(crate) fn put_acl_policy(&mut self, policy: v1::AclPolicy) {
        let key = keys::name(&policy.id);
        self.drop_acl_policy(&key);
        let index = self.index;
        let acl = self.acl_tables();
        acl.policy_names
            .insert(keys::name(&policy.name), key.clone());
        acl.policies.insert(key, Arc::new(policy));
        acl.indexes.policies = index;
    }

    /// Removes a policy. The caller must remove all references to the policy first.
    pub(crate) fn drop_acl_policy(&mut self, key: &FoldedName) {
        let Some(before) = self.state.acl.policies.get(key).cloned() else {
            return;
        };
        let index = self.index;
        let acl = self.acl_tables();
        acl.policy_names.remove(&keys::name(&before.name));
        acl.policies.remove(key);
        acl.indexes.policies = index;
    }

    /// Inserts or replaces a role.
    pub(crate) fn put_acl_role(&mut self, role: v1::AclRole) {
        let key = keys::name(&role.id);
        self.drop_acl_role(&key);
        let index = self.index;
        let acl = self.acl_tables();
        acl.role_names.insert(keys::name(&role.name), key.clone());
        for policy in &role.policy_ids {
            let link = (AclLink::RolePolicy, keys::name(policy), key.clone());
            acl.links.insert(link);
        }
        acl.roles.insert(key, Arc::new(role));
        acl.indexes.roles = index;
    }

    /// Removes a role. The caller must remove the role from all tokens first.
    pub(crate) fn drop_acl_role(&mut self, key: &FoldedName) {
        let Some(before) = self.state.acl.roles.get(key).cloned() else {
            return;
        };
        let index = self.index;
        let acl = self.acl_tables();
        acl.role_names.remove(&keys::name(&before.name));
        for policy in &before.policy_ids {
            let link = (AclLink::RolePolicy, keys::name(policy), key.clone());
            acl.links.remove(&link);
        }
        acl.roles.remove(key);
        acl.indexes.roles = index;
    }

    /// Inserts or replaces an auth method.
    pub(crate) fn put_acl_auth_method(&mut self, method: v1::AclAuthMethod) {
        let index = self.index;
        let acl = self.acl_tables();
        acl.auth_methods
            .insert(keys::name(&method.name), Arc::new(method));
        acl.indexes.auth_methods = index;
    }

    /// Removes an auth method. The caller must remove all references to the auth method first.
    pub(crate) fn drop_acl_auth_method(&mut self, key: &FoldedName) {
        if !self.state.acl.auth_methods.contains_key(key) {
            return;
        }
        let index = self.index;
        let acl = self.acl_tables();
        acl.auth_methods.remove(key);
        acl.indexes.auth_methods = index;
    }

    /// Inserts or replaces a binding rule. A replacement must not change the rule's auth method.
    pub(crate) fn put_acl_binding_rule(&mut self, rule: v1::AclBindingRule) {
        let key = keys::name(&rule.id);
        let index = self.index;
        let acl = self.acl_tables();
        let method = keys::name(&rule.auth_method);
        acl.links.insert((AclLink::RuleMethod, method, key.clone()));
        acl.binding_rules.insert(key, Arc::new(rule));
        acl.indexes.binding_rules = index;
    }

    pub(crate) fn drop_acl_binding_rule(&mut self, key: &FoldedName) {
        let Some(before) = self.state.acl.binding_rules.get(key).cloned() else {
            return;
        };
        let index = self.index;
        let acl = self.acl_tables();
        let method = keys::name(&before.auth_method);
        acl.links
            .remove(&(AclLink::RuleMethod, method, key.clone()));
        acl.binding_rules.remove(key);
        acl.indexes.binding_rules = index;
    }

    /// Records that the built-in ACL rows exist. If `bootstrapped` is true, also records that the first management
    /// token was created.
    pub(crate) fn set_acl_initialized(&mut self, bootstrapped: bool) {
        let mut indexes = self.state.acl.indexes.clone();
        indexes.initialized = true;
        if bootstrapped {
            indexes.bootstrap = self.index;
        }
        if indexes != self.state.acl.indexes {
            self.acl_tables().indexes = indexes;
        }
    }

    /// Sets the encryption key for token secrets. If `sealed` is empty, all stored encrypted secrets are removed.
    pub(crate) fn set_acl_secrets_key(&mut self, sealed: &str) {
        sealed.clone_into(&mut self.acl_tables().indexes.secrets_key);
        let tokens = self.state.acl.tokens.values();
        let unreadable: Vec<_> = tokens
            .filter(|token| sealed.is_empty() && !token.sealed_secret.is_empty())
            .cloned()
            .collect();
        for token in unreadable {
            self.put_acl_token(v1::AclToken {
                sealed_secret: bytes::Bytes::new(),
                modify_index: self.index,
                ..v1::AclToken::clone(&token)
            });
        }
    }
}

/// Returns the policies, roles and auth method that a token references.
fn token_links(token: &v1::AclToken) -> Vec<(AclLink, FoldedName)> {
    let policies = token.policy_ids.iter();
    let roles = token.role_ids.iter();
    let method = Some(&token.auth_method).filter(|name| !name.is_empty());
    policies
        .map(|id| (AclLink::TokenPolicy, keys::name(id)))
        .chain(roles.map(|id| (AclLink::TokenRole, keys::name(id))))
        .chain(method.map(|name| (AclLink::TokenMethod, keys::name(name))))
        .collect()
}
