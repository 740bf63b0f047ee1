//! `weft explain request URL`: sends a request through the mesh, and shows what the proxies did with it.
//!
//! Owns: the request, and its output.
//! Never: sends the request a second time, or follows a redirect.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use weft_proto::clock::{Clock as _, SystemClock};

use super::explanation;
use crate::client::{self, AgentHttpClient};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::observation;
use crate::output::{self, OutputFormat, field_text};
use crate::request_tap::RequestTapReader;

/// The header by which proxies recognize the request; its value is the id of the tap.
const MARK: &str = "x-weft-explain";
/// Maximum time for the response, with its body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A request to send, by its URL.
pub(super) struct LiveRequest {
    url: String,
    host: String,
    port: u16,
    /// Value of the `Host` header.
    authority: String,
    /// Path and query.
    target: String,
    method: String,
    /// Name and value.
    headers: Vec<(String, String)>,
}

/// What the client received.
struct LiveResponse {
    status: u16,
    /// Reason id of a proxy; empty if the application has answered.
    reason: String,
}

/// The upstream of a local proxy that the URL leads to.
#[derive(Debug, PartialEq, Eq)]
struct CalledUpstream {
    source: String,
    destination: String,
}

impl LiveRequest {
    /// `headers` have the form `name:value`.
    pub(super) fn new(url: &str, method: &str, headers: &[String]) -> Result<Self, CliFailure> {
        let refuse = |why: &str| CliFailure::usage(format!("URL {url:?}: {why}"));
        let uri: Uri = url.parse().map_err(|error| refuse(&format!("{error}")))?;
        if uri.scheme_str() != Some("http") {
            return Err(refuse("only http:// is supported")
                .hint("applications call the port of an upstream without TLS; the proxy adds it"));
        }
        let authority = uri.authority().ok_or_else(|| refuse("no host"))?;
        let target = &weft_base::url::request_target(uri.path(), uri.query());
        // A password is not part of the `Host` header.
        let host = authority.as_str().rsplit('@').next().unwrap_or_default();
        let headers = headers.iter().filter_map(|header| header.split_once(':'));
        let request = Self {
            url: url.to_owned(),
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(80),
            authority: host.to_owned(),
            target: target.to_owned(),
            method: method.to_ascii_uppercase(),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        };
        match request.head().body(()) {
            Ok(_) => Ok(request),
            Err(error) => Err(CliFailure::usage(format!(
                "cannot send the request: {error}"
            ))),
        }
    }

    /// Method, path and headers.
    fn head(&self) -> http::request::Builder {
        let is_host = |(name, _): &&(String, String)| name.eq_ignore_ascii_case("host");
        let host = self.headers.iter().find(is_host);
        let host = host.map_or(self.authority.as_str(), |(_, host)| host.as_str());
        let head = Request::builder()
            .method(self.method.as_str())
            .uri(self.target.as_str())
            .header(header::HOST, host);
        let others = self.headers.iter().filter(|header| !is_host(header));
        others.fold(head, |head, (name, value)| {
            head.header(name.as_str(), value.as_str())
        })
    }

    /// Sends the request and reads the whole response. The error is a text for the user.
    async fn send(&self, mark: &str) -> Result<LiveResponse, String> {
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.exchange(mark)).await {
            Ok(response) => response.map_err(|error| client::error_with_causes(&error)),
            Err(_) => Err(format!(
                "no complete response within {} s",
                RESPONSE_TIMEOUT.as_secs()
            )),
        }
    }

    async fn exchange(&self, mark: &str) -> std::io::Result<LiveResponse> {
        let request = self
            .head()
            .header(MARK, mark)
            .body(client::complete_body(Bytes::new()))
            .map_err(std::io::Error::other)?;
        let stream = client::tcp(&self.host, self.port).await?;
        let response = client::send_over(stream, request).await?;
        let (parts, mut body) = response.into_parts();
        // Proxies record a request once its response is complete.
        while let Some(frame) = body.frame().await {
            frame.map_err(std::io::Error::other)?;
        }
        let reason = parts.headers.get("x-weft-reason");
        Ok(LiveResponse {
            status: parts.status.as_u16(),
            reason: reason
                .and_then(|reason| reason.to_str().ok())
                .unwrap_or_default()
                .to_owned(),
        })
    }

    /// Finds the local proxy that listens for the URL's host and port.
    fn upstream(&self, proxies: &Value) -> Option<CalledUpstream> {
        let address = match self.host.as_str() {
            "localhost" => IpAddr::from([127, 0, 0, 1]),
            host => host.parse().ok()?,
        };
        let address = SocketAddr::new(address, self.port).to_string();
        proxies.as_array()?.iter().find_map(|proxy| {
            let mut upstreams = proxy["Upstreams"].as_array()?.iter();
            let upstream = upstreams.find(|upstream| upstream["Bind"] == address.as_str())?;
            Some(CalledUpstream {
                source: field_text(proxy, "Service"),
                destination: field_text(upstream, "Name"),
            })
        })
    }
}

/// Sends the request, and explains the call. The result of the request decides about the exit code.
pub(super) async fn explain(client: &AgentHttpClient, request: &LiveRequest) -> CliResult {
    let upstream = local_upstream(client, request).await;
    // With a source, the token needs fewer rights.
    let source = upstream
        .iter()
        .map(|upstream| ("source", upstream.source.clone()));
    let marked = [("marked", String::new())];
    let mut tap = RequestTapReader::new(client, marked.into_iter().chain(source).collect());
    observation::note_missing(&tap.start().await?);
    let clock = SystemClock::new();
    let response = request.send(tap.id()).await;
    let took = clock.monotonic();
    let recorded = recorded_requests(&mut tap).await?;
    let called = upstream.or_else(|| called_upstream(&recorded));
    let explanation = match &called {
        None => Value::Null,
        Some(called) => match explain_call(client, request, called).await {
            Ok(explanation) => explanation,
            Err(failure) => {
                weft_config::stderr::note!("cannot explain the call: {failure}");
                Value::Null
            }
        },
    };
    let (status, reason, error) = match &response {
        Ok(response) => (response.status, response.reason.as_str(), ""),
        Err(error) => (0, "", error.as_str()),
    };
    match client.format() {
        OutputFormat::Json => output::json(&json!({
            "Method": request.method, "URL": request.url, "Status": status, "Reason": reason, "Error": error,
            "TookMicros": u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            "Requests": recorded, "Explanation": explanation,
        }))?,
        OutputFormat::Table => {
            let outcome = outcome(status, &format!("{reason}{error}"), took);
            output::line(format!("{} {}: {outcome}\n", request.method, request.url))?;
            output::line(recorded_text(&recorded))?;
            if !explanation.is_null() {
                output::bytes(explanation::text(&explanation).as_bytes())?;
            }
        }
    }
    // The application has answered, and not with an error of its own.
    match status {
        1..500 if reason.is_empty() => Ok(()),
        _ => Err(CliFailure::exit_with(CliExit::Negative as u8)),
    }
}

/// The upstream that the URL leads to, if the agent runs here and its token may see its proxies.
async fn local_upstream(client: &AgentHttpClient, request: &LiveRequest) -> Option<CalledUpstream> {
    if !client.is_on_this_machine() {
        return None;
    }
    let proxies = client
        .get_in_all_namespaces("/v1/agent/connect/proxies", &[])
        .await
        .ok()?;
    request.upstream(&proxies)
}

/// Waits for the records of both proxies, at most some seconds: a request that failed has only one.
async fn recorded_requests(tap: &mut RequestTapReader<'_>) -> Result<Vec<Value>, CliFailure> {
    let mut recorded: Vec<Value> = Vec::new();
    for _ in 0..observation::READS_MAX {
        let page = tap.read().await?;
        recorded.extend(page["Requests"].as_array().into_iter().flatten().cloned());
        let has_side = |outbound: bool| recorded.iter().any(|row| row["Outbound"] == outbound);
        if has_side(true) && has_side(false) {
            break;
        }
        tokio::time::sleep(observation::READ_INTERVAL).await;
    }
    // The caller's proxy first.
    recorded.sort_by_key(|row| row["Outbound"] != true);
    Ok(recorded)
}

fn called_upstream(recorded: &[Value]) -> Option<CalledUpstream> {
    let first = recorded.first()?;
    Some(CalledUpstream {
        source: field_text(first, "Source"),
        destination: field_text(first, "Destination"),
    })
}

async fn explain_call(
    client: &AgentHttpClient,
    request: &LiveRequest,
    called: &CalledUpstream,
) -> Result<Value, CliFailure> {
    let path = request.target.split('?').next().unwrap_or_default();
    let headers = request.headers.iter();
    let headers: Vec<String> = headers
        .map(|(name, value)| format!("{name}:{value}"))
        .collect();
    let mut query = vec![
        ("source", called.source.as_str()),
        ("destination", called.destination.as_str()),
        ("method", request.method.as_str()),
        ("path", path),
    ];
    query.extend(headers.iter().map(|header| ("header", header.as_str())));
    let question = format!("{} calls {}", called.source, called.destination);
    explanation::fetch(client, &question, "/v1/agent/explain/call", &query).await
}

/// Status and reason of a request, and its duration.
fn outcome(status: u16, reason: &str, took: Duration) -> String {
    let status = match status {
        0 => "no response".to_owned(),
        status => status.to_string(),
    };
    let reason = match reason {
        "" => String::new(),
        reason => format!(", {reason}"),
    };
    let took = output::short_millis(took.as_secs_f64() * 1_000.0);
    format!("{status} after {took}{reason}")
}

/// One paragraph for each proxy, with its decisions.
fn recorded_text(recorded: &[Value]) -> String {
    if recorded.is_empty() {
        return "No proxy has recorded the request: it did not pass through the mesh.\n".to_owned();
    }
    let mut text = String::new();
    for row in recorded {
        let [node, source, destination] =
            ["Node", "Source", "Destination"].map(|name| field_text(row, name));
        let call = match row["Outbound"] == true {
            true => format!("{source} on {node} calls {destination}"),
            false => format!("{destination} on {node} is called by {source}"),
        };
        let status = row["Status"]
            .as_u64()
            .and_then(|status| u16::try_from(status).ok());
        let took = Duration::from_micros(row["TookMicros"].as_u64().unwrap_or_default());
        let outcome = outcome(status.unwrap_or_default(), &field_text(row, "Reason"), took);
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{call}: {outcome}");
        let steps = row["Trail"].as_array().into_iter().flatten();
        for step in steps.filter_map(Value::as_str) {
            let _ = writeln!(text, "  {step}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(url: &str) -> LiveRequest {
        LiveRequest::new(url, "get", &["x-a:b:c".to_owned()]).unwrap()
    }

    #[test]
    fn a_url_has_a_host_a_port_and_a_target() {
        let parts = |url: &str| {
            let request = request(url);
            (
                request.host,
                request.port,
                request.authority,
                request.target,
            )
        };
        let expected = |host: &str, port, authority: &str, target: &str| {
            (
                host.to_owned(),
                port,
                authority.to_owned(),
                target.to_owned(),
            )
        };
        assert_eq!(
            parts("http://127.0.0.1:5000/a/b?c=d"),
            expected("127.0.0.1", 5000, "127.0.0.1:5000", "/a/b?c=d")
        );
        assert_eq!(parts("http://[::1]:7"), expected("::1", 7, "[::1]:7", "/"));
        assert_eq!(parts("http://db"), expected("db", 80, "db", "/"));
        let first = request("http://db");
        assert_eq!(first.method, "GET");
        assert_eq!(first.headers, [("x-a".to_owned(), "b:c".to_owned())]);
        for url in ["https://db/", "ftp://db/", "http://", "http://a b/"] {
            assert!(LiveRequest::new(url, "GET", &[]).is_err(), "{url}");
        }
        assert!(LiveRequest::new("http://db/", "G T", &[]).is_err());
    }

    #[test]
    fn the_port_of_an_upstream_names_both_services() {
        let proxies = json!([
            {"Service": "api", "Upstreams": [{"Name": "db", "Bind": "127.0.0.1:5001"}]},
            {"Service": "web", "Upstreams": [{"Name": "db", "Bind": "127.0.0.1:5000"}]},
        ]);
        let web = CalledUpstream {
            source: "web".to_owned(),
            destination: "db".to_owned(),
        };
        for url in ["http://127.0.0.1:5000/x", "http://localhost:5000"] {
            assert_eq!(
                request(url).upstream(&proxies).as_ref(),
                Some(&web),
                "{url}"
            );
        }
        for url in ["http://127.0.0.1:5002", "http://db:5000"] {
            assert_eq!(request(url).upstream(&proxies), None, "{url}");
        }
    }

    #[test]
    fn both_proxies_show_their_decisions() {
        let recorded = [
            json!({"Node": "n1", "Outbound": true, "Source": "web", "Destination": "db", "Status": 403,
                "Reason": "intention.deny", "TookMicros": 2_100, "Trail": ["endpoint 10.0.0.7:21000 (of 3)"]}),
            json!({"Node": "n2", "Outbound": false, "Source": "web", "Destination": "db", "Status": 0,
                "Reason": "", "TookMicros": 900, "Trail": []}),
        ];
        let expected = "\
web on n1 calls db: 403 after 2.1ms, intention.deny
  endpoint 10.0.0.7:21000 (of 3)
db on n2 is called by web: no response after 0.9ms
";
        assert_eq!(recorded_text(&recorded), expected);
        assert!(recorded_text(&[]).starts_with("No proxy has recorded"));
    }
}
