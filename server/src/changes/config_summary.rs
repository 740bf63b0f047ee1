//! Human-readable summaries of config entry changes.
//!
//! Changes to intentions and traffic splits are described by their effect on services. Other kinds are described by the
//! fields that differ. Summaries never contain private keys, because they are built from the JSON of API responses.

use weft_catalog::RecordChange;
use weft_catalog::config_entry::canary::CanaryEntry;
use weft_catalog::config_entry::intentions::IntentionSource;
use weft_catalog::config_entry::quantity::SplitWeight;
use weft_catalog::config_entry::routing::ServiceSplit;
use weft_catalog::config_entry::{ConfigEntryBody, ParsedConfigEntry};
use weft_catalog::intention::{ANY_SERVICE, EVERY_SERVICE, is_wildcard};
use weft_proto::service_name::ServiceName;

use super::difference::{describe_difference, json_text, limited_list};

/// Returns a one-sentence summary of a change, such as `web may call db`.
pub(super) fn describe_entry(
    before: Option<&ParsedConfigEntry>,
    after: Option<&ParsedConfigEntry>,
) -> String {
    let Some(entry) = after.or(before) else {
        return String::new();
    };
    let label = format!("{} {}", entry.kind, entry.name);
    let Some(after) = after else {
        return format!("{label} was deleted");
    };
    let body = before.map(|before| &before.body);
    let mut detail = String::new();
    match &after.body {
        ConfigEntryBody::Intentions(now) => {
            let earlier = match body {
                Some(ConfigEntryBody::Intentions(earlier)) => &earlier.sources[..],
                _ => &[],
            };
            let changes = intention_changes(earlier, &now.sources, &after.name);
            if !changes.is_empty() {
                return limited_list(&changes);
            }
        }
        ConfigEntryBody::Canary(canary) => return canary_sentence(&after.name, canary),
        ConfigEntryBody::Splitter(now) => {
            let earlier = match body {
                Some(ConfigEntryBody::Splitter(earlier)) => Some(&earlier.splits[..]),
                _ => None,
            };
            detail = limited_list(&raised_shares(earlier, &now.splits, &after.name));
        }
        _ => {}
    }
    if let Some(before) = before.filter(|_| detail.is_empty()) {
        let json = |entry: &ParsedConfigEntry| json_text(|json| entry.write(json));
        detail = describe_difference(&json(before), &json(after));
    }
    match (before, detail.as_str()) {
        (None, "") => format!("{label} was created"),
        (Some(_), "") => format!("{label} was changed"),
        _ => format!("{label}: {detail}"),
    }
}

/// Returns `true` if the change only updates the counters of a running canary, which happens every few seconds.
pub(super) fn is_bookkeeping(change: &RecordChange) -> bool {
    let RecordChange::ConfigEntry {
        before: Some(before),
        after: Some(after),
    } = change
    else {
        return false;
    };
    matches!((&before.body, &after.body), (ConfigEntryBody::Canary(old), ConfigEntryBody::Canary(new))
        if (&old.state, old.step, &old.started_at) == (&new.state, new.step, &new.started_at))
}

fn canary_sentence(service: &str, canary: &CanaryEntry) -> String {
    let step = canary.step;
    let steps = canary.steps.len();
    let state = &canary.state;
    match canary.message.as_str() {
        "" => format!(
            "the canary of {service} is {state}, at step {step} of {steps} with {} % of the requests",
            canary.share.text()
        ),
        message => format!("the canary of {service} is {state}: {message}"),
    }
}

fn intention_changes(
    before: &[IntentionSource],
    after: &[IntentionSource],
    destination: &str,
) -> Vec<String> {
    let changed = after.iter().filter(|source| {
        same_source(before, source).is_none_or(|known| {
            known.action != source.action || known.permissions != source.permissions
        })
    });
    let removed = before
        .iter()
        .filter(|source| same_source(after, source).is_none());
    let changed = changed.map(|source| intention_sentence(source, destination));
    let removed = removed.map(|source| {
        let source = &source.name;
        format!("the intention {source} => {destination} was removed")
    });
    changed.chain(removed).collect()
}

/// Returns the source in `list` with the same name and peer as `wanted`.
fn same_source<'a>(
    list: &'a [IntentionSource],
    wanted: &IntentionSource,
) -> Option<&'a IntentionSource> {
    list.iter().find(|source| {
        source.name.eq_ignore_ascii_case(&wanted.name)
            && source.peer.eq_ignore_ascii_case(&wanted.peer)
    })
}

fn intention_sentence(source: &IntentionSource, destination: &str) -> String {
    let verb = match source.action.as_str() {
        _ if !source.permissions.is_empty() => "may make only some requests to",
        "allow" => "may call",
        _ => "may not call",
    };
    // A wildcard is described as "any other service", because intentions for a specific service take precedence.
    let service = |name: &str| match name {
        ANY_SERVICE => "any other service".to_owned(),
        EVERY_SERVICE => "any other service of any namespace".to_owned(),
        name if is_wildcard(name) => format!(
            "any other service of {}",
            ServiceName::parse(name).namespace()
        ),
        name => name.to_owned(),
    };
    let caller = service(&source.name);
    let called = service(destination);
    match source.peer.as_str() {
        "" => format!("{caller} {verb} {called}"),
        peer => format!("{caller} of the peer {peer} {verb} {called}"),
    }
}

/// Describes the destinations that receive a larger share of traffic than before. `before` is `None` if there was no
/// splitter.
fn raised_shares(
    before: Option<&[ServiceSplit]>,
    after: &[ServiceSplit],
    service: &str,
) -> Vec<String> {
    let target = |split: &ServiceSplit| {
        let other = Some(split.service.as_str());
        let other = other.filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(service));
        match (other, split.service_subset.as_str()) {
            (None, "") => service.to_owned(),
            (None, subset) => subset.to_owned(),
            (Some(other), "") => other.to_owned(),
            (Some(other), subset) => format!("{subset} of {other}"),
        }
    };
    let raised = after.iter().filter_map(|split| {
        let target_name = target(split);
        let weight = split.weight;
        let Some(before) = before else {
            return Some(format!("{target_name} gets {} %", weight.text()));
        };
        let earlier = before.iter().find(|other| target(other) == target_name);
        let earlier = earlier.map_or_else(SplitWeight::default, |other| other.weight);
        (weight > earlier).then(|| {
            let now = weight.text();
            let earlier = earlier.text();
            format!("{target_name} gets {now} % (was {earlier} %)")
        })
    });
    raised.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(content: &serde_json::Value) -> ParsedConfigEntry {
        ParsedConfigEntry::parse(content).unwrap()
    }

    fn intentions(sources: &serde_json::Value) -> ParsedConfigEntry {
        entry(&json!({"Kind": "service-intentions", "Name": "db", "Sources": sources}))
    }

    #[test]
    fn intention_summary_describes_changed_permissions() {
        let allow = |name: &str| json!({"Name": name, "Action": "allow"});
        let before = intentions(&json!([allow("web"), {"Name": "*", "Action": "deny"}]));
        let requests = [json!({"Action": "allow", "HTTP": {"PathPrefix": "/"}})];
        for (sources, expected) in [
            (
                json!([allow("web"), allow("api"), allow("*")]),
                "api may call db; any other service may call db",
            ),
            (
                json!([{"Name": "web", "Permissions": requests}]),
                "web may make only some requests to db; the intention * => db was removed",
            ),
            (
                json!([{"Name": "web", "Action": "deny"}, {"Name": "*", "Action": "deny"}]),
                "web may not call db",
            ),
        ] {
            let after = intentions(&sources);
            assert_eq!(describe_entry(Some(&before), Some(&after)), expected);
        }
        let deleted = describe_entry(Some(&before), None);
        assert_eq!(deleted, "service-intentions db was deleted");
    }

    #[test]
    fn splitter_summary_lists_increased_weights() {
        let splitter = |first: u64| {
            let splits = json!([
                {"Weight": first, "ServiceSubset": "v1"},
                {"Weight": 100 - first, "ServiceSubset": "v2"},
            ]);
            entry(&json!({"Kind": "service-splitter", "Name": "payments", "Splits": splits}))
        };
        let text = |before: Option<u64>, after: u64| {
            let before = before.map(splitter);
            describe_entry(before.as_ref(), Some(&splitter(after)))
        };
        assert_eq!(
            text(Some(100), 80),
            "service-splitter payments: v2 gets 20 % (was 0 %)"
        );
        assert_eq!(
            text(None, 80),
            "service-splitter payments: v1 gets 80 %; v2 gets 20 %"
        );
    }

    #[test]
    fn summary_of_other_kinds_lists_changed_fields() {
        let defaults = |protocol: &str| {
            entry(&json!({"Kind": "service-defaults", "Name": "db", "Protocol": protocol}))
        };
        let tcp = defaults("tcp");
        let http = defaults("http");
        assert_eq!(
            describe_entry(Some(&tcp), Some(&http)),
            "service-defaults db: Protocol changed from tcp to http"
        );
        let created = describe_entry(None, Some(&tcp));
        assert_eq!(created, "service-defaults db was created");
    }
}
