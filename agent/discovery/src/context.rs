//! The environment in which a lookup runs: endpoints, environment variables and clock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use weft_proto::clock::Clock;

/// Addresses of the cloud APIs and metadata services. Unless stated otherwise, each is a base URL without a trailing
/// slash.
///
/// There are deliberately no defaults, so that a test cannot accidentally call a real service.
#[derive(Clone, Debug)]
pub struct CloudEndpoints {
    /// The EC2 API. `{region}` is replaced with the region, and `{domain}` with the domain of the region's partition.
    pub aws_ec2: String,
    /// The STS API, which issues role credentials. Supports the same placeholders as `aws_ec2`.
    pub aws_sts: String,
    /// The EC2 instance metadata service.
    pub aws_metadata: String,
    pub aws_metadata_ipv6: String,
    /// The ECS container credentials endpoint.
    pub aws_container_credentials: String,
    pub azure_login: String,
    pub azure_management: String,
    pub azure_metadata: String,
    pub digitalocean: String,
    pub gce_compute: String,
    pub gce_metadata: String,
    /// Google's OAuth token endpoint, which exchanges credentials for access tokens.
    pub google_token: String,
    /// Directory containing the token and CA certificate of the pod's service account.
    pub kubernetes_service_account: PathBuf,
    /// Address to which mDNS queries are sent.
    pub mdns: SocketAddr,
}

/// The endpoints, environment variables and clock used by a lookup.
#[derive(Clone)]
pub struct DiscoveryContext {
    pub endpoints: CloudEndpoints,
    /// Environment variables, by name.
    pub environment: BTreeMap<String, String>,
    pub clock: Arc<dyn Clock>,
}

impl DiscoveryContext {
    /// Returns the value of the first environment variable in `names` that is set and non-empty.
    pub(crate) fn variable(&self, names: &[&str]) -> Option<&str> {
        let mut values = names.iter().filter_map(|name| self.environment.get(*name));
        values.find(|value| !value.is_empty()).map(String::as_str)
    }

    /// Resolves `path` relative to the user's home directory. Returns `None` if `HOME` is not set.
    pub(crate) fn in_home(&self, path: &str) -> Option<PathBuf> {
        Some(PathBuf::from(self.variable(&["HOME", "USERPROFILE"])?).join(path))
    }
}
