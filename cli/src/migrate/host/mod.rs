//! `weft migrate host`: replaces Consul's agent on this machine by weft's, or goes back.
//!
//! Every step looks at what runs instead of remembering what was done, so the command can be repeated after any interruption.
//!
//! Owns: the order of the steps. Never: stops an agent before its instances have left the catalog.

mod plan;
mod process;
mod unit;

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use rustix::fs::FlockOperation;
use rustix::process::Signal;
use serde_json::{Value, json};
use weft_config::stderr::note;
use weft_proto::clock::{Clock as _, SystemClock};

use super::{get, is_weft, items, send};
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output;
use plan::{SwitchPlan, consul_processes, registered_ids};
use process::ProcessLaunch;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time for other hosts to stop calling this one. Consul's agent waits as long when it leaves.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// Time for a process to end before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const UNDO_REASON: &str = "weft migrate host -undo";

/// Replace Consul's agent on this machine by weft's, with the same flags and configuration files
///
/// Run it as root, with a token that has agent:write and node:write for this node and may read keys and services. Consul's data
/// directory stays untouched. If weft's agent does not come up, Consul's is started again.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate host -dry-run\n  weft migrate host\n  weft migrate host -undo"
)]
pub(super) struct MigrateHostArgs {
    /// Go back to Consul
    #[arg(long, conflicts_with_all = ["join", "hcl", "dry_run"])]
    undo: bool,
    /// Check everything and show the command of weft's agent, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Directory for weft's data and for the way back
    #[arg(long, value_name = "DIR", default_value = "/var/lib/weft-host")]
    dir: PathBuf,
    /// A server of weft, to move without a bridge; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    join: Vec<String>,
    /// A setting that only weft gets; may be repeated
    #[arg(long, value_name = "TEXT")]
    hcl: Vec<String>,
    /// How long the new agent may take to register its services
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

impl From<std::io::Error> for CliFailure {
    fn from(why: std::io::Error) -> Self {
        Self::new(CliExit::Negative, why.to_string())
    }
}

fn shell_words(words: &[String]) -> String {
    let words: Vec<_> = words
        .iter()
        .map(|word| weft_base::shell_word(word))
        .collect();
    words.join(" ")
}

pub(super) fn run(args: &MigrateHostArgs) -> CliResult {
    crate::with_client(&args.client, async |agent: AgentHttpClient| {
        let directory = std::path::absolute(&args.dir)?;
        let _lock = if args.dry_run {
            None
        } else {
            Some(lock(&directory)?)
        };
        let saved = SwitchPlan::load(&directory)
            .map_err(|why| CliFailure::from(why).context(&directory.display().to_string()))?;
        let plan = match (&consul_processes(&["agent"])[..], saved) {
            (_, Some(plan)) if args.undo => return undo(&agent, &plan, args.timeout).await,
            (_, None) if args.undo => return Err(CliFailure::new(CliExit::NotFound, format!("{} has no switch to undo", directory.display()))),
            ([pid], saved) => {
                let mut plan = SwitchPlan::make(&agent, args, &directory, *pid).await?;
                // An interrupted command may have left proxies stopped.
                plan.proxies.extend(saved.into_iter().flat_map(|saved| saved.proxies).filter(|proxy| proxy.running().is_empty()));
                plan
            }
            ([], Some(plan)) => plan,
            ([], None) => return Err(CliFailure::new(CliExit::NotFound, "no `consul agent` runs on this machine").hint("run the command as root, beside the running agent; in a container, replace the image instead")),
            (several, _) => return Err(CliFailure::new(CliExit::Negative, format!("several agents of Consul run on this machine: {several:?}"))),
        };
        if args.dry_run {
            let command = format!(
                "{} {}",
                plan.weft.program.display(),
                shell_words(&plan.weft.arguments)
            );
            let text = format!(
                "{} can move, with {} services. Its agent would be:\n{command}",
                plan.node,
                plan.services.len()
            );
            return output::print_result(
                agent.format(),
                text,
                json!({"Node": plan.node, "Command": command, "Unit": plan.weft.unit}),
            );
        }
        switch(&agent, &plan, args.timeout).await
    })
}

fn lock(directory: &Path) -> Result<File, CliFailure> {
    let opened = DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)
        .and_then(|()| File::open(directory));
    let file = opened.map_err(|why| {
        CliFailure::from(why)
            .context(&directory.display().to_string())
            .hint("run the command as root, or choose another -dir")
    })?;
    let locked = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive);
    locked.map(|()| file).map_err(|_| {
        CliFailure::new(
            CliExit::Conflict,
            "another `weft migrate host` runs on this machine",
        )
    })
}

async fn switch(agent: &AgentHttpClient, plan: &SwitchPlan, timeout: Duration) -> CliResult {
    // From here on, Ctrl-C would leave the host without an agent.
    let _signals = ForwardedSignals::listen();
    let (clock, running) = (SystemClock::new(), plan.consul.running());
    if !running.is_empty() {
        plan.save()?;
    }
    if let Some(name) = &plan.weft.unit {
        unit::replace_program(
            name,
            &plan.weft.program,
            &plan.weft.arguments,
            &plan.directory,
        )?;
    }
    if !running.is_empty() {
        note!("{} leaves Consul's cluster", plan.node);
        if let Err(refused) = leave(agent, &plan.consul, true).await {
            plan.consul
                .unit
                .as_deref()
                .map(unit::restore_program)
                .transpose()?;
            return Err(refused.context("Consul's agent does not leave, and keeps running"));
        }
    }
    let stopped_at = clock.monotonic();
    let started = async {
        for proxy in &plan.proxies {
            stop(proxy).await?;
        }
        plan.copy_data()?;
        plan.weft.start(&plan.directory.join("weft.log"))?;
        until_registered(agent, plan, &plan.weft, timeout).await?;
        for name in plan
            .proxies
            .iter()
            .filter_map(|proxy| proxy.unit.as_deref())
        {
            unit::control(&["disable", name])?;
        }
        Ok::<_, CliFailure>(())
    };
    if let Err(failure) = started.await {
        note!("weft's agent does not come up; going back to Consul");
        go_back(agent, plan, timeout)
            .await
            .map_err(|second| second.context(&format!("{failure}; and on the way back")))?;
        let log = plan.weft.unit.as_ref().map_or_else(
            || plan.directory.join("weft.log").display().to_string(),
            |name| format!("journalctl -u {name}"),
        );
        return Err(CliFailure::new(
            CliExit::Negative,
            format!("{failure}; this host runs Consul again"),
        )
        .hint(format!("see {log}")));
    }
    let seconds = clock.monotonic().saturating_sub(stopped_at).as_secs_f64();
    let mut text = format!(
        "{} runs weft; its {} services were in the catalog after {seconds:.1} s. `weft migrate host -undo` goes back.",
        plan.node,
        plan.services.len()
    );
    if plan.weft.unit.is_none() {
        text.push_str(&format!(
            "\nConsul did not run as a systemd service: what starts it at boot must now run\n{} {}",
            plan.weft.program.display(),
            shell_words(&plan.weft.arguments)
        ));
    }
    output::print_result(
        agent.format(),
        text,
        json!({"Node": plan.node, "Runs": "weft", "Services": plan.services, "Seconds": seconds}),
    )
}

async fn undo(agent: &AgentHttpClient, plan: &SwitchPlan, timeout: Duration) -> CliResult {
    let _signals = ForwardedSignals::listen();
    let mut before = Vec::new();
    // An agent that does not answer is stopped all the same.
    if !plan.weft.running().is_empty()
        && let Ok(services) = registered_ids(agent, "services").await
    {
        before = services;
        note!("{} leaves weft's cluster", plan.node);
        agent
            .put(
                "/v1/agent/maintenance",
                &[("enable", "true"), ("reason", UNDO_REASON)],
                "",
            )
            .await?;
        tokio::time::sleep(DRAIN_TIME).await;
    }
    go_back(agent, plan, timeout).await?;
    let after = registered_ids(agent, "services").await?;
    before.retain(|id| !after.contains(id));
    let mut text = format!("{} runs Consul again.", plan.node);
    if !before.is_empty() {
        text.push_str(&format!(
            "\nThese services were registered only with weft, and must register again: {}",
            before.join(", ")
        ));
    }
    output::print_result(
        agent.format(),
        text,
        json!({"Node": plan.node, "Runs": "consul", "OnlyInWeft": before}),
    )
}

async fn go_back(agent: &AgentHttpClient, plan: &SwitchPlan, timeout: Duration) -> CliResult {
    plan.consul
        .unit
        .as_deref()
        .map(unit::restore_program)
        .transpose()?;
    if !plan.weft.running().is_empty() && leave(agent, &plan.weft, false).await.is_err() {
        // This signal also ends its proxies.
        end(&plan.weft.running(), Signal::INT).await;
        stop(&plan.weft).await?;
    }
    // Proxies outlive an agent that was killed, and would keep their ports.
    let of_weft = |first: &[&str]| {
        process::find(|program, arguments| {
            program == plan.weft.program
                && arguments
                    .get(..first.len())
                    .is_some_and(|begin| begin == first)
        })
    };
    if of_weft(&["agent"]).is_empty() {
        end(&of_weft(&["proxy", "run"]), Signal::TERM).await;
    }
    plan.remove_data()?;
    let log = plan.directory.join("consul.log");
    plan.consul.start(&log)?;
    until_registered(agent, plan, &plan.consul, timeout).await?;
    for proxy in &plan.proxies {
        proxy
            .unit
            .as_deref()
            .map(|name| unit::control(&["enable", name]))
            .transpose()?;
        proxy.start(&log)?;
    }
    Ok(plan.remove()?)
}

/// Has an agent leave its cluster, and waits for its end.
async fn leave(agent: &AgentHttpClient, launch: &ProcessLaunch, is_consul: bool) -> CliResult {
    let running = launch.running();
    match send(agent, Method::PUT, "/v1/agent/leave", &[], &Value::Null).await {
        Ok(response) if response.status.is_client_error() => {
            return Err(response.failure_of_status());
        }
        // Consul has saved everything and answers nothing any more, but would keep its ports for seconds.
        Ok(response) if response.status.is_success() && is_consul => {
            launch
                .unit
                .as_deref()
                .map(|name| unit::control(&["stop", "--no-block", name]))
                .transpose()?;
            end(&running, Signal::KILL).await;
        }
        // The agent may end before it has answered.
        _ => {}
    }
    if !have_ended(&running, STOP_TIMEOUT).await {
        end(&running, Signal::INT).await;
    }
    // Keeps systemd from starting it again by itself.
    stop(launch).await
}

async fn stop(launch: &ProcessLaunch) -> CliResult {
    match &launch.unit {
        Some(name) => drop(unit::control(&["stop", name])?),
        None => end(&launch.running(), Signal::TERM).await,
    }
    Ok(())
}

async fn end(processes: &[u32], first: Signal) {
    for signal in [first, Signal::KILL] {
        processes
            .iter()
            .for_each(|pid| process::signal(*pid, signal));
        if have_ended(processes, STOP_TIMEOUT).await {
            return;
        }
    }
}

async fn have_ended(processes: &[u32], limit: Duration) -> bool {
    let waiting = async {
        while processes.iter().any(|pid| process::is_running(*pid)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, waiting).await.is_ok()
}

/// Waits until the agent of `launch` is a live member, and for weft's also until the services and checks are in the catalog.
async fn until_registered(
    agent: &AgentHttpClient,
    plan: &SwitchPlan,
    launch: &ProcessLaunch,
    timeout: Duration,
) -> CliResult {
    let mut lacking = "it does not answer".to_owned();
    let waiting = async {
        loop {
            match registration_gap(agent, plan, launch.program == plan.weft.program).await {
                Ok(None) => return true,
                Ok(Some(why)) => lacking = why,
                Err(_) if launch.unit.is_none() && launch.running().is_empty() => return false,
                Err(why) => lacking = why.to_string(),
            }
            tokio::time::sleep(POLL_INTERVAL * 2).await;
        }
    };
    match tokio::time::timeout(timeout, waiting).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(CliFailure::new(CliExit::Negative, "the agent has ended")),
        Err(_) => Err(CliFailure::new(
            CliExit::Timeout,
            format!("the agent is not registered after {timeout:?}: {lacking}"),
        )),
    }
}

/// What the catalog still lacks of this node.
async fn registration_gap(
    agent: &AgentHttpClient,
    plan: &SwitchPlan,
    runs_weft: bool,
) -> Result<Option<String>, CliFailure> {
    let node = &plan.node;
    if is_weft(&get(agent, "/v1/agent/self", &[]).await?) != runs_weft {
        return Ok(Some(
            "the other program answers; something has started it again".to_owned(),
        ));
    }
    let checks = get(agent, &format!("/v1/health/node/{node}"), &[]).await?;
    if items(&checks)
        .iter()
        .any(|check| runs_weft && check["Notes"] == UNDO_REASON)
    {
        // The way back was interrupted.
        agent
            .put("/v1/agent/maintenance", &[("enable", "false")], "")
            .await?;
    }
    if !items(&checks)
        .iter()
        .any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing")
    {
        return Ok(Some("it has not joined the servers".to_owned()));
    }
    if !runs_weft {
        return Ok(None);
    }
    let listed = get(agent, &format!("/v1/catalog/node/{node}"), &[]).await?;
    let services = plan
        .services
        .iter()
        .filter(|id| listed["Services"].get(id).is_none());
    let checks = plan
        .checks
        .iter()
        .filter(|id| !items(&checks).iter().any(|check| check["CheckID"] == **id));
    Ok(services
        .chain(checks)
        .next()
        .map(|id| format!("{id} is not in the catalog")))
}
