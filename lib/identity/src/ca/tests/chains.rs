//! Tests that each kind of invalid certificate chain is rejected with a specific reason.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose as Purpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose as Usage, NameConstraints, PKCS_ECDSA_P256_SHA256,
    PKCS_ED25519, SanType,
};
use rustls_pki_types::CertificateDer;

use super::{
    Change, HOUR, NOW, YEAR, domain, extension, issuer, leaf_params, leaf_under, root, verify,
};
use crate::ca::{CHAIN_BYTES_MAX, PeerRole, RootPems, TrustBundle, root_facts};

/// Creates an intermediate CA signed by the root, after applying `change` to its otherwise valid parameters.
fn intermediate_ca(
    pems: &RootPems,
    change: impl FnOnce(&mut CertificateParams),
) -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = crate::pki::params_for("middle", vec![9; 16], YEAR, NOW);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![Usage::KeyCertSign, Usage::CrlSign];
    change(&mut params);
    let made = params.signed_by(&key, &issuer(pems)).unwrap().der().clone();
    (made, Issuer::new(params, key))
}

#[test]
fn malformed_or_forged_chain_is_rejected_with_specific_reason() {
    let (_, pems) = root();
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let check = |case: &str, chain: &[CertificateDer<'_>], reason: &str| {
        let refused = verify(&bundle, chain, PeerRole::Server, NOW).expect_err(case);
        assert_eq!(refused.reason.id(), reason, "{case}: {refused}");
    };
    let (good, below) = intermediate_ca(&pems, |_| ());
    let leaf = leaf_under(&below, |_| ()).0;
    verify(
        &bundle,
        &[leaf.clone(), good.clone()],
        PeerRole::Server,
        NOW,
    )
    .unwrap();
    check("no chain", &[], "identity.chain.empty");
    check(
        "a chain too long",
        &vec![leaf.clone(); 9],
        "identity.chain.long",
    );
    let huge = CertificateDer::from(vec![0; CHAIN_BYTES_MAX]);
    check(
        "a chain too large",
        &[leaf.clone(), huge],
        "identity.chain.large",
    );
    check(
        "the middle is missing",
        std::slice::from_ref(&leaf),
        "identity.issuer.unknown",
    );
    check(
        "nothing",
        &[CertificateDer::from(vec![])],
        "identity.certificate.malformed",
    );
    check(
        "rubbish",
        &[CertificateDer::from(vec![0x30; 99])],
        "identity.certificate.malformed",
    );
    let behind = CertificateDer::from([&leaf[..], b"x"].concat());
    check(
        "something behind",
        &[behind, good.clone()],
        "identity.certificate.trailing",
    );
    let cut = CertificateDer::from(leaf[..leaf.len() - 1].to_vec());
    check(
        "cut off",
        &[cut, good.clone()],
        "identity.certificate.malformed",
    );
    let mut broken = leaf.to_vec();
    *broken.last_mut().unwrap() ^= 1;
    check(
        "a signature changed",
        &[CertificateDer::from(broken), good.clone()],
        "identity.signature",
    );
    // Sign the leaf with untrusted roots: first one with an unknown name, then one that copies the real root's name.
    let forged = leaf_under(
        &Issuer::new(
            crate::pki::params_for("x", vec![1], HOUR, NOW),
            crate::pki::new_key().unwrap(),
        ),
        |_| (),
    )
    .0;
    check("a stranger's root", &[forged], "identity.issuer.unknown");
    let facts = root_facts(&pems.certificate).unwrap();
    let mut same = crate::pki::params_for(&facts.common_name, vec![1], YEAR, NOW);
    same.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let forged = leaf_under(&Issuer::new(same, crate::pki::new_key().unwrap()), |_| ()).0;
    check("a root of the same name", &[forged], "identity.signature");
    let own = {
        let key = crate::pki::new_key().unwrap();
        leaf_params().self_signed(&key).unwrap().der().clone()
    };
    check("signed by itself", &[own], "identity.issuer.unknown");
}

#[test]
fn invalid_intermediate_or_key_is_rejected_with_specific_reason() {
    let (_, pems) = root();
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let check = |case: &str, chain: &[CertificateDer<'_>], reason: &str| {
        let refused = verify(&bundle, chain, PeerRole::Server, NOW).expect_err(case);
        assert_eq!(refused.reason.id(), reason, "{case}: {refused}");
    };
    let cases: [(&str, Change, &str); 7] = [
        (
            "a middle that is no CA",
            |p| p.is_ca = IsCa::ExplicitNoCa,
            "identity.issuer.not_ca",
        ),
        (
            "a middle that may not sign",
            |p| p.key_usages = vec![Usage::DigitalSignature],
            "identity.issuer.key_usage",
        ),
        (
            "a middle for other purposes",
            |p| p.extended_key_usages = vec![Purpose::CodeSigning],
            "identity.issuer.purpose",
        ),
        (
            "a middle that has expired",
            |p| p.not_after = p.not_before + Duration::from_secs(60),
            "identity.expired",
        ),
        (
            "a middle of the future",
            |p| p.not_before += HOUR,
            "identity.not_yet_valid",
        ),
        (
            "a middle for other names",
            |p| {
                p.name_constraints = Some(NameConstraints {
                    permitted_subtrees: vec![GeneralSubtree::DnsName("example.org".into())],
                    excluded_subtrees: vec![],
                })
            },
            "identity.name_constraint",
        ),
        (
            "a middle with a critical extension",
            |p| {
                p.custom_extensions
                    .push(extension(&[1, 2, 3], &[5, 0], true))
            },
            "identity.certificate.extension",
        ),
    ];
    for (case, change, reason) in cases {
        let (certificate, below) = intermediate_ca(&pems, change);
        let leaf = leaf_under(&below, |p| {
            p.subject_alt_names
                .push(SanType::DnsName("web.internal".try_into().unwrap()))
        })
        .0;
        check(case, &[leaf, certificate], reason);
    }
    let (first, below) = intermediate_ca(&pems, |p| {
        p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))
    });
    let key = crate::pki::new_key().unwrap();
    let mut params = crate::pki::params_for("second", vec![3], YEAR, NOW);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let second = params.signed_by(&key, &below).unwrap().der().clone();
    let leaf = leaf_under(&Issuer::new(params, key), |_| ()).0;
    check(
        "one CA too many",
        &[leaf, second, first],
        "identity.path_length",
    );
    for (case, algorithm, reason) in [
        ("an RSA key of 1024 bits", None, "identity.leaf.key"),
        ("Ed25519", Some(&PKCS_ED25519), ""),
    ] {
        let signer = issuer(&pems);
        match algorithm {
            Some(algorithm) => {
                let key = KeyPair::generate_for(algorithm).unwrap();
                let leaf = leaf_params()
                    .signed_by(&key, &signer)
                    .unwrap()
                    .der()
                    .clone();
                verify(&bundle, &[leaf], PeerRole::Server, NOW)
                    .unwrap_or_else(|why| panic!("{case}: {why}"));
            }
            None => {
                let leaf = leaf_params()
                    .signed_by(&SmallRsa, &signer)
                    .unwrap()
                    .der()
                    .clone();
                check(case, &[leaf], reason);
            }
        }
    }
}

/// A 1024-bit RSA public key with no corresponding private key.
struct SmallRsa;

impl rcgen::PublicKeyData for SmallRsa {
    fn der_bytes(&self) -> &[u8] {
        static KEY: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
        KEY.get_or_init(|| {
            let modulus = [vec![0x02, 0x81, 0x81, 0x00], vec![0xc5; 128]].concat();
            [
                &[0x30, 0x81, 0x89][..],
                &modulus,
                &[0x02, 0x03, 0x01, 0x00, 0x01],
            ]
            .concat()
        })
    }
    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}
