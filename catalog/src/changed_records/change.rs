//! Types that describe a command's changes to operators, with each record's content before and after the command.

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
        /// Name of the node that the service is registered on.
        node: String,
        before: Option<Arc<v1::Service>>,
        after: Option<Arc<v1::Service>>,
    },
    /// A change of a check's status. Adding a passing check, or removing a check together with its service, is not
    /// reported.
    Check {
        before: Option<Arc<v1::Check>>,
        after: Option<Arc<v1::Check>>,
    },
    ConfigEntry {
        before: Option<Arc<ParsedConfigEntry>>,
        after: Option<Arc<ParsedConfigEntry>>,
    },
    /// The active root of the mesh CA has changed.
    CaRoot {
        /// Id of the previous root, or empty if this is the first root.
        before: String,
        after: String,
    },
    /// Previously issued certificates for this identity are now rejected.
    CaCutOff {
        spiffe_id: String,
    },
    Acl(AclRecordChange),
}

/// A change to an ACL record. Contains neither rules nor secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclRecordChange {
    /// Type of the record: `token`, `policy`, `role`, `auth method` or `binding rule`.
    pub record: &'static str,
    /// Name of the record. For a token this is the accessor id, and for a binding rule it is the rule id.
    pub name: String,
    /// The description of a token; empty for other records.
    pub description: String,
    pub action: RecordAction,
}

/// The kind of change made to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    Created,
    Changed,
    Deleted,
}
