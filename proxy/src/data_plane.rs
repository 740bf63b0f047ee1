//! Runs the proxies of a node and applies configuration snapshots to them.
//!
//! The data plane manages the worker threads (shards) and the TLS settings built from leaf certificates and roots. It
//! also holds state that survives configuration changes: endpoint load, open connection counts, and tunnels of
//! unchanged identities. Snapshots are computed elsewhere. No thread is started until there is at least one service.

mod endpoint_states;
mod external;
mod gateway;
mod passthrough;
pub mod probe;
mod rate_states;
mod service;
mod trust;

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use weft_base::platform;
use weft_proto::clock::Clock;

use self::endpoint_states::EndpointStates;
use self::rate_states::RateStates;
use self::service::AppliedService;
use self::trust::ActiveTrust;
use crate::config::{GatewayPods, MeshService, RunningConfig};
use crate::control;
use crate::egress::{EgressPlan, EgressPolicy, OpenOutsideCalls};
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::request_tap::ActiveTap;
use crate::observe::telemetry::ProxyMetrics;
use crate::observe::telemetry::static_reason;
use crate::plan::ProxySnapshot;
use crate::shard::{PassedListener, ShardHandle, SharedPorts};
use crate::tls::{ExternalAuthorities, PublicTls};

/// Maximum number of shards. The number of CPU cores is a further upper bound.
const SHARDS_MAX: usize = 4;

/// An error in one part of a snapshot. The rest of the snapshot is still applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFault {
    /// Registration ID of the affected proxy, or empty if all proxies are affected.
    pub service: String,
    /// Stable reason id.
    pub reason: &'static str,
    /// Human-readable description of the error.
    pub detail: String,
}

/// The running proxies of a node.
pub struct DataPlane {
    clock: Arc<dyn Clock>,
    seed: u64,
    shards: Vec<ShardHandle>,
    shards_max: usize,
    trusted: Option<ActiveTrust>,
    /// TLS state for clients outside the mesh. Initialized when the first gateway is configured.
    public_tls: Option<PublicTls>,
    /// Trusted CAs for services outside the mesh.
    external_authorities: ExternalAuthorities,
    kept: HashMap<String, AppliedService>,
    endpoints: EndpointStates,
    rates: RateStates,
    generation: u64,
    /// Last configuration sent to the shards, and the [`ActiveTrust::round`] it was made with.
    last_config: Option<(u64, Arc<RunningConfig>)>,
    /// Listening sockets taken over from the previous process, by shard.
    inherited_listeners: Vec<Vec<PassedListener>>,
    ports: SharedPorts,
    outbox: Arc<LineQueue>,
    outside_calls: Arc<OpenOutsideCalls>,
    /// True if failure records written to `outbox` have a consumer.
    is_observed: bool,
}

impl DataPlane {
    /// Creates a data plane without services. No threads are spawned until a service is added.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, seed: u64) -> Self {
        Self {
            clock,
            seed,
            shards: Vec::new(),
            shards_max: SHARDS_MAX,
            trusted: None,
            public_tls: None,
            external_authorities: ExternalAuthorities::default(),
            kept: HashMap::new(),
            endpoints: EndpointStates::default(),
            rates: RateStates::default(),
            generation: 0,
            last_config: None,
            inherited_listeners: Vec::new(),
            ports: SharedPorts::default(),
            outbox: Arc::default(),
            outside_calls: Arc::default(),
            is_observed: false,
        }
    }

    /// Sends access logs, spans, address lookup requests and failure records to `outbox`. By default, they are dropped.
    #[must_use]
    pub fn with_line_queue(mut self, outbox: Arc<LineQueue>) -> Self {
        self.outbox = outbox;
        self.is_observed = true;
        self
    }

    /// Sets the maximum number of worker threads. The number of CPU cores is a further upper bound.
    #[must_use]
    pub const fn with_threads(mut self, threads: NonZeroUsize) -> Self {
        self.shards_max = threads.get();
        self
    }

    /// Takes over the listening sockets of another process, as returned by its [`DataPlane::duplicate_listeners`].
    #[must_use]
    pub fn with_sockets(mut self, inherited_listeners: Vec<Vec<PassedListener>>) -> Self {
        self.inherited_listeners = inherited_listeners;
        self
    }

    /// Applies `snapshot` and returns any errors. A service that cannot be configured retains its previous
    /// configuration, if any.
    pub async fn apply(&mut self, snapshot: &ProxySnapshot) -> Vec<SnapshotFault> {
        let mut faults = Vec::new();
        if let Some(trust) = &snapshot.trust
            && let Err(fault) = self.trust(trust, &snapshot.peers)
        {
            faults.push(fault);
        }
        if let Some((_, running)) = &self.last_config {
            let now = self.clock.monotonic();
            self.endpoints.readmit_absent(running, now);
        }
        let before = std::mem::take(&mut self.kept);
        let mut services = Vec::new();
        // Skip mesh gateways, which `passthroughs` builds, unless they also route requests and therefore need a
        // service.
        let plans = snapshot.services.iter();
        for plan in plans.filter(|plan| plan.passthrough.is_none() || plan.leaf.is_some()) {
            match self.serve(plan, before.get(&plan.id)) {
                Ok(kept) => {
                    faults.extend_from_slice(&kept.gateway.faults);
                    services.push(kept.service.clone());
                    self.kept.insert(plan.id.clone(), kept);
                }
                Err(fault) => {
                    faults.push(fault);
                    // Keep the last good configuration.
                    if let Some(kept) = before.get(&plan.id) {
                        faults.extend_from_slice(&kept.gateway.faults);
                        services.push(kept.service.clone());
                        self.kept.insert(plan.id.clone(), kept.share());
                    }
                }
            }
        }
        drop(before);
        let config = self.config(snapshot, services);
        if let Err(error) = self.start(&config) {
            faults.push(SnapshotFault::of("", "proxy.start", &error));
        }
        let mut refused = BTreeSet::new();
        for shard in &self.shards {
            refused.extend(shard.apply(config.clone()).await);
        }
        let refused = refused.iter();
        faults
            .extend(refused.map(|one| SnapshotFault::of(&one.proxy, "proxy.listen", &one.detail)));
        self.external_authorities.release_unused();
        self.endpoints.release_unused();
        self.rates.release_unused();
        faults
    }

    /// Builds the running configuration. Returns the previous `Arc` if nothing has changed, because shards re-check
    /// their open connections whenever they receive a new configuration.
    fn config(
        &mut self,
        snapshot: &ProxySnapshot,
        services: Vec<Arc<MeshService>>,
    ) -> Arc<RunningConfig> {
        let index = snapshot.index;
        let taps = &*snapshot.taps;
        let round = self.trusted.as_ref().map_or(0, |trusted| trusted.round);
        let last = self.last_config.as_ref().map(|(_, last)| &last.taps);
        let same = last.filter(|last| ActiveTap::are_of(last, taps)).cloned();
        let egress = self.egress_policy(snapshot.egress.as_ref());
        let passthroughs = self.passthroughs(snapshot);
        let last_pods = self
            .last_config
            .as_ref()
            .map(|(_, last)| &last.gateway_pods);
        let gateway_pods = GatewayPods::new(&snapshot.gateway_pods, last_pods);
        if let Some((under, last)) = &self.last_config
            && same.is_some()
            && *under == round
            && last.index == index
            && last.egress.as_ref().map(Arc::as_ptr) == egress.as_ref().map(Arc::as_ptr)
            && are_same(&last.services, &services)
            && are_same(&last.passthroughs, &passthroughs)
            && Arc::ptr_eq(&last.gateway_pods, &gateway_pods)
        {
            return last.clone();
        }
        let config = Arc::new(RunningConfig {
            index,
            services,
            passthroughs,
            taps: same.unwrap_or_else(|| ActiveTap::new(taps)),
            egress,
            gateway_pods,
        });
        self.last_config = Some((round, config.clone()));
        config
    }

    /// Builds the egress policy for `plan`, reusing the previous policy if the plan is unchanged.
    fn egress_policy(&self, plan: Option<&Arc<EgressPlan>>) -> Option<Arc<EgressPolicy>> {
        let plan = plan?;
        let last = self.last_config.as_ref();
        let last = last.and_then(|(_, last)| last.egress.as_ref());
        let same = last.filter(|last| last.plan == *plan).cloned();
        Some(same.unwrap_or_else(|| Arc::new(EgressPolicy::new(plan.clone()))))
    }

    /// Returns the combined metrics of all shards.
    pub async fn metrics(&self) -> ProxyMetrics {
        let mut sum = ProxyMetrics::default();
        for shard in &self.shards {
            sum.add(&shard.metrics().await);
        }
        let open = self
            .kept
            .values()
            .map(|kept| (kept.plan.id.clone(), kept.inbound_open.in_use().into()));
        sum.open_inbound = open.collect();
        sum
    }

    /// Returns duplicates of the listening sockets, grouped by shard.
    pub async fn duplicate_listeners(&self) -> Vec<Vec<PassedListener>> {
        let mut passed_sockets = Vec::new();
        for shard in &self.shards {
            passed_sockets.push(shard.duplicate_listeners().await);
        }
        passed_sockets
    }

    /// Stops accepting connections. Call this after [`DataPlane::duplicate_listeners`]. Existing connections remain
    /// open, and later snapshots still apply to them.
    pub async fn retire(&self) {
        for shard in &self.shards {
            shard.retire().await;
        }
    }

    /// Stops listening, and closes any connections that are still open after `within`.
    pub async fn close(&self, within: Duration) {
        for shard in &self.shards {
            shard.drain(within).await;
        }
    }

    /// Returns `true` if all shards have exited.
    #[must_use]
    pub fn has_exited(&self) -> bool {
        self.shards.iter().all(ShardHandle::has_exited)
    }

    /// Like [`DataPlane::close`], but also waits for all shards to exit.
    pub async fn drain(self, within: Duration) {
        self.close(within).await;
        let joining = tokio::task::spawn_blocking(move || {
            for shard in self.shards {
                shard.join();
            }
        });
        // Ignore the result, because a shard panic has already been logged.
        let _ = joining.await;
    }

    fn start(&mut self, config: &RunningConfig) -> std::io::Result<()> {
        let Some(trusted) = &self.trusted else {
            return Ok(());
        };
        let is_idle = config.services.is_empty()
            && config.passthroughs.is_empty()
            && config.gateway_pods.plan.pods.is_empty();
        if !self.shards.is_empty() || is_idle {
            return Ok(());
        }
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        // Use a single shard unless the kernel balances connections across sockets that share a port. Additional shards
        // would otherwise receive no connections.
        let useful_shards = if platform::BALANCES_SHARED_PORTS {
            cores
        } else {
            1
        };
        for number in 0..useful_shards.min(self.shards_max) {
            let inherited_listeners = self.inherited_listeners.get_mut(number).map(std::mem::take);
            let shard = ShardHandle::start_with(
                number,
                &trusted.tls,
                self.clock.clone(),
                self.seed,
                self.ports.clone(),
                inherited_listeners.unwrap_or_default(),
                self.is_observed.then(|| self.outbox.clone()),
            )?;
            self.shards.push(shard);
        }
        // Close leftover sockets, which exist if the previous process had more shards.
        self.inherited_listeners.clear();
        Ok(())
    }
}

impl SnapshotFault {
    fn of(service: &str, reason: &'static str, detail: &impl ToString) -> Self {
        Self {
            service: service.to_owned(),
            reason,
            detail: detail.to_string(),
        }
    }
}

/// Returns `true` if both slices contain the same `Arc` pointers in the same order.
fn are_same<T>(ours: &[Arc<T>], theirs: &[Arc<T>]) -> bool {
    let mut pairs = ours.iter().zip(theirs);
    ours.len() == theirs.len() && pairs.all(|(a, b)| Arc::ptr_eq(a, b))
}

impl From<&SnapshotFault> for control::FaultMessage {
    fn from(fault: &SnapshotFault) -> Self {
        Self {
            service: fault.service.clone(),
            reason: fault.reason.to_owned(),
            detail: fault.detail.clone(),
        }
    }
}

impl From<control::FaultMessage> for SnapshotFault {
    fn from(message: control::FaultMessage) -> Self {
        Self {
            service: message.service,
            reason: static_reason(&message.reason),
            detail: message.detail,
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;
    use weft_proto::v1;

    use super::*;

    #[test]
    fn config_is_reused_when_snapshot_is_unchanged() {
        let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
        let mut config = |index, taps: &[&str], denies_others| {
            let tap = |id: &&str| v1::RequestTap {
                id: (*id).to_owned(),
                ..v1::RequestTap::default()
            };
            let egress = EgressPlan {
                mesh_addresses: Vec::new(),
                mesh_ports: Default::default(),
                denies_others,
                ..EgressPlan::default()
            };
            let snapshot = ProxySnapshot {
                index,
                taps: taps.iter().map(tap).collect(),
                egress: Some(Arc::new(egress)),
                ..ProxySnapshot::default()
            };
            plane.config(&snapshot, Vec::new())
        };
        let without = config(1, &[], false);
        assert!(Arc::ptr_eq(&without, &config(1, &[], false)));
        let one = config(1, &["one"], false);
        assert!(!Arc::ptr_eq(&without, &one));
        assert!(Arc::ptr_eq(&one, &config(1, &["one"], false)));
        // Unchanged taps are shared with the next configuration, so their rate limit state is preserved.
        let next = config(2, &["one"], false);
        assert!(Arc::ptr_eq(&one.taps, &next.taps));
        assert_eq!(config(2, &["two"], false).taps.len(), 1);
        let denying = config(2, &["two"], true);
        assert!(denying.egress.as_ref().unwrap().plan.denies_others);
    }
}
