//! Compiles the plans of this node's terminating gateways: the instances of their linked services, and the TLS settings
//! for connecting to those instances.
//!
//! If data is missing or invalid, the previous values remain in use. Callers are not authorized here. A linked service
//! gets the same intentions, limits and certificate as a sidecar.
//!
//! See the Consul docs, "Terminating gateway" and "Service defaults" (`Destination`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_catalog::InstanceHealth;
use weft_catalog::config_entry::gateway::LinkedService;
use weft_catalog::config_entry::resolver::ServiceSubset;
use weft_catalog::config_entry::service::ExternalDestination;
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::mesh::{default_port, is_wildcard, stands_for};
use weft_catalog::view::ViewTopic;
use weft_proto::v1;
use weft_proxy::balance::BalancingPolicy;
use weft_proxy::http::route::RequestHashPolicy;
use weft_proxy::plan::external::{
    ClientCertificatePlan, ExternalInstancePlan, ExternalServicePlan, ExternalTlsPlan,
};

use super::certificate_files::{CertificateFiles, CertificatePair, CertificatePaths, PairResult};
use crate::compile::proxy::{is_gateway, subset_filter};
use crate::inputs::hostnames::HostnameFollower;
use crate::inputs::pending_data::PendingData;
use crate::inputs::reader::CatalogInputReader;
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Maximum number of linked services per gateway. Each linked service needs a certificate.
const LINKS_MAX: usize = 1_000;
/// Default HTTPS port.
const HTTPS_PORT: u16 = 443;

/// A terminating gateway that this agent runs.
pub(crate) struct TerminatingGateway {
    /// The registration, merged with config entries.
    pub(crate) service: v1::Service,
    /// Addresses on which the gateway accepts connections from the mesh.
    pub(crate) ports: Vec<SocketAddr>,
    /// The linked services, sorted by name. `None` if they have not been loaded yet.
    pub(crate) links: Option<Vec<LinkedService>>,
    pub(crate) problems: Vec<ProxyProblem>,
}

/// The catalog instances of a linked service.
#[derive(Debug, Default)]
struct KnownInstances {
    /// Host name or IP address, port and weight of each healthy instance.
    healthy: Vec<(String, u16, u32)>,
    /// Number of registered instances, including unhealthy instances.
    registered: usize,
    is_in_mesh: bool,
}

/// Compiles the terminating gateways of a node.
pub(crate) struct TerminatingGatewayCompiler {
    files: CertificateFiles,
    /// CA bundles by path, so that services trusting the same large file share a single copy.
    authorities: Mutex<BTreeMap<String, Arc<str>>>,
    hostnames: HostnameFollower,
    pending: PendingData,
}

/// Inputs for compiling a linked service.
pub(crate) struct LinkInputs<'a> {
    pub(crate) gateway: &'a TerminatingGateway,
    pub(crate) link: &'a LinkedService,
    /// Whether the service uses an HTTP protocol.
    pub(crate) is_http: bool,
    /// Name and definition of the selected subset. `None` selects all instances.
    pub(crate) subset: Option<(&'a str, &'a ServiceSubset)>,
    /// Load balancing policy for selecting an instance.
    pub(crate) policy: BalancingPolicy,
    pub(crate) hash: &'a [RequestHashPolicy],
    /// The currently active plan, if any.
    pub(crate) before: Option<&'a ExternalServicePlan>,
}

impl TerminatingGatewayCompiler {
    /// Creates a compiler that notifies `changed` when a certificate file changes.
    pub(crate) fn new(hostnames: HostnameFollower, changed: Arc<Notify>) -> Self {
        Self {
            files: CertificateFiles::new(changed),
            authorities: Mutex::default(),
            hostnames,
            pending: PendingData::default(),
        }
    }

    /// Returns the services linked to a gateway, sorted by name, or `None` if they have not been loaded yet.
    pub(crate) fn links(
        catalog: &CatalogInputReader,
        gateway: &str,
        problems: &mut Vec<ProxyProblem>,
    ) -> Option<Vec<LinkedService>> {
        let kind = Kind::TerminatingGateway;
        let (_, entry) = catalog.entry(kind, gateway)?;
        let Some(ConfigEntryBody::TerminatingGateway(entry)) = entry.as_deref().map(|e| &e.body)
        else {
            let what = format!(
                "there is no {kind} entry with the name {gateway}, so the gateway serves no services: write one with weft config write"
            );
            problems.push(ProxyProblem::new("gateway.entry", what));
            return Some(Vec::new());
        };
        let mut links = BTreeMap::new();
        let (wildcards, named): (Vec<_>, Vec<_>) = entry
            .services
            .iter()
            .partition(|one| is_wildcard(&one.name));
        if !wildcards.is_empty() {
            for name in outside_services(catalog)? {
                let Some(&every) = wildcards.iter().find(|one| stands_for(&one.name, &name)) else {
                    continue;
                };
                let link = LinkedService {
                    name: name.clone(),
                    ..every.clone()
                };
                links.insert(name.to_ascii_lowercase(), link);
            }
        }
        let named = named.into_iter();
        links.extend(named.map(|link| (link.name.to_ascii_lowercase(), link.clone())));
        if links.len() > LINKS_MAX {
            let what = format!(
                "it is linked to {} services; only the first {LINKS_MAX} by name are served",
                links.len()
            );
            problems.push(ProxyProblem::new("gateway.limits", what));
        }
        Some(links.into_values().take(LINKS_MAX).collect())
    }

    /// Builds the plan for connecting to a linked service. Returns `None` if the gateway currently cannot serve it.
    pub(crate) fn external_plan(
        &self,
        catalog: &CatalogInputReader,
        known: &LinkInputs<'_>,
        unknown: &mut BTreeSet<String>,
        problems: &mut Vec<ProxyProblem>,
    ) -> Option<ExternalServicePlan> {
        let name = &known.link.name;
        let before = known.before;
        let defaults = catalog.entry(Kind::ServiceDefaults, name);
        let instances = known_instances(catalog, name, known.subset.map(|(_, subset)| subset));
        let (Some((_, defaults)), Some(found)) = (defaults, instances) else {
            unknown.insert(format!("the instances of {name}"));
            return before.cloned();
        };
        if found.is_in_mesh {
            let what = format!(
                "{name}: the gateway does not serve it, because it has sidecars that receive its calls"
            );
            problems.push(ProxyProblem {
                severity: ProblemSeverity::Warning,
                ..ProxyProblem::new("egress.in_mesh", what)
            });
            return None;
        }
        let mut report = |reason, why: &str| {
            problems.push(ProxyProblem::new(reason, format!("{name}: {why}")));
        };
        let destination = match defaults.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::ServiceDefaults(defaults)) => defaults.destination.as_ref(),
            _ => None,
        };
        let healthy = match destination {
            Some(destination) if found.registered == 0 && known.subset.is_none() => {
                addresses_of(destination)
            }
            _ => found.healthy,
        };
        // Do not report empty subsets, because a version normally has no instances before and after a rollout.
        if healthy.is_empty() && known.subset.is_none() {
            let why = match found.registered {
                0 => "no instance is registered, and its service-defaults have no Destination",
                _ => "none of its instances is healthy",
            };
            report("egress.no_instance", why);
        }
        let mut instances = Vec::new();
        for (host, port, weight) in healthy {
            let resolved = self.resolve(&host, before, &mut report);
            let hostname = match host.parse::<IpAddr>() {
                Ok(_) => String::new(),
                Err(_) => host,
            };
            instances.extend(resolved.into_iter().map(|ip| ExternalInstancePlan {
                address: SocketAddr::new(ip, port),
                weight,
                hostname: hostname.clone(),
            }));
        }
        instances.sort_by(|a, b| (a.address, &a.hostname).cmp(&(b.address, &b.hostname)));
        instances.dedup_by_key(|instance| instance.address);
        let tls = self.tls(known.link, before, &mut report)?;
        let is_https = |instance: &ExternalInstancePlan| instance.address.port() == HTTPS_PORT;
        if known.is_http && tls.is_none() && instances.iter().any(is_https) {
            let what = format!(
                "{name}: requests leave the gateway without TLS for port {HTTPS_PORT}: set CAFile"
            );
            problems.push(ProxyProblem {
                severity: ProblemSeverity::Warning,
                ..ProxyProblem::new("egress.clear_text", what)
            });
        }
        Some(ExternalServicePlan {
            gateway: known.gateway.service.id.as_str().into(),
            ports: known.gateway.ports.clone(),
            instances,
            tls,
            rewrites_host: !known.link.disable_auto_host_rewrite,
            subset: known.subset.map_or("", |(name, _)| name).to_owned(),
            policy: known.policy,
            hash: known.hash.to_vec(),
        })
    }

    /// Returns the addresses of `host`. Falls back to the addresses in the active plan until the first lookup succeeds.
    fn resolve(
        &self,
        host: &str,
        before: Option<&ExternalServicePlan>,
        report: &mut dyn FnMut(&'static str, &str),
    ) -> Vec<IpAddr> {
        if let Ok(ip) = host.parse() {
            return vec![ip];
        }
        let found = self.hostnames.find(host);
        if let Some(problem) = found.as_ref().and_then(|found| found.problem(host)) {
            report("egress.hostname", &problem);
        }
        let addresses = found.map(|found| found.addresses).unwrap_or_default();
        if !addresses.is_empty() {
            return addresses;
        }
        let in_use = before.into_iter().flat_map(|before| &before.instances);
        let in_use = in_use.filter(|instance| instance.hostname.eq_ignore_ascii_case(host));
        let in_use: BTreeSet<IpAddr> = in_use.map(|instance| instance.address.ip()).collect();
        in_use.into_iter().collect()
    }

    /// Returns the TLS settings for connecting to a linked service, or `Some(None)` if TLS is not configured. Returns
    /// `None` if the certificate files are unusable, in which case the service must not be served.
    fn tls(
        &self,
        link: &LinkedService,
        before: Option<&ExternalServicePlan>,
        report: &mut dyn FnMut(&'static str, &str),
    ) -> Option<Option<ExternalTlsPlan>> {
        if link.ca_file.is_empty() {
            return Some(None);
        }
        let pair = |certificate: &str, key: &str| {
            self.files.pair(&CertificatePaths {
                certificate: certificate.to_owned(),
                key: key.to_owned(),
            })
        };
        let authorities = pair(&link.ca_file, "");
        let own = (!link.cert_file.is_empty()).then(|| pair(&link.cert_file, &link.key_file));
        let is_being_read = authorities.is_none() || own.as_ref().is_some_and(Option::is_none);
        if let Some(before) = before.filter(|_| is_being_read) {
            return Some(before.tls.clone());
        }
        let before = before.and_then(|before| before.tls.as_ref());
        let in_use = before.map(|before| before.authorities.clone());
        let share = |pair: &CertificatePair| self.shared(&link.ca_file, &pair.chain);
        let authorities = usable(authorities, in_use, report, share)?;
        let certificate = match own {
            None => None,
            Some(own) => {
                let in_use = before.and_then(|before| before.certificate.clone());
                Some(usable(own, in_use, report, |pair| ClientCertificatePlan {
                    chain: pair.chain.clone(),
                    key: pair.key.clone(),
                })?)
            }
        };
        Some(Some(ExternalTlsPlan {
            authorities,
            certificate,
            server_name: link.sni.clone(),
        }))
    }

    fn shared(&self, path: &str, content: &str) -> Arc<str> {
        let mut known = self.authorities.lock();
        if let Some(same) = known.get(path).filter(|known| ***known == *content) {
            return same.clone();
        }
        let content: Arc<str> = content.into();
        known.insert(path.to_owned(), content.clone());
        content
    }

    /// Records the data that a gateway has not received yet. Returns a problem if any of it is overdue.
    pub(crate) fn note_unknown(
        &mut self,
        gateway: &str,
        unknown: BTreeSet<String>,
        now: Duration,
    ) -> Option<ProxyProblem> {
        let (overdue, _) = self.pending.update(gateway, unknown, now);
        let names: Vec<&str> = overdue.iter().map(String::as_str).collect();
        let what = format!(
            "no server has sent {} yet. With ACLs, the agent's token needs service:read for them",
            names.join(", ")
        );
        (!names.is_empty()).then(|| ProxyProblem::new("gateway.unknown", what))
    }

    /// Releases the resources of deregistered gateways. Called at the end of each reconciliation.
    pub(crate) fn release_unused(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.files.stop_unused();
        let mut authorities = self.authorities.lock();
        authorities.retain(|_, content| Arc::strong_count(content) > 1);
        drop(authorities);
        self.hostnames.stop_unused();
        self.pending.retain(is_registered);
    }

    /// Returns the next monotonic time at which missing data becomes overdue and is reported.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.pending.next_deadline(now)
    }
}

/// Returns the keys of the services that a gateway wildcard can match: services with instances outside the mesh, and
/// services with a `Destination` but no instances. Returns `None` if the data has not been loaded yet.
fn outside_services(catalog: &CatalogInputReader) -> Option<Vec<String>> {
    let registered = catalog.catalog.read(&ViewTopic::Services, |reader| {
        (reader.outside_services().rows, reader.mesh_services().rows)
    });
    let destinations = catalog.catalog.read(&ViewTopic::Destinations, |reader| {
        let rows = reader.destinations().rows;
        let names = rows.iter().map(|row| row.service.to_owned());
        names.collect::<Vec<_>>()
    });
    let (mut names, in_mesh) = registered?;
    let destinations = destinations?;
    let in_mesh = in_mesh.iter().map(|name| name.to_ascii_lowercase());
    let in_mesh: BTreeSet<String> = in_mesh.collect();
    let is_outside = |name: &String| !in_mesh.contains(&name.to_ascii_lowercase());
    names.extend(destinations.into_iter().filter(is_outside));
    Some(names)
}

/// Converts the contents of a certificate file pair. Falls back to `in_use` if the files are invalid or have not been
/// read yet.
fn usable<T>(
    read: Option<PairResult>,
    in_use: Option<T>,
    report: &mut dyn FnMut(&'static str, &str),
    convert: impl FnOnce(&CertificatePair) -> T,
) -> Option<T> {
    match read {
        None => in_use,
        Some(Ok(pair)) => Some(convert(&pair)),
        Some(Err(why)) => {
            let what = match in_use {
                Some(_) => format!("{why}; the previous content stays in use"),
                None => format!("{why}; the service is not served without it"),
            };
            report("gateway.certificate", &what);
            in_use
        }
    }
}

/// Returns the instances of a service and whether it has sidecars, or `None` if the data has not been loaded yet.
fn known_instances(
    catalog: &CatalogInputReader,
    service: &str,
    subset: Option<&ServiceSubset>,
) -> Option<KnownInstances> {
    let is_in_subset = subset.map(|subset| subset_filter(&subset.filter, subset.only_passing));
    let topic = ViewTopic::connect(&service.to_ascii_lowercase());
    catalog.catalog.read(&topic, |reader| {
        let proxies = reader.connect_instances(service).rows;
        let instances = reader.health_service(service).rows;
        let instances: Vec<_> = instances
            .iter()
            .filter(|row| row.service.kind.is_empty())
            .collect();
        let selected = instances
            .iter()
            .filter(|row| is_in_subset.as_ref().is_none_or(|is_in| is_in(row)));
        KnownInstances {
            healthy: selected.filter_map(|row| instance(row)).collect(),
            registered: instances.len(),
            is_in_mesh: proxies.iter().any(|row| !is_gateway(row)),
        }
    })
}

/// Returns the host, port and weight of an instance, or `None` if it is unhealthy or has no port.
fn instance(row: &InstanceHealth<'_>) -> Option<(String, u16, u32)> {
    let is = |status: &str| row.checks.iter().any(|check| check.status == status);
    if is("critical") {
        return None;
    }
    let service = row.service;
    let host = match service.address.as_str() {
        "" => &row.node.address,
        own => own,
    };
    let port = match service.port {
        0 => default_port(service)?.port,
        port => port,
    };
    let port = u16::try_from(port).ok().filter(|port| *port != 0)?;
    let weights = service.weights.as_ref();
    let weight = if is("warning") {
        weights.map_or(1, |weights| weights.warning)
    } else {
        weights.map_or(1, |weights| weights.passing)
    };
    Some((host.to_owned(), port, weight))
}

fn addresses_of(destination: &ExternalDestination) -> Vec<(String, u16, u32)> {
    let port = u16::try_from(destination.port).unwrap_or_default();
    let addresses = destination.addresses.iter();
    addresses
        .map(|address| (address.clone(), port, 1))
        .collect()
}
