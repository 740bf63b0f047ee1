//! Prevents different clusters with the same datacenter name from merging (ADR 46).
//!
//! Each member advertises its cluster ID in a tag. Servers set the ID, and a client agent adopts it from the first
//! member that has an ID. Members with different IDs do not exchange state. Members running older versions have no ID
//! and are always accepted.
//!
//! This module also decides when a client agent switches to a replacement cluster. A server never switches, and a
//! client agent only switches if none of its current servers is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::{GossipAction, GossipCore};
use crate::error::GossipError;
use crate::member::{CLUSTER_TAG, GossipMemberStatus, MemberTags, is_server, tag};
use crate::member_table::MemberTable;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{SyncState, WireStatus};

/// Tag that holds the ID of the previous cluster, which lost its servers and is replaced by this member's cluster.
const REPLACES_TAG: &str = "replaces";
/// How long a member advertises `REPLACES_TAG`. The tag expires so that a restored copy of a cluster cannot take over
/// the original cluster's agents during a later outage.
const REPLACES_FOR: Duration = Duration::from_hours(1);
/// How long a server is considered new after it was last seen without a cluster ID.
const NEW_SERVER_FOR: Duration = Duration::from_mins(1);

/// State used to recognize a cluster that replaces this member's cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterMemory {
    /// Addresses of this cluster's servers, as of the last time that at least one server was alive.
    servers: BTreeSet<SocketAddr>,
    /// Servers that joined this pool without a cluster ID, and the last time each was seen without an ID.
    new_servers: BTreeMap<NodeId, Duration>,
    /// Peer address set by [`GossipCore::accept_cluster_of`].
    accepted: Option<SocketAddr>,
    replaces_until: Option<Duration>,
}

/// A live member, from the table or from a received state.
struct LiveMember<'a> {
    peer: &'a SwimIdentity,
    tags: &'a MemberTags,
}

impl ClusterMemory {
    /// Records the addresses of the servers of cluster `ours`, and the live servers that have no cluster ID yet.
    fn remember_servers(&mut self, now: Duration, ours: &str, table: &MemberTable) {
        let servers = table.records().filter(|record| record.member.is_server());
        let mut own = BTreeSet::new();
        let mut is_any_alive = false;
        for record in servers {
            let is_alive = record.member.status == GossipMemberStatus::Alive;
            if record.member.cluster().is_empty() && is_alive {
                self.new_servers.insert(record.peer.id, now);
            } else if record.member.cluster() == ours {
                own.insert(record.peer.address);
                is_any_alive |= is_alive;
            }
        }
        self.new_servers
            .retain(|_, seen| now < *seen + NEW_SERVER_FOR);
        if is_any_alive {
            self.servers = own;
        }
    }

    /// Returns `true` if `members` indicate that `cluster` has replaced the cluster `ours`.
    fn is_successor(
        &self,
        now: Duration,
        ours: &str,
        cluster: &str,
        members: &[LiveMember<'_>],
        table: &MemberTable,
    ) -> bool {
        if ours.is_empty() || cluster.is_empty() {
            return false;
        }
        let servers = members.iter().filter(|member| member.is_server_of(cluster));
        let addresses: Vec<_> = servers.clone().map(|server| server.peer.address).collect();
        let has_addresses = addresses
            .iter()
            .any(|address| self.servers.contains(address));
        let was_formed_here = servers
            .filter_map(|server| self.new_servers.get(&server.peer.id))
            .any(|seen| now < *seen + NEW_SERVER_FOR);
        let is_declared = members
            .iter()
            .any(|member| member.cluster() == cluster && tag(member.tags, REPLACES_TAG) == ours);
        (has_addresses || was_formed_here || is_declared)
            && !has_live_server(table, ours, &addresses)
    }
}

impl LiveMember<'_> {
    fn cluster(&self) -> &str {
        tag(self.tags, CLUSTER_TAG)
    }

    fn is_server_of(&self, cluster: &str) -> bool {
        is_server(self.tags) && self.cluster() == cluster
    }
}

impl GossipCore {
    /// Sets this member's cluster ID. If `replaces` is not empty, client agents of the cluster with that ID switch to
    /// this cluster once their servers are gone.
    pub fn set_cluster(&mut self, now: Duration, cluster: &str, replaces: &str) {
        let mut tags = self.tags.clone();
        if tags
            .insert(CLUSTER_TAG.to_owned(), cluster.to_owned())
            .as_deref()
            != Some(cluster)
        {
            tags.remove(REPLACES_TAG);
            self.clusters.servers.clear();
        }
        if !replaces.is_empty() && replaces != cluster {
            tags.insert(REPLACES_TAG.to_owned(), replaces.to_owned());
            self.clusters.replaces_until = Some(now + REPLACES_FOR);
        }
        if let Err(error) = self.set_tags(now, tags) {
            tracing::error!(reason = error.reason(), %error, "cannot publish the id of this cluster");
        }
    }

    /// Allows the next state exchange with `peer` to move this client agent to the peer's cluster, provided that none
    /// of its current servers is alive. Used when an operator explicitly joins that address.
    pub fn accept_cluster_of(&mut self, peer: Option<SocketAddr>) {
        self.clusters.accepted = peer;
    }

    /// Returns `true` if a member with these tags belongs to a different cluster.
    pub(super) fn is_foreign(&self, tags: &MemberTags) -> bool {
        let ours = tag(&self.tags, CLUSTER_TAG);
        let theirs = tag(tags, CLUSTER_TAG);
        !ours.is_empty() && !theirs.is_empty() && ours != theirs
    }

    /// Rejects state received from a different cluster, unless this client agent switches to that cluster as a result.
    pub(super) fn check_cluster(
        &mut self,
        now: Duration,
        from: SocketAddr,
        state: &SyncState,
    ) -> Result<(), GossipError> {
        let Some(sender) = state.rows.first() else {
            return Ok(());
        };
        let ours = tag(&self.tags, CLUSTER_TAG);
        let is_unbound = ours.is_empty();
        if self.is_client_agent() && (is_unbound || self.is_foreign(&sender.tags)) {
            let alive = state
                .rows
                .iter()
                .filter(|row| row.status == WireStatus::Alive);
            let members: Vec<_> = alive
                .map(|row| LiveMember {
                    peer: &row.peer,
                    tags: &row.tags,
                })
                .collect();
            let theirs = tag(&sender.tags, CLUSTER_TAG);
            if self
                .clusters
                .is_successor(now, ours, theirs, &members, &self.table)
            {
                self.follow(now, theirs, true);
            } else if !theirs.is_empty()
                && (is_unbound || self.clusters.accepted == Some(from))
                && !has_live_server(&self.table, ours, &[])
            {
                self.follow(now, theirs, false);
            }
        }
        if !self.is_foreign(&sender.tags) {
            return Ok(());
        }
        Err(GossipError::Cluster {
            name: sender.peer.name.clone(),
            peer: from,
            theirs: tag(&sender.tags, CLUSTER_TAG).to_owned(),
            ours: tag(&self.tags, CLUSTER_TAG).to_owned(),
        })
    }

    /// Re-evaluates the cluster ID of a client agent from the servers in the member table. The agent adopts an ID if it
    /// has no ID yet, or switches to a replacement cluster.
    pub(super) fn review_cluster(&mut self) {
        let now = self.effects.now;
        if self
            .clusters
            .replaces_until
            .take_if(|until| *until <= now)
            .is_some()
        {
            let mut tags = self.tags.clone();
            tags.remove(REPLACES_TAG);
            // This cannot fail, because removing a tag only reduces the size of the tags.
            let _ = self.set_tags(now, tags);
        }
        if !self.is_client_agent() {
            return;
        }
        let ours = tag(&self.tags, CLUSTER_TAG).to_owned();
        self.clusters.remember_servers(now, &ours, &self.table);
        let members: Vec<_> = live_members(&self.table).collect();
        let servers = members.iter().filter(|member| is_server(member.tags));
        let mut clusters = servers
            .map(LiveMember::cluster)
            .filter(|id| !id.is_empty() && *id != ours);
        let next = clusters.find(|id| {
            ours.is_empty()
                || self
                    .clusters
                    .is_successor(now, &ours, id, &members, &self.table)
        });
        if let Some(next) = next.map(str::to_owned) {
            self.follow(now, &next, true);
        }
    }

    /// Switches this client agent to `cluster`. If `is_successor` is true, also advertises that `cluster` replaces the
    /// old cluster, so that other client agents switch too.
    fn follow(&mut self, now: Duration, cluster: &str, is_successor: bool) {
        let before = tag(&self.tags, CLUSTER_TAG).to_owned();
        if !before.is_empty() {
            tracing::warn!(reason = "gossip.cluster_changed", cluster.id = cluster, cluster.id_before = %before, "no server of this agent's cluster is alive; it belongs to another cluster from now on");
            if !is_successor {
                self.seeds.clear();
            }
            // Sync with one of the new servers, because they rejected this member's earlier state exchanges.
            let servers = self
                .table
                .records()
                .filter(|record| record.member.is_server() && record.member.cluster() == cluster);
            let peer = servers.map(|record| record.peer.address).next();
            self.effects
                .actions
                .extend(peer.map(|peer| GossipAction::Sync { peer }));
        }
        self.set_cluster(now, cluster, if is_successor { &before } else { "" });
    }

    fn is_client_agent(&self) -> bool {
        tag(&self.tags, "role") == "node"
    }
}

/// Returns `true` if a server of `cluster` is alive at an address that is not in `taken`.
fn has_live_server(table: &MemberTable, cluster: &str, taken: &[SocketAddr]) -> bool {
    !cluster.is_empty()
        && live_members(table)
            .any(|member| member.is_server_of(cluster) && !taken.contains(&member.peer.address))
}

fn live_members(table: &MemberTable) -> impl Iterator<Item = LiveMember<'_>> {
    table
        .records()
        .filter(|record| record.member.status == GossipMemberStatus::Alive)
        .map(|record| LiveMember {
            peer: &record.peer,
            tags: &record.member.tags,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::test_support::{peer, server_tags, table_of};

    const NOW: Duration = Duration::ZERO;

    /// Returns a table with a live server, node 1, of the cluster "old", and a memory that has recorded that server.
    fn old_cluster() -> (ClusterMemory, MemberTable) {
        let mut table = table_of(&[1]);
        table.set_tags(&peer(1).id, (1, 1), server_tags("old"));
        let mut memory = ClusterMemory::default();
        memory.remember_servers(NOW, "old", &table);
        (memory, table)
    }

    #[test]
    fn cluster_at_address_of_failed_server_is_successor() {
        let (mut memory, mut table) = old_cluster();
        table.mark_down(NOW, &peer(1));
        memory.remember_servers(NOW, "old", &table);
        let tags = &server_tags("new");
        for (n, expected) in [(1, true), (2, false)] {
            let peer = &SwimIdentity {
                id: [7; 16],
                ..peer(n)
            };
            let members = [LiveMember { peer, tags }];
            assert_eq!(
                memory.is_successor(NOW, "old", "new", &members, &table),
                expected
            );
        }
    }

    #[test]
    fn declared_replacement_is_successor_only_after_old_servers_fail() {
        let (memory, mut table) = old_cluster();
        let mut tags = server_tags("new");
        tags.insert(REPLACES_TAG.into(), "old".into());
        let members = [LiveMember {
            peer: &peer(2),
            tags: &tags,
        }];
        assert!(!memory.is_successor(NOW, "old", "new", &members, &table));
        table.mark_down(NOW, &peer(1));
        assert!(memory.is_successor(NOW, "old", "new", &members, &table));
    }

    #[test]
    fn cluster_formed_in_this_pool_is_successor_for_limited_time() {
        let mut table = table_of(&[2]);
        table.set_tags(&peer(2).id, (1, 1), server_tags(""));
        let mut memory = ClusterMemory::default();
        memory.remember_servers(NOW, "old", &table);
        let members = [LiveMember {
            peer: &peer(2),
            tags: &server_tags("new"),
        }];
        assert!(memory.is_successor(NOW, "old", "new", &members, &table));
        assert!(!memory.is_successor(NOW + NEW_SERVER_FOR, "old", "new", &members, &table));
    }
}
