//! Validates the names and IDs of ACL records.
//!
//! See the Consul HTTP API docs, "ACL Policies", "ACL Roles" and "ACL Tokens".

use weft_proto::service_name::{ServiceName, parse_namespace};

/// Maximum length of the name of a policy or an auth method.
const SHORT_NAME_MAX: usize = 128;
/// Maximum length of a role name, and of the service or node name in an identity.
const LONG_NAME_MAX: usize = 256;
/// Length of a hyphenated UUID string.
const UUID_CHARS: usize = 36;

pub(super) fn is_policy_name(name: &str) -> bool {
    is_plain(name, SHORT_NAME_MAX)
}

pub(super) fn is_auth_method_name(name: &str) -> bool {
    is_plain(name, SHORT_NAME_MAX)
}

pub(super) fn is_role_name(name: &str) -> bool {
    is_plain(name, LONG_NAME_MAX)
}

fn is_plain(name: &str, max: usize) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=max).contains(&name.len()) && name.bytes().all(allowed)
}

/// Returns `true` if `name` is valid for a service or node identity.
pub(crate) fn is_identity_name(name: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let allowed = |byte: u8| is_word(byte) || matches!(byte, b'-' | b'_');
    name.len() <= LONG_NAME_MAX
        && name.bytes().next().is_some_and(is_word)
        && name.bytes().next_back().is_some_and(is_word)
        && name.bytes().all(allowed)
}

/// Like [`is_identity_name`], but also accepts a namespace-qualified service name such as `shop/web`.
pub(crate) fn is_service_identity_name(text: &str) -> bool {
    let name = ServiceName::parse(text);
    let namespace = parse_namespace(name.namespace());
    namespace.is_ok_and(|namespace| ServiceName::new(&namespace, name.name()).key() == text)
        && is_identity_name(name.name())
}

pub(super) fn is_uuid(text: &str) -> bool {
    text.len() == UUID_CHARS && uuid::Uuid::try_parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_and_role_names_reject_invalid_characters_and_lengths() {
        for name in ["kv-ro", "A_1", "x"] {
            assert!(is_policy_name(name) && is_role_name(name), "{name}");
        }
        for name in ["", "team/kv", "a b", "é", "a.b"] {
            assert!(!is_policy_name(name) && !is_role_name(name), "{name}");
        }
        let long = "x".repeat(SHORT_NAME_MAX + 1);
        assert!(!is_policy_name(&long) && is_role_name(&long));
        assert!(!is_role_name(&"x".repeat(LONG_NAME_MAX + 1)));
    }

    #[test]
    fn identity_names_must_be_lowercase_with_alphanumeric_start_and_end() {
        for name in ["web", "web-2_a", "0"] {
            assert!(is_identity_name(name), "{name}");
        }
        for name in ["", "Web", "-web", "web-", "web.api", "a/b"] {
            assert!(!is_identity_name(name), "{name}");
        }
    }

    #[test]
    fn is_uuid_accepts_only_hyphenated_format() {
        assert!(is_uuid("b5b1a918-50bc-fc46-dec2-d481359da4e3"));
        for text in [
            "",
            "b5b1a91850bcfc46dec2d481359da4e3",
            "{b5b1a918-50bc-fc46-dec2-d481359da4e3}",
            "b5b1a918-50bc-fc46-dec2-d481359da4eg",
        ] {
            assert!(!is_uuid(text), "{text}");
        }
    }
}
