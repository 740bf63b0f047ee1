//! Validated settings for access control (`acl`) and the audit log (`audit`).

use std::path::PathBuf;
use std::time::Duration;

use weft_identity::Secret;
use weft_proto::v1;

/// The `acl` section: ACL enforcement settings and the agent's tokens.
#[derive(Clone, Debug, PartialEq)]
pub struct AclConfig {
    pub enabled: bool,
    /// Policy that applies when no rule of the token matches. Default: allow.
    pub default_policy: AclDefaultPolicy,
    /// Policy that applies when no server can resolve a token. Default: `extend-cache`.
    pub down_policy: AclDownPolicy,
    /// How long a resolved token is used before the servers resolve it again. Default: 30 s.
    pub token_ttl: Duration,
    /// How long the policies of a token are used before they are resolved again. Default: 30 s.
    pub policy_ttl: Duration,
    /// How long the roles of a token are used before they are resolved again. Default: 30 s.
    pub role_ttl: Duration,
    /// Whether reading keys by prefix needs the access level `list` instead of `read`.
    pub key_list_policy: bool,
    /// Whether tokens set over the API are kept in the data directory.
    pub token_persistence: bool,
    /// Whether a secondary datacenter replicates tokens from the primary datacenter, in addition to policies and roles.
    pub token_replication: bool,
    /// Whether token secrets are stored so that they can be read back. If `None`, a new cluster stores them and an
    /// existing cluster retains its current setting.
    pub readable_secrets: Option<bool>,
    /// Whether local programs may register services without a token, with the same permissions as services in
    /// configuration files.
    pub local_registration: bool,
    pub tokens: AclTokensConfig,
    /// Tokens that the leader creates in a cluster without ACL data. Each token contains only the hash of its secret.
    pub initial_tokens: Vec<v1::AclToken>,
}

/// The `acl.tokens` section: secrets of the tokens that the agent itself uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclTokensConfig {
    /// Secret of the management token that the leader creates in a cluster without ACL data. Used only on servers.
    pub initial_management: Option<Secret<String>>,
    /// Token for requests without a token, and the fallback for the agent's own requests.
    pub default: Option<Secret<String>>,
    /// Token for registering the node and for other requests that the agent itself makes.
    pub agent: Option<Secret<String>>,
    /// Token that grants access to the agent's local API while no server is reachable.
    pub agent_recovery: Option<Secret<String>>,
    /// Token for services and checks in configuration files that do not specify a token.
    pub config_file_service_registration: Option<Secret<String>>,
    /// Token for replication from the primary datacenter.
    pub replication: Option<Secret<String>>,
    /// Token for DNS queries.
    pub dns: Option<Secret<String>>,
}

/// Whether a request is allowed if no rule of its token matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDefaultPolicy {
    Allow,
    Deny,
}

/// Handling of requests when no server is available to resolve their token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDownPolicy {
    Allow,
    Deny,
    /// Use cached permissions regardless of their age. Tokens that are not cached are denied.
    ExtendCache,
    /// Like `ExtendCache`, but a request with a cached token never waits for the servers.
    AsyncCache,
}

/// The `audit` section, which configures the log of changes and denied requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Always true, because no `AuditConfig` is created when the audit log is disabled.
    pub enabled: bool,
    pub sink: AuditSinkConfig,
}

/// The `audit.sink` block, which configures the output of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditSinkConfig {
    pub path: AuditPath,
    /// Permission bits of the files. Default: 0600.
    pub mode: u32,
    pub on_full: AuditOnFull,
    /// Size at which a new file is started. Default: 24 MiB.
    pub rotate_bytes: u64,
    /// Age at which a new file is started. Default: 24 h.
    pub rotate_duration: Duration,
    /// Number of rotated files to keep. Default: `usize::MAX`.
    pub rotate_max_files: usize,
}

/// Destination of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditPath {
    File(PathBuf),
    /// Standard output, without rotation.
    Stdout,
}

/// Handling of requests that cannot be recorded, for example because the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditOnFull {
    /// Execute the request and count the dropped record (`best-effort`).
    Drop,
    /// Reject requests that would make changes (`guaranteed`).
    Refuse,
}
