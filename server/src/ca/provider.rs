//! What signs the mesh's certificates: a key of weft's own, or Vault (ADR 54).
//!
//! Owns: the interface of both, which of them a root has, and the chain of a leaf certificate.
//! Never: uses another provider than that of the active root.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_identity::Secret;
use weft_identity::ca::{
    Authority, AuthorityError, RootPems, SignedLeafCertificate, SpiffeId, TrustDomain, WantedLeaf,
    create_request, csr_public_key, split_certificates, verify_client_chain,
};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::vault::VaultSigner;
use super::{
    CaError, CertificateAuthority, active_root, authority_key, domain_of, invalid_request,
    temporary_error,
};

const TEST_LEAF_LIFETIME: Duration = Duration::from_secs(60);

/// Signs with the authority of one root. Of a request (`csr`, PKCS#10), only the key is used.
#[async_trait]
pub(super) trait CaProvider: Send + Sync {
    /// The result has the leaf certificate, followed by its issuer unless that is the root.
    async fn sign_leaf(
        &self,
        csr: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError>;

    /// Signs the CA of a secondary datacenter.
    async fn sign_intermediate(
        &self,
        csr: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<String, CaError>;

    /// Signs another root, so that those who trust only this one accept its leaf certificates.
    async fn cross_sign(&self, root: &str, now: UnixMillis) -> Result<String, CaError>;
}

/// The built-in CA.
struct BuiltInSigner {
    authority: Authority,
    domain: TrustDomain,
    /// Empty if the key is that of the root.
    intermediate: String,
}

#[async_trait]
impl CaProvider for BuiltInSigner {
    async fn sign_leaf(
        &self,
        _: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError> {
        let names = (wanted.id, wanted.host_names);
        let mut leaf =
            self.authority
                .sign_gateway_leaf(names, wanted.public_key, wanted.lifetime, now)?;
        leaf.certificate.push_str(&self.intermediate);
        Ok(leaf)
    }

    async fn sign_intermediate(
        &self,
        csr: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<String, CaError> {
        Ok(self
            .authority
            .sign_intermediate(&self.domain, &requested_key(csr)?, lifetime, now)?)
    }

    async fn cross_sign(&self, root: &str, now: UnixMillis) -> Result<String, CaError> {
        let signed = self.authority.cross_sign(root, now);
        signed.map_err(|why| invalid_request(why.reason(), why.to_string()))
    }
}

impl From<AuthorityError> for CaError {
    fn from(why: AuthorityError) -> Self {
        temporary_error(why.reason(), why.to_string())
    }
}

/// What is sealed with a root.
#[derive(Clone)]
pub(super) enum RootSecret {
    /// The private key of the root or of the intermediate, DER.
    Key(Secret<Vec<u8>>),
    /// The settings for Vault with their credentials, JSON.
    Vault(Secret<String>),
}

impl RootSecret {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Key(key) => key.reveal(),
            Self::Vault(settings) => settings.reveal().as_bytes(),
        }
    }

    /// The settings, if the root is in Vault.
    pub(super) fn vault(self) -> Option<Secret<String>> {
        match self {
            Self::Key(_) => None,
            Self::Vault(settings) => Some(settings),
        }
    }
}

/// A root that is ready to sign.
pub(super) struct OpenedRoot {
    pub(super) root: v1::MeshRoot,
    pub(super) provider: Box<dyn CaProvider>,
    domain: TrustDomain,
}

impl OpenedRoot {
    /// Signs a leaf certificate, and adds all that leads from it to the roots.
    pub(super) async fn sign_leaf(
        &self,
        csr: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError> {
        let mut leaf = self.provider.sign_leaf(csr, wanted, now).await?;
        if !self.root.intermediate.is_empty() {
            // A root in Vault may be signed by further CAs, of which a peer may know only the last.
            let mut issuers = split_certificates(&self.root.certificate);
            issuers.pop();
            leaf.certificate.extend(issuers);
        }
        leaf.certificate
            .extend(self.root.cross_signed.iter().map(String::as_str));
        Ok(leaf)
    }

    /// Signs a leaf certificate with a key that is discarded, and verifies it as a proxy does that knows only `trusted`.
    /// The inner error is why the proxy would refuse it.
    pub(super) async fn prove(
        &self,
        ca: &CertificateAuthority,
        trusted: &[v1::MeshRoot],
    ) -> Result<Result<SpiffeId, String>, CaError> {
        let id = SpiffeId::service(&self.domain, &ca.server.config.datacenter, "weft-ca-drill")
            .map_err(|why| temporary_error(why.reason(), why.to_string()))?;
        let csr = create_request(&id.to_string())
            .map_err(AuthorityError::from)?
            .request;
        let wanted = WantedLeaf {
            id: &id,
            host_names: &[],
            public_key: &requested_key(&csr)?,
            lifetime: TEST_LEAF_LIFETIME,
        };
        let chain = self.sign_leaf(&csr, &wanted, ca.now()).await?.certificate;
        let trusted: Vec<&str> = trusted
            .iter()
            .map(|root| root.certificate.as_str())
            .collect();
        let verified = verify_client_chain(&self.domain, &trusted, &chain, ca.now());
        Ok(verified.map(|peer| peer.id).map_err(|why| why.to_string()))
    }
}

impl CertificateAuthority {
    /// The active root, ready to sign.
    pub(super) fn open_active_root(&self, row: &v1::MeshCa) -> Result<Arc<OpenedRoot>, CaError> {
        let root = active_root(row)
            .ok_or_else(|| temporary_error("ca.missing", "there is no active root"))?;
        let mut held = self.signing.lock();
        if let Some(signing) = held.as_ref().filter(|signing| signing.root == *root) {
            return Ok(signing.clone());
        }
        let opened = self.open_root(root.clone(), self.root_secret(root)?, domain_of(row)?)?;
        Ok(held.insert(Arc::new(opened)).clone())
    }

    pub(super) fn open_root(
        &self,
        root: v1::MeshRoot,
        secret: RootSecret,
        domain: TrustDomain,
    ) -> Result<OpenedRoot, CaError> {
        let provider: Box<dyn CaProvider> = match secret {
            RootSecret::Vault(settings) => Box::new(VaultSigner::new(
                self.vault(&settings)?,
                &root,
                domain.clone(),
            )),
            RootSecret::Key(key) => {
                let certificate = match root.intermediate.as_str() {
                    "" => root.certificate.clone(),
                    intermediate => intermediate.to_owned(),
                };
                Box::new(BuiltInSigner {
                    authority: Authority::load(
                        &RootPems { certificate, key },
                        &domain,
                        self.now(),
                    )?,
                    domain: domain.clone(),
                    intermediate: root.intermediate.clone(),
                })
            }
        };
        Ok(OpenedRoot {
            root,
            provider,
            domain,
        })
    }

    pub(super) fn root_secret(&self, root: &v1::MeshRoot) -> Result<RootSecret, CaError> {
        let opened = authority_key(self, root)?;
        // Not by the row's provider: a secondary datacenter of an earlier version copies that from the primary one.
        Ok(if opened.reveal().starts_with(b"{") {
            RootSecret::Vault(Secret::new(
                String::from_utf8_lossy(opened.reveal()).into_owned(),
            ))
        } else {
            RootSecret::Key(opened)
        })
    }
}

/// The public key of a request, whose sender has the private key.
pub(super) fn requested_key(csr: &[u8]) -> Result<Vec<u8>, CaError> {
    csr_public_key(csr).map_err(|why| invalid_request(why.reason(), why.to_string()))
}
