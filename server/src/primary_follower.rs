//! What a server of a secondary datacenter does for the task that follows the primary one.
//!
//! Owns: the report about that task, which every server can show.
//! Never: reaches another datacenter; the agent does.

use std::time::Duration;

use futures::future::BoxFuture;
use weft_catalog::{TableTopic, TopicSet, WatchTopic};
use weft_proto::v1;
use weft_raft::RaftRole;

use crate::ca::IntermediateRequest;
use crate::error::ServerError;
use crate::forward::PeerCallError;
use crate::server::Server;

/// Timeout of the question to the leader.
const REPORT_LIMIT: Duration = Duration::from_secs(5);

impl Server {
    /// Whether this datacenter follows a primary one.
    #[must_use]
    pub fn is_secondary(&self) -> bool {
        self.parts.core.config.primary_datacenter.is_some()
    }

    /// A request for the certificate of this datacenter's CA, if it needs a new one. `primary`: the CA of the primary
    /// datacenter.
    ///
    /// Errors: the reason, for people. Nothing changed.
    pub fn request_intermediate<'a>(
        &'a self,
        primary: &'a v1::MeshCa,
    ) -> BoxFuture<'a, Result<Option<IntermediateRequest>, String>> {
        Box::pin(async move {
            let request = self.parts.ca.request_intermediate(primary).await;
            request.map_err(|why| why.text)
        })
    }

    /// Takes over the CA roots of the primary datacenter, with the certificate that it has signed if there is a new one.
    /// Leader only.
    ///
    /// Errors: the reason, for people. Nothing changed.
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

    /// Resolves when a snapshot has been restored since this call.
    pub fn until_restored(&self) -> BoxFuture<'_, ()> {
        let epoch = self.state().restore_epoch();
        Box::pin(async move {
            // A restore notifies every topic.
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

    /// Sets how this server follows the primary datacenter.
    pub fn set_replication(&self, report: v1::ReplicationReport) {
        *self.parts.core.replication.lock() = report;
    }

    /// How the leader follows the primary datacenter.
    ///
    /// Errors: [`ServerError`] if the leader does not answer.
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
