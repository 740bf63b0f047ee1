//! Roles: create, update and delete.

use weft_proto::v1;

use super::{
    ACL_ROLES_MAX, check_capacity, check_size, linked_policies, name_taken, row_to_update,
};
use crate::keys;
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;
use crate::state::AclLink;

pub(super) fn set(
    change: &mut StateChange<'_>,
    wanted: &v1::AclRole,
    update: bool,
) -> CatalogCommandResult {
    if wanted.id.is_empty() || wanted.name.is_empty() {
        return Err(invalid(
            "acl.role.incomplete",
            "Invalid Role: no Name is set",
        ));
    }
    check_size(wanted)?;
    let acl = &*change.state.acl;
    let id = keys::name(&wanted.id);
    let known = row_to_update(
        acl.roles.get(&id),
        update,
        || {
            internal(
                "acl.role.unknown",
                format!("cannot find role {}", wanted.id),
            )
        },
        || {
            internal(
                "acl.role.exists",
                format!("A role with ID {id:?} already exists"),
            )
        },
    )?;
    let owner = acl.role_names.get(keys::fold(&wanted.name).as_ref());
    if owner.is_some_and(|owner| *owner != id) {
        return Err(name_taken(
            "acl.role.name_taken",
            "Role",
            &wanted.name,
            update,
        ));
    }
    let create_index = match known {
        Some(known) => known.create_index,
        None => {
            check_capacity("ACL roles", acl.roles.len(), ACL_ROLES_MAX)?;
            change.index
        }
    };
    let policy_ids = linked_policies(acl, &wanted.policy_ids)?;
    change.put_acl_role(v1::AclRole {
        id: id.to_string(),
        policy_ids,
        create_index,
        modify_index: change.index,
        ..wanted.clone()
    });
    Ok(unit())
}

/// Deletes a role and all references to it. An unknown id is ignored, so the operation is idempotent.
pub(super) fn delete(change: &mut StateChange<'_>, id: &str) -> CatalogCommandResult {
    let id = keys::name(id);
    for token in change.state.acl.referring(AclLink::TokenRole, &id) {
        if let Some(token) = change.state.acl.tokens.get(&token).cloned() {
            let mut token = v1::AclToken::clone(&token);
            token.role_ids.retain(|linked| **linked != *id);
            change.put_acl_token(token);
        }
    }
    change.drop_acl_role(&id);
    Ok(unit())
}
