//! Serializes the routes of a resolved discovery chain to JSON.
//!
//! The format is shared by chain and dry-run responses. Names that the caller may not read are hidden.

use weft_catalog::acl::AclResource;
use weft_mesh::{ChainRoute, ChainShare, ChainTarget};
use weft_proto::json::JsonWriter;

use super::{HIDDEN, service_name, write_decimal};
use crate::request::call::ApiCall;

/// Writes the routes in the order in which they are matched.
pub(crate) fn write_routes(json: &mut JsonWriter, call: &ApiCall, routes: &[ChainRoute]) {
    json.list(routes, |json, route| {
        json.object(|json| {
            json.key("Matches").string(&route.matches);
            json.key("TimeoutMillis").number(route.timeout_millis);
            json.key("Shares")
                .list(&route.shares, |json, share| write_share(json, call, share));
        });
    });
}

/// Writes one traffic split with its primary target and the names of its failover targets. Instances on nodes that the
/// caller may not read are omitted and counted as hidden rows.
fn write_share(json: &mut JsonWriter, call: &ApiCall, share: &ChainShare) {
    let (first, failover) = match share.targets.split_first() {
        Some((first, failover)) => (Some(first), failover),
        None => (None, &[][..]),
    };
    let name = first.map_or("", |target| service_name(call, &target.service));
    let instances = first.into_iter().flat_map(|target| &target.instances);
    let instances = instances.filter(|instance| {
        let node = instance.node.as_bytes();
        instance.is_used && name != HIDDEN && call.guard.may_read(AclResource::Node, node)
    });
    let instances = instances.map(|instance| format!("{}/{}", instance.node, instance.id));
    json.object(|json| {
        write_decimal(json.key("Percent"), f64::from(share.weight) / 100.0);
        json.key("Service").string(name);
        json.key("Subset")
            .string(first.map_or("", |target| target.subset.as_str()));
        json.key("Instances").strings(instances);
        json.key("Failover")
            .strings(failover.iter().map(|target| target_name(call, target)));
    });
}

/// Formats a target as `service` or `service/subset`.
fn target_name(call: &ApiCall, target: &ChainTarget) -> String {
    match service_name(call, &target.service) {
        HIDDEN => HIDDEN.to_owned(),
        name if target.subset.is_empty() => name.to_owned(),
        name => format!("{name}/{}", target.subset),
    }
}
