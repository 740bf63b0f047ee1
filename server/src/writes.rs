//! The write path. A command is timestamped, proposed on the leader, and applied locally before the caller receives the
//! result.
//!
//! If the leader is unreachable, nothing was sent, and the write waits for a new leader until the hold timeout. If the
//! leader fails after the command was sent, the outcome is unknown ([`WriteFailure::Unknown`]), because the next leader
//! may or may not commit the entry. Such a write is never retried, and the client must read before writing again.
//!
//! Commands that would be rejected or would change nothing are not proposed.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::{ProposalPriority, ProposeError, RaftRole};

use crate::check_limits::check_limits;
use crate::command_kinds;
use crate::error::{WriteFailure, write_failure_from_reply};
use crate::forward::PeerCallError;
use crate::metrics;
use crate::reads::READ_STEP_TIMEOUT_MIN;
use crate::server_core::ServerCore;
use crate::write_batches::may_share_call;

/// Grace period for a deposed leader's reply to a forwarded write.
const DEPOSED_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of missed heartbeats after which the leader must respond to a read before a write is forwarded to it.
const MISSED_HEARTBEATS_MAX: u32 = 2;

/// Message of [`WriteFailure::Denied`] when the leader's ACL tables changed after a write's permissions were checked.
/// The caller should catch up, check the permissions again and retry the write.
///
/// The text is part of the protocol between servers: followers of every version compare it, so it must never change.
pub const RIGHTS_OUTDATED: &str = "the rights of the token may have changed";

impl ServerCore {
    /// Timestamps and proposes a command, forwarding it to the leader if necessary, and waits until this server has
    /// applied it.
    ///
    /// Every error except [`WriteFailure::Unknown`] means that nothing was proposed.
    pub(crate) async fn write(&self, command: Command) -> Result<v1::Outcome, WriteFailure> {
        self.write_as(command, "").await
    }

    /// Like [`Self::write`], but records `accessor`, the accessor id of the requesting token, in the log entry.
    /// `accessor` is empty if there is no token.
    pub(crate) async fn write_as(
        &self,
        command: Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteFailure> {
        self.write_checked(command, accessor, None).await
    }

    /// Like [`Self::write_as`], but takes the `acl_index` at which the token's permissions were checked, in case the
    /// local ACL tables are stale. See [`RIGHTS_OUTDATED`].
    ///
    /// The future is boxed so that it is compiled once, with this crate's optimization level instead of the caller's.
    pub(crate) fn write_checked<'a>(
        &'a self,
        command: Command,
        accessor: &'a str,
        acl_index: Option<u64>,
    ) -> BoxFuture<'a, Result<v1::Outcome, WriteFailure>> {
        Box::pin(self.write_at_leader(command, accessor, acl_index))
    }

    async fn write_at_leader(
        &self,
        command: Command,
        accessor: &str,
        acl_index: Option<u64>,
    ) -> Result<v1::Outcome, WriteFailure> {
        let deadline = self.clock.monotonic() + self.hold_timeout();
        let mut stamped = v1::Stamped {
            rights_before_index: acl_index.map_or(0, |index| index + 1),
            accessor: accessor.to_owned(),
            command: Some(command),
            ..v1::Stamped::default()
        };
        loop {
            let attempt = if self.raft.status().role == RaftRole::Leader {
                self.propose_stamped(&mut stamped).await
            } else {
                self.forward(&mut stamped, deadline).await
            };
            match attempt {
                Err(WriteFailure::NoLeader) if self.clock.monotonic() < deadline => {
                    self.wait_for_leader_change(deadline).await
                }
                other => return other,
            }
        }
    }

    /// Proposes a command that originates from the leader. This server must be the leader.
    pub(crate) async fn propose(&self, command: Command) -> Result<v1::Outcome, WriteFailure> {
        let mut stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.propose_stamped(&mut stamped).await
    }

    /// Sets the command's timestamp and term, and proposes it on this server. Takes a reference because cloning the
    /// command costs as much as encoding it.
    pub(crate) async fn propose_stamped(
        &self,
        stamped: &mut v1::Stamped,
    ) -> Result<v1::Outcome, WriteFailure> {
        self.check_permissions_are_current(stamped.rights_before_index)?;
        if let Some(command @ (Command::ConfigEntry(_) | Command::ConfigEntries(_))) =
            &stamped.command
        {
            let command = command.clone();
            stamped.command = Some(Box::pin(self.seal_keys(command)).await?);
        }
        if let Some(Command::Acl(acl)) = &mut stamped.command
            && !acl.secret.is_empty()
        {
            Box::pin(self.seal_token_secret(acl)).await;
        }
        let mut priority = ProposalPriority::Ordinary;
        if let Some(command) = &stamped.command {
            // Reject commands that need a newer cluster version. An older server would halt on the entry, now or after
            // a rollback.
            if let Some(refusal) = self.version_refusal(command) {
                return Ok(refusal);
            }
            if !command_kinds::frees_space(command) {
                self.disk.check().map_err(WriteFailure::DiskFull)?;
            }
            if matches!(command, Command::Register(_) | Command::Txn(_)) {
                check_limits(&self.state(), command).map_err(WriteFailure::TooLarge)?;
            }
            priority = command_kinds::priority(command);
        }
        let begun = self.clock.monotonic();
        stamped.at_millis = self.time.now(begun, self.clock.wall()).get();
        stamped.term = self.raft.status().term;
        // Skip the log for a no-op write. The future is boxed because it is large and rarely needed.
        if !stamped
            .command
            .as_ref()
            .is_some_and(command_kinds::is_leader_only)
            && self.state().outcome_without_change(stamped).is_some()
            && let Some(outcome) = Box::pin(self.confirm_without_change(stamped)).await
        {
            return Ok(outcome);
        }
        let rights_before_index = std::mem::take(&mut stamped.rights_before_index);
        let entry = Bytes::from(stamped.encode_to_vec());
        stamped.rights_before_index = rights_before_index;
        let proposed = self.raft.propose_with(entry, priority).await;
        if proposed.is_ok() {
            let took = self.clock.monotonic().saturating_sub(begun);
            self.metrics.written(metrics::command_name(stamped), took);
        }
        match proposed {
            Ok(applied) => v1::Outcome::decode(applied.reply).map_err(|cause| {
                WriteFailure::Unknown(format!("the reply cannot be read: {cause}"))
            }),
            Err(ProposeError::NotLeader { .. }) => Err(WriteFailure::NoLeader),
            Err(ProposeError::Unknown(why)) => Err(WriteFailure::Unknown(why)),
            Err(cause @ ProposeError::Overloaded { .. }) => {
                Err(WriteFailure::Overloaded(cause.to_string()))
            }
            Err(cause @ ProposeError::TooLarge { .. }) => {
                Err(WriteFailure::TooLarge(cause.to_string()))
            }
            Err(cause) => Err(WriteFailure::Stopped(cause.to_string())),
        }
    }

    /// Returns the outcome for a command that needs a higher cluster version than this server has applied.
    fn version_refusal(&self, command: &Command) -> Option<v1::Outcome> {
        let refusal = weft_catalog::version_refusal(self.state().cluster_version(), command)?;
        Some(v1::Outcome {
            index: 0,
            result: Some(v1::outcome::Result::Refusal(refusal)),
        })
    }

    fn check_permissions_are_current(&self, rights_before_index: u64) -> Result<(), WriteFailure> {
        if rights_before_index == 0 {
            return Ok(());
        }
        let state = self.state();
        // A new leader may not have applied all changes of its predecessor yet.
        if state.acl_index() >= rights_before_index
            || state.leader_term().0 != self.raft.status().term
        {
            return Err(WriteFailure::Denied(RIGHTS_OUTDATED.to_owned()));
        }
        Ok(())
    }

    /// Serves a no-op command as a linearizable read. Returns `None` if the command must be proposed after all.
    async fn confirm_without_change(&self, stamped: &v1::Stamped) -> Option<v1::Outcome> {
        // Wait for all proposed entries, because this write may be intended to undo an earlier write that is still in
        // flight.
        let proposed = self.raft.status().last_log;
        let confirmed = self.raft.read_index().await.ok()?;
        self.raft
            .wait_applied(confirmed.max(proposed), self.hold_timeout())
            .await
            .ok()?;
        self.state().outcome_without_change(stamped)
    }

    async fn forward(
        &self,
        stamped: &mut v1::Stamped,
        deadline: Duration,
    ) -> Result<v1::Outcome, WriteFailure> {
        // An older leader cannot reject a new field: it would drop the field, and apply the rest of the command.
        if let Some(command) = &stamped.command
            && self.version_refusal(command).is_some()
        {
            // Catch up first, because the upgrade may have been finalized a moment ago.
            let caught_up = Box::pin(self.barrier_alone()).await;
            caught_up.map_err(WriteFailure::not_proposed)?;
            if let Some(refusal) = self.version_refusal(command) {
                return Ok(refusal);
            }
        }
        if self.raft.is_leader_silent(MISSED_HEARTBEATS_MAX) {
            self.confirm_leader(deadline).await?;
        }
        let address = self.leader_address().ok_or(WriteFailure::NoLeader)?;
        // Clear the timestamp and term, which the leader sets. This server may have set them in an earlier attempt as
        // leader.
        stamped.at_millis = 0;
        stamped.term = 0;
        let encoded = Bytes::from(stamped.encode_to_vec());
        self.replace_suspect_channel(&address);
        let is_shared = may_share_call(self.state().cluster_version(), stamped, encoded.len());
        let sent = async {
            let forwarder = &self.forwarder;
            if is_shared {
                self.write_batches.write(forwarder, &address, encoded).await
            } else {
                // Box the future, because it is large and the common writes are batched instead.
                Box::pin(forwarder.write(&address, encoded)).await
            }
        };
        // A deposed leader may be frozen and never reply. Allow a grace period, because a leader that stepped down
        // cleanly still replies to accepted writes.
        let deposed = async {
            self.until_deposed(&address).await;
            tokio::time::sleep(DEPOSED_REPLY_TIMEOUT).await;
        };
        let answer = tokio::select! {
            biased;
            answer = sent => answer,
            () = deposed => Err(PeerCallError::Unknown(format!("{address} was replaced before it responded"))),
        };
        let reply = match answer {
            Ok(reply) => reply,
            Err(PeerCallError::NotSent(why)) => {
                tracing::debug!(leader.addr = %address, error = %why, "leader not reached");
                return Err(WriteFailure::NoLeader);
            }
            Err(PeerCallError::Unknown(why)) => {
                return Err(WriteFailure::Unknown(format!(
                    "forwarded to the leader, but {why}"
                )));
            }
        };
        match reply.result {
            Some(v1::write_reply::Result::Outcome(bytes)) => {
                let outcome = v1::Outcome::decode(bytes).map_err(|cause| {
                    WriteFailure::Unknown(format!("the leader's reply cannot be read: {cause}"))
                })?;
                self.wait_until_write_applied(&outcome).await;
                Ok(outcome)
            }
            Some(v1::write_reply::Result::Failure(failure)) => {
                Err(write_failure_from_reply(failure))
            }
            None => Err(WriteFailure::Unknown("the leader's reply was empty".into())),
        }
    }

    /// Checks that the leader is reachable by waiting for its reply to a read, which also replaces a broken connection.
    /// A write on a broken connection would have an unknown outcome and could not be retried.
    async fn confirm_leader(&self, deadline: Duration) -> Result<(), WriteFailure> {
        let left = deadline.saturating_sub(self.clock.monotonic());
        let answer = self
            .leader_confirmations
            .index(left.max(READ_STEP_TIMEOUT_MIN))
            .await;
        answer.map(drop).map_err(WriteFailure::not_proposed)
    }

    /// Waits briefly until a forwarded write is applied here, so that a stale read from this server includes it. The
    /// write has succeeded either way.
    async fn wait_until_write_applied(&self, outcome: &v1::Outcome) {
        let state = self.state();
        if state.index().get() >= outcome.index {
            return;
        }
        let log_index = outcome.index.saturating_sub(state.base());
        drop(state);
        let _ = self
            .raft
            .wait_applied(log_index, Duration::from_secs(2))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_immediate;

    use super::*;
    use crate::config::BootstrapMode;
    use crate::test_servers::start_member;

    #[test]
    fn outdated_permissions_have_the_text_that_released_servers_compare() {
        assert_eq!(RIGHTS_OUTDATED, "the rights of the token may have changed");
    }

    /// Builds a write to a unique key, because a no-op write would not need a proposal permit.
    fn put() -> Command {
        use std::sync::atomic::{AtomicU64, Ordering};
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Command::Kv(v1::KvCommand {
            verb: v1::KvVerb::Set.into(),
            entry: Some(v1::KvEntry {
                key: NEXT.fetch_add(1, Ordering::Relaxed).to_string().into(),
                ..v1::KvEntry::default()
            }),
            ..v1::KvCommand::default()
        })
    }

    fn register() -> Command {
        Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "n1".into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            ..v1::Register::default()
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn batched_forwarded_writes_receive_individual_outcomes() {
        let leader = start_member("s1", BootstrapMode::Alone).await;
        leader.write(register()).await.unwrap();
        let follower = start_member("s2", BootstrapMode::Join).await;
        let core = &follower.parts.core;
        let added = leader.parts.core.raft.add_learner(core.own_peer());
        added.await.unwrap();
        follower.write(put()).await.unwrap();
        let address = core.leader_address().unwrap();
        // Every third write is a compare-and-swap with a wrong index.
        let write = |n: u64| {
            let command = Command::Kv(v1::KvCommand {
                verb: v1::KvVerb::Cas.into(),
                entry: Some(v1::KvEntry {
                    key: format!("together/{n}").into(),
                    modify_index: u64::from(n.is_multiple_of(3)),
                    ..v1::KvEntry::default()
                }),
                ..v1::KvCommand::default()
            });
            let stamped = v1::Stamped {
                command: Some(command),
                ..v1::Stamped::default()
            };
            let encoded = stamped.encode_to_vec().into();
            core.write_batches.write(&core.forwarder, &address, encoded)
        };
        let replies = futures::future::join_all((0..600).map(write)).await;
        for (n, reply) in replies.into_iter().enumerate() {
            let Some(v1::write_reply::Result::Outcome(bytes)) = reply.unwrap().result else {
                panic!("write {n} has failed");
            };
            let applied = v1::outcome::Result::Applied(!n.is_multiple_of(3));
            assert_eq!(v1::Outcome::decode(bytes).unwrap().result, Some(applied));
        }
        follower.shutdown().await;
        leader.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn session_renewals_and_health_updates_succeed_when_overloaded() {
        let leader = start_member("s1", BootstrapMode::Alone).await;
        leader.write(register()).await.unwrap();
        let session = v1::Session {
            id: "lock".into(),
            node: "n1".into(),
            ..v1::Session::default()
        };
        let create = Command::SessionCreate(v1::SessionCreate {
            session: Some(session),
        });
        leader.write(create).await.unwrap();
        let follower = start_member("s2", BootstrapMode::Join).await;
        let peer = follower.parts.core.own_peer();
        leader.parts.core.raft.add_learner(peer).await.unwrap();

        // These writes hold their permits, because they are never polled again.
        let mut in_flight = Vec::new();
        for _ in 0..5_000 {
            let mut write = Box::pin(leader.write(put()));
            if poll_immediate(&mut write).await.is_none() {
                in_flight.push(write);
            }
        }
        for server in [&leader, &follower] {
            let refused = server.write(put()).await;
            assert!(
                matches!(refused, Err(WriteFailure::Overloaded(_))),
                "{refused:?}"
            );
            server.write(register()).await.unwrap();
            let renew = v1::SessionRenew { id: "lock".into() };
            let renewed = server.write(Command::SessionRenew(renew)).await.unwrap();
            let epoch = match &renewed.result {
                Some(v1::outcome::Result::Session(session)) => session.renewal_epoch,
                _ => 0,
            };
            assert!(epoch > 1, "{renewed:?}");
        }
        drop(in_flight);
        leader.write(put()).await.unwrap();
        follower.shutdown().await;
        leader.shutdown().await;
    }
}
