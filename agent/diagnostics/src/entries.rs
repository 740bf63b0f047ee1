//! Checks of config entries against the services that they name.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_base::shell_word;
use weft_catalog::intention::is_wildcard;
use weft_config::definition::LABELS_MARK;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CHAIN, CheckFacts, ENTRIES};
use super::known_services::KnownServices;
use super::services::services_without_instances;
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, fail_if_marked};

/// Maximum number of services whose routes are checked.
const CHAINS_MAX: usize = 100;
/// Metadata of an entry whose intentions only record what they would deny.
const MODE_KEY: &str = "weft-mode";
const AUDIT_MODE: &str = "audit";

pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "config.intentions",
        condition: "all intentions are about known services",
        hint: "correct the name, for a container in its label weft.allow, or delete the intention with weft intention delete SOURCE DESTINATION",
        evaluate: intentions,
    },
    DiagnosticCheck {
        id: "config.references",
        condition: "requests are only led to known services",
        hint: "correct the name with weft config write, or register the service",
        evaluate: references,
    },
    DiagnosticCheck {
        id: "config.subsets",
        condition: "every subset that gets requests has an instance",
        hint: "compare the filter of the subset in the service-resolver with the metadata of the instances, or take its share away",
        evaluate: subsets,
    },
    DiagnosticCheck {
        id: "config.audit_mode",
        condition: "the intentions are enforced",
        hint: "see what would be denied with weft intention audit, then end the audit mode with weft intention enforce, or remove the label weft.audit",
        evaluate: audit_mode,
    },
    DiagnosticCheck {
        id: "config.status",
        condition: "all gateways and routes are accepted",
        hint: "correct the entry with weft config write",
        evaluate: status,
    },
];

fn items<'a>(value: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    value[name].as_array().into_iter().flatten()
}

fn is_absent(value: &Value, name: &str) -> bool {
    matches!(field_text(value, name).as_str(), "" | "[]")
}

fn intentions(facts: &CheckFacts) -> CheckResult {
    let known = KnownServices::read(facts)?;
    let entries = facts.rows(ENTRIES)?.into_iter();
    let entries = entries.filter(|entry| entry["Kind"] == "service-intentions");
    let is_unknown = |name: &str| !is_wildcard(name) && !known.contains(name);
    let mut unknown = BTreeSet::new();
    for entry in entries {
        let destination = field_text(entry, "Name");
        // A service of a peer is not in this catalog.
        let sources = items(entry, "Sources").filter(|source| is_absent(source, "Peer"));
        // What labels have written outlives the containers, so that the service is closed when they return.
        let is_running = known.has_instances(&destination);
        // A label also names jobs, which are registered only while they run.
        let is_misspelt = |source| known.most_similar(&field_text(source, "Name")).is_some();
        let sources = sources.filter(|source| {
            source["Description"] != LABELS_MARK || (is_running && is_misspelt(*source))
        });
        for source in sources.map(|source| field_text(source, "Name")) {
            if is_unknown(&source) || is_unknown(&destination) {
                let names = [&source, &destination].map(|name| match is_unknown(name) {
                    true => known.with_correction(name),
                    false => name.clone(),
                });
                unknown.insert(format!("intention {}", names.join(" => ")));
            }
        }
    }
    pass_if_empty(unknown.into_iter().collect(), CheckVerdict::Warning)
}

/// Services to which a router, splitter or resolver leads requests. Targets in other datacenters are left out.
fn targets(entry: &Value) -> Vec<String> {
    let is_here = |target: &&Value| {
        let mut places = ["Datacenter", "Datacenters", "Peer"].into_iter();
        places.all(|name| is_absent(target, name))
    };
    let destinations = items(entry, "Routes").map(|route| &route["Destination"]);
    let failovers = entry["Failover"].as_object().into_iter().flatten();
    let failovers = failovers.flat_map(|(_, failover)| {
        let targets = items(failover, "Targets");
        targets.chain([failover])
    });
    let all = destinations
        .chain(items(entry, "Splits"))
        .chain([&entry["Redirect"]])
        .chain(failovers);
    let names = all
        .filter(is_here)
        .map(|target| field_text(target, "Service"));
    names.filter(|name| !name.is_empty()).collect()
}

fn references(facts: &CheckFacts) -> CheckResult {
    let known = KnownServices::read(facts)?;
    let mut unknown = BTreeSet::new();
    for entry in facts.rows(ENTRIES)? {
        for target in targets(entry).iter().filter(|name| !known.contains(name)) {
            let (kind, name) = (field_text(entry, "Kind"), field_text(entry, "Name"));
            let target = known.with_correction(target);
            unknown.insert(format!("{kind} {name} leads to {target}"));
        }
    }
    pass_if_empty(unknown.into_iter().collect(), CheckVerdict::Warning)
}

/// Services without any healthy instance have a check of their own.
fn subsets(facts: &CheckFacts) -> CheckResult {
    const KINDS: [&str; 3] = ["service-resolver", "service-router", "service-splitter"];
    let down = services_without_instances(facts);
    let entries = facts.rows(ENTRIES)?.into_iter();
    let entries = entries.filter(|entry| KINDS.iter().any(|kind| entry["Kind"] == *kind));
    let names: BTreeSet<String> = entries.map(|entry| field_text(entry, "Name")).collect();
    let chains = names.iter().take(CHAINS_MAX);
    // Notes all requests before the first missing one ends the check.
    let chains: Vec<_> = chains
        .map(|name| (name, facts.response(&format!("{CHAIN}{name}"))))
        .collect();
    let down = down?;
    let mut empty = BTreeSet::new();
    for (name, chain) in chains {
        let routes = items(chain?, "Routes");
        for (route, share) in
            routes.flat_map(|route| items(route, "Shares").map(move |share| (route, share)))
        {
            let (service, subset) = (field_text(share, "Service"), field_text(share, "Subset"));
            let is_empty = |list: &str| items(share, list).next().is_none();
            let is_lost = is_empty("Instances") && is_empty("Failover");
            if is_lost && !subset.is_empty() && !down.contains(service.as_str()) {
                let (percent, matches) =
                    (field_text(share, "Percent"), field_text(route, "Matches"));
                empty.insert(format!(
                    "the subset {subset} of {service} has no instance, but gets {percent} % of the requests for {name} ({matches})"
                ));
            }
        }
    }
    pass_if_empty(empty.into_iter().collect(), CheckVerdict::Warning)
}

fn audit_mode(facts: &CheckFacts) -> CheckResult {
    let entries = facts.rows(ENTRIES)?.into_iter();
    let audited = entries.filter(|entry| entry["Meta"][MODE_KEY] == AUDIT_MODE);
    let audited = audited.map(|entry| match entry["Kind"] == "mesh" {
        true => "no intention is enforced: what they deny is only recorded".to_owned(),
        false => {
            let name = field_text(entry, "Name");
            format!("the intentions of {name} are not enforced: what they deny is only recorded")
        }
    });
    pass_if_empty(audited.collect(), CheckVerdict::Warning)
}

/// Certificates from certificate authorities have a check of their own.
fn status(facts: &CheckFacts) -> CheckResult {
    let entries = facts
        .rows(ENTRIES)?
        .into_iter()
        .filter(|entry| entry["Kind"] != "acme-certificate");
    let conditions = entries.flat_map(|entry| {
        items(&entry["Status"], "Conditions").map(move |condition| (entry, condition))
    });
    fail_if_marked(conditions.filter_map(|(entry, condition)| {
        let fault = match (condition["Type"].as_str()?, condition["Status"].as_str()?) {
            ("Accepted", "False") => "is not accepted",
            ("Bound", "False") => "is not bound to its gateway",
            ("ResolvedRefs", "False") => "refers to something that cannot be used",
            ("Conflicted", "True") => "has a conflict",
            _ => return None,
        };
        let (kind, name) = (field_text(entry, "Kind"), field_text(entry, "Name"));
        let text = format!(
            "{kind} {name} {fault}: {} ({})",
            field_text(condition, "Message"),
            field_text(condition, "Reason")
        );
        let remedy = format!(
            "weft config read -kind {kind} -name {} # correct it, then: weft config write FILE",
            shell_word(&name)
        );
        Some((
            true,
            CheckProblem::new(text)
                .with_remedy(remedy)
                .about("entry", &format!("{kind}/{name}")),
        ))
    }))
}
