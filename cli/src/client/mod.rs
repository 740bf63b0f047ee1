//! HTTP client used by all commands that call an agent.
//!
//! Resolves the agent's address (from flags, then `WEFT_*`, then `CONSUL_*`), opens one connection per request, and
//! maps response statuses to exit codes. Requests are never retried, because they may not be idempotent.
//!
//! See "Commands: environment variables" in Consul's documentation.

mod empty_results;
mod settings;
mod tls;
mod typed;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use weft_base::terminal::printable_line;
use weft_proto::migration::CLUSTER_HEADER;
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default};

use empty_results::EmptyResultTracker;
pub(crate) use settings::AgentAddress;
pub use settings::ClientArgs;
use settings::ClientSettings;
pub(crate) use tls::{AgentTlsConnector, TlsFiles};
pub use typed::decode;
pub(crate) use warnings::print_warning_headers;

use super::failure::{AGENT_ANSWERED, CliExit, CliFailure};
use super::output::OutputFormat;

/// Body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, std::io::Error>;

/// Maximum size of a buffered response body. Snapshots are streamed, so the limit does not apply to them.
const RESPONSE_MAX_BYTES: usize = 1 << 30;
/// Maximum number of bytes to read from the body of an error response.
const ERROR_BODY_MAX_BYTES: usize = 1 << 20;
/// Timeout for connecting to an agent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Error message returned while the cluster has no leader.
const NO_LEADER_MESSAGE: &str = "No cluster leader";
/// Prefix of the error message for an endpoint that the agent or its server does not support.
const UNKNOWN_PATH: &str = "Invalid URL path";
/// Characters to escape in query parameters: everything except the unreserved characters of RFC 3986.
const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Characters to escape in a path. Slashes are not escaped.
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_QUERY.remove(b'/');

/// HTTP client for a single agent.
#[derive(Clone)]
pub struct AgentHttpClient {
    settings: ClientSettings,
    /// The cluster that should serve requests during a migration. If `None`, the cluster that owns the data serves
    /// them.
    cluster: Option<&'static str>,
    /// Shared between clones, so that all requests of a command are tracked together.
    empty_results: Arc<EmptyResultTracker>,
}

/// A fully buffered response.
pub struct AgentResponse {
    pub status: StatusCode,
    pub headers: http::HeaderMap,
    pub(crate) body: Bytes,
    /// True if the request included a token.
    sent_token: bool,
    /// True if the request was denied and the token value is the path of an existing file.
    token_is_file_name: bool,
    /// True if the agent's address includes a path prefix.
    has_path_prefix: bool,
}

/// Ordered query parameters. A parameter with an empty value is sent without `=`.
pub type QueryParameters<'a> = &'a [(&'a str, &'a str)];

impl AgentHttpClient {
    pub(crate) fn new(args: &ClientArgs) -> Result<Self, CliFailure> {
        // Convert non-UTF-8 values lossily, so that they fail validation instead of being treated as unset.
        let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
        Ok(Self {
            settings: ClientSettings::resolve(args, &variable)?,
            cluster: None,
            empty_results: Arc::default(),
        })
    }

    /// Returns a copy of this client that sets [`CLUSTER_HEADER`] to `cluster` on each request.
    pub(crate) fn for_cluster(&self, cluster: &'static str) -> Self {
        Self {
            cluster: Some(cluster),
            ..self.clone()
        }
    }

    /// Returns the namespace selected with `-namespace`. `*` selects all namespaces.
    pub fn namespace(&self) -> &str {
        let given = self.settings.namespace.as_deref();
        given
            .filter(|name| !is_default(name))
            .unwrap_or(DEFAULT_NAMESPACE)
    }

    /// Returns `true` if `-namespace` or its environment variable is set.
    pub(crate) fn has_explicit_namespace(&self) -> bool {
        self.settings
            .namespace
            .as_ref()
            .is_some_and(|name| !name.is_empty())
    }

    /// Returns the datacenter selected with `-datacenter`.
    pub(crate) fn datacenter(&self) -> Option<&str> {
        self.settings.datacenter.as_deref()
    }

    /// Returns a copy of this client that allows stale reads. Any server can serve them, even if there is no leader.
    #[must_use]
    pub(crate) fn with_stale_reads(&self) -> Self {
        let mut client = self.clone();
        client.settings.stale = true;
        client
    }

    /// Returns a notice that the output covers only one agent, for commands that support `-cluster`.
    pub fn single_agent_notice(&self, what: &str) -> String {
        format!(
            "this shows only the {what} of the agent at {}; add -cluster for all agents",
            self.address()
        )
    }

    /// Returns an explanation if all reads of this command were empty and ACLs may be the cause.
    pub(crate) fn empty_result_explanation(&self) -> Option<&'static str> {
        self.empty_results.explanation()
    }

    /// Returns a copy of this client that uses `namespace`.
    #[must_use]
    pub fn in_namespace(&self, namespace: &str) -> Self {
        let mut client = self.clone();
        client.settings.namespace = (!is_default(namespace)).then(|| namespace.to_owned());
        client
    }

    /// Returns a copy of this client that sends no namespace. Use it for resources that are not namespaced, such as
    /// nodes and KV keys, and for requests that already contain namespace-qualified names.
    #[must_use]
    pub fn without_namespace(&self) -> Self {
        self.in_namespace(DEFAULT_NAMESPACE)
    }

    /// Returns a copy of this client that uses the namespace of the service key `key`.
    #[must_use]
    pub fn in_namespace_of(&self, key: &str) -> Self {
        self.in_namespace(ServiceName::parse(key).namespace())
    }

    /// Converts a name or ID argument to a namespace-qualified key. `db` is resolved in the namespace selected with
    /// `-namespace`, and `shop/db` in `shop`.
    pub fn key(&self, text: &str) -> String {
        if text.is_empty() {
            String::new()
        } else {
            ServiceName::parse_in(self.namespace(), text)
                .key()
                .into_owned()
        }
    }

    /// Fetches a list across all namespaces. Falls back to the `default` namespace for Consul and older agents, which
    /// reject the wildcard.
    pub async fn get_in_all_namespaces(
        &self,
        path: &str,
        query: QueryParameters<'_>,
    ) -> Result<Value, CliFailure> {
        let of_all = self.in_namespace(WILDCARD);
        let answer = of_all.send(Method::GET, path, query, Bytes::new()).await?;
        match answer.status {
            StatusCode::OK => answer.json(),
            StatusCode::BAD_REQUEST => self.without_namespace().get(path, query).await,
            _ => Err(answer.failure_of_status()),
        }
    }

    pub(crate) fn address(&self) -> &AgentAddress {
        &self.settings.target
    }

    /// Returns `true` if the address has a path prefix, which means that the host is a reverse proxy in front of the
    /// agent.
    pub fn is_behind_reverse_proxy(&self) -> bool {
        !self.settings.target.path_prefix().is_empty()
    }

    pub fn format(&self) -> OutputFormat {
        self.settings.format
    }

    /// Returns `true` if the agent runs on this machine, so that its addresses can be probed locally.
    pub fn is_on_this_machine(&self) -> bool {
        match &self.settings.target {
            AgentAddress::Unix(_) => true,
            AgentAddress::Tcp { .. } if self.is_behind_reverse_proxy() => false,
            // Binding succeeds only if the address is local.
            AgentAddress::Tcp { host, .. } => std::net::UdpSocket::bind((host.as_str(), 0)).is_ok(),
        }
    }

    /// Returns the agent's host name or IP address, or `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        match &self.settings.target {
            AgentAddress::Unix(_) => None,
            AgentAddress::Tcp { host, .. } => Some(host.as_str()),
        }
    }

    /// Returns the ACL token that is sent with every request.
    pub fn token(&self) -> Option<&str> {
        self.settings.token.as_deref()
    }

    /// Sends a GET request and parses the JSON response. Returns an error for a non-2xx status.
    pub async fn get(&self, path: &str, query: QueryParameters<'_>) -> Result<Value, CliFailure> {
        self.call(Method::GET, path, query, Bytes::new())
            .await?
            .json()
    }

    /// Sends a PUT request. Returns an error for a non-2xx status.
    pub async fn put(
        &self,
        path: &str,
        query: QueryParameters<'_>,
        body: impl Into<Bytes>,
    ) -> Result<AgentResponse, CliFailure> {
        self.call(Method::PUT, path, query, body.into()).await
    }

    /// Sends a request. Returns an error for a non-2xx status.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: Bytes,
    ) -> Result<AgentResponse, CliFailure> {
        let answer = self.send(method, path, query, body).await?;
        if answer.status.is_success() {
            Ok(answer)
        } else {
            Err(answer.failure_of_status())
        }
    }

    /// Sends a request and returns the response regardless of its status.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: Bytes,
    ) -> Result<AgentResponse, CliFailure> {
        let is_read = method == Method::GET;
        let response = self
            .stream(method, path, query, complete_body(body))
            .await?;
        let (parts, body) = response.into_parts();
        let collected = http_body_util::Limited::new(body, RESPONSE_MAX_BYTES)
            .collect()
            .await;
        let body = collected
            .map_err(|error| self.connection_failure(&error_with_causes(&*error)))?
            .to_bytes();
        let response = AgentResponse {
            status: parts.status,
            headers: parts.headers,
            body,
            sent_token: self.token().is_some(),
            token_is_file_name: parts.status == StatusCode::FORBIDDEN
                && self
                    .token()
                    .is_some_and(|token| std::path::Path::new(token).is_file()),
            has_path_prefix: self.is_behind_reverse_proxy(),
        };
        self.empty_results.record(is_read, path, &response);
        Ok(response)
    }

    /// Sends a request, streaming the request and response bodies. Returns an error for a non-2xx status.
    pub async fn open(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: RequestBody,
    ) -> Result<Incoming, CliFailure> {
        let response = self.stream(method, path, query, body).await?;
        let (parts, body) = response.into_parts();
        if parts.status.is_success() {
            return Ok(body);
        }
        let text = http_body_util::Limited::new(body, ERROR_BODY_MAX_BYTES);
        // Ignore errors while reading the body, because the status is still worth reporting.
        let text = text.collect().await.map(|all| all.to_bytes());
        let text = String::from_utf8_lossy(&text.unwrap_or_default())
            .trim()
            .to_owned();
        Err(failure(parts.status, &text, self.token().is_some()))
    }

    /// Sends a request, streaming the request and response bodies. Returns the response regardless of its status.
    async fn stream(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: RequestBody,
    ) -> Result<Response<Incoming>, CliFailure> {
        let prints_warnings = !warnings::describes_stored_entries(&method, path);
        let request = self.request(method, path, query, body)?;
        let connecting = async {
            match &self.settings.target {
                AgentAddress::Tcp {
                    host,
                    port,
                    tls: None,
                    ..
                } => send_over(tcp(host, *port).await?, request).await,
                AgentAddress::Tcp {
                    host,
                    port,
                    tls: Some(tls),
                    ..
                } => send_over(tls.connect(tcp(host, *port).await?).await?, request).await,
                AgentAddress::Unix(path) => {
                    send_over(
                        weft_base::platform::async_unix::UnixStream::connect(path).await?,
                        request,
                    )
                    .await
                }
            }
        };
        let response = connecting
            .await
            .map_err(|error: std::io::Error| self.connection_failure(&error_with_causes(&error)))?;
        if prints_warnings {
            print_warning_headers(response.headers());
        }
        Ok(response)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: RequestBody,
    ) -> Result<Request<RequestBody>, CliFailure> {
        let common = self.settings.query();
        let mut uri = self.settings.target.path_prefix().to_owned();
        uri.extend(utf8_percent_encode(path, ESCAPED_IN_PATH));
        let all = query
            .iter()
            .copied()
            .chain(common.iter().map(|(name, value)| (*name, value.as_str())));
        for (nth, (name, value)) in all.enumerate() {
            uri.push(if nth == 0 { '?' } else { '&' });
            uri.extend(utf8_percent_encode(name, ESCAPED_IN_QUERY));
            if !value.is_empty() {
                uri.push('=');
                uri.extend(utf8_percent_encode(value, ESCAPED_IN_QUERY));
            }
        }
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header(header::HOST, self.settings.target.host());
        if let Some(token) = &self.settings.token {
            request = request.header("X-Consul-Token", token);
        }
        if let Some(cluster) = self.cluster {
            request = request.header(CLUSTER_HEADER, cluster);
        }
        if let Some(basic) = &self.settings.basic_auth {
            request = request.header(header::AUTHORIZATION, basic);
        }
        request
            .body(body)
            .map_err(|error| CliFailure::usage(format!("invalid request: {error}")))
    }

    fn connection_failure(&self, why: &str) -> CliFailure {
        let message = format!("cannot reach the agent at {}: {why}", self.settings.target);
        let hint = match self.settings.target {
            AgentAddress::Tcp { tls: None, .. } => {
                "is it running? Set its address with -http-addr or WEFT_HTTP_ADDR; use https:// for TLS"
            }
            AgentAddress::Tcp { tls: Some(_), .. } => {
                "is it an HTTPS port? Set the agent's CA with -ca-file or WEFT_CACERT"
            }
            AgentAddress::Unix(_) => {
                "is it running, and do you have permission to open the socket?"
            }
        };
        CliFailure::new(CliExit::Unreachable, message).hint(hint)
    }
}

/// Returns the length of `path` in bytes after percent-encoding.
pub(crate) fn escaped_path_length(path: &str) -> usize {
    utf8_percent_encode(path, ESCAPED_IN_PATH)
        .map(str::len)
        .sum()
}

/// Wraps in-memory bytes in a request body.
pub fn complete_body(body: Bytes) -> RequestBody {
    Full::new(body)
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Formats an error and its chain of causes, skipping duplicate messages.
pub(crate) fn error_with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = error.source();
    }
    text
}

/// Sends a single request over a new connection.
pub(crate) async fn send_over<S>(
    stream: S,
    request: Request<RequestBody>,
) -> std::io::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(std::io::Error::other)?;
    // The connection task exits once the request completes and the connection closes.
    tokio::spawn(connection);
    sender
        .send_request(request)
        .await
        .map_err(std::io::Error::other)
}

/// Connects within [`CONNECT_TIMEOUT`].
pub(crate) async fn tcp(host: &str, port: u16) -> std::io::Result<tokio::net::TcpStream> {
    let connecting = tokio::net::TcpStream::connect((host, port));
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl AgentResponse {
    /// Parses the body as JSON; an empty body is `null`.
    pub fn json(&self) -> Result<Value, CliFailure> {
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            CliFailure::new(
                CliExit::Internal,
                format!("the agent's answer is not JSON: {error}"),
            )
        })
    }

    /// Returns the body as a string, with surrounding whitespace trimmed.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Returns `true` if a KV read found no key, which is signalled by a 404 with an empty body. A 404 with a body
    /// indicates an unknown endpoint, for example because of a wrong path prefix in the agent's address.
    pub(crate) fn is_missing_key(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.body.is_empty()
    }

    /// Converts the response to an error.
    pub fn failure_of_status(&self) -> CliFailure {
        let failure = failure(self.status, &self.text(), self.sent_token).because(self.reason_id());
        if self.token_is_file_name {
            return failure
                .hint("the token is the name of a file; use -token-file or WEFT_HTTP_TOKEN_FILE");
        }
        if self.has_path_prefix && self.status == StatusCode::NOT_FOUND {
            return failure.hint(
                "the path in the agent's address is put before /v1; remove it unless a reverse \
                 proxy serves the API there",
            );
        }
        failure
    }
}

/// Converts an error response to a `CliFailure` with the matching exit code. `sent_token` is true if the request
/// included a token.
fn failure(status: StatusCode, text: &str, sent_token: bool) -> CliFailure {
    let exit = match status {
        _ if text.contains(NO_LEADER_MESSAGE) => CliExit::Unreachable,
        StatusCode::NOT_FOUND => CliExit::NotFound,
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => CliExit::Denied,
        StatusCode::CONFLICT => CliExit::Conflict,
        StatusCode::GATEWAY_TIMEOUT | StatusCode::REQUEST_TIMEOUT => CliExit::Timeout,
        _ => CliExit::Negative,
    };
    let shown = if text.is_empty() {
        status.canonical_reason().unwrap_or("no reason given")
    } else {
        text
    };
    // Preserve line breaks only in Consul-style multi-error messages and configuration reports. In other messages, a
    // line break can only be part of a user-supplied name.
    let is_list = shown
        .lines()
        .next()
        .is_some_and(|line| line.ends_with(" occurred:") || line.starts_with("error[WFT"));
    let shown = if is_list {
        shown.to_owned()
    } else {
        printable_line(shown)
    };
    let failure = CliFailure::new(
        exit,
        format!("{AGENT_ANSWERED} {}: {shown}", status.as_u16()),
    );
    match error_hint(status, text, sent_token) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Returns a hint for known errors if the message does not already include advice.
fn error_hint(status: StatusCode, text: &str, sent_token: bool) -> Option<&'static str> {
    let denied = status == StatusCode::FORBIDDEN;
    if text.contains(NO_LEADER_MESSAGE) {
        Some(
            "-stale reads without a leader; weft operator raft list-peers -stale shows the servers",
        )
    } else if text == "ACL support disabled" {
        Some("enable ACLs in the configuration of all agents: acl { enabled = true }")
    } else if text.contains("must be bootstrapped") {
        Some("create the first token with weft acl bootstrap")
    } else if text.contains("parameter: \"ns\" - ") {
        Some(
            "keys, sessions and tokens are in no namespace, and older agents have none: unset CONSUL_NAMESPACE, or use -namespace=default",
        )
    } else if text.starts_with(UNKNOWN_PATH) {
        Some(
            "the agent, or the server that it asked, is older than this command: upgrade all servers, then this agent",
        )
    } else if denied && !sent_token && !text.contains("CONSUL_HTTP_TOKEN") {
        Some("the request had no token: export CONSUL_HTTP_TOKEN=SECRET, or use -token-file")
    } else if denied && text.ends_with("ACL not found") {
        Some("there is no such token: it was deleted, has expired, or belongs to another cluster")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_values_are_escaped_byte_by_byte() {
        let path = utf8_percent_encode("/v1/kv/a b/é//", ESCAPED_IN_PATH);
        assert_eq!(path.to_string(), "/v1/kv/a%20b/%C3%A9//");
        let value = utf8_percent_encode("a/b&c=d+e-._~", ESCAPED_IN_QUERY);
        assert_eq!(value.to_string(), "a%2Fb%26c%3Dd%2Be-._~");
    }

    #[test]
    fn response_status_maps_to_exit_code() {
        for (status, text, expected) in [
            (500, "No cluster leader", "unreachable"),
            (403, "", "denied"),
            (404, "x", "not_found"),
            (500, "boom", "negative"),
        ] {
            let failure = failure(StatusCode::from_u16(status).unwrap(), text, true);
            assert!(
                format!("{failure:?}").contains(&format!("exit_name: {expected:?}")),
                "{failure:?}"
            );
        }
    }

    #[test]
    fn unknown_endpoint_error_suggests_upgrade() {
        let text = "Invalid URL path: not a recognized HTTP API endpoint";
        let hint = error_hint(StatusCode::NOT_FOUND, text, true);
        assert!(hint.unwrap_or_default().contains("upgrade all servers"));
        assert_eq!(
            error_hint(StatusCode::NOT_FOUND, "no such canary", true),
            None
        );
    }

    #[test]
    fn denied_request_without_token_suggests_setting_token() {
        let denied = |text, sent_token| {
            let hint = error_hint(StatusCode::FORBIDDEN, text, sent_token);
            hint.unwrap_or_default()
        };
        assert!(denied("Permission denied", false).contains("export CONSUL_HTTP_TOKEN="));
        assert_eq!(denied("Permission denied", true), "");
        // No hint is added if the agent's message already explains how to send a token.
        let explained =
            "Permission denied: … Send one with -token, CONSUL_HTTP_TOKEN or the header";
        assert_eq!(denied(explained, false), "");
        assert!(denied("ACL not found", true).contains("has expired"));
    }
}
