//! Fuzz checks for the parsers of the registration log and its objects in `weft_local`. Compiled as a module of that
//! crate, because the parsers are private.
//!
//! An input is JSON that lists changes to write and the log bytes to corrupt afterwards. A change without an object is
//! a removal.
//!
//! ```text
//! {"Changes": [{"Kind": "Service", "ID": "web", "Object": {}}], "Damage": [{"At": 70, "Xor": 1}], "Length": 4000}
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::record::{ChecksumSalt, RecordOperation, RegistrationRecord};
use super::saved_object::{SavedObjectKey, SavedObjectKind};
use super::{DIR, log};
use crate::{LocalConfig, LocalState};

const SALT: ChecksumSalt = ChecksumSalt([7; 16]);
/// Size of the zero padding after the last record, as in a real log.
const ROOM_BYTES: usize = 2_048;

type SavedObjects = BTreeMap<SavedObjectKey, String>;

/// Checks that reading a log either yields one of its earlier states or reports corruption. Also checks that an agent
/// starts with arbitrary stored objects and has the same registrations after a restart. `data_dir` must be an empty
/// directory.
pub fn registration_log(bytes: &[u8], data_dir: &Path) {
    let Ok(input) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let (written, states) = write_changes(&input["Changes"]);
    let file = damaged(written.clone(), &input);
    let dir = data_dir.join(DIR);
    std::fs::create_dir(&dir).expect("a temporary folder");
    std::fs::write(dir.join("log"), &file).expect("a temporary file");
    let found = log::read(&dir).expect("damage is no error");
    if file == written {
        assert_eq!((Some(&found.objects), found.damaged), (states.last(), 0));
    } else {
        assert!(found.damaged > 0 || states.contains(&found.objects));
    }
    let start = || {
        let config = LocalConfig {
            data_dir: Some(data_dir.to_owned()),
            ..LocalConfig::in_memory(v1::Node::default())
        };
        let local = LocalState::open(config, Arc::new(StoppedClock)).expect("a start");
        (local.services(), local.checks())
    };
    assert_eq!(start(), start());
}

/// Encodes a log with these changes, each marked as synced. Returns the log and the set of objects before and after
/// each change.
fn write_changes(changes: &Value) -> (Vec<u8>, Vec<SavedObjects>) {
    let mut file = SALT.header().to_vec();
    let mut objects = SavedObjects::new();
    let mut states = vec![objects.clone()];
    for change in changes.as_array().into_iter().flatten() {
        let kind = match change["Kind"].as_str() {
            Some("Check") => SavedObjectKind::Check,
            Some("State") => SavedObjectKind::State,
            Some("SidecarPort") => SavedObjectKind::SidecarPort,
            _ => SavedObjectKind::Service,
        };
        let id = change["ID"].as_str().unwrap_or_default();
        let (verb, body) = match change["Object"].as_object() {
            Some(_) => (RecordOperation::Put, change["Object"].to_string()),
            None => (RecordOperation::Remove, String::new()),
        };
        let offset = file.len() as u64;
        let record = RegistrationRecord {
            kind,
            verb,
            synced: offset,
            id,
            body: &body,
        };
        SALT.encode(offset, &record, &mut file);
        match verb {
            RecordOperation::Put => objects.insert((kind, id.to_owned()), body),
            _ => objects.remove(&(kind, id.to_owned())),
        };
        states.push(objects.clone());
    }
    file.resize(file.len() + ROOM_BYTES, 0);
    (file, states)
}

fn damaged(mut file: Vec<u8>, input: &Value) -> Vec<u8> {
    let number = |value: &Value| usize::try_from(value.as_u64()?).ok();
    for damage in input["Damage"].as_array().into_iter().flatten() {
        if let (Some(at), Some(bits)) = (number(&damage["At"]), number(&damage["Xor"])) {
            let at = at % file.len();
            file[at] ^= bits.to_le_bytes()[0];
        }
    }
    file.truncate(number(&input["Length"]).unwrap_or(usize::MAX));
    file
}

struct StoppedClock;

impl Clock for StoppedClock {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1_700_000_000_000)
    }
}
