//! Transfers ownership of the data from Consul to weft (ADR 63).
//!
//! The keys are first copied and verified while clients continue to run. Then weft pauses writes and copies the
//! remaining changes. Finally, weft pauses all requests. If Consul has not changed since the copy, a single log entry
//! adds the sessions and locks and disables forwarding.
//!
//! The handover does not modify the keys or sessions of Consul's clients.

use std::convert::Infallible;
use std::time::Duration;

use http::{Method, StatusCode};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_base::saturating_millis;
use weft_config::stderr::note;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::migration::{AGENT_CHECK, MIRRORED_AGENT_CHECK};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase, Unit};

use super::follow::RecordFollower;
use super::keys::KeyListing;
use super::mirror::NodeMirror;
use super::{ClusterBridge, announce, forwarding};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::{get, get_with_index, require_none, send};
use crate::migrate::nodes::{CatalogNode, NodesByName};
use crate::migrate::responses::{ListedCheck, ListedKey, ListedMember, ListedSession};
use crate::migrate::state::{self, UNDO_REASON, take_step};
use crate::progress::TransferProgress;

/// Time allowed for in-flight forwarded writes to complete after writes are paused.
const DRAIN_TIME: Duration = Duration::from_millis(300);
/// How long Consul's keys must remain unchanged before the handover continues. This detects programs that write
/// directly to Consul's servers.
const QUIET_TIME: Duration = Duration::from_millis(1_200);
/// Maximum number of attempts to observe a quiet period. One attempt can fail because of a slow write or an expired
/// session.
const ROUNDS_MAX: usize = 3;
const PAUSE_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Consul's default lock-delay. Used as an estimate, because Consul does not expose the remaining lock-delay of a key.
const LOCK_DELAY: Duration = Duration::from_secs(15);
/// Maximum number of operations per transaction in Consul 1.8.
const TXN_OPS_MAX: usize = 64;

/// Statistics about a completed handover.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HandoverSummary {
    pub(super) keys: usize,
    pub(super) sessions: usize,
    pub(super) locks: usize,
    /// How long writes were paused.
    pub(super) pause_seconds: f64,
}

struct DataHandover<'b> {
    bridge: &'b ClusterBridge,
    /// The listing of Consul's keys that weft's copy currently matches.
    copied: KeyListing,
    revision: u64,
}

/// Performs the handover. On error, requests may still be paused, and the caller must resume them.
pub(super) async fn run(bridge: &ClusterBridge) -> Result<HandoverSummary, CliFailure> {
    let weft = &bridge.weft;
    forwarding::resume(bridge).await?;
    announce::withdraw(&bridge.consul).await?;
    check_hosts(bridge).await?;
    forwarding::write_notice(bridge, MigrationPhase::WritesPaused).await?;
    note!("copying and comparing the data");
    copy_records(bridge).await?;
    let mut handover = DataHandover {
        bridge,
        revision: state::read(weft).await?.revision,
        copied: KeyListing::read(weft).await?,
    };
    handover.copy_keys().await?;
    let stored = KeyListing::read(weft).await?;
    require_none(
        "these keys differ after the copy",
        stored.differences(&handover.copied).cloned(),
        "run the command again",
    )?;
    drop(stored);
    handover.sessions().await?;

    note!("pausing writes");
    let clock = SystemClock::new();
    let begun = clock.monotonic();
    take_step(weft, Step::PauseWrites(Unit {})).await?;
    let entry = tokio::select! {
        entry = handover.catch_up() => entry?,
        Err(failure) = extend_pause(weft) => return Err(failure),
    };
    let sessions = entry.sessions.len();
    let locks = entry.locks.len();
    take_step(weft, Step::Finish(entry)).await?;
    let pause_seconds = clock.monotonic().saturating_sub(begun).as_secs_f64();
    Ok(HandoverSummary {
        keys: handover.copied.keys.len(),
        sessions,
        locks,
        pause_seconds,
    })
}

async fn extend_pause(weft: &AgentHttpClient) -> Result<Infallible, CliFailure> {
    loop {
        tokio::time::sleep(PAUSE_RENEWAL_INTERVAL).await;
        take_step(weft, Step::PauseWrites(Unit {})).await?;
    }
}

impl DataHandover<'_> {
    /// Syncs weft's copy with Consul's keys, and returns the names of the keys that changed.
    async fn copy_keys(&mut self) -> Result<Vec<String>, CliFailure> {
        let ClusterBridge { consul, weft, .. } = self.bridge;
        let wanted = KeyListing::read(consul).await?;
        // Recheck the token, because a token that lost permissions would silently receive an incomplete key list.
        self.bridge.verify_clusters().await?;
        check_names(consul, &wanted).await?;
        forwarding::update(self.bridge).await?;
        let batches = self.copied.changes_to(&wanted);
        let mut progress = TransferProgress::new(
            "keys",
            Some(batches.iter().map(|batch| batch.encoded_len() as u64).sum()),
        );
        for mut batch in batches {
            progress.add(batch.encoded_len() as u64);
            batch.revision = self.revision;
            take_step(weft, Step::CopyKeys(batch)).await?;
            self.revision += 1;
        }
        progress.finish();
        let changed = self.copied.differences(&wanted).cloned().collect();
        self.copied = wanted;
        Ok(changed)
    }

    /// Copies the changes made before writes were paused, then pauses all requests. Returns the log entry that finishes
    /// the migration.
    async fn catch_up(&mut self) -> Result<v1::MigrationHandover, CliFailure> {
        let ClusterBridge { consul, weft, .. } = self.bridge;
        tokio::time::sleep(DRAIN_TIME).await;
        self.copy_until_quiet().await?;
        take_step(weft, Step::PauseAll(self.revision)).await?;
        check_hosts(self.bridge).await?;
        copy_records(self.bridge).await?;
        let (sessions, index) = self.sessions().await?;
        let delayed_keys = delayed_keys(consul, &self.copied).await?;
        if !self.copied.is_current(consul).await? {
            return Err(CliFailure::new(
                CliExit::Conflict,
                "a key has changed in Consul at the last moment",
            )
            .hint(
                "stop programs that write to Consul's servers directly, and run the command again",
            ));
        }
        Ok(v1::MigrationHandover {
            revision: self.revision + 1,
            consul_index: index.max(self.copied.index),
            delayed_keys: delayed_keys.into_iter().map(Into::into).collect(),
            ..sessions_and_locks(&sessions, &self.copied)
        })
    }

    async fn copy_until_quiet(&mut self) -> CliResult {
        let consul = &self.bridge.consul;
        let mut changed = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let quiet = tokio::time::sleep(QUIET_TIME);
            if !self.copied.is_current(consul).await? {
                changed = self.copy_keys().await?;
            }
            quiet.await;
            if self.copied.is_current(consul).await? {
                return Ok(());
            }
        }
        require_none(
            "these keys still change in Consul while weft pauses its writes",
            changed,
            "a program writes to Consul's servers directly: stop that program, or point it at a weft agent",
        )
    }

    /// Returns Consul's sessions and the index of the session list. Fails if a session belongs to a node that still
    /// runs Consul.
    async fn sessions(&self) -> Result<(Vec<ListedSession>, u64), CliFailure> {
        let consul = &self.bridge.consul;
        let (sessions, index): (Vec<ListedSession>, _) =
            get_with_index(consul, "/v1/session/list", &[("consistent", "")]).await?;
        let members: Vec<ListedMember> = get(consul, ListedMember::PATH, &[]).await?;
        let stays = |session: &&ListedSession| {
            members
                .iter()
                .any(|member| !member.has_left() && member.name.eq_ignore_ascii_case(&session.node))
        };
        require_none(
            "these sessions and their locks belong to machines that still run Consul",
            sessions
                .iter()
                .filter(stays)
                .map(|session| session.describe(self.copied.keys.values())),
            "stop their programs, or point the programs at a weft agent; `weft session destroy ID` ends a forgotten session",
        )?;
        Ok((sessions, index))
    }
}

/// Returns an error if a host would keep using Consul after the handover, or if a host's services would be lost.
async fn check_hosts(bridge: &ClusterBridge) -> CliResult {
    // Query weft before Consul. A host that is rolling back leaves weft before it joins Consul, and this order ensures
    // that it is not missed.
    let critical: Vec<ListedCheck> = get(&bridge.weft, "/v1/health/state/critical", &[]).await?;
    let members: Vec<ListedMember> = get(&bridge.consul, ListedMember::PATH, &[]).await?;
    let nodes = CatalogNode::list(&bridge.consul).await?;
    require_none(
        "not all hosts have been migrated",
        remaining_hosts(&members, &nodes, &critical),
        "start the bridge and migrate these hosts; remove a permanently lost host with `consul force-leave NAME`; deregister the services of Consul's last server",
    )
}

fn remaining_hosts(
    members: &[ListedMember],
    nodes: &NodesByName,
    critical_in_weft: &[ListedCheck],
) -> Vec<String> {
    let clients = members
        .iter()
        .filter(|member| !member.is_server() && !member.has_left());
    let clients = clients.map(|client| {
        let state = if client.is_alive() {
            "still runs Consul"
        } else {
            "has failed, and would come back with Consul"
        };
        format!("{} {state}", client.name)
    });
    let servers = nodes.values().filter(|node| {
        node.is_server && node.has_agent() && node.is_alive() && !node.services.is_empty()
    });
    let servers =
        servers.map(|server| format!("{} has services and still runs Consul", server.name()));
    let returning = critical_in_weft
        .iter()
        .filter(|check| check.notes == UNDO_REASON);
    clients
        .chain(servers)
        .chain(returning.map(|check| format!("{} is rolling back to Consul", check.node)))
        .collect()
}

/// Copies all records except keys and sessions. Fails if any record cannot be copied to weft.
async fn copy_records(bridge: &ClusterBridge) -> CliResult {
    let (mut follower, _) = RecordFollower::load(bridge).await?;
    let mut missing = follower.copy_changes(None).await?;
    missing.extend(follower.session_bound_queries());
    missing.extend(
        NodeMirror::load(bridge)
            .await?
            .round()
            .await?
            .refused_by_weft,
    );
    require_none(
        "weft would lack these records of Consul",
        missing,
        "correct or delete them, and run the command again",
    )
}

/// Returns an error if a key name is not valid UTF-8. Consul lists such a name with replacement characters, so the key
/// cannot be copied.
async fn check_names(consul: &AgentHttpClient, listing: &KeyListing) -> CliResult {
    let mut unreadable = Vec::new();
    for name in listing
        .keys
        .keys()
        .filter(|name| name.contains(char::REPLACEMENT_CHARACTER))
    {
        let found: Vec<ListedKey> = get(consul, &format!("/v1/kv/{name}"), &[]).await?;
        unreadable.extend(found.is_empty().then(|| name.clone()));
    }
    require_none(
        "the names of these keys are not UTF-8, and cannot be copied",
        unreadable,
        "rename or delete them",
    )
}

fn sessions_and_locks(sessions: &[ListedSession], listing: &KeyListing) -> v1::MigrationHandover {
    let for_weft = |session: &ListedSession| {
        let checks = session.checks.iter().chain(&session.node_checks);
        v1::Session {
            id: session.id.clone(),
            name: session.name.clone(),
            node: session.node.clone(),
            lock_delay_millis: saturating_millis(session.lock_delay()),
            behavior: session.behavior.clone(),
            ttl: session.ttl.clone(),
            ttl_millis: weft_proto::duration::parse(&session.ttl).map_or(0, saturating_millis),
            node_checks: checks
                .map(|id| {
                    if id == MIRRORED_AGENT_CHECK {
                        AGENT_CHECK
                    } else {
                        id
                    }
                    .to_owned()
                })
                .collect(),
            service_checks: session
                .service_checks
                .iter()
                .map(|check| check.id.clone())
                .collect(),
            ..v1::Session::default()
        }
    };
    let held = listing.keys.values().filter(|key| !key.session.is_empty());
    v1::MigrationHandover {
        sessions: sessions.iter().map(for_weft).collect(),
        locks: held
            .map(|key| v1::KvEntry {
                key: key.key.clone().into(),
                session: key.session.clone(),
                ..v1::KvEntry::default()
            })
            .collect(),
        lock_delay_millis: saturating_millis(
            sessions
                .iter()
                .map(ListedSession::lock_delay)
                .fold(LOCK_DELAY, Duration::max),
        ),
        ..v1::MigrationHandover::default()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RefusedTransaction {
    errors: Vec<RefusedOperation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RefusedOperation {
    op_index: usize,
    what: String,
}

/// Returns the released lock keys that are still within their lock-delay.
///
/// Only Consul's leader tracks lock-delays. This function probes for them with a transaction that tries to lock each
/// key, and inspects the errors. The transaction has no session, so it always fails and changes nothing.
async fn delayed_keys(
    consul: &AgentHttpClient,
    listing: &KeyListing,
) -> Result<Vec<String>, CliFailure> {
    let free: Vec<_> = listing
        .keys
        .values()
        .filter(|key| key.lock_index > 0 && key.session.is_empty())
        .collect();
    let mut delayed = Vec::new();
    for keys in free.chunks(TXN_OPS_MAX) {
        let operations: Value = keys
            .iter()
            .map(|key| json!({"KV": {"Verb": "lock", "Key": key.key}}))
            .collect();
        let response = send(consul, Method::PUT, "/v1/txn", &[], &operations).await?;
        let refused = serde_json::from_slice::<RefusedTransaction>(&response.body)
            .ok()
            .filter(|_| response.status == StatusCode::CONFLICT);
        let errors = refused
            .ok_or_else(|| response.failure_of_status().context("Consul"))?
            .errors;
        let waiting = errors
            .iter()
            .filter(|error| error.what.contains("due to lock delay"));
        delayed.extend(waiting.filter_map(|error| Some(keys.get(error.op_index)?.key.clone())));
    }
    Ok(delayed)
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn handover_rebinds_session_from_mirrored_check_to_agent_check() {
        let session = json!({
            "ID": "s1", "Node": "h1", "TTL": "30s", "LockDelay": 20_000_000_000_u64, "Behavior": "delete",
            "NodeChecks": [MIRRORED_AGENT_CHECK, "disk"], "ServiceChecks": null,
        });
        let key = |name: &str, session: &str| ListedKey {
            key: name.into(),
            session: session.into(),
            ..ListedKey::default()
        };
        let entry = sessions_and_locks(
            &[from_value(session).unwrap()],
            &KeyListing::new(vec![key("leader", "s1"), key("free", "")], 0),
        );
        assert_eq!(entry.sessions[0].node_checks, [AGENT_CHECK, "disk"]);
        assert_eq!(
            (entry.sessions[0].ttl_millis, entry.lock_delay_millis),
            (30_000, 20_000)
        );
        assert_eq!(
            entry
                .locks
                .iter()
                .map(|lock| (&lock.key[..], &*lock.session))
                .collect::<Vec<_>>(),
            [(&b"leader"[..], "s1")]
        );
    }

    #[test]
    fn remaining_hosts_lists_all_hosts_that_may_still_use_consul() {
        let member = |name: &str, role: &str, status: u8| {
            from_value(json!({"Name": name, "Status": status, "Tags": {"role": role}})).unwrap()
        };
        let members = [
            member("c1", "consul", 1),
            member("alive", "node", 1),
            member("moved", "node", 3),
            member("failed", "node", 4),
        ];
        let checks = json!([{"CheckID": AGENT_CHECK, "Status": "passing"}]);
        let dump = json!([
            {"Node": "c1", "Services": [{"ID": "consul"}], "Checks": checks},
            {"Node": "c2", "Services": [{"ID": "consul"}, {"ID": "vault"}], "Checks": checks},
        ]);
        let nodes = CatalogNode::all_of(from_value(dump).unwrap());
        let critical: Vec<_> =
            from_value(json!([{"Node": "back", "Notes": UNDO_REASON}, {"Node": "moved"}])).unwrap();
        let lines = remaining_hosts(&members, &nodes, &critical);
        let names: Vec<_> = lines
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(names, ["alive", "failed", "c2", "back"]);
    }
}
