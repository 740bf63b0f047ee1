//! `weft explain request URL`: sends a request through the mesh, and shows how the proxies handled the request.
//!
//! The request is sent exactly once, and redirects are not followed.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri, header};
use http_body_util::BodyExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_api::mesh::tap::TappedRequestEntry;
use weft_base::ShellCommand;
use weft_base::terminal::printable_lines;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::traffic_names::UNKNOWN_DESTINATION;

use super::explanation;
use crate::client::{self, AgentHttpClient, AgentTlsConnector, TlsFiles};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::observation;
use crate::output::{self, OutputFormat, note};
use crate::request_tap::{RequestTapReader, TapRecord};

/// Header that lets proxies recognize the request. Its value is the tap ID.
const EXPLAIN_HEADER: &str = "x-weft-explain";
/// Placeholder for a name that the token is not permitted to read.
const HIDDEN: &str = "hidden";
const HANDSHAKE_FAILED: &str = "the TLS handshake failed";
/// Timeout for receiving the complete response, including the body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP request to send through the mesh.
pub(super) struct LiveRequest {
    url: String,
    host: String,
    port: u16,
    /// Value of the `Host` header.
    authority: String,
    /// Path and query.
    target: String,
    method: String,
    /// Header names and values.
    headers: Vec<(String, String)>,
    /// TLS connector, or `None` for an `http://` URL.
    tls: Option<AgentTlsConnector>,
}

/// Summary of the response received by the client.
struct LiveResponse {
    status: u16,
    /// Reason ID set by a proxy. Empty if the response came from the application.
    reason: String,
    /// Redirect target. Empty if the response is not a redirect.
    location: String,
}

/// The upstream of a local proxy that the URL routes to.
#[derive(Debug, PartialEq, Eq)]
struct UpstreamListener {
    source: String,
    destination: String,
}

/// A proxy in `/v1/agent/connect/proxies`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LiveRequestProxy {
    service: String,
    upstreams: Vec<LiveRequestUpstream>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LiveRequestUpstream {
    name: String,
    /// The local address of the listener.
    bind: String,
}

impl LiveRequest {
    /// Builds a request for `url`. Each of `headers` has the form `name:value`. `ca_file` is used to verify the server
    /// of an `https://` URL.
    pub(super) fn new(
        url: &str,
        method: &str,
        headers: &[String],
        ca_file: Option<PathBuf>,
    ) -> Result<Self, CliFailure> {
        let refuse = |why: &str| CliFailure::usage(format!("URL {url:?}: {why}"));
        let uri: Uri = url.parse().map_err(|error| refuse(&format!("{error}")))?;
        let uses_tls = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(refuse("only http:// and https:// are supported")),
        };
        let authority = uri.authority().ok_or_else(|| refuse("no host"))?;
        let target = &weft_base::url::request_target(uri.path(), uri.query());
        // Strip the userinfo, which must not appear in the `Host` header.
        let host = authority.as_str().rsplit('@').next().unwrap_or_default();
        let headers = headers.iter().filter_map(|header| header.split_once(':'));
        let (hosts, headers): (Vec<_>, Vec<_>) =
            headers.partition(|(name, _)| name.eq_ignore_ascii_case("host"));
        let host = hosts.first().map_or(host, |(_, host)| host);
        let files = TlsFiles {
            ca_file,
            ca_path: None,
            cert: None,
            key: None,
            server_name: None,
            verify: true,
        };
        let tls = uses_tls
            .then(|| AgentTlsConnector::new(without_port(host).trim_matches(['[', ']']), files));
        let request = Self {
            tls: tls.transpose()?,
            url: url.to_owned(),
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority
                .port_u16()
                .unwrap_or(if uses_tls { 443 } else { 80 }),
            authority: host.to_owned(),
            target: target.to_owned(),
            method: method.to_ascii_uppercase(),
            headers: headers
                .into_iter()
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

    /// Returns a request builder with the method, path and headers set.
    fn head(&self) -> http::request::Builder {
        let head = Request::builder()
            .method(self.method.as_str())
            .uri(self.target.as_str())
            .header(header::HOST, &self.authority);
        self.headers.iter().fold(head, |head, (name, value)| {
            head.header(name.as_str(), value.as_str())
        })
    }

    /// Sends the request and reads the whole response. On failure, returns a human-readable error message.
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
            .header(EXPLAIN_HEADER, mark)
            .body(client::complete_body(Bytes::new()))
            .map_err(std::io::Error::other)?;
        let stream = client::tcp(&self.host, self.port).await?;
        let response = match &self.tls {
            Some(tls) => {
                client::send_over(
                    tls.connect(stream)
                        .await
                        .map_err(|error| handshake_error(&error))?,
                    request,
                )
                .await?
            }
            None => client::send_over(stream, request).await?,
        };
        let (parts, mut body) = response.into_parts();
        // Drain the body, because proxies record a request only after its response is complete.
        while let Some(frame) = body.frame().await {
            frame.map_err(std::io::Error::other)?;
        }
        let text = |name: &str| {
            parts
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
                .to_owned()
        };
        Ok(LiveResponse {
            status: parts.status.as_u16(),
            reason: text("x-weft-reason"),
            location: if parts.status.is_redirection() {
                text("location")
            } else {
                String::new()
            },
        })
    }

    /// Returns `true` if following a redirect to `location` would repeat the same request.
    fn is_redirect_loop(&self, location: &str) -> bool {
        let is_https = |(name, value): &(String, String)| {
            name.eq_ignore_ascii_case("x-forwarded-proto") && value == "https"
        };
        let (scheme, default_port) = if self.tls.is_some() || self.headers.iter().any(is_https) {
            ("https", ":443")
        } else {
            ("http", ":80")
        };
        let own = format!(
            "{scheme}://{}{}",
            self.authority
                .trim_end_matches(default_port)
                .to_ascii_lowercase(),
            self.target
        );
        // Only check GET and HEAD, because redirecting a POST to the same URL is normal.
        matches!(self.method.as_str(), "GET" | "HEAD")
            && (location == own || location == self.target)
    }

    /// Finds the local proxy that listens for the URL's host and port.
    fn upstream(&self, proxies: &[LiveRequestProxy]) -> Option<UpstreamListener> {
        let address = match self.host.as_str() {
            "localhost" => IpAddr::from([127, 0, 0, 1]),
            host => host.parse().ok()?,
        };
        let address = SocketAddr::new(address, self.port).to_string();
        proxies.iter().find_map(|proxy| {
            let upstream = proxy
                .upstreams
                .iter()
                .find(|upstream| upstream.bind == address)?;
            Some(UpstreamListener {
                source: proxy.service.clone(),
                destination: upstream.name.clone(),
            })
        })
    }
}

fn without_port(authority: &str) -> &str {
    let split = authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    split.map_or(authority, |(host, _)| host)
}

/// Appends likely causes to a TLS handshake error.
fn handshake_error(error: &std::io::Error) -> std::io::Error {
    let cause = match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "; the server's chain lacks an intermediate certificate, or its CA is not trusted here (-url-ca-file)"
        }
        Some(rustls::Error::InvalidMessage(_)) => "; this port does not use TLS, so try http://",
        Some(_) => "",
        None => {
            "; the port may expect plain HTTP or the PROXY protocol, or have no certificate for this host"
        }
    };
    std::io::Error::other(format!("{HANDSHAKE_FAILED}: {error}{cause}"))
}

/// Sends the request and explains the call. The outcome of the request determines the exit code.
pub(super) async fn explain(
    client: &AgentHttpClient,
    request: &LiveRequest,
    from: Option<String>,
) -> CliResult {
    let upstream = local_upstream(client, request).await;
    // Restrict the tap to the source service if it is known, because that requires fewer permissions.
    let source = from
        .clone()
        .or_else(|| Some(upstream.as_ref()?.source.clone()))
        .map(|source| ("source", source));
    let marked = [("marked", String::new())];
    let mut tap = RequestTapReader::new(client, marked.into_iter().chain(source).collect());
    observation::note_missing(&tap.start().await?);
    let clock = SystemClock::new();
    let response = request.send(tap.id()).await;
    let took = clock.monotonic();
    let records = recorded_requests(&mut tap).await?;
    let (recorded, recorded_json): (Vec<_>, Vec<_>) = records
        .into_iter()
        .map(|record| (record.request, record.json))
        .unzip();
    // For gateways, include the port in the host, because the port selects the listener.
    let host = match upstream {
        Some(_) => request.authority.clone(),
        None => format!("{}:{}", without_port(&request.authority), request.port),
    };
    let called = upstream.or_else(|| called_upstream(&recorded));
    // If the destination is hidden or unknown, the servers can still determine the gateway's route from the source.
    let called = called
        .filter(|called| called.destination != HIDDEN)
        .or_else(|| {
            Some(UpstreamListener {
                source: from.filter(|_| response.is_ok())?,
                destination: UNKNOWN_DESTINATION.to_owned(),
            })
        });
    let explanation = match &called {
        None => Value::Null,
        Some(called) => match explain_call(client, request, &host, called).await {
            Ok(explanation) => explanation,
            Err(failure) => {
                note!("cannot explain the call: {failure}");
                Value::Null
            }
        },
    };
    let (status, reason, error) = match &response {
        Ok(response) => (response.status, response.reason.as_str(), ""),
        Err(error) => (0, "", error.as_str()),
    };
    let location = response.as_ref().map_or("", |response| &response.location);
    let is_loop = request.is_redirect_loop(location);
    match client.format() {
        OutputFormat::Json => output::json(&json!({
            "Method": request.method, "URL": request.url, "Status": status, "Reason": reason, "Error": error,
            "TookMicros": u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            "Location": location, "RedirectLoop": is_loop, "Requests": recorded_json, "Explanation": explanation,
        }))?,
        OutputFormat::Table => {
            let outcome = outcome(status.into(), &format!("{reason}{error}"), took);
            output::line(format!("{} {}: {outcome}", request.method, request.url))?;
            output::line("")?;
            if is_loop {
                output::line(format!(
                    "Redirect loop: the response redirects to the same URL, {location}. If a load balancer terminates TLS, it must set X-Forwarded-Proto and be in the gateway's trusted_proxies."
                ))?;
                output::line("")?;
            } else if !location.is_empty() {
                output::line(format!("The response redirects to {location}"))?;
                output::line("")?;
            }
            if !recorded.is_empty() {
                output::text(recorded_text(&recorded))?;
            } else if !error.starts_with(HANDSHAKE_FAILED) {
                output::text(unrecorded_text(status, reason))?;
            }
            if !explanation.is_null() {
                output::bytes(explanation::text(&client::decode(&explanation)?).as_bytes())?;
            }
        }
    }
    // Succeed only if the application itself responded with a non-5xx status and there is no redirect loop.
    match status {
        1..500 if reason.is_empty() && !is_loop => Ok(()),
        _ => Err(CliFailure::exit_with(CliExit::Negative as u8)),
    }
}

/// Returns the upstream that the URL routes to. Returns `None` if the agent is not local or the token may not list its
/// proxies.
async fn local_upstream(
    client: &AgentHttpClient,
    request: &LiveRequest,
) -> Option<UpstreamListener> {
    if !client.is_on_this_machine() {
        return None;
    }
    let proxies = client
        .get_in_all_namespaces("/v1/agent/connect/proxies", &[])
        .await
        .ok()?;
    request.upstream(&client::decode::<Vec<_>>(&proxies).ok()?)
}

/// Polls for the tap records of the outbound and inbound proxies. Gives up after a few seconds, because a failed
/// request may be recorded by only one proxy.
async fn recorded_requests(tap: &mut RequestTapReader<'_>) -> Result<Vec<TapRecord>, CliFailure> {
    let mut recorded: Vec<TapRecord> = Vec::new();
    for _ in 0..observation::READS_MAX {
        let page = tap.read().await?;
        recorded.extend(TapRecord::all_in(&page)?);
        let has_side = |outbound: bool| {
            recorded
                .iter()
                .any(|record| record.request.outbound == outbound)
        };
        if has_side(true) && has_side(false) {
            break;
        }
        tokio::time::sleep(observation::READ_INTERVAL).await;
    }
    // List the caller's proxy first.
    recorded.sort_by_key(|record| !record.request.outbound);
    Ok(recorded)
}

fn called_upstream(recorded: &[TappedRequestEntry]) -> Option<UpstreamListener> {
    let first = recorded.first()?;
    Some(UpstreamListener {
        source: first.source.clone(),
        destination: first.destination.clone(),
    })
}

async fn explain_call(
    client: &AgentHttpClient,
    request: &LiveRequest,
    host: &str,
    called: &UpstreamListener,
) -> Result<Value, CliFailure> {
    let headers = request.headers.iter();
    let headers: Vec<String> = headers
        .map(|(name, value)| format!("{name}:{value}"))
        .chain([format!("host:{host}")])
        .collect();
    let mut query = vec![
        ("source", called.source.as_str()),
        ("destination", called.destination.as_str()),
        ("method", request.method.as_str()),
        ("path", request.target.as_str()),
    ];
    query.extend(headers.iter().map(|header| ("header", header.as_str())));
    let question = format!("{} calls {}", called.source, called.destination);
    explanation::fetch(client, &question, "/v1/agent/explain/call", &query).await
}

/// Formats the status, duration and reason of a request.
fn outcome(status: u32, reason: &str, took: Duration) -> String {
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

/// Returns a message that explains why no proxy recorded the request.
fn unrecorded_text(status: u16, reason: &str) -> String {
    if status == 0 {
        "No proxy reported the request. If the port is open, check whether it expects TLS, a client certificate or the PROXY protocol.\n".to_owned()
    } else if reason.is_empty() {
        "No proxy reported the request. Either the URL does not point to a proxy, or that proxy does not record requests: its protocol is tcp, it is Envoy, or it is a gateway of an older version.\n".to_owned()
    } else {
        let command = ShellCommand::new("weft explain").arg(reason);
        format!("A proxy sent this response, but did not report the request. See: {command}\n")
    }
}

/// Renders one paragraph per proxy, listing the decisions that the proxy made.
fn recorded_text(recorded: &[TappedRequestEntry]) -> String {
    let mut lines = Vec::new();
    for request in recorded {
        let TappedRequestEntry {
            node,
            source,
            destination,
            ..
        } = request;
        let call = if !request.outbound {
            format!("{destination} on {node} is called by {source}")
        } else if destination == UNKNOWN_DESTINATION
            || destination == HIDDEN && request.reason.starts_with("gateway.")
        {
            format!("{source} on {node} responds itself")
        } else {
            format!("{source} on {node} calls {destination}")
        };
        let took = Duration::from_micros(request.took_micros);
        lines.push(format!(
            "{call}: {}",
            outcome(request.status, &request.reason, took)
        ));
        if recorded
            .first()
            .is_some_and(|first| first.path != request.path)
        {
            lines.push(format!("  path after the rewrite: {}", request.path));
        }
        lines.extend(request.trail.iter().map(|step| format!("  {step}")));
    }
    printable_lines(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(url: &str) -> LiveRequest {
        LiveRequest::new(url, "get", &["x-a:b:c".to_owned()], None).unwrap()
    }

    #[test]
    fn url_is_parsed_into_host_port_and_target() {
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
        for url in ["ftp://db/", "http://", "http://a b/"] {
            assert!(LiveRequest::new(url, "GET", &[], None).is_err(), "{url}");
        }
        assert!(LiveRequest::new("http://db/", "G T", &[], None).is_err());
    }

    #[test]
    fn upstream_port_identifies_source_and_destination() {
        let proxies = json!([
            {"Service": "api", "Upstreams": [{"Name": "db", "Bind": "127.0.0.1:5001"}]},
            {"Service": "web", "Upstreams": [{"Name": "db", "Bind": "127.0.0.1:5000"}]},
        ]);
        let proxies: Vec<LiveRequestProxy> = client::decode(&proxies).unwrap();
        let web = UpstreamListener {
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
    fn output_shows_decisions_of_both_proxies() {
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
        let parse = |record: Value| client::decode(&record).unwrap();
        assert_eq!(recorded_text(&recorded.map(parse)), expected);
        assert!(unrecorded_text(308, "gateway.redirect").starts_with("A proxy sent"));
        let rewritten =
            recorded_text(&[json!({"Path": "/v1/a"}), json!({"Path": "//a"})].map(parse));
        assert!(rewritten.ends_with("path after the rewrite: //a\n"));
    }

    #[test]
    fn redirect_to_same_url_is_detected_as_loop() {
        assert!(request("http://shop:80/a").is_redirect_loop("http://shop/a"));
        assert!(!request("http://shop/a").is_redirect_loop("https://shop/a"));
        let headers = ["Host:shop", "X-Forwarded-Proto:https"].map(str::to_owned);
        let forwarded = LiveRequest::new("http://127.0.0.1:8080/a", "GET", &headers, None).unwrap();
        assert!(forwarded.is_redirect_loop("https://shop/a"));
    }

    #[test]
    fn unknown_issuer_error_suggests_missing_intermediate_certificate() {
        let error =
            std::io::Error::other(rustls::Error::from(rustls::CertificateError::UnknownIssuer));
        assert!(handshake_error(&error).to_string().contains("intermediate"));
    }
}
