//! Signs certificates for the port on which servers accept connections from peered clusters.
//!
//! All servers use the same name and identity. Only servers can send this request, not client agents.

use weft_identity::ca::{SpiffeId, WantedLeaf};
use weft_identity::peering::PeeringPortName;
use weft_proto::v1;

use super::call::ca_not_ready;
use super::config::CaConfig;
use super::provider::requested_key;
use super::{CaError, CertificateAuthority, domain_of};

impl CertificateAuthority {
    /// Signs the certificate of a server's peering port.
    pub(super) async fn sign_peering_port(
        &self,
        sign: &v1::CaSignPeeringPort,
    ) -> Result<v1::CaLeaf, CaError> {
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
        let leaf = self
            .sign_port(&row, &id, &[name.to_string()], &sign.csr)
            .await?;
        tracing::info!(ca.serial = %leaf.serial, ca.root = %leaf.root_id, caller = %sign.caller, "certificate of a peering port signed");
        Ok(leaf)
    }

    /// Signs a non-service certificate with the given host names.
    pub(super) async fn sign_port(
        &self,
        row: &v1::MeshCa,
        id: &SpiffeId,
        names: &[String],
        csr: &[u8],
    ) -> Result<v1::CaLeaf, CaError> {
        let signing = self.open_active_root(row)?;
        let wanted = WantedLeaf {
            id,
            host_names: names,
            public_key: &requested_key(csr)?,
            lifetime: CaConfig::from_stored(&row.config_json).leaf_ttl,
        };
        let leaf = signing.sign_leaf(csr, &wanted, self.now()).await?;
        self.metrics.signed.inc();
        Ok(v1::CaLeaf {
            chain: leaf.certificate,
            serial: leaf.serial,
            uri: id.to_string(),
            not_before: leaf.not_before,
            not_after: leaf.not_after,
            index: self.server.state().index().get(),
            root_id: signing.root.id.clone(),
            ..v1::CaLeaf::default()
        })
    }
}
