//! Explains what DNS returns for a name, or why the response is empty.
//!
//! Reports causes using the DNS server's reason IDs, and suggests the name that was probably intended. Sends no queries
//! itself: an agent runs the probe that [`crate::dns_probe`] evaluates.

use weft_base::{ShellCommand, counted};
use weft_catalog::{InstanceHealth, ReadTrace, prepared_query};
use weft_dns::{MeshLookup, QueriedName};

use crate::dns_subject::DnsSubject;
use crate::explanation::{ExplainStep, Explanation, StepVerdict};
use crate::facts::ClusterFacts;
use crate::instance_fault;
use crate::remedy::on_node;
use crate::similar;
use crate::step_kind::{ANSWER, INSTANCES, NAME, RESOLVER, TARGET};

/// Maximum number of addresses in an explanation.
const ADDRESSES_MAX: usize = 8;

/// Input to a DNS explanation: the cluster state and the queried name.
#[derive(Clone, Copy)]
pub struct DnsFacts<'a> {
    pub cluster: ClusterFacts<'a>,
    pub name: &'a str,
    /// Record type, such as `AAAA`. Defaults to `A` if empty.
    pub record_type: &'a str,
    /// DNS domains served by the agents, with the primary domain first.
    pub domains: &'a [String],
    /// Datacenters that the agents can reach.
    pub datacenters: &'a [String],
    /// Value of `dns_config.only_passing`. If true, instances with a warning are omitted.
    pub only_passing: bool,
}

/// Explains what an agent returns for a DNS name.
#[must_use]
pub fn explain_dns(facts: &DnsFacts<'_>) -> Explanation {
    let mut steps = named_steps(facts);
    let subject = DnsSubject::of_name(facts.name, facts.domains);
    let is_answered = crate::dns_probe::compare(&facts.cluster, &subject, &mut steps);
    steps.extend(resolver(&facts.cluster).or_else(|| unconfigured_resolver(&facts.cluster)));
    let answer = steps.iter().find(|step| step.kind == ANSWER.id);
    let success = answer.map_or_else(String::new, |step| step.text.clone());
    let question = format!("DNS name {}", facts.name);
    let unconfirmed_summary =
        format!("{success}, according to the catalog, but no agent has tried the name");
    Explanation::conclude(question, steps, true, success)
        .require_success(is_answered, || unconfirmed_summary)
}

fn named_steps(facts: &DnsFacts<'_>) -> Vec<ExplainStep> {
    let target = QueriedName::parse(facts.name, facts.domains);
    let is_other = |datacenter: &&str| !datacenter.eq_ignore_ascii_case(facts.cluster.datacenter);
    match (target.datacenter().filter(is_other), &target) {
        (Some(name), QueriedName::EmptyNonTerminal { .. })
            if first_label(facts) == name && !is_datacenter(facts, name) =>
        {
            vec![bare_name(facts, name)]
        }
        (Some(datacenter), _) => vec![other_datacenter(facts, datacenter)],
        (None, _) => target_steps(facts, &target),
    }
}

fn target_steps(facts: &DnsFacts<'_>, target: &QueriedName) -> Vec<ExplainStep> {
    let example = || format!("use a name like db.service.{}", domain(facts));
    match target {
        QueriedName::Service {
            name, tags, port, ..
        } => service(facts, name, tags, port.as_deref().unwrap_or_default()),
        QueriedName::Node { name, .. } => vec![node(facts, name)],
        QueriedName::Query { name, .. } => query(facts, name),
        QueriedName::Mesh {
            name,
            way: MeshLookup::Connect,
            ..
        } => mesh(facts, name, "connect"),
        QueriedName::Mesh {
            name,
            way: MeshLookup::Ingress,
            ..
        } => mesh(facts, name, "ingress"),
        QueriedName::Virtual { name, .. } => vec![virtual_address(facts, name)],
        QueriedName::Imported { peer, target } => imported(facts, peer, target),
        QueriedName::Address(_) => vec![ANSWER.ok("the address is in the name itself")],
        QueriedName::Reverse(address) => vec![reverse(facts, *address)],
        QueriedName::Apex => {
            vec![ANSWER.ok("the name is the domain itself: DNS returns its SOA and NS records")]
        }
        QueriedName::EmptyNonTerminal { .. } => vec![
            ANSWER
                .failed("the name has no records; it is only a suffix of other names")
                .because("dns.no_such_type")
                .with_remedy(example()),
        ],
        QueriedName::Foreign => vec![foreign_name(facts)],
        QueriedName::Invalid if is_followed_by_datacenter(facts) => {
            vec![bare_name(facts, &first_label(facts))]
        }
        QueriedName::Invalid => vec![
            NAME.failed("the name is not a valid lookup")
                .because("dns.not_a_name")
                .with_remedy(example()),
        ],
    }
}

fn first_label(facts: &DnsFacts<'_>) -> String {
    facts
        .name
        .split('.')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase()
}

/// Returns `true` if the second label is the local datacenter, as in `db.dc1.consul`.
fn is_followed_by_datacenter(facts: &DnsFacts<'_>) -> bool {
    facts
        .name
        .split('.')
        .nth(1)
        .is_some_and(|label| label.eq_ignore_ascii_case(facts.cluster.datacenter))
}

fn is_datacenter(facts: &DnsFacts<'_>, name: &str) -> bool {
    facts
        .datacenters
        .iter()
        .any(|known| known.eq_ignore_ascii_case(name))
}

fn other_datacenter(facts: &DnsFacts<'_>, datacenter: &str) -> ExplainStep {
    if is_datacenter(facts, datacenter) {
        return ANSWER.ok(format!(
            "DNS returns the records of the datacenter {datacenter} for this name; run this \
             command there to see them"
        ));
    }
    let text = format!(
        "the name is in the datacenter {datacenter}, but this datacenter is {}",
        facts.cluster.datacenter
    );
    let right = facts
        .name
        .to_ascii_lowercase()
        .replace(&format!(".{datacenter}."), ".");
    NAME.failed(text)
        .because("dns.unknown_datacenter")
        .with_remedy(dig(&right))
}

/// Builds the steps for a name that is imported from a peer.
fn imported(facts: &DnsFacts<'_>, peer: &str, target: &QueriedName) -> Vec<ExplainStep> {
    let import = facts.cluster.reader.imported(peer);
    let trace = ReadTrace::off();
    let reader = import.read(&trace);
    if let QueriedName::Service { name, .. } = target
        && reader.health_rows(name).next().is_none()
    {
        let step = TARGET.failed(format!(
            "no instance of {name} is imported from a peer {peer}"
        ));
        return vec![
            step.because("dns.unknown_service")
                .with_remedy(ShellCommand::new("weft peering doctor").flag("name", peer)),
        ];
    }
    // Suggested alternative names must also end in the peer's suffix.
    let domains = [format!("{peer}.peer.{}", domain(facts))];
    let cluster = ClusterFacts {
        reader,
        changes: &[],
        ..facts.cluster
    };
    target_steps(
        &DnsFacts {
            cluster,
            domains: &domains,
            ..*facts
        },
        target,
    )
}

fn reverse(facts: &DnsFacts<'_>, address: std::net::IpAddr) -> ExplainStep {
    let ClusterFacts {
        reader,
        shows_node,
        shows_service,
        ..
    } = facts.cluster;
    let nodes = reader
        .nodes_by_address(address)
        .rows
        .into_iter()
        .filter(|node| shows_node(&node.name));
    let instances = reader
        .services_by_address(address)
        .rows
        .into_iter()
        .filter(|row| shows_node(&row.node.name) && shows_service(&row.service.name));
    let mut names: Vec<String> = nodes
        .map(|node| format!("the node {}", node.name))
        .collect();
    names.extend(instances.map(|row| format!("the service {}", row.service.name)));
    names.extend(
        reader
            .virtual_service(address)
            .rows
            .filter(|name| shows_service(name))
            .map(|name| format!("the virtual address of {name}")),
    );
    names.dedup();
    if names.is_empty() {
        return TARGET
            .failed(format!("no node or instance has the address {address}"))
            .because("dns.unknown_address")
            .with_remedy("weft catalog nodes");
    }
    ANSWER.ok(format!("DNS returns the name of {}", names.join(", ")))
}

fn domain<'a>(facts: &DnsFacts<'a>) -> &'a str {
    let first = facts.domains.first();
    first.map_or("consul", |domain| domain.trim_matches('.'))
}

/// Returns the DNS name of a service, such as `db.service.shop.ns.consul`. `kind` is `service`, `connect`, `ingress` or
/// `virtual`.
fn name_of(facts: &DnsFacts<'_>, key: &str, kind: &str) -> String {
    let service = facts.cluster.reader.service_name(key);
    let name = service.name();
    let domain = domain(facts);
    if service.is_in_default() {
        format!("{name}.{kind}.{domain}")
    } else {
        format!("{name}.{kind}.{}.ns.{domain}", service.namespace())
    }
}

/// Returns a `dig` command that queries `name` at the local agent's DNS port, 8600.
fn dig(name: &str) -> String {
    let name = name.trim_end_matches('.');
    let dig = ShellCommand::new("dig @127.0.0.1 -p 8600");
    // `dig` does not support `--`, and would parse such a name as an option or a server unless its first character is
    // escaped.
    if name.starts_with(['-', '+', '@']) {
        dig.arg(format_args!("\\{name}")).into()
    } else {
        dig.arg(name).into()
    }
}

fn foreign_name(facts: &DnsFacts<'_>) -> ExplainStep {
    let name = facts.name.trim_end_matches('.').to_ascii_lowercase();
    let domain = domain(facts);
    let step = NAME.failed(format!(
        "the name does not end in .{domain}, so it belongs to another domain"
    ));
    let kinds = [".service.", ".node.", ".query.", ".virtual.", ".connect."];
    let kind = kinds
        .into_iter()
        .find_map(|kind| Some((name.split_once(kind)?.0, kind)));
    let remedy = match kind {
        Some((before, kind)) => dig(&format!("{before}{kind}{domain}")),
        None => "set recursors in the agent's configuration, to resolve other domains".to_owned(),
    };
    step.because("dns.foreign_name").with_remedy(remedy)
}

/// Builds the failed step for a name without a lookup type, such as `db.consul` instead of `db.service.consul`.
fn bare_name(facts: &DnsFacts<'_>, name: &str) -> ExplainStep {
    let reader = facts.cluster.reader;
    let kind = match reader.node(name).rows {
        Some(_) if reader.health_rows(name).next().is_none() => "node",
        _ => "service",
    };
    NAME.failed(format!(
        "the name lacks a label such as service or node after {name}"
    ))
    .because("dns.not_a_name")
    .with_remedy(dig(&format!("{name}.{kind}.{}", domain(facts))))
}

fn unknown_service(facts: &DnsFacts<'_>, name: &str, kind: &str) -> ExplainStep {
    if let Some(step) = crate::history::deregistered(&facts.cluster, TARGET, name) {
        return step.because("dns.unknown_service");
    }
    let similar = facts.cluster.similar_services(name);
    let text = if similar.is_empty() {
        format!("no service is registered as {name}")
    } else {
        format!(
            "no service is registered as {name}. Similar names: {}",
            similar.join(", ")
        )
    };
    let remedy = match similar.first() {
        Some(suggestion) => dig(&name_of(facts, suggestion, kind)),
        None => ShellCommand::new("weft services register")
            .flag("name", name)
            .comment("on its machine, with -port")
            .into(),
    };
    TARGET
        .failed(text)
        .because("dns.unknown_service")
        .with_remedy(remedy)
}

fn service(facts: &DnsFacts<'_>, name: &str, tags: &[String], port: &str) -> Vec<ExplainStep> {
    let rows = facts.cluster.reader.health_service(name).rows;
    if rows.is_empty() {
        return vec![unknown_service(facts, name, "service")];
    }
    let has_tag = |row: &InstanceHealth<'_>, tag: &str| {
        let mut tags = row.service.tags.iter();
        tags.any(|own| own.eq_ignore_ascii_case(tag))
    };
    let has_tags = |row: &InstanceHealth<'_>| tags.iter().all(|tag| has_tag(row, tag));
    let has_port = |row: &InstanceHealth<'_>| {
        let mut ports = row.service.ports.iter();
        port.is_empty() || ports.any(|own| own.name.eq_ignore_ascii_case(port))
    };
    let labels = |wanted: &str, known: Vec<&str>, place: &dyn Fn(&str) -> String| {
        let suggestion = similar::names(wanted, known.iter().copied())
            .first()
            .copied();
        let remedy = dig(&match suggestion.or(known.first().copied()) {
            Some(label) => place(label),
            None => name_of(facts, name, "service"),
        });
        let known = if known.is_empty() {
            "none".to_owned()
        } else {
            format!("only {}", known.join(", "))
        };
        (known, remedy)
    };
    if let Some(tag) = tags
        .iter()
        .find(|tag| !rows.iter().any(|row| has_tag(row, tag)))
    {
        let tags = rows.iter().flat_map(|row| &row.service.tags);
        let tags = sorted(tags.map(String::as_str));
        let (known, remedy) = labels(tag, tags, &|label| {
            format!("{label}.{}", name_of(facts, name, "service"))
        });
        let text = format!("no instance of {name} has the tag {tag}: there is {known}");
        let step = TARGET.failed(text).because("dns.no_such_tag");
        return vec![step.with_remedy(remedy)];
    }
    if !rows.iter().any(has_tags) {
        let text = format!(
            "no instance of {name} has all of the tags {}",
            tags.join(", ")
        );
        let step = TARGET.failed(text).because("dns.no_such_tag");
        return vec![step.with_remedy(dig(&name_of(facts, name, "service")))];
    }
    if !rows.iter().any(has_port) {
        let ports = rows.iter().flat_map(|row| &row.service.ports);
        let ports = sorted(ports.map(|port| port.name.as_str()));
        let (known, remedy) = labels(port, ports, &|label| {
            format!("{label}.port.{}", name_of(facts, name, "service"))
        });
        let text = format!("no instance of {name} has a port named {port}: there is {known}");
        let step = TARGET.failed(text).because("dns.no_such_port");
        return vec![step.with_remedy(remedy)];
    }
    let selected = rows.iter().filter(|row| has_tags(row) && has_port(row));
    let selected: Vec<&InstanceHealth<'_>> = selected.collect();
    healthy(facts, name, &selected)
}

fn sorted<'t>(names: impl Iterator<Item = &'t str>) -> Vec<&'t str> {
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Builds the steps for the instances that a name selects. DNS returns only the healthy instances.
fn healthy(
    facts: &DnsFacts<'_>,
    name: &str,
    instances: &[&InstanceHealth<'_>],
) -> Vec<ExplainStep> {
    let cluster = &facts.cluster;
    let is_returned = |row: &&&InstanceHealth<'_>| {
        let mut checks = row.checks.iter();
        !checks.any(|check| {
            check.status == "critical" || facts.only_passing && check.status == "warning"
        })
    };
    let returned = instances.iter().filter(is_returned);
    let addresses = returned.map(|row| match row.service.address.as_str() {
        "" => row.node.address.as_str(),
        own => own,
    });
    let addresses: Vec<&str> = addresses.collect();
    if addresses.is_empty() {
        let mut rows = instances.iter();
        let fault = rows.find_map(|row| instance_fault::of_instance(cluster, row));
        let (why, remedy) = fault.map_or_else(
            || {
                let why = "dns_config.only_passing omits instances with a warning";
                (
                    why.to_owned(),
                    ShellCommand::new("weft explain health").arg(name).into(),
                )
            },
            |fault| (fault.text, fault.remedy),
        );
        let text = format!("no instance of {name} is healthy: {why}");
        let step = INSTANCES.failed(text).because("dns.nothing_healthy");
        return vec![step.with_remedy(remedy)];
    }
    let text = format!(
        "{} of {} healthy",
        addresses.len(),
        counted(instances.len(), "instance")
    );
    let answer = records(facts, &addresses);
    let is_hidden = |row: &&InstanceHealth<'_>| !(cluster.shows_node)(&row.node.name);
    let answer = match answer.verdict {
        StepVerdict::Ok if instances.iter().any(is_hidden) => ANSWER.ok(format!(
            "DNS returns {}",
            counted(addresses.len(), "instance")
        )),
        _ => answer,
    };
    vec![INSTANCES.ok(text), answer]
}

/// Builds the step that lists the records returned for `addresses`.
fn records(facts: &DnsFacts<'_>, addresses: &[&str]) -> ExplainStep {
    let wanted = match facts.record_type {
        "" => "A".to_owned(),
        wanted => wanted.to_ascii_uppercase(),
    };
    // A host name is returned as a CNAME record for both A and AAAA queries.
    let fits = |address: &&&str| match (wanted.as_str(), address.parse::<std::net::IpAddr>()) {
        ("A", Ok(ip)) => ip.is_ipv4(),
        ("AAAA", Ok(ip)) => ip.is_ipv6(),
        (kind, _) => matches!(kind, "A" | "AAAA" | "SRV" | "ANY"),
    };
    let shown: Vec<&str> = addresses.iter().filter(fits).copied().collect();
    if !shown.is_empty() {
        let more = match shown.len().saturating_sub(ADDRESSES_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let shown: Vec<&str> = shown.into_iter().take(ADDRESSES_MAX).collect();
        return ANSWER.ok(format!("DNS returns {}{more}", shown.join(", ")));
    }
    let other = match wanted.as_str() {
        "A" => "AAAA",
        _ => "A",
    };
    ANSWER
        .failed(format!("the name has no records of the type {wanted}"))
        .because("dns.no_such_type")
        .with_remedy(format!("{} {other}", dig(facts.name)))
}

fn node(facts: &DnsFacts<'_>, name: &str) -> ExplainStep {
    let cluster = &facts.cluster;
    let found = cluster.reader.node(name).rows;
    if let Some(node) = found.filter(|node| (cluster.shows_node)(&node.name)) {
        return records(facts, &[node.address.as_str()]);
    }
    let nodes = cluster.reader.nodes().rows.into_iter();
    let names = nodes.map(|node| node.name.as_str());
    let names = names.filter(|name| (cluster.shows_node)(name));
    let similar = similar::names(name, names);
    let remedy = match similar.first() {
        Some(suggestion) => dig(&format!("{suggestion}.node.{}", domain(facts))),
        None => "weft catalog nodes".to_owned(),
    };
    TARGET
        .failed(format!("no node is named {name}"))
        .because("dns.unknown_node")
        .with_remedy(remedy)
}

fn query(facts: &DnsFacts<'_>, name: &str) -> Vec<ExplainStep> {
    let reader = facts.cluster.reader;
    let Some(query) = reader.find_prepared_query(name) else {
        let text = format!("there is no prepared query {name}");
        let remedy = match reader.health_rows(name).next() {
            Some(_) => dig(&format!("{name}.service.{}", domain(facts))),
            None => "curl -s http://127.0.0.1:8500/v1/query".to_owned(),
        };
        let step = TARGET.failed(text).because("dns.unknown_query");
        return vec![step.with_remedy(remedy)];
    };
    if prepared_query::is_template(query) {
        return vec![TARGET.unknown(format!(
            "{name} is answered by a template, {:?}",
            query.name
        ))];
    }
    if query.merge.is_some() {
        let text = format!("{name} merges the instances of several datacenters or peers");
        let remedy = ShellCommand::new("weft query execute").arg(name);
        return vec![TARGET.unknown(text).with_remedy(remedy)];
    }
    if !query.peer.is_empty() {
        return vec![TARGET.unknown(format!("{name} is answered with the instances of a peer"))];
    }
    let service = facts.cluster.service_name(&query.service);
    let found = TARGET.ok(format!("the prepared query selects instances of {service}"));
    let selected = prepared_query::select(&reader, query);
    let steps = if selected.is_empty() {
        // The prepared query already filters out unhealthy instances, so examine all instances to explain an empty
        // result.
        healthy(
            facts,
            &service,
            &all(&reader.health_service(&query.service).rows),
        )
    } else {
        healthy(facts, &service, &all(&selected))
    };
    [found].into_iter().chain(steps).collect()
}

fn all<'r, 'a>(rows: &'r [InstanceHealth<'a>]) -> Vec<&'r InstanceHealth<'a>> {
    rows.iter().collect()
}

/// Builds the steps for a mesh lookup. `kind` is `connect` or `ingress`.
fn mesh(facts: &DnsFacts<'_>, name: &str, kind: &str) -> Vec<ExplainStep> {
    let reader = facts.cluster.reader;
    let rows = match kind {
        "connect" => reader.connect_instances(name).rows,
        _ => reader.ingress_instances(name).rows,
    };
    if !rows.is_empty() {
        return healthy(facts, name, &all(&rows));
    }
    if reader.health_rows(name).next().is_none() {
        return vec![unknown_service(facts, name, kind)];
    }
    vec![not_in_mesh(facts, name)]
}

fn not_in_mesh(facts: &DnsFacts<'_>, name: &str) -> ExplainStep {
    TARGET
        .failed(format!(
            "{name} is not part of the mesh, because it has no sidecar"
        ))
        .because("dns.not_in_mesh")
        .with_remedy(dig(&name_of(facts, name, "service")))
}

fn virtual_address(facts: &DnsFacts<'_>, name: &str) -> ExplainStep {
    let reader = facts.cluster.reader;
    match reader.virtual_address(name).rows {
        Some(address) => records(facts, &[address.to_string().as_str()]),
        None if reader.health_rows(name).next().is_some() => not_in_mesh(facts, name),
        None => unknown_service(facts, name, "virtual"),
    }
}

/// Returns a step if an agent does not answer DNS queries, or if its host's resolver does not forward queries to the
/// agent.
fn resolver(cluster: &ClusterFacts<'_>) -> Option<ExplainStep> {
    let findings = ["dns.answers", "dns.resolver"].into_iter();
    let findings = findings.flat_map(|id| cluster.findings(id));
    // If a probe ran, consider only findings from the probed node.
    let probed = cluster.probes().next().map(|(node, _)| node);
    let mut findings = findings.filter(|(node, _)| probed.is_none_or(|probed| probed == *node));
    let (node, finding) = findings.next()?;
    let others = match findings.count() {
        0 => String::new(),
        count => format!(" ({count} more reports)"),
    };
    let node = cluster.node_name(node);
    let text = format!("on {node}: {}{others}", finding.detail);
    // Treat a resolver finding as a failure, because agents report it only if forwarding worked before and programs may
    // depend on that.
    let step = if finding.id == "dns.resolver" && probed.is_some() {
        RESOLVER.failed(text)
    } else {
        RESOLVER.warning(text)
    };
    let reason = match finding.id.as_str() {
        "dns.answers" => "dns.no_answer",
        _ => "dns.not_forwarded",
    };
    Some(
        step.because(reason)
            .with_remedy(on_node("weft check -only=dns", &node)),
    )
}

/// Returns an informational step if the system resolver has never forwarded queries to the agent. This is not a fault,
/// because many hosts use only upstreams.
fn unconfigured_resolver(cluster: &ClusterFacts<'_>) -> Option<ExplainStep> {
    let (node, result) = cluster.probes().next()?;
    let attempt = result
        .attempts
        .iter()
        .find(|attempt| attempt.reason == "dns.not_forwarded")?;
    let text = format!(
        "the system resolver of {} does not forward to the agent, so only queries to the agent's DNS port work: {}",
        cluster.node_name(node),
        attempt.detail
    );
    Some(RESOLVER.unknown(text).because(&attempt.reason))
}
