//! Access control for agents: authorizes and audits their registrations, and resolves ACL tokens.
//!
//! A token, its permissions, or the rows that a registration changes may be newer than this server's state. Before
//! denying a request, the server therefore catches up with the leader and checks again.
//!
//! Other writes are authorized by the HTTP API before it calls [`crate::Server::write_as`].

mod registration;
#[cfg(test)]
pub(crate) mod tests;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use weft_catalog::acl::AclAccess;
use weft_cluster::AuditSink;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use self::registration::{
    AuditedRegistration, RegistrationCheck, RegistrationVerdict, missing_permission,
};
use crate::error::{ReadFailure, WriteFailure};
use crate::server_core::ServerCore;
use crate::token_permissions::TokenPermissions;
use crate::writes::RIGHTS_OUTDATED;

/// Maximum time to wait for the initial tokens of a new cluster. The leader creates them shortly after the election.
const FIRST_TOKENS_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_TOKENS_INTERVAL: Duration = Duration::from_millis(20);

/// The agent that sent a registration.
#[derive(Clone, Copy)]
pub(crate) struct RegisteringAgent<'a> {
    pub(crate) node: &'a str,
    /// Address of the agent, or `None` for this server's local agent.
    pub(crate) address: Option<IpAddr>,
}

/// Authorizes requests from agents.
pub(crate) struct AgentAccess {
    server: Arc<ServerCore>,
    audit: OnceLock<Arc<dyn AuditSink>>,
}

impl AgentAccess {
    pub(crate) fn new(server: Arc<ServerCore>) -> Self {
        Self {
            server,
            audit: OnceLock::new(),
        }
    }

    /// Sets the audit log for registrations.
    pub(crate) fn attach_audit(&self, audit: Arc<dyn AuditSink>) {
        // This is called only once, right after startup, so `set` cannot fail.
        let _ = self.audit.set(audit);
    }

    /// Resolves the token with the given secret hash, or the anonymous token if the hash is empty. Returns `None` if
    /// the token does not exist.
    pub(crate) async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadFailure> {
        let tokens = &self.server.tokens;
        if let Some(token) = tokens.resolve(secret_hash) {
            return Ok(Some(token));
        }
        self.catch_up().await?;
        // In a new cluster, the initial tokens are created shortly after the leader is elected.
        if !self.server.state().acl_initialized() {
            crate::leader::wait_for_first_tokens(&self.server).await;
        }
        Ok(tokens.resolve(secret_hash))
    }

    /// Returns the permissions of the token with the given secret, or of the anonymous token if the secret is empty.
    pub(crate) async fn permissions(&self, secret: &str) -> Result<TokenPermissions, ReadFailure> {
        let known = self.server.tokens.permissions(secret);
        if !known.is_unknown() {
            return Ok(known);
        }
        self.catch_up().await?;
        Ok(self.server.tokens.permissions(secret))
    }

    /// Waits until this server has applied every token and row that was committed before this call.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadFailure> {
        self.server.barrier().await?;
        let created = async {
            while !self.server.state().acl_initialized() {
                tokio::time::sleep(FIRST_TOKENS_INTERVAL).await;
            }
        };
        // Ignore a timeout: if the ACL tables are still missing, the token is reported as unknown.
        let _ = tokio::time::timeout(FIRST_TOKENS_TIMEOUT, created).await;
        Ok(())
    }

    /// Writes an agent's registration or deregistration if the token with the given secret has the required
    /// permissions.
    pub(crate) async fn register(
        &self,
        command: Command,
        secret: &str,
        agent: RegisteringAgent<'_>,
    ) -> Result<v1::Outcome, WriteFailure> {
        let audit = self.audit.get();
        if audit.is_none() && !self.server.tokens.is_enabled() {
            return self.server.write(command).await;
        }
        if let Some(why) = audit.and_then(|audit| audit.refuses()) {
            return Err(WriteFailure::DiskFull(why));
        }
        let begun = self.server.clock.monotonic();
        let audited = audit.map(|audit| (audit, AuditedRegistration::of(&command, agent)));
        let acl_index = self
            .server
            .tokens
            .is_enabled()
            .then(|| self.server.state().acl_index());
        let mut check = self.check(&command, secret).await?;
        self.note_default(&command, secret, agent);
        let mut written = self.write_checked(command.clone(), &check, acl_index).await;
        if matches!(&written, Err(WriteFailure::Denied(why)) if why == RIGHTS_OUTDATED) {
            self.server
                .barrier()
                .await
                .map_err(WriteFailure::not_proposed)?;
            check = self.check(&command, secret).await?;
            written = self.write_checked(command, &check, None).await;
        }
        if let Some((audit, registration)) = audited {
            let took = self.server.clock.monotonic().saturating_sub(begun);
            if let Some(event) = registration.event(&check, &written, took) {
                audit.record(event);
            }
        }
        written
    }

    /// Reports the command if only the default ACL policy allows it.
    fn note_default(&self, command: &Command, secret: &str, agent: RegisteringAgent<'_>) {
        let state = self.server.state();
        let tokens = &self.server.tokens;
        let write = AclAccess::Write;
        tokens.note_default(secret, agent.address, write, |permissions| {
            let right = missing_permission(permissions, &state, command)?;
            Some((right.resource, right.name))
        });
    }

    async fn check(
        &self,
        command: &Command,
        secret: &str,
    ) -> Result<RegistrationCheck, WriteFailure> {
        let check = || {
            let permissions = self.server.tokens.permissions(secret);
            RegistrationCheck::new(permissions, &self.server.state(), command)
        };
        let first = check();
        if matches!(first.verdict, RegistrationVerdict::Allowed) {
            return Ok(first);
        }
        self.catch_up().await.map_err(WriteFailure::not_proposed)?;
        Ok(check())
    }

    async fn write_checked(
        &self,
        command: Command,
        check: &RegistrationCheck,
        acl_index: Option<u64>,
    ) -> Result<v1::Outcome, WriteFailure> {
        match &check.verdict {
            RegistrationVerdict::Allowed => {
                let accessor = check.permissions.token().map(|token| &token.accessor_id);
                let accessor = accessor.map_or("", String::as_str);
                self.server
                    .write_checked(command, accessor, acl_index)
                    .await
            }
            RegistrationVerdict::NothingToRemove => Ok(v1::Outcome {
                index: self.server.state().index().get(),
                result: Some(v1::outcome::Result::Unit(v1::Unit {})),
            }),
            RegistrationVerdict::Denied(why) => Err(WriteFailure::Denied(why.clone())),
        }
    }
}
