//! Handlers for `/v1/canary/…`, a weft extension. A canary gradually shifts a service's traffic to a new version.
//!
//! The handlers serialize canaries and write the canary config entry. The leader reads that entry and adjusts the
//! traffic split.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use serde_json::{Map, Value};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::canary::{
    CanaryAction, CanaryChange, CanaryCounts, CanaryEntry, CanaryFacts, CanaryFigures,
    CanaryRequest, CanaryTraffic, CanaryWait, change_canary, next_action, p99, plan_canary,
};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::{CANARY_MIN_VERSION, CatalogState, FINALIZE_HINT, ReadTrace};
use weft_cluster::ReadConsistency;
use weft_proto::duration;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;
use weft_proto::v1::{self, ConfigEntryVerb, outcome, stamped::Command};

use crate::endpoints::ui::observation::{ExpectedNodes, observe, write_decimal};
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Maximum number of check-and-set attempts for a user-initiated change.
const WRITES_MAX: usize = 4;
const SPLITTER_INTERVAL: Duration = Duration::from_millis(20);
const SPLITTER_TIMEOUT: Duration = Duration::from_secs(10);
const NAME_MISSING: &str = "Missing service name";

/// Progress of the canary's current step.
struct CanaryProgress {
    counts: CanaryCounts,
    wait: CanaryWait,
}

pub(crate) async fn start(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name(NAME_MISSING)?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Write)?;
    let body = match call.optional_json(&schemas::STRICT).await? {
        Value::Null => Value::Object(Map::new()),
        body => body,
    };
    let mut request = CanaryRequest::parse(&body)
        .map_err(|error| ApiError::bad_request("canary.setting", error.to_string()))?;
    if !request.to_service.is_empty() {
        let own = ServiceName::parse(&service).namespace();
        request.to_service = ServiceName::parse_in(own, &request.to_service)
            .key()
            .into_owned();
        let name = request.to_service.as_bytes();
        call.guard
            .require(AclResource::Service, name, AclAccess::Read)?;
    }
    let state = fresh_state(&call).await?;
    if state.cluster_version() < CANARY_MIN_VERSION {
        let text = format!("the cluster version does not support canaries: {FINALIZE_HINT}");
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "canary.servers_outdated",
            text,
        ));
    }
    let now = call.api.deps.backend.cluster_time();
    let canary = plan_canary(&state, &service, &request, now)?;
    let known = entry_of(&state, &service);
    let modify_index = known.map_or(0, |entry| entry.modify_index);
    if !write(&call, &service, &canary, modify_index).await? {
        return Err(contended(&service));
    }
    tracing::info!(service.name = %service, canary.version = canary.target.label(&service), "canary started");
    Ok(shown(&service, &canary))
}

pub(crate) async fn pause(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, CanaryChange::Pause).await
}

pub(crate) async fn resume(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, CanaryChange::Resume).await
}

pub(crate) async fn promote(call: ApiCall) -> Result<ApiReply, ApiError> {
    let is_full = match call.query.get("full") {
        None => false,
        Some("") => true,
        Some(text) => parse_bool(text).ok_or_else(|| {
            let text = format!("full {text:?} is not true or false");
            ApiError::bad_request("canary.setting", text)
        })?,
    };
    let how = if is_full {
        CanaryChange::PromoteFully
    } else {
        CanaryChange::Promote
    };
    change(call, how).await
}

pub(crate) async fn abort(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, CanaryChange::Abort).await
}

async fn change(call: ApiCall, change: CanaryChange) -> Result<ApiReply, ApiError> {
    let service = call.required_name(NAME_MISSING)?;
    // Retry on conflict, because the leader may update the entry concurrently.
    for _ in 0..WRITES_MAX {
        let state = fresh_state(&call).await?;
        let entry = known_entry(&state, &service)?;
        let now = call.api.deps.backend.cluster_time();
        let next = change_canary(&entry.name, canary_of(&entry)?, change, now)?;
        if write(&call, &entry.name, &next, entry.modify_index).await? {
            tracing::info!(service.name = %entry.name, canary.change = ?change, "canary changed by a user");
            if matches!(change, CanaryChange::Abort) {
                wait_for_splitter(&call, &service).await;
            }
            return Ok(shown(&entry.name, &next));
        }
    }
    Err(contended(&service))
}

/// Waits until the leader has written the canary's traffic share to the splitter. Until then, the leader would
/// overwrite manual changes to the splitter.
async fn wait_for_splitter(call: &ApiCall, service: &str) {
    let is_pending = || {
        known_entry(&call.api.deps.backend.state(), service)
            .is_ok_and(|entry| canary_of(&entry).is_ok_and(|canary| canary.pending))
    };
    let written = async {
        while is_pending() {
            tokio::time::sleep(SPLITTER_INTERVAL).await;
        }
    };
    // Ignore a timeout, because the canary has already been aborted.
    let _ = tokio::time::timeout(SPLITTER_TIMEOUT, written).await;
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entries(Kind::Canary);
        let visible = answer.rows.iter().filter(|entry| {
            let name = entry.name.as_bytes();
            call.lists(entry.service_name()) && call.guard.may_read(AclResource::Service, name)
        });
        let canaries = visible.filter_map(|entry| match &entry.body {
            ConfigEntryBody::Canary(canary) => Some((&entry.name, canary)),
            _ => None,
        });
        let reply = ApiReply::json_from(|json| {
            json.list(canaries, |json, (name, canary)| {
                json.object(|json| write_canary_fields(json, name, canary, None));
            });
        });
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

pub(crate) async fn status(call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name(NAME_MISSING)?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Read)?;
    let state = fresh_state(&call).await?;
    let entry = known_entry(&state, &service)?;
    let canary = canary_of(&entry)?;
    if !canary.is_active() || call.api.deps.observer.is_none() {
        return Ok(shown(&entry.name, canary));
    }
    let wall = call.api.deps.clock.wall();
    let mut traffic = CanaryTraffic::default();
    let mut coverage = None;
    for query in CanaryTraffic::queries(&entry.name, canary, wall) {
        let queried = query.service.clone();
        let request = v1::ObserveRequest {
            traffic: Some(query),
            ..v1::ObserveRequest::default()
        };
        let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
        traffic.add(&entry.name, canary, &queried, &found.reply.calls);
        coverage = Some(found);
    }
    let now = call.api.deps.backend.cluster_time();
    let progress = {
        let trace = ReadTrace::off();
        let step = CanaryTraffic::step_at(wall);
        let reader = state.read(&trace);
        let facts = CanaryFacts::read(reader, &entry.name, canary, Some(&traffic), now, step);
        CanaryProgress {
            counts: facts.counts(canary),
            wait: match next_action(&entry.name, canary, &facts) {
                CanaryAction::Wait(wait) => wait,
                // The leader is about to perform the next action, so report this as a timed wait.
                _ => CanaryWait::Time,
            },
        }
    };
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            write_canary_fields(json, &entry.name, canary, Some(&progress));
            if let Some(found) = &coverage {
                found.write_coverage(json, &call);
            }
        });
    }))
}

/// Returns a catalog state that includes all writes committed before this request.
async fn fresh_state(call: &ApiCall) -> Result<Arc<CatalogState>, ApiError> {
    let backend = &call.api.deps.backend;
    call.barrier(ReadConsistency::Default).await?;
    Ok(backend.state())
}

fn entry_of(state: &CatalogState, service: &str) -> Option<Arc<ParsedConfigEntry>> {
    let trace = ReadTrace::off();
    let found = state.read(&trace).config_entry(Kind::Canary, service);
    found.rows.cloned()
}

fn known_entry(state: &CatalogState, service: &str) -> Result<Arc<ParsedConfigEntry>, ApiError> {
    entry_of(state, service).ok_or_else(|| unknown(service))
}

fn unknown(service: &str) -> ApiError {
    let text = format!(
        "there is no canary for {service:?}: start one with `weft canary start`, or list them with `weft canary list`"
    );
    ApiError::not_found("canary.unknown", text)
}

fn canary_of(entry: &ParsedConfigEntry) -> Result<&CanaryEntry, ApiError> {
    match &entry.body {
        ConfigEntryBody::Canary(canary) => Ok(canary),
        _ => Err(unknown(&entry.name)),
    }
}

fn contended(service: &str) -> ApiError {
    let text = format!("the canary of {service} has just changed: check its status, then retry");
    ApiError::new(StatusCode::CONFLICT, "canary.changed", text)
}

/// Writes the canary entry using check-and-set on `modify_index`. Returns `true` if the write was applied.
async fn write(
    call: &ApiCall,
    service: &str,
    canary: &CanaryEntry,
    modify_index: u64,
) -> Result<bool, ApiError> {
    let body = ConfigEntryBody::Canary(Box::new(canary.clone()));
    let entry = ParsedConfigEntry::checked(Kind::Canary, service.to_owned(), body);
    let entry =
        entry.map_err(|error| ApiError::bad_request("canary.setting", error.to_string()))?;
    let command = Command::ConfigEntry(v1::ConfigEntryCommand {
        verb: ConfigEntryVerb::Cas.into(),
        entry: Some(v1::ConfigEntry {
            modify_index,
            ..entry.row()
        }),
    });
    let written = call.write(command).await?;
    Ok(written.result == Some(outcome::Result::Applied(true)))
}

fn shown(service: &str, canary: &CanaryEntry) -> ApiReply {
    ApiReply::json_from(|json| {
        json.object(|json| write_canary_fields(json, service, canary, None));
    })
}

fn write_canary_fields(
    json: &mut JsonWriter,
    service: &str,
    canary: &CanaryEntry,
    progress: Option<&CanaryProgress>,
) {
    let time = |nanos: i64| match nanos {
        0 => String::new(),
        nanos => duration::format_nanos(nanos),
    };
    json.key("Service").string(service);
    json.key("Version").string(canary.target.label(service));
    json.key("Baseline").string(canary.baseline.label(service));
    json.key("State").string(&canary.state);
    json.key("Share").raw(&canary.share.text());
    json.key("Step").number(u64::from(canary.step));
    json.key("Steps")
        .list(&canary.steps, |json, step| json.raw(&step.text()));
    json.key("Every").string(&time(canary.every.nanos));
    json.key("MaxErrors").raw(&canary.max_errors.text());
    json.key("MaxLatency")
        .string(&time(canary.max_latency.nanos));
    json.key("MinRequests")
        .number(u64::from(canary.min_requests));
    json.key("StartedAt").string(&canary.started_at);
    json.key("Since").string(&canary.since);
    json.key("EndedAt").string(&canary.ended_at);
    json.key("Reason").string(&canary.reason);
    json.key("Message").string(&canary.message);
    json.key("CreatedSubsets").object(|json| {
        for (name, subset) in &canary.subsets {
            json.dynamic_key(name).string(&subset.filter);
        }
    });
    json.key("Checks").list(&canary.checks, |json, check| {
        json.object(|json| {
            json.key("Share").raw(&check.share.text());
            write_counts(json, &check.counts);
        });
    });
    if let Some(progress) = progress {
        json.key("WaitsFor").string(progress.wait.as_str());
        json.key("Current")
            .object(|json| write_counts(json, &progress.counts));
    }
}

fn write_counts(json: &mut JsonWriter, counts: &CanaryCounts) {
    write_canary_metrics(json.key("New"), &counts.target);
    write_canary_metrics(json.key("Present"), &counts.baseline);
}

fn write_canary_metrics(json: &mut JsonWriter, metrics: &CanaryFigures) {
    let number = |count: i64| u64::try_from(count).unwrap_or_default();
    json.object(|json| {
        json.key("Requests").number(number(metrics.requests));
        json.key("Errors").number(number(metrics.errors));
        let latency = p99(metrics).unwrap_or_default();
        write_decimal(json.key("P99Millis"), latency.as_secs_f64() * 1_000.0);
    });
}
