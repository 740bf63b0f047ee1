//! The instances on the nodes that the controller has made.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde_json::{Value, json};
use weft_outbound::escape;
use weft_proto::service_name::{ServiceName, key_in};

use crate::plan::{CLUSTER_META, ClusterPlan, HASH_META, PlannedInstance, content_hash};
use crate::weft_api::{ServerRefusal, WeftApi, in_namespace, items, text};

const REQUESTS_AT_ONCE: usize = 16;
const PASSING: &str = "Kubernetes health checks passing";

pub(crate) struct StoredCatalog {
    nodes: BTreeSet<String>,
    /// Those of others, in lower case.
    other_nodes: BTreeSet<String>,
    /// By node, and id with its namespace.
    instances: BTreeMap<(String, String), StoredInstance>,
}

#[derive(Clone, Debug, Default)]
struct StoredInstance {
    /// The hash of the service, and the output of its check.
    content: (String, String),
    namespace: String,
    refusal: Option<ServerRefusal>,
}

impl StoredCatalog {
    /// `namespaces`: those to read, `*` or `default`.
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
        for node in items(&weft.get("/v1/catalog/nodes").await?) {
            match node["Meta"][CLUSTER_META] == cluster {
                true => stored.nodes.insert(text(&node["Node"]).to_owned()),
                false => stored
                    .other_nodes
                    .insert(text(&node["Node"]).to_lowercase()),
            };
        }
        let reads = stored
            .nodes
            .iter()
            .map(|node| read_node(weft, node, namespaces))
            .collect::<Vec<_>>();
        let instances: Vec<_> = stream::iter(reads)
            .buffer_unordered(REQUESTS_AT_ONCE)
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
            let content = (
                content_hash(&format!(
                    "{} {}",
                    instance.node_address,
                    serde_json::to_string(&instance.service)?
                )),
                instance.illness.unwrap_or(PASSING).to_owned(),
            );
            let namespace = instance.service.namespace.clone();
            if self.other_nodes.contains(&key.0.to_lowercase()) {
                self.instances.insert(
                    key.clone(),
                    StoredInstance {
                        content,
                        namespace,
                        refusal: Some(ServerRefusal(format!(
                            "the node {} was registered by other means",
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
                            refusal: weft.offer(Method::PUT, &path, &body).await?.err(),
                        },
                    ))
                });
            }
        }
        self.instances.extend(
            stream::iter(writes)
                .buffer_unordered(REQUESTS_AT_ONCE)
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
                deregister(
                    weft,
                    json!({"Node": node, "ServiceID": id}),
                    namespace.clone(),
                )
            })
            .collect::<Vec<_>>();
        stream::iter(removals)
            .buffer_unordered(REQUESTS_AT_ONCE)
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
            deregister(weft, json!({"Node": node}), String::new()).await?;
        }
        for (key, stored) in &self.instances {
            if let (Some(refusal), Some(origin)) = (
                &stored.refusal,
                plan.instances
                    .get(key)
                    .map(|instance| instance.origin.clone()),
            ) {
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
    let (services, checks) = (weft.get(&services).await?, weft.get(&checks).await?);
    let outputs: BTreeMap<_, _> = items(&checks)
        .map(|check| {
            let id = key_in(text(&check["Namespace"]), text(&check["CheckID"]));
            (id, text(&check["Output"]))
        })
        .collect();
    let stored = items(&services["Services"]).map(|service| {
        let (namespace, id) = (text(&service["Namespace"]), text(&service["ID"]));
        let content = (
            text(&service["Meta"][HASH_META]).to_owned(),
            outputs
                .get(&key_in(namespace, &check_id(id)))
                .copied()
                .unwrap_or_default()
                .to_owned(),
        );
        (
            (node.to_owned(), key_in(namespace, id)),
            StoredInstance {
                content,
                namespace: namespace.to_owned(),
                refusal: None,
            },
        )
    });
    Ok(stored.collect())
}

async fn deregister(weft: &WeftApi, what: Value, namespace: String) -> anyhow::Result<()> {
    let path = in_namespace("/v1/catalog/deregister", &namespace);
    // An instance that was refused may be in a namespace that does not exist.
    weft.offer(Method::PUT, &path, &what).await.map(drop)
}

fn check_id(instance: &str) -> String {
    format!("kubernetes/{instance}")
}

fn registration(
    cluster: &str,
    node: &str,
    instance: &PlannedInstance,
    (hash, output): &(String, String),
) -> Value {
    let id = &instance.service.id;
    let mut service = instance.service.clone();
    service.meta.insert(HASH_META.to_owned(), hash.clone());
    service
        .meta
        .insert("managed-by".to_owned(), "weft-controller".to_owned());
    let status = if instance.illness.is_some() {
        "critical"
    } else {
        "passing"
    };
    json!({
        "Node": node, "Address": if instance.node_address.is_empty() { "127.0.0.1" } else { &instance.node_address }, "NodeMeta": {CLUSTER_META: cluster, "synthetic-node": "true"}, "Service": service,
        "Check": {"CheckID": check_id(id), "Name": "Kubernetes Readiness Check", "Type": "kubernetes-readiness", "ServiceID": id, "Status": status, "Output": output},
    })
}
