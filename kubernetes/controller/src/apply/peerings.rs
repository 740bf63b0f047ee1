//! The peerings that come from a PeeringAcceptor, whose token goes into a Secret, or a PeeringDialer, which reads one.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};

use crate::controller::ClusterController;
use crate::objects::CustomObject;
use crate::plan::{CLUSTER_META, ClusterPlan, HASH_META, ObjectReference, content_hash};
use crate::weft_api::{ServerRefusal, WeftApi, items, text};

pub(super) struct StoredPeerings {
    /// By name: the hash of the token that one was established with; `None`: it was made by other means.
    hashes: BTreeMap<String, Option<String>>,
    /// By the uid of the resource. Each is looked at once, until the peerings are read again.
    outcomes: BTreeMap<String, Result<(), ServerRefusal>>,
}

impl StoredPeerings {
    pub(super) async fn read(weft: &WeftApi, cluster: &str) -> anyhow::Result<Self> {
        let peerings = weft.get("/v1/peerings").await?;
        let hashes = items(&peerings).map(|one| {
            (
                text(&one["Name"]).to_owned(),
                (one["Meta"][CLUSTER_META] == cluster)
                    .then(|| text(&one["Meta"][HASH_META]).to_owned()),
            )
        });
        Ok(Self {
            hashes: hashes.collect(),
            outcomes: BTreeMap::new(),
        })
    }

    pub(super) async fn apply(
        &mut self,
        controller: &ClusterController,
        plan: &mut ClusterPlan,
    ) -> anyhow::Result<()> {
        for (name, _) in self
            .hashes
            .extract_if(.., |name, hash| {
                hash.is_some() && !plan.peerings.contains_key(name)
            })
            .collect::<Vec<_>>()
        {
            controller
                .weft
                .call(Method::DELETE, &format!("/v1/peering/{name}"), &Value::Null)
                .await?;
        }
        for (name, resource) in plan.peerings.clone() {
            let origin = ObjectReference::new(&resource.kind, &resource.metadata);
            if !self.outcomes.contains_key(&origin.uid) {
                // A peer that cannot be reached must not hold up the pods.
                let outcome = self
                    .connect(controller, &name, &resource)
                    .await
                    .unwrap_or_else(|error| Err(ServerRefusal(format!("{error:#}"))));
                self.outcomes.insert(origin.uid.clone(), outcome);
            }
            if let Some(Err(refusal)) = self.outcomes.get(&origin.uid) {
                plan.warn(&origin, ("Refused", refusal.0.clone()));
            }
        }
        Ok(())
    }

    async fn connect(
        &mut self,
        controller: &ClusterController,
        name: &str,
        resource: &CustomObject,
    ) -> anyhow::Result<Result<(), ServerRefusal>> {
        let (kube, wanted) = (&controller.kube, &resource.spec["peer"]["secret"]);
        let (secret, key, stored) = (
            text(&wanted["name"]),
            text(&wanted["key"]),
            self.hashes.get(name),
        );
        anyhow::ensure!(
            !secret.is_empty() && !secret.contains('/') && !key.is_empty(),
            "it needs peer.secret.name and peer.secret.key"
        );
        anyhow::ensure!(
            stored.is_none_or(Option::is_some),
            "the peering {name} was made by other means"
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
        let hash = token
            .as_ref()
            .filter(|_| is_dialer)
            .map(content_hash)
            .unwrap_or_default();
        if token.is_some() && stored == Some(&Some(hash.clone())) {
            return Ok(Ok(()));
        }
        let mut request = json!({"PeerName": name, "Meta": {CLUSTER_META: controller.options.cluster, HASH_META: hash}});
        if is_dialer {
            request["PeeringToken"] = json!(token.as_deref().map(str::trim));
        }
        let answer = match controller
            .weft
            .offer(
                Method::POST,
                if is_dialer {
                    "/v1/peering/establish"
                } else {
                    "/v1/peering/token"
                },
                &request,
            )
            .await?
        {
            Ok(answer) => answer,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.hashes.insert(name.to_owned(), Some(hash));
        if !is_dialer {
            let (secrets, body) = (
                kube.own("api/v1", "secrets"),
                json!({"metadata": {"name": secret}, "stringData": {key: answer["PeeringToken"]}}),
            );
            if kube.call(Method::POST, &secrets, &body).await?.is_none() {
                kube.call(Method::PATCH, &format!("{secrets}/{secret}"), &body)
                    .await?;
            }
        }
        Ok(Ok(()))
    }
}
