//! Socket activation: listening sockets that the service manager passes to this process and keeps open across restarts.
//!
//! Each socket is assigned to a listener by name, and unusable sockets are reported as errors. A passed socket replaces
//! the configured listeners for the same purpose. This module does not serve the sockets.
//!
//! See systemd's sd_listen_fds(3) and systemd.socket(5) (`FileDescriptorName=`).

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;

use listenfd::ListenFd;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use weft_base::platform::{self, UnixListener};
use weft_config::RuntimeConfig;
use weft_config::runtime::ListenAddr;
use weft_dns::DnsListen;
use weft_http::{ListenAddress, TlsSource};

/// Valid socket names, listed in the error message for an unknown name.
const SOCKET_NAMES: &str =
    "http, https, dns, dns-udp or dns-tcp (FileDescriptorName= of the socket unit, LISTEN_FDNAMES)";

/// Sockets passed by the service manager, grouped by purpose.
#[derive(Debug, Default)]
pub(crate) struct ActivatedSockets {
    http: Vec<Arc<TcpListener>>,
    http_unix: Vec<Arc<UnixListener>>,
    https: Vec<Arc<TcpListener>>,
    dns_udp: Vec<UdpSocket>,
    dns_tcp: Vec<TcpListener>,
}

impl ActivatedSockets {
    /// Takes ownership of the sockets passed to this process. Must be called once, before any thread is spawned,
    /// because it modifies the environment.
    ///
    /// Returns one error message for each unusable socket.
    pub(crate) fn from_env() -> Result<Self, Vec<String>> {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut passed = ListenFd::from_env();
        let mut names = names.split(':').filter(|name| !name.is_empty());
        let mut sockets = Self::default();
        let mut errors = Vec::new();
        for at in 0..passed.len() {
            let name = names.next().unwrap_or("unknown");
            if let Err(why) = sockets.take(&mut passed, at, name) {
                errors.push(format!(
                    "socket {at} {name:?} of the service manager: {why}"
                ));
            }
        }
        if errors.is_empty() {
            Ok(sockets)
        } else {
            Err(errors)
        }
    }

    fn take(&mut self, passed: &mut ListenFd, at: usize, name: &str) -> Result<(), String> {
        let tcp = |passed: &mut ListenFd| {
            let socket = passed.take_tcp_listener(at).ok().flatten()?;
            platform::is_listening(&socket).then_some(socket)
        };
        let udp = |passed: &mut ListenFd| passed.take_udp_socket(at).ok().flatten();
        match name {
            "http" => {
                if let Some(socket) = tcp(passed) {
                    self.http.push(Arc::new(socket));
                } else if let Some(socket) = platform::take_passed_unix_listener(passed, at)
                    .ok()
                    .flatten()
                {
                    self.http_unix.push(Arc::new(socket));
                } else {
                    return Err("http needs a listening TCP or unix stream socket".into());
                }
            }
            "https" => {
                let wants = "https needs a listening TCP socket";
                self.https.push(Arc::new(tcp(passed).ok_or(wants)?));
            }
            "dns-udp" => {
                let wants = "dns-udp needs a UDP socket";
                self.dns_udp.push(udp(passed).ok_or(wants)?);
            }
            "dns-tcp" => {
                let wants = "dns-tcp needs a listening TCP socket";
                self.dns_tcp.push(tcp(passed).ok_or(wants)?);
            }
            // A single socket unit may open both the UDP and the TCP socket under the same name.
            "dns" => {
                if let Some(socket) = udp(passed) {
                    self.dns_udp.push(socket);
                } else {
                    let wants = "dns needs a UDP socket or a listening TCP socket";
                    self.dns_tcp.push(tcp(passed).ok_or(wants)?);
                }
            }
            _ => return Err(format!("no such name; it must be {SOCKET_NAMES}")),
        }
        Ok(())
    }

    fn len(&self) -> usize {
        let dns = self.dns_udp.len() + self.dns_tcp.len();
        self.http.len() + self.http_unix.len() + self.https.len() + dns
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        let passed = Gauge::<i64>::default();
        passed.set(i64::try_from(self.len()).unwrap_or(i64::MAX));
        registry.register(
            "weft_process_sockets_passed",
            "Listening sockets that the service manager passed to this process",
            passed,
        );
    }

    /// Replaces the configured addresses with the addresses of the passed sockets, so that validation and status output
    /// use the actual addresses.
    pub(crate) fn replace_configured_addresses(&self, config: &mut RuntimeConfig) {
        let network = &mut config.network;
        let ip = |socket: &Arc<TcpListener>| socket.local_addr().ok().map(ListenAddr::Ip);
        let unix = |socket: &Arc<UnixListener>| {
            let address = socket.local_addr().ok()?;
            let path = address.as_pathname().map_or_else(PathBuf::new, Into::into);
            Some(ListenAddr::Unix(path))
        };
        let http: Vec<_> = self.http.iter().filter_map(ip).collect();
        let http: Vec<_> = http
            .into_iter()
            .chain(self.http_unix.iter().filter_map(unix))
            .collect();
        if !http.is_empty() {
            network.http = http;
        }
        if !self.https.is_empty() {
            network.https = self.https.iter().filter_map(ip).collect();
        }
        let dns = self.dns_addresses();
        if !dns.is_empty() {
            network.dns = dns;
        }
    }

    fn dns_addresses(&self) -> Vec<SocketAddr> {
        let udp = self.dns_udp.iter().filter_map(|one| one.local_addr().ok());
        let mut all: Vec<_> = udp.collect();
        let tcp = self.dns_tcp.iter().filter_map(|one| one.local_addr().ok());
        all.extend(
            tcp.filter(|address| !all.contains(address))
                .collect::<Vec<_>>(),
        );
        all
    }

    /// Returns the passed sockets for the plaintext HTTP API. If there are no such sockets, the configured listeners
    /// are used.
    pub(crate) fn http(&self) -> Vec<ListenAddress> {
        let tcp = self
            .http
            .iter()
            .cloned()
            .map(|socket| ListenAddress::InheritedTcp { socket, tls: None });
        let unix = self
            .http_unix
            .iter()
            .cloned()
            .map(ListenAddress::InheritedUnix);
        tcp.chain(unix).collect()
    }

    /// Returns the passed sockets for the HTTPS API. If there are no such sockets, the configured listeners are used.
    pub(crate) fn https(&self, tls: &TlsSource) -> Vec<ListenAddress> {
        let given = |socket: &Arc<TcpListener>| ListenAddress::InheritedTcp {
            socket: socket.clone(),
            tls: Some(tls.clone()),
        };
        self.https.iter().map(given).collect()
    }

    /// Returns `true` if a socket was passed for the HTTPS API.
    pub(crate) fn has_https(&self) -> bool {
        !self.https.is_empty()
    }

    /// Takes the passed DNS sockets, returning one entry per address. If only the UDP or only the TCP socket was
    /// passed, the missing socket is later bound to the same address.
    pub(crate) fn dns(&mut self) -> Vec<DnsListen> {
        let addresses = self.dns_addresses();
        let mut udp = std::mem::take(&mut self.dns_udp);
        let mut tcp = std::mem::take(&mut self.dns_tcp);
        let listen = |address: SocketAddr| {
            let is_udp = |one: &UdpSocket| one.local_addr().ok() == Some(address);
            let is_tcp = |one: &TcpListener| one.local_addr().ok() == Some(address);
            DnsListen {
                address,
                udp: udp.iter().position(is_udp).map(|at| udp.remove(at)),
                tcp: tcp.iter().position(is_tcp).map(|at| tcp.remove(at)),
            }
        };
        addresses.into_iter().map(listen).collect()
    }

    /// Logs the number of passed sockets.
    pub(crate) fn log_sockets(&self) {
        if self.len() > 0 {
            tracing::info!(
                http = self.http.len() + self.http_unix.len(),
                https = self.https.len(),
                dns_udp = self.dns_udp.len(),
                dns_tcp = self.dns_tcp.len(),
                "using the sockets passed by the service manager"
            );
        }
    }
}
