//! The name of a service with its namespace (ADR 64).
//!
//! Owns: [`ServiceName`], its two forms as text, and which names a namespace may have.
//! Never: knows which namespaces exist.
//!
//! Records, topics, plans of proxies and metrics contain the **key** of a name: `db` in `default`, and `shop/db` elsewhere.
//! Whatever compares names therefore keeps namespaces apart, also in an older version. Only the HTTP API, DNS, certificates
//! and ACL rules have the two parts separately.
//!
//! Names in `default` may contain a slash. The catalog refuses those that begin with an existing namespace, so keys are
//! unique. Where a text has to be clear without the catalog, such a name is **qualified** as `default/team/api`. For all
//! other names, and so for all in the mesh, both forms are the same.

use std::borrow::Cow;
use std::fmt;

use crate::v1;

/// The namespace of everything that names none.
pub const DEFAULT_NAMESPACE: &str = "default";
/// Stands for all namespaces, or for all services of one.
pub const WILDCARD: &str = "*";
/// Maximum length of a namespace's name, which is that of a DNS label.
pub const NAMESPACE_BYTES_MAX: usize = 63;

/// A service's name and its namespace. Either may be [`WILDCARD`]. It is displayed in its qualified form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName<'a> {
    /// Empty for `default`.
    namespace: &'a str,
    name: &'a str,
}

impl<'a> ServiceName<'a> {
    /// `name` in `namespace`; an empty namespace is `default`.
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

    /// As [`Self::parse`], for a text that was written in the namespace `own`: a name without a namespace is in that one.
    #[must_use]
    pub fn parse_in(own: &'a str, text: &'a str) -> Self {
        match text.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() => Self::new(namespace, name),
            _ => Self::new(own, text),
        }
    }

    /// The name behind a key or an id whose namespace is known.
    #[must_use]
    pub fn from_key(namespace: &'a str, key: &'a str) -> Self {
        let whole = Self::new(namespace, key);
        let name = key.split_once('/').filter(|(prefix, _)| {
            !whole.is_in_default() && prefix.eq_ignore_ascii_case(whole.namespace)
        });
        name.map_or(whole, |(_, name)| Self { name, ..whole })
    }

    /// The namespace; `default` is spelled out.
    #[must_use]
    pub const fn namespace(self) -> &'a str {
        if self.is_in_default() {
            DEFAULT_NAMESPACE
        } else {
            self.namespace
        }
    }

    /// The name without its namespace.
    #[must_use]
    pub const fn name(self) -> &'a str {
        self.name
    }

    /// Whether the namespace is `default`.
    #[must_use]
    pub const fn is_in_default(self) -> bool {
        self.namespace.is_empty()
    }

    /// Whether the namespace is this one, or `namespace` is the wildcard. Case does not matter.
    #[must_use]
    pub fn is_in(self, namespace: &str) -> bool {
        namespace == WILDCARD
            || (self.namespace).eq_ignore_ascii_case(ServiceName::new(namespace, "").namespace)
    }

    /// Whether this name, which may have wildcards, stands for `other`. Case does not matter.
    #[must_use]
    pub fn covers(self, other: ServiceName<'_>) -> bool {
        other.is_in(self.namespace)
            && (self.name == WILDCARD || self.name.eq_ignore_ascii_case(other.name))
    }

    /// Another name in the same namespace.
    #[must_use]
    pub const fn sibling(self, name: &'a str) -> Self {
        Self { name, ..self }
    }

    /// The form in records, topics and plans: `db` or `shop/db`.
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

/// Whether a namespace, as a user or a record gives it, is `default`.
#[must_use]
pub fn is_default(namespace: &str) -> bool {
    namespace.is_empty() || namespace.eq_ignore_ascii_case(DEFAULT_NAMESPACE)
}

/// The key of a name or an id in `namespace`. An empty text, and one that is such a key already, stay as they are.
#[must_use]
pub fn key_in(namespace: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        ServiceName::from_key(namespace, text).key().into_owned()
    }
}

/// The qualified form of a key whose namespace is known. ACL rules decide by this form.
#[must_use]
pub fn qualified<'a>(namespace: &str, key: &'a str) -> Cow<'a, str> {
    if is_default(namespace) && key.contains('/') {
        Cow::Owned(format!("{DEFAULT_NAMESPACE}/{key}"))
    } else {
        Cow::Borrowed(key)
    }
}

/// A text that cannot be the name of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid namespace {0:?}: use 1 to {NAMESPACE_BYTES_MAX} letters, digits and hyphens, with no hyphen at either end"
)]
pub struct InvalidNamespace(pub String);

/// Checks the name of a namespace. Returns it as records have it: in lower case, and empty for `default`.
///
/// Errors: [`InvalidNamespace`] if it is not a DNS label.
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
    /// The name with its namespace.
    #[must_use]
    pub fn service_name(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.name)
    }

    /// The name by which ACL rules decide.
    #[must_use]
    pub fn qualified_name(&self) -> Cow<'_, str> {
        qualified(&self.namespace, &self.name)
    }

    /// The id as the user wrote it, without the namespace.
    #[must_use]
    pub fn short_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.id).name()
    }
}

impl v1::Check {
    /// The name of its service with its namespace. A check of a node has an empty name in `default`.
    #[must_use]
    pub fn service(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.service_name)
    }

    /// The name of its service by which ACL rules decide.
    #[must_use]
    pub fn qualified_service_name(&self) -> Cow<'_, str> {
        qualified(&self.namespace, &self.service_name)
    }

    /// The id as the user wrote it, without the namespace.
    #[must_use]
    pub fn short_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.id).name()
    }

    /// The id of its service as the user wrote it.
    #[must_use]
    pub fn short_service_id(&self) -> &str {
        ServiceName::from_key(&self.namespace, &self.service_id).name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_namespace_is_in_the_own_one() {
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
    fn a_key_loses_only_its_own_namespace() {
        assert_eq!(ServiceName::from_key("shop", "shop/a/b").name(), "a/b");
        assert_eq!(ServiceName::from_key("shop", "mail/db").name(), "mail/db");
        assert_eq!(ServiceName::from_key("", "shop/db").name(), "shop/db");
        assert_eq!(key_in("shop", &key_in("shop", "db")), "shop/db");
        assert_eq!(key_in("shop", ""), "");
    }

    #[test]
    fn a_wildcard_covers_only_its_namespace() {
        let covers = |pattern, name| ServiceName::parse(pattern).covers(ServiceName::parse(name));
        assert!(covers("*", "db") && covers("shop/*", "Shop/db") && covers("*/*", "shop/db"));
        assert!(covers("*/*", "db") && covers("shop/DB", "shop/db"));
        assert!(!covers("*", "shop/db") && !covers("shop/*", "db") && !covers("db", "shop/db"));
    }

    #[test]
    fn a_namespace_is_a_dns_label() {
        assert_eq!(parse_namespace("Shop-2").unwrap(), "shop-2");
        assert_eq!(parse_namespace("DEFAULT").unwrap(), "");
        for text in ["*", "a_b", "a.b", "a/b", "-a", "a-", "é", &"a".repeat(64)] {
            assert!(parse_namespace(text).is_err(), "{text}");
        }
    }
}
