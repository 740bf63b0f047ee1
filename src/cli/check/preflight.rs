//! `weft check -pre`: checks whether an agent can start on this machine.
//!
//! Loads the configuration in the same way as an agent, and tests the configured ports, directories and join addresses.
//! The tests have no lasting side effects: ports are released and the probe file is removed.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_base::platform;
use weft_config::runtime::{BootstrapSetting, ListenAddr};
use weft_config::{AgentConfigProblem, ConfigSources, RuntimeConfig};
use weft_diagnostics::{CheckResult, CheckVerdict, DiagnosticCheck, pass_if_empty};

/// Configuration directory of the Linux packages.
const CONFIG_DIR: &str = "/etc/weft.d";
/// Fallback configuration, used when no configuration files are found.
const NO_CONFIG: &str = "data_dir = \"/var/lib/weft\" bind_addr = \"127.0.0.1\"";
/// Gossip port for addresses in `retry_join` without a port.
const SERF_PORT: u16 = 8301;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum free space for the data directory.
const DISK_MIN_BYTES: u64 = 1 << 30;
/// Minimum open file limit. Every agent connection, blocking query and proxied connection uses a file descriptor.
const FILES_MIN: u64 = 4_096;

/// Result of a preflight test: the message to show on failure, and the error if the test failed.
type PreflightTest = (String, Option<String>);

/// Facts about this machine and its configuration.
#[derive(Clone, Default)]
pub(super) struct PreflightFacts {
    /// Result of loading the configuration, or `None` if no configuration was found.
    pub(super) config: Option<Result<(), String>>,
    pub(super) duplicate_keys: Vec<String>,
    pub(super) exposed: Vec<String>,
    pub(super) ports: Vec<PreflightTest>,
    pub(super) data_dir: Option<PreflightTest>,
    /// Free space of `data_dir` in bytes.
    pub(super) free_bytes: Option<u64>,
    /// Per-process open file limit, or `None` if unlimited.
    pub(super) files_max: Option<u64>,
    pub(super) joins: Vec<PreflightTest>,
    /// True if `retry_join` also uses cloud auto-join. The cloud provider is not queried by this check.
    pub(super) joins_by_cloud: bool,
    /// True if this server is bootstrapping a new cluster, in which case the other servers may not be running yet.
    pub(super) forms_cluster: bool,
}

pub(super) const CHECKS: &[DiagnosticCheck<PreflightFacts>] = &[
    DiagnosticCheck {
        id: "pre.config",
        condition: "the configuration is valid",
        hint: "find the lines with weft validate PATH; \"Configuration\" in the guide lists every key",
        evaluate: |facts| match &facts.config {
            None => Ok(CheckVerdict::skipped(format!(
                "there is no configuration; use -config-dir or {}",
                default_config_dir().display()
            ))),
            Some(Ok(())) => pass_if_empty(facts.duplicate_keys.clone(), CheckVerdict::Warning),
            Some(Err(why)) => Ok(CheckVerdict::failed(why)),
        },
    },
    DiagnosticCheck {
        id: "pre.exposed",
        condition: "no traffic would leave this machine unencrypted",
        hint: "create keys and certificates with weft init",
        evaluate: |facts| facts.fail_if_any(&facts.exposed),
    },
    DiagnosticCheck {
        id: "pre.ports",
        condition: "the agent's ports are free",
        hint: "find the process with ss -lntup. You can ignore this if the process is systemd with weft-http.socket, or an agent that is already running",
        evaluate: |facts| facts.fail_if_any(&failures(&facts.ports)),
    },
    DiagnosticCheck {
        id: "pre.data_dir",
        condition: "data_dir is writable",
        hint: "create it with install -d -o weft -g weft -m 700 DIRECTORY, and run this check as the agent's user",
        evaluate: |facts| {
            let tried = facts.data_dir.as_ref();
            let tried = tried.ok_or_else(|| CheckVerdict::skipped("there is no data_dir"))?;
            pass_if_empty(failures(std::slice::from_ref(tried)), CheckVerdict::Failed)
        },
    },
    DiagnosticCheck {
        id: "pre.disk",
        condition: "data_dir has enough disk space",
        hint: "free some space: a server needs a few GiB for its log and snapshots, a client a few MiB",
        evaluate: |facts| {
            let free = facts.free_bytes;
            let free =
                free.ok_or_else(|| CheckVerdict::skipped("the system does not report it"))?;
            let text = format!("{} MiB free", free >> 20);
            Ok(if free < DISK_MIN_BYTES {
                CheckVerdict::warning(format!("data_dir has only {text}"))
            } else {
                CheckVerdict::Passed(text)
            })
        },
    },
    DiagnosticCheck {
        id: "pre.files",
        condition: "the agent may open enough files",
        hint: "set LimitNOFILE=65536 in the agent's systemd unit, or ulimit -n 65536: every connection counts as an open file",
        evaluate: |facts| {
            Ok(match facts.files_max {
                Some(max) if max < FILES_MIN => {
                    CheckVerdict::warning(format!("a process may open only {max} files"))
                }
                Some(max) => CheckVerdict::Passed(format!("{max}")),
                None => CheckVerdict::passed(),
            })
        },
    },
    DiagnosticCheck {
        id: "pre.join",
        condition: "the addresses to join are reachable",
        hint: "start an agent there, and open port 8301 for TCP and UDP. This is expected on the first server of a new cluster",
        evaluate: join,
    },
];

fn failures(tried: &[PreflightTest]) -> Vec<String> {
    let failed = tried.iter().filter_map(|(what, why)| {
        let why = why.as_ref()?;
        Some(format!("{what}: {why}"))
    });
    failed.collect()
}

/// Evaluates the `pre.join` check. One reachable address is enough to join a cluster.
fn join(facts: &PreflightFacts) -> CheckResult {
    if facts.joins.is_empty() {
        return Err(CheckVerdict::skipped(if facts.joins_by_cloud {
            "retry_join uses cloud auto-join; weft discover lists the addresses that it finds"
        } else {
            "retry_join is empty"
        }));
    }
    let failed = failures(&facts.joins);
    if failed.len() == facts.joins.len() && !facts.forms_cluster {
        pass_if_empty(failed, CheckVerdict::Failed)
    } else {
        pass_if_empty(failed, CheckVerdict::Warning)
    }
}

impl PreflightFacts {
    /// Fails the check if `wrong` is not empty. Skips the check if the configuration is invalid.
    fn fail_if_any(&self, wrong: &[String]) -> CheckResult {
        match self.config {
            Some(Err(_)) => Err(CheckVerdict::skipped("the configuration is invalid")),
            _ => pass_if_empty(wrong.to_vec(), CheckVerdict::Failed),
        }
    }

    pub(super) fn gather(files: &[PathBuf], directories: &[PathBuf]) -> Self {
        let mut paths = [files, directories].concat();
        if paths.is_empty() && default_config_dir().is_dir() {
            paths.push(default_config_dir());
        }
        let is_given = !paths.is_empty();
        let hcl = if is_given {
            Vec::new()
        } else {
            vec![NO_CONFIG.to_owned()]
        };
        let request = ConfigSources {
            paths,
            hcl,
            ..ConfigSources::default()
        };
        let mut facts = Self {
            files_max: platform::open_file_limit(),
            ..Self::default()
        };
        match weft_cli::agent_config::load_agent_config(&request) {
            Ok(config) => {
                facts.config = is_given.then_some(Ok(()));
                facts.run_tests(&config);
            }
            Err(problems) => facts.config = Some(Err(problems.to_string())),
        }
        facts
    }

    fn run_tests(&mut self, config: &RuntimeConfig) {
        let exposed =
            weft_config::exposed_after_join(config, weft_agent::enrolment::gets_keys(config))
                .into_iter();
        self.exposed = exposed.map(|refusal| refusal.message).collect();
        let duplicates = config.duplicate_keys();
        self.duplicate_keys = duplicates.map(AgentConfigProblem::summary).collect();
        self.ports = ports(config);
        self.data_dir = config.data_dir.as_deref().map(test_writable);
        self.free_bytes = config.data_dir.as_deref().and_then(free_bytes);
        let joins = config.join.retry_join.iter();
        self.joins_by_cloud = !config.join.clouds.is_empty();
        self.forms_cluster = matches!(config.bootstrap, BootstrapSetting::Expect(_));
        self.joins = joins
            .map(|at| (format!("cannot reach {at}"), try_connect(at).err()))
            .collect();
    }
}

fn ports(config: &RuntimeConfig) -> Vec<PreflightTest> {
    let network = &config.network;
    let ip = |listen: &ListenAddr| match listen {
        ListenAddr::Ip(at) => Some(*at),
        ListenAddr::Unix(_) => None,
    };
    let http = network.http.iter().chain(&network.https).filter_map(ip);
    let mut tcp: Vec<SocketAddr> = http.collect();
    tcp.push(network.serf_lan);
    tcp.extend(config.server.then_some(network.rpc));
    tcp.extend(&network.dns);
    let datagrams = network.dns.iter().chain([&network.serf_lan]);
    let tcp = tcp.iter().map(|at| {
        (
            format!("cannot listen on tcp {at}"),
            platform::bind_tcp(*at).err(),
        )
    });
    let udp = datagrams.map(|at| {
        (
            format!("cannot listen on udp {at}"),
            platform::bind_udp(*at).err(),
        )
    });
    let all = tcp.chain(udp);
    all.map(|(at, error)| (at, error.map(|error| error.to_string())))
        .collect()
}

/// Returns `path` or its nearest existing ancestor directory. The agent creates any missing directories itself.
fn nearest_existing_dir(path: &Path) -> Option<&Path> {
    // The last ancestor of a relative path is the empty path, so treat that as the current directory.
    let here = Path::new(".");
    path.ancestors()
        .map(|path| if path == Path::new("") { here } else { path })
        .find(|path| path.is_dir())
}

fn test_writable(path: &Path) -> PreflightTest {
    let tried = nearest_existing_dir(path).map(|folder| {
        let probe = folder.join(format!(".weft-check-{}", std::process::id()));
        std::fs::File::create_new(&probe).and_then(|_| std::fs::remove_file(&probe))
    });
    let why = match tried {
        Some(Ok(())) => None,
        Some(Err(error)) => Some(error.to_string()),
        None => Some("no parent directory exists".to_owned()),
    };
    (format!("cannot write to {}", path.display()), why)
}

fn free_bytes(path: &Path) -> Option<u64> {
    let space = platform::file_system_space(nearest_existing_dir(path)?).ok()?;
    Some(space.available_bytes)
}

/// Connects to a `retry_join` address of the form `host`, `host:port` or `[v6]:port`.
fn try_connect(at: &str) -> Result<(), String> {
    let is_whole = at.parse::<SocketAddr>().is_ok() || (at.matches(':').count() == 1);
    let bare = at.trim_start_matches('[').trim_end_matches(']');
    let found = if is_whole {
        at.to_socket_addrs()
    } else {
        (bare, SERF_PORT).to_socket_addrs()
    };
    let found = found.map_err(|error| error.to_string())?;
    let mut why = "the name has no address".to_owned();
    for address in found {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => why = error.to_string(),
        }
    }
    Err(why)
}

fn default_config_dir() -> PathBuf {
    platform::service_directories().map_or_else(|| CONFIG_DIR.into(), |defaults| defaults.config)
}
