//! `weft discover`: lists the addresses that a cloud auto-join entry in `retry_join` resolves to.
//!
//! Modeled on `discover addrs` from hashicorp/go-discover.

use serde_json::json;
use weft_agent::cloud_join::discover;
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, FormatArgs, OutputFormat};
use weft_config::cloud_join::CloudJoinQuery;

/// List the addresses that cloud auto-join finds for a retry_join entry
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft discover 'provider=aws tag_key=consul tag_value=server'\n  weft discover 'provider=k8s label_selector=\"app=weft\"' -o json"
)]
pub(crate) struct DiscoverArgs {
    /// An entry of retry_join: provider=NAME, and the provider's parameters
    #[arg(value_name = "KEY=VALUE", required = true)]
    query: Vec<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) fn run(args: DiscoverArgs) -> CliResult {
    let query = CloudJoinQuery::parse(&args.query.join(" "))
        .map_err(|error| CliFailure::usage(error.to_string()))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliFailure::new(CliExit::Internal, format!("cannot start: {error}")))?;
    let addresses = runtime.block_on(discover(&query))?;
    if addresses.is_empty() {
        let message = format!("no running machine matches {query}");
        return Err(CliFailure::new(CliExit::NotFound, message)
            .hint("check the tag or label, the region, and that the machines are running"));
    }
    match args.format.output {
        OutputFormat::Json => output::json(&json!({
            "Provider": query.provider().name(),
            "Addresses": addresses,
        })),
        OutputFormat::Table => output::lines(addresses),
    }
}
