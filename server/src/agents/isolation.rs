//! Detects that this server has been without a leader for so long that client agents should use another server.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::server_core::ServerCore;

/// Interval between checks for a known leader.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive checks without a leader after which the server is considered isolated. A normal election
/// finishes sooner.
const LEADERLESS_READS_MAX: u32 = 4;

/// Tracks whether the server is isolated. Uses a watch channel because many blocking queries wait for this state.
pub(super) struct IsolationMonitor(watch::Receiver<bool>);

impl IsolationMonitor {
    /// Spawns a task that monitors `server` until the server stops.
    pub(super) fn watch(server: Arc<ServerCore>) -> Self {
        let (publish, isolated) = watch::channel(false);
        tokio::spawn(async move {
            let mut stop = server.stop.subscribe();
            let mut status = server.raft.watch_status();
            let mut without_leader = 0;
            loop {
                let pause = async {
                    if without_leader == 0 {
                        // An error means that Raft has stopped, which also counts as having no leader.
                        drop(status.wait_for(|status| status.leader.is_none()).await);
                    }
                    tokio::time::sleep(server.clock.until_tick(READ_INTERVAL)).await;
                };
                tokio::select! {
                    biased;
                    _ = stop.wait_for(|stopped| *stopped) => return,
                    () = pause => {}
                }
                without_leader = if server.meta().known_leader {
                    0
                } else {
                    without_leader + 1
                };
                let isolated = without_leader >= LEADERLESS_READS_MAX;
                publish.send_if_modified(|known| std::mem::replace(known, isolated) != isolated);
            }
        });
        Self(isolated)
    }

    /// Resolves as soon as the server is isolated.
    pub(super) async fn until_isolated(&self) {
        if self.0.clone().wait_for(|isolated| *isolated).await.is_err() {
            // The server is shutting down, which already ends all blocking queries.
            std::future::pending::<()>().await;
        }
    }
}
