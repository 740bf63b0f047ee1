//! Handlers for `/v1/internal/ui/*`, which summarize the catalog for dashboards: per node, per service and overall.
//!
//! Health is reported as counts of the stored check statuses. The responses are modeled on Consul 1.8.7.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_catalog::InstanceHealth;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::mesh::{self, GatewayService};
use weft_proto::json::{JsonWriter, records};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::observation::is_listed;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;

/// Service metadata key that external systems set on the services they register.
pub(crate) const EXTERNAL_SOURCE: &str = "external-source";

pub(crate) async fn nodes(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<v1::Node>(&call)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let (index, nodes) = all_nodes(pass);
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let shown = nodes.iter().filter(|node| {
            selection.matches_filter(&****node)
                && call.guard.may_read(AclResource::Node, node.name.as_bytes())
        });
        let mut json = JsonWriter::with_capacity(nodes.len() * 1_024 + 2);
        json.list(shown, |json, node| write_node(json, &call, pass, node));
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

pub(crate) async fn node(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing node name")?;
    let reply = read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.node(&name);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut json = JsonWriter::with_capacity(4_096);
        match answer
            .rows
            .filter(|node| call.guard.may_read(AclResource::Node, node.name.as_bytes()))
        {
            Some(node) => write_node(&mut json, &call, pass, node),
            None => {
                return ReadResult::exact(
                    index,
                    ApiReply::empty().status(http::StatusCode::NOT_FOUND),
                );
            }
        }
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await?;
    Ok(reply)
}

/// Returns all nodes, and an index that covers nodes, services and checks.
fn all_nodes<'a>(pass: &ReadPass<'a>) -> (u64, Vec<&'a Arc<v1::Node>>) {
    let nodes = pass.reader.nodes();
    let services = pass.reader.services().index;
    let checks = pass.reader.checks_in_state("any").index;
    let index = nodes.index.max(services).max(checks);
    (index.get(), nodes.rows)
}

fn write_node(json: &mut JsonWriter, call: &ApiCall, pass: &ReadPass<'_>, node: &v1::Node) {
    let services = pass.reader.node_services(&node.name).rows;
    let checks = pass.reader.checks_of_node(&node.name).rows;
    let seen = |name: ServiceName<'_>| {
        name.name().is_empty()
            || is_listed(call, name)
                && call
                    .guard
                    .may_read(AclResource::Service, name.to_string().as_bytes())
    };
    json.object(|json| {
        json.key("ID").string(&node.id);
        json.key("Node").string(&node.name);
        json.key("Address").string(&node.address);
        json.key("TaggedAddresses")
            .string_map(&node.tagged_addresses);
        json.key("Meta").string_map(&node.meta);
        let shown = services
            .iter()
            .filter(|service| seen(service.service_name()));
        json.key("Services")
            .list(shown, |json, service| records::service(json, service));
        let shown = checks.iter().filter(|check| seen(check.service()));
        json.key("Checks")
            .list(shown, |json, check| records::check(json, check));
    });
}

/// Number of checks by status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckCounts {
    passing: u64,
    warning: u64,
    critical: u64,
}

impl CheckCounts {
    pub(crate) fn count(&mut self, status: &str) {
        match status {
            "passing" => self.passing += 1,
            "warning" => self.warning += 1,
            _ => self.critical += 1,
        }
    }

    /// Counts one node or instance under the worst status among its checks.
    fn count_worst<'s>(&mut self, statuses: impl Iterator<Item = &'s str>) {
        let mut own = Self::default();
        statuses.for_each(|status| own.count(status));
        self.count(match own {
            Self { critical: 1.., .. } => "critical",
            Self { warning: 1.., .. } => "warning",
            _ => "passing",
        });
    }
}

/// Summary of the instances with the same name and kind.
#[derive(Debug, Default)]
pub(crate) struct ServiceSummary<'a> {
    /// The service name, or `None` until the first instance is added.
    pub(crate) name: Option<ServiceName<'a>>,
    tags: BTreeSet<&'a str>,
    nodes: BTreeSet<&'a str>,
    sources: BTreeSet<&'a str>,
    instances: u64,
    pub(crate) checks: CheckCounts,
    native: bool,
    /// Whether all sidecar proxies of the service are transparent; `None` if it has no proxies.
    pub(crate) transparent: Option<bool>,
    /// True if a gateway that is linked to this service has at least one instance.
    with_gateway: bool,
    /// Services that are linked to this gateway.
    linked: BTreeSet<String>,
    /// Addresses where ingress gateways accept requests for the service.
    addresses: BTreeSet<String>,
}

pub(crate) async fn services(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<InstanceHealth<'_>>(&call)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let (index, _) = all_nodes(pass);
        let index = index.max(links_index(pass));
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let summaries = summarise(&call, pass, Some(&selection));
        let datacenter = &call.api.deps.info.datacenter;
        let mut json = JsonWriter::with_capacity(summaries.len() * 384 + 2);
        json.list(&summaries, |json, ((_, kind), summary)| {
            summary.write(json, kind, datacenter);
        });
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

/// Lists the services that are linked to a gateway, including those without instances.
pub(crate) async fn gateway_services(call: ApiCall) -> Result<ApiReply, ApiError> {
    let gateway = call.required_name("Missing gateway name")?;
    call.guard
        .require(AclResource::Service, gateway.as_bytes(), AclAccess::Read)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let (index, _) = all_nodes(pass);
        let index = index.max(links_index(pass));
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut all = summarise(&call, pass, None);
        // Reset the hidden row count, because most of the services that were filtered above are unrelated to this
        // gateway.
        call.guard.restart_count();
        let links = pass.reader.gateway_services(&gateway).rows;
        let shown = links.iter().filter(|link| {
            call.guard
                .may_read(AclResource::Service, link.service.as_bytes())
        });
        let mut rows: BTreeMap<String, ServiceSummary<'_>> = BTreeMap::new();
        for link in shown {
            let name = link.service.to_ascii_lowercase();
            let summary = all.remove(&(name.clone(), "")).unwrap_or_default();
            let row = rows.entry(name).or_insert(summary);
            row.name.get_or_insert(ServiceName::parse(&link.service));
        }
        let datacenter = &call.api.deps.info.datacenter;
        let mut json = JsonWriter::with_capacity(rows.len() * 384 + 2);
        json.list(rows.values(), |json, row| row.write(json, "", datacenter));
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

/// Builds per-service summaries of the instances that the caller may read, including gateway links. If `selection` is
/// set, only matching instances in the requested namespace are included.
fn summarise<'a>(
    call: &ApiCall,
    pass: &ReadPass<'a>,
    selection: Option<&RowSelection>,
) -> ServiceSummaries<'a> {
    let mut proxied: BTreeMap<String, bool> = BTreeMap::new();
    let mut summaries: ServiceSummaries<'a> = BTreeMap::new();
    for name in pass.reader.services().rows.keys() {
        if selection.is_some() && !is_listed(call, pass.reader.service_name(name)) {
            continue;
        }
        for row in shown(call, pass, name) {
            let service = row.service;
            if let Some(destination) = mesh::destination(service) {
                let all = proxied.entry(destination.to_ascii_lowercase());
                *all.or_insert(true) &= mesh::is_transparent(service);
            }
            if selection.is_some_and(|selection| !selection.matches_filter(&row)) {
                continue;
            }
            let key = (service.name.to_ascii_lowercase(), service.kind.as_str());
            let summary = summaries.entry(key).or_default();
            summary.add(row.node, service, &row.checks);
        }
    }
    for ((name, kind), summary) in &mut summaries {
        if *kind != mesh::CONNECT_PROXY {
            summary.transparent = proxied.get(name).copied();
        }
    }
    let info = &call.api.deps.info;
    let zone = format!("{}.{}", info.datacenter, info.domain);
    add_gateway_links(pass, &zone, &mut summaries);
    summaries
}

/// Summaries by lower-case name and kind.
type ServiceSummaries<'a> = BTreeMap<(String, &'a str), ServiceSummary<'a>>;

/// Kinds of config entries that determine which gateways and services are linked.
const LINK_ENTRY_KINDS: [Kind; 4] = [
    Kind::IngressGateway,
    Kind::TerminatingGateway,
    Kind::ServiceDefaults,
    Kind::ProxyDefaults,
];

fn links_index(pass: &ReadPass<'_>) -> u64 {
    let index = |kind| pass.reader.config_entries(kind).index.get();
    LINK_ENTRY_KINDS
        .into_iter()
        .map(index)
        .max()
        .unwrap_or_default()
}

/// Adds the gateway-to-service links defined in gateway config entries to `summaries`.
fn add_gateway_links(pass: &ReadPass<'_>, zone: &str, summaries: &mut ServiceSummaries<'_>) {
    for kind in [Kind::IngressGateway, Kind::TerminatingGateway] {
        for entry in pass.reader.config_entries(kind).rows {
            for link in pass.reader.gateway_services(&entry.name).rows {
                if link.kind == kind {
                    add_gateway_link(zone, summaries, &link);
                }
            }
        }
    }
}

/// Adds one gateway-to-service link to `summaries`. `zone` is the DNS suffix of the datacenter.
fn add_gateway_link(zone: &str, summaries: &mut ServiceSummaries<'_>, link: &GatewayService<'_>) {
    let service = link.service.to_ascii_lowercase();
    let gateway = (link.gateway.to_ascii_lowercase(), link.kind.as_str());
    let runs = summaries.get_mut(&gateway).map(|gateway| {
        gateway.linked.insert(service.clone());
    });
    if let Some(summary) = summaries.get_mut(&(service, "")) {
        summary.with_gateway |= runs.is_some();
        if link.kind == Kind::IngressGateway {
            summary.addresses.extend(addresses(zone, link));
        }
    }
}

/// Returns the addresses at which an ingress gateway accepts requests for a service.
fn addresses(zone: &str, link: &GatewayService<'_>) -> Vec<String> {
    if link.hosts.is_empty() {
        let service = ServiceName::parse(&link.service);
        let zone = match (service.is_in_default(), zone.split_once('.')) {
            (false, Some((datacenter, domain))) => {
                format!("{}.ns.{datacenter}.dc.{domain}", service.namespace())
            }
            _ => zone.to_owned(),
        };
        return vec![format!("{}.ingress.{zone}:{}", service.name(), link.port)];
    }
    let at = |host: &String| format!("{host}:{}", link.port);
    link.hosts.iter().map(at).collect()
}

/// Returns the instances of a service that the caller may read.
pub(crate) fn shown<'a>(
    call: &ApiCall,
    pass: &ReadPass<'a>,
    name: &str,
) -> Vec<InstanceHealth<'a>> {
    let mut rows = pass.reader.health_service(name).rows;
    rows.retain(|row| {
        let guard = &call.guard;
        guard.may_read(
            AclResource::Service,
            row.service.qualified_name().as_bytes(),
        ) && guard.may_read(AclResource::Node, row.node.name.as_bytes())
    });
    rows
}

impl<'a> ServiceSummary<'a> {
    pub(crate) fn add(
        &mut self,
        node: &'a v1::Node,
        service: &'a v1::Service,
        checks: &[&Arc<v1::Check>],
    ) {
        self.name = Some(service.service_name());
        self.tags.extend(service.tags.iter().map(String::as_str));
        self.nodes.insert(&node.name);
        self.sources
            .extend(service.meta.get(EXTERNAL_SOURCE).map(String::as_str));
        self.instances += 1;
        self.native |= mesh::is_native(service);
        for check in checks {
            self.checks.count(&check.status);
        }
    }

    /// Writes the JSON fields that are common to all service summaries.
    pub(crate) fn write_members(&self, json: &mut JsonWriter, kind: &str, datacenter: &str) {
        if !kind.is_empty() {
            json.key("Kind").string(kind);
        }
        write_name(json, self.name.unwrap_or(ServiceName::parse("")));
        json.key("Datacenter").string(datacenter);
        json.key("Tags").strings(&self.tags);
        json.key("Nodes").strings(&self.nodes);
        json.key("ExternalSources").strings(&self.sources);
        json.key("InstanceCount").number(self.instances);
        json.key("ChecksPassing").number(self.checks.passing);
        json.key("ChecksWarning").number(self.checks.warning);
        json.key("ChecksCritical").number(self.checks.critical);
        json.key("GatewayConfig").object(|json| {
            if !self.linked.is_empty() {
                let linked = self.linked.len() as u64;
                json.key("AssociatedServiceCount").number(linked);
            }
            if !self.addresses.is_empty() {
                json.key("Addresses").strings(&self.addresses);
            }
        });
        json.key("TransparentProxy")
            .boolean(self.transparent == Some(true));
        json.key("ConnectNative").boolean(self.native);
    }

    fn write(&self, json: &mut JsonWriter, kind: &str, datacenter: &str) {
        json.object(|json| {
            self.write_members(json, kind, datacenter);
            json.key("ConnectedWithProxy")
                .boolean(self.transparent.is_some());
            json.key("ConnectedWithGateway").boolean(self.with_gateway);
        });
    }
}

pub(crate) async fn overview(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let (index, all) = all_nodes(pass);
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        // `operator:read` is sufficient for services in `default`. Other namespaces also require `service:read`.
        let is_counted = |name: ServiceName<'_>| {
            let token = call.guard.authorizer();
            call.lists(name)
                && (name.is_in_default()
                    || token
                        .allows(
                            AclResource::Service,
                            name.to_string().as_bytes(),
                            AclAccess::Read,
                        )
                        .allowed)
        };
        let mut nodes = CheckCounts::default();
        let total = all.len() as u64;
        let mut checks: BTreeMap<ServiceName<'_>, CheckCounts> = BTreeMap::new();
        for node in all {
            let of_node = pass.reader.checks_of_node(&node.name).rows;
            let statuses = of_node
                .iter()
                .filter(|check| check.service_id.is_empty())
                .map(|check| check.status.as_str());
            nodes.count_worst(statuses);
            for check in of_node
                .iter()
                .filter(|check| check.service_id.is_empty() || is_counted(check.service()))
            {
                let counts = checks
                    .entry(check.service().sibling(&check.name))
                    .or_default();
                counts.count(&check.status);
            }
        }
        let mut services: BTreeMap<ServiceName<'_>, CheckCounts> = BTreeMap::new();
        for key in pass.reader.services().rows.into_keys() {
            let name = pass.reader.service_name(key);
            if !is_counted(name) {
                continue;
            }
            for row in pass.reader.health_service(key).rows {
                let counts = services.entry(name).or_default();
                counts.count_worst(row.checks.iter().map(|check| check.status.as_str()));
            }
        }
        let mut json = JsonWriter::with_capacity(services.len() * 96 + 512);
        json.object(|json| {
            json.key("Nodes")
                .array(|json| write_counts(json, None, nodes, total));
            json.key("Services")
                .list(&services, |json, (name, counts)| {
                    write_named(json, *name, *counts)
                });
            json.key("Checks").list(&checks, |json, (name, counts)| {
                write_named(json, *name, *counts)
            });
        });
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

fn write_name(json: &mut JsonWriter, name: ServiceName<'_>) {
    json.key("Name").string(name.name());
    records::namespace(json, name.namespace());
}

fn write_named(json: &mut JsonWriter, name: ServiceName<'_>, counts: CheckCounts) {
    let total = counts.passing + counts.warning + counts.critical;
    write_counts(json, Some(name), counts, total);
}

fn write_counts(
    json: &mut JsonWriter,
    name: Option<ServiceName<'_>>,
    counts: CheckCounts,
    total: u64,
) {
    json.object(|json| {
        if let Some(name) = name {
            write_name(json, name);
        }
        json.key("Total").number(total);
        json.key("Passing").number(counts.passing);
        json.key("Warning").number(counts.warning);
        json.key("Critical").number(counts.critical);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_worst_counts_each_item_under_worst_status() {
        let mut counts = CheckCounts::default();
        for statuses in [
            &[][..],
            &["passing"],
            &["passing", "warning"],
            &["warning", "critical", "passing"],
        ] {
            counts.count_worst(statuses.iter().copied());
        }
        let expected = CheckCounts {
            passing: 2,
            warning: 1,
            critical: 1,
        };
        assert_eq!(counts, expected);
    }
}
