//! Implements `?dry-run` for config entries.
//!
//! Compares the current state with a preview of the change and reports which routes and intention decisions would
//! differ. Nothing is written. Discovery chains and decisions are computed by the same code that the proxies use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_catalog::config_entry::Kind;
use weft_catalog::intention::{CallingService, DefaultPolicy, is_in_audit_mode};
use weft_catalog::{CatalogState, ReadTrace, StateReader};
use weft_cluster::ReadConsistency;
use weft_mesh::{CHAIN_TOO_LARGE, ChainRoute, summarize_chain};
use weft_proto::json::JsonWriter;
use weft_proto::v1::{self, ConfigEntryVerb, stamped::Command};
use weft_proxy::config::DestinationIntentions;

use crate::endpoints::ui::observation::chain_routes::write_routes;
use crate::endpoints::ui::observation::traffic::requests_per_minute;
use crate::endpoints::ui::observation::{
    may_read_service, may_see_call, service_name, write_decimal,
};
use crate::endpoints::ui::service_links::{all_services, registered_proxies, services_leading_to};
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Maximum number of services for which discovery chains are compared.
const SERVICES_MAX: usize = 2_000;
/// Maximum number of changed intention decisions in a plan. The decisions with the highest request rates are kept.
const DECISIONS_MAX: usize = 1_000;

/// The `cas` value that clients send with a dry run. No entry can have this index, so older servers that ignore
/// `dry-run` do not write anything.
const PLAN_ONLY_INDEX: u64 = u64::MAX;

/// Requests per minute by source and destination.
type CallRates = BTreeMap<(String, String), f64>;

/// A config entry change to preview in a dry run.
#[derive(Clone, Debug)]
pub(crate) struct PlannedChange {
    pub(crate) kind: Kind,
    /// The new entry, or `None` for a deletion.
    pub(crate) entry: Option<v1::ConfigEntry>,
    pub(crate) name: String,
    /// Expected modify index of the stored entry, from the `cas` parameter.
    pub(crate) expected: Option<u64>,
    pub(crate) warnings: Vec<String>,
}

/// Result of a dry run: the routes and intention decisions that would change.
#[derive(Clone, Debug, Default, PartialEq)]
struct ConfigPlan {
    routes: Vec<RouteChange>,
    decisions: Vec<DecisionChange>,
    /// True if the change would deny some calls, but audit mode would still allow them.
    is_audited: bool,
    /// Number of services that were not compared.
    omitted: usize,
    /// Services with a discovery chain that is too large for their callers' proxies or for the plan, as `(service,
    /// warning)` pairs.
    too_large: Vec<(String, String)>,
}

/// A service's routes before and after the change.
#[derive(Clone, Debug, PartialEq)]
struct RouteChange {
    service: String,
    callers: Vec<String>,
    before: Vec<ChainRoute>,
    after: Vec<ChainRoute>,
}

/// The intention decision for a source and destination, before and after the change.
#[derive(Clone, Debug, PartialEq)]
struct DecisionChange {
    source: String,
    destination: String,
    before: &'static str,
    after: &'static str,
    requests_per_minute: f64,
}

/// The effective intention decision for a service-to-service call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CallOutcome {
    /// One of `allow`, `deny` or `permissions`. `permissions` indicates that each request is authorized individually.
    word: &'static str,
    /// True if an intention denies the call, but audit mode allows it.
    is_audited: bool,
}

/// Agent settings that affect discovery chains and intention decisions.
#[derive(Clone, Debug)]
struct PlanContext {
    datacenter: String,
    default_policy: DefaultPolicy,
}

/// Returns `true` if the request sets `dry-run`.
pub(crate) fn is_requested(call: &ApiCall) -> Result<bool, ApiError> {
    match call.query.get("dry-run") {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).ok_or_else(|| {
            let text = format!("dry-run {text:?} is not true or false. Nothing was written");
            ApiError::bad_request("config.dry_run", text)
        }),
    }
}

/// Builds the response to a dry run.
///
/// If the actual write would be rejected, returns the same error as that write.
pub(crate) async fn show(call: &ApiCall, change: PlannedChange) -> Result<ApiReply, ApiError> {
    let backend = &call.api.deps.backend;
    call.barrier(ReadConsistency::Default).await?;
    let before = backend.state();
    let after = before.preview(Command::ConfigEntry(change.command()))?;
    let expected = change.expected.filter(|index| *index != PLAN_ONLY_INDEX);
    let is_valid = expected.is_none_or(|expected| {
        let trace = ReadTrace::off();
        let current = before.read(&trace).config_entry(change.kind, &change.name);
        expected == current.rows.map_or(0, |entry| entry.modify_index)
    });
    let mut warnings = change.warnings;
    if !is_valid {
        warnings.push(
            "the entry has changed since it was read: with cas, the write would do nothing".into(),
        );
    }
    let valid = |json: &mut JsonWriter| json.key("Valid").boolean(is_valid);
    plan_reply(
        call,
        before,
        after,
        vec![(change.kind, change.name)],
        warnings,
        valid,
    )
    .await
}

/// Builds the plan response by comparing two states that differ in the `changed` entries. `first` writes the leading
/// JSON fields of the response.
pub(super) async fn plan_reply(
    call: &ApiCall,
    before: Arc<CatalogState>,
    after: CatalogState,
    changed: Vec<(Kind, String)>,
    mut warnings: Vec<String>,
    first: impl Fn(&mut JsonWriter),
) -> Result<ApiReply, ApiError> {
    let rates = if changed.iter().any(|(kind, _)| changes_calls(*kind)) {
        requests_per_minute(call).await
    } else {
        CallRates::default()
    };
    let context = PlanContext {
        datacenter: call.api.deps.info.datacenter.clone(),
        default_policy: call.api.config.default_intention_policy,
    };
    let discarded = before
        .counts()
        .kv_versions
        .saturating_sub(after.counts().kv_versions);
    if discarded > 0 {
        warnings.push(format!(
            "this change permanently discards versions from the history of keys: {discarded}"
        ));
    }
    // Run on a blocking thread, because the comparison may resolve many discovery chains.
    let compare = move || compare(&before, &after, &changed, &rates, &context);
    let plan = tokio::task::spawn_blocking(compare).await;
    let plan = plan.map_err(|error| ApiError::internal("config.plan", error.to_string()))?;
    if plan.is_audited {
        let text = "calls that this change would deny are still allowed, because audit mode is on: `weft intention audit` lists them";
        warnings.push(text.into());
    }
    for (service, text) in &plan.too_large {
        if !may_read_service(call, service) {
            call.guard.count_hidden();
        } else if !warnings.iter().any(|known| known.contains(text)) {
            warnings.push(text.clone());
        }
    }
    if plan.omitted > 0 {
        let text = format!("{} more services were not compared", plan.omitted);
        warnings.push(text);
    }
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            first(json);
            json.key("Warnings").strings(&warnings);
            plan.write(json, call);
        });
    });
    Ok(call.mark_filtered(reply))
}

impl PlannedChange {
    fn command(&self) -> v1::ConfigEntryCommand {
        let (verb, entry) = match &self.entry {
            Some(entry) => (ConfigEntryVerb::Set, entry.clone()),
            None => {
                let entry = v1::ConfigEntry {
                    kind: self.kind.as_str().to_owned(),
                    name: self.name.clone(),
                    ..v1::ConfigEntry::default()
                };
                (ConfigEntryVerb::Delete, entry)
            }
        };
        v1::ConfigEntryCommand {
            verb: verb.into(),
            entry: Some(entry),
        }
    }
}

/// Returns `true` if entries of this kind affect routing or intention decisions.
fn changes_calls(kind: Kind) -> bool {
    changes_decisions(kind) || changes_routes(kind)
}

/// Returns `true` if entries of this kind affect intention decisions. This includes the `mesh` entry, which controls
/// audit mode.
fn changes_decisions(kind: Kind) -> bool {
    matches!(kind, Kind::ServiceIntentions | Kind::Mesh)
}

fn changes_routes(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::ServiceDefaults
            | Kind::ProxyDefaults
            | Kind::ServiceRouter
            | Kind::ServiceSplitter
            | Kind::ServiceResolver
    )
}

/// Compares two states that differ in the `changed` entries. `rates` contains the observed request rates between
/// services.
fn compare(
    before: &CatalogState,
    after: &CatalogState,
    changed: &[(Kind, String)],
    rates: &CallRates,
    context: &PlanContext,
) -> ConfigPlan {
    let traces = (ReadTrace::off(), ReadTrace::off());
    let before = before.read(&traces.0);
    let after = after.read(&traces.1);
    let calls = known_calls(before, rates);
    let mut plan = ConfigPlan::default();
    let rerouted: Vec<_> = changed
        .iter()
        .filter(|(kind, _)| changes_routes(*kind))
        .collect();
    if !rerouted.is_empty() {
        let services = rerouted.iter().flat_map(|(kind, name)| match kind {
            Kind::ProxyDefaults => all_services(before),
            _ => services_leading_to(before, name),
        });
        let mut services = Vec::from_iter(services.collect::<BTreeSet<String>>());
        // Sort the services of the changed entries first, so that they survive the truncation below.
        services.sort_by_key(|service| {
            !rerouted
                .iter()
                .any(|(_, name)| service.eq_ignore_ascii_case(name))
        });
        plan.omitted = services.len().saturating_sub(SERVICES_MAX);
        services.truncate(SERVICES_MAX);
        let mut written_bytes = 0;
        for service in services {
            let [old, new] = [before, after]
                .map(|reader| summarize_chain(reader, &service, &context.datacenter));
            let refusals = new.problems.iter().filter(|problem| {
                problem.reason == CHAIN_TOO_LARGE && !old.problems.contains(problem)
            });
            let refusals = refusals.map(|problem| (service.clone(), problem.detail.clone()));
            plan.too_large.extend(refusals);
            if !new.fits_beside(old.written_bytes.saturating_add(written_bytes)) {
                let text = format!(
                    "the routes of {service} were not compared: with the instances of each split, they are too large for a plan"
                );
                plan.too_large.push((service, text));
            } else if old.routes != new.routes {
                written_bytes += old.written_bytes + new.written_bytes;
                let callers = calls.keys().filter(|(_, called)| *called == service);
                plan.routes.push(RouteChange {
                    callers: callers.map(|(source, _)| source.clone()).collect(),
                    before: old.routes,
                    after: new.routes,
                    service,
                });
            }
        }
    }
    if changed.iter().any(|(kind, _)| changes_decisions(*kind)) {
        for ((source, destination), requests_per_minute) in &calls {
            let outcome =
                |reader| call_outcome(reader, source, destination, context.default_policy);
            let old = outcome(before);
            let new = outcome(after);
            if old.word != new.word {
                plan.decisions.push(DecisionChange {
                    source: source.clone(),
                    destination: destination.clone(),
                    before: old.word,
                    after: new.word,
                    requests_per_minute: *requests_per_minute,
                });
            } else if new.is_audited && !old.is_audited {
                plan.is_audited = true;
            }
        }
        let rate = |change: &DecisionChange| change.requests_per_minute;
        plan.decisions.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
        plan.decisions.truncate(DECISIONS_MAX);
    }
    plan
}

/// Returns all known (source, destination) pairs with their requests per minute, from observed traffic and from
/// registered upstreams. Names are lowercased.
fn known_calls(reader: StateReader<'_>, rates: &CallRates) -> CallRates {
    let lower = |name: &String| name.to_ascii_lowercase();
    let mut calls = CallRates::new();
    for ((source, destination), rate) in rates {
        if !source.is_empty() && !destination.is_empty() {
            *calls
                .entry((lower(source), lower(destination)))
                .or_default() += rate;
        }
    }
    for proxy in registered_proxies(reader) {
        for upstream in &proxy.upstreams {
            calls
                .entry((lower(&proxy.service), lower(upstream)))
                .or_default();
        }
    }
    calls
}

/// Evaluates the intentions for a call from `source` to `destination`.
fn call_outcome(
    reader: StateReader<'_>,
    source: &str,
    destination: &str,
    default: DefaultPolicy,
) -> CallOutcome {
    let caller = CallingService::from_label(source);
    let decision = reader.intention_decision(caller, destination, default).rows;
    let found = reader.intentions_of(destination);
    let mesh = reader.config_entry(Kind::Mesh, "mesh").rows;
    let intentions = DestinationIntentions {
        entries: found.rows.map(|entry| entry.cloned()),
        default,
        index: Some(found.index.get()),
        audits_all: mesh.is_some_and(|entry| is_in_audit_mode(entry)),
    };
    let is_audited = intentions.is_audited(&decision);
    let word = match decision.reason {
        _ if decision.allowed || is_audited => "allow",
        "intention.l7" | "intention.jwt" => "permissions",
        _ => "deny",
    };
    CallOutcome { word, is_audited }
}

impl ConfigPlan {
    /// Writes the `Routes` and `Decisions` fields, omitting entries that the caller may not read.
    fn write(&self, json: &mut JsonWriter, call: &ApiCall) {
        let routes = self.routes.iter().filter(|route| {
            let is_visible = may_read_service(call, &route.service);
            if !is_visible {
                call.guard.count_hidden();
            }
            is_visible
        });
        json.key("Routes").list(routes, |json, route| {
            let callers = route.callers.iter();
            let callers: BTreeSet<&str> = callers.map(|name| service_name(call, name)).collect();
            json.object(|json| {
                json.key("Service").string(&route.service);
                json.key("Callers").strings(callers);
                write_routes(json.key("Before"), call, &route.before);
                write_routes(json.key("After"), call, &route.after);
            });
        });
        let decisions = self.decisions.iter();
        let decisions = decisions.filter(|one| may_see_call(call, &one.source, &one.destination));
        json.key("Decisions").list(decisions, |json, one| {
            json.object(|json| {
                json.key("Source").string(service_name(call, &one.source));
                json.key("Destination")
                    .string(service_name(call, &one.destination));
                json.key("Before").string(one.before);
                json.key("After").string(one.after);
                write_decimal(json.key("RequestsPerMinute"), one.requests_per_minute);
            });
        });
    }
}

#[cfg(test)]
mod tests;
