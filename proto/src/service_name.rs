//! Namespaced service names (ADR 64).
//!
//! Defines [`ServiceName`], its two string forms, and the rules for valid namespace names. Does not check whether a
//! namespace exists.
//!
//! Records, topics, proxy plans and metrics use the **key** form of a name: `db` in the `default` namespace, and
//! `shop/db` in the namespace `shop`. Any code that compares names therefore distinguishes namespaces, even in older
//! versions. Only the HTTP API, DNS, certificates and ACL rules handle the two parts separately.
//!
//! Names in `default` may contain a slash. The catalog rejects such a name if it starts with an existing namespace, so
//! keys are unique. Where a name must be unambiguous without consulting the catalog, the **qualified** form
//! `default/team/api` is used. For all other names, including all mesh services, the two forms are identical.

use std::borrow::Cow;
use std::fmt;

use crate::v1;

/// The namespace that is used when no namespace is specified.
pub const DEFAULT_NAMESPACE: &str = "default";
/// Wildcard that matches all namespaces, or all services in a namespace.
pub const WILDCARD: &str = "*";
/// Maximum length of a namespace name, equal to the maximum length of a DNS label.
pub const NAMESPACE_BYTES_MAX: usize = 63;

/// A service name together with its namespace. Either part may be [`WILDCARD`]. `Display` prints the qualified form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName<'a> {
    /// Empty for the `default` namespace.
    namespace: &'a str,
    name: &'a str,
}

impl<'a> ServiceName<'a> {
    /// Creates a service name in `namespace`. An empty namespace is treated as `default`.
    #[must_use]
    pub fn new(namespace: &'a str, name: &'a str) -> Self {
        let namespace = if is_default(namespace) { "" } else { namespace };
        Self { namespace, name }
    }

    /// Parses `db`, `shop/db` or `default/db`.
    #[must_use]
    pub fn parse(qualified: &'a str) -> Self {
        Self::parse_in("", qualified)
    }

    /// Like [`Self::parse`], but a name without a namespace prefix is placed in the namespace `own`.
    #[must_use]
    pub fn parse_in(own: &'a str, text: &'a str) -> Self {
        match text.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() => Self::new(namespace, name),
            _ => Self::new(own, text),
        }
    }

    /// Creates a service name from a key or ID in a known `namespace`, stripping the namespace prefix if present.
    #[must_use]
    pub fn from_key(namespace: &'a str, key: &'a str) -> Self {
        let whole = Self::new(namespace, key);
        let name = key.split_once('/').filter(|(prefix, _)| {
            !whole.is_in_default() && prefix.eq_ignore_ascii_case(whole.namespace)
        });
        name.map_or(whole, |(_, name)| Self { name, ..whole })
    }

    /// Returns the namespace. The default namespace is returned as `default`, not as an empty string.
    #[must_use]
    pub const fn namespace(self) -> &'a str {
        if self.is_in_default() {
            DEFAULT_NAMESPACE
        } else {
            self.namespace
        }
    }

    /// Returns the name without its namespace.
    #[must_use]
    pub const fn name(self) -> &'a str {
        self.name
    }

    /// Returns `true` if the namespace is `default`.
    #[must_use]
    pub const fn is_in_default(self) -> bool {
        self.namespace.is_empty()
    }

    /// Returns `true` if this name is in `namespace`, ignoring case, or if `namespace` is the wildcard.
    #[must_use]
    pub fn is_in(self, namespace: &str) -> bool {
        namespace == WILDCARD
            || (self.namespace).eq_ignore_ascii_case(ServiceName::new(namespace, "").namespace)
    }

    /// Returns `true` if this name, which may contain wildcards, matches `other`, ignoring case.
    #[must_use]
    pub fn covers(self, other: ServiceName<'_>) -> bool {
        other.is_in(self.namespace)
            && (self.name == WILDCARD || self.name.eq_ignore_ascii_case(other.name))
    }

    /// Returns a service name for `name` in the same namespace.
    #[must_use]
    pub const fn sibling(self, name: &'a str) -> Self {
        Self { name, ..self }
    }

    /// Returns the key form used in records, topics and plans, such as `db` or `shop/db`.
    #[must_use]
    pub fn key(self) -> Cow<'a, str> {
        if self.is_in_default() {
            Cow::Borrowed(self.name)
        } else {
            Cow::Owned(format!("{}/{}", self.namespace, self.name))
        }
    }
}

impl fmt::Display for ServiceName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_in_default() || self.name.contains('/') {
            write!(f, "{}/", self.namespace())?;
        }
        f.write_str(self.name)
    }
}

/// Returns `true` if `namespace` is empty or equals `default`, ignoring case.
#[must_use]
pub fn is_default(namespace: &str) -> bool {
    namespace.is_empty() || namespace.eq_ignore_ascii_case(DEFAULT_NAMESPACE)
}

/// Prefixes a name or ID with `namespace` to form a key. Empty or already prefixed strings are returned unchanged.
#[must_use]
pub fn key_in(namespace: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        ServiceName::from_key(namespace, text).key().into_owned()
    }
}

/// Returns the qualified form of a key in `namespace`. ACL rules are matched against this form.
#[must_use]
pub fn qualified<'a>(namespace: &str, key: &'a str) -> Cow<'a, str> {
    if is_default(namespace) && key.contains('/') {
        Cow::Owned(format!("{DEFAULT_NAMESPACE}/{key}"))
    } else {
        Cow::Borrowed(key)
    }
}

/// Error returned for an invalid namespace name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid namespace {0:?}: use 1 to {NAMESPACE_BYTES_MAX} letters, digits and hyphens, with no hyphen at either end"
)]
pub struct InvalidNamespace(pub String);

/// Validates a namespace name and normalizes it for storage: lowercase, and empty for `default`.
///
/// # Errors
///
/// Returns [`InvalidNamespace`] if the name is not a valid DNS label.
pub fn parse_namespace(text: &str) -> Result<String, InvalidNamespace> {
    if is_default(text) {
        return Ok(String::new());
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_label = text.len() <= NAMESPACE_BYTES_MAX
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-');
    if is_label {
        Ok(text.to_ascii_lowercase())
    } else {
        Err(InvalidNamespace(text.to_owned()))
    }
}

impl v1::Service {
    /// Returns the service name together with its namespace.
    #[must_use]
    pub fn service_name(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.name)
    }

    /// Returns the qualified service name, which ACL rules are matched against.
    #[must_use]
    pub fn qualified_name(&self) -> Cow<'_, str> {
        qualified(&self.namespace, &self.name)
    }

    /// Returns the service ID without its namespace prefix.
    #[must_use]
    pub fn short_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.id).name()
    }
}

impl v1::Check {
    /// Returns the namespaced name of the check's service. For a node check, the name is empty and the namespace is
    /// `default`.
    #[must_use]
    pub fn service(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.service_name)
    }

    /// Returns the qualified name of the check's service, which ACL rules are matched against.
    #[must_use]
    pub fn qualified_service_name(&self) -> Cow<'_, str> {
        qualified(&self.namespace, &self.service_name)
    }

    /// Returns the check ID without its namespace prefix.
    #[must_use]
    pub fn short_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.id).name()
    }

    /// Returns the ID of the check's service without its namespace prefix.
    #[must_use]
    pub fn short_service_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.service_id).name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unqualified_name_is_parsed_into_given_namespace() {
        for (own, text, key, qualified) in [
            ("", "db", "db", "db"),
            ("shop", "db", "shop/db", "shop/db"),
            ("shop", "mail/db", "mail/db", "mail/db"),
            ("shop", "Default/db", "db", "db"),
            ("shop", "*", "shop/*", "shop/*"),
            ("", "default/team/api", "team/api", "default/team/api"),
            ("", "/app", "/app", "default//app"),
        ] {
            let name = ServiceName::parse_in(own, text);
            assert_eq!((&*name.key(), &*name.to_string()), (key, qualified));
            assert_eq!(ServiceName::parse(qualified), name);
        }
    }

    #[test]
    fn from_key_strips_only_matching_namespace_prefix() {
        assert_eq!(ServiceName::from_key("shop", "shop/a/b").name(), "a/b");
        assert_eq!(ServiceName::from_key("shop", "mail/db").name(), "mail/db");
        assert_eq!(ServiceName::from_key("", "shop/db").name(), "shop/db");
        assert_eq!(key_in("shop", &key_in("shop", "db")), "shop/db");
        assert_eq!(key_in("shop", ""), "");
    }

    #[test]
    fn wildcard_matches_only_within_namespace() {
        let covers = |pattern, name| ServiceName::parse(pattern).covers(ServiceName::parse(name));
        assert!(covers("*", "db") && covers("shop/*", "Shop/db") && covers("*/*", "shop/db"));
        assert!(covers("*/*", "db") && covers("shop/DB", "shop/db"));
        assert!(!covers("*", "shop/db") && !covers("shop/*", "db") && !covers("db", "shop/db"));
    }

    #[test]
    fn namespace_must_be_valid_dns_label() {
        assert_eq!(parse_namespace("Shop-2").unwrap(), "shop-2");
        assert_eq!(parse_namespace("DEFAULT").unwrap(), "");
        for text in ["*", "a_b", "a.b", "a/b", "-a", "a-", "é", &"a".repeat(64)] {
            assert!(parse_namespace(text).is_err(), "{text}");
        }
    }
}
