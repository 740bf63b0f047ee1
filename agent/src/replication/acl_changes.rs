//! Computes the writes needed to bring the replicated ACL state in sync with the primary datacenter.
//!
//! Changes are ordered so that most are accepted on the first attempt. This module performs no I/O and never sees a
//! token secret, because the rows contain only hashes.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::v1::acl_command::Op;
use weft_proto::v1::{
    AclAuthMethod, AclBindingRule, AclCommand, AclPolicy, AclRole, AclRows, AclToken,
    AclTokensDelete,
};

/// Returns the changes that make `here` equal to `primary`: creations and updates first, then deletions.
///
/// `local` contains the tokens that exist only in this datacenter. A local token is deleted only if its ID or secret
/// conflicts with a token from the primary datacenter.
pub(super) fn acl_changes(here: AclRows, local: &[AclToken], primary: AclRows) -> Vec<AclCommand> {
    let mut changes = ChangeList::default();
    changes.compare(here.policies, primary.policies);
    changes.compare(here.roles, primary.roles);
    changes.compare(here.auth_methods, primary.auth_methods);
    changes.compare(here.binding_rules, primary.binding_rules);
    changes.compare_tokens(here.tokens, local, primary.tokens);
    // Delete in reverse order, so that rows are deleted before the rows that they reference.
    changes.deletions.reverse();
    changes.writes.extend(changes.deletions);
    changes.writes
}

/// Adjusts both sides of the comparison when token replication is disabled.
///
/// The primary's tokens are still valid in this datacenter, so they are copied anyway. Tokens that were not copied from
/// the primary, and auth methods that exist only in this datacenter, are left unchanged.
pub(super) fn keep_own_tokens(here: &mut AclRows, primary: &mut AclRows) {
    let ids: BTreeSet<_> = primary.tokens.iter().map(folded_id).collect();
    let secrets: BTreeSet<_> = primary
        .tokens
        .iter()
        .map(|token| &token.secret_hash)
        .collect();
    here.tokens.retain(|token| {
        token.copied || ids.contains(&folded_id(token)) || secrets.contains(&token.secret_hash)
    });
    let methods: BTreeSet<_> = primary
        .auth_methods
        .iter()
        .map(|method| &method.name)
        .collect();
    here.auth_methods
        .retain(|method| methods.contains(&method.name));
    here.binding_rules
        .retain(|rule| methods.contains(&rule.auth_method));
    for token in &mut primary.tokens {
        token.copied = true;
    }
}

/// Describes a row in `here` that replication would delete because it is missing from the primary datacenter. Tokens
/// with the same secret are considered equal.
pub(super) fn lost_row(here: &AclRows, primary: &AclRows) -> Option<String> {
    let policies: BTreeSet<_> = primary.policies.iter().map(|one| &one.id).collect();
    let roles: BTreeSet<_> = primary.roles.iter().map(|one| &one.id).collect();
    let methods: BTreeSet<_> = primary.auth_methods.iter().map(|one| &one.name).collect();
    let secrets: BTreeSet<_> = primary.tokens.iter().map(|one| &one.secret_hash).collect();
    let policy = here.policies.iter().find(|one| !policies.contains(&one.id));
    let role = here.roles.iter().find(|one| !roles.contains(&one.id));
    let mut known = here.auth_methods.iter();
    let method = known.find(|one| !methods.contains(&one.name));
    let mut known = here.tokens.iter();
    let token = known.find(|one| !secrets.contains(&one.secret_hash));
    let policy = policy.map(|one| format!("policy {:?}", one.name));
    let role = role.map(|one| format!("role {:?}", one.name));
    let method = method.map(|one| format!("auth method {:?}", one.name));
    let token = token.map(|one| format!("token {}", one.accessor_id));
    policy.or(role).or(method).or(token)
}

/// An ACL row with an immutable ID.
trait AclRow: Clone + PartialEq {
    fn id(&self) -> &str;
    /// Returns the row with its datacenter-specific fields cleared.
    fn content(&self) -> Self;
    fn set(self) -> Op;
    fn delete(&self) -> Op;
}

macro_rules! acl_row {
    ($row:ident, $id:ident, $set:ident, $delete:ident) => {
        impl AclRow for $row {
            fn id(&self) -> &str {
                &self.$id
            }
            fn content(&self) -> Self {
                Self {
                    create_index: 0,
                    modify_index: 0,
                    ..self.clone()
                }
            }
            fn set(self) -> Op {
                Op::$set(self)
            }
            fn delete(&self) -> Op {
                Op::$delete(self.$id.clone())
            }
        }
    };
}

acl_row!(AclPolicy, id, PolicySet, PolicyDelete);
acl_row!(AclRole, id, RoleSet, RoleDelete);
acl_row!(AclAuthMethod, name, AuthMethodSet, AuthMethodDelete);
acl_row!(AclBindingRule, id, BindingRuleSet, BindingRuleDelete);

#[derive(Default)]
struct ChangeList {
    writes: Vec<AclCommand>,
    deletions: Vec<AclCommand>,
}

impl ChangeList {
    fn compare<R: AclRow>(&mut self, here: Vec<R>, primary: Vec<R>) {
        let own = here.into_iter().map(|row| (row.id().to_lowercase(), row));
        let mut own: BTreeMap<String, R> = own.collect();
        for row in primary {
            let known = own.remove(&row.id().to_lowercase());
            if known.as_ref().map(AclRow::content) != Some(row.content()) {
                self.writes.push(command(row.set(), known.is_some()));
            }
        }
        let gone = own.values().map(|row| command(row.delete(), false));
        self.deletions.extend(gone);
    }

    fn compare_tokens(&mut self, here: Vec<AclToken>, local: &[AclToken], primary: Vec<AclToken>) {
        let secret_of = |token: &AclToken| (token.secret_hash.clone(), folded_id(token));
        let owners: BTreeMap<_, _> = here.iter().chain(local).map(secret_of).collect();
        let local: BTreeSet<_> = local.iter().map(folded_id).collect();
        let own = here.into_iter().map(|token| (folded_id(&token), token));
        let mut own: BTreeMap<_, _> = own.collect();
        for token in primary {
            let id = folded_id(&token);
            let known = own.remove(&id);
            let is_same = |known: &AclToken| token_content(known) == token_content(&token);
            if known.as_ref().is_some_and(is_same) {
                continue;
            }
            let is_update = known
                .as_ref()
                .is_some_and(|known| can_become(known, &token));
            if !is_update {
                let has_id = known.is_some() || local.contains(&id);
                let owner = owners.get(&token.secret_hash).filter(|owner| **owner != id);
                let conflicting = has_id.then_some(&id).into_iter().chain(owner);
                let conflicting: Vec<_> = conflicting.cloned().collect();
                for id in &conflicting {
                    own.remove(id);
                }
                if !conflicting.is_empty() {
                    self.writes.push(delete_tokens(conflicting));
                }
            }
            self.writes.push(command(Op::TokenSet(token), is_update));
        }
        let gone: Vec<_> = own.into_keys().collect();
        for accessor_ids in gone.chunks(TOKENS_PER_DELETION_MAX) {
            self.deletions.push(delete_tokens(accessor_ids.to_vec()));
        }
    }
}

fn folded_id(token: &AclToken) -> String {
    token.accessor_id.to_lowercase()
}

/// Maximum number of tokens that one command deletes.
const TOKENS_PER_DELETION_MAX: usize = 256;

/// Returns the token with its datacenter-specific fields cleared.
fn token_content(token: &AclToken) -> AclToken {
    AclToken {
        created_millis: 0,
        create_index: 0,
        modify_index: 0,
        ..token.clone()
    }
}

/// Returns `true` if `known` can be updated in place to match `wanted`, which requires their immutable fields to be
/// equal.
fn can_become(known: &AclToken, wanted: &AclToken) -> bool {
    known.secret_hash == wanted.secret_hash
        && known.auth_method == wanted.auth_method
        && known.expires_millis == wanted.expires_millis
}

fn delete_tokens(accessor_ids: Vec<String>) -> AclCommand {
    let delete = AclTokensDelete {
        accessor_ids,
        expired: false,
    };
    command(Op::TokensDelete(delete), false)
}

fn command(op: Op, update: bool) -> AclCommand {
    AclCommand {
        op: Some(op),
        update,
        ..AclCommand::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(id: &str, rules: &str, modify_index: u64) -> AclPolicy {
        AclPolicy {
            id: id.into(),
            rules: rules.into(),
            modify_index,
            ..AclPolicy::default()
        }
    }

    /// Parses a token from `accessor/secret/description`.
    fn token(text: &str) -> AclToken {
        let mut parts = text.split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap();
        AclToken {
            accessor_id: next(),
            secret_hash: next().into(),
            description: next(),
            ..AclToken::default()
        }
    }

    fn tokens(text: &str) -> Vec<AclToken> {
        text.split_whitespace().map(token).collect()
    }

    fn show(command: &AclCommand) -> String {
        let verb = if command.update { "update" } else { "create" };
        match command.op.as_ref().unwrap() {
            Op::PolicySet(policy) => format!("{verb} policy {}", policy.id),
            Op::PolicyDelete(id) => format!("delete policy {id}"),
            Op::RoleSet(role) => format!("{verb} role {}", role.id),
            Op::RoleDelete(id) => format!("delete role {id}"),
            Op::TokenSet(token) => format!("{verb} {}", token.accessor_id),
            Op::TokensDelete(delete) => format!("delete {}", delete.accessor_ids.join("+")),
            other => panic!("{other:?}"),
        }
    }

    fn shown(here: AclRows, local: &[AclToken], primary: AclRows) -> String {
        let changes = acl_changes(here, local, primary);
        changes.iter().map(show).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn changes_are_ordered_by_dependency() {
        let role = |id: &str| AclRole {
            id: id.into(),
            ..AclRole::default()
        };
        let here = AclRows {
            policies: vec![
                policy("a", "1", 5),
                policy("b", "1", 6),
                policy("c", "1", 7),
            ],
            roles: vec![role("r")],
            tokens: tokens("t/1/old"),
            ..AclRows::default()
        };
        let primary = AclRows {
            policies: vec![
                policy("a", "1", 90),
                policy("b", "2", 91),
                policy("d", "1", 92),
            ],
            roles: vec![role("s")],
            ..AclRows::default()
        };
        let expected = "update policy b, create policy d, create role s, delete t, delete role r, delete policy c";
        assert_eq!(shown(here.clone(), &[], primary), expected);
        assert_eq!(shown(here.clone(), &[], here), "");
    }

    #[test]
    fn lost_row_finds_rows_missing_from_primary() {
        let rows = |policies: &[&str], text| AclRows {
            policies: policies.iter().map(|id| policy(id, "1", 1)).collect(),
            tokens: tokens(text),
            ..AclRows::default()
        };
        let here = rows(&["a"], "t/1/x");
        for (primary, is_lost) in [
            (rows(&["a", "b"], "t/1/x u/2/x"), false),
            // Both datacenters were bootstrapped with the same secret, so the tokens count as equal.
            (rows(&["a"], "u/1/x"), false),
            (rows(&["a"], "t/2/x"), true),
            (rows(&["b"], "t/1/x"), true),
        ] {
            assert_eq!(lost_row(&here, &primary).is_some(), is_lost, "{primary:?}");
        }
    }

    #[test]
    fn token_is_recreated_when_update_is_not_possible() {
        for (here, local, primary, expected) in [
            ("a/1/x", "l/2/x", "a/1/x", ""),
            ("a/1/x", "", "a/1/y", "update a"),
            ("a/1/x", "", "a/2/x", "delete a, create a"),
            // Both datacenters were started with the same secret.
            ("b/1/x", "", "a/1/x", "delete b, create a"),
            ("", "l/1/x", "a/1/x", "delete l, create a"),
        ] {
            let rows = |text| AclRows {
                tokens: tokens(text),
                ..AclRows::default()
            };
            let changes = shown(rows(here), &tokens(local), rows(primary));
            assert_eq!(changes, expected, "{here} and {local} to {primary}");
        }
    }

    #[test]
    fn only_copied_tokens_are_deleted_when_token_replication_is_off() {
        let token = |id: &str, copied| AclToken {
            accessor_id: id.into(),
            secret_hash: id.to_owned().into(),
            copied,
            ..AclToken::default()
        };
        let rows = |tokens| AclRows {
            tokens,
            ..AclRows::default()
        };
        let mut here = rows(vec![
            token("own", false),
            token("gone", true),
            token("kept", true),
        ]);
        let mut primary = rows(vec![token("kept", false), token("new", false)]);
        keep_own_tokens(&mut here, &mut primary);
        let expected = [
            command(Op::TokenSet(token("new", true)), false),
            delete_tokens(vec!["gone".into()]),
        ];
        assert_eq!(acl_changes(here, &[], primary), expected);
    }
}
