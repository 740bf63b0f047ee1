//! Probes the endpoints of an upstream using the calling service's identity, without sending a request (ADR 52).
//!
//! The endpoint probes bypass the caller's running proxy, because that proxy may be the cause of the problem.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use weft_proto::v1;

use super::service::ready;
use super::trust;
use crate::config::TcpOrUnixAddress;
use crate::numbered_port::CALLED_PORT;
use crate::plan::{BranchPlan, PodPlan, ProxySnapshot, ServicePlan, TargetPlan, UpstreamPlan};
use crate::shard::probe::ProbedEndpoint;
use crate::tls::ProxyTls;

const ENDPOINTS_MAX: usize = 8;
const LOCAL_PORT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Probes connectivity from `service` to `destination`, using the roots in `snapshot`.
///
/// May block for several seconds. The result contains no attempts if the service has no certificate or the destination
/// has no endpoints.
#[must_use]
pub fn probe_upstream(
    snapshot: &ProxySnapshot,
    service: &ServicePlan,
    destination: &str,
) -> v1::ProbeResult {
    let is_named = |name: &str| name.eq_ignore_ascii_case(destination);
    let called: Vec<(&UpstreamPlan, &BranchPlan)> = service
        .upstreams
        .iter()
        .flat_map(|upstream| {
            upstream
                .branches
                .iter()
                .map(move |branch| (upstream, branch))
        })
        .filter(|(upstream, branch)| {
            is_named(&upstream.service())
                || branch
                    .targets
                    .first()
                    .is_some_and(|target| target.peer.is_none() && is_named(&target.service))
        })
        .collect();
    let targets = called.iter().filter_map(|(_, branch)| {
        branch
            .targets
            .iter()
            .find(|target| !target.endpoints.is_empty())
            // Skip container targets, because their port is only known once the application connects. A pod's endpoint
            // already includes the port.
            .filter(|target| {
                target.port.as_deref() != Some(CALLED_PORT)
                    || target.server_name.starts_with(PodPlan::ADDRESS_LABEL)
            })
    });
    let endpoints = endpoints(snapshot, service, targets).unwrap_or_default();
    // Only probe the local port of HTTP upstreams, because connecting to a TCP upstream would reach the destination
    // application. Skip pods, which listen on their own loopback interface.
    let local_port = called.iter().find_map(|(upstream, _)| match upstream.bind {
        TcpOrUnixAddress::Tcp(address)
            if upstream.http.is_some()
                && service
                    .container
                    .as_ref()
                    .is_none_or(|container| container.pod.is_none())
                && address.port() != 0
                && !crate::egress::is_virtual(address.ip())
                && !endpoints.is_empty() =>
        {
            Some(address)
        }
        _ => None,
    });
    let local_port = local_port.or_else(|| gateway_port(service, &called));
    let probing = async {
        let mut probes = JoinSet::new();
        for endpoint in endpoints {
            probes.spawn_local(endpoint.probe());
        }
        match closed_port(local_port).await {
            Some(failure) => vec![failure],
            None => probes.join_all().await,
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let mut attempts = runtime
        .map(|runtime| LocalSet::new().block_on(&runtime, probing))
        .unwrap_or_default();
    for attempt in &mut attempts {
        attempt.outbound = true;
        attempt.source = service.name.to_string();
        attempt.destination = destination.to_owned();
        attempt.instance = service.id.clone();
    }
    v1::ProbeResult {
        attempts,
        has_no_route: called.is_empty(),
        uses_http: called.iter().any(|(upstream, _)| upstream.http.is_some()),
        ..v1::ProbeResult::default()
    }
}

/// Returns the address of a gateway HTTP port that routes to one of the `called` upstreams.
fn gateway_port(
    service: &ServicePlan,
    called: &[(&UpstreamPlan, &BranchPlan)],
) -> Option<SocketAddr> {
    let is_called = |name: &str| called.iter().any(|(upstream, _)| *upstream.name == *name);
    let mut ports = service
        .gateway_ports
        .iter()
        .filter(|port| port.http.is_some());
    let port = ports.find(|port| {
        port.listeners
            .iter()
            .flat_map(|listener| &listener.hosts)
            .any(|host| is_called(&host.upstream))
    })?;
    Some(service.gateway_address(port))
}

fn endpoints<'p>(
    snapshot: &ProxySnapshot,
    service: &ServicePlan,
    targets: impl Iterator<Item = &'p TargetPlan>,
) -> Option<Vec<ProbedEndpoint>> {
    let tls = ProxyTls::new(trust::federated(snapshot.trust.as_ref()?, &snapshot.peers).ok()?);
    let leaf = ready(&tls, service.leaf.as_ref()?).ok()?;
    let mut seen = BTreeSet::new();
    let all = targets.flat_map(|target| {
        target
            .endpoints
            .iter()
            .map(move |endpoint| (target, endpoint))
    });
    let used = all.filter(|(target, endpoint)| {
        endpoint.weight > 0
            && !endpoint.is_plaintext
            && endpoint.address.port() != 0
            && seen.insert((endpoint.address, &endpoint.instance, &target.server_name))
    });
    let probed = used.take(ENDPOINTS_MAX).map(|(target, endpoint)| {
        let named = endpoint.instance.as_ref().and_then(|label| {
            ServerName::try_from(format!("{label}.instance.{}", target.server_name)).ok()
        });
        Some(ProbedEndpoint {
            address: endpoint.address,
            client: tls
                .client_of(&leaf, target.expected.clone(), target.peer.clone())
                .ok()?,
            server_name: named.or_else(|| ServerName::try_from(target.server_name.clone()).ok())?,
            port: target.port.clone().unwrap_or_default(),
        })
    });
    probed.collect()
}

/// Tries to connect to an upstream's local port or a gateway port. Returns a failure record if the connection fails.
async fn closed_port(address: Option<SocketAddr>) -> Option<v1::ObservedRequest> {
    let address = address?;
    let detail = match tokio::time::timeout(LOCAL_PORT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(connected) => connected.err()?.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    Some(v1::ObservedRequest {
        reason: "probe.local_port".to_owned(),
        upstream: address.to_string(),
        detail,
        ..v1::ObservedRequest::default()
    })
}
