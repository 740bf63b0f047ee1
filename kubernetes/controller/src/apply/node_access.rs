//! The policy and the token with which an agent gets the certificates of its node's pods, and of no others.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use serde_json::{Value, json};
use weft_pod_records::ClusterKeys;
use weft_proto::service_name::ServiceName;

use crate::controller::ClusterController;
use crate::plan::content_hash;
use crate::weft_api::{WeftApi, items, text};

/// An agent gets a new token at each start. The one before stays, in case the new one has not arrived.
const AGENT_TOKENS_KEPT: usize = 2;

pub(super) struct NodeAccess {
    /// Id of each node's policy, and the hash of its rules.
    policies: BTreeMap<String, (String, String)>,
    /// Accessor ids by description, the oldest first.
    tokens: BTreeMap<String, Vec<String>>,
}

impl NodeAccess {
    pub(super) async fn read(weft: &WeftApi, cluster: &str) -> anyhow::Result<Self> {
        let (policies, tokens) = (
            weft.get("/v1/acl/policies").await?,
            weft.get("/v1/acl/tokens").await?,
        );
        let policies = items(&policies).filter_map(|policy| {
            let (node, hash) = text(&policy["Description"])
                .strip_prefix(&description(cluster, ""))?
                .split_once(", rules ")?;
            Some((
                node.to_owned(),
                (text(&policy["ID"]).to_owned(), hash.to_owned()),
            ))
        });
        let mut access = Self {
            policies: policies.collect(),
            tokens: BTreeMap::new(),
        };
        let mut tokens: Vec<_> = items(&tokens).collect();
        tokens.sort_by_key(|token| token["CreateIndex"].as_u64());
        for token in tokens {
            access
                .tokens
                .entry(text(&token["Description"]).to_owned())
                .or_default()
                .push(text(&token["AccessorID"]).to_owned());
        }
        Ok(access)
    }

    /// `nodes`: each with the names of its pods.
    pub(super) async fn apply(
        &mut self,
        controller: &ClusterController,
        nodes: &BTreeMap<String, BTreeSet<String>>,
        has_namespaces: bool,
    ) -> anyhow::Result<()> {
        let (weft, cluster) = (&controller.weft, &controller.options.cluster);
        for (node, names) in nodes {
            let (rules, description) = (
                rules(ClusterKeys(cluster), node, names, has_namespaces),
                description(cluster, node),
            );
            let (hash, stored) = (content_hash(&rules), self.policies.get(node));
            let name = format!("kubernetes-{}", content_hash(&description));
            if stored.is_none_or(|(_, was)| *was != hash) {
                let path = stored.map_or_else(
                    || "/v1/acl/policy".to_owned(),
                    |(id, _)| format!("/v1/acl/policy/{id}"),
                );
                let policy = weft.call(Method::PUT, &path, &json!({"Name": name, "Description": format!("{description}, rules {hash}"), "Rules": rules})).await?;
                if stored.is_none() {
                    // They name a policy that was deleted.
                    self.delete_tokens(weft, &description, 0).await?;
                }
                self.policies
                    .insert(node.clone(), (text(&policy["ID"]).to_owned(), hash));
            }
            let [accessor, secret] = controller.key.token(node);
            if !self
                .tokens
                .get(&description)
                .is_some_and(|tokens| tokens.contains(&accessor))
            {
                self.delete_tokens(weft, &description, 0).await?;
                weft.call(Method::PUT, "/v1/acl/token", &json!({"AccessorID": accessor, "SecretID": secret, "Description": description, "Policies": [{"Name": name}], "Local": true})).await?;
                self.tokens.insert(description, vec![accessor]);
            }
            self.delete_tokens(weft, &agent_description(node), AGENT_TOKENS_KEPT)
                .await?;
        }
        for (node, (id, _)) in self
            .policies
            .extract_if(.., |node, _| !nodes.contains_key(node))
            .collect::<Vec<_>>()
        {
            self.delete_tokens(weft, &description(cluster, &node), 0)
                .await?;
            self.delete_tokens(weft, &agent_description(&node), 0)
                .await?;
            weft.call(
                Method::DELETE,
                &format!("/v1/acl/policy/{id}"),
                &Value::Null,
            )
            .await?;
            tracing::info!(
                node.name = node,
                "deleted the tokens of a node that is gone"
            );
        }
        Ok(())
    }

    async fn delete_tokens(
        &mut self,
        weft: &WeftApi,
        description: &str,
        kept: usize,
    ) -> anyhow::Result<()> {
        let Some(tokens) = self.tokens.get_mut(description) else {
            return Ok(());
        };
        for accessor in tokens.drain(..tokens.len().saturating_sub(kept)) {
            weft.call(
                Method::DELETE,
                &format!("/v1/acl/token/{accessor}"),
                &Value::Null,
            )
            .await?;
        }
        Ok(())
    }
}

fn description(cluster: &str, node: &str) -> String {
    format!("Pods of the Kubernetes cluster {cluster} on {node}")
}

/// As the servers write it.
fn agent_description(node: &str) -> String {
    format!("Agent token of {node}, created by its join token")
}

fn rules(
    keys: ClusterKeys<'_>,
    node: &str,
    names: &BTreeSet<String>,
    has_namespaces: bool,
) -> String {
    let (read, write) = (json!({"policy": "read"}), json!({"policy": "write"}));
    let mut rules = json!({"key": {keys.late_pods(node): write}, "key_prefix": {keys.shared(): read, keys.pods(node): read}, "mesh": "read", "node_prefix": {"": read}, "service_prefix": {"": read}, "service": {}});
    if has_namespaces {
        rules["namespace_prefix"] = json!({"": {"service_prefix": {"": read}}});
    }
    for name in names.iter().map(|key| ServiceName::parse(key)) {
        let block = match name.is_in_default() {
            true => &mut rules,
            false => &mut rules["namespace"][name.namespace()],
        };
        // The block of a namespace comes before that of the prefix.
        block["service_prefix"][""] = read.clone();
        block["service"][name.name()] = write.clone();
    }
    rules.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_writes_only_the_names_of_its_pods_in_their_namespaces() {
        let names = ["web".to_owned(), "staging/db".to_owned()].into();
        let written: Value =
            serde_json::from_str(&rules(ClusterKeys("k"), "n1", &names, true)).unwrap();
        let write = json!({"policy": "write"});
        assert_eq!(written["service"], json!({"web": write}));
        assert_eq!(
            written["namespace"]["staging"]["service"],
            json!({"db": write})
        );
        assert_eq!(
            written["namespace_prefix"],
            json!({"": {"service_prefix": {"": {"policy": "read"}}}})
        );
        assert!(!rules(ClusterKeys("k"), "n1", &BTreeSet::new(), false).contains("namespace"));
    }
}
