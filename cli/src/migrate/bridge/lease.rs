//! The bridge's lease: a key in weft that stores the status report and ensures that only one bridge runs.
//!
//! The bridge rewrites the key with compare-and-set twice a second. Observers can therefore detect quickly whether the
//! bridge is running without comparing clocks, and a killed bridge can be restarted immediately.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use weft_base::platform;

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::migrate::api::{json_key, send};
use crate::migrate::state::BRIDGE_KEY;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of polls without a heartbeat after which a bridge is considered stopped.
const MISSED_POLLS_MAX: u32 = 15;

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::migrate) struct BridgeReport {
    pub(in crate::migrate) host: String,
    /// Random ID generated each time the bridge starts.
    run: String,
    heartbeat: u64,
    /// Current problems, keyed by the name of the bridge task that reported them.
    pub(in crate::migrate) problems: BTreeMap<String, Vec<String>>,
    /// Locks that are not shared between the two clusters. Only older bridge versions set this field.
    locks: Vec<String>,
    pub(in crate::migrate) only_in_weft: Vec<String>,
    /// Names of the bridge tasks that have completed their first sync.
    #[serde(skip)]
    pub(super) parts_in_step: BTreeSet<&'static str>,
}

pub(in crate::migrate) struct ObservedBridge {
    pub(in crate::migrate) report: BridgeReport,
    pub(in crate::migrate) is_running: bool,
    index: u64,
}

/// Returns the bridge's report and its modify index, or `None` if the key does not exist.
async fn read(weft: &AgentHttpClient) -> Result<Option<(BridgeReport, u64)>, CliFailure> {
    Ok(json_key(weft, BRIDGE_KEY)
        .await?
        .map(|(key, report)| (report, key.modify_index)))
}

/// Watches for heartbeats to determine whether a bridge is running. Returns `None` if no bridge has ever run.
pub(in crate::migrate) async fn observe(
    weft: &AgentHttpClient,
) -> Result<Option<ObservedBridge>, CliFailure> {
    let Some((_, before)) = read(weft).await? else {
        return Ok(None);
    };
    // Require a second heartbeat, because a killed bridge may have had one heartbeat in flight.
    match next_heartbeat(weft, before).await? {
        Some(seen) if seen.is_running => next_heartbeat(weft, seen.index).await,
        seen => Ok(seen),
    }
}

async fn next_heartbeat(
    weft: &AgentHttpClient,
    before: u64,
) -> Result<Option<ObservedBridge>, CliFailure> {
    // Poll instead of using a blocking query, because the response index may be higher than the key's modify index.
    let mut after = None;
    for _ in 0..MISSED_POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        after = read(weft).await?;
        if after.as_ref().is_none_or(|(_, index)| *index != before) {
            break;
        }
    }
    Ok(after.map(|(report, index)| ObservedBridge {
        report,
        is_running: index != before,
        index,
    }))
}

pub(super) struct BridgeLease<'a> {
    weft: &'a AgentHttpClient,
    run: String,
    heartbeat: u64,
    /// Modify index of the lease key, or 0 if the key does not exist.
    index: u64,
}

impl<'a> BridgeLease<'a> {
    /// Acquires the lease. Fails if another bridge is running.
    pub(super) async fn take(weft: &'a AgentHttpClient) -> Result<Self, CliFailure> {
        Self::take_from(weft, observe(weft).await?).await
    }

    /// Like [`Self::take`], but reuses the result of an earlier [`observe`] call.
    pub(super) async fn take_from(
        weft: &'a AgentHttpClient,
        seen: Option<ObservedBridge>,
    ) -> Result<Self, CliFailure> {
        let mut lease = Self {
            weft,
            run: weft_proto::ids::new_uuid(),
            heartbeat: 0,
            index: seen.as_ref().map_or(0, |seen| seen.index),
        };
        let other = match seen.filter(|seen| seen.is_running) {
            Some(seen) => Some(seen.report.host),
            None => lease.send_heartbeat(BridgeReport::default()).await?,
        };
        other.map_or(Ok(lease), |host| {
            Err(CliFailure::new(
                CliExit::Conflict,
                format!("a bridge is already running on {host}; nothing was changed"),
            ))
        })
    }

    /// Renews the lease in a loop. Returns only if the lease is lost, for example to another bridge.
    pub(super) async fn keep(&mut self, report: &RefCell<BridgeReport>) -> CliFailure {
        loop {
            let current = report.borrow().clone();
            // Ignore request errors here. The other bridge tasks report when weft is unreachable.
            if let Ok(Some(host)) = self.send_heartbeat(current).await {
                return CliFailure::new(
                    CliExit::Conflict,
                    format!(
                        "this bridge has ended, because it was replaced or finished meanwhile ({host})"
                    ),
                );
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Writes one heartbeat. If another bridge holds the lease, returns the host name of that bridge.
    async fn send_heartbeat(&mut self, report: BridgeReport) -> Result<Option<String>, CliFailure> {
        self.heartbeat += 1;
        let host = platform::host_name();
        let report = BridgeReport {
            host,
            run: self.run.clone(),
            heartbeat: self.heartbeat,
            ..report
        };
        send(
            self.weft,
            Method::PUT,
            &format!("/v1/kv/{BRIDGE_KEY}"),
            &[("cas", &self.index.to_string())],
            &json!(report),
        )
        .await?;
        // Check ownership by reading back the run ID, because an earlier write may have succeeded even though its
        // response was lost.
        match read(self.weft).await? {
            Some((stored, index)) if stored.run == self.run => {
                self.index = index;
                Ok(None)
            }
            other => Ok(Some(other.map_or_else(
                || "its key is gone".to_owned(),
                |(stored, _)| stored.host,
            ))),
        }
    }
}
