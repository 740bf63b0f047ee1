//! `weft debug`: records information about an agent for troubleshooting.
//!
//! All data passes through `redact`, so that a bundle contains no secrets.
//!
//! See "Commands: Debug" in Consul's documentation.

mod bundle;
mod redact;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior};
use weft_proto::clock::{Clock, SystemClock, rfc3339};
use weft_proto::duration;

use super::child::ForwardedSignals;
use super::client::{self, AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note};
use super::progress::TimedProgress;
use bundle::DebugBundle;
use redact::SecretRedactor;

/// Minimum value of `-duration` and `-interval`.
const DURATION_MIN: Duration = Duration::from_secs(1);
/// Maximum value of `-duration` and `-interval`. Bundles are not intended for long-term monitoring.
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Timeout for each request to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a log line. Longer lines are split.
const LINE_MAX_BYTES: usize = 1 << 20;
/// API path of the agent's identity and configuration.
const SELF_PATH: &str = "/v1/agent/self";
const LOG: &str = "agent.log";
const METRICS: &str = "metrics.ndjson";
const METRICS_PATH: &str = "/v1/agent/metrics";
const MONITOR_PATH: &str = "/v1/agent/monitor";

/// Record a debug bundle about an agent, for troubleshooting
#[derive(clap::Args)]
#[command(
    after_help = "Tokens, keys and other secrets are masked. Ctrl-C stops the recording and keeps the data.\n\n\
                  Examples:\n  weft debug\n  weft debug -duration=30s -interval=10s -capture=logs -capture=metrics -output=incident"
)]
pub struct DebugArgs {
    /// Pack the files into an archive; =false keeps the directory
    #[arg(long, default_value = "true")]
    archive: bool,
    /// Data to capture: agent, host, config, members, raft, metrics or logs; may be repeated. Default: all
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    capture: Vec<String>,
    /// How long to record metrics and logs
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    duration: String,
    /// Interval between metrics samples
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    interval: String,
    /// Minimum level of recorded log lines
    #[arg(long, value_name = "LEVEL", default_value = "debug")]
    log_level: String,
    /// Path of the directory, and of the archive without .tar.gz; default: weft-debug-TIME
    #[arg(long = "output", value_name = "PATH")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Data that can be captured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaptureTarget {
    Agent,
    Host,
    Config,
    Members,
    Raft,
    Metrics,
    Logs,
    /// Go pprof profiles, accepted for Consul compatibility. weft cannot produce them, so the index lists them as
    /// missing.
    Profiles,
}

impl CaptureTarget {
    const ALL: [Self; 7] = [
        Self::Agent,
        Self::Host,
        Self::Config,
        Self::Members,
        Self::Raft,
        Self::Metrics,
        Self::Logs,
    ];

    fn parse(text: &str) -> Result<Self, CliFailure> {
        Ok(match text.trim() {
            "agent" => Self::Agent,
            "host" => Self::Host,
            "config" => Self::Config,
            // Older Consul versions call this target `cluster`.
            "members" | "cluster" => Self::Members,
            "raft" => Self::Raft,
            "metrics" => Self::Metrics,
            "logs" => Self::Logs,
            "pprof" => Self::Profiles,
            other => {
                let message = format!("-capture {other:?} is unknown");
                return Err(CliFailure::usage(message)
                    .hint("agent, host, config, members, raft, metrics or logs"));
            }
        })
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Host => "host",
            Self::Config => "config",
            Self::Members => "members",
            Self::Raft => "raft",
            Self::Metrics => "metrics",
            Self::Logs => "logs",
            Self::Profiles => "pprof",
        }
    }
}

/// Parsed flags.
struct RecordingSettings {
    targets: Vec<CaptureTarget>,
    duration: Duration,
    interval: Duration,
    log_level: String,
    directory: PathBuf,
}

impl RecordingSettings {
    fn of(args: &DebugArgs, clock: &SystemClock) -> Result<Self, CliFailure> {
        let mut targets = Vec::new();
        for text in &args.capture {
            let target = CaptureTarget::parse(text)?;
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        if targets.is_empty() {
            targets.extend(CaptureTarget::ALL);
        }
        let recording = Self {
            targets,
            duration: time("-duration", &args.duration)?,
            interval: time("-interval", &args.interval)?,
            log_level: args.log_level.clone(),
            directory: args
                .bundle
                .clone()
                .unwrap_or_else(|| format!("weft-debug-{}", clock.wall().get() / 1_000).into()),
        };
        if recording.interval > recording.duration {
            return Err(CliFailure::usage(
                "-interval must not be longer than -duration",
            ));
        }
        Ok(recording)
    }

    fn wants(&self, target: CaptureTarget) -> bool {
        self.targets.contains(&target)
    }

    fn target_names(&self) -> Vec<&'static str> {
        self.targets.iter().map(|target| target.name()).collect()
    }
}

fn time(name: &str, text: &str) -> Result<Duration, CliFailure> {
    let time =
        duration::parse(text).map_err(|error| CliFailure::usage(format!("{name}: {error}")))?;
    if (DURATION_MIN..=DURATION_MAX).contains(&time) {
        return Ok(time);
    }
    let least = duration::format(DURATION_MIN);
    let most = duration::format(DURATION_MAX);
    Err(CliFailure::usage(format!(
        "{name} must be between {least} and {most}"
    )))
}

pub fn run(args: DebugArgs) -> CliResult {
    super::with_client(&args.client, |client| {
        debug(client.without_namespace(), &args)
    })
}

async fn debug(client: AgentHttpClient, args: &DebugArgs) -> CliResult {
    let clock = SystemClock::new();
    let recording = RecordingSettings::of(args, &clock)?;
    let mut signals = ForwardedSignals::listen();
    // Query the agent before creating any files, so that nothing is left behind if the agent does not respond.
    let about = tokio::select! {
        about = request_with_timeout(SELF_PATH, client.get(SELF_PATH, &[])) => about?,
        name = signals.stop_requested() => {
            let message = format!("Shutdown triggered by {name} before anything was recorded");
            return Err(CliFailure::new(CliExit::Negative, message));
        }
    };
    let mut capture = DebugCapture {
        // A bundle is most useful when an agent misbehaves, so an unexpected response does not stop the recording.
        agent: client::decode(&about).unwrap_or_default(),
        bundle: DebugBundle::create(&recording.directory)?,
        redactor: SecretRedactor::new(client.token().map(str::to_owned)),
        client: &client,
        recording,
        missing: Vec::new(),
        failed: FailedSamples::default(),
    };
    capture.announce()?;
    let started = rfc3339(clock.wall());
    let interrupted = capture.capture_documents(&about, &mut signals).await?
        || capture
            .record_metrics_and_logs(&clock, &mut signals)
            .await?;
    capture.finish(&started, interrupted, args.archive)
}

/// State of a capture in progress.
struct DebugCapture<'a> {
    client: &'a AgentHttpClient,
    recording: RecordingSettings,
    bundle: DebugBundle,
    redactor: SecretRedactor,
    agent: DebuggedAgent,
    missing: Vec<MissingCaptureTarget>,
    failed: FailedSamples,
}

/// The fields of `/v1/agent/self` that identify the agent.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DebuggedAgent {
    config: DebuggedAgentConfig,
    member: DebuggedMember,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DebuggedAgentConfig {
    node_name: Option<String>,
    /// Consul version. A weft agent reports the Consul API version that it implements.
    version: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DebuggedMember {
    tags: DebuggedMemberTags,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DebuggedMemberTags {
    /// Build tag, such as `1.22.0:weft-0.2.0`.
    build: String,
}

impl DebuggedAgent {
    /// Returns the agent's product name (weft or Consul) and version.
    fn version(&self) -> String {
        let Some(reported) = &self.config.version else {
            return "unknown".to_owned();
        };
        match self.member.tags.build.split_once(":weft-") {
            Some((_, weft)) => format!("weft {weft} (Consul API {reported})"),
            None => format!("Consul {reported}"),
        }
    }
}

/// A capture target that could not be included in the bundle.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MissingCaptureTarget {
    target: &'static str,
    reason: String,
}

/// Tracks failed attempts to sample the metrics.
#[derive(Default)]
struct FailedSamples {
    number: u64,
    last_reason: Option<String>,
}

impl DebugCapture<'_> {
    fn announce(&self) -> CliResult {
        if self.client.format() == OutputFormat::Json {
            return Ok(());
        }
        let recording = &self.recording;
        output::line("==> Capturing the current state, then metrics and logs")?;
        for (name, value) in [
            (
                "Agent",
                self.agent.config.node_name.clone().unwrap_or_default(),
            ),
            ("Version", self.agent.version()),
            ("Duration", duration::format(recording.duration)),
            ("Interval", duration::format(recording.interval)),
            ("Output", recording.directory.display().to_string()),
            ("Capture", recording.target_names().join(", ")),
        ] {
            output::line(format!("{name:>12}: {value}"))?;
        }
        Ok(())
    }

    /// Captures all one-shot targets. Returns `true` if interrupted by a signal.
    async fn capture_documents(
        &mut self,
        about: &Value,
        signals: &mut ForwardedSignals,
    ) -> Result<bool, CliFailure> {
        let targets = self.recording.targets.clone();
        for (nth, target) in targets.iter().enumerate() {
            tokio::select! {
                done = self.capture_document(*target, about) => done?,
                _ = signals.stop_requested() => {
                    for target in &targets[nth..] {
                        self.note_missing(*target, "the recording was ended before");
                    }
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Captures a single one-shot target.
    async fn capture_document(&mut self, target: CaptureTarget, about: &Value) -> CliResult {
        match target {
            CaptureTarget::Agent => self.document("agent.json", split_configuration(about).0),
            CaptureTarget::Config => self.document("config.json", split_configuration(about).1),
            CaptureTarget::Host => self.fetch(target, "/v1/agent/host", "host.json").await,
            CaptureTarget::Members => {
                self.fetch(target, "/v1/agent/members", "members.json")
                    .await
            }
            CaptureTarget::Raft => {
                let servers = "/v1/operator/raft/configuration";
                let state = "/v1/operator/autopilot/state";
                self.fetch(target, servers, "raft.json").await?;
                self.fetch(target, state, "autopilot.json").await
            }
            CaptureTarget::Profiles => {
                self.note_missing(target, "weft has no Go profiles");
                Ok(())
            }
            CaptureTarget::Metrics | CaptureTarget::Logs => Ok(()),
        }
    }

    fn document(&mut self, name: &'static str, mut value: Value) -> CliResult {
        self.redactor.json(&mut value);
        self.bundle.document(name, &value)
    }

    fn note_missing(&mut self, target: CaptureTarget, reason: impl Into<String>) {
        let reason: String = reason.into();
        if self
            .missing
            .iter()
            .any(|missing| missing.target == target.name())
        {
            return;
        }
        note!("{} is omitted: {reason}", target.name());
        self.missing.push(MissingCaptureTarget {
            target: target.name(),
            reason,
        });
    }

    async fn fetch(&mut self, target: CaptureTarget, path: &str, name: &'static str) -> CliResult {
        match request_with_timeout(path, self.client.get(path, &[])).await {
            Ok(value) => self.document(name, value),
            Err(why) => {
                self.note_missing(target, why.to_string());
                Ok(())
            }
        }
    }

    /// Records metrics and logs for the configured duration. Returns `true` if interrupted by a signal.
    async fn record_metrics_and_logs(
        &mut self,
        clock: &SystemClock,
        signals: &mut ForwardedSignals,
    ) -> Result<bool, CliFailure> {
        let metrics = self.recording.wants(CaptureTarget::Metrics);
        let logs = self.recording.wants(CaptureTarget::Logs);
        if !metrics && !logs {
            return Ok(false);
        }
        let mut log = None;
        if logs {
            // Create the file even if nothing is logged.
            self.bundle.append(LOG, b"")?;
            log = tokio::select! {
                log = self.open_log() => log,
                _ = signals.stop_requested() => return Ok(true),
            };
        }
        let client = self.client;
        let sample = Fuse::terminated();
        tokio::pin!(sample);
        let begun = Instant::now();
        let end = tokio::time::sleep_until(begun + self.recording.duration);
        tokio::pin!(end);
        let mut samples = tokio::time::interval(self.recording.interval);
        samples.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut progress = TimedProgress::new("debug", self.recording.duration);
        let mut progress_ticks = tokio::time::interval(DURATION_MIN);
        let interrupted = loop {
            tokio::select! {
                biased;
                // Do not stop while a metrics request is in flight.
                () = &mut end, if sample.is_terminated() => break false,
                _ = signals.stop_requested() => break true,
                _ = samples.tick(), if metrics && sample.is_terminated() => {
                    sample.set(request_with_timeout(METRICS_PATH, client.get(METRICS_PATH, &[])).fuse());
                }
                answer = &mut sample => self.record_sample(answer, clock)?,
                _ = progress_ticks.tick() => progress.at(begun.elapsed(), || self.progress_summary()),
                frame = next(&mut log), if log.is_some() => self.log(frame, &mut log)?,
            }
        };
        progress.finish();
        if let Some(log) = &mut log {
            let rest = std::mem::take(&mut log.rest);
            self.log_lines(&rest)?;
        }
        Ok(interrupted)
    }

    fn progress_summary(&self) -> String {
        let size = |name| indicatif::HumanBytes(self.bundle.size(name));
        format!("{} of metrics, {} of log", size(METRICS), size(LOG))
    }

    fn record_sample(
        &mut self,
        answer: Result<Value, CliFailure>,
        clock: &SystemClock,
    ) -> CliResult {
        match answer {
            Ok(mut value) => {
                self.redactor.json(&mut value);
                let value = with_timestamp(value, rfc3339(clock.wall()));
                self.bundle.append(METRICS, format!("{value}\n").as_bytes())
            }
            Err(why) => {
                if self.failed.number == 0 {
                    note!("a sample of the metrics failed: {why}");
                }
                self.failed.number += 1;
                self.failed.last_reason = Some(why.to_string());
                Ok(())
            }
        }
    }

    async fn open_log(&mut self) -> Option<LogStream> {
        let level = self.recording.log_level.clone();
        let query = [("loglevel", level.as_str())];
        let nothing = client::complete_body(Bytes::new());
        let opened = self.client.open(Method::GET, MONITOR_PATH, &query, nothing);
        match request_with_timeout(MONITOR_PATH, opened).await {
            Ok(body) => Some(LogStream {
                body,
                rest: Vec::new(),
            }),
            Err(failure) => {
                self.note_missing(CaptureTarget::Logs, failure.to_string());
                None
            }
        }
    }

    fn log(
        &mut self,
        frame: Result<Option<Bytes>, String>,
        log: &mut Option<LogStream>,
    ) -> CliResult {
        let Some(open) = log else { return Ok(()) };
        match frame {
            Ok(Some(data)) => {
                open.rest.extend_from_slice(&data);
                let whole = open.rest.iter().rposition(|byte| *byte == b'\n');
                let cut = whole.map(|at| at + 1);
                let cut = cut.or((open.rest.len() > LINE_MAX_BYTES).then_some(open.rest.len()));
                let lines: Vec<u8> = open.rest.drain(..cut.unwrap_or(0)).collect();
                self.log_lines(&lines)
            }
            ended => {
                let why = ended
                    .err()
                    .unwrap_or_else(|| "the agent has stopped".to_owned());
                *log = None;
                self.note_missing(CaptureTarget::Logs, format!("it ended early: {why}"));
                Ok(())
            }
        }
    }

    fn log_lines(&mut self, lines: &[u8]) -> CliResult {
        for line in String::from_utf8_lossy(lines).lines() {
            let line = self.redactor.line(line);
            self.bundle.append(LOG, format!("{line}\n").as_bytes())?;
        }
        Ok(())
    }

    fn finish(mut self, started: &str, interrupted: bool, archive: bool) -> CliResult {
        if self.recording.wants(CaptureTarget::Metrics) && self.bundle.size(METRICS) == 0 {
            let reason = self.failed.last_reason.clone();
            let reason = reason.unwrap_or_else(|| "the recording was ended before".to_owned());
            self.note_missing(CaptureTarget::Metrics, reason);
        }
        let recording = &self.recording;
        self.bundle.index(json!({
            "WeftVersion": super::WEFT_VERSION,
            "AgentVersion": self.agent.config.version,
            "Node": self.agent.config.node_name,
            "Started": started,
            "Duration": duration::format(recording.duration),
            "Interval": duration::format(recording.interval),
            "Targets": recording.target_names(),
            "Missing": self.missing,
            "MetricsFailed": self.failed.number,
            "MetricsFailedReason": self.failed.last_reason,
            "Interrupted": interrupted,
            "Masked": self.redactor.masked,
        }))?;
        let json = self.client.format() == OutputFormat::Json;
        let (path, size) = if archive {
            let (path, size) = self.bundle.archive()?;
            (path, Some(size))
        } else {
            (self.bundle.directory().to_owned(), None)
        };
        let shown = path.display().to_string();
        if json {
            return output::json(&json!({
                "output": shown, "size_bytes": size, "missing": self.missing, "interrupted": interrupted,
            }));
        }
        output::line(match size {
            Some(size) => format!("Saved {shown} ({})", indicatif::HumanBytes(size)),
            None => format!("Saved {shown}"),
        })
    }
}

/// Splits the response of `/v1/agent/self` into the agent's description and its configuration.
fn split_configuration(about: &Value) -> (Value, Value) {
    let mut description = about.clone();
    let configuration = description
        .as_object_mut()
        .and_then(|members| members.remove("DebugConfig"));
    (description, configuration.unwrap_or_default())
}

/// Awaits a request with a timeout. Error messages include `path`.
async fn request_with_timeout<T>(
    path: &str,
    pending_request: impl Future<Output = Result<T, CliFailure>>,
) -> Result<T, CliFailure> {
    match tokio::time::timeout(REQUEST_TIMEOUT, pending_request).await {
        Ok(answer) => answer.map_err(|failure| failure.context(path)),
        Err(_) => {
            let limit = duration::format(REQUEST_TIMEOUT);
            let message = format!("{path}: no response within {limit}");
            Err(CliFailure::new(CliExit::Timeout, message).hint("the agent may be hanging"))
        }
    }
}

/// The agent's log stream, with a buffer for the last incomplete line.
struct LogStream {
    body: Incoming,
    rest: Vec<u8>,
}

/// Returns the next chunk of the log, or `None` at the end of the stream.
async fn next(log: &mut Option<LogStream>) -> Result<Option<Bytes>, String> {
    let Some(log) = log else { return Ok(None) };
    match log.body.frame().await {
        None => Ok(None),
        Some(Ok(frame)) => Ok(Some(frame.into_data().unwrap_or_default())),
        Some(Err(error)) => Err(error.to_string()),
    }
}

/// Adds the timestamp `at` to a metrics sample. A sample that is not a JSON object is wrapped in an object.
fn with_timestamp(mut sample: Value, at: String) -> Value {
    match sample.as_object_mut() {
        Some(fields) => {
            fields.insert("CapturedAt".to_owned(), at.into());
            sample
        }
        None => json!({"CapturedAt": at, "Answer": sample}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_distinguishes_weft_from_consul() {
        for (version, build, expected) in [
            (
                "1.22.0",
                "1.22.0:weft-0.2.0",
                "weft 0.2.0 (Consul API 1.22.0)",
            ),
            ("1.8.7", "1.8.7:", "Consul 1.8.7"),
        ] {
            let about =
                json!({"Config": {"Version": version}, "Member": {"Tags": {"build": build}}});
            let agent: DebuggedAgent = client::decode(&about).unwrap();
            assert_eq!(agent.version(), expected);
        }
        assert_eq!(DebuggedAgent::default().version(), "unknown");
    }

    #[test]
    fn timestamp_is_added_to_object_and_non_object_samples() {
        let at = || "now".to_owned();
        assert_eq!(
            with_timestamp(json!({"Gauges": []}), at()),
            json!({"Gauges": [], "CapturedAt": "now"})
        );
        assert_eq!(
            with_timestamp(json!(["?"]), at()),
            json!({"CapturedAt": "now", "Answer": ["?"]})
        );
    }
}
