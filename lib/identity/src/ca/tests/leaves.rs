//! Tests that each kind of invalid leaf certificate is rejected with a specific reason.

use std::collections::BTreeSet;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CustomExtension, DnType, ExtendedKeyUsagePurpose as Purpose, IsCa,
    KeyUsagePurpose as Usage, SanType, SerialNumber,
};
use weft_proto::ids::UnixMillis;

use super::{
    Change, HOUR, NOW, der, domain, extension, id, issuer, later, leaf_of, leaf_under, root, uri,
    verify,
};
use crate::ca::{PeerRole, RefusalReason, TrustBundle};

#[test]
fn leaf_issued_before_revocation_cutoff_is_rejected() {
    let (authority, pems) = root();
    let (_, public) = crate::pki::create_key().unwrap();
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let bundle = bundle.cut_off(id("web"), later(HOUR));
    let made = |service: &str, at: UnixMillis| {
        der(&authority
            .sign_leaf(&id(service), &public, HOUR * 9, at)
            .unwrap()
            .certificate)
    };
    let at = later(HOUR * 2);
    let refused = verify(&bundle, &[made("web", NOW)], PeerRole::Client, at).unwrap_err();
    assert_eq!(refused.reason, RefusalReason::Revoked);
    verify(
        &bundle,
        &[made("web", later(HOUR + Duration::from_secs(1)))],
        PeerRole::Client,
        at,
    )
    .unwrap();
    verify(&bundle, &[made("api", NOW)], PeerRole::Client, at).unwrap();
}

/// Builds a subject alternative name extension from `(tag, bytes)` pairs.
fn names(names: &[(u8, &[u8])]) -> CustomExtension {
    let mut body = Vec::new();
    for (tag, name) in names {
        body.extend_from_slice(&[*tag, u8::try_from(name.len()).unwrap()]);
        body.extend_from_slice(name);
    }
    let mut content = vec![0x30, u8::try_from(body.len()).unwrap()];
    content.extend(body);
    extension(&[2, 5, 29, 17], &content, false)
}

/// Invalid leaf certificates, each with the reason id that verification should return.
const BAD_LEAVES: &[(&str, Change, &str)] = &[
    (
        "foreign trust domain",
        |p| p.subject_alt_names = vec![uri("spiffe://other.consul/ns/default/dc/dc1/svc/web")],
        "identity.trust_domain.foreign",
    ),
    (
        "ours as a subdomain",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN.evil/ns/default/dc/dc1/svc/web")],
        "identity.trust_domain.foreign",
    ),
    (
        "ours behind a prefix",
        |p| p.subject_alt_names = vec![uri("spiffe://xDOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.trust_domain.foreign",
    ),
    (
        "ours as a path",
        |p| p.subject_alt_names = vec![uri("spiffe://evil/DOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.form",
    ),
    (
        "ours in upper case",
        |p| {
            p.subject_alt_names = vec![uri(
                "spiffe://11111111-2222-3333-4444-555555555555.CONSUL/ns/default/dc/dc1/svc/web",
            )]
        },
        "identity.spiffe.trust_domain",
    ),
    (
        "a port",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN:8443/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.trust_domain",
    ),
    (
        "a user",
        |p| p.subject_alt_names = vec![uri("spiffe://web@DOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.trust_domain",
    ),
    (
        "no domain",
        |p| p.subject_alt_names = vec![uri("spiffe:///ns/default/dc/dc1/svc/web")],
        "identity.spiffe.trust_domain",
    ),
    (
        "two URIs",
        |p| {
            p.subject_alt_names
                .push(uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/api"))
        },
        "identity.san.many_uris",
    ),
    (
        "the same URI twice",
        |p| {
            p.subject_alt_names
                .push(uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web"))
        },
        "identity.san.many_uris",
    ),
    (
        "a second URI that is none of ours",
        |p| p.subject_alt_names.push(uri("https://example.org/")),
        "identity.san.many_uris",
    ),
    (
        "two names extensions",
        |p| {
            p.custom_extensions
                .push(names(&[(0x86, b"spiffe://x/ns/default/dc/dc1/svc/web")]))
        },
        "identity.certificate.extension",
    ),
    (
        "no names",
        |p| p.subject_alt_names.clear(),
        "identity.san.none",
    ),
    (
        "the id as common name only",
        |p| {
            p.subject_alt_names.clear();
            p.distinguished_name
                .push(DnType::CommonName, "spiffe://d/ns/default/dc/dc1/svc/web");
        },
        "identity.san.none",
    ),
    (
        "a DNS name only",
        |p| p.subject_alt_names = vec![SanType::DnsName("web.example.org".try_into().unwrap())],
        "identity.san.no_uri",
    ),
    (
        "the id as a DNS name",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions
                .push(names(&[(0x82, b"spiffe://d/ns/default/dc/dc1/svc/web")]));
        },
        "identity.san.no_uri",
    ),
    (
        "an address only",
        |p| p.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())],
        "identity.san.no_uri",
    ),
    (
        "empty list of names",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(names(&[]));
        },
        "identity.san.no_uri",
    ),
    (
        "an empty URI",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(names(&[(0x86, b"")]));
        },
        "identity.spiffe.scheme",
    ),
    (
        "a URI with a NUL",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions
                .push(names(&[(0x86, b"spiffe://d/ns/default/dc/dc1/svc/web\0x")]));
        },
        "identity.spiffe.segment",
    ),
    (
        "a URI in UTF-8",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(names(&[(
                0x86,
                "spiffe://d/ns/default/dc/dc1/svc/wéb".as_bytes(),
            )]));
        },
        "identity.spiffe.encoding",
    ),
    (
        "a URI of wild bytes",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(names(&[(0x86, &[0xff, 0xfe])]));
        },
        "identity.certificate.extension",
    ),
    (
        "names that are no list",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions
                .push(extension(&[2, 5, 29, 17], &[0x04, 0x01, 0x00], false));
        },
        "identity.certificate.extension",
    ),
    (
        "names cut off",
        |p| {
            p.subject_alt_names.clear();
            p.custom_extensions
                .push(extension(&[2, 5, 29, 17], &[0x30, 0x20, 0x86], false));
        },
        "identity.certificate.extension",
    ),
    (
        "another scheme",
        |p| p.subject_alt_names = vec![uri("https://DOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.scheme",
    ),
    (
        "the scheme in upper case",
        |p| p.subject_alt_names = vec![uri("SPIFFE://DOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.scheme",
    ),
    (
        "space before",
        |p| p.subject_alt_names = vec![uri(" spiffe://DOMAIN/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.scheme",
    ),
    (
        "space behind",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web ")],
        "identity.spiffe.segment",
    ),
    (
        "a line end",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web\n")],
        "identity.spiffe.segment",
    ),
    (
        "a query",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web?x=1")],
        "identity.spiffe.query",
    ),
    (
        "a fragment",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web#x")],
        "identity.spiffe.query",
    ),
    (
        "an encoded letter",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/w%65b")],
        "identity.spiffe.encoding",
    ),
    (
        "an encoded slash",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc%2fweb")],
        "identity.spiffe.encoding",
    ),
    (
        "dots that lead up",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/api/../web")],
        "identity.spiffe.segment",
    ),
    (
        "a wildcard",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/*")],
        "identity.spiffe.segment",
    ),
    (
        "no service",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/")],
        "identity.spiffe.segment",
    ),
    (
        "two slashes",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default//dc/dc1/svc/web")],
        "identity.spiffe.segment",
    ),
    (
        "a slash behind",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web/")],
        "identity.spiffe.segment",
    ),
    (
        "one part too many",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web/v2")],
        "identity.spiffe.form",
    ),
    (
        "one part too few",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc")],
        "identity.spiffe.form",
    ),
    (
        "parts in upper case",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/NS/default/DC/dc1/SVC/web")],
        "identity.spiffe.form",
    ),
    (
        "an invalid namespace",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/Other/dc/dc1/svc/web")],
        "identity.spiffe.namespace",
    ),
    (
        "another partition",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN/ap/other/ns/default/dc/dc1/svc/web")],
        "identity.spiffe.partition",
    ),
    (
        "the authority's id",
        |p| p.subject_alt_names = vec![uri("spiffe://DOMAIN")],
        "identity.leaf.authority",
    ),
    (
        "an id too long",
        |p| {
            p.subject_alt_names = vec![uri(&format!(
                "spiffe://DOMAIN/ns/default/dc/dc1/svc/{}",
                "x".repeat(2_048)
            ))]
        },
        "identity.spiffe.too_long",
    ),
    (
        "expired",
        |p| p.not_after = p.not_before + Duration::from_secs(60),
        "identity.expired",
    ),
    (
        "not valid yet",
        |p| {
            p.not_before += HOUR;
            p.not_after += HOUR;
        },
        "identity.not_yet_valid",
    ),
    (
        "ends before it begins",
        |p| std::mem::swap(&mut p.not_before, &mut p.not_after),
        "identity.certificate.validity",
    ),
    (
        "for another purpose",
        |p| p.extended_key_usages = vec![Purpose::CodeSigning],
        "identity.leaf.purpose",
    ),
    (
        "for the other end",
        |p| p.extended_key_usages = vec![Purpose::ServerAuth],
        "identity.leaf.purpose",
    ),
    (
        "for no purpose",
        |p| p.extended_key_usages.clear(),
        "identity.leaf.purpose_missing",
    ),
    (
        "for any purpose",
        |p| p.extended_key_usages = vec![Purpose::Any],
        "identity.leaf.purpose",
    ),
    (
        "a CA",
        |p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        "identity.leaf.ca",
    ),
    (
        "a CA for no further CAs",
        |p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
        "identity.leaf.ca",
    ),
    (
        "not for signatures",
        |p| p.key_usages = vec![Usage::KeyEncipherment],
        "identity.leaf.key_usage",
    ),
    (
        "may sign certificates",
        |p| p.key_usages.push(Usage::KeyCertSign),
        "identity.leaf.key_usage",
    ),
    (
        "may sign revocations",
        |p| p.key_usages.push(Usage::CrlSign),
        "identity.leaf.key_usage",
    ),
    (
        "number 0",
        |p| p.serial_number = Some(SerialNumber::from(vec![0])),
        "identity.certificate.serial",
    ),
    (
        "a number too long",
        |p| p.serial_number = Some(SerialNumber::from(vec![7; 21])),
        "identity.certificate.serial",
    ),
    (
        "an unknown critical extension",
        |p| {
            p.custom_extensions
                .push(extension(&[1, 2, 3, 4], &[5, 0], true))
        },
        "identity.certificate.extension",
    ),
    (
        "an extension twice",
        |p| {
            p.custom_extensions = vec![
                extension(&[1, 2, 3, 4], &[5, 0], false),
                extension(&[1, 2, 3, 4], &[5, 0], false),
            ]
        },
        "identity.certificate.extension",
    ),
];

#[test]
fn invalid_leaves_are_rejected_with_specific_reasons() {
    let (_, pems) = root();
    let issuer = issuer(&pems);
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let good = leaf_under(&issuer, |_| ()).0;
    verify(&bundle, &[good], PeerRole::Client, NOW).unwrap();
    let mut reasons = BTreeSet::new();
    let mut wrong = Vec::new();
    for (case, change, reason) in BAD_LEAVES {
        let leaf = leaf_under(&issuer, change).0;
        let refused = verify(&bundle, &[leaf], PeerRole::Client, NOW).expect_err(case);
        if refused.reason.id() != *reason {
            wrong.push(format!(
                "{case}: {} ({refused}), not {reason}",
                refused.reason.id()
            ));
        }
        assert!(
            !refused.to_string().contains(['\n', '\0']),
            "{case}: {refused}"
        );
        reasons.insert(*reason);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(BAD_LEAVES.len() >= 60, "{}", BAD_LEAVES.len());
    assert!(reasons.len() >= 23, "{reasons:?}");
}

#[test]
fn validity_errors_report_offset_from_local_clock() {
    let ((leaf, _), pems) = leaf_of(|_| ());
    let bundle = TrustBundle::new(domain(), [pems.certificate.as_str()]).unwrap();
    let leaf = [leaf];
    let early = UnixMillis(NOW.get() - 900_000);
    let refused = verify(&bundle, &leaf, PeerRole::Client, early).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("by 600 s by our clock; compare the clocks"),
        "{refused}"
    );
    let refused = verify(
        &bundle,
        &leaf,
        PeerRole::Client,
        later(HOUR + Duration::from_secs(60)),
    )
    .unwrap_err();
    assert!(
        refused.to_string().ends_with("by 60 s by our clock)"),
        "{refused}"
    );
    for reason in RefusalReason::ALL {
        assert!(reason.id().starts_with("identity."), "{}", reason.id());
    }
    let ids: BTreeSet<_> = RefusalReason::ALL
        .iter()
        .map(|reason| reason.id())
        .collect();
    assert_eq!(ids.len(), RefusalReason::ALL.len());
    assert!(TrustBundle::new(domain(), [""]).is_err());
}
