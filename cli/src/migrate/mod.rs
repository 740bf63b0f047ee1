//! `weft migrate`: moves a running Consul cluster to weft (ADR 51).
//!
//! Owns: the subcommands, and how they reach Consul.
//! Never: uses anything but the HTTP APIs of both clusters, Consul's snapshot archive, and the processes of this machine.

mod acls;
mod archive;
mod bridge;
mod host;
mod import;
mod nodes;
mod portable;
mod records;
mod scan;
mod status;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::Value;

use crate::client::{AgentHttpClient, AgentResponse, ClientArgs, QueryParameters};
use crate::failure::{CliExit, CliFailure, CliResult};

/// Time for a response, including the wait of a blocking query.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);

/// Migrate from Consul
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate scan -http-addr=10.0.0.1:8500\n  weft migrate import -from=10.0.0.1:8500\n  weft migrate bridge -from=10.0.0.1:8500\n  weft migrate host"
)]
pub struct MigrateArgs {
    #[command(subcommand)]
    what: MigrateSubcommand,
}

#[derive(clap::Subcommand)]
enum MigrateSubcommand {
    Scan(scan::ScanArgs),
    Import(import::MigrateImportArgs),
    Bridge(bridge::MigrateBridgeArgs),
    Host(host::MigrateHostArgs),
    Status(status::MigrateStatusArgs),
    Acls(acls::MigrateAclsArgs),
}

pub fn run(args: MigrateArgs) -> CliResult {
    match args.what {
        MigrateSubcommand::Scan(args) => scan::run(&args),
        MigrateSubcommand::Import(args) => import::run(&args),
        MigrateSubcommand::Bridge(args) => bridge::run(&args),
        MigrateSubcommand::Host(args) => host::run(&args),
        MigrateSubcommand::Status(args) => status::run(&args),
        MigrateSubcommand::Acls(args) => acls::run(&args),
    }
}

#[derive(clap::Args)]
struct ConsulSourceArgs {
    /// Address of a Consul server; the TLS flags apply to it too
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// File with a management token of Consul; default: the token for weft
    #[arg(long, value_name = "FILE", requires = "from")]
    from_token_file: Option<PathBuf>,
}

impl ConsulSourceArgs {
    fn client(&self, weft: &ClientArgs) -> Result<Option<AgentHttpClient>, CliFailure> {
        let client = self.from.as_ref().map(|address| {
            let token_file = self
                .from_token_file
                .clone()
                .or_else(|| weft.token_file.clone());
            AgentHttpClient::new(&ClientArgs {
                http_addr: Some(address.clone()),
                token_file,
                ..weft.clone()
            })
        });
        client.transpose()
    }
}

/// Sends a request with a time limit. `body`: `null` for none.
async fn send(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: &Value,
) -> Result<AgentResponse, CliFailure> {
    let body = if body.is_null() {
        Bytes::new()
    } else {
        body.to_string().into()
    };
    let response =
        tokio::time::timeout(RESPONSE_TIMEOUT, client.send(method, path, query, body)).await;
    let host = client.host().unwrap_or("the agent");
    response.map_err(|_| {
        CliFailure::new(
            CliExit::Timeout,
            format!("{host} has not answered {path} within {RESPONSE_TIMEOUT:?}"),
        )
    })?
}

async fn get(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
) -> Result<Value, CliFailure> {
    let response = send(client, Method::GET, path, query, &Value::Null).await?;
    match response.status {
        StatusCode::OK => response.json(),
        // There is no such key.
        StatusCode::NOT_FOUND if path.starts_with("/v1/kv/") => Ok(Value::Null),
        _ => Err(response.failure_of_status()),
    }
}

/// Sends a change. Returns why the cluster refuses this one; an error concerns all requests.
async fn change(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: &Value,
) -> Result<Option<String>, CliFailure> {
    let is_deletion = method == Method::DELETE;
    let response = send(client, method, path, query, body).await?;
    let text = response.text();
    match response.status.as_u16() {
        200 => Ok(None),
        404 if is_deletion => Ok(None),
        400 | 404 | 409 | 413 | 500 if !text.contains("No cluster leader") => {
            Ok(Some(text.split_whitespace().collect::<Vec<_>>().join(" ")))
        }
        _ => Err(response.failure_of_status()),
    }
}

/// The index of a response, from which a blocking query continues.
fn index_of(response: &AgentResponse) -> u64 {
    let index = response.headers.get("x-consul-index");
    index
        .and_then(|index| index.to_str().ok()?.parse().ok())
        .unwrap_or_default()
}

/// The items of a JSON list; none of any other value.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Whether a response of `/v1/agent/self` comes from weft.
fn is_weft(agent: &Value) -> bool {
    agent["Member"]["Tags"]["build"]
        .as_str()
        .is_some_and(|build| build.contains("weft"))
}
