//! Triggers the leader's heartbeats.
//!
//! openraft uses its heartbeat interval as the timeout for heartbeat replies. With a short interval, a leader on a slow
//! network would lose its lease and reject writes. openraft's interval is therefore set to
//! `RaftNodeConfig::reply_timeout`, and this module triggers heartbeats more often. openraft does the actual sending,
//! and only if this server is the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::net::OpenraftHandle;
use crate::status::RaftNodeStatus;

/// Triggers a heartbeat every `period` while this server is the leader. Runs until Raft stops.
pub(crate) async fn run(
    raft: OpenraftHandle,
    mut status: watch::Receiver<Arc<RaftNodeStatus>>,
    period: Duration,
) {
    let mut beats = interval(period);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while status.wait_for(|status| status.is_leader()).await.is_ok() {
        beats.tick().await;
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
