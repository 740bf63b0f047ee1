//! Encodes objects for storage in the log.
//!
//! Without a sealing key, an object is stored as plain JSON. With a key, it is encrypted and stored as a base64-encoded
//! JSON string.

use std::collections::BTreeMap;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use weft_identity::SealingKey;

use super::saved_object::SavedObjectKey;

const PURPOSE: &str = "registrations";

/// Returns the stored form of an object.
pub(super) fn encode(key: &SealingKey, object: &str) -> io::Result<String> {
    if !key.encrypts() {
        return Ok(object.to_owned());
    }
    let sealed = key.seal(PURPOSE, object.as_bytes());
    let sealed = sealed.map_err(io::Error::other)?;
    Ok(format!("\"{}\"", STANDARD.encode(sealed)))
}

/// Returns the stored form of several objects.
pub(super) fn encode_all(
    key: &SealingKey,
    objects: &BTreeMap<SavedObjectKey, String>,
) -> io::Result<BTreeMap<SavedObjectKey, String>> {
    let stored = objects
        .iter()
        .map(|(id, object)| Ok((id.clone(), encode(key, object)?)));
    stored.collect()
}

/// Decodes the stored objects in place. Returns `true` if they must be rewritten because some are unencrypted or were
/// encrypted with an older key.
///
/// Returns an error if an object was encrypted with an unknown key.
pub(super) fn decode_all(
    key: &SealingKey,
    objects: &mut BTreeMap<SavedObjectKey, String>,
) -> io::Result<bool> {
    let mut is_outdated = false;
    for stored in objects.values_mut() {
        let Some(sealed) = stored
            .strip_prefix('"')
            .and_then(|text| text.strip_suffix('"'))
        else {
            is_outdated |= key.encrypts();
            continue;
        };
        let sealed = STANDARD.decode(sealed).map_err(io::Error::other)?;
        is_outdated |= key.is_outdated(&sealed);
        let object = key.open(PURPOSE, &sealed).map_err(io::Error::other)?;
        *stored = String::from_utf8(object.reveal().clone()).map_err(io::Error::other)?;
    }
    Ok(is_outdated)
}
