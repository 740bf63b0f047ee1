//! Exports the metrics `weft_limit_used` and `weft_limit_max`, which `weft check` uses to find limits that are nearly
//! reached.
//!
//! The components are queried on every scrape, so there are no cached values or timers.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use weft_client::views::CatalogViews;
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_gossip::Gossip;
use weft_mesh::NodeMesh;

use crate::role::agent_role::AgentRole;

/// Collects limit usage from the components that have limits.
pub(crate) struct LimitCollector {
    pub(crate) role: AgentRole,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) members_max: usize,
    pub(crate) views: Option<CatalogViews>,
    pub(crate) mesh: NodeMesh,
}

impl LimitCollector {
    fn usage(&self) -> Vec<LimitUsage> {
        let mut usage = self.mesh.limit_usage();
        usage.extend(self.views.iter().flat_map(CatalogViews::limit_usage));
        if let AgentRole::Server(server, _) = &self.role {
            usage.extend(server.limit_usage());
            if let Some(of_cluster) = server.cluster_limit_usage() {
                usage.extend(of_cluster);
                // Members that failed or left do not count towards the limit, because they are evicted to make room for
                // new members.
                let members = self.gossip.members();
                let active = members.iter().filter(|member| member.status.is_active());
                usage.push(CapacityLimit::Members.usage(active.count(), self.members_max));
            }
        }
        usage
    }
}

impl fmt::Debug for LimitCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("limits")
    }
}

impl Collector for LimitCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = self.usage();
        let mut encode = |name, help, value: fn(&LimitUsage) -> usize| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            all.iter().try_for_each(|usage| {
                // The encoder does not escape the values of labels.
                let subject = usage.subject.replace(['"', '\\', '\n'], "_");
                let labels = [("limit", usage.limit.name()), ("subject", &subject)];
                family
                    .encode_family(&labels)?
                    .encode_gauge(&i64::try_from(value(usage)).unwrap_or(i64::MAX))
            })
        };
        encode(
            "weft_limit_used",
            "How much of a limit is in use, by limit and by the peer or proxy that it applies to",
            |usage| usage.used,
        )?;
        encode(
            "weft_limit_max",
            "The value of each limit in weft_limit_used",
            |usage| usage.max,
        )
    }
}
