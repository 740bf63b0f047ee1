//! The weft namespaces of Kubernetes namespaces.

use std::collections::BTreeSet;

use http::Method;
use serde_json::{Value, json};

use crate::plan::CLUSTER_META;
use crate::weft_api::{WeftApi, items, text};

/// The first cluster version with namespaces.
const CLUSTER_VERSION: u64 = 6;

#[derive(Default)]
pub(super) struct StoredNamespaces {
    all: BTreeSet<String>,
    /// Those that this controller has created.
    own: BTreeSet<String>,
}

/// Whether the servers have namespaces. Older ones do not know the route.
pub(super) async fn are_available(weft: &WeftApi) -> anyhow::Result<bool> {
    let status = weft.get("/v1/operator/upgrade").await?;
    Ok(status["ClusterVersion"].as_u64() >= Some(CLUSTER_VERSION))
}

impl StoredNamespaces {
    pub(super) async fn read(weft: &WeftApi, cluster: &str) -> anyhow::Result<Self> {
        let mut stored = Self::default();
        for namespace in items(&weft.get("/v1/namespaces").await?) {
            let name = text(&namespace["Name"]).to_owned();
            stored
                .own
                .extend((namespace["Meta"][CLUSTER_META] == cluster).then(|| name.clone()));
            stored.all.insert(name);
        }
        Ok(stored)
    }

    /// One that is refused is tried again after the next read. Meanwhile its pods get the Event `NotRegistered`.
    pub(super) async fn create(
        &mut self,
        weft: &WeftApi,
        cluster: &str,
        wanted: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for name in wanted - &self.all {
            let meta = json!({CLUSTER_META: cluster, "external-source": "kubernetes"});
            let body = json!({"Name": name, "Description": format!("Created for the Kubernetes cluster {cluster}"), "Meta": meta});
            match weft.offer(Method::PUT, "/v1/namespace", &body).await? {
                Ok(_) => _ = self.own.insert(name.clone()),
                Err(refusal) => {
                    tracing::warn!(
                        namespace = name,
                        error = refusal.0,
                        "cannot create a namespace"
                    );
                }
            }
            self.all.insert(name);
        }
        Ok(())
    }

    /// The servers refuse to delete one in which others have instances or entries; it stays.
    pub(super) async fn delete_others(
        &mut self,
        weft: &WeftApi,
        wanted: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for name in &self.own - wanted {
            let path = format!("/v1/namespace/{name}");
            if (weft.offer(Method::DELETE, &path, &Value::Null).await?).is_ok() {
                self.all.remove(&name);
            }
            self.own.remove(&name);
        }
        Ok(())
    }
}
