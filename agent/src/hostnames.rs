//! Resolves external hostnames for terminating gateways by adapting the agent's DNS client for use by the mesh.

use weft_dns::HostnameLookup;
use weft_mesh::{HostnameAddresses, HostnameResolver};

/// Resolves hostnames in the same way that the DNS server resolves names outside the cluster.
pub(crate) struct DnsHostnameResolver(pub(crate) HostnameLookup);

#[async_trait::async_trait]
impl HostnameResolver for DnsHostnameResolver {
    async fn resolve(&self, hostname: &str) -> Result<HostnameAddresses, String> {
        let found = self.0.addresses(hostname).await;
        let found = found.map_err(|why| why.to_string())?;
        Ok(HostnameAddresses {
            addresses: found.addresses,
            ttl: found.ttl,
        })
    }
}
