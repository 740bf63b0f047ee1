//! Reconciles weft's state with a plan by writing the differences.
//!
//! The order of writes matters. A pod's record is written after its service name, the intentions affected by that name,
//! its node's permission to use the name, and the addresses that the pod may call. The controller deletes only objects
//! that carry its ownership marker. After an error, all state is read again.

pub(crate) mod acknowledgements;
mod catalog;
mod entries;
pub(crate) mod gateway_pods;
mod keys;
mod namespaces;
mod node_access;
mod peerings;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::IgnoredAny;
use weft_catalog::intention::PORT_NAME_KEYS;
use weft_outbound::escape;
use weft_pod_records::{ClusterKeys, PROJECT_META};
use weft_proto::clock::Clock;
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};

use self::catalog::StoredCatalog;
use self::entries::ManagedEntries;
pub(crate) use self::keys::StoredKeys;
use self::namespaces::StoredNamespaces;
use self::node_access::NodeAccess;
use self::peerings::StoredPeerings;
pub(crate) use self::status::StatusReporter;
use crate::context::ControllerContext;
use crate::objects::{ClusterObjects, TextMap};
use crate::plan::{
    CLUSTER_META, ClusterPlan, HASH_META, NameOwners, OutsideServices, PlanMemory, PodRollouts,
    plan,
};
use crate::weft_api::WeftApi;

/// Polling interval for the services outside Kubernetes. They are polled only while a name reference depends on them.
const OUTSIDE_INTERVAL: Duration = Duration::from_secs(2);

/// A cached copy of the state that weft stores for a Kubernetes cluster.
pub(crate) struct StoredCluster {
    keys: StoredKeys,
    names: StoredKeys,
    /// This cluster's keys below [`PORT_NAME_KEYS`].
    port_names: StoredKeys,
    outside: OutsideServices,
    depends_on_outside: bool,
    /// Monotonic time of the next refresh of `outside`.
    outside_due: Duration,
    /// The weft namespaces, or `None` if the servers do not support namespaces yet.
    namespaces: Option<StoredNamespaces>,
    access: NodeAccess,
    catalog: StoredCatalog,
    entries: ManagedEntries,
    peerings: StoredPeerings,
}

impl StoredCluster {
    pub(crate) async fn read(context: &ControllerContext) -> anyhow::Result<Self> {
        let weft = &context.weft;
        let cluster = &context.options.cluster;
        let names = StoredKeys::read(weft, ClusterKeys::NAMES).await?;
        // A lagging server may report a cluster version without namespaces. If a namespace has already been claimed,
        // keep using namespaces so that names do not move back to `default`.
        let has_assigned_namespace = |(key, _): (&String, _)| key.ends_with(WILDCARD);
        let namespaces = if names.values().any(has_assigned_namespace)
            || namespaces::are_available(weft).await?
        {
            Some(StoredNamespaces::read(weft, cluster).await?)
        } else {
            None
        };
        let scope = scope(namespaces.is_some());
        let port_names = StoredKeys::read(weft, PORT_NAME_KEYS).await?;
        Ok(Self {
            port_names: port_names.ending_with(&format!("@{cluster}")),
            keys: StoredKeys::read(weft, &ClusterKeys(cluster).all()).await?,
            names,
            depends_on_outside: false,
            outside_due: Duration::ZERO,
            namespaces,
            outside: outside_services(weft).await?,
            access: NodeAccess::read(weft, cluster).await?,
            catalog: StoredCatalog::read(weft, cluster, scope).await?,
            entries: ManagedEntries::read(weft, cluster, scope).await?,
            peerings: StoredPeerings::read(weft, cluster).await?,
        })
    }

    /// Waits until the services outside Kubernetes change. Never returns if the last plan does not depend on them.
    pub(crate) async fn wait_for_outside_change(&mut self, weft: &WeftApi, clock: &dyn Clock) {
        loop {
            tokio::time::sleep(self.outside_due.saturating_sub(clock.monotonic())).await;
            self.outside_due = clock.monotonic() + OUTSIDE_INTERVAL;
            // Read errors are ignored, because the next iteration retries.
            if self.depends_on_outside
                && let Ok(outside) = outside_services(weft).await
                && outside != self.outside
            {
                self.outside = outside;
                return;
            }
        }
    }

    /// Computes and applies a plan, and advances `rollouts` if that succeeds. Returns the plan, including any rejections
    /// from the servers.
    pub(crate) async fn apply(
        &mut self,
        context: &ControllerContext,
        objects: &ClusterObjects,
        rollouts: &mut PodRollouts,
        now: Duration,
    ) -> anyhow::Result<ClusterPlan> {
        let weft = &context.weft;
        let cluster = &context.options.cluster;
        let namespaces: BTreeMap<_, _> = self
            .names
            .values()
            .map(|(key, owner)| {
                (
                    key.trim_start_matches(ClusterKeys::NAMES).to_owned(),
                    owner.clone(),
                )
            })
            .collect();
        let has_namespaces = self.namespaces.is_some();
        let revision_key = ClusterKeys(cluster).revision();
        let stored_revision: Option<u64> = self.keys.parse(&revision_key);
        rollouts.continue_after(stored_revision.unwrap_or_default());
        let settings = self.keys.parse(&ClusterKeys(cluster).settings());
        let linked_services = self.entries.linked_services();
        let make = |outside: &OutsideServices| {
            plan(
                objects,
                &context.options,
                NameOwners {
                    namespaces: namespaces.clone(),
                    outside: outside.clone(),
                    has_namespaces,
                },
                context.resolver,
                PlanMemory {
                    rollouts: rollouts.clone(),
                    settings: settings.clone(),
                    linked_services: linked_services.clone(),
                    now,
                },
            )
        };
        let mut planned = make(&self.outside);
        let has_new_names = (planned.names.keys()).any(|name| !namespaces.contains_key(name));
        if has_new_names {
            // Refresh before claiming new names, because a service outside Kubernetes may have just registered one of
            // them.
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
        if let Some(stored) = &mut self.namespaces {
            stored.create(weft, cluster, &planned.namespaces).await?;
            if has_new_names {
                // Update the intentions that refer to a new name in `default` before the name's pod starts. Errors are
                // ignored so that they do not block pods; the second `entries.apply` below reports them.
                let _ = self.entries.apply(weft, cluster, &mut planned).await;
            }
        }
        (self
            .access
            .apply(context, &planned.node_names, has_namespaces))
        .await?;
        let unchanged =
            stored_revision.map(|revision| (revision_key.clone(), revision.to_string()));
        planned.keys.extend(unchanged);
        self.keys.apply(weft, &planned.keys).await?;
        let port_names = (planned.port_services.iter())
            .map(|(name, service)| (format!("{PORT_NAME_KEYS}{name}@{cluster}"), service.clone()));
        self.port_names.apply(weft, &port_names.collect()).await?;
        self.catalog.apply(weft, cluster, &mut planned).await?;
        self.entries.apply(weft, cluster, &mut planned).await?;
        *rollouts = std::mem::take(&mut planned.rollouts);
        // Write the revision last, because a node that acknowledges the revision must have all the other changes.
        if rollouts.shared_revision() > stored_revision.unwrap_or_default() {
            planned
                .keys
                .insert(revision_key, rollouts.shared_revision().to_string());
            self.keys.apply(weft, &planned.keys).await?;
        }
        self.peerings.apply(context, &mut planned).await?;
        if let Some(stored) = &mut self.namespaces {
            stored.delete_others(weft, &planned.namespaces).await?;
        }
        self.depends_on_outside = planned.depends_on_outside;
        Ok(planned)
    }
}

/// Returns whether the metadata has the ownership marker of this cluster's controller.
fn is_marked(meta: &TextMap, cluster: &str) -> bool {
    meta.get(CLUSTER_META).is_some_and(|owner| owner == cluster)
}

/// Returns the content hash from the metadata, or an empty string if there is none.
fn stored_hash(meta: &TextMap) -> String {
    meta.get(HASH_META).cloned().unwrap_or_default()
}

/// Returns the namespace selector for list requests.
const fn scope(has_namespaces: bool) -> &'static str {
    if has_namespaces {
        WILDCARD
    } else {
        DEFAULT_NAMESPACE
    }
}

/// Removes the instances of a cluster from the catalog.
pub(crate) async fn deregister_all(weft: &WeftApi, cluster: &str) -> anyhow::Result<()> {
    let scope = scope(namespaces::are_available(weft).await?);
    let mut catalog = StoredCatalog::read(weft, cluster, scope).await?;
    catalog
        .apply(weft, cluster, &mut ClusterPlan::default())
        .await
}

async fn outside_services(weft: &WeftApi) -> anyhow::Result<OutsideServices> {
    let filter = format!("{HASH_META:?} not in ServiceMeta");
    Ok(OutsideServices {
        all: service_names(weft, &filter).await?,
        compose_services: service_names(
            weft,
            &format!("{filter} and {PROJECT_META:?} in ServiceMeta"),
        )
        .await?,
    })
}

async fn service_names(weft: &WeftApi, filter: &str) -> anyhow::Result<BTreeSet<String>> {
    let services: BTreeMap<String, IgnoredAny> = weft
        .get(&format!("/v1/catalog/services?filter={}", escape(filter)))
        .await?;
    Ok(services.keys().map(|name| name.to_lowercase()).collect())
}
