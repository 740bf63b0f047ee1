//! Sends the leader's heartbeats.
//!
//! openraft waits for the reply to a heartbeat only as long as its own heartbeat interval. With that interval, leaders
//! whose packets take longer would lose their lease and refuse writes. Therefore openraft's interval is
//! [`RaftNodeConfig::reply_timeout`], and heartbeats are triggered here, more often.
//!
//! Never: sends a heartbeat itself; openraft does, if this server leads.

use tokio::time::{MissedTickBehavior, interval};

use crate::config::RaftNodeConfig;
use crate::net::OpenraftHandle;

/// Triggers a heartbeat per interval until Raft stops.
pub(crate) async fn send_until_stopped(raft: OpenraftHandle, config: RaftNodeConfig) {
    let mut beats = interval(config.heartbeat_scaled());
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        beats.tick().await;
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
