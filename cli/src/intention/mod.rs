//! `weft intention create|check|match|get|list|delete`, compatible with `consul intention`; and `audit|suggest|enforce`, for
//! intentions that only record what they would deny.

mod audit;
mod egress;
mod enforce;
mod file;
pub(crate) mod sources;
mod suggest;
mod suggestion;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use weft_proto::service_name::ServiceName;

use super::catalog_names;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, row};
use super::proxy_wait::{self, ProxyWaitArgs};
use super::service_names::set_reference;

/// Manage intentions, which allow or deny calls between services
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft intention create web db\n  weft intention check web db\n  weft intention suggest"
)]
pub struct IntentionArgs {
    #[command(subcommand)]
    what: IntentionSubcommand,
}

#[derive(clap::Subcommand)]
enum IntentionSubcommand {
    /// Allow one service to call another, or deny it with -deny
    #[command(
        after_help = "Examples:\n  weft intention create web db\n  weft intention create -deny '*' db\n  weft intention create 'shop/*' shop/db\n  weft intention create -peer=east -wait=10s web db\n  weft intention create -replace -file web-db.json"
    )]
    Create(IntentionCreateArgs),
    /// Check whether one service may call another; exit code 2 if not
    #[command(
        after_help = "Examples:\n  weft intention check web db\n  weft intention check -o json web db"
    )]
    Check(IntentionCheckArgs),
    /// List the intentions that affect a service, highest precedence first
    #[command(
        after_help = "Examples:\n  weft intention match db\n  weft intention match -source web"
    )]
    Match(IntentionMatchArgs),
    /// Show the intention between two services
    #[command(
        after_help = "Examples:\n  weft intention get web db\n  weft intention get -o json web db"
    )]
    Get(IntentionPairArgs),
    /// List all intentions
    #[command(after_help = "Examples:\n  weft intention list\n  weft intention list -o json")]
    List(IntentionListArgs),
    /// Delete the intention between two services
    #[command(
        after_help = "Examples:\n  weft intention delete web db\n  weft intention delete -o json web db"
    )]
    Delete(IntentionDeleteArgs),
    /// Show calls that would be denied without audit mode
    ///
    /// In audit mode, requests and connections that an intention or the default policy denies pass, and are recorded. It is
    /// on for a service if its service-intentions entry has the metadata weft-mode = "audit", and for all services if the
    /// mesh entry has it. This command shows the calls of the last 15 minutes.
    #[command(after_help = "Examples:\n  weft intention audit\n  weft intention audit -o json")]
    Audit(audit::IntentionAuditArgs),
    /// Suggest intentions for the calls that agents have seen
    ///
    /// It prints service-intentions entries in HCL. With them, none of these calls is refused, even if everything else is
    /// denied. Calls that an intention denies by name stay denied, and are listed.
    ///
    /// With -egress it prints service-defaults entries for hosts outside the mesh that services have called, as seen by `weft
    /// connect redirect-traffic -egress=observe`.
    #[command(
        after_help = "Examples:\n  weft intention suggest\n  weft intention suggest -l7 db >db.hcl\n  weft intention suggest -apply\n  weft intention suggest -egress"
    )]
    Suggest(suggest::IntentionSuggestArgs),
    /// End audit mode, so that intentions deny calls
    ///
    /// With a destination, it removes weft-mode from the metadata of its service-intentions entry; without one, from the mesh
    /// entry.
    #[command(
        after_help = "Examples:\n  weft intention enforce\n  weft intention enforce -wait=10s db"
    )]
    Enforce(enforce::IntentionEnforceArgs),
}

#[derive(clap::Args)]
struct IntentionCreateArgs {
    /// Source and destination service, `*` for all of a namespace, `*/*` for all; with -file, paths of files
    #[arg(required = true, value_names = ["SOURCE DESTINATION"])]
    what: Vec<String>,
    /// Read the intentions from files in the API's format, one per file; - reads standard input
    #[arg(long)]
    file: bool,
    /// Allow the calls (default)
    #[arg(long, conflicts_with = "deny")]
    allow: bool,
    /// Deny the calls
    #[arg(long)]
    deny: bool,
    /// The source is a service of this peered cluster
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "meta"])]
    peer: Option<String>,
    /// Replace an existing intention
    #[arg(long)]
    replace: bool,
    /// Metadata, `key=value`; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct IntentionPairArgs {
    /// Source service; without a destination, the id of an intention
    source: String,
    /// Destination service
    destination: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct IntentionDeleteArgs {
    /// The source is a service of this peered cluster
    #[arg(long, value_name = "NAME", requires = "destination")]
    peer: Option<String>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    pair: IntentionPairArgs,
}

#[derive(clap::Args)]
struct IntentionCheckArgs {
    /// Source service
    source: String,
    /// Destination service
    destination: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct IntentionMatchArgs {
    /// Name of the service
    service: String,
    /// List intentions with the service as source
    #[arg(long, conflicts_with = "destination")]
    source: bool,
    /// List intentions with the service as destination (default)
    #[arg(long)]
    destination: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct IntentionListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: IntentionArgs) -> CliResult {
    match args.what {
        IntentionSubcommand::Create(args) => {
            super::with_client(&args.client, |client| create(client, &args))
        }
        IntentionSubcommand::Check(args) => {
            super::with_client(&args.client, |client| check(client, &args))
        }
        IntentionSubcommand::Match(args) => {
            super::with_client(&args.client, |client| matching(client, &args))
        }
        IntentionSubcommand::Get(mut args) => {
            super::with_client(&args.client.clone(), async |client| {
                get(args.use_keys(&client), &args).await
            })
        }
        IntentionSubcommand::List(args) => super::with_client(&args.client, list),
        IntentionSubcommand::Delete(mut args) => {
            super::with_client(&args.pair.client.clone(), async |client| {
                delete(args.pair.use_keys(&client), &args).await
            })
        }
        IntentionSubcommand::Audit(args) => super::with_client(&args.client, audit::audit),
        IntentionSubcommand::Suggest(args) => {
            super::with_client(&args.client, |client| suggest::suggest(client, &args))
        }
        IntentionSubcommand::Enforce(args) => {
            super::with_client(&args.client, |client| enforce::enforce(client, &args))
        }
    }
}

const EXACT: &str = "/v1/connect/intentions/exact";
const BY_ID: &str = "/v1/connect/intentions";

async fn create(client: AgentHttpClient, args: &IntentionCreateArgs) -> CliResult {
    let wanted = if args.file {
        let files = args.what.iter().map(|path| file::read(path));
        files.collect::<Result<Vec<_>, _>>()?
    } else {
        vec![intention_from_arguments(args)?]
    };
    let own = client.namespace().to_owned();
    let client = client.without_namespace();
    for mut intention in wanted {
        let [source, destination] = ends_in(&own, &intention);
        set_ends(&mut intention, &source, &destination);
        let intention = &intention;
        match field_text(intention, "SourcePeer").is_empty() {
            true => create_one(&client, intention, args).await?,
            false => create_for_peer(&client, intention, args).await?,
        }
        warn_if_unknown(&client, intention).await;
    }
    Ok(())
}

/// The members with the name and the namespace of the source, and of the destination.
const ENDS: [[&str; 2]; 2] = [
    ["SourceName", "SourceNS"],
    ["DestinationName", "DestinationNS"],
];

/// The keys of the source and the destination. `own`: the namespace of those that name none.
fn ends_in(own: &str, intention: &Value) -> [String; 2] {
    ENDS.map(|members| {
        let [name, namespace] = members.map(|member| field_text(intention, member));
        let namespace = if namespace.is_empty() {
            own
        } else {
            &namespace
        };
        ServiceName::parse_in(namespace, &name).key().into_owned()
    })
}

fn ends(intention: &Value) -> [String; 2] {
    ends_in("", intention)
}

/// Sets the source and the destination by their keys.
pub(crate) fn set_ends(intention: &mut Value, source: &str, destination: &str) {
    let services = [source, destination].map(ServiceName::parse);
    let has_namespace = services.iter().any(|service| !service.is_in_default());
    for ([name, namespace], service) in ENDS.into_iter().zip(services) {
        intention[name] = service.name().into();
        if has_namespace {
            intention[namespace] = service.namespace().into();
        }
    }
}

fn intention_from_arguments(args: &IntentionCreateArgs) -> Result<Value, CliFailure> {
    let refuse = |text: &str| CliFailure::new(CliExit::Usage, text);
    let [source, destination] = args.what.as_slice() else {
        return Err(refuse(
            "an intention has two services: weft intention create SOURCE DESTINATION",
        ));
    };
    let pairs = args.meta.iter().map(|pair| pair.split_once('='));
    let pairs: Option<Map<String, Value>> = pairs
        .map(|pair| pair.map(|(key, value)| (key.to_owned(), json!(value))))
        .collect();
    let meta = pairs.ok_or_else(|| refuse("-meta needs the form key=value"))?;
    let mut intention = json!({
        "SourceName": source, "DestinationName": destination, "SourceType": "consul",
        "Action": if args.deny { "deny" } else { "allow" },
    });
    if let Some(peer) = &args.peer {
        intention["SourcePeer"] = peer.as_str().into();
    }
    if !meta.is_empty() {
        intention["Meta"] = Value::Object(meta);
    }
    Ok(intention)
}

/// Warns about a misspelled service. The source may be in a peered cluster, which has a catalog of its own.
async fn warn_if_unknown(client: &AgentHttpClient, intention: &Value) {
    let [source, destination] = ends(intention);
    let mut names = vec![destination.as_str()];
    if field_text(intention, "SourcePeer").is_empty() {
        names.insert(0, &source);
    }
    catalog_names::warn_if_unknown(client, &names).await;
}

async fn create_one(
    client: &AgentHttpClient,
    intention: &Value,
    args: &IntentionCreateArgs,
) -> CliResult {
    let [source, destination] = ends(intention);
    let pair = [
        ("source", source.as_str()),
        ("destination", destination.as_str()),
    ];
    let known = client.send(Method::GET, EXACT, &pair, Bytes::new()).await?;
    let known = match known.status {
        StatusCode::NOT_FOUND => None,
        StatusCode::OK if args.replace => Some(field_text(&known.json()?, "ID")),
        StatusCode::OK => {
            let text = format!(
                "there is an intention {source} => {destination} already; -replace puts this one in its place"
            );
            return Err(CliFailure::new(CliExit::Negative, text));
        }
        _ => return Err(known.failure_of_status()),
    };
    let has_meta = intention["Meta"]
        .as_object()
        .is_some_and(|meta| !meta.is_empty());
    let body = Bytes::from(intention.to_string());
    let wait: Vec<(&str, &str)> = args.wait.query().into_iter().collect();
    // Only intentions with an id can have metadata.
    let answer = match known {
        _ if !has_meta => {
            let query = [&pair[..], &wait[..]].concat();
            client.put(EXACT, &query, body).await?
        }
        None => client.call(Method::POST, BY_ID, &wait, body).await?,
        Some(id) if !id.is_empty() => {
            let path = format!("{BY_ID}/{id}");
            client.put(&path, &wait, body).await?
        }
        Some(_) => {
            let text = format!(
                "{source} => {destination} was created without metadata, which cannot be added: delete it first"
            );
            return Err(CliFailure::new(CliExit::Negative, text));
        }
    };
    let proxies = args.wait.outcome(&answer)?.proxies;
    let action = action(intention);
    proxy_wait::print_change(
        client.format(),
        format!("Created: {source} => {destination} ({action})"),
        json!({"source": source, "destination": destination, "action": action}),
        proxies.as_ref(),
    )
}

async fn create_for_peer(
    client: &AgentHttpClient,
    intention: &Value,
    args: &IntentionCreateArgs,
) -> CliResult {
    let (source, [key, destination]) = (source_label(intention), ends(intention));
    let own = ServiceName::parse(&destination).namespace();
    let mut new = json!({"Peer": intention["SourcePeer"]});
    set_reference(&mut new, own, ServiceName::parse(&key));
    for name in ["Action", "Permissions", "Description"] {
        new[name] = intention[name].clone();
    }
    let proxies = sources::change(client, &destination, &args.wait, |known| {
        if known
            .extract_if(.., |old| sources::is_same_source(own, old, &new))
            .count()
            > 0
            && !args.replace
        {
            let text = format!(
                "there is an intention {source} => {destination} already; -replace puts this one in its place"
            );
            return Err(CliFailure::new(CliExit::Negative, text));
        }
        known.push(new);
        Ok(())
    });
    let (proxies, action) = (proxies.await?, action(intention));
    let object = json!({"source": key, "peer": intention["SourcePeer"], "destination": destination, "action": action});
    proxy_wait::print_change(
        client.format(),
        format!("Created: {source} => {destination} ({action})"),
        object,
        proxies.as_ref(),
    )
}

/// `web`, or `web (peer east)`.
fn source_label(intention: &Value) -> String {
    let [name, _] = ends(intention);
    match field_text(intention, "SourcePeer") {
        peer if peer.is_empty() => name,
        peer => format!("{name} (peer {peer})"),
    }
}

async fn check(client: AgentHttpClient, args: &IntentionCheckArgs) -> CliResult {
    let (source, destination) = (client.key(&args.source), client.key(&args.destination));
    let pair = [
        ("source", source.as_str()),
        ("destination", destination.as_str()),
    ];
    let client = client.without_namespace();
    let path = "/v1/connect/intentions/check";
    let answer = client.call(Method::GET, path, &pair, Bytes::new()).await?;
    let mut decision = answer.json()?;
    let allowed = decision["Allowed"] == Value::Bool(true);
    if client.format() == OutputFormat::Json {
        let header = |name: &str| {
            let value = answer.headers.get(name);
            value
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        decision["Reason"] = json!(header("x-weft-reason"));
        decision["Index"] = json!(header("x-weft-index").parse::<u64>().unwrap_or_default());
        output::json(&decision)?;
    } else {
        output::line(if allowed { "Allowed" } else { "Denied" })?;
    }
    if allowed {
        Ok(())
    } else {
        // Same exit code as Consul.
        Err(CliFailure::exit_with(2))
    }
}

async fn matching(client: AgentHttpClient, args: &IntentionMatchArgs) -> CliResult {
    let by = if args.source { "source" } else { "destination" };
    let (service, client) = (client.key(&args.service), client.without_namespace());
    // Without a namespace, the response would leave out the sources in other ones.
    let name = ServiceName::parse(&service);
    let name = format!("{}/{}", name.namespace(), name.name());
    let query = [("by", by), ("name", name.as_str())];
    let answer = client.get("/v1/connect/intentions/match", &query).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&json!({&args.service: answer[&name]}));
    }
    table(&answer[&name])
}

impl IntentionPairArgs {
    /// Replaces the names of the services by their keys. Returns the client for them.
    fn use_keys(&mut self, client: &AgentHttpClient) -> AgentHttpClient {
        if let Some(destination) = &mut self.destination {
            (self.source, *destination) = (client.key(&self.source), client.key(destination));
        }
        client.without_namespace()
    }
}

/// API path and query parameters.
type IntentionPath<'a> = (String, Vec<(&'a str, &'a str)>);

/// The API path of an intention, by its two services or by its id.
fn intention_path(args: &IntentionPairArgs) -> Result<IntentionPath<'_>, CliFailure> {
    match &args.destination {
        Some(destination) => Ok((
            EXACT.to_owned(),
            vec![
                ("source", args.source.as_str()),
                ("destination", destination.as_str()),
            ],
        )),
        None => {
            let id = super::require_path_segment(&args.source)?;
            Ok((format!("{BY_ID}/{id}"), Vec::new()))
        }
    }
}

fn intention_name(args: &IntentionPairArgs) -> String {
    match &args.destination {
        Some(destination) => format!("{} => {destination}", args.source),
        None => args.source.clone(),
    }
}

async fn get(client: AgentHttpClient, args: &IntentionPairArgs) -> CliResult {
    let (path, query) = intention_path(args)?;
    let answer = client
        .send(Method::GET, &path, &query, Bytes::new())
        .await?;
    match answer.status {
        StatusCode::OK => {
            let intention = answer.json()?;
            if client.format() == OutputFormat::Json {
                return output::json(&intention);
            }
            table(&json!([intention]))
        }
        StatusCode::NOT_FOUND => Err(CliFailure::new(
            CliExit::NotFound,
            format!("there is no intention {}", intention_name(args)),
        )),
        _ => Err(answer.failure_of_status()),
    }
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/connect/intentions", &[]).await?;
    super::namespace::require_if_empty(&client, &answer).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    table(&answer)
}

fn table(intentions: &Value) -> CliResult {
    let mut rows = vec![row(["Source", "Destination", "Action", "Precedence"])];
    for intention in intentions.as_array().into_iter().flatten() {
        let [_, destination] = ends(intention);
        rows.push(vec![
            source_label(intention),
            destination,
            action(intention),
            field_text(intention, "Precedence"),
        ]);
    }
    output::table(&rows)
}

async fn delete(client: AgentHttpClient, args: &IntentionDeleteArgs) -> CliResult {
    let pair = &args.pair;
    let proxies = if let (Some(peer), Some(destination)) = (&args.peer, &pair.destination) {
        let own = ServiceName::parse(destination).namespace();
        let mut source = json!({"Peer": peer});
        set_reference(&mut source, own, ServiceName::parse(&pair.source));
        let remove = |known: &mut Vec<Value>| match known
            .extract_if(.., |old| sources::is_same_source(own, old, &source))
            .count()
        {
            0 => Err(CliFailure::new(
                CliExit::NotFound,
                format!(
                    "there is no intention {} for the peer {peer}",
                    intention_name(pair)
                ),
            )),
            _ => Ok(()),
        };
        sources::change(&client, destination, &args.wait, remove).await?
    } else {
        let (path, mut query) = intention_path(pair)?;
        query.extend(args.wait.query());
        let answer = client
            .call(Method::DELETE, &path, &query, Bytes::new())
            .await?;
        args.wait.outcome(&answer)?.proxies
    };
    let deleted = match &pair.destination {
        Some(destination) => json!({"source": pair.source, "destination": destination}),
        None => json!({"id": pair.source}),
    };
    proxy_wait::print_change(
        client.format(),
        format!(
            "Intention deleted: {}{}",
            intention_name(pair),
            args.peer
                .as_ref()
                .map(|peer| format!(" for the peer {peer}"))
                .unwrap_or_default()
        ),
        json!({"deleted": deleted}),
        proxies.as_ref(),
    )
}

fn action(intention: &Value) -> String {
    match field_text(intention, "Action") {
        none if none.is_empty() => "permissions".to_owned(),
        action => action,
    }
}
