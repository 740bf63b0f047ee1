//! Certificate cut-offs. A cut-off makes proxies reject the leaf certificates issued to a service up to a given time.
//!
//! An operator can cut off a single service. The cut-offs for a revoked machine are derived from its revocation record,
//! so they are recreated after an interrupted request, a restore, or an update from the primary datacenter (ADR 70).

use weft_base::saturating_millis;
use weft_catalog::revocation::CREDENTIALS_MIN_VERSION;
use weft_catalog::{MESH_CUT_OFFS_MAX, ReadTrace};
use weft_identity::ca::{SpiffeId, cut_off_time};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, machine_command::Op, outcome, stamped::Command};

use super::call::ca_not_ready;
use super::config::{CaConfig, VAULT};
use super::{
    CLOCK_SKEW_MAX, CaError, CertificateAuthority, active_root, cut_off_lifetime, domain_of,
    invalid_request, replace_row, temporary_error,
};

impl CertificateAuthority {
    /// Revokes the existing leaf certificates of one service, at the request of an operator or a secondary datacenter.
    pub(super) async fn revoke_service(
        &self,
        request: &v1::CaCutOff,
    ) -> Result<v1::CaDone, CaError> {
        let datacenter = match request.datacenter.as_str() {
            "" => self.server.config.datacenter.as_str(),
            other => other,
        };
        let _changing = self.row_lock.lock().await;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let id = SpiffeId::service(&domain_of(&row)?, datacenter, &request.service)
            .map_err(|why| invalid_request(why.reason(), why.to_string()))?;
        let time_millis = match request.time_millis {
            0 => self.cut_off_now(&row)?.get(),
            // Clamp the time, because a cut-off in the future would also reject the service's new certificates.
            given => given.min(
                self.now()
                    .get()
                    .saturating_add(saturating_millis(CLOCK_SKEW_MAX)),
            ),
        };
        let mut wanted = row.clone();
        raise_cut_off(&mut wanted, &id, time_millis);
        if wanted != row {
            replace_row(self, row.modify_index, wanted).await?;
        }
        tracing::warn!(identity = %id, "leaf certificates issued to this identity until now are no longer accepted");
        Ok(self.ca_done(id.to_string()))
    }

    /// Assigns a cut-off time to each new revocation, and adds any missing cut-offs to the CA row.
    pub(crate) async fn apply_revocations(&self) -> Result<(), CaError> {
        let _changing = self.row_lock.lock().await;
        let Some(row) = self.row() else {
            return Ok(());
        };
        let state = self.server.state();
        let trace = ReadTrace::off();
        let lifetime = cut_off_lifetime(&row, CaConfig::from_stored(&row.config_json).leaf_ttl);
        for revocation in state.read(&trace).revoked_nodes().rows {
            if !revocation.needs_cut_off {
                continue;
            }
            let cut_off_millis = self.cut_off_now(&row)?.get();
            self.propose_machine(Op::CutOff(v1::RevocationCutOff {
                node: revocation.node.clone(),
                revoked_millis: revocation.revoked_millis,
                cut_off_millis,
                ends_millis: cut_off_millis.saturating_add(lifetime),
            }))
            .await?;
            tracing::warn!(node.name = %revocation.node, services = %revocation.services.join(", "), "cutting off the leaf certificates of a revoked machine");
        }
        let mut wanted = row.clone();
        let omitted = self.add_revocation_cut_offs(&mut wanted)?;
        if wanted != row {
            replace_row(self, row.modify_index, wanted).await?;
        }
        if omitted.is_empty() {
            return Ok(());
        }
        let text = format!(
            "{MESH_CUT_OFFS_MAX} services are cut off already, so the certificates of {} are still accepted: run `weft ca rotate`, then `weft ca retire` for the old root",
            omitted.join(", ")
        );
        Err(invalid_request("ca.too_many", text))
    }

    /// Adds the cut-offs for this datacenter's revoked machines. Returns the services that were omitted because the row
    /// is full.
    pub(super) fn add_revocation_cut_offs(
        &self,
        row: &mut v1::MeshCa,
    ) -> Result<Vec<String>, CaError> {
        let state = self.server.state();
        let domain = domain_of(row)?;
        let mut omitted = Vec::new();
        let cut_offs = state.revocation_cut_offs(&self.server.config.datacenter, self.now());
        for ((datacenter, service), time_millis) in cut_offs {
            // A name that is not a valid SPIFFE identity cannot have any certificates.
            let Ok(id) = SpiffeId::service(&domain, datacenter, service) else {
                continue;
            };
            raise_cut_off(row, &id, time_millis);
            if row.cut_offs.len() > MESH_CUT_OFFS_MAX {
                row.cut_offs.pop();
                omitted.push(service.to_owned());
            }
        }
        Ok(omitted)
    }

    /// Records the machine that a certificate was issued to, so that the certificate can be revoked even after the
    /// machine has left or the leader has changed. Fails if the machine is already revoked, in which case the caller
    /// must discard the certificate.
    pub(super) async fn record_holder(
        &self,
        sign: &v1::CaSign,
        not_after: i64,
    ) -> Result<(), CaError> {
        let status = self.server.raft.status();
        let is_server = status
            .members
            .iter()
            .any(|member| member.peer.name == sign.caller);
        let state = self.server.state();
        // Every start of a sidecar creates a new node, so records for sidecars would displace the records of machines.
        let is_sidecar = weft_cluster::sidecar_node::is_registered(&state, &sign.caller);
        if is_server || is_sidecar || state.cluster_version() < CREDENTIALS_MIN_VERSION {
            return Ok(());
        }
        let issued = v1::LeafIssued {
            node: sign.caller.clone(),
            leaf: Some(v1::HeldLeaf {
                service: sign.service.clone(),
                expires_millis: u64::try_from(not_after)
                    .unwrap_or_default()
                    .saturating_mul(1_000),
            }),
        };
        match self.propose_machine(Op::LeafIssued(issued)).await? {
            None => Ok(()),
            Some(refusal) if refusal.reason == "join.revoked" => {
                Err(invalid_request("join.revoked", refusal.message))
            }
            // Only log other rejections, because a full table must not prevent certificates from being issued.
            Some(refusal) => {
                tracing::warn!(reason = %refusal.reason, service.name = %sign.service, "{}", refusal.message);
                Ok(())
            }
        }
    }

    async fn propose_machine(&self, op: Op) -> Result<Option<v1::Refusal>, CaError> {
        let command = Command::Machine(v1::MachineCommand { op: Some(op) });
        let outcome = self
            .server
            .propose(command)
            .await
            .map_err(|why| temporary_error("ca.not_written", why.to_string()))?;
        Ok(match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => Some(refusal),
            _ => None,
        })
    }

    /// Returns a cut-off time that covers every certificate this CA has signed up to now.
    fn cut_off_now(&self, row: &v1::MeshCa) -> Result<UnixMillis, CaError> {
        let published = row
            .roots
            .iter()
            .flat_map(|root| &root.published_intermediates);
        let own = active_root(row)
            .filter(|_| self.is_secondary() && row.provider == VAULT)
            .map(|root| &root.intermediate);
        published.chain(own).try_fold(self.now(), |time, issuer| {
            cut_off_time(issuer, time).map_err(|left| {
                let text = format!(
                    "the root in Vault is less than 5 minutes old, so a cut-off would miss its \
                     certificates: retry in {} s",
                    left.as_secs() + 1
                );
                temporary_error("ca.vault.new_root", text)
            })
        })
    }
}

/// Advances the cut-off time of `id` to at least `time_millis`.
fn raise_cut_off(row: &mut v1::MeshCa, id: &SpiffeId, time_millis: u64) {
    let spiffe_id = id.to_string();
    match row
        .cut_offs
        .iter_mut()
        .find(|known| known.spiffe_id == spiffe_id)
    {
        Some(known) => {
            known.not_issued_before_millis = known.not_issued_before_millis.max(time_millis);
        }
        None => row.cut_offs.push(v1::MeshCutOff {
            spiffe_id,
            not_issued_before_millis: time_millis,
        }),
    }
}
