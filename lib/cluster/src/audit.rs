//! The interface to the audit log, which records changes and rejected requests.

use std::net::IpAddr;
use std::time::Duration;

/// A destination for audit log events.
pub trait AuditSink: Send + Sync + 'static {
    /// Records an event.
    fn record(&self, event: AuditEvent);

    /// Returns an error message if changes must currently be rejected because they cannot be recorded in the audit log.
    fn refuses(&self) -> Option<String>;
}

/// An audit log event for a change or a rejected request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditEvent {
    /// Accessor id of the token; empty if ACLs are disabled or the token is unknown.
    pub accessor: String,
    /// Auth method that issued the token, or empty if the token was not created by a login.
    pub auth_method: String,
    /// Address of the client, if known.
    pub source: Option<IpAddr>,
    /// Node name of the agent that sent or forwarded the request, or empty if there is no such agent.
    pub node: String,
    /// HTTP method, or `SYNC` when an agent syncs its local registrations.
    pub verb: String,
    /// Route path, without resource names.
    pub route: &'static str,
    /// Resource name from the path, or name of the registered entry. Never contains a value or a secret.
    pub resource: String,
    pub allowed: bool,
    /// HTTP status of the response.
    pub status: u16,
    /// Reason ID if the request was rejected or failed, and empty otherwise.
    pub reason: String,
    /// Source of the ACL rule that determined the decision, or empty if no rule matched.
    pub policy: String,
    /// Catalog index of the change, or 0 if nothing changed.
    pub index: u64,
    /// Time from the arrival of the request to the response.
    pub took: Duration,
}
