//! Tests for the guarantees that the catalog provides to its callers, one test per guarantee.

mod history;
mod key_reads;
mod key_ttls;
mod restore;
mod sessions;
mod watches;
mod writes;

use weft_catalog::{Catalog, ReadTrace, snapshot};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, KvVerb, outcome, stamped::Command, txn_op::Op};

struct Log {
    catalog: Catalog,
    index: u64,
    now: u64,
}

impl Log {
    fn new() -> Self {
        Self {
            catalog: Catalog::new(),
            index: 0,
            now: 1_000,
        }
    }

    fn stamped(&mut self, stamped: &v1::Stamped) -> v1::Outcome {
        self.index += 1;
        self.catalog.apply(LogIndex(self.index), stamped).unwrap()
    }

    fn run(&mut self, command: Command) -> outcome::Result {
        let stamped = v1::Stamped {
            at_millis: self.now,
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.stamped(&stamped).result.unwrap()
    }

    fn kv(&mut self, verb: KvVerb, key: &str, value: &str, session: &str) -> outcome::Result {
        self.run(Command::Kv(kv(verb, key, value, session, 0)))
    }

    fn txn(&mut self, ops: Vec<Op>) -> v1::TxnOutcome {
        let ops = ops
            .into_iter()
            .map(|op| v1::TxnOp { op: Some(op) })
            .collect();
        match self.run(Command::Txn(v1::Txn { ops })) {
            outcome::Result::Txn(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn register(&mut self, node: &str, status: &str) -> outcome::Result {
        self.run(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                name: "web".into(),
                tags: vec!["v1".into()],
                ..v1::Service::default()
            }),
            checks: vec![v1::Check {
                id: "c".into(),
                status: status.into(),
                service_id: "web".into(),
                ..v1::Check::default()
            }],
            skip_node_update: false,
        }))
    }

    fn session(&mut self, id: &str, behavior: &str, ttl_millis: u64) -> outcome::Result {
        let session = v1::Session {
            id: id.into(),
            node: "n1".into(),
            behavior: behavior.into(),
            lock_delay_millis: 15_000,
            ttl_millis,
            node_checks: vec!["c".into()],
            ..v1::Session::default()
        };
        self.run(Command::SessionCreate(v1::SessionCreate {
            session: Some(session),
        }))
    }

    fn holder(&self, key: &str) -> Option<String> {
        let trace = ReadTrace::off();
        self.catalog
            .state()
            .read(&trace)
            .kv_get(key.as_bytes())
            .rows
            .map(|row| row.session.clone())
    }

    /// Replaces the state with the archive `bytes`, as an operator's restore does.
    fn restore_from(&mut self, bytes: &[u8]) -> outcome::Result {
        use sha2::Digest as _;
        let restore_id = || "restore".to_owned();
        self.run(Command::RestoreBegin(v1::RestoreBegin {
            restore_id: restore_id(),
            size_bytes: bytes.len() as u64,
            sha256: hex::encode(sha2::Sha256::digest(bytes)),
        }));
        self.run(Command::RestoreChunk(v1::RestoreChunk {
            restore_id: restore_id(),
            offset: 0,
            data: bytes.to_vec().into(),
        }));
        self.run(Command::RestoreCommit(v1::RestoreCommit {
            restore_id: restore_id(),
            ..v1::RestoreCommit::default()
        }))
    }

    /// Creates a log of a cluster that supports TTLs and history.
    fn finalized() -> Self {
        let mut log = Self::new();
        log.run(Command::ClusterVersion(v1::ClusterVersion {
            version: weft_catalog::KEY_FEATURES_MIN_VERSION,
        }));
        log
    }

    /// Replaces the catalog with one that is read from its snapshot, as a restart does.
    fn restart(&mut self) {
        self.catalog = Catalog::read_snapshot(&mut self.bytes().as_slice()).unwrap();
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write(self.catalog.state(), &mut bytes).unwrap();
        bytes
    }
}

fn kv(verb: KvVerb, key: &str, value: &str, session: &str, modify_index: u64) -> v1::KvCommand {
    let key = key.as_bytes().to_vec().into();
    let value = value.as_bytes().to_vec().into();
    let entry = v1::KvEntry {
        key,
        value,
        session: session.into(),
        modify_index,
        ..v1::KvEntry::default()
    };
    v1::KvCommand {
        verb: verb.into(),
        entry: Some(entry),
        ..v1::KvCommand::default()
    }
}

fn refused(result: outcome::Result) -> (String, String) {
    match result {
        outcome::Result::Refusal(refusal) => (refusal.reason, refusal.message),
        other => panic!("not refused: {other:?}"),
    }
}

const YES: outcome::Result = outcome::Result::Applied(true);
const NO: outcome::Result = outcome::Result::Applied(false);
