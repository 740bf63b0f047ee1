//! What the checks of a request leave behind: for its response, the audit log and the cache.
//!
//! Owns: [`PermissionCheck`] and [`RowFiltering`].
//! Never: checks a permission; [`super::authorization`] does.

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

/// Effect of permissions on a body. It is kept with a cached body, because a response from the cache has to look the
/// same.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowFiltering {
    pub(crate) hidden_rows: u64,
    /// One check of each kind that only the default policy allowed.
    pub(crate) by_default: Vec<PermissionCheck>,
}
