//! Renews a running server's certificate after half of its lifetime.
//!
//! If this server cannot sign the certificate itself, it requests the certificate from another server. Renewal is
//! skipped while the local clock disagrees with the majority of servers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use weft_gossip::Gossip;
use weft_identity::{TlsContext, pki};
use weft_proto::v1;
use weft_proto::v1::enrol_reply::Answer;

use super::ca_tag::CHECK_INTERVAL;
use super::cluster_ca::ClusterCaManager;
use super::first_certificate::request_certificate;
use crate::role::server_discovery;

/// Maximum retry delay after a failed renewal.
const RETRY_SECONDS_MAX: i64 = 3_600;
/// A failed renewal is logged as a warning only within this time before expiry, because many clusters manage their
/// certificates externally.
const WARN_WITHIN_SECONDS: i64 = 30 * 86_400;
/// Time allowed for a new CA record to replicate to the other servers before this server stops trusting the CA used by
/// their connections.
const REPLICATION_TIME: Duration = Duration::from_millis(500);

pub(crate) struct ServerCertificateRenewal {
    pub(crate) ca: ClusterCaManager,
    pub(crate) gossip: Arc<Gossip>,
}

impl ServerCertificateRenewal {
    pub(crate) async fn run(self, context: Arc<TlsContext>) {
        tokio::join!(self.follow_cluster(), self.renew_in_time(&context));
    }

    async fn follow_cluster(&self) {
        let mut logged = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !self.ca.is_outdated() {
                continue;
            }
            tokio::time::sleep(REPLICATION_TIME).await;
            let error = self
                .ca
                .follow_record()
                .await
                .err()
                .map(|cause| format!("{cause:#}"));
            if error.is_some() && error != logged {
                tracing::warn!(
                    reason = "tls.cluster_ca",
                    error,
                    "this server cannot use the CA of its cluster yet"
                );
            }
            logged = error;
        }
    }

    async fn renew_in_time(&self, context: &TlsContext) {
        // Holds the expiry time of the certificate from the last attempt, and the time range during which no retry is
        // made.
        let mut pause = (0, 0..0);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(old) = context.own_certificate() else {
                continue;
            };
            let now = (self.ca.server.clock().wall().get() / 1_000).cast_signed();
            let middle = old
                .not_after
                .midpoint(old.not_before + pki::BACKDATED.as_secs().cast_signed());
            if (old.not_before..middle).contains(&now)
                || (pause.0 == old.not_after && pause.1.contains(&now))
            {
                continue;
            }
            // Other servers' clocks cannot be queried without a valid certificate, so in that case renew without the
            // clock check.
            let is_valid = (old.not_before..old.not_after).contains(&now);
            if !self.ca.server.is_clock_right().await.unwrap_or(!is_valid) {
                continue;
            }
            let left = old.not_after - now;
            pause = (
                old.not_after,
                now..now + (left.abs() / 20).min(RETRY_SECONDS_MAX),
            );
            match self.ca.renew_with(self.new_chain(context)).await {
                Ok(()) => tracing::info!("this server's certificate was renewed"),
                Err(cause) if left < WARN_WITHIN_SECONDS => {
                    tracing::warn!(reason = "tls.certificate_expires", days_left = left / 86_400, error = %format!("{cause:#}"), "this server's certificate expires soon and cannot be renewed; run `weft tls ca signer`, or replace the certificate and reload");
                }
                Err(cause) => {
                    tracing::debug!(error = %format!("{cause:#}"), "this server's certificate was not renewed")
                }
            }
        }
    }

    async fn new_chain(&self, context: &TlsContext) -> anyhow::Result<String> {
        let identity = self
            .ca
            .tls
            .server_identity()
            .context("this server has no data_dir")?;
        match identity.sign_own(self.ca.server.clock().wall()) {
            Ok(chain) => Ok(chain),
            Err(cause) => self
                .request(identity.public_key()?, &context.settings().datacenter)
                .await
                .ok_or(cause),
        }
    }

    /// Requests a certificate from each of the other servers in turn. Returns `None` if no server can sign it.
    async fn request(&self, public_key: Vec<u8>, datacenter: &str) -> Option<String> {
        let context = self.ca.tls.rpc_context()?;
        let own = self.gossip.local();
        let request = v1::EnrolRequest {
            node: own.name.clone(),
            datacenter: datacenter.to_owned(),
            server_proof: self.ca.server.sign_as_member(&public_key)?.into(),
            public_key: public_key.into(),
            build: env!("CARGO_PKG_VERSION").to_owned(),
            ..v1::EnrolRequest::default()
        };
        let servers = server_discovery::reported_servers(&self.gossip, datacenter);
        for server in servers.alive.into_iter().chain(servers.failed) {
            if server.name != own.name
                && let Ok(Answer::Enrolled(enrolled)) =
                    request_certificate(&server.address, &context, &request).await
            {
                return Some(enrolled.certificate_chain);
            }
        }
        None
    }
}
