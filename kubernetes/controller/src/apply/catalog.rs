//! Reconciles the service instances on the catalog nodes that the controller created.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde::Serialize;
use serde::de::IgnoredAny;
use weft_outbound::escape;
use weft_proto::service_name::{ServiceName, key_in};

use super::{is_marked, stored_hash};
use crate::plan::{
    CLUSTER_META, ClusterPlan, HASH_META, PlannedInstance, PlannedService, content_hash,
};
use crate::weft_api::catalog::{ResponseCheck, ResponseNode, ResponseNodeServices};
use crate::weft_api::{ServerRefusal, WeftApi, in_namespace};

const CONCURRENT_REQUESTS_MAX: usize = 16;
const PASSING: &str = "Kubernetes health checks passing";

pub(crate) struct StoredCatalog {
    nodes: BTreeSet<String>,
    /// Lowercase names of the nodes that this controller did not register.
    other_nodes: BTreeSet<String>,
    /// Registered instances, keyed by node name and namespace-qualified instance ID.
    instances: BTreeMap<(String, String), StoredInstance>,
}

#[derive(Clone, Debug, Default)]
struct StoredInstance {
    content: InstanceContent,
    namespace: String,
    refusal: Option<ServerRefusal>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct InstanceContent {
    service_hash: String,
    check_output: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct InstanceRegistration<'a> {
    node: &'a str,
    address: &'a str,
    node_meta: BTreeMap<&'a str, &'a str>,
    service: PlannedService,
    check: ReadinessCheck<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReadinessCheck<'a> {
    #[serde(rename = "CheckID")]
    id: String,
    name: &'a str,
    r#type: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    status: &'a str,
    output: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct InstanceDeregistration {
    node: String,
    /// The instance to deregister, or `None` to deregister the whole node.
    #[serde(rename = "ServiceID", skip_serializing_if = "Option::is_none")]
    service_id: Option<String>,
}

impl StoredCatalog {
    /// Reads this cluster's nodes and instances from the catalog. `namespaces` is `*` or `default`, and selects the
    /// namespaces to read.
    pub(crate) async fn read(
        weft: &WeftApi,
        cluster: &str,
        namespaces: &str,
    ) -> anyhow::Result<Self> {
        let mut stored = Self {
            nodes: BTreeSet::new(),
            other_nodes: BTreeSet::new(),
            instances: BTreeMap::new(),
        };
        for ResponseNode { node, meta, .. } in weft.list("/v1/catalog/nodes").await? {
            if is_marked(&meta, cluster) {
                stored.nodes.insert(node);
            } else {
                stored.other_nodes.insert(node.to_lowercase());
            }
        }
        let reads = stored
            .nodes
            .iter()
            .map(|node| read_node(weft, node, namespaces))
            .collect::<Vec<_>>();
        let instances: Vec<_> = stream::iter(reads)
            .buffer_unordered(CONCURRENT_REQUESTS_MAX)
            .try_concat()
            .await?;
        stored.instances = instances.into_iter().collect();
        Ok(stored)
    }

    pub(crate) async fn apply(
        &mut self,
        weft: &WeftApi,
        cluster: &str,
        plan: &mut ClusterPlan,
    ) -> anyhow::Result<()> {
        let mut writes = Vec::new();
        for (key, instance) in &plan.instances {
            let service = serde_json::to_string(&instance.service)?;
            let content = InstanceContent {
                service_hash: content_hash(&format!("{} {service}", instance.node_address)),
                check_output: instance.critical_reason.unwrap_or(PASSING).to_owned(),
            };
            let namespace = instance.service.namespace.clone();
            if self.other_nodes.contains(&key.0.to_lowercase()) {
                self.instances.insert(
                    key.clone(),
                    StoredInstance {
                        content,
                        namespace,
                        refusal: Some(ServerRefusal(format!(
                            "the node {} was registered outside Kubernetes",
                            key.0
                        ))),
                    },
                );
            } else if self
                .instances
                .get(key)
                .is_none_or(|stored| stored.content != content)
            {
                let body = registration(cluster, &key.0, instance, &content);
                let path = in_namespace("/v1/catalog/register", &namespace);
                self.nodes.insert(key.0.clone());
                writes.push(async move {
                    anyhow::Ok((
                        key.clone(),
                        StoredInstance {
                            content,
                            namespace,
                            refusal: weft
                                .try_write::<IgnoredAny>(Method::PUT, &path, &body)
                                .await?
                                .err(),
                        },
                    ))
                });
            }
        }
        self.instances.extend(
            stream::iter(writes)
                .buffer_unordered(CONCURRENT_REQUESTS_MAX)
                .try_collect::<Vec<_>>()
                .await?,
        );
        let gone = self
            .instances
            .extract_if(.., |key, _| {
                !plan.instances.contains_key(key) && !plan.kept_instances.contains(key)
            })
            .filter(|((node, _), _)| self.nodes.contains(node));
        let removals = gone
            .map(|((node, id), StoredInstance { namespace, .. })| {
                let id = ServiceName::from_key(&namespace, &id).name();
                deregister(weft, node, Some(id.to_owned()), namespace.clone())
            })
            .collect::<Vec<_>>();
        stream::iter(removals)
            .buffer_unordered(CONCURRENT_REQUESTS_MAX)
            .try_collect::<()>()
            .await?;
        let used: BTreeSet<_> = plan
            .instances
            .keys()
            .chain(&plan.kept_instances)
            .map(|(node, _)| node.clone())
            .collect();
        for node in self
            .nodes
            .extract_if(.., |node| !used.contains(node))
            .collect::<Vec<_>>()
        {
            deregister(weft, node, None, String::new()).await?;
        }
        for (key, stored) in &self.instances {
            if let Some(refusal) = &stored.refusal
                && let Some(instance) = plan.instances.get(key)
            {
                let origin = instance.origin.clone();
                plan.warn(&origin, ("NotRegistered", refusal.0.clone()));
            }
        }
        Ok(())
    }
}

async fn read_node(
    weft: &WeftApi,
    node: &str,
    namespaces: &str,
) -> anyhow::Result<Vec<((String, String), StoredInstance)>> {
    let [services, checks] = ["/v1/catalog/node-services", "/v1/health/node"]
        .map(|route| in_namespace(&format!("{route}/{}", escape(node)), namespaces));
    // The response is `null` if the node no longer exists.
    let services: Option<ResponseNodeServices> = weft.get(&services).await?;
    let checks: Vec<ResponseCheck> = weft.list(&checks).await?;
    let mut outputs: BTreeMap<_, _> = checks
        .into_iter()
        .map(|check| (key_in(&check.namespace, &check.id), check.output))
        .collect();
    let services = services.unwrap_or_default().services;
    let stored = services.into_iter().map(|service| {
        let key = (node.to_owned(), key_in(&service.namespace, &service.id));
        let output = outputs.remove(&key_in(&service.namespace, &check_id(&service.id)));
        let instance = StoredInstance {
            content: InstanceContent {
                service_hash: stored_hash(&service.meta),
                check_output: output.unwrap_or_default(),
            },
            namespace: service.namespace,
            refusal: None,
        };
        (key, instance)
    });
    Ok(stored.collect())
}

async fn deregister(
    weft: &WeftApi,
    node: String,
    service_id: Option<String>,
    namespace: String,
) -> anyhow::Result<()> {
    let request = InstanceDeregistration { node, service_id };
    let path = in_namespace("/v1/catalog/deregister", &namespace);
    // Ignore a rejection, because an instance whose registration was rejected may be in a namespace that does not
    // exist.
    weft.try_write::<IgnoredAny>(Method::PUT, &path, &request)
        .await
        .map(drop)
}

fn check_id(instance: &str) -> String {
    format!("kubernetes/{instance}")
}

fn registration<'a>(
    cluster: &'a str,
    node: &'a str,
    instance: &'a PlannedInstance,
    content: &InstanceContent,
) -> InstanceRegistration<'a> {
    let id = &instance.service.id;
    let mut service = instance.service.clone();
    service
        .meta
        .insert(HASH_META.to_owned(), content.service_hash.clone());
    service
        .meta
        .insert("managed-by".to_owned(), "weft-controller".to_owned());
    let status = if instance.critical_reason.is_some() {
        "critical"
    } else {
        "passing"
    };
    InstanceRegistration {
        node,
        address: if instance.node_address.is_empty() {
            "127.0.0.1"
        } else {
            &instance.node_address
        },
        node_meta: [(CLUSTER_META, cluster), ("synthetic-node", "true")].into(),
        service,
        check: ReadinessCheck {
            id: check_id(id),
            name: "Kubernetes Readiness Check",
            r#type: "kubernetes-readiness",
            service_id: id,
            status,
            output: content.check_output.clone(),
        },
    }
}
