//! Detects a copied data directory, where another live process uses this node's ID.
//!
//! Gossip alone is never trusted for this. A duplicate only counts if the other process confirms it in a direct query.
//!
//! Before joining, a starting node queries its previous address, the known members and the join addresses, so that the
//! running process is not disturbed. Two processes that start at the same time detect each other later. They then apply
//! the same deterministic rule, so exactly one of them stops.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{initial_keyring, resolve};
use crate::config::GossipDriverConfig;
use crate::error::GossipError;
use crate::keyring::FrameCipher;
use crate::known_addresses::KnownAddresses;
use crate::member::{GossipMember, GossipMemberStatus};

/// First byte of a node ID query, followed by the ID.
pub(super) const ID_QUERY: u8 = 17;
/// First byte of a wall clock query.
pub(super) const CLOCK_QUERY: u8 = 18;
/// Maximum size of a response, in bytes.
const RESPONSE_MAX_BYTES: u32 = 64 << 10;
/// Maximum number of known addresses, and of join addresses, to query at startup.
const QUERIED_ADDRESSES_MAX: usize = 5;
/// Maximum number of addresses in one response.
const RESPONSE_ADDRESSES_MAX: usize = 4;
/// Connect timeout. Kept short, because an unreachable old address delays the startup of a replacement node by this
/// long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Response timeout once the connection is open.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies one process of a node. Used to decide which of two processes with the same node ID must stop. Fields are
/// compared in declaration order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProcessIdentity {
    /// True if the process started with a data directory that was last used at a different address.
    pub(super) moved: bool,
    /// Wall-clock start time of the process, in milliseconds.
    pub(super) started: u64,
    /// Advertised gossip address of the process.
    pub(super) address: SocketAddr,
}

impl ProcessIdentity {
    /// Returns `true` if this process must stop because `other` is running with the same ID. For any pair, this is true
    /// for exactly one process.
    pub(super) fn yields_to(&self, other: &Self) -> bool {
        self > other
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct IdQueryResponse {
    /// Identity of the responding process. Only set if that process has the queried ID.
    mine: Option<ProcessIdentity>,
    /// Addresses of known members that have the queried ID.
    at: Vec<SocketAddr>,
}

/// Checks before startup that no other live process uses this node's ID. `join` lists additional addresses to query.
///
/// Fails with [`GossipError::IdTaken`] if there is such a process, or if a file cannot be read.
pub async fn refuse_duplicate_id(
    config: &GossipDriverConfig,
    join: &[String],
) -> Result<(), GossipError> {
    let own = config.core.advertise;
    let Some(path) = &config.known_path else {
        return Ok(());
    };
    let known = KnownAddresses::load(path)?;
    // Skip the check on the first start, when the data cannot be a copy. Also skip it without a fixed address, which is
    // needed to distinguish this node from a duplicate.
    if known.incarnation == 0 || own.port() == 0 || own.ip().is_unspecified() {
        return Ok(());
    }
    let Ok(id) = uuid::Uuid::parse_str(&config.core.id) else {
        return Ok(());
    };
    let framer = framer_of(&mut config.clone())?;
    let mut first: BTreeSet<SocketAddr> = known.address.into_iter().collect();
    first.extend(
        known
            .addresses
            .iter()
            .take(QUERIED_ADDRESSES_MAX)
            .map(|(_, at)| at),
    );
    let resolved = join_all(join.iter().take(QUERIED_ADDRESSES_MAX).map(|name| async {
        let addresses = tokio::time::timeout(CONNECT_TIMEOUT, resolve(name, own.port())).await;
        addresses.ok().and_then(Result::ok).unwrap_or_default()
    }));
    first.extend(
        resolved
            .await
            .into_iter()
            .flatten()
            .take(QUERIED_ADDRESSES_MAX * 2),
    );
    first.remove(&own);
    let answers = join_all(first.iter().map(|peer| query_id(*peer, &framer, &id))).await;
    let mut named = BTreeSet::new();
    for answer in answers.into_iter().flatten() {
        if let Some(process) = answer.mine {
            return Err(id_taken_error(&id, process.address, own));
        }
        named.extend(answer.at.into_iter().take(RESPONSE_ADDRESSES_MAX));
    }
    // Query each reported address directly, because other members may still list a process that has just died.
    let elsewhere = named
        .iter()
        .filter(|at| **at != own && !first.contains(at))
        .map(|at| query_id(*at, &framer, &id));
    let answers = join_all(elsewhere).await;
    match answers
        .into_iter()
        .flatten()
        .find_map(|response| response.mine)
    {
        Some(process) => Err(id_taken_error(&id, process.address, own)),
        None => Ok(()),
    }
}

fn framer_of(config: &mut GossipDriverConfig) -> Result<FrameCipher, GossipError> {
    let ring = initial_keyring(config)?;
    Ok(FrameCipher::new(
        &config.core.datacenter,
        ring,
        config.verify_incoming,
        config.verify_outgoing,
    ))
}

fn id_taken_error(id: &uuid::Uuid, elsewhere: SocketAddr, own: SocketAddr) -> GossipError {
    GossipError::IdTaken {
        id: id.to_string(),
        elsewhere,
        own,
    }
}

/// Returns the identity of the process at `peer` if it responds and has the node ID `id`.
pub(super) async fn process_at(
    peer: SocketAddr,
    framer: &FrameCipher,
    id: &uuid::Uuid,
) -> Option<ProcessIdentity> {
    query_id(peer, framer, id).await?.mine
}

/// Sends a node ID query to `peer`. Returns `None` if there is no valid response.
async fn query_id(
    peer: SocketAddr,
    framer: &FrameCipher,
    id: &uuid::Uuid,
) -> Option<IdQueryResponse> {
    let mut query = vec![ID_QUERY];
    query.extend_from_slice(id.as_bytes());
    let answer = send_query(peer, framer, &query).await?;
    postcard::from_bytes(&answer).ok()
}

/// Fetches the wall clock time of the member at `peer`, in milliseconds.
pub(super) async fn clock_at(peer: SocketAddr, framer: &FrameCipher) -> Option<u64> {
    let answer = send_query(peer, framer, &[CLOCK_QUERY]).await?;
    Some(u64::from_be_bytes(answer.try_into().ok()?))
}

async fn send_query(peer: SocketAddr, framer: &FrameCipher, query: &[u8]) -> Option<Vec<u8>> {
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(peer));
    let mut stream = connecting.await.ok()?.ok()?;
    let round_trip = async {
        let frame = framer.seal(query).ok()?;
        let length = u32::try_from(frame.len()).ok()?;
        stream.write_all(&length.to_be_bytes()).await.ok()?;
        stream.write_all(&frame).await.ok()?;
        let length = stream.read_u32().await.ok()?;
        if length > RESPONSE_MAX_BYTES {
            return None;
        }
        let mut frame = Vec::new();
        let mut limited = stream.take(length.into());
        limited.read_to_end(&mut frame).await.ok()?;
        framer.open_any(&frame).ok()
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, round_trip)
        .await
        .ok()?
}

/// Builds the response to a node ID query. Returns `None` if the query is malformed.
pub(super) fn respond_to_query(
    query: &[u8],
    process: &ProcessIdentity,
    own: &GossipMember,
    members: &[std::sync::Arc<GossipMember>],
) -> Option<Vec<u8>> {
    let (kind, id) = query.split_first()?;
    let id = uuid::Uuid::from_slice(id).ok()?;
    if *kind != ID_QUERY {
        return None;
    }
    let has = |member: &GossipMember| uuid::Uuid::parse_str(&member.id).is_ok_and(|its| its == id);
    let answer = IdQueryResponse {
        mine: has(own).then(|| process.clone()),
        at: members
            .iter()
            .filter(|member| has(member) && member.status != GossipMemberStatus::Left)
            .map(|member| member.socket_address())
            .take(RESPONSE_ADDRESSES_MAX)
            .collect(),
    };
    Some(postcard::to_allocvec(&answer).expect("an answer is plain data"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(moved: bool, started: u64, host: u8) -> ProcessIdentity {
        ProcessIdentity {
            moved,
            started,
            address: ([10, 0, 0, host], 8301).into(),
        }
    }

    #[test]
    fn exactly_one_process_stops_when_two_share_node_id() {
        let original = process(false, 20, 1);
        for copy in [
            process(true, 10, 2),
            process(true, 30, 2),
            process(false, 30, 2),
        ] {
            assert!(copy.yields_to(&original), "{copy:?}");
            assert!(!original.yields_to(&copy), "{copy:?}");
        }
        let one = process(true, 10, 1);
        let other = process(true, 10, 2);
        assert_ne!(one.yields_to(&other), other.yields_to(&one));
    }

    #[test]
    fn id_query_matches_only_local_id_and_rejects_malformed_input() {
        let id = uuid::Uuid::from_u128(7);
        let own = GossipMember {
            id: id.to_string(),
            ..crate::member_table::member_of(
                &crate::swim_identity::SwimIdentity {
                    id: id.into_bytes(),
                    incarnation: 1,
                    address: ([10, 0, 0, 1], 8301).into(),
                    name: "a".into(),
                },
                Default::default(),
                GossipMemberStatus::Alive,
            )
        };
        let mut query = vec![ID_QUERY];
        query.extend_from_slice(id.as_bytes());
        let response_to = |query: &[u8]| {
            let bytes = respond_to_query(query, &process(false, 1, 1), &own, &[])?;
            postcard::from_bytes::<IdQueryResponse>(&bytes).ok()
        };
        assert!(response_to(&query).unwrap().mine.is_some());
        *query.last_mut().unwrap() ^= 1;
        assert!(response_to(&query).unwrap().mine.is_none());
        query.pop();
        assert!(response_to(&query).is_none());
        assert!(response_to(&[]).is_none());
    }
}
