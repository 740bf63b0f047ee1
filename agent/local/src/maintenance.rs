//! Builds the checks that represent maintenance mode, with the same IDs, names and default messages as Consul.

use weft_config::definition::CheckStatus;
use weft_config::definition::{CheckDefinition, CheckKind, CheckThresholds};
use weft_proto::service_name::ServiceName;

/// Id of the check that represents the node's maintenance mode.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// Prefix of the id of the check that represents a service's maintenance mode.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// Returns the maintenance check of a service, or of the node if `service_id` is empty.
pub(super) fn check(namespace: &str, service_id: &str, reason: &str) -> CheckDefinition {
    let (name, what) = if service_id.is_empty() {
        ("Node Maintenance Mode", "node")
    } else {
        ("Service Maintenance Mode", "service")
    };
    let notes = if reason.is_empty() {
        format!(
            "Maintenance mode is enabled for this {what}, but no reason was provided. This is a default message."
        )
    } else {
        reason.to_owned()
    };
    CheckDefinition {
        id: id(namespace, service_id),
        name: name.to_owned(),
        notes,
        service_id: service_id.to_owned(),
        token: String::new(),
        status: Some(CheckStatus::Critical),
        kind: CheckKind::Maintenance,
        thresholds: CheckThresholds::default(),
        output_max_size: None,
        deregister_critical_service_after: None,
    }
}

/// Returns the ID of the check built by [`check`]. Like `service_id`, the ID includes the namespace, for example
/// `shop/_service_maintenance:db`.
pub(super) fn id(namespace: &str, service_id: &str) -> String {
    if service_id.is_empty() {
        return NODE_MAINTENANCE.to_owned();
    }
    let service = ServiceName::from_key(namespace, service_id);
    let short = format!("{SERVICE_MAINTENANCE}{}", service.name());
    service.sibling(&short).key().into_owned()
}

/// Returns the namespace from a maintenance check's ID, or an empty string for the `default` namespace.
pub(super) fn namespace_of(check_id: &str) -> &str {
    let before = check_id.split_once(SERVICE_MAINTENANCE);
    before.map_or("", |(before, _)| before.trim_end_matches('/'))
}
