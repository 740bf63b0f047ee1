//! `weft namespace create|read|list|update|write|delete|grant|revoke`.
//!
//! See Consul docs, "Commands: Namespace".

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_api::namespaces::NamespaceDefinitionRecord;

use super::client::{AgentHttpClient, ClientArgs};
use super::empty_lists::read_list;
use super::failure::{CliExit, CliFailure, CliResult};
use super::namespace_lookup::{NAMESPACES, path, read};
use super::object_file;
use super::output::{self, OutputFormat, field_in_any_case};
use super::stored_record::decode_with_nulls;

/// Keys allowed in a `namespace write` input file. Includes all keys that `namespace read` prints.
const FILE_KEYS: [&str; 9] = [
    "Name",
    "Description",
    "Meta",
    "Hosts",
    "ACLs",
    "Partition",
    "CreateIndex",
    "ModifyIndex",
    "DeletedAt",
];

/// Manage namespaces, which scope the names of services
///
/// Other commands take `shop/db` for the service db in the namespace shop, or `db` with -namespace=shop.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft namespace create -name staging\n  weft namespace list")]
pub struct NamespaceArgs {
    #[command(subcommand)]
    what: NamespaceSubcommand,
}

#[derive(clap::Subcommand)]
enum NamespaceSubcommand {
    /// Create a namespace
    #[command(
        after_help = "Examples:\n  weft namespace create -name staging\n  weft namespace create -name shop -description 'The web shop' -meta team=sales"
    )]
    Create(NamespaceDefinitionArgs),
    /// Delete a namespace that has no instances
    #[command(
        after_help = "Examples:\n  weft namespace delete staging\n  weft namespace delete -force staging"
    )]
    Delete(NamespaceDeleteArgs),
    /// Let a host write the services, intentions and routes of a namespace
    #[command(
        after_help = "Examples:\n  weft namespace grant -node=host-2 shop\n  weft namespace grant -node=host-2 default"
    )]
    Grant(NamespaceGrantArgs),
    /// List the namespaces
    #[command(after_help = "Examples:\n  weft namespace list\n  weft namespace list -o json")]
    List(ShownNamespaceArgs),
    /// Show a namespace
    #[command(
        after_help = "Examples:\n  weft namespace read shop\n  weft namespace read -meta shop"
    )]
    Read(NamespaceReadArgs),
    /// Remove the grant of a namespace from a host; stop the host's services in the namespace first
    #[command(
        after_help = "Examples:\n  weft namespace revoke -node=host-2 shop\n  weft namespace revoke -node=host-2 -o json shop"
    )]
    Revoke(NamespaceGrantArgs),
    /// Change the description or the metadata of a namespace
    #[command(
        after_help = "Examples:\n  weft namespace update -name shop -description 'The web shop'\n  weft namespace update -name shop -merge-meta -meta tier=1"
    )]
    Update(NamespaceUpdateArgs),
    /// Create or replace a namespace from a file with Name, Description and Meta
    #[command(
        after_help = "Examples:\n  weft namespace write namespace.hcl\n  echo 'Name = \"shop\"' | weft namespace write -"
    )]
    Write(NamespaceWriteArgs),
}

#[derive(clap::Args)]
struct NamespaceDefinitionArgs {
    /// Name of the namespace: letters, digits and hyphens
    #[arg(long)]
    name: String,
    /// Description of the namespace
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Also show the Raft indexes
    #[arg(long)]
    show_meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct NamespaceUpdateArgs {
    /// Add -meta to the existing metadata instead of replacing it
    #[arg(long)]
    merge_meta: bool,
    #[command(flatten)]
    definition: NamespaceDefinitionArgs,
}

#[derive(clap::Args)]
struct ShownNamespaceArgs {
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct NamespaceReadArgs {
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    shown: ShownNamespaceArgs,
}

#[derive(clap::Args)]
struct NamespaceWriteArgs {
    /// File in HCL, JSON or YAML; - reads standard input
    file: String,
    #[command(flatten)]
    shown: ShownNamespaceArgs,
}

#[derive(clap::Args)]
struct NamespaceDeleteArgs {
    /// Also delete the namespace's config entries and intentions
    #[arg(long)]
    force: bool,
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct NamespaceGrantArgs {
    /// Node name of the host
    #[arg(long)]
    node: String,
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: NamespaceArgs) -> CliResult {
    match args.what {
        NamespaceSubcommand::Create(args) => show(&args.client, args.show_meta, async |client| {
            let mut namespace = NamespaceDefinitionRecord {
                name: args.name.clone(),
                ..NamespaceDefinitionRecord::default()
            };
            args.change(&mut namespace, false)?;
            let created = client.put("/v1/namespace", &[], json!(namespace).to_string());
            created.await?.json()
        }),
        NamespaceSubcommand::Update(args) => {
            let definition = &args.definition;
            show(&definition.client, definition.show_meta, async |client| {
                let mut namespace = decode_with_nulls(&read(client, &definition.name).await?)?;
                definition.change(&mut namespace, args.merge_meta)?;
                write(client, &json!(namespace)).await
            })
        }
        NamespaceSubcommand::Write(args) => {
            show(&args.shown.client, args.shown.meta, async |client| {
                let namespace =
                    object_file::read_with_keys(&args.file, &FILE_KEYS, CliExit::Negative)?;
                write(client, &namespace).await
            })
        }
        NamespaceSubcommand::Read(args) => {
            show(&args.shown.client, args.shown.meta, async |client| {
                read(client, &args.name).await
            })
        }
        NamespaceSubcommand::List(args) => show(&args.client, args.meta, async |client| {
            read_list(client, NAMESPACES, &[], "namespaces").await
        }),
        NamespaceSubcommand::Grant(args) => super::with_client(&args.client, |client| {
            change_grant(client.without_namespace(), &args, Method::PUT)
        }),
        NamespaceSubcommand::Revoke(args) => super::with_client(&args.client, |client| {
            change_grant(client.without_namespace(), &args, Method::DELETE)
        }),
        NamespaceSubcommand::Delete(args) => super::with_client(&args.client, |client| {
            delete(client.without_namespace(), &args)
        }),
    }
}

impl NamespaceDefinitionArgs {
    /// Applies the fields given as flags to `namespace`, leaving the other fields unchanged.
    fn change(&self, namespace: &mut NamespaceDefinitionRecord, merges: bool) -> CliResult {
        if let Some(description) = &self.description {
            namespace.description.clone_from(description);
        }
        if !merges && !self.meta.is_empty() {
            namespace.meta.clear();
        }
        for pair in &self.meta {
            let (key, value) = pair
                .split_once('=')
                .ok_or_else(|| CliFailure::usage(format!("-meta {pair:?} is not key=value")))?;
            namespace.meta.insert(key.to_owned(), value.to_owned());
        }
        Ok(())
    }
}

/// Runs `request` and prints the namespace or list of namespaces that it returns.
fn show(
    args: &ClientArgs,
    with_indexes: bool,
    request: impl AsyncFnOnce(&AgentHttpClient) -> Result<Value, CliFailure>,
) -> CliResult {
    super::with_client(args, async |client| {
        let response = request(&client.without_namespace()).await?;
        if client.format() == OutputFormat::Json {
            return output::json(&response);
        }
        let namespaces: Vec<NamespaceDefinitionRecord> = if response.is_object() {
            vec![decode_with_nulls(&response)?]
        } else {
            decode_with_nulls(&response)?
        };
        let texts = namespaces.iter().map(|one| text(one, with_indexes));
        output::text(texts.collect::<Vec<_>>().join("\n\n"))
    })
}

async fn write(client: &AgentHttpClient, namespace: &Value) -> Result<Value, CliFailure> {
    let path = path(&field_in_any_case(namespace, "Name"))?;
    client.put(&path, &[], namespace.to_string()).await?.json()
}

async fn delete(client: AgentHttpClient, args: &NamespaceDeleteArgs) -> CliResult {
    let query: &[(&str, &str)] = if args.force { &[("force", "")] } else { &[] };
    // Check that the namespace exists first. Like Consul, the API reports success when deleting an unknown namespace.
    read(&client, &args.name).await?;
    let path = path(&args.name)?;
    let response = client
        .send(Method::DELETE, &path, query, Bytes::new())
        .await?;
    match response.status {
        StatusCode::OK => {}
        StatusCode::CONFLICT if !args.force => {
            let hint = "-force also deletes config entries and intentions, but no instances";
            return Err(response.failure_of_status().hint(hint));
        }
        _ => return Err(response.failure_of_status()),
    }
    output::print_result(
        client.format(),
        format!("Deleted namespace {:?}", args.name),
        json!({"deleted": args.name}),
    )
}

async fn change_grant(
    client: AgentHttpClient,
    args: &NamespaceGrantArgs,
    method: Method,
) -> CliResult {
    let NamespaceGrantArgs { node, name, .. } = args;
    let is_granted = method == Method::PUT;
    let path = format!(
        "/v1/operator/namespace-grant/{}",
        super::require_path_segment(name)?
    );
    let response = client
        .send(method, &path, &[("node", node)], Bytes::new())
        .await?;
    if !response.status.is_success() {
        return Err(response.failure_of_status());
    }
    let text = if is_granted {
        format!("Granted the namespace {name} to {node}")
    } else {
        format!(
            "The namespace {name} is no longer granted to {node}. Certificates that the host already has stay valid until they expire."
        )
    };
    let object = json!({"namespace": name, "node": node, "granted": is_granted});
    output::print_result(client.format(), text, object)
}

fn text(namespace: &NamespaceDefinitionRecord, with_indexes: bool) -> String {
    let mut lines = vec![format!("Name: {}", namespace.name)];
    if !namespace.description.is_empty() {
        lines.push(format!("Description:\n   {}", namespace.description));
    }
    if !namespace.meta.is_empty() {
        lines.push("Meta:".to_owned());
        let pairs = namespace.meta.iter();
        lines.extend(pairs.map(|(key, value)| format!("   {key} = {value}")));
    }
    if !namespace.hosts.is_empty() {
        lines.push(format!("Hosts: {}", namespace.hosts.join(", ")));
    }
    if with_indexes {
        let created = namespace.create_index.unwrap_or_default();
        let modified = namespace.modify_index.unwrap_or_default();
        lines.push(format!("Create Index: {created}\nModify Index: {modified}"));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_preserves_unspecified_fields() {
        let changed = |meta: &[&str], merges| {
            let args = NamespaceDefinitionArgs {
                name: "shop".to_owned(),
                description: None,
                meta: meta.iter().map(|pair| (*pair).to_owned()).collect(),
                show_meta: false,
                client: ClientArgs::default(),
            };
            let stored = json!({"Name": "shop", "Description": "Sells", "Meta": {"a": "1"}});
            let mut stored = decode_with_nulls(&stored).unwrap();
            args.change(&mut stored, merges).ok()?;
            let text = text(&stored, false);
            let meta = text.strip_prefix("Name: shop\nDescription:\n   Sells\nMeta:\n");
            meta.map(str::to_owned)
        };
        assert_eq!(changed(&[], false).unwrap(), "   a = 1");
        assert_eq!(changed(&["b=2"], false).unwrap(), "   b = 2");
        assert_eq!(changed(&["b=2"], true).unwrap(), "   a = 1\n   b = 2");
        assert_eq!(changed(&["b"], true), None);
    }
}
