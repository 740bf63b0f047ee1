//! Runs the probes that servers request from this node.
//!
//! Each probe is run once, and the DNS probe is implemented here. The results are evaluated by `weft_explain`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_acl::{AccessControl, TokenError, TokenSlot};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_cluster::ObservationDemands;
use weft_mesh::NodeMesh;
use weft_proto::v1;

/// Timeout for a DNS probe. It exceeds the time that the agent waits for a server while answering a query.
const DNS_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for probing the system resolver. A resolver that forwards to the agent responds well within this time.
const RESOLVER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent probes. Additional probes are queued.
const RUNNING_MAX: usize = 8;

pub(crate) struct NodeProber {
    pub(crate) mesh: NodeMesh,
    pub(crate) access: AccessControl,
    /// An address of the agent's DNS server.
    pub(crate) dns: Option<SocketAddr>,
    /// DNS name used to test the system resolver.
    pub(crate) own_dns_name: String,
}

/// Results of the currently requested probes, keyed by probe ID. A result is `None` while the probe is running.
#[derive(Default)]
pub(super) struct ProbeResults {
    by_id: Mutex<BTreeMap<String, Option<v1::ProbeResult>>>,
    pub(super) changed: Notify,
}

impl ProbeResults {
    pub(super) fn finished(&self) -> Vec<v1::ProbeResult> {
        self.by_id.lock().values().flatten().cloned().collect()
    }
}

impl NodeProber {
    /// Runs the probes requested for `node` until the server stops observing.
    pub(super) async fn run(
        &self,
        node: &str,
        mut demands: ObservationDemands,
        results: &ProbeResults,
    ) {
        let mut running = FuturesUnordered::new();
        loop {
            let Some(demand) = demands.borrow_and_update().clone() else {
                return;
            };
            results
                .by_id
                .lock()
                .retain(|id, _| demand.probes.iter().any(|probe| probe.id == *id));
            for probe in demand
                .probes
                .iter()
                .filter(|probe| probe.nodes.iter().any(|one| one.eq_ignore_ascii_case(node)))
            {
                let mut known = results.by_id.lock();
                if running.len() < RUNNING_MAX && !known.contains_key(&probe.id) {
                    known.insert(probe.id.clone(), None);
                    running.push(self.probe(probe.clone(), demand.server_time_millis));
                }
            }
            tokio::select! {
                changed = demands.changed() => if changed.is_err() { return },
                Some(result) = running.next() => {
                    results.by_id.lock().insert(result.id.clone(), Some(result));
                    results.changed.notify_one();
                }
            }
        }
    }

    async fn probe(&self, request: v1::ProbeRequest, began_millis: u64) -> v1::ProbeResult {
        let result = match request.dns_name.as_str() {
            "" => self.mesh.probe(&request.source, &request.destination).await,
            _ => v1::ProbeResult {
                dns: Some(self.probe_dns(&request).await),
                attempts: self.probe_resolver().await.into_iter().collect(),
                ..v1::ProbeResult::default()
            },
        };
        // Do not log the probed names, because a user may have pasted a secret into them.
        tracing::debug!(probe.id = %request.id, attempts = result.attempts.len(), "probe finished");
        v1::ProbeResult {
            id: request.id,
            began_millis,
            ..result
        }
    }

    /// Returns a failed attempt if the system resolver cannot resolve cluster names, or `None` if it can.
    async fn probe_resolver(&self) -> Option<v1::ObservedRequest> {
        let lookup = tokio::net::lookup_host((self.own_dns_name.as_str(), 0));
        let detail = match tokio::time::timeout(RESOLVER_TIMEOUT, lookup).await {
            Ok(found) => found.err()?.to_string(),
            Err(_) => format!("no response within {RESOLVER_TIMEOUT:?}"),
        };
        Some(v1::ObservedRequest {
            reason: "dns.not_forwarded".to_owned(),
            detail,
            ..v1::ObservedRequest::default()
        })
    }

    async fn probe_dns(&self, request: &v1::ProbeRequest) -> v1::DnsProbeResult {
        let secret = self.access.token(TokenSlot::Dns);
        // Resolve the token before sending the query, so that the query is answered with the same permissions that are
        // reported here.
        let token = match self.access.current_authorizer(&secret).await {
            Err(TokenError::Unavailable(_)) => self.access.authorizer(&secret).await,
            token => token,
        };
        let mut result = v1::DnsProbeResult {
            has_token: !secret.is_empty(),
            is_token_gone: matches!(token, Err(TokenError::Unknown)),
            reads_service: token.as_ref().is_ok_and(|token| {
                request.destination.is_empty()
                    || token
                        .allows(
                            AclResource::Service,
                            request.destination.as_bytes(),
                            AclAccess::Read,
                        )
                        .allowed
            }),
            reads_all_nodes: token
                .as_ref()
                .is_ok_and(|token| token.allows_all(AclResource::Node, AclAccess::Read)),
            ..v1::DnsProbeResult::default()
        };
        match self.query(request).await {
            Ok(response) => {
                result.response_code = format!("{:?}", response.code).to_ascii_uppercase();
                result.answers = response.answers.try_into().unwrap_or(u32::MAX);
            }
            Err(why) => result.error = why,
        }
        result
    }

    async fn query(
        &self,
        request: &v1::ProbeRequest,
    ) -> Result<weft_diagnostics::DnsResponse, String> {
        let mut server = self.dns.ok_or("it is turned off")?;
        if server.ip().is_unspecified() {
            server.set_ip(if server.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        let kind = match request.dns_type.as_str() {
            "" if request.dns_name.trim_end_matches('.').ends_with(".arpa") => "PTR",
            "" => "A",
            kind => kind,
        };
        let response = tokio::time::timeout(
            DNS_TIMEOUT,
            weft_diagnostics::query_dns(&server.to_string(), &request.dns_name, kind),
        )
        .await;
        response
            .unwrap_or_else(|_| Err(format!("no response from {server} within {DNS_TIMEOUT:?}")))
    }
}
