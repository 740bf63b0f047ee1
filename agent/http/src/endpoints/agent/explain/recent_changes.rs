//! Collects the recent catalog changes that are relevant to an explanation.

use std::cmp::Reverse;
use std::sync::Arc;

use weft_catalog::acl::AclAccess;
use weft_cluster::{CatalogChange, ChangeQuery, ChangedKind};

use crate::auth::change_visibility::is_change_readable;
use crate::request::call::ApiCall;
use crate::request::namespace::may_see_namespace;

/// Maximum number of changes for each service and kind.
const CHANGES_MAX: usize = 64;

/// Returns recent changes to `services` and to any config entry or check, newest first. Changes that the caller may not
/// read are omitted.
pub(super) fn visible_changes(call: &ApiCall, services: &[&str]) -> Vec<Arc<CatalogChange>> {
    let Some(observer) = &call.api.deps.observer else {
        return Vec::new();
    };
    let by_name = services.iter().map(|name| (None, *name));
    let by_kind = [ChangedKind::ConfigEntry, ChangedKind::Check].map(|kind| (Some(kind), ""));
    let mut changes = Vec::new();
    for (kind, name) in by_name.chain(by_kind) {
        let query = ChangeQuery {
            since: 0,
            kind,
            name: name.to_owned(),
            limit: CHANGES_MAX,
        };
        for change in observer.changes(&query).changes {
            if is_shown(call, &change) && !changes.contains(&change) {
                changes.push(change);
            }
        }
    }
    changes.sort_by_key(|change| Reverse(change.index));
    changes
}

/// Returns `true` if explanations use this kind of change, and the caller has permission to read the change.
fn is_shown(call: &ApiCall, change: &CatalogChange) -> bool {
    let token = call.guard.authorizer();
    matches!(
        change.kind,
        ChangedKind::Service | ChangedKind::Check | ChangedKind::ConfigEntry
    ) && is_change_readable(
        change,
        |resource, name| {
            token
                .allows(resource, name.as_bytes(), AclAccess::Read)
                .allowed
        },
        |service| may_see_namespace(call, service),
    )
}
