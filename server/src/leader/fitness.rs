//! Transfers leadership to a healthy server when the leader's disk is nearly full or its clock is wrong.
//!
//! The leader stays in place if no healthy server is available.

use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_raft::{RaftMember, RaftNodeStatus};

use crate::member_calls::greet_members;
use crate::server_core::ServerCore;
use crate::time::agreed_clock::clocks_agree;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed leadership transfer. Each attempt stalls the writes that would still succeed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(server: &ServerCore) {
    loop {
        tokio::time::sleep(server.clock.until_tick(CHECK_INTERVAL)).await;
        let Some(fault) = own_fault(server) else {
            continue;
        };
        let status = server.raft.status();
        let candidates = candidates(&status, server.config.max_trailing_logs);
        let fit = greet_members(server, &candidates)
            .filter(|(_, hello)| ready(is_fit(hello, server.clock.wall())));
        // Check the fault again, because a clock briefly appears wrong when all clocks are adjusted at the same time.
        let Some((id, hello)) = pin!(fit)
            .next()
            .await
            .filter(|_| own_fault(server).is_some())
        else {
            continue;
        };
        tracing::warn!(reason = "raft.leader_unfit", fault, server.name = %hello.node_name, "transferring leadership to a healthy server");
        server.metrics.unfit_handovers.inc();
        if let Err(cause) = server.raft.transfer_leader(Some(id)).await {
            tracing::warn!(error = %cause, "the leadership transfer failed");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn own_fault(server: &ServerCore) -> Option<&'static str> {
    let disk = server.disk.check().is_err().then_some("disk");
    disk.or_else(|| server.agreed_clock.is_wrong().then_some("clock"))
}

/// Returns the other voters that lag by at most `lag_max` entries.
pub(crate) fn candidates(status: &RaftNodeStatus, lag_max: u64) -> Vec<&RaftMember> {
    let keeps_up = |matched: u64| matched.saturating_add(lag_max) >= status.last_log;
    status
        .other_members()
        .filter(|member| member.voter && member.matched.is_some_and(keeps_up))
        .collect()
}

/// Returns `true` if the server has free disk space and its clock agrees with `now`, the majority's time.
pub(crate) fn is_fit(hello: &v1::HelloReply, now: UnixMillis) -> bool {
    !hello.disk_is_full && clocks_agree(UnixMillis(hello.wall_millis), now)
}
