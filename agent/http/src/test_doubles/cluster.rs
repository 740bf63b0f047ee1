//! Stubs for the servers, the gossip pool and the agent process, with canned responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use weft_cluster::{
    ClusterOperator, JoinTicket, KeyringAction, KeyringReport, MemberDiagnosis, OperatorError,
    PoolMember, PoolMembership, SerfMemberStatus, SnapshotSource, SnapshotStream, UserEventError,
};
use weft_local::events::UserEvents;
use weft_proto::coordinate::Coordinate;
use weft_proto::v1;

use crate::{LogLines, LogStreamLevel, ProcessControl};

/// Records the calls it receives.
#[derive(Default)]
pub(crate) struct TestCluster {
    pub(crate) requests: Mutex<Vec<String>>,
    /// Receives the fired events.
    pub(super) events: Mutex<Option<UserEvents>>,
}

impl TestCluster {
    fn note(&self, what: impl Into<String>) {
        self.requests.lock().push(what.into());
    }
}

#[async_trait]
impl ClusterOperator for TestCluster {
    async fn join_ticket(&self, wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError> {
        let node = wanted.node;
        Ok(JoinTicket {
            text: format!("token-of-{node}"),
            secret_hash: bytes::Bytes::from(vec![node.len() as u8; 32]),
        })
    }

    async fn ca(&self, op: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError> {
        self.note(format!("{op:?}"));
        Err(OperatorError::NoLeader)
    }

    fn leader(&self) -> Option<String> {
        Some("127.0.0.1:8300".to_owned())
    }

    fn peers(&self) -> Vec<String> {
        vec!["127.0.0.1:8300".to_owned()]
    }

    async fn raft_configuration(&self, _stale: bool) -> Result<v1::RaftPeers, OperatorError> {
        let peer = v1::RaftPeer {
            raft_id: "r1".to_owned(),
            node_name: "n1".to_owned(),
            address: "127.0.0.1:8300".to_owned(),
            leader: true,
            voter: true,
            last_index: 9,
            ..Default::default()
        };
        Ok(v1::RaftPeers {
            index: 1,
            peers: vec![peer],
        })
    }

    async fn remove_peer(
        &self,
        id: Option<String>,
        address: Option<String>,
    ) -> Result<(), OperatorError> {
        self.note(format!("remove {id:?} {address:?}"));
        Ok(())
    }

    async fn transfer_leader(&self, id: Option<String>) -> Result<(), OperatorError> {
        self.note(format!("transfer {id:?}"));
        Ok(())
    }

    async fn snapshot_save(&self, _stale: bool) -> Result<(u64, SnapshotStream), OperatorError> {
        let (sender, stream) = tokio::sync::mpsc::channel(2);
        tokio::spawn(async move {
            for piece in ["arch", "ive"] {
                // Ignore send errors, because the client may have disconnected.
                let _ = sender.send(Ok(Bytes::from_static(piece.as_bytes()))).await;
            }
        });
        Ok((7, stream))
    }

    async fn snapshot_restore(
        &self,
        mut source: SnapshotSource,
        _without_keys: bool,
    ) -> Result<Vec<String>, OperatorError> {
        let mut all = Vec::new();
        while let Some(piece) = source.recv().await {
            all.extend_from_slice(
                &piece.map_err(|error| OperatorError::BadSnapshot(error.to_string()))?,
            );
        }
        if all.starts_with(b"bad") {
            return Err(OperatorError::BadSnapshot("checksum mismatch".to_owned()));
        }
        self.note(format!("restore {} bytes", all.len()));
        Ok(Vec::new())
    }

    fn stats(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        BTreeMap::new()
    }
}

#[async_trait]
impl PoolMembership for TestCluster {
    fn members(&self) -> Vec<PoolMember> {
        vec![self.local()]
    }

    fn local(&self) -> PoolMember {
        PoolMember {
            name: "n1".to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 8301)),
            tags: BTreeMap::from([("role".to_owned(), "consul".to_owned())]),
            status: SerfMemberStatus::Alive,
        }
    }

    async fn join(&self, addresses: Vec<String>) -> Result<usize, String> {
        if addresses == ["nowhere"] {
            return Err("nobody answers at nowhere".to_owned());
        }
        self.note(format!("join {addresses:?}"));
        Ok(addresses.len())
    }

    async fn force_leave(&self, node: &str, prune: bool) -> Result<(), String> {
        self.note(format!("force-leave {node} {prune}"));
        Ok(())
    }

    async fn keyring(&self, action: KeyringAction, key: &str) -> Result<KeyringReport, String> {
        if key == "bad" {
            return Err("gossip key ring is empty".to_owned());
        }
        self.note(format!("keyring {action:?} {key}"));
        let mut report = KeyringReport {
            nodes: 2,
            keys: BTreeMap::from([("a2V5".to_owned(), 2)]),
            primary: BTreeMap::from([("a2V5".to_owned(), 2)]),
            ..KeyringReport::default()
        };
        if action == KeyringAction::Remove {
            let error = "gossip key is the primary key; use another key first";
            report.errors.insert("n2".to_owned(), error.to_owned());
        }
        Ok(report)
    }

    async fn diagnose(&self) -> Vec<MemberDiagnosis> {
        vec![MemberDiagnosis {
            name: "n1".to_owned(),
            incarnation: 7,
            accusers: vec![("n2".to_owned(), Duration::from_millis(1_500))],
            suspected: true,
            ..MemberDiagnosis::default()
        }]
    }

    fn coordinate(&self) -> Option<Coordinate> {
        Some(Coordinate {
            error: 0.25,
            ..Coordinate::default()
        })
    }

    async fn send_user_event(&self, id: [u8; 16], body: Bytes) -> Result<(), UserEventError> {
        if body.len() > 512 {
            return Err(UserEventError::TooLarge("too large".to_owned()));
        }
        let time = 2 + self.requests.lock().len() as u64;
        self.note("fire");
        let events = self.events.lock().clone();
        events.expect("a world").receive(id, time, &body);
        Ok(())
    }
}

#[async_trait]
impl ProcessControl for TestCluster {
    async fn reload(&self) -> Result<(), String> {
        Err("agent.hcl:3: unknown key".to_owned())
    }

    fn duplicate_config_keys(&self) -> Vec<String> {
        Vec::new()
    }

    async fn leave(&self) -> Result<(), String> {
        self.note("leave");
        Ok(())
    }

    fn monitor(&self, level: LogStreamLevel, json: bool) -> Result<LogLines, String> {
        let (lines, receiver) = tokio::sync::mpsc::channel(1);
        let line = format!("{level:?} {json}\n");
        lines.try_send(Ok(line.into())).map_err(|e| e.to_string())?;
        Ok(receiver)
    }
}
