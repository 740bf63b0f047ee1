//! A rustls certificate verifier for mesh peers.
//!
//! Calls [`FederatedTrust::verify`] with the current trust bundle on both ends of a connection. It only authenticates
//! the peer and does not authorize it. Use [`MeshVerifier::refusal`] to extract the rejection reason from a TLS error.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use weft_proto::ids::UnixMillis;

use super::federated::FederatedTrust;
use super::spiffe::SpiffeId;
use super::verify::{PeerRefusal, PeerRole, RefusalReason, VerifiedPeer};
use crate::handshake_signatures::verify_handshake_signatures;

/// Verifies the certificates of mesh peers.
///
/// On the server side, every client must present a certificate. On the client side, the server must have one of the
/// expected SPIFFE ids, and the TLS server name is not checked.
#[derive(Debug)]
pub struct MeshVerifier {
    bundle: Arc<ArcSwap<FederatedTrust>>,
    provider: Arc<CryptoProvider>,
    expected: Option<Vec<SpiffeId>>,
    /// The peered cluster that the server must belong to, or `None` for the local cluster.
    peer: Option<Arc<str>>,
}

impl MeshVerifier {
    /// Creates a server-side verifier that accepts any identity from a trusted cluster. Service exports and intentions
    /// are checked after the handshake.
    #[must_use]
    pub const fn for_server_side(
        bundle: Arc<ArcSwap<FederatedTrust>>,
        provider: Arc<CryptoProvider>,
    ) -> Self {
        Self {
            bundle,
            provider,
            expected: None,
            peer: None,
        }
    }

    /// Creates a client-side verifier that requires the server to have one of the `expected` ids.
    #[must_use]
    pub const fn for_client_side(
        bundle: Arc<ArcSwap<FederatedTrust>>,
        provider: Arc<CryptoProvider>,
        expected: Vec<SpiffeId>,
    ) -> Self {
        Self {
            bundle,
            provider,
            expected: Some(expected),
            peer: None,
        }
    }

    /// Requires the server to belong to the given peered cluster instead of the local cluster. Applies only to
    /// client-side verifiers.
    #[must_use]
    pub fn of_peer(mut self, peer: Option<Arc<str>>) -> Self {
        self.peer = peer;
        self
    }

    /// Verifies a peer's chain against the current trust bundle, after the handshake has completed.
    ///
    /// Returns the same errors as [`FederatedTrust::verify`].
    pub fn verify_peer(
        &self,
        chain: &[CertificateDer<'_>],
        side: PeerRole,
        now: UnixMillis,
    ) -> Result<VerifiedPeer, PeerRefusal> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        self.bundle.load().verify(chain, side, now, algorithms)
    }

    /// Extracts the rejection reason from a TLS error. Returns `None` if the error did not come from this verifier.
    #[must_use]
    pub fn refusal(error: &Error) -> Option<&PeerRefusal> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
            _ => None,
        }
    }

    fn check_handshake(
        &self,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        side: PeerRole,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut chain = Vec::with_capacity(above.len() + 1);
        chain.push(leaf.clone());
        chain.extend(above.iter().cloned());
        let now = UnixMillis(now.as_secs().saturating_mul(1_000));
        let peer = self.verify_peer(&chain, side, now).map_err(wrapped)?;
        match &self.expected {
            Some(expected)
                if side == PeerRole::Server
                    && !(expected.contains(&peer.id) && peer.peer == self.peer) =>
            {
                Err(wrapped(PeerRefusal {
                    reason: RefusalReason::NotTheTarget,
                    detail: peer.id.to_string(),
                }))
            }
            _ => Ok(()),
        }
    }
}

fn wrapped(refusal: PeerRefusal) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refusal))))
}

impl ServerCertVerifier for MeshVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_handshake(end_entity, intermediates, PeerRole::Server, now)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!(provider.signature_verification_algorithms);
}

impl ClientCertVerifier for MeshVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no root hints, because the roots can change during the verifier's lifetime and mesh peers have only one
        // certificate to offer.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_handshake(end_entity, intermediates, PeerRole::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!(provider.signature_verification_algorithms);
}
