//! Builds a validated [`RuntimeConfig`] from configuration files, flags and environment variables.
//!
//! This crate parses HCL 1 and JSON, defines the schema of all keys, merges the sources, applies defaults and validates
//! the result. It also determines which listeners may be exposed to the network and which settings a reload can change.
//! It does not start any component or load certificates. All problems are collected, and nothing is applied if any of
//! them is an error.
//!
//! To add a key:
//!
//! 1. Add its name and type to `schema/agent_keys.rs`, with `.live()` if it is reloadable.
//! 2. Add a field with the same name to the section's struct in `raw.rs`.
//! 3. Add the validated value to `runtime.rs`. Derive it from the raw value in `build/`, applying the default and the
//!    validation rules.
//! 4. Pass the value to the component that uses it, in `settings/` in `weft_agent`. For a reloadable key, also do this
//!    in `RunningAgent::reload`.
//! 5. Describe the key in `docs/src/reference/configuration.md`. `python3 -m tests.python.docs.generate` reports
//!    undocumented keys.
//!
//! To add a flag to `weft agent`, add a line to `src/cli/agent.rs`. Environment variable names are derived from the key
//! automatically.
//!
//! See Consul's "Agent configuration reference".

pub mod acl_rules;
pub mod address_template;
mod build;
pub mod cloud_join;
pub mod consul_data;
#[cfg(test)]
mod consul_keys;
pub mod definition;
mod duplicates;
mod entry_fields;
mod exposure;
pub mod hcl;
mod merge;
mod problem;
mod raw;
mod reload;
pub mod runtime;
mod schema;
mod service_files;
mod skipped_files;
mod sources;
pub mod stderr;
mod text_file;
pub mod watch;

#[cfg(test)]
mod tests;

pub use build::MachineFacts;
pub use entry_fields::{ResolvedFields, resolve_fields};
pub use exposure::{
    EXIT_CONFIG, ExposedListener, exposed_after_join, exposed_listeners, exposure_warnings,
};
pub use problem::{AgentConfigProblem, AgentConfigProblems, ProblemCode, short_message};
pub use reload::{ConfigChanges, config_changes};
pub use runtime::{
    AclConfig, AclDefaultPolicy, AclDownPolicy, AclTokensConfig, AuditConfig, AuditOnFull,
    AuditPath, AuditSinkConfig, RuntimeConfig,
};
pub use schema::has_no_effect;
pub use service_files::{FileService, ServiceFiles, service_files};
pub use sources::{ConfigSources, FlagSetting, load};
pub use text_file::{read_text, read_text_from, read_value};
