//! A right as requests name it: a resource, an access level, and what it is on.
//!
//! Owns: the names of resources and access levels that Consul accepts for each other.
//! Source: Consul HTTP API, "ACLs"; Consul docs, "ACL rules".

use weft_catalog::acl::{AclAccess, AclResource};

/// Resources by the names that rules and messages use.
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

/// Parses a resource and an access level. The error texts are Consul's.
pub(super) fn parse_right(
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
    fn keys_have_access_levels_for_whole_prefixes() {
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
                parse_right(resource, access),
                expected,
                "{resource}:{access}"
            );
        }
    }
}
