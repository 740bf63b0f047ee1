//! The id of this node, which stays the same across restarts.
//!
//! Owns: the file `node-id` in `data_dir`. Never: changes an id that was given out, unless the configuration sets
//! another one.

use std::io;
use std::path::Path;

use super::error::OpenError;

/// Name of the file in `data_dir`.
const NODE_ID: &str = "node-id";

/// Returns this node's id, a lower-case UUID: `configured`, else the one in `data_dir/node-id`, else a new one,
/// which is saved there. Without `data_dir`, each start generates a new id.
///
/// Errors: [`OpenError`] when the file cannot be read or written, or does not contain a UUID.
/// Source: Consul docs, "Agent configuration reference", `node_id`.
pub fn node_id(data_dir: Option<&Path>, configured: Option<&str>) -> Result<String, OpenError> {
    let Some(dir) = data_dir else {
        return Ok(configured.map_or_else(weft_proto::ids::new_uuid, str::to_lowercase));
    };
    let path = dir.join(NODE_ID);
    let failed = |cause| OpenError::Io {
        path: path.clone(),
        cause,
    };
    let kept = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text.trim().to_lowercase()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error)),
    };
    let id = match (configured.map(str::to_lowercase), &kept) {
        (Some(configured), _) => configured,
        (None, Some(kept)) => kept.clone(),
        (None, None) => weft_proto::ids::new_uuid(),
    };
    if uuid::Uuid::try_parse(&id).is_err() {
        let why =
            format!("{id:?} is not a UUID; remove the file to get a new node id, or set node_id");
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, why)));
    }
    if kept.as_ref() != Some(&id) {
        std::fs::create_dir_all(dir).map_err(failed)?;
        weft_base::durable_file::write(&path, id.as_bytes()).map_err(failed)?;
    }
    Ok(id)
}
