//! Detects whether the system resolver forwards queries to the agent. A failure to forward is reported as a problem
//! only if forwarding has worked before.
//!
//! No test query is sent while the agent's DNS server is unused, or after forwarding has been confirmed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::Notify;
use weft_config::RuntimeConfig;
use weft_diagnostics::SAMPLE_INTERVAL;
use weft_proto::clock::Clock;

/// Maximum backoff between test queries. It is reached on machines where applications query the agent's DNS port
/// directly.
const PAUSE_MAX: Duration = Duration::from_hours(1);
const RESOLV_CONF: &str = "/etc/resolv.conf";

pub(super) struct ResolverWatch {
    name: String,
    queried: Notify,
    has_forwarded: AtomicBool,
}

impl ResolverWatch {
    pub(super) fn new(config: &RuntimeConfig) -> Self {
        Self {
            name: own_dns_name(config),
            queried: Notify::new(),
            has_forwarded: AtomicBool::new(false),
        }
    }

    /// Records that the agent answered DNS queries in the last sampling interval.
    pub(super) fn note_queries(&self) {
        self.queried.notify_one();
    }

    pub(super) fn has_forwarded(&self) -> bool {
        self.has_forwarded.load(Ordering::Relaxed)
    }

    pub(super) async fn run(&self, clock: &dyn Clock) {
        let at_start = resolver_settings().await;
        self.queried.notified().await;
        // Skip the test if the resolver configuration was just replaced, because the test would not reflect the
        // configuration used by the first queries.
        if resolver_settings().await == at_start || !has_new_settings(clock).await {
            let mut pause = SAMPLE_INTERVAL / 2;
            while tokio::net::lookup_host((self.name.as_str(), 0))
                .await
                .is_err()
            {
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
                self.queried.notified().await;
            }
        }
        self.has_forwarded.store(true, Ordering::Relaxed);
    }
}

/// Returns this node's DNS name, which only the cluster's DNS can resolve.
pub(crate) fn own_dns_name(config: &RuntimeConfig) -> String {
    format!(
        "{}.node.{}",
        config.node.name,
        config.domain.trim_end_matches('.')
    )
}

async fn resolver_settings() -> Option<Vec<u8>> {
    tokio::fs::read(RESOLV_CONF).await.ok()
}

/// Returns `true` if `/etc/resolv.conf` was modified within the last sampling interval.
async fn has_new_settings(clock: &dyn Clock) -> bool {
    let written = tokio::fs::metadata(RESOLV_CONF)
        .await
        .and_then(|file| file.modified());
    let now = UNIX_EPOCH + Duration::from_millis(clock.wall().get());
    written.is_ok_and(|written| written + SAMPLE_INTERVAL > now)
}
