//! Builds the `service-splitter` for each traffic share of a canary, and selects the instances of the new and baseline
//! versions.
//!
//! The caller writes the resulting entries.

use crate::config_entry::canary::{CanaryDestination, CanaryEntry};
use crate::config_entry::quantity::SplitWeight;
use crate::config_entry::resolver::{ServiceResolver, ServiceSubset};
use crate::config_entry::routing::{ServiceSplit, ServiceSplitter};
use crate::config_entry::{ConfigEntryBody, Kind};
use crate::filter;
use crate::read::StateReader;
use crate::service_instance::InstanceHealth;

/// A traffic share of 100 %, in hundredths of a percent.
pub(super) const FULL_SHARE: i64 = 10_000;

/// Builds the splitter that sends `share` of the traffic to the new version. All other settings are copied from the
/// splitter that existed before the canary.
pub(super) fn splitter_for(canary: &CanaryEntry, share: SplitWeight) -> ServiceSplitter {
    let before = canary.splitter_before().unwrap_or_default();
    let is_of = |split: &ServiceSplit, side: &CanaryDestination| {
        split.service_subset == side.service_subset && split.service == side.service
    };
    let mut splits = before.splits.iter();
    let present = splits.find(|split| split.weight.hundredths > 0);
    if share.hundredths == 0 && present.is_some_and(|split| is_of(split, &canary.baseline)) {
        return before;
    }
    let mut splits = before.splits.iter();
    let target = splits.find(|split| is_of(split, &canary.target));
    // List the new version first, so that users assigned to it by a hash policy remain on it as its share increases.
    let sides = [
        (target, &canary.target, share.hundredths),
        (present, &canary.baseline, FULL_SHARE - share.hundredths),
    ];
    let splits = sides.into_iter().filter(|(.., hundredths)| *hundredths > 0);
    let splits = splits.map(|(known, side, hundredths)| ServiceSplit {
        weight: SplitWeight { hundredths },
        service: side.service.clone(),
        service_subset: side.service_subset.clone(),
        ..known.cloned().unwrap_or_default()
    });
    ServiceSplitter {
        splits: splits.collect(),
        hash_policies: before.hash_policies.clone(),
        meta: before.meta.clone(),
    }
}

/// Returns `true` if the splitter is unchanged from before the canary, or sends all traffic to the baseline version.
pub(super) fn is_initial_splitter(
    canary: &CanaryEntry,
    splitter: Option<&ServiceSplitter>,
) -> bool {
    let nothing = SplitWeight::default();
    splitter == canary.splitter_before().as_ref()
        || splitter.is_some_and(|splitter| *splitter == splitter_for(canary, nothing))
}

/// Returns `true` if the splitter is in its initial state or matches one of the canary's steps, i.e. it was not edited
/// externally.
pub(super) fn is_canary_splitter(canary: &CanaryEntry, splitter: Option<&ServiceSplitter>) -> bool {
    let mut steps = canary.steps.iter();
    is_initial_splitter(canary, splitter)
        || steps.any(|step| splitter == Some(&splitter_for(canary, *step)))
}

/// Returns `true` if neither the instance nor its node has a critical check.
#[must_use]
pub fn is_healthy(row: &InstanceHealth<'_>) -> bool {
    row.checks.iter().all(|check| check.status != "critical")
}

/// Returns the instances of the new version, selected in the same way as mesh clients select them.
#[must_use]
pub fn target_instances<'a>(
    reader: StateReader<'a>,
    service: &str,
    canary: &CanaryEntry,
) -> Vec<InstanceHealth<'a>> {
    let side = &canary.target;
    let mut rows = reader.connect_instances(side.service_or(service)).rows;
    if !side.service_subset.is_empty() {
        let resolver = resolver_of(reader, service);
        let subset = resolver.and_then(|resolver| resolver.subsets.get(&side.service_subset));
        match subset.or_else(|| canary.subsets.get(&side.service_subset)) {
            Some(subset) => rows.retain(selection(subset)),
            None => rows.clear(),
        }
    }
    rows
}

/// Returns a predicate that tests whether an instance belongs to `subset`.
pub(super) fn selection(subset: &ServiceSubset) -> impl Fn(&InstanceHealth<'_>) -> bool + use<> {
    let filter = (!subset.filter.is_empty()).then(|| filter::parse(&subset.filter));
    move |row: &InstanceHealth<'_>| match &filter {
        None => true,
        Some(Ok(filter)) => filter.matches(row),
        // This should not happen, because filters are validated before they are stored.
        Some(Err(_)) => false,
    }
}

pub(super) fn resolver_of<'a>(
    reader: StateReader<'a>,
    service: &str,
) -> Option<&'a ServiceResolver> {
    match &reader
        .config_entry(Kind::ServiceResolver, service)
        .rows?
        .body
    {
        ConfigEntryBody::Resolver(resolver) => Some(resolver),
        _ => None,
    }
}

pub(super) fn splitter_of<'a>(
    reader: StateReader<'a>,
    service: &str,
) -> Option<&'a ServiceSplitter> {
    match &reader
        .config_entry(Kind::ServiceSplitter, service)
        .rows?
        .body
    {
        ConfigEntryBody::Splitter(splitter) => Some(splitter),
        _ => None,
    }
}
