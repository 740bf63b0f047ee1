//! Leader task that verifies that all replicas have identical state by comparing state hashes.
//!
//! The hash reported by a quorum is considered correct, even if the leader's own hash differs.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use futures::{Stream, StreamExt};
use weft_catalog::HASH_FORM;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::{RaftId, RaftMember};

use crate::forward::ServerRpcClient;
use crate::member_calls::call_members;
use crate::server_core::ServerCore;

const COMPARE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of applied entries that triggers a comparison before the interval has elapsed.
const COMPARE_AFTER_ENTRIES: u64 = 16_384;

/// Compares the states periodically, or sooner after many entries. Skips the comparison if nothing has changed.
pub(super) async fn run(server: &ServerCore) {
    let every = server.config.compare_states_interval;
    // Start at index 0, because the previous leader may not have verified its last changes.
    let mut last = (server.clock.monotonic(), 0);
    loop {
        tokio::time::sleep(server.clock.until_tick(every.min(COMPARE_CHECK_INTERVAL))).await;
        let now = server.clock.monotonic();
        let index = server.state().index().get();
        let entries = index.saturating_sub(last.1);
        let many = last.1 > 0 && entries >= COMPARE_AFTER_ENTRIES;
        let due = many || now.saturating_sub(last.0) >= every;
        if entries == 0 || !due {
            continue;
        }
        // The log entry written by a comparison does not trigger another comparison. A failed comparison is retried in
        // the next round.
        last = (now, compare(server).await.unwrap_or(last.1));
    }
}

/// Requests the hash of the newest state from all members. Returns the index up to which the states are verified.
async fn compare(server: &ServerCore) -> Option<u64> {
    let status = server.raft.status();
    let others: Vec<_> = status.other_members().collect();
    let state = server.state();
    let at_index = state.index().get();
    let ours = state.hash();
    if others.is_empty() {
        return Some(at_index);
    }
    drop(state);
    let digest = async move |mut client: ServerRpcClient| {
        client.digest(v1::DigestRequest { at_index }).await
    };
    let answers = call_members(server, &others, digest)
        .filter(|(_, reply)| ready(reply.known && reply.hash_form == HASH_FORM))
        .map(|(id, reply)| (id, reply.hash));
    let (verdict, hashes) = first_verdict(ours, &status.members, answers).await;
    for member in &others {
        if let Some(theirs) = hashes
            .get(&member.peer.id)
            .filter(|theirs| **theirs != ours)
        {
            server.metrics.state_mismatch();
            tracing::error!(
                reason = "state.mismatch", catalog.index = at_index, server.name = %member.peer.name,
                ours = %format_args!("{ours:#018x}"), theirs = %format_args!("{theirs:#018x}"),
                "a server's state differs from the leader's"
            );
        }
    }
    match verdict {
        StateVerdict::LeaderConfirmed => {
            let command = Command::StateHash(v1::StateHash {
                at_index,
                hash: ours,
                hash_form: HASH_FORM,
            });
            let outcome = super::propose(server, "agreement", command).await;
            // Treat the `StateHash` entry itself as verified, unless other entries were applied before it.
            outcome.map(|outcome| {
                let alone = outcome.index == at_index.saturating_add(1);
                if alone { outcome.index } else { at_index }
            })
        }
        StateVerdict::LeaderDiverged => {
            let why = format!(
                "state.mismatch: this server's state at catalog index {at_index} differs from that of a quorum; if that happens again after a restart, move its raft folder away so that it joins as a new server"
            );
            server.failed.send_replace(Some(why));
            None
        }
        StateVerdict::Unknown => {
            tracing::debug!(
                catalog.index = at_index,
                answers = hashes.len(),
                "no quorum confirmed one state"
            );
            None
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum StateVerdict {
    /// A quorum of voters has the same state as this leader.
    LeaderConfirmed,
    /// A quorum has a different state.
    LeaderDiverged,
    /// Too few members responded, or no state has a quorum.
    Unknown,
}

/// Returns a verdict as soon as enough members have replied. Replicas retain only their newest hashes, so the other
/// members could discard theirs while the leader waits for an unresponsive member.
async fn first_verdict(
    ours: u64,
    members: &[RaftMember],
    answers: impl Stream<Item = (RaftId, u64)>,
) -> (StateVerdict, BTreeMap<RaftId, u64>) {
    let mut answers = pin!(answers);
    let mut hashes = BTreeMap::new();
    loop {
        let verdict = compare_hashes(ours, members, &hashes);
        if verdict != StateVerdict::Unknown {
            return (verdict, hashes);
        }
        match answers.next().await {
            Some((id, hash)) => hashes.insert(id, hash),
            None => return (verdict, hashes),
        };
    }
}

/// Compares this leader's hash with the `hashes` reported by the other members.
fn compare_hashes(
    ours: u64,
    members: &[RaftMember],
    hashes: &BTreeMap<RaftId, u64>,
) -> StateVerdict {
    let voters = || members.iter().filter(|m| m.voter);
    let quorum = voters().count() / 2 + 1;
    let mut votes = BTreeMap::from([(ours, 1)]);
    for hash in voters().filter_map(|m| hashes.get(&m.peer.id)) {
        *votes.entry(*hash).or_insert(0) += 1;
    }
    match votes.into_iter().find(|(_, count)| *count >= quorum) {
        Some((hash, _)) if hash == ours => StateVerdict::LeaderConfirmed,
        Some(_) => StateVerdict::LeaderDiverged,
        None => StateVerdict::Unknown,
    }
}

#[cfg(test)]
mod tests;
