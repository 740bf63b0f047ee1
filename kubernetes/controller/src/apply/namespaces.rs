//! Creates and deletes the weft namespaces that correspond to Kubernetes namespaces.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::is_marked;
use crate::plan::CLUSTER_META;
use crate::weft_api::WeftApi;
use crate::weft_api::catalog::ResponseRecord;

/// The first cluster version that supports namespaces.
const CLUSTER_VERSION: u64 = 6;

#[derive(Default)]
pub(super) struct StoredNamespaces {
    all: BTreeSet<String>,
    /// The namespaces that this controller created.
    own: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServersVersion {
    cluster_version: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewNamespace<'a> {
    name: &'a str,
    description: String,
    meta: BTreeMap<&'a str, &'a str>,
}

/// Returns whether the servers support namespaces. Older servers respond to the version request with 404.
pub(super) async fn are_available(weft: &WeftApi) -> anyhow::Result<bool> {
    let status = weft.find::<ServersVersion>("/v1/operator/upgrade").await?;
    Ok(status.is_some_and(|status| status.cluster_version >= CLUSTER_VERSION))
}

impl StoredNamespaces {
    pub(super) async fn read(weft: &WeftApi, cluster: &str) -> anyhow::Result<Self> {
        let mut stored = Self::default();
        for ResponseRecord { name, meta } in weft.list("/v1/namespaces").await? {
            if is_marked(&meta, cluster) {
                stored.own.insert(name.clone());
            }
            stored.all.insert(name);
        }
        Ok(stored)
    }

    /// Creates the missing namespaces.
    ///
    /// A rejected namespace is retried after the next full read. Until then, its pods get a `NotRegistered` Event.
    pub(super) async fn create(
        &mut self,
        weft: &WeftApi,
        cluster: &str,
        wanted: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for name in wanted - &self.all {
            let body = NewNamespace {
                name: &name,
                description: format!("Created for the Kubernetes cluster {cluster}"),
                meta: [(CLUSTER_META, cluster), ("external-source", "kubernetes")].into(),
            };
            match weft.try_write(Method::PUT, "/v1/namespace", &body).await? {
                Ok(IgnoredAny) => _ = self.own.insert(name.clone()),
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

    /// Deletes the namespaces that this controller created and that are not in `wanted`.
    ///
    /// A namespace that still contains instances or entries from other sources is kept, because the servers refuse to
    /// delete it.
    pub(super) async fn delete_others(
        &mut self,
        weft: &WeftApi,
        wanted: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for name in &self.own - wanted {
            let path = format!("/v1/namespace/{name}");
            if weft.try_delete(&path).await?.is_ok() {
                self.all.remove(&name);
            }
            self.own.remove(&name);
        }
        Ok(())
    }
}
