//! Normalizes key names, checks whether keys exist, and suggests existing keys for misspelled names.
//!
//! These requests are only used to improve messages. They never fetch values recursively, and the size of key listings
//! is limited.

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt as _, Limited};

use crate::absent_objects::{optional, similar_name};
use crate::client::{AgentHttpClient, complete_body};
use crate::failure::{CliExit, CliFailure};

/// Maximum size of a key listing response.
const LISTING_BYTES_MAX: usize = 256 * 1024;

/// Returns `true` if the key is confirmed not to exist. Returns `false` if the read fails.
pub(crate) async fn is_key_missing(client: &AgentHttpClient, key: &str) -> bool {
    let path = format!("/v1/kv/{key}");
    let response = optional(client.send(Method::GET, &path, &[], Bytes::new())).await;
    response.is_some_and(|response| response.is_missing_key())
}

/// Returns `true` if no key begins with `prefix`. Returns `false` if the keys cannot be listed.
///
/// A listing omits keys that the token may not read, so the result is reliable only for a token that may delete the
/// prefix.
pub(crate) async fn is_prefix_empty(client: &AgentHttpClient, prefix: &str) -> bool {
    // List without the trailing slash, so that all keys under `app/` collapse into a single name.
    let listed = prefix.strip_suffix('/').unwrap_or(prefix);
    let names = optional(list_names(client, listed)).await;
    names.is_some_and(|names| !names.iter().any(|name| name.starts_with(prefix)))
}

/// Returns a hint for a missing key, based on the other names in the same folder.
pub(crate) async fn key_hint(client: &AgentHttpClient, key: &str) -> Option<String> {
    let siblings = optional(list_names(client, parent_folder(key))).await?;
    hint_for_key(key, &siblings)
}

/// Returns a hint for a prefix that has no keys, based on the other names in the same folder.
pub(crate) async fn prefix_hint(client: &AgentHttpClient, prefix: &str) -> Option<String> {
    let siblings = optional(list_names(client, parent_folder(prefix))).await?;
    hint_for_prefix(prefix, &siblings)
}

/// Lists the keys that begin with `prefix`, each truncated after the next slash.
async fn list_names(client: &AgentHttpClient, prefix: &str) -> Result<Vec<String>, CliFailure> {
    let path = format!("/v1/kv/{prefix}");
    let query = [("keys", ""), ("separator", "/")];
    let request = client.open(Method::GET, &path, &query, complete_body(Bytes::new()));
    let body = match request.await {
        Err(failure) if failure.has_exit(CliExit::NotFound) => return Ok(Vec::new()),
        result => result?,
    };
    let body = Limited::new(body, LISTING_BYTES_MAX).collect().await;
    let names = body
        .ok()
        .and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    names.ok_or_else(|| CliFailure::new(CliExit::Negative, "cannot read the list of keys"))
}

/// Returns the parent folder of a key or folder, including the trailing slash. Returns an empty string at the top
/// level.
fn parent_folder(key: &str) -> &str {
    let name = key.strip_suffix('/').unwrap_or(key);
    name.rfind('/').map_or("", |slash| &key[..=slash])
}

fn hint_for_key(key: &str, siblings: &[String]) -> Option<String> {
    let folder = format!("{}/", key.strip_suffix('/').unwrap_or(key));
    if siblings.contains(&folder) {
        return Some(format!(
            "there are keys with the prefix {folder}; weft kv get -keys lists the keys with a prefix"
        ));
    }
    similar_sibling(key, siblings.iter().filter(|name| !name.ends_with('/')))
}

fn hint_for_prefix(prefix: &str, siblings: &[String]) -> Option<String> {
    similar_sibling(prefix, siblings.iter())
}

/// Suggests the sibling that is most similar to `key`. Only the last segments are compared, because a long shared
/// prefix would make all siblings look similar.
fn similar_sibling<'k>(key: &str, siblings: impl Iterator<Item = &'k String>) -> Option<String> {
    let parent = parent_folder(key);
    let names: Vec<&str> = siblings
        .filter_map(|name| name.strip_prefix(parent))
        .collect();
    let written = key[parent.len()..].trim_end_matches('/');
    let similar = similar_name(written, names.iter().map(|name| name.trim_end_matches('/')))?;
    let name = names
        .iter()
        .find(|name| name.trim_end_matches('/') == similar)?;
    Some(format!("did you mean {parent}{name}?"))
}

/// Removes a leading slash, which is part of the API path but not of the key.
pub(crate) fn without_leading_slash(key: &str) -> &str {
    key.strip_prefix('/').unwrap_or(key)
}

/// Returns the key without a leading slash, or an error if the key is empty.
pub(super) fn require_key(key: &str) -> Result<&str, CliFailure> {
    let key = without_leading_slash(key);
    if key.is_empty() {
        Err(CliFailure::new(
            CliExit::Negative,
            "Error! Missing KEY argument",
        ))
    } else {
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_folder_handles_keys_and_folders() {
        let parents = ["a", "a/", "a/b", "a/b/", "a//", ""].map(parent_folder);
        assert_eq!(parents, ["", "", "a/", "a/", "a/", ""]);
    }

    #[test]
    fn spelling_hints_compare_only_last_key_segment() {
        let siblings = ["production/color", "production/limits/", "production/x"].map(String::from);
        let hint = |key| hint_for_key(key, &siblings).unwrap_or_default();
        assert_eq!(hint("production/colour"), "did you mean production/color?");
        assert_eq!(hint("production/size"), "");
        assert_eq!(hint("production/y"), "");
        assert_eq!(hint_for_prefix("b/", &["a/".to_owned()]), None);
        assert!(hint("production/limits").contains("with the prefix production/limits/;"));
        assert_eq!(
            hint_for_prefix("production/limts/", &siblings).as_deref(),
            Some("did you mean production/limits/?")
        );
    }
}
