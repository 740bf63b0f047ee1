//! Summarizes how a service's requests are routed: its discovery chain and the instances that the chain currently
//! selects.
//!
//! Explanations, plans and the web UI all use this summary. Chain resolution and endpoint selection are delegated to
//! [`super::resolver`] and [`crate::compile::proxy`], which are also used for the proxies.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use weft_base::saturating_millis;
use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::routing::{HeaderMatch, HttpMatch, QueryMatch};
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::{InstanceHealth, ReadTrace, StateReader, filter};
use weft_config::definition::supervised::is_worker;
use weft_proto::v1;
use weft_proxy::filter::rewrite::PathRewrite;

use super::cluster_place::ClusterPlace;
use super::endpoint_budget::{CHAIN_ENDPOINTS_MAX, too_many_endpoints};
use super::entries::ALL_REQUESTS;
use super::peer::{follow_into_peers, resolve_in_peer};
use super::resolver;
use super::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::central_config::CentralConfig;
use crate::compile::{proxy, settings};
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Name of a placeholder caller that matches no config entry, because entry names cannot contain control characters.
const ANY_CALLER: &str = "\u{1}";

/// Reason ID for a chain that works but is too large to summarize.
pub const CHAIN_NOT_DESCRIBED: &str = "observation.chain_too_large";
/// Maximum size of the targets in a summary, and of the routes in one response.
const DESCRIPTION_BYTES_MAX: usize = 64 << 20;

/// A summary of how requests for a service are routed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChainSummary {
    pub service: String,
    /// Protocol of the service. Routes and splits only apply to HTTP.
    pub protocol: String,
    /// Routes in matching order. The last route is the default route.
    pub routes: Vec<ChainRoute>,
    /// Problems such as settings that have no effect.
    pub problems: Vec<ProxyProblem>,
    /// Serialized size of the routes, in which the targets are repeated for each split.
    pub written_bytes: usize,
}

impl ChainSummary {
    /// Returns `true` if the routes fit in a response that already contains `other_bytes` of routes.
    #[must_use]
    pub fn fits_beside(&self, other_bytes: usize) -> bool {
        self.written_bytes.saturating_add(other_bytes) <= DESCRIPTION_BYTES_MAX
    }

    /// Removes the routes and reports a problem if they are too large for a response.
    pub fn omit_routes_if_too_large(&mut self) {
        if !self.fits_beside(0) {
            self.routes.clear();
            self.problems.push(not_described(&self.service));
            self.problems.sort();
            self.problems.dedup();
        }
    }
}

/// A route in a chain summary.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChainRoute {
    /// Human-readable match conditions, such as `path /api*` or `all requests`.
    pub matches: String,
    /// The structured form of `matches`, for use with [`weft_catalog::request_conditions::RouteMatcher`].
    pub test: HttpMatch,
    pub shares: Vec<ChainShare>,
    /// Request timeout in milliseconds. Zero disables the timeout.
    pub timeout_millis: u64,
    /// Replacement for the matched path or prefix. If empty, the path is unchanged.
    pub prefix_rewrite: String,
    /// Replacement for the whole path. Takes precedence over `prefix_rewrite`.
    pub path_rewrite: String,
}

impl ChainRoute {
    /// Returns the rewritten request path, or `None` if the route does not change the path.
    #[must_use]
    pub fn rewritten(&self, path: &str) -> Option<String> {
        PathRewrite::new("", &self.path_rewrite)
            .or_else(|| PathRewrite::new(&self.test.path_prefix, &self.prefix_rewrite))?
            .apply(path)
    }
}

/// A weighted share of a route's requests.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChainShare {
    /// Weight in hundredths of a percent.
    pub weight: u32,
    /// Targets in failover order. Splits with the same destination share this allocation.
    pub targets: Arc<[ChainTarget]>,
}

/// The instances of a service or subset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainTarget {
    /// Service name. As in metrics, a service in another cluster has a suffix.
    pub service: String,
    /// Subset name. Empty if the target includes all instances.
    pub subset: String,
    pub instances: Vec<ChainInstance>,
}

impl ChainTarget {
    fn bytes(&self) -> usize {
        let instances = self.instances.iter().map(|one| {
            size_of::<ChainInstance>() + one.node.len() + one.id.len() + one.address.len()
        });
        size_of::<Self>() + self.service.len() + self.subset.len() + instances.sum::<usize>()
    }
}

/// An instance that a target may select.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainInstance {
    pub node: String,
    /// Id of the service instance, not of its proxy.
    pub id: String,
    /// Address of the instance's proxy.
    pub address: String,
    /// True if the instance is healthy enough to receive requests.
    pub is_used: bool,
}

/// Returns the name of the node on which the agent runs an instance's proxy.
#[must_use]
pub fn agent_node(node: &weft_proto::v1::Node) -> &str {
    weft_pod_records::agent_node(&node.name, |key| node.meta.contains_key(key))
}

/// Summarizes the discovery chain of `service`. `reader` must read the full catalog state rather than a view. Uses the
/// protocol that applies to callers without overrides.
#[must_use]
pub fn summarize_chain(reader: StateReader<'_>, service: &str, datacenter: &str) -> ChainSummary {
    let protocol = protocol_of(reader, service);
    let mut notices: BTreeMap<(Kind, String), Vec<ProxyProblem>> = BTreeMap::new();
    let mut chain = resolver::resolve(service, &protocol, datacenter, &mut |kind, name| {
        let entry = reader.config_entry(kind, name).rows.cloned();
        if let Some(entry) = &entry
            && resolver::is_part_of_chains(kind)
        {
            let problems = settings::entry_problems(entry);
            notices.insert((kind, entry.name.clone()), problems);
        }
        Some(entry)
    });
    follow_into_peers(&mut chain, &mut |peer, service| {
        chain_in_peer(reader, peer, service)
    });
    let mut problems = std::mem::take(&mut chain.problems);
    problems.extend(notices.into_values().flatten());
    let mut written_bytes = 0;
    let branches = branch_summaries(reader, service, &chain, &mut problems);
    let branches = branches.unwrap_or_else(|problem| {
        if problem.reason == CHAIN_NOT_DESCRIBED {
            written_bytes = usize::MAX;
        }
        problems.push(problem);
        chain.routes.clear();
        Vec::new()
    });
    let mut share = |weight: u32, branch: usize| {
        let BranchSummary { targets, bytes } = branches.get(branch).cloned().unwrap_or_default();
        written_bytes = written_bytes.saturating_add(bytes);
        ChainShare { weight, targets }
    };
    let routes = chain.routes.iter().map(|route| {
        let splits = route.splits.iter();
        ChainRoute {
            matches: route_conditions(&route.test),
            test: route.test.clone(),
            path_rewrite: route.filters.full_path.clone(),
            prefix_rewrite: if route.response.is_none() {
                route.prefix_rewrite.clone()
            } else {
                String::new()
            },
            shares: splits
                .map(|split| share(split.weight, split.branch))
                .collect(),
            timeout_millis: saturating_millis(route.timeout),
        }
    });
    let mut routes: Vec<ChainRoute> = routes.collect();
    if routes.is_empty() {
        routes.push(ChainRoute {
            matches: route_conditions(&HttpMatch::default()),
            shares: vec![share(ALL_REQUESTS, 0)],
            ..ChainRoute::default()
        });
    }
    problems.sort();
    problems.dedup();
    ChainSummary {
        service: catalog_name(reader, service),
        protocol,
        routes,
        problems,
        written_bytes,
    }
}

/// Resolves the chain of a service in a peered cluster. Returns `None` if the peer does not exist.
fn chain_in_peer(reader: StateReader<'_>, peer: &str, service: &str) -> Option<DiscoveryChain> {
    let row = reader.peering(peer).rows?;
    let import = reader.imported(peer);
    let trace = ReadTrace::off();
    let imported = import.read(&trace);
    let chain = resolve_in_peer(
        service,
        "tcp",
        peer,
        &row.peer_datacenter,
        &mut |kind, name| Some(imported.config_entry(kind, name).rows.cloned()),
    );
    Some(chain)
}

/// Returns the protocol of an upstream to `service`, based on its `service-defaults` and on `proxy-defaults`.
fn protocol_of(reader: StateReader<'_>, service: &str) -> String {
    let proxy =
        json!({"DestinationServiceName": ANY_CALLER, "Upstreams": [{"DestinationName": service}]});
    let caller = v1::Service {
        kind: CONNECT_PROXY.to_owned(),
        proxy_json: proxy.to_string(),
        ..v1::Service::default()
    };
    let mut fetch = |kind: Kind, name: &str| {
        let found = reader.config_entry(kind, name);
        (found.index.get(), found.rows.cloned())
    };
    let central = CentralConfig::read(std::iter::once(&caller), &mut fetch);
    let merged = central.merged(&caller).unwrap_or(caller);
    let registration = ProxyRegistration::from_service(&merged).ok();
    let upstream = registration.and_then(|proxy| proxy.upstreams.into_iter().next());
    upstream.map_or_else(
        || "tcp".to_owned(),
        |upstream| proxy::chain_key(&upstream, "").protocol,
    )
}

/// Returns the service name as spelled in the catalog, or `service` unchanged if there are no instances.
fn catalog_name(reader: StateReader<'_>, service: &str) -> String {
    let instance = reader.health_rows(service).next();
    instance.map_or_else(|| service.to_owned(), |row| row.service.name.clone())
}

/// The targets of a branch, and their size.
#[derive(Clone, Debug, Default)]
struct BranchSummary {
    targets: Arc<[ChainTarget]>,
    bytes: usize,
}

/// Summarizes each branch of the chain.
///
/// Returns an error if the targets exceed the endpoint limit of the proxies or the size limit of a summary.
fn branch_summaries(
    reader: StateReader<'_>,
    service: &str,
    chain: &DiscoveryChain,
    problems: &mut Vec<ProxyProblem>,
) -> Result<Vec<BranchSummary>, ProxyProblem> {
    let mut endpoints = 0;
    let mut bytes = 0;
    let mut branches = Vec::new();
    for branch in &chain.branches {
        let bytes_before = bytes;
        let mut targets = Vec::new();
        for target in &branch.targets {
            let target = match target.place {
                ClusterPlace::Local => local_target(reader, target, problems),
                _ => remote_target(reader, target, problems),
            };
            endpoints += 1 + target.instances.iter().filter(|one| one.is_used).count();
            bytes += target.bytes();
            if endpoints > CHAIN_ENDPOINTS_MAX {
                return Err(too_many_endpoints(service));
            }
            if bytes > DESCRIPTION_BYTES_MAX {
                return Err(not_described(&catalog_name(reader, service)));
            }
            targets.push(target);
        }
        branches.push(BranchSummary {
            targets: targets.into(),
            bytes: bytes - bytes_before,
        });
    }
    Ok(branches)
}

fn not_described(service: &str) -> ProxyProblem {
    let why = format!(
        "the routes of {service} are not shown: with the instances of each share, they need more than {} MiB",
        DESCRIPTION_BYTES_MAX >> 20
    );
    ProxyProblem {
        severity: ProblemSeverity::Warning,
        ..ProxyProblem::new(CHAIN_NOT_DESCRIBED, why)
    }
}

fn local_target(
    reader: StateReader<'_>,
    target: &DiscoveryTarget,
    problems: &mut Vec<ProxyProblem>,
) -> ChainTarget {
    let rows = reader.connect_instances(&target.service).rows;
    let instances = selected_instances(target, &rows);
    let is_served = instances.iter().any(|instance| instance.is_used);
    if !is_served && reader.is_outside_mesh(&target.service).rows {
        let (reason, what) = proxy::no_gateway_problem(&target.service);
        problems.push(ProxyProblem::new(reason, what));
    }
    ChainTarget {
        service: catalog_name(reader, &target.service),
        subset: target.subset.clone(),
        instances,
    }
}

/// Summarizes a target in another cluster.
fn remote_target(
    reader: StateReader<'_>,
    target: &DiscoveryTarget,
    problems: &mut Vec<ProxyProblem>,
) -> ChainTarget {
    let instances = match &target.place {
        ClusterPlace::Peer(peer) => {
            if reader.peering(peer).rows.is_none() {
                let problem = target.place.unknown_problem();
                let detail = problem.map(|problem| problem.detail).unwrap_or_default();
                problems.push(ProxyProblem::new("proxy.resolver_datacenter", detail));
            }
            let import = reader.imported(peer);
            let trace = ReadTrace::off();
            let rows = import.read(&trace).connect_instances(&target.service).rows;
            selected_instances(target, &rows)
        }
        // The catalogs of other datacenters are not available here, so use a single placeholder instance.
        ClusterPlace::Datacenter(datacenter) => vec![ChainInstance {
            node: format!("datacenter {datacenter}"),
            id: target.service.clone(),
            address: String::new(),
            is_used: true,
        }],
        ClusterPlace::Local => Vec::new(),
    };
    ChainTarget {
        service: target.place.label(&target.service),
        subset: target.subset.clone(),
        instances,
    }
}

/// Returns the instances that belong to the target, including unhealthy instances.
fn selected_instances(target: &DiscoveryTarget, rows: &[InstanceHealth<'_>]) -> Vec<ChainInstance> {
    // Filters are validated at write time. If a filter is invalid anyway, it matches no instance.
    let filter = (!target.filter.is_empty()).then(|| filter::parse(&target.filter));
    let is_selected = |row: &&InstanceHealth<'_>| match &filter {
        None => true,
        Some(filter) => filter.as_ref().is_ok_and(|filter| filter.matches(*row)),
    };
    let is_in_mesh = proxy::is_in_mesh(rows);
    let may_serve = |row: &&InstanceHealth<'_>| {
        !proxy::is_gateway(row) || !is_in_mesh && target.subset.is_empty()
    };
    let mut instances: Vec<ChainInstance> = rows
        .iter()
        .filter(|row| !is_worker(row.service))
        .filter(is_selected)
        .filter(may_serve)
        .map(|row| chain_instance(target, row))
        .collect();
    instances.sort();
    instances
}

fn chain_instance(target: &DiscoveryTarget, row: &InstanceHealth<'_>) -> ChainInstance {
    let endpoint =
        proxy::endpoints(target, std::slice::from_ref(row), proxy::LocalProxies::NONE).pop();
    let proxy = ProxyRegistration::from_service(row.service).ok();
    let represented = proxy.map(|proxy| proxy.destination_id);
    let represented = represented.filter(|id| !id.is_empty());
    ChainInstance {
        node: agent_node(row.node).to_owned(),
        id: represented.unwrap_or_else(|| row.service.id.clone()),
        address: endpoint.as_ref().map_or_else(
            || registered_address(row),
            |endpoint| endpoint.plan.address.to_string(),
        ),
        // The proxies never choose an endpoint of weight 0.
        is_used: endpoint.is_some_and(|endpoint| endpoint.plan.weight > 0),
    }
}

fn registered_address(row: &InstanceHealth<'_>) -> String {
    let address = match row.service.address.as_str() {
        "" => row.node.address.as_str(),
        own => own,
    };
    format!("{address}:{}", row.service.port)
}

/// Formats the match conditions of a route as a human-readable string.
#[must_use]
pub fn route_conditions(test: &HttpMatch) -> String {
    let mut parts = Vec::new();
    if !test.path_exact.is_empty() {
        parts.push(format!("path {}", test.path_exact));
    }
    if !test.path_prefix.is_empty() {
        parts.push(format!("path {}*", test.path_prefix));
    }
    if !test.path_regex.is_empty() {
        parts.push(format!("path matching {}", test.path_regex));
    }
    if !test.methods.is_empty() {
        parts.push(format!("method {}", test.methods.join(" or ")));
    }
    parts.extend(test.header.iter().map(header_condition));
    parts.extend(test.query_param.iter().map(parameter_condition));
    if parts.is_empty() {
        "all requests".to_owned()
    } else {
        parts.join(", ")
    }
}

fn header_condition(header: &HeaderMatch) -> String {
    let relations = [
        ("is", &header.exact),
        ("begins with", &header.prefix),
        ("ends with", &header.suffix),
        ("contains", &header.contains),
        ("matches", &header.regex),
    ];
    let negation = if header.invert { "not: " } else { "" };
    format!("{negation}header {}", relation(&header.name, &relations))
}

fn parameter_condition(parameter: &QueryMatch) -> String {
    let relations = [("is", &parameter.exact), ("matches", &parameter.regex)];
    format!("parameter {}", relation(&parameter.name, &relations))
}

/// Formats the first comparison in `relations` that has a value. If all values are empty, formats a presence check.
fn relation(name: &str, relations: &[(&str, &String)]) -> String {
    let found = relations.iter().find(|(_, value)| !value.is_empty());
    found.map_or_else(
        || format!("{name} is present"),
        |(relation, value)| format!("{name} {relation} {value}"),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use weft_catalog::Catalog;
    use weft_proto::v1::stamped::Command;

    use super::*;

    /// An instance with its sidecar: service, id, version and health.
    type TestInstance = (&'static str, &'static str, &'static str, &'static str);

    const INSTANCES: [TestInstance; 5] = [
        ("DB", "db-1", "v1", "passing"),
        ("DB", "db-2", "v2", "passing"),
        ("DB", "db-3", "v2", "warning"),
        ("DB", "db-4", "v2", "critical"),
        ("spare", "spare", "v1", "passing"),
    ];

    fn registrations() -> Vec<Command> {
        let register = |service: v1::Service, status: &str| {
            let check = v1::Check {
                node: "n1".to_owned(),
                id: format!("check:{}", service.id),
                status: status.to_owned(),
                service_id: service.id.clone(),
                ..v1::Check::default()
            };
            Command::Register(v1::Register {
                node: Some(v1::Node {
                    name: "n1".to_owned(),
                    address: "10.0.0.1".to_owned(),
                    ..v1::Node::default()
                }),
                service: Some(service),
                checks: vec![check],
                ..v1::Register::default()
            })
        };
        let mut commands = Vec::new();
        for (port, (name, id, version, status)) in (21_000..).zip(INSTANCES) {
            let service = v1::Service {
                id: id.to_owned(),
                name: name.to_owned(),
                port: 80,
                meta: [("version".to_owned(), version.to_owned())].into(),
                ..v1::Service::default()
            };
            let sidecar = v1::Service {
                id: format!("{id}-sidecar-proxy"),
                name: format!("{name}-sidecar-proxy"),
                kind: CONNECT_PROXY.to_owned(),
                port,
                proxy_json: json!({"DestinationServiceName": name, "DestinationServiceID": id})
                    .to_string(),
                ..service.clone()
            };
            commands.extend([register(service, status), register(sidecar, status)]);
        }
        commands
    }

    /// Formats the chain summary of a service, with one line per route and per problem.
    fn summary(service: &str, entries: &Value) -> Vec<String> {
        let mut catalog = Catalog::new();
        for command in registrations() {
            catalog.apply_accepted(command);
        }
        for entry in entries.as_array().unwrap() {
            catalog.write_config_entry(entry);
        }
        let trace = ReadTrace::off();
        let summary = summarize_chain(catalog.state().read(&trace), service, "dc1");
        let target = |target: &ChainTarget| {
            let instances = target.instances.iter().map(|instance| {
                let mark = if instance.is_used { "" } else { "!" };
                format!(" {mark}{}/{}", instance.node, instance.id)
            });
            let instances: String = instances.collect();
            format!("{}/{}:{instances}", target.service, target.subset)
        };
        let routes = summary.routes.iter().map(|route| {
            let shares = route.shares.iter().map(|share| {
                let targets: Vec<String> = share.targets.iter().map(target).collect();
                format!("; {} {}", share.weight, targets.join(" then "))
            });
            let shares: String = shares.collect();
            format!("{}{shares}", route.matches)
        });
        let head = format!("{} {}", summary.service, summary.protocol);
        let problems = summary.problems.iter();
        let problems = problems.map(|problem| problem.reason.to_owned());
        [head].into_iter().chain(routes).chain(problems).collect()
    }

    #[test]
    fn default_chain_routes_all_requests_to_healthy_instances() {
        let all = "all requests; 10000 DB/: n1/db-1 n1/db-2 n1/db-3 !n1/db-4";
        assert_eq!(summary("db", &json!([])), ["DB tcp", all]);
        let nothing = "all requests; 10000 nope/:";
        assert_eq!(summary("nope", &json!([])), ["nope tcp", nothing]);
    }

    #[test]
    fn summary_shows_routes_splits_and_failover() {
        let entries = json!([
            {"Kind": "service-defaults", "Name": "db", "Protocol": "http"},
            {"Kind": "service-defaults", "Name": "spare", "Protocol": "http"},
            {"Kind": "service-resolver", "Name": "db",
                "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"},
                    "v2": {"Filter": "Service.Meta.version == v2", "OnlyPassing": true}},
                "Failover": {"v2": {"Service": "spare"}}},
            {"Kind": "service-splitter", "Name": "db",
                "Splits": [{"Weight": 80, "ServiceSubset": "v1"}, {"Weight": 20, "ServiceSubset": "v2"}]},
            {"Kind": "service-router", "Name": "db", "Routes": [{
                "Match": {"HTTP": {"PathPrefix": "/api", "Methods": ["GET"],
                    "Header": [{"Name": "x-tester", "Present": true}]}},
                "Destination": {"ServiceSubset": "v1"}}]},
        ]);
        let v2 = "DB/v2: n1/db-2 !n1/db-3 !n1/db-4 then spare/: n1/spare";
        assert_eq!(
            summary("db", &entries),
            [
                "DB http".to_owned(),
                "path /api*, method GET, header x-tester is present; 10000 DB/v1: n1/db-1"
                    .to_owned(),
                format!("all requests; 8000 DB/v1: n1/db-1; 2000 {v2}"),
            ]
        );
    }

    #[test]
    fn summary_shows_redirect_to_other_datacenter() {
        let entries = json!([{"Kind": "service-resolver", "Name": "db",
            "Redirect": {"Service": "spare", "Datacenter": "dc2"}}]);
        assert_eq!(
            summary("db", &entries),
            [
                "DB tcp",
                "all requests; 10000 spare.dc2.dc/: datacenter dc2/spare",
            ]
        );
    }
}
