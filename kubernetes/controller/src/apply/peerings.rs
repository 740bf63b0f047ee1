//! Reconciles the peerings that are declared by PeeringAcceptor and PeeringDialer resources. An acceptor writes its
//! peering token to a Secret, and a dialer reads the token from a Secret.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use http::Method;
use k8s_openapi::api::core::v1::Secret;
use serde::Serialize;

use super::{is_marked, stored_hash};
use crate::context::ControllerContext;
use crate::kube_api::{create_or_merge, metadata};
use crate::objects::{CustomObject, TextMap, fields, null_as_default};
use crate::plan::{CLUSTER_META, ClusterPlan, HASH_META, ObjectReference, content_hash};
use crate::weft_api::{RefusableResult, ServerRefusal, WeftApi};

pub(super) struct StoredPeerings {
    /// Keyed by peering name. For a dialer, the hash of the token that the peering was established with. For an
    /// acceptor, the hash of the mesh gateway's addresses in its token. The value is `None` for peerings that this
    /// controller did not create.
    hashes: BTreeMap<String, Option<String>>,
    /// The names of the peerings whose token has not been used yet.
    pending: BTreeSet<String>,
    /// The value of [`ClusterPlan::peering_addresses`] for which `outcomes` holds.
    addresses: BTreeSet<String>,
    /// The result of reconciling each resource, keyed by UID and generation. A resource is not retried until the
    /// peerings are read again.
    outcomes: BTreeMap<(String, u64), Result<(), ServerRefusal>>,
}

fields!(PeeringSpec { peer: PeerSpec });
fields!(PeerSpec {
    secret: PeerSecretSpec,
});
fields!(PeerSecretSpec {
    name: String,
    key: String,
});

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PeeringResourceRequest<'a> {
    peer_name: &'a str,
    meta: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peering_token: Option<&'a str>,
}

fields!("PascalCase" ResponsePeering {
    name: String,
    state: String,
    meta: TextMap,
});
fields!("PascalCase" PeeringResourceResponse {
    peering_token: Option<String>,
});

impl StoredPeerings {
    pub(super) async fn read(weft: &WeftApi, cluster: &str) -> anyhow::Result<Self> {
        let peerings: Vec<ResponsePeering> = weft.list("/v1/peerings").await?;
        let hashes = peerings.iter().map(|ResponsePeering { name, meta, .. }| {
            (
                name.clone(),
                is_marked(meta, cluster).then(|| stored_hash(meta)),
            )
        });
        let pending = peerings.iter().filter(|one| one.state == "PENDING");
        Ok(Self {
            hashes: hashes.collect(),
            pending: pending.map(|one| one.name.clone()).collect(),
            addresses: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        })
    }

    pub(super) async fn apply(
        &mut self,
        context: &ControllerContext,
        plan: &mut ClusterPlan,
    ) -> anyhow::Result<()> {
        for (name, _) in self
            .hashes
            .extract_if(.., |name, hash| {
                hash.is_some() && !plan.peerings.contains_key(name)
            })
            .collect::<Vec<_>>()
        {
            context.weft.delete(&format!("/v1/peering/{name}")).await?;
        }
        if self.addresses != plan.peering_addresses {
            self.addresses.clone_from(&plan.peering_addresses);
            self.outcomes.clear();
        }
        for (name, resource) in plan.peerings.clone() {
            let origin = ObjectReference::new(&resource.kind, &resource.metadata);
            let version = (origin.uid.clone(), resource.metadata.generation);
            if !self.outcomes.contains_key(&version) {
                // Record errors as rejections, so that an unreachable peer does not block pod updates.
                let outcome = self
                    .connect(context, &name, &resource)
                    .await
                    .unwrap_or_else(|error| Err(ServerRefusal(format!("{error:#}"))));
                self.outcomes.insert(version.clone(), outcome);
            }
            if let Some(Err(refusal)) = self.outcomes.get(&version) {
                plan.warn(&origin, ("Refused", refusal.0.clone()));
            }
        }
        Ok(())
    }

    fn addresses_hash(&self) -> String {
        if self.addresses.is_empty() {
            return String::new();
        }
        content_hash(&format!("{:?}", self.addresses))
    }

    /// Returns whether a peering exists and needs no new request. `hash` is the value that it should have.
    ///
    /// An acceptor's unused token is replaced when the gateway's addresses change, because a GitOps tool creates the
    /// acceptor together with the gateway and the Mesh resource. A connected peer learns new addresses by itself.
    fn is_current(&self, name: &str, hash: &str, is_dialer: bool) -> bool {
        let Some(Some(stored)) = self.hashes.get(name) else {
            return false;
        };
        stored == hash || !is_dialer && (hash.is_empty() || !self.pending.contains(name))
    }

    async fn connect(
        &mut self,
        context: &ControllerContext,
        name: &str,
        resource: &CustomObject,
    ) -> RefusableResult<()> {
        let ControllerContext {
            kube,
            weft,
            options,
            ..
        } = context;
        let spec: PeeringSpec = null_as_default(&resource.spec).context("spec.peer")?;
        let PeerSecretSpec { name: secret, key } = &spec.peer.secret;
        let stored = self.hashes.get(name);
        anyhow::ensure!(
            !secret.is_empty() && !secret.contains('/') && !key.is_empty(),
            "it needs peer.secret.name and peer.secret.key"
        );
        anyhow::ensure!(
            stored.is_none_or(Option::is_some),
            "the peering {name} was created outside Kubernetes"
        );
        let token = kube
            .secret(secret)
            .await?
            .and_then(|mut data| data.remove(key));
        let is_dialer = resource.kind == "PeeringDialer";
        anyhow::ensure!(
            token.is_some() || !is_dialer,
            "there is no Secret {secret} with the key {key}"
        );
        let hash = match &token {
            Some(token) if is_dialer => content_hash(token),
            _ => self.addresses_hash(),
        };
        if token.is_some() && self.is_current(name, &hash, is_dialer) {
            return Ok(Ok(()));
        }
        let request = PeeringResourceRequest {
            peer_name: name,
            meta: [(CLUSTER_META, options.cluster.as_str()), (HASH_META, &hash)].into(),
            peering_token: token.as_deref().filter(|_| is_dialer).map(str::trim),
        };
        let path = if is_dialer {
            "/v1/peering/establish"
        } else {
            "/v1/peering/token"
        };
        let answer: PeeringResourceResponse =
            match weft.try_write(Method::POST, path, &request).await? {
                Ok(answer) => answer,
                Err(refusal) => return Ok(Err(refusal)),
            };
        self.hashes.insert(name.to_owned(), Some(hash));
        if !is_dialer {
            self.pending.insert(name.to_owned());
            let token = answer
                .peering_token
                .context("the servers have sent no peering token")?;
            let object = Secret {
                metadata: metadata(secret),
                string_data: Some([(key.clone(), token)].into()),
                ..Secret::default()
            };
            create_or_merge(&kube.namespaced_api(), &object)
                .await
                .with_context(|| format!("cannot write the Secret {secret}"))?;
        }
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_token_is_replaced_when_gateway_addresses_change() {
        let peerings = StoredPeerings {
            hashes: ["unused", "active"]
                .map(|name| (name.to_owned(), Some("old".to_owned())))
                .into(),
            pending: ["unused".to_owned()].into(),
            addresses: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        };
        assert!(peerings.is_current("unused", "old", false));
        assert!(!peerings.is_current("unused", "new", false));
        // The token stays while the gateway has no ready pod.
        assert!(peerings.is_current("unused", "", false));
        assert!(peerings.is_current("active", "new", false));
        assert!(!peerings.is_current("active", "new", true));
        assert!(!peerings.is_current("missing", "", false));
    }
}
