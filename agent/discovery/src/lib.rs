//! Cloud auto-join: the addresses of machines, from the clouds that they run in.
//!
//! Owns: the calls to each provider's API, the search for credentials, and errors that say which right is missing.
//! Never: has a default address or reads the process's environment. [`DiscoveryContext`] contains both, so that tests
//! call only their own servers.
//! Source: README of hashicorp/go-discover; each module names the documentation of its provider.

mod aws;
mod azure;
mod context;
mod digitalocean;
mod error;
mod gce;
mod google_credentials;
mod http_client;
mod kubeconfig;
mod kubernetes;
mod mdns;

use std::collections::BTreeSet;
use std::time::Duration;

use weft_config::cloud_join::{CloudJoinQuery, CloudProvider};

pub use context::{CloudEndpoints, DiscoveryContext};
pub use error::DiscoveryError;

/// Time limit of a lookup with all its calls and retries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of addresses of one lookup: an agent contacts each of them.
const ADDRESSES_MAX: usize = 256;
/// Maximum number of pages that are read of one list.
const PAGES_MAX: usize = 100;

/// Addresses of the running machines that match `query`, sorted; each is `IP` or `IP:PORT`.
///
/// Errors: which call failed, and the remedy. Safe to retry.
pub async fn discover_addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let lookup = async {
        match query.provider() {
            CloudProvider::Aws => aws::addresses(context, query).await,
            CloudProvider::Azure => azure::addresses(context, query).await,
            CloudProvider::DigitalOcean => digitalocean::addresses(context, query).await,
            CloudProvider::Gce => gce::addresses(context, query).await,
            CloudProvider::Kubernetes => kubernetes::addresses(context, query).await,
            CloudProvider::Mdns => mdns::addresses(context, query).await,
        }
    };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup)
        .await
        .map_err(|_| DiscoveryError::TimedOut(LOOKUP_TIMEOUT))??;
    let found: BTreeSet<String> = found.into_iter().collect();
    if found.len() > ADDRESSES_MAX {
        tracing::warn!(
            cloud.query = %query,
            found = found.len(),
            used = ADDRESSES_MAX,
            "more machines match than are used; give the servers a dedicated tag"
        );
    }
    Ok(found.into_iter().take(ADDRESSES_MAX).collect())
}
