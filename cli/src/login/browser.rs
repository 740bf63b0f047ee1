//! Browser-based login with OpenID Connect.
//!
//! Listens on a local address for the provider's redirect, and accepts only the redirect that belongs to this login
//! attempt. See RFC 8252 §7.3.

use std::cell::RefCell;
use std::convert::Infallible;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use weft_base::platform::URL_OPENER;
use weft_proto::ids::new_uuid;

use super::post;
use crate::client::{AgentHttpClient, decode};
use crate::failure::{CliExit, CliFailure};

/// Timeout for completing the login at the provider. Pending logins expire on the servers after the same duration.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for reading the request headers from a browser.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent browser connections. Browsers may open speculative connections that they never use.
const CONNECTIONS_MAX: usize = 16;
const CALLBACK_PATH: &str = "/oidc/callback";

#[derive(Default, Deserialize)]
#[serde(default)]
struct OidcAuthUrlResponse {
    #[serde(rename = "AuthURL")]
    auth_url: String,
}

/// Runs the browser login flow and returns the new token. `listen` is the local address for the OIDC callback.
pub(super) async fn log_in(
    client: &AgentHttpClient,
    method: &str,
    meta: &Value,
    listen: &str,
) -> Result<Value, CliFailure> {
    let listener = TcpListener::bind(listen.replace("localhost:", "127.0.0.1:")).await;
    let listener = listener.map_err(|error| {
        let text = format!("cannot listen on {listen} for the OIDC callback: {error}");
        CliFailure::new(CliExit::Negative, text).hint(
            "use another port with -oidc-callback-listen-addr; the provider must allow that \
             redirect URI",
        )
    })?;
    let nonce = new_uuid();
    let begin = json!({
        "AuthMethod": method, "RedirectURI": format!("http://{listen}{CALLBACK_PATH}"), "ClientNonce": nonce,
        "Meta": meta,
    });
    let begun = post(client, "/v1/acl/oidc/auth-url", &begin).await?;
    let url = decode::<OidcAuthUrlResponse>(&begun)?.auth_url;
    let login = PendingLogin {
        client,
        method,
        nonce: &nonce,
        state: parameter(query_of(&url), "state").unwrap_or_default(),
    };
    weft_config::stderr::note!("Log in with your browser at this address:\n\n    {url}\n");
    open_browser(&url);
    let token = tokio::time::timeout(LOGIN_TIMEOUT, login.wait(&listener)).await;
    token.unwrap_or_else(|_| {
        let text = "timed out waiting for the login in the browser";
        Err(CliFailure::new(CliExit::Timeout, text))
    })
}

/// Tries to open `url` in a browser. Failures are ignored, because the user can open the URL manually.
fn open_browser(url: &str) {
    // Only open HTTP(S) URLs, because other schemes could launch arbitrary programs.
    if url.starts_with("https://") || url.starts_with("http://") {
        let mut command = std::process::Command::new(URL_OPENER[0]);
        command.args(&URL_OPENER[1..]).arg(url).stdin(Stdio::null());
        let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
}

/// Returns the query string of a URL.
fn query_of(url: &str) -> &str {
    let url = url.split('#').next().unwrap_or_default();
    url.split_once('?').map_or("", |(_, query)| query)
}

/// Returns the decoded value of a query parameter.
fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| *key == name)?;
    let value = value.replace('+', " ");
    let decoded = percent_decode_str(&value).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

/// A login that is waiting for the OIDC callback.
struct PendingLogin<'a> {
    client: &'a AgentHttpClient,
    method: &'a str,
    /// Client nonce, which proves to the servers that this process started the login.
    nonce: &'a str,
    /// OAuth `state` value, used to verify that a callback belongs to this login.
    state: String,
}

/// A browser request received by the callback listener.
#[derive(Debug, PartialEq, Eq)]
enum BrowserRequest {
    /// The provider authenticated the user. Contains the authorization code.
    Accepted(String),
    /// The provider rejected the login. Contains the reason.
    Rejected(String),
    /// The request is not the callback for this login.
    Unrelated,
}

impl BrowserRequest {
    fn parse(path: &str, query: &str, state: &str) -> Self {
        let parameter = |name| parameter(query, name);
        if path != CALLBACK_PATH || state.is_empty() || parameter("state").as_deref() != Some(state)
        {
            return Self::Unrelated;
        }
        let refusal = parameter("error_description").or_else(|| parameter("error"));
        match (refusal, parameter("code")) {
            (Some(reason), _) => {
                Self::Rejected(reason.chars().filter(|c| !c.is_control()).collect())
            }
            (None, Some(code)) => Self::Accepted(code),
            (None, None) => Self::Unrelated,
        }
    }
}

/// The result of a login after the callback was received.
type LoginOutcome = Result<Value, CliFailure>;

impl PendingLogin<'_> {
    /// Serves browser connections until the callback for this login arrives.
    async fn wait(&self, listener: &TcpListener) -> LoginOutcome {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    let (stream, _) = accepted.map_err(|error| {
                        let text = format!("cannot accept the connection of the browser: {error}");
                        CliFailure::new(CliExit::Internal, text)
                    })?;
                    connections.push(self.serve(stream));
                }
                served = connections.next(), if !connections.is_empty() => {
                    if let Some(Some(outcome)) = served {
                        return outcome;
                    }
                }
            }
        }
    }

    /// Serves one request. Returns the login outcome if the request was the OIDC callback.
    async fn serve(&self, stream: TcpStream) -> Option<LoginOutcome> {
        let outcome = RefCell::new(None);
        let login = self;
        let decided = &outcome;
        let service = service_fn(move |request: Request<Incoming>| async move {
            let (page, outcome) = login.answer(&request).await;
            if outcome.is_some() {
                *decided.borrow_mut() = outcome;
            }
            Ok::<_, Infallible>(page)
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service)
            .await;
        // Ignore connection errors, because the callback is valid even if the browser disconnects early.
        drop(served);
        outcome.into_inner()
    }

    async fn answer(
        &self,
        request: &Request<Incoming>,
    ) -> (Response<Full<Bytes>>, Option<LoginOutcome>) {
        let uri = request.uri();
        let query = uri.query().unwrap_or_default();
        let outcome = match BrowserRequest::parse(uri.path(), query, &self.state) {
            BrowserRequest::Unrelated => return (page(StatusCode::NOT_FOUND, "Not found."), None),
            BrowserRequest::Rejected(reason) => Err(CliFailure::new(
                CliExit::Denied,
                format!("the provider refused the login: {reason}"),
            )),
            BrowserRequest::Accepted(code) => self.finish(&code).await,
        };
        let text = match &outcome {
            Ok(_) => "You are logged in. You can close this page.",
            Err(_) => "The login has failed. The terminal shows the reason.",
        };
        (page(StatusCode::OK, text), Some(outcome))
    }

    /// Exchanges the authorization code for an ACL token.
    async fn finish(&self, code: &str) -> LoginOutcome {
        let state = &self.state;
        let nonce = self.nonce;
        let end =
            json!({"AuthMethod": self.method, "State": state, "Code": code, "ClientNonce": nonce});
        post(self.client, "/v1/acl/oidc/callback", &end).await
    }
}

fn page(status: StatusCode, text: &'static str) -> Response<Full<Bytes>> {
    let mut page = Response::new(Full::from(text));
    *page.status_mut() = status;
    let kind = http::HeaderValue::from_static("text/plain; charset=utf-8");
    page.headers_mut().insert(CONTENT_TYPE, kind);
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callback_requires_matching_path_and_state() {
        let url = "https://id.example/auth?client_id=weft&state=a%2Fb+c&nonce=1#top";
        let state = parameter(query_of(url), "state").unwrap();
        assert_eq!(state, "a/b c");
        let request = |path: &str, query: &str| BrowserRequest::parse(path, query, &state);
        let accepted = BrowserRequest::Accepted("x=1".to_owned());
        assert_eq!(
            request(CALLBACK_PATH, "state=a%2Fb%20c&code=x%3D1"),
            accepted
        );
        let refused = "error=access_denied&error_description=not%20you%0A&state=a%2Fb%20c";
        assert_eq!(
            request(CALLBACK_PATH, refused),
            BrowserRequest::Rejected("not you".to_owned())
        );
        for (path, query) in [
            ("/favicon.ico", ""),
            (CALLBACK_PATH, ""),
            (CALLBACK_PATH, "code=x&state=other"),
            (CALLBACK_PATH, "state=a%2Fb%20c"),
            ("/", "code=x&state=a%2Fb%20c"),
        ] {
            assert_eq!(request(path, query), BrowserRequest::Unrelated, "{query}");
        }
        let without_state = BrowserRequest::parse(CALLBACK_PATH, "code=x&state=", "");
        assert_eq!(without_state, BrowserRequest::Unrelated);
    }
}
