//! Server side of enrolment: creates join tokens, exchanges them for certificates and ACL tokens, and renews
//! certificates.
//!
//! This module authenticates enrolment requests. It never stores a secret: the replicated state contains only hashes,
//! and the join token itself is held by the operator.

mod join_ticket;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use weft_base::ShellCommand;
use weft_catalog::machine::MACHINES_MIN_VERSION;
use weft_catalog::revocation::{CREDENTIALS_MIN_VERSION, CertificateRefusal};
use weft_config::RuntimeConfig;
use weft_gossip::{Gossip, GossipMember, GossipMemberStatus};
use weft_identity::cluster_ca::certificates;
use weft_identity::enrolment::{self, AgentCertificateSigner, IssuedAgentCertificate};
use weft_identity::tls::issuer_among;
use weft_identity::{CertificateFields, TlsContext, pki};
use weft_proto::clock::Clock;
use weft_proto::ids::new_uuid;
use weft_proto::v1::join_token_command::Op;
use weft_proto::v1::{self, enrol_reply::Answer, outcome, stamped::Command};
use weft_raft::RaftStream;
use weft_server::{EnrolmentHandler, Server, WriteFailure};

use super::super::tls::ConfiguredTls;
use super::cluster_ca::ClusterCaManager;
use super::{agent_token, wire};
use crate::role::server_discovery;

/// Maximum number of concurrent requests; an agent with a token can retry later.
const REQUESTS_MAX: usize = 64;
/// Maximum number of server addresses in a join token, and of gossip addresses sent to a new agent.
const ADDRESSES_MAX: usize = 32;
const OTHER_AGENTS_MAX: usize = 5;

/// Reason ID returned when another server requests a renewal and this server cannot sign certificates.
const NO_CA_KEY: &str = "join.no_ca_key";

/// The enrolment service of a server.
#[derive(Clone)]
pub(crate) struct EnrolmentService {
    pub(crate) ca: ClusterCaManager,
    context: Option<Arc<TlsContext>>,
    signer: Option<(PathBuf, PathBuf)>,
    lifetime: Duration,
    datacenter: String,
    domain: String,
    acl_enabled: bool,
    limit: Duration,
    server: Server,
    gossip: Arc<OnceLock<Arc<Gossip>>>,
    clock: Arc<dyn Clock>,
    permits: Arc<Semaphore>,
    answers: Family<AnswerLabel, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AnswerLabel {
    /// One of `issued`, `renewed`, `returned` (counted in addition to `renewed`), or the reason ID of a rejection.
    result: String,
}

/// Reason for rejecting a certificate request.
pub(super) struct EnrolmentRefusal {
    /// Stable reason id.
    reason: String,
    message: String,
}

impl EnrolmentRefusal {
    pub(super) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self {
            reason: reason.to_owned(),
            message: message.into(),
        }
    }
}

impl EnrolmentService {
    pub(crate) fn new(
        config: &RuntimeConfig,
        tls: &ConfiguredTls,
        server: Server,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            ca: ClusterCaManager::new(server.clone(), tls.clone()),
            context: tls.rpc_context(),
            signer: config.enrolment.signer.clone(),
            lifetime: config.enrolment.certificate_ttl,
            datacenter: config.datacenter.clone(),
            domain: config.domain.trim_matches('.').to_ascii_lowercase(),
            acl_enabled: config.acl.enabled,
            limit: config.limits.rpc_handshake_timeout,
            server,
            gossip: Arc::default(),
            clock,
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            answers: Family::default(),
        }
    }

    /// Sets the gossip pool, which provides the servers' addresses and the gossip key.
    pub(crate) fn attach_gossip(&self, gossip: Arc<Gossip>) {
        // This method is called only once during startup, so `set` cannot fail.
        let _ = self.gossip.set(gossip);
    }

    /// Returns the gossip pool, or `None` if it has not been attached yet.
    pub(crate) fn gossip(&self) -> Option<&Arc<Gossip>> {
        self.gossip.get()
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "weft_join_certificates",
            "Requests of agents for a certificate, by result",
            self.answers.clone(),
        );
    }

    /// Returns the gossip addresses of the servers and of a few other agents. Other agents are included because all
    /// servers may change addresses while a machine is offline, as happens with pods.
    fn gossip_addresses(&self, node: &str) -> Vec<String> {
        let mut addresses = self.server_addresses(|member, _| member.socket_address());
        let members = self
            .gossip
            .get()
            .map(|gossip| gossip.members())
            .unwrap_or_default();
        let others = members
            .iter()
            .filter(|member| member.status == GossipMemberStatus::Alive && member.name != node)
            .map(|member| member.socket_address().to_string());
        let others: Vec<_> = others
            .filter(|address| !addresses.contains(address))
            .take(OTHER_AGENTS_MAX)
            .collect();
        addresses.extend(others);
        addresses
    }

    /// Returns the addresses of the live servers.
    fn server_addresses(
        &self,
        address: impl Fn(&GossipMember, SocketAddr) -> SocketAddr,
    ) -> Vec<String> {
        let Some(gossip) = self.gossip.get() else {
            return Vec::new();
        };
        let mut addresses =
            server_discovery::live_servers(gossip, &self.datacenter, |member, port| {
                address(member, port).to_string()
            });
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }

    async fn handle_request(
        &self,
        stream: Box<dyn RaftStream>,
        from: SocketAddr,
    ) -> io::Result<()> {
        let Some(context) = &self.context else {
            return Err(io::Error::other(
                "this server has no TLS on its server port",
            ));
        };
        let (mut stream, facts) = context
            .accept_for_enrolment(stream, &from.to_string(), self.limit)
            .await
            .map_err(io::Error::other)?;
        let request: v1::EnrolRequest = wire::receive(&mut stream).await?;
        let node = request.node.clone();
        let build = request.build.clone();
        let renewal = request.secret.is_empty();
        let answer = match self.check_request(request, facts.as_ref()).await {
            Ok(enrolled) => {
                let what = if renewal { "renewed" } else { "issued" };
                self.count(what);
                tracing::info!(node.name = %node, peer.addr = %from, caller.build = %build, expires = enrolled.expires_seconds, "certificate {what}");
                Answer::Enrolled(enrolled)
            }
            Err(refused) => {
                self.count(&refused.reason);
                if refused.reason != NO_CA_KEY {
                    tracing::warn!(node.name = %node, peer.addr = %from, reason = %refused.reason, error = %refused.message, "refused a certificate to an agent");
                }
                Answer::Refused(v1::EnrolRefused {
                    reason: refused.reason,
                    message: refused.message,
                })
            }
        };
        let reply = v1::EnrolReply {
            answer: Some(answer),
        };
        wire::send(&mut stream, &reply).await?;
        tokio::io::AsyncWriteExt::shutdown(&mut stream).await
    }

    async fn check_request(
        &self,
        request: v1::EnrolRequest,
        facts: Option<&CertificateFields>,
    ) -> Result<v1::Enrolled, EnrolmentRefusal> {
        if request.datacenter != self.datacenter {
            let text = format!(
                "this server belongs to datacenter {:?}, but the agent belongs to {:?}",
                self.datacenter, request.datacenter
            );
            return Err(EnrolmentRefusal::new("join.datacenter", text));
        }
        if let Ok(Some(false)) =
            tokio::time::timeout(self.limit / 4, self.server.is_clock_right()).await
        {
            return Err(EnrolmentRefusal::new(
                "join.later",
                "this server's clock disagrees with the other servers",
            ));
        }
        if !request.server_proof.is_empty() {
            return self.renew_server(&request, facts);
        }
        let name = enrolment::agent_certificate_name(&request.node, &self.datacenter, &self.domain)
            .map_err(|cause| EnrolmentRefusal::new("join.node_name", cause.to_string()))?;
        // Verify that this server can sign before redeeming the join token, so that the token is not wasted.
        if self.sign(&request).is_err() {
            self.store_committed_signer().await;
            self.sign(&request)?;
        }
        let mut acl_token = String::new();
        if request.secret.is_empty() {
            let key_hash = enrolment::secret_hash(&request.public_key);
            let Some(own) =
                facts.filter(|facts| facts.dns_names.contains(&name) && facts.key_hash == key_hash)
            else {
                return Err(EnrolmentRefusal::new(
                    "join.no_certificate",
                    format!("renewal requires the current certificate of {name}"),
                ));
            };
            self.check_membership(&request, own).await?;
        } else {
            acl_token = self.redeem(&request).await?;
        }
        // Apply the latest CA record first, because a lagging server would move the agent back to an old CA. If there
        // is no leader, the local files are used.
        let _ = tokio::time::timeout(self.limit / 2, self.ca.follow_record()).await;
        self.enrolled(&request, acl_token)
    }

    /// Waits for the committed signer to be stored on this server. `weft tls ca signer` returns once the signer is
    /// committed, which may be before this server has applied it.
    async fn store_committed_signer(&self) {
        let store = async {
            self.server.barrier().await?;
            self.ca.follow_record().await
        };
        // Errors are ignored, because the caller reports the missing signer and the periodic task logs the cause.
        let _ = tokio::time::timeout(self.limit / 4, store).await;
    }

    /// Rejects a renewal if the machine was revoked or replaced, or if its ACL token was deleted.
    async fn check_membership(
        &self,
        request: &v1::EnrolRequest,
        certificate: &CertificateFields,
    ) -> Result<(), EnrolmentRefusal> {
        // If there is no leader, fall back to this server's local state, so that certificates do not expire during an
        // outage.
        let barrier = tokio::time::timeout(self.limit / 2, self.server.barrier()).await;
        let key_hash = &certificate.key_hash;
        if matches!(barrier, Ok(Ok(_)))
            && self.server.state().cluster_version() >= MACHINES_MIN_VERSION
            && let Err(refused) = self.renew_grant(request, certificate).await
            && self
                .server
                .state()
                .machine_grant(&request.node, key_hash)
                .is_none()
            && request.uses_grants
        {
            // Reject the renewal because the failed write may still be committed. The servers would then rely on a
            // grant that is missing from the certificate.
            return Err(refused);
        }
        let state = self.server.state();
        let node = &request.node;
        // Pass 0 as the join time. If a snapshot restore lost the record of a replacement machine, the renewal above
        // has recreated that record.
        if let Some(refusal) = state.certificate_refusal(node, key_hash, 0) {
            let text = match refusal {
                CertificateRefusal::Revoked => format!("the machine {node:?} was revoked"),
                CertificateRefusal::Replaced => {
                    format!("another machine has taken over the name {node:?}")
                }
            };
            return Err(EnrolmentRefusal::new("join.revoked", text));
        }
        let has_token = self.server.may_write_node(&request.agent_token, node)
            || (request.agent_token.is_empty()
                && certificate.grant.is_empty()
                && !certificate.is_expired(self.clock.wall())
                && agent_token::exists_for(&state, node, &self.datacenter));
        if has_token {
            return Ok(());
        }
        let text = format!(
            "renewal requires an agent token that may write the node {node:?}; restart the agent with a new join token, or set one with `weft acl set-agent-token agent`"
        );
        Err(EnrolmentRefusal::new("join.agent_token", text))
    }

    fn renew_server(
        &self,
        request: &v1::EnrolRequest,
        facts: Option<&CertificateFields>,
    ) -> Result<v1::Enrolled, EnrolmentRefusal> {
        let key = &request.public_key;
        let is_own = |facts: &&CertificateFields| {
            facts.is_server(&self.datacenter, &self.domain)
                && !facts.is_expired(self.clock.wall())
                && facts.key_hash == enrolment::secret_hash(key)
        };
        let Some(old) = facts
            .filter(is_own)
            .filter(|_| self.server.is_signed_by_member(key, &request.server_proof))
        else {
            return Err(EnrolmentRefusal::new(
                "join.no_certificate",
                "renewal requires the current certificate of a server that is a member of this cluster",
            ));
        };
        let identity = self
            .ca
            .tls
            .server_identity()
            .context("this server has no data_dir");
        let signed = identity.and_then(|identity| identity.sign(old, key, self.clock.wall()));
        let certificate_chain =
            signed.map_err(|cause| EnrolmentRefusal::new(NO_CA_KEY, format!("{cause:#}")))?;
        Ok(v1::Enrolled {
            certificate_chain,
            ..v1::Enrolled::default()
        })
    }

    fn sign(&self, request: &v1::EnrolRequest) -> Result<IssuedAgentCertificate, EnrolmentRefusal> {
        let failed = |cause: String| EnrolmentRefusal::new("join.no_signer", cause);
        let Some(signer) = self.signer() else {
            return Err(failed(
                "this server cannot issue certificates: join_tokens.cert_file and key_file are \
                 not set"
                    .into(),
            ));
        };
        let signer = signer.map_err(|cause| failed(cause.to_string()))?;
        let grant = self
            .server
            .state()
            .machine_grant(&request.node, &enrolment::secret_hash(&request.public_key));
        let signed = signer.with_grant(grant.as_ref()).sign(
            &request.node,
            &self.datacenter,
            &self.domain,
            &request.public_key,
            self.lifetime,
            self.clock.wall(),
        );
        let signed = signed.map_err(|cause| failed(cause.to_string()))?;
        let roots = self
            .context
            .as_ref()
            .map(|context| context.roots())
            .unwrap_or_default();
        if issuer_among(&certificates([&signed.chain]), &roots, None).is_none() {
            return Err(failed(
                "this server's signer belongs to a CA that the server does not trust: run `weft \
                 tls ca signer`"
                    .into(),
            ));
        }
        Ok(signed)
    }

    /// Loads the certificate signer. It is reloaded for every request, because requests are rare and a new signer
    /// should take effect immediately.
    fn signer(&self) -> Option<anyhow::Result<AgentCertificateSigner>> {
        let now = self.clock.wall();
        if let Some(pair) = self
            .ca
            .tls
            .server_identity()
            .and_then(|identity| identity.cluster_signer())
        {
            let named = Path::new("of the cluster's signer");
            return Some(
                pair.and_then(|pair| Ok(AgentCertificateSigner::new(pair, (named, named), now)?)),
            );
        }
        let (certificate, key) = self.signer.as_ref()?;
        Some(AgentCertificateSigner::load((certificate, key), now).map_err(Into::into))
    }

    /// Redeems the join token. Returns the secret of the machine's ACL token, or an empty string if no ACL token is
    /// issued.
    async fn redeem(&self, request: &v1::EnrolRequest) -> Result<String, EnrolmentRefusal> {
        // Catch up with the leader first, because the join token and the cluster version that it requires may have only
        // just been committed.
        let _ = tokio::time::timeout(self.limit / 4, self.server.barrier()).await;
        let state = self.server.state();
        let mut redeem = v1::JoinTokenRedeem {
            secret_hash: enrolment::secret_hash(&request.secret),
            node: request.node.clone(),
            used_by: enrolment::secret_hash(&request.public_key),
            ..v1::JoinTokenRedeem::default()
        };
        if state
            .join_token(&redeem.secret_hash)
            .is_some_and(|token| token.group.is_some())
        {
            check_previous_identity(&state, request)?;
            self.check_name_is_free(&request.node)?;
        }
        let secret = if self.acl_enabled {
            new_uuid()
        } else {
            String::new()
        };
        let has_records = state.cluster_version() >= MACHINES_MIN_VERSION;
        if has_records {
            redeem.credentials = Some(self.credentials(request, &secret));
            redeem.accessor_id = new_uuid();
        }
        let op = Some(Op::Redeem(redeem));
        write(
            &self.server,
            Command::JoinToken(v1::JoinTokenCommand { op }),
        )
        .await?;
        if self.acl_enabled && !has_records {
            return agent_token::create(&self.server, request, self.clock.wall()).await;
        }
        Ok(secret)
    }

    /// Returns an error if a server or an active gossip member already uses this node name. The state machine checks
    /// this too, but the catalog lags behind gossip and Raft membership.
    fn check_name_is_free(&self, node: &str) -> Result<(), EnrolmentRefusal> {
        let members = self
            .gossip()
            .map(|gossip| gossip.members())
            .unwrap_or_default();
        let holder = if self
            .server
            .status()
            .members
            .iter()
            .any(|member| member.peer.name.eq_ignore_ascii_case(node))
        {
            "a server"
        } else if members
            .iter()
            .any(|member| member.status.is_active() && member.name.eq_ignore_ascii_case(node))
        {
            "a running machine"
        } else {
            return Ok(());
        };
        let text = format!(
            "the name {node:?} belongs to {holder}: set another node_name, or retry when the name is free"
        );
        Err(EnrolmentRefusal::new("join_token.name_taken", text))
    }

    fn credentials(&self, request: &v1::EnrolRequest, secret: &str) -> v1::MachineCredentials {
        let hash = (self.acl_enabled && !secret.is_empty())
            .then(|| weft_catalog::acl::secret_hash(secret).to_vec());
        v1::MachineCredentials {
            datacenter: self.datacenter.clone(),
            token_hash: hash.unwrap_or_default().into(),
            uses_grants: request.uses_grants,
        }
    }

    /// Renews the machine's grant, and restores its ACL token if the token was garbage-collected.
    async fn renew_grant(
        &self,
        request: &v1::EnrolRequest,
        certificate: &CertificateFields,
    ) -> Result<(), EnrolmentRefusal> {
        let has_token = || {
            self.server
                .may_write_node(&request.machine_token, &request.node)
        };
        let had_token = has_token();
        let secret = if request.uses_grants {
            &request.machine_token
        } else {
            &request.agent_token
        };
        let op = Some(v1::machine_command::Op::Renew(v1::MachineRenew {
            node: request.node.clone(),
            key_hash: certificate.key_hash.clone().into(),
            credentials: Some(self.credentials(request, secret)),
            grant: presented_grant(certificate, self.server.state().cluster_version()),
        }));
        let written = write(&self.server, Command::Machine(v1::MachineCommand { op })).await;
        if !had_token && has_token() {
            self.count("returned");
            tracing::info!(node.name = %request.node, "restored the ACL token of a machine that has returned");
        }
        match written {
            // The machine may use an operator-issued token instead, which the caller checks.
            Err(refused)
                if ["join.agent_token", "join.revoked"].contains(&refused.reason.as_str()) =>
            {
                Ok(())
            }
            written => written,
        }
    }

    fn enrolled(
        &self,
        request: &v1::EnrolRequest,
        acl_token: String,
    ) -> Result<v1::Enrolled, EnrolmentRefusal> {
        let issued = self.sign(request)?;
        // Send the gossip key only on first enrolment. A renewing agent either has the key already or was excluded from
        // a key rotation.
        let gossip = self.gossip.get().filter(|_| !request.secret.is_empty());
        let key = gossip
            .and_then(|gossip| gossip.keyring())
            .map(|ring| ring.primary().reveal().to_owned());
        let context = self.context.as_ref();
        Ok(v1::Enrolled {
            certificate_chain: issued.chain,
            ca: pki::certificates_pem(&context.map(|tls| tls.roots()).unwrap_or_default()),
            gossip_key: key.unwrap_or_default(),
            datacenter: self.datacenter.clone(),
            domain: self.domain.clone(),
            retry_join: self.gossip_addresses(&request.node),
            expires_seconds: u64::try_from(issued.not_after).unwrap_or_default(),
            agent_token: acl_token,
            docker_host: agent_token::is_for_docker_host(&self.server.state(), &request.secret),
            runs_services: agent_token::runs_services(&self.server.state(), &request.secret),
        })
    }

    /// Handles one enrolment connection, subject to the limits on concurrency and duration.
    async fn serve_connection(self, stream: Box<dyn RaftStream>, from: SocketAddr) {
        let Ok(_permit) = self.permits.clone().try_acquire_owned() else {
            self.count("join.busy");
            tracing::warn!(peer.addr = %from, limit = REQUESTS_MAX, reason = "join.busy", "too many agents request certificates at once");
            return;
        };
        let ended = tokio::time::timeout(self.limit * 2, self.handle_request(stream, from)).await;
        let cause = match ended {
            Ok(Ok(())) => return,
            Ok(Err(cause)) => cause.to_string(),
            Err(_) => "it took too long (limits.rpc_handshake_timeout)".to_owned(),
        };
        self.count("join.broken_off");
        tracing::warn!(peer.addr = %from, error = %cause, reason = "join.broken_off", "a request for a certificate failed");
    }

    fn count(&self, result: &str) {
        let label = AnswerLabel {
            result: result.to_owned(),
        };
        self.answers.get_or_create(&label).inc();
    }
}

/// Rejects a request from a data directory that belongs to a revoked machine. Such a machine usually still has its
/// group's join token and must not be able to rejoin under a new name.
fn check_previous_identity(
    state: &weft_catalog::CatalogState,
    request: &v1::EnrolRequest,
) -> Result<(), EnrolmentRefusal> {
    let previous = &request.previous_node;
    if !state.is_revoked(previous, Some(&request.previous_key_hash)) {
        return Ok(());
    }
    let text = format!(
        "this data directory belongs to the revoked machine {previous:?}; to admit a machine with it, use a token for that node (`{}`)",
        ShellCommand::new("weft join-token create").flag("node", &request.node)
    );
    Err(EnrolmentRefusal::new("join.revoked", text))
}

/// Returns the grant in a certificate, without the fields that this cluster version does not support. The cluster may
/// have been restored to an older version since the certificate was issued.
fn presented_grant(
    certificate: &CertificateFields,
    cluster_version: u32,
) -> Option<v1::MachineGrant> {
    let mut grant: v1::MachineGrant = prost::Message::decode(&certificate.grant[..]).ok()?;
    if cluster_version < CREDENTIALS_MIN_VERSION {
        grant.joined_millis = 0;
        if let Some(allowed) = &mut grant.allowed {
            allowed.read_namespaces.clear();
            allowed.namespaces.clear();
            allowed.docker_host = false;
        }
    }
    Some(grant)
}

/// Commits a command on behalf of an enrolment request. If this fails, the agent may retry with the same token.
pub(super) async fn write(server: &Server, command: Command) -> Result<(), EnrolmentRefusal> {
    match server.write(command).await {
        Ok(outcome) => match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => {
                Err(EnrolmentRefusal::new(&refusal.reason, refusal.message))
            }
            _ => Ok(()),
        },
        Err(failure @ (WriteFailure::NoLeader | WriteFailure::Overloaded(_))) => {
            Err(EnrolmentRefusal::new("join.later", failure.to_string()))
        }
        Err(failure) => Err(EnrolmentRefusal::new("join.failed", failure.to_string())),
    }
}

impl EnrolmentHandler for EnrolmentService {
    fn serve(&self, stream: Box<dyn RaftStream>, from: SocketAddr) -> BoxFuture<'static, ()> {
        self.clone().serve_connection(stream, from).boxed()
    }
}
