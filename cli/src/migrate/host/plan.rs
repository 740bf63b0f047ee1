//! What the switch of a host consists of. It is saved before anything is stopped, so that an interrupted switch can continue,
//! and be undone.
//!
//! Owns: the checks before a switch, and weft's directory on the host.
//! Never: writes into Consul's data directory.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_base::durable_file;

use super::MigrateHostArgs;
use super::process::{self, ProcessLaunch};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::migrate::bridge::lease::{BRIDGE_KEY, json_value};
use crate::migrate::{get, items};
use crate::output::field_text;

/// In weft's directory, which only its creator can write: the commands in this file are run with that user's rights.
const PLAN_FILE: &str = "switch.json";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize, Serialize)]
pub(super) struct SwitchPlan {
    pub(super) node: String,
    pub(super) consul: ProcessLaunch,
    /// Processes of `consul connect proxy`, which weft's own proxy replaces.
    pub(super) proxies: Vec<ProcessLaunch>,
    pub(super) weft: ProcessLaunch,
    /// Ids of the services that the agent had.
    pub(super) services: Vec<String>,
    /// Ids of its checks. Without them, a service would count as healthy.
    pub(super) checks: Vec<String>,
    consul_data: PathBuf,
    pub(super) directory: PathBuf,
}

fn refusal(why: impl Into<String>) -> CliFailure {
    CliFailure::new(
        CliExit::Negative,
        format!("{}; nothing was changed", why.into()),
    )
}

/// The processes of Consul whose arguments begin with these words.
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

/// The ids of the agent's `services` or `checks`.
pub(super) async fn registered_ids(
    agent: &AgentHttpClient,
    kind: &str,
) -> Result<Vec<String>, CliFailure> {
    let all = get(agent, &format!("/v1/agent/{kind}"), &[]).await?;
    Ok(all
        .as_object()
        .into_iter()
        .flatten()
        .map(|(id, _)| id.clone())
        .collect())
}

impl SwitchPlan {
    /// Plans the switch of the running agent `pid`, and checks that weft would start in its place.
    pub(super) async fn make(
        agent: &AgentHttpClient,
        args: &MigrateHostArgs,
        directory: &Path,
        pid: u32,
    ) -> Result<Self, CliFailure> {
        let unreadable =
            |why: io::Error| refusal(format!("cannot read how Consul was started: {why}"));
        let consul = ProcessLaunch::of(pid).map_err(unreadable)?;
        let about = get(agent, "/v1/agent/self", &[]).await?;
        if crate::migrate::is_weft(&about) {
            return Err(refusal(
                "the agent at -http-addr is one of weft; name the address of this host's Consul agent",
            ));
        }
        let data = field_text(&about["DebugConfig"], "DataDir");
        if data.is_empty() {
            return Err(refusal(
                "this agent has no data directory: it runs with -dev",
            ));
        }
        let mut arguments = consul.arguments.clone();
        if about["Config"]["Server"] == true {
            check_server_may_go(agent).await?;
            arguments = without_bootstrap(arguments);
        }
        arguments.push(format!("-data-dir={}", directory.join("data").display()));
        arguments.extend(
            servers(agent, args)
                .await?
                .iter()
                .map(|address| format!("-retry-join={address}")),
        );
        arguments.extend(args.hcl.iter().map(|text| format!("-hcl={text}")));
        let mut weft = consul.clone();
        (weft.program, weft.arguments) = (std::env::current_exe().map_err(unreadable)?, arguments);
        let checked = weft.command().arg("-validate").output().map_err(|why| {
            refusal(format!(
                "Consul's user cannot run {}: {why}",
                weft.program.display()
            ))
        })?;
        if !checked.status.success() {
            let why = format!(
                "{}\nweft would not start with this configuration",
                String::from_utf8_lossy(&checked.stderr).trim()
            );
            return Err(
                CliFailure::new(CliExit::Config, format!("{why}; nothing was changed"))
                    .hint("add settings that only weft gets with -hcl='KEY = VALUE'"),
            );
        }
        Ok(Self {
            node: field_text(&about["Config"], "NodeName"),
            proxies: consul_processes(&["connect", "proxy"])
                .into_iter()
                .map(ProcessLaunch::of)
                .collect::<Result<_, _>>()
                .map_err(unreadable)?,
            services: registered_ids(agent, "services").await?,
            checks: registered_ids(agent, "checks").await?,
            consul_data: consul.directory().join(data),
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

    /// Begins a switch. Data of an earlier one is outdated.
    pub(super) fn save(&self) -> io::Result<()> {
        self.remove_data()?;
        durable_file::write_with_mode(
            &self.directory.join(PLAN_FILE),
            &serde_json::to_vec_pretty(self)?,
            0o600,
        )
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        self.remove_data()?;
        durable_file::remove(&self.directory.join(PLAN_FILE))
    }

    pub(super) fn remove_data(&self) -> io::Result<()> {
        remove_directory(&self.directory.join("data"))
    }

    /// Makes weft's data directory, unless it exists, with the node's id and what was registered or set through the API.
    pub(super) fn copy_data(&self) -> io::Result<()> {
        let (target, staging) = (self.directory.join("data"), self.directory.join("data.new"));
        if target.exists() {
            return Ok(());
        }
        remove_directory(&staging)?;
        let (mut files, folders) = (
            vec![PathBuf::from("node-id"), "acl-tokens.json".into()],
            ["", "services", "checks", "checks/state"],
        );
        for folder in folders {
            fs::DirBuilder::new()
                .mode(0o700)
                .create(staging.join(folder))?;
            let entries = fs::read_dir(self.consul_data.join(folder))
                .into_iter()
                .flatten()
                .flatten();
            files.extend(
                entries
                    .filter(|_| !folder.is_empty())
                    .map(|entry| Path::new(folder).join(entry.file_name())),
            );
        }
        let give = |path: &Path| lchown(path, Some(self.weft.user), Some(self.weft.group));
        for file in files {
            if let Some(content) = self.read_own_file(&self.consul_data.join(&file))? {
                durable_file::write_with_mode(&staging.join(&file), &content, 0o600)?;
                give(&staging.join(file))?;
            }
        }
        folders
            .iter()
            .rev()
            .try_for_each(|folder| give(&staging.join(folder)))?;
        fs::rename(staging, target)
    }

    /// `None`: it is no file of Consul's user, who could otherwise get any file by a link.
    fn read_own_file(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut file = match File::options()
            .read(true)
            .custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed())
            .open(path)
        {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let (facts, mut content) = (file.metadata()?, Vec::new());
        if !facts.is_file() || !(facts.uid() == self.consul.user || self.consul.user == 0) {
            return Ok(None);
        }
        file.read_to_end(&mut content)?;
        Ok(Some(content))
    }
}

fn remove_directory(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path).or_else(|why| {
        if why.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(why)
        }
    })
}

/// The gossip addresses of weft's servers: those of `-join`, or those that the bridge announces.
async fn servers(
    agent: &AgentHttpClient,
    args: &MigrateHostArgs,
) -> Result<Vec<String>, CliFailure> {
    if !args.join.is_empty() {
        return Ok(args.join.clone());
    }
    let key = get(agent, &format!("/v1/kv/{BRIDGE_KEY}"), &[]).await?;
    if field_text(&key[0], "Session").is_empty() {
        return Err(
            refusal("no bridge runs, so this host would not see those that stay").hint(
                "start `weft migrate bridge`; to move without one, name weft's servers with -join",
            ),
        );
    }
    let announced = json_value(&key);
    let services = get(agent, "/v1/agent/services", &[]).await?;
    let has_mesh = services
        .as_object()
        .into_iter()
        .flatten()
        .any(|(_, service)| {
            !field_text(service, "Kind").is_empty() || service["Connect"]["Native"] == true
        });
    if has_mesh && announced["SharesCA"] != true {
        return Err(
            refusal("this host has mesh services, and weft does not have Consul's CA")
                .hint("see `weft migrate status`"),
        );
    }
    let addresses: Vec<_> = items(&announced["Join"])
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    for address in &addresses {
        if let Ok(Ok(_)) =
            tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(address)).await
        {
            return Ok(addresses);
        }
    }
    Err(refusal(format!(
        "this host reaches none of weft's servers: {}",
        addresses.join(", ")
    )))
}

/// Consul's servers go last, since the hosts that stay need their quorum.
async fn check_server_may_go(agent: &AgentHttpClient) -> Result<(), CliFailure> {
    let members = get(agent, "/v1/agent/members", &[]).await?;
    match items(&members)
        .iter()
        .find(|member| member["Status"] == 1 && member["Tags"]["role"] != "consul")
    {
        Some(client) => Err(refusal(format!(
            "this is one of Consul's servers, and the client agent {} still needs it",
            client["Name"]
        ))),
        None => Ok(()),
    }
}

/// A server joins weft's cluster, and must not form one of its own.
fn without_bootstrap(arguments: Vec<String>) -> Vec<String> {
    let (mut kept, mut rest) = (Vec::new(), arguments.into_iter());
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
    fn a_server_loses_its_flags_for_a_new_cluster() {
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
