//! What a lookup depends on besides its parameters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use weft_proto::clock::Clock;

/// Addresses of the clouds' APIs and metadata services: base URLs without a slash at the end, unless stated otherwise.
/// There is no default here, because a test that forgets one would call a real service.
#[derive(Clone, Debug)]
pub struct CloudEndpoints {
    /// EC2's API. `{region}` and `{domain}` are replaced by the region and by the domain of its partition.
    pub aws_ec2: String,
    /// The API that issues the credentials of roles, with the same placeholders.
    pub aws_sts: String,
    /// Metadata service of EC2 instances.
    pub aws_metadata: String,
    pub aws_metadata_ipv6: String,
    /// Service from which the containers of ECS get their credentials.
    pub aws_container_credentials: String,
    pub azure_login: String,
    pub azure_management: String,
    pub azure_metadata: String,
    pub digitalocean: String,
    pub gce_compute: String,
    pub gce_metadata: String,
    /// URL at which Google exchanges credentials for access tokens.
    pub google_token: String,
    /// Directory with the token and the CA certificate of a pod's service account.
    pub kubernetes_service_account: PathBuf,
    /// Address to which mDNS queries are sent.
    pub mdns: SocketAddr,
}

/// Surroundings of a lookup.
#[derive(Clone)]
pub struct DiscoveryContext {
    pub endpoints: CloudEndpoints,
    /// Environment variables, by name.
    pub environment: BTreeMap<String, String>,
    pub clock: Arc<dyn Clock>,
}

impl DiscoveryContext {
    /// The first of these environment variables that is set and not empty.
    pub(crate) fn variable(&self, names: &[&str]) -> Option<&str> {
        let mut values = names.iter().filter_map(|name| self.environment.get(*name));
        values.find(|value| !value.is_empty()).map(String::as_str)
    }

    /// A path in the user's home directory; `None` without one.
    pub(crate) fn in_home(&self, path: &str) -> Option<PathBuf> {
        Some(PathBuf::from(self.variable(&["HOME"])?).join(path))
    }
}
