//! Runtime configuration of a gateway's ports.
//!
//! Maps connections and requests from clients outside the mesh to a listener and an upstream. Performs no I/O: the
//! shard reads from the connections.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;

use super::{ConcurrencyLimit, HttpSettings, MeshService, OutboundListener};
use crate::gateway::client_address::TrustedNetworks;
use crate::gateway::host_table::HostTable;
use crate::gateway::served_certificates::ServedCertificates;
use crate::jwt::RequestTokenVerifier;

/// Default HTTPS port.
const HTTPS_PORT: u16 = 443;
/// Maximum length of an ACME challenge token. Typical tokens have 43 characters.
const ACME_TOKEN_MAX: usize = 256;

/// A port at which a gateway accepts connections from outside the mesh.
#[derive(Debug)]
pub struct GatewayPort {
    pub bind: SocketAddr,
    pub acme: crate::plan::gateway::AcmeAnswersPlan,
    /// HTTP settings. If `None`, connections are forwarded as TCP.
    pub http: Option<HttpSettings>,
    /// Maximum size of a request's head in bytes.
    pub head_bytes_max: usize,
    /// Networks of load balancers that are trusted to report the client address.
    pub trusted: TrustedNetworks,
    /// True if connections from the `trusted` networks begin with a PROXY protocol header.
    pub has_proxy_protocol: bool,
    /// Limit on concurrent connections.
    pub connections: ConcurrencyLimit,
    /// Limit on concurrent TLS handshakes.
    pub handshakes: ConcurrencyLimit,
    /// Verifies the tokens that routes require.
    pub tokens: Arc<RequestTokenVerifier>,
    pub listeners: GatewayListeners,
}

impl GatewayPort {
    /// Returns the response to an ACME HTTP-01 challenge for `host`. Returns `None` if weft does not manage a
    /// certificate for the host, or if `token` is malformed.
    #[must_use]
    pub fn acme_answer(&self, host: &str, token: &str) -> Option<String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        let is_token = (1..=ACME_TOKEN_MAX).contains(&token.len()) && token.bytes().all(is_allowed);
        let account = self.acme.accounts.get(host).filter(|_| is_token)?;
        Some(format!("{token}.{account}"))
    }
}

/// The listeners that share a port, distinguished by hostname.
#[derive(Debug)]
pub struct GatewayListeners {
    /// Whether connections begin with a TLS handshake.
    pub use_tls: bool,
    all: Vec<GatewayListener>,
    /// Indexes into `all`.
    by_name: HostTable<usize>,
}

/// A listener of a gateway.
#[derive(Debug, Default)]
pub struct GatewayListener {
    /// Server TLS config. `None` if the port does not use TLS or the listener's TLS settings are invalid.
    pub tls: Option<Arc<ServerConfig>>,
    pub certificates: ServedCertificates,
    /// Upstreams by host name.
    pub hosts: HostTable<Arc<OutboundListener>>,
    /// Upstream used for TCP connections.
    pub first: Option<Arc<OutboundListener>>,
    /// If true, requests are redirected to HTTPS when a TLS listener serves the same host.
    pub redirects_to_https: bool,
    /// If true, TLS is not terminated, and connections are routed by SNI (TLS passthrough).
    pub passes_tls: bool,
}

/// Error returned when the host of a request cannot be served on the connection it arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostMismatch {
    /// No listener of the port serves the host.
    Unknown,
    /// The request's host and the connection's SNI belong to different listeners.
    OtherListener,
}

impl GatewayListeners {
    /// Creates an empty set of listeners.
    #[must_use]
    pub fn new(use_tls: bool) -> Self {
        Self {
            use_tls,
            all: Vec::new(),
            by_name: HostTable::default(),
        }
    }

    /// Adds a listener. An existing listener with the same hostname takes precedence.
    pub fn insert(&mut self, hostname: &str, listener: GatewayListener) {
        self.by_name.insert(hostname, self.all.len());
        self.all.push(listener);
    }

    /// Returns the listener for a connection. `server_name` is the SNI, or an empty string if the client sent no SNI.
    #[must_use]
    pub fn of_connection(&self, server_name: &str) -> Option<&GatewayListener> {
        self.all.get(self.listener_index(server_name))
    }

    /// Returns the index of the listener for `server_name`. Unknown names fall back to the first listener that
    /// terminates TLS.
    fn listener_index(&self, server_name: &str) -> usize {
        let found = self.by_name.find(server_name);
        let first = || self.all.iter().position(|listener| !listener.passes_tls);
        found.copied().or_else(first).unwrap_or_default()
    }

    /// Returns the upstream for requests to `host` on a connection with the SNI `server_name`.
    ///
    /// # Errors
    /// Returns [`HostMismatch`] if `host` cannot be served on this connection.
    pub fn upstream(
        &self,
        server_name: &str,
        host: &str,
    ) -> Result<&Arc<OutboundListener>, HostMismatch> {
        let at = *self.by_name.find(host).ok_or(HostMismatch::Unknown)?;
        let listener = self.all.get(at).ok_or(HostMismatch::Unknown)?;
        // Reject hosts that belong to a different listener, so that a client cannot bypass that listener's TLS
        // settings. Browsers reuse a connection for all hosts in its certificate, including hosts that use TLS
        // passthrough.
        if listener.passes_tls
            || self.use_tls && host != server_name && self.listener_index(server_name) != at
        {
            return Err(HostMismatch::OtherListener);
        }
        listener.hosts.find(host).ok_or(HostMismatch::Unknown)
    }

    fn redirect_to_https(&self, host: &str) -> bool {
        let found = self.by_name.find(host).and_then(|at| self.all.get(*at));
        found.is_some_and(|listener| listener.redirects_to_https)
    }
}

impl MeshService {
    /// Returns the gateway port bound to `bind`.
    #[must_use]
    pub fn gateway_port(&self, bind: SocketAddr) -> Option<&Arc<GatewayPort>> {
        self.gateway_ports.iter().find(|port| port.bind == bind)
    }

    /// Returns the HTTPS port to which requests for `host` on `port` are redirected, or `None` if no redirect applies.
    #[must_use]
    pub fn https_port_for(&self, port: &GatewayPort, host: &str) -> Option<u16> {
        if !port.listeners.redirect_to_https(host) {
            return None;
        }
        let serves = |other: &&Arc<GatewayPort>| {
            let listeners = &other.listeners;
            other.http.is_some() && listeners.use_tls && listeners.upstream(host, host).is_ok()
        };
        let ports = self.gateway_ports.iter().filter(serves);
        let ports = ports.map(|other| other.bind.port());
        ports.min_by_key(|port| (*port != HTTPS_PORT, *port))
    }
}

#[cfg(test)]
mod tests {
    use super::HostMismatch::{OtherListener, Unknown};
    use super::*;
    use crate::config::TcpOrUnixAddress;

    fn listener(host: &str) -> GatewayListener {
        let bind = TcpOrUnixAddress::Tcp(SocketAddr::from(([0, 0, 0, 0], 0)));
        let upstream = OutboundListener::new(host, bind, Vec::new());
        let mut listener = GatewayListener::default();
        listener.hosts.insert(host, Arc::new(upstream));
        listener
    }

    #[test]
    fn request_host_must_match_listener_selected_by_sni() {
        for (use_tls, server_name, host, expected) in [
            (
                true,
                "www.example.com",
                "www.example.com",
                Ok("*.example.com"),
            ),
            (
                true,
                "www.example.com",
                "api.example.com",
                Err(OtherListener),
            ),
            (
                true,
                "api.example.com",
                "api.example.com",
                Ok("api.example.com"),
            ),
            (
                true,
                "api.example.com",
                "www.example.com",
                Err(OtherListener),
            ),
            (true, "www.example.com", "www.example.net", Err(Unknown)),
            // The first listener serves clients without a server name.
            (true, "", "www.example.com", Ok("*.example.com")),
            (
                true,
                "www.example.net",
                "api.example.com",
                Err(OtherListener),
            ),
            (false, "", "api.example.com", Ok("api.example.com")),
            (false, "", "", Err(Unknown)),
        ] {
            let mut listeners = GatewayListeners::new(use_tls);
            for hostname in ["*.example.com", "api.example.com"] {
                listeners.insert(hostname, listener(hostname));
            }
            let found = listeners.upstream(server_name, host);
            let found = found.map(|upstream| &*upstream.name);
            assert_eq!(found, expected, "{server_name} {host}");
        }
    }
}
