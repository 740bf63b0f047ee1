//! The audit log, which records changes to the cluster and denied requests.
//!
//! [`AuditLog`] writes one JSON object per line. Every line contains these fields:
//!
//! | Field | Content |
//! |---|---|
//! | `sequence` | line number across all files of the log, starting at 1 |
//! | `created_at` | RFC 3339 timestamp in UTC, with microseconds |
//! | `event_type` | `audit`: a request; `opened`: the first line of a file; `resumed`: the agent restarted; `missing`: events were lost |
//! | `node` | name of the node that writes the log |
//! | `prev_hash` | `hash` of the previous line; all zeros in the first line of a log |
//! | `hash` | SHA-256 of this line up to the comma before `"hash"` |
//!
//! `audit` lines use Consul Enterprise's field names where an equivalent exists, and omit empty fields. The fields are
//! `accessor_id`, `auth_method`, `remote_addr`, `from_node` (the agent that forwarded the request or made the
//! registration), `operation` (the HTTP method, or `SYNC`), `endpoint`, `resource`, `allowed`, `status`, `reason`,
//! `policy` (the source of the deciding rule), `index` (the catalog index) and `latency_us`.
//!
//! `missing` lines contain `missing_events`, the number of lost events. `resumed` lines contain `incomplete_bytes` if
//! the previous process was killed while writing a line. That partial line is removed from the file.
//!
//! Editing, removing or inserting a line breaks the hash chain, which [`verify()`] detects. The chain is not keyed, so
//! it does not protect against an attacker who rewrites all subsequent lines. Lines removed from the end are detected
//! only after the agent writes another line. Shipping the log to another machine protects against both attacks.
//!
//! This crate defines the line format and the hash chain, manages the files, and handles a full disk. Callers decide
//! which requests to record. Stored values and secrets are never logged, because `AuditEvent` does not contain them.
//!
//! See "Audit Logging" in the Consul docs for the names of settings, fields and files.

mod audit_log;
mod channel;
mod destination;
mod event_time;
mod file;
mod file_end;
mod health;
mod line;
mod metrics;
mod queue;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub use audit_log::AuditLog;
pub use file::AuditError;
pub use verify::{AuditFault, AuditFaultKind, AuditReadError, AuditReport, verify};
