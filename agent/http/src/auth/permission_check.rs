//! Records of a request's permission checks, used by the response, the audit log and the body cache.
//!
//! Defines [`PermissionCheck`] and [`RowFiltering`]. The checks are performed in [`super::authorization`].

use weft_catalog::acl::{AclAccess, AclResource};

/// A permission that was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PermissionCheck {
    pub(crate) resource: AclResource,
    pub(crate) name: Box<[u8]>,
    pub(crate) access: AclAccess,
}

impl PermissionCheck {
    pub(crate) fn new(resource: AclResource, name: &[u8], access: AclAccess) -> Self {
        Self {
            resource,
            name: name.into(),
            access,
        }
    }
}

/// Summary of the ACL filtering applied to a response body. It is stored with cached bodies so that cached and uncached
/// responses are identical.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowFiltering {
    pub(crate) hidden_rows: u64,
    /// Checks that were allowed only by the default policy, at most one per (resource, access) pair.
    pub(crate) by_default: Vec<PermissionCheck>,
}
