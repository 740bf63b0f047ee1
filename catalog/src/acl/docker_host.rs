//! The permissions of Docker hosts (ADR 76).
//!
//! A Docker host's token may create namespaces. Each namespace lists the tokens that may write it, so a grant is
//! deleted and restored together with its namespace. `default` has no record, and is granted on the token instead.

use weft_proto::service_name::DEFAULT_NAMESPACE;
use weft_proto::v1;

use super::identity::{DOCKER_HOST_TEMPLATE, NAMESPACE_WRITE_TEMPLATE, template_source_name};

/// Minimum cluster version that supports Docker hosts and grants of namespaces.
pub const DOCKER_HOSTS_MIN_VERSION: u32 = 7;
/// Number of namespaces at which a host can no longer create namespaces. An operator can grant more.
pub const HOST_NAMESPACES_MAX: usize = 256;
/// Maximum number of hosts to which one namespace is granted.
pub const NAMESPACE_HOSTS_MAX: usize = 1_024;

/// Returns `true` if the token may create namespaces for itself.
#[must_use]
pub fn is_docker_host(token: &v1::AclResolvedToken) -> bool {
    has_source(token, &template_source_name(DOCKER_HOST_TEMPLATE, ""))
}

/// Returns `true` if the token holds a grant of the namespace. A policy with the same rules is not a grant.
#[must_use]
pub fn holds_grant(token: &v1::AclResolvedToken, namespace: &str) -> bool {
    let namespace = match namespace {
        "" => DEFAULT_NAMESPACE,
        namespace => namespace,
    };
    let by_template = template_source_name(NAMESPACE_WRITE_TEMPLATE, namespace);
    has_source(token, &grant_source_name(namespace)) || has_source(token, &by_template)
}

fn has_source(token: &v1::AclResolvedToken, name: &str) -> bool {
    token.sources.iter().any(|source| source.name == name)
}

pub(crate) fn grant_source_name(namespace: &str) -> String {
    format!("grant of the namespace {namespace:?}")
}
