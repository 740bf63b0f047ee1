//! Tokens: create, update and delete.

use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::{ACL_TOKENS_MAX, check_capacity, check_size, linked_policies, linked_roles};
use crate::acl::ANONYMOUS_ACCESSOR;
use crate::keys::{self, FoldedName};
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;
use crate::state::AclTables;

/// Length of a SHA-256 hash.
const HASH_BYTES: usize = 32;
/// Ids with this prefix belong to built-in rows.
const RESERVED_ID_PREFIX: &str = "00000000-0000-0000-0000-0000000000";

pub(super) fn set(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    wanted: &v1::AclToken,
    update: bool,
) -> CatalogCommandResult {
    let token = if update {
        updated_token(change, now, wanted)?
    } else {
        new_token(change, now, wanted)?
    };
    change.withdraw_grant(&token.accessor_id, Some(&token));
    change.put_acl_token(token);
    Ok(unit())
}

/// Deletes tokens. Unknown ids are ignored, so the operation is idempotent.
pub(super) fn delete(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::AclTokensDelete,
) -> CatalogCommandResult {
    let ids: Vec<FoldedName> = command
        .accessor_ids
        .iter()
        .map(|id| keys::name(id))
        .collect();
    if ids.iter().any(|id| **id == *ANONYMOUS_ACCESSOR) {
        return Err(internal(
            "acl.token.immutable",
            "Delete operation not permitted on the anonymous token",
        ));
    }
    for id in ids {
        let token = change.state.acl.tokens.get(&id);
        if token.is_some_and(|token| !command.expired || is_expired(token, now)) {
            change.withdraw_grant(&id, None);
            change.drop_acl_token(&id);
        }
    }
    Ok(unit())
}

/// Validates a new token and fills in its creation time and indexes.
pub(super) fn new_token(
    change: &StateChange<'_>,
    now: UnixMillis,
    wanted: &v1::AclToken,
) -> Result<v1::AclToken, v1::Refusal> {
    let acl = &*change.state.acl;
    let refuse = |reason, message: &str| Err(internal(reason, format!("Invalid Token: {message}")));
    if wanted.accessor_id.is_empty() || wanted.secret_hash.len() != HASH_BYTES {
        return Err(invalid(
            "acl.token.incomplete",
            "A token needs an accessor id and the hash of its secret",
        ));
    }
    if acl
        .tokens
        .contains_key(keys::fold(&wanted.accessor_id).as_ref())
    {
        return refuse("acl.token.exists", "AccessorID is already in use");
    }
    if acl.token_hashes.contains_key(&wanted.secret_hash) {
        return refuse("acl.token.exists", "SecretID is already in use");
    }
    if let Some(revocation) = change.state.revocation_of_secret(&wanted.secret_hash) {
        let text = format!(
            "SecretID belongs to the revoked machine {:?}; use another secret, or delete the token in the cluster from which it is copied",
            revocation.node
        );
        return refuse("acl.token.revoked", &text);
    }
    if wanted.accessor_id.starts_with(RESERVED_ID_PREFIX) {
        let text = format!("UUIDs with the prefix {RESERVED_ID_PREFIX:?} are reserved");
        return refuse("acl.token.reserved", &text);
    }
    check_capacity("ACL tokens", acl.tokens.len(), ACL_TOKENS_MAX)?;
    let mut token = with_checked_links(acl, wanted)?;
    // The encryption key may have been removed since the secret was encrypted.
    if acl.indexes.secrets_key.is_empty() {
        token.sealed_secret.clear();
    }
    if token.created_millis == 0 {
        token.created_millis = now.get();
    }
    token.create_index = change.index;
    token.modify_index = change.index;
    Ok(token)
}

/// Builds the updated token. Immutable fields are always copied from the existing token.
fn updated_token(
    change: &StateChange<'_>,
    now: UnixMillis,
    wanted: &v1::AclToken,
) -> Result<v1::AclToken, v1::Refusal> {
    let acl = &*change.state.acl;
    let known = acl.tokens.get(keys::fold(&wanted.accessor_id).as_ref());
    let Some(known) = known.filter(|known| !is_expired(known, now)) else {
        return Err(internal(
            "acl.token.unknown",
            format!("Cannot find token {:?}", wanted.accessor_id),
        ));
    };
    check_unchanged(wanted, known)?;
    Ok(v1::AclToken {
        accessor_id: known.accessor_id.clone(),
        secret_hash: known.secret_hash.clone(),
        sealed_secret: known.sealed_secret.clone(),
        local: known.local,
        auth_method: known.auth_method.clone(),
        created_millis: known.created_millis,
        expires_millis: known.expires_millis,
        create_index: known.create_index,
        modify_index: change.index,
        ..with_checked_links(acl, wanted)?
    })
}

/// Rejects an update that changes an immutable field. An omitted field does not count as a change.
fn check_unchanged(wanted: &v1::AclToken, known: &v1::AclToken) -> Result<(), v1::Refusal> {
    let id = &known.accessor_id;
    let other_secret = !wanted.secret_hash.is_empty() && wanted.secret_hash != known.secret_hash;
    let other_method = !wanted.auth_method.is_empty() && wanted.auth_method != known.auth_method;
    let other_expiry = wanted.expires_millis != 0 && wanted.expires_millis != known.expires_millis;
    let message = if other_secret {
        "Changing a token's SecretID is not permitted".to_owned()
    } else if wanted.local && !known.local {
        format!("Cannot toggle local mode of {id}")
    } else if other_method {
        format!("Cannot change AuthMethod of {id}")
    } else if other_expiry {
        format!("Cannot change expiration time of {id}")
    } else {
        return Ok(());
    };
    Err(internal("acl.token.immutable", message))
}

/// Returns a copy of the token with normalized policy and role ids. Fails if a referenced policy, role or auth method
/// does not exist.
fn with_checked_links(acl: &AclTables, wanted: &v1::AclToken) -> Result<v1::AclToken, v1::Refusal> {
    check_size(wanted)?;
    let method = &wanted.auth_method;
    if !method.is_empty() && !acl.auth_methods.contains_key(keys::fold(method).as_ref()) {
        return Err(internal(
            "acl.auth_method.unknown",
            format!("No such auth method with Name: {method}"),
        ));
    }
    Ok(v1::AclToken {
        policy_ids: linked_policies(acl, &wanted.policy_ids)?,
        role_ids: linked_roles(acl, &wanted.role_ids)?,
        ..wanted.clone()
    })
}

fn is_expired(token: &v1::AclToken, now: UnixMillis) -> bool {
    token.expires_millis != 0 && token.expires_millis <= now.get()
}
