//! Leader task that drives canary rollouts, shifting traffic to a new version based on the traffic that agents report.
//!
//! [`weft_catalog::canary`] makes the decisions, and this module applies them with compare-and-swap writes. All
//! progress is stored in the catalog, so a new leader can continue a rollout.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use weft_catalog::canary::{
    CanaryAction, CanaryEntry, CanaryFacts, CanaryTraffic, next_action, refuse_write,
};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1::{self, ConfigEntryVerb, outcome, stamped::Command};

use crate::observation_rounds::ObservationRounds;
use crate::server_core::ServerCore;

/// Interval between evaluation rounds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between traffic queries. Agents report every five seconds.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of writes per canary in one round. The canary entry is written first, then the resolver and the
/// splitter, and finally the canary entry again.
const WRITES_PER_ROUND_MAX: usize = 4;
/// Maximum number of canaries that are observed at the same time.
const OBSERVED_AT_ONCE_MAX: usize = 8;

pub(super) async fn run(server: &ServerCore, observations: &Arc<ObservationRounds>) {
    let mut observed = None;
    loop {
        let entries = unfinished(&server.state());
        let running = entries.iter().filter(|entry| is_running(entry)).count();
        let running = i64::try_from(running).unwrap_or(i64::MAX);
        server.metrics.canary.set_running(running);
        let now = server.clock.monotonic();
        let observes = observed.is_none_or(|at| now >= at + OBSERVE_INTERVAL);
        if observes && running > 0 {
            observed = Some(now);
        }
        let names: Vec<String> = entries.iter().map(|entry| entry.name.clone()).collect();
        futures::stream::iter(names)
            .for_each_concurrent(OBSERVED_AT_ONCE_MAX, |name: String| async move {
                advance(server, observations, &name, observes).await;
            })
            .await;
        tokio::time::sleep(server.clock.until_tick(CHECK_INTERVAL)).await;
    }
}

/// Returns the canaries that are active or have a pending change.
fn unfinished(state: &CatalogState) -> Vec<Arc<ParsedConfigEntry>> {
    let trace = ReadTrace::off();
    let entries = state.read(&trace).config_entries(Kind::Canary).rows;
    let unfinished = entries.into_iter().filter(|entry| {
        canary_of(entry).is_some_and(|canary| canary.pending || canary.is_active())
    });
    unfinished.cloned().collect()
}

fn canary_of(entry: &ParsedConfigEntry) -> Option<&CanaryEntry> {
    match &entry.body {
        ConfigEntryBody::Canary(canary) => Some(canary),
        _ => None,
    }
}

fn is_running(entry: &ParsedConfigEntry) -> bool {
    canary_of(entry).is_some_and(CanaryEntry::is_active)
}

/// Performs the next actions for the canary of `service`. If `observes` is true, also evaluates the new version's
/// traffic.
async fn advance(
    server: &ServerCore,
    observations: &Arc<ObservationRounds>,
    service: &str,
    observes: bool,
) {
    for _ in 0..WRITES_PER_ROUND_MAX {
        let state = server.state();
        let Some(entry) = find(&state, Kind::Canary, service) else {
            return;
        };
        let Some(canary) = canary_of(&entry) else {
            return;
        };
        let traffic = if observes && !canary.pending {
            Some(observe(server, observations, service, canary).await)
        } else {
            None
        };
        let now = server
            .time
            .now(server.clock.monotonic(), server.clock.wall());
        let step = CanaryTraffic::step_at(server.clock.wall());
        let action = {
            let trace = ReadTrace::off();
            let reader = state.read(&trace);
            let facts = CanaryFacts::read(reader, service, canary, traffic.as_ref(), now, step);
            next_action(service, canary, &facts)
        };
        let (kind, body) = match action {
            CanaryAction::Wait(_) => return,
            CanaryAction::Save(next) => {
                save(server, &entry, *next).await;
                continue;
            }
            CanaryAction::WriteResolver(resolver) => {
                (Kind::ServiceResolver, ConfigEntryBody::Resolver(resolver))
            }
            CanaryAction::WriteSplitter(splitter) => {
                (Kind::ServiceSplitter, ConfigEntryBody::Splitter(splitter))
            }
        };
        let known = find(&state, kind, service);
        let name = known.as_ref().map_or(service, |known| &known.name);
        let modify_index = known.as_ref().map_or(0, |known| known.modify_index);
        if let Err(refusal) = write(server, kind, name, body, modify_index).await {
            save(server, &entry, refuse_write(canary, &refusal, now)).await;
        }
    }
}

fn find(state: &CatalogState, kind: Kind, name: &str) -> Option<Arc<ParsedConfigEntry>> {
    let trace = ReadTrace::off();
    state.read(&trace).config_entry(kind, name).rows.cloned()
}

/// Returns the traffic of the canary's current step that is not yet recorded in its entry.
async fn observe(
    server: &ServerCore,
    observations: &Arc<ObservationRounds>,
    service: &str,
    canary: &CanaryEntry,
) -> CanaryTraffic {
    let mut traffic = CanaryTraffic::default();
    for query in CanaryTraffic::queries(service, canary, server.clock.wall()) {
        let queried = query.service.clone();
        let request = v1::ObserveRequest {
            traffic: Some(query),
            ..v1::ObserveRequest::default()
        };
        let found = observations.observe(request).await;
        traffic.add(service, canary, &queried, &found.reply.calls);
    }
    traffic
}

/// Writes the canary's entry, and logs what has changed.
async fn save(server: &ServerCore, entry: &ParsedConfigEntry, next: CanaryEntry) {
    let before = canary_of(entry).cloned().unwrap_or_default();
    let body = ConfigEntryBody::Canary(Box::new(next.clone()));
    match write(server, Kind::Canary, &entry.name, body, entry.modify_index).await {
        Ok(true) => {}
        Ok(false) => return,
        Err(refusal) => {
            tracing::warn!(service.name = %entry.name, reason = %refusal.reason, error = %refusal.message, "the progress of a canary cannot be written");
            return;
        }
    }
    let version = next.target.label(&entry.name);
    if before.is_active() && !next.is_active() {
        server.metrics.canary.count_end(&next);
        match next.reason.as_str() {
            "" => {
                tracing::info!(service.name = %entry.name, canary.version = version, "canary completed");
            }
            reason => {
                tracing::warn!(service.name = %entry.name, canary.version = version, reason, error = %next.message, "canary ended");
            }
        }
    } else if before.pending && !next.pending {
        tracing::info!(service.name = %entry.name, canary.version = version, canary.share = %next.share.text(), "canary changed its traffic share");
    }
}

/// Writes a config entry if its modify index is still `modify_index`. Returns `false` if the entry was not written, in
/// which case the next round decides again. Returns an error if the entry was rejected as invalid.
async fn write(
    server: &ServerCore,
    kind: Kind,
    name: &str,
    body: ConfigEntryBody,
    modify_index: u64,
) -> Result<bool, v1::Refusal> {
    let entry = ParsedConfigEntry::checked(kind, name.to_owned(), body);
    let entry = entry.map_err(|error| v1::Refusal {
        reason: error.reason().to_owned(),
        message: error.to_string(),
        ..v1::Refusal::default()
    })?;
    let command = Command::ConfigEntry(v1::ConfigEntryCommand {
        verb: ConfigEntryVerb::Cas.into(),
        entry: Some(v1::ConfigEntry {
            modify_index,
            ..entry.row()
        }),
    });
    let outcome = super::propose(server, "canary", command).await;
    match outcome.and_then(|outcome| outcome.result) {
        Some(outcome::Result::Refusal(refusal)) => Err(refusal),
        result => Ok(result == Some(outcome::Result::Applied(true))),
    }
}
