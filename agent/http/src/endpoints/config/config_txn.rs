//! Handler for `PUT /v1/txn/config`, which atomically writes and deletes multiple config entries.
//!
//! Operations that would change nothing are skipped. Authorization and validation are the same as for `/v1/config`,
//! except that a dry run only requires read permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use weft_catalog::acl::AclAccess;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::{ChangeQuery, ChangedKind, ReadConsistency};
use weft_proto::json::decode::same_name;
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::v1::{self, ConfigEntryVerb, stamped::Command};

use super::config_entry::{
    authorized_entry, chain_warnings_in, check_cluster_version, entry_key,
    ignored_setting_warnings, intention_policy, require_access, written_json,
};
use super::config_plan;
use super::gateway_problems::GatewayCheck;
use super::proxy_wait::{ConcernedProxies, ProxyWait};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const OPERATIONS_MAX: usize = 1_024;

/// A single operation in the request: `{"Verb": "set" | "delete", "Entry": {…}, "Index": …}`.
struct EntryOperation {
    kind: Kind,
    name: String,
    /// The new entry, or `None` for a deletion.
    entry: Option<Arc<ParsedConfigEntry>>,
    /// Expected modify index of the stored entry. A value of 0 requires that the entry does not exist.
    expected: Option<u64>,
}

pub(crate) async fn put(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let is_dry_run = config_plan::is_requested(&call)?;
    let body = written_json(&mut call, &schemas::mesh::ENTRY_OPERATION).await?;
    let mut warnings = Vec::new();
    let access = if is_dry_run {
        AclAccess::Read
    } else {
        AclAccess::Write
    };
    let operations = operations(&call, &body, access, &mut warnings)?;
    let requested: Vec<_> = operations
        .iter()
        .map(|operation| (operation.kind, operation.name.to_ascii_lowercase()))
        .collect();
    let wait = ProxyWait::prepare(&call)?;
    call.barrier(ReadConsistency::Default).await?;
    let before = call.api.deps.backend.state();
    let planned = operations.iter().map(|operation| operation.plan(&before));
    let (actions, changes): (Vec<_>, Vec<_>) =
        planned.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
    let changed = operations
        .iter()
        .zip(&changes)
        .filter(|(_, change)| change.is_some());
    let changed: Vec<_> = changed
        .map(|(operation, _)| (operation.kind, operation.name.clone()))
        .collect();
    let command = Command::ConfigEntries(v1::ConfigEntryBatch {
        changes: changes.into_iter().flatten().collect(),
    });
    check_cluster_version(&call, &command)?;
    let after = before.preview(command.clone())?;
    for entry in operations
        .iter()
        .filter_map(|operation| operation.entry.as_ref())
    {
        warnings.extend(ignored_setting_warnings(entry));
        warnings.extend(chain_warnings_in(&after, &call, entry));
    }
    let write_changes = |json: &mut JsonWriter| {
        json.key("Changes").list(
            operations.iter().zip(&actions),
            |json, (operation, action)| {
                json.object(|json| {
                    json.key("Kind").string(operation.kind.as_str());
                    json.key("Name").string(&operation.name);
                    json.key("Action").string(action);
                });
            },
        );
    };
    if is_dry_run {
        let check = GatewayCheck {
            requested: requested.into_iter().collect(),
            intention_policy: intention_policy(&call),
            knows_certificates: call.origin_datacenter().is_none(),
        };
        let old = Arc::clone(&before);
        let new = after.clone();
        let problems = tokio::task::spawn_blocking(move || check.problems(&old, &new)).await;
        let problems =
            problems.map_err(|error| ApiError::internal("config.plan", error.to_string()))?;
        let first = |json: &mut JsonWriter| {
            write_changes(json);
            json.key("GatewayProblems")
                .list(&problems, |json, problem| problem.write(json, &call));
        };
        return config_plan::plan_reply(&call, before, after, changed, warnings, first).await;
    }
    if !changed.is_empty() {
        if call.write(command).await?.result != Some(v1::outcome::Result::Applied(true)) {
            return Err(changed_since("one of the entries"));
        }
        tracing::info!(
            config.changes = changed.len(),
            "config entries written together"
        );
    }
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            write_changes(json);
            json.key("Warnings").strings(&warnings);
        });
    });
    // Also wait for unchanged entries, so that a retried request still reports proxies that have not caught up.
    let requested = [requested, own_changes(&call)].concat();
    let concerned = match &requested[..] {
        [] => ConcernedProxies::Nothing,
        _ if changed.len() > 1 => ConcernedProxies::All,
        entries => ConcernedProxies::OfEntries(entries),
    };
    wait.finish(&call, reply, concerned).await
}

/// Returns the entries that the caller's token changed in the last hour, if `?own-changes` is set. This covers entries
/// that an earlier attempt pruned, which a retried request no longer lists.
fn own_changes(call: &ApiCall) -> Vec<(Kind, String)> {
    const PERIOD_MILLIS: u64 = 3_600_000;
    let deps = &call.api.deps;
    let Some(observer) = deps
        .observer
        .as_ref()
        .filter(|_| call.query.has("own-changes"))
    else {
        return Vec::new();
    };
    let query = ChangeQuery {
        kind: Some(ChangedKind::ConfigEntry),
        limit: usize::MAX,
        ..ChangeQuery::default()
    };
    let since = deps.clock.wall().get().saturating_sub(PERIOD_MILLIS);
    let changes = observer.changes(&query).changes.into_iter();
    let own = changes
        .filter(|change| change.at_millis >= since && change.accessor == call.guard.accessor());
    own.filter_map(|change| {
        let (kind, name) = change.name.split_once('/')?;
        Some((Kind::parse(kind).ok()?, name.to_owned()))
    })
    .collect()
}

fn operations(
    call: &ApiCall,
    body: &Value,
    access: AclAccess,
    warnings: &mut Vec<String>,
) -> Result<Vec<EntryOperation>, ApiError> {
    let invalid =
        |text: String| ApiError::bad_request("config.txn", format!("{text}. Nothing was written"));
    let items = body
        .as_array()
        .filter(|items| items.len() <= OPERATIONS_MAX);
    let items = items.ok_or_else(|| {
        invalid(format!(
            "the body must be a list of at most {OPERATIONS_MAX} operations"
        ))
    })?;
    let mut operations = Vec::new();
    let mut named = BTreeSet::new();
    for (at, item) in items.iter().enumerate() {
        let object = JsonObject::root(item).ok();
        let field = |name: &str| {
            let value = object.as_ref().and_then(|object| object.get(name));
            value.unwrap_or(&Value::Null)
        };
        let text = |name: &str| {
            let members = field("Entry").as_object().into_iter().flatten();
            members
                .filter(|(key, _)| same_name(key, name))
                .find_map(|(_, value)| value.as_str())
                .unwrap_or_default()
        };
        let (kind, name, entry) = match field("Verb").as_str() {
            Some("set") => {
                let read = authorized_entry(call, field("Entry"), access);
                let (entry, expired) = read.map_err(|refusal| {
                    refusal.with_subject(&match (text("Kind"), text("Name")) {
                        ("", "") => format!("the Entry of operation {at}"),
                        (kind, name) => format!("{kind}/{name}"),
                    })
                })?;
                warnings.extend(expired);
                (entry.kind, entry.name.clone(), Some(entry))
            }
            Some("delete") if !text("Name").is_empty() => {
                let kind = Kind::parse(text("Kind"))
                    .map_err(|why| invalid(format!("operation {at}: {why}")))?;
                let entry = JsonObject::at(field("Entry"), format!("[{at}].Entry"))?;
                let namespace = entry.text("Namespace")?;
                let written = Some(namespace.as_str()).filter(|text| !text.is_empty());
                let key = entry_key(written.unwrap_or(call.namespace()), kind, text("Name"))?;
                require_access(call, kind, &call.qualified_name(&key), access)?;
                (kind, key, None)
            }
            _ => {
                return Err(invalid(format!(
                    "operation {at} needs the Verb set or delete, and an Entry with Kind and Name"
                )));
            }
        };
        let expected = field("Index").as_u64();
        if expected.is_none() && !field("Index").is_null() {
            return Err(invalid(format!(
                "the Index of operation {at} is not a whole number"
            )));
        }
        if !named.insert((kind, name.to_ascii_lowercase())) {
            return Err(invalid(format!("{kind}/{name} is listed twice")));
        }
        operations.push(EntryOperation {
            kind,
            name,
            entry,
            expected,
        });
    }
    let shared = operations
        .iter()
        .filter(|operation| operation.kind.is_shared())
        .count();
    let is_across = call.api.deps.primary.is_some() || call.origin_datacenter().is_some();
    if is_across
        && shared > 0
        && let Some(own) = operations
            .iter()
            .find(|operation| !operation.kind.is_shared())
    {
        return Err(invalid(format!(
            "{}/{} is stored in this datacenter, but other entries are stored in the primary datacenter: write them in separate requests",
            own.kind, own.name
        )));
    }
    Ok(operations)
}

impl EntryOperation {
    /// Returns the action that this operation would perform on `state` (`create`, `update`, `delete` or `none`), and
    /// its command unless the operation is a no-op.
    fn plan(
        &self,
        state: &CatalogState,
    ) -> Result<(&'static str, Option<v1::ConfigEntryCommand>), ApiError> {
        let trace = ReadTrace::off();
        let stored = state.read(&trace).config_entry(self.kind, &self.name).rows;
        let modify_index = stored.map_or(0, |stored| stored.modify_index);
        if self
            .expected
            .is_some_and(|expected| expected != modify_index)
        {
            return Err(changed_since(&format!("{}/{}", self.kind, self.name)));
        }
        let (action, verb, row) = match (stored, &self.entry) {
            (None, None) => return Ok(("none", None)),
            (Some(stored), Some(entry)) if stored.hash() == entry.hash() => {
                return Ok(("none", None));
            }
            (None, Some(entry)) => ("create", ConfigEntryVerb::Cas, entry.row()),
            (Some(_), Some(entry)) => ("update", ConfigEntryVerb::Cas, entry.row()),
            (Some(stored), None) => {
                let row = v1::ConfigEntry {
                    kind: self.kind.as_str().to_owned(),
                    name: stored.name.clone(),
                    ..v1::ConfigEntry::default()
                };
                ("delete", ConfigEntryVerb::DeleteCas, row)
            }
        };
        let entry = Some(v1::ConfigEntry {
            modify_index,
            ..row
        });
        Ok((
            action,
            Some(v1::ConfigEntryCommand {
                verb: verb.into(),
                entry,
            }),
        ))
    }
}

fn changed_since(what: &str) -> ApiError {
    let text = format!("{what} has changed since it was read. Nothing was written: try again");
    ApiError::new(http::StatusCode::CONFLICT, "config.txn.changed", text)
}
