//! Applies the namespace of a request to the names that a handler reads and lists.

use std::borrow::Cow;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default, qualified};

use super::call::ApiCall;
pub(crate) use super::requested_namespace::{invalid, only_in_lists};

impl ApiCall {
    /// Returns the request's namespace, which may be `*`. Defaults to `default`.
    pub(crate) fn namespace(&self) -> &str {
        self.requested_namespace.as_str()
    }

    /// Returns the namespace-qualified key for a mesh service name from a parameter or the body. An unqualified name is
    /// resolved in the request's namespace.
    pub(crate) fn service_key(&self, text: &str) -> String {
        let own = Some(self.namespace()).filter(|own| *own != WILDCARD && !text.is_empty());
        ServiceName::parse_in(own.unwrap_or_default(), text).to_string()
    }

    /// Returns `true` if `name` is in the requested namespace and therefore belongs in list responses.
    pub(crate) fn lists(&self, name: ServiceName<'_>) -> bool {
        name.is_in(self.namespace())
    }

    /// Returns `true` if a weft-specific list endpoint includes the row with this key. These lists cover all namespaces
    /// unless the request selects a namespace other than `default`.
    pub(crate) fn lists_unless_other(&self, key: &str) -> bool {
        is_default(self.namespace()) || self.lists(ServiceName::parse(key))
    }

    /// Returns the name under which `key` appears in a JSON map. The namespace prefix is stripped when a single
    /// namespace is listed, and retained for `*`, where only the full keys are unique.
    pub(crate) fn listed_name<'a>(&'a self, key: &'a str) -> &'a str {
        ServiceName::from_key(self.namespace(), key).name()
    }

    /// Returns the name against which ACL rules are evaluated for a key from the request.
    ///
    /// In a request for `default`, `shop/db` refers to `db` in the namespace `shop` if that namespace exists. If not,
    /// it is a plain name that contains a slash. Only servers have the list of namespaces.
    pub(crate) fn qualified_name<'a>(&self, key: &'a str) -> Cow<'a, str> {
        if !key.contains('/') || !is_default(self.namespace()) {
            return Cow::Borrowed(key);
        }
        let read = ServiceName::parse(key);
        let exists = |namespace| self.api.deps.backend.state().has_namespace(namespace);
        if !read.is_in_default() && (read.namespace() == WILDCARD || exists(read.namespace())) {
            Cow::Borrowed(key)
        } else {
            qualified(DEFAULT_NAMESPACE, key)
        }
    }
}

/// Returns `true` if the caller may see that services exist in the namespace of `name`.
pub(crate) fn may_see_namespace(call: &ApiCall, name: ServiceName<'_>) -> bool {
    let token = call.guard.authorizer();
    name.is_in_default()
        || token.allows_any_in(name.namespace(), AclResource::Service, AclAccess::Read)
}
