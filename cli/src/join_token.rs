//! `weft join-token create|list|revoke`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::json;
use weft_api::join_tokens::{CreatedJoinTokenResponse, JoinTokenEntry};
use weft_proto::service_name::is_default;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};

/// Manage join tokens, which let a new agent request its certificate
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft join-token create -node=web-1\n  weft join-token list")]
pub struct JoinTokenArgs {
    #[command(subcommand)]
    what: JoinTokenSubcommand,
}

#[derive(clap::Subcommand)]
enum JoinTokenSubcommand {
    /// Create and print a join token; the token cannot be shown again
    #[command(
        after_help = "Examples:\n  weft join-token create -node=web-1\n  weft join-token create -node=web-1 -service=web -gateway=edge -ttl=10m\n  weft join-token create -node-prefix=web- -uses=5000 -service=web -ttl=2160h"
    )]
    Create(JoinTokenCreateArgs),
    /// List open tokens, and tokens that were used or expired within the last day
    #[command(after_help = "Examples:\n  weft join-token list\n  weft join-token list -o json")]
    List(JoinTokenListArgs),
    /// Revoke an open token; machines that have already joined remain members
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
    /// Create a token for a group of machines with this node name prefix
    #[arg(long, value_name = "PREFIX", requires = "uses")]
    node_prefix: Option<String>,
    /// Number of machines of the group that may join
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,
    /// Address at which new machines reach the server port, such as a DNS name; may be repeated. Default: the current servers
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    server: Vec<String>,
    /// A service that the machine may run, without a separate ACL token; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    service: Vec<String>,
    /// A gateway that the machine may run; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    gateway: Vec<String>,
    /// An additional namespace in which the machine may discover and call services; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    read_namespace: Vec<String>,
    /// The machine runs Compose projects: it may create namespaces, and write the services, intentions and routes in them
    #[arg(long)]
    docker_host: bool,
    /// An existing namespace that the Docker host may also write; may be repeated
    #[arg(
        long,
        value_name = "NAMESPACE",
        value_delimiter = ',',
        requires = "docker_host"
    )]
    grant_namespace: Vec<String>,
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
    /// ID of the token, as shown by `weft join-token list`
    id: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// The body of `PUT /v1/operator/join-token`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct JoinTokenCreateBody<'a> {
    node: Option<&'a str>,
    node_prefix: Option<&'a str>,
    max_uses: Option<u32>,
    services: &'a [String],
    gateways: &'a [String],
    servers: &'a [String],
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    read_namespaces: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    docker_host: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    namespaces: &'a [String],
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
    let body = JoinTokenCreateBody {
        node: args.node.as_deref(),
        node_prefix: args.node_prefix.as_deref(),
        max_uses: args.uses,
        services: &args.service,
        gateways: &args.gateway,
        servers: &args.server,
        ttl: args.ttl.as_deref(),
        read_namespaces: &args.read_namespace,
        docker_host: args.docker_host,
        namespaces: &args.grant_namespace,
    };
    let body = json!(body).to_string();
    let answer = client.put("/v1/operator/join-token", &[], body).await?;
    let answer = answer.json()?;
    let created: CreatedJoinTokenResponse = decode(&answer)?;
    let names_namespace = args.read_namespace.iter().any(|name| !is_default(name));
    let ignored = [
        (
            "-read-namespace",
            names_namespace && created.read_namespaces.is_none(),
        ),
        ("-docker-host", args.docker_host && !created.docker_host),
    ];
    if let Some((flag, _)) = ignored.iter().find(|(_, is_ignored)| *is_ignored) {
        let text = format!(
            "a server of an earlier version has ignored {flag}, and has created the token {} without it",
            created.id
        );
        return Err(CliFailure::new(CliExit::Negative, text)
            .hint("revoke that token with `weft join-token revoke`, and upgrade the servers"));
    }
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    // Print only the token to standard output, so that the output can be redirected to a file.
    output::line(&created.token)?;
    let (users, machine) = match args.node_prefix.as_ref().zip(args.uses) {
        Some((prefix, uses)) => (format!("by {uses} machines named {prefix}*"), "each"),
        None => (format!("once for node {}", created.node), "that"),
    };
    note!(
        "The token can be used {users} until {}. On {machine} machine, save the token in a file and run one of these commands:",
        created.expires_at
    );
    if args.docker_host {
        note!(
            "  sh deploy/compose/setup.sh -join-token-file=FILE          # runs weft in containers"
        );
    }
    note!(
        "  weft setup -join-token-file=FILE                          # installs and starts the systemd service"
    );
    note!(
        "  weft service install -join-token-file FILE                # installs and starts the Windows service"
    );
    note!(
        "  weft agent -data-dir=/var/lib/weft -join-token-file=FILE  # runs the agent in the foreground"
    );
    Ok(())
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/join-tokens", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let tokens: Vec<JoinTokenEntry> = decode(&answer)?;
    output::table(&rows(&tokens, output::is_wide()))
}

fn rows(tokens: &[JoinTokenEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["ID", "Node", "Status", "Expires", "Uses"]);
    if is_wide {
        header.extend(row([
            "Created",
            "Services",
            "Gateways",
            "Namespaces",
            "Docker host",
        ]));
    }
    let mut rows = vec![header];
    for token in tokens {
        let (node, uses) = match &token.node_prefix {
            Some(prefix) => (
                format!("{prefix}*"),
                format!("{}/{}", token.uses, token.max_uses),
            ),
            None => (
                token.node.clone(),
                format!("{}/1", u8::from(token.status == "used")),
            ),
        };
        let mut cells = row([&token.id, &node, &token.status, &token.expires_at, &uses]);
        if is_wide {
            cells.push(token.created_at.clone());
            for names in [&token.services, &token.gateways, &token.read_namespaces] {
                cells.push(if names.is_empty() {
                    "-".to_owned()
                } else {
                    names.join(",")
                });
            }
            cells.push(match &token.namespaces[..] {
                _ if !token.docker_host => "-".to_owned(),
                [] => "yes".to_owned(),
                granted => format!("with {}", granted.join(",")),
            });
        }
        rows.push(cells);
    }
    rows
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_and_group_tokens_are_rendered_as_table_rows() {
        let response = json!([
            {"ID": "7a", "Node": "db-1", "Status": "used", "CreatedAt": "T1", "ExpiresAt": "T2"},
            {"ID": "8b", "Node": "", "NodePrefix": "web-", "Uses": 2, "MaxUses": 5, "Status": "open", "Services": ["web", "api"],
                "ReadNamespaces": ["shop"], "CreatedAt": "T1", "ExpiresAt": "T3"},
        ]);
        let tokens: Vec<JoinTokenEntry> = decode(&response).unwrap();
        assert_eq!(rows(&tokens, false)[1].join(" "), "7a db-1 used T2 1/1");
        assert_eq!(
            rows(&tokens, true)[2].join(" "),
            "8b web-* open T3 2/5 T1 web,api - shop -"
        );
    }
}
