//! Makes weft the owner of Consul's data (ADR 63).
//!
//! The keys are copied and compared while clients work. Then weft pauses writes, and the rest is copied. At last it pauses all
//! requests; if Consul has not changed since the copy, one log entry adds the sessions and locks, and ends the forwarding.
//!
//! The handover does not change the keys or sessions of Consul's clients.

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

/// Time for the writes that were forwarded before the pause to end.
const DRAIN_TIME: Duration = Duration::from_millis(300);
/// Time for which Consul's keys must not change. It reveals programs that write to Consul's servers directly.
const QUIET_TIME: Duration = Duration::from_millis(1_200);
/// A change in one round may be a slow write, or a session that has expired.
const ROUNDS_MAX: usize = 3;
const PAUSE_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Consul's default. It does not tell how much of a lock-delay is left.
const LOCK_DELAY: Duration = Duration::from_secs(15);
/// Operations in one transaction of Consul 1.8.
const TXN_OPS_MAX: usize = 64;

/// What weft has taken over.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HandoverSummary {
    pub(super) keys: usize,
    pub(super) sessions: usize,
    pub(super) locks: usize,
    /// How long writes have waited.
    pub(super) pause_seconds: f64,
}

struct DataHandover<'b> {
    bridge: &'b ClusterBridge,
    /// The keys of Consul to which weft's copy is equal.
    copied: KeyListing,
    revision: u64,
}

/// After an error, requests may still be paused: the caller resumes them.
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
    /// Makes weft's copy equal to Consul's keys, and returns the names of those that have changed.
    async fn copy_keys(&mut self) -> Result<Vec<String>, CliFailure> {
        let ClusterBridge { consul, weft, .. } = self.bridge;
        let wanted = KeyListing::read(consul).await?;
        // A token that has lost its rights would get a shorter list.
        self.bridge.check_ends().await?;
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

    /// Copies what has changed before the pause, and pauses all requests. Returns the entry that ends the migration.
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

    /// Consul's sessions, and their index. Errors: some cannot continue in weft.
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

/// Errors: a host would keep using Consul after the handover, or weft would lose its services.
async fn check_hosts(bridge: &ClusterBridge) -> CliResult {
    // In the order in which a host that goes back leaves one cluster and joins the other.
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

/// Copies everything but keys and sessions. Errors: weft would lack a record.
async fn copy_records(bridge: &ClusterBridge) -> CliResult {
    let (mut follower, _) = RecordFollower::load(bridge).await?;
    let mut missing = follower.copy_changes(None).await?;
    missing.extend(follower.queries_of_sessions());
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

/// Errors: a name is not UTF-8, so that Consul's list has another one in its place.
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

/// The free locks whose lock-delay still runs. Only Consul's leader knows them, and names them in the error of a transaction
/// that tries to lock them. Without a session, that transaction always fails.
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
    fn a_session_of_a_mirror_depends_on_its_agent_again() {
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
    fn every_host_that_could_still_use_consul_is_named() {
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
