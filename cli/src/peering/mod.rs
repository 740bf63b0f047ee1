//! `weft peering generate-token|establish|list|read|delete|exported-services|doctor`.
//!
//! These commands send requests only to the local cluster. The local servers connect to the peer. Text formatting is in
//! the `text` module.
//!
//! See Consul docs, "Commands: Peering".

mod text;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use weft_api::mesh::peering::{PeeringDiagnosisEntry, PeeringEntry, PeeringTokenResponse};
use weft_config::read_text_from;

use super::absent_objects::{optional, optional_get, print_unchanged, spelling_hint, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat};

/// Connect this cluster to other clusters to share services
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft peering generate-token -name=west\n  weft peering establish -name=east -peering-token=eyJDQSI6…\n  weft peering list"
)]
pub struct PeeringArgs {
    #[command(subcommand)]
    what: PeeringSubcommand,
}

#[derive(clap::Subcommand)]
enum PeeringSubcommand {
    /// Delete a peering and everything imported from the peer
    #[command(
        after_help = "Examples:\n  weft peering delete -name=west\n  weft peering delete -name=west -o json"
    )]
    Delete(PeerNameArgs),
    /// Test each step of the connection to a peer, and suggest fixes
    #[command(
        after_help = "Examples:\n  weft peering doctor -name=east\n  weft peering doctor -name=east -o json"
    )]
    Doctor(PeerNameArgs),
    /// Establish a peering with the cluster that generated a token
    #[command(
        after_help = "Examples:\n  weft peering establish -name=east -peering-token=eyJDQSI6…\n  weft peering establish -name=east -peering-token=- < token"
    )]
    Establish(EstablishArgs),
    /// List the services that are exported to a peer
    #[command(
        after_help = "Examples:\n  weft peering exported-services -name=west\n  weft peering exported-services -name=west -o json"
    )]
    ExportedServices(PeerNameArgs),
    /// Generate a token that another cluster can use to establish a peering
    #[command(
        after_help = "Examples:\n  weft peering generate-token -name=west\n  weft peering generate-token -name=west -server-external-addresses=lb.example.com:8503"
    )]
    GenerateToken(GenerateTokenArgs),
    /// List the peerings
    #[command(after_help = "Examples:\n  weft peering list\n  weft peering list -o json")]
    List(PeeringListArgs),
    /// Show a peering
    #[command(
        after_help = "Examples:\n  weft peering read -name=west\n  weft peering read -name=west -o json"
    )]
    Read(PeerNameArgs),
}

#[derive(clap::Args)]
struct PeerNameArgs {
    /// Name of the peer in this cluster
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct GenerateTokenArgs {
    /// Name to give the peer in this cluster
    #[arg(long)]
    name: Option<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Addresses host:port at which the peer reaches the servers, for example through a load balancer; default: the servers' own addresses
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    server_external_addresses: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct EstablishArgs {
    /// Name to give the peer in this cluster
    #[arg(long)]
    name: Option<String>,
    /// The token that the peer generated; - reads standard input
    #[arg(long, value_name = "TOKEN")]
    peering_token: Option<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct PeeringListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: PeeringArgs) -> CliResult {
    use PeeringSubcommand as Subcommand;
    match args.what {
        Subcommand::Delete(args) => {
            super::with_client(&args.client, |client| delete(client, &args))
        }
        Subcommand::Doctor(args) => {
            super::with_client(&args.client, |client| doctor(client, &args))
        }
        Subcommand::Establish(args) => {
            super::with_client(&args.client, |client| establish(client, &args))
        }
        Subcommand::ExportedServices(args) => {
            super::with_client(&args.client, |client| exported_services(client, &args))
        }
        Subcommand::GenerateToken(args) => {
            super::with_client(&args.client, |client| generate_token(client, &args))
        }
        Subcommand::List(args) => super::with_client(&args.client, list),
        Subcommand::Read(args) => super::with_client(&args.client, |client| read(client, &args)),
    }
}

/// Returns the value of a required flag. If the flag is missing or empty, fails with the same message as Consul.
fn required<'a>(value: &'a Option<String>, flag: &str) -> Result<&'a str, CliFailure> {
    let value = value.as_deref().filter(|value| !value.is_empty());
    value.ok_or_else(|| {
        let text = format!("Missing the required -{flag} flag");
        CliFailure::new(CliExit::Negative, text)
    })
}

fn metadata(pairs: &[String]) -> Result<Map<String, Value>, CliFailure> {
    let parse = |pair: &String| match pair.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), json!(value))),
        None => Err(CliFailure::usage(format!(
            "-meta {pair:?} is not key=value"
        ))),
    };
    pairs.iter().map(parse).collect()
}

async fn generate_token(client: AgentHttpClient, args: &GenerateTokenArgs) -> CliResult {
    let body = json!({
        "PeerName": required(&args.name, "name")?,
        "Meta": metadata(&args.meta)?,
        "ServerExternalAddresses": args.server_external_addresses,
    });
    let body = Bytes::from(body.to_string());
    let sent = client.call(Method::POST, "/v1/peering/token", &[], body);
    let answer = sent.await?.json()?;
    // In text mode, print only the token, so that the output can be redirected to a file.
    match client.format() {
        OutputFormat::Json => output::json(&answer),
        OutputFormat::Table => output::line(decode::<PeeringTokenResponse>(&answer)?.peering_token),
    }
}

async fn establish(client: AgentHttpClient, args: &EstablishArgs) -> CliResult {
    let name = required(&args.name, "name")?;
    let token = match required(&args.peering_token, "peering-token")? {
        "-" => read_text_from(std::io::stdin().lock()).map_err(|error| {
            let text = format!("cannot read the token from standard input: {error}");
            CliFailure::new(CliExit::Negative, text)
        })?,
        token => token.to_owned(),
    };
    let body = json!({
        "PeerName": name, "PeeringToken": crate::input::unwrapped_base64(&token), "Meta": metadata(&args.meta)?,
    });
    let body = Bytes::from(body.to_string());
    let sent = client.call(Method::POST, "/v1/peering/establish", &[], body);
    sent.await?;
    output::print_result(
        client.format(),
        format!("Successfully established peering connection with {name}"),
        json!({"established": name}),
    )
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/peerings", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let peerings: Vec<PeeringEntry> = decode(&answer)?;
    if peerings.is_empty() {
        return output::line("There are no peering connections.");
    }
    output::table(&text::list(&peerings, output::is_wide()))
}

async fn read(client: AgentHttpClient, args: &PeerNameArgs) -> CliResult {
    let peering = read_peering(&client, args, "").await?;
    match client.format() {
        OutputFormat::Json => output::json(&peering),
        OutputFormat::Table => output::bytes(text::peering(&decode(&peering)?).as_bytes()),
    }
}

/// Fetches `/v1/peering/NAME` with `part` appended to the path.
async fn read_peering(
    client: &AgentHttpClient,
    args: &PeerNameArgs,
    part: &str,
) -> Result<Value, CliFailure> {
    let name = required(&args.name, "name")?;
    let path = format!("/v1/peering/{name}{part}");
    let answer = client.send(Method::GET, &path, &[], Bytes::new()).await?;
    match answer.status {
        StatusCode::NOT_FOUND => {
            let failure = CliFailure::new(
                CliExit::NotFound,
                format!("No peering with name {name} found."),
            );
            Err(with_hint(failure, peer_spelling_hint(client, name).await))
        }
        status if !status.is_success() => Err(answer.failure_of_status()),
        _ => answer.json(),
    }
}

/// Returns a "did you mean" hint if `name` is not an existing peer but resembles the name of a peer.
pub(crate) async fn peer_spelling_hint(client: &AgentHttpClient, name: &str) -> Option<String> {
    let peerings: Vec<PeeringEntry> = optional_get(client, "/v1/peerings", &[]).await?;
    spelling_hint(name, peerings.iter().map(|peering| peering.name.as_str()))
}

async fn delete(client: AgentHttpClient, args: &PeerNameArgs) -> CliResult {
    let name = required(&args.name, "name")?;
    let path = format!("/v1/peering/{name}");
    // Skip the existence check with `-stale`, because a stale read could miss a peering that was just created.
    let is_missing = !args.client.stale
        && optional(client.send(Method::GET, &path, &[], Bytes::new()))
            .await
            .is_some_and(|response| response.status == StatusCode::NOT_FOUND);
    client
        .call(Method::DELETE, &path, &[], Bytes::new())
        .await?;
    let result = json!({"deleted": name});
    if is_missing {
        let sentence = format!("Peering {name} does not exist; nothing was deleted.");
        let hint = peer_spelling_hint(&client, name).await;
        return print_unchanged(client.format(), &sentence, hint, &result);
    }
    let summary = format!("Successfully submitted peering connection, {name}, for deletion");
    output::print_result(client.format(), summary, result)
}

async fn exported_services(client: AgentHttpClient, args: &PeerNameArgs) -> CliResult {
    let peering = read_peering(&client, args, "").await?;
    let peering: PeeringEntry = decode(&peering)?;
    let names = peering.stream_status.exported_services.into_iter();
    if client.format() == OutputFormat::Json {
        return output::json(&names.map(|name| json!({"ID": name})).collect());
    }
    output::table(&names.map(|name| vec![name]).collect::<Vec<_>>())
}

async fn doctor(client: AgentHttpClient, args: &PeerNameArgs) -> CliResult {
    let findings = read_peering(&client, args, "/diagnosis").await?;
    let steps: Vec<PeeringDiagnosisEntry> = decode(&findings)?;
    match client.format() {
        OutputFormat::Json => output::json(&findings)?,
        OutputFormat::Table => output::bytes(text::findings(&steps).as_bytes())?,
    }
    if steps.iter().all(|step| step.is_ok) {
        return Ok(());
    }
    // Exit without an error message, because the output already describes the failed steps.
    Err(CliFailure::exit_with(CliExit::Negative as u8))
}
