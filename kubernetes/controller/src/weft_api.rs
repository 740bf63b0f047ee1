//! Requests to the HTTPS API of the servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use weft_outbound::{AddressPolicy, ConnectionOptions, escape, fetch, parse_roots, tls_config};
use weft_proto::service_name::is_default;

use crate::objects::TextMap;
use crate::options::ControllerOptions;

/// Longer than the servers wait for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub(crate) struct WeftApi {
    servers: Vec<String>,
    /// Rises when a server does not answer.
    failures: Arc<AtomicUsize>,
    server_name: String,
    tls: Arc<ClientConfig>,
    token: String,
}

/// The servers have refused what a request says; repeating it is of no use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerRefusal(pub(crate) String);

impl WeftApi {
    /// `secret`: `ca.crt` and `token`; if the servers demand a client certificate, also `tls.crt` and `tls.key`.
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
        Ok(Self {
            servers: options.servers.clone(),
            failures: Arc::default(),
            server_name: format!("server.{}.consul", options.datacenter),
            tls: tls_config(
                parse_roots(field("ca.crt")?).map_err(anyhow::Error::msg)?,
                identity,
            )?,
            token: field("token")?.trim().to_owned(),
        })
    }

    /// `Null`: there is no such thing.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, &Value::Null).await
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<Value> {
        self.offer(method, path, body)
            .await?
            .map_err(|refusal| anyhow!("{path}: {}", refusal.0))
    }

    /// The outer error: the servers cannot answer now.
    pub(crate) async fn offer(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<Result<Value, ServerRefusal>> {
        let failures = self.failures.load(Relaxed);
        let server = &self.servers[failures % self.servers.len()];
        let options = ConnectionOptions {
            server_name: Some(self.server_name.clone()),
            ..ConnectionOptions::default()
        };
        let body = if body.is_null() {
            Bytes::new()
        } else {
            body.to_string().into()
        };
        let request = Request::builder()
            .method(&method)
            .uri(format!("https://{server}{path}"))
            .header("x-consul-token", &self.token)
            .extension(options)
            .body(body)?;
        let response = tokio::time::timeout(
            REQUEST_TIMEOUT,
            fetch(
                request,
                AddressPolicy::Any,
                || Ok(self.tls.clone()),
                RESPONSE_BYTES_MAX,
            ),
        )
        .await;
        let response = response
            .unwrap_or_else(|_| Err(format!("no answer within {REQUEST_TIMEOUT:?}")))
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
        // As Consul does, the servers answer much bad input with status 500.
        let is_temporary = reason.is_empty()
            || reason.ends_with("not_ready")
            || ["raft.", "rpc.", "acl.", "cluster.", "ca."]
                .iter()
                .any(|area| reason.starts_with(area));
        match response.status() {
            status if status.is_success() => Ok(Ok(
                serde_json::from_slice(response.body()).unwrap_or_default()
            )),
            StatusCode::NOT_FOUND if matches!(method, Method::GET | Method::DELETE) => {
                Ok(Ok(Value::Null))
            }
            StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE => {
                Ok(Err(ServerRefusal(text())))
            }
            StatusCode::INTERNAL_SERVER_ERROR if !is_temporary => Ok(Err(ServerRefusal(text()))),
            status => Err(anyhow!("{method} {path}: {status}: {}", text())),
        }
    }
}

/// A path with the parameter for a namespace. That of `default` has none, so that older servers accept it.
pub(crate) fn in_namespace(path: &str, namespace: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    match is_default(namespace) {
        true => path.to_owned(),
        false => format!("{path}{separator}ns={}", escape(namespace)),
    }
}

/// The items of a JSON list; none for anything else.
pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A JSON string; empty for anything else.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
