//! Writes the difference between a plan and what weft has.
//!
//! Owns: the order: a pod's record comes after its name, its node's right to that name, and the addresses that it may call.
//! Never: deletes what it has not marked. After an error, everything is read again.

pub(crate) mod catalog;
mod entries;
pub(crate) mod gateway_pods;
mod keys;
mod node_access;
mod peerings;
mod status;

use std::collections::BTreeSet;

use weft_outbound::escape;
use weft_pod_records::ClusterKeys;

use self::catalog::StoredCatalog;
use self::entries::ManagedEntries;
use self::keys::StoredKeys;
use self::node_access::NodeAccess;
use self::peerings::StoredPeerings;
pub(crate) use self::status::StatusReporter;
use crate::controller::ClusterController;
use crate::objects::ClusterObjects;
use crate::plan::{ClusterPlan, HASH_META, NameOwners, plan};
use crate::weft_api::WeftApi;

/// What weft has of a Kubernetes cluster.
pub(crate) struct StoredCluster {
    keys: StoredKeys,
    names: StoredKeys,
    outside: BTreeSet<String>,
    access: NodeAccess,
    catalog: StoredCatalog,
    entries: ManagedEntries,
    peerings: StoredPeerings,
}

impl StoredCluster {
    pub(crate) async fn read(controller: &ClusterController) -> anyhow::Result<Self> {
        let (weft, cluster) = (&controller.weft, &controller.options.cluster);
        Ok(Self {
            keys: StoredKeys::read(weft, &ClusterKeys(cluster).all()).await?,
            names: StoredKeys::read(weft, ClusterKeys::NAMES).await?,
            outside: outside_services(weft).await?,
            access: NodeAccess::read(weft, cluster).await?,
            catalog: StoredCatalog::read(weft, cluster).await?,
            entries: ManagedEntries::read(weft, cluster).await?,
            peerings: StoredPeerings::read(weft, cluster).await?,
        })
    }

    /// Returns the plan, with what the servers have refused.
    pub(crate) async fn apply(
        &mut self,
        controller: &ClusterController,
        objects: &ClusterObjects,
    ) -> anyhow::Result<ClusterPlan> {
        let (weft, cluster) = (&controller.weft, &controller.options.cluster);
        let namespaces: std::collections::BTreeMap<_, _> = self
            .names
            .values()
            .map(|(key, owner)| {
                (
                    key.trim_start_matches(ClusterKeys::NAMES).to_owned(),
                    owner.clone(),
                )
            })
            .collect();
        let make = |outside: &BTreeSet<String>| {
            plan(
                objects,
                &controller.options,
                NameOwners {
                    namespaces: namespaces.clone(),
                    outside: outside.clone(),
                },
                controller.resolver,
            )
        };
        let mut planned = make(&self.outside);
        if planned
            .names
            .keys()
            .any(|name| !namespaces.contains_key(name))
        {
            // A machine may have registered a new name just now.
            self.outside = outside_services(weft).await?;
            planned = make(&self.outside);
        }
        self.names
            .apply(
                weft,
                &planned
                    .names
                    .iter()
                    .map(|(name, owner)| (format!("{}{name}", ClusterKeys::NAMES), owner.clone()))
                    .collect(),
            )
            .await?;
        self.access.apply(controller, &planned.node_names).await?;
        self.keys.apply(weft, &planned.keys).await?;
        self.catalog.apply(weft, cluster, &mut planned).await?;
        self.entries.apply(weft, cluster, &mut planned).await?;
        self.peerings.apply(controller, &mut planned).await?;
        Ok(planned)
    }
}

/// The names of the services that no controller has registered.
async fn outside_services(weft: &WeftApi) -> anyhow::Result<BTreeSet<String>> {
    let services = weft
        .get(&format!(
            "/v1/catalog/services?filter={}",
            escape(&format!("{HASH_META:?} not in ServiceMeta"))
        ))
        .await?;
    Ok(services
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, _)| name.to_lowercase())
        .collect())
}
