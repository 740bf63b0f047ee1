//! `weft connect envoy` for a sidecar: prints an Envoy bootstrap configuration, starts Envoy, or runs weft's built-in
//! proxy.
//!
//! The Envoy flags match Consul's. This command provides only the bootstrap configuration. The agent configures Envoy
//! after startup.
//!
//! See Consul docs, "Commands: Connect Envoy".

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::Map;
use serde_json::{Value, json};
use weft_agent::ENVOY_CA_SECRET;
use weft_base::platform;
use weft_cli::client::{AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, note};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName};

use super::envoy_bootstrap::{EnvoyBootstrap, GrpcTarget, GrpcTrust};
use super::envoy_settings;
use super::proxy::{self, ConnectProxyArgs};

/// Default address of Envoy's admin API, as in Consul.
const ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 19_000);
/// Conventional gRPC ports of the agent, each with its field name in `/v1/agent/self`.
const DEFAULT_GRPC_PORT: (&str, u16) = ("Plaintext", 8502);
const DEFAULT_GRPC_TLS_PORT: (&str, u16) = ("TLS", 8503);
/// Envoy arguments that imply hot restart. Hot restart needs shared memory, so it is disabled unless one of these
/// arguments is given.
const HOT_RESTART: [&str; 4] = [
    "--restart-epoch",
    "--hot-restart-version",
    "--drain-time-s",
    "--parent-shutdown-time-s",
];

/// Envoy-related flags.
#[derive(clap::Args)]
#[command(next_help_heading = "Envoy")]
pub(super) struct EnvoySidecarArgs {
    /// ID of the service instance to run the registered sidecar proxy for [env: CONNECT_SIDECAR_FOR]
    #[arg(long, value_name = "ID", conflicts_with = "gateway")]
    sidecar_for: Option<String>,
    /// Print Envoy's bootstrap configuration and exit
    #[arg(long)]
    pub(super) bootstrap: bool,
    /// Run this Envoy instead of weft's proxy
    #[arg(long, value_name = "PATH")]
    envoy_binary: Option<PathBuf>,
    /// Address of Envoy's admin API; default: localhost:19000
    #[arg(long, value_name = "ADDRESS:PORT")]
    admin_bind: Option<String>,
    /// File for the access log of Envoy's admin API
    #[arg(long, value_name = "FILE")]
    admin_access_log_path: Option<String>,
    /// Address at which Envoy reaches the agent; default: the agent's gRPC port [env: CONSUL_GRPC_ADDR]
    #[arg(long, value_name = "ADDRESS:PORT")]
    grpc_addr: Option<String>,
    /// PEM file of the CAs that verify the agent's gRPC certificate, or envoy-ca.json in the agent's data_dir, which is updated when the CA changes [env: CONSUL_GRPC_CACERT]
    #[arg(long, value_name = "FILE")]
    grpc_ca_file: Option<PathBuf>,
    /// Directory of PEM files with the CAs that verify the agent's gRPC certificate [env: CONSUL_GRPC_CAPATH]
    #[arg(long, value_name = "DIRECTORY")]
    grpc_ca_path: Option<PathBuf>,
    /// Port on which Envoy serves /ready
    #[arg(long, value_name = "PORT")]
    envoy_ready_bind_port: Option<u16>,
    /// Address on which Envoy serves /ready; default: 127.0.0.1
    #[arg(long, value_name = "ADDRESS")]
    envoy_ready_bind_address: Option<IpAddr>,
}

impl EnvoySidecarArgs {
    /// Returns `true` if the flags select Envoy rather than weft's built-in proxy.
    pub(super) const fn has_envoy(&self) -> bool {
        self.bootstrap || self.envoy_binary.is_some()
    }

    /// Returns the name of each Envoy-only flag and whether the flag was given.
    pub(super) fn given(&self) -> [(&'static str, bool); 8] {
        [
            ("-envoy-binary", self.envoy_binary.is_some()),
            ("-admin-bind", self.admin_bind.is_some()),
            (
                "-admin-access-log-path",
                self.admin_access_log_path.is_some(),
            ),
            ("-grpc-addr", self.grpc_addr.is_some()),
            ("-grpc-ca-file", self.grpc_ca_file.is_some()),
            ("-grpc-ca-path", self.grpc_ca_path.is_some()),
            (
                "-envoy-ready-bind-port",
                self.envoy_ready_bind_port.is_some(),
            ),
            (
                "-envoy-ready-bind-address",
                self.envoy_ready_bind_address.is_some(),
            ),
        ]
    }
}

/// Runs the sidecar of a service. `arguments` are passed through to Envoy.
pub(super) fn run(
    args: &EnvoySidecarArgs,
    proxy_id: Option<String>,
    arguments: &[String],
    client: ClientArgs,
) -> CliResult {
    if !args.has_envoy() {
        let given = args.given().into_iter().filter(|(_, is_given)| *is_given);
        let names: Vec<&str> = given.map(|(name, _)| name).collect();
        if !names.is_empty() {
            note!(
                "weft runs its own proxy and ignores {}; -envoy-binary runs Envoy",
                names.join(", ")
            );
        }
        let sidecar_for = args.sidecar_for.clone();
        return proxy::run(ConnectProxyArgs::registered(proxy_id, sidecar_for, client));
    }
    weft_cli::with_client(&client, |client| async move {
        let id = proxy::registered_proxy(&client, proxy_id, args.sidecar_for.clone()).await?;
        run_envoy(&client, args, &id, None, arguments).await
    })
}

/// Prints the Envoy bootstrap configuration for the registered proxy or gateway `id`, or replaces this process with
/// Envoy. `ready` is the default address of the `/ready` endpoint, which a flag can override.
pub(super) async fn run_envoy(
    client: &AgentHttpClient,
    args: &EnvoySidecarArgs,
    id: &str,
    ready: Option<SocketAddr>,
    arguments: &[String],
) -> CliResult {
    let configuration = configuration(&client.without_namespace(), args, id, ready).await?;
    match &args.envoy_binary {
        Some(program) if !args.bootstrap => {
            weft_cli::failure::require_feature(
                "-envoy-binary",
                platform::PlatformFeature::EnvoyLaunch,
            )?;
            Err(start(program, &configuration, arguments))
        }
        _ => output::json(&configuration),
    }
}

async fn configuration(
    client: &AgentHttpClient,
    args: &EnvoySidecarArgs,
    id: &str,
    ready: Option<SocketAddr>,
) -> Result<Value, CliFailure> {
    let path = format!("/v1/agent/service/{id}");
    let registration = client.get(&path, &[]).await?;
    let service = match registration["Kind"].as_str().unwrap_or_default() {
        "connect-proxy" => &registration["Proxy"]["DestinationServiceName"],
        "ingress-gateway" | "terminating-gateway" | "mesh-gateway" => &registration["Service"],
        _ => {
            let text = format!(
                "{id:?} is not the sidecar proxy of a service, nor an ingress, terminating or mesh gateway"
            );
            return Err(CliFailure::usage(text));
        }
    };
    let service = service.as_str().unwrap_or_default().to_owned();
    let agent = agent_address(client, args).await?;
    let admin = args
        .admin_bind
        .as_deref()
        .map_or(Ok(ADMIN), admin_address)?;
    let bootstrap = EnvoyBootstrap {
        proxy_id: id,
        namespace: registration["Namespace"]
            .as_str()
            .unwrap_or(DEFAULT_NAMESPACE),
        service: &service,
        agent: &agent,
        token: client.token().unwrap_or_default(),
        admin,
        admin_log: args.admin_access_log_path.as_deref(),
    };
    let mut json = bootstrap.json();
    let mut config = central_config(client).await?;
    config.extend(
        registration["Proxy"]["Config"]
            .as_object()
            .cloned()
            .unwrap_or_default(),
    );
    let ip = args
        .envoy_ready_bind_address
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    if let Some(address) = args
        .envoy_ready_bind_port
        .map(|port| SocketAddr::new(ip, port))
        .or(ready)
    {
        config.insert(
            "envoy_ready_bind_addr".to_owned(),
            address.to_string().into(),
        );
    }
    envoy_settings::apply(
        &mut json,
        &config,
        ServiceName::new(bootstrap.namespace, &service),
    )?;
    Ok(json)
}

/// Fetches the `Config` map of the `proxy-defaults` entry, which any token can read.
async fn central_config(client: &AgentHttpClient) -> Result<Map<String, Value>, CliFailure> {
    let answer = client
        .send(
            Method::GET,
            "/v1/config/proxy-defaults/global",
            &[("stale", "")],
            Bytes::new(),
        )
        .await?;
    match answer.status {
        StatusCode::NOT_FOUND => Ok(Map::new()),
        status if status.is_success() => Ok(answer.json()?["Config"]
            .as_object()
            .cloned()
            .unwrap_or_default()),
        _ => Err(answer.failure_of_status()),
    }
}

/// Returns the gRPC address that Envoy uses to reach the agent. Uses the configured address, falling back to the port
/// that the agent reports.
async fn agent_address(
    client: &AgentHttpClient,
    args: &EnvoySidecarArgs,
) -> Result<GrpcTarget, CliFailure> {
    let roots = agent_trust(args)?;
    if let Some(address) = args.grpc_addr.clone().or_else(|| variable("GRPC_ADDR")) {
        return GrpcTarget::parse(&address, roots);
    }
    if client.is_behind_reverse_proxy() {
        // Do not guess the address. The same port on the reverse proxy's host could belong to another cluster, which
        // would then receive the token.
        let text = "the agent's HTTP address has a path, so its gRPC address is unknown";
        return Err(CliFailure::usage(text).hint("set -grpc-addr or CONSUL_GRPC_ADDR"));
    }
    let ports = grpc_ports(client, roots.is_some()).await?;
    let port = |name: &str| ports[name].as_u64().filter(|port| *port > 0);
    let host = client.host().unwrap_or("127.0.0.1");
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    match (port("Plaintext"), port("TLS")) {
        (Some(port), _) if roots.is_none() => GrpcTarget::parse(&format!("{host}:{port}"), None),
        (_, Some(port)) => GrpcTarget::parse(&format!("https://{host}:{port}"), roots),
        (Some(port), None) => GrpcTarget::parse(&format!("{host}:{port}"), roots),
        (None, None) => {
            let text = "the agent has no gRPC port, at which Envoy gets its configuration";
            let hint = "set ports { grpc = 8502 } in the agent's configuration, and restart it";
            Err(CliFailure::new(CliExit::Negative, text).hint(hint))
        }
    }
}

/// Returns the CAs that Envoy uses to verify the agent's certificate, or `None` if no CA is configured.
fn agent_trust(args: &EnvoySidecarArgs) -> Result<Option<GrpcTrust>, CliFailure> {
    let file = args.grpc_ca_file.clone();
    let file = file.or_else(|| variable("GRPC_CACERT").map(PathBuf::from));
    let read = |path: &PathBuf| {
        weft_config::read_value(path)
            .map(|pem| pem + "\n")
            .map_err(|error| unreadable(path, &error))
    };
    let mut files: Vec<PathBuf> = file.into_iter().collect();
    if let Some(directory) = args
        .grpc_ca_path
        .clone()
        .or_else(|| variable("GRPC_CAPATH").map(PathBuf::from))
    {
        let entries =
            std::fs::read_dir(&directory).map_err(|error| unreadable(&directory, &error))?;
        let paths: std::collections::BTreeSet<_> =
            entries.flatten().map(|entry| entry.path()).collect();
        files.extend(paths.into_iter().filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "pem" || extension == "crt")
        }));
    }
    let mut texts = files.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    if let Some(at) = texts.iter().position(|text| text.contains(ENVOY_CA_SECRET)) {
        let path =
            std::path::absolute(&files[at]).map_err(|error| unreadable(&files[at], &error))?;
        if files.len() > 1 {
            let text = format!(
                "{} has all CAs of the agent, and cannot be combined with -grpc-ca-path",
                path.display()
            );
            return Err(CliFailure::usage(text));
        }
        return Ok(Some(GrpcTrust::AgentFile(path.display().to_string())));
    }
    // Keep only certificates, because a CA directory often contains private keys too.
    texts.retain(|text| text.contains("BEGIN CERTIFICATE"));
    Ok((!texts.is_empty()).then(|| GrpcTrust::Roots(texts.join("\n"))))
}

fn unreadable(path: &Path, error: &impl std::fmt::Display) -> CliFailure {
    CliFailure::usage(format!("cannot read {}: {error}", path.display()))
}

/// Reads the environment variable `WEFT_<name>`, falling back to `CONSUL_<name>`.
fn variable(name: &str) -> Option<String> {
    let found = ["WEFT_", "CONSUL_"].into_iter();
    let mut found = found.filter_map(|prefix| std::env::var_os(format!("{prefix}{name}")));
    let value = found.find(|text| !text.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the gRPC ports that the agent reports. If the token lacks permission to read them, falls back to the
/// conventional port, as Consul does.
async fn grpc_ports(client: &AgentHttpClient, has_tls: bool) -> Result<Value, CliFailure> {
    let about = client.send(Method::GET, "/v1/agent/self", &[], Bytes::new());
    let about = about.await?;
    if about.status == StatusCode::FORBIDDEN {
        let (kind, port) = if has_tls {
            DEFAULT_GRPC_TLS_PORT
        } else {
            DEFAULT_GRPC_PORT
        };
        note!(
            "note: the token lacks the permission to read the agent's gRPC port, so Envoy will use {port}; set -grpc-addr to use a different port"
        );
        return Ok(json!({kind: port}));
    }
    if !about.status.is_success() {
        return Err(about.failure_of_status());
    }
    Ok(about.json()?["xDS"]["Ports"].take())
}

fn admin_address(text: &str) -> Result<SocketAddr, CliFailure> {
    let text = text.replace("localhost:", "127.0.0.1:");
    text.parse().map_err(|_| {
        let text = format!("-admin-bind {text:?} is not address:port, as in 127.0.0.1:19000");
        CliFailure::usage(text)
    })
}

/// Replaces this process with Envoy, and returns only on failure. The configuration contains a token, so it is passed
/// through an anonymous file that has no name on disk.
fn start(program: &Path, configuration: &Value, arguments: &[String]) -> CliFailure {
    let failed = |error: std::io::Error| {
        let text = format!("cannot start {}: {error}", program.display());
        CliFailure::new(CliExit::Internal, text)
    };
    let written = platform::memory_file("envoy-bootstrap").and_then(|mut memory| {
        memory.write_all(configuration.to_string().as_bytes())?;
        std::io::Seek::rewind(&mut memory)?;
        platform::make_inheritable(&memory)?;
        Ok(memory)
    });
    let memory = match written {
        Ok(memory) => memory,
        Err(error) => return failed(error),
    };
    let mut command = Command::new(program);
    command.arg("--config-path");
    command.arg(platform::path_of_inherited_file(&memory));
    let restarts_hot =
        |argument: &String| HOT_RESTART.iter().any(|flag| argument.starts_with(flag));
    if !arguments.iter().any(restarts_hot) {
        command.arg("--disable-hot-restart");
    }
    failed(platform::replace_process(command.args(arguments)))
}
