//! Intermediate CAs of secondary datacenters, which are signed by the primary datacenter's root.
//!
//! The primary's leader signs the intermediates. A secondary's leader manages the key, decides when a new certificate
//! is needed, and stores a copy of the primary's roots. The key is stored in Vault if that leader is configured to use
//! Vault, regardless of the primary's provider.
//!
//! A secondary datacenter never creates a root. The agent makes all requests to other datacenters.

use weft_catalog::mesh_ca_without_keys;
use weft_identity::Secret;
use weft_identity::ca::{Authority, AuthorityError, RootKeyKind, create_request};
use weft_proto::v1;
use weft_vault::pki::{IntermediateKey, WantedAuthority};

use super::call::ca_not_ready;
use super::config::{CaConfig, VAULT};
use super::provider::{RootSecret, requested_key};
use super::rotation::is_intermediate_due;
use super::{
    CaError, CertificateAuthority, active_root, domain_of, invalid_request, replace_row,
    seal_for_all, temporary_error,
};

/// A new key for a secondary datacenter's CA, and the CSR to be signed by the primary datacenter.
pub struct IntermediateRequest {
    csr: Vec<u8>,
    key: SecondaryKey,
}

enum SecondaryKey {
    /// A locally generated private key in PEM format.
    Own(Secret<String>),
    /// A key stored in Vault, together with the Vault settings.
    InVault(Secret<String>, IntermediateKey),
}

impl IntermediateRequest {
    /// Returns the PKCS#10 request, encoded as DER or PEM.
    #[must_use]
    pub fn csr(&self) -> &[u8] {
        &self.csr
    }
}

impl CertificateAuthority {
    /// Returns `true` if this is a secondary datacenter.
    pub(super) fn is_secondary(&self) -> bool {
        self.server.config.primary_datacenter.is_some()
    }

    /// Returns the error for operations that only the primary datacenter's CA supports.
    pub(super) fn not_primary(&self) -> CaError {
        let primary = self.server.config.primary_datacenter.as_deref();
        let text = format!(
            "the roots of the mesh belong to the primary datacenter {:?}: send the request there",
            primary.unwrap_or_default()
        );
        invalid_request("ca.secondary", text)
    }

    /// Returns an error that explains why the CA is not initialized yet.
    pub(super) fn no_row(&self) -> CaError {
        let Some(primary) = &self.server.config.primary_datacenter else {
            return self
                .status
                .lock()
                .problem
                .clone()
                .unwrap_or_else(ca_not_ready);
        };
        let text = format!(
            "the CA is not ready yet: the primary datacenter {primary:?} has to sign its certificate, see `/v1/acl/replication` and the log of the leader"
        );
        temporary_error("ca.starting", text)
    }

    /// Signs the intermediate CA certificate of a secondary datacenter.
    pub(super) async fn sign_intermediate(
        &self,
        request: &v1::CaSignIntermediate,
    ) -> Result<v1::CaIntermediate, CaError> {
        requested_key(&request.csr)?;
        self.confirm_leadership().await?;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let signing = self.open_active_root(&row)?;
        let lifetime = CaConfig::from_stored(&row.config_json).intermediate_ttl;
        let certificate = signing
            .provider
            .sign_intermediate(&request.csr, lifetime, self.now())
            .await?;
        tracing::info!(ca.datacenter = %request.datacenter, ca.root = %signing.root.id, "signed the CA of another datacenter");
        Ok(v1::CaIntermediate {
            certificate,
            root_id: signing.root.id.clone(),
        })
    }

    /// Builds a CSR for a new intermediate certificate, or returns `None` if the current certificate is still usable.
    /// `primary` is the CA row of the primary datacenter.
    pub(crate) async fn request_intermediate(
        &self,
        primary: &v1::MeshCa,
    ) -> Result<Option<IntermediateRequest>, CaError> {
        let row = self.row();
        let own = row.as_ref().and_then(active_root);
        let signer = active_root(primary).ok_or_else(ca_not_ready)?;
        let vault = self.wanted_vault(row.as_ref())?;
        let can_stay = own.is_some_and(|own| {
            own.id == signer.id
                && !is_intermediate_due(own, self.now())
                && self
                    .root_secret(own)
                    .is_ok_and(|secret| secret.vault() == vault)
        });
        let Some(settings) = vault else {
            if can_stay {
                return Ok(None);
            }
            let made = create_request(&format!("spiffe://{}", primary.trust_domain))
                .map_err(AuthorityError::from)?;
            let csr = made.request;
            let key = SecondaryKey::Own(made.key);
            return Ok(Some(IntermediateRequest { csr, key }));
        };
        let vault = self.vault(&settings)?;
        if can_stay && !vault.may_replace_intermediate(self.server.clock.monotonic()) {
            return Ok(None);
        }
        let wanted = WantedAuthority {
            trust_domain: &domain_of(primary)?,
            // Primary datacenters sign only the default key type.
            key_kind: RootKeyKind::DEFAULT,
            lifetime: CaConfig::from_stored(&primary.config_json).intermediate_ttl,
        };
        let key = vault.intermediate_key(wanted).await?;
        Ok(Some(IntermediateRequest {
            csr: key.csr.clone().into_bytes(),
            key: SecondaryKey::InVault(settings, key),
        }))
    }

    /// Returns the settings of the Vault that should store the key. If the configuration file specifies no provider,
    /// the current provider is kept.
    fn wanted_vault(&self, row: Option<&v1::MeshCa>) -> Result<Option<Secret<String>>, CaError> {
        if let Some(file) = self.configured.get().filter(|file| file.names_provider) {
            return Ok(file.vault.clone());
        }
        match row
            .filter(|row| row.provider == VAULT)
            .and_then(active_root)
        {
            Some(root) => Ok(self.root_secret(root)?.vault()),
            None => Ok(None),
        }
    }

    /// Copies the roots of the primary datacenter, and installs the newly signed intermediate if `signed` is set.
    pub(crate) async fn follow_primary(
        &self,
        primary: &v1::MeshCa,
        signed: Option<(IntermediateRequest, v1::CaIntermediate)>,
    ) -> Result<(), CaError> {
        let _changing = self.row_lock.lock().await;
        let row = self.row();
        let mut wanted = mesh_ca_without_keys(primary);
        let domain = domain_of(&wanted)?;
        let config = CaConfig::from_stored(&wanted.config_json);
        let root = wanted.roots.iter_mut().find(|root| root.active);
        let root = root.ok_or_else(ca_not_ready)?;
        if let Some((request, signed)) = signed {
            if signed.root_id != root.id {
                let text = "the root of the primary datacenter was replaced meanwhile";
                return Err(temporary_error("ca.changed", text));
            }
            let secret = match request.key {
                SecondaryKey::Own(key) => {
                    let (_, pems) =
                        Authority::read(&signed.certificate, key.reveal(), &domain, self.now())?;
                    RootSecret::Key(pems.key)
                }
                SecondaryKey::InVault(settings, key) => {
                    self.vault(&settings)?
                        .set_intermediate(&key, &signed.certificate, &config, self.now())
                        .await?;
                    RootSecret::Vault(settings)
                }
            };
            root.keys = seal_for_all(&self.server.seal_recipients(), &root.id, secret.bytes())?;
            root.intermediate = signed.certificate;
            self.require_signing(root, secret, &domain).await?;
        } else if let Some(own) = row.as_ref().and_then(active_root)
            && own.id == root.id
        {
            root.keys.clone_from(&own.keys);
            root.intermediate.clone_from(&own.intermediate);
        } else {
            let text = "the root of the primary datacenter was replaced meanwhile";
            return Err(temporary_error("ca.changed", text));
        }
        let config = config.with_vault(self.root_secret(root)?.vault());
        config.provider().clone_into(&mut wanted.provider);
        wanted.config_json = config.public_json;
        // The primary datacenter may not have received this datacenter's revocations yet.
        self.add_revocation_cut_offs(&mut wanted)?;
        let is_known = |row: &v1::MeshCa| without_indexes(row) == without_indexes(&wanted);
        if row.as_ref().is_some_and(is_known) {
            return Ok(());
        }
        let changes_over = row
            .as_ref()
            .is_some_and(|row| row.trust_domain != wanted.trust_domain);
        if changes_over {
            tracing::warn!(ca.trust_domain = %wanted.trust_domain, "the mesh switches to the roots of the primary datacenter; connections between services are re-established");
        }
        let root_id = active_root(&wanted).map(|root| root.id.clone());
        replace_row(self, row.map_or(0, |row| row.modify_index), wanted).await?;
        tracing::info!(ca.root = %root_id.unwrap_or_default(), "took over the CA roots of the primary datacenter");
        Ok(())
    }
}

/// Returns a copy of the row with its catalog indexes cleared.
fn without_indexes(row: &v1::MeshCa) -> v1::MeshCa {
    let mut plain = v1::MeshCa {
        config_create_index: 0,
        config_modify_index: 0,
        roots_modify_index: 0,
        modify_index: 0,
        ..row.clone()
    };
    for root in &mut plain.roots {
        root.create_index = 0;
        root.modify_index = 0;
    }
    plain
}
