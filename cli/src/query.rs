//! `weft query list|read|write|delete|execute`, a weft extension.

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use weft_api::prepared_queries::{PreparedQueryEntry, QueryResultResponse, QuerySelection};
use weft_proto::json::JsonObject;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, cell, note, row};
use super::{object_file, require_path_segment, with_client};

const QUERIES: &str = "/v1/query";

/// Manage and execute prepared queries
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft query write -name=db-all -service=db -merge-datacenter='*'\n  weft query execute db-all"
)]
pub struct QueryArgs {
    #[command(subcommand)]
    what: QuerySubcommand,
}

#[derive(clap::Subcommand)]
enum QuerySubcommand {
    /// Delete a prepared query
    #[command(
        after_help = "Examples:\n  weft query delete db-all\n  weft query delete -o json db-all"
    )]
    Delete(QueryNameArgs),
    /// List the instances that a prepared query selects
    ///
    /// If a datacenter or peer of a merged query does not answer, the command prints the other instances and a warning.
    #[command(
        after_help = "Examples:\n  weft query execute db-all\n  weft query execute -near=_agent -limit=1 db-all"
    )]
    Execute(QueryExecuteArgs),
    /// List the prepared queries
    #[command(after_help = "Examples:\n  weft query list\n  weft query list -o json")]
    List(QueryListArgs),
    /// Print the definition of a prepared query as JSON
    #[command(after_help = "Examples:\n  weft query read db-all\n  weft query read -stale db-all")]
    Read(QueryNameArgs),
    /// Create a prepared query, or replace the query with the same name
    #[command(
        after_help = "Examples:\n  weft query write -name=main-db -service=db -tag=primary -only-passing\n  weft query write -name=db-all -service=db -merge-datacenter=dc1 -merge-peer=east"
    )]
    Write(Box<QueryWriteArgs>),
}

#[derive(clap::Args)]
struct QueryListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct QueryNameArgs {
    /// Name or ID of the query
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct QueryExecuteArgs {
    /// Name or ID of the query
    name: String,
    /// List the instances nearest to this node first; _agent is the agent's node
    #[arg(long, value_name = "NODE")]
    near: Option<String>,
    /// Maximum number of instances
    #[arg(long, value_name = "COUNT")]
    limit: Option<std::num::NonZeroU32>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct QueryWriteArgs {
    /// File with the definition in the format of the HTTP API, or - for standard input; replaces the flags
    #[arg(conflicts_with_all = ["name", "service", "tag", "only_passing", "merge_datacenter", "merge_peer"])]
    file: Option<String>,
    /// Name of the query, as in NAME.query.consul
    #[arg(long, required_unless_present = "file")]
    name: Option<String>,
    /// Service whose instances the query selects
    #[arg(long, required_unless_present = "file")]
    service: Option<String>,
    /// Tag that an instance must have, or must lack if it begins with !; may be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Omit instances with a warning
    #[arg(long)]
    only_passing: bool,
    /// Datacenter whose instances are merged, or * for all; may be repeated. The local datacenter is not implied
    #[arg(long, value_name = "DATACENTER")]
    merge_datacenter: Vec<String>,
    /// Peer whose instances are merged, or * for all; may be repeated
    #[arg(long, value_name = "PEER")]
    merge_peer: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: QueryArgs) -> CliResult {
    match args.what {
        QuerySubcommand::Delete(args) => {
            with_client(&args.client, |client| delete(client, &args.name))
        }
        QuerySubcommand::Execute(args) => {
            with_client(&args.client, |client| execute(client, &args))
        }
        QuerySubcommand::List(args) => with_client(&args.client, list),
        QuerySubcommand::Read(args) => with_client(&args.client, |client| read(client, &args.name)),
        QuerySubcommand::Write(args) => with_client(&args.client, |client| write(client, &args)),
    }
}

/// A stored query, both decoded and as the agent sent it.
struct StoredQuery {
    entry: PreparedQueryEntry,
    json: Value,
}

/// Looks up a query by name or ID. Unlike an execution, the lookup does not apply templates to the name.
async fn find(client: &AgentHttpClient, name: &str) -> Result<Option<StoredQuery>, CliFailure> {
    for json in decode::<Vec<Value>>(&client.get(QUERIES, &[]).await?)? {
        let entry: PreparedQueryEntry = decode(&json)?;
        if entry.name.eq_ignore_ascii_case(name) || entry.id.eq_ignore_ascii_case(name) {
            return Ok(Some(StoredQuery { entry, json }));
        }
    }
    Ok(None)
}

async fn require(client: &AgentHttpClient, name: &str) -> Result<StoredQuery, CliFailure> {
    let found = find(client, require_path_segment(name)?).await?;
    found.ok_or_else(|| {
        let text = format!("No prepared query has the name or ID {name:?}");
        CliFailure::new(CliExit::NotFound, text)
            .hint("`weft query list` shows the queries that the token may read")
    })
}

async fn read(client: AgentHttpClient, name: &str) -> CliResult {
    output::json(&require(&client, name).await?.json)
}

async fn delete(client: AgentHttpClient, name: &str) -> CliResult {
    let id = require(&client, name).await?.entry.id;
    let path = format!("{QUERIES}/{id}");
    client
        .call(Method::DELETE, &path, &[], Bytes::new())
        .await?;
    let text = format!("Deleted prepared query: {name}");
    output::print_result(client.format(), text, json!({"ID": id}))
}

async fn write(client: AgentHttpClient, args: &QueryWriteArgs) -> CliResult {
    let mut definition = match &args.file {
        Some(file) => object_file::read(file, CliExit::Usage)?,
        None => definition_of_flags(args),
    };
    let wanted = WrittenQuery::of(&definition)
        .map_err(|why| CliFailure::usage(format!("invalid prepared query: {why}")))?;
    // The name identifies the query, so that the output of `weft query read` can be written to any cluster.
    if let Some(fields) = definition.as_object_mut() {
        fields.retain(|field, _| !field.eq_ignore_ascii_case("ID"));
    }
    let body = Bytes::from(definition.to_string());
    // Several queries can lack a name, so such a query never replaces another.
    let known = find(&client, &wanted.name).await?;
    let (verb, id) = if let Some(known) = known.filter(|_| !wanted.name.is_empty()) {
        let path = format!("{QUERIES}/{}", known.entry.id);
        client.call(Method::PUT, &path, &[], body).await?;
        if args.file.is_none() {
            note!(
                "note: fields without a flag, such as Token and DNS, were reset; to keep them, write a file"
            );
        }
        ("Replaced", known.entry.id)
    } else {
        let created = client.call(Method::POST, QUERIES, &[], body).await?;
        ("Created", created.decode::<PreparedQueryEntry>()?.id)
    };
    if wanted.has_merge {
        require_merge(&client, &id).await?;
    }
    let text = format!("{verb} prepared query: {id}");
    output::print_result(client.format(), text, json!({"ID": id}))
}

/// The fields of a definition that the command needs. As in the API, their names are case-insensitive.
struct WrittenQuery {
    name: String,
    has_merge: bool,
}

impl WrittenQuery {
    fn of(definition: &Value) -> Result<Self, weft_proto::json::DecodeError> {
        let definition = JsonObject::root(definition)?;
        let service = definition.object("Service")?;
        Ok(Self {
            name: definition.text("Name")?,
            has_merge: service.is_some_and(|service| service.get("Merge").is_some()),
        })
    }
}

/// Fails if the stored query lacks `Merge`, as it does if the agent ignores unknown fields.
async fn require_merge(client: &AgentHttpClient, id: &str) -> CliResult {
    let stored: Vec<PreparedQueryEntry> = client.get_as(&format!("{QUERIES}/{id}"), &[]).await?;
    if stored.iter().all(|query| query.service.merge.is_some()) {
        return Ok(());
    }
    let text =
        format!("the query {id} was stored without Merge, which these servers do not support");
    Err(CliFailure::new(CliExit::Negative, text).hint("merged queries need weft 0.3 or later"))
}

fn definition_of_flags(args: &QueryWriteArgs) -> Value {
    let mut service = serde_json::Map::new();
    service.insert("Service".into(), json!(args.service));
    service.insert("Tags".into(), json!(args.tag));
    service.insert("OnlyPassing".into(), json!(args.only_passing));
    if !args.merge_datacenter.is_empty() || !args.merge_peer.is_empty() {
        let merge = json!({"Datacenters": args.merge_datacenter, "Peers": args.merge_peer});
        service.insert("Merge".into(), merge);
    }
    json!({"Name": args.name, "Service": service})
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get(QUERIES, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let mut rows = vec![row(["Name", "ID", "Service", "Tags", "Sources"])];
    for query in decode::<Vec<PreparedQueryEntry>>(&answer)? {
        let selection = &query.service;
        let service = match selection.namespace.as_str() {
            "" => selection.service.clone(),
            namespace => format!("{namespace}/{}", selection.service),
        };
        let tags = selection.tags.join(",");
        let sources = sources(selection);
        rows.push(
            [query.name, query.id, service, tags, sources]
                .map(cell)
                .into(),
        );
    }
    output::table(&rows)
}

/// Lists the datacenters and peers that a query reads, apart from its failover targets.
fn sources(selection: &QuerySelection) -> String {
    match &selection.merge {
        Some(merge) => source_names(&merge.datacenters, &merge.peers),
        None if selection.peer.is_empty() => "local".to_owned(),
        None => source_names(&[], std::slice::from_ref(&selection.peer)),
    }
}

fn source_names(datacenters: &[String], peers: &[String]) -> String {
    let peers = peers.iter().map(|peer| format!("peer:{peer}"));
    Vec::from_iter(datacenters.iter().cloned().chain(peers)).join(",")
}

async fn execute(client: AgentHttpClient, args: &QueryExecuteArgs) -> CliResult {
    let path = format!("{QUERIES}/{}/execute", require_path_segment(&args.name)?);
    let limit = args.limit.map(|limit| limit.to_string());
    let parameters = [("near", &args.near), ("limit", &limit)].into_iter();
    let parameters = parameters.filter_map(|(name, value)| Some((name, value.as_deref()?)));
    let answer = client.get(&path, &Vec::from_iter(parameters)).await?;
    let result: QueryResultResponse = decode(&answer)?;
    let failed = source_names(&result.failed_datacenters, &result.failed_peers);
    if !failed.is_empty() {
        note!("warning: the result is partial, because these sources have not answered: {failed}");
    }
    match client.format() {
        OutputFormat::Json => output::json(&answer),
        OutputFormat::Table => output::table(&instance_rows(&result)),
    }
}

fn instance_rows(result: &QueryResultResponse) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Source", "Node", "ID", "Address", "Port", "Tags"])];
    for instance in &result.nodes {
        let node = &instance.node;
        let service = &instance.service;
        let source = match node.peer_name.as_str() {
            "" => node.datacenter.clone(),
            peer => format!("peer:{peer}"),
        };
        let address = match service.address.as_str() {
            "" => node.address.clone(),
            own => own.to_owned(),
        };
        let port = service.port.to_string();
        let cells = [
            source,
            node.node.clone(),
            service.id.clone(),
            address,
            port,
            service.tags.join(","),
        ];
        rows.push(cells.map(cell).into());
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_rows_name_their_datacenter_or_peer() {
        let response = json!({"Nodes": [
            {"Node": {"Node": "n1", "Address": "10.0.0.1", "Datacenter": "dc2"},
             "Service": {"ID": "db", "Port": 5432, "Tags": ["a", "b"]}},
            {"Node": {"Node": "n1", "Address": "10.0.0.1", "Datacenter": "dc1", "PeerName": "east"},
             "Service": {"ID": "db", "Address": "10.9.0.1", "Port": 5432, "Tags": null}},
        ]});
        let rows = instance_rows(&decode(&response).unwrap());
        assert_eq!(rows[1].join(" "), "dc2 n1 db 10.0.0.1 5432 a,b");
        assert_eq!(rows[2].join(" "), "peer:east n1 db 10.9.0.1 5432 -");
    }
}
