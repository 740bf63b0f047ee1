//! Holds the lease that keeps the sidecar's node in the catalog, and the token that the lease needs.
//!
//! After the start, no failure ends the sidecar: it keeps serving, and retries until the servers accept it again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use prost::Message as _;
use weft_acl::{AccessControl, TokenSlot};
use weft_base::{Backoff, saturating_millis};
use weft_discovery::DiscoveryContext;
use weft_local::LocalState;
use weft_proto::v1;
use weft_server::sidecar_protocol::{
    ClusterPolicies, LEASE_PATH, LOGOUT_PATH, LeaseReply, LeaseRequest,
};

use super::login::obtain_token;
use super::servers::{RequestFailure, ServerLink};
use super::settings::{SidecarCredential, SidecarSettings};
use super::status::SidecarHealth;

/// Number of renewals within the duration of a lease, so that several renewals can fail.
const RENEWALS_PER_LEASE: u32 = 6;
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_millis(250);

/// The lease and the token of a sidecar.
pub(super) struct SidecarLease<'a> {
    settings: &'a SidecarSettings,
    link: ServerLink,
    node: v1::Node,
    cloud: &'a DiscoveryContext,
    health: Arc<SidecarHealth>,
    /// False until a token is obtained, and after the servers have rejected it.
    has_token: bool,
    /// Monotonic time at which to obtain the next token.
    refresh_at: Option<Duration>,
}

impl<'a> SidecarLease<'a> {
    pub(super) const fn new(
        settings: &'a SidecarSettings,
        link: ServerLink,
        node: v1::Node,
        cloud: &'a DiscoveryContext,
        health: Arc<SidecarHealth>,
    ) -> Self {
        Self {
            settings,
            link,
            node,
            cloud,
            health,
            has_token: false,
            refresh_at: None,
        }
    }

    /// Obtains a token unless the current token is still accepted. If the token is only about to expire, a failure is
    /// logged, and the token remains in use.
    pub(super) async fn log_in(&mut self) -> Result<(), RequestFailure> {
        let now = self.cloud.clock.monotonic();
        if self.has_token && self.refresh_at.is_none_or(|at| now < at) {
            return Ok(());
        }
        let credential = &self.settings.credential;
        let token = match obtain_token(credential, &self.link, &self.node, self.cloud).await {
            Ok(token) => token,
            Err(error) if self.has_token => {
                tracing::warn!(reason = "sidecar.login", %error, "cannot replace the sidecar's token; retrying");
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        // A token that is replaced before its expiry is left to expire, because open streams still use it.
        if !self.has_token {
            self.log_out().await;
        }
        if *self.link.client.agent_token() != **token.secret.reveal() {
            self.link.set_token(token.secret.reveal());
        }
        self.has_token = true;
        self.refresh_at = token.refresh_after.map(|after| now + after);
        Ok(())
    }

    /// Acquires or renews the lease.
    pub(super) async fn renew(&mut self) -> Result<LeaseReply, RequestFailure> {
        let request = LeaseRequest {
            service: self.settings.service.qualified_name(),
            address: self.node.address.clone(),
            lease_millis: saturating_millis(self.settings.lease),
        };
        let body = request.encode_to_vec().into();
        let reply = self.link.request(Method::PUT, LEASE_PATH, None, body).await;
        self.has_token &= !matches!(reply, Err(RequestFailure::Refused(_)));
        LeaseReply::decode(reply?).map_err(|cause| RequestFailure::Unavailable(cause.to_string()))
    }

    /// Renews the lease periodically, and passes new tokens to `access`. `policies` are those of the running proxy.
    /// Never returns.
    pub(super) async fn keep(
        &mut self,
        local: &LocalState,
        access: &AccessControl,
        mut policies: ClusterPolicies,
    ) {
        let interval = (self.settings.lease / RENEWALS_PER_LEASE).min(RENEWAL_INTERVAL_MAX);
        let mut backoff = Backoff::new(FIRST_RETRY, interval);
        let mut logged = None;
        let mut pause = interval;
        loop {
            tokio::time::sleep(pause).await;
            let renewing = async {
                self.log_in().await?;
                let token = self.link.client.agent_token();
                if token != access.token(TokenSlot::Default) {
                    // Only a tokens file can cause an error, and a sidecar has no such file.
                    let _ = access.set_token(TokenSlot::Default, &token);
                }
                self.renew().await
            };
            let renewed = renewing.await;
            self.record(&renewed);
            match renewed {
                Ok(reply) => {
                    if reply.is_new {
                        tracing::warn!(
                            reason = "sidecar.lease_lost",
                            "the servers had no lease for this sidecar; registering again"
                        );
                        local.compare_after_restore();
                    } else if logged.is_some() {
                        tracing::info!("the lease is renewed again");
                    }
                    if std::mem::replace(&mut policies, reply.policies) != reply.policies {
                        tracing::warn!(
                            reason = "sidecar.policies",
                            "the default policies of the servers have changed; restart this sidecar to apply them"
                        );
                    }
                    logged = None;
                    backoff.reset();
                    pause = interval;
                }
                Err(error) => {
                    // Log only a change between the kinds of failure, because the text names a different server each time.
                    let kind = Some(std::mem::discriminant(&error));
                    if std::mem::replace(&mut logged, kind) != kind {
                        log_failure(&error);
                    }
                    pause = backoff.fail();
                }
            }
        }
    }

    fn record(&self, renewed: &Result<LeaseReply, RequestFailure>) {
        let outcome = match renewed {
            Ok(reply) if reply.is_new => "acquired",
            Ok(_) => "renewed",
            Err(RequestFailure::Refused(_)) => "refused",
            Err(RequestFailure::Unavailable(_)) => "unavailable",
        };
        self.health.count_renewal(outcome);
        if !matches!(renewed, Err(RequestFailure::Unavailable(_))) {
            let is_refused = &self.health.is_refused;
            is_refused.store(renewed.is_err(), Ordering::Relaxed);
        }
    }

    /// Removes the sidecar's node from the catalog, and deletes the token of a login.
    pub(super) async fn release(&self) {
        if self.has_token {
            let released = self
                .link
                .request(Method::DELETE, LEASE_PATH, None, Bytes::new());
            match released.await {
                Ok(_) => tracing::info!("deregistered"),
                Err(error) => {
                    // Keep the token, so that the leader removes it together with the node.
                    return tracing::warn!(reason = "sidecar.release", %error, "cannot deregister; the servers remove this sidecar when its lease expires");
                }
            }
        }
        self.log_out().await;
    }

    async fn log_out(&self) {
        let token = self.link.client.agent_token();
        if token.is_empty() || !matches!(self.settings.credential, SidecarCredential::Login { .. })
        {
            return;
        }
        let request = self
            .link
            .request(Method::POST, LOGOUT_PATH, Some(&token), Bytes::new());
        match request.await {
            Ok(_) => tracing::info!("logged out"),
            // The token is either gone already, or the leader deletes it after the node.
            Err(error) => tracing::debug!(%error, "cannot log out"),
        }
    }
}

fn log_failure(error: &RequestFailure) {
    match error {
        RequestFailure::Refused(_) => {
            tracing::error!(reason = "sidecar.refused", %error, "the servers reject this sidecar; it keeps its last configuration and retries");
        }
        RequestFailure::Unavailable(_) => {
            tracing::warn!(reason = "sidecar.no_servers", %error, "cannot renew the lease; the sidecar keeps serving and retries");
        }
    }
}
