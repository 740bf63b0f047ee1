//! Resolves the addresses to join, including cloud auto-join entries (`provider=…` in `retry_join`). The `join` module
//! performs the actual join.
//!
//! The real endpoints of the cloud APIs and metadata services are defined here. No test uses these endpoints: the
//! provider tests in `weft_discovery` run their own servers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use weft_config::cloud_join::CloudJoinQuery;
use weft_config::runtime::JoinConfig;
use weft_discovery::{CloudEndpoints, DiscoveryContext, discover_addresses};
use weft_proto::clock::{Clock, SystemClock};

pub use weft_discovery::DiscoveryError;

/// The `provider` and `outcome` labels of the lookup metric.
type LookupLabels = [(&'static str, &'static str); 2];

/// Looks up the running machines that match a `retry_join` entry, in the same way as the agent.
///
/// On failure, the error names the request that failed and how to fix the problem.
pub async fn discover(query: &CloudJoinQuery) -> Result<Vec<String>, DiscoveryError> {
    discover_addresses(&system_context(), query).await
}

/// Like [`real_context`], with the system clock.
#[must_use]
pub fn system_context() -> DiscoveryContext {
    real_context(Arc::new(SystemClock::new()))
}

/// Returns the real endpoints of the clouds, with this process's environment variables.
#[must_use]
pub fn real_context(clock: Arc<dyn Clock>) -> DiscoveryContext {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    DiscoveryContext {
        endpoints: CloudEndpoints {
            aws_ec2: "https://ec2.{region}.{domain}".to_owned(),
            aws_sts: "https://sts.{region}.{domain}".to_owned(),
            aws_metadata: "http://169.254.169.254".to_owned(),
            aws_metadata_ipv6: "http://[fd00:ec2::254]".to_owned(),
            aws_container_credentials: "http://169.254.170.2".to_owned(),
            azure_login: "https://login.microsoftonline.com".to_owned(),
            azure_management: "https://management.azure.com".to_owned(),
            azure_metadata: "http://169.254.169.254".to_owned(),
            digitalocean: "https://api.digitalocean.com".to_owned(),
            gce_compute: "https://compute.googleapis.com/compute/v1".to_owned(),
            gce_metadata: "http://metadata.google.internal".to_owned(),
            google_token: "https://oauth2.googleapis.com/token".to_owned(),
            kubernetes_service_account: "/var/run/secrets/kubernetes.io/serviceaccount".into(),
            mdns: SocketAddr::from((Ipv4Addr::new(224, 0, 0, 251), 5353)),
        },
        environment: std::env::vars_os().filter_map(text).collect(),
        clock,
    }
}

/// Addresses to join, from `retry_join`. Clones share the discovered addresses.
#[derive(Clone)]
pub(crate) struct JoinAddresses {
    configured: Vec<String>,
    clouds: Vec<CloudJoinQuery>,
    context: Arc<DiscoveryContext>,
    known: Arc<ArcSwapOption<Vec<String>>>,
    lookups: Family<LookupLabels, Counter>,
}

impl JoinAddresses {
    pub(crate) fn new(config: &JoinConfig, clock: Arc<dyn Clock>) -> Self {
        let is_known = config.clouds.is_empty();
        let known = is_known.then(|| Arc::new(config.retry_join.clone()));
        Self {
            configured: config.retry_join.clone(),
            clouds: config.clouds.clone(),
            context: Arc::new(real_context(clock)),
            known: Arc::new(ArcSwapOption::new(known)),
            lookups: Family::default(),
        }
    }

    /// Registers the metric `weft_cloud_join_lookups_total`.
    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "weft_cloud_join_lookups",
            "Lookups of addresses to join in a cloud, by provider and outcome",
            self.lookups.clone(),
        );
    }

    /// Returns a shared handle to the full address list, which is `None` until all cloud lookups have succeeded.
    pub(crate) fn known(&self) -> Arc<ArcSwapOption<Vec<String>>> {
        Arc::clone(&self.known)
    }

    /// Queries the cloud providers. Returns the configured and discovered addresses, along with the errors of failed
    /// lookups.
    pub(crate) async fn look_up(&self) -> (Vec<String>, Vec<String>) {
        let mut addresses = self.configured.clone();
        let mut errors = Vec::new();
        for query in &self.clouds {
            let found = match discover_addresses(&self.context, query).await {
                // Treat an empty result as an error: if not even this machine matches, the tag is wrong or too recent,
                // and servers may still exist.
                Ok(found) if found.is_empty() => Err("no running machine matches".to_owned()),
                Ok(found) => Ok(found),
                Err(error) => Err(error.to_string()),
            };
            let outcome = if found.is_ok() { "found" } else { "failed" };
            let labels = [("provider", query.provider().name()), ("outcome", outcome)];
            self.lookups.get_or_create(&labels).inc();
            match found {
                Ok(found) => {
                    tracing::debug!(cloud.query = %query, addresses = ?found, "found addresses to join in the cloud");
                    addresses.extend(found);
                }
                Err(error) => errors.push(format!("{query}: {error}")),
            }
        }
        if errors.is_empty() {
            self.known.store(Some(Arc::new(addresses.clone())));
        }
        (addresses, errors)
    }
}
