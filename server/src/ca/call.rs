//! Requests to the mesh CA, such as signing a leaf certificate, changing the settings or rotating the root.
//!
//! Requests are forwarded to the leader, which handles them. A request that may have been executed is retried only if
//! it is idempotent.

use std::time::Duration;

use serde_json::Value;
use weft_base::saturating_millis;
use weft_catalog::ReadTrace;
use weft_catalog::protection::ENFORCES_ALL_VERSION;
use weft_cluster::member_tags;
use weft_identity::Secret;
use weft_identity::ca::{
    Authority, AuthorityError, SpiffeId, WantedLeaf, private_key_id, root_facts,
};
use weft_identity::pki::clock_refusal;
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as Reply;
use weft_proto::v1::ca_request::Op;
use weft_raft::RaftRole;
use weft_vault::settings::with_stored_credentials;

use super::config::{CaConfig, VAULT, members};
use super::host_names;
use super::provider::{OpenedRoot, RootSecret, requested_key};
use super::signing_limit::SigningLimitReached;
use super::{
    CaError, CertificateAuthority, active_root, domain_of, invalid_request, keep_roots,
    replace_row, temporary_error,
};
use crate::error::ServerError;
use crate::forward::PeerCallError;

/// gRPC metadata key: the wall clock of a server that requests a leaf certificate for itself, in Unix milliseconds.
pub(crate) const CLOCK_METADATA_KEY: &str = "x-weft-clock";
/// Timeout for an RPC to the leader.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// Timeout for an RPC that may require Vault to generate keys.
const CHANGE_LIMIT: Duration = Duration::from_secs(60);

impl CertificateAuthority {
    /// Sends a request to the CA. Handles it locally on the leader, and forwards it to the leader otherwise.
    pub(crate) async fn request(&self, op: Op) -> v1::CaReply {
        let deadline = self.server.clock.monotonic() + self.server.hold_timeout();
        loop {
            let reply = if self.server.raft.status().role == RaftRole::Leader {
                self.handle_ca_request(op.clone()).await
            } else {
                self.forward_ca_request(&op).await
            };
            let again =
                matches!(&reply.result, Some(Reply::Refusal(refusal)) if refusal.not_leader);
            if !again || self.server.clock.monotonic() >= deadline {
                return reply;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn forward_ca_request(&self, op: &Op) -> v1::CaReply {
        let Some(address) = self.server.leader_address() else {
            return not_leader();
        };
        let mut request = tonic::Request::new(v1::CaRequest {
            op: Some(op.clone()),
        });
        // Only send the clock for this server's own requests. A client agent's clock was already checked by the server
        // it called.
        if matches!(op, Op::Sign(sign) if sign.caller == self.server.config.node_name) {
            let now = self.server.agreed_clock.own_wall().get();
            request
                .metadata_mut()
                .insert(CLOCK_METADATA_KEY, now.into());
        }
        let limit = match op {
            Op::Configure(_) | Op::Rotate(_) => CHANGE_LIMIT,
            _ => CALL_LIMIT,
        };
        let call = self
            .server
            .forwarder
            .call(&address, limit, async move |mut client| {
                client.ca(request).await
            });
        // These operations are safe to retry. Signing twice only produces an extra, unused certificate.
        let may_repeat = matches!(
            op,
            Op::Sign(_)
                | Op::SignIntermediate(_)
                | Op::SignPeeringPort(_)
                | Op::SignAgent(_)
                | Op::Import(_)
                | Op::Report(_)
                | Op::ApplyRevocations(_)
                | Op::CertificateKey(_)
        );
        let called = tokio::select! {
            biased;
            called = call => called,
            () = self.server.until_deposed(&address), if may_repeat => return not_leader(),
        };
        called.unwrap_or_else(|cause| match cause {
            PeerCallError::NotSent(_) => not_leader(),
            PeerCallError::Unknown(why) if !may_repeat => {
                let unknown = ServerError::Unknown(format!("the leader did not respond: {why}"));
                refused_reply(&temporary_error(
                    "raft.outcome_unknown",
                    unknown.to_string(),
                ))
            }
            PeerCallError::Unknown(why) => refused_reply(&temporary_error(
                "ca.unreachable",
                format!("the leader did not respond: {why}"),
            )),
        })
    }

    /// Handles a [`Self::request`] that another server forwarded to the leader. `clock` is that server's wall clock,
    /// and is set only if the server requests a leaf certificate for itself.
    pub(crate) async fn handle_forwarded_ca_request(
        &self,
        op: Op,
        clock: Option<UnixMillis>,
    ) -> v1::CaReply {
        if let (Op::Sign(sign), Some(theirs)) = (&op, clock)
            && let Some(why) = clock_refusal(&sign.caller, theirs, self.now())
        {
            self.metrics.refused("ca.csr.clock");
            return refused_reply(&invalid_request("ca.csr.clock", why));
        }
        self.handle_ca_request(op).await
    }

    /// Handles a request to the CA on the leader.
    pub(crate) async fn handle_ca_request(&self, op: Op) -> v1::CaReply {
        if self.server.raft.status().role != RaftRole::Leader {
            return not_leader();
        }
        let needs_clock = !matches!(
            op,
            Op::Report(_) | Op::CertificateKey(_) | Op::CutOff(_) | Op::ApplyRevocations(_)
        );
        if needs_clock && let Some(refusal) = self.clock_refusal().await {
            return refusal;
        }
        let answer = match op {
            Op::Configure(_)
            | Op::Rotate(_)
            | Op::CutOff(_)
            | Op::Retire(_)
            | Op::Import(_)
            | Op::SignIntermediate(_)
                if self.is_secondary() =>
            {
                Err(self.not_primary())
            }
            Op::Sign(sign) => self.sign(&sign).await.map(Reply::Leaf),
            Op::SignIntermediate(request) => self
                .sign_intermediate(&request)
                .await
                .map(Reply::Intermediate),
            Op::Configure(configure) => self.configure(&configure).await.map(Reply::Done),
            Op::Rotate(rotate) => self.rotate_root(&rotate).await.map(Reply::Done),
            Op::CutOff(cut_off) => self.revoke_service(&cut_off).await.map(Reply::Done),
            Op::ApplyRevocations(_) => self
                .apply_revocations()
                .await
                .map(|()| Reply::Done(self.ca_done(String::new()))),
            Op::Retire(retire) => self.retire(&retire.root_id).await.map(Reply::Done),
            Op::SignAgent(sign) => self.sign_agent(&sign).await.map(Reply::Leaf),
            Op::Import(import) => self.import(&import).await.map(Reply::Done),
            Op::Report(report) => Ok(Reply::Issued(v1::CaIssuedLeaves {
                provider: Some(self.provider_status()),
                ..if report.without_leaves {
                    v1::CaIssuedLeaves::default()
                } else {
                    self.issued.report(&report.node)
                }
            })),
            Op::SignPeeringPort(sign) => self.sign_peering_port(&sign).await.map(Reply::Leaf),
            Op::CertificateKey(wanted) => self.certificate_key(&wanted).map(Reply::CertificateKey),
            Op::RenewCertificate(wanted) => self
                .renew_certificate(&wanted.certificate)
                .await
                .map(Reply::Done),
        };
        match answer {
            Ok(result) => v1::CaReply {
                result: Some(result),
            },
            Err(why) => {
                self.metrics.refused(why.reason);
                tracing::debug!(reason = why.reason, error = %why.text, "the CA refused a request");
                refused_reply(&why)
            }
        }
    }

    /// Returns an error reply unless this leader's clock is known to be correct. The reply makes callers wait for a new
    /// leader.
    async fn clock_refusal(&self) -> Option<v1::CaReply> {
        let is_right = self.server.is_clock_right().await;
        let mut reply = (is_right != Some(true)).then(not_leader)?;
        if let (Some(false), Some(Reply::Refusal(refusal))) = (is_right, &mut reply.result) {
            let node = &self.server.config.node_name;
            refusal.message = format!(
                "the clock of the leader {node} disagrees with the other servers, so it signs nothing; correct that clock"
            );
        }
        Some(reply)
    }

    /// Refuses to issue a certificate to a proxy that is too old to enforce a configured protection. This happens if
    /// the proxy was added after the config entry was written, or was downgraded.
    fn require_enforcement(&self, sign: &v1::CaSign) -> Result<(), CaError> {
        let members = self
            .server
            .gossip
            .load_full()
            .map(|gossip| gossip.members())
            .unwrap_or_default();
        let Some(member) = members.iter().find(|member| member.name == sign.caller) else {
            return Ok(());
        };
        let state = self.server.state();
        let trace = ReadTrace::off();
        let version = member_tags::supported_version(&member.tags);
        if version >= ENFORCES_ALL_VERSION {
            return Ok(());
        }
        let mut proxies = state.read(&trace).node_services(&member.name).rows;
        proxies.retain(|proxy| !proxy.kind.is_empty() && state.represents(proxy, &sign.service));
        // The request can arrive before the proxy is registered. Its kind is unknown until then, so check every kind.
        let assumed = ["connect-proxy", "api-gateway", "ingress-gateway"].map(|kind| v1::Service {
            kind: kind.into(),
            name: sign.service.clone(),
            ..v1::Service::default()
        });
        let mut proxies = proxies
            .iter()
            .map(|proxy| &***proxy)
            .chain(assumed.iter().filter(|_| proxies.is_empty()));
        match proxies.find_map(|proxy| state.ignored_protections(proxy, version).pop()) {
            Some(protection) => Err(temporary_error(
                "config.not_enforced",
                format!(
                    "the weft on {} would ignore {protection}: upgrade it",
                    member.name
                ),
            )),
            None => Ok(()),
        }
    }

    async fn sign(&self, sign: &v1::CaSign) -> Result<v1::CaLeaf, CaError> {
        self.require_enforcement(sign)?;
        let config = CaConfig::from_stored(&self.row().ok_or_else(|| self.no_row())?.config_json);
        let permit = self.signing_permit(&config)?;
        let public_key = requested_key(&sign.csr)?;
        // A deposed leader may have missed a newer root or a shorter TTL.
        self.confirm_leadership().await?;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let config = CaConfig::from_stored(&row.config_json);
        let domain = domain_of(&row)?;
        let id = SpiffeId::service(&domain, &self.server.config.datacenter, &sign.service)
            .map_err(|why| {
                invalid_request(
                    why.reason(),
                    format!("{:?} cannot be a service of the mesh: {why}", sign.service),
                )
            })?;
        let namespace = ServiceName::parse(&sign.service).namespace();
        let exists = self.server.state().require_namespace(namespace);
        exists.map_err(|refusal| invalid_request("namespace.unknown", refusal.message))?;
        let signing = self.open_active_root(&row)?;
        let wanted = WantedLeaf {
            id: &id,
            host_names: &self.gateway_names(sign),
            public_key: &public_key,
            lifetime: config.leaf_ttl,
        };
        let leaf = signing.sign_leaf(&sign.csr, &wanted, self.now()).await?;
        self.record_holder(sign, leaf.not_after).await?;
        self.metrics.signed.inc();
        self.issued.record(
            v1::CaIssuedLeaf {
                node: sign.caller.clone(),
                service: sign.service.clone(),
                serial: leaf.serial.clone(),
                not_after: leaf.not_after,
                root_id: signing.root.id.clone(),
            },
            self.now(),
        );
        tracing::info!(service.name = %sign.service, ca.serial = %leaf.serial, ca.root = %signing.root.id, caller = %sign.caller, "leaf certificate signed");
        drop(permit);
        // Read the index before the keys, so that the gateway detects any change that the keys do not reflect.
        let index = self.server.state().index().get();
        Ok(v1::CaLeaf {
            gateway_keys: self.gateway_keys(sign, &public_key).await,
            chain: leaf.certificate,
            serial: leaf.serial,
            uri: id.to_string(),
            not_before: leaf.not_before,
            not_after: leaf.not_after,
            index,
            root_id: signing.root.id.clone(),
        })
    }

    pub(super) fn signing_permit(&self, config: &CaConfig) -> Result<impl Send + '_, CaError> {
        let permit = self.limit.acquire(
            config.csr_max_per_second,
            config.csr_max_concurrent,
            self.server.clock.monotonic(),
        );
        permit.map_err(|full| too_many(full, config))
    }

    /// Returns the host names for a gateway's certificate, or an empty list for other services. The names come from
    /// config entries, so a service cannot obtain another service's name.
    fn gateway_names(&self, sign: &v1::CaSign) -> Vec<String> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let hosts = state.read(&trace).mesh_certificate_hosts(&sign.service);
        host_names::certificate_names(
            &hosts.rows,
            &sign.dns_domains,
            &self.server.config.datacenter,
        )
    }

    /// Confirms that this server is still the leader, so that later reads include every earlier write.
    pub(super) async fn confirm_leadership(&self) -> Result<(), CaError> {
        let raft = &self.server.raft;
        let unconfirmed = |why: String| temporary_error("ca.leadership", why);
        let index = raft.read_index().await;
        let index = index.map_err(|why| unconfirmed(why.to_string()))?;
        let applied = raft.wait_applied(index, self.server.config.hold_timeout);
        applied.await.map_err(|why| unconfirmed(why.to_string()))
    }

    async fn configure(&self, configure: &v1::CaConfigure) -> Result<v1::CaDone, CaError> {
        let value: Value = match configure.config_json.as_str() {
            "" => Value::Null,
            text => serde_json::from_str(text)
                .map_err(|why| invalid_request("ca.config.form", why.to_string()))?,
        };
        let mut config = CaConfig::parse(&configure.provider, &value)
            .map_err(|why| invalid_request(why.reason, why.to_string()))?;
        let _changing = self.row_lock.lock().await;
        let Some(row) = self.row() else {
            return Err(self.no_row());
        };
        let force = configure.force_without_cross_signing;
        let stored = self.stored_vault(&row);
        if let (Some(written), Some(stored)) = (&mut config.vault, &stored) {
            let merged =
                with_stored_credentials(members(written.reveal()), &members(stored.reveal()));
            *written = Secret::new(Value::Object(merged).to_string());
        }
        let mut wanted = match &config.vault {
            Some(settings) => {
                let before = CaConfig::from_stored(&row.config_json);
                let is_same = stored.as_ref() == Some(settings)
                    && (before.intermediate_ttl, before.key_kind)
                        == (config.intermediate_ttl, config.key_kind);
                if is_same {
                    let intermediate = active_root(&row).map_or("", |root| &root.intermediate);
                    self.vault(settings)?
                        .write_roles(config.leaf_ttl, intermediate, self.now())
                        .await?;
                    row.clone()
                } else {
                    self.row_of_vault(&row, &config, settings, force).await?
                }
            }
            None if self.needs_other_root(&row, &config)? => {
                let candidate = self.root_from_config(&config, &domain_of(&row)?).await?;
                self.row_with_new_root(&row, candidate, &config, force)
                    .await?
            }
            None => row.clone(),
        };
        if let Some(root) = wanted.roots.iter_mut().find(|root| root.active) {
            root.leaf_ttl_max_millis = root
                .leaf_ttl_max_millis
                .max(saturating_millis(config.leaf_ttl));
        }
        config.provider().clone_into(&mut wanted.provider);
        wanted.config_json.clone_from(&config.public_json);
        wanted.force_without_cross_signing = force;
        let rotated = self.store_row(&row, wanted).await?;
        tracing::info!(
            ca.rotated = rotated,
            ca.provider = config.provider(),
            "the CA's settings were changed"
        );
        Ok(self.ca_done(String::new()))
    }

    /// Returns the Vault settings, including credentials. Returns `None` if the built-in CA is used or the settings
    /// cannot be decrypted.
    pub(super) fn stored_vault(&self, row: &v1::MeshCa) -> Option<Secret<String>> {
        self.root_secret(active_root(row)?)
            .ok()
            .and_then(RootSecret::vault)
    }

    /// Builds a CA row with Vault's current root and a new intermediate.
    async fn row_of_vault(
        &self,
        row: &v1::MeshCa,
        config: &CaConfig,
        settings: &Secret<String>,
        force: bool,
    ) -> Result<v1::MeshCa, CaError> {
        let candidate = self.root_from_config(config, &domain_of(row)?).await?;
        let id = root_facts(&candidate.certificate).map(|facts| facts.id);
        if active_root(row).is_some_and(|root| Some(&root.id) == id.as_ref()) {
            self.row_with_new_intermediate(row, config, settings).await
        } else {
            self.row_with_new_root(row, candidate, config, force).await
        }
    }

    /// Replaces `row` with `wanted`. Returns `true` if the active root changed.
    async fn store_row(&self, row: &v1::MeshCa, wanted: v1::MeshCa) -> Result<bool, CaError> {
        let id = |row| active_root(row).map(|root| root.id.clone());
        let is_rotated = id(row) != id(&wanted);
        if is_rotated {
            self.install_rotated_row(row, wanted).await?
        } else {
            replace_row(self, row.modify_index, wanted).await?
        }
        Ok(is_rotated)
    }

    /// Returns `true` if the new settings of the built-in CA require a new root.
    fn needs_other_root(&self, row: &v1::MeshCa, config: &CaConfig) -> Result<bool, CaError> {
        // As in Consul, changing the TTL or key type requires a new root, unless an operator supplied the active root.
        let before = CaConfig::from_stored(&row.config_json);
        let differs = (before.root_ttl, before.key_kind) != (config.root_ttl, config.key_kind);
        Ok(match self.given_root(row, config)? {
            _ if row.provider == VAULT => true,
            GivenRoot::None => differs && !active_root(row).is_some_and(|root| root.given),
            GivenRoot::Active => false,
            GivenRoot::New => true,
        })
    }

    /// Determines whether the settings contain no root, the active root or a new root.
    ///
    /// Reading the settings returns the active root without its key, so a client that writes them back includes that
    /// root.
    fn given_root(&self, row: &v1::MeshCa, config: &CaConfig) -> Result<GivenRoot, CaError> {
        let refusal = |why: AuthorityError| invalid_request(why.reason(), why.to_string());
        let Some(certificate) = &config.root_cert else {
            let Some(key) = &config.root_key else {
                return Ok(GivenRoot::None);
            };
            // Tools such as Terraform rewrite the same settings, so keep the active root if it already uses this key.
            let key_id = private_key_id(key.reveal()).map_err(refusal)?;
            let known = active_root(row).and_then(|root| root_facts(&root.certificate));
            return Ok(match known {
                Some(known) if known.key_id == key_id => GivenRoot::Active,
                _ => GivenRoot::New,
            });
        };
        let facts = root_facts(certificate);
        let facts = facts.ok_or_else(|| {
            invalid_request("ca.root.certificate", "RootCert is not a PEM certificate")
        })?;
        if let Some(key) = &config.root_key {
            Authority::read(certificate, key.reveal(), &domain_of(row)?, self.now())
                .map_err(refusal)?;
        }
        if active_root(row).is_some_and(|root| root.id == facts.id) {
            return Ok(GivenRoot::Active);
        }
        if config.root_key.is_none() {
            return Err(invalid_request(
                "ca.config.pair",
                "RootCert is not the active root: to replace the active root, set PrivateKey too; to keep it, omit RootCert",
            ));
        }
        Ok(GivenRoot::New)
    }

    async fn rotate_root(&self, request: &v1::CaRotate) -> Result<v1::CaDone, CaError> {
        let _changing = self.row_lock.lock().await;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let force = request.force_without_cross_signing;
        let domain = domain_of(&row)?;
        let mut config = CaConfig::from_stored(&row.config_json).with_own_root();
        if row.provider == VAULT {
            let signing = self.open_active_root(&row)?;
            if request.drill {
                return self.test_rotation(&row, &signing).await;
            }
            config.vault = self.stored_vault(&row);
        }
        let wanted = match &config.vault {
            Some(settings) => self.row_of_vault(&row, &config, settings, force).await?,
            None => {
                let candidate = self.root_from_config(&config, &domain).await?;
                self.row_with_new_root(&row, candidate, &config, force)
                    .await?
            }
        };
        if let Some(root) = active_root(&wanted).filter(|_| request.drill) {
            let signing = self.open_root(root.clone(), self.root_secret(root)?, domain)?;
            return self.test_rotation(&row, &signing).await;
        }
        let report = if self.store_row(&row, wanted).await? {
            "rotated"
        } else {
            "the root in Vault stays; it has signed a new intermediate"
        };
        Ok(self.ca_done(report.into()))
    }

    /// Stops trusting a root with a possibly leaked key. Also removes all older roots, because they cross-signed it.
    async fn retire(&self, root_id: &str) -> Result<v1::CaDone, CaError> {
        let _changing = self.row_lock.lock().await;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let at = row.roots.iter().position(|root| root.id == root_id);
        let at = at.ok_or_else(|| {
            let text =
                format!("{root_id:?} is not a root of this mesh: `weft ca status` lists the roots");
            invalid_request("ca.root.unknown", text)
        })?;
        if row.roots[at].active {
            let text = "the active root cannot be retired: replace it with `weft ca rotate` first";
            return Err(invalid_request("ca.root.active", text));
        }
        let mut wanted = row.clone();
        keep_roots(&mut wanted, at);
        replace_row(self, row.modify_index, wanted).await?;
        let retired = row.roots.len() - at;
        tracing::warn!(ca.root = %root_id, ca.retired = retired, "roots of the mesh were retired manually");
        Ok(self.ca_done(format!("retired root certificates: {retired}")))
    }

    /// Performs a dry run of a rotation. Checks that a proxy that trusts only the current roots accepts a leaf
    /// certificate signed by the new root.
    async fn test_rotation(
        &self,
        row: &v1::MeshCa,
        signing: &OpenedRoot,
    ) -> Result<v1::CaDone, CaError> {
        let now = self.now();
        let of = if row.provider == VAULT {
            "from Vault"
        } else {
            "of the new root"
        };
        let verdict = match signing.verify_test_leaf(self, &row.roots).await? {
            Ok(id) => format!(
                "proven: proxies that know only the current roots accept leaf certificates {of} ({id})"
            ),
            Err(why) => format!("not proven: {why}"),
        };
        let root = active_root(row).ok_or_else(ca_not_ready)?;
        let ends = root_facts(&root.certificate).map_or(0, |facts| facts.not_after);
        let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
        Ok(v1::CaDone {
            root_id: root.id.clone(),
            report: format!(
                "drill: nothing was changed\nactive root {} ends in {} days\n{verdict}",
                root.id,
                ends.saturating_sub(now) / 86_400
            ),
        })
    }

    pub(super) fn ca_done(&self, report: String) -> v1::CaDone {
        let root_id = self
            .row()
            .and_then(|row| active_root(&row).map(|root| root.id.clone()));
        v1::CaDone {
            root_id: root_id.unwrap_or_default(),
            report,
        }
    }
}

/// The kind of root certificate supplied in a configuration request.
enum GivenRoot {
    None,
    Active,
    New,
}

pub(super) fn ca_not_ready() -> CaError {
    temporary_error(
        "ca.starting",
        "the CA is not ready yet: the leader creates its root when its term begins",
    )
}

fn too_many(full: SigningLimitReached, config: &CaConfig) -> CaError {
    let text = match full {
        SigningLimitReached::Rate(_) => format!(
            "too many certificate requests: CSRMaxPerSecond = {}",
            config.csr_max_per_second
        ),
        SigningLimitReached::Concurrent => format!(
            "too many certificate requests at once: CSRMaxConcurrent = {}",
            config.csr_max_concurrent
        ),
    };
    let (reason, retry_after) = match full {
        SigningLimitReached::Rate(after) => ("ca.csr.rate", after),
        SigningLimitReached::Concurrent => ("ca.csr.concurrent", Duration::from_millis(500)),
    };
    CaError {
        retry_after,
        ..temporary_error(reason, text)
    }
}

fn not_leader() -> v1::CaReply {
    let refusal = v1::CaRefusal {
        not_leader: true,
        ..refusal(&temporary_error("ca.no_leader", "No cluster leader"))
    };
    v1::CaReply {
        result: Some(Reply::Refusal(refusal)),
    }
}

fn refused_reply(why: &CaError) -> v1::CaReply {
    v1::CaReply {
        result: Some(Reply::Refusal(refusal(why))),
    }
}

fn refusal(why: &CaError) -> v1::CaRefusal {
    v1::CaRefusal {
        reason: why.reason.to_owned(),
        message: why.text.clone(),
        not_leader: false,
        retry_after_millis: saturating_millis(why.retry_after),
        invalid: why.invalid,
    }
}
