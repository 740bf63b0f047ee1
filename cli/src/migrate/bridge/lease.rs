//! The bridge's key in weft: its report, and the proof that only one bridge runs.
//!
//! The bridge rewrites the key by compare-and-set twice a second. So others see within moments whether it runs, without
//! comparing clocks, and a bridge that was killed can be started again at once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::migrate::{get, send};
use crate::output::field_text;

pub(in crate::migrate) const BRIDGE_KEY: &str = "weft/migrate/bridge";
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a heartbeat after which a bridge counts as stopped.
const SILENCE: &str = "3s";

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::migrate) struct BridgeReport {
    pub(in crate::migrate) host: String,
    /// Differs between starts.
    run: String,
    heartbeat: u64,
    /// By the part that has them.
    pub(in crate::migrate) problems: BTreeMap<String, Vec<String>>,
    /// Keys that a session holds in either cluster.
    pub(in crate::migrate) locks: Vec<String>,
    pub(in crate::migrate) only_in_weft: Vec<String>,
    /// How many parts have completed their first round.
    #[serde(skip)]
    pub(super) parts_in_step: usize,
}

pub(in crate::migrate) struct ObservedBridge {
    pub(in crate::migrate) report: BridgeReport,
    pub(in crate::migrate) is_running: bool,
    index: u64,
}

/// The JSON in the value of the first key of a response.
pub(in crate::migrate) fn json_value(keys: &Value) -> Value {
    let bytes = STANDARD
        .decode(field_text(&keys[0], "Value"))
        .unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// The report and its index; `None`: there is no key.
async fn read(
    weft: &AgentHttpClient,
    query: &[(&str, &str)],
) -> Result<Option<(BridgeReport, u64)>, CliFailure> {
    let keys = get(weft, &format!("/v1/kv/{BRIDGE_KEY}"), query).await?;
    Ok(keys[0]["ModifyIndex"].as_u64().map(|index| {
        (
            serde_json::from_value(json_value(&keys)).unwrap_or_default(),
            index,
        )
    }))
}

/// Waits for a heartbeat; `None`: no bridge has run.
pub(in crate::migrate) async fn observe(
    weft: &AgentHttpClient,
) -> Result<Option<ObservedBridge>, CliFailure> {
    let Some((_, before)) = read(weft, &[]).await? else {
        return Ok(None);
    };
    let after = read(weft, &[("index", &before.to_string()), ("wait", SILENCE)]).await?;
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
    /// Index of the key; 0: it does not exist.
    index: u64,
}

impl<'a> BridgeLease<'a> {
    /// Errors: another bridge runs.
    pub(super) async fn take(weft: &'a AgentHttpClient) -> Result<Self, CliFailure> {
        let seen = observe(weft).await?;
        let mut lease = Self {
            weft,
            run: weft_proto::ids::new_uuid(),
            heartbeat: 0,
            index: seen.as_ref().map_or(0, |seen| seen.index),
        };
        let other = match seen.filter(|seen| seen.is_running) {
            Some(seen) => Some(seen.report.host),
            None => lease.beat(BridgeReport::default()).await?,
        };
        other.map_or(Ok(lease), |host| {
            Err(CliFailure::new(
                CliExit::Conflict,
                format!("a bridge runs already, on {host}; nothing was changed"),
            ))
        })
    }

    /// Returns only if another bridge has taken over.
    pub(super) async fn keep(&mut self, report: &RefCell<BridgeReport>) -> CliFailure {
        loop {
            let current = report.borrow().clone();
            // If weft does not answer, the other parts report that.
            if let Ok(Some(host)) = self.beat(current).await {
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

    /// Returns the host of another bridge if that one has the key.
    async fn beat(&mut self, report: BridgeReport) -> Result<Option<String>, CliFailure> {
        self.heartbeat += 1;
        let host = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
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
        // The stored run decides: an earlier write may have succeeded although its response was lost.
        match read(self.weft, &[]).await? {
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
