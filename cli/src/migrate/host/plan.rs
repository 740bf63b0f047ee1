//! The plan for migrating one host. It is saved before any process is stopped, so that an interrupted migration can be
//! resumed or rolled back.
//!
//! The plan includes the command line of the new agent and weft's directory on the host. Consul's data directory is
//! never modified.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use weft_base::durable_file;
use weft_config::consul_data::{self, ConsulAgentFiles};

use super::process::{self, ProcessLaunch};
use super::{MigrateHostArgs, preflight, readiness};
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::api::{get, refusal};
use crate::migrate::responses::{AgentDescription, ListedService, ServicesOfNode};
use crate::migrate::state::PhaseNotice;

/// Name of the plan file in weft's directory. Only the directory's creator may write there, because the commands in the
/// plan run with that user's privileges.
const PLAN_FILE: &str = "switch.json";

#[derive(Deserialize, Serialize)]
pub(super) struct SwitchPlan {
    pub(super) node: String,
    pub(super) consul: ProcessLaunch,
    /// The `consul connect proxy` processes, which are replaced by weft's built-in proxy.
    pub(super) proxies: Vec<ProcessLaunch>,
    pub(super) weft: ProcessLaunch,
    /// IDs of the services registered with Consul's agent.
    pub(super) services: Vec<String>,
    /// IDs of the checks registered with Consul's agent. A service would appear healthy if its checks were missing.
    pub(super) checks: Vec<String>,
    consul_data: PathBuf,
    pub(super) directory: PathBuf,
    /// URLs of Consul's servers, used for a rollback when weft is unreachable.
    #[serde(default)]
    pub(super) consul_servers: Vec<String>,
    /// True if a bridge will mirror this host into Consul's catalog.
    #[serde(default)]
    pub(super) is_mirrored: bool,
    /// IDs of the checks that were not critical. Not saved, because the list would be stale when the command is rerun.
    #[serde(skip)]
    pub(super) healthy_checks: Vec<String>,
    #[serde(default)]
    inherited: UnsavedAgentState,
}

/// In-memory state of Consul's agent that is not persisted in its data directory.
#[derive(Default, Deserialize, Serialize)]
struct UnsavedAgentState {
    /// Latest check results, keyed by check ID.
    results: BTreeMap<String, InheritedResult>,
    /// Overridden service tags, keyed by service ID.
    tags: BTreeMap<String, Vec<String>>,
    /// True if the operator configured a different gossip key for weft.
    replaces_gossip_key: bool,
}

#[derive(Deserialize, Serialize)]
struct InheritedResult {
    status: String,
    output: String,
}

/// Returns the PIDs of the Consul processes with arguments that start with `words`.
pub(super) fn consul_processes(words: &[&str]) -> Vec<u32> {
    let own = std::env::current_exe().unwrap_or_default();
    process::find(|program, arguments| {
        let is_consul = program != own
            && program
                .file_name()
                .is_some_and(|name| name.to_string_lossy().contains("consul"));
        is_consul
            && arguments
                .get(..words.len())
                .is_some_and(|begin| begin == words)
    })
}

/// Returns the catalog tags of the services that set `EnableTagOverride`. The agent's local copy can lag behind the
/// catalog by up to a minute.
pub(super) async fn overridden_tags(
    agent: &AgentHttpClient,
    node: &str,
) -> Result<BTreeMap<String, Vec<String>>, CliFailure> {
    let listed: ServicesOfNode<ListedService> =
        get(agent, &format!("/v1/catalog/node/{node}"), &[]).await?;
    let overridden = listed
        .services
        .into_iter()
        .filter(|(_, service)| service.enable_tag_override);
    Ok(overridden.map(|(id, service)| (id, service.tags)).collect())
}

fn consul_files(consul: &ProcessLaunch, data: &Path) -> io::Result<ConsulAgentFiles> {
    ConsulAgentFiles::read(data, Some(consul.user).filter(|user| *user != 0))
}

impl SwitchPlan {
    /// Plans the migration of the Consul agent with process ID `pid`, and verifies that weft can start with the same
    /// configuration.
    pub(super) async fn make(
        agent: &AgentHttpClient,
        args: &MigrateHostArgs,
        directory: &Path,
        pid: u32,
    ) -> Result<Self, CliFailure> {
        let unreadable =
            |why: io::Error| refusal(format!("cannot read how Consul was started: {why}"));
        let consul = ProcessLaunch::of(pid).map_err(unreadable)?;
        let about: AgentDescription = get(agent, AgentDescription::PATH, &[]).await?;
        if about.is_weft() {
            return Err(refusal(
                "the agent at -http-addr is a weft agent; specify the address of this host's Consul agent",
            ));
        }
        let data = about.debug_config.data_dir;
        if data.is_empty() {
            return Err(refusal(
                "this agent has no data directory: it runs with -dev",
            ));
        }
        let node = about.config.node_name;
        let consul_data = consul.directory().join(data);
        let files = consul_files(&consul, &consul_data)
            .map_err(|why| refusal(format!("cannot read {why}")))?;
        let notice = PhaseNotice::read(agent).await?;
        let mut weft = consul.clone();
        weft.program = std::env::current_exe().map_err(unreadable)?;
        if about.config.server {
            preflight::check_server_can_migrate(agent, &node, notice.as_ref()).await?;
            weft.arguments = without_bootstrap(weft.arguments);
        }
        let services: BTreeMap<String, ListedService> =
            get(agent, "/v1/agent/services", &[]).await?;
        let target = preflight::target(
            agent,
            args,
            notice.as_ref(),
            services.values().any(ListedService::uses_mesh),
        )
        .await?;
        let replaces_gossip_key =
            target.replaces_gossip_key(files.gossip_key().as_deref(), &args.hcl)?;
        weft.arguments.extend(
            target
                .servers
                .iter()
                .map(|address| format!("-retry-join={address}")),
        );
        weft.arguments
            .extend(args.hcl.iter().map(|text| format!("-hcl={text}")));
        // Validate before overriding `-data-dir`, so that the registrations saved in Consul's data directory are
        // validated too.
        preflight::validate(&weft)?;
        weft.arguments
            .push(format!("-data-dir={}", directory.join("data").display()));
        if !notice.as_ref().is_some_and(PhaseNotice::is_finished) {
            preflight::check_sessions(agent, &node, args.release_locks).await?;
        }
        let checks = readiness::local_checks(agent).await?;
        // Do not carry over the check results of proxies, because the proxies are replaced too.
        let continuing = checks.values().filter(|check| {
            check.kind != "ttl"
                && services
                    .get(&check.service_id)
                    .is_none_or(|service| service.kind.is_empty())
        });
        let results = continuing.map(|check| {
            (
                check.id.clone(),
                InheritedResult {
                    status: check.status.clone(),
                    output: check.output.clone(),
                },
            )
        });
        Ok(Self {
            inherited: UnsavedAgentState {
                results: results.collect(),
                tags: overridden_tags(agent, &node).await?,
                replaces_gossip_key,
            },
            healthy_checks: readiness::healthy_checks(checks.values()),
            consul_servers: notice.map(|notice| notice.servers).unwrap_or_default(),
            is_mirrored: args.join.is_empty(),
            node,
            proxies: consul_processes(&["connect", "proxy"])
                .into_iter()
                .map(ProcessLaunch::of)
                .collect::<Result<_, _>>()
                .map_err(unreadable)?,
            services: services.into_keys().collect(),
            checks: checks.into_keys().collect(),
            consul_data,
            directory: directory.to_owned(),
            consul,
            weft,
        })
    }

    pub(super) fn load(directory: &Path) -> io::Result<Option<Self>> {
        match fs::read(directory.join(PLAN_FILE)) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    }

    /// Saves the plan at the start of a host migration, and moves aside stale data from any earlier attempt.
    pub(super) fn save(&self) -> io::Result<()> {
        self.set_data_aside()?;
        durable_file::write_with_mode(
            &self.directory.join(PLAN_FILE),
            &serde_json::to_vec_pretty(self)?,
            0o600,
        )
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        durable_file::remove(&self.directory.join(PLAN_FILE))
    }

    pub(super) fn set_data_aside(&self) -> io::Result<()> {
        consul_data::set_aside(&self.directory.join("data"))
    }

    /// Creates weft's data directory from the state of Consul's agent. Does nothing if the directory already exists.
    pub(super) fn copy_data(&self) -> io::Result<()> {
        let target = self.directory.join("data");
        if target.exists() {
            return Ok(());
        }
        let mut files = consul_files(&self.consul, &self.consul_data)?;
        for (id, result) in &self.inherited.results {
            files.add_status(id, &result.status, &result.output);
        }
        for (id, tags) in &self.inherited.tags {
            files.add_tags(id, tags);
        }
        if self.inherited.replaces_gossip_key {
            files.remove_gossip_keys();
        }
        files.write(&target, Some((self.weft.user, self.weft.group)))
    }
}

/// Removes the bootstrap flags, so that a migrated server joins weft's cluster instead of forming a new cluster.
fn without_bootstrap(arguments: Vec<String>) -> Vec<String> {
    let mut kept = Vec::new();
    let mut rest = arguments.into_iter();
    while let Some(word) = rest.next() {
        match word.trim_start_matches('-') {
            "bootstrap-expect" => drop(rest.next()),
            name if word.starts_with('-') && name.starts_with("bootstrap") => {}
            _ => kept.push(word),
        }
    }
    kept.push("-hcl=bootstrap = false, bootstrap_expect = 0".to_owned());
    kept
}

#[cfg(test)]
mod tests {
    #[test]
    fn plan_saved_by_older_version_deserializes() {
        let launch = serde_json::json!({"program": "/bin/a", "arguments": [], "directory": "/", "environment": [], "user": 0, "group": 0, "unit": null});
        let plan = serde_json::json!({"node": "h1", "consul": launch, "proxies": [], "weft": launch, "services": ["web"], "checks": [], "consul_data": "/c", "directory": "/w"});
        let plan: super::SwitchPlan = serde_json::from_value(plan).unwrap();
        assert_eq!(plan.services, ["web"]);
    }

    #[test]
    fn bootstrap_flags_are_removed_from_server_arguments() {
        let given = [
            "agent",
            "-bootstrap-expect",
            "3",
            "--bootstrap",
            "-server",
            "-bootstrap-expect=3",
            "-node",
            "bootstrap",
        ];
        let kept = super::without_bootstrap(given.map(str::to_owned).to_vec());
        assert_eq!(kept[..4], ["agent", "-server", "-node", "bootstrap"]);
    }
}
