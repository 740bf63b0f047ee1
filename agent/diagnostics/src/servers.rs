//! Checks of the servers, as the queried agent and the leader see them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::{Map, Value};
use weft_proto::duration;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CONFIRMED_READ, CheckFacts, LEADER, MEMBERS, SELF, SERVERS};
use super::local_test::LocalTest;
use super::text::{field_text, rounded_duration};
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, pass_without};

/// Minimum free disk space as a multiple of the reserve, below which writes are refused.
const RESERVES_MIN: f64 = 1.5;
/// Time after which a running server must be a Raft peer.
const ADMISSION_TIME: Duration = Duration::from_secs(30);
/// Minimum number of log writes or calls for a meaningful average.
const SAMPLES_MIN: f64 = 100.0;
/// Maximum mean time until a log entry is on disk, in seconds.
const LOG_WRITE_MAX_SECONDS: f64 = 0.25;
/// Maximum mean time until a majority has a write, in seconds.
const COMMIT_MAX_SECONDS: f64 = 0.5;
/// Changes of the leader that the start of a cluster and an upgrade may need.
const LEADER_CHANGES_MIN: f64 = 6.0;
/// Maximum number of changes of the leader per hour.
const LEADER_CHANGES_MAX_PER_HOUR: f64 = 2.0;
/// Maximum share of calls to the servers without a response, in percent.
const UNANSWERED_MAX_PERCENT: f64 = 5.0;
/// Maximum share of reads by lease that find the lease expired, in percent.
const LEASES_EXPIRED_MAX_PERCENT: f64 = 10.0;
/// Maximum number of records about deleted keys. They are removed after some minutes.
const TOMBSTONES_MAX: f64 = 500_000.0;
/// Data directory of the packages, whose timer saves a snapshot every night.
const PACKAGED_DATA_DIR: &str = "/var/lib/weft";
const BACKUP_DIR: &str = "/var/backups/weft";
/// Maximum age of the newest snapshot there.
const BACKUP_MAX_AGE: Duration = Duration::from_hours(48);

/// Checks of all servers, as the queried agent and the leader see them.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "servers.known",
        condition: "the agent knows live servers",
        hint: "run weft join ADDRESS, and set retry_join in the configuration for the next start",
        evaluate: live_servers,
    },
    DiagnosticCheck {
        id: "servers.leader",
        condition: "the servers have a leader",
        hint: "start the missing servers: a majority must be running. If they are lost permanently, use weft recover",
        evaluate: leader,
    },
    DiagnosticCheck {
        id: "servers.quorum",
        condition: "a majority of the servers confirms reads",
        hint: "find the missing servers with weft operator raft list-peers -stale; cached reads and DNS keep working",
        evaluate: quorum,
    },
    DiagnosticCheck {
        id: "servers.healthy",
        condition: "every server is healthy",
        hint: "see that server's log: journalctl -u weft",
        evaluate: healthy,
    },
    DiagnosticCheck {
        id: "servers.tolerance",
        condition: "the cluster survives the loss of a server",
        hint: "run three or five servers: see \"Three servers\" and \"Replace a server\" in the guide",
        evaluate: tolerance,
    },
    DiagnosticCheck {
        id: "servers.odd",
        condition: "the number of voting servers is odd",
        hint: "add or remove a server: an even number tolerates no more failures than one server less, and slows writes down",
        evaluate: odd_voters,
    },
    DiagnosticCheck {
        id: "servers.vote",
        condition: "every server has a vote, except read replicas",
        hint: "a new server gets its vote after it has been healthy for autopilot's ServerStabilizationTime. A voter becomes a read replica if you remove it and start it with an empty data_dir",
        evaluate: all_vote,
    },
    DiagnosticCheck {
        id: "servers.version",
        condition: "all servers run the same version",
        hint: "upgrade the others one by one: see \"Upgrade\" in the guide",
        evaluate: version,
    },
    DiagnosticCheck {
        id: "servers.admitted",
        condition: "every running server is part of the cluster",
        hint: "its log has the reason. A server with data of another cluster starts again after its data_dir was emptied",
        evaluate: admitted,
    },
    DiagnosticCheck {
        id: "servers.spread",
        condition: "every server has a machine of its own",
        hint: "move one of them: the loss of that machine is the loss of several servers",
        evaluate: spread,
    },
];

/// Checks of the queried agent's own server.
pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "servers.reachable",
        condition: "the agent can connect to the servers",
        hint: "allow TCP from this machine to port 8300 of each server",
        evaluate: |facts| pass_without(unreachable(facts)?.0, CheckVerdict::Failed),
    },
    DiagnosticCheck {
        id: "servers.disk",
        condition: "the server has enough disk space",
        hint: "free some space below data_dir: writes are refused before the disk is full",
        evaluate: disk,
    },
    DiagnosticCheck {
        id: "servers.same_state",
        condition: "all servers have the same state",
        hint: "test the memory of the server named in the log (state.mismatch), and please report this",
        evaluate: |facts| {
            facts.warn_if_counted(
                "weft_server_state_mismatch_total",
                "differences between servers' states",
            )
        },
    },
    DiagnosticCheck {
        id: "servers.slow_disk",
        condition: "the server's disk writes quickly",
        hint: "use a disk of its own for data_dir, an SSD if possible: every write waits until it is on disk",
        evaluate: slow_disk,
    },
    DiagnosticCheck {
        id: "servers.slow_network",
        condition: "writes reach a majority of the servers quickly",
        hint: "compare the round-trip times: weft rtt SERVER SERVER. Servers should be in one region",
        evaluate: slow_network,
    },
    DiagnosticCheck {
        id: "servers.elections",
        condition: "the leader rarely changes",
        hint: "check the servers for a slow disk, an overloaded processor and lost packets; on slow machines, raise performance.raft_multiplier",
        evaluate: elections,
    },
    DiagnosticCheck {
        id: "servers.overloaded",
        condition: "the server can accept all writes",
        hint: "find the programs that write the most, and set limits.request_limits",
        evaluate: |facts| {
            let proposals = facts.events_by("weft_raft_proposals_total", "outcome")?;
            // Agents of earlier versions do not have this metric.
            let waiting = facts
                .metric("weft_http_writes_refused_total")
                .unwrap_or_default();
            Ok(
                match proposals.get("overloaded").unwrap_or(&0.0) + waiting {
                    0.0 => CheckVerdict::passed(),
                    count => CheckVerdict::warning(format!(
                        "{count} writes were refused because too many were in flight"
                    )),
                },
            )
        },
    },
    DiagnosticCheck {
        id: "servers.connections",
        condition: "the server accepts the connections of all agents",
        hint: "many agents share an address, as behind NAT: raise limits.rpc_max_conns_per_client",
        evaluate: |facts| {
            facts.warn_if_counted(
                "weft_server_connections_refused_total",
                "connections were refused because of limits.rpc_max_conns_per_client",
            )
        },
    },
    DiagnosticCheck {
        id: "servers.views",
        condition: "the server updates the views of all agents",
        hint: "weft explain REASON names the limit; see \"Limits\" in the guide",
        evaluate: |facts| {
            let name = "weft_subscribe_refused_total";
            facts.warn_about_events(name, "reason", |reason, count| {
                let is_limit = reason.starts_with("subscribe.too_many");
                is_limit.then(|| format!("{count} requests for views were refused: {reason}"))
            })
        },
    },
    DiagnosticCheck {
        id: "servers.tombstones",
        condition: "keys are not created and deleted all the time",
        hint: "find the program in the audit log, and let it overwrite keys instead",
        evaluate: tombstones,
    },
    DiagnosticCheck {
        id: "servers.snapshots",
        condition: "the server's state is saved regularly",
        hint: "enable the timer: systemctl enable --now weft-snapshot.timer. If it runs: journalctl -u weft-snapshot",
        evaluate: snapshots,
    },
    DiagnosticCheck {
        id: "servers.lease_reads",
        condition: "default reads do not wait for other servers, if performance.lease_reads is set",
        hint: "a lease lasts 150 ms: set performance.raft_multiplier to 1, and check the network between the servers",
        evaluate: lease_reads,
    },
    DiagnosticCheck {
        id: "servers.calls",
        condition: "the servers answer the agent's calls",
        hint: "check the network to port 8300 of each server; weft monitor shows the errors (rpc.*)",
        evaluate: calls,
    },
];

fn is_live_server(member: &Value) -> bool {
    member["Tags"]["role"] == "consul" && member["Status"] == 1
}

fn live_servers(facts: &CheckFacts) -> CheckResult {
    let alive = facts.rows(MEMBERS)?.into_iter();
    let alive = alive.filter(|member| is_live_server(member)).count();
    Ok(match alive {
        0 => CheckVerdict::failed("the agent knows no live server"),
        count => CheckVerdict::Passed(count.to_string()),
    })
}

/// The live servers to which a client agent without a server cannot connect, and whether these are all.
fn unreachable(facts: &CheckFacts) -> Result<(Vec<CheckProblem>, bool), CheckVerdict> {
    // A server logs a connection without a handshake, so this is only tested after a failure.
    let is_cut_off = facts.metric("weft_autonomy_seconds").unwrap_or_default() > 0.0;
    let has_no_answer = facts.response(LEADER).is_err() && facts.response(SELF).is_ok();
    if !is_cut_off && !has_no_answer {
        return facts.response(SELF).map(|_| (Vec::new(), false));
    }
    let servers = facts
        .rows(MEMBERS)?
        .into_iter()
        .filter(|member| is_live_server(member));
    let addresses = servers.filter_map(|member| {
        Some(SocketAddr::new(
            member["Addr"].as_str()?.parse().ok()?,
            member["Tags"]["port"].as_str()?.parse().ok()?,
        ))
    });
    let results = facts.test_all(
        addresses.map(|address| (address, LocalTest::ConnectServer(address.to_string()))),
    )?;
    let problems: Vec<_> = results.iter().filter_map(|(address, result)| {
        let problem = CheckProblem::new(format!("the agent cannot connect to the server at {address}, which answers on its gossip port: {}", result.as_ref().err()?));
        Some(problem.with_remedy(format!("allow TCP from this machine to port {} of the servers", address.port())))
    }).collect();
    let is_all = !problems.is_empty() && problems.len() == results.len();
    Ok((problems, is_all))
}

/// Skips a check of the servers if the agent cannot reach any of them, since it would blame them.
fn require_connection(facts: &CheckFacts) -> Result<(), CheckVerdict> {
    match unreachable(facts) {
        Ok((_, true)) => Err(CheckVerdict::skipped("the agent reaches no server")),
        _ => Ok(()),
    }
}

fn leader(facts: &CheckFacts) -> CheckResult {
    // Not while the request is still to be sent.
    if facts.responses.get(LEADER).is_some_and(Result::is_err) {
        require_connection(facts)?;
    }
    match facts.response(LEADER) {
        Ok(Value::String(address)) if !address.is_empty() => {
            Ok(CheckVerdict::Passed(address.clone()))
        }
        Ok(_) => Ok(CheckVerdict::failed("no leader is known")),
        // An agent that does not answer at all has a check of its own.
        Err(CheckVerdict::Skipped(why)) if facts.response(SELF).is_ok() => {
            Ok(CheckVerdict::failed(format!("no leader is known: {why}")))
        }
        Err(other) => Err(other),
    }
}

fn quorum(facts: &CheckFacts) -> CheckResult {
    require_connection(facts)?;
    match facts.response(CONFIRMED_READ) {
        Ok(_) => Ok(CheckVerdict::passed()),
        Err(CheckVerdict::Skipped(why)) if facts.response(SELF).is_ok() => Ok(
            CheckVerdict::failed(format!("no majority confirms reads: {why}")),
        ),
        Err(other) => Err(other),
    }
}

fn servers(facts: &CheckFacts) -> Result<Vec<&Value>, CheckVerdict> {
    let servers = facts.response(SERVERS)?["Servers"].as_object();
    let servers: Vec<&Value> = servers.into_iter().flat_map(Map::values).collect();
    if servers.is_empty() {
        return Err(CheckVerdict::skipped("no leader reports them"));
    }
    Ok(servers)
}

fn healthy(facts: &CheckFacts) -> CheckResult {
    let ill = servers(facts)?.into_iter();
    let ill = ill
        .filter(|server| server["Healthy"] != true)
        .map(|server| {
            let (name, status) = (field_text(server, "Name"), field_text(server, "NodeStatus"));
            let contact = field_text(server, "LastContact");
            format!("{name} is not healthy: {status}, last contact {contact}")
        });
    pass_if_empty(ill.collect(), CheckVerdict::Failed)
}

fn has_vote(server: &Value) -> bool {
    server["NodeType"] == "voter"
}

fn voters(facts: &CheckFacts) -> Result<usize, CheckVerdict> {
    let voters = servers(facts)?.into_iter();
    Ok(voters.filter(|server| has_vote(server)).count())
}

/// Whether this is a `-dev` agent, for which a single server is intended.
fn is_dev_agent(facts: &CheckFacts) -> bool {
    let about = facts.response(SELF);
    about.is_ok_and(|about| about["DebugConfig"]["DevMode"] == true)
}

fn tolerance(facts: &CheckFacts) -> CheckResult {
    if is_dev_agent(facts) {
        return Err(CheckVerdict::skipped("this is a -dev agent"));
    }
    let voters = voters(facts)?;
    if voters == 1 {
        crate::containers::skip_on_single_host(facts)?;
    }
    let spare = facts.response(SERVERS)?["FailureTolerance"].as_u64();
    Ok(match spare.unwrap_or_default() {
        0 => {
            let count = match voters {
                1 => "one".to_owned(),
                count => count.to_string(),
            };
            CheckVerdict::warning(format!("no server can be lost: the cluster has {count}"))
        }
        spare => CheckVerdict::Passed(format!("{spare} of {voters}")),
    })
}

fn odd_voters(facts: &CheckFacts) -> CheckResult {
    let voters = voters(facts)?;
    Ok(if voters % 2 == 1 {
        CheckVerdict::Passed(voters.to_string())
    } else {
        CheckVerdict::warning(format!("an even number of servers has a vote: {voters}"))
    })
}

fn all_vote(facts: &CheckFacts) -> CheckResult {
    let replicas = facts.rows(MEMBERS)?.into_iter();
    let replicas = replicas.filter(|member| member["Tags"]["read_replica"] == "1");
    let replicas: BTreeSet<String> = replicas.map(|member| field_text(member, "Name")).collect();
    let unexpected = servers(facts)?.into_iter().filter_map(|server| {
        let name = field_text(server, "Name");
        match (has_vote(server), replicas.contains(&name)) {
            (false, false) => Some(format!("{name} has no vote yet")),
            (true, true) => Some(format!("{name} is a read replica, but had a vote before")),
            _ => None,
        }
    });
    pass_if_empty(unexpected.collect(), CheckVerdict::Warning)
}

fn version(facts: &CheckFacts) -> CheckResult {
    let servers = facts.rows(MEMBERS)?.into_iter();
    let servers = servers.filter(|member| member["Tags"]["role"] == "consul");
    let versions: BTreeSet<&str> = servers.filter_map(program_version).collect();
    let text = versions.iter().copied().collect::<Vec<_>>().join(", ");
    Ok(if versions.len() > 1 {
        CheckVerdict::warning(format!("the servers run different versions: {text}"))
    } else {
        CheckVerdict::Passed(text)
    })
}

/// The weft version of a member. In its tag, it follows the compatible Consul version: `1.22.0:weft-0.1.0`.
pub(crate) fn program_version(member: &Value) -> Option<&str> {
    let (_, version) = member["Tags"]["build"].as_str()?.split_once(":weft-")?;
    Some(version)
}

fn disk(facts: &CheckFacts) -> CheckResult {
    let reserve = facts.metric("weft_disk_reserve_bytes")?;
    if reserve == 0.0 {
        return Err(CheckVerdict::skipped("the server's data is in memory"));
    }
    let available = facts.metric("weft_disk_available_bytes")?;
    let gib = |bytes: f64| format!("{:.1} GiB", bytes / f64::from(1 << 30));
    let text = format!(
        "the server has only {} of free disk space; with less than {}, writes are refused",
        gib(available),
        gib(reserve)
    );
    Ok(if available < reserve {
        CheckVerdict::failed(text)
    } else if available < RESERVES_MIN * reserve {
        CheckVerdict::warning(text)
    } else {
        CheckVerdict::Passed(gib(available))
    })
}

/// Names of servers that run, but are no Raft peers.
fn admitted(facts: &CheckFacts) -> CheckResult {
    let (peers, members) = (servers(facts), facts.rows(MEMBERS));
    let peers: BTreeSet<&str> = peers?
        .into_iter()
        .filter_map(|peer| peer["Name"].as_str())
        .collect();
    let outside = members?.into_iter().filter(|member| {
        let name = member["Name"].as_str().unwrap_or_default();
        let since = member["Why"]["Since"].as_str().unwrap_or_default();
        let is_settled = duration::parse(since).is_ok_and(|since| since > ADMISSION_TIME);
        is_live_server(member) && is_settled && !peers.contains(name)
    });
    let outside = outside.map(|member| {
        let name = field_text(member, "Name");
        format!("{name} runs as a server, but is not part of the cluster")
    });
    pass_if_empty(outside.collect(), CheckVerdict::Warning)
}

fn spread(facts: &CheckFacts) -> CheckResult {
    let mut machines: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
    for server in servers(facts)? {
        let address: Result<SocketAddr, _> = field_text(server, "Address").parse();
        let ip = address.map(|address| address.ip().to_canonical());
        // Servers on loopback are meant for tests.
        if let Some(ip) = ip.ok().filter(|ip| !ip.is_loopback()) {
            let names = machines.entry(ip).or_default();
            names.push(field_text(server, "Name"));
        }
    }
    let shared = machines.into_iter().filter(|(_, names)| names.len() > 1);
    let shared =
        shared.map(|(ip, names)| format!("{} share the machine {ip}", names.join(" and ")));
    pass_if_empty(shared.collect(), CheckVerdict::Warning)
}

/// Mean time until a log entry is on disk, in seconds.
fn log_write_seconds(facts: &CheckFacts) -> Result<f64, CheckVerdict> {
    let (count, mean) = facts.mean_seconds("weft_raft_log_write_duration_seconds")?;
    match count < SAMPLES_MIN {
        true => Err(CheckVerdict::skipped("there were too few writes")),
        false => Ok(mean),
    }
}

fn milliseconds(seconds: f64) -> String {
    format!("{:.0} ms", seconds * 1_000.0)
}

fn slow_disk(facts: &CheckFacts) -> CheckResult {
    let mean = log_write_seconds(facts)?;
    let text = milliseconds(mean);
    Ok(if mean > LOG_WRITE_MAX_SECONDS {
        CheckVerdict::warning(format!(
            "the server's disk needs {text} for a write on average"
        ))
    } else {
        CheckVerdict::Passed(text)
    })
}

/// A slow disk has a check of its own.
fn slow_network(facts: &CheckFacts) -> CheckResult {
    let disk = log_write_seconds(facts);
    let (_, mean) = facts.mean_seconds("weft_raft_commit_duration_seconds")?;
    let text = milliseconds(mean);
    Ok(if mean - disk? > COMMIT_MAX_SECONDS {
        CheckVerdict::warning(format!("writes need {text} on average to reach a majority"))
    } else {
        CheckVerdict::Passed(text)
    })
}

fn elections(facts: &CheckFacts) -> CheckResult {
    let (changes, hourly) = facts.event_rate("weft_raft_leader_changes_total", |_| true)?;
    let is_unsteady = changes >= LEADER_CHANGES_MIN && hourly > LEADER_CHANGES_MAX_PER_HOUR;
    Ok(match is_unsteady {
        true => CheckVerdict::warning(format!(
            "the leader changes {hourly:.0} times an hour, {changes} times since the agent started"
        )),
        false => CheckVerdict::passed(),
    })
}

fn tombstones(facts: &CheckFacts) -> CheckResult {
    let is_tombstones = |labels: &Value| labels["table"] == "tombstones";
    let count = facts.metric_with_labels("weft_catalog_rows", is_tombstones)?;
    Ok(if count > TOMBSTONES_MAX {
        CheckVerdict::warning(format!(
            "the servers keep records of {count} keys that were deleted in the last minutes"
        ))
    } else {
        CheckVerdict::Passed(format!("{count} recently deleted keys"))
    })
}

fn snapshots(facts: &CheckFacts) -> CheckResult {
    let about = facts.response(SELF)?;
    let is_packaged = about["DebugConfig"]["DataDir"] == PACKAGED_DATA_DIR;
    if about["Config"]["Server"] != true || !is_packaged {
        return Err(CheckVerdict::skipped("no server of the packages runs here"));
    }
    let newest = facts.test(LocalTest::NewestFile {
        directory: BACKUP_DIR.to_owned(),
        suffix: ".snap".to_owned(),
    })?;
    let newest = newest.as_ref().map_err(CheckVerdict::skipped)?;
    let Some(saved) = newest.as_u64() else {
        return Ok(CheckVerdict::warning(format!(
            "there is no snapshot in {BACKUP_DIR}"
        )));
    };
    let age = Duration::from_millis(facts.now.get().saturating_sub(saved));
    let text = rounded_duration(age);
    Ok(if age > BACKUP_MAX_AGE {
        CheckVerdict::warning(format!("the newest snapshot in {BACKUP_DIR} is {text} old"))
    } else {
        CheckVerdict::Passed(format!("{text} ago"))
    })
}

fn lease_reads(facts: &CheckFacts) -> CheckResult {
    let reads = facts.events_by("weft_server_lease_reads_total", "outcome")?;
    let count: f64 = reads.values().sum();
    let expired = reads.get("expired").copied().unwrap_or_default();
    let percent = expired * 100.0 / count.max(1.0);
    Ok(
        if expired >= SAMPLES_MIN && percent > LEASES_EXPIRED_MAX_PERCENT {
            CheckVerdict::warning(format!(
                "the leader's lease had expired for {percent:.0} % of the default reads"
            ))
        } else {
            CheckVerdict::passed()
        },
    )
}

fn calls(facts: &CheckFacts) -> CheckResult {
    let calls = facts.metric("weft_rpc_client_calls_total")?;
    let failures = facts.events_by("weft_rpc_client_failures_total", "reason")?;
    let failed: f64 = failures.values().sum();
    let percent = failed * 100.0 / calls.max(1.0);
    Ok(
        if calls >= SAMPLES_MIN && percent > UNANSWERED_MAX_PERCENT {
            CheckVerdict::warning(format!(
                "{percent:.0} % of the agent's calls to the servers had no response since it started"
            ))
        } else {
            CheckVerdict::passed()
        },
    )
}
