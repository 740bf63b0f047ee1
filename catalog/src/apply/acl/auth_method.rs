//! Auth methods: create, update and delete.

use weft_proto::v1;

use super::{ACL_AUTH_METHODS_MAX, check_capacity, check_size, row_to_update};
use crate::keys;
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;
use crate::state::AclLink;

pub(super) fn set(
    change: &mut StateChange<'_>,
    wanted: &v1::AclAuthMethod,
    update: bool,
) -> CatalogCommandResult {
    let name = &wanted.name;
    if name.is_empty() || (!update && wanted.r#type.is_empty()) {
        return Err(invalid(
            "acl.auth_method.incomplete",
            "Invalid Auth Method: Name and Type must be set",
        ));
    }
    check_size(wanted)?;
    let acl = &*change.state.acl;
    let known = row_to_update(
        acl.auth_methods.get(keys::fold(name).as_ref()),
        update,
        || {
            internal(
                "acl.auth_method.unknown",
                format!("cannot find auth method with name {name:?}"),
            )
        },
        || {
            internal(
                "acl.auth_method.exists",
                format!("An auth method with name {name:?} already exists"),
            )
        },
    )?;
    let mut method = wanted.clone();
    method.modify_index = change.index;
    match known {
        Some(known) => {
            if !wanted.r#type.is_empty() && wanted.r#type != known.r#type {
                return Err(internal(
                    "acl.auth_method.immutable",
                    "the Type field of an Auth Method is immutable",
                ));
            }
            // Keep the original spelling of the name, because tokens and binding rules refer to it.
            method.name.clone_from(&known.name);
            method.r#type.clone_from(&known.r#type);
            method.create_index = known.create_index;
        }
        None => {
            check_capacity("auth methods", acl.auth_methods.len(), ACL_AUTH_METHODS_MAX)?;
            method.create_index = change.index;
        }
    }
    change.put_acl_auth_method(method);
    Ok(unit())
}

/// Deletes an auth method, its binding rules, and all tokens created by logging in with it. An unknown name is ignored,
/// so the operation is idempotent.
pub(super) fn delete(change: &mut StateChange<'_>, name: &str) -> CatalogCommandResult {
    let name = keys::name(name);
    for token in change.state.acl.referring(AclLink::TokenMethod, &name) {
        change.drop_acl_token(&token);
    }
    for rule in change.state.acl.referring(AclLink::RuleMethod, &name) {
        change.drop_acl_binding_rule(&rule);
    }
    change.drop_acl_auth_method(&name);
    Ok(unit())
}
