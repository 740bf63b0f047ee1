//! Tests for reading snapshots and restoring archives.

use sha2::{Digest, Sha256};
use weft_catalog::snapshot::SnapshotError;
use weft_catalog::{Catalog, ReadTrace};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, KvVerb, outcome, stamped::Command};

use super::{Log, YES, kv, refused};

#[test]
fn restore_replaces_state_without_decreasing_indexes() {
    let mut old = Log::new();
    old.register("n1", "passing");
    old.session("s1", "", 10_000);
    for number in 0..500 {
        old.kv(KvVerb::Set, &format!("k{number}"), "value", "");
    }
    let bytes = old.bytes();
    let sha256 = hex::encode(Sha256::digest(&bytes));

    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let restore_id = "r".to_owned();
    let begin = v1::RestoreBegin {
        restore_id: restore_id.clone(),
        size_bytes: bytes.len() as u64,
        sha256,
    };
    log.run(Command::RestoreBegin(begin));
    for (number, data) in bytes.chunks(1_000).enumerate() {
        let chunk = v1::RestoreChunk {
            restore_id: restore_id.clone(),
            offset: number as u64 * 1_000,
            data: data.to_vec().into(),
        };
        assert!(matches!(
            log.run(Command::RestoreChunk(chunk)),
            outcome::Result::Unit(_)
        ));
    }
    // Simulate a replica that joins mid-restore and starts from a snapshot.
    log.catalog = Catalog::read_snapshot(&mut &log.bytes()[..]).unwrap();
    log.catalog.publish();
    let outcome = log.run(Command::RestoreCommit(v1::RestoreCommit {
        restore_id,
        ..Default::default()
    }));
    assert_eq!(outcome, YES);
    let (state, touched) = log.catalog.publish();
    assert!(touched.is_everything());
    assert_eq!(state.restore_epoch(), 1);
    assert!(state.index() > old.catalog.state().index());
    let trace = ReadTrace::off();
    assert_eq!(state.read(&trace).kv_list(b"k").rows.len(), 500);
    assert_eq!(
        state.read(&trace).kv_get(b"mine"),
        weft_catalog::IndexedResult {
            index: state.index(),
            rows: None
        }
    );
    assert_eq!(
        state.next_session_deadline().unwrap().deadline.get(),
        21_000
    );
    log.kv(KvVerb::Set, "next", "", "");
    assert!(log.catalog.state().index() > state.index());
}

#[test]
fn restore_rejects_archive_with_excessive_index() {
    let mut forged = Log::new();
    forged.kv(KvVerb::Set, "color", "red", "");
    let absurd = LogIndex(weft_catalog::RESTORED_INDEX_MAX + 1);
    let stamped = v1::Stamped {
        command: Some(Command::Kv(kv(KvVerb::Set, "a", "b", "", 0))),
        ..v1::Stamped::default()
    };
    forged.catalog.apply(absurd, &stamped).unwrap();
    let bytes = forged.bytes();

    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let restore_id = "r".to_owned();
    log.run(Command::RestoreBegin(v1::RestoreBegin {
        restore_id: restore_id.clone(),
        size_bytes: bytes.len() as u64,
        sha256: hex::encode(Sha256::digest(&bytes)),
    }));
    let received = bytes.len() as u64;
    log.run(Command::RestoreChunk(v1::RestoreChunk {
        restore_id: restore_id.clone(),
        offset: 0,
        data: bytes.into(),
    }));
    assert_eq!(log.catalog.state().staged_restore(), Some(("r", received)));
    let outcome = log.run(Command::RestoreCommit(v1::RestoreCommit {
        restore_id,
        ..Default::default()
    }));
    assert_eq!(refused(outcome).0, "restore.index");
    assert_eq!(log.catalog.state().staged_restore(), None);
    assert_eq!(log.holder("mine"), Some(String::new()));
}

#[test]
fn restore_with_bad_checksum_leaves_state_unchanged() {
    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let begin = v1::RestoreBegin {
        restore_id: "r".into(),
        size_bytes: 3,
        sha256: "00".into(),
    };
    log.run(Command::RestoreBegin(begin));
    let chunk = v1::RestoreChunk {
        restore_id: "r".into(),
        offset: 0,
        data: b"abc".to_vec().into(),
    };
    log.run(Command::RestoreChunk(chunk));
    let commit = Command::RestoreCommit(v1::RestoreCommit {
        restore_id: "r".into(),
        ..Default::default()
    });
    assert_eq!(refused(log.run(commit.clone())).0, "restore.checksum");
    assert_eq!(refused(log.run(commit)).0, "restore.unknown");
    assert_eq!(log.holder("mine"), Some(String::new()));
}

#[test]
fn snapshot_reader_detects_every_bit_flip_and_truncation() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.kv(KvVerb::Set, "key", "value", "");
    let bytes = log.bytes();
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            assert!(
                Catalog::read_snapshot(&mut &damaged[..]).is_err(),
                "bit {bit} of byte {at}"
            );
        }
        assert!(
            Catalog::read_snapshot(&mut &bytes[..at]).is_err(),
            "cut at {at}"
        );
    }
    let mut damaged = bytes;
    *damaged.last_mut().unwrap() ^= 1;
    match Catalog::read_snapshot(&mut &damaged[..]) {
        Err(SnapshotError::Damaged {
            frame: 0,
            offset: 12,
            record: 0,
            ..
        }) => {}
        other => panic!("{other:?}"),
    }
}
