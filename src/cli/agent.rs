//! `weft agent`: maps command-line flags to configuration keys.
//!
//! Values are validated by `weft_config`, and the agent itself is run by `weft_agent::run`.
//!
//! See Consul docs, "Commands: Agent".

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command};
use weft_cli::agent_config::{FileFormat, environment, load_agent_config, local_machine};
use weft_cli::failure::{CliExit, CliFailure};
use weft_config::{ConfigSources, FlagSetting, RuntimeConfig};

/// A flag definition: `(flag name, configuration key, help text)`.
type FlagDefinition = (&'static str, &'static str, &'static str);

/// Flags that take a value. Each flag may be repeated, which is how lists and maps are specified.
const VALUES: &[FlagDefinition] = &[
    (
        "advertise",
        "advertise_addr",
        "Address advertised to other members",
    ),
    (
        "advertise-wan",
        "advertise_addr_wan",
        "Address advertised to other datacenters",
    ),
    (
        "allow-write-http-from",
        "http_config.allow_write_http_from",
        "Network that may write over HTTP; may be repeated",
    ),
    ("alt-domain", "alt_domain", "Alternative DNS domain"),
    ("bind", "bind_addr", "Address to bind for RPC and gossip"),
    (
        "bootstrap-expect",
        "bootstrap_expect",
        "Form a cluster once this many servers have found each other",
    ),
    (
        "check_output_max_size",
        "check_output_max_size",
        "Maximum length of stored check output in bytes",
    ),
    (
        "client",
        "client_addr",
        "Addresses to bind for HTTP, DNS and gRPC",
    ),
    ("data-dir", "data_dir", "Directory of the agent's state"),
    ("datacenter", "datacenter", "Name of the datacenter"),
    (
        "default-query-time",
        "default_query_time",
        "Default wait time of blocking queries",
    ),
    (
        "dns-port",
        "ports.dns",
        "DNS port; -1 disables the listener",
    ),
    ("domain", "domain", "DNS domain"),
    ("encrypt", "encrypt", "Gossip key in base64"),
    (
        "grpc-port",
        "ports.grpc",
        "gRPC port; -1 disables the listener",
    ),
    (
        "grpc-tls-port",
        "ports.grpc_tls",
        "Port for gRPC over TLS; -1 disables the listener",
    ),
    (
        "http-port",
        "ports.http",
        "HTTP port; -1 disables the listener",
    ),
    (
        "https-port",
        "ports.https",
        "HTTPS port; -1 disables the listener",
    ),
    ("join", "start_join", "Same as -retry-join"),
    ("join-wan", "start_join_wan", "Same as -retry-join-wan"),
    (
        "join-token",
        "join_token",
        "Token from `weft join-token create`, exchanged for a certificate at the first start",
    ),
    (
        "join-token-file",
        "join_token_file",
        "File with the join token",
    ),
    ("log-file", "log_file", "File to log to"),
    (
        "log-level",
        "log_level",
        "trace, debug, info, warn or error",
    ),
    (
        "log-rotate-bytes",
        "log_rotate_bytes",
        "Size at which the log file is rotated",
    ),
    (
        "log-rotate-duration",
        "log_rotate_duration",
        "Time after which the log file is rotated",
    ),
    (
        "log-rotate-max-files",
        "log_rotate_max_files",
        "Maximum number of rotated log files to keep",
    ),
    (
        "max-query-time",
        "max_query_time",
        "Maximum wait time of blocking queries",
    ),
    ("node", "node_name", "Name of this node"),
    ("node-id", "node_id", "UUID of this node"),
    (
        "node-meta",
        "node_meta",
        "Metadata key:value; may be repeated",
    ),
    ("partition", "partition", "Only \"default\" is accepted"),
    ("pid-file", "pid_file", "File the process id is written to"),
    (
        "primary-gateway",
        "primary_gateways",
        "Not supported: servers reach other datacenters directly",
    ),
    ("protocol", "protocol", NO_EFFECT),
    ("raft-protocol", "raft_protocol", NO_EFFECT),
    (
        "recursor",
        "recursors",
        "Upstream DNS server for names outside the agent's domain; may be repeated",
    ),
    (
        "retry-interval",
        "retry_interval",
        "Interval between attempts to join",
    ),
    (
        "retry-interval-wan",
        "retry_interval_wan",
        "Interval between attempts to join other datacenters",
    ),
    (
        "retry-join",
        "retry_join",
        "Address to join, retried until the join succeeds; may be repeated",
    ),
    (
        "retry-join-wan",
        "retry_join_wan",
        "Address of a server of another datacenter to join, retried until the join succeeds; may be repeated",
    ),
    (
        "retry-max",
        "retry_max",
        "Attempts to join before giving up; 0 means no limit",
    ),
    (
        "retry-max-wan",
        "retry_max_wan",
        "Attempts to join other datacenters before giving up; 0 means no limit",
    ),
    ("segment", "segment", "Only an empty name is accepted"),
    (
        "serf-lan-allowed-cidrs",
        "serf_lan_allowed_cidrs",
        "Network from which gossip is accepted; may be repeated",
    ),
    ("serf-lan-bind", "serf_lan", "Address to bind for gossip"),
    ("serf-lan-port", "ports.serf_lan", "Port for gossip"),
    (
        "serf-wan-allowed-cidrs",
        "serf_wan_allowed_cidrs",
        "Network from which gossip between datacenters is accepted; may be repeated",
    ),
    (
        "serf-wan-bind",
        "serf_wan",
        "Address to bind for gossip between datacenters",
    ),
    (
        "serf-wan-port",
        "ports.serf_wan",
        "Port for gossip between datacenters; -1 disables the listener",
    ),
    ("server-port", "ports.server", "Port for server RPC"),
    (
        "ui-content-path",
        "ui_config.content_path",
        "URL path of the web UI",
    ),
    (
        "ui-dir",
        "ui_config.dir",
        "Directory with the files of the web UI",
    ),
];

/// Help text for flags that are accepted but have no effect. A test checks these flags against the configuration
/// schema.
const NO_EFFECT: &str = "Accepted, no effect";

/// Boolean flags.
const SWITCHES: &[FlagDefinition] = &[
    (
        "auto-reload-config",
        "auto_reload_config",
        "Reload when a configuration file or a certificate changes",
    ),
    (
        "bootstrap",
        "bootstrap",
        "Bootstrap a cluster with only this server",
    ),
    ("disable-host-node-id", "disable_host_node_id", NO_EFFECT),
    (
        "disable-keyring-file",
        "disable_keyring_file",
        "Do not store gossip keys in the data directory",
    ),
    (
        "enable-local-script-checks",
        "enable_local_script_checks",
        "Allow checks from configuration files to run commands",
    ),
    (
        "enable-script-checks",
        "enable_script_checks",
        "Allow checks from configuration files and the API to run commands",
    ),
    ("log-json", "log_json", "Log JSON lines"),
    (
        "non-voting-server",
        "non_voting_server",
        "Former name of -read-replica",
    ),
    (
        "read-replica",
        "read_replica",
        "Run as a non-voting server that serves reads",
    ),
    (
        "rejoin",
        "rejoin_after_leave",
        "Join again after a restart, even if the node had left",
    ),
    ("server", "server", "Run as a server"),
    ("syslog", "enable_syslog", "Log to syslog as well"),
    ("ui", "ui_config.enabled", "Serve the web UI"),
];

/// Run an agent
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgentArgs {
    request: ConfigSources,
    only_validates: bool,
}

impl clap::Args for AgentArgs {
    fn augment_args(command: Command) -> Command {
        let value = |name: &'static str| Arg::new(name).long(name).action(ArgAction::Append);
        let mut command = command
            .about("Run an agent")
            .after_help(
                "Examples:\n  weft agent -dev\n  weft agent -server -bootstrap-expect=3 \
                 -data-dir=/var/lib/weft -retry-join=10.0.0.11",
            )
            .arg(
                Arg::new("dev")
                    .long("dev")
                    .action(ArgAction::SetTrue)
                    .help("Run a single in-memory server with all features, to try out weft"),
            )
            .arg(
                Arg::new("validate")
                    .long("validate")
                    .action(ArgAction::SetTrue)
                    .help("Validate flags and configuration files, and exit"),
            )
            .arg(
                value("config-file")
                    .value_name("FILE")
                    .help("Configuration file; may be repeated"),
            )
            .arg(
                value("config-dir")
                    .value_name("DIR")
                    .help("Directory of configuration files; may be repeated"),
            )
            .arg(
                value("hcl")
                    .value_name("TEXT")
                    .help("Configuration as text; may be repeated"),
            )
            .arg(
                Arg::new("config-format")
                    .long("config-format")
                    .help("Format of files without a known suffix: hcl or json")
                    .value_parser(clap::value_parser!(FileFormat)),
            );
        for (name, _, help) in VALUES {
            command = command.arg(
                value(name)
                    .value_name("VALUE")
                    .help(*help)
                    .allow_hyphen_values(true),
            );
        }
        for (name, _, help) in SWITCHES {
            command = command.arg(
                Arg::new(*name)
                    .long(*name)
                    .action(ArgAction::SetTrue)
                    .help(*help),
            );
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for AgentArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let texts = |name: &str| {
            matches
                .get_many::<String>(name)
                .into_iter()
                .flatten()
                .cloned()
                .collect::<Vec<_>>()
        };
        let named =
            |id: &str| matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine);
        let mut flags = Vec::new();
        for (name, key, _) in VALUES {
            flags.extend(texts(name).into_iter().map(|value| FlagSetting {
                name: format!("-{name}"),
                key,
                value,
            }));
        }
        for (name, key, _) in SWITCHES.iter().filter(|(name, _, _)| named(name)) {
            flags.push(FlagSetting {
                name: format!("-{name}"),
                key,
                value: matches.get_flag(name).to_string(),
            });
        }
        let request = ConfigSources {
            dev: matches.get_flag("dev"),
            enrolled: None,
            paths: config_paths(matches),
            format: matches
                .get_one::<FileFormat>("config-format")
                .copied()
                .map(Into::into),
            hcl: texts("hcl"),
            env: Vec::new(),
            flags,
        };
        Ok(Self {
            request,
            only_validates: matches.get_flag("validate"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the configuration files and directories in command-line order. Later paths take precedence.
fn config_paths(matches: &ArgMatches) -> Vec<PathBuf> {
    let mut all: Vec<(usize, PathBuf)> = Vec::new();
    for id in ["config-file", "config-dir"] {
        let values = matches.get_many::<String>(id).into_iter().flatten();
        all.extend(
            matches
                .indices_of(id)
                .into_iter()
                .flatten()
                .zip(values.map(PathBuf::from)),
        );
    }
    all.sort();
    all.into_iter().map(|(_, path)| path).collect()
}

/// The agent's initial configuration, and a function that reloads it.
pub(crate) struct AgentStart {
    pub(crate) local_registration: weft_agent::enrolment::LocalRegistration,
    pub(crate) config: RuntimeConfig,
    /// Reloads the configuration from all sources.
    pub(crate) load: Arc<dyn Fn() -> Result<RuntimeConfig, String> + Send + Sync>,
}

/// Loads the agent's configuration from flags, files and the environment.
///
/// If the configuration is invalid, the error lists all problems and has exit code 78.
pub(crate) fn start(args: AgentArgs) -> Result<AgentStart, CliFailure> {
    let request = ConfigSources {
        env: environment(),
        ..args.request
    };
    let read = |request: &ConfigSources| {
        load_agent_config(request)
            .map_err(|problems| CliFailure::new(CliExit::Config, problems.to_string()))
    };
    let mut request = request;
    let mut config = read(&request)?;
    if args.only_validates {
        for warning in &config.warnings {
            weft_config::stderr::note!("{warning}");
        }
        weft_agent::check_start(&config).map_err(|why| CliFailure::new(CliExit::Config, why))?;
        return Err(CliFailure::exit_with(0));
    }
    weft_agent::take_over_from_consul(&config)
        .map_err(|why| CliFailure::new(CliExit::Config, format!("{why:#}")))?;
    if let Some(dir) = &config.data_dir {
        // Only an empty directory is restricted, so this must precede enrolment. The agent reports any problem later.
        let _ = weft_base::platform::restrict_data_directory(dir);
    }
    let enrolled =
        weft_agent::enrolment::enrolled(&request, &local_machine(), &config).map_err(|cause| {
            CliFailure::new(CliExit::Negative, format!("joining by token: {cause:#}"))
        })?;
    if enrolled.is_some() {
        request.enrolled = enrolled;
        config = read(&request)?;
    }
    let local_registration =
        weft_agent::enrolment::LocalRegistration::of(&request, &local_machine());
    let load =
        Arc::new(move || load_agent_config(&request).map_err(|problems| problems.to_string()));
    Ok(AgentStart {
        local_registration,
        config,
        load,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_effect_help_text_matches_config_schema() {
        for (flag, key, help) in VALUES.iter().chain(SWITCHES) {
            assert_eq!(
                *help == NO_EFFECT,
                weft_config::has_no_effect(key),
                "-{flag}"
            );
        }
    }
}
