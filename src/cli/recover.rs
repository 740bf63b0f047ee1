//! `weft recover`: recovers a cluster from one surviving server after all other servers are permanently lost.
//!
//! This module builds the report that the operator reviews first, and runs the safety checks. Nothing is modified
//! without `-yes`. The recovery itself is implemented in `weft_server::recover`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use weft_base::terminal::printable_line;
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, FormatArgs, OutputFormat};
use weft_config::{ConfigSources, FlagSetting, RuntimeConfig};
use weft_proto::clock::{Clock, SystemClock};
use weft_server::recover::{self, MemberPresence, SurvivingServer};

/// Recover a cluster from its last surviving server
///
/// Run the command on the surviving server while weft is stopped. Without -yes, the command only shows the server's
/// data, the other members, and what would be lost.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft recover -config-dir=/etc/weft.d\n  weft recover -config-dir=/etc/weft.d -compare=s2.json -yes"
)]
pub(crate) struct RecoverArgs {
    /// Configuration file of this server; may be repeated
    #[arg(long, value_name = "FILE")]
    config_file: Vec<PathBuf>,
    /// Directory of configuration files; may be repeated
    #[arg(long, value_name = "DIR")]
    config_dir: Vec<PathBuf>,
    /// Configuration as text; may be repeated
    #[arg(long, value_name = "TEXT")]
    hcl: Vec<String>,
    /// Data directory, if it is not in the configuration
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Only show what would be done (default without -yes)
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Perform the recovery
    #[arg(long)]
    yes: bool,
    /// Report (-o json) of another surviving server, to find the server with the newest log; may be repeated
    #[arg(long, value_name = "FILE")]
    compare: Vec<PathBuf>,
    /// Name of a member to treat as lost even though a server responds at its address; may be repeated
    #[arg(long, value_name = "NAME")]
    lost: Vec<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) fn run(args: RecoverArgs) -> CliResult {
    let config = configuration(&args)?;
    let Some(data_dir) = config.data_dir.clone() else {
        return Err(CliFailure::usage(
            "weft recover needs the server's data: -config-dir, -config-file or -data-dir",
        ));
    };
    if !data_dir.join("raft").is_dir() {
        return Err(CliFailure::new(
            CliExit::NotFound,
            format!(
                "recover.no_server: {} has no server data; run this on a surviving server",
                data_dir.display()
            ),
        ));
    }
    let _lock = weft_agent::lock_data_dir(&data_dir).map_err(|cause| {
        CliFailure::new(
            CliExit::Conflict,
            format!("recover.running: {cause:#}; stop weft on this server first"),
        )
    })?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let survivor = open(&config, &clock)?;
    let found = identify_recovery_members(&config, &survivor, &args.lost, clock)?;
    let others = read_survivor_reports(&args.compare)?;
    let report = RecoveryReport {
        place: recovery_site(&data_dir, &config, &survivor),
        interrupted: survivor.is_recovery_incomplete(),
        members: found,
        others,
    };
    if let Some(why) = report.refusal() {
        report.show(args.format.output, None, Some(&why))?;
        return Err(CliFailure::new(CliExit::Negative, why));
    }
    if !args.yes {
        return report.show(args.format.output, None, None);
    }
    let recovered = survivor
        .recover_alone()
        .map_err(|cause| CliFailure::new(CliExit::Negative, recovery_error_text(&cause)))?;
    report.show(
        args.format.output,
        Some(&recovered.raft_id.to_string()),
        None,
    )
}

fn configuration(args: &RecoverArgs) -> Result<RuntimeConfig, CliFailure> {
    let data_dir = args.data_dir.iter().map(|value| FlagSetting {
        name: "-data-dir".into(),
        key: "data_dir",
        value: value.clone(),
    });
    let request = ConfigSources {
        paths: args
            .config_file
            .iter()
            .chain(&args.config_dir)
            .cloned()
            .collect(),
        hcl: args.hcl.clone(),
        flags: data_dir.collect(),
        ..ConfigSources::default()
    };
    weft_cli::agent_config::load_agent_config(&request)
        .map_err(|problems| CliFailure::new(CliExit::Config, problems.to_string()))
}

fn open(config: &RuntimeConfig, clock: &Arc<dyn Clock>) -> Result<SurvivingServer, CliFailure> {
    let settings = weft_agent::server_settings(config);
    let opened = SurvivingServer::open(&settings, clock.clone())
        .map_err(|cause| CliFailure::new(CliExit::Negative, recovery_error_text(&cause)))?;
    opened.ok_or_else(|| {
        CliFailure::new(
            CliExit::NotFound,
            "recover.no_log: this server was never part of a cluster; start it to join one",
        )
    })
}

/// Formats an error together with its chain of causes.
fn recovery_error_text(cause: &dyn std::error::Error) -> String {
    let mut text = cause.to_string();
    let mut next = cause.source();
    while let Some(deeper) = next {
        text = format!("{text}: {deeper}");
        next = deeper.source();
    }
    text
}

/// A Raft member and its observed state.
struct RecoveryMember {
    name: String,
    id: String,
    address: String,
    voter: bool,
    state: &'static str,
    detail: String,
}

fn identify_recovery_members(
    config: &RuntimeConfig,
    survivor: &SurvivingServer,
    lost: &[String],
    clock: Arc<dyn Clock>,
) -> Result<Vec<RecoveryMember>, CliFailure> {
    let me = survivor.own_member().map(|me| me.peer.id);
    let members = &survivor.survey().members;
    if let Some(unknown) = lost
        .iter()
        .find(|name| members.iter().all(|m| m.peer.name != **name))
    {
        let failure = CliFailure::usage(format!(
            "-lost={unknown}: there is no member with that name"
        ));
        let names = members
            .iter()
            .map(|member| (&member.peer.name, &member.peer.name));
        return Err(
            match weft_base::nearest_name(unknown, names, weft_base::likely_edits(unknown)) {
                Some(nearest) => failure.hint(format!("did you mean {nearest}?")),
                None => failure,
            },
        );
    }
    let others: Vec<_> = members
        .iter()
        .filter(|m| Some(m.peer.id) != me && !lost.contains(&m.peer.name))
        .collect();
    let tls = weft_agent::rpc_tls(config, clock)
        .map_err(|cause| CliFailure::new(CliExit::Config, format!("{cause:#}")))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliFailure::new(CliExit::Internal, format!("cannot start: {error}")))?;
    let mut answers = runtime
        .block_on(recover::identify_members(&others, &config.datacenter, tls))
        .into_iter();
    let shown = members.iter().map(|m| {
        let (state, detail) = if Some(m.peer.id) == me {
            ("this server", String::new())
        } else if lost.contains(&m.peer.name) {
            ("declared lost", String::new())
        } else {
            match answers.next() {
                Some(MemberPresence::Alive) => ("alive", String::new()),
                Some(MemberPresence::Replaced) => {
                    ("replaced", "a server with another Raft id".into())
                }
                Some(MemberPresence::Unclear(why)) => ("unclear", why),
                Some(MemberPresence::Silent(why)) => ("silent", why),
                None => ("silent", String::new()),
            }
        };
        RecoveryMember {
            name: m.peer.name.clone(),
            id: m.peer.id.to_string(),
            address: m.peer.address.clone(),
            voter: m.voter,
            state,
            detail,
        }
    });
    Ok(shown.collect())
}

/// The last log position of a surviving server.
struct SurvivorLog {
    node: String,
    cluster: String,
    last_term: u64,
    last_index: u64,
    recoveries: u64,
}

impl SurvivorLog {
    /// Returns a sort key that is greater for a more recent log.
    const fn rank(&self) -> (u64, u64, u64) {
        (self.recoveries, self.last_term, self.last_index)
    }
}

fn read_survivor_reports(files: &[PathBuf]) -> Result<Vec<SurvivorLog>, CliFailure> {
    let read = |file: &PathBuf| {
        let wrong = |why: String| {
            CliFailure::usage(format!(
                "-compare={}: {why}; it must be the output of `weft recover -o json` on that server",
                file.display()
            ))
        };
        let text = weft_config::read_value(file).map_err(|cause| wrong(cause.to_string()))?;
        let report: Value =
            serde_json::from_str(&text).map_err(|cause| wrong(cause.to_string()))?;
        weft_cli::input::refuse_duplicate_keys(&text).map_err(wrong)?;
        let number = |name: &str| report[name].as_u64();
        let message = |name: &str| report[name].as_str().map(str::to_owned);
        let tail = || {
            Some(SurvivorLog {
                node: message("node")?,
                cluster: message("cluster_id")?,
                last_term: number("last_term")?,
                last_index: number("last_index")?,
                recoveries: number("recoveries")?,
            })
        };
        tail().ok_or_else(|| wrong("this is not a recovery report".into()))
    };
    files.iter().map(read).collect()
}

/// Information about this server and its data directory.
struct RecoverySite {
    node: String,
    data_dir: String,
    raft_id: String,
    cluster: String,
    datacenter: String,
    survey: weft_raft::OfflineSurvey,
    index: u64,
    recoveries: u64,
    counts: weft_catalog::RowCounts,
}

fn recovery_site(
    data_dir: &Path,
    config: &RuntimeConfig,
    survivor: &SurvivingServer,
) -> RecoverySite {
    RecoverySite {
        node: survivor
            .own_member()
            .map_or_else(|| config.node.name.clone(), |me| me.peer.name.clone()),
        data_dir: data_dir.display().to_string(),
        raft_id: survivor.raft_id().to_string(),
        cluster: survivor.cluster_id().to_owned(),
        datacenter: config.datacenter.clone(),
        survey: survivor.survey().clone(),
        index: survivor.index(),
        recoveries: survivor.recoveries(),
        counts: survivor.counts(),
    }
}

struct RecoveryReport {
    place: RecoverySite,
    interrupted: bool,
    members: Vec<RecoveryMember>,
    others: Vec<SurvivorLog>,
}

impl RecoveryReport {
    /// Returns an error message if it is unsafe or unnecessary to recover from this server. The message includes what
    /// to do instead.
    fn refusal(&self) -> Option<String> {
        let me = self.members.iter().find(|m| m.state == "this server");
        if me.is_none() {
            return Some(format!(
                "recover.not_a_member: the membership in this server's log does not contain its Raft id {}: it was removed, and the others continued without it; recover one of them, or restore a backup",
                self.place.raft_id
            ));
        }
        if self.members.len() == 1 && !self.interrupted {
            return Some("recover.alone: this server is the only member already; start it".into());
        }
        self.quorum_alive().or_else(|| self.newer_survivor())
    }

    fn quorum_alive(&self) -> Option<String> {
        let voters = || self.members.iter().filter(|m| m.voter);
        let needed = voters().count() / 2 + 1;
        let is = |word: &'static str| voters().filter(move |m| m.state == word);
        let sure = is("this server").chain(is("alive")).count();
        let unclear = is("unclear").count();
        let names = |word| {
            is(word)
                .map(|m| m.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        if sure >= needed {
            return Some(format!(
                "recover.quorum_alive: {} answer: with this server they are a quorum of {}; start this server instead",
                names("alive"),
                voters().count()
            ));
        }
        (sure + unclear >= needed).then(|| {
            format!(
                "recover.unclear: a server answers at the address of {}, but cannot be \
                 identified; with it there would be a quorum. If it is not the old server, add \
                 -lost=NAME",
                names("unclear")
            )
        })
    }

    /// Returns an error message if another surviving server has a newer log or belongs to a different cluster.
    fn newer_survivor(&self) -> Option<String> {
        let place = &self.place;
        if let Some(other) = self.others.iter().find(|o| o.cluster != place.cluster) {
            return Some(format!(
                "recover.other_cluster: {} was of cluster {}, this server of {}",
                other.node, other.cluster, place.cluster
            ));
        }
        let newest = self.others.iter().max_by_key(|other| other.rank())?;
        let own = (
            place.recoveries,
            place.survey.last_term,
            place.survey.last_index,
        );
        (newest.rank() > own).then(|| {
            format!(
                "recover.not_newest: the log of {} ends at entry {} of term {}, this one at entry \
                 {} of term {}; recover {} and let this server join it with an empty raft folder",
                newest.node, newest.last_index, newest.last_term, own.2, own.1, newest.node
            )
        })
    }

    /// Prints the report. `done` is the new Raft ID after a successful recovery. `refused` is the reason if the
    /// recovery was rejected.
    fn show(&self, format: OutputFormat, done: Option<&str>, refused: Option<&str>) -> CliResult {
        match format {
            OutputFormat::Json => output::json(&self.object(done, refused)),
            OutputFormat::Table => {
                self.table()?;
                if refused.is_some() {
                    return Ok(());
                }
                output::text(self.outcome(done))
            }
        }
    }

    fn object(&self, done: Option<&str>, refused: Option<&str>) -> Value {
        let place = &self.place;
        let counts = &self.place.counts;
        let members = self.members.iter().map(|m| {
            json!({
                "name": m.name, "id": m.id, "address": m.address,
                "voter": m.voter, "state": m.state, "detail": m.detail,
            })
        });
        json!({
            "node": place.node, "data_dir": place.data_dir, "raft_id": place.raft_id,
            "cluster_id": place.cluster, "datacenter": place.datacenter,
            "term": place.survey.term, "last_term": place.survey.last_term, "last_index": place.survey.last_index,
            "committed_index": place.survey.committed, "snapshot_index": place.survey.snapshot,
            "index": place.index, "recoveries": place.recoveries, "interrupted": self.interrupted,
            "holds": {
                "keys": counts.kv_entries, "nodes": counts.nodes, "instances": counts.instances,
                "checks": counts.checks, "sessions": counts.sessions, "config_entries": counts.config_entries,
                "prepared_queries": counts.prepared_queries,
            },
            "members": members.collect::<Vec<_>>(),
            "recovered": done.is_some(), "new_raft_id": done, "refused": refused,
        })
    }

    fn table(&self) -> CliResult {
        let place = &self.place;
        let survey = &self.place.survey;
        let counts = &self.place.counts;
        output::line(format!(
            "Server   {}, Raft id {}, state in {}",
            place.node, place.raft_id, place.data_dir
        ))?;
        output::line(format!(
            "Cluster  {}, datacenter {}",
            place.cluster, place.datacenter
        ))?;
        output::line(format!(
            "Log      ends at entry {} of term {}; {} known to be committed; snapshot at {}",
            survey.last_index, survey.last_term, survey.committed, survey.snapshot
        ))?;
        output::text(format!(
            "Holds    {} keys, {} nodes, {} service instances, {} checks, {} sessions, {} config entries\n",
            counts.kv_entries,
            counts.nodes,
            counts.instances,
            counts.checks,
            counts.sessions,
            counts.config_entries
        ))?;
        let mut rows = vec![output::row(["Member", "Address", "Voter", "State"])];
        rows.extend(self.members.iter().map(|m| {
            let state = if m.detail.is_empty() {
                m.state.to_owned()
            } else {
                format!("{}: {}", m.state, m.detail)
            };
            vec![
                m.name.clone(),
                m.address.clone(),
                m.voter.to_string(),
                state,
            ]
        }));
        for other in &self.others {
            output::line(format!(
                "Also survived: {}, log ends at entry {} of term {}",
                other.node, other.last_index, other.last_term
            ))?;
        }
        output::table(&rows)
    }

    fn outcome(&self, done: Option<&str>) -> String {
        let name = printable_line(&self.place.node);
        let others = self.members.iter().filter(|m| m.state != "this server");
        let others = others
            .map(|m| printable_line(&m.name))
            .collect::<Vec<_>>()
            .join(", ");
        match done {
            None => format!(
                "\nNothing was changed. With -yes, {name} continues alone with all of this data, under a new Raft id; indexes keep increasing.\nLost: writes after entry {} that {others} acknowledged and {name} never received. These servers must not be restarted with their old data.\nIf another server survived, compare the logs first: run weft recover -o json on that server, and pass its output here with -compare=FILE.",
                self.place.survey.last_index
            ),
            Some(id) => format!(
                "\nRecovered: {name} is now the only member of its cluster, with Raft id {id}.\nNext: start this server. Then start further servers with an empty data_dir and this server in retry_join; each becomes a voter once it has caught up.\nDo not start {others} with their old data: move their raft folder away first."
            ),
        }
    }
}
