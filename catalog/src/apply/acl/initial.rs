//! ACL initialization: creates the built-in policies, the anonymous token and the first management token.
//!
//! Bootstrapping succeeds only once, unless an operator supplies the reset index to prove access to a server's disk.

use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::token::new_token;
use crate::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY, built_in};
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;

/// Creates the built-in rows and the given tokens, skipping any that already exist.
pub(super) fn initialize(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::AclInitialize,
) -> CatalogCommandResult {
    let mut tokens = Vec::new();
    for token in &command.tokens {
        if !is_known(change, token) {
            tokens.push(new_token(change, now, token)?);
        }
    }
    // Validation is complete, so the command cannot be rejected after this point.
    create_built_in_rows(change, now);
    for token in tokens {
        // Check again, because the command may contain two tokens with the same secret.
        if !is_known(change, &token) {
            change.put_acl_token(token);
        }
    }
    let is_management = |token: &v1::AclToken| {
        let mut policies = token.policy_ids.iter();
        policies.any(|id| id == MANAGEMENT_POLICY)
    };
    let is_first = change.state.acl.indexes.bootstrap == 0;
    change.set_acl_initialized(is_first && command.tokens.iter().any(is_management));
    Ok(unit())
}

/// Creates the first management token.
pub(super) fn bootstrap(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::AclBootstrap,
) -> CatalogCommandResult {
    let done = change.state.acl.indexes.bootstrap;
    if done != 0 && command.reset_index != done {
        return Err(internal(
            "acl.bootstrap.done",
            format!("Permission denied: ACL bootstrap no longer allowed (reset index: {done})"),
        ));
    }
    let Some(wanted) = &command.token else {
        return Err(invalid(
            "acl.token.incomplete",
            "the command contains no token",
        ));
    };
    let wanted = v1::AclToken {
        policy_ids: vec![MANAGEMENT_POLICY.to_owned()],
        ..wanted.clone()
    };
    let token = new_token(change, now, &wanted)?;
    create_built_in_rows(change, now);
    change.put_acl_token(token);
    change.set_acl_initialized(true);
    Ok(unit())
}

fn is_known(change: &StateChange<'_>, token: &v1::AclToken) -> bool {
    change
        .state
        .acl
        .token_hashes
        .contains_key(&token.secret_hash)
}

fn create_built_in_rows(change: &mut StateChange<'_>, now: UnixMillis) {
    for policy in built_in::policies() {
        if !change.state.acl.policies.contains_key(&*policy.id) {
            change.put_acl_policy(v1::AclPolicy {
                create_index: change.index,
                modify_index: change.index,
                ..policy
            });
        }
    }
    if !change.state.acl.tokens.contains_key(ANONYMOUS_ACCESSOR) {
        change.put_acl_token(v1::AclToken {
            created_millis: now.get(),
            create_index: change.index,
            modify_index: change.index,
            ..built_in::anonymous_token()
        });
    }
}
