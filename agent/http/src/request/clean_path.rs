//! Normalizes repeated slashes in request paths.
//!
//! Clients with a base URL that ends in `/` send `//v1/…`. Consul's router redirects such requests to the normalized
//! path. KV keys may contain repeated slashes, so `/v1/kv/` first looks up the key unmodified.
//!
//! See Go's documentation of `net/http`, `ServeMux`, "Request sanitizing".

use http::Method;
use http::StatusCode;
use http::header::{HeaderValue, LOCATION};

use super::reply::ApiReply;

const KEYS: &str = "/v1/kv/";
const LOCKS: &str = "/v1/agent/explain/lock/";

/// Collapses repeated slashes in `path`, except within a trailing KV key. Returns `None` if there is nothing to
/// collapse.
fn collapse_slashes_outside_keys(path: &str) -> Option<String> {
    let has_key = path.starts_with(KEYS) || path.starts_with(LOCKS);
    if has_key || !path.contains("//") {
        return None;
    }
    let mut clean = String::with_capacity(path.len());
    for (at, c) in path.char_indices() {
        if clean == KEYS {
            clean.push_str(path[at..].trim_start_matches('/'));
            break;
        }
        if c != '/' || !clean.ends_with('/') {
            clean.push(c);
        }
    }
    Some(clean)
}

/// Returns a redirect if the path contains repeated slashes outside of a KV key.
pub(crate) fn redirect(method: &Method, path: &str, query: Option<&str>) -> Option<ApiReply> {
    redirect_to(method, &collapse_slashes_outside_keys(path)?, query)
}

/// Returns the normalized path to redirect to if a KV read finds no key. Returns `None` unless the key has repeated or
/// leading slashes.
pub(crate) fn clean_key_path(method: &Method, path: &str) -> Option<String> {
    let key = path.strip_prefix(KEYS)?;
    let read = matches!(*method, Method::GET | Method::HEAD);
    if !read || !(key.starts_with('/') || key.contains("//")) {
        return None;
    }
    let mut clean = KEYS.to_owned();
    for c in key.chars() {
        if c != '/' || !clean.ends_with('/') {
            clean.push(c);
        }
    }
    Some(clean)
}

/// Builds a redirect to `path`. Writes use status 307, so that clients resend the same method and body.
pub(crate) fn redirect_to(method: &Method, path: &str, query: Option<&str>) -> Option<ApiReply> {
    let query = query.map(|text| format!("?{text}")).unwrap_or_default();
    let target = HeaderValue::from_str(&format!("{path}{query}")).ok()?;
    let status = match *method {
        Method::GET | Method::HEAD => StatusCode::MOVED_PERMANENTLY,
        _ => StatusCode::TEMPORARY_REDIRECT,
    };
    Some(ApiReply::empty().status(status).with(LOCATION, target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_slashes_are_collapsed_except_in_kv_keys() {
        let cases = [
            ("//v1/agent/self", Some("/v1/agent/self")),
            (
                "/v1//catalog///service/web",
                Some("/v1/catalog/service/web"),
            ),
            ("/v1/catalog/service//web", Some("/v1/catalog/service/web")),
            ("//v1/kv/a//b", Some("/v1/kv/a//b")),
            ("/v1//kv//a//b", Some("/v1/kv/a//b")),
            ("//v1/kv/", Some("/v1/kv/")),
            ("/v1/kv/a//b", None),
            ("/v1/kv//a", None),
            ("/v1/agent/explain/lock/a//b", None),
            ("/v1/agent/self", None),
        ];
        for (path, clean) in cases {
            assert_eq!(
                collapse_slashes_outside_keys(path).as_deref(),
                clean,
                "{path}"
            );
        }
    }

    #[test]
    fn only_kv_reads_fall_back_to_normalized_key_path() {
        let cases = [
            ("/v1/kv//", Some("/v1/kv/")),
            ("/v1/kv//a", Some("/v1/kv/a")),
            ("/v1/kv/a//b/", Some("/v1/kv/a/b/")),
            ("/v1/kv/a/b", None),
            ("/v1/agent//self", None),
        ];
        for (path, clean) in cases {
            assert_eq!(
                clean_key_path(&Method::GET, path).as_deref(),
                clean,
                "{path}"
            );
            assert_eq!(clean_key_path(&Method::PUT, path), None);
        }
    }
}
