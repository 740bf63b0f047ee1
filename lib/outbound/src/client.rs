//! An HTTP client that opens a new connection for each request.

use std::error::Error;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::Uri;
use http::header::{HOST, HeaderValue, USER_AGENT};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Version};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::address_policy::AddressPolicy;
use crate::connector::{connect, parse_roots, system_roots, tls_config};
use crate::http2;
use crate::transport::{CLIENT_NAME, OutboundStream};

/// Maximum size of a provider's response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

const PROXY_HEAD_BYTES_MAX: usize = 8_192;

/// A request extension that makes [`fetch`] use a forward proxy or a different TLS server name.
#[derive(Clone, Debug, Default)]
pub struct ConnectionOptions {
    /// Forward proxy to connect through. The proxy resolves the hostname, so the [`AddressPolicy`] is not applied.
    pub proxy: Option<Uri>,
    /// Name to verify the server's certificate against, instead of the URL's host.
    pub server_name: Option<String>,
}

/// A request extension that sets the `Host` header of an HTTP/1.1 request, for a signature that covers the header. The
/// request's URL still determines the destination and the name in the server's certificate.
#[derive(Clone, Debug)]
pub struct HostOverride(pub Authority);

/// Sends HTTP requests to identity providers and key providers. Tests replace it with an in-memory provider.
#[async_trait]
pub trait ProviderClient: Send + Sync + 'static {
    /// Sends one request and returns the buffered response. Redirects are not followed.
    ///
    /// `ca_certificates` contains the PEM-encoded CAs used to verify the provider. If it is empty, the system roots are
    /// used. The caller enforces a timeout by dropping the future.
    ///
    /// # Errors
    ///
    /// Returns an error message if no response was received.
    async fn send(
        &self,
        request: Request<Bytes>,
        ca_certificates: &str,
    ) -> Result<Response<Bytes>, String>;
}

/// A `ProviderClient` that sends requests over the network, restricted by an address policy.
#[derive(Clone, Copy, Debug)]
pub struct HttpProviderClient(pub AddressPolicy);

#[async_trait]
impl ProviderClient for HttpProviderClient {
    async fn send(
        &self,
        request: Request<Bytes>,
        ca_certificates: &str,
    ) -> Result<Response<Bytes>, String> {
        let tls = || {
            let roots = if ca_certificates.is_empty() {
                system_roots()?
            } else {
                parse_roots(ca_certificates)?
            };
            tls_config(roots, None).map_err(|error| error.to_string())
        };
        fetch(request, self.0, tls, RESPONSE_BYTES_MAX).await
    }
}

/// Sends a request to its URL and returns the buffered response. `tls` is called only for `https` URLs.
///
/// An HTTP/2 request never falls back to HTTP/1.1, as gRPC requires. If the server sends trailers, they are attached to
/// the response as a [`ResponseTrailers`](crate::ResponseTrailers) extension.
///
/// # Errors
///
/// Returns an error message if the request fails, or if the response is incomplete or larger than `body_bytes_max`.
pub async fn fetch(
    request: Request<Bytes>,
    policy: AddressPolicy,
    tls: impl FnOnce() -> Result<Arc<ClientConfig>, String>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let uri = request.uri();
    let is_encrypted = uri.scheme() == Some(&Scheme::HTTPS);
    let port = uri
        .port_u16()
        .unwrap_or(if is_encrypted { 443 } else { 80 });
    let host = uri
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .to_owned();
    let route = request
        .extensions()
        .get::<ConnectionOptions>()
        .cloned()
        .unwrap_or_default();
    let stream = match &route.proxy {
        Some(proxy) => tunnel(proxy, &format!("{}:{port}", uri.host().unwrap_or_default())).await?,
        None => connect((host.as_str(), port), |to| {
            policy.check(to.ip(), is_encrypted).err()
        })
        .await
        .map_err(|why| format!("cannot connect to {host} port {port}: {why}"))?,
    };
    let host = route.server_name.unwrap_or(host);
    let is_http2 = request.version() == Version::HTTP_2;
    let stream: Box<dyn OutboundStream> = if is_encrypted {
        let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
        let mut config = tls()?;
        if is_http2 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
        }
        let stream = TlsConnector::from(config).connect(name, stream).await;
        Box::new(stream.map_err(|error| format!("TLS handshake failed: {error}"))?)
    } else {
        Box::new(stream)
    };
    if is_http2 {
        return http2::exchange(stream, request, body_bytes_max).await;
    }
    let response = exchange(stream, in_origin_form(request)?).await?;
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(
        head,
        read_body(body, body_bytes_max).await?,
    ))
}

/// Opens a connection to `target` through a forward proxy (RFC 9110 §9.3.6).
async fn tunnel(proxy: &Uri, target: &str) -> Result<TcpStream, String> {
    let host = proxy.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = proxy.port_u16().unwrap_or(80);
    let failed = |why: &dyn std::fmt::Display| {
        format!("the proxy {host} port {port} does not connect to {target}: {why}")
    };
    let mut stream = connect((host, port), |_| None)
        .await
        .map_err(|why| failed(&why))?;
    let user = proxy
        .authority()
        .and_then(|authority| authority.as_str().rsplit_once('@'));
    let credentials = user.map(|(user, _)| {
        format!(
            "Proxy-Authorization: Basic {}\r\n",
            STANDARD.encode(percent_decode_str(user).collect::<Vec<_>>())
        )
    });
    let request = format!(
        "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n",
        credentials.unwrap_or_default()
    );
    stream
        .write_all(request.as_bytes())
        .await
        .map_err(|why| failed(&why))?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < PROXY_HEAD_BYTES_MAX {
        head.push(stream.read_u8().await.map_err(|why| failed(&why))?);
    }
    let head = String::from_utf8_lossy(&head);
    match head.split(' ').nth(1) {
        Some("200") => Ok(stream),
        _ => Err(failed(&head.lines().next().unwrap_or_default())),
    }
}

/// Sends an HTTP/1.1 request unmodified over an open connection. The connection closes when the response is dropped.
pub fn exchange(
    stream: Box<dyn OutboundStream>,
    request: Request<Full<Bytes>>,
) -> BoxFuture<'static, Result<Response<Incoming>, String>> {
    Box::pin(async move {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::trace!(%error, "an outbound connection ended");
            }
        });
        sender
            .send_request(request)
            .await
            .map_err(|error| error.to_string())
    })
}

/// Converts the request to origin form by moving the host from the request target to the `Host` header (RFC 9112
/// §3.2.1).
fn in_origin_form(request: Request<Bytes>) -> Result<Request<Full<Bytes>>, String> {
    let (mut head, body) = request.into_parts();
    let replaced = head.extensions.get().map(|HostOverride(host)| host);
    let authority = replaced.or(head.uri.authority());
    let authority = authority.map_or("", Authority::as_str);
    let host = HeaderValue::from_str(authority).map_err(|error| error.to_string())?;
    let path = weft_base::url::request_target(head.uri.path(), head.uri.query());
    head.uri = path
        .parse()
        .map_err(|error: http::uri::InvalidUri| error.to_string())?;
    head.headers.insert(HOST, host);
    head.headers.insert(USER_AGENT, CLIENT_NAME);
    Ok(Request::from_parts(head, Full::new(body)))
}

/// Reads a whole body into memory. Returns an error if the body is incomplete or larger than `bytes_max`.
pub async fn read_body<B>(body: B, bytes_max: usize) -> Result<Bytes, String>
where
    B: Body,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let collected = Limited::new(body, bytes_max).collect().await;
    Ok(collected
        .map_err(|error| {
            format!("cannot read the response, which may have {bytes_max} bytes: {error}")
        })?
        .to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_larger_than_limit_is_rejected() {
        let largest = Full::new(Bytes::from(vec![b'x'; RESPONSE_BYTES_MAX]));
        assert_eq!(
            read_body(largest, RESPONSE_BYTES_MAX).await.unwrap().len(),
            RESPONSE_BYTES_MAX
        );
        let larger = Full::new(Bytes::from(vec![b'x'; RESPONSE_BYTES_MAX + 1]));
        assert!(
            read_body(larger, RESPONSE_BYTES_MAX)
                .await
                .unwrap_err()
                .contains("limit")
        );
    }

    #[test]
    fn origin_form_moves_authority_to_host_header() {
        let request = Request::get("https://login.example:8443/keys?a=b").body(Bytes::new());
        let request = in_origin_form(request.unwrap()).unwrap();
        assert_eq!(request.uri(), "/keys?a=b");
        assert_eq!(request.headers()[HOST], "login.example:8443");
    }

    #[test]
    fn host_override_replaces_host_header() {
        let host = HostOverride(Authority::from_static("signed.example"));
        let request = Request::get("https://proxy.example/").extension(host);
        let request = in_origin_form(request.body(Bytes::new()).unwrap()).unwrap();
        assert_eq!(request.headers()[HOST], "signed.example");
    }
}
