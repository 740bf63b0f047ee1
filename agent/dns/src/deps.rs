//! Dependencies of the DNS server.

use std::sync::Arc;

use weft_acl::AccessControl;
use weft_cluster::{CatalogView, DatacenterDirectory};
use weft_proto::clock::Clock;

use super::metrics::DnsMetrics;

/// Dependencies of [`DnsServer`](super::DnsServer).
#[derive(Clone)]
pub struct DnsDeps {
    /// Read access to the local catalog.
    pub view: Arc<dyn CatalogView>,
    /// Read access to the catalogs of remote datacenters. `None` if there is only the local datacenter.
    pub datacenters: Option<Arc<dyn DatacenterDirectory>>,
    /// Provides the agent's `dns` token, which determines the catalog entries that responses may contain.
    pub access: AccessControl,
    pub metrics: DnsMetrics,
    pub clock: Arc<dyn Clock>,
}
