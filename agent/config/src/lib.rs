//! Agent configuration: files, flags and environment variables in, one validated [`RuntimeConfig`] out.
//!
//! To add a key:
//!
//! 1. `schema/agent_keys.rs`: its name and type, and `.live()` if a reload applies it.
//! 2. `raw.rs`: a field with the same name in the struct of its section.
//! 3. `runtime.rs`: the validated value; `build/` makes it from the raw one, with the default and the rules.
//! 4. `settings/` in `weft_agent`: passes the value to the component that uses it. If a reload applies the key,
//!    `RunningAgent::reload` does that, too.
//! 5. `docs/src/reference/configuration.md`: describe it; `python3 -m tests.python.docs.generate` reports a key that is missing there.
//!
//! A flag of `weft agent` is a line in `src/cli/agent.rs`. An environment variable needs nothing: its name follows from
//! the key.
//!
//! Owns: reading HCL1 and JSON, the schema of all keys, merging, defaults, rules between settings, what may be exposed
//! to the network, and what a reload may change.
//! Never: starts anything or loads certificates. All problems are collected, and nothing is applied while one of them
//! is an error.
//! Source: Consul docs, "Agent configuration reference".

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
