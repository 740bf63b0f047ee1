//! Helpers to build and compare replicated states, shared by the checks of several crates.

use prost::Message as _;
use weft_catalog::{CLUSTER_VERSION_MAX, Catalog, CatalogState, SnapshotRecord, snapshot};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, stamped::Command};

/// Maximum number of commands in an input.
const COMMANDS_MAX: u64 = 64;

/// Returns an empty catalog at the newest cluster version, so that it accepts every command. Its next log index is 2.
#[must_use]
pub fn newest_catalog() -> Catalog {
    let mut catalog = Catalog::new();
    let version = CLUSTER_VERSION_MAX;
    let newest = Command::ClusterVersion(v1::ClusterVersion { version });
    apply(&mut catalog, 1, newest);
    catalog
}

/// Applies one command.
pub fn apply(catalog: &mut Catalog, index: u64, command: Command) -> v1::Outcome {
    let stamped = v1::Stamped {
        command: Some(command),
        ..v1::Stamped::default()
    };
    let outcome = catalog.apply(LogIndex(index), &stamped);
    outcome.expect("a command of this version")
}

/// Applies the length-prefixed commands in `input` to a catalog from [`newest_catalog`]. Calls `applied` after each
/// command.
pub fn apply_all(catalog: &mut Catalog, mut input: &[u8], mut applied: impl FnMut(&mut Catalog)) {
    for index in 2..2 + COMMANDS_MAX {
        let Ok(stamped) = v1::Stamped::decode_length_delimited(&mut input) else {
            break;
        };
        if catalog.apply(LogIndex(index), &stamped).is_err() {
            break;
        }
        applied(catalog);
    }
}

/// Checks that the state round-trips through a snapshot.
pub fn check_restored(state: &CatalogState) {
    match Catalog::read_snapshot(&mut &saved(state)[..]) {
        Ok(restored) => assert_eq!(restored.state().hash(), state.hash()),
        Err(error) => panic!("a snapshot that was just saved: {error}"),
    }
}

/// Serializes the state to a snapshot.
#[must_use]
pub fn saved(state: &CatalogState) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot::write(state, &mut bytes).expect("a vector takes all bytes");
    bytes
}

/// Returns all snapshot records except the `Meta` and `End` records, which summarize the whole state.
#[must_use]
pub fn rows(state: &CatalogState) -> Vec<SnapshotRecord> {
    let saved = saved(state);
    let mut from = &saved[..];
    let records = snapshot::records(&mut from).expect("a snapshot");
    let records = records.map(|record| record.expect("a record"));
    records
        .filter(|record| !matches!(record, SnapshotRecord::Meta(_) | SnapshotRecord::End(_)))
        .collect()
}
