//! `weft apply`: makes the cluster agree with files of config entries and intentions.
//!
//! Owns: the order of plan, question and write, and their output.

mod declared;
mod operations;

use std::io::IsTerminal as _;
use std::path::Path;

use serde_json::json;
use weft_proto::service_name::WILDCARD;

use self::declared::DeclaredConfig;
use self::operations::AppliedSet;
use super::client::{AgentHttpClient, ClientArgs};
use super::config_txn::{self, EntryActions};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat};
use super::proxy_wait::{self, ProxyWaitArgs};
use super::{catalog_names, config_plan};

/// Make the cluster agree with files of config entries and intentions
///
/// It shows what would change, writes all of it or nothing, and waits for the proxies. A file has one entry, one intention,
/// or blocks such as `service_defaults "web" { … }` and `intention "web" "db" {}`. At a terminal, it asks before it deletes
/// an entry or denies calls that have traffic.
///
/// What names no namespace is in that of -namespace, so the same files can be applied to several. -prune deletes only in
/// the namespaces that the files or -namespace name.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft apply shop.hcl\n  weft apply -dry-run shop/\n  weft apply -namespace=staging shop/\n  weft apply -prune -name=store -o json shop/"
)]
pub struct ApplyArgs {
    /// Files in HCL or JSON, or directories with such files; - reads standard input
    #[arg(required = true, value_name = "FILE|DIR")]
    paths: Vec<String>,
    /// Delete what was applied under the same name before, and is no longer in the files
    #[arg(long)]
    prune: bool,
    /// Name of this set of files; default: that of the first file or directory
    #[arg(long)]
    name: Option<String>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Longest wait for the proxies; exit code 7 if some do not use the change by then. 0 does not wait
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    wait: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ApplyArgs) -> CliResult {
    super::with_client(&args.client, |client| apply(client, &args))
}

async fn apply(client: AgentHttpClient, args: &ApplyArgs) -> CliResult {
    if client.namespace() == WILDCARD {
        return Err(CliFailure::usage(
            "files are applied to one namespace, not to *",
        ));
    }
    let mut declared = DeclaredConfig::read(&args.paths)?;
    declared.place(&client).await;
    let set = AppliedSet::new(&args.set_name()?, client.namespace());
    let named = declared.services();
    let stored = client.get_in_all_namespaces("/v1/config/", &[]).await?;
    let stored = stored.as_array().map_or(&[][..], Vec::as_slice);
    let (operations, warnings) = operations::operations(declared, stored, &set, args.prune)
        .map_err(|why| CliFailure::new(CliExit::Negative, why))?;
    let plan = config_txn::plan(&client, &operations).await?;
    let changes = EntryActions::of(&plan);
    let is_text = client.format() == OutputFormat::Table;
    if is_text {
        for line in [
            changes.lines(),
            operations::intention_lines(&operations, stored),
            config_plan::effects(&plan),
        ]
        .concat()
        {
            output::line(line)?;
        }
    }
    let denied = config_plan::denied_calls(&plan);
    let all_warnings: Vec<_> = warnings.iter().chain(&denied).collect();
    for warning in &all_warnings {
        weft_config::stderr::note!("warning: {warning}");
    }
    catalog_names::warn_if_unknown(
        &client,
        &named.iter().map(String::as_str).collect::<Vec<_>>(),
    )
    .await;
    let mut result =
        json!({"name": set.label, "plan": plan, "warnings": all_warnings, "applied": false});
    if args.dry_run || changes.is_empty() {
        let text = if changes.is_empty() {
            "The cluster agrees with the files."
        } else {
            "Nothing was changed (-dry-run)."
        };
        return output::print_result(client.format(), text, result);
    }
    if !args.yes && is_text && (changes.count("delete") > 0 || !denied.is_empty()) {
        confirm()?;
    }
    let wait =
        ProxyWaitArgs::new((!matches!(args.wait.as_str(), "0" | "0s")).then(|| args.wait.clone()));
    let (_, proxies) = config_txn::write(&client, &operations, &wait).await?;
    result["applied"] = true.into();
    proxy_wait::print_change(
        client.format(),
        format!("Applied {}: {}", set.label, changes.summary()),
        result,
        proxies.as_ref(),
    )
}

impl ApplyArgs {
    fn set_name(&self) -> Result<String, CliFailure> {
        let first = self.paths.first().map_or("-", String::as_str);
        let of_path = || {
            Some(
                std::fs::canonicalize(first)
                    .ok()
                    .as_deref()
                    .and_then(Path::file_stem)?
                    .to_string_lossy()
                    .into_owned(),
            )
        };
        match self
            .name
            .clone()
            .or_else(of_path)
            .filter(|name| !name.is_empty())
        {
            Some(name) => Ok(name),
            None if self.prune => Err(CliFailure::usage(
                "-prune needs -name here, to know what was applied before",
            )),
            None => Ok("stdin".to_owned()),
        }
    }
}

/// Asks if there is a terminal.
fn confirm() -> CliResult {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    weft_config::stderr::note!("Apply this? [y/N]");
    let mut answer = String::new();
    match std::io::stdin()
        .read_line(&mut answer)
        .map(|_| answer.trim())
    {
        Ok("y" | "yes") => Ok(()),
        _ => Err(CliFailure::new(CliExit::Negative, "nothing was changed")),
    }
}
