//! Sends the leader's heartbeats.
//!
//! openraft waits for the reply to a heartbeat only as long as its own heartbeat interval. With that interval, leaders
//! whose packets take longer would lose their lease and refuse writes. Therefore openraft's interval is
//! `RaftNodeConfig::reply_timeout`, and heartbeats are triggered here, more often.
//!
//! Never: sends a heartbeat itself; openraft does, if this server leads.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::net::OpenraftHandle;
use crate::status::RaftNodeStatus;

/// Triggers a heartbeat per `period` while this server leads, until Raft stops.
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
