//! Binding rules: create, update and delete.

use weft_proto::v1;

use super::{ACL_BINDING_RULES_MAX, check_capacity, check_size, row_to_update};
use crate::keys;
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::rows::StateChange;

pub(super) fn set(
    change: &mut StateChange<'_>,
    wanted: &v1::AclBindingRule,
    update: bool,
) -> CatalogCommandResult {
    if wanted.id.is_empty() {
        return Err(invalid(
            "acl.binding_rule.incomplete",
            "A binding rule needs an id",
        ));
    }
    check_size(wanted)?;
    let acl = &*change.state.acl;
    let id = keys::name(&wanted.id);
    let known = row_to_update(
        acl.binding_rules.get(&id),
        update,
        || {
            internal(
                "acl.binding_rule.unknown",
                format!("cannot find binding rule {}", wanted.id),
            )
        },
        || {
            internal(
                "acl.binding_rule.exists",
                format!("A binding rule with ID {id:?} already exists"),
            )
        },
    )?;
    let name = match known {
        Some(known) if wanted.auth_method.is_empty() => &known.auth_method,
        _ => &wanted.auth_method,
    };
    let Some(method) = acl.auth_methods.get(keys::fold(name).as_ref()) else {
        return Err(internal(
            "acl.auth_method.unknown",
            format!("cannot find auth method with name {name:?}"),
        ));
    };
    let create_index = match known {
        Some(known) if known.auth_method != method.name => {
            return Err(internal(
                "acl.binding_rule.immutable",
                "the AuthMethod field of an Binding Rule is immutable",
            ));
        }
        Some(known) => known.create_index,
        None => {
            check_capacity(
                "binding rules",
                acl.binding_rules.len(),
                ACL_BINDING_RULES_MAX,
            )?;
            change.index
        }
    };
    change.put_acl_binding_rule(v1::AclBindingRule {
        id: id.to_string(),
        auth_method: method.name.clone(),
        create_index,
        modify_index: change.index,
        ..wanted.clone()
    });
    Ok(unit())
}

/// Deletes a binding rule. An unknown id is ignored, so the operation is idempotent.
pub(super) fn delete(change: &mut StateChange<'_>, id: &str) -> CatalogCommandResult {
    change.drop_acl_binding_rule(&keys::name(id));
    Ok(unit())
}
