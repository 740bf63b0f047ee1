//! `weft namespace create|read|list|update|write|delete`.
//!
//! Source: Consul docs, "Commands: Namespace".

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::object_file;
use super::output::{self, OutputFormat, field_in_any_case, field_text};

/// The keys of a file for `namespace write`, including those that `namespace read` prints.
const FILE_KEYS: [&str; 8] = [
    "Name",
    "Description",
    "Meta",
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
    /// List the namespaces
    #[command(after_help = "Examples:\n  weft namespace list\n  weft namespace list -o json")]
    List(ShownNamespaceArgs),
    /// Show a namespace
    #[command(
        after_help = "Examples:\n  weft namespace read shop\n  weft namespace read -meta shop"
    )]
    Read(NamespaceReadArgs),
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
    /// Also show the indexes of its creation and its last change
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
    /// Also show the indexes of the creation and the last change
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
    /// Also delete its config entries and intentions
    #[arg(long)]
    force: bool,
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: NamespaceArgs) -> CliResult {
    match args.what {
        NamespaceSubcommand::Create(args) => show(&args.client, args.show_meta, async |client| {
            let mut namespace = json!({"Name": args.name});
            args.change(&mut namespace, false)?;
            let created = client.put("/v1/namespace", &[], namespace.to_string());
            created.await?.json()
        }),
        NamespaceSubcommand::Update(args) => {
            let definition = &args.definition;
            show(&definition.client, definition.show_meta, async |client| {
                let mut namespace = read(client, &definition.name).await?;
                definition.change(&mut namespace, args.merge_meta)?;
                write(client, &namespace).await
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
            client.get("/v1/namespaces", &[]).await
        }),
        NamespaceSubcommand::Delete(args) => super::with_client(&args.client, |client| {
            delete(client.without_namespace(), &args)
        }),
    }
}

impl NamespaceDefinitionArgs {
    /// Sets what the flags name, and keeps the rest.
    fn change(&self, namespace: &mut Value, merges: bool) -> CliResult {
        if let Some(description) = &self.description {
            namespace["Description"] = description.as_str().into();
        }
        if !merges && !self.meta.is_empty() {
            namespace["Meta"] = json!({});
        }
        for pair in &self.meta {
            let (key, value) = pair
                .split_once('=')
                .ok_or_else(|| CliFailure::usage(format!("-meta {pair:?} is not key=value")))?;
            namespace["Meta"][key] = value.into();
        }
        Ok(())
    }
}

/// Prints the namespace, or the list of them, that `request` returns.
fn show(
    args: &ClientArgs,
    with_indexes: bool,
    request: impl AsyncFnOnce(&AgentHttpClient) -> Result<Value, CliFailure>,
) -> CliResult {
    super::with_client(args, async |client| {
        let answer = request(&client.without_namespace()).await?;
        match client.format() {
            OutputFormat::Json => output::json(&answer),
            OutputFormat::Table => output::text(text(&answer, with_indexes)),
        }
    })
}

fn path(name: &str) -> Result<String, CliFailure> {
    let name = super::require_path_segment(name)?;
    Ok(format!("/v1/namespace/{name}"))
}

async fn read(client: &AgentHttpClient, name: &str) -> Result<Value, CliFailure> {
    client.get(&path(name)?, &[]).await
}

/// Fails if `list` is empty because the namespace of `-namespace` does not exist.
pub(crate) async fn require_if_empty(client: &AgentHttpClient, list: &Value) -> CliResult {
    let is_named = ![DEFAULT_NAMESPACE, WILDCARD].contains(&client.namespace());
    if is_named && list.as_array().is_none_or(Vec::is_empty) {
        read(client, client.namespace()).await?;
    }
    Ok(())
}

async fn write(client: &AgentHttpClient, namespace: &Value) -> Result<Value, CliFailure> {
    let path = path(&field_in_any_case(namespace, "Name"))?;
    client.put(&path, &[], namespace.to_string()).await?.json()
}

async fn delete(client: AgentHttpClient, args: &NamespaceDeleteArgs) -> CliResult {
    let query: &[(&str, &str)] = if args.force { &[("force", "")] } else { &[] };
    // The API, as Consul's, accepts a name that does not exist.
    read(&client, &args.name).await?;
    let path = path(&args.name)?;
    let answer = client
        .send(Method::DELETE, &path, query, Bytes::new())
        .await?;
    match answer.status {
        StatusCode::OK => {}
        StatusCode::CONFLICT if !args.force => {
            let hint = "-force also deletes config entries and intentions, but no instances";
            return Err(answer.failure_of_status().hint(hint));
        }
        _ => return Err(answer.failure_of_status()),
    }
    output::print_result(
        client.format(),
        format!("Deleted namespace {:?}", args.name),
        json!({"deleted": args.name}),
    )
}

fn text(namespace: &Value, with_indexes: bool) -> String {
    if let Some(all) = namespace.as_array() {
        let texts = all.iter().map(|one| text(one, with_indexes));
        return texts.collect::<Vec<_>>().join("\n\n");
    }
    let field = |name: &str| field_text(namespace, name);
    let mut lines = vec![format!("Name: {}", field("Name"))];
    if !field("Description").is_empty() {
        lines.push(format!("Description:\n   {}", field("Description")));
    }
    let meta = &namespace["Meta"];
    if let Some(pairs) = meta.as_object().filter(|pairs| !pairs.is_empty()) {
        lines.push("Meta:".to_owned());
        let keys = pairs.keys();
        lines.extend(keys.map(|key| format!("   {key} = {}", field_text(meta, key))));
    }
    if with_indexes {
        lines.push(format!("Create Index: {}", field("CreateIndex")));
        lines.push(format!("Modify Index: {}", field("ModifyIndex")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_keeps_what_it_does_not_name() {
        let changed = |meta: &[&str], merges| {
            let args = NamespaceDefinitionArgs {
                name: "shop".to_owned(),
                description: None,
                meta: meta.iter().map(|pair| (*pair).to_owned()).collect(),
                show_meta: false,
                client: ClientArgs::default(),
            };
            let mut stored = json!({"Name": "shop", "Description": "Sells", "Meta": {"a": "1"}});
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
