//! Finds the catalog entries for a parsed name.
//!
//! Filters instances by health and ACL permissions, and determines the cause of an empty response. The DNS records are
//! built by the `answer` module.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::mesh::imported_address;
use weft_catalog::prepared_query::{TemplateRegexCache, render, select};
use weft_catalog::{CatalogState, InstanceHealth, InstanceHealthRef, ReadTrace, StateReader};
use weft_cluster::distance::{NEAR_CLIENT, nearest_first};
use weft_proto::duration;
use weft_proto::service_name::ServiceName;
use weft_proto::service_scope::{NO_SCOPE, SCOPE_META, ServiceScope};
use weft_proto::v1;
use weft_proto::v1::{Check, Node, PreparedQuery, Service};

use super::metrics::EmptyResponseCause;
use super::name::{MeshLookup, QueriedName, TAG_MARKER, is_underscored};
use super::permissions::DnsPermissions;

/// Result of a lookup.
pub(crate) enum LookupResult<'a> {
    /// The zone apex, which has SOA and NS records.
    Apex(Vec<&'a Arc<Node>>),
    Node(&'a Arc<Node>),
    /// Service instances that pass the health filter.
    Instances(Vec<WeightedInstance<'a>>),
    /// Instances that accept mesh traffic for a service, and the service name, which determines the TTL.
    Mesh(Vec<WeightedInstance<'a>>, String),
    /// Instances selected by a prepared query.
    Query(SelectedInstances<'a>),
    /// An address encoded in the name.
    Address(IpAddr),
    /// Virtual address of a service, and the name of the service, which determines the TTL.
    Virtual(IpAddr, String),
    /// The projects or scopes of a service's instances.
    Texts(BTreeSet<&'a str>),
    /// Names for a reverse lookup.
    Names(Vec<String>),
    /// The name has no records, but it has subdomains with records ("empty non-terminal", RFC 8020).
    EmptyNonTerminal,
    /// The name does not exist.
    NoName(EmptyResponseCause),
    /// The name is not in weft's domains.
    Foreign,
}

/// Result of a prepared query.
pub(crate) struct SelectedInstances<'a> {
    pub(crate) serving: Vec<WeightedInstance<'a>>,
    /// TTL configured in the prepared query. If `None`, the TTL of the service is used.
    pub(crate) ttl: Option<Duration>,
    /// Whether the instances are sorted by distance and must not be shuffled.
    pub(crate) ordered: bool,
    /// Whether the result depends on the client's address.
    pub(crate) for_client: bool,
}

/// A service instance and its weight, which depends on its health status.
#[derive(Clone, Copy)]
pub(crate) struct WeightedInstance<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) service: &'a Arc<Service>,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// Set if the response combines several catalogs. Otherwise, the instance is in the catalog of the queried name.
    pub(crate) origin: Option<&'a InstanceOrigin<'a>>,
}

/// The catalog that contains an instance, which determines its addresses and the names of its SRV targets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceOrigin<'a> {
    pub(crate) datacenter: &'a str,
    pub(crate) peer: Option<&'a str>,
    pub(crate) uses_wan_addresses: bool,
}

/// Settings and per-query parameters of a catalog lookup.
pub(crate) struct LookupRules<'a> {
    pub(crate) datacenter: &'a str,
    pub(crate) domain: &'a str,
    pub(crate) only_passing: bool,
    /// Name of this agent's node.
    pub(crate) node: &'a str,
    /// Client address from the query's EDNS client subnet option, falling back to the source address.
    pub(crate) client: IpAddr,
    /// Cache of compiled regular expressions in templates of prepared queries.
    pub(crate) expressions: &'a TemplateRegexCache,
    pub(crate) reader: &'a DnsPermissions<'a>,
    /// Permissions used to filter the instances that a prepared query selects.
    pub(crate) query_reader: &'a DnsPermissions<'a>,
    /// Rendered prepared query from a remote datacenter. If set, it is executed instead of the locally stored query.
    pub(crate) remote_query: Option<&'a PreparedQuery>,
}

/// Maximum number of servers in NS responses.
const NAME_SERVERS_MAX: usize = 3;

pub(crate) fn find<'a>(
    target: &QueriedName,
    state: &'a CatalogState,
    rules: &LookupRules<'_>,
    trace: &'a ReadTrace,
    rng: &mut impl rand::Rng,
) -> LookupResult<'a> {
    let read = state.read(trace);
    let is_foreign = |dc: &Option<String>| {
        dc.as_deref()
            .is_some_and(|dc| !dc.eq_ignore_ascii_case(rules.datacenter))
    };
    match target {
        QueriedName::Apex => LookupResult::Apex(name_servers(state, rules, trace)),
        QueriedName::EmptyNonTerminal { datacenter } if is_foreign(datacenter) => {
            LookupResult::NoName(EmptyResponseCause::NotAName)
        }
        QueriedName::EmptyNonTerminal { .. } => LookupResult::EmptyNonTerminal,
        QueriedName::Node { datacenter, .. }
        | QueriedName::Service { datacenter, .. }
        | QueriedName::Mesh { datacenter, .. }
        | QueriedName::Virtual { datacenter, .. }
        | QueriedName::Query { datacenter, .. }
            if is_foreign(datacenter) =>
        {
            LookupResult::NoName(EmptyResponseCause::UnknownDatacenter)
        }
        QueriedName::Node { name, .. } => match read.node(name).rows {
            Some(node) if rules.reader.can_read_node(&node.name) => LookupResult::Node(node),
            Some(_) => LookupResult::NoName(EmptyResponseCause::Denied),
            None => LookupResult::NoName(EmptyResponseCause::UnknownNode),
        },
        QueriedName::Service { name, tags, .. } if *tags == ["_projects"] => {
            distinct_values(&read, name, rules, project_of)
        }
        QueriedName::Service { name, tags, .. } if *tags == ["_scopes"] => {
            distinct_values(&read, name, rules, scope_of)
        }
        QueriedName::Service {
            name, tags, port, ..
        } => {
            let mut is_hidden = false;
            let rows = read.health_rows(name).filter(|row| {
                let is_shown = rules.reader.can_read_instance(row.node, row.service);
                is_hidden |= !is_shown;
                is_shown
            });
            let found = instances(rows, tags, port.as_deref(), rules);
            let found = if is_hidden { found.or_denied() } else { found };
            if tags.is_empty() && port.is_none() {
                found.or_empty_non_terminal(name)
            } else {
                found
            }
        }
        QueriedName::Mesh { name, way, .. } => mesh_instances(&read, name, *way, rules),
        QueriedName::Query { name, .. } => {
            execute_prepared_query(state, &read, name, rules, rng).or_empty_non_terminal(name)
        }
        QueriedName::Virtual { name, .. } => match read.virtual_address(name).rows {
            Some(_) if !rules.reader.can_read_service(name) => {
                LookupResult::NoName(EmptyResponseCause::Denied)
            }
            Some(address) => LookupResult::Virtual(address.into(), name.clone()),
            None if read.health_rows(name).next().is_some() => {
                LookupResult::NoName(EmptyResponseCause::NotInMesh)
            }
            None => LookupResult::NoName(EmptyResponseCause::UnknownService),
        },
        // For these names, `state` contains the data imported from the peer.
        QueriedName::Imported { peer, target } => match &**target {
            QueriedName::Virtual { name, .. } if read.connect_instances(name).rows.is_empty() => {
                LookupResult::NoName(EmptyResponseCause::UnknownService)
            }
            QueriedName::Virtual { name, .. } if !rules.reader.can_read_service(name) => {
                LookupResult::NoName(EmptyResponseCause::Denied)
            }
            QueriedName::Virtual { name, .. } => {
                LookupResult::Virtual(imported_address(peer, name).into(), name.clone())
            }
            target => find(target, state, rules, trace, rng),
        },
        QueriedName::Address(ip) => LookupResult::Address(*ip),
        QueriedName::Reverse(ip) => reverse_names(*ip, state, rules, trace),
        QueriedName::Invalid => LookupResult::NoName(EmptyResponseCause::NotAName),
        QueriedName::Foreign => LookupResult::Foreign,
    }
}

/// Returns the distinct values of a property over all instances of a service, including unhealthy instances. The proxy
/// of a container or pod queries these values before it resolves a short name.
fn distinct_values<'a>(
    read: &StateReader<'a>,
    name: &str,
    rules: &LookupRules<'_>,
    value_of: fn(&v1::Service) -> &str,
) -> LookupResult<'a> {
    let services = read.health_rows(name).map(|row| row.service);
    let values: BTreeSet<_> = services
        .filter(|service| rules.reader.can_read_service(&service.qualified_name()))
        .map(|service| value_of(service))
        .collect();
    if values.is_empty() {
        LookupResult::NoName(EmptyResponseCause::UnknownService)
    } else {
        LookupResult::Texts(values)
    }
}

fn project_of(service: &v1::Service) -> &str {
    service.meta.get("weft-project").map_or("-", |name| name)
}

/// Returns the scope of an instance. Only the containers of a project can lack a scope; all other instances serve the
/// whole cluster.
fn scope_of(service: &v1::Service) -> &str {
    let is_of_project = ["weft-container", "weft-project"]
        .iter()
        .all(|key| service.meta.contains_key(key));
    match service.meta.get(SCOPE_META) {
        Some(scope) => scope,
        None if is_of_project => NO_SCOPE,
        None => ServiceScope::Cluster.as_str(),
    }
}

impl LookupResult<'_> {
    /// Converts "not found" and "denied" results to an empty non-terminal for labels such as `_tcp`. Such a label is
    /// not a service or query, but is the parent of names like `_web._tcp` (RFC 2782).
    fn or_empty_non_terminal(self, name: &str) -> Self {
        match self {
            Self::NoName(
                EmptyResponseCause::UnknownService
                | EmptyResponseCause::UnknownQuery
                | EmptyResponseCause::Denied,
            ) if is_underscored(name) => Self::EmptyNonTerminal,
            found => found,
        }
    }

    /// Changes the cause from "unknown service" to "denied". Used when instances were filtered out by ACLs.
    fn or_denied(self) -> Self {
        match self {
            Self::NoName(EmptyResponseCause::UnknownService) => {
                Self::NoName(EmptyResponseCause::Denied)
            }
            found => found,
        }
    }
}

fn name_servers<'a>(
    state: &'a CatalogState,
    rules: &LookupRules<'_>,
    trace: &'a ReadTrace,
) -> Vec<&'a Arc<Node>> {
    let servers = state.read(trace).service_instances("consul").rows;
    servers
        .into_iter()
        .filter(|one| rules.reader.can_read_instance(one.node, one.service))
        .map(|one| one.node)
        .take(NAME_SERVERS_MAX)
        .collect()
}

fn instances<'a>(
    rows: impl Iterator<Item = InstanceHealthRef<'a>>,
    tags: &[String],
    port: Option<&str>,
    rules: &LookupRules<'_>,
) -> LookupResult<'a> {
    let mut known = false;
    let mut tagged = false;
    let mut ported = false;
    let mut is_parent = false;
    let mut serving = Vec::new();
    for row in rows {
        known = true;
        let has = |tag: &String| {
            row.service
                .tags
                .iter()
                .any(|own| own.eq_ignore_ascii_case(tag))
        };
        if let [first, others @ ..] = tags {
            if !others.iter().all(has) {
                continue;
            }
            if !has(first) {
                is_parent |= is_empty_non_terminal(first, row.service);
                continue;
            }
        }
        tagged = true;
        let Some(number) = instance_port(row.service, port) else {
            continue;
        };
        ported = true;
        let health = CheckSummary::of(row.checks.iter());
        if health.serves(rules.only_passing) {
            serving.push(weighted_instance(row.node, row.service, health, number));
        }
    }
    match (known, tagged, ported) {
        _ if !serving.is_empty() => LookupResult::Instances(serving),
        (false, ..) => LookupResult::NoName(EmptyResponseCause::UnknownService),
        (_, false, _) if is_parent => LookupResult::EmptyNonTerminal,
        (_, false, _) => LookupResult::NoName(EmptyResponseCause::NoSuchTag),
        (.., false) => LookupResult::NoName(EmptyResponseCause::NoSuchPort),
        _ => LookupResult::NoName(EmptyResponseCause::NothingHealthy),
    }
}

/// Returns `true` if `<label>.<service>` has subdomains, because the label is the marker of the service's ports or tags,
/// or because a tag ends in `.<label>`.
fn is_empty_non_terminal(label: &str, service: &Service) -> bool {
    let ends = |tag: &String| {
        let before = tag.len().checked_sub(label.len() + 1);
        before
            .and_then(|at| tag.as_bytes().split_at_checked(at))
            .is_some_and(|(_, end)| {
                end[0] == b'.' && end[1..].eq_ignore_ascii_case(label.as_bytes())
            })
    };
    label == "port" && !service.ports.is_empty()
        || label == TAG_MARKER && !service.tags.is_empty()
        || service.tags.iter().any(ends)
}

fn mesh_instances<'a>(
    read: &StateReader<'a>,
    name: &str,
    way: MeshLookup,
    rules: &LookupRules<'_>,
) -> LookupResult<'a> {
    let mut rows = match way {
        MeshLookup::Connect => {
            let mut rows = read.connect_instances(name).rows;
            // Skip proxies without a listener, such as the proxy of a background worker.
            rows.retain(|row| {
                row.service.kind != weft_catalog::mesh::CONNECT_PROXY
                    || row.service.port != 0
                    || !row.service.ports.is_empty()
                    || !row.service.socket_path.is_empty()
            });
            rows
        }
        MeshLookup::Ingress => read.ingress_instances(name).rows,
    };
    let count = rows.len();
    let is_shown = rules.reader.can_read_service(name);
    // Proxies are registered as separate services, so the token must be allowed to read both the target service and the
    // proxy.
    rows.retain(|row| is_shown && rules.reader.can_read_instance(row.node, row.service));
    if rows.is_empty() && count > 0 {
        return LookupResult::NoName(EmptyResponseCause::Denied);
    }
    if rows.is_empty() {
        let known = read.health_rows(name).next().is_some();
        return LookupResult::NoName(if known {
            EmptyResponseCause::NotInMesh
        } else {
            EmptyResponseCause::UnknownService
        });
    }
    let serving: Vec<_> = rows
        .iter()
        .filter(|row| CheckSummary::of(row.checks.iter().copied()).serves(rules.only_passing))
        .filter_map(selected)
        .collect();
    if serving.is_empty() {
        LookupResult::NoName(EmptyResponseCause::NothingHealthy)
    } else {
        LookupResult::Mesh(serving, name.to_owned())
    }
}

fn execute_prepared_query<'a>(
    state: &CatalogState,
    read: &StateReader<'a>,
    name: &str,
    rules: &LookupRules<'_>,
    rng: &mut impl rand::Rng,
) -> LookupResult<'a> {
    let query = match rules.remote_query {
        Some(query) => Some(query.clone()),
        None => read
            .find_prepared_query(name)
            .and_then(|query| render(query, name, rules.expressions).ok()),
    };
    let Some(query) = query else {
        return LookupResult::NoName(EmptyResponseCause::UnknownQuery);
    };
    // The resolver executes merged queries itself, except as the target of an alias. The client then follows the alias.
    if query.merge.is_some() {
        return LookupResult::EmptyNonTerminal;
    }
    let mut rows = select(read, &query);
    let count = rows.len();
    rows.retain(|row| rules.query_reader.can_read_selected_instance(&query, row));
    if rows.is_empty() && count > 0 {
        return LookupResult::NoName(EmptyResponseCause::Denied);
    }
    if rows.is_empty() {
        return LookupResult::NoName(EmptyResponseCause::NothingHealthy);
    }
    let client = Some(rules.client);
    let ordered = nearest_first(&mut rows, &query.near, rules.node, client, state, rng);
    LookupResult::Query(SelectedInstances {
        serving: rows.iter().filter_map(selected).collect(),
        ttl: duration::parse(&query.dns_ttl).ok(),
        ordered,
        for_client: query.near == NEAR_CLIENT,
    })
}

/// Converts an instance that has already passed the health filter. The weight is derived from its checks.
pub(crate) fn selected<'a>(row: &InstanceHealth<'a>) -> Option<WeightedInstance<'a>> {
    let health = CheckSummary::of(row.checks.iter().copied());
    let port = instance_port(row.service, None)?;
    Some(weighted_instance(row.node, row.service, health, port))
}

/// Combined result of an instance's checks.
#[derive(Clone, Copy, Default)]
struct CheckSummary {
    critical: bool,
    warning: bool,
}

impl CheckSummary {
    fn of<'c>(checks: impl Iterator<Item = &'c Arc<Check>>) -> Self {
        checks.fold(Self::default(), |so_far, check| Self {
            critical: so_far.critical || check.status == "critical",
            warning: so_far.warning || check.status == "warning",
        })
    }

    fn serves(self, only_passing: bool) -> bool {
        !(self.critical || only_passing && self.warning)
    }
}

/// Returns the port with the given name, or the default port if `port` is `None`. Returns `None` if the named port does
/// not exist.
fn instance_port(service: &Service, port: Option<&str>) -> Option<u16> {
    let mut ports = service.ports.iter();
    let number = match port {
        None => ports.find(|p| p.default).map_or(service.port, |p| p.port),
        Some(name) => ports.find(|p| p.name.eq_ignore_ascii_case(name))?.port,
    };
    Some(u16::try_from(number).unwrap_or(0))
}

fn weighted_instance<'a>(
    node: &'a Arc<Node>,
    service: &'a Arc<Service>,
    health: CheckSummary,
    port: u16,
) -> WeightedInstance<'a> {
    let weights = service.weights.as_ref();
    let weight = if health.warning {
        weights.map_or(1, |w| w.warning)
    } else {
        weights.map_or(1, |w| w.passing)
    };
    WeightedInstance {
        node,
        service,
        weight: u16::try_from(weight).unwrap_or(u16::MAX),
        port,
        origin: None,
    }
}

fn reverse_names<'a>(
    ip: IpAddr,
    state: &'a CatalogState,
    rules: &LookupRules<'_>,
    trace: &'a ReadTrace,
) -> LookupResult<'a> {
    let read = state.read(trace);
    let mut nodes = read.nodes_by_address(ip).rows;
    let mut services = read.services_by_address(ip).rows;
    let virtual_service = read.virtual_service(ip).rows;
    let is_known = !nodes.is_empty() || !services.is_empty() || virtual_service.is_some();
    nodes.retain(|node| rules.reader.can_read_node(&node.name));
    services.retain(|one| rules.reader.can_read_instance(one.node, one.service));
    let node_names = nodes
        .iter()
        .map(|node| format!("{}.node.{}.{}.", node.name, rules.datacenter, rules.domain));
    let full_name = |service: ServiceName<'_>, kind: &str| {
        let name = service.name();
        let namespace = service.namespace();
        let datacenter = rules.datacenter;
        let domain = rules.domain;
        if service.is_in_default() {
            format!("{name}.{kind}.{datacenter}.{domain}.")
        } else {
            format!("{name}.{kind}.{namespace}.ns.{datacenter}.dc.{domain}.")
        }
    };
    let service_names = services
        .iter()
        .map(|one| full_name(one.service.service_name(), "service"));
    let virtual_name = virtual_service
        .filter(|service| rules.reader.can_read_service(service))
        .map(|service| full_name(ServiceName::parse(service), "virtual"));
    let mut names: Vec<String> = node_names
        .chain(service_names)
        .chain(virtual_name)
        .collect();
    names.sort();
    names.dedup();
    if names.is_empty() {
        LookupResult::NoName(if is_known {
            EmptyResponseCause::Denied
        } else {
            EmptyResponseCause::UnknownAddress
        })
    } else {
        LookupResult::Names(names)
    }
}
