//! `weft watch`: prints the current data, or runs a command on every change.
//!
//! Change detection is implemented in `weft_config::watch`, and is shared with the agent's watches.
//!
//! See Consul docs, "Commands: Watch".

use http::{Method, StatusCode};
use serde_json::Value;
use weft_config::watch::{
    ChangeDetector, QUERY_TIMEOUT, WatchBackoff, WatchParameters, WatchPlan, WatchUpdate,
};

use super::child::{ChildCommand, ChildInput, ChildProcess, ForwardedSignals};
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::kv_changes::KeyChangeFeed;
use super::output::{self, OutputStyle, note};
use super::service_names::locate;

/// Show current data of the cluster, or run a command whenever it changes
#[derive(clap::Args)]
#[command(
    after_help = "The command receives the data as JSON on standard input, and the index in CONSUL_INDEX.\n\
                  Without a command, the data is printed once, as JSON or with -o yaml as YAML.\n\n\
                  Examples:\n  weft watch -type=service -service=web -passingonly=true\n  weft watch -type=key -key=app/limits ./reload-limits.sh\n  weft watch -type=keyprefix -prefix=app/ -changes"
)]
pub struct WatchArgs {
    /// Type of data: key, keyprefix, services, nodes, service, checks or event
    #[arg(
        long = "type",
        value_name = "TYPE",
        default_value = "",
        hide_default_value = true
    )]
    kind: String,
    /// Key to watch, for type key
    #[arg(long)]
    key: Option<String>,
    /// Prefix of the keys, for type keyprefix
    #[arg(long)]
    prefix: Option<String>,
    /// For type keyprefix, pass only the keys that were set or deleted since the previous run
    #[arg(long)]
    changes: bool,
    /// Name of the service, for types service and checks
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Watch only instances with this tag, for type service; may be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Watch only instances that pass all health checks, for type service
    #[arg(long, value_name = "BOOL", value_parser = super::argv::go_bool)]
    passingonly: Option<bool>,
    /// Watch only checks in this state, for type checks
    #[arg(long)]
    state: Option<String>,
    /// Watch only events with this name, for type event
    #[arg(long)]
    name: Option<String>,
    /// Filter expression evaluated by the agent
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Run the command with a shell, $SHELL or /bin/sh
    #[arg(long, default_value = "true")]
    shell: bool,
    /// Command to run for each change
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: WatchArgs) -> CliResult {
    super::with_client(&args.client, async |mut client| {
        let mut parameters = args.watch_parameters();
        if let Some(service) = &mut parameters.service {
            (client, *service) = locate(&client, service).await;
        }
        let plan =
            WatchPlan::new(parameters).map_err(|error| CliFailure::usage(error.to_string()))?;
        let source = match (plan, args.changes) {
            (WatchPlan::KeyPrefix(prefix), true) => {
                WatchSource::KeyChanges(KeyChangeFeed::new(&prefix, 0))
            }
            (_, true) => return Err(CliFailure::usage("-changes requires -type=keyprefix")),
            (plan, false) => WatchSource::Snapshots(ChangeDetector::new(plan)),
        };
        watch(client, &args, source).await
    })
}

impl WatchArgs {
    fn watch_parameters(&self) -> WatchParameters {
        WatchParameters {
            kind: self.kind.clone(),
            key: self.key.clone(),
            prefix: self.prefix.clone(),
            service: self.service.clone(),
            tags: self.tag.clone(),
            passing_only: self.passingonly,
            state: self.state.clone(),
            name: self.name.clone(),
            filter: self.filter.clone(),
        }
    }

    /// Returns the handler command, stripping a leading `--` if present.
    fn handler(&self) -> &[String] {
        match self.command.split_first() {
            Some((first, rest)) if first == "--" => rest,
            _ => &self.command,
        }
    }
}

/// The data that the handler receives.
enum WatchSource {
    /// The complete data after each change.
    Snapshots(ChangeDetector),
    /// The keys that were set or deleted. The position survives a failed request, so no change is lost.
    KeyChanges(KeyChangeFeed),
}

async fn watch(client: AgentHttpClient, args: &WatchArgs, mut source: WatchSource) -> CliResult {
    let mut signals = ForwardedSignals::listen();
    let mut backoff = WatchBackoff::new(u64::from(std::process::id()));
    let mut has_succeeded = false;
    loop {
        let result = tokio::select! {
            result = poll(&client, &mut source) => result,
            _ = signals.stop_requested() => return Ok(()),
        };
        match result {
            Ok(update) => {
                has_succeeded = true;
                backoff.reset();
                if let Some(update) = update
                    && handle_change(args, &update, &mut signals).await? == AfterHandler::Stop
                {
                    return Ok(());
                }
            }
            // Do not retry a permanent error before the first successful response, because the command line is probably
            // wrong.
            Err((failure, can_retry)) if !has_succeeded && !can_retry => return Err(failure),
            Err((failure, _)) => {
                if let WatchSource::Snapshots(detector) = &mut source {
                    detector.failed();
                }
                let pause = backoff.pause();
                let _ = output::report_failure(&failure, client.format());
                note!("Retrying in {:.1} s", pause.as_secs_f64());
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    _ = signals.stop_requested() => return Ok(()),
                }
            }
        }
    }
}

/// Sends one blocking query. On error, also returns `true` if the error is retryable.
async fn poll(
    client: &AgentHttpClient,
    source: &mut WatchSource,
) -> Result<Option<WatchUpdate>, (CliFailure, bool)> {
    let request = async {
        match source {
            WatchSource::Snapshots(detector) => poll_snapshot(client, detector).await,
            WatchSource::KeyChanges(feed) => poll_key_changes(client, feed).await,
        }
    };
    let timed_out = |_| {
        Err((
            CliFailure::new(CliExit::Timeout, "the request timed out"),
            true,
        ))
    };
    tokio::time::timeout(QUERY_TIMEOUT, request)
        .await
        .unwrap_or_else(timed_out)
}

async fn poll_key_changes(
    client: &AgentHttpClient,
    feed: &mut KeyChangeFeed,
) -> Result<Option<WatchUpdate>, (CliFailure, bool)> {
    let response = feed
        .request(client, true)
        .await
        .map_err(|failure| (failure, false))?;
    let can_retry =
        response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS;
    let (changes, mut json) = feed
        .advance(response)
        .map_err(|failure| (failure, can_retry))?;
    if let Some(fields) = json.as_object_mut() {
        fields.remove("Permissions");
    }
    Ok((!changes.is_empty()).then(|| WatchUpdate {
        index: feed.index(),
        json: json.to_string().into(),
    }))
}

async fn poll_snapshot(
    client: &AgentHttpClient,
    follower: &mut ChangeDetector,
) -> Result<Option<WatchUpdate>, (CliFailure, bool)> {
    let next_request = follower.next_query();
    let query = next_request
        .query
        .iter()
        .map(|(name, value)| (*name, value.as_str()));
    let query: Vec<(&str, &str)> = query.collect();
    let request = client.send(Method::GET, &next_request.path, &query, bytes::Bytes::new());
    let answer = request.await.map_err(|failure| (failure, false))?;
    follower
        .process_response(answer.status, answer.index(), &answer.body)
        .map_err(|error| {
            let failure = if answer.status.is_success() {
                CliFailure::new(CliExit::Internal, error.to_string())
            } else {
                answer.failure_of_status()
            };
            (failure, error.is_retryable())
        })
}

#[derive(PartialEq, Eq)]
enum AfterHandler {
    Continue,
    Stop,
}

async fn handle_change(
    args: &WatchArgs,
    update: &WatchUpdate,
    signals: &mut ForwardedSignals,
) -> Result<AfterHandler, CliFailure> {
    if args.handler().is_empty() {
        print_data(&update.json)?;
        return Ok(AfterHandler::Stop);
    }
    let index = update.index.to_string();
    let mut child = ChildProcess::start(ChildCommand {
        arguments: args.handler(),
        shell: args.shell,
        input: ChildInput::Data(format!("{}\n", update.json).into()),
        env: &[("CONSUL_INDEX", &index), ("WEFT_INDEX", &index)],
    })?;
    match child.run(signals).await? {
        (_, true) => Ok(AfterHandler::Stop),
        (0, false) => Ok(AfterHandler::Continue),
        (code, false) => Err(CliFailure::new(
            CliExit::Negative,
            format!("Error executing handler: exit status {code}"),
        )),
    }
}

/// Prints the data as YAML with `-o yaml`. Otherwise, prints JSON indented with four spaces, as Consul does.
fn print_data(json: &str) -> CliResult {
    let bug = |error: serde_json::Error| CliFailure::new(CliExit::Internal, error.to_string());
    let value: Value = serde_json::from_str(json).map_err(bug)?;
    if OutputStyle::selected() == OutputStyle::Yaml {
        return output::json(&value);
    }
    let mut out = Vec::new();
    let form = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut writer = serde_json::Serializer::with_formatter(&mut out, form);
    serde::Serialize::serialize(&value, &mut writer).map_err(bug)?;
    out.push(b'\n');
    output::data(&out)
}
