//! Tests that each cluster's roots verify only identities in that cluster's trust domain.

use std::sync::Arc;

use super::*;
use crate::ca::{FederatedTrust, RefusalReason};

/// Names of the test clusters. The first is the local cluster.
const CLUSTERS: [&str; 4] = ["local", "east", "west", "stranger"];

fn trust_domain(cluster: &str) -> TrustDomain {
    TrustDomain::parse(&format!("{cluster}.consul")).unwrap()
}

/// Tests every combination of claimed trust domain and signing root, using a verifier that trusts the first three
/// clusters.
#[test]
fn roots_verify_only_ids_in_matching_trust_domain() {
    let roots = CLUSTERS.map(|cluster| {
        let domain = trust_domain(cluster);
        Authority::create(&domain, YEAR * 10, NOW).unwrap()
    });
    let bundle = |at: usize| {
        let root = roots[at].certificate.as_str();
        TrustBundle::new(trust_domain(CLUSTERS[at]), [root]).unwrap()
    };
    let mut trust = FederatedTrust::from(bundle(0));
    for at in [1, 2] {
        trust.add_peer(CLUSTERS[at].into(), bundle(at)).unwrap();
    }
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let algorithms = provider.signature_verification_algorithms.all;
    for (signer, pems) in roots.iter().enumerate() {
        for (named, cluster) in CLUSTERS.iter().enumerate() {
            let name = format!("spiffe://{cluster}.consul/ns/default/dc/dc1/svc/web");
            let leaf = leaf_under(&issuer(pems), |params| {
                params.subject_alt_names = vec![uri(&name)];
            });
            for side in [PeerRole::Client, PeerRole::Server] {
                let found = trust.verify(std::slice::from_ref(&leaf.0), side, NOW, algorithms);
                let case = format!("{cluster} signed by {}", CLUSTERS[signer]);
                match found {
                    Ok(found) => {
                        assert!(signer == named && named < 3, "{case}");
                        let peer = (named > 0).then(|| Arc::<str>::from(*cluster));
                        assert_eq!((found.peer, found.id.to_string()), (peer, name.clone()));
                    }
                    Err(refusal) => {
                        assert!(signer != named || named == 3, "{case}: {refusal}");
                        let is_foreign = refusal.reason == RefusalReason::ForeignDomain;
                        assert_eq!(is_foreign, named == 3, "{case}: {refusal}");
                    }
                }
            }
        }
    }
}

#[test]
fn peer_with_duplicate_trust_domain_is_rejected() {
    let (_, pems) = root();
    let bundle = |cluster: &str| {
        let root = pems.certificate.as_str();
        TrustBundle::new(trust_domain(cluster), [root]).unwrap()
    };
    let mut trust = FederatedTrust::from(bundle("local"));
    trust.add_peer("east".into(), bundle("east")).unwrap();
    for (cluster, owner) in [("local", "this cluster"), ("east", "peer east")] {
        let refused = trust.add_peer("other".into(), bundle(cluster)).unwrap_err();
        assert_eq!(refused.owner, owner);
    }
}
