//! Builds the `Outside` field of `/v1/internal/ui/calls`: connections to hosts outside the mesh, aggregated across all
//! nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::may_read_service;
use crate::request::call::ApiCall;

/// Maximum number of hosts in a response. The hosts with the most connections are kept.
const HOSTS_MAX: usize = 5_000;

/// Aggregation key: source service, destination host and destination port.
type OutsideCallKey<'a> = (&'a str, &'a str, u32);

/// Writes the external connections of the services that the caller may read.
pub(super) fn write(json: &mut JsonWriter, call: &ApiCall, reports: &[v1::NodeReport]) {
    let calls = reports.iter().flat_map(|report| &report.outside_calls);
    let calls = calls.filter(|one| {
        call.lists(ServiceName::parse(&one.source)) && may_read_service(call, &one.source)
    });
    let rows = frequent(sums(calls));
    json.key("Outside").list(&rows, |json, row| {
        json.object(|json| {
            json.key("Source").string(&row.source);
            json.key("Host").string(&row.host);
            json.key("Port").number(row.port.into());
            json.key("Passed").number(row.passed);
            json.key("Denied").number(row.denied);
            json.key("SinceMillis").number(row.since_millis);
        });
    });
}

fn sums<'a>(
    calls: impl Iterator<Item = &'a v1::ObservedOutsideCall>,
) -> BTreeMap<OutsideCallKey<'a>, v1::ObservedOutsideCall> {
    let mut sums: BTreeMap<OutsideCallKey<'a>, v1::ObservedOutsideCall> = BTreeMap::new();
    for call in calls {
        let sum = sums.entry((&call.source, &call.host, call.port));
        let sum = sum.or_insert_with(|| v1::ObservedOutsideCall {
            passed: 0,
            denied: 0,
            ..call.clone()
        });
        sum.passed += call.passed;
        sum.denied += call.denied;
        sum.since_millis = sum.since_millis.min(call.since_millis);
    }
    sums
}

fn frequent(
    sums: BTreeMap<OutsideCallKey<'_>, v1::ObservedOutsideCall>,
) -> Vec<v1::ObservedOutsideCall> {
    let mut rows: Vec<_> = sums.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.passed + row.denied));
    rows.truncate(HOSTS_MAX);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_connections_are_aggregated_across_nodes() {
        let call = |host: &str, passed, denied, since_millis| v1::ObservedOutsideCall {
            source: "web".to_owned(),
            host: host.to_owned(),
            port: 443,
            passed,
            denied,
            since_millis,
        };
        let seen = [
            call("a.example", 1, 0, 7),
            call("b.example", 1, 2, 9),
            call("b.example", 3, 4, 8),
        ];
        let expected = [call("b.example", 4, 6, 8), call("a.example", 1, 0, 7)];
        assert_eq!(frequent(sums(seen.iter())), expected);
    }
}
