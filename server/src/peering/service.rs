//! gRPC service that the accepting side of a peering (the cluster that generated the token) provides to the peer's
//! servers.
//!
//! Callers are authenticated by their secret. The service does not reveal whether a peering exists to unauthenticated
//! callers, except that it reports a deleted peering so that the peer terminates it too.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use weft_identity::enrolment::secret_hash;
use weft_proto::v1;
use weft_proto::v1::PeeringStage;
use weft_proto::v1::peer_message::Message;

use super::ServerPeerings;
use super::records::{PeeringWriteError, is_usable, peering_by_id};
use super::session::{OUTGOING_MAX, RETRY_PAUSE, SessionEnd, message};

/// Timeout for the first message on a connection.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_USED: &str = "the token was already used, or a newer token has replaced it: generate a new token with `weft peering generate-token`";

/// The gRPC service that peers call.
pub(super) struct PeerRpcService(pub(super) Arc<ServerPeerings>);

/// Error returned when a peer's request is rejected.
#[derive(Debug)]
enum PeeringRefusal {
    Secret(&'static str),
    Write(PeeringWriteError),
}

impl From<PeeringWriteError> for PeeringRefusal {
    fn from(why: PeeringWriteError) -> Self {
        Self::Write(why)
    }
}

impl From<PeeringRefusal> for Status {
    fn from(refusal: PeeringRefusal) -> Self {
        match refusal {
            PeeringRefusal::Secret(why) => Self::permission_denied(why),
            PeeringRefusal::Write(PeeringWriteError::Refused(why)) => {
                Self::failed_precondition(why)
            }
            PeeringRefusal::Write(PeeringWriteError::Deleted) => Self::not_found(DELETED),
            // Return `Unavailable` so that the peer tries another server.
            PeeringRefusal::Write(why) => Self::unavailable(why.to_string()),
        }
    }
}

const DELETED: &str = "the peering does not exist in this cluster any more";

impl ServerPeerings {
    /// Authenticates a peer and returns its peering. Catches up with the leader before rejecting an unknown peering or
    /// secret.
    async fn accepting_peering(&self, id: &str, secret: &str) -> Result<v1::Peering, Status> {
        let hash = secret_hash(secret.as_bytes());
        let find = || {
            let found = peering_by_id(&self.core.state(), id);
            found.filter(|peering| !peering.dials && is_usable(peering))
        };
        let mut found = find();
        if found.as_ref().is_none_or(|one| one.secret_hash != hash) {
            self.newest_state().await?;
            found = find();
        }
        let found = found.ok_or_else(|| Status::not_found(DELETED))?;
        if found.secret_hash != hash {
            let text = "the secret of this connection is not valid any more: a newer token was used. Establish the peering again";
            return Err(Status::permission_denied(text));
        }
        Ok(v1::Peering::clone(&found))
    }

    async fn newest_state(&self) -> Result<(), Status> {
        let fresh = self.core.barrier().await;
        fresh
            .map(drop)
            .map_err(|why| Status::unavailable(why.to_string()))
    }

    /// Exchanges a token's one-time secret for the connection secret.
    async fn exchange_secret(
        &self,
        request: &v1::PeerEstablishRequest,
    ) -> Result<(), PeeringRefusal> {
        let [token, connection] = [&request.token_secret, &request.connection_secret]
            .map(|secret| secret_hash(secret.as_bytes()));
        let current = peering_by_id(&self.core.state(), &request.peer_id);
        let is_known = current.is_some_and(|current| {
            current.token_hash == token || current.secret_hash == connection
        });
        if !is_known || request.connection_secret.is_empty() {
            return Err(PeeringRefusal::Secret(TOKEN_USED));
        }
        self.check_trust_domain(&request.peer_id, &request.trust_domain)?;
        self.update(&request.peer_id, |peering| {
            if peering.dials || !is_usable(peering) {
                return Err(PeeringRefusal::Secret(TOKEN_USED));
            }
            // This is a retry after a lost reply, so there is nothing to change.
            if peering.secret_hash == connection && peering.peer_id == request.id {
                return Ok(());
            }
            if peering.token_hash != token {
                return Err(PeeringRefusal::Secret(TOKEN_USED));
            }
            peering.token_hash.clear();
            peering.secret_hash = connection.clone();
            peering.peer_id.clone_from(&request.id);
            peering.trust_domain.clone_from(&request.trust_domain);
            peering.set_stage(PeeringStage::Establishing);
            Ok(())
        })
        .await
    }

    /// Runs the session for an incoming peer connection.
    async fn serve_peer(
        self: Arc<Self>,
        peering: v1::Peering,
        incoming: Streaming<v1::PeerMessage>,
        outgoing: mpsc::Sender<v1::PeerMessage>,
    ) {
        let id = peering.id.clone();
        let end = self.run_session(peering, incoming.boxed(), outgoing).await;
        if end == SessionEnd::Terminated {
            self.mark_terminated(&id).await;
        }
    }

    /// Records that the peer has deleted the peering. The leader then removes what was imported.
    pub(super) async fn mark_terminated(&self, id: &str) {
        let marked = self.update(id, |peering| {
            if is_usable(peering) {
                peering.set_stage(PeeringStage::Terminated);
                peering.secret_hash.clear();
                peering.token_hash.clear();
                peering.sealed_secret.clear();
                peering.gateways.clear();
            }
            Ok(())
        });
        match marked.await {
            Ok(()) | Err(PeeringWriteError::Deleted) => {}
            // The next connection attempt detects the deletion again and retries this write.
            Err(why) => {
                tracing::warn!(peering.id = %id, error = %why, "could not record that a peer has deleted the peering");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[tonic::async_trait]
impl v1::peers_server::Peers for PeerRpcService {
    type ExchangeStream = BoxStream<'static, Result<v1::PeerMessage, Status>>;

    async fn establish(
        &self,
        request: Request<v1::PeerEstablishRequest>,
    ) -> Result<Response<v1::PeerEstablishReply>, Status> {
        let request = request.into_inner();
        self.0.newest_state().await?;
        self.0.exchange_secret(&request).await?;
        tracing::info!(peering.id = %request.peer_id, peer.trust_domain = %request.trust_domain, "a peer has used its token");
        Ok(Response::new(v1::PeerEstablishReply {}))
    }

    async fn exchange(
        &self,
        request: Request<Streaming<v1::PeerMessage>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut incoming = request.into_inner();
        let first = tokio::time::timeout(GREETING_TIMEOUT, incoming.next()).await;
        let Ok(Some(Ok(v1::PeerMessage {
            message: Some(Message::Greeting(greeting)),
        }))) = first
        else {
            return Err(Status::invalid_argument("the connection has no greeting"));
        };
        let peerings = &self.0;
        let peering = peerings
            .accepting_peering(&greeting.peer_id, &greeting.secret)
            .await?;
        let facts = greeting.facts.unwrap_or_default();
        peerings
            .accept_facts(&peering.id, &greeting.id, &facts)
            .await
            .map_err(PeeringRefusal::from)?;
        let peering = v1::Peering {
            peer_id: greeting.id,
            ..peering
        };
        let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
        let greeting = message(Message::Greeting(peerings.greeting(&peering, "")));
        // The channel was just created, so it cannot be full.
        let _ = outgoing.try_send(greeting);
        tokio::spawn(peerings.clone().serve_peer(peering, incoming, outgoing));
        Ok(Response::new(ReceiverStream::new(messages).map(Ok).boxed()))
    }

    async fn probe(
        &self,
        request: Request<v1::PeerProbeRequest>,
    ) -> Result<Response<v1::PeerProbeReply>, Status> {
        let request = request.into_inner();
        let peering = self
            .0
            .accepting_peering(&request.peer_id, &request.connection_secret);
        let problem = match peering.await {
            Ok(_) => String::new(),
            Err(status) => status.message().to_owned(),
        };
        Ok(Response::new(v1::PeerProbeReply {
            clock_millis: self.0.core.clock.wall().get(),
            problem,
        }))
    }
}
