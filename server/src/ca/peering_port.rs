//! Certificates of the ports at which the servers accept peered clusters.
//!
//! Owns: their name and identity, which are the same on all servers. Never: signs for a client agent; only servers can send
//! this request.

use weft_identity::ca::{SpiffeId, csr_public_key};
use weft_identity::peering::PeeringPortName;
use weft_proto::v1;

use super::call::ca_not_ready;
use super::config::CaConfig;
use super::{
    CaError, CertificateAuthority, active_root, domain_of, invalid_request, open_active_root,
    temporary_error,
};

impl CertificateAuthority {
    /// Signs the certificate of a server's peering port.
    pub(super) async fn sign_peering_port(
        &self,
        sign: &v1::CaSignPeeringPort,
    ) -> Result<v1::CaLeaf, CaError> {
        let public_key = csr_public_key(&sign.csr)
            .map_err(|why| invalid_request(why.reason(), why.to_string()))?;
        self.confirm_leadership().await?;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let name = PeeringPortName {
            datacenter: self.server.config.datacenter.clone(),
            trust_domain: domain_of(&row)?,
        };
        let id = SpiffeId::Server {
            trust_domain: name.trust_domain.clone(),
            datacenter: name.datacenter.clone(),
        };
        let leaf = self.sign_port(&row, (&id, &[name.to_string()]), &public_key)?;
        tracing::info!(ca.serial = %leaf.serial, ca.root = %leaf.root_id, caller = %sign.caller, "certificate of a peering port signed");
        Ok(leaf)
    }

    /// Signs a certificate with host names that belongs to no service.
    pub(super) fn sign_port(
        &self,
        row: &v1::MeshCa,
        (id, names): (&SpiffeId, &[String]),
        public_key: &[u8],
    ) -> Result<v1::CaLeaf, CaError> {
        let signing = open_active_root(self, row)?;
        let lifetime = CaConfig::from_stored(&row.config_json).leaf_ttl;
        let leaf = signing
            .authority
            .sign_gateway_leaf((id, names), public_key, lifetime, self.now())
            .map_err(|why| temporary_error(why.reason(), why.to_string()))?;
        self.metrics.signed.inc();
        let issuers = active_root(row);
        let issuers =
            issuers.map(|root| format!("{}{}", root.intermediate, root.cross_signed.concat()));
        Ok(v1::CaLeaf {
            chain: format!("{}{}", leaf.certificate, issuers.unwrap_or_default()),
            serial: leaf.serial,
            uri: id.to_string(),
            not_before: leaf.not_before,
            not_after: leaf.not_after,
            index: self.server.state().index().get(),
            root_id: signing.root_id.clone(),
            ..v1::CaLeaf::default()
        })
    }
}
