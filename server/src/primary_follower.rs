//! Server-side support for replication from the primary datacenter to a secondary datacenter.
//!
//! The agent makes the requests to the primary. This module applies the CA updates and makes the replication status
//! available on every server.

use std::time::Duration;

use futures::future::BoxFuture;
use weft_catalog::{TableTopic, TopicSet, WatchTopic};
use weft_proto::v1;
use weft_raft::RaftRole;

use crate::ca::IntermediateRequest;
use crate::error::ServerError;
use crate::forward::PeerCallError;
use crate::server::Server;

/// Timeout for requesting the replication status from the leader.
const REPORT_LIMIT: Duration = Duration::from_secs(5);

impl Server {
    /// Returns `true` if this is a secondary datacenter.
    #[must_use]
    pub fn is_secondary(&self) -> bool {
        self.parts.core.config.primary_datacenter.is_some()
    }

    /// Builds a CSR for this datacenter's CA if it needs a new certificate. `primary` is the CA row of the primary
    /// datacenter.
    ///
    /// On failure, returns a human-readable message and changes nothing.
    pub fn request_intermediate<'a>(
        &'a self,
        primary: &'a v1::MeshCa,
    ) -> BoxFuture<'a, Result<Option<IntermediateRequest>, String>> {
        Box::pin(async move {
            let request = self.parts.ca.request_intermediate(primary).await;
            request.map_err(|why| why.text)
        })
    }

    /// Copies the CA roots of the primary datacenter, and installs the newly signed intermediate if `signed` is set.
    /// Must be called on the leader.
    ///
    /// On failure, returns a human-readable message and changes nothing.
    pub fn follow_primary_ca<'a>(
        &'a self,
        primary: &'a v1::MeshCa,
        signed: Option<(IntermediateRequest, v1::CaIntermediate)>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let followed = self.parts.ca.follow_primary(primary, signed).await;
            followed.map_err(|why| why.text)
        })
    }

    /// Resolves the next time a snapshot is restored.
    pub fn until_restored(&self) -> BoxFuture<'_, ()> {
        let epoch = self.state().restore_epoch();
        Box::pin(async move {
            // Watching any topic works, because a restore notifies all topics.
            let mut topics = TopicSet::default();
            topics.add(WatchTopic::Table(TableTopic::Operator));
            loop {
                let changed = self.hub().watch(&topics);
                if self.state().restore_epoch() != epoch {
                    return;
                }
                changed.await;
            }
        })
    }

    /// Stores the status of replication from the primary datacenter.
    pub fn set_replication(&self, report: v1::ReplicationReport) {
        *self.parts.core.replication.lock() = report;
    }

    /// Returns the leader's status of replication from the primary datacenter.
    ///
    /// Returns [`ServerError`] if the leader does not respond.
    pub fn replication(&self) -> BoxFuture<'_, Result<v1::ReplicationReport, ServerError>> {
        Box::pin(async move {
            let core = &self.parts.core;
            if core.status().role == RaftRole::Leader {
                return Ok(core.replication.lock().clone());
            }
            let address = core.leader_address().ok_or(ServerError::NoLeader)?;
            let request = v1::ReplicationReportRequest {};
            let reply = core
                .forwarder
                .call(&address, REPORT_LIMIT, async move |mut client| {
                    client.replication(request).await
                });
            reply.await.map_err(|cause| match cause {
                PeerCallError::NotSent(_) => ServerError::NoLeader,
                PeerCallError::Unknown(why) => ServerError::Failed(why),
            })
        })
    }
}
