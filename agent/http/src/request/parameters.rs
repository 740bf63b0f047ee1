//! Lists of query parameter names that several routes in [`crate::table`] share.
//!
//! The parameters are parsed by [`super::options`] and by the handlers.

pub(crate) const NONE: &[&str] = &[];
pub(crate) const CONSISTENCY: &[&str] = &["stale", "consistent", "max_stale"];
pub(crate) const READ: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
];
pub(crate) const DISCOVERY: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "near",
    "node-meta",
    "filter",
    "peer",
];
pub(crate) const CACHED: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "cached",
    "near",
    "node-meta",
    "filter",
    "peer",
];
pub(crate) const INSTANCES: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "cached",
    "near",
    "node-meta",
    "filter",
    "peer",
    "tag",
    "passing",
    "merge-central-config",
];

pub(crate) const NODE_SERVICES: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "near",
    "node-meta",
    "filter",
    "peer",
    "merge-central-config",
];
pub(crate) const FILTERED: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "filter",
];

pub(crate) const CONFIG_READ: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "filter",
    "history",
    "undo",
];

pub(crate) const ROOTS: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "pem",
];
pub(crate) const ACL_TOKEN: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "expanded",
];
pub(crate) const ACL_TOKENS: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "policy",
    "role",
    "servicename",
    "authmethod",
];
pub(crate) const ACL_ROLES: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "policy",
];
pub(crate) const ACL_BINDING_RULES: &[&str] = &[
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "authmethod",
];
pub(crate) const INTENTION_EXACT: &[&str] = &[
    "source",
    "destination",
    "index",
    "wait",
    "stale",
    "consistent",
];
pub(crate) const INTENTION_MATCH: &[&str] = &["by", "name", "index", "wait", "stale", "consistent"];
pub(crate) const INTENTION_CHECK: &[&str] = &[
    "source",
    "destination",
    "source-type",
    "port",
    "index",
    "wait",
    "stale",
    "consistent",
];
