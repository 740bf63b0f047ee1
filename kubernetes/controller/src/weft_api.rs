//! A client for the HTTPS API of the weft servers.

pub(crate) mod catalog;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_outbound::{AddressPolicy, ConnectionOptions, escape, fetch, parse_roots, tls_config};
use weft_proto::service_name::is_default;

use crate::objects::TextMap;
use crate::options::ControllerOptions;

/// Request timeout, which is longer than the time that the servers wait for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A function that sends a request and reads its response. Tests substitute a fake.
type WeftTransport =
    dyn Fn(Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, String>> + Send + Sync;

#[derive(Clone)]
pub(crate) struct WeftApi {
    servers: Vec<String>,
    /// Number of requests that got no response. The count selects the server, so each failure moves on to the next
    /// server.
    failures: Arc<AtomicUsize>,
    server_name: String,
    transport: Arc<WeftTransport>,
    token: String,
}

/// An error indicating that the servers rejected the content of a request. Retrying the same request will not help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerRefusal(pub(crate) String);

/// The result of a request that the servers may reject. The outer error means that the servers are unavailable or sent
/// an invalid response.
pub(crate) type RefusableResult<T> = anyhow::Result<Result<T, ServerRefusal>>;

impl WeftApi {
    /// Creates a client. `secret` must contain `ca.crt` and `token`, and also `tls.crt` and `tls.key` if the servers
    /// require a client certificate.
    pub(crate) fn new(options: &ControllerOptions, secret: &TextMap) -> anyhow::Result<Self> {
        let field = |name: &str| {
            secret
                .get(name)
                .with_context(|| format!("the Secret for the servers has no {name}"))
        };
        let identity = match secret.get("tls.crt") {
            Some(chain) => Some((
                CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>()?,
                PrivateKeyDer::from_pem_slice(field("tls.key")?.as_bytes())?,
            )),
            None => None,
        };
        let roots = parse_roots(field("ca.crt")?).map_err(anyhow::Error::msg)?;
        let tls = tls_config(roots, identity)?;
        Ok(Self {
            servers: options.servers.clone(),
            failures: Arc::default(),
            server_name: format!("server.{}.consul", options.datacenter),
            transport: Arc::new(move |request| {
                let tls = tls.clone();
                Box::pin(fetch(
                    request,
                    AddressPolicy::Any,
                    || Ok(tls),
                    RESPONSE_BYTES_MAX,
                ))
            }),
            token: field("token")?.trim().to_owned(),
        })
    }

    /// Creates a client whose requests are handled by the function `server`.
    #[cfg(test)]
    pub(crate) fn fake(
        server: impl Fn(Request<Bytes>) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        Self {
            servers: vec!["server.invalid".to_owned()],
            failures: Arc::default(),
            server_name: String::new(),
            token: String::new(),
            transport: Arc::new(move |request| {
                let (status, body) = server(request);
                let response = Response::builder().status(status).body(body.into());
                Box::pin(async { Ok(response.unwrap()) })
            }),
        }
    }

    /// Reads a resource, and fails if it does not exist.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.find(path)
            .await?
            .with_context(|| format!("GET {path}: not found"))
    }

    /// Reads a list. As in Consul, an empty list may be encoded as `null`.
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        Ok(self.get::<Option<_>>(path).await?.unwrap_or_default())
    }

    /// Reads a resource, and returns `None` if the status is 404.
    pub(crate) async fn find<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        accepted(path, self.try_call(Method::GET, path).await)
    }

    pub(crate) async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        accepted(path, self.try_write(Method::PUT, path, body).await)
    }

    pub(crate) async fn delete(&self, path: &str) -> anyhow::Result<()> {
        accepted(path, self.try_delete(path).await)
    }

    /// Deletes a resource. A missing resource is not an error.
    pub(crate) async fn try_delete(&self, path: &str) -> RefusableResult<()> {
        Ok(self
            .send(Method::DELETE, path, Bytes::new())
            .await?
            .map(drop))
    }

    /// Sends a request without a body, and returns `None` if the status is 404.
    pub(crate) async fn try_call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> RefusableResult<Option<T>> {
        Ok(match self.send(method, path, Bytes::new()).await? {
            Ok(body) => Ok(body.map(|body| decode(path, &body)).transpose()?),
            Err(refusal) => Err(refusal),
        })
    }

    pub(crate) async fn try_write<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> RefusableResult<T> {
        let body = serde_json::to_vec(body)?;
        Ok(match self.send(method, path, body.into()).await? {
            Ok(body) => Ok(decode(path, &body.unwrap_or_default())?),
            Err(refusal) => Err(refusal),
        })
    }

    /// Sends a request and returns the response body, or `None` if a `GET` or `DELETE` gets status 404.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> RefusableResult<Option<Bytes>> {
        let failures = self.failures.load(Relaxed);
        let server = &self.servers[failures % self.servers.len()];
        let options = ConnectionOptions {
            server_name: Some(self.server_name.clone()),
            ..ConnectionOptions::default()
        };
        let request = Request::builder()
            .method(&method)
            .uri(format!("https://{server}{path}"))
            .header("x-consul-token", &self.token)
            .extension(options)
            .body(body)?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, (self.transport)(request)).await;
        let response = response
            .unwrap_or_else(|_| Err(format!("no response within {REQUEST_TIMEOUT:?}")))
            .map_err(|why| {
                self.failures.store(failures + 1, Relaxed);
                anyhow!("{server}: {why}")
            })?;
        let text = || String::from_utf8_lossy(response.body()).trim().to_owned();
        let reason = response
            .headers()
            .get("x-weft-reason")
            .and_then(|reason| reason.to_str().ok())
            .unwrap_or_default();
        // Like Consul, the servers return status 500 for many invalid inputs. The reason header distinguishes these
        // cases from temporary failures.
        let is_temporary = reason.is_empty()
            || reason.ends_with("not_ready")
            || ["raft.", "rpc.", "acl.", "cluster.", "ca."]
                .iter()
                .any(|area| reason.starts_with(area));
        match response.status() {
            status if status.is_success() => Ok(Ok(Some(response.into_body()))),
            StatusCode::NOT_FOUND if matches!(method, Method::GET | Method::DELETE) => Ok(Ok(None)),
            StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE => {
                Ok(Err(ServerRefusal(text())))
            }
            StatusCode::INTERNAL_SERVER_ERROR if !is_temporary => Ok(Err(ServerRefusal(text()))),
            status => Err(anyhow!("{method} {path}: {status}: {}", text())),
        }
    }
}

fn decode<T: DeserializeOwned>(path: &str, body: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(body).with_context(|| format!("{path}: unreadable response"))
}

/// Converts a rejection by the servers into an ordinary error.
fn accepted<T>(path: &str, result: RefusableResult<T>) -> anyhow::Result<T> {
    result?.map_err(|refusal| anyhow!("{path}: {}", refusal.0))
}

/// Appends the `ns` parameter to a path. The parameter is omitted for `default`, so that older servers accept the
/// request.
pub(crate) fn in_namespace(path: &str, namespace: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    if is_default(namespace) {
        path.to_owned()
    } else {
        format!("{path}{separator}ns={}", escape(namespace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn responding(status: u16, body: &'static str) -> WeftApi {
        WeftApi::fake(move |_| (status, body.to_owned()))
    }

    #[tokio::test]
    async fn invalid_or_missing_list_response_is_an_error() {
        for (status, body) in [
            (200, ""),
            (200, "<html>"),
            (200, "[1"),
            (200, "{}"),
            (404, ""),
            (503, "[]"),
        ] {
            let list = responding(status, body).list::<u8>("/").await;
            assert!(list.is_err(), "{status} {body}");
        }
        assert!(
            responding(200, "null")
                .list::<u8>("/")
                .await
                .unwrap()
                .is_empty()
        );
        assert_eq!(responding(404, "").find::<u8>("/").await.unwrap(), None);
        assert!(responding(200, "").find::<u8>("/").await.is_err());
    }

    #[tokio::test]
    async fn rejected_write_is_distinguished_from_failed_request() {
        let write = async |status| {
            responding(status, "why")
                .try_write::<bool>(Method::PUT, "/", &1)
                .await
        };
        assert_eq!(
            write(400).await.unwrap(),
            Err(ServerRefusal("why".to_owned()))
        );
        for status in [200, 403, 404, 500] {
            assert!(write(status).await.is_err(), "{status}");
        }
    }
}
