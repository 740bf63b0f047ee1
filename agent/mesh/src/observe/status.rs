//! Builds the [`ProxyStatus`] of this node's proxies for the API and the CLI.
//!
//! The status is formatted by `/v1/agent/connect/proxies`.

use std::collections::{BTreeMap, BTreeSet};

use weft_identity::CertificateFields;
use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::plan::passthrough::PassthroughPlan;
use weft_proxy::plan::{BranchPlan, EndpointPlan, EndpointSet, ServicePlan, UpstreamPlan};

use crate::compile::compiled_mesh::{CompiledMesh, RunningTerminatingGateway};
use crate::problem::{ProblemSeverity, ProxyProblem};
use crate::runtime::envoy::ENVOY_REJECTED;

/// Status of a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyStatus {
    /// Service id of the proxy's registration.
    pub id: String,
    /// Name of the proxied service.
    pub service: String,
    /// The external program that runs the proxy. Empty if this agent runs it.
    pub run_by: String,
    /// Address of the inbound listener, or of a gateway's first port. Empty if the proxy only has upstreams.
    pub listen: String,
    /// All addresses at which a gateway accepts connections; empty for other proxies.
    pub gateway_addresses: Vec<String>,
    /// Highest catalog index contained in the proxy's configuration.
    pub index: u64,
    /// Highest catalog index in the last configuration that the proxy fully applied. Zero if it has not applied any
    /// yet.
    pub applied_index: u64,
    /// Catalog index of the enforced intentions. `None` if they have not been loaded yet, in which case all callers are
    /// denied.
    pub intentions_index: Option<u64>,
    /// Serial number of the leaf certificate. Empty if there is no certificate yet.
    pub leaf_serial: String,
    /// Expiry time of the leaf certificate in Unix seconds (inclusive). Zero if there is no certificate yet.
    pub leaf_not_after: i64,
    /// True if the proxy forwards connections without terminating TLS, and therefore needs no certificate.
    pub is_passthrough: bool,
    /// True if the proxy is a gateway for clients outside the mesh.
    pub serves_clients: bool,
    pub upstreams: Vec<UpstreamStatus>,
    /// Certificates that a gateway uses for connections outside the mesh.
    pub certificates: Vec<v1::ServedCertificate>,
    /// Settings and conditions that prevent the proxy from working as configured.
    pub problems: Vec<ProxyProblem>,
}

/// Status of an upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpstreamStatus {
    pub name: String,
    /// Local address at which the application reaches the upstream.
    pub bind: String,
    /// Endpoint groups in order of preference. Addresses are only formatted on demand, because there may be thousands.
    endpoints: Vec<EndpointSet>,
}

impl UpstreamStatus {
    #[must_use]
    pub fn has_endpoints(&self) -> bool {
        self.endpoints.iter().any(|group| !group.is_empty())
    }

    /// Returns the deduplicated addresses of the usable instances, in order of preference.
    #[must_use]
    pub fn endpoint_addresses(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        // Deduplicate by instance, because an instance behind mesh gateways has one endpoint per gateway.
        let once = self.endpoints.iter().flatten().filter(|endpoint| {
            let address = endpoint.instance.is_none().then_some(endpoint.address);
            seen.insert((address, endpoint.instance.clone()))
        });
        once.map(|endpoint| endpoint.address.to_string()).collect()
    }
}

/// Builds the status of every proxy. `before` is the result of the previous call.
pub(crate) fn proxy_statuses(
    made: &CompiledMesh,
    faults: &[SnapshotFault],
    before: &[ProxyStatus],
) -> Vec<ProxyStatus> {
    let mut rows: BTreeMap<String, ProxyStatus> = BTreeMap::new();
    let plans = made.plans();
    for plan in plans.filter(|plan| plan.registration() == plan.id) {
        rows.insert(plan.id.clone(), plan_status(made, plan));
    }
    for (id, gateway) in &made.terminating {
        let row = terminating_gateway(made, id, gateway);
        rows.insert(id.clone(), row);
    }
    for (id, (service, other)) in &made.external_proxies {
        let row = ProxyStatus {
            id: id.clone(),
            service: service.clone(),
            run_by: other.describe(),
            ..ProxyStatus::default()
        };
        // An Envoy configured by this agent already has a row built from its plan.
        rows.entry(id.clone()).or_insert(row);
    }
    for (id, problems) in &made.problems {
        let row = rows.entry(id.clone()).or_insert_with(|| ProxyStatus {
            id: id.clone(),
            ..ProxyStatus::default()
        });
        row.problems.extend(problems.iter().cloned());
    }
    for row in rows.values_mut() {
        apply_faults(row, faults, before);
    }
    rows.into_values().collect()
}

/// Builds the status of a proxy from its plan, without its problems and its applied index.
fn plan_status(made: &CompiledMesh, plan: &ServicePlan) -> ProxyStatus {
    let listed = plan
        .upstreams
        .iter()
        .filter(|upstream| !is_for_additional_ports(upstream));
    let upstreams = listed.map(|upstream| UpstreamStatus {
        name: upstream.name.to_string(),
        bind: upstream.bind.to_string(),
        endpoints: endpoints(&upstream.branches),
    });
    let is_gateway = made.gateway_ids.contains(&plan.id);
    let passthrough = plan.passthrough.as_ref();
    let gateway_addresses = gateway_addresses(plan);
    let inbound = plan.inbound.as_ref();
    let listen = inbound.map(|inbound| inbound.bind.to_string());
    ProxyStatus {
        id: plan.id.clone(),
        service: plan.name.to_string(),
        run_by: made
            .external_proxies
            .get(&plan.id)
            .map(|(_, other)| other.describe())
            .unwrap_or_default(),
        listen: listen
            .or_else(|| gateway_addresses.first().cloned())
            .unwrap_or_default(),
        gateway_addresses,
        index: made.snapshot.index,
        applied_index: 0,
        intentions_index: if is_gateway {
            // Gateways do not enforce intentions, because their clients are outside the mesh.
            Some(made.snapshot.index)
        } else {
            inbound.and_then(|inbound| inbound.intentions.index)
        },
        leaf_serial: plan
            .leaf
            .as_ref()
            .map(|leaf| leaf.serial.clone())
            .unwrap_or_default(),
        leaf_not_after: made
            .leaves_expire_at
            .get(&plan.id)
            .copied()
            .unwrap_or_default(),
        is_passthrough: passthrough.is_some(),
        serves_clients: is_gateway && passthrough.is_none(),
        certificates: served_certificates(plan),
        upstreams: match (passthrough, is_gateway) {
            (Some(listener), _) => routes(listener),
            (None, true) => called_services(&plan.upstreams),
            (None, false) => upstreams.collect(),
        },
        problems: Vec::new(),
    }
}

/// Adds the data plane's faults to the problems of a proxy, and sets its applied index. The index keeps its value from
/// `before` while the proxy has a fault.
fn apply_faults(row: &mut ProxyStatus, faults: &[SnapshotFault], before: &[ProxyStatus]) {
    // A fault without a service ID applies to all proxies that this agent runs.
    let is_ours = row.run_by.is_empty();
    let proxy_faults: Vec<&SnapshotFault> = faults
        .iter()
        .filter(|fault| (is_ours && fault.service.is_empty()) || fault.service == row.id)
        .collect();
    let is_rejected = row.problems.iter().any(|it| it.reason == ENVOY_REJECTED);
    row.applied_index = if proxy_faults.is_empty() && !is_rejected {
        row.index
    } else {
        let was = before.iter().find(|was| was.id == row.id);
        was.map_or(0, |was| was.applied_index)
    };
    let mut all = std::mem::take(&mut row.problems);
    // Skip faults with a reason that the compiler has already reported, because the compiler's message is more
    // precise.
    let proxy_faults = proxy_faults.into_iter();
    let new_fault =
        proxy_faults.filter(|fault| !all.iter().any(|known| known.reason == fault.reason));
    let new_fault: Vec<_> = new_fault
        .map(|fault| ProxyProblem {
            reason: fault.reason,
            detail: fault.detail.clone(),
            severity: ProblemSeverity::Critical,
        })
        .collect();
    all.extend(new_fault);
    all.sort();
    all.dedup();
    row.problems = all;
}

/// Builds the status of a terminating gateway from the plans of its linked services. Shows the leaf certificate that
/// expires first.
fn terminating_gateway(
    made: &CompiledMesh,
    id: &str,
    gateway: &RunningTerminatingGateway,
) -> ProxyStatus {
    let plans = made.snapshot.services.iter();
    let plans: Vec<_> = plans.filter(|plan| plan.registration() == id).collect();
    let inbounds = plans.iter().filter_map(|plan| plan.inbound.as_ref());
    let intentions: Option<Vec<u64>> = inbounds.map(|inbound| inbound.intentions.index).collect();
    let newest = |indexes: Vec<u64>| indexes.into_iter().max().unwrap_or(made.snapshot.index);
    let first = plans
        .iter()
        .filter_map(|plan| Some((made.leaves_expire_at.get(&plan.id)?, plan.leaf.as_ref()?)))
        .min_by_key(|(not_after, _)| **not_after);
    let services = plans.iter().map(|plan| {
        let external = plan.inbound.as_ref();
        let external = external.and_then(|inbound| inbound.external.as_ref());
        let instances = external
            .into_iter()
            .flat_map(|external| &external.instances);
        UpstreamStatus {
            name: match external.map_or("", |external| &external.subset) {
                "" => plan.name.to_string(),
                subset => format!("{subset}.{}", plan.name),
            },
            bind: String::new(),
            endpoints: vec![instances.map(|one| EndpointPlan::at(one.address)).collect()],
        }
    });
    let addresses: Vec<String> = gateway.ports.iter().map(ToString::to_string).collect();
    ProxyStatus {
        id: id.to_owned(),
        service: gateway.name.clone(),
        listen: addresses.first().cloned().unwrap_or_default(),
        gateway_addresses: addresses,
        index: made.snapshot.index,
        intentions_index: intentions.map(newest),
        leaf_serial: first.map_or_else(String::new, |(_, leaf)| leaf.serial.clone()),
        leaf_not_after: first.map_or(0, |(not_after, _)| *not_after),
        upstreams: services.collect(),
        certificates: plans
            .iter()
            .flat_map(|plan| served_certificates(plan))
            .collect(),
        ..ProxyStatus::default()
    }
}

/// Returns `true` if the upstream is a duplicate of a service's first upstream that covers the additional ports of its
/// containers.
fn is_for_additional_ports(upstream: &UpstreamPlan) -> bool {
    let mut targets = upstream.branches.iter().flat_map(|branch| &branch.targets);
    upstream.name != upstream.service()
        && targets
            .any(|target| target.port.as_deref() == Some(weft_proxy::numbered_port::CALLED_PORT))
}

/// Returns the validity periods of a gateway's certificates and trusted CAs. For a CA bundle, the certificate that
/// expires last is used.
fn served_certificates(plan: &ServicePlan) -> Vec<v1::ServedCertificate> {
    let mut by_source = BTreeMap::new();
    let listeners = plan.gateway_ports.iter().flat_map(|port| &port.listeners);
    for tls in listeners.filter_map(|listener| listener.tls.as_ref()) {
        by_source.extend(
            tls.client_authority
                .iter()
                .map(|one| (one.source.clone(), (&*one.chain, usize::MAX))),
        );
        by_source.extend(
            tls.certificates
                .iter()
                .map(|one| (one.source.clone(), (&*one.chain, 1))),
        );
    }
    let external = plan
        .inbound
        .as_ref()
        .and_then(|inbound| inbound.external.as_ref());
    if let Some(tls) = external
        .filter(|external| external.subset.is_empty())
        .and_then(|external| external.tls.as_ref())
    {
        by_source.insert(
            format!("CAFile for {}", plan.name),
            (&*tls.authorities, usize::MAX),
        );
        by_source.extend(
            tls.certificate
                .iter()
                .map(|one| (format!("CertFile for {}", plan.name), (&*one.chain, 1))),
        );
    }
    let served = by_source
        .into_iter()
        .filter_map(|(source, (pem, counted))| {
            let all = weft_identity::cluster_ca::certificates([pem]);
            let fields = all
                .iter()
                .take(counted)
                .filter_map(CertificateFields::read)
                .max_by_key(|fields| fields.not_after)?;
            Some(v1::ServedCertificate {
                source,
                not_before: fields.not_before,
                not_after: fields.not_after,
            })
        });
    served.collect()
}

/// Returns the routes of a mesh gateway. Server names without endpoints are omitted, because any client can send
/// arbitrary names.
fn routes(listener: &PassthroughPlan) -> Vec<UpstreamStatus> {
    let routes = listener.routes.iter();
    let routes = routes.filter(|route| !route.endpoints.is_empty());
    let rows = routes.map(|route| UpstreamStatus {
        name: route.destination.to_string(),
        bind: String::new(),
        endpoints: vec![route.endpoints.clone()],
    });
    rows.collect()
}

/// Returns the backend services of a gateway. A gateway's upstreams represent hosts, and each host may route to several
/// services.
fn called_services(upstreams: &[UpstreamPlan]) -> Vec<UpstreamStatus> {
    let mut branches: BTreeMap<&str, Vec<BranchPlan>> = BTreeMap::new();
    for branch in upstreams.iter().flat_map(|upstream| &upstream.branches) {
        if let Some(first) = branch.targets.first() {
            let known = branches.entry(&first.service).or_default();
            if !known.contains(branch) {
                known.push(branch.clone());
            }
        }
    }
    let rows = branches
        .into_iter()
        .map(|(service, branches)| UpstreamStatus {
            name: service.to_owned(),
            bind: String::new(),
            endpoints: endpoints(&branches),
        });
    rows.collect()
}

fn endpoints(branches: &[BranchPlan]) -> Vec<EndpointSet> {
    let targets = branches.iter().flat_map(|branch| &branch.targets);
    targets.map(|target| target.endpoints.clone()).collect()
}

fn gateway_addresses(plan: &ServicePlan) -> Vec<String> {
    let ports = plan.gateway_ports.iter();
    let passed = plan.passthrough.iter().flat_map(|listener| &listener.ports);
    let addresses = ports
        .map(|port| plan.gateway_address(port))
        .chain(passed.copied());
    addresses.map(|address| address.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn applied_index_does_not_advance_while_proxy_has_fault() {
        let mut made = CompiledMesh::default();
        made.snapshot.services.push(Arc::new(ServicePlan {
            exposed: Default::default(),
            gateway_rates: Default::default(),
            id: "web-proxy".to_owned(),
            name: "web".into(),
            leaf: None,
            inbound: None,
            upstreams: Vec::new(),
            captured: None,
            container: None,
            gateway_ports: Vec::new(),
            passthrough: None,
            log: None,
            tracing: None,
            outage_timeout: Default::default(),
        }));
        let mut status = Vec::new();
        for (index, faulty, expected) in [
            (7, Some("web-proxy"), 0),
            (8, None, 8),
            (9, Some(""), 8),
            (10, Some("other"), 10),
        ] {
            made.snapshot.index = index;
            let faults = faulty.map(|id| SnapshotFault {
                service: id.to_owned(),
                reason: "proxy.listen",
                detail: String::new(),
            });
            let faults: Vec<_> = faults.into_iter().collect();
            status = proxy_statuses(&made, &faults, &status);
            let found = (status[0].index, status[0].applied_index);
            assert_eq!(found, (index, expected));
        }
    }
}
