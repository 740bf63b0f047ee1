//! Runs an HTTP check.
//!
//! The request, redirect handling and output format match Consul. Requests are not retried, and connections are not
//! reused.
//!
//! See the Consul docs, "Health check configuration reference".

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, LOCATION, PROXY_AUTHORIZATION, USER_AGENT,
};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::ext::ReasonPhrase;
use weft_config::definition::CheckStatus;
use weft_config::definition::{HttpCheck, MATCHED_BODY_BYTES, TIMEOUT_DEFAULT};

use super::address_guard;
use super::connector::CheckConnector;
use super::dial::connect_unless_refused;
use super::http_url::{credentials, resolve, without_password};
use super::output::truncate_output;

/// Maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 10;
/// Maximum bytes of the response body to read; only the first few are kept as output.
const BODY_MAX_BYTES: usize = 1024 * 1024;
/// Maximum time for reading the body. Some responses never end, and the status is already known.
const BODY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Headers that are not sent to another host after a redirect.
const SECRET_HEADERS: [HeaderName; 4] = [
    AUTHORIZATION,
    COOKIE,
    PROXY_AUTHORIZATION,
    HeaderName::from_static("x-consul-token"),
];

/// Sends the request and returns the resulting status and output. `output_max` is the maximum number of body bytes
/// to keep. The caller cancels this future at the check's timeout.
pub async fn run(
    check: &HttpCheck,
    output_max: usize,
    check_connector: &CheckConnector,
) -> (CheckStatus, String) {
    let method = if check.method.is_empty() {
        "GET"
    } else {
        &check.method
    };
    let url = without_password(&check.url);
    match fetch(check, method, output_max, check_connector).await {
        Ok(answer) => {
            let complete = answer.body_failure.map_or(Ok(&answer.body[..]), Err);
            let verdict = check.expectation.judge(answer.status.as_u16(), complete);
            let cause = verdict.cause.map(|cause| format!(" ({cause})"));
            let cause = cause.unwrap_or_default();
            let body = String::from_utf8_lossy(&answer.body);
            let body = truncate_output(&body, output_max, answer.body_size);
            let line = answer.status_line;
            (
                verdict.status,
                format!("HTTP {method} {url}: {line}{cause} Output: {body}"),
            )
        }
        Err(error) => (
            CheckStatus::Critical,
            format!("{} {url:?}: {error}", go_verb(method)),
        ),
    }
}

/// Converts `GET` to `Get`, because Consul's error messages (from Go) have that form.
fn go_verb(method: &str) -> String {
    let (first, rest) = method.split_at(method.len().min(1));
    format!("{first}{}", rest.to_lowercase())
}

struct HttpCheckResponse {
    status: StatusCode,
    status_line: String,
    /// The first bytes of the body.
    body: Vec<u8>,
    /// Number of body bytes received.
    body_size: usize,
    /// Why the body is incomplete, unless it ended properly or reached the size limit.
    body_failure: Option<&'static str>,
}

/// A single request made by a check, either the initial request or a request that follows a redirect.
struct HttpCheckRequest {
    uri: Uri,
    method: Method,
    body: Bytes,
    /// Address of the host that sent the redirect; `None` for the first request.
    redirected_by: Option<IpAddr>,
    /// True if the host differs from the host in the check definition, in which case credentials must not be sent.
    is_other_host: bool,
}

async fn fetch(
    check: &HttpCheck,
    method: &str,
    output_max: usize,
    check_connector: &CheckConnector,
) -> Result<HttpCheckResponse, String> {
    let began = tokio::time::Instant::now();
    let uri: Uri = weft_base::url::with_host(&check.url)
        .parse()
        .map_err(|error| format!("invalid URL: {error}"))?;
    let first_host = uri.host().unwrap_or_default().to_owned();
    let own = credentials(&uri);
    let mut hop = HttpCheckRequest {
        uri,
        method: Method::from_bytes(method.as_bytes()).map_err(|error| error.to_string())?,
        body: Bytes::from(check.body.clone()),
        redirected_by: None,
        is_other_host: false,
    };
    for _ in 0..=REDIRECTS_MAX {
        let own = own.as_ref().filter(|_| !hop.is_other_host);
        let (response, peer) = exchange(check, &hop, own, check_connector).await?;
        let next = if check.disable_redirects || check.expectation.lists_redirect() {
            None
        } else {
            redirect(&hop.uri, &response)
        };
        let Some(next) = next else {
            // Stop reading the body at 90 % of the timeout, so that the result is returned before the caller
            // cancels.
            let limit = match check.schedule.timeout {
                Duration::ZERO => TIMEOUT_DEFAULT,
                written => written,
            };
            let left = (limit * 9 / 10).saturating_sub(began.elapsed());
            return Ok(read(response, BodyLimits::of(check, output_max, left)).await);
        };
        let keeps_method = matches!(response.status().as_u16(), 307 | 308);
        if !keeps_method && hop.method != Method::HEAD {
            hop.method = Method::GET;
            hop.body = Bytes::new();
        }
        hop.uri = next?;
        hop.redirected_by = Some(peer);
        hop.is_other_host |= hop.uri.host() != Some(&first_host);
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

/// Returns the target of a redirect; `None` if the response is not a redirect.
fn redirect(from: &Uri, response: &Response<Incoming>) -> Option<Result<Uri, String>> {
    if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
        return None;
    }
    let location = response.headers().get(LOCATION)?.as_bytes();
    let text = String::from_utf8_lossy(location);
    let next =
        || resolve(from, &text).ok_or_else(|| format!("failed to parse Location header {text:?}"));
    (!text.is_empty()).then(next)
}

/// Sends a single request. `own` holds the credentials from the check's URL, if they may be sent to this host.
async fn exchange(
    check: &HttpCheck,
    hop: &HttpCheckRequest,
    own: Option<&HeaderValue>,
    check_connector: &CheckConnector,
) -> Result<(Response<Incoming>, IpAddr), String> {
    let host = hop.uri.host().unwrap_or_default();
    let secure = hop.uri.scheme() == Some(&Scheme::HTTPS);
    let port = hop.uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
    let refuse = |to: SocketAddr| match hop.redirected_by {
        None => check_connector.refusal(to),
        Some(from) => address_guard::redirect_refusal(from, to.ip())
            .map(|what| format!("refused to follow a redirect to {to}: it is {what}")),
    };
    let stream = connect_unless_refused(&format!("{host}:{port}"), refuse).await?;
    let peer = stream.peer_addr().map_err(|error| error.to_string())?.ip();
    let request = request(check, hop, own)?;
    let response = if secure {
        let stream = check_connector
            .secure(stream, &check.tls, host, &[])
            .await?;
        weft_outbound::exchange(Box::new(stream), request).await?
    } else {
        weft_outbound::exchange(Box::new(stream), request).await?
    };
    Ok((response, peer))
}

fn request(
    check: &HttpCheck,
    hop: &HttpCheckRequest,
    own: Option<&HeaderValue>,
) -> Result<Request<Full<Bytes>>, String> {
    let mut headers = HeaderMap::new();
    for (name, values) in &check.header {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| error.to_string())?;
        if hop.is_other_host && (name == HOST || SECRET_HEADERS.contains(&name)) {
            continue;
        }
        for value in values {
            headers.append(
                name.clone(),
                HeaderValue::from_str(value).map_err(|error| error.to_string())?,
            );
        }
    }
    if !headers.contains_key(AUTHORIZATION)
        && let Some(value) = credentials(&hop.uri).or_else(|| own.cloned())
    {
        headers.insert(AUTHORIZATION, value);
    }
    let authority = hop
        .uri
        .authority()
        .map_or("", |authority| authority.as_str());
    let authority = authority
        .rsplit_once('@')
        .map_or(authority, |(_, host)| host);
    let defaults = [
        (HOST, authority),
        (USER_AGENT, "Consul Health Check"),
        (ACCEPT, "text/plain, text/*, */*"),
    ];
    for (name, value) in defaults {
        if !headers.contains_key(&name) {
            headers.insert(
                name,
                HeaderValue::from_str(value).map_err(|error| error.to_string())?,
            );
        }
    }
    if !hop.body.is_empty() && !headers.contains_key(CONTENT_TYPE) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let path = weft_base::url::request_target(hop.uri.path(), hop.uri.query());
    let mut request = Request::new(Full::new(hop.body.clone()));
    *request.method_mut() = hop.method.clone();
    *request.uri_mut() = path.parse().map_err(|_| format!("invalid path {path:?}"))?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// How much of a response body is read.
#[derive(Clone, Copy)]
struct BodyLimits {
    /// Number of bytes to keep.
    kept: usize,
    /// Number of bytes after which reading stops.
    read: usize,
    wait: Duration,
}

impl BodyLimits {
    /// `left` is the time until the check must have a result.
    fn of(check: &HttpCheck, output_max: usize, left: Duration) -> Self {
        if check.expectation.needs_body() {
            Self {
                kept: MATCHED_BODY_BYTES,
                read: MATCHED_BODY_BYTES,
                wait: left,
            }
        } else {
            Self {
                kept: output_max,
                read: BODY_MAX_BYTES,
                wait: left.min(BODY_WAIT_MAX),
            }
        }
    }
}

/// Returns the response with the part of its body that is received within the limits.
async fn read(response: Response<Incoming>, limits: BodyLimits) -> HttpCheckResponse {
    let status = response.status();
    let reason = response
        .extensions()
        .get::<ReasonPhrase>()
        .and_then(|reason| std::str::from_utf8(reason.as_bytes()).ok())
        .or(status.canonical_reason())
        .unwrap_or_default();
    let status_line = format!("{} {reason}", status.as_u16())
        .trim_end()
        .to_owned();
    let mut incoming = response.into_body();
    let mut body = Vec::new();
    let mut body_size = 0;
    let reading = async {
        while body_size < limits.read {
            let frame = match incoming.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(_)) => return Some("body ended early"),
                None => break,
            };
            if let Some(data) = frame.data_ref() {
                let wanted = limits.kept.saturating_sub(body.len()).min(data.len());
                body.extend_from_slice(&data[..wanted]);
                body_size += data.len();
            }
        }
        None
    };
    let body_failure = tokio::time::timeout(limits.wait, reading).await;
    let body_failure = body_failure.unwrap_or(Some("body did not end within the timeout"));
    HttpCheckResponse {
        status,
        status_line,
        body,
        body_size,
        body_failure,
    }
}
