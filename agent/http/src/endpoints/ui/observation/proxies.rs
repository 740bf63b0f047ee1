//! Handler for `/v1/internal/ui/proxies`, which lists the proxies of all nodes and how far each proxy's configuration
//! lags behind the catalog.
//!
//! The desired configuration of a proxy is determined by its agent.

use std::cmp::Reverse;

use weft_catalog::acl::AclResource;
use weft_cluster::{ChangeQuery, ClusterObserver};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::{ExpectedNodes, HIDDEN, is_listed, observe, observer, service_name};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Uptime below which an agent is considered recently started.
const START_MILLIS: u64 = 60_000;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let request = v1::ObserveRequest {
        proxies: true,
        ..v1::ObserveRequest::default()
    };
    let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
    let reports = &found.reply.reports;
    let settled = reports.iter().map(|report| report.settled_index).min();
    let changes = match settled {
        Some(settled) => ChangeTimes::after(observer(&call)?, settled),
        None => ChangeTimes::default(),
    };
    let mut rows: Vec<ProxyRow<'_>> = Vec::new();
    for report in reports {
        rows.extend(proxies_of(report, &changes).filter(|row| is_visible(&call, row)));
    }
    rows.sort_by_cached_key(|row| {
        let proxy = row.proxy;
        let names = [&proxy.service, &row.report.node_name, &proxy.id].map(String::clone);
        (!row.is_broken(), Reverse(row.behind_millis), names)
    });
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Proxies")
                .list(&rows, |json, row| row.write(json, &call));
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

fn is_visible(call: &ApiCall, row: &ProxyRow<'_>) -> bool {
    let service = &row.proxy.service;
    let node = &row.report.node_name;
    is_listed(call, ServiceName::parse(service))
        && call
            .guard
            .may_read(AclResource::Service, service.as_bytes())
        && call.guard.may_read(AclResource::Node, node.as_bytes())
}

/// Catalog index and timestamp of each recent change, oldest first.
#[derive(Debug, Default, PartialEq, Eq)]
struct ChangeTimes(Vec<(u64, u64)>);

impl ChangeTimes {
    /// Loads the retained changes that are newer than `index`.
    fn after(observer: &dyn ClusterObserver, index: u64) -> Self {
        let page = observer.changes(&ChangeQuery {
            since: index,
            limit: usize::MAX,
            ..ChangeQuery::default()
        });
        let changes = page.changes.iter().rev();
        Self(changes.map(|one| (one.index, one.at_millis)).collect())
    }

    /// Returns the milliseconds between the first change after index `settled` and `now`, or 0 if there is no such
    /// change.
    fn behind_millis(&self, settled: u64, now: u64) -> u64 {
        let next = self.0.partition_point(|(index, _)| *index <= settled);
        let next = self.0.get(next);
        next.map_or(0, |(_, at)| now.saturating_sub(*at))
    }
}

/// A proxy together with the node report that contains it.
struct ProxyRow<'r> {
    report: &'r v1::NodeReport,
    proxy: &'r v1::ObservedProxy,
    behind_millis: u64,
}

/// Returns the proxies in a node report, each with its configuration lag.
///
/// Older agents report only one index for all of their proxies. If some proxies have a pending configuration, the lag
/// is attributed to those proxies alone. If no proxy has a pending configuration, the agent itself is lagging, so the
/// lag applies to every proxy.
fn proxies_of<'r>(
    report: &'r v1::NodeReport,
    changes: &'r ChangeTimes,
) -> impl Iterator<Item = ProxyRow<'r>> + use<'r> {
    // Cap the lag at the uptime of a recently started agent, which has no record of its proxies' progress before the
    // restart.
    let uptime = Some(
        report
            .server_time_millis
            .saturating_sub(report.traffic_since_millis),
    )
    .filter(|millis| *millis < START_MILLIS);
    let behind = move |settled| {
        changes
            .behind_millis(settled, report.server_time_millis)
            .min(uptime.unwrap_or(u64::MAX))
    };
    let all_behind = behind(report.settled_index);
    let is_waiting = |proxy: &v1::ObservedProxy| proxy.applied_index < proxy.wanted_index;
    let some_wait = report.proxies.iter().any(is_waiting);
    report.proxies.iter().map(move |proxy| ProxyRow {
        report,
        proxy,
        behind_millis: match proxy.settled_index {
            // A newly registered proxy may report a lower index than its node, so use at least the node's index.
            Some(settled) => behind(settled.max(report.settled_index)),
            None if some_wait && !is_waiting(proxy) => 0,
            None => all_behind,
        },
    })
}

impl ProxyRow<'_> {
    /// Returns `true` if the proxy reports a problem or lacks a required certificate. Proxies run by external programs
    /// do not report certificates, so they are exempt from that check.
    fn is_broken(&self) -> bool {
        let proxy = self.proxy;
        let needs_certificate = proxy.reports() && !proxy.is_passthrough;
        !proxy.problems.is_empty() || needs_certificate && proxy.leaf_not_after == 0
    }

    fn write(&self, json: &mut JsonWriter, call: &ApiCall) {
        let proxy = self.proxy;
        let expires = u64::try_from(proxy.leaf_not_after).unwrap_or_default();
        json.object(|json| {
            json.key("Node").string(&self.report.node_name);
            json.key("ID").string(&proxy.id);
            json.key("Service").string(&proxy.service);
            json.key("CarriedBy").string(&proxy.run_by);
            json.key("Listen").string(&proxy.listen);
            json.key("ServesClients").boolean(proxy.serves_clients);
            json.key("WantedIndex").number(proxy.wanted_index);
            json.key("AppliedIndex").number(proxy.applied_index);
            let settled = proxy.settled_index.unwrap_or(self.report.settled_index);
            json.key("SettledIndex").number(settled);
            json.key("BehindMillis").number(self.behind_millis);
            json.key("IntentionsKnown").boolean(proxy.has_intentions);
            json.key("LeafSerial").string(&proxy.leaf_serial);
            if !proxy.is_passthrough {
                json.key("LeafExpiresMillis")
                    .number(expires.saturating_mul(1_000));
            }
            crate::endpoints::connect::proxies::write_certificates(json, &proxy.certificates);
            json.key("Version").string(&proxy.version);
            json.key("UptimeSeconds").number(proxy.uptime_seconds);
            json.key("Upstreams")
                .list(&proxy.upstreams, |json, upstream| {
                    write_upstream(json, call, upstream);
                });
            json.key("Problems").list(&proxy.problems, |json, problem| {
                json.object(|json| {
                    json.key("Reason").string(&problem.reason);
                    json.key("Detail").string(&problem.detail);
                    json.key("Severity").string(&problem.severity);
                });
            });
        });
    }
}

/// Writes an upstream as JSON. The name and addresses are hidden if the caller may not read the upstream service.
fn write_upstream(json: &mut JsonWriter, call: &ApiCall, upstream: &v1::ObservedUpstream) {
    let name = service_name(call, &upstream.name);
    let endpoints = upstream.endpoints.iter().filter(|_| name != HIDDEN);
    json.object(|json| {
        json.key("Name").string(name);
        json.key("Bind").string(&upstream.bind);
        json.key("Endpoints").strings(endpoints);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_lag_is_measured_from_first_unapplied_change() {
        let changes = ChangeTimes(vec![(7, 1_000), (9, 4_000)]);
        for (settled, behind) in [(5, 9_000), (7, 6_000), (8, 6_000), (9, 0), (20, 0)] {
            assert_eq!(changes.behind_millis(settled, 10_000), behind, "{settled}");
        }
        let proxy = |wanted_index, applied_index| v1::ObservedProxy {
            wanted_index,
            applied_index,
            ..v1::ObservedProxy::default()
        };
        let behind = |proxies| {
            let report = v1::NodeReport {
                proxies,
                settled_index: 8,
                server_time_millis: 10_000,
                ..v1::NodeReport::default()
            };
            let rows = proxies_of(&report, &changes);
            rows.map(|row| row.behind_millis).collect::<Vec<_>>()
        };
        assert_eq!(behind(vec![proxy(9, 9), proxy(9, 7)]), [0, 6_000]);
        assert_eq!(behind(vec![proxy(7, 7), proxy(6, 6)]), [6_000, 6_000]);
        let settled = |settled| v1::ObservedProxy {
            settled_index: Some(settled),
            ..proxy(9, 9)
        };
        assert_eq!(behind(vec![settled(9), settled(0)]), [0, 6_000]);
    }
}
