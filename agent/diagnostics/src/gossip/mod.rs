//! Diagnostic checks for the gossip pool: failed members, connectivity and clock skew.

mod senders;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::agent::members::GossipMemberEntry;
use weft_api::keyring::KeyringPoolEntry;
use weft_base::ShellCommand;
use weft_proto::duration;
use weft_proto::migration::AGENT_CHECK;

use self::senders::{CLEAR_TEXT, OTHER_DATACENTER, UNKNOWN_KEY};
use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::members::{is_loopback, probe_age, status_age};
use super::text::{listed, rounded_duration};
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::services::changes::CheckTimelines;
use crate::verdict::{CheckProblem, pass_if_no_problems};

/// Maximum clock difference that certificates and sessions tolerate (reason `clock.skew`).
const SKEW_MAX: Duration = Duration::from_secs(2);
/// Highest acceptable gossip health score, on a scale from 0 to 8. An agent with a higher score is slow to respond to
/// probes and to detect failures.
const HEALTH_SCORE_MAX: f64 = 2.0;
/// Minimum number of failures or suspicions of a member that counts as flapping. Lower counts can be caused by
/// restarts.
const FLAPS_MIN: u32 = 4;
/// Minimum number of consecutive failed state exchanges that triggers a warning.
const FAILED_EXCHANGES_MIN: u64 = 5;
/// Period within which an agent is expected to exchange state with a live member, even in a large cluster.
const EXCHANGE_TIME: Duration = Duration::from_mins(5);

/// Heading of the group of gossip membership checks.
pub(crate) const MEMBERSHIP: &str = "Membership";
const CLOCKS: &str = "gossip.clocks";
const CLOCKS_AGREE: &str = "the clocks of all members agree";

pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "gossip.failed",
        condition: "no member has failed",
        hint: "run weft check on that machine; if it is gone permanently, remove it with weft force-leave",
        evaluate: failed,
    },
    DiagnosticCheck {
        id: "gossip.suspects",
        condition: "no member is repeatedly suspected of having failed",
        hint: "weft members -why shows the members that suspect it, and since when",
        evaluate: |facts| members(facts, suspicion),
    },
    DiagnosticCheck {
        id: "gossip.names",
        condition: "every node has a unique name",
        hint: "change node_name of one of the nodes; the older node keeps the name",
        evaluate: |facts| {
            members(facts, |member| {
                let rivals = &member.why.rivals;
                (!rivals.is_empty()).then(|| format!("shares its name with {}", rivals.join(", ")))
            })
        },
    },
    DiagnosticCheck {
        id: CLOCKS,
        condition: CLOCKS_AGREE,
        hint: "run chrony or systemd-timesyncd on that machine: certificate validation fails if clocks differ",
        evaluate: clocks,
    },
    DiagnosticCheck {
        id: "gossip.keys",
        condition: "every member has every gossip key",
        hint: "see weft keyring -list; install the key again before using it",
        evaluate: keys,
    },
    DiagnosticCheck {
        id: "gossip.old_keys",
        condition: "there is only one gossip key",
        hint: "finish the rotation: see weft keyring -list, and remove the old key with weft keyring -remove. During a migration from Consul this is refused: finish the migration first",
        evaluate: old_keys,
    },
    DiagnosticCheck {
        id: "gossip.versions",
        condition: "the client agents run the version of the servers",
        hint: "upgrade the older agents; servers first, then client agents: see \"Upgrade\" in the guide",
        evaluate: versions,
    },
    DiagnosticCheck {
        id: "gossip.addresses",
        condition: "every member has an address that others can reach",
        hint: "set advertise_addr on that machine",
        evaluate: addresses,
    },
    DiagnosticCheck {
        id: "gossip.protections",
        condition: "all agents enforce the protections in the config entries",
        hint: "upgrade these agents; until then, their proxies get no new certificate",
        evaluate: protections,
    },
    DiagnosticCheck {
        id: "gossip.flapping",
        condition: "no member is flapping between alive and failed",
        hint: "check that machine for CPU overload, packet loss, and restarts of its agent",
        evaluate: flapping,
    },
];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "gossip.answers",
        condition: "members respond to this agent's probes",
        hint: "open port 8301 for UDP and TCP between all agents, in both directions",
        evaluate: |facts| members(facts, unanswered_probe),
    },
    DiagnosticCheck {
        id: "gossip.other_keys",
        condition: "all gossip messages have a known key",
        hint: UNKNOWN_KEY.remedy,
        evaluate: |facts| senders::refused(facts, &UNKNOWN_KEY),
    },
    DiagnosticCheck {
        id: "gossip.clear_text",
        condition: "all gossip messages are encrypted if a key is configured",
        hint: CLEAR_TEXT.remedy,
        evaluate: |facts| senders::refused(facts, &CLEAR_TEXT),
    },
    DiagnosticCheck {
        id: "gossip.other_datacenter",
        condition: "no agent of another datacenter tries to join",
        hint: OTHER_DATACENTER.remedy,
        evaluate: |facts| senders::refused(facts, &OTHER_DATACENTER),
    },
    DiagnosticCheck {
        id: "gossip.starved",
        condition: "the agent has enough CPU time",
        hint: "check the machine for CPU overload and packet loss; other members may consider this agent failed",
        evaluate: cpu_starvation,
    },
    DiagnosticCheck {
        id: "gossip.tcp",
        condition: "members exchange their states over TCP",
        hint: "open port 8301 also for TCP between all agents",
        evaluate: tcp,
    },
    DiagnosticCheck {
        id: "gossip.full",
        condition: "the agent's member list has room for new members",
        hint: "remove members that are gone permanently with weft force-leave -prune",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_gossip_members_refused_total")?;
            Ok(events.warn("the member list is full: the agent refused", "new member"))
        },
    },
];

/// Warns about failed members. Gossip cannot distinguish a stopped agent from an unreachable agent, so the remedy
/// covers both cases.
fn failed(facts: &CheckFacts) -> CheckResult {
    let failed = facts.members()?.iter().filter(|member| member.has_failed());
    let problems = failed.map(|member| {
        let name = &member.name;
        let time = status_age(member).map(|time| format!(" for {}", rounded_duration(time)));
        member_problem(
            member,
            &format!(
                "has failed: it has not responded to gossip probes{}",
                time.unwrap_or_default()
            ),
        )
        .with_remedy(format!(
            "run weft check on {name}; if the machine is gone permanently, run {}",
            ShellCommand::new("weft force-leave").arg(name)
        ))
    });
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

/// Describes the problem if a member is repeatedly suspected. A first suspicion is ignored, because within seconds the
/// member either restarts or is reported by `gossip.failed`.
fn suspicion(member: &GossipMemberEntry) -> Option<String> {
    let is_repeated = member.why.refutations >= u64::from(FLAPS_MIN);
    (member.is_alive() && member.why.suspected && is_repeated)
        .then(|| "is again suspected of having failed".to_owned())
}

/// Describes the problem if a member does not respond to this agent's probes although other members can reach it.
/// Probes from before the member's last restart are ignored.
fn unanswered_probe(member: &GossipMemberEntry) -> Option<String> {
    let is_current = probe_age(member) < status_age(member);
    let is_reachable = member.is_alive() && !member.why.suspected;
    // Ignore a single missed probe. A short pause can cause it, and in a large pool the next probe may be half an hour
    // later. Agents of version 0.1 lack this field, so a single miss is still reported for them.
    let is_repeated = member.why.missed_probes != Some(1);
    (is_reachable && is_current && is_repeated && member.why.answered == Some(false))
        .then(|| "does not respond to probes".to_owned())
}

fn member_problem(member: &GossipMemberEntry, text: &str) -> CheckProblem {
    let name = &member.name;
    let address = &member.addr;
    CheckProblem::new(format!("{name} ({address}) {text}"))
        .about("node", name)
        .suspecting("node", name)
}

/// Warns about each member for which `problem` returns a description.
fn members(
    facts: &CheckFacts,
    problem: impl Fn(&GossipMemberEntry) -> Option<String>,
) -> CheckResult {
    let found = facts
        .members()?
        .iter()
        .filter_map(|member| Some(member_problem(member, &problem(member)?)));
    pass_if_no_problems(found, CheckVerdict::Warning)
}

/// Builds the finding for an agent with a clock that is skewed relative to its server.
#[must_use]
pub fn clock_finding(node: &str, detail: String) -> weft_proto::v1::ObservedFinding {
    weft_proto::v1::ObservedFinding {
        id: CLOCKS.to_owned(),
        group: MEMBERSHIP.to_owned(),
        status: "critical".to_owned(),
        detail,
        hint: "timedatectl set-ntp true".to_owned(),
        condition: CLOCKS_AGREE.to_owned(),
        subject: CheckProblem::default().about("node", node).subject,
        ..weft_proto::v1::ObservedFinding::default()
    }
}

fn clocks(facts: &CheckFacts) -> CheckResult {
    let skewed = facts.members()?.iter().filter_map(|member| {
        let ahead = member.why.clock_ahead.as_deref()?;
        let size = duration::parse(ahead.trim_start_matches('-')).ok()?;
        let side = if ahead.starts_with('-') {
            "behind"
        } else {
            "ahead"
        };
        let name = &member.name;
        let problem = CheckProblem::new(format!(
            "the clock of {name} is {} {side}",
            duration::format(size)
        ))
        .about("node", name);
        (size > SKEW_MAX).then(|| {
            problem.with_remedy(
                ShellCommand::new("timedatectl set-ntp true").comment(format_args!("on {name}")),
            )
        })
    });
    pass_if_no_problems(skewed, CheckVerdict::Failed)
}

/// Returns the gossip keyrings. Skips the check if gossip is unencrypted, because the request would fail and be logged
/// as an error.
fn keyrings(facts: &CheckFacts) -> Result<&[KeyringPoolEntry], CheckVerdict> {
    if facts.agent()?.stat("serf_lan", "encrypted") == Some("false") {
        Err(CheckVerdict::skipped("gossip is not encrypted"))
    } else {
        facts.keyrings()
    }
}

fn keys(facts: &CheckFacts) -> CheckResult {
    let rings = keyrings(facts)?;
    let lacking = rings.iter().flat_map(|ring| {
        let nodes = ring.num_nodes;
        ring.keys.iter().filter_map(move |(key, count)| {
            let lacking = nodes.saturating_sub(*count);
            // Show only a prefix of the key, which identifies it without revealing the secret.
            let begin: String = key.chars().take(4).collect();
            (lacking > 0).then(|| {
                format!("the gossip key {begin}… is missing on {lacking} of {nodes} members")
            })
        })
    });
    pass_if_empty(lacking.collect(), CheckVerdict::Warning)
}

fn cpu_starvation(facts: &CheckFacts) -> CheckResult {
    let score = facts.metric("weft_gossip_health_score")?;
    Ok(if score > HEALTH_SCORE_MAX {
        let problem = CheckProblem::new(format!(
            "the agent's gossip health score is {score} (0 is healthy, 8 is the worst)"
        ));
        CheckVerdict::Warning(vec![problem.suspecting("node", facts.node_name()?)])
    } else {
        CheckVerdict::passed()
    })
}

fn old_keys(facts: &CheckFacts) -> CheckResult {
    let rings = keyrings(facts)?.iter();
    let keys = rings.map(|ring| ring.keys.len());
    Ok(match keys.max().unwrap_or_default() {
        0 => return Err(CheckVerdict::skipped("gossip is not encrypted")),
        1 => CheckVerdict::passed(),
        count => CheckVerdict::warning(format!(
            "{count} gossip keys are installed: messages with an old key are still accepted"
        )),
    })
}

fn protections(facts: &CheckFacts) -> CheckResult {
    let members = facts.upgrade_status()?.members.iter();
    let ignoring = members.filter(|member| member.ignores_protections);
    let problems = ignoring.map(|member| {
        let node = &member.node;
        CheckProblem::new(format!(
            "the agent on {node} is too old to enforce an authorizer, rate limit or redirect of \
             its proxies"
        ))
        .about("node", node)
    });
    pass_if_no_problems(problems, CheckVerdict::Failed)
}

/// Warns about client agents that run a different version than the servers. Version differences between servers are
/// covered by a separate check.
fn versions(facts: &CheckFacts) -> CheckResult {
    let members = facts.members()?.iter();
    let alive = members.filter(|member| member.is_alive());
    let (servers, clients): (Vec<_>, Vec<_>) = alive.partition(|member| member.is_server());
    let current: BTreeSet<&str> = servers
        .into_iter()
        .filter_map(GossipMemberEntry::weft_version)
        .collect();
    if current.is_empty() {
        return Err(CheckVerdict::skipped("no server is alive"));
    }
    let mut others: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for client in clients {
        if let Some(version) = client.weft_version().filter(|own| !current.contains(own)) {
            let names = others.entry(version).or_default();
            names.push(&client.name);
        }
    }
    let current = current.into_iter().collect::<Vec<_>>().join(" and ");
    let others = others.into_iter().map(|(version, names)| {
        format!(
            "the servers run {current}, but version {version} runs on {}",
            listed(names)
        )
    });
    pass_if_empty(others.collect(), CheckVerdict::Warning)
}

/// Warns about members that advertise a loopback address. Skipped if all members use loopback, as in a single-machine
/// cluster.
fn addresses(facts: &CheckFacts) -> CheckResult {
    let members = facts.members()?.iter();
    let alive = members.filter(|member| member.is_alive());
    let (hidden, reachable): (Vec<_>, Vec<_>) = alive.partition(|member| is_loopback(&member.addr));
    if reachable.is_empty() {
        return Err(CheckVerdict::skipped("the cluster is on one machine"));
    }
    let hidden = hidden.into_iter().map(|member| {
        let name = &member.name;
        let address = &member.addr;
        CheckProblem::new(format!(
            "{name} advertises {address}, which other machines cannot reach"
        ))
        .with_remedy(format!("set advertise_addr on {name}"))
        .about("node", name)
    });
    pass_if_no_problems(hidden, CheckVerdict::Warning)
}

/// Warns about flapping members. Failures are counted per member, because a rolling restart makes many members fail
/// once.
fn flapping(facts: &CheckFacts) -> CheckResult {
    let timelines = CheckTimelines::read(facts)?;
    let members = timelines
        .flapping(facts)
        .filter(|one| one.check.check_id == AGENT_CHECK && one.recoveries >= FLAPS_MIN);
    let problems = members.map(|one| {
        CheckProblem::new(format!("the node {} {}", one.owner, one.describe()))
            .about("node", one.owner)
            .suspecting("node", one.owner)
    });
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

fn tcp(facts: &CheckFacts) -> CheckResult {
    let failures = facts.events("weft_gossip_sync_failures_total");
    let members = facts.members();
    let failures = failures?;
    let members = members?;
    let successes = facts
        .events("weft_gossip_syncs_total")?
        .only_if(|successes| !successes.occurred_within(EXCHANGE_TIME))?;
    let failed = failures.count_after(&successes);
    // Require another live member, because attempts to reach failed members also count as failed exchanges.
    let has_peers = members
        .iter()
        .filter(|member| member.is_alive() && status_age(member) > Some(EXCHANGE_TIME))
        .count()
        > 1;
    failures.only_if(|failures| {
        has_peers && failures.is_sustained() && failed >= FAILED_EXCHANGES_MIN
    })?;
    let problem = CheckProblem::new(format!(
        "the agent's last {failed} gossip state exchanges over TCP failed"
    ));
    Ok(CheckVerdict::Warning(vec![
        problem.suspecting("node", facts.node_name()?),
    ]))
}
