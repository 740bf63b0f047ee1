//! Persists this node's ID in the file `node-id` in `data_dir`. The ID is stable across restarts and changes only if
//! the configuration sets a different ID.

use std::io;
use std::path::Path;

use super::error::OpenError;

/// Name of the file in `data_dir`.
const NODE_ID: &str = "node-id";

/// Returns this node's ID as a lowercase UUID. Uses `configured` if set, then the ID in `data_dir/node-id`, and
/// otherwise generates and saves a new ID. Without `data_dir`, a new ID is generated on every startup.
///
/// Returns [`OpenError`] if the file cannot be read or written, or does not contain a UUID.
///
/// See `node_id` in the Consul docs, "Agent configuration reference".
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
