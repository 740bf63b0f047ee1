//! The CAs of secondary datacenters: their certificates are signed by the root of the primary one.
//!
//! Owns: on the primary's leader, signing them; on a secondary's leader, the key, when a new certificate is needed, and the
//! copy of the primary's roots.
//! Never: reaches another datacenter; the agent does. A secondary datacenter creates no root.

use std::time::Duration;

use weft_catalog::mesh_ca_without_keys;
use weft_identity::ca::{
    Authority, AuthorityError, KeyAndRequest, SpiffeId, TrustDomain, create_request,
    csr_public_key, root_facts, verify_client_chain,
};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::call::ca_not_ready;
use super::config::CaConfig;
use super::{
    CaError, CertificateAuthority, active_root, authority_key, domain_of, invalid_request,
    open_active_root, replace_row, seal_for_all, temporary_error,
};

/// The new key of a secondary datacenter's CA, with the request that the primary datacenter signs.
pub struct IntermediateRequest(KeyAndRequest);

impl IntermediateRequest {
    /// PKCS#10, DER.
    #[must_use]
    pub fn csr(&self) -> &[u8] {
        &self.0.request
    }
}

impl CertificateAuthority {
    /// Whether this datacenter follows another one.
    pub(super) fn is_secondary(&self) -> bool {
        self.server.config.primary_datacenter.is_some()
    }

    /// The refusal of what only the primary datacenter's CA does.
    pub(super) fn not_primary(&self) -> CaError {
        let primary = self.server.config.primary_datacenter.as_deref();
        let text = format!(
            "the roots of the mesh belong to the primary datacenter {:?}: send the request there",
            primary.unwrap_or_default()
        );
        invalid_request("ca.secondary", text)
    }

    /// Why there is no CA yet.
    pub(super) fn no_row(&self) -> CaError {
        let Some(primary) = &self.server.config.primary_datacenter else {
            return ca_not_ready();
        };
        let text = format!(
            "the CA is not ready yet: the primary datacenter {primary:?} has to sign its certificate, see `/v1/acl/replication` and the log of the leader"
        );
        temporary_error("ca.starting", text)
    }

    /// Signs the CA of a secondary datacenter.
    pub(super) async fn sign_intermediate(
        &self,
        request: &v1::CaSignIntermediate,
    ) -> Result<v1::CaIntermediate, CaError> {
        let public_key = csr_public_key(&request.csr)
            .map_err(|why| invalid_request(why.reason(), why.to_string()))?;
        self.confirm_leadership().await?;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let signing = open_active_root(self, &row)?;
        let lifetime = CaConfig::from_stored(&row.config_json).intermediate_ttl;
        let certificate = signing
            .authority
            .sign_intermediate(&domain_of(&row)?, &public_key, lifetime, self.now())
            .map_err(|why| failed(&why))?;
        tracing::info!(ca.datacenter = %request.datacenter, ca.root = %signing.root_id, "signed the CA of another datacenter");
        Ok(v1::CaIntermediate {
            certificate,
            root_id: signing.root_id.clone(),
        })
    }

    /// A request for a new certificate of this datacenter's CA; `None`: the present one can be kept. `primary`: the CA of
    /// the primary datacenter.
    pub(crate) fn request_intermediate(
        &self,
        primary: &v1::MeshCa,
    ) -> Result<Option<IntermediateRequest>, CaError> {
        let row = self.row();
        let own = row.as_ref().and_then(active_root);
        let signer = active_root(primary).ok_or_else(ca_not_ready)?;
        let can_stay = own.is_some_and(|own| {
            own.id == signer.id
                && is_in_first_half(&own.intermediate, self.now())
                && authority_key(self, own).is_ok()
        });
        if can_stay {
            return Ok(None);
        }
        let made = create_request(&format!("spiffe://{}", primary.trust_domain));
        let made = made.map_err(|why| failed(&AuthorityError::from(why)))?;
        Ok(Some(IntermediateRequest(made)))
    }

    /// Takes over the roots of the primary datacenter, with the certificate that it has signed if there is a new one.
    pub(crate) async fn follow_primary(
        &self,
        primary: &v1::MeshCa,
        signed: Option<(IntermediateRequest, v1::CaIntermediate)>,
    ) -> Result<(), CaError> {
        let _changing = self.row_lock.lock().await;
        let row = self.row();
        let mut wanted = mesh_ca_without_keys(primary);
        let domain = domain_of(&wanted)?;
        let root = wanted.roots.iter_mut().find(|root| root.active);
        let root = root.ok_or_else(ca_not_ready)?;
        if let Some((request, signed)) = signed {
            if signed.root_id != root.id {
                let text = "the root of the primary datacenter was replaced meanwhile";
                return Err(temporary_error("ca.changed", text));
            }
            let certificate = signed.certificate;
            let key = request.0.key.reveal();
            let (authority, pems) = Authority::read(&certificate, key, &domain, self.now())
                .map_err(|why| failed(&why))?;
            self.prove(&authority, &root.certificate, &domain)?;
            let recipients = self.server.seal_recipients();
            root.keys = seal_for_all(&recipients, &root.id, pems.key.reveal())?;
            root.intermediate = certificate;
        } else if let Some(own) = row.as_ref().and_then(active_root)
            && own.id == root.id
        {
            root.keys.clone_from(&own.keys);
            root.intermediate.clone_from(&own.intermediate);
        }
        let is_known = |row: &v1::MeshCa| without_indexes(row) == without_indexes(&wanted);
        if row.as_ref().is_some_and(is_known) {
            return Ok(());
        }
        let changes_over = row
            .as_ref()
            .is_some_and(|row| row.trust_domain != wanted.trust_domain);
        if changes_over {
            tracing::warn!(ca.trust_domain = %wanted.trust_domain, "the mesh changes over to the roots of the primary datacenter; connections between services are made again");
        }
        let root_id = active_root(&wanted).map(|root| root.id.clone());
        replace_row(self, row.map_or(0, |row| row.modify_index), wanted).await?;
        tracing::info!(ca.root = %root_id.unwrap_or_default(), "took over the CA roots of the primary datacenter");
        Ok(())
    }

    /// Checks that the services of the primary datacenter will accept this CA's leaf certificates.
    fn prove(
        &self,
        authority: &Authority,
        root: &str,
        domain: &TrustDomain,
    ) -> Result<(), CaError> {
        let datacenter = &self.server.config.datacenter;
        let id = SpiffeId::service(domain, datacenter, "weft-ca-drill")
            .map_err(|why| temporary_error(why.reason(), why.to_string()))?;
        let leaf = authority.sign_test_certificate(&id, self.now());
        let leaf = leaf.map_err(|why| failed(&why))?;
        let chain = format!("{leaf}{}", authority.certificate());
        let proof = verify_client_chain(domain, &[root], &chain, self.now());
        proof.map(drop).map_err(|why| {
            let text = format!("the certificate from the primary datacenter cannot be used: {why}");
            temporary_error("ca.intermediate", text)
        })
    }
}

fn failed(why: &AuthorityError) -> CaError {
    temporary_error(why.reason(), why.to_string())
}

/// Whether less than half of a certificate's lifetime is over.
fn is_in_first_half(certificate: &str, now: UnixMillis) -> bool {
    let Some(facts) = root_facts(certificate) else {
        return false;
    };
    let seconds = |at: i64| Duration::from_secs(u64::try_from(at).unwrap_or_default());
    let middle = (seconds(facts.not_before) + seconds(facts.not_after)) / 2;
    Duration::from_millis(now.get()) < middle
}

/// The row as it was before the catalog gave it indexes.
fn without_indexes(row: &v1::MeshCa) -> v1::MeshCa {
    let mut plain = v1::MeshCa {
        config_create_index: 0,
        config_modify_index: 0,
        roots_modify_index: 0,
        modify_index: 0,
        ..row.clone()
    };
    for root in &mut plain.roots {
        (root.create_index, root.modify_index) = (0, 0);
    }
    plain
}
