//! `weft tap`: streams the requests to a service in real time.
//!
//! Each request is recorded by two proxies but printed only once. The proxies do not record bodies, headers or query
//! strings.

use std::collections::VecDeque;
use std::time::Duration;

use weft_api::mesh::tap::TappedRequestEntry;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::child::ForwardedSignals;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::CliResult;
use super::output::{self, OutputFormat, fixed_columns, note, row};
use super::request_tap::{RequestTapReader, TapRecord};
use super::{catalog_names, observation};

/// Time between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of recent request IDs kept for deduplication.
const SHOWN_IDS_MAX: usize = 4_096;
/// Column widths, including the extra columns of `-o wide`. The last column is not padded.
const WIDTHS: [usize; 8] = [12, 12, 6, 24, 6, 6, 24, 12];

/// Show the requests to a service as they happen
///
/// While the command runs, each proxy of the mesh records up to ten matching requests per second. Paths are shown without
/// their query string, and times are in UTC. With ACLs, the command requires service:write on the service.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft tap db -limit=10\n  weft tap db -from=web -method=POST -path=/orders\n  weft tap db -failures -o json"
)]
pub struct TapArgs {
    /// Service that receives the requests
    service: String,
    /// Show only requests from this service
    #[arg(long, value_name = "SERVICE")]
    from: Option<String>,
    /// Show only requests with this HTTP method
    #[arg(long)]
    method: Option<String>,
    /// Show only requests with this path prefix
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,
    /// Show only requests that got no response, got a status of 500 or higher, or were rejected by a proxy
    #[arg(long)]
    failures: bool,
    /// Show only requests with at least this response status
    #[arg(long, value_name = "STATUS")]
    status_min: Option<u16>,
    /// Stop after this number of requests; 0: run until interrupted
    #[arg(long, default_value_t = 0, value_name = "REQUESTS")]
    limit: usize,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: TapArgs) -> CliResult {
    super::with_client(&args.client, |client| tap(client, &args))
}

impl TapArgs {
    /// Converts the filter flags to query parameters.
    fn filter(&self, client: &AgentHttpClient) -> Vec<(&'static str, String)> {
        let mut filter = vec![("destination", client.key(&self.service))];
        filter.extend(
            self.from
                .iter()
                .map(|source| ("source", client.key(source))),
        );
        filter.extend(self.method.clone().map(|method| ("method", method)));
        filter.extend(self.path.clone().map(|prefix| ("path-prefix", prefix)));
        let status = self.status_min.map(|status| status.to_string());
        filter.extend(status.map(|status| ("status-min", status)));
        filter.extend(self.failures.then(|| ("failures", String::new())));
        filter
    }
}

async fn tap(client: AgentHttpClient, args: &TapArgs) -> CliResult {
    let mut signals = ForwardedSignals::listen();
    let filter = args.filter(&client);
    let service = client.key(&args.service);
    let client = client.without_namespace();
    let mut reader = RequestTapReader::new(&client, filter);
    let mut log = TappedRequests::default();
    let first = tokio::select! {
        first = reader.start() => first?,
        _ = signals.stop_requested() => return Ok(()),
    };
    observation::note_missing(&first);
    catalog_names::warn_if_unknown(&client, &[&service]).await;
    if client.format() == OutputFormat::Table {
        let mut header = row([
            "Time", "Source", "Method", "Path", "Status", "Took", "Reason",
        ]);
        if output::is_wide() {
            header.extend(row(["Node", "Request ID"]));
        }
        output::line(fixed_columns(&header, &WIDTHS))?;
    }
    let mut page = first;
    let mut shown = 0;
    'reading: loop {
        for record in log.add(TapRecord::all_in(&page)?) {
            let line = match client.format() {
                OutputFormat::Json => output::stream_item(&record.json),
                OutputFormat::Table => {
                    fixed_columns(&cells(&record.request, output::is_wide()), &WIDTHS)
                }
            };
            // Exit successfully if the reader has closed the pipe.
            if !output::bytes_while_read(format!("{line}\n").as_bytes())? {
                return Ok(());
            }
            shown += 1;
            if shown == args.limit {
                break 'reading;
            }
        }
        let next = async {
            tokio::time::sleep(READ_INTERVAL).await;
            reader.read().await
        };
        page = tokio::select! {
            next = next => next?,
            _ = signals.stop_requested() => break 'reading,
        };
    }
    if log.skipped > 0 {
        note!(
            "{} more requests were skipped: each proxy records at most ten per second",
            log.skipped
        );
    }
    Ok(())
}

/// Deduplicates tap records and counts skipped requests.
#[derive(Default)]
struct TappedRequests {
    /// IDs of the most recently printed requests, oldest first.
    shown: VecDeque<String>,
    /// Number of requests that matched the filter but were not recorded.
    skipped: u64,
}

impl TappedRequests {
    /// Returns the requests that have not been seen before, oldest first. If `records` contains both the outbound and
    /// the inbound record of a request, the inbound record is returned.
    fn add(&mut self, mut records: Vec<TapRecord>) -> Vec<TapRecord> {
        self.skipped += records
            .iter()
            .map(|record| record.request.skipped)
            .sum::<u64>();
        records.sort_by_key(|record| record.request.outbound);
        records.retain(|record| self.is_new(&record.request.request_id));
        records.sort_by_key(|record| record.request.at_millis);
        records
    }

    fn is_new(&mut self, id: &str) -> bool {
        if id.is_empty() {
            return true;
        }
        if self.shown.iter().any(|shown| shown == id) {
            return false;
        }
        if self.shown.len() == SHOWN_IDS_MAX {
            self.shown.pop_front();
        }
        self.shown.push_back(id.to_owned());
        true
    }
}

fn cells(request: &TappedRequestEntry, is_wide: bool) -> Vec<String> {
    let at = rfc3339(UnixMillis(request.at_millis));
    let status = match request.status {
        0 => String::new(),
        status => status.to_string(),
    };
    let mut cells = row([
        // Show only the time of day, without the trailing `Z`.
        at.get(11..23).unwrap_or_default(),
        &request.source,
        &request.method,
        &request.path,
        &status,
        &output::short_millis(request.took_micros as f64 / 1_000.0),
        &request.reason,
    ]);
    if is_wide {
        cells.extend(row([&request.node, &request.request_id]));
    }
    cells
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn record(id: &str, is_outbound: bool, at: u64, status: u64) -> Value {
        json!({"Node": "n1", "RequestID": id, "Outbound": is_outbound, "AtMillis": at, "Source": "web", "Method": "GET",
            "Path": "/api/orders", "Status": status, "TookMicros": 1_230, "Reason": "", "Skipped": 1})
    }

    #[test]
    fn records_are_deduplicated_by_request_id() {
        let mut log = TappedRequests::default();
        let mut add = |records: Value| -> Vec<(String, bool)> {
            let records = TapRecord::all_in(&json!({"Requests": records})).unwrap();
            let new = log.add(records).into_iter();
            new.map(|record| (record.request.request_id, record.request.outbound))
                .collect()
        };
        let both = json!([
            record("b", true, 5, 200),
            record("b", false, 6, 200),
            record("a", true, 4, 200)
        ]);
        assert_eq!(add(both), [("a".to_owned(), true), ("b".to_owned(), false)]);
        let later = json!([record("a", false, 4, 200), record("", false, 7, 200)]);
        assert_eq!(add(later), [(String::new(), false)]);
        assert_eq!(log.skipped, 5);
    }

    #[test]
    fn request_renders_as_fixed_width_row() {
        let line = |status| {
            let request = record("a", false, 1_800_000_000_123, status);
            fixed_columns(&cells(&weft_api::decode(&request).unwrap(), false), &WIDTHS)
        };
        let request = weft_api::decode(&record("a", false, 0, 200)).unwrap();
        assert_eq!(cells(&request, true)[7..], ["n1", "a"]);
        let expected =
            "08:00:00.123  web           GET     /api/orders               200     1.2ms   -";
        assert_eq!(line(200), expected);
        assert!(
            line(0).contains("/api/orders               -       1.2ms"),
            "{}",
            line(0)
        );
    }

    #[test]
    fn filter_flags_map_to_query_parameters() {
        let args = TapArgs {
            service: "db".to_owned(),
            from: Some("web".to_owned()),
            method: None,
            path: Some("/a".to_owned()),
            failures: true,
            status_min: Some(400),
            limit: 0,
            client: ClientArgs::default(),
        };
        let expected = [
            ("destination", "db"),
            ("source", "web"),
            ("path-prefix", "/a"),
            ("status-min", "400"),
            ("failures", ""),
        ];
        let expected = expected.map(|(name, value)| (name, value.to_owned()));
        assert_eq!(
            args.filter(
                &AgentHttpClient::new(&args.client)
                    .unwrap()
                    .without_namespace()
            ),
            expected
        );
    }
}
