//! Renews an enrolled agent's certificate. Renewal happens well before expiry, when the cluster CA changes, and when
//! the machine rejoins after the servers have garbage-collected its ACL token.
//!
//! The old certificate is used until the new certificate is on disk. The private key is not rotated, because an
//! attacker who has the old key could renew the certificate anyway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use anyhow::{Context as _, bail};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, TokenSlot};
use weft_config::RuntimeConfig;
use weft_gossip::Gossip;
use weft_identity::cluster_ca::certificates;
use weft_identity::tls::issuer_among;
use weft_identity::{SealingKey, TlsContext, files, pki};
use weft_proto::clock::{Clock, rfc3339};
use weft_proto::v1::{self, enrol_reply::Answer};

use super::super::tls::ConfiguredTls;
use super::first_certificate::request_certificate;
use super::machine_token::{LocalRegistration, MachineToken};
use super::{IdentityFiles, ca_tag};
use crate::role::server_discovery;

/// Minimum delay between renewal attempts.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum delay between renewal attempts.
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(15);

/// Upper bound on the lifetime used to schedule a renewal, so that the grant in the certificate is renewed within 30
/// days.
const LIFETIME_SECONDS_MAX: i64 = 60 * 86_400;

/// Per-member width of the window over which the agents' renewals are spread after a CA change.
const SPREAD_MILLIS_PER_MEMBER: u64 = 10;

/// Renews the certificate of an enrolled agent while it runs.
pub(crate) struct CertificateRenewal {
    files: IdentityFiles,
    token: MachineToken,
    context: Arc<TlsContext>,
    tls: ConfiguredTls,
    access: AccessControl,
    gossip: Arc<Gossip>,
    clock: Arc<dyn Clock>,
    node: String,
    datacenter: String,
    /// Per-agent seed for jitter, so that agents do not all renew at the same time.
    seed: u64,
    expires: Gauge<i64, AtomicI64>,
}

impl CertificateRenewal {
    /// Returns `None` if the agent's certificate did not come from a join token.
    pub(crate) fn new(
        config: &RuntimeConfig,
        sealing: &SealingKey,
        tls: &ConfiguredTls,
        gossip: &Arc<Gossip>,
        access: &AccessControl,
        clock: Arc<dyn Clock>,
        seed: u64,
    ) -> Option<Self> {
        let files = IdentityFiles::below(config.data_dir.as_deref()?, sealing);
        if config.tls.internal_rpc.cert_file.as_ref() != Some(&files.certificate) {
            return None;
        }
        Some(Self {
            token: MachineToken::read(&files),
            files,
            context: tls.rpc_context()?,
            tls: tls.clone(),
            gossip: gossip.clone(),
            access: access.clone(),
            clock,
            node: config.node.name.clone(),
            datacenter: config.datacenter.clone(),
            seed,
            expires: Gauge::default(),
        })
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "weft_join_certificate_expires_seconds",
            "When the agent's own certificate expires, in Unix time",
            self.expires.clone(),
        );
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(self, local: LocalRegistration, stop: CancellationToken) {
        tokio::join!(
            self.keep_renewed(&stop),
            stop.run_until_cancelled(self.follow_token(local))
        );
    }

    /// Monitors the machine's ACL token. Waits for a server to be discovered first, to avoid a token resolution warning
    /// on every startup.
    async fn follow_token(&self, local: LocalRegistration) {
        const PAUSE: Duration = Duration::from_millis(50);
        const WAIT_MAX: Duration = Duration::from_secs(2);
        let joined = async {
            while self.gossip.servers().is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
            // Give the connection pool time to process the same gossip event.
            tokio::time::sleep(PAUSE).await;
        };
        // If no server is found in time, continue with the persisted permissions.
        let _ = tokio::time::timeout(WAIT_MAX, joined).await;
        self.token.follow(&self.access, local).await;
    }

    /// Waits until the machine's ACL token has been deleted and the certificate contains a grant that can restore the
    /// token.
    async fn until_token_is_missing(&self) {
        loop {
            self.token.missing.notified().await;
            if self
                .context
                .own_certificate()
                .is_some_and(|own| !own.grant.is_empty())
            {
                return;
            }
        }
    }

    async fn keep_renewed(&self, stop: &CancellationToken) {
        let mut failures = 0;
        let mut followed = BTreeSet::new();
        loop {
            let tags = tokio::select! {
                () = stop.cancelled() => return,
                tags = self.until_due(&mut followed) => tags,
                () = self.until_token_is_missing() => self.server_tags(),
            };
            match self.renew().await {
                Ok(()) => {
                    failures = 0;
                    followed = tags;
                    tracing::info!(node.name = %self.node, "the agent's certificate was renewed");
                    if self.time_until_renewal().is_zero() {
                        // A new certificate can only be due for renewal if a clock is wrong. Renewing again would not
                        // help, so back off.
                        let now = rfc3339(self.clock.wall());
                        tracing::warn!(reason = "clock.skew", clock = %now, "the agent's new certificate is due for renewal immediately: the clock of this machine, or that of the servers, is wrong");
                        tokio::select! {
                            () = stop.cancelled() => return,
                            () = tokio::time::sleep(RETRY_PAUSE_MAX) => {}
                        }
                    }
                }
                Err(cause) => {
                    failures += 1;
                    tracing::warn!(reason = "join.renewal", error = %format!("{cause:#}"), "the agent's certificate could not be renewed; retrying");
                    tokio::select! {
                        () = stop.cancelled() => return,
                        () = tokio::time::sleep(self.retry_pause(failures)) => {}
                    }
                }
            }
        }
    }

    /// Returns the start and end of the certificate's validity period in Unix seconds, and updates the expiry metric.
    fn validity(&self) -> Option<(i64, i64)> {
        let facts = self.context.own_certificate()?;
        self.expires.set(facts.not_after);
        Some((facts.not_before, facts.not_after))
    }

    /// Returns the time until the next renewal, or zero if renewal is due. Renewal is scheduled between one third and
    /// one half of the certificate's lifetime.
    fn time_until_renewal(&self) -> Duration {
        let Some((from, to)) = self.validity() else {
            return Duration::ZERO;
        };
        let now = i64::try_from(self.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        let backdated = i64::try_from(pki::BACKDATED.as_secs()).unwrap_or_default();
        let from = from.saturating_add(backdated);
        let lifetime = to.saturating_sub(from).clamp(0, LIFETIME_SECONDS_MAX);
        let spread = i64::try_from(self.seed % 1_000).unwrap_or_default();
        let at = from + lifetime / 3 + lifetime / 6 * spread / 1_000;
        u64::try_from(at.saturating_sub(now)).map_or(Duration::ZERO, Duration::from_secs)
    }

    /// Returns the CA tags of the live servers.
    fn server_tags(&self) -> BTreeSet<String> {
        let tags = server_discovery::live_servers(&self.gossip, &self.datacenter, |server, _| {
            server.tags.get(ca_tag::TAG).cloned()
        });
        tags.into_iter().flatten().collect()
    }

    /// Waits until a renewal is due, or until a server advertises a CA tag that differs from this agent's tag and is
    /// not in `followed`. Returns the servers' CA tags.
    async fn until_due(&self, followed: &mut BTreeSet<String>) -> BTreeSet<String> {
        loop {
            tokio::time::sleep(
                self.time_until_renewal()
                    .clamp(Duration::from_millis(100), ca_tag::CHECK_INTERVAL),
            )
            .await;
            let tags = self.server_tags();
            if self.time_until_renewal().is_zero() {
                return tags;
            }
            if tags.is_subset(followed) {
                continue;
            }
            if tags
                .iter()
                .any(|tag| !followed.contains(tag) && *tag != ca_tag::own_tag(&self.context))
            {
                let members = self.gossip.members().len().max(1) as u64;
                tokio::time::sleep(Duration::from_millis(
                    self.seed % members * SPREAD_MILLIS_PER_MEMBER,
                ))
                .await;
                return tags;
            }
            *followed = tags;
        }
    }

    fn retry_pause(&self, failures: u32) -> Duration {
        let now = i64::try_from(self.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        let left = self.validity().map_or(0, |(_, to)| to.saturating_sub(now));
        let longest = retry_delay(
            Duration::from_secs(u64::try_from(left).unwrap_or_default()),
            failures,
        );
        // Retry quickly at first, because early failures may be transient and an operator may be waiting for a CA
        // replacement to complete.
        longest.min(retry_delay(Duration::ZERO, failures))
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let pem = self
            .files
            .key
            .read()?
            .context("the agent's key is missing")?;
        let public_key = std::str::from_utf8(pem.reveal())
            .ok()
            .and_then(pki::public_key);
        let public_key = public_key.context("the agent's key is damaged")?;
        let request = v1::EnrolRequest {
            node: self.node.clone(),
            datacenter: self.datacenter.clone(),
            public_key: public_key.into(),
            agent_token: self.access.token(TokenSlot::Agent).to_string(),
            machine_token: self.token.secret.reveal().clone(),
            uses_grants: true,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            ..v1::EnrolRequest::default()
        };
        let mut why = "no server is known".to_owned();
        for server in self.servers() {
            match request_certificate(&server, &self.context, &request).await {
                Ok(Answer::Enrolled(enrolled)) => match self.keep(&enrolled) {
                    Ok(()) => return Ok(()),
                    Err(cause) => why = format!("{server}: {cause:#}"),
                },
                Ok(Answer::Refused(refused)) => {
                    why = format!("{server}: {} ({})", refused.message, refused.reason);
                }
                Err(cause) => why = format!("{server}: {cause:#}"),
            }
        }
        bail!(
            "{why}; if the certificate expired more than 90 days ago, or the CA or the gossip key was replaced meanwhile, this machine needs a new token (`weft join-token create`)"
        )
    }

    fn keep(&self, enrolled: &v1::Enrolled) -> anyhow::Result<()> {
        let chain = certificates([&enrolled.certificate_chain]);
        let roots = certificates([&enrolled.ca]);
        // Validate the certificate before saving it, because invalid files would prevent the next startup.
        issuer_among(&chain, &roots, Some(self.clock.wall()))
            .context("the new certificate is not valid by this machine's clock")?;
        files::write(&self.files.ca, enrolled.ca.as_bytes(), 0o600)?;
        files::write(
            &self.files.certificate,
            enrolled.certificate_chain.as_bytes(),
            0o600,
        )?;
        self.tls.refresh()?;
        self.validity();
        Ok(())
    }

    /// Returns the servers' RPC addresses, live servers first. The order is rotated per agent to spread the load.
    fn servers(&self) -> Vec<String> {
        let mut servers = server_discovery::reported_servers(&self.gossip, &self.datacenter);
        if let Some(first) = self.seed.checked_rem(servers.alive.len() as u64) {
            servers
                .alive
                .rotate_left(usize::try_from(first).unwrap_or_default());
        }
        let all = servers.alive.into_iter().chain(servers.failed);
        all.map(|server| server.address).collect()
    }
}

/// Returns the retry delay after `failures` consecutive failures, where `left` is the time until the certificate
/// expires.
///
/// Before expiry, the delay is a twentieth of `left`, which allows enough attempts without overloading the servers.
/// After expiry, the delay grows exponentially, because attempts are no longer urgent and each costs a server a TLS
/// handshake.
fn retry_delay(left: Duration, failures: u32) -> Duration {
    let pause = match left {
        Duration::ZERO => RETRY_PAUSE_MIN * 2_u32.saturating_pow(failures.min(16)),
        left => left / 20,
    };
    pause.clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_shrinks_before_expiry_and_backs_off_after() {
        let at = Duration::from_secs;
        assert_eq!(retry_delay(at(2_000), 1), at(100));
        assert_eq!(retry_delay(at(5), 9), RETRY_PAUSE_MIN);
        assert_eq!(retry_delay(at(0), 1), at(2));
        assert_eq!(retry_delay(at(0), 50), RETRY_PAUSE_MAX);
    }
}
