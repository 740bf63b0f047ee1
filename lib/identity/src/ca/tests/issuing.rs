//! Tests for issuing certificates and for rejecting invalid signing requests.

use rcgen::{
    CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    PublicKeyData as _,
};
use rustls_pki_types::pem::PemObject as _;

use super::{HOUR, NOW, der, domain, id, later, leaf_of, root, verify};
use crate::ca::{
    Authority, CSR_BYTES_MAX, CsrError, PeerRole, RefusalReason, RootKeyKind, RootPems, SpiffeId,
    TrustBundle, TrustDomain, create_request, csr_public_key, root_facts, verify_client_chain,
};

#[test]
fn issued_leaf_verifies_as_both_client_and_server() {
    let (authority, pems) = root();
    let request = create_request("spiffe://somebody.else/ns/default/dc/dc1/svc/admin").unwrap();
    let public = csr_public_key(&request.request).unwrap();
    let leaf = authority
        .sign_leaf(&id("web"), &public, HOUR * 72, NOW)
        .unwrap();
    let again = authority
        .sign_leaf(&id("web"), &public, HOUR * 72, NOW)
        .unwrap();
    assert_ne!(leaf.serial, again.serial);
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    for side in [PeerRole::Client, PeerRole::Server] {
        let peer = verify(&bundle, &[der(&leaf.certificate)], side, NOW).unwrap();
        assert_eq!(peer.id, id("web"));
        assert_eq!(
            (&peer.serial, peer.not_after),
            (&leaf.serial, leaf.not_after)
        );
        assert_eq!(peer.not_after - peer.not_before, 72 * 3_600 + 300);
    }
    let facts = crate::CertificateFields::read(&der(&leaf.certificate)).unwrap();
    assert_eq!(facts.common_name, "web.svc.default.11111111.consul");
    assert!(facts.dns_names.is_empty() && facts.addresses.is_empty());
    // The key is also available in SEC 1 format, which Consul's API returns.
    assert!(
        request
            .key_sec1
            .reveal()
            .starts_with("-----BEGIN EC PRIVATE KEY-----\n")
    );
    let sec1 =
        rustls_pki_types::PrivateKeyDer::from_pem_slice(request.key_sec1.reveal().as_bytes())
            .unwrap();
    let pair = KeyPair::from_der_and_sign_algo(&sec1, &PKCS_ECDSA_P256_SHA256).unwrap();
    assert_eq!(pair.subject_public_key_info(), public);
}

#[test]
fn leaf_expiry_is_capped_by_root_and_expired_root_cannot_sign() {
    let pems = Authority::create(&domain(), HOUR, NOW).unwrap();
    let authority = Authority::load(&pems, &domain(), NOW).unwrap();
    let (_, public) = crate::pki::create_key().unwrap();
    let leaf = authority
        .sign_leaf(&id("web"), &public, HOUR * 72, NOW)
        .unwrap();
    assert_eq!(leaf.not_after, authority.facts().not_after);
    let over = later(HOUR * 2);
    let refused = authority
        .sign_leaf(&id("web"), &public, HOUR, over)
        .unwrap_err();
    assert_eq!(refused.reason(), "ca.root.expired");
    assert_eq!(
        Authority::load(&pems, &domain(), over)
            .unwrap_err()
            .reason(),
        "ca.root.expired"
    );
}

#[test]
fn cross_signing_lets_old_root_verify_leaves_from_new_root() {
    let (old, old_pems) = root();
    let (new, new_pems) = root();
    let (_, public) = crate::pki::create_key().unwrap();
    let leaf = der(&new
        .sign_leaf(&id("web"), &public, HOUR, NOW)
        .unwrap()
        .certificate);
    let bridge = der(&old.cross_sign(&new_pems.certificate, NOW).unwrap());
    let bundle_trusting =
        |pems: &RootPems| TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let without = verify(
        &bundle_trusting(&old_pems),
        std::slice::from_ref(&leaf),
        PeerRole::Client,
        NOW,
    )
    .unwrap_err();
    assert_eq!(without.reason, RefusalReason::IssuerUnknown);
    for pems in [&old_pems, &new_pems] {
        let chain = [leaf.clone(), bridge.clone()];
        assert_eq!(
            verify(&bundle_trusting(pems), &chain, PeerRole::Client, NOW)
                .unwrap()
                .id,
            id("web")
        );
    }
    // The chain also works after two rotations.
    let (newest, newest_pems) = root();
    let second = der(&new.cross_sign(&newest_pems.certificate, NOW).unwrap());
    let leaf = der(&newest
        .sign_leaf(&id("web"), &public, HOUR, NOW)
        .unwrap()
        .certificate);
    let chain = [leaf, second, bridge];
    assert_eq!(
        verify(&bundle_trusting(&old_pems), &chain, PeerRole::Server, NOW)
            .unwrap()
            .id,
        id("web")
    );
    assert_eq!(
        old.cross_sign("no certificate", NOW).unwrap_err().reason(),
        "ca.root.certificate"
    );
}

#[test]
fn supplied_root_must_match_private_key_and_trust_domain() {
    let (_, ours) = root();
    let (_, other) = root();
    let key = |pems: &RootPems| crate::pki::pem_block("PRIVATE KEY", pems.key.reveal());
    let read = |certificate: &str, key: &str, domain: &TrustDomain| {
        Authority::read(certificate, key, domain, NOW)
            .map(drop)
            .map_err(|why| why.reason())
    };
    assert_eq!(read(&ours.certificate, &key(&ours), &domain()), Ok(()));
    assert_eq!(
        read(&ours.certificate, &key(&other), &domain()),
        Err("ca.root.pair")
    );
    assert_eq!(read("", &key(&ours), &domain()), Err("ca.root.certificate"));
    assert_eq!(read(&ours.certificate, "", &domain()), Err("ca.root.key"));
    let elsewhere = TrustDomain::parse("elsewhere.consul").unwrap();
    assert_eq!(
        read(&ours.certificate, &key(&ours), &elsewhere),
        Err("ca.root.trust_domain")
    );
    let (certificate, leaf_key) = leaf_of(|_| ()).0;
    let leaf = crate::pki::certificates_pem(&[certificate]);
    assert_eq!(
        read(&leaf, &leaf_key, &domain()),
        Err("ca.root.certificate")
    );
    let facts = root_facts(&ours.certificate).unwrap();
    assert!(
        facts.common_name.starts_with("pri-")
            && facts.common_name.ends_with(".consul.ca.11111111.consul")
    );
    assert_eq!((facts.id.len(), facts.key_id.len()), (59, 95));
    assert!(facts.serial > 0);
}

#[test]
fn csr_must_have_p256_key_and_valid_signature() {
    let good = create_request("spiffe://x").unwrap().request;
    assert!(csr_public_key(&good).is_ok());
    let pem = crate::pki::pem_block("CERTIFICATE REQUEST", &good);
    assert!(csr_public_key(pem.as_bytes()).is_ok());
    let other = |algorithm| {
        let key = KeyPair::generate_for(algorithm).unwrap();
        CertificateParams::default()
            .serialize_request(&key)
            .unwrap()
            .der()
            .to_vec()
    };
    let mut changed = good.clone();
    *changed.last_mut().unwrap() ^= 1;
    let behind = [&good[..], b"x"].concat();
    let cases: [(&[u8], CsrError); 7] = [
        (&changed, CsrError::Signature),
        (&behind, CsrError::Malformed),
        (b"", CsrError::Malformed),
        (&good[..good.len() / 2], CsrError::Malformed),
        (&vec![0; CSR_BYTES_MAX + 1], CsrError::TooLarge),
        (&other(&PKCS_ECDSA_P384_SHA384), CsrError::Key),
        (&other(&PKCS_ED25519), CsrError::Key),
    ];
    for (csr, why) in cases {
        assert_eq!(csr_public_key(csr).unwrap_err(), why);
    }
    // Replace the CSR's public key with a different key, so that the signature no longer matches.
    let theirs = create_request("spiffe://x").unwrap();
    let theirs = csr_public_key(&theirs.request).unwrap();
    let mine = csr_public_key(&good).unwrap();
    let at = good
        .windows(mine.len())
        .position(|window| window == mine)
        .unwrap();
    let mut stolen = good.clone();
    stolen[at..at + theirs.len()].copy_from_slice(&theirs);
    assert_eq!(csr_public_key(&stolen).unwrap_err(), CsrError::Signature);
}

#[test]
fn roots_with_different_key_types_can_cross_sign() {
    let now = NOW;
    let hour = HOUR;
    let id = SpiffeId::service(&domain(), "dc1", "web").unwrap();
    let mut before: Option<Authority> = None;
    for (name, bits) in [("ec", 256), ("rsa", 2_048), ("ec", 384), ("ec", 521)] {
        let kind = RootKeyKind::named(name, bits).unwrap();
        let pems = Authority::create_of_kind(kind, &domain(), hour * 24, now).unwrap();
        assert_eq!(root_facts(&pems.certificate).unwrap().key_kind, Some(kind));
        let root = Authority::load(&pems, &domain(), now).unwrap();
        let (_, key) = crate::pki::create_key().unwrap();
        let leaf = root.sign_leaf(&id, &key, hour, now).unwrap().certificate;
        if let Some(before) = before.replace(root) {
            let chain = leaf + &before.cross_sign(&pems.certificate, now).unwrap();
            let peer = verify_client_chain(&domain(), &[before.certificate()], &chain, now);
            assert_eq!(peer.unwrap().id, id, "{name} {bits}");
        }
    }
    assert_eq!(RootKeyKind::named("rsa", 1_024), None);
}
