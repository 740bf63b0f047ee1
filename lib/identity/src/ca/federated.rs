//! Verifies certificates from the local cluster and from peered clusters.
//!
//! Each trust domain belongs to exactly one cluster, and its identities are verified only against that cluster's roots.
//! A peer therefore cannot issue certificates for another cluster's services. Authorization of a peer's services
//! happens elsewhere.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use weft_proto::ids::UnixMillis;

use super::spiffe::TrustDomain;
use super::verify::{PeerRefusal, PeerRole, TrustBundle, VerifiedPeer, claimed_domain};

/// The trusted roots of the local cluster and of its peers.
#[derive(Clone, Debug)]
pub struct FederatedTrust {
    local: TrustBundle,
    /// Trust bundle of each peered cluster, with the peer's name.
    peers: Vec<(Arc<str>, TrustBundle)>,
}

/// Error returned when a peer's trust domain already belongs to another trusted cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its trust domain {domain} is that of {owner}")]
pub struct TrustDomainTaken {
    pub domain: TrustDomain,
    /// Human-readable name of the cluster that already has this trust domain.
    pub owner: String,
}

impl From<TrustBundle> for FederatedTrust {
    fn from(local: TrustBundle) -> Self {
        Self {
            local,
            peers: Vec::new(),
        }
    }
}

impl FederatedTrust {
    /// Adds the trust bundle of a peered cluster.
    ///
    /// Fails with [`TrustDomainTaken`], without adding the peer, if its trust domain is already in use.
    pub fn add_peer(
        &mut self,
        name: Arc<str>,
        bundle: TrustBundle,
    ) -> Result<(), TrustDomainTaken> {
        let domain = bundle.trust_domain();
        let mut others = self.peers.iter();
        let owner = match others.find(|(_, other)| other.trust_domain() == domain) {
            Some((other, _)) => Some(format!("peer {other}")),
            None if self.local.trust_domain() == domain => Some("this cluster".to_owned()),
            None => None,
        };
        if let Some(owner) = owner {
            let domain = domain.clone();
            return Err(TrustDomainTaken { domain, owner });
        }
        self.peers.push((name, bundle));
        Ok(())
    }

    /// Returns the trust bundle of the local cluster.
    #[must_use]
    pub const fn local(&self) -> &TrustBundle {
        &self.local
    }

    /// Selects the trust bundle for the trust domain claimed by `chain`, and calls [`TrustBundle::verify`] on it.
    ///
    /// Returns a [`PeerRefusal`] if verification fails. A chain with an unknown trust domain is checked against the
    /// local bundle, which rejects it as foreign.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: PeerRole,
        now: UnixMillis,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<VerifiedPeer, PeerRefusal> {
        let claimed = if self.peers.is_empty() {
            None
        } else {
            claimed_domain(chain)
        };
        let mut peers = self.peers.iter();
        let of_peer =
            claimed.and_then(|domain| peers.find(|(_, bundle)| *bundle.trust_domain() == domain));
        match of_peer {
            None => self.local.verify(chain, side, now, algorithms),
            Some((name, bundle)) => Ok(VerifiedPeer {
                peer: Some(name.clone()),
                ..bundle.verify(chain, side, now, algorithms)?
            }),
        }
    }
}
