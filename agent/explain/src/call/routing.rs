//! Steps that check how requests are routed: the protocol, the routes, and the target instances.

use std::collections::BTreeSet;

use weft_base::{ShellCommand, counted};
use weft_catalog::config_entry::form::same_name;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_mesh::{CHAIN_NOT_DESCRIBED, CHAIN_TOO_LARGE, ChainShare, ChainTarget};

use super::chain_repair::{EmptyTarget, repair, without_redirect};
use super::{CallCase, terminating};
use crate::explanation::ExplainStep;
use crate::fault::InstanceFault;
use crate::instance_fault;
use crate::presence::ServicePresence;
use crate::remedy::read_entry;
use crate::step_kind::{INSTANCES, PROTOCOL, ROUTE};

pub(super) fn protocol(case: &CallCase<'_>) -> ExplainStep {
    let wanted = case.chain.protocol.as_str();
    let destination = &case.destination.name;
    let callers = case.caller.proxies.iter();
    let upstreams = callers.filter_map(|proxy| {
        let mut upstreams = proxy.registration.as_ref()?.upstreams.iter();
        let upstream = upstreams.find(|one| one.name.eq_ignore_ascii_case(&case.upstream))?;
        Some((proxy, &upstream.config))
    });
    let called = case.destination.proxies.iter();
    let called = called.filter_map(|proxy| Some((proxy, &proxy.registration.as_ref()?.config)));
    let mut others = upstreams.chain(called).filter_map(|(proxy, config)| {
        let mut settings = config.iter().filter(|(key, _)| same_name(key, "protocol"));
        let (_, protocol) = settings.next()?;
        let protocol = protocol.as_str()?;
        (!protocol.eq_ignore_ascii_case(wanted)).then_some((proxy, protocol))
    });
    if let Some((proxy, other)) = others.next() {
        let text = format!(
            "{} uses the protocol {other:?} for {destination}, but its config entries set {wanted:?}",
            proxy.id()
        );
        let remedy = format!(
            "remove protocol from the registration of {}, and register it again",
            proxy.id()
        );
        return PROTOCOL
            .warning(text)
            .because("call.protocol")
            .with_remedy(remedy);
    }
    PROTOCOL
        .ok(format!("the protocol of {destination} is {wanted}"))
        .decided_by(protocol_entry(case))
}

/// Returns the config entry that sets the destination's protocol.
pub(super) fn protocol_entry<'a>(case: &CallCase<'a>) -> Option<&'a ParsedConfigEntry> {
    let reader = case.facts.cluster.reader;
    let own = reader.config_entry(Kind::ServiceDefaults, &case.destination.name);
    let all = reader.config_entry(Kind::ProxyDefaults, "global");
    let sets = |entry: &&ParsedConfigEntry| match &entry.body {
        ConfigEntryBody::ServiceDefaults(defaults) => !defaults.protocol.is_empty(),
        ConfigEntryBody::ProxyDefaults(defaults) => !defaults.protocol().is_empty(),
        _ => false,
    };
    let own = own.rows.map(|entry| &**entry).filter(sets);
    own.or_else(|| all.rows.map(|entry| &**entry).filter(sets))
}

pub(super) fn route(case: &CallCase<'_>) -> ExplainStep {
    if let Some(step) = unknown_cluster(case).or_else(|| too_large(case)) {
        return step;
    }
    let shares = case.shares();
    let empty_target: Vec<&&ChainShare> = shares.iter().filter(|share| is_dead(share)).collect();
    let Some(first) = empty_target.first() else {
        return ROUTE
            .ok(described(case, &shares))
            .decided_by(chain_entry(case));
    };
    let is_plain = |target: &ChainTarget| {
        target.subset.is_empty() && target.service.eq_ignore_ascii_case(&case.destination.name)
    };
    match first.targets.first() {
        Some(target) if is_plain(target) => ROUTE.skipped(format!(
            "requests go to all instances of {}",
            target.service
        )),
        None => unroutable_step(case).partly(empty_target.len() < shares.len()),
        Some(target) => no_such_target(case, target, first.weight)
            .partly(empty_target.len() < shares.len() || first.weight < 10_000),
    }
}

/// Returns a failed step if config entries route the call to a peer or datacenter that is unknown to the caller's
/// agent. Upstreams that specify a peer or datacenter directly are handled in `other_cluster`.
fn unknown_cluster(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let upstream = format!("{}:", case.upstream);
    let proxies = case.caller.proxies.iter();
    let observed = proxies.filter_map(|proxy| cluster.proxy(proxy.node(), proxy.id()));
    let mut problems = observed.flat_map(|proxy| &proxy.problems);
    let (reason, detail) = problems.find_map(|problem| {
        let reason = match problem.reason.as_str() {
            "proxy.upstream_datacenter" => "proxy.upstream_datacenter",
            "proxy.upstream_peer" => "proxy.upstream_peer",
            _ => return None,
        };
        let (_, detail) = problem.detail.split_once(&upstream)?;
        Some((reason, detail.trim()))
    })?;
    let step = ROUTE.failed(format!(
        "config entries route requests for {} to another cluster, but {detail}",
        case.upstream
    ));
    let remedy = without_redirect(cluster.reader, &case.upstream);
    let step = step.because(reason).decided_by(chain_entry(case));
    Some(step.with_remedy(remedy))
}

/// Returns a step if the discovery chain is too large for the proxies, or too large to be explained.
fn too_large(case: &CallCase<'_>) -> Option<ExplainStep> {
    let mut problems = case.chain.problems.iter();
    let step = problems.find_map(|problem| match problem.reason {
        CHAIN_TOO_LARGE => {
            let entry = chain_entry(case)?;
            let remedy = read_entry(entry.kind, &entry.name)
                .comment("and write it with fewer routes, splits or failover targets");
            Some(
                ROUTE
                    .failed(&problem.detail)
                    .because(problem.reason)
                    .with_remedy(remedy),
            )
        }
        CHAIN_NOT_DESCRIBED => Some(ROUTE.unknown(&problem.detail)),
        _ => None,
    })?;
    Some(step.decided_by(chain_entry(case)))
}

/// Returns `true` if no target has any instance, healthy or not.
fn is_dead(share: &ChainShare) -> bool {
    let mut targets = share.targets.iter();
    targets.all(|target| target.instances.is_empty())
}

/// Builds the failed step for a split without targets, using the chain's resolver problems as the cause.
fn unroutable_step(case: &CallCase<'_>) -> ExplainStep {
    let problems = case.chain.problems.iter();
    let mut problems = problems.filter(|problem| problem.reason.starts_with("proxy.resolver"));
    let reason = problems.next();
    let (id, detail) = reason.map_or(
        (
            "proxy.resolver_redirect",
            "its config entries do not resolve to a service",
        ),
        |problem| (problem.reason, problem.detail.as_str()),
    );
    let reader = case.facts.cluster.reader;
    let entry = reader
        .config_entry(Kind::ServiceResolver, &case.upstream)
        .rows;
    ROUTE
        .failed(format!(
            "requests for {} cannot be routed: {detail}",
            case.upstream
        ))
        .because(id)
        .decided_by(entry.map(|entry| &**entry))
        .with_remedy(without_redirect(reader, &case.upstream))
}

fn no_such_target(case: &CallCase<'_>, target: &ChainTarget, weight: u32) -> ExplainStep {
    let cluster = &case.facts.cluster;
    let name = cluster.service_name(&target.service);
    let share = match weight {
        10_000 => "requests".to_owned(),
        weight => format!("{} % of the requests", f64::from(weight) / 100.0),
    };
    let service = ServicePresence::read(cluster.reader, &target.service);
    let subset = target.subset.as_str();
    let empty_target = EmptyTarget {
        service: &target.service,
        subset,
    };
    if !service.proxies.is_empty() {
        let text = format!(
            "{share} go to the subset {subset} of {name}, whose filter{} selects no instance",
            filter_of(case, target)
        );
        let (entry, remedy) = repair(cluster.reader, &case.upstream, &empty_target, None);
        return ROUTE
            .failed(text)
            .because("call.empty_subset")
            .decided_by(entry.map(|entry| &**entry))
            .with_remedy(remedy);
    }
    if service.is_registered() {
        return ROUTE
            .failed(format!("{share} go to {name}, which has no sidecar"))
            .because("call.no_sidecar")
            .with_remedy(super::registration::add_sidecar(&name));
    }
    let similar = cluster.similar_services(&target.service);
    let empty_target = EmptyTarget {
        subset: "",
        ..empty_target
    };
    // Do not suggest the upstream's own name, because a service would not redirect to itself.
    let mut others = similar
        .into_iter()
        .filter(|name| !name.eq_ignore_ascii_case(&case.upstream));
    let suggestion = others.next();
    let (entry, remedy) = repair(cluster.reader, &case.upstream, &empty_target, suggestion);
    let hint = suggestion.map_or_else(String::new, |suggestion| {
        format!(". The closest name is {suggestion}")
    });
    ROUTE
        .failed(format!(
            "{share} go to {name}, which is not registered{hint}"
        ))
        .because("call.unknown_target")
        .decided_by(entry.map(|entry| &**entry))
        .with_remedy(remedy)
}

/// Returns the filter expression of a target's subset, in parentheses.
fn filter_of(case: &CallCase<'_>, target: &ChainTarget) -> String {
    let reader = case.facts.cluster.reader;
    let entry = reader.config_entry(Kind::ServiceResolver, &target.service);
    let subset = match entry.rows.map(|entry| &entry.body) {
        Some(ConfigEntryBody::Resolver(resolver)) => resolver.subsets.get(&target.subset),
        _ => None,
    };
    subset.map_or_else(String::new, |subset| format!(" ({})", subset.filter))
}

/// Returns the upstream's router, splitter or resolver entry, whichever exists first in that order.
pub(super) fn chain_entry<'a>(case: &CallCase<'a>) -> Option<&'a ParsedConfigEntry> {
    let kinds = [
        Kind::ServiceRouter,
        Kind::ServiceSplitter,
        Kind::ServiceResolver,
    ];
    let reader = case.facts.cluster.reader;
    let mut entries = kinds
        .into_iter()
        .filter_map(|kind| reader.config_entry(kind, &case.upstream).rows);
    entries.next().map(|entry| &**entry)
}

fn described(case: &CallCase<'_>, shares: &[&ChainShare]) -> String {
    let cluster = &case.facts.cluster;
    let shares = shares.iter().map(|share| {
        let target = share.targets.first();
        let target = target.map_or_else(String::new, |target| {
            let name = cluster.service_name(&target.service);
            match target.subset.as_str() {
                "" => name.into_owned(),
                subset => format!("{name} ({subset})"),
            }
        });
        match share.weight {
            10_000 => target,
            weight => format!("{} % to {target}", f64::from(weight) / 100.0),
        }
    });
    let mut shares: Vec<String> = shares.collect();
    shares.dedup();
    format!("requests go to {}", shares.join(", "))
}

pub(super) fn instances(case: &CallCase<'_>) -> ExplainStep {
    if !case.pod_names().is_empty() {
        return INSTANCES.ok("a call to a pod's address goes to that pod, even if it is not ready");
    }
    if let Some(step) = terminating::instances(case) {
        return step;
    }
    let shares = case.shares();
    let live: Vec<&&ChainShare> = shares.iter().filter(|share| !is_dead(share)).collect();
    if live.is_empty() {
        return INSTANCES.skipped("there is no instance to choose");
    }
    let has_used = |target: &ChainTarget| target.instances.iter().any(|one| one.is_used);
    let unserved = live
        .iter()
        .find(|share| !share.targets.iter().any(has_used));
    if let Some(target) = unserved.and_then(|share| share.targets.first()) {
        let name = case.facts.cluster.service_name(&target.service);
        let subset = match target.subset.as_str() {
            "" => String::new(),
            subset => format!(" in the subset {subset}"),
        };
        let others = live.iter().any(|share| share.targets.iter().any(has_used));
        let step = match target_fault(case, target) {
            Some(fault) => INSTANCES
                .failed(format!(
                    "no instance of {name}{subset} can be called: {}",
                    fault.text
                ))
                .because(fault.reason)
                .with_remedy(fault.remedy),
            None => INSTANCES
                .failed(format!(
                    "no instance of {name}{subset} passes all of its checks, as its resolver \
                     requires (OnlyPassing)"
                ))
                .because("proxy.no_endpoint")
                .with_remedy(ShellCommand::new("weft explain health").arg(&target.service)),
        };
        return step.partly(others);
    }
    let spare = live.iter().find_map(|share| {
        let primary = share.targets.first().filter(|target| !has_used(target))?;
        let spare = share.targets.iter().find(|target| has_used(target))?;
        Some((primary, spare))
    });
    if let Some((primary, spare)) = spare {
        let cluster = &case.facts.cluster;
        let fault = target_fault(case, primary);
        let (why, remedy) = fault.map_or_else(
            || ("no instance can be called".to_owned(), String::new()),
            |fault| (fault.text, fault.remedy),
        );
        let text = format!(
            "failover is in use: requests for {} go to {}. The cause: {why}",
            cluster.service_name(&primary.service),
            cluster.service_name(&spare.service),
        );
        return INSTANCES
            .warning(text)
            .because("call.failover")
            .decided_by(chain_entry(case))
            .with_remedy(remedy);
    }
    let targets = live.iter().filter_map(|share| share.targets.first());
    // Deduplicate, because several splits can route to the same instance.
    let all: BTreeSet<_> = targets.flat_map(|target| &target.instances).collect();
    let used = all.iter().filter(|instance| instance.is_used).count();
    if used == all.len() {
        return INSTANCES.ok(format!("{} can be called", counted(used, "instance")));
    }
    let mut targets = live.iter().filter_map(|share| share.targets.first());
    let fault = targets.find_map(|target| target_fault(case, target));
    let text = format!("{used} of {} can be called", counted(all.len(), "instance"));
    match fault {
        Some(fault) => INSTANCES
            .warning(format!("{text}; {}", fault.text))
            .because(fault.reason)
            .with_remedy(fault.remedy),
        None => INSTANCES.ok(text),
    }
}

/// Returns the reason why the first unused instance of `target` receives no calls.
fn target_fault(case: &CallCase<'_>, target: &ChainTarget) -> Option<InstanceFault> {
    let cluster = &case.facts.cluster;
    let other;
    let service = if target.service.eq_ignore_ascii_case(&case.destination.name) {
        &case.destination
    } else {
        other = ServicePresence::read(cluster.reader, &target.service);
        &other
    };
    let unused = target.instances.iter().filter(|instance| !instance.is_used);
    let mut faults = unused.filter_map(|instance| {
        let mut proxies = service.proxies.iter();
        let proxy = proxies.find(|proxy| proxy.is_of(instance))?;
        instance_fault::of_proxy(cluster, service, proxy)
    });
    faults.next()
}
