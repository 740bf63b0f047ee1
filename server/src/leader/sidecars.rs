//! Leader task that removes what a killed sidecar has left: its node and the tokens of its logins (ADR 77).
//!
//! A sidecar's lease is a session, so [`super::sessions`] decides when a lease expires, and no lease expires because of
//! an election or a loss of quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::sidecar_node;
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use crate::server_core::ServerCore;
use crate::sidecar_protocol::token_owner;

const TICK: Duration = Duration::from_secs(1);
/// Number of consecutive ticks for which a node must lack a lease. A node is registered just before its lease.
const NODE_TICKS: u32 = 2;
/// Number of consecutive ticks for which a token must lack a node. A sidecar logs in before it acquires its lease.
const TOKEN_TICKS: u32 = 30;
/// Maximum number of nodes, and of tokens, that one tick removes.
const REMOVALS_MAX: usize = 256;

pub(super) async fn run(server: &ServerCore) {
    let config = &server.config;
    let new = || SidecarCleanup::new(&config.datacenter, config.primary_datacenter.is_none());
    let mut cleanup = new();
    loop {
        tokio::time::sleep(server.clock.until_tick(TICK)).await;
        if server.quorum_history().period().is_none() {
            cleanup = new();
            continue;
        }
        let due = cleanup.tick(&server.state());
        for node in due.nodes {
            let remove = Command::Deregister(v1::Deregister {
                node: node.name.clone(),
                expect_node_id: node.id,
                expect_modify_index: node.modify_index,
                ..v1::Deregister::default()
            });
            if super::propose(server, "sidecars", remove).await.is_some() {
                server.metrics.sidecar_lease("expired");
                tracing::warn!(node.name = %node.name, "removed a sidecar whose lease expired");
            }
        }
        if !due.accessor_ids.is_empty() {
            let delete = Command::Acl(v1::AclCommand {
                op: Some(Op::TokensDelete(v1::AclTokensDelete {
                    accessor_ids: due.accessor_ids,
                    expired: false,
                })),
                ..v1::AclCommand::default()
            });
            super::propose(server, "sidecars", delete).await;
        }
    }
}

/// Finds the nodes without a lease and the tokens without a node.
struct SidecarCleanup {
    datacenter: String,
    /// Only the primary datacenter can delete global tokens.
    is_primary: bool,
    /// Restore epoch and catalog index at which the candidates were found.
    searched_at: Option<(u64, u64)>,
    /// ACL index at which `owners` was read.
    owners_read_at: Option<(u64, u64)>,
    /// The node of each login token of a sidecar, by accessor ID.
    owners: BTreeMap<String, String>,
    /// Number of ticks for which a node has lacked a lease, by node name.
    nodes: BTreeMap<String, u32>,
    /// Number of ticks for which a token has lacked a node, by accessor ID.
    tokens: BTreeMap<String, u32>,
}

/// The records to remove in one tick.
#[derive(Debug, Default, PartialEq)]
struct DueRemovals {
    nodes: Vec<v1::Node>,
    accessor_ids: Vec<String>,
}

impl SidecarCleanup {
    fn new(datacenter: &str, is_primary: bool) -> Self {
        Self {
            datacenter: datacenter.to_owned(),
            is_primary,
            searched_at: None,
            owners_read_at: None,
            owners: BTreeMap::new(),
            nodes: BTreeMap::new(),
            tokens: BTreeMap::new(),
        }
    }

    fn tick(&mut self, state: &CatalogState) -> DueRemovals {
        let version = Some((state.restore_epoch(), state.index().get()));
        if std::mem::replace(&mut self.searched_at, version) != version {
            self.search(state);
        }
        for ticks in self.nodes.values_mut().chain(self.tokens.values_mut()) {
            *ticks = ticks.saturating_add(1);
        }
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let nodes = self.nodes.iter().filter(|(_, ticks)| **ticks >= NODE_TICKS);
        let nodes = nodes.filter_map(|(name, _)| reader.node(name).rows);
        let nodes = nodes.take(REMOVALS_MAX).map(|node| v1::Node::clone(node));
        let nodes: Vec<_> = nodes.collect();
        let tokens = self.owners.iter().filter(|(accessor_id, owner)| {
            self.tokens.get(*accessor_id) >= Some(&TOKEN_TICKS)
                || nodes.iter().any(|node| node.name == **owner)
        });
        let accessor_ids = tokens.take(REMOVALS_MAX).map(|(id, _)| id.clone());
        DueRemovals {
            accessor_ids: accessor_ids.collect(),
            nodes,
        }
    }

    fn search(&mut self, state: &CatalogState) {
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let version = Some((state.restore_epoch(), state.acl_index()));
        if std::mem::replace(&mut self.owners_read_at, version) != version {
            let tokens = reader.acl_tokens().rows.into_iter();
            let tokens = tokens.filter(|token| token.local || self.is_primary);
            let owners = tokens.filter_map(|token| {
                let owner = token_owner(token, &self.datacenter)?;
                Some((token.accessor_id.clone(), owner.to_owned()))
            });
            self.owners = owners.collect();
        }
        let nodes = reader.nodes().rows.into_iter();
        let nodes = nodes.filter(|node| sidecar_node::is_sidecar(node));
        let nodes = nodes.filter(|node| reader.session(&node.id).rows.is_none());
        self.nodes = with_counts(nodes.map(|node| &node.name), &self.nodes);
        let tokens = self.owners.iter();
        let tokens = tokens.filter(|(_, owner)| reader.node(owner).rows.is_none());
        self.tokens = with_counts(tokens.map(|(id, _)| id), &self.tokens);
    }
}

/// Returns `keys` with their counts in `before`, or with 0.
fn with_counts<'a>(
    keys: impl Iterator<Item = &'a String>,
    before: &BTreeMap<String, u32>,
) -> BTreeMap<String, u32> {
    keys.map(|key| (key.clone(), before.get(key).copied().unwrap_or_default()))
        .collect()
}

#[cfg(test)]
mod tests {
    use weft_catalog::acl::secret_hash;
    use weft_catalog::{CLUSTER_VERSION_MAX, Catalog};

    use super::*;
    use crate::sidecar_protocol::node_id;

    fn node(secret: &str) -> v1::Node {
        sidecar_node::record(&node_id(secret), "web", "192.0.2.1", "dc1")
    }

    fn change_acl(catalog: &mut Catalog, op: Op) {
        catalog.apply_accepted(Command::Acl(v1::AclCommand {
            op: Some(op),
            ..v1::AclCommand::default()
        }));
    }

    /// Returns a catalog with the login tokens `live`, `killed` and `unregistered`. The first two have a node, and the
    /// first has a lease.
    fn catalog() -> Catalog {
        let mut catalog = Catalog::new();
        let version = CLUSTER_VERSION_MAX;
        catalog.apply_accepted(Command::ClusterVersion(v1::ClusterVersion { version }));
        change_acl(&mut catalog, Op::Initialize(v1::AclInitialize::default()));
        let method = v1::AclAuthMethod {
            name: "jwt".into(),
            r#type: "jwt".into(),
            ..v1::AclAuthMethod::default()
        };
        change_acl(&mut catalog, Op::AuthMethodSet(method));
        for name in ["live", "killed", "unregistered"] {
            let token = v1::AclToken {
                accessor_id: name.into(),
                secret_hash: secret_hash(name).to_vec().into(),
                description: format!(r#"login: {{"weft-sidecar":"dc1/{}"}}"#, node(name).name),
                auth_method: "jwt".into(),
                ..v1::AclToken::default()
            };
            change_acl(&mut catalog, Op::TokenSet(token));
        }
        for name in ["live", "killed"] {
            catalog.apply_accepted(Command::Register(v1::Register {
                node: Some(node(name)),
                ..v1::Register::default()
            }));
        }
        let session = Some(v1::Session {
            id: node("live").id,
            node: node("live").name,
            ..v1::Session::default()
        });
        catalog.apply_accepted(Command::SessionCreate(v1::SessionCreate { session }));
        catalog
    }

    #[test]
    fn node_without_lease_is_removed_with_its_token_after_a_grace_period() {
        let catalog = catalog();
        let mut cleanup = SidecarCleanup::new("dc1", true);
        assert_eq!(cleanup.tick(catalog.state()), DueRemovals::default());
        let due = cleanup.tick(catalog.state());
        let names: Vec<_> = due.nodes.into_iter().map(|node| node.name).collect();
        assert_eq!(names, [node("killed").name]);
        assert_eq!(due.accessor_ids, ["killed"]);
    }

    #[test]
    fn token_without_node_is_deleted_later() {
        let catalog = catalog();
        let mut cleanup = SidecarCleanup::new("dc1", true);
        let mut due = (0..TOKEN_TICKS).map(|_| cleanup.tick(catalog.state()).accessor_ids);
        assert_eq!(due.nth(TOKEN_TICKS as usize - 2).unwrap(), ["killed"]);
        assert_eq!(due.next().unwrap(), ["killed", "unregistered"]);
    }

    #[test]
    fn secondary_datacenter_keeps_global_tokens() {
        let catalog = catalog();
        let mut cleanup = SidecarCleanup::new("dc1", false);
        assert!((0..TOKEN_TICKS).all(|_| cleanup.tick(catalog.state()).accessor_ids.is_empty()));
    }
}
