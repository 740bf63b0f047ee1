//! CA providers, which sign the mesh's certificates with either a built-in key or Vault (ADR 54).
//!
//! Defines their common interface and builds the chain of a leaf certificate. Signing always uses the provider of the
//! active root.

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

/// Signs certificates under one root. Only the public key of a request (`csr`, PKCS#10) is used.
#[async_trait]
pub(super) trait CaProvider: Send + Sync {
    /// Signs a leaf certificate. The result also contains the issuer's certificate, unless the issuer is the root.
    async fn sign_leaf(
        &self,
        csr: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError>;

    /// Signs the intermediate CA certificate of a secondary datacenter.
    async fn sign_intermediate(
        &self,
        csr: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<String, CaError>;

    /// Cross-signs a new root, so that clients that trust only the current root accept the new root's leaf
    /// certificates.
    async fn cross_sign(&self, root: &str, now: UnixMillis) -> Result<String, CaError>;
}

/// The built-in CA.
struct BuiltInSigner {
    authority: Authority,
    domain: TrustDomain,
    /// The intermediate certificate, or an empty string if the root signs directly.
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
        let mut leaf = self.authority.sign_gateway_leaf(
            wanted.id,
            wanted.host_names,
            wanted.public_key,
            wanted.lifetime,
            now,
        )?;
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

/// The secret that is stored encrypted with a root.
#[derive(Clone)]
pub(super) enum RootSecret {
    /// The private key of the root or the intermediate, in DER format.
    Key(Secret<Vec<u8>>),
    /// The Vault settings as JSON, including credentials.
    Vault(Secret<String>),
}

impl RootSecret {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Key(key) => key.reveal(),
            Self::Vault(settings) => settings.reveal().as_bytes(),
        }
    }

    /// Returns the Vault settings, or `None` for the built-in CA.
    pub(super) fn vault(self) -> Option<Secret<String>> {
        match self {
            Self::Key(_) => None,
            Self::Vault(settings) => Some(settings),
        }
    }
}

/// A root with its secret decrypted, ready to sign.
pub(super) struct OpenedRoot {
    pub(super) root: v1::MeshRoot,
    pub(super) provider: Box<dyn CaProvider>,
    domain: TrustDomain,
}

impl OpenedRoot {
    /// Signs a leaf certificate and appends the certificates that chain it to the trusted roots.
    pub(super) async fn sign_leaf(
        &self,
        csr: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError> {
        let mut leaf = self.provider.sign_leaf(csr, wanted, now).await?;
        if !self.root.intermediate.is_empty() {
            // A Vault root may itself be signed by a chain of CAs, and a peer may trust only the topmost CA.
            let mut issuers = split_certificates(&self.root.certificate);
            issuers.pop();
            leaf.certificate.extend(issuers);
        }
        leaf.certificate
            .extend(self.root.cross_signed.iter().map(String::as_str));
        Ok(leaf)
    }

    /// Signs a test certificate for a throwaway key, and verifies it like a proxy that trusts only `trusted`. The inner
    /// error is the reason why the proxy would reject the certificate.
    pub(super) async fn verify_test_leaf(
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
    /// Returns the active root, ready to sign.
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
        // Detect the provider from the secret. The row's provider is unreliable, because older secondary datacenters
        // copy it from the primary.
        Ok(if opened.reveal().starts_with(b"{") {
            RootSecret::Vault(Secret::new(
                String::from_utf8_lossy(opened.reveal()).into_owned(),
            ))
        } else {
            RootSecret::Key(opened)
        })
    }
}

/// Returns the public key of a CSR after verifying that the sender holds the private key.
pub(super) fn requested_key(csr: &[u8]) -> Result<Vec<u8>, CaError> {
    csr_public_key(csr).map_err(|why| invalid_request(why.reason(), why.to_string()))
}
