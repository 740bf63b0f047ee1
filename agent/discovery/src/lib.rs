//! Cloud auto-join: discovers the addresses of machines through cloud provider APIs.
//!
//! This crate finds credentials, calls each provider's API, and reports missing permissions in its errors. It has no
//! default endpoints and does not read the process environment. Both are passed in through [`DiscoveryContext`], so
//! that tests contact only their own servers.
//!
//! The same credentials sign logins with AWS identities ([`aws_bearer_token`]) and requests to S3-compatible storage
//! ([`S3Client`]). [`ecs_task`] describes the ECS task in which the process runs.
//!
//! See the README of hashicorp/go-discover. Each module references its provider's documentation.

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

pub use aws::s3::{
    S3Addressing, S3Client, S3Download, S3Encryption, S3Error, S3Object, S3Options, S3RefusalKind,
    S3Url,
};
pub use aws::{
    AwsCredentials, AwsLoginOptions, EcsContainer, EcsContainerStatus, EcsHealth, EcsTask,
    aws_bearer_token, ecs_container_name, ecs_task,
};
pub use context::{CloudEndpoints, DiscoveryContext};
pub use error::DiscoveryError;

/// Overall timeout for a lookup, including all requests and retries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of addresses returned by a lookup. Limited because the agent contacts every address.
const ADDRESSES_MAX: usize = 256;
/// Maximum number of pages fetched from a paginated list.
const PAGES_MAX: usize = 100;

/// Returns the sorted addresses (`IP` or `IP:PORT`) of the running machines that match `query`.
///
/// Errors describe which request failed and how to fix it. Failed lookups are safe to retry.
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
