//! The mesh's certificate authority, which issues and verifies certificates for SPIFFE identities.
//!
//! * [`SpiffeId`] represents SPIFFE ids in Consul's format.
//! * [`Authority`] creates and cross-signs roots, and signs leaf certificates.
//! * [`csr_public_key`] extracts the public key from a CSR. The rest of the CSR is ignored.
//! * [`TrustBundle::verify`], [`FederatedTrust`] and [`MeshVerifier`] verify peer certificates.
//! * [`seal`] encrypts the CA's private key.
//!
//! This module makes no authorization decisions and stores nothing. Callers pass in the current time, except that
//! [`MeshVerifier`] receives it from rustls.
//!
//! See the SPIFFE-ID and X.509-SVID standards, and "Connect certificate management" in the Consul docs.

mod authority;
mod federated;
mod issued;
mod key_kind;
mod request;
mod seal;
mod spiffe;
#[cfg(test)]
mod tests;
mod verifier;
mod verify;

pub use authority::{
    Authority, AuthorityError, ROOT_LIFETIME_MAX, RootCertificateInfo, RootPems,
    SignedLeafCertificate, common_name, private_key_id, root_facts,
};
pub use federated::{FederatedTrust, TrustDomainTaken};
pub use issued::{IssuedLeafError, WantedLeaf, backdating, cut_off_time, split_certificates};
pub use key_kind::RootKeyKind;
pub use request::{
    CSR_BYTES_MAX, CsrError, KeyAndRequest, create_request, csr_pem, csr_public_key,
    csr_public_point,
};
pub use seal::{SealError, open, seal};
pub use spiffe::{SpiffeError, SpiffeId, TrustDomain, check_segment};
pub use verifier::MeshVerifier;
pub use verify::{
    CHAIN_BYTES_MAX, CHAIN_CERTIFICATES_MAX, PeerRefusal, PeerRole, RefusalReason, SpiffeRefusal,
    TrustBundle, VerifiedPeer, verify_client_chain,
};
