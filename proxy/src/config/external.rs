//! Runtime configuration of an external service behind a terminating gateway.
//!
//! Determines the server name that each instance's certificate must match, and the host sent in requests. Connections
//! are opened by the shard.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;

use crate::balance::EndpointBalancer;
use crate::http::route::RequestHashPolicy;

/// A service outside the mesh. Also used for the destinations of a mesh gateway.
#[derive(Debug)]
pub struct ExternalService {
    /// Registration ID of the gateway.
    pub gateway: Arc<str>,
    /// Gateway addresses that callers connect to.
    pub ports: Vec<SocketAddr>,
    /// Load balancer over the service's instances.
    pub balancer: EndpointBalancer,
    /// Parts of a request that are hashed to choose an instance.
    pub hash: Vec<RequestHashPolicy>,
    /// Hostnames of the instances that were registered by hostname.
    pub hostnames: BTreeMap<SocketAddr, Arc<str>>,
    /// TLS origination settings. If `None`, bytes are forwarded unchanged.
    pub tls: Option<ExternalTls>,
    /// If true, the host of each request is rewritten to the instance's hostname.
    pub rewrites_host: bool,
    /// Name of the subset that the instances belong to. Empty if all instances are included.
    pub subset: String,
}

/// TLS settings for connections from a gateway to an external service.
#[derive(Clone, Debug)]
pub struct ExternalTls {
    pub client: Arc<ClientConfig>,
    /// Name that the service's certificate must match. If `None`, the instance's hostname or IP address is used.
    pub server_name: Option<ServerName<'static>>,
}

impl ExternalTls {
    /// Returns the name that an instance's certificate must match.
    #[must_use]
    pub fn name_of(&self, hostname: Option<&str>, address: SocketAddr) -> ServerName<'static> {
        let own = self.server_name.clone();
        let hostname = hostname.and_then(|name| ServerName::try_from(name.to_owned()).ok());
        own.or(hostname)
            .unwrap_or_else(|| ServerName::IpAddress(address.ip().into()))
    }
}

impl ExternalService {
    /// Returns the rewritten host for requests to `instance`, or `None` if the caller's host is left unchanged.
    #[must_use]
    pub fn host(&self, instance: SocketAddr) -> Option<Arc<str>> {
        let name = self.hostnames.get(&instance);
        name.filter(|_| self.rewrites_host).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{ExternalAuthorities, external_client};

    #[test]
    fn server_name_falls_back_to_instance_hostname_then_ip() {
        let mut authorities = ExternalAuthorities::default();
        assert!(authorities.roots(&"".into()).is_err());
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        let roots = authorities.roots(&made.cert.pem().into()).unwrap();
        let client = Arc::new(external_client(roots, None, false).unwrap());
        let address: SocketAddr = "192.0.2.1:443".parse().unwrap();
        for (server_name, hostname, expected) in [
            ("api.example", Some("bank.example"), "api.example"),
            ("", Some("bank.example"), "bank.example"),
            ("", None, "192.0.2.1"),
            ("", Some("not a name"), "192.0.2.1"),
        ] {
            let tls = ExternalTls {
                client: client.clone(),
                server_name: ServerName::try_from(server_name.to_owned()).ok(),
            };
            let found = tls.name_of(hostname, address).to_str().into_owned();
            assert_eq!(found, expected, "{server_name:?} {hostname:?}");
        }
    }
}
