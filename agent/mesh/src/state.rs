//! State shared between the mesh handle and its reconciliation loop.
//!
//! Contains the last observed state of the proxies, requests to the loop, and the receivers of the proxies' records.
//! Locks must not be held across an `.await`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::observe::access_log::line_queue::LineQueue;
use weft_proxy::observe::telemetry::ProxyMetrics;
use weft_proxy::plan::ProxySnapshot;
use weft_proxy::plan::ServicePlan;

use crate::compile::compiled_mesh::CompiledMesh;
use crate::compile::datagrams::{self, DatagramSenders};
use crate::inputs::catalog_reader::CatalogProgress;
use crate::inputs::hostnames::HostnameMetrics;
use crate::inputs::server_names::RequestedServerNames;
use crate::inputs::virtual_upstreams::RequestedVirtualAddresses;
use crate::observe::access_log::{AccessLogMetrics, AllowedLogPaths};
use crate::observe::history::TrafficHistory;
use crate::observe::metrics::{ProxyProcessMetrics, SnapshotApplyMetrics};
use crate::observe::observed_requests::ObservedRequests;
use crate::observe::status::ProxyStatus;
use crate::observe::traces::TraceCollector;
use crate::runtime::envoy::EnvoyProxies;
use crate::runtime::external_proxy::ProxyClaims;
use crate::runtime::proxy_process::ProxyProcess;
use crate::runtime::sidecar_tasks::SidecarTasks;
use crate::token_keys::keys::ProviderKeys;

/// Maximum number of queued telemetry refresh requests.
const TELEMETRY_REQUESTS_MAX: usize = 64;

/// The current and previous plan of a proxy.
type PlanHistory = (Arc<ServicePlan>, Option<Arc<ServicePlan>>);

/// The shared state of this node's mesh.
pub(super) struct NodeMeshState {
    pub(super) observed: ObservedProxies,
    pub(super) requests: ProxyRequests,
    pub(super) envoys: EnvoyProxies,
    pub(super) sidecar_tasks: SidecarTasks,
    pub(super) records: ProxyRecords,
    pub(super) control: MeshControl,
    pub(super) apply_metrics: SnapshotApplyMetrics,
    pub(super) process_metrics: ProxyProcessMetrics,
    pub(super) hostname_metrics: HostnameMetrics,
}

/// The state of the proxies as of the last reconciliation.
pub(super) struct ObservedProxies {
    pub(super) status: ArcSwap<Vec<ProxyStatus>>,
    pub(super) telemetry: Mutex<ProxyMetrics>,
    /// Current and previous plans, by proxy ID.
    pub(super) plans: Mutex<BTreeMap<String, PlanHistory>>,
    pub(super) datagram_senders: watch::Sender<DatagramSenders>,
    /// A snapshot that contains only the trusted roots for `plans`.
    pub(super) roots: ArcSwap<ProxySnapshot>,
    /// True if the last telemetry request to the proxies timed out.
    pub(super) is_unresponsive: AtomicBool,
    pub(super) history: Mutex<TrafficHistory>,
    /// The separate process that runs the proxies, if there is one.
    pub(super) process: ArcSwapOption<ProxyProcess>,
}

/// Requests from external programs and applications that affect this node's proxies.
pub(super) struct ProxyRequests {
    pub(super) claims: ProxyClaims,
    pub(super) virtual_addresses: Arc<RequestedVirtualAddresses>,
    /// Server names that callers have sent to mesh gateways.
    pub(super) server_names: Arc<RequestedServerNames>,
    /// Keys for verifying the JWTs in requests.
    pub(super) token_keys: Arc<ProviderKeys>,
    /// Taps that select the requests the proxies should record.
    pub(super) taps: Mutex<Arc<[v1::RequestTap]>>,
    /// Notified when claims, requested virtual addresses, server names, JWT keys or taps change.
    pub(super) changed: Arc<Notify>,
    /// Notified after each reconciliation.
    pub(super) rounds: watch::Sender<ReconciledIndex>,
}

/// The catalog indexes reached by the latest reconciliations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReconciledIndex {
    /// Index up to which the last reconciliation read all available data.
    pub(super) read: u64,
    /// Index up to which all proxies have applied all changes.
    pub(super) settled: u64,
    /// Index up to which each proxy has applied all changes, by proxy ID.
    pub(super) settled_proxies: BTreeMap<String, u64>,
}

impl ReconciledIndex {
    /// Records that `proxies` were configured with all changes up to `index`. Proxies with a fault keep their previous
    /// index.
    pub(super) fn record_applied<'a>(
        &mut self,
        index: u64,
        proxies: impl Iterator<Item = &'a str>,
        faults: &[SnapshotFault],
    ) {
        let before = std::mem::take(&mut self.settled_proxies);
        let settled = |id: &str| {
            let mut faults = faults.iter();
            if faults.any(|fault| fault.service.is_empty() || fault.service == id) {
                before.get(id).copied().unwrap_or_default()
            } else {
                index
            }
        };
        self.settled_proxies = proxies.map(|id| (id.to_owned(), settled(id))).collect();
        if faults.is_empty() {
            self.settled = index;
        }
    }

    /// Returns `true` if more proxies have reached `index` than in `before`.
    pub(super) fn has_advanced(&self, before: &Self, index: u64) -> bool {
        let count = |round: &Self| {
            let settled = round.settled_proxies.values();
            settled.filter(|settled| **settled >= index).count()
        };
        (before.settled < index && self.settled >= index) || count(self) > count(before)
    }
}

/// Access log lines and other records from the proxies, and their receivers.
pub(super) struct ProxyRecords {
    /// Records waiting to be processed.
    pub(super) queue: Arc<LineQueue>,
    pub(super) log_metrics: AccessLogMetrics,
    pub(super) log_paths: Arc<AllowedLogPaths>,
    pub(super) collector: TraceCollector,
    pub(super) observed: Arc<ObservedRequests>,
}

/// State that the mesh handle uses to control the reconciliation loop.
pub(super) struct MeshControl {
    pub(super) telemetry_requests: mpsc::Sender<oneshot::Sender<()>>,
    /// Receiver for `telemetry_requests`. The reconciliation loop takes it at startup.
    pub(super) telemetry_request_receiver: Mutex<Option<mpsc::Receiver<oneshot::Sender<()>>>>,
    /// Set when the node leaves permanently, so that the proxy process is stopped too.
    pub(super) is_leaving: AtomicBool,
    /// Default bind address of proxies. Set when the mesh starts.
    pub(super) bind: OnceLock<IpAddr>,
    /// Handle for checking catalog progress. Set when the mesh starts.
    pub(super) catalog: OnceLock<CatalogProgress>,
    /// When the mesh started, on the agent's monotonic clock.
    pub(super) started_at: OnceLock<Duration>,
    /// The agent's clock. Set when the mesh starts.
    pub(super) clock: OnceLock<Arc<dyn Clock>>,
}

impl NodeMeshState {
    pub(super) fn new() -> Self {
        let (telemetry_requests, receiver) = mpsc::channel(TELEMETRY_REQUESTS_MAX);
        let changed = Arc::<Notify>::default();
        Self {
            observed: ObservedProxies {
                status: ArcSwap::default(),
                telemetry: Mutex::default(),
                plans: Mutex::default(),
                datagram_senders: watch::Sender::default(),
                roots: ArcSwap::default(),
                is_unresponsive: AtomicBool::new(false),
                history: Mutex::default(),
                process: ArcSwapOption::empty(),
            },
            requests: ProxyRequests {
                claims: ProxyClaims::default(),
                virtual_addresses: Arc::default(),
                server_names: Arc::default(),
                token_keys: Arc::new(ProviderKeys::new(changed.clone())),
                taps: Mutex::default(),
                changed,
                rounds: watch::Sender::new(ReconciledIndex::default()),
            },
            envoys: EnvoyProxies::new(),
            sidecar_tasks: SidecarTasks::default(),
            records: ProxyRecords {
                queue: Arc::default(),
                log_metrics: AccessLogMetrics::default(),
                log_paths: Arc::default(),
                collector: TraceCollector::default(),
                observed: Arc::default(),
            },
            control: MeshControl {
                telemetry_requests,
                telemetry_request_receiver: Mutex::new(Some(receiver)),
                is_leaving: AtomicBool::new(false),
                bind: OnceLock::new(),
                catalog: OnceLock::new(),
                started_at: OnceLock::new(),
                clock: OnceLock::new(),
            },
            apply_metrics: SnapshotApplyMetrics::default(),
            process_metrics: ProxyProcessMetrics::default(),
            hostname_metrics: HostnameMetrics::default(),
        }
    }
}

impl ObservedProxies {
    /// Stores the current plans of all proxies, keeping each proxy's previous plan.
    pub(super) fn store_plans(&self, compiled: &CompiledMesh) {
        self.roots.store(Arc::new(ProxySnapshot {
            trust: compiled.snapshot.trust.clone(),
            peers: compiled.snapshot.peers.clone(),
            ..ProxySnapshot::default()
        }));
        let senders = datagrams::senders(&compiled.snapshot);
        if *self.datagram_senders.borrow() != senders {
            self.datagram_senders.send_replace(senders);
        }
        let mut plans = self.plans.lock();
        plans.retain(|id, _| compiled.plans().any(|plan| plan.id == *id));
        for plan in compiled.plans() {
            match plans.get_mut(&plan.id) {
                None => {
                    plans.insert(plan.id.clone(), (plan.clone(), None));
                }
                Some((now, before)) if now != plan => {
                    *before = Some(std::mem::replace(now, plan.clone()));
                }
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faulty_proxy_does_not_block_progress_of_other_proxies() {
        let fault = |id: &str| SnapshotFault {
            service: id.to_owned(),
            reason: "proxy.listen",
            detail: String::new(),
        };
        let mut round = ReconciledIndex::default();
        for (index, faults, expected, has_advanced) in [
            (7, vec![fault("db-proxy")], (0, [0, 7]), true),
            (8, vec![fault("")], (0, [0, 7]), false),
            (9, vec![], (9, [9, 9]), true),
            (10, vec![fault("web-proxy")], (9, [10, 9]), true),
        ] {
            let before = round.clone();
            round.record_applied(index, ["db-proxy", "web-proxy"].into_iter(), &faults);
            let proxies: Vec<u64> = round.settled_proxies.values().copied().collect();
            assert_eq!((round.settled, &proxies[..]), (expected.0, &expected.1[..]));
            assert_eq!(round.has_advanced(&before, index), has_advanced, "{index}");
        }
    }
}
