//! The ACL rule for entries of the change log, which both the web UI and `weft explain` show.

use weft_catalog::acl::AclResource;
use weft_catalog::config_entry::Kind;
use weft_cluster::{CatalogChange, ChangedKind};
use weft_identity::ca::SpiffeId;
use weft_proto::service_name::ServiceName;

/// Returns `true` if the caller has permission to read the record that `change` describes.
///
/// `may_read` checks the caller's read permission on a resource. `may_see_namespace` checks whether the namespace of a
/// service is visible to the caller.
pub(crate) fn is_change_readable(
    change: &CatalogChange,
    may_read: impl Fn(AclResource, &str) -> bool,
    may_see_namespace: impl Fn(ServiceName<'_>) -> bool,
) -> bool {
    let name = change.name.as_str();
    let node = change.node.as_str();
    match change.kind {
        ChangedKind::ConfigEntry => {
            let (kind, name) = name.split_once('/').unwrap_or((name, ""));
            let Ok(kind) = Kind::parse(kind) else {
                return false;
            };
            // `mesh` rules are not scoped to a namespace, so an entry outside `default` also requires `service:read`.
            let is_outside_default = service_of(change).is_some_and(|name| !name.is_in_default());
            (!is_outside_default || may_read(AclResource::Service, name))
                && kind
                    .read_resource()
                    .is_none_or(|resource| may_read(resource, name))
        }
        ChangedKind::Service => {
            may_read(AclResource::Service, name) && may_read(AclResource::Node, node)
        }
        ChangedKind::Check => {
            may_read(AclResource::Node, node)
                && (change.is_node_check || may_read(AclResource::Service, name))
        }
        ChangedKind::Node => may_read(AclResource::Node, name),
        // Leader changes require no permission, like `/v1/status/leader`. A restore reveals no record.
        ChangedKind::Leader | ChangedKind::Restore => true,
        ChangedKind::Acl => may_read(AclResource::Acl, ""),
        ChangedKind::Ca => {
            let cut_off = SpiffeId::parse(name).ok();
            let service = cut_off.as_ref().and_then(SpiffeId::service_name);
            may_read(AclResource::Operator, "")
                && service.is_none_or(|key| may_see_namespace(ServiceName::parse(key)))
        }
    }
}

/// Returns the name of the changed service or config entry, or `None` if the record does not belong to a namespace.
pub(crate) fn service_of(change: &CatalogChange) -> Option<ServiceName<'_>> {
    let name = match change.kind {
        ChangedKind::ConfigEntry => {
            let (kind, name) = change.name.split_once('/')?;
            Kind::parse(kind).ok()?.has_namespaces().then_some(name)?
        }
        ChangedKind::Service => &change.name,
        ChangedKind::Check if !change.is_node_check => &change.name,
        _ => return None,
    };
    Some(ServiceName::parse(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: ChangedKind, name: &str) -> CatalogChange {
        CatalogChange {
            index: 1,
            at_millis: 0,
            kind,
            name: name.to_owned(),
            node: "n1".to_owned(),
            is_node_check: false,
            accessor: String::new(),
            summary: String::new(),
            before: String::new(),
            after: String::new(),
        }
    }

    fn is_readable(change: &CatalogChange, permissions: &[(AclResource, &str)]) -> bool {
        is_change_readable(
            change,
            |resource, name| permissions.contains(&(resource, name)),
            |_| true,
        )
    }

    #[test]
    fn service_change_requires_service_and_node_permissions() {
        let change = change(ChangedKind::Service, "db");
        let service = (AclResource::Service, "db");
        let node = (AclResource::Node, "n1");
        assert!(is_readable(&change, &[service, node]));
        assert!(!is_readable(&change, &[service]));
        assert!(!is_readable(&change, &[node]));
    }

    #[test]
    fn node_check_change_requires_only_node_permission() {
        let mut change = change(ChangedKind::Check, "serfHealth");
        let node = (AclResource::Node, "n1");
        assert!(!is_readable(&change, &[node]));
        change.is_node_check = true;
        assert!(is_readable(&change, &[node]));
    }

    #[test]
    fn config_entry_change_in_namespace_requires_service_permission() {
        let change = change(ChangedKind::ConfigEntry, "http-route/shop/cart");
        let mesh = (AclResource::Mesh, "shop/cart");
        assert!(!is_readable(&change, &[mesh]));
        assert!(is_readable(
            &change,
            &[mesh, (AclResource::Service, "shop/cart")]
        ));
    }
}
