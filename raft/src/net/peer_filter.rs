//! Access control for incoming Raft connections, based on the peer's Raft ID. Authentication is done by TLS, which
//! proves that the client is a server of this cluster.
//!
//! Both Raft members and servers in the gossip pool are allowed, because the local membership may be outdated. A server
//! that was down while other servers were replaced must still accept an unknown leader and vote for it.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::peer::RaftId;

pub(crate) struct PeerFilter {
    me: RaftId,
    known: Mutex<AllowedPeers>,
}

#[derive(Default)]
struct AllowedPeers {
    members: BTreeSet<RaftId>,
    pool: BTreeSet<RaftId>,
}

impl PeerFilter {
    pub(crate) fn new(me: RaftId) -> Self {
        Self {
            me,
            known: Mutex::default(),
        }
    }

    pub(super) fn me(&self) -> RaftId {
        self.me
    }

    pub(crate) fn set_members(&self, members: BTreeSet<RaftId>) {
        self.known.lock().members = members;
    }

    pub(crate) fn set_pool(&self, pool: BTreeSet<RaftId>) {
        self.known.lock().pool = pool;
    }

    /// Returns `true` if `id` is allowed to connect. A server without a membership accepts every ID, so that it can be
    /// added to a cluster.
    pub(super) fn is_allowed(&self, id: RaftId) -> bool {
        let known = self.known.lock();
        known.members.is_empty() || known.members.contains(&id) || known.pool.contains(&id)
    }
}
