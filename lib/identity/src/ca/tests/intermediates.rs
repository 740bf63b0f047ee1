//! Tests for certificate chains from a secondary datacenter, which uses an intermediate CA signed by the primary
//! datacenter's root.

use super::*;
use crate::ca::{create_request, csr_public_key};

/// Creates a secondary datacenter's intermediate CA, and returns it with its certificate.
fn secondary(root: &Authority) -> (Authority, String) {
    let made = create_request("spiffe://x").unwrap();
    let public_key = csr_public_key(&made.request).unwrap();
    let certificate = root
        .sign_intermediate(&domain(), &public_key, YEAR, NOW)
        .unwrap();
    let (authority, _) = Authority::read(&certificate, made.key.reveal(), &domain(), NOW).unwrap();
    (authority, certificate)
}

fn leaf(authority: &Authority) -> (SpiffeId, String) {
    let id = SpiffeId::service(&domain(), "dc2", "web").unwrap();
    let (_, key) = crate::pki::create_key().unwrap();
    let leaf = authority
        .sign_leaf(&id, &key, HOUR, NOW)
        .unwrap()
        .certificate;
    (id, leaf)
}

#[test]
fn secondary_datacenter_leaf_verifies_against_primary_root() {
    let (old, old_pems) = root();
    let (new, new_pems) = root();
    let bridge = old.cross_sign(&new_pems.certificate, NOW).unwrap();
    let (authority, intermediate) = secondary(&new);
    let (id, leaf) = leaf(&authority);
    for (what, known, chain) in [
        ("the root", &new_pems, vec![&leaf, &intermediate]),
        (
            "only the root before",
            &old_pems,
            vec![&leaf, &intermediate, &bridge],
        ),
    ] {
        let chain: Vec<_> = chain.into_iter().map(|pem| der(pem)).collect();
        let bundle = TrustBundle::new(domain(), [known.certificate.as_str()]).unwrap();
        let peer = verify(&bundle, &chain, PeerRole::Client, NOW);
        assert_eq!(peer.map(|peer| peer.id), Ok(id.clone()), "{what}");
    }
}

#[test]
fn secondary_datacenter_cannot_issue_ca_certificates() {
    let (root, pems) = root();
    let (authority, intermediate) = secondary(&root);
    let (further, second) = secondary(&authority);
    let (_, leaf) = leaf(&further);
    let chain = [&leaf, &second, &intermediate].map(|pem| der(pem));
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    assert!(verify(&bundle, &chain, PeerRole::Client, NOW).is_err());
}
