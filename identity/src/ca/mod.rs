//! The mesh's certificate authority: SPIFFE identities, and how they are certified and verified.
//!
//! Owns: SPIFFE ids in Consul's form ([`SpiffeId`]), creating and cross-signing roots and signing leaf certificates
//! ([`Authority`]), parsing a certificate request ([`csr_public_key`]), verifying a peer's certificates
//! ([`TrustBundle::verify`], [`FederatedTrust`], [`MeshVerifier`]), sealing the CA's private key ([`seal`]).
//! Never: decides which services may get a certificate or call each other; takes anything but the public key from a
//! request; stores anything; reads a clock (except [`MeshVerifier`], which gets the time from rustls).
//! Source: SPIFFE-ID and X.509-SVID standards; Consul docs, "Connect certificate management".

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
