//! `weft config read|write|list|delete|plan|chain`.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_base::terminal::printable_line;
use weft_proto::service_name::WILDCARD;

use super::apply::{EntryFiles, EntryFromFile};
use super::client::{AgentHttpClient, ClientArgs};
use super::config_chain::{self, ConfigChainArgs};
use super::config_entry::{
    cas_failure, entry_name, has_namespaces, path, print_change, print_warnings, put_entry,
};
use super::config_plan::{self, ConfigPlanArgs};
use super::config_txn;
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_in_any_case, field_text};
use super::plan_text;
use super::proxy_wait::{self, ProxyRollout, ProxyWaitArgs};
use super::service_names::{key_of, locate};

/// Read and write config entries, the mesh's settings for services, proxies and gateways
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft config plan web-defaults.hcl\n  weft config write -wait=10s web-defaults.hcl\n  weft config read -kind service-defaults -name web"
)]
pub struct ConfigEntryArgs {
    #[command(subcommand)]
    what: ConfigEntrySubcommand,
}

#[derive(clap::Subcommand)]
enum ConfigEntrySubcommand {
    /// Show where the requests for a service go: routes, shares, instances and failover
    ///
    /// With -o json, it shows the compiled discovery chain as Consul's API returns it.
    #[command(after_help = "Examples:\n  weft config chain web\n  weft config chain -o json web")]
    Chain(ConfigChainArgs),
    /// Delete a config entry
    #[command(
        after_help = "Examples:\n  weft config delete -kind service-router -name web\n  weft config delete -filename web-router.hcl\n  weft config delete -kind service-defaults -name web -cas -modify-index=27"
    )]
    Delete(ConfigEntryDeleteArgs),
    /// List the names of all config entries of a kind
    #[command(
        after_help = "Examples:\n  weft config list -kind service-defaults\n  weft config list -kind service-resolver -filter='Meta.team == shop' -o json"
    )]
    List(ConfigEntryListArgs),
    /// Show what config entries would change, without writing them
    ///
    /// It shows the routes that would change, with their callers and instances, and the calls that would be allowed or denied.
    /// Files with one entry each are planned separately, against the stored entries. Files with blocks or several entries
    /// are planned together, as by weft apply -dry-run. The exit code is 1 if an entry is invalid.
    #[command(
        after_help = "Examples:\n  weft config plan web-defaults.hcl\n  weft config plan -delete web-router.hcl\n  weft config plan -o json web-defaults.hcl web-router.hcl"
    )]
    Plan(ConfigPlanArgs),
    /// Show a config entry
    #[command(
        after_help = "Examples:\n  weft config read -kind proxy-defaults -name global\n  weft config read -kind service-splitter -name web"
    )]
    Read(ConfigEntryReadArgs),
    /// Write config entries from files in HCL, JSON or YAML, or from standard input
    #[command(
        after_help = "Examples:\n  weft config write web-router.hcl\n  echo 'Kind = \"mesh\"' | weft config write -\n  weft config write -cas -modify-index=27 web-router.hcl\n  weft config write -wait=10s web-defaults.hcl"
    )]
    Write(ConfigEntryWriteArgs),
}

#[derive(clap::Args)]
struct ConfigEntryWriteArgs {
    /// Write only if the entry's current index is -modify-index (0: only if there is no entry)
    #[arg(long)]
    cas: bool,
    /// ModifyIndex of the entry when it was read
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    modify_index: u64,
    /// Files to read; - reads standard input. Several entries are written together, all or none
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct ConfigEntryReadArgs {
    /// Kind of the entry
    #[arg(long)]
    kind: String,
    /// Name of the entry
    #[arg(long)]
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct ConfigEntryListArgs {
    /// Kind of the entries
    #[arg(long)]
    kind: String,
    /// Only list entries that match this filter expression
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct ConfigEntryDeleteArgs {
    /// Kind of the entry
    #[arg(long, required_unless_present = "filename")]
    kind: Option<String>,
    /// Name of the entry
    #[arg(long, required_unless_present = "filename")]
    name: Option<String>,
    /// Delete the entries in this file instead, all or none; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kind", "name"])]
    filename: Option<String>,
    /// Delete only if the entry's current index is -modify-index
    #[arg(long)]
    cas: bool,
    /// ModifyIndex of the entry when it was read
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    modify_index: u64,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ConfigEntryArgs) -> CliResult {
    match args.what {
        ConfigEntrySubcommand::Write(args) => {
            super::with_client(&args.client, |client| write(client, &args))
        }
        ConfigEntrySubcommand::Plan(args) => {
            super::with_client(&args.client, |client| config_plan::plan(client, &args))
        }
        ConfigEntrySubcommand::Chain(args) => {
            super::with_client(&args.client, |client| config_chain::show(client, &args))
        }
        ConfigEntrySubcommand::Read(args) => {
            super::with_client(&args.client, |client| read(client, &args))
        }
        ConfigEntrySubcommand::List(args) => {
            super::with_client(&args.client, |client| list(client, &args))
        }
        ConfigEntrySubcommand::Delete(args) => {
            super::with_client(&args.client, |client| delete(client, &args))
        }
    }
}

async fn write(client: AgentHttpClient, args: &ConfigEntryWriteArgs) -> CliResult {
    check_cas(args.cas, args.modify_index)?;
    let written = EntryFromFile::read_all(&client, EntryFiles::read(&args.files)?).await?;
    let entries: Vec<_> = written
        .iter()
        .map(EntryFromFile::without_implied_name)
        .collect();
    let result = write_entries(client.without_namespace(), &entries, args).await;
    // The servers name the field that they refuse, but do not know its file.
    result.map_err(|failure| {
        let position = written.iter().find_map(EntryFromFile::position_of_mistake);
        match position.filter(|_| failure.has_exit(CliExit::Negative)) {
            Some(position) => failure.hint(format!("see {position}")),
            None => failure,
        }
    })
}

async fn write_entries(
    client: AgentHttpClient,
    entries: &[Value],
    args: &ConfigEntryWriteArgs,
) -> CliResult {
    if args.cas && entries.len() > 1 {
        return Err(CliFailure::usage("-cas is for one entry"));
    }
    let operations: Vec<_> = entries
        .iter()
        .map(|entry| json!({"Verb": "set", "Entry": entry}))
        .collect();
    // An entry replaces all intentions of its service. Without a plan, the write says what is wrong.
    if entries
        .iter()
        .any(|entry| field_in_any_case(entry, "Kind") == "service-intentions")
        && let Ok(plan) = config_txn::plan(&client, &operations).await
    {
        for call in plan_text::denied_calls(&plan) {
            weft_config::stderr::note!("warning: {}", call.replace("would be", "will be"));
        }
    }
    if let [entry] = entries {
        let index = args.cas.then_some(args.modify_index);
        let proxies = put_entry(&client, entry, index, &args.wait).await?;
        return print_change(&client, &entry_name(entry), "written", proxies.as_ref());
    }
    let (written, proxies) = config_txn::write(&client, &operations, &args.wait).await?;
    for warning in written["Warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
    {
        weft_config::stderr::note!("warning: {warning}");
    }
    print_changes(&client, entries, "written", proxies.as_ref())
}

fn print_changes(
    client: &AgentHttpClient,
    entries: &[Value],
    done: &str,
    proxies: Option<&ProxyRollout>,
) -> CliResult {
    let names: Vec<_> = entries.iter().map(entry_name).collect();
    let lines: Vec<_> = names
        .iter()
        .map(|name| printable_line(&format!("Config entry {done}: {name}")))
        .collect();
    proxy_wait::print_change(
        client.format(),
        lines.join("\n"),
        json!({"entries": names, "done": done}),
        proxies,
    )
}

/// The key of the entry that `-kind` and `-name` select, and a client for its namespace.
async fn locate_entry(
    client: &AgentHttpClient,
    kind: &str,
    name: &str,
) -> (AgentHttpClient, String) {
    match has_namespaces(kind) {
        true => locate(client, name).await,
        false => (client.without_namespace(), name.to_owned()),
    }
}

/// Refuses `-modify-index` without `-cas`, which would ignore it.
fn check_cas(cas: bool, modify_index: u64) -> Result<(), CliFailure> {
    if modify_index != 0 && !cas {
        return Err(
            CliFailure::usage("-modify-index needs -cas").hint("add -cas, or remove -modify-index")
        );
    }
    Ok(())
}

async fn read(client: AgentHttpClient, args: &ConfigEntryReadArgs) -> CliResult {
    let (client, name) = locate_entry(&client, &args.kind, &args.name).await;
    let path = path(&args.kind, &name)?;
    let answer = client.call(Method::GET, &path, &[], Bytes::new()).await;
    let answer = answer.map_err(|failure| {
        failure.context(&format!("Error reading config entry {}/{name}", args.kind))
    })?;
    print_warnings(&answer);
    output::json(&answer.json()?)
}

async fn list(client: AgentHttpClient, args: &ConfigEntryListArgs) -> CliResult {
    let path = format!("/v1/config/{}", super::require_path_segment(&args.kind)?);
    let filter = args.filter.iter().map(|filter| ("filter", filter.as_str()));
    let query: Vec<(&str, &str)> = filter.collect();
    let client = match has_namespaces(&args.kind) {
        true => client,
        false => client.without_namespace(),
    };
    let entries = client.get(&path, &query).await.map_err(|failure| {
        failure.context(&format!(
            "Error listing config entries for kind {:?}",
            args.kind
        ))
    })?;
    super::namespace::require_if_empty(&client, &entries).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&entries);
    }
    for entry in entries.as_array().into_iter().flatten() {
        output::line(match client.namespace() {
            WILDCARD => key_of(entry, "Name"),
            _ => field_text(entry, "Name"),
        })?;
    }
    Ok(())
}

async fn delete(client: AgentHttpClient, args: &ConfigEntryDeleteArgs) -> CliResult {
    check_cas(args.cas, args.modify_index)?;
    let Some(file) = &args.filename else {
        let kind = args.kind.as_deref().unwrap_or_default();
        let (client, name) =
            locate_entry(&client, kind, args.name.as_deref().unwrap_or_default()).await;
        return delete_entry(client, kind, &name, args).await;
    };
    let files = EntryFiles::read(std::slice::from_ref(file))?;
    let written = EntryFromFile::read_all(&client, files).await?;
    let entries: Vec<_> = written.into_iter().map(|written| written.entry).collect();
    if let [entry] = &entries[..] {
        let client = client.in_namespace(&field_in_any_case(entry, "Namespace"));
        return delete_entry(
            client,
            &field_text(entry, "Kind"),
            &key_of(entry, "Name"),
            args,
        )
        .await;
    }
    if args.cas {
        return Err(CliFailure::usage("-cas is for one entry"));
    }
    let operations = entries
        .iter()
        .map(|entry| json!({"Verb": "delete", "Entry": entry}));
    let (_, proxies) = config_txn::write(&client, &Vec::from_iter(operations), &args.wait).await?;
    print_changes(&client, &entries, "deleted", proxies.as_ref())
}

async fn delete_entry(
    client: AgentHttpClient,
    kind: &str,
    name: &str,
    args: &ConfigEntryDeleteArgs,
) -> CliResult {
    let what = format!("{kind}/{name}");
    let path = path(kind, name)?;
    let index = args.cas.then(|| args.modify_index.to_string());
    let index = index.iter().map(|index| ("cas", index.as_str()));
    let query: Vec<(&str, &str)> = index.chain(args.wait.query()).collect();
    let answer = client
        .send(Method::DELETE, &path, &query, Bytes::new())
        .await?;
    if answer.status != StatusCode::OK {
        return Err(answer
            .failure_of_status()
            .context(&format!("Error deleting config entry {what}")));
    }
    let outcome = args.wait.outcome(&answer)?;
    if args.cas && outcome.result != "true" {
        return Err(cas_failure(&format!("Config entry not deleted: {what}")));
    }
    print_change(&client, &what, "deleted", outcome.proxies.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_entry::place_entry;
    use crate::service_names::KnownNamespaces;

    #[test]
    fn an_entry_without_a_namespace_gets_that_of_its_name_or_the_flag() {
        let known = KnownNamespaces::of(&["shop"]);
        for (own, mut entry, name, namespace) in [
            (
                "mail",
                json!({"kind": "service-defaults", "name": "db"}),
                "db",
                "mail",
            ),
            (
                "mail",
                json!({"Kind": "service-defaults", "Name": "db", "Namespace": "shop"}),
                "db",
                "shop",
            ),
            (
                "mail",
                json!({"Kind": "proxy-defaults", "Name": "global"}),
                "global",
                "",
            ),
            (
                "default",
                json!({"Kind": "service-defaults", "Name": "shop/db"}),
                "db",
                "shop",
            ),
            (
                "default",
                json!({"Kind": "service-defaults", "Name": "team/api"}),
                "team/api",
                "",
            ),
            (
                "default",
                json!({"Kind": "service-intentions", "Name": "*/*"}),
                "*",
                "*",
            ),
        ] {
            place_entry(&mut entry, own, &known);
            let placed = ["Name", "Namespace"].map(|field| field_in_any_case(&entry, field));
            assert_eq!(placed, [name, namespace]);
        }
    }
}
