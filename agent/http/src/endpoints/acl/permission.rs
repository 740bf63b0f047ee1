//! Parses the resource type and access level of a permission from a request.
//!
//! Accepts the same names and combinations as Consul.
//!
//! See the Consul HTTP API docs, "ACLs", and the Consul docs, "ACL rules".

use weft_catalog::acl::{AclAccess, AclResource};

/// Maps the resource names used in rules and messages to resource types.
const RESOURCES: [(&str, AclResource); 14] = [
    ("acl", AclResource::Acl),
    ("agent", AclResource::Agent),
    ("event", AclResource::Event),
    ("identity", AclResource::Identity),
    ("intention", AclResource::Intention),
    ("key", AclResource::Key),
    ("keyring", AclResource::Keyring),
    ("mesh", AclResource::Mesh),
    ("node", AclResource::Node),
    ("operator", AclResource::Operator),
    ("peering", AclResource::Peering),
    ("query", AclResource::Query),
    ("service", AclResource::Service),
    ("session", AclResource::Session),
];

/// Parses a resource type and an access level. The error messages match Consul's.
pub(super) fn parse_permission(
    resource: &str,
    access: &str,
) -> Result<(AclResource, AclAccess), String> {
    let known = RESOURCES.iter().find(|(name, _)| *name == resource);
    let (_, kind) = known.ok_or_else(|| format!("Invalid ACL resource requested: {resource:?}"))?;
    match (access.to_ascii_lowercase().as_str(), *kind) {
        ("read", kind) => Ok((kind, AclAccess::Read)),
        ("write", kind) => Ok((kind, AclAccess::Write)),
        ("list", AclResource::Key) => Ok((AclResource::KeyPrefix, AclAccess::List)),
        ("write-prefix", AclResource::Key) => Ok((AclResource::KeyPrefix, AclAccess::Write)),
        _ => Err(format!(
            "Invalid access level for {resource} resource: {access}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_access_levels_are_only_valid_for_keys() {
        for (resource, access, expected) in [
            ("key", "read", Ok((AclResource::Key, AclAccess::Read))),
            ("key", "List", Ok((AclResource::KeyPrefix, AclAccess::List))),
            (
                "key",
                "write-prefix",
                Ok((AclResource::KeyPrefix, AclAccess::Write)),
            ),
            (
                "service",
                "list",
                Err("Invalid access level for service resource: list"),
            ),
            (
                "services",
                "read",
                Err("Invalid ACL resource requested: \"services\""),
            ),
        ] {
            let expected = expected.map_err(str::to_owned);
            assert_eq!(
                parse_permission(resource, access),
                expected,
                "{resource}:{access}"
            );
        }
    }
}
