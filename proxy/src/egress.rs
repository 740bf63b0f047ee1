//! Egress policy for connections from local applications to hosts outside the mesh.
//!
//! Maps external hosts to destination services, decides whether other hosts are denied, extracts the hostname from the
//! first bytes of a connection, and records which hosts were contacted. Opens no connections.
//!
//! The hostname sent by a client is not trusted: a connection that names a destination is only ever forwarded to that
//! destination.
//!
//! See the Consul docs: `MeshDestinationsOnly` in "Mesh config entry", and `Destination` in "Service defaults".

mod mesh_ports;
mod open_calls;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls::server::Acceptor;
use weft_catalog::mesh::is_destination_for;
use weft_proto::service_name::ServiceName;

pub use self::mesh_ports::MeshPorts;
pub use self::open_calls::OpenOutsideCalls;
use crate::control::{self, invalid_value};
use crate::gateway::host_table::normalized_host;

/// Offset from the port for captured connections to the port for observe-only connections. Proxies use up to 256
/// consecutive ports for captured connections.
const OBSERVED_PORT_DISTANCE: u16 = 256;
/// Maximum number of hosts to track. Connections to additional hosts are not counted per host.
const HOSTS_MAX: usize = 1_024;
/// Maximum length of a host name (RFC 1035 §2.3.4).
const HOST_BYTES_MAX: usize = 253;
/// Lowest first octet of a virtual IP address.
const FIRST_VIRTUAL_OCTET: u8 = 240;

/// Policy for connections to hosts outside the mesh. Without a policy, such connections are denied if the packet filter
/// requires it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EgressPlan {
    /// If true, connections are denied unless the host is registered as a destination service. Corresponds to Consul's
    /// `MeshDestinationsOnly`.
    pub denies_others: bool,
    pub destinations: Vec<EgressDestination>,
    /// Sorted addresses of the Kubernetes Services and pods in the mesh. Connections from pods to these addresses are
    /// handled like connections to virtual addresses.
    pub mesh_addresses: Vec<IpAddr>,
    pub mesh_ports: MeshPorts,
}

impl EgressPlan {
    /// Returns `true` if a pod's connection to `to` targets a Kubernetes Service or pod in the mesh.
    #[must_use]
    pub fn routes_to_pods(&self, to: SocketAddr) -> bool {
        let is_listed = self.mesh_addresses.binary_search(&to.ip()).is_ok();
        (is_listed && !self.mesh_ports.excluded.contains(&to)) || self.mesh_ports.includes(to)
    }
}

/// A service that represents hosts outside the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressDestination {
    pub service: Arc<str>,
    /// Host names and IP addresses.
    pub hosts: Vec<String>,
    pub port: u16,
    /// Virtual address of the service, or `None` if no terminating gateway is linked to the service.
    pub address: Option<IpAddr>,
}

/// An egress policy, indexed for lookups by host.
#[derive(Debug, Default)]
pub struct EgressPolicy {
    pub plan: Arc<EgressPlan>,
    /// Indexes into `plan.destinations`, keyed by host.
    by_host: HashMap<Box<str>, Vec<usize>>,
}

impl EgressPolicy {
    pub(crate) fn new(plan: Arc<EgressPlan>) -> Self {
        let mut by_host: HashMap<Box<str>, Vec<usize>> = HashMap::new();
        for (at, destination) in plan.destinations.iter().enumerate() {
            for host in &destination.hosts {
                by_host.entry(host_key(host)).or_default().push(at);
            }
        }
        Self { plan, by_host }
    }

    /// Returns the destination service that represents `host` and `port` for the service `caller`. `host` is a hostname
    /// or an IP address.
    ///
    /// Prefers destinations linked to a gateway, and then destinations in the caller's namespace.
    #[must_use]
    pub fn destination(&self, caller: &str, host: &str, port: u16) -> Option<&EgressDestination> {
        let places = self.by_host.get(&host_key(host))?;
        let found = places.iter().map(|at| &self.plan.destinations[*at]);
        let found =
            found.filter(|one| one.port == port && is_destination_for(&one.service, caller));
        // On a tie, `min_by_key` returns the first element.
        found.min_by_key(|one| {
            (
                one.address.is_none(),
                ServiceName::parse(&one.service).is_in_default(),
            )
        })
    }

    /// Returns `true` if any destination uses `port`, in which case a connection's hostname can affect routing.
    #[must_use]
    pub fn has_names_at(&self, port: u16) -> bool {
        let mut destinations = self.plan.destinations.iter();
        destinations.any(|destination| destination.port == port)
    }

    /// Returns the virtual address that should serve a connection to the virtual address `to`.
    ///
    /// The result differs from `to` if a different service represents the same host on the requested port. If no
    /// service matches the port, the error message includes the configured port.
    pub(crate) fn virtual_address(&self, to: SocketAddr) -> Result<IpAddr, String> {
        let at_address = |one: &&EgressDestination| one.address == Some(to.ip());
        let Some(called) = self.plan.destinations.iter().find(at_address) else {
            return Ok(to.ip());
        };
        if called.port == to.port() {
            return Ok(to.ip());
        }
        let mut hosts = called.hosts.iter();
        let sibling =
            hosts.find_map(|host| self.destination(&called.service, host, to.port())?.address);
        sibling.ok_or_else(|| {
            format!(
                "{} represents {} at port {}, not at port {}",
                called.service,
                called.hosts.join(", "),
                called.port,
                to.port()
            )
        })
    }
}

fn host_key(host: &str) -> Box<str> {
    match host.parse::<IpAddr>() {
        // Normalize IP addresses, because one address has several textual forms.
        Ok(ip) => ip.to_string().into(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase().into(),
    }
}

/// Returns `true` if `ip` is in the virtual address range for mesh services (`240.0.0.0/4`).
#[must_use]
pub const fn is_virtual(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.octets()[0] >= FIRST_VIRTUAL_OCTET)
}

/// Returns the address on which a proxy receives observe-only egress connections. `captured` is the proxy's regular
/// listen address for captured connections.
#[must_use]
pub fn observed_port(captured: SocketAddr) -> SocketAddr {
    let port = captured.port();
    let observed = port.checked_add(OBSERVED_PORT_DISTANCE);
    let observed = observed.unwrap_or_else(|| port - OBSERVED_PORT_DISTANCE);
    SocketAddr::new(captured.ip(), observed)
}

/// Result of extracting the destination hostname from the first bytes of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CalledHost {
    /// More bytes are needed.
    Incomplete,
    /// The bytes do not contain a hostname.
    Unnamed,
    Named(Box<str>),
}

impl CalledHost {
    fn of(name: Option<&str>) -> Self {
        let name = name.map(normalized_host);
        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        match name {
            Some(name)
                if (1..=HOST_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) =>
            {
                Self::Named(name.into())
            }
            _ => Self::Unnamed,
        }
    }

    /// Reads the server name of a TLS handshake, or the `Host` of an HTTP/1 request.
    pub(crate) fn read(received: &[u8]) -> Self {
        match received.first() {
            None => Self::Incomplete,
            // 0x16 is the content type of a TLS handshake record (RFC 8446 §5.1).
            Some(0x16) => Self::from_client_hello(received),
            Some(b'A'..=b'Z') => Self::from_http_request(received),
            Some(_) => Self::Unnamed,
        }
    }

    fn from_client_hello(mut received: &[u8]) -> Self {
        let mut acceptor = Acceptor::default();
        while !received.is_empty() {
            if acceptor.read_tls(&mut received).is_err() {
                return Self::Unnamed;
            }
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => return Self::of(accepted.client_hello().server_name()),
                Err(_) => return Self::Unnamed,
            }
        }
        Self::Incomplete
    }

    fn from_http_request(received: &[u8]) -> Self {
        let mut lines = received.split_inclusive(|byte| *byte == b'\n');
        let is_request = |line: &[u8]| {
            let line = line.trim_ascii_end();
            line.ends_with(b" HTTP/1.1") || line.ends_with(b" HTTP/1.0")
        };
        match lines.next() {
            Some(line) if !line.ends_with(b"\n") => return Self::Incomplete,
            Some(line) if is_request(line) => {}
            _ => return Self::Unnamed,
        }
        for line in lines {
            if !line.ends_with(b"\n") {
                return Self::Incomplete;
            }
            let line = line.trim_ascii();
            if line.is_empty() {
                return Self::Unnamed;
            }
            let mut parts = line.splitn(2, |byte| *byte == b':');
            let name = parts.next().unwrap_or_default();
            if name.eq_ignore_ascii_case(b"host") {
                let value = parts.next().unwrap_or_default().trim_ascii();
                return Self::of(std::str::from_utf8(value).ok());
            }
        }
        Self::Incomplete
    }
}

/// A host outside the mesh that a local service has connected to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutsideHost {
    /// Name of the calling service.
    pub source: Arc<str>,
    /// Hostname sent by the client, or the IP address if the client sent no hostname.
    pub host: Box<str>,
    pub port: u16,
}

/// Counts of allowed and denied connections to a host outside the mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutsideCallCounts {
    pub passed: u64,
    pub denied: u64,
}

/// Per-host connection counts, for at most `HOSTS_MAX` hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutsideCalls(BTreeMap<OutsideHost, OutsideCallCounts>);

impl OutsideCalls {
    /// Adds `counts` to the totals for `host`.
    pub fn add(&mut self, host: &OutsideHost, counts: OutsideCallCounts) {
        if self.0.len() >= HOSTS_MAX && !self.0.contains_key(host) {
            return;
        }
        let sum = self.0.entry(host.clone()).or_default();
        sum.passed += counts.passed;
        sum.denied += counts.denied;
    }

    /// Returns an iterator over the hosts and their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&OutsideHost, OutsideCallCounts)> {
        self.0.iter().map(|(host, counts)| (host, *counts))
    }
}

impl From<&EgressPlan> for control::EgressMessage {
    fn from(plan: &EgressPlan) -> Self {
        let destinations = plan.destinations.iter();
        let destinations = destinations.map(|destination| control::EgressDestinationMessage {
            service: destination.service.to_string(),
            hosts: destination.hosts.clone(),
            port: destination.port.into(),
            address: destination
                .address
                .map(|address| address.to_string())
                .unwrap_or_default(),
        });
        Self {
            denies_others: plan.denies_others,
            destinations: destinations.collect(),
            mesh_ports: (plan.mesh_ports != MeshPorts::default())
                .then(|| (&plan.mesh_ports).into()),
            mesh_addresses: plan
                .mesh_addresses
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}

impl TryFrom<control::EgressMessage> for EgressPlan {
    type Error = io::Error;

    fn try_from(message: control::EgressMessage) -> io::Result<Self> {
        let destinations = message.destinations.into_iter().map(|message| {
            Ok(EgressDestination {
                service: message.service.into(),
                hosts: message.hosts,
                port: port(message.port)?,
                address: match &*message.address {
                    "" => None,
                    address => {
                        let address = address.parse::<IpAddr>();
                        Some(address.map_err(|why| invalid_value("virtual address", &why))?)
                    }
                },
            })
        });
        Ok(Self {
            denies_others: message.denies_others,
            destinations: destinations.collect::<io::Result<_>>()?,
            mesh_ports: message.mesh_ports.unwrap_or_default().try_into()?,
            mesh_addresses: message
                .mesh_addresses
                .iter()
                .map(|text| {
                    text.parse()
                        .map_err(|why| invalid_value("address in the mesh", &why))
                })
                .collect::<io::Result<_>>()?,
        })
    }
}

fn port(port: u32) -> io::Result<u16> {
    u16::try_from(port).map_err(|why| invalid_value("port", &why))
}

pub(crate) fn outside_call_messages(calls: &OutsideCalls) -> Vec<control::OutsideCallMessage> {
    let calls = calls.iter();
    let calls = calls.map(|(called, counts)| control::OutsideCallMessage {
        source: called.source.to_string(),
        host: called.host.to_string(),
        port: called.port.into(),
        passed: counts.passed,
        denied: counts.denied,
    });
    calls.collect()
}

pub(crate) fn outside_calls(message: Vec<control::OutsideCallMessage>) -> OutsideCalls {
    let mut calls = OutsideCalls::default();
    for row in message {
        let called = OutsideHost {
            source: row.source.into(),
            host: row.host.into(),
            port: u16::try_from(row.port).unwrap_or_default(),
        };
        let counts = OutsideCallCounts {
            passed: row.passed,
            denied: row.denied,
        };
        calls.add(&called, counts);
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn destination(service: &str, host: &str, port: u16, last: Option<u8>) -> EgressDestination {
        EgressDestination {
            service: service.into(),
            hosts: vec![host.to_owned()],
            port,
            address: last.map(|last| [240, 0, 0, last].into()),
        }
    }

    #[test]
    fn destination_is_selected_by_host_and_port() {
        let policy = EgressPolicy::new(Arc::new(EgressPlan {
            mesh_addresses: Vec::new(),
            mesh_ports: Default::default(),
            denies_others: true,
            destinations: vec![
                destination("unlinked", "api.bank.example", 443, None),
                destination("bank", "API.bank.example.", 443, Some(1)),
                destination("bank-admin", "api.bank.example", 8443, Some(2)),
                destination("ledger", "2001:DB8:0::1", 5432, Some(3)),
                destination("shop/bank", "api.bank.example", 443, Some(4)),
                destination("shop/plain", "api.bank.example", 80, Some(5)),
            ],
        }));
        for (host, port, service) in [
            ("api.bank.example", 443, Some("bank")),
            ("api.bank.example", 8443, Some("bank-admin")),
            ("api.bank.example", 80, None),
            ("bank.example", 443, None),
            ("2001:db8::1", 5432, Some("ledger")),
        ] {
            let found = policy.destination("web", host, port);
            assert_eq!(found.map(|one| &*one.service), service, "{host} {port}");
        }
        for (caller, port, service) in [
            ("shop/web", 443, "shop/bank"),
            ("shop/web", 8443, "bank-admin"),
            ("mail/web", 443, "bank"),
        ] {
            let found = policy.destination(caller, "api.bank.example", port);
            assert_eq!(&*found.unwrap().service, service);
        }
        for (to, serves) in [
            ("240.0.0.1:443", Some("240.0.0.1")),
            ("240.0.0.1:8443", Some("240.0.0.2")),
            ("240.0.0.1:80", None),
            // The virtual address of a regular mesh service accepts any port.
            ("240.0.0.9:80", Some("240.0.0.9")),
        ] {
            let found = policy.virtual_address(to.parse().unwrap());
            let found = found.ok().map(|ip| ip.to_string());
            assert_eq!(found.as_deref(), serves, "{to}");
        }
    }

    #[test]
    fn host_is_parsed_from_first_bytes_of_connection() {
        let named = |host: &str| CalledHost::Named(host.into());
        for (received, expected) in [
            ("", CalledHost::Incomplete),
            ("SSH-2.0-OpenSSH\r\n", CalledHost::Unnamed),
            ("\0\0\0\x08", CalledHost::Unnamed),
            ("GET / HT", CalledHost::Incomplete),
            (
                "GET / HTTP/1.1\r\nAccept: */*\r\nHo",
                CalledHost::Incomplete,
            ),
            (
                "GET / HTTP/1.1\r\nhOst:  API.example.com:80 \r\n",
                named("api.example.com"),
            ),
            (
                "GET / HTTP/1.1\r\nAccept: */*\r\n\r\nHost: a\r\n",
                CalledHost::Unnamed,
            ),
            ("GET / HTTP/1.1\r\nHost: a\"b\r\n", CalledHost::Unnamed),
            ("GET / HTTP/1.1\r\nHost:\r\n", CalledHost::Unnamed),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", CalledHost::Unnamed),
        ] {
            assert_eq!(
                CalledHost::read(received.as_bytes()),
                expected,
                "{received:?}"
            );
        }
    }

    #[test]
    fn sni_is_parsed_only_from_complete_client_hello() {
        let roots = rustls::RootCertStore::empty();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = "api.bank.example".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        for end in [0, 1, 5, hello.len() / 2, hello.len() - 1] {
            assert_eq!(
                CalledHost::read(&hello[..end]),
                CalledHost::Incomplete,
                "{end}"
            );
        }
        let expected = CalledHost::Named("api.bank.example".into());
        assert_eq!(CalledHost::read(&hello), expected);
        // Corrupt the handshake message type.
        hello[5] = 0x63;
        assert_eq!(CalledHost::read(&hello), CalledHost::Unnamed);
    }

    #[test]
    fn observed_port_is_offset_from_capture_port() {
        for (captured, observed) in [("127.0.0.1:15001", 15_257), ("127.0.0.1:65535", 65_279)] {
            let captured: SocketAddr = captured.parse().unwrap();
            assert_eq!(
                observed_port(captured),
                SocketAddr::new(captured.ip(), observed)
            );
        }
        assert!(is_virtual([240, 0, 0, 1].into()) && !is_virtual([239, 0, 0, 1].into()));
    }
}
