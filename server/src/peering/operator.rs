//! Operator requests for peerings: generating a token, establishing or deleting a peering, and reading its status.
//!
//! Nothing is written until all fallible steps have succeeded. The HTTP API authorizes the requests.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::join_all;
use tonic::Code;
use weft_catalog::peering::exported_services;
use weft_catalog::{PEERING_MIN_VERSION, ReadTrace};
use weft_cluster::{
    PeeringError, PeeringEstablishRequest, PeeringFinding, PeeringOperator, PeeringStreamStatus,
    PeeringTokenRequest,
};
use weft_identity::Secret;
use weft_identity::enrolment::{new_secret, secret_hash};
use weft_proto::ids::new_uuid;
use weft_proto::v1;
use weft_proto::v1::PeeringStage;
use weft_proto::v1::peering_command::Change;

use super::ServerPeerings;
use super::dial::PeerServers;
use super::dialer::secret_purpose;
use super::records::{PeeringWriteError, all_peerings, imported_names, is_usable, peering_by_name};
use super::status::{newer_status, status_from_reply};
use super::token::{PeeringToken, TokenRemote, check_peer_name, is_host_port};
use crate::error::{ReadFailure, WriteFailure};
use crate::forward::PeerCallError;

/// Maximum time to wait for the deletion of an earlier peering with the same name.
const DELETION_TIMEOUT: Duration = Duration::from_secs(15);
const DELETION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of a call to a peer's server, or to another server of this cluster.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const NO_CA: &str = "the mesh has no certificate authority yet; retry in a moment";
const OLD_SERVERS: &str = "some servers have a version without peering, or the cluster has just started: upgrade all servers and run `weft operator upgrade finalize`, or retry";

impl From<PeeringWriteError> for PeeringError {
    fn from(why: PeeringWriteError) -> Self {
        match why {
            PeeringWriteError::NotWritten(WriteFailure::NoLeader) => Self::NoLeader,
            PeeringWriteError::Refused(why) => Self::Invalid(why),
            other => Self::Failed(other.to_string()),
        }
    }
}

#[async_trait]
impl PeeringOperator for ServerPeerings {
    async fn generate_token(&self, request: PeeringTokenRequest) -> Result<String, PeeringError> {
        let external = &request.server_external_addresses;
        if let Some(wrong) = external.iter().find(|address| !is_host_port(address)) {
            let text = format!("{wrong:?} is not the address of a server: use host:port");
            return Err(PeeringError::Invalid(text));
        }
        let known = self.prepare(&request.peer).await?;
        if known
            .as_ref()
            .is_some_and(|known| known.dials && is_usable(known))
        {
            return Err(PeeringError::Invalid(format!(
                "the peering {:?} was established with a token of the other cluster; use another name, or delete it first",
                request.peer
            )));
        }
        let mut token = self.token_without_secret()?;
        token.manual_server_addresses.clone_from(external);
        if token.addresses().is_empty() {
            let text = "no address for the token: set ports.grpc_tls on the servers, or start a mesh gateway if the config entry mesh has Peering.PeerThroughMeshGateways";
            return Err(PeeringError::Invalid(text.to_owned()));
        }
        let secret = connection_secret()?;
        let expected = known.as_ref().map_or(0, |known| known.modify_index);
        let mut record = usable_or_new(known, &request.peer);
        record.token_hash = secret_hash(secret.reveal().as_bytes());
        if !request.meta.is_empty() {
            record.meta = request.meta;
        }
        token.peer_id.clone_from(&record.id);
        token.establishment_secret.clone_from(secret.reveal());
        self.write(Change::Put(record), Some(expected)).await?;
        // Wait for the port, because it only opens with the first peering and a script may use the token immediately.
        self.port.until_open().await;
        tracing::info!(peering.peer = %request.peer, "generated a peering token");
        Ok(token.text())
    }

    async fn establish(&self, request: PeeringEstablishRequest) -> Result<(), PeeringError> {
        let (token, port) = PeeringToken::parse(&request.token).map_err(PeeringError::Invalid)?;
        let known = self.prepare(&request.peer).await?;
        if known
            .as_ref()
            .is_some_and(|known| !known.dials && is_usable(known))
        {
            return Err(PeeringError::Invalid(format!(
                "a token was generated for the peering {:?} in this cluster, so the other cluster has to establish it; use another name, or delete it first",
                request.peer
            )));
        }
        let domain = port.trust_domain.to_string();
        let same = known.filter(is_usable);
        if same
            .as_ref()
            .is_some_and(|same| same.trust_domain != domain)
        {
            return Err(PeeringError::Invalid(format!(
                "the peering {:?} connects to another cluster; use another name, or delete it first",
                request.peer
            )));
        }
        let mut record = usable_or_new(same, &request.peer);
        self.check_trust_domain(&record.id, &domain)?;
        let secret = connection_secret()?;
        let sealed = self
            .core
            .seal_secret(&secret_purpose(&record.id), secret.reveal());
        record.sealed_secret = sealed.map_err(|why| PeeringError::Failed(why.to_string()))?;
        record.dials = true;
        record.peer_id.clone_from(&token.peer_id);
        record.peer_datacenter.clone_from(&port.datacenter);
        record.trust_domain = domain;
        record.server_addresses = token.addresses().to_vec();
        record.has_external_addresses = !token.manual_server_addresses.is_empty();
        record.server_roots.clone_from(&token.ca);
        record.roots.clone_from(&token.ca);
        record.set_stage(PeeringStage::Establishing);
        if !request.meta.is_empty() {
            record.meta = request.meta;
        }
        let servers = PeerServers {
            name: port,
            roots: token.ca.clone(),
            addresses: record.server_addresses.clone(),
        };
        self.exchange_token(&record, &servers, &token, &secret)
            .await?;
        // Write unconditionally. The exchange has invalidated the previous secret, so this record contains the only
        // valid secret.
        let written = self.write(Change::Put(record), None).await;
        written.map_err(|why| {
            PeeringError::Failed(format!(
                "the other cluster has accepted the token, but this cluster could not store the \
                 peering ({why}): establish it with a new token"
            ))
        })?;
        tracing::info!(peering.peer = %request.peer, peer.trust_domain = %servers.name.trust_domain, "established a peering");
        Ok(())
    }

    async fn delete(&self, peer: &str) -> Result<(), PeeringError> {
        self.newest().await?;
        let Some(known) = peering_by_name(&self.core.state(), peer) else {
            return Ok(());
        };
        let deleting = self.update(&known.id, |peering| {
            peering.set_stage(PeeringStage::Deleting);
            Ok(())
        });
        match deleting.await {
            Ok(()) | Err(PeeringWriteError::Deleted) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }

    async fn streams(&self) -> BTreeMap<String, PeeringStreamStatus> {
        let status = self.core.status();
        let others = status.other_members();
        let others = others.map(|member| {
            let address = self.core.transport.address_of(&member.peer);
            (member.peer.name.clone(), address)
        });
        let others: Vec<(String, String)> = others.collect();
        let calls = others.into_iter();
        let calls = calls.map(|(server, address)| self.streams_of(server, address));
        let mut replies = join_all(calls).await;
        replies.push((self.core.config.node_name.clone(), self.streams.reply()));
        let mut found: BTreeMap<String, PeeringStreamStatus> = BTreeMap::new();
        for (server, reply) in replies {
            for stream in reply.streams {
                let peer = stream.peer.clone();
                let status = status_from_reply(&server, stream);
                let known = found.remove(&peer).unwrap_or_default();
                found.insert(peer, newer_status(status, known));
            }
        }
        let state = self.core.state();
        let all = all_peerings(&state).into_iter();
        let statuses = all.map(|peering| {
            let exported = exported_services(&state, &peering.name);
            let status = PeeringStreamStatus {
                imported: imported_names(&state, &peering.name).into_iter().collect(),
                exported: exported.iter().map(ToString::to_string).collect(),
                ..found.remove(&peering.name).unwrap_or_default()
            };
            (peering.name.clone(), status)
        });
        statuses.collect()
    }

    async fn diagnose(&self, peer: &str) -> Vec<PeeringFinding> {
        self.findings(peer).await
    }
}

impl ServerPeerings {
    /// Returns another server's peering connections, or an empty list if it does not respond.
    async fn streams_of(
        &self,
        server: String,
        address: String,
    ) -> (String, v1::PeeringStreamsReply) {
        let call = self
            .core
            .forwarder
            .call(&address, CALL_TIMEOUT, async move |mut client| {
                client.peering_streams(v1::PeeringStreamsRequest {}).await
            });
        let reply = call.await.unwrap_or_else(|cause| {
            let (PeerCallError::NotSent(why) | PeerCallError::Unknown(why)) = cause;
            tracing::debug!(
                node.name = %server,
                error = %why,
                "a server did not report its connections to peers"
            );
            v1::PeeringStreamsReply::default()
        });
        (server, reply)
    }

    /// Catches up with the leader and returns the peering with this name. If the peering is being deleted, waits for
    /// the deletion to finish.
    async fn prepare(&self, peer: &str) -> Result<Option<v1::Peering>, PeeringError> {
        check_peer_name(peer).map_err(PeeringError::Invalid)?;
        self.newest().await?;
        if self.core.state().cluster_version() < PEERING_MIN_VERSION {
            return Err(PeeringError::Failed(OLD_SERVERS.to_owned()));
        }
        let deadline = self.core.clock.monotonic() + DELETION_TIMEOUT;
        loop {
            let known = peering_by_name(&self.core.state(), peer);
            let is_deleting = |one: &v1::Peering| one.stage() == PeeringStage::Deleting;
            if !known.as_deref().is_some_and(is_deleting) {
                return Ok(known.as_deref().cloned());
            }
            if self.core.clock.monotonic() >= deadline {
                let text = format!("the earlier peering {peer:?} is still being deleted; retry");
                return Err(PeeringError::Failed(text));
            }
            tokio::time::sleep(DELETION_CHECK_INTERVAL).await;
        }
    }

    async fn newest(&self) -> Result<(), PeeringError> {
        match self.core.barrier().await {
            Ok(_) => Ok(()),
            Err(ReadFailure::NoLeader) => Err(PeeringError::NoLeader),
            Err(why) => Err(PeeringError::Failed(why.to_string())),
        }
    }

    /// Builds a token without the secret and the peering id.
    fn token_without_secret(&self) -> Result<PeeringToken, PeeringError> {
        let state = self.core.state();
        let trace = ReadTrace::off();
        let ca = state.read(&trace).mesh_ca().rows;
        let (Some(ca), Some(name)) = (ca, self.port_name(&state)) else {
            return Err(PeeringError::Failed(NO_CA.to_owned()));
        };
        Ok(PeeringToken {
            ca: ca
                .roots
                .iter()
                .map(|root| root.certificate.clone())
                .collect(),
            server_addresses: self.server_addresses(&state),
            server_name: name.to_string(),
            remote: TokenRemote {
                partition: String::new(),
                datacenter: name.datacenter,
            },
            ..PeeringToken::default()
        })
    }

    /// Exchanges the token's secret for `secret` at the first reachable server.
    pub(super) async fn request_secret_exchange(
        &self,
        servers: &PeerServers,
        token: &PeeringToken,
        id: &str,
        secret: &Secret<String>,
    ) -> Result<(), PeeringError> {
        let own = self.port_name(&self.core.state());
        let own = own.ok_or_else(|| PeeringError::Failed(NO_CA.to_owned()))?;
        let request = v1::PeerEstablishRequest {
            peer_id: token.peer_id.clone(),
            token_secret: token.establishment_secret.clone(),
            connection_secret: secret.reveal().clone(),
            id: id.to_owned(),
            trust_domain: own.trust_domain.to_string(),
        };
        let mut failures = Vec::new();
        for address in &servers.addresses {
            let mut client = match self.dial(servers, address).await {
                Ok(client) => client,
                Err(why) => {
                    failures.push(format!("{address}: {why}; {}", why.remedy));
                    continue;
                }
            };
            let call = client.establish(request.clone());
            let status = match tokio::time::timeout(CALL_TIMEOUT, call).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(status)) => status,
                Err(_) => {
                    failures.push(format!("{address}: no response within {CALL_TIMEOUT:?}"));
                    continue;
                }
            };
            // Do not try other servers, because they would all return the same error.
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::FailedPrecondition | Code::NotFound
            ) {
                let text = format!("the other cluster refuses: {}", status.message());
                return Err(PeeringError::Invalid(text));
            }
            let text = match status.code() {
                Code::Unimplemented => "this server is not weft, or of a version without peering",
                _ => status.message(),
            };
            failures.push(format!("{address}: {text}"));
        }
        Err(PeeringError::Unreachable(format!(
            "no server of the other cluster could be reached: {}",
            failures.join("; ")
        )))
    }
}

/// Generates a random secret for a token or a connection.
fn connection_secret() -> Result<Secret<String>, PeeringError> {
    let secret = new_secret().ok_or_else(|| {
        PeeringError::Failed(
            "cannot generate a secret: the system's random number generator failed".to_owned(),
        )
    })?;
    Ok(Secret::new(URL_SAFE_NO_PAD.encode(secret)))
}

/// Returns the existing record if it is usable, or a new record. The new id invalidates everything left over from a
/// peering that the peer terminated.
fn usable_or_new(known: Option<v1::Peering>, name: &str) -> v1::Peering {
    let usable = known.filter(is_usable);
    usable.unwrap_or_else(|| {
        let mut peering = v1::Peering {
            name: name.to_owned(),
            id: new_uuid(),
            ..v1::Peering::default()
        };
        peering.set_stage(PeeringStage::Pending);
        peering
    })
}
