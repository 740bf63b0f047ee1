//! The leader's handle to the replicated state of one certificate.
//!
//! Every update is a compare-and-swap, so two leaders never continue the same order.

use std::time::Duration;

use weft_base::saturating_millis;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::failure::{AcmeFailure, KeptProgress};
use super::schedule;
use crate::server_core::ServerCore;

/// The state of a certificate. Changes take effect with [`CertificateRecord::save`].
pub(super) struct CertificateRecord<'a> {
    server: &'a ServerCore,
    pub(super) name: String,
    pub(super) state: v1::AcmeState,
}

impl<'a> CertificateRecord<'a> {
    pub(super) fn new(server: &'a ServerCore, entry: &ParsedConfigEntry) -> Self {
        Self {
            server,
            name: entry.name.clone(),
            state: entry.acme.as_deref().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.server.clock.wall().get()
    }

    /// Stores the state, unless it was changed since it was read.
    pub(super) async fn save(&mut self) -> Result<(), AcmeFailure> {
        let elsewhere =
            |why: String| AcmeFailure::new("acme.changed", why, KeptProgress::Superseded);
        let command = v1::AcmeCommand {
            name: self.name.clone(),
            expect_modify_index: self.state.modify_index,
            wanted: Some(self.state.clone()),
        };
        let outcome = self.server.propose(Command::Acme(command)).await;
        let outcome = outcome.map_err(|why| elsewhere(why.to_string()))?;
        match outcome.result {
            Some(v1::outcome::Result::Applied(true)) => {
                self.state.modify_index = outcome.index;
                Ok(())
            }
            Some(v1::outcome::Result::Refusal(refusal)) => Err(elsewhere(refusal.message)),
            _ => Err(elsewhere(
                "the certificate was changed meanwhile".to_owned(),
            )),
        }
    }

    /// Stores the next retry time before an attempt starts. If this server crashes before storing the outcome, the next
    /// leader backs off as if the attempt had failed. This prevents creating accounts and orders in a tight loop.
    pub(super) async fn reserve(&mut self) -> Result<(), AcmeFailure> {
        let failures = self.state.failures.saturating_add(1);
        self.state.retry_at_millis = self.after_pause(failures, None);
        self.save().await
    }

    /// Stores a new certificate and clears the completed order.
    pub(super) async fn complete(
        &mut self,
        certificate: v1::AcmeIssuedCertificate,
    ) -> Result<(), AcmeFailure> {
        self.state = v1::AcmeState {
            renew_at_millis: schedule::renewal_time(
                certificate.not_before_millis,
                certificate.not_after_millis,
            ),
            certificate: Some(certificate),
            account: self.state.account.take(),
            modify_index: self.state.modify_index,
            ..v1::AcmeState::default()
        };
        self.save().await
    }

    /// Stores the failure and the time of the next attempt. Returns `false` if nothing new was recorded.
    pub(super) async fn fail(&mut self, failure: &AcmeFailure) -> Result<bool, AcmeFailure> {
        let state = &mut self.state;
        match failure.kept {
            KeptProgress::Superseded => return Ok(false),
            KeptProgress::Waiting if state.reason == failure.reason => return Ok(false),
            KeptProgress::Waiting | KeptProgress::Order => {}
            KeptProgress::Account => state.order = None,
            KeptProgress::Nothing => {
                state.order = None;
                state.account = None;
            }
        }
        failure.reason.clone_into(&mut state.reason);
        state.message.clone_from(&failure.message);
        if failure.kept == KeptProgress::Waiting {
            state.retry_at_millis = 0;
        } else {
            state.failures = state.failures.saturating_add(1);
            let failures = state.failures;
            self.state.retry_at_millis = self.after_pause(failures, failure.retry_after);
        }
        self.save().await?;
        Ok(true)
    }

    fn after_pause(&self, failures: u32, requested: Option<Duration>) -> u64 {
        let pause = schedule::pause(failures).max(requested.unwrap_or_default());
        let pause = saturating_millis(pause);
        self.now().saturating_add(pause)
    }
}
