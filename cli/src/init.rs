//! `weft init`: creates keys, certificates and configuration of a new cluster.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use weft_base::{ShellCommand, shell_word};
use weft_identity::cluster::{self, InitRequest, InitSummary, PlannedServer};
use weft_identity::files::{self, PRIVATE_FILE};
use weft_proto::clock::{Clock, SystemClock};

use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs, OutputFormat};

/// Create keys, certificates, tokens and configuration for a new cluster
///
/// Requests to the cluster need an ACL token. The output contains the initial management token. The servers store only its hash, so it
/// cannot be shown again.
///
/// The command creates a directory for each server. Copy that directory to the server, and pass it to `weft setup` there.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft init\n  weft init -directory=out -server=s1=10.0.0.11 -server=s2=10.0.0.12 -server=s3=10.0.0.13"
)]
pub struct InitArgs {
    /// Output directory
    #[arg(long, default_value = "weft.d")]
    directory: PathBuf,
    /// Directory from which `weft agent` reads the files on the servers; default: -directory. `weft setup` does not need this
    #[arg(long, value_name = "DIR")]
    install_directory: Option<PathBuf>,
    /// Data directory of the servers
    #[arg(long, default_value = "/var/lib/weft", value_name = "DIR")]
    data_dir: PathBuf,
    /// Name of the datacenter
    #[arg(long, default_value = "dc1")]
    datacenter: String,
    /// DNS domain
    #[arg(long, default_value = "consul")]
    domain: String,
    /// A server, as NAME or NAME=ADDRESS; may be repeated, with the local server first. Default: this host
    #[arg(long, value_name = "NAME=ADDRESS")]
    server: Vec<String>,
    /// Validity of the server certificates in days
    #[arg(long, default_value_t = 365)]
    days: u32,
    /// Port of the HTTPS API; -1 disables HTTPS
    #[arg(long, default_value_t = 8501, allow_hyphen_values = true)]
    https_port: i32,
    /// Require a token for every request; =false disables ACLs
    #[arg(long, default_value = "true")]
    acl: bool,
    /// Let the servers run Compose projects: their tokens create a namespace for each project, and run the built-in gateway
    #[arg(long)]
    docker_host: bool,
    /// Write the initial management token to this file instead of printing it
    #[arg(long, value_name = "FILE")]
    token_sink_file: Option<PathBuf>,
    /// Overwrite the files of an earlier run
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: InitArgs) -> CliResult {
    let directory = std::path::absolute(&args.directory).map_err(|error| {
        CliFailure::new(
            CliExit::Negative,
            format!("cannot use {}: {error}", args.directory.display()),
        )
    })?;
    let request = InitRequest {
        install_directory: args.install_directory.unwrap_or_else(|| directory.clone()),
        data_dir: args.data_dir,
        datacenter: args.datacenter,
        domain: args.domain,
        days: args.days,
        acl: args.acl,
        docker_host: args.docker_host,
        https_port: args.https_port,
        force: args.force,
        ..InitRequest::new(&directory, parse_planned_servers(&args.server)?)
    };
    let summary = cluster::init(&request, SystemClock::new().wall())
        .map_err(|error| CliFailure::new(CliExit::Negative, format!("weft init: {error}")))?;
    let sink = args.token_sink_file.as_deref();
    if let Some(sink) = sink {
        write_token(sink, &summary)?;
    }
    if args.format.output == OutputFormat::Json {
        return output::json(&object(&summary, sink));
    }
    print_summary(&request, &summary, sink)
}

/// Writes the initial management token to a file that only the owner can read.
fn write_token(sink: &Path, summary: &InitSummary) -> CliResult {
    let Some(token) = &summary.management_token else {
        return Ok(());
    };
    files::write(sink, token.secret.reveal().as_bytes(), PRIVATE_FILE).map_err(|error| {
        CliFailure::new(CliExit::Negative, format!("weft init: {error}"))
            .hint("the first token is lost: run weft init again, with -force")
    })
}

/// Builds the JSON output. `sink` is the file that the initial management token was written to, if any.
fn object(summary: &InitSummary, sink: Option<&Path>) -> Value {
    let servers = summary.servers.iter();
    let servers = servers.map(|one| json!({"name": one.name, "directory": one.directory}));
    let token = summary.management_token.as_ref().map(|token| match sink {
        Some(sink) => json!({"accessor_id": token.accessor_id, "secret_id_file": sink}),
        None => json!({"accessor_id": token.accessor_id, "secret_id": token.secret.reveal()}),
    });
    json!({
        "files": summary.files.len(), "days": summary.days, "ca_key": summary.ca_key_file,
        "cli": summary.cli.0, "servers": servers.collect::<Vec<_>>(),
        "without_address": summary.without_address, "management_token": token,
    })
}

fn parse_planned_servers(servers: &[String]) -> Result<Vec<PlannedServer>, CliFailure> {
    if servers.is_empty() {
        return Ok(vec![PlannedServer {
            name: super::agent_config::local_machine().host_name,
            address: None,
        }]);
    }
    let parse_server = |text: &String| match text.split_once('=') {
        None => Ok(PlannedServer {
            name: text.clone(),
            address: None,
        }),
        Some((name, address)) => {
            let address: IpAddr = address.parse().map_err(|_| {
                CliFailure::usage(format!(
                    "-server {text:?}: {address:?} is not an IP address"
                ))
            })?;
            Ok(PlannedServer {
                name: name.to_owned(),
                address: Some(address),
            })
        }
    };
    servers.iter().map(parse_server).collect()
}

fn print_summary(request: &InitRequest, summary: &InitSummary, sink: Option<&Path>) -> CliResult {
    output::line(format!(
        "Wrote {} files; certificates are valid for {} days.",
        summary.files.len(),
        summary.days
    ))?;
    output::line(format!(
        "  CA key   {}   keep it off the servers",
        shell_path(&summary.ca_key_file)
    ))?;
    output::line(format!("  CLI      {}", shell_path(&summary.cli.0)))?;
    for server in &summary.servers {
        let from = shell_path(&server.directory);
        let copy = if server.directory == request.install_directory {
            String::new()
        } else {
            format!("   copy to {}", server.name)
        };
        output::line(format!("  {:<8} {from}{copy}", server.name))?;
    }
    if !summary.without_address.is_empty() && summary.servers.len() > 1 {
        output::line(format!(
            "Add the addresses of {} to retry_join: they are unknown.",
            summary.without_address.join(", ")
        ))?;
    }
    if let Some(token) = &summary.management_token {
        let (heading, variable, value) = match sink {
            Some(sink) => (
                "To use the initial management token",
                "CONSUL_HTTP_TOKEN_FILE",
                shell_path(sink),
            ),
            None => (
                "This is the initial management token; it is not shown again",
                "CONSUL_HTTP_TOKEN",
                token.secret.reveal().clone(),
            ),
        };
        output::line(format!("Requests need a token. {heading}:"))?;
        output::line(format!("  export {variable}={value}"))?;
    }
    output::lines(next_steps(request, summary))
}

/// Returns instructions for starting the servers, with and without systemd.
fn next_steps(request: &InitRequest, summary: &InitSummary) -> [String; 2] {
    let start =
        ShellCommand::new("weft agent").flag("config-dir", request.install_directory.display());
    match &summary.servers[..] {
        [server] if server.directory == request.install_directory => {
            let setup = ShellCommand::new("weft setup").arg(server.directory.display());
            [
                format!("Next: {start}"),
                format!("Or, to run the server as a systemd service: {setup}"),
            ]
        }
        _ => [
            "Next: copy each directory to any path on its server, and run `weft setup DIRECTORY` \
             there."
                .to_owned(),
            format!(
                "Without systemd, copy its files to {}, and run: {start}",
                shell_path(&request.install_directory)
            ),
        ],
    }
}

/// Quotes a path so that it can be pasted into a shell.
fn shell_path(path: &Path) -> String {
    shell_word(&path.to_string_lossy()).into_owned()
}

#[cfg(test)]
mod tests {
    use weft_catalog::acl::{MANAGEMENT_POLICY, secret_hash};
    use weft_config::ConfigSources;

    use super::*;

    #[test]
    fn generated_config_loads_and_includes_initial_tokens() {
        let root = tempfile::tempdir().unwrap();
        let server = PlannedServer {
            name: "s1".to_owned(),
            address: Some(IpAddr::from([127, 0, 0, 1])),
        };
        let request = InitRequest::new(root.path(), vec![server]);
        let summary = cluster::init(&request, SystemClock::new().wall()).unwrap();
        let sources = ConfigSources {
            paths: vec![summary.servers[0].config.clone()],
            ..ConfigSources::default()
        };
        let config = crate::agent_config::load_agent_config(&sources).unwrap();
        assert!(config.ui.enabled);
        let acl = config.acl;
        let token = summary.management_token.unwrap();
        assert!(acl.enabled && acl.token_persistence);
        assert_eq!(acl.default_policy, weft_config::AclDefaultPolicy::Deny);
        let [management, agent] = &acl.initial_tokens[..] else {
            panic!("{:?}", acl.initial_tokens)
        };
        assert_eq!(
            management.secret_hash[..],
            secret_hash(token.secret.reveal())
        );
        assert_eq!(management.policy_ids, [MANAGEMENT_POLICY.to_owned()]);
        assert_eq!(agent.node_identities[0].node_name, "s1");
        let own = acl.tokens.agent.unwrap();
        assert_eq!(agent.secret_hash[..], secret_hash(own.reveal()));
        assert_eq!(acl.tokens.dns, Some(own));
    }

    #[test]
    fn paths_with_special_characters_round_trip_through_config() {
        let root = tempfile::tempdir().unwrap();
        let server = PlannedServer {
            name: "s1".to_owned(),
            address: Some(IpAddr::from([127, 0, 0, 1])),
        };
        let request = InitRequest {
            data_dir: "/srv/${a\"b\\\r".into(),
            ..InitRequest::new(&root.path().join("it's ${open"), vec![server])
        };
        let summary = cluster::init(&request, SystemClock::new().wall()).unwrap();
        let sources = ConfigSources {
            paths: vec![summary.servers[0].config.clone()],
            ..ConfigSources::default()
        };
        let config = crate::agent_config::load_agent_config(&sources).unwrap();
        assert_eq!(config.data_dir, Some(request.data_dir));
    }
}
