//! [`RaftId`] and [`Peer`], which identify and describe the servers of a cluster.
//!
//! Addresses are stored as last known and are not resolved here.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

/// Identifies a server for the lifetime of its log.
///
/// A server that has lost its log must rejoin with a new ID. Reusing the old ID with an empty log can split the cluster
/// into two quorums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(pub Uuid);

impl RaftId {
    /// Creates an ID from 16 bytes. Returns `None` for any other length.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Uuid::from_slice(bytes).ok().map(Self)
    }

    /// Returns the 16 bytes of the ID.
    pub(crate) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.0.as_bytes())
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for RaftId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::from_str(text).map(Self)
    }
}

impl Serialize for RaftId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for RaftId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A server in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Stable id, created together with the server's log.
    pub id: RaftId,
    /// Node name of the server.
    pub name: String,
    /// Last known `host:port` of the server's RPC listener. The dialer may have a more recent address.
    pub address: String,
    /// Public key bound to the ID (DER-encoded SubjectPublicKeyInfo). Empty if no key is used.
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub public_key: Bytes,
}

impl Peer {
    /// Creates a peer from an entry of openraft's membership.
    pub(crate) fn new(id: RaftId, node: RaftServerData) -> Self {
        let RaftServerData {
            name,
            address,
            public_key,
        } = node;
        Self {
            id,
            name,
            address,
            public_key,
        }
    }

    /// Converts to the data that openraft stores under the peer's id.
    pub(crate) fn into_node(self) -> RaftServerData {
        let Self {
            name,
            address,
            public_key,
            ..
        } = self;
        RaftServerData {
            name,
            address,
            public_key,
        }
    }
}

/// A [`Peer`] without its ID, which openraft stores separately as the map key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftServerData {
    pub(crate) name: String,
    pub(crate) address: String,
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub(crate) public_key: Bytes,
}

fn write_key<S: Serializer>(key: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(key.iter())
}

fn read_key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Vec::<u8>::deserialize(deserializer).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_id_and_peer_round_trip_through_string_and_json() {
        let id: RaftId = "6f1c5ef4-6ef5-4be0-8a4f-6a7a6a6a0001".parse().unwrap();
        assert_eq!(id.to_string().parse::<RaftId>().unwrap(), id);
        assert_eq!(RaftId::from_slice(&id.to_bytes()), Some(id));
        assert_eq!(RaftId::from_slice(b"short"), None);
        let peer = Peer {
            id,
            name: "s1".into(),
            address: "127.0.0.1:8300".into(),
            public_key: Bytes::from_static(b"\x01\xff"),
        };
        let json = serde_json::to_string(&peer).unwrap();
        assert_eq!(serde_json::from_str::<Peer>(&json).unwrap(), peer);
    }
}
