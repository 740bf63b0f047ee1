//! Inspects the machine for `weft setup`, without changing it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use weft_base::{ShellCommand, platform};
use weft_config::runtime::ListenAddr;
use weft_config::{ConfigSources, RuntimeConfig};
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::ids::UnixMillis;

use super::layout::{self, DATA_DIRECTORY};
use super::refusal;
use super::source::{SetupSource, unreadable};
use super::systemd::{self, UnitStatus};
use crate::agent_config::{load_agent_config, local_machine};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::keygen::random_key;

const SYSTEMD_VERSION_MIN: u32 = 239;
/// Directories that cannot hold the weft binary, because the systemd sandbox hides them or they are cleared on reboot.
const UNSUITABLE_DIRECTORIES: [&str; 7] = [
    "/home",
    "/root",
    "/run",
    "/tmp",
    "/var/tmp",
    "/dev",
    "/var/home",
];

/// Properties of the host, excluding its installed files.
pub(super) struct SetupHost {
    /// Path of the weft binary that the units run.
    pub(super) program: String,
    /// True if the units were installed by an OS package.
    pub(super) has_package: bool,
    pub(super) systemd_version: u32,
    pub(super) service: UnitStatus,
    /// True if systemd-resolved is active and the user has not disabled DNS forwarding.
    pub(super) configures_resolver: bool,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) now: UnixMillis,
    /// Randomly generated key, used if the machine needs a new sealing key.
    pub(super) new_key: String,
}

/// Collects the properties of the host. Fails if systemd is missing or too old, the user is not root, or the service
/// cannot execute this binary.
pub(super) fn inspect_host(source: &SetupSource, dns: bool) -> Result<SetupHost, CliFailure> {
    let Some(systemd_version) = systemd::running_version() else {
        return Err(
            refusal("weft setup requires systemd, which is not running on this machine")
                .hint(source.foreground_hint()),
        );
    };
    if systemd_version < SYSTEMD_VERSION_MIN {
        return Err(refusal(format!(
            "weft setup requires systemd {SYSTEMD_VERSION_MIN} or later, but this machine has \
             {systemd_version}"
        ))
        .hint(source.foreground_hint()));
    }
    if platform::effective_user() != 0 {
        return Err(
            CliFailure::new(CliExit::Denied, "weft setup requires root").hint(format!(
                "repeat the command with sudo; {}",
                source.foreground_hint()
            )),
        );
    }
    let has_package = Path::new(layout::PACKAGED_UNIT).exists();
    let program = if has_package {
        layout::PACKAGED_PROGRAM.to_owned()
    } else {
        own_program()?
    };
    let interfaces = local_machine().interfaces;
    Ok(SetupHost {
        program,
        has_package,
        systemd_version,
        service: UnitStatus::read(layout::SERVICE).map_err(|error| refusal(error.to_string()))?,
        configures_resolver: dns && systemd::is_active("systemd-resolved"),
        addresses: interfaces
            .iter()
            .map(|interface| interface.address)
            .collect(),
        now: SystemClock::new().wall(),
        new_key: random_key()?,
    })
}

fn own_program() -> Result<String, CliFailure> {
    let path = std::env::current_exe()
        .and_then(std::fs::canonicalize)
        .map_err(|error| refusal(format!("cannot find the path of this program: {error}")))?;
    let mode = |path: &Path| platform::file_mode(path).ok();
    match program_problem(&path, mode) {
        None => Ok(path.to_string_lossy().into_owned()),
        Some(problem) => {
            let install = ShellCommand::new("install -m 755")
                .arg(path.display())
                .arg("/usr/local/bin/weft");
            Err(refusal(format!(
                "the service cannot run {}: {problem}",
                path.display()
            ))
            .hint(format!(
                "run `{install}`, and repeat the command with /usr/local/bin/weft"
            )))
        }
    }
}

/// Returns the reason why the sandboxed service, running as user `weft`, cannot execute `path`. Returns `None` if there
/// is no problem.
pub(super) fn program_problem(path: &Path, mode: impl Fn(&Path) -> Option<u32>) -> Option<String> {
    if let Some(directory) = UNSUITABLE_DIRECTORIES
        .iter()
        .find(|directory| path.starts_with(directory))
    {
        return Some(format!(
            "its sandbox does not permit programs in {directory}"
        ));
    }
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/._+-@".contains(character);
    if !path.to_string_lossy().chars().all(is_plain) {
        return Some("the path contains spaces or special characters".to_owned());
    }
    let closed = path
        .ancestors()
        .find(|ancestor| mode(ancestor).is_none_or(|mode| mode & 0o001 == 0))?;
    Some(format!(
        "the user weft has no execute permission for {}",
        closed.display()
    ))
}

/// Contents of the installed files that the setup plan depends on, keyed by absolute path.
#[derive(Default)]
pub(super) struct InstalledFiles(pub(super) BTreeMap<PathBuf, Vec<u8>>);

impl InstalledFiles {
    pub(super) fn read(root: &Path) -> Result<Self, CliFailure> {
        let single_files = [
            layout::RESOLVER_FILE,
            layout::NODE_ID_FILE,
            layout::RAFT_ID_FILE,
            layout::AGENT_CERTIFICATE_FILE,
            layout::AGENT_CA_FILE,
        ];
        let systemd_files = layout::SYSTEMD_FILES.map(|(path, _)| path);
        let mut paths: Vec<_> = single_files
            .into_iter()
            .chain(systemd_files)
            .map(PathBuf::from)
            .collect();
        for directory in [layout::CONFIG_DIRECTORY, layout::DROP_IN_DIRECTORY] {
            let path = layout::path_under_root(root, directory);
            let entries = match std::fs::read_dir(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries.map_err(|error| unreadable(&path, &error))?,
            };
            for entry in entries {
                let entry = entry.map_err(|error| unreadable(&path, &error))?;
                paths.push(Path::new(directory).join(entry.file_name()));
            }
        }

        let mut files = BTreeMap::new();
        for path in paths {
            let actual = layout::path_under_root(root, &path);
            if actual.is_file() {
                let content =
                    std::fs::read(&actual).map_err(|error| unreadable(&actual, &error))?;
                files.insert(path, content);
            } else if actual.is_symlink() {
                // The symlink is a masked unit or points to a file that is not mounted yet. Record it as empty, so that
                // it is preserved like an edited file.
                files.insert(path, Vec::new());
            }
        }
        Ok(Self(files))
    }

    pub(super) fn get(&self, path: impl AsRef<Path>) -> Option<&[u8]> {
        self.0.get(path.as_ref()).map(Vec::as_slice)
    }

    pub(super) fn has(&self, path: impl AsRef<Path>) -> bool {
        self.get(path).is_some()
    }

    /// Returns the paths of the installed agent configuration files.
    pub(super) fn config_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.0.keys().filter(|path| {
            path.starts_with(layout::CONFIG_DIRECTORY) && layout::is_config_file(path)
        })
    }

    /// Parses the variables in the unit's `EnvironmentFile=`.
    fn environment(&self) -> Vec<(String, String)> {
        let text = String::from_utf8_lossy(self.get(layout::ENVIRONMENT_FILE).unwrap_or_default());
        text.lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| {
                let value = value.trim().trim_matches(['"', '\'']);
                (name.trim().to_owned(), value.to_owned())
            })
            .collect()
    }
}

/// Loads the configuration that the service will use after setup: the installed files, plus any new files from the
/// server directory.
pub(super) fn effective_config(
    root: &Path,
    installed: &InstalledFiles,
    source: &SetupSource,
) -> Result<RuntimeConfig, CliFailure> {
    let has_own_settings = installed
        .config_files()
        .any(|path| path != Path::new(layout::DEFAULTS_FILE));
    if matches!(source, SetupSource::Installed) && !has_own_settings {
        return Err(CliFailure::usage(format!(
            "weft setup requires a server's directory or a join token, because {} has no \
             configuration",
            layout::CONFIG_DIRECTORY
        ))
        .hint(
            "for a server, run `weft setup DIRECTORY` with its directory from `weft init`; for a \
             client agent, run `weft setup -join-token-file=FILE`",
        ));
    }
    let mut files: BTreeMap<_, _> = installed
        .config_files()
        .map(|path| (path, layout::path_under_root(root, path)))
        .collect();
    if let SetupSource::Server(server) = source {
        for path in server
            .files
            .keys()
            .filter(|path| layout::is_config_file(path))
        {
            let original = server.path.join(path.file_name().unwrap_or_default());
            files.entry(path).or_insert(original);
        }
    }
    let sources = ConfigSources {
        // Set the default `data_dir` at the lowest precedence, so that the plan can detect a different value in the
        // files.
        enrolled: Some(format!(r#"{{"data_dir": "{DATA_DIRECTORY}"}}"#).into()),
        paths: files.into_values().collect(),
        env: installed.environment(),
        ..ConfigSources::default()
    };
    load_agent_config(&sources).map_err(|problems| {
        refusal(problems.to_string()).hint(format!(
            "correct or add the settings in a file in {}, and repeat the command",
            layout::CONFIG_DIRECTORY
        ))
    })
}

/// Fails if the agent's ports are already in use. Another agent on these ports would also respond to the readiness
/// check instead of the new service.
pub(crate) fn require_free_ports(config: &RuntimeConfig) -> CliResult {
    let mut addresses = vec![config.network.serf_lan];
    if !systemd::is_active("weft-http.socket") {
        for address in &config.network.http {
            if let ListenAddr::Ip(address) = address {
                addresses.push(*address);
            }
        }
    }
    for address in addresses {
        if platform::bind_tcp(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            return Err(refusal(format!(
                "another program, probably an agent, is listening on {address}"
            ))
            .hint(if platform::PlatformFeature::HostMigration.is_supported() {
                "stop that program first; to replace a Consul agent, use `weft migrate host`"
            } else {
                "stop that program first"
            }));
        }
    }
    Ok(())
}
