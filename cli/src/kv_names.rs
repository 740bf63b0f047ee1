//! Checks whether keys exist, and suggests existing keys for misspelled names.
//!
//! These reads only improve a message. They never load the values of a tree, and stop reading a long list of names.

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt as _, Limited};

use crate::absent_objects::{optional, similar_name};
use crate::client::{AgentHttpClient, complete_body};
use crate::failure::{CliExit, CliFailure};

/// Maximum size of a list of names that is read.
const LISTING_BYTES_MAX: usize = 256 * 1024;

/// Whether the key is known not to exist. Returns `false` if the key cannot be read.
pub(crate) async fn is_key_missing(client: &AgentHttpClient, key: &str) -> bool {
    let path = format!("/v1/kv/{key}");
    let response = optional(client.send(Method::GET, &path, &[], Bytes::new())).await;
    response.is_some_and(|response| response.is_missing_key())
}

/// Whether it is known that no key begins with `prefix`. Returns `false` if the keys cannot be listed.
///
/// A list omits keys that the token may not read, so the result is valid only for a token that can delete the prefix.
pub(crate) async fn is_prefix_empty(client: &AgentHttpClient, prefix: &str) -> bool {
    // The list for `app` has a single name for all keys under `app/`, however many there are.
    let listed = prefix.strip_suffix('/').unwrap_or(prefix);
    let names = optional(list_names(client, listed)).await;
    names.is_some_and(|names| !names.iter().any(|name| name.starts_with(prefix)))
}

/// A hint for a key that does not exist, from the names in the same folder.
pub(crate) async fn key_hint(client: &AgentHttpClient, key: &str) -> Option<String> {
    let siblings = optional(list_names(client, parent_folder(key))).await?;
    hint_for_key(key, &siblings)
}

/// A hint for a prefix that has no keys, from the names in the same folder.
pub(crate) async fn prefix_hint(client: &AgentHttpClient, prefix: &str) -> Option<String> {
    let siblings = optional(list_names(client, parent_folder(prefix))).await?;
    hint_for_prefix(prefix, &siblings)
}

/// The keys that begin with `prefix`, each shortened after the next slash.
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

/// The folder that contains a key or another folder, with its trailing slash; empty at the top level.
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

/// Compares only the last segments, so that a long folder name does not make all of its keys similar.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_a_folder_is_the_folder_above() {
        let parents = ["a", "a/", "a/b", "a/b/", "a//", ""].map(parent_folder);
        assert_eq!(parents, ["", "", "a/", "a/", "a/", ""]);
    }

    #[test]
    fn hints_compare_the_last_segment() {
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
