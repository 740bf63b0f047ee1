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
use crate::member::{CLUSTER_TAG, GossipMember, GossipMemberStatus, MemberTags, is_server, tag};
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
        let is_unbound = tag(&self.tags, CLUSTER_TAG).is_empty();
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
            if self.is_successor(now, theirs, &members) {
                self.follow(now, theirs, true);
            } else if !theirs.is_empty()
                && (is_unbound || self.clusters.accepted == Some(from))
                && !self.has_own_servers(&[])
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
        self.remember_servers(now, &ours);
        let members: Vec<_> = self.live_members().collect();
        let servers = members.iter().filter(|member| is_server(member.tags));
        let mut clusters = servers
            .map(LiveMember::cluster)
            .filter(|id| !id.is_empty() && *id != ours);
        let next = clusters.find(|id| ours.is_empty() || self.is_successor(now, id, &members));
        if let Some(next) = next.map(str::to_owned) {
            self.follow(now, &next, true);
        }
    }

    fn remember_servers(&mut self, now: Duration, ours: &str) {
        let servers = self
            .table
            .records()
            .filter(|record| record.member.is_server());
        let mut own = BTreeSet::new();
        let mut is_any_alive = false;
        for record in servers {
            let is_alive = record.member.status == GossipMemberStatus::Alive;
            if record.member.cluster().is_empty() && is_alive {
                self.clusters.new_servers.insert(record.peer.id, now);
            } else if record.member.cluster() == ours {
                own.insert(record.peer.address);
                is_any_alive |= is_alive;
            }
        }
        self.clusters
            .new_servers
            .retain(|_, seen| now < *seen + NEW_SERVER_FOR);
        if is_any_alive {
            self.clusters.servers = own;
        }
    }

    /// Returns `true` if `members` indicate that `cluster` has replaced this member's cluster.
    fn is_successor(&self, now: Duration, cluster: &str, members: &[LiveMember<'_>]) -> bool {
        let ours = tag(&self.tags, CLUSTER_TAG);
        let memory = &self.clusters;
        if ours.is_empty() || cluster.is_empty() {
            return false;
        }
        let servers = members.iter().filter(|member| member.is_server_of(cluster));
        let addresses: Vec<_> = servers.clone().map(|server| server.peer.address).collect();
        let has_addresses = addresses
            .iter()
            .any(|address| memory.servers.contains(address));
        let was_formed_here = servers
            .filter_map(|server| memory.new_servers.get(&server.peer.id))
            .any(|seen| now < *seen + NEW_SERVER_FOR);
        let is_declared = members
            .iter()
            .any(|member| member.cluster() == cluster && tag(member.tags, REPLACES_TAG) == ours);
        (has_addresses || was_formed_here || is_declared) && !self.has_own_servers(&addresses)
    }

    /// Returns `true` if a server of this member's cluster is alive at an address that is not in `taken`.
    fn has_own_servers(&self, taken: &[SocketAddr]) -> bool {
        let ours = tag(&self.tags, CLUSTER_TAG);
        !ours.is_empty()
            && self
                .live_members()
                .any(|member| member.is_server_of(ours) && !taken.contains(&member.peer.address))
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

    fn live_members(&self) -> impl Iterator<Item = LiveMember<'_>> {
        let is_alive = |member: &GossipMember| member.status == GossipMemberStatus::Alive;
        let records = self
            .table
            .records()
            .filter(move |record| is_alive(&record.member));
        records.map(|record| LiveMember {
            peer: &record.peer,
            tags: &record.member.tags,
        })
    }
}
