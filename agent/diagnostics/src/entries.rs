//! Diagnostic checks that validate config entries against the services they reference.

use std::collections::BTreeSet;

use weft_api::config_outline::{ConfigEntryOutline, IntentionSourceOutline};
use weft_base::ShellCommand;
use weft_catalog::intention::is_wildcard;
use weft_config::definition::LABELS_MARK;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::known_services::KnownServices;
use super::services::changes::removals;
use super::services::services_without_instances;
use super::verdict::{CheckResult, CheckVerdict, pass_if_no_problems};
use crate::verdict::{CheckProblem, fail_if_marked};

/// Maximum number of services for which routes are checked.
const CHAINS_MAX: usize = 100;
/// Metadata key that puts an entry in audit mode, in which intentions log denials instead of enforcing them.
const MODE_KEY: &str = "weft-mode";
const AUDIT_MODE: &str = "audit";

pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "config.intentions",
        condition: "all intentions refer to known services",
        hint: "register the service, or correct its name in the intention",
        evaluate: intentions,
    },
    DiagnosticCheck {
        id: "config.references",
        condition: "all routes, splits and redirects refer to known services",
        hint: "correct the name with weft config write, or register the service",
        evaluate: references,
    },
    DiagnosticCheck {
        id: "config.subsets",
        condition: "every subset that gets requests has an instance",
        hint: "compare the filter of the subset in the service-resolver with the metadata of the instances, or set its weight to 0",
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

/// Formats the identity of a config entry as `kind/name`.
pub(crate) fn entry_name(entry: &ConfigEntryOutline) -> String {
    format!("{}/{}", entry.kind, entry.name)
}

fn intentions(facts: &CheckFacts) -> CheckResult {
    let known = KnownServices::read(facts)?;
    let entries = facts.entries()?.iter();
    let entries = entries.filter(|entry| entry.kind == "service-intentions");
    // Treat recently removed services as known, because a job is registered only while it runs.
    let removed = removals(facts).unwrap_or_default();
    let is_unknown = |name: &str| {
        !is_wildcard(name)
            && !known.contains(name)
            && !removed.contains_key(&name.to_ascii_lowercase())
    };
    let mut unknown = Vec::new();
    for entry in entries {
        let destination = &entry.name;
        // Skip sources from peers, because their services are not in the local catalog.
        let sources = entry.sources.iter().filter(|source| source.peer.is_empty());
        // Intentions created from container labels outlive the containers, so that the service is already protected
        // when they restart. Check these intentions only while the destination is running.
        let is_running = known.has_instances(destination);
        // A label may name a job, which is registered only while it runs. Report an unknown source only if it looks
        // like a typo.
        let is_misspelt =
            |source: &IntentionSourceOutline| known.most_similar(&source.name).is_some();
        let sources = sources.filter(|source| {
            source.description != LABELS_MARK || (is_running && is_misspelt(source))
        });
        for source in sources {
            let place = if source.description == LABELS_MARK {
                format!("the label weft.allow of {destination}")
            } else {
                entry_name(entry)
            };
            let source = &source.name;
            if let Some(missing) = [destination, source]
                .into_iter()
                .find(|name| is_unknown(name))
            {
                let names = [source, destination].map(|name| {
                    if is_unknown(name) {
                        known.with_correction(name)
                    } else {
                        name.clone()
                    }
                });
                let problem = CheckProblem::new(format!(
                    "an intention refers to an unknown service: {}",
                    names.join(" => ")
                ));
                unknown.push(
                    problem
                        .with_remedy(format!(
                            "register {missing}, or correct the name in {place}"
                        ))
                        .about("entry", &entry_name(entry))
                        .suspecting("service", missing),
                );
            }
        }
    }
    pass_if_no_problems(unknown, CheckVerdict::Warning)
}

/// Returns the services that a router, splitter or resolver routes to. Targets in other datacenters or peers are
/// omitted.
pub(crate) fn targets(entry: &ConfigEntryOutline) -> BTreeSet<&str> {
    let routes = entry.routes.iter().map(|route| &route.destination.service);
    let splits = entry
        .splits
        .iter()
        .filter(|split| split.weight != Some(0.0))
        .map(|split| &split.service);
    let failovers = entry
        .failover
        .values()
        .filter(|failover| failover.datacenters.is_empty())
        .map(|failover| &failover.service);
    let resolver_targets = entry
        .failover
        .values()
        .flat_map(|failover| &failover.targets)
        .chain(&entry.redirect)
        .filter(|target| target.datacenter.is_empty() && target.peer.is_empty())
        .map(|target| &target.service);
    let names = routes
        .chain(splits)
        .chain(failovers)
        .chain(resolver_targets);
    names
        .map(String::as_str)
        .filter(|name| !name.is_empty())
        .collect()
}

/// Returns the services that a gateway or route entry routes to, and the parent gateways of a route.
pub(crate) fn gateway_targets(entry: &ConfigEntryOutline) -> impl Iterator<Item = &str> {
    let lists = entry.rules.iter().chain(&entry.listeners);
    lists
        .map(|list| &list.services)
        .chain((entry.kind == "tcp-route").then_some(&entry.services))
        .flatten()
        .chain(&entry.parents)
        .map(|target| target.name.as_str())
}

fn references(facts: &CheckFacts) -> CheckResult {
    let known = KnownServices::read(facts)?;
    let mut unknown = Vec::new();
    for entry in facts.entries()? {
        for target in targets(entry)
            .into_iter()
            .filter(|name| !known.contains(name))
        {
            let name = entry_name(entry);
            let problem = CheckProblem::new(format!(
                "{name} sends requests to {}",
                known.with_correction(target)
            ));
            unknown.push(
                problem
                    .with_remedy(format!("register {target}, or correct the name in {name}"))
                    .about("entry", &name)
                    .suspecting("service", target),
            );
        }
    }
    pass_if_no_problems(unknown, CheckVerdict::Warning)
}

/// Warns about subsets that receive traffic but have no instances. Services without any healthy instance are reported
/// by a separate check.
fn subsets(facts: &CheckFacts) -> CheckResult {
    const KINDS: [&str; 3] = ["service-resolver", "service-router", "service-splitter"];
    let down = services_without_instances(facts);
    let entries = facts.entries()?.iter();
    let entries = entries.filter(|entry| KINDS.contains(&entry.kind.as_str()));
    let names: BTreeSet<&str> = entries.map(|entry| entry.name.as_str()).collect();
    let chains = names.iter().take(CHAINS_MAX);
    // Collect before using `?`, so that all missing responses are requested in the same round.
    let chains: Vec<_> = chains.map(|name| (name, facts.chain(name))).collect();
    let down = down?;
    let mut empty = Vec::new();
    for (name, chain) in chains {
        let routes = chain?.routes.iter();
        for (route, share) in
            routes.flat_map(|route| route.shares.iter().map(move |share| (route, share)))
        {
            let service = &share.service;
            let subset = &share.subset;
            let is_lost = share.instances.is_empty() && share.failover.is_empty();
            if is_lost && !subset.is_empty() && !down.contains(service.as_str()) {
                let percent = share
                    .percent
                    .map(|percent| percent.to_string())
                    .unwrap_or_default();
                let matches = &route.matches;
                let problem = CheckProblem::new(format!(
                    "the subset {subset} of {service} has no instance, but gets {percent} % of the requests for {name} ({matches})"
                ));
                empty.push(
                    problem
                        .about("entry", &format!("service-resolver/{service}"))
                        .suspecting("service", service),
                );
            }
        }
    }
    pass_if_no_problems(empty, CheckVerdict::Warning)
}

fn audit_mode(facts: &CheckFacts) -> CheckResult {
    let entries = facts.entries()?.iter();
    let audited = entries.filter(|entry| {
        entry
            .meta
            .get(MODE_KEY)
            .is_some_and(|mode| mode == AUDIT_MODE)
    });
    let audited = audited.map(|entry| {
        let text = if entry.kind == "mesh" {
            "no intention is enforced: in audit mode, denials are only logged".to_owned()
        } else {
            let name = &entry.name;
            format!(
                "the intentions of {name} are not enforced: in audit mode, denials are only logged"
            )
        };
        CheckProblem::new(text).about("entry", &entry_name(entry))
    });
    pass_if_no_problems(audited, CheckVerdict::Warning)
}

/// Reports failed status conditions of gateways and routes. ACME certificates are covered by a separate check.
fn status(facts: &CheckFacts) -> CheckResult {
    let entries = facts
        .entries()?
        .iter()
        .filter(|entry| entry.kind != "acme-certificate");
    let conditions = entries.flat_map(|entry| {
        entry
            .status
            .conditions
            .iter()
            .map(move |condition| (entry, condition))
    });
    fail_if_marked(conditions.filter_map(|(entry, condition)| {
        let fault = match (condition.condition_type.as_str(), condition.status.as_str()) {
            ("Accepted", "False") => "is not accepted",
            ("Bound", "False") => "is not bound to its gateway",
            ("ResolvedRefs", "False") => "has an invalid reference",
            ("Conflicted", "True") => "has a conflict",
            _ => return None,
        };
        let kind = &entry.kind;
        let name = &entry.name;
        let text = format!(
            "{kind} {name} {fault}: {} ({})",
            condition.message, condition.reason
        );
        let remedy = ShellCommand::new("weft config read")
            .spaced_flag("kind", kind)
            .spaced_flag("name", name)
            .comment("correct the entry, then write it again");
        Some((
            true,
            CheckProblem::new(text)
                .with_remedy(remedy)
                .about("entry", &format!("{kind}/{name}")),
        ))
    }))
}
