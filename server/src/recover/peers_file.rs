//! Manual recovery with `raft/peers.json`. As in Consul, the membership in this file is applied at the next start.
//!
//! Both of Consul's formats are supported. The file is removed once the membership has been applied.
//!
//! See the Consul docs, "Outage recovery: manual recovery using peers.json".

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use weft_proto::clock::Clock;
use weft_raft::log::LogStore;
use weft_raft::{Peer, RaftId, SurveyedMember};

use crate::error::ServerError;

const FILE: &str = "peers.json";

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
enum PeersFileEntry {
    /// Format of Raft protocol 2, which contains only the address.
    Address(String),
    /// Format of Raft protocol 3.
    Server {
        id: String,
        address: String,
        #[serde(default)]
        non_voter: bool,
    },
}

/// Applies the membership in `raft/peers.json`, if the file exists.
///
/// If the file is invalid, returns an error without changing anything, and the server must not start.
pub(crate) fn apply_peers_file(
    raft_dir: &Path,
    me: RaftId,
    store: &Arc<dyn LogStore>,
    clock: &Arc<dyn Clock>,
) -> Result<(), ServerError> {
    let file = raft_dir.join(FILE);
    let text = match std::fs::read_to_string(&file) {
        Ok(text) => text,
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(cause) => return Err(super::io("cannot read", &file, cause)),
    };
    let wrong = |why: String| {
        ServerError::Store(format!(
            "recover.peers_file: {}: {why}; correct or remove it",
            file.display()
        ))
    };
    let entries: Vec<PeersFileEntry> = serde_json::from_str(&text).map_err(|cause| {
        wrong(format!(
            "not a list of servers, each {{\"id\", \"address\", \"non_voter\"}} or \"address\": \
             {cause}"
        ))
    })?;
    let snapshots = raft_dir.join("snapshots");
    let Some(mut offline) = super::open_offline(store.clone(), Some(snapshots), clock.clone())?
    else {
        return Err(wrong(
            "this server has no log, so the cluster cannot be recovered from it".into(),
        ));
    };
    let known = offline.survey().map_err(super::failed)?.members;
    let members = members(entries, &known, me).map_err(wrong)?;
    let names: Vec<_> = members.iter().map(|m| m.peer.name.clone()).collect();
    // The membership is already applied if an earlier start was interrupted before removing the file. Counting the
    // recovery twice would make this server's state diverge from the other surviving servers.
    if !is_same_membership(&members, &known) {
        offline.machine_mut().recover();
    }
    offline.rewrite(members).map_err(super::failed)?;
    weft_base::durable_file::remove(&file)
        .map_err(|cause| super::io("cannot remove", &file, cause))?;
    tracing::warn!(raft.peers = ?names, file = %file.display(), "membership recovered from peers.json, which was removed");
    Ok(())
}

/// Returns `true` if two memberships contain the same servers, with the same addresses and voter status.
fn is_same_membership(one: &[SurveyedMember], other: &[SurveyedMember]) -> bool {
    one.len() == other.len() && one.iter().all(|member| other.contains(member))
}

fn members(
    entries: Vec<PeersFileEntry>,
    known: &[SurveyedMember],
    me: RaftId,
) -> Result<Vec<SurveyedMember>, String> {
    let mut members: Vec<SurveyedMember> = Vec::new();
    for entry in entries {
        let (found, address, voter) = match &entry {
            PeersFileEntry::Address(address) => (
                known.iter().find(|m| m.peer.address == *address),
                address,
                true,
            ),
            PeersFileEntry::Server {
                id,
                address,
                non_voter,
            } => {
                let id: RaftId = id
                    .parse()
                    .map_err(|_| format!("{id:?} is not a Raft id, a UUID"))?;
                (known.iter().find(|m| m.peer.id == id), address, !non_voter)
            }
        };
        let Some(found) = found else {
            // Include the id in the message if the entry has an id, because its address may belong to a known member.
            let named = match &entry {
                PeersFileEntry::Address(address) => address.clone(),
                PeersFileEntry::Server { id, address, .. } => format!("{id} ({address})"),
            };
            return Err(format!(
                "{named} is not a known member; remove it from the file: it joins by itself once the cluster works again"
            ));
        };
        let peer = Peer {
            address: address.clone(),
            ..found.peer.clone()
        };
        members.push(SurveyedMember { peer, voter });
    }
    let ids: BTreeSet<_> = members.iter().map(|m| m.peer.id).collect();
    if ids.len() < members.len() {
        return Err("a server is listed twice".into());
    }
    if !members.iter().any(|m| m.voter && m.peer.id == me) {
        return Err(format!("this server, {me}, is not among its voters"));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(n: u128) -> SurveyedMember {
        SurveyedMember {
            peer: Peer {
                id: RaftId(uuid::Uuid::from_u128(n)),
                name: format!("s{n}"),
                address: format!("10.0.0.{n}:8300"),
                public_key: bytes::Bytes::from_static(b"key"),
            },
            voter: true,
        }
    }

    fn parse_members(text: &str) -> Result<Vec<(String, String, bool)>, String> {
        let all: Vec<_> = (1..=3).map(known).collect();
        let entries = serde_json::from_str(text).unwrap();
        let members = members(entries, &all, all[0].peer.id)?;
        let shown = members
            .into_iter()
            .map(|m| (m.peer.name, m.peer.address, m.voter));
        Ok(shown.collect())
    }

    #[test]
    fn parses_both_consul_file_formats() {
        let id = |n: u128| uuid::Uuid::from_u128(n).to_string();
        let text = format!(
            r#"[{{"id":"{}","address":"10.0.0.9:8300","non_voter":false}},{{"id":"{}","address":"10.0.0.2:8300","non_voter":true}}]"#,
            id(1),
            id(2)
        );
        assert_eq!(
            parse_members(&text).unwrap(),
            [
                ("s1".to_owned(), "10.0.0.9:8300".to_owned(), true),
                ("s2".to_owned(), "10.0.0.2:8300".to_owned(), false)
            ]
        );
        let second = parse_members(r#"["10.0.0.1:8300", "10.0.0.3:8300"]"#).unwrap();
        assert_eq!(second.len(), 2);
    }

    #[test]
    fn invalid_peers_file_is_rejected_with_reason() {
        let id = |n: u128| uuid::Uuid::from_u128(n).to_string();
        for (text, expected) in [
            (r#"["10.0.0.7:8300"]"#.to_owned(), "not a known member"),
            (
                format!(r#"[{{"id":"{}","address":"10.0.0.2:8300"}}]"#, id(7)),
                "000000000007 (10.0.0.2:8300) is not a known member",
            ),
            (r#"["10.0.0.2:8300"]"#.to_owned(), "not among its voters"),
            (
                r#"["10.0.0.1:8300", "10.0.0.1:8300"]"#.to_owned(),
                "listed twice",
            ),
            (
                r#"[{"id":"s1","address":"10.0.0.1:8300"}]"#.to_owned(),
                "not a Raft id",
            ),
            (
                format!(
                    r#"[{{"id":"{}","address":"10.0.0.1:8300","non_voter":true}}]"#,
                    id(1)
                ),
                "not among its voters",
            ),
        ] {
            let error_text = parse_members(&text).unwrap_err();
            assert!(error_text.contains(expected), "{text}: {error_text}");
        }
    }
}
