//! Access control for agents: their registrations, and the lookup of tokens.
//!
//! A token, its rights, or the rows that a registration changes may be newer than this server's state. Before anything
//! is refused, the server therefore catches up with the leader and checks again.
//!
//! Owns: these two steps, and the audit events of registrations.
//! Never: checks other writes. The HTTP API does that, before it calls [`crate::Server::write_as`].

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
    AuditedRegistration, RegistrationCheck, RegistrationVerdict, missing_right,
};
use crate::error::{ReadFailure, WriteFailure};
use crate::server_core::ServerCore;
use crate::token_permissions::TokenPermissions;
use crate::writes::RIGHTS_OUTDATED;

/// Maximum wait for the first tokens of a new cluster. Its leader creates them a moment after the election.
const FIRST_TOKENS_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_TOKENS_INTERVAL: Duration = Duration::from_millis(20);

/// The agent that a registration comes from.
#[derive(Clone, Copy)]
pub(crate) struct RegisteringAgent<'a> {
    pub(crate) node: &'a str,
    /// `None`: this server's own agent.
    pub(crate) address: Option<IpAddr>,
}

/// Checks what agents may do on this server.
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
        // Called once, right after the start.
        let _ = self.audit.set(audit);
    }

    /// The rules of the token whose secret has this hash; empty: of the anonymous token. `None`: there is no such
    /// token.
    pub(crate) async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadFailure> {
        let tokens = &self.server.tokens;
        if let Some(token) = tokens.resolve(secret_hash) {
            return Ok(Some(token));
        }
        self.catch_up().await?;
        // In a new cluster, the leader is there a moment before its first tokens.
        if !self.server.state().acl_initialized() {
            crate::leader::wait_for_first_tokens(&self.server).await;
        }
        Ok(tokens.resolve(secret_hash))
    }

    /// The permissions of the token with this secret; empty: of the anonymous token.
    pub(crate) async fn permissions(&self, secret: &str) -> Result<TokenPermissions, ReadFailure> {
        let known = self.server.tokens.permissions(secret);
        if !known.is_unknown() {
            return Ok(known);
        }
        self.catch_up().await?;
        Ok(self.server.tokens.permissions(secret))
    }

    /// Waits until this server knows every token and every row that existed before this call.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadFailure> {
        self.server.barrier().await?;
        let created = async {
            while !self.server.state().acl_initialized() {
                tokio::time::sleep(FIRST_TOKENS_INTERVAL).await;
            }
        };
        // Without ACL tables, the token is unknown.
        let _ = tokio::time::timeout(FIRST_TOKENS_TIMEOUT, created).await;
        Ok(())
    }

    /// Writes an agent's registration or deregistration, if the token with this secret has the rights for it.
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

    /// Reports a right that the token has only by the default policy.
    fn note_default(&self, command: &Command, secret: &str, agent: RegisteringAgent<'_>) {
        let state = self.server.state();
        let tokens = &self.server.tokens;
        let write = AclAccess::Write;
        tokens.note_default(secret, agent.address, write, |permissions| {
            let right = missing_right(permissions, &state, command)?;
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
