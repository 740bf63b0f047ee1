//! `weft join-token create|list|revoke`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::json;
use weft_proto::service_name::is_default;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, note, row};

/// Manage join tokens, which let a new agent request its certificate
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft join-token create -node=web-1\n  weft join-token list")]
pub struct JoinTokenArgs {
    #[command(subcommand)]
    what: JoinTokenSubcommand,
}

#[derive(clap::Subcommand)]
enum JoinTokenSubcommand {
    /// Create a token and print it; it cannot be shown again
    #[command(
        after_help = "Examples:\n  weft join-token create -node=web-1\n  weft join-token create -node=web-1 -service=web -gateway=edge -ttl=10m\n  weft join-token create -node-prefix=web- -uses=5000 -service=web -ttl=2160h"
    )]
    Create(JoinTokenCreateArgs),
    /// List open tokens, and those of the last day
    #[command(after_help = "Examples:\n  weft join-token list\n  weft join-token list -o json")]
    List(JoinTokenListArgs),
    /// Revoke an open token; machines that have joined with it stay
    #[command(
        after_help = "Examples:\n  weft join-token revoke 7a1c…\n  weft join-token revoke -o json 7a1c…"
    )]
    Revoke(JoinTokenRevokeArgs),
}

#[derive(clap::Args)]
struct JoinTokenCreateArgs {
    /// Name of the node that may use the token
    #[arg(long, required_unless_present = "node_prefix", conflicts_with_all = ["node_prefix", "uses"])]
    node: Option<String>,
    /// Create a token for a group: the machines whose node names begin with this
    #[arg(long, value_name = "PREFIX", requires = "uses")]
    node_prefix: Option<String>,
    /// Number of machines of the group that may join
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,
    /// Where new machines reach the server port, such as a DNS name; may be repeated. Default: the current servers
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    server: Vec<String>,
    /// A service that the machine may run, without a token of its own; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    service: Vec<String>,
    /// A gateway that the machine may run; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    gateway: Vec<String>,
    /// A further namespace whose services the machine may find and call; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    read_namespace: Vec<String>,
    /// Validity of the token, 1s to 168h; default: 1h. For a group up to 8760h; default: 720h
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct JoinTokenListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct JoinTokenRevokeArgs {
    /// Id of the token from the list
    id: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: JoinTokenArgs) -> CliResult {
    match args.what {
        JoinTokenSubcommand::Create(args) => {
            super::with_client(&args.client, |client| create(client, &args))
        }
        JoinTokenSubcommand::List(args) => super::with_client(&args.client, list),
        JoinTokenSubcommand::Revoke(args) => {
            super::with_client(&args.client, |client| revoke(client, &args.id))
        }
    }
}

async fn create(client: AgentHttpClient, args: &JoinTokenCreateArgs) -> CliResult {
    let mut body = json!({
        "Node": args.node, "NodePrefix": args.node_prefix, "MaxUses": args.uses,
        "Services": args.service, "Gateways": args.gateway, "Servers": args.server,
    });
    if let Some(ttl) = &args.ttl {
        body["TTL"] = json!(ttl);
    }
    if !args.read_namespace.is_empty() {
        body["ReadNamespaces"] = json!(args.read_namespace);
    }
    let body = Bytes::from(body.to_string());
    let answer = client.put("/v1/operator/join-token", &[], body).await?;
    let answer = answer.json()?;
    let names_namespace = args.read_namespace.iter().any(|name| !is_default(name));
    if names_namespace && answer.get("ReadNamespaces").is_none() {
        let text = format!(
            "a server of an earlier version has ignored -read-namespace, and has created the token {} without it",
            field_text(&answer, "ID")
        );
        return Err(CliFailure::new(CliExit::Negative, text)
            .hint("revoke that token with `weft join-token revoke`, and upgrade the servers"));
    }
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    // Only the token goes to standard output, so that it can be redirected to a file.
    output::line(field_text(&answer, "Token"))?;
    let (users, machine) = match args.node_prefix.as_ref().zip(args.uses) {
        Some((prefix, uses)) => (format!("by {uses} machines named {prefix}*"), "each"),
        None => (
            format!("once for node {}", field_text(&answer, "Node")),
            "that",
        ),
    };
    note!(
        "The token can be used {users} until {}. On {machine} machine, with the token in a file:",
        field_text(&answer, "ExpiresAt")
    );
    note!("  weft agent -data-dir=/var/lib/weft -join-token-file=FILE");
    Ok(())
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/join-tokens", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let mut rows = vec![row(["ID", "Node", "Status", "Expires", "Uses"])];
    for token in answer.as_array().into_iter().flatten() {
        let (node, uses) = match token["NodePrefix"].as_str() {
            Some(prefix) => (
                format!("{prefix}*"),
                format!("{}/{}", token["Uses"], token["MaxUses"]),
            ),
            None => (
                field_text(token, "Node"),
                format!("{}/1", u8::from(token["Status"] == "used")),
            ),
        };
        rows.push(vec![
            field_text(token, "ID"),
            node,
            field_text(token, "Status"),
            field_text(token, "ExpiresAt"),
            uses,
        ]);
    }
    output::table(&rows)
}

async fn revoke(client: AgentHttpClient, id: &str) -> CliResult {
    let path = format!(
        "/v1/operator/join-token/{}",
        super::require_path_segment(id)?
    );
    let answer = client
        .send(Method::DELETE, &path, &[], Bytes::new())
        .await?;
    match answer.status {
        StatusCode::NOT_FOUND => Err(CliFailure::new(
            CliExit::NotFound,
            format!("join token not found: {id}"),
        )),
        status if !status.is_success() => Err(answer.failure_of_status()),
        _ => output::print_result(
            client.format(),
            format!("Revoked join token: {id}"),
            json!({"revoked": id}),
        ),
    }
}
