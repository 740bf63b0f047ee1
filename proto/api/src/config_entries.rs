//! Responses of `/v1/config/` and `/v1/txn/config`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::mesh::discovery_chain::ChainRouteSummary;

/// Key in an entry's `Meta` under which `weft apply` records the file that the entry comes from.
pub const APPLIED_FROM: &str = "weft-applied-from";

/// The fields common to all kinds of config entries.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigEntryHeader {
    pub kind: String,
    pub name: String,
    /// Empty for the `default` namespace.
    pub namespace: String,
    pub meta: Option<BTreeMap<String, String>>,
    pub create_index: u64,
    pub modify_index: u64,
}

impl ConfigEntryHeader {
    /// Extracts the header of a stored or validated entry without copying its other fields. Returns an empty header for
    /// `null`.
    #[must_use]
    pub fn of(entry: &Value) -> Self {
        Self::deserialize(entry).unwrap_or_default()
    }

    #[must_use]
    pub fn meta_value(&self, key: &str) -> Option<&str> {
        self.meta.as_ref()?.get(key).map(String::as_str)
    }
}

/// An item of `Sources` in a `service-intentions` entry, without the name of the source.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntentionSourceFields {
    pub peer: Option<String>,
    pub action: Option<String>,
    pub description: Option<String>,
    /// Left untyped, because clients pass permissions through without inspecting them.
    pub permissions: Option<Vec<Value>>,
}

impl IntentionSourceFields {
    /// Deserializes one source from a stored or validated `service-intentions` entry.
    #[must_use]
    pub fn of(source: &Value) -> Self {
        Self::deserialize(source).unwrap_or_default()
    }
}

/// The response to a transaction, or to the dry run of a transaction or of a single write.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigChangeResponse {
    /// Present only in the dry run of a single write.
    pub valid: Option<bool>,
    /// One item for each operation of a transaction, in the same order.
    pub changes: Vec<ConfigEntryChange>,
    pub warnings: Vec<String>,
    pub routes: Vec<PlannedRouteChange>,
    pub decisions: Vec<PlannedDecisionChange>,
    /// `None` if the servers are too old to check gateways.
    pub gateway_problems: Option<Vec<PlannedGatewayProblem>>,
}

/// The effect of one operation of a transaction.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigEntryChange {
    pub kind: String,
    /// Entry name, prefixed with the namespace unless the namespace is `default`.
    pub name: String,
    /// `create`, `update`, `delete` or `none`.
    pub action: String,
}

impl ConfigEntryChange {
    #[must_use]
    pub fn has_effect(&self) -> bool {
        self.action != "none"
    }
}

/// The routes to a service before and after a change.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedRouteChange {
    pub service: String,
    pub callers: Vec<String>,
    pub before: Vec<ChainRouteSummary>,
    pub after: Vec<ChainRouteSummary>,
}

/// A call for which the authorization decision would change.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedDecisionChange {
    pub source: String,
    pub destination: String,
    /// `allow`, `deny` or `permissions`.
    pub after: String,
    pub requests_per_minute: f64,
}

/// A status condition of a route or gateway that would fail.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedGatewayProblem {
    pub kind: String,
    pub name: String,
    pub condition: String,
    pub message: String,
    pub is_error: bool,
}
