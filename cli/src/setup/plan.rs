//! Decides which files `weft setup` writes, and rejects a setup that would damage an existing agent. Performs no I/O.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;
use weft_base::ShellCommand;
use weft_config::RuntimeConfig;
use weft_identity::CertificateFields;
use weft_identity::enrolment::JoinToken;

use super::layout::{self, CONFIG_DIRECTORY, DATA_DIRECTORY};
use super::machine::{InstalledFiles, SetupHost};
use super::refusal;
use super::source::{JoinTokenInput, ServerDirectory, SetupSource};
use super::systemd::UnitStatus;
use crate::failure::{CliFailure, CliResult};

/// First systemd version in which the `DNS=` setting of systemd-resolved accepts a port.
const RESOLVER_VERSION_MIN: u32 = 246;

pub(super) struct SetupPlan {
    pub(super) node: String,
    pub(super) is_server: bool,
    pub(super) program: String,
    /// Files in write order. A configuration file is written after any file that it refers to.
    pub(super) files: Vec<PlannedFile>,
    pub(super) service: ServiceAction,
    /// The DNS domain of the cluster.
    pub(super) domain: String,
    pub(super) notes: Vec<String>,
}

pub(super) struct PlannedFile {
    pub(super) path: PathBuf,
    pub(super) action: FileAction,
    pub(super) content: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FileAction {
    Create,
    Update,
    Unchanged,
    /// The existing file differs and may have been edited by the user, so it is not overwritten.
    Keep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ServiceAction {
    Start,
    Restart,
    Unchanged,
}

impl SetupPlan {
    /// Computes the setup plan. `config` is the configuration that the service will use after setup.
    pub(super) fn new(
        source: &SetupSource,
        config: &RuntimeConfig,
        installed: &InstalledFiles,
        host: &SetupHost,
    ) -> Result<Self, CliFailure> {
        let mut plan = Self {
            node: joined_node(installed).unwrap_or_else(|| config.node.name.clone()),
            is_server: config.server,
            program: host.program.clone(),
            files: Vec::new(),
            service: ServiceAction::Start,
            domain: config.domain.trim_matches('.').to_owned(),
            notes: Vec::new(),
        };
        // Defaults, sealing and the DNS resolver are configured only for an agent that has never run.
        let is_new = !installed.has(layout::NODE_ID_FILE);
        if is_new && !installed.has(layout::DEFAULTS_FILE) {
            plan.add(layout::DEFAULTS_FILE, layout::DEFAULTS, installed);
        }
        if is_new && !has_sealing(config, installed) {
            plan.add_sealing(installed, host);
        }
        match source {
            SetupSource::Server(server) => {
                check_server(server, config, installed)?;
                plan.add_server(server, installed);
            }
            SetupSource::Client(input) => {
                check_client(input, config, installed, host)?;
                plan.add_client(input, installed);
            }
            SetupSource::Installed => {}
        }
        check_config(config, host)?;
        let changes_config = plan.files.iter().any(|file| file.action.writes());
        plan.service = match host.service {
            UnitStatus::Stopped => ServiceAction::Start,
            UnitStatus::Starting | UnitStatus::Running if !changes_config => {
                ServiceAction::Unchanged
            }
            _ => ServiceAction::Restart,
        };
        if !host.has_package {
            plan.add_units(installed);
        }
        if is_new && host.configures_resolver {
            plan.add_resolver(config, installed, host);
        }
        Ok(plan)
    }

    pub(super) fn writes(&self, path: &str) -> bool {
        self.files
            .iter()
            .any(|file| file.path == Path::new(path) && file.action.writes())
    }

    fn add(
        &mut self,
        path: impl Into<PathBuf>,
        content: impl Into<Vec<u8>>,
        installed: &InstalledFiles,
    ) {
        let path = path.into();
        let content = content.into();
        let action = match installed.get(&path) {
            None => FileAction::Create,
            Some(existing) if existing == content => FileAction::Unchanged,
            // Always overwrite the token file, because the previous token was either rejected or already used.
            Some(_) if path == Path::new(layout::TOKEN_FILE) => FileAction::Update,
            Some(existing) if layout::is_unedited(existing) => FileAction::Update,
            Some(_) => FileAction::Keep,
        };
        self.files.push(PlannedFile {
            path,
            action,
            content,
        });
    }

    fn add_sealing(&mut self, installed: &InstalledFiles, host: &SetupHost) {
        if !installed.has(layout::SEALING_KEY_FILE) {
            self.add(
                layout::SEALING_KEY_FILE,
                format!("{}\n", host.new_key),
                installed,
            );
        }
        let setting = format!("sealing_key_file = \"{}\"\n", layout::SEALING_KEY_FILE);
        self.add(layout::SEALING_SETTING_FILE, setting, installed);
    }

    fn add_server(&mut self, server: &ServerDirectory, installed: &InstalledFiles) {
        let (settings, certificates): (Vec<_>, Vec<_>) = server
            .files
            .iter()
            .partition(|(path, _)| layout::is_config_file(path));
        for (path, content) in certificates.into_iter().chain(settings) {
            self.add(path, content.as_slice(), installed);
        }
        if server.has_ca_key {
            self.notes.push(format!(
                "{} contains the CA's private key, which the server does not need: move that key to a safe place",
                server.path.display()
            ));
        }
    }

    fn add_client(&mut self, input: &JoinTokenInput, installed: &InstalledFiles) {
        let ticket = input.token.ticket();
        if !ticket.node.is_empty() {
            self.node.clone_from(&ticket.node);
        }
        ticket.domain.trim_matches('.').clone_into(&mut self.domain);
        self.add(layout::TOKEN_FILE, format!("{}\n", input.text), installed);
        let setting = format!("join_token_file = \"{}\"\n", layout::TOKEN_FILE);
        self.add(layout::TOKEN_SETTING_FILE, setting, installed);
    }

    fn add_units(&mut self, installed: &InstalledFiles) {
        let command = format!("ExecStart={} ", self.program);
        let packaged_command = format!("ExecStart={} ", layout::PACKAGED_PROGRAM);
        for (path, text) in layout::SYSTEMD_FILES {
            let text = text.replace(&packaged_command, &command);
            self.add(path, layout::with_checksum(&text), installed);
        }
    }

    fn add_resolver(
        &mut self,
        config: &RuntimeConfig,
        installed: &InstalledFiles,
        host: &SetupHost,
    ) {
        let Some(address) = config.network.dns.first() else {
            return;
        };
        if host.systemd_version < RESOLVER_VERSION_MIN {
            self.notes.push(format!(
                "DNS forwarding was not configured, because it requires systemd-resolved {RESOLVER_VERSION_MIN} or later"
            ));
            return;
        }
        let mut domains = vec![format!("~{}", self.domain), "~weft".to_owned()];
        domains.dedup();
        let lines = layout::RESOLVER
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| match line.split_once('=') {
                Some(("DNS", _)) => format!("DNS={}\n", super::readiness::connectable(*address)),
                Some(("Domains", _)) => format!("Domains={}\n", domains.join(" ")),
                _ => format!("{line}\n"),
            });
        let text = layout::with_checksum(&lines.collect::<String>());
        self.add(layout::RESOLVER_FILE, text, installed);
    }
}

impl PlannedFile {
    pub(super) fn is_configuration(&self) -> bool {
        self.path.starts_with(CONFIG_DIRECTORY)
    }

    /// Returns the file mode. Configuration files start as 0600, and systemd-tmpfiles makes them readable by the `weft`
    /// group once that group exists.
    pub(super) fn mode(&self) -> u32 {
        if self.is_configuration() {
            0o600
        } else {
            0o644
        }
    }
}

impl FileAction {
    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Update)
    }
}

fn has_sealing(config: &RuntimeConfig, installed: &InstalledFiles) -> bool {
    let loads_credential = installed.0.iter().any(|(path, content)| {
        path.starts_with(layout::DROP_IN_DIRECTORY)
            && String::from_utf8_lossy(content)
                .lines()
                .any(|line| line.starts_with("LoadCredential") && line.contains("weft-sealing-key"))
    });
    loads_credential || config.sealing_key_file.is_some() || config.sealing_key_vault.is_some()
}

/// Returns the node name from the client agent's certificate, if the agent has already joined with a token.
fn joined_node(installed: &InstalledFiles) -> Option<String> {
    let certificate = CertificateFields::read_pem(installed.get(layout::AGENT_CERTIFICATE_FILE)?)?;
    let mut names = certificate.dns_names.iter();
    names.find_map(|name| Some(name.rsplit_once(".client.")?.0.to_owned()))
}

fn check_config(config: &RuntimeConfig, host: &SetupHost) -> CliResult {
    let data_dir = config.data_dir.as_deref();
    if let Some(other) = data_dir.filter(|path| *path != Path::new(DATA_DIRECTORY)) {
        return Err(refusal(format!(
            "data_dir is {}, but the service can write only to {DATA_DIRECTORY}",
            other.display()
        ))
        .hint(format!(
            "set data_dir to {DATA_DIRECTORY}; to use another disk, mount the disk there"
        )));
    }
    let bind = config.network.bind;
    if bind.is_unspecified() || bind.is_loopback() || host.addresses.contains(&bind) {
        return Ok(());
    }
    let own: Vec<_> = host
        .addresses
        .iter()
        .filter(|address| !address.is_loopback() && address.is_ipv4() == bind.is_ipv4())
        .map(ToString::to_string)
        .collect();
    Err(refusal(format!(
        "the configuration is for {} at {bind}, which is not an address of this machine",
        config.node.name
    ))
    .hint(if own.is_empty() {
        "use the directory of this server, or correct bind_addr".to_owned()
    } else {
        format!(
            "use the directory of the server at {}, or correct bind_addr",
            own.join(" or ")
        )
    }))
}

fn check_server(
    server: &ServerDirectory,
    config: &RuntimeConfig,
    installed: &InstalledFiles,
) -> CliResult {
    let has_token = config.enrolment.token.is_some() || config.enrolment.token_file.is_some();
    if has_token || !config.server || installed.has(layout::AGENT_CA_FILE) {
        return Err(existing_agent_error(
            "this machine is already a client agent",
        ));
    }
    let new_cas = certificates(server.files.get(&server.ca_file).map(Vec::as_slice));
    match installed.get(&server.ca_file) {
        Some(pem) if !shares_certificate(pem, &new_cas) => {
            return Err(existing_agent_error(
                "this machine is already a server of another cluster",
            ));
        }
        None if installed.has(layout::NODE_ID_FILE) => return Err(unknown_data()),
        None if installed
            .has(Path::new(CONFIG_DIRECTORY).join(weft_identity::cluster::CONFIG_FILE)) =>
        {
            return Err(existing_agent_error(&format!(
                "{CONFIG_DIRECTORY} already has the configuration of another agent"
            )));
        }
        _ => {}
    }
    if config.node.name != server.config.node.name {
        return Err(existing_agent_error(&format!(
            "this machine is already configured as {}, but the directory is for {}",
            config.node.name, server.config.node.name
        )));
    }
    Ok(())
}

fn check_client(
    input: &JoinTokenInput,
    config: &RuntimeConfig,
    installed: &InstalledFiles,
    host: &SetupHost,
) -> CliResult {
    if config.server || installed.has(layout::RAFT_ID_FILE) {
        return Err(existing_agent_error(
            "this machine is already a server, and join tokens are for client agents",
        ));
    }
    let ticket = input.token.ticket();
    match installed.get(layout::AGENT_CA_FILE) {
        Some(pem) if !shares_certificate(pem, &ticket.ca_der) => {
            return Err(existing_agent_error(
                "this machine has already joined a cluster with another CA than the token's",
            ));
        }
        None if installed.has(layout::NODE_ID_FILE) => return Err(unknown_data()),
        _ => {}
    }
    let joined = joined_node(installed);
    if let Some(node) = &joined
        && !ticket.node.is_empty()
        && !ticket.node.eq_ignore_ascii_case(node)
    {
        return Err(refusal(format!(
            "this machine has already joined as {node}, but the token is for {}",
            ticket.node
        ))
        .hint(format!(
            "use the token on another machine, or create a token for this machine with `{}`",
            ShellCommand::new("weft join-token create").flag("node", node)
        )));
    }
    let token_file = config.enrolment.token_file.as_deref();
    let ignores_token_file = match token_file {
        Some(file) => file != Path::new(layout::TOKEN_FILE),
        None => installed.has(layout::TOKEN_SETTING_FILE),
    };
    if ignores_token_file || config.enrolment.token.is_some() {
        return Err(refusal(format!(
            "the configuration in {CONFIG_DIRECTORY} would override the new join token"
        ))
        .hint(format!(
            "remove join_token, join_token_file and {}, or run `weft setup` without a token",
            layout::TOKEN_SETTING_FILE
        )));
    }
    let installed_token = installed.get(layout::TOKEN_FILE).map(<[u8]>::trim_ascii);
    let was_used_here = joined.is_some() && installed_token == Some(input.text.as_bytes());
    if !was_used_here {
        JoinToken::parse(&input.text, host.now).map_err(|error| refusal(error.to_string()))?;
    }
    Ok(())
}

fn certificates(pem: Option<&[u8]>) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.unwrap_or_default())
        .flatten()
        .collect()
}

/// Returns `true` if any certificate in `pem` is also in `others`. During a CA rotation, a file contains both the old
/// and the new certificate.
fn shares_certificate(pem: &[u8], others: &[impl AsRef<[u8]>]) -> bool {
    certificates(Some(pem))
        .iter()
        .any(|own| others.iter().any(|other| other.as_ref() == own.as_ref()))
}

fn unknown_data() -> CliFailure {
    existing_agent_error(&format!(
        "{DATA_DIRECTORY} contains the data of an agent that may belong to another cluster"
    ))
}

fn existing_agent_error(message: &str) -> CliFailure {
    refusal(message).hint(format!(
        "nothing was changed. To replace that agent, run `weft leave` and `systemctl stop weft`, and move {CONFIG_DIRECTORY} and {DATA_DIRECTORY} away"
    ))
}
