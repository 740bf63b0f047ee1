//! A service outside the mesh, ready to be called by a terminating gateway.
//!
//! Owns: which name an instance must prove, and which host its requests get.
//! Never: connects; the shard does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;

use crate::balance::EndpointBalancer;
use crate::http::route::RequestHashPolicy;

/// A service outside the mesh, or what a mesh gateway calls.
#[derive(Debug)]
pub struct ExternalService {
    /// Id of the gateway's registration.
    pub gateway: Arc<str>,
    /// Addresses of the gateway at which callers arrive.
    pub ports: Vec<SocketAddr>,
    /// Chooses an instance.
    pub balancer: EndpointBalancer,
    /// Parts of a request that are hashed to choose an instance.
    pub hash: Vec<RequestHashPolicy>,
    /// Host names of the instances that are registered with one.
    pub hostnames: BTreeMap<SocketAddr, Arc<str>>,
    /// `None`: bytes are forwarded as they arrive.
    pub tls: Option<ExternalTls>,
    /// Whether requests get the host name of the instance as their host.
    pub rewrites_host: bool,
    /// The subset that the instances are; empty: they are all instances.
    pub subset: String,
}

/// TLS from a gateway to a service.
#[derive(Clone, Debug)]
pub struct ExternalTls {
    pub client: Arc<ClientConfig>,
    /// Name that the certificate of the service must have; `None`: that of the instance.
    pub server_name: Option<ServerName<'static>>,
}

impl ExternalTls {
    /// The name that the certificate of an instance must have.
    #[must_use]
    pub fn name_of(&self, hostname: Option<&str>, address: SocketAddr) -> ServerName<'static> {
        let own = self.server_name.clone();
        let hostname = hostname.and_then(|name| ServerName::try_from(name.to_owned()).ok());
        own.or(hostname)
            .unwrap_or_else(|| ServerName::IpAddress(address.ip().into()))
    }
}

impl ExternalService {
    /// The host for requests to an instance; `None`: that of the caller stays.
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
    fn an_instance_proves_the_configured_name_or_its_own() {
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
