//! Accessors for standard JWT claims that have more than one JSON representation.
//!
//! See RFC 7519 §2 (`NumericDate`) and §4.1.3.

use serde_json::Value;

/// Returns a token's audiences. The `aud` claim may be either a string or an array.
#[must_use]
pub fn audiences(claims: &Value) -> Vec<&str> {
    match claims.get("aud") {
        Some(Value::String(name)) => vec![name.as_str()],
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Returns a time claim such as `exp` in Unix seconds, or `None` if the claim is absent.
///
/// # Errors
/// Fails if the claim is not a number.
pub fn time_claim(claims: &Value, name: &str) -> Result<Option<i64>, String> {
    match claims.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => match value.as_f64() {
            // The cast truncates fractional seconds and saturates on overflow.
            Some(seconds) => Ok(Some(seconds as i64)),
            None => Err(format!("the token's claim {name:?} is not a time")),
        },
    }
}
