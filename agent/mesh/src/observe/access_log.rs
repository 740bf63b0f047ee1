//! Writes the access logs of this node's proxies.
//!
//! This module reads a proxy's access log settings ([`plan`]) and manages the log files. The proxies format the lines.
//!
//! See the Consul docs, "Proxy defaults", `AccessLogs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_base::platform::{self, FileIdentity};
use weft_proto::v1;
use weft_proxy::observe::access_log::format::AccessLogFormat;
use weft_proxy::observe::access_log::line_queue::{LineBatch, LineDestination, LineQueue};
use weft_proxy::observe::access_log::{AccessLogPlan, LogFormatPlan};
use weft_proxy::plan::ProxySnapshot;

use super::observed_requests::ObservedRequests;
use super::sampling::sampled_share;
use crate::inputs::server_names::RequestedServerNames;
use crate::inputs::virtual_upstreams::RequestedVirtualAddresses;
use crate::observe::traces::{QueuedSpans, TraceCollector};
use crate::problem::ProxyProblem;
use crate::token_keys::keys::ProviderKeys;

/// Maximum number of open log files. Typically only one file is open.
const FILES_MAX: usize = 16;
/// Mode of log files. Other users cannot read them, because they contain client addresses.
const MODE: u32 = 0o640;

/// Returns a proxy's access log settings from its registration merged with `proxy-defaults`, or `None` if access
/// logging is disabled.
pub(crate) fn plan(
    service: &v1::Service,
    problems: &mut Vec<ProxyProblem>,
) -> Option<AccessLogPlan> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    let logs = &proxy["AccessLogs"];
    if logs["Enabled"] != Value::Bool(true) {
        return None;
    }
    let text = |name: &str| logs[name].as_str().unwrap_or_default().to_owned();
    let form = match (text("JSONFormat"), text("TextFormat")) {
        (json, _) if !json.is_empty() => LogFormatPlan::Json(json),
        (_, text) if !text.is_empty() => LogFormatPlan::Text(text),
        _ => LogFormatPlan::Default,
    };
    let (_, unknown) = AccessLogFormat::new(&form);
    if !unknown.is_empty() {
        let what = format!(
            "AccessLogs: unknown fields stay empty: {}",
            unknown.join(", ")
        );
        problems.push(ProxyProblem::new("proxy.access_log", what));
    }
    // Consul's `AccessLogs` has no sampling field, so read the rate from the implementation-specific `Config`.
    let share = sampled_share(&proxy["Config"], "access_log_percent", problems);
    Some(AccessLogPlan {
        sink: match text("Type").as_str() {
            "file" => LineDestination::File(text("Path")),
            "stderr" => LineDestination::Stderr,
            _ => LineDestination::Stdout,
        },
        form,
        share,
    })
}

/// The log file paths in the current and the previous configuration. The proxy process sends a path with its log lines,
/// but it is less trusted than the agent, so only these paths are written to.
#[derive(Default)]
pub(crate) struct AllowedLogPaths(Mutex<[BTreeSet<String>; 2]>);

impl AllowedLogPaths {
    pub(crate) fn update(&self, snapshot: &ProxySnapshot) {
        let logs = snapshot
            .services
            .iter()
            .filter_map(|plan| plan.log.as_ref());
        let named = logs.filter_map(|log| match &log.sink {
            LineDestination::File(path) => Some(path.clone()),
            _ => None,
        });
        let now = named.collect();
        let [known, before] = &mut *self.0.lock();
        if *known != now {
            *before = std::mem::replace(known, now);
        }
    }

    fn allows(&self, sink: &LineDestination) -> bool {
        match sink {
            LineDestination::File(path) => self.0.lock().iter().any(|paths| paths.contains(path)),
            _ => true,
        }
    }
}

/// Counts access log lines.
#[derive(Clone, Default)]
pub(crate) struct AccessLogMetrics {
    lines: Counter,
    lost: Counter,
}

impl AccessLogMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_proxy_access_log_lines",
            "Access log lines of the proxies that were written",
            self.lines.clone(),
        );
        registry.register(
            "weft_proxy_access_log_lost",
            "Access log lines of the proxies that were dropped because a buffer was full, or that could not be written",
            self.lost.clone(),
        );
    }
}

/// Receivers of the records that proxies send.
pub(crate) struct ProxyRecordReceivers {
    pub(crate) written: AccessLogMetrics,
    pub(crate) collector: TraceCollector,
    pub(crate) paths: Arc<AllowedLogPaths>,
    pub(crate) wanted: Arc<RequestedVirtualAddresses>,
    pub(crate) server_names: Arc<RequestedServerNames>,
    pub(crate) observed: Arc<ObservedRequests>,
    pub(crate) token_keys: Arc<ProviderKeys>,
    /// Notified when a virtual address or server name is requested for the first time.
    pub(crate) changed: Arc<Notify>,
}

/// Processes records from `outbox` until `stop` is cancelled, then flushes the remaining records. Trace spans, observed
/// requests, and requests for virtual addresses or keys are dispatched to their own receivers.
pub(crate) async fn process_records(
    outbox: Arc<LineQueue>,
    receivers: ProxyRecordReceivers,
    stop: CancellationToken,
) {
    let ProxyRecordReceivers {
        written,
        collector,
        paths,
        wanted,
        server_names,
        observed,
        token_keys,
        changed,
    } = receivers;
    let mut files = AccessLogFiles::default();
    loop {
        let (mut batch, is_last) = tokio::select! {
            biased;
            () = stop.cancelled() => (outbox.take(), true),
            batch = outbox.next() => (batch, false),
        };
        written.lost.inc_by(batch.lost);
        let has_own_receiver = |sink: &LineDestination| {
            matches!(
                sink,
                LineDestination::Traces { .. }
                    | LineDestination::RequestedAddresses { .. }
                    | LineDestination::Observed
                    | LineDestination::TokenKeys
            )
        };
        for (sink, lines) in batch
            .parts
            .extract_if(.., |(sink, _)| has_own_receiver(sink))
        {
            batch.lines = batch.lines.saturating_sub(count(&lines));
            match sink {
                LineDestination::Traces {
                    endpoint,
                    service,
                    export,
                } => collector.send(
                    endpoint,
                    QueuedSpans {
                        service,
                        export,
                        lines,
                    },
                ),
                LineDestination::RequestedAddresses { service } => {
                    let has_address = wanted.add_lines(&service, &lines);
                    if server_names.add_lines(&service, &lines) || has_address {
                        changed.notify_one();
                    }
                }
                LineDestination::Observed => observed.add_lines(&lines),
                LineDestination::TokenKeys => token_keys.request_newest(&lines),
                _ => {}
            }
        }
        for (_, disallowed) in batch.parts.extract_if(.., |(sink, _)| !paths.allows(sink)) {
            batch.lines = batch.lines.saturating_sub(count(&disallowed));
            written.lost.inc_by(count(&disallowed));
        }
        let lines = batch.lines;
        // Writing to a disk may block.
        let writing = tokio::task::spawn_blocking(move || {
            let lost = files.write(&batch);
            (files, lost)
        });
        let lost = match writing.await {
            Ok((same, lost)) => {
                files = same;
                lost
            }
            Err(error) => {
                tracing::error!(reason = "proxy.access_log", %error, "writing the access log panicked; its files are opened again");
                files = AccessLogFiles::default();
                lines
            }
        };
        written.lost.inc_by(lost);
        written.lines.inc_by(lines.saturating_sub(lost));
        if is_last {
            return collector.flush().await;
        }
    }
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[derive(Default)]
struct AccessLogFiles {
    open: BTreeMap<String, File>,
    /// The last error for each path, used to avoid logging the same error repeatedly.
    logged_errors: BTreeMap<String, String>,
}

impl AccessLogFiles {
    /// Writes a batch. Returns how many lines could not be written.
    fn write(&mut self, batch: &LineBatch) -> u64 {
        let mut lost = 0;
        for (sink, lines) in &batch.parts {
            let done = match sink {
                // An error here (a closed pipe, for example) must not stop the agent.
                LineDestination::Stdout => io::stdout().lock().write_all(lines),
                LineDestination::Stderr => io::stderr().lock().write_all(lines),
                LineDestination::File(path) => self.append(path, lines),
                // These records have already been dispatched to their receivers.
                LineDestination::Traces { .. }
                | LineDestination::RequestedAddresses { .. }
                | LineDestination::Observed
                | LineDestination::TokenKeys => Ok(()),
            };
            if done.is_err() {
                lost += count(lines);
            }
        }
        lost
    }

    fn append(&mut self, path: &str, lines: &[u8]) -> io::Result<()> {
        let done = self.file(path).and_then(|mut file| file.write_all(lines));
        match &done {
            Ok(()) => {
                self.logged_errors.remove(path);
            }
            Err(error) => {
                let why = error.to_string();
                if self.logged_errors.get(path) != Some(&why) {
                    tracing::error!(reason = "proxy.access_log", file.path = path, error = %why, "cannot write the access log");
                }
                self.open.remove(path);
                if self.logged_errors.len() >= FILES_MAX {
                    self.logged_errors.clear();
                }
                self.logged_errors.insert(path.to_owned(), why);
            }
        }
        done
    }

    /// Returns the open log file for `path`. Creates a new file if log rotation has moved the previous file.
    fn file(&mut self, path: &str) -> io::Result<&File> {
        let is_same = |file: &File| {
            Ok::<_, io::Error>(FileIdentity::at(path.as_ref())? == FileIdentity::of(file)?)
        };
        if !self
            .open
            .get(path)
            .is_some_and(|file| is_same(file).unwrap_or(false))
        {
            if self.open.len() >= FILES_MAX {
                self.open.clear();
            }
            let mut options = platform::file_with_mode(MODE);
            // Opening a pipe without a reader would block all proxies' logs.
            let file =
                platform::open_without_blocking(options.append(true).create(true), path.as_ref())?;
            if !file.metadata()?.is_file() {
                return Err(io::Error::other("not a regular file"));
            }
            self.open.insert(path.to_owned(), file);
        }
        self.open
            .get(path)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_proxy::observe::access_log::ALL;

    use super::*;

    fn planned(proxy: Value) -> (Option<AccessLogPlan>, Vec<ProxyProblem>) {
        let service = v1::Service {
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        };
        let mut problems = Vec::new();
        (plan(&service, &mut problems), problems)
    }

    #[test]
    fn access_log_plan_reflects_configuration() {
        assert_eq!(planned(json!({})), (None, vec![]));
        assert_eq!(
            planned(json!({"AccessLogs": {"Type": "file", "Path": "/x"}})),
            (None, vec![])
        );
        let usual = |sink, share| AccessLogPlan {
            sink,
            form: LogFormatPlan::Default,
            share,
        };
        let file = json!({"AccessLogs": {"Enabled": true, "Type": "file", "Path": "/x"}, "Config": {"access_log_percent": 0.5}});
        assert_eq!(
            planned(file).0,
            Some(usual(LineDestination::File("/x".to_owned()), 50))
        );
        assert_eq!(
            planned(json!({"AccessLogs": {"Enabled": true}})).0,
            Some(usual(LineDestination::Stdout, ALL))
        );
        let (plan, problems) =
            planned(json!({"AccessLogs": {"Enabled": true, "TextFormat": "%HOSTNAME%"}}));
        assert_eq!(
            plan.unwrap().form,
            LogFormatPlan::Text("%HOSTNAME%".to_owned())
        );
        assert_eq!(problems[0].reason, "proxy.access_log");
        assert!(
            problems[0].detail.contains("%HOSTNAME%"),
            "{}",
            problems[0].detail
        );
    }

    #[test]
    fn log_file_path_can_only_be_set_by_config_entries() {
        let proxy = json!({
            "AccessLogs": {"Enabled": true},
            "Mode": "direct",
            "MutualTLSMode": "permissive",
        });
        let service = v1::Service {
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        };
        assert_eq!(
            crate::inputs::reader::registrations::without_operator_settings(&service).proxy_json,
            r#"{"Mode":"direct"}"#
        );
        let paths = AllowedLogPaths::default();
        assert!(!paths.allows(&LineDestination::File("/etc/passwd".to_owned())));
        assert!(paths.allows(&LineDestination::Stdout));
    }

    #[test]
    fn log_file_is_recreated_after_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let batch = |line: &str| LineBatch {
            parts: vec![(
                LineDestination::File(path.display().to_string()),
                line.into(),
            )],
            lines: 1,
            lost: 0,
        };
        let mut files = AccessLogFiles::default();
        assert_eq!(files.write(&batch("1\n")), 0);
        std::fs::rename(&path, dir.path().join("access.log.1")).unwrap();
        assert_eq!(files.write(&batch("2\n")), 0);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "2\n");
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(
            files.write(&batch("3\n4\n")),
            2,
            "nothing can be written to a directory"
        );
    }
}
