//! [`SwimIdentity`], the internal identity of a member in the SWIM protocol, and the rule for which of two identities
//! with the same node ID wins.
//!
//! See [`crate::member`] for the public representation of a member.

use std::net::SocketAddr;

use foca::Identity;
use serde::{Deserialize, Serialize};

use crate::config::NAME_MAX_BYTES;

/// A node id as the 16 bytes of its UUID.
pub(crate) type NodeId = [u8; 16];

/// Identity of a member in SWIM. The node ID serves as foca's "address", so an identity with the same ID and a higher
/// incarnation replaces the earlier identity, even at a different network address.
///
/// `incarnation` is the node incarnation, which increases with every start and rejoin. It is distinct from the SWIM
/// incarnation tracked by foca, which starts at 0 for each identity and increases when the node refutes a suspicion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SwimIdentity {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) address: SocketAddr,
    pub(crate) name: String,
}

impl Identity for SwimIdentity {
    type Addr = NodeId;

    /// Returns the identity with which to rejoin. foca calls this when other members have declared this node down.
    fn renew(&self) -> Option<Self> {
        Some(Self {
            incarnation: self.incarnation.checked_add(1)?,
            ..self.clone()
        })
    }

    fn addr(&self) -> NodeId {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        // The address breaks the tie between two processes with a copied node id, so that all members agree.
        (self.incarnation, self.address) > (adversary.incarnation, adversary.address)
    }
}

impl SwimIdentity {
    pub(crate) fn is_well_formed(&self) -> bool {
        !self.name.is_empty() && self.name.len() <= NAME_MAX_BYTES && self.address.port() != 0
    }
}
