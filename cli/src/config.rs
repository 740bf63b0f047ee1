//! `weft config read|write|set|list|delete|plan|chain|history|diff|rollback`.

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use weft_base::terminal::printable_line;

use super::apply::{EntryFiles, EntryFromFile};
use super::client::{AgentHttpClient, ClientArgs};
use super::config_chain::{self, ConfigChainArgs};
use super::config_delete::{ConfigEntryDeleteArgs, delete};
use super::config_entry::{
    check_cas, entry_kind, entry_name, path, print_change, print_warnings, put_entry,
};
use super::config_history::{self, ConfigDiffArgs, ConfigHistoryArgs, ConfigRollbackArgs};
use super::config_list::{ConfigEntryListArgs, list};
use super::config_plan::{self, ConfigPlanArgs};
use super::config_selector::ConfigSelectorArgs;
use super::config_set::{self, ConfigSetArgs};
use super::config_txn;
use super::failure::{CliExit, CliFailure, CliResult};
use super::output;
use super::plan_text;
use super::proxy_wait::{self, ProxyWaitArgs};

/// Read and write config entries, the mesh's settings for services, proxies and gateways
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft config list\n  weft config read service-defaults/web\n  weft config plan web-defaults.hcl\n  weft config write -wait=10s web-defaults.hcl"
)]
pub struct ConfigEntryArgs {
    #[command(subcommand)]
    what: ConfigEntrySubcommand,
}

#[derive(clap::Subcommand)]
enum ConfigEntrySubcommand {
    /// Show how requests for a service are routed: routes, splits, instances and failover
    ///
    /// With -o json, the output is the compiled discovery chain as Consul's API returns it.
    #[command(after_help = "Examples:\n  weft config chain web\n  weft config chain -o json web")]
    Chain(ConfigChainArgs),
    /// Delete a config entry
    #[command(
        after_help = "Examples:\n  weft config delete service-router/web\n  weft config delete -filename web-router.hcl\n  weft config delete -kind service-defaults -name web -cas -modify-index=27"
    )]
    Delete(ConfigEntryDeleteArgs),
    /// Show the difference between two versions of a config entry
    #[command(
        after_help = "Examples:\n  weft config diff service-defaults/web\n  weft config diff -from=27 -to=42 service-intentions/db"
    )]
    Diff(ConfigDiffArgs),
    /// List the last ten versions of a config entry, with their times and authors
    ///
    /// The entry may have been deleted. The intentions for a service are in its service-intentions entry.
    #[command(
        after_help = "Examples:\n  weft config history service-defaults/web\n  weft config history -o json service-intentions/db"
    )]
    History(ConfigHistoryArgs),
    /// List config entries
    ///
    /// Without a kind, prints the entries of all kinds as KIND/NAME, which weft config read and weft config delete accept.
    /// With a kind, prints only the names.
    #[command(
        after_help = "Examples:\n  weft config list\n  weft config list service-defaults\n  weft config list -kind service-resolver -filter='Meta.team == shop' -o json"
    )]
    List(ConfigEntryListArgs),
    /// Show what config entries would change, without writing them
    ///
    /// Shows the routes that would change, with their callers and instances, and the calls that would be allowed or denied.
    /// Files with one entry each are planned separately, against the stored entries. Files with blocks or several entries
    /// are planned together, as by weft apply -dry-run. The exit code is 1 if an entry is invalid.
    #[command(
        after_help = "Examples:\n  weft config plan web-defaults.hcl\n  weft config plan -delete web-router.hcl\n  weft config plan -o json web-defaults.hcl web-router.hcl"
    )]
    Plan(ConfigPlanArgs),
    /// Show a config entry
    ///
    /// The output is JSON, or YAML with -o yaml. weft config write and weft apply accept both formats.
    #[command(
        after_help = "Examples:\n  weft config read service-defaults/web\n  weft config read -o yaml proxy-defaults/global\n  weft config read -kind service-splitter -name web"
    )]
    Read(ConfigEntryReadArgs),
    /// Write an earlier version of a config entry again
    ///
    /// The rollback is an ordinary write: it needs the same permissions, and becomes the newest version.
    #[command(
        after_help = "Examples:\n  weft config rollback -dry-run service-defaults/web\n  weft config rollback -to=27 -wait=10s service-intentions/db"
    )]
    Rollback(ConfigRollbackArgs),
    /// Change single fields of a config entry, and preserve the others
    ///
    /// Creates the entry if it does not exist. Field names are those that weft config read prints.
    #[command(
        after_help = "Examples:\n  weft config set service-defaults/web Protocol=http LocalRequestTimeoutMs=60000\n  weft config set -wait=10s service-defaults/web Meta.team=shop"
    )]
    Set(ConfigSetArgs),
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
    /// Files to read; - reads standard input. Several entries are written in one transaction
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct ConfigEntryReadArgs {
    #[command(flatten)]
    selector: ConfigSelectorArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ConfigEntryArgs) -> CliResult {
    match args.what {
        ConfigEntrySubcommand::Write(args) => {
            super::with_client(&args.client, |client| write(client, &args))
        }
        ConfigEntrySubcommand::Set(args) => {
            super::with_client(&args.client, |client| config_set::set(client, &args))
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
        ConfigEntrySubcommand::History(args) => super::with_client(&args.client, |client| {
            config_history::history(client, &args)
        }),
        ConfigEntrySubcommand::Diff(args) => super::with_client(&args.target.client, |client| {
            config_history::diff(client, &args)
        }),
        ConfigEntrySubcommand::Rollback(args) => {
            super::with_client(&args.target.client, |client| {
                config_history::rollback(client, &args)
            })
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
    // The server's error names the rejected field but not the file, so add the source position as a hint.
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
    // A `service-intentions` entry replaces all intentions of its service, so warn about calls that will be denied.
    // Planning errors are ignored, because the write reports the same error.
    if entries
        .iter()
        .any(|entry| entry_kind(entry) == "service-intentions")
        && let Ok(plan) = config_txn::plan(&client, &operations).await
    {
        for call in plan_text::denied_calls(&plan.response) {
            weft_config::stderr::note!("warning: {}", call.replace("would be", "will be"));
        }
    }
    if let [entry] = entries {
        let index = args.cas.then_some(args.modify_index);
        let proxies = put_entry(&client, entry, index, &args.wait).await?;
        return print_change(&client, &entry_name(entry), "written", proxies.as_ref());
    }
    let (written, proxies) = config_txn::write(&client, &operations, &args.wait).await?;
    for warning in &written.warnings {
        weft_config::stderr::note!("warning: {warning}");
    }
    let names: Vec<_> = entries.iter().map(entry_name).collect();
    let lines: Vec<_> = names
        .iter()
        .map(|name| printable_line(&format!("Config entry written: {name}")))
        .collect();
    let object = json!({"entries": names, "done": "written"});
    proxy_wait::print_change(client.format(), lines.join("\n"), object, proxies.as_ref())
}

async fn read(client: AgentHttpClient, args: &ConfigEntryReadArgs) -> CliResult {
    let entry = args.selector.select(&client).await?;
    let path = path(&entry.kind, &entry.key)?;
    match entry
        .client
        .call(Method::GET, &path, &[], Bytes::new())
        .await
    {
        Ok(response) => {
            print_warnings(&response);
            output::json(&response.json()?)
        }
        Err(failure) => {
            let failure = failure.context(&format!("Error reading config entry {}", entry.label()));
            Err(entry.with_suggestion(failure).await)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_entry::place_entry;
    use crate::output::field_in_any_case;
    use crate::service_names::KnownNamespaces;

    #[test]
    fn entry_namespace_defaults_to_name_prefix_or_flag() {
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
