//! Policies: create, update and delete.

use weft_proto::v1;

use super::{ACL_POLICIES_MAX, ACL_RULES_BYTES_MAX, check_capacity, name_taken, row_to_update};
use crate::acl::built_in;
use crate::keys::{self, FoldedName};
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;
use crate::state::{AclLink, AclTables};

pub(super) fn set(
    change: &mut StateChange<'_>,
    wanted: &v1::AclPolicy,
    update: bool,
) -> CatalogCommandResult {
    check_fields(wanted)?;
    let acl = &*change.state.acl;
    let id = keys::name(&wanted.id);
    let known = row_to_update(
        acl.policies.get(&id),
        update,
        || {
            internal(
                "acl.policy.unknown",
                format!("cannot find policy {}", wanted.id),
            )
        },
        || {
            internal(
                "acl.policy.exists",
                format!("A policy with ID {id:?} already exists"),
            )
        },
    )?;
    check_name(acl, wanted, &id, update)?;
    let mut policy = wanted.clone();
    policy.id = id.to_string();
    policy.modify_index = change.index;
    if let Some(known) = known {
        check_built_in(wanted, known)?;
        policy.create_index = known.create_index;
    } else {
        check_capacity("ACL policies", acl.policies.len(), ACL_POLICIES_MAX)?;
        policy.create_index = change.index;
    }
    change.put_acl_policy(policy);
    Ok(unit())
}

/// Deletes a policy and all references to it. An unknown id is ignored, so the operation is idempotent.
pub(super) fn delete(change: &mut StateChange<'_>, id: &str) -> CatalogCommandResult {
    let id = keys::name(id);
    if let Some(name) = built_in::policy_name(&id) {
        return Err(internal(
            "acl.policy.builtin",
            format!("Delete operation not permitted on the builtin {name} policy"),
        ));
    }
    for token in change.state.acl.referring(AclLink::TokenPolicy, &id) {
        if let Some(token) = change.state.acl.tokens.get(&token).cloned() {
            let mut token = v1::AclToken::clone(&token);
            token.policy_ids.retain(|linked| **linked != *id);
            change.put_acl_token(token);
        }
    }
    for role in change.state.acl.referring(AclLink::RolePolicy, &id) {
        if let Some(role) = change.state.acl.roles.get(&role).cloned() {
            let mut role = v1::AclRole::clone(&role);
            role.policy_ids.retain(|linked| **linked != *id);
            change.put_acl_role(role);
        }
    }
    change.drop_acl_policy(&id);
    Ok(unit())
}

fn check_fields(wanted: &v1::AclPolicy) -> Result<(), v1::Refusal> {
    if wanted.id.is_empty() || wanted.name.is_empty() {
        return Err(invalid(
            "acl.policy.incomplete",
            "Invalid Policy: no Name is set",
        ));
    }
    let bytes = wanted.rules.len();
    if bytes > ACL_RULES_BYTES_MAX {
        return Err(invalid(
            "acl.limit",
            format!(
                "rules of {bytes} bytes exceed the limit of {ACL_RULES_BYTES_MAX} bytes: use several policies"
            ),
        ));
    }
    Ok(())
}

/// Checks that the policy name is unique, ignoring case. The names of built-in policies are reserved even before those
/// policies are created.
fn check_name(
    acl: &AclTables,
    wanted: &v1::AclPolicy,
    id: &FoldedName,
    update: bool,
) -> Result<(), v1::Refusal> {
    let name = &wanted.name;
    let owner = acl.policy_names.get(keys::fold(name).as_ref());
    let is_taken = owner.is_some_and(|owner| owner != id);
    let is_reserved = built_in::POLICIES.iter().any(|(built_in, reserved)| {
        name.eq_ignore_ascii_case(reserved) && !acl.policies.contains_key(*built_in)
    });
    if is_taken || is_reserved {
        return Err(name_taken("acl.policy.name_taken", "Policy", name, update));
    }
    Ok(())
}

/// Rejects changes to the rules or datacenters of a built-in policy. Its name and description may be changed.
fn check_built_in(wanted: &v1::AclPolicy, known: &v1::AclPolicy) -> Result<(), v1::Refusal> {
    let Some(name) = built_in::policy_name(&known.id) else {
        return Ok(());
    };
    let what = if !wanted.datacenters.is_empty() {
        "Datacenters of"
    } else if wanted.rules != known.rules {
        "Rules for"
    } else {
        return Ok(());
    };
    Err(internal(
        "acl.policy.builtin",
        format!("Changing the {what} the builtin {name} policy is not permitted"),
    ))
}
