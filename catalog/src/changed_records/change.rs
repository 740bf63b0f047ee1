//! What a command has changed, as operators see it: records with their content before and after it.

use std::sync::Arc;

use weft_proto::v1;

use crate::config_entry::ParsedConfigEntry;

/// A record that a command has created, changed or removed.
#[derive(Clone, Debug)]
pub enum RecordChange {
    Node {
        before: Option<Arc<v1::Node>>,
        after: Option<Arc<v1::Node>>,
    },
    Service {
        /// Name of its node.
        node: String,
        before: Option<Arc<v1::Service>>,
        after: Option<Arc<v1::Service>>,
    },
    /// The status of a check. New checks that pass, and checks that are removed with their service, are no changes.
    Check {
        before: Option<Arc<v1::Check>>,
        after: Option<Arc<v1::Check>>,
    },
    ConfigEntry {
        before: Option<Arc<ParsedConfigEntry>>,
        after: Option<Arc<ParsedConfigEntry>>,
    },
    /// The mesh's CA signs with another root.
    CaRoot {
        /// Id of the previous root; empty: there was none.
        before: String,
        after: String,
    },
    /// Earlier certificates of an identity are refused.
    CaCutOff {
        spiffe_id: String,
    },
    Acl(AclRecordChange),
}

/// A change of the ACL tables, without any right or secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclRecordChange {
    /// `token`, `policy`, `role`, `auth method` or `binding rule`.
    pub record: &'static str,
    /// Accessor id of a token, id of a binding rule.
    pub name: String,
    /// The description of a token; empty for other records.
    pub description: String,
    pub action: RecordAction,
}

/// What happened to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    Created,
    Changed,
    Deleted,
}
