//! Redacts secrets in an auth method's `Config` for callers without write permission.

use serde_json::Value;

use super::json::HIDDEN;

/// JSON keys that hold secrets, matched at any nesting depth.
const SECRETS: [&str; 3] = ["ServiceAccountJWT", "OIDCClientSecret", "PemKey"];

/// Replaces all secrets in `config` with [`HIDDEN`].
pub(super) fn hide_secrets(config: &mut Value) {
    let Value::Object(members) = config else {
        return;
    };
    for (name, value) in members {
        let is_secret = SECRETS.iter().any(|one| name.eq_ignore_ascii_case(one));
        if is_secret && !value.is_null() {
            *value = HIDDEN.into();
        } else {
            hide_secrets(value);
        }
    }
}

/// Replaces each [`HIDDEN`] placeholder with the stored secret from `known`. Clients send the placeholder when they
/// read a redacted configuration, modify it and write it back.
pub(super) fn restore_secrets(config: &mut Value, known: &Value) {
    if config.as_str() == Some(HIDDEN) {
        *config = known.clone();
    } else if let Value::Object(members) = config {
        for (name, value) in members {
            if let Some(known) = known.get(name) {
                restore_secrets(value, known);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn redacted_secrets_are_restored_on_update() {
        let known = json!({
            "OIDCClientID": "weft",
            "OIDCClientSecret": "s3cret",
            "OIDCClientAssertion": {"PrivateKey": {"PemKey": "-----"}},
        });
        let mut shown = known.clone();
        hide_secrets(&mut shown);
        assert!(!shown.to_string().contains("s3cret") && !shown.to_string().contains("-----"));
        assert_eq!(shown["OIDCClientID"], "weft");
        shown["OIDCClientID"] = json!("other");
        restore_secrets(&mut shown, &known);
        let mut expected = known;
        expected["OIDCClientID"] = json!("other");
        assert_eq!(shown, expected);
    }
}
