//! Migrates registrations saved by older versions and by Consul, which use one file per service, check and check state.
//!
//! The directories `services/`, `checks/` and `checks/state/` in `data_dir` are read once and then moved to
//! `registrations/before-N/`. Files in this format are never written. After a rollback, the older version finds no
//! files and treats its registrations as lost, so it removes nothing from the catalog (ADR 14).

use std::collections::BTreeMap;
use std::fs::{self};
use std::io;
use std::path::Path;

use serde_json::Value;
use sha2::{Digest, Sha256};
use weft_base::platform;
use weft_config::consul_data::INHERITED_STATUS;

use super::record::BODY_MAX_BYTES;
use super::saved_object::{SavedObjectIdParser, SavedObjectKey, SavedObjectKind};

const DIRS: [(SavedObjectKind, &str); 3] = [
    (SavedObjectKind::Service, "services"),
    (SavedObjectKind::Check, "checks"),
    (SavedObjectKind::State, "checks/state"),
];

/// The registrations found in the old files.
#[derive(Default)]
pub(crate) struct LegacyRegistrations {
    pub(crate) objects: BTreeMap<SavedObjectKey, String>,
    /// Error messages for the services and checks that could not be read, including the file path. The files are
    /// preserved.
    pub(crate) unreadable: Vec<String>,
    /// True if `services/` or `checks/` is missing, so registrations may have been lost.
    pub(super) incomplete: bool,
}

/// Reads the legacy files. Returns `None` if neither `services/` nor `checks/` exists.
pub(crate) fn read(
    root: &Path,
    id_of: SavedObjectIdParser,
) -> io::Result<Option<LegacyRegistrations>> {
    let mut found = LegacyRegistrations::default();
    let there = |name: &str| root.join(name).is_dir();
    if !there("services") && !there("checks") {
        return Ok(None);
    }
    found.incomplete = !there("services") || !there("checks");
    for (kind, name) in DIRS.into_iter().filter(|(_, name)| there(name)) {
        for entry in fs::read_dir(root.join(name))? {
            let path = entry?.path();
            // Files with an extension are incomplete (`.tmp`) or were found to be corrupt earlier.
            if !path.is_file() || path.extension().is_some() {
                continue;
            }
            let read = read_file(&path).and_then(|object| match id_of(kind, &object) {
                Ok(id) => Ok((id, object)),
                Err(why) => {
                    let id = object["Check"]["CheckID"]
                        .as_str()
                        .or(object["Service"]["ID"].as_str());
                    Err(format!("{}: {why}", id.unwrap_or("without an id")))
                }
            });
            match read {
                Ok((id, object)) => {
                    let key = (kind, id);
                    // Prefer the inherited status, because Consul does not delete the state file of a check that used
                    // to be a TTL check.
                    if object["Kind"] == INHERITED_STATUS || !found.objects.contains_key(&key) {
                        found.objects.insert(key, object.to_string());
                    }
                }
                Err(why) if kind == SavedObjectKind::State => {
                    tracing::warn!(file.path = %path.display(), reason = why, "the saved status of a check cannot be read")
                }
                Err(why) => found.unreadable.push(format!("{why} ({})", path.display())),
            }
        }
    }
    Ok(Some(found))
}

/// Moves the legacy directories to `dir/before-N`, using the first unused `N`.
pub(super) fn archive_directories(root: &Path, dir: &Path) -> io::Result<()> {
    let free = (1_u32..)
        .map(|n| dir.join(format!("before-{n}")))
        .find(|path| !path.exists());
    let target = free.ok_or_else(|| io::Error::other("no number is free for before-N"))?;
    fs::create_dir(&target)?;
    for name in ["services", "checks"] {
        if root.join(name).is_dir() {
            platform::rename(&root.join(name), &target.join(name))?;
        }
    }
    for path in [target.as_path(), dir, root] {
        platform::sync_directory(path)?;
    }
    tracing::info!(
        file.kept_as = %target.display(),
        "migrated the registrations of an older version; its files are kept"
    );
    Ok(())
}

fn read_file(path: &Path) -> Result<Value, String> {
    let size = fs::metadata(path).map_err(|error| error.to_string())?.len();
    if size > BODY_MAX_BYTES as u64 {
        return Err(format!(
            "it has {size} bytes, more than the limit of {BODY_MAX_BYTES}"
        ));
    }
    unseal(&fs::read(path).map_err(|error| error.to_string())?)
}

/// Parses a file and verifies its checksum. Files written by Consul have no checksum.
fn unseal(bytes: &[u8]) -> Result<Value, String> {
    let mut object: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let Value::Object(map) = &mut object else {
        return Err("it is not a JSON object".to_owned());
    };
    match map.remove("Sum") {
        Some(Value::String(sum)) if sum == checksum(&object) => Ok(object),
        Some(_) => Err("its checksum does not match".to_owned()),
        None => Ok(from_consul(object)),
    }
}

/// Converts an object from Consul's format, which stores a check's definition separately from its ID and name, and
/// stores expiry times in seconds.
fn from_consul(mut object: Value) -> Value {
    if let Some(seconds) = object["Expires"].as_u64() {
        object["Expires"] = seconds.saturating_mul(1_000).into();
    }
    match (object.get("ChkType").cloned(), &object["Check"]) {
        (Some(Value::Null), _) => object["Maintenance"] = true.into(),
        (Some(mut definition @ Value::Object(_)), check) => {
            for name in ["CheckID", "Name", "Notes", "Status", "ServiceID"] {
                definition[name] = check[name].clone();
            }
            definition["Token"] = object["Token"].clone();
            keep_first_type(&mut definition);
            object["Check"] = definition;
        }
        _ => {}
    }
    object
}

/// Removes all but one check type from a definition. Consul accepts a check with several types and runs only the first,
/// in the order listed below.
fn keep_first_type(definition: &mut Value) {
    let is_set = |name: &&str| match &definition[*name] {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    };
    let types = [
        "HTTP",
        "TCP",
        "UDP",
        "GRPC",
        "OSService",
        "ScriptArgs",
        "H2PING",
    ];
    let ignored: Vec<_> = types.into_iter().filter(is_set).skip(1).collect();
    if let Value::Object(members) = definition {
        members.retain(|name, _| !ignored.contains(&name.as_str()));
    }
}

/// Computes the checksum of an object without its `Sum` field. Keys are sorted, so the serialization is canonical.
pub(super) fn checksum(object: &Value) -> String {
    hex::encode(&Sha256::digest(object.to_string())[..16])
}
