//! Background tasks that keep the catalog in sync with this agent and deregister services that remain critical.
//!
//! This module schedules full comparisons, sends writes and backs off after failures. Changes are sent immediately and
//! concurrently, whereas a full comparison waits until no write is in flight. [`super::compare`] and [`super::plan`]
//! decide what to write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use weft_base::Backoff;
use weft_catalog::ReadTrace;
use weft_cluster::{Backend, ReadConsistency, WriteError};
use weft_proto::v1;
use weft_proto::v1::outcome::Result as Verdict;

use super::compare::{self, CatalogNodeRows};
use super::denied_writes::DeniedWrites;
use super::plan::{
    self, CONCURRENT_WRITES_MAX, EntriesInProgress, PlannedCatalogWrite, WrittenEntries,
};
use crate::local_state::LocalState;
use crate::local_state::inner::LocalStateInner;
use crate::metrics::SyncKind;
use crate::registration_tokens::{RegistrationTokenSource, WriteToken};
use crate::unknown_entries::UnknownEntryPolicy;

/// Maximum delay before the retry of a failed sync, as in Consul.
const RETRY_MAX: Duration = Duration::from_secs(15);
/// Delay before the first retry of a failed sync. It is short so that a sync succeeds within 3 s after the servers
/// recover.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// Per-node width of the window over which agents spread their full comparisons after a snapshot restore.
const RESTORE_DELAY_PER_NODE: Duration = Duration::from_millis(5);
/// Interval for re-reading the agent's tokens while writes are being denied.
const TOKENS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between searches for services to deregister (`deregister_critical_service_after`).
const REAP_INTERVAL: Duration = Duration::from_secs(30);
/// Largest cluster size for which the full comparison runs every `sync_interval`. Larger clusters compare less often.
const SCALE_NODES: usize = 128;

/// Handle to the check and anti-entropy tasks. Dropping the handle stops the tasks.
pub struct LocalStateTasks {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
    local: LocalState,
}

impl LocalStateTasks {
    /// Stops checks and anti-entropy, and waits for writes in progress.
    pub async fn stop(mut self) {
        self.local.inner.runners.lock().stop_all();
        self.stop.send_replace(true);
        for task in std::mem::take(&mut self.tasks) {
            if let Err(error) = task.await {
                tracing::error!(%error, "the task for anti-entropy or for deregistering critical services failed");
            }
        }
    }
}

impl Drop for LocalStateTasks {
    fn drop(&mut self) {
        self.local.inner.runners.lock().stop_all();
        self.stop.send_replace(true);
    }
}

impl LocalState {
    /// Runs polled checks on a dedicated `runtime`, so that other work cannot delay them. Must be called before
    /// [`Self::start`].
    pub fn probe_on(&self, runtime: tokio::runtime::Handle) {
        self.inner.runners.lock().probe_on(runtime);
    }

    /// Starts checks and anti-entropy on the current tokio runtime. `tokens` provides the agent's tokens for
    /// registrations that have no token of their own.
    #[must_use]
    pub fn start(
        &self,
        backend: Arc<dyn Backend>,
        tokens: RegistrationTokenSource,
    ) -> LocalStateTasks {
        *self.inner.token_source.lock() = tokens;
        self.start_checks(Some(backend.clone()));
        let (stop, stopped) = watch::channel(false);
        let driver = AntiEntropyDriver::new(Arc::clone(&self.inner), backend);
        let reaper = deregister_critical_services(Arc::clone(&self.inner), stopped.clone());
        let tasks = vec![tokio::spawn(driver.run(stopped)), tokio::spawn(reaper)];
        LocalStateTasks {
            stop,
            tasks,
            local: self.clone(),
        }
    }

    /// Schedules an early full comparison. Used when the catalog was restored from a snapshot or belongs to a new
    /// cluster.
    pub fn compare_after_restore(&self) {
        self.inner.catalog_restored.notify_one();
    }

    /// Starts the checks. Without a backend, alias checks of other nodes do not run.
    pub(crate) fn start_checks(&self, backend: Option<Arc<dyn Backend>>) {
        let table = self.inner.table.lock();
        self.inner
            .runners
            .lock()
            .enable(tokio::runtime::Handle::current(), backend);
        for id in table.checks.keys() {
            self.inner.run_check(&table, id);
        }
        for id in table.tag_checks.service_ids() {
            self.inner.run_tag_checks(&table, id);
        }
    }
}

async fn deregister_critical_services(
    local: Arc<LocalStateInner>,
    mut stopped: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(REAP_INTERVAL) => {}
        }
        let overdue = local.table.lock().overdue_services(local.clock.monotonic());
        for (service, check) in overdue {
            if local.remove_service(&service).is_ok() {
                local.metrics.reaped();
                tracing::info!(service.id = %service, check.id = %check, "deregistered a service that was critical for too long");
            }
        }
    }
}

struct AntiEntropyDriver {
    local: Arc<LocalStateInner>,
    backend: Arc<dyn Backend>,
    backoff: Backoff,
    batch_checks: bool,
    next_full: Duration,
    /// Writes in progress.
    writes_in_progress: FuturesUnordered<BoxFuture<'static, FinishedCatalogWrite>>,
    entries_in_progress: EntriesInProgress,
    /// Unfinished rounds by number. A round is a set of writes that were planned together.
    rounds: BTreeMap<u64, CatalogSyncRound>,
    round: u64,
    /// True after a failed write. No writes are sent until an entry changes or the next full comparison is due.
    failing: bool,
    denied: DeniedWrites,
}

/// A set of writes that were planned together.
struct CatalogSyncRound {
    kind: SyncKind,
    started: Duration,
    left: usize,
    ok: bool,
}

/// A finished write and its result.
struct FinishedCatalogWrite {
    round: u64,
    sent: WrittenEntries,
    token: WriteToken,
    result: Result<v1::Outcome, WriteError>,
}

/// Action to take after a write completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteConsequence {
    /// The entries are in sync, or will be resent immediately in smaller batches.
    Continue,
    Retry,
    /// The token lacks a permission or the namespace does not exist, so the write is retried with a long backoff.
    RetryWhenPermitted,
}

impl AntiEntropyDriver {
    fn new(local: Arc<LocalStateInner>, backend: Arc<dyn Backend>) -> Self {
        Self {
            next_full: local.clock.monotonic(),
            local,
            backend,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            batch_checks: true,
            writes_in_progress: FuturesUnordered::new(),
            entries_in_progress: EntriesInProgress::default(),
            rounds: BTreeMap::new(),
            round: 0,
            failing: false,
            denied: DeniedWrites::default(),
        }
    }

    async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        loop {
            let mut due = self.send().await;
            let now = self.local.clock.monotonic();
            if !self.denied.is_empty() {
                due = due.min(now + TOKENS_CHECK_INTERVAL);
            }
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => break,
                Some(finished) = self.writes_in_progress.next() => {
                    self.handle_finished_write(finished);
                    // Process all completed writes before planning new writes.
                    while let Some(Some(finished)) = self.writes_in_progress.next().now_or_never() {
                        self.handle_finished_write(finished);
                    }
                }
                () = self.local.sync_needed.notified() => self.failing = false,
                () = self.local.catalog_restored.notified() => {
                    self.backoff.reset();
                    self.denied = DeniedWrites::default();
                    let nodes = u32::try_from(self.backend.nodes()).unwrap_or(u32::MAX);
                    self.compare_soon(RETRY_MIN.max(RESTORE_DELAY_PER_NODE * nodes));
                }
                () = tokio::time::sleep(due.saturating_sub(now)) => {}
            }
        }
        // On shutdown, wait for in-flight writes instead of aborting them. Their duration is bounded.
        while let Some(finished) = self.writes_in_progress.next().await {
            self.handle_finished_write(finished);
        }
    }

    /// Runs a full comparison if it is due, and starts the pending writes. Returns the time at which to call this
    /// method again.
    async fn send(&mut self) -> Duration {
        let now = self.local.clock.monotonic();
        self.update_tokens(now);
        let output_due = self.local.table.lock().release_outputs(now);
        let mut kind = SyncKind::Partial;
        let wants_tags = || compare::needs_tag_comparison(&self.local.table.lock());
        if now >= self.next_full || !self.failing && wants_tags() {
            // A comparison must see the results of all writes, so wait until no write is in flight.
            if self.entries_in_progress.writes() > 0 {
                return now + RETRY_MAX;
            }
            kind = SyncKind::Full;
            self.failing = false;
            self.plan_next_full(now);
            if !self.compare().await {
                let took = self.local.clock.monotonic().saturating_sub(now);
                self.local.metrics.synced(kind, took, false);
                self.failed();
                return self.next_full;
            }
        }
        let due = output_due.map_or(self.next_full, |due| due.min(self.next_full));
        // Wait until enough write slots are free, so that writes are planned in batches.
        if self.failing || self.entries_in_progress.writes() > CONCURRENT_WRITES_MAX / 2 {
            return due;
        }
        let writes = self.plan();
        if writes.is_empty() {
            self.batch_checks |= self.entries_in_progress.writes() == 0;
            if kind == SyncKind::Full {
                self.denied = DeniedWrites::default();
                self.finish(&CatalogSyncRound::new(kind, now, 0));
            }
            return due;
        }
        self.round += 1;
        let round = CatalogSyncRound::new(kind, now, writes.len());
        self.rounds.insert(self.round, round);
        for write in writes {
            self.start(write);
        }
        due
    }

    /// Re-reads the agent's tokens. If they have changed, denied writes are retried immediately.
    fn update_tokens(&mut self, now: Duration) {
        let tokens = self.local.registration_tokens();
        let mut table = self.local.table.lock();
        if table.tokens == tokens {
            return;
        }
        table.tokens = tokens;
        if !self.denied.is_empty() {
            self.denied = DeniedWrites::default();
            self.next_full = now;
        }
    }

    fn plan(&mut self) -> Vec<PlannedCatalogWrite> {
        let mut table = self.local.table.lock();
        let most = CONCURRENT_WRITES_MAX - self.entries_in_progress.writes();
        plan::plan(
            &mut table,
            &mut self.entries_in_progress,
            self.batch_checks,
            most,
        )
    }

    fn start(&mut self, write: PlannedCatalogWrite) {
        let backend = Arc::clone(&self.backend);
        let round = self.round;
        let local = Arc::clone(&self.local);
        let PlannedCatalogWrite {
            command,
            token,
            sent,
        } = write;
        let sending = async move {
            let started = local.clock.monotonic();
            let result = backend.register(command, &token.secret).await;
            let took = local.clock.monotonic().saturating_sub(started);
            local
                .write_speed
                .record_write(result.is_ok().then_some(took));
            FinishedCatalogWrite {
                round,
                sent,
                token,
                result,
            }
        };
        self.writes_in_progress.push(Box::pin(sending));
    }

    fn handle_finished_write(&mut self, finished: FinishedCatalogWrite) {
        let FinishedCatalogWrite {
            round: number,
            sent,
            token,
            result,
        } = finished;
        self.local.metrics.count_write();
        self.entries_in_progress.release(&sent);
        let next = self.apply_write_result(&sent, &token, result.map(|outcome| outcome.result));
        if next != WriteConsequence::Continue {
            self.local.table.lock().has_sync_failed = true;
        }
        match next {
            WriteConsequence::Continue => {}
            WriteConsequence::Retry => self.failed(),
            WriteConsequence::RetryWhenPermitted => {
                if self.compare_soon(self.denied.backoff.pause()) {
                    self.denied.backoff.fail();
                }
            }
        }
        let Some(round) = self.rounds.get_mut(&number) else {
            return;
        };
        round.ok &= next == WriteConsequence::Continue;
        round.left -= 1;
        if round.left == 0
            && let Some(round) = self.rounds.remove(&number)
        {
            self.finish(&round);
        }
    }

    /// Applies the result of a completed write to its entries and returns the action to take next.
    fn apply_write_result(
        &mut self,
        sent: &WrittenEntries,
        token: &WriteToken,
        result: Result<Option<Verdict>, WriteError>,
    ) -> WriteConsequence {
        let mut table = self.local.table.lock();
        match result {
            Ok(Some(Verdict::Refusal(refusal))) if sent.entries.len() > 1 && self.batch_checks => {
                tracing::debug!(reason = %refusal.reason, error = %refusal.message, "the catalog refused a batch of entries; sending them one by one");
                self.batch_checks = false;
                plan::reschedule_unsynced(&mut table, sent);
                WriteConsequence::Continue
            }
            Ok(Some(Verdict::Refusal(refusal))) => {
                self.local.metrics.count_refusal();
                // Treat a missing namespace like a missing permission, because it may take days to be fixed.
                let lacks_namespace = refusal.reason == "namespace.unknown";
                if !lacks_namespace || self.denied.remember(&refusal.message) {
                    tracing::warn!(reason = %refusal.reason, error = %refusal.message, entries = ?sent.entries, "the catalog refused a registration of this agent");
                }
                table.node_in_sync = false;
                plan::block(&mut table, sent);
                if lacks_namespace {
                    WriteConsequence::RetryWhenPermitted
                } else {
                    WriteConsequence::Retry
                }
            }
            Ok(_) => {
                plan::confirm(&mut table, sent);
                self.local.save_tags(&mut table);
                WriteConsequence::Continue
            }
            // Split the write, because the token may be allowed to write some of the entries.
            Err(WriteError::Denied(_)) if sent.has_node_and_others() => {
                table.node_alone = true;
                plan::reschedule_unsynced(&mut table, sent);
                WriteConsequence::Continue
            }
            Err(WriteError::Denied(_)) if sent.is_batch_of_checks() && self.batch_checks => {
                self.batch_checks = false;
                plan::reschedule_unsynced(&mut table, sent);
                WriteConsequence::Continue
            }
            Err(WriteError::Denied(error)) => {
                self.local.metrics.count_refusal();
                self.denied.log(&table, sent, token, &error);
                table.node_alone |= sent.is_node_only();
                plan::block(&mut table, sent);
                WriteConsequence::RetryWhenPermitted
            }
            Err(error) => {
                tracing::warn!(%error, "cannot write this agent's registrations to the catalog; will retry");
                plan::wake_waiters(&mut table, sent);
                plan::reschedule_unsynced(&mut table, sent);
                self.failing = true;
                WriteConsequence::Retry
            }
        }
    }

    fn finish(&mut self, round: &CatalogSyncRound) {
        let took = self.local.clock.monotonic().saturating_sub(round.started);
        self.local.metrics.synced(round.kind, took, round.ok);
        if round.ok {
            self.backoff.reset();
            let mut table = self.local.table.lock();
            table.has_sync_failed = table.has_sync_failed && table.out_of_sync() > 0;
        }
    }

    /// Schedules a full comparison to retry a failed sync, with exponential backoff.
    fn failed(&mut self) {
        if self.compare_soon(self.backoff.pause()) {
            self.backoff.fail();
        }
    }

    /// Schedules a full comparison after `delay` plus jitter, and returns `true`. Returns `false` if a comparison is
    /// already due soon, so that writes that fail together cause a single retry.
    fn compare_soon(&mut self, delay: Duration) -> bool {
        let now = self.local.clock.monotonic();
        let is_later = self.next_full > now + delay * 2;
        if is_later {
            self.next_full = now + delay + self.local.jitter(delay);
        }
        is_later
    }

    fn plan_next_full(&mut self, now: Duration) {
        let interval = self.local.config.sync_interval * sync_interval_factor(self.backend.nodes());
        self.next_full = now + interval + self.local.jitter(interval);
    }

    async fn compare(&mut self) -> bool {
        if let Err(error) = self.backend.barrier(ReadConsistency::Default).await {
            // Do not warn on the first failure, because the first attempt after startup runs before the agent has
            // joined.
            if self.backoff.pause() == RETRY_MIN {
                tracing::info!(%error, "waiting for a server to compare this agent's registrations with");
            } else {
                tracing::warn!(%error, "cannot compare this agent's registrations with the catalog; will retry");
                self.local.table.lock().has_sync_failed = true;
            }
            return false;
        }
        let mut table = self.local.table.lock();
        let remote = read_catalog_rows(&*self.backend, &table.node.name);
        let mut unknown_policy = self.local.unknown_entry_policy.lock();
        // If the agent's token cannot read the node, the node's entries are hidden by ACLs and may not actually be
        // missing.
        let is_hidden = table.tokens.are_required && remote.node.is_none();
        let was_lost = *unknown_policy == UnknownEntryPolicy::KeepAll;
        if compare::is_other_machine(&table, &remote) {
            tracing::error!(
                node.name = %table.node.name,
                node.id = %table.node.id,
                reason = "local.name_taken",
                "another node with a different id is registered under this node's name; set a unique node_name, or wait until the other node is removed"
            );
        }
        let before = is_hidden.then(|| unknown_policy.clone());
        compare::compare(&mut table, &remote, &mut unknown_policy);
        if let Some(before) = before {
            *unknown_policy = before;
        }
        self.local.save_tags(&mut table);
        let held = unknown_policy.kept_entries();
        let whole = *unknown_policy == UnknownEntryPolicy::Remove;
        if held == 0 && !whole && !is_hidden && !compare::is_other_machine(&table, &remote) {
            *unknown_policy = UnknownEntryPolicy::Remove;
            self.local.mark_registrations_complete();
        } else if was_lost && held > 0 {
            tracing::warn!(
                held,
                reason = "local.amnesia",
                "this agent lost its saved registrations; unknown catalog entries of this node are kept until they are registered again, deregistered by id, or their removal is confirmed"
            );
        }
        true
    }
}

impl CatalogSyncRound {
    fn new(kind: SyncKind, started: Duration, left: usize) -> Self {
        Self {
            kind,
            started,
            left,
            ok: true,
        }
    }
}

/// Returns the catalog's current rows for `node`.
fn read_catalog_rows(backend: &dyn Backend, node: &str) -> CatalogNodeRows {
    let state = backend.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    CatalogNodeRows {
        node: reader.node(node).rows.cloned(),
        services: reader
            .node_services(node)
            .rows
            .into_iter()
            .map(|row| (row.id.clone(), Arc::clone(row)))
            .collect(),
        checks: reader
            .checks_of_node(node)
            .rows
            .into_iter()
            .map(|row| (row.id.clone(), Arc::clone(row)))
            .collect(),
    }
}

/// Returns the factor that scales the full comparison interval with the cluster size, to limit server load. The factor
/// is 1 for up to 128 nodes and increases by 1 each time the cluster size doubles.
fn sync_interval_factor(nodes: usize) -> u32 {
    let times = nodes.div_ceil(SCALE_NODES).max(1);
    1 + times.next_power_of_two().trailing_zeros()
}

#[cfg(test)]
mod tests {
    use super::sync_interval_factor;

    #[test]
    fn sync_interval_factor_grows_with_cluster_size() {
        for (nodes, expected) in [
            (0, 1),
            (1, 1),
            (128, 1),
            (129, 2),
            (256, 2),
            (257, 3),
            (512, 3),
            (8_192, 7),
        ] {
            assert_eq!(sync_interval_factor(nodes), expected, "{nodes} nodes");
        }
    }
}
