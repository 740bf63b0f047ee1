//! Replication from the primary datacenter (`primary_datacenter`) to a secondary datacenter.
//!
//! The leader fetches namespaces, replicated config entries, ACLs and CA roots from the primary and writes the
//! differences locally. At most one write is in flight at a time, and datacenter-local data is never modified.
//!
//! See the Consul docs on `primary_datacenter` and "ACL replication".

mod acl_changes;
mod config_changes;
mod primary;
mod progress;

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_base::Backoff;
use weft_catalog::{FINALIZE_HINT, ReadTrace, required_cluster_version};
use weft_config::RuntimeConfig;
use weft_identity::ca::{SpiffeId, TrustDomain};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::outcome;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{self, AclToken};
use weft_raft::RaftRole;
use weft_server::Server;

use acl_changes::{acl_changes, keep_own_tokens, lost_row};
use config_changes::{check_not_lost, config_changes, namespace_changes, overwritten_entry};
pub(crate) use primary::PrimaryServers;
use primary::PrimarySource;
use progress::{ReplicationMonitor, ReplicationSubject};

/// Delay before each write, so that a long list of changes does not starve other writers.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// Delay between replication rounds. Each response contains all rows, so the delay batches changes made in quick
/// succession.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Backoff after a failed replication round.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// A revocation cut-off that expires within this time is not sent to the primary datacenter.
const CUT_OFF_END_MARGIN_MILLIS: u64 = 60_000;

/// Replicates from the primary datacenter while this server is the leader.
pub(crate) struct PrimaryFollower {
    server: Server,
    datacenter: String,
    source: PrimarySource,
    /// Whether ACL policies and roles are replicated (`acl.enabled`).
    follows_acl: bool,
    /// Whether to delete global tokens and auth methods that are missing from the primary datacenter
    /// (`acl.enable_token_replication`).
    follows_tokens: bool,
    monitor: ReplicationMonitor,
    clock: Arc<dyn Clock>,
    /// Held during each write.
    writing: tokio::sync::Mutex<()>,
}

impl PrimaryFollower {
    pub(crate) fn new(
        server: Server,
        config: &RuntimeConfig,
        servers: PrimaryServers,
        access: AccessControl,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            server,
            datacenter: config.datacenter.clone(),
            source: PrimarySource { servers, access },
            follows_acl: config.acl.enabled,
            follows_tokens: config.acl.enabled && config.acl.token_replication,
            monitor: ReplicationMonitor::new(clock.clone()),
            clock,
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Registers the metrics. Must be called only once.
    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.monitor.register(registry);
    }

    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = self.follow_as_leader() => {}
        }
    }

    async fn follow_as_leader(&self) {
        let mut status = self.server.watch_status();
        loop {
            let leading = status
                .wait_for(|status| status.role == RaftRole::Leader)
                .await;
            let Ok(term) = leading.map(|status| status.term) else {
                return;
            };
            self.report(true);
            tokio::select! {
                biased;
                lost = status.wait_for(|now| now.role != RaftRole::Leader || now.term != term) => {
                    if lost.is_err() {
                        return;
                    }
                }
                // Restart replication after a snapshot restore, because the restored rows are stale even though the
                // primary's indexes have not changed.
                () = self.server.until_restored() => {}
                () = self.follow_all() => {}
            }
            self.monitor.clear();
            self.report(false);
        }
    }

    async fn follow_all(&self) {
        let acl = async {
            if self.follows_acl {
                self.follow(ReplicationSubject::Acl).await;
            }
        };
        tokio::join!(
            self.follow(ReplicationSubject::Ca),
            self.follow(ReplicationSubject::ConfigEntries),
            acl
        );
    }

    async fn follow(&self, subject: ReplicationSubject) {
        let primary = &self.source.servers.name;
        let mut index = 0;
        let mut backoff = BACKOFF;
        let mut logged = None;
        loop {
            match self.follow_once(subject, index).await {
                Ok(next) => {
                    if index == 0 {
                        tracing::info!(replication.subject = subject.name(), datacenter = %primary, "replicating from the primary datacenter");
                    }
                    index = next;
                    backoff = BACKOFF;
                    logged = None;
                    self.monitor.succeeded(subject, next);
                    self.report(true);
                    tokio::time::sleep(ROUND_PAUSE).await;
                }
                Err(why) => {
                    self.monitor.failed(subject, &why);
                    self.report(true);
                    if logged.as_ref() != Some(&why) {
                        tracing::warn!(replication.subject = subject.name(), datacenter = %primary, error = %why, "cannot replicate from the primary datacenter; the local copy stays in effect");
                        logged = Some(why);
                    }
                    tokio::time::sleep(backoff.fail()).await;
                    // Start over with a full comparison, because the changes may have been partially applied.
                    index = 0;
                }
            }
        }
    }

    /// Waits for rows newer than `index`, applies them locally and returns their index.
    async fn follow_once(&self, subject: ReplicationSubject, index: u64) -> Result<u64, String> {
        let version = self.server.state().cluster_version();
        let (next, rows) = self.source.rows(subject, index, version).await?;
        match subject {
            ReplicationSubject::Ca => {
                let row = rows.mesh_ca.ok_or("there is no CA yet")?;
                if self.is_independent() && !self.has_replicated_entries_and_acls() {
                    return Err("the mesh switches to the primary datacenter's CA once \
                                everything else is replicated"
                        .to_owned());
                }
                self.replicate_ca(&row).await?;
                self.send_cut_offs(&row).await?;
            }
            ReplicationSubject::ConfigEntries => self.replicate_entries(rows, index, next).await?,
            ReplicationSubject::Acl => {
                let mut wanted = rows.acl.ok_or("the response has no rows")?;
                // An initialized primary always has the built-in policies.
                if wanted.policies.is_empty() {
                    return Err("its access control is not initialized yet".to_owned());
                }
                let revoked = self.take_revoked_tokens(&mut wanted);
                let changes = self.compare_acl(wanted)?.into_iter();
                self.write_all(changes.map(Command::Acl).collect()).await?;
                for token in revoked {
                    self.source.delete_token(&token.accessor_id).await?;
                    tracing::warn!(acl.accessor = %token.accessor_id, "deleted the token of a revoked machine in the primary datacenter");
                }
            }
        }
        Ok(next)
    }

    /// Writes the namespaces and config entries that differ from the primary. `index` is the index of the previous
    /// response, and `next` is the index of `rows`.
    async fn replicate_entries(
        &self,
        rows: v1::PrimaryRows,
        index: u64,
        next: u64,
    ) -> Result<(), String> {
        let (here, namespaces) = {
            let state = self.server.state();
            let trace = ReadTrace::off();
            let namespaces = state.read(&trace).namespaces().rows.into_iter();
            let namespaces: Vec<_> = namespaces.map(|row| v1::Namespace::clone(row)).collect();
            (state.read(&trace).shared_config_entries().rows, namespaces)
        };
        // The index goes backwards if the primary datacenter was rebuilt.
        let was_in_sync = index > 0 && next >= index;
        check_not_lost(&here, &rows.config_entries, was_in_sync)?;
        let changes = config_changes(&here, rows.config_entries);
        let [written, deleted] = namespace_changes(&namespaces, rows.namespaces);
        self.check_no_local_data_lost(|| {
            let namespace = deleted.first().and_then(|change| change.namespace.as_ref());
            overwritten_entry(&here, &changes)
                .or(namespace.map(|lost| format!("namespace {}", lost.name)))
        })?;
        let written = written.into_iter().map(Command::Namespace);
        self.write_all(
            written
                .chain(changes.into_iter().map(Command::ConfigEntry))
                .collect(),
        )
        .await?;
        for change in deleted {
            // The deletion is rejected if the namespace still has local instances, which the primary cannot see. It is
            // retried every round and does not block other changes.
            if let Some(why) = self.write(Command::Namespace(change)).await?
                && next != index
            {
                tracing::warn!(reason = "namespace.in_use", error = %why, "a namespace that the primary datacenter has deleted stays here for now");
            }
        }
        Ok(())
    }

    /// Returns `true` if this datacenter has been running independently, meaning that its mesh has its own root CA. In
    /// that case `primary_datacenter` may be a leftover setting that previously had no effect.
    fn is_independent(&self) -> bool {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let ca = state.read(&trace).mesh_ca().rows;
        let mut roots = ca.into_iter().flat_map(|ca| &ca.roots);
        roots.any(|root| root.active && weft_catalog::is_own_root(root))
    }

    fn has_replicated_entries_and_acls(&self) -> bool {
        let has = |subject| self.monitor.has_succeeded(subject);
        has(ReplicationSubject::ConfigEntries)
            && (!self.follows_acl || has(ReplicationSubject::Acl))
    }

    /// Returns an error if this datacenter has been running independently and replication would destroy some of its
    /// data.
    fn check_no_local_data_lost(
        &self,
        lost: impl FnOnce() -> Option<String>,
    ) -> Result<(), String> {
        if self.is_independent()
            && let Some(lost) = lost()
        {
            let own = &self.datacenter;
            let primary = &self.source.servers.name;
            return Err(format!(
                "this datacenter has been running independently, and would lose its {lost}: write the same data in {primary:?} first. To delete the data here, or to stay independent, set primary_datacenter = {own:?}"
            ));
        }
        Ok(())
    }

    /// Removes the tokens of this datacenter's revoked machines from the primary's rows, and returns them.
    fn take_revoked_tokens(&self, primary: &mut v1::AclRows) -> Vec<AclToken> {
        let state = self.server.state();
        let is_revoked = |token: &mut AclToken| state.is_revoked_token(token, &self.datacenter);
        primary.tokens.extract_if(.., is_revoked).collect()
    }

    /// Sends any revocation cut-offs for this datacenter's machines that are missing from the primary, for example
    /// because the primary was unreachable or restored from a snapshot.
    async fn send_cut_offs(&self, primary: &v1::MeshCa) -> Result<(), String> {
        let domain = TrustDomain::parse(&primary.trust_domain).map_err(|why| why.to_string())?;
        let state = self.server.state();
        // Skip cut-offs that are about to expire, because the primary may already have removed them according to its
        // own clock.
        let soon = UnixMillis(
            self.clock
                .wall()
                .get()
                .saturating_add(CUT_OFF_END_MARGIN_MILLIS),
        );
        let cut_offs = state.revocation_cut_offs(&self.datacenter, soon);
        for ((datacenter, service), time_millis) in cut_offs {
            let Ok(id) = SpiffeId::service(&domain, datacenter, service) else {
                continue;
            };
            let id = id.to_string();
            let mut known = primary.cut_offs.iter();
            if !known
                .any(|known| known.spiffe_id == id && known.not_issued_before_millis >= time_millis)
            {
                self.source
                    .cut_off(datacenter, service, time_millis)
                    .await?;
            }
        }
        Ok(())
    }

    fn compare_acl(&self, mut wanted: v1::AclRows) -> Result<Vec<v1::AclCommand>, String> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let mut here = reader.shared_acl().rows;
        if !self.follows_tokens {
            keep_own_tokens(&mut here, &mut wanted);
        }
        let local = reader.acl_tokens().rows.into_iter();
        let local = local.filter(|token| token.local);
        let local: Vec<_> = local.map(|token| AclToken::clone(token)).collect();
        self.check_no_local_data_lost(|| lost_row(&here, &wanted))?;
        Ok(acl_changes(here, &local, wanted))
    }

    async fn replicate_ca(&self, primary: &v1::MeshCa) -> Result<(), String> {
        let mut signed = None;
        if let Some(request) = self.server.request_intermediate(primary).await? {
            let signing = self
                .source
                .sign_intermediate(&self.datacenter, request.csr());
            let certificate = signing.await?;
            signed = Some((request, certificate));
        }
        let _writing = self.writing.lock().await;
        self.server.follow_primary_ca(primary, signed).await
    }

    /// Writes the changes sequentially. A change that is rejected because it depends on a later change is retried in
    /// the next pass.
    async fn write_all(&self, mut changes: Vec<Command>) -> Result<(), String> {
        while !changes.is_empty() {
            let count = changes.len();
            let mut refused = Vec::new();
            let mut reason = String::new();
            for command in changes {
                if let Some(why) = self.write(command.clone()).await? {
                    refused.push(command);
                    reason = why;
                }
            }
            if refused.len() == count {
                return Err(format!("{count} changes are refused here: {reason}"));
            }
            changes = refused;
        }
        Ok(())
    }

    /// Writes a change. Returns the error message as `Ok(Some(_))` if the change is rejected.
    async fn write(&self, command: Command) -> Result<Option<String>, String> {
        if self.server.state().cluster_version().max(1) < required_cluster_version(&command) {
            // Report a rejection instead of an error, so that the changes supported by this cluster version are still
            // written.
            return Ok(Some(format!(
                "this datacenter is at an earlier cluster version: {FINALIZE_HINT}"
            )));
        }
        let _writing = self.writing.lock().await;
        tokio::time::sleep(WRITE_PAUSE).await;
        let written = self.server.write(command).await;
        let outcome = written.map_err(|why| why.to_string())?;
        Ok(match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => Some(refusal.message),
            _ => None,
        })
    }

    fn report(&self, running: bool) {
        self.server.set_replication(v1::ReplicationReport {
            running,
            tokens: self.follows_tokens,
            subjects: self.monitor.subjects(),
        });
    }
}
