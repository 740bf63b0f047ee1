//! Settings of access control and of the audit log.
//!
//! Owns: the validated form of `acl` and `audit`.
//! Never: decides about a request.

use std::path::PathBuf;
use std::time::Duration;

use weft_identity::Secret;
use weft_proto::v1;

/// `acl`: whether requests need a token, and the tokens of this agent.
#[derive(Clone, Debug, PartialEq)]
pub struct AclConfig {
    pub enabled: bool,
    /// Applies where no rule of the token matches. Default: allow.
    pub default_policy: AclDefaultPolicy,
    /// Default: extend the cache.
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
    /// Whether a secondary datacenter follows the tokens of the primary one, besides its policies and roles.
    pub token_replication: bool,
    /// Whether the secrets of tokens are stored, so that they can be read back. `None`: they are in a new cluster, and an
    /// existing one stays as it is.
    pub readable_secrets: Option<bool>,
    /// Whether programs on this machine may register services without a token, with the rights of configuration files.
    pub local_registration: bool,
    pub tokens: AclTokensConfig,
    /// Tokens that the leader creates in a cluster without ACL data. They have the hash of their secret, not the secret.
    pub initial_tokens: Vec<v1::AclToken>,
}

/// `acl.tokens`: the secrets of the tokens that this agent uses itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclTokensConfig {
    /// On servers: the leader creates a management token with this secret in a cluster without ACL data.
    pub initial_management: Option<Secret<String>>,
    /// For requests without a token, and for the agent's own requests if no other token is set.
    pub default: Option<Secret<String>>,
    /// For the registration of the node and other requests of the agent itself.
    pub agent: Option<Secret<String>>,
    /// Permits the agent's local API while no server can be reached.
    pub agent_recovery: Option<Secret<String>>,
    /// For services and checks in files that have no token.
    pub config_file_service_registration: Option<Secret<String>>,
    /// For replication from the primary datacenter.
    pub replication: Option<Secret<String>>,
    /// For DNS queries.
    pub dns: Option<Secret<String>>,
}

/// Whether a request is allowed if no rule of its token matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDefaultPolicy {
    Allow,
    Deny,
}

/// What happens to requests with a token that no server can resolve at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDownPolicy {
    Allow,
    Deny,
    /// The permissions known from an earlier request apply, however old. Unknown tokens are denied.
    ExtendCache,
    /// Like `ExtendCache`, and a request never waits for the servers if its token is known.
    AsyncCache,
}

/// `audit`: the log of changes and refusals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Always true: the settings of a disabled audit log are not kept.
    pub enabled: bool,
    pub sink: AuditSinkConfig,
}

/// `audit.sink`: where the audit log is written.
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
    /// Number of finished files that are kept. Default: `usize::MAX`.
    pub rotate_max_files: usize,
}

/// Destination of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditPath {
    File(PathBuf),
    /// Standard output, without rotation.
    Stdout,
}

/// What happens to requests that cannot be recorded, for example because the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditOnFull {
    /// `best-effort`: they are executed, and the missing records are counted.
    Drop,
    /// `guaranteed`: changes are refused.
    Refuse,
}
