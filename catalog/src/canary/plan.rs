//! Validates a request to start a canary, and builds the canary's entry.
//!
//! Determines the new version, the baseline version and the subsets that select them. The state is not modified: the
//! canary's writes are tried on a copy, so that the canary does not start if they would be rejected.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use weft_base::ShellCommand;
use weft_proto::clock::rfc3339;
use weft_proto::duration;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, ConfigEntryVerb, stamped::Command};

use super::split::{FULL_SHARE, is_healthy, resolver_of, selection, splitter_for, splitter_of};
use super::{CanaryDestination, CanaryEntry, CanaryState};
use crate::config_entry::canary::{CANARY_EVERY, check_steps};
use crate::config_entry::form::{ConfigField as _, EntryReadContext, FieldPath, form};
use crate::config_entry::quantity::{GoDuration, SplitWeight};
use crate::config_entry::resolver::{ServiceResolver, ServiceSubset};
use crate::config_entry::service::L7;
use crate::config_entry::{ConfigEntryBody, ConfigEntryError, Kind, ParsedConfigEntry};
use crate::read::StateReader;
use crate::refusal::{conflict, invalid, not_found};
use crate::service_instance::InstanceHealth;
use crate::state::CatalogState;
use crate::topics::ReadTrace;

/// Default value of `Steps`, in hundredths of a percent.
const STEPS: [i64; 4] = [500, 2_500, 5_000, FULL_SHARE];
/// Default value of `Every` (five minutes).
const EVERY_NANOS: i64 = 300_000_000_000;
/// Default value of `MaxErrors` (1 %), in hundredths of a percent.
const MAX_ERRORS: i64 = 100;
/// Default value of `MinRequests`.
const MIN_REQUESTS: u32 = 100;
/// Maximum number of concurrently running canaries. Each canary requires traffic reports from all agents.
const RUNNING_MAX: usize = 256;
/// Maximum length of a subset's name.
const SUBSET_NAME_MAX: usize = 63;
/// Prefixes of the name and filter of a generated baseline subset, which selects all instances except the new version.
const BASELINE_NAME_PREFIX: &str = "not-";
const BASELINE_FILTER_PREFIX: &str = "not (";
/// Maximum number of versions listed in an error message.
const VERSIONS_SHOWN_MAX: usize = 8;

form! {
    /// A request to start a canary.
    CanaryRequest {
        to: String = "To",
        to_service: String = "ToService",
        steps: Vec<SplitWeight> = "Steps",
        every: GoDuration = "Every",
        max_errors: Option<SplitWeight> = "MaxErrors",
        max_latency: GoDuration = "MaxLatency",
        min_requests: Option<u32> = "MinRequests",
        /// Allows starting the canary before the new version has instances. The new version receives no traffic until
        /// an instance is healthy.
        prepare: bool = "Prepare",
    }
}

impl CanaryRequest {
    /// Parses a canary request.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if a field is unknown or has the wrong type.
    pub fn parse(value: &Value) -> Result<Self, ConfigEntryError> {
        let mut reading = EntryReadContext::new(true);
        let request = Self::read(value, &FieldPath::Root, &mut reading)?;
        reading.finish()?;
        Ok(request)
    }
}

/// One destination of the traffic split, plus the subset to create for it if the resolver does not define that subset
/// yet.
struct PlannedLeg {
    destination: CanaryDestination,
    created: Option<ServiceSubset>,
}

/// Builds the entry for a new canary of `service`. `now` is the cluster time.
///
/// # Errors
///
/// Fails if the canary cannot start. The error explains the cause and how to fix it.
pub fn plan_canary(
    state: &CatalogState,
    service: &str,
    request: &CanaryRequest,
    now: UnixMillis,
) -> Result<CanaryEntry, v1::Refusal> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let mut canary = settings(request)?;
    check_running(reader, service)?;
    let rows = reader.connect_instances(service).rows;
    check_service(reader, service, &rows)?;
    let present = current_destination(reader, service)?;
    let resolver = resolver_of(reader, service).cloned().unwrap_or_default();
    if let Some(redirect) = &resolver.redirect {
        let text = format!(
            "service-resolver/{service} redirects all requests to {}: start the canary there",
            redirect.service
        );
        return Err(conflict("canary.redirect", text));
    }
    let (target, baseline) = match (request.to.as_str(), request.to_service.as_str()) {
        ("", "") => {
            let text = "specify the new version: set To to a version or subset, or ToService to another service";
            return Err(invalid("canary.target", text));
        }
        (to, "") => {
            let target = version_subset(service, to, &resolver, &rows, request.prepare)?;
            let baseline = baseline_subset(service, &target, &present, &resolver, &rows)?;
            (target, baseline)
        }
        ("", _) if request.prepare => {
            let text = "Prepare requires To: a separate service receives no requests before its canary starts";
            return Err(invalid("canary.setting", text));
        }
        ("", to) => (service_subset(reader, service, to)?, present),
        _ => {
            let text = "To and ToService cannot both be set: set one of them to the new version";
            return Err(invalid("canary.target", text));
        }
    };
    for side in [&target, &baseline] {
        let name = &side.destination.service_subset;
        let created = side.created.iter().cloned();
        canary
            .subsets
            .extend(created.map(|subset| (name.clone(), subset)));
    }
    canary.target = target.destination;
    canary.baseline = baseline.destination;
    if let Some(splitter) = splitter_of(reader, service) {
        canary.set_splitter_before(splitter);
    }
    canary.started_at = rfc3339(now);
    try_writes(state, service, &canary, resolver)?;
    Ok(canary)
}

/// Validates the settings in the request and fills in defaults.
fn settings(request: &CanaryRequest) -> Result<CanaryEntry, v1::Refusal> {
    let refuse = |text: String| Err(invalid("canary.setting", text));
    let mut steps = request.steps.clone();
    if steps.is_empty() {
        steps = STEPS.map(|hundredths| SplitWeight { hundredths }).into();
    }
    if steps
        .last()
        .is_some_and(|step| (0..FULL_SHARE).contains(&step.hundredths))
    {
        steps.push(SplitWeight {
            hundredths: FULL_SHARE,
        });
    }
    if let Err(text) = check_steps(&steps) {
        return refuse(text);
    }
    let every = match request.every.nanos {
        0 => EVERY_NANOS,
        nanos => nanos,
    };
    let [shortest, longest] =
        CANARY_EVERY.map(|time| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
    if !(shortest..=longest).contains(&every) {
        return refuse(format!(
            "Every {} is not between {} and {}",
            duration::format_nanos(every),
            duration::format_nanos(shortest),
            duration::format_nanos(longest)
        ));
    }
    let max_errors = request.max_errors.unwrap_or(SplitWeight {
        hundredths: MAX_ERRORS,
    });
    if !(0..FULL_SHARE).contains(&max_errors.hundredths) {
        return refuse(format!(
            "MaxErrors {} is not a percentage from 0 to less than 100",
            max_errors.text()
        ));
    }
    if request.max_latency.nanos < 0 {
        return refuse("MaxLatency must be a duration such as 300ms".to_owned());
    }
    let min_requests = request.min_requests.unwrap_or(MIN_REQUESTS);
    if min_requests == 0 {
        return refuse(
            "MinRequests must be at least 1: a version is never promoted without requests"
                .to_owned(),
        );
    }
    Ok(CanaryEntry {
        share: steps
            .first()
            .copied()
            .filter(|_| !request.prepare)
            .unwrap_or_default(),
        steps,
        every: GoDuration { nanos: every },
        max_errors,
        max_latency: request.max_latency,
        min_requests,
        state: CanaryState::Running.as_str().to_owned(),
        step: u32::from(!request.prepare),
        pending: true,
        ..CanaryEntry::default()
    })
}

fn check_running(reader: StateReader<'_>, service: &str) -> Result<(), v1::Refusal> {
    let canaries = reader.config_entries(Kind::Canary).rows.into_iter();
    let canaries = canaries.filter_map(|entry| match &entry.body {
        ConfigEntryBody::Canary(canary) => Some((&entry.name, canary)),
        _ => None,
    });
    let running = canaries.filter(|(_, canary)| canary.is_active() || canary.pending);
    let running: Vec<_> = running.collect();
    let mut same = running.iter();
    if let Some((_, canary)) = same.find(|(name, _)| name.eq_ignore_ascii_case(service)) {
        let text = format!(
            "a canary of {service} to {} is already running: wait until it ends, or abort it with `{}`",
            canary.target.label(service),
            ShellCommand::new("weft canary abort").arg(service)
        );
        return Err(conflict("canary.running", text));
    }
    if running.len() >= RUNNING_MAX {
        let text = format!("{RUNNING_MAX} canaries are already running, which is the limit");
        return Err(conflict("canary.too_many", text));
    }
    Ok(())
}

/// Checks that requests to the service can be split.
fn check_service(
    reader: StateReader<'_>,
    service: &str,
    rows: &[InstanceHealth<'_>],
) -> Result<(), v1::Refusal> {
    if rows.is_empty() {
        return Err(if reader.service_instances(service).rows.is_empty() {
            not_found(
                "canary.service_unknown",
                format!(
                    "no instance of a service {service:?} is registered: check its name with `weft catalog services`"
                ),
            )
        } else {
            invalid(
                "canary.no_proxy",
                format!(
                    "the instances of {service} have no proxy, and only requests through the mesh can be split: register them with `connect {{ sidecar_service {{}} }}`"
                ),
            )
        });
    }
    let protocol = reader.protocol(service).rows;
    if L7.contains(&protocol.as_str()) {
        return Ok(());
    }
    let text = format!(
        "{service} has the protocol {protocol}, and only http, http2 and grpc traffic can be split: set Protocol in service-defaults/{service}"
    );
    Err(invalid("canary.protocol", text))
}

/// Returns the destination that currently receives all of the service's traffic.
fn current_destination(reader: StateReader<'_>, service: &str) -> Result<PlannedLeg, v1::Refusal> {
    let splits = splitter_of(reader, service).map(|splitter| &splitter.splits[..]);
    let used = splits.unwrap_or_default().iter();
    let used: Vec<_> = used.filter(|split| split.weight.hundredths > 0).collect();
    let is_same_service = |name: &str| name.is_empty() || name.eq_ignore_ascii_case(service);
    let destination = match used[..] {
        [] => CanaryDestination::default(),
        [split] if is_same_service(&split.service) => CanaryDestination {
            service: split.service.clone(),
            service_subset: split.service_subset.clone(),
        },
        _ => {
            let text = format!(
                "service-splitter/{service} already splits the requests, or sends them to another service: give one subset of {service} the weight 100, or delete the entry"
            );
            return Err(conflict("canary.split_already", text));
        }
    };
    Ok(PlannedLeg {
        destination,
        created: None,
    })
}

/// Resolves the version `to` to a subset. Uses the resolver's subset of that name if it exists, and otherwise plans a
/// subset that selects instances by version metadata or tag.
fn version_subset(
    service: &str,
    to: &str,
    resolver: &ServiceResolver,
    rows: &[InstanceHealth<'_>],
    may_be_missing: bool,
) -> Result<PlannedLeg, v1::Refusal> {
    let name = subset_name(to);
    let known = resolver.subsets.get(&name);
    let literal = Value::from(to);
    let filters = [
        format!("Service.Meta.version == {literal}"),
        format!("{literal} in Service.Tags"),
    ];
    let created = filters.map(|filter| ServiceSubset {
        filter,
        ..ServiceSubset::default()
    });
    let selected = |subset: &&ServiceSubset| rows.iter().any(selection(subset));
    let found = match known {
        Some(_) => known.filter(selected),
        None => created.iter().find(selected),
    };
    let found = found.or(known.or(created.first()).filter(|_| may_be_missing));
    let Some(subset) = found.filter(|_| !name.is_empty()) else {
        let versions = rows
            .iter()
            .filter_map(|row| row.service.meta.get("version"));
        let versions: BTreeSet<&str> = versions.map(String::as_str).collect();
        let versions: Vec<&str> = versions.into_iter().take(VERSIONS_SHOWN_MAX).collect();
        let versions = if versions.is_empty() {
            "no instance has a version".to_owned()
        } else {
            format!("registered versions: {}", versions.join(", "))
        };
        let text = format!(
            "no instance of {service} has the version {to:?} ({versions}): register the new instances with `meta {{ version = {literal} }}`, or with this tag; -prepare starts the canary before they are registered"
        );
        return Err(not_found("canary.version_unknown", text));
    };
    let is_new = selection(subset);
    check_ready(
        to,
        may_be_missing || rows.iter().any(|row| is_new(row) && is_healthy(row)),
    )?;
    Ok(PlannedLeg {
        destination: CanaryDestination {
            service: String::new(),
            service_subset: name,
        },
        created: known.is_none().then(|| subset.clone()),
    })
}

fn check_ready(version: &str, is_ready: bool) -> Result<(), v1::Refusal> {
    if is_ready {
        return Ok(());
    }
    let text = format!("no instance of {version} is healthy: wait until its checks pass");
    Err(conflict("canary.no_instance", text))
}

fn service_subset(
    reader: StateReader<'_>,
    service: &str,
    to: &str,
) -> Result<PlannedLeg, v1::Refusal> {
    if to.eq_ignore_ascii_case(service) {
        let text = "ToService is the service itself: specify another service, or a version with To";
        return Err(invalid("canary.target", text));
    }
    let rows = reader.connect_instances(to).rows;
    check_service(reader, to, &rows)?;
    check_ready(to, rows.iter().any(is_healthy))?;
    Ok(PlannedLeg {
        destination: CanaryDestination {
            service: to.to_owned(),
            service_subset: String::new(),
        },
        created: None,
    })
}

/// Selects the baseline subset. This is the subset that currently receives all traffic or, if there is no such subset,
/// all instances except the new version.
fn baseline_subset(
    service: &str,
    target: &PlannedLeg,
    present: &PlannedLeg,
    resolver: &ServiceResolver,
    rows: &[InstanceHealth<'_>],
) -> Result<PlannedLeg, v1::Refusal> {
    let new = &target.destination.service_subset;
    let known = |name: &str| resolver.subsets.get(name).cloned().unwrap_or_default();
    let selected = target.created.clone().unwrap_or_else(|| known(new));
    let named = [
        &present.destination.service_subset,
        &resolver.default_subset,
    ];
    // Ignore a `not-<version>` subset generated by an earlier canary, because it may also select this canary's new
    // version.
    let is_rest = |name: &str| {
        name.starts_with(BASELINE_NAME_PREFIX)
            && known(name).filter.starts_with(BASELINE_FILTER_PREFIX)
    };
    let mut named = named.into_iter();
    let named = named.find(|name| !name.is_empty() && !is_rest(name));
    if named == Some(new) {
        let text = format!("{new} already gets all requests of {service}");
        return Err(conflict("canary.promoted_already", text));
    }
    let other = || {
        let name = format!("{BASELINE_NAME_PREFIX}{new}");
        let name: String = name.chars().take(SUBSET_NAME_MAX).collect();
        name.trim_end_matches('-').to_owned()
    };
    let name = named.cloned().unwrap_or_else(other);
    let (subset, created) = match resolver.subsets.get(&name) {
        Some(subset) => (subset.clone(), None),
        None => {
            let subset = ServiceSubset {
                filter: format!("{BASELINE_FILTER_PREFIX}{})", selected.filter),
                ..ServiceSubset::default()
            };
            (subset.clone(), Some(subset))
        }
    };
    let is_new = selection(&selected);
    let is_other = selection(&subset);
    if rows.iter().any(|row| is_new(row) && is_other(row)) {
        let text = format!(
            "the subset {name} of service-resolver/{service} also selects instances of {new}: change its Filter, so that each instance is in only one subset"
        );
        return Err(conflict("canary.subsets_overlap", text));
    }
    if !rows.iter().any(is_other) {
        let text = format!(
            "every instance of {service} has the version {new}: there is no other version to compare it with"
        );
        return Err(conflict("canary.promoted_already", text));
    }
    Ok(PlannedLeg {
        destination: CanaryDestination {
            service: present.destination.service.clone(),
            service_subset: name,
        },
        created,
    })
}

/// Converts a version to a subset name. For example, `2.1.0` becomes `2-1-0`.
fn subset_name(version: &str) -> String {
    let letter = |letter: char| match letter.to_ascii_lowercase() {
        letter @ ('a'..='z' | '0'..='9') => letter,
        _ => '-',
    };
    let name: String = version.chars().take(SUBSET_NAME_MAX).map(letter).collect();
    name.trim_matches('-').to_owned()
}

/// Dry-runs the canary's resolver and splitter writes on a copy of the state.
fn try_writes(
    state: &CatalogState,
    service: &str,
    canary: &CanaryEntry,
    mut resolver: ServiceResolver,
) -> Result<(), v1::Refusal> {
    let mut bodies = Vec::new();
    let known = resolver.subsets.clone();
    resolver.subsets.extend(BTreeMap::clone(&canary.subsets));
    if resolver.subsets != known {
        let body = ConfigEntryBody::Resolver(Box::new(resolver));
        bodies.push((Kind::ServiceResolver, body));
    }
    let splitter = splitter_for(canary, canary.share);
    bodies.push((Kind::ServiceSplitter, ConfigEntryBody::Splitter(splitter)));
    let mut copy = state.clone();
    for (kind, body) in bodies {
        let entry = ParsedConfigEntry::checked(kind, service.to_owned(), body);
        let entry = entry.map_err(|error| invalid(error.reason(), error.to_string()))?;
        copy = copy.preview(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: ConfigEntryVerb::Set.into(),
            entry: Some(entry.row()),
        }))?;
    }
    Ok(())
}
