//! Detects that the container runtime loads plugins from a directory other than `cni.binDir`, even though `cni.binDir`
//! contains all the plugins.
//!
//! Only the kubelet's Events reveal this misconfiguration. Any cluster user can create an Event, so an Event counts
//! only while the runtime has never called the plugin.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams};
use weft_pod_records::node_files::{PLUGIN_CALLED, RUN_DIR};

use super::PLUGIN;

const PAUSE: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of times that the Events are polled after a pod's network namespace was created or removed without a call to
/// the plugin.
const READS_MAX: u32 = 10;
const PAGE_LENGTH: u32 = 500;

/// Waits until the runtime reports that it cannot find `program`, and returns the runtime's error. Never returns once
/// the runtime has called the plugin.
pub(super) async fn plugin_not_found(program: &Path, netns_dir: &Path, node: &str) -> String {
    let mut networks_changed = modified(netns_dir);
    let mut reads_left = 0;
    loop {
        tokio::time::sleep(PAUSE).await;
        if Path::new(RUN_DIR).join(PLUGIN_CALLED).exists() {
            return std::future::pending().await;
        }
        if std::mem::replace(&mut networks_changed, modified(netns_dir)) != networks_changed {
            reads_left = READS_MAX;
        }
        let Some(copied) = modified(program).filter(|_| reads_left > 0) else {
            continue;
        };
        reads_left -= 1;
        match tokio::time::timeout(REQUEST_TIMEOUT, read_events(node, copied)).await {
            Ok(Ok(Some(error))) => return error,
            Ok(Ok(None)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot read the kubelet's Events"),
            Err(error) => tracing::warn!(%error, "cannot read the kubelet's Events"),
        }
    }
}

fn modified(path: &Path) -> Option<Timestamp> {
    path.metadata().ok()?.modified().ok()?.try_into().ok()
}

async fn read_events(node: &str, copied: Timestamp) -> kube::Result<Option<String>> {
    let events = Api::<Event>::all(kube::Client::try_default().await?);
    let mut selection = ListParams::default()
        .fields("reason=FailedCreatePodSandBox")
        .limit(PAGE_LENGTH);
    loop {
        let page = events.list(&selection).await?;
        let found = page
            .iter()
            .find_map(|event| runtime_error(event, node, copied))
            .map(str::to_owned);
        selection.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if found.is_some() || selection.continue_token.is_none() {
            return Ok(found);
        }
    }
}

/// Returns the "failed to find plugin" part of the Event's message, if the Event is from `node` and newer than
/// `copied`. Both timestamps come from the node's clock.
fn runtime_error<'a>(event: &'a Event, node: &str, copied: Timestamp) -> Option<&'a str> {
    let message = event.message.as_deref()?;
    let start = message.find(&format!("failed to find plugin \"{PLUGIN}\""))?;
    (event.source.as_ref()?.host.as_deref()? == node && event.last_timestamp.as_ref()?.0 > copied)
        .then(|| &message[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_and_events_for_other_nodes_or_plugins_are_ignored() {
        let counts = |plugin: &str, node: &str, time: &str| {
            let event = serde_json::json!({
                "source": {"host": node},
                "lastTimestamp": format!("2026-01-01T{time}Z"),
                "message": format!("failed (add): failed to find plugin {plugin:?} in path [/bin]"),
            });
            let copied = "2026-01-01T10:00:00Z".parse().unwrap();
            runtime_error(&serde_json::from_value(event).unwrap(), "node1", copied).is_some()
        };
        assert!(counts(PLUGIN, "node1", "10:00:01"));
        assert!(!counts(PLUGIN, "node1", "09:59:59"));
        assert!(!counts(PLUGIN, "node2", "10:00:01"));
        assert!(!counts("bridge", "node1", "10:00:01"));
    }
}
