//! `weft monitor`: streams the agent's log.

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;

use super::client::{self, AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note};

/// Stream the log of one agent until interrupted
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft monitor\n  weft monitor -log-level=debug -log-json")]
pub struct MonitorArgs {
    /// Log level: trace, debug, info, warn or err
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    log_level: String,
    /// Print JSON, one object per line
    #[arg(long)]
    log_json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: MonitorArgs) -> CliResult {
    super::with_client(&args.client, |client| monitor(client, &args))
}

async fn monitor(client: AgentHttpClient, args: &MonitorArgs) -> CliResult {
    let mut query = vec![("loglevel", args.log_level.as_str())];
    if args.log_json {
        query.push(("logjson", "true"));
    }
    let mut body = client
        .open(
            Method::GET,
            "/v1/agent/monitor",
            &query,
            client::complete_body(Bytes::new()),
        )
        .await?;
    if client.format() == OutputFormat::Table && !args.log_json {
        note!(
            "note: this shows only the log of the agent at {}; -http-addr selects another agent",
            client.address()
        );
    }
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            CliFailure::new(
                CliExit::Unreachable,
                format!("the log stream failed: {error}"),
            )
        })?;
        if let Some(lines) = frame.data_ref()
            && !output::bytes_while_read(lines)?
        {
            return Ok(());
        }
    }
    // Print to standard error, because another program may be parsing the log lines on standard output.
    note!("The agent has stopped");
    Ok(())
}
