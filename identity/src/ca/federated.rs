//! Trust in several clusters: the local one, and those that it is peered with.
//!
//! Owns: which roots may vouch for which names. Each trust domain belongs to one cluster, and only the roots of that
//! cluster verify its names, so no peer can vouch for a service of another cluster.
//! Never: decides what a service of a peer may call.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use weft_proto::ids::UnixMillis;

use super::spiffe::TrustDomain;
use super::verify::{PeerRefusal, PeerRole, TrustBundle, VerifiedPeer, claimed_domain};

/// The trusted roots of the local cluster and of its peers.
#[derive(Clone, Debug)]
pub struct FederatedTrust {
    local: TrustBundle,
    /// By name of the peer.
    peers: Vec<(Arc<str>, TrustBundle)>,
}

/// A peer has the trust domain of a cluster that is trusted already.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its trust domain {domain} is that of {owner}")]
pub struct TrustDomainTaken {
    pub domain: TrustDomain,
    /// The cluster with this trust domain, for people.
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
    /// Trusts a peer, too.
    ///
    /// Errors: [`TrustDomainTaken`]; the peer is not trusted then.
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

    /// The roots of the local cluster.
    #[must_use]
    pub const fn local(&self) -> &TrustBundle {
        &self.local
    }

    /// Verifies `chain` with the roots of the cluster whose trust domain it claims, as [`TrustBundle::verify`] does.
    ///
    /// Errors: [`PeerRefusal`]; a trust domain of no trusted cluster is refused like one that is foreign to the local
    /// cluster.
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
