//! The replicated state, computed as a pure function of the Raft log.
//!
//! This crate contains the tables, commands, queries and their indexes, watches, sessions and authorization decisions.
//! It is deterministic: it performs no I/O, reads no clock or configuration, and does not depend on floating-point
//! arithmetic, hash order or tokio.
//!
//! [`Catalog`] applies commands, and publishes a [`CatalogState`] with the topics that changed ([`TouchedTopics`]). A
//! [`StateReader`] runs queries against a `CatalogState`, and records the [`TopicSet`] that they depend on. A
//! [`WatchHub`] wakes the readers that are waiting for these topics to change. A [`RecordProbe`] describes a command's
//! changes in human-readable form. [`snapshot`] serializes and deserializes a `CatalogState`.
//!
//! Module dependencies are layered. `apply` and [`view`] depend on [`snapshot`], `read` (queries) and `rows` (row
//! updates). Those modules depend on `state`, which depends on the row types, such as [`config_entry`].
//!
//! # Entry points
//!
//! * Access control: `TokenAuthorizer` evaluates the rules of a token. `revocation` checks the credentials of revoked
//!   machines.
//! * Sessions: `session::invalidate` starts a lock-delay, and `kv::lock` checks the lock-delay.
//! * Keys: `kv_changes` and `kv_listing` are the incremental and paged reads. `key_expiry` ends TTLs, and
//!   `record_key_version` fills the history.
//! * Namespaces: `config_entry::namespaces` converts the service references in config entries.
//! * Gateways: `gateway::bind` binds routes to listeners. `route_status` and `gateway_status` report what is not
//!   served.
//! * Canaries: `plan_canary` starts a canary, and `next_action` chooses its next step.
//! * Peering: `exported_service` returns the data that a peer receives. `CatalogState::imported` returns a peer's
//!   catalog.
//!
//! # Adding a command
//!
//! 1. Add the message to `command.proto`, and to the commands of `Stamped`.
//! 2. Write a module in `apply/` that applies the command, and call it from `Catalog::dispatch`. The module must finish
//!    validating the command before it changes any state.
//! 3. Raise `CLUSTER_VERSION_MAX`, and return the new version from `required_cluster_version`. An older server would
//!    stop when it reads the unknown command.
//! 4. In the server's `command_kinds`, state who may propose the command, and whether the command is accepted under
//!    overload or on a full disk.
//!
//! # Adding a field to a record
//!
//! For example, to add a field to `Service`:
//!
//! 1. Add the field to the message in `types.proto`, with a new number. Log entries, snapshots, hashes and comparisons
//!    use the whole message, so they need no change. `HASH_FORM`, the version of the hash by which servers compare
//!    their states, stays the same.
//! 2. Add the field to the JSON formats. `json::input` reads requests, and `json::records` writes responses. Agents
//!    read and store registrations with `service_parse`, and list the keys of definition files in `definition_keys`.
//!    `filter::selectors` makes a field available to filters, and `effect::table` lists the fields of config entries
//!    that take effect. Also add the field to the `BodySchema` in `agent/http`, or requests that set the field get a
//!    warning.
//! 3. An older server would drop the field, and then stop because its state differs from the other servers' states.
//!    Raise `CLUSTER_VERSION_MAX`, return the new version from `required_cluster_version` for commands that set the
//!    field, and reject or omit the field while `CatalogState::cluster_version` is lower.
//! 4. Older client agents receive the record without the field (`RecordSchema`, ADR 47), and so ignore the setting. A
//!    setting that denies requests must not be ignored: add it to [`protection`].
#![forbid(unsafe_code)]

pub mod acl;
mod apply;
pub mod canary;
mod changed_records;
mod cluster_version;
pub mod config_entry;
mod delegation;
mod digest;
mod exported_entry;
pub mod exported_routes;
pub mod filter;
pub mod gateway;
mod hub;
pub mod intention;
mod keys;
mod leaf_holders;
pub mod machine;
pub mod mesh;
pub mod peering;
pub mod prepared_query;
mod prepared_query_name;
mod prepared_query_token;
mod preview;
pub mod protection;
pub mod re2;
mod read;
pub mod record;
mod refusal;
pub mod request_conditions;
pub mod request_url;
pub mod revocation;
mod rows;
mod service_instance;
pub mod snapshot;
mod staged_restore;
mod state;
mod testing;
mod topics;
pub mod view;

pub use apply::acl::{
    ACL_AUTH_METHODS_MAX, ACL_BINDING_RULES_MAX, ACL_POLICIES_MAX, ACL_ROLES_MAX,
    ACL_ROW_BYTES_MAX, ACL_RULES_BYTES_MAX, ACL_TOKENS_MAX,
};
pub use apply::join_token::{
    GROUP_TOKEN_TTL_MILLIS_MAX, JOIN_TOKEN_TTL_MILLIS_MAX, JOIN_TOKENS_MAX,
};
pub use apply::key_expiry::EXPIRIES_PER_COMMAND_MAX;
pub use apply::kv::{KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX};
pub use apply::mesh_ca::{MESH_CA_BYTES_MAX, MESH_CUT_OFFS_MAX, MESH_ROOTS_MAX};
pub use apply::migration::MIGRATION_PAUSE_MILLIS;
pub use apply::namespace::NAMESPACES_MAX;
pub use apply::peering::{
    OLD_PEER_INSTANCES_MAX, PEER_IMPORT_BYTES_MAX, PEER_SERVICES_MAX, PEERING_BYTES_MAX,
    PEERING_NAME_BYTES_MAX, PEERINGS_MAX, peer_instances_max,
};
pub use apply::recover::RECOVERY_INDEX_STEP;
pub use apply::restore::{RESTORE_BYTES_MAX, RESTORE_CHUNK_BYTES_MAX, RESTORED_INDEX_MAX};
pub use apply::revoke::REVOKED_NODES_MAX;
pub use apply::session::LOCK_DELAY_MILLIS_MAX;
pub use apply::txn::TXN_OPS_MAX;
pub use apply::{
    ACL_MIN_VERSION, ACME_PROFILE_MIN_VERSION, ApplyError, CA_PROVIDERS_MIN_VERSION,
    CANARY_MIN_VERSION, Catalog, FINALIZE_HINT, HASHES_KEPT_MAX, NODE_REPLACEMENT_MIN_VERSION,
    PEERING_MIN_VERSION, RECOVERY_KEY_MIN_VERSION, REVOCATION_MIN_VERSION, SEALED_KEYS_MIN_VERSION,
    TOKEN_SECRETS_MIN_VERSION, required_cluster_version, version_refusal,
};
pub use changed_records::change::{AclRecordChange, RecordAction, RecordChange};
pub use changed_records::probe::RecordProbe;
pub use cluster_version::CLUSTER_VERSION_MAX;
pub use hub::{HubStats, TopicWatch, WatchHub, WatchProbe};
pub use read::destination::DestinationService;
pub use read::history::{ConfigEntryEdit, ConfigVersion};
pub use read::instance_set::{EntryChange, InstanceId, InstanceSet, entry_changes};
pub use read::kv_changes::KeyChanges;
pub use read::kv_listing::{KeyOrFolder, KeyRange};
pub use read::mesh_ca::{is_own_root, without_keys as mesh_ca_without_keys};
pub use read::txn::is_read;
pub use read::{IndexedResult, StateReader};
pub use record::{HASH_FORM, RestoreError, SnapshotRecord};
pub use service_instance::{InstanceHealth, InstanceHealthRef, ServiceInstance};
pub use state::history::{
    CONFIG_HISTORY_BYTES_MAX, KEY_FEATURES_MIN_VERSION, KEY_HISTORY_BYTES_MAX,
};
pub use state::{CatalogState, RowCounts, SessionDeadline};
pub use topics::{
    ReadTrace, TOUCHED_ROWS_MAX, TableTopic, TopicSet, TouchedTopics, WATCHED_ROWS_MAX, WatchTopic,
};
