//! Tests that a caller without a valid certificate is rejected, and that the reason is reported to the service's
//! operator.
//!
//! The root CA is supplied in the config file, so that the test can sign certificates that no real CA would issue.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde_json::json;
use weft_harness::World;
use weft_harness::mesh::{Application, proxy, register};
use weft_harness::peer::{Leaf, Peer};
use weft_proto::clock::{Clock as _, SystemClock};

const MINUTE: Duration = Duration::from_secs(60);

/// Sets the validity period from five minutes ago until `lifetime` from now, using a clock that is `ahead` minutes fast
/// (slow if negative).
fn dated(params: &mut CertificateParams, lifetime: Duration, ahead: i32) {
    let now = Duration::from_millis(SystemClock::new().wall().get());
    let off = MINUTE * ahead.unsigned_abs();
    let theirs = if ahead < 0 { now - off } else { now + off };
    let by_that_clock = rcgen::date_time_ymd(1970, 1, 1) + theirs;
    params.not_before = by_that_clock - MINUTE * 5;
    params.not_after = by_that_clock + lifetime;
}

fn leaf(root: &Issuer<'_, KeyPair>, change: impl FnOnce(&mut CertificateParams)) -> Leaf {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    dated(&mut params, MINUTE * 60, 0);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    change(&mut params);
    Leaf {
        chain: params.signed_by(&key, root).unwrap().pem(),
        key: key.serialize_pem(),
    }
}

fn uris(of: &[&str]) -> Vec<SanType> {
    let uris = of
        .iter()
        .map(|uri| SanType::URI((*uri).try_into().unwrap()));
    uris.collect()
}

#[test]
fn peer_without_valid_certificate_is_rejected_with_reason() {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    dated(&mut params, MINUTE * 60 * 24 * 100, 0);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).unwrap().pem();
    let settings = format!(
        "connect {{ ca_config {{ leaf_cert_ttl = \"2h\" root_cert = {} private_key = {} }} }}",
        json!(certificate),
        json!(key.serialize_pem())
    );
    let w = World::plain(1).with(format!("-hcl={settings}")).start();
    let at = w.at(1);
    let host = w.address(1);
    let db = Application::start("db", &format!("{host}:5432"));
    register(&at, db.address(), &proxy("db", 21_000, db.address(), &[]));
    let roots = w.until("the root of the file", || {
        let roots = at.get("/v1/connect/ca/roots").ok()?.json();
        (roots["Roots"][0]["RootCert"] == json!(certificate)).then_some(roots)
    });
    let config = at.get("/v1/connect/ca/configuration").unwrap().ok().json();
    assert_eq!(config["Config"]["LeafCertTTL"], "2h");
    assert!(!config.to_string().contains("PRIVATE KEY"));
    let domain = roots["TrustDomain"].as_str().unwrap();
    let web = format!("spiffe://{domain}/ns/default/dc/dc1/svc/web");
    let api = format!("spiffe://{domain}/ns/default/dc/dc1/svc/api");
    let root = Issuer::new(params, key);
    let proxy = format!("{host}:21000");
    let peer = Peer::knowing(&at, "db");
    let good = || leaf(&root, |params| params.subject_alt_names = uris(&[&web]));
    w.until("a call that is proven", || peer.ask(&proxy, &good()).ok());

    let with_web = |change: &dyn Fn(&mut CertificateParams)| {
        leaf(&root, |params| {
            params.subject_alt_names = uris(&[&web]);
            change(params);
        })
    };
    let foreign = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web";
    let nothing = Leaf {
        chain: String::new(),
        key: String::new(),
    };
    let cases = [
        // Certificates are backdated by five minutes, so a skew of ten minutes leaves this certificate not yet valid.
        (
            "identity.not_yet_valid",
            with_web(&|params| dated(params, MINUTE * 60, 10)),
        ),
        (
            "identity.expired",
            with_web(&|params| dated(params, MINUTE * 5, -10)),
        ),
        (
            "identity.trust_domain.foreign",
            with_web(&|params| params.subject_alt_names = uris(&[foreign])),
        ),
        (
            "identity.san.many_uris",
            with_web(&|params| params.subject_alt_names = uris(&[&web, &api])),
        ),
        (
            "identity.leaf.ca",
            with_web(&|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
        ),
        ("tls.no_certificate", nothing),
    ];
    for (reason, leaf) in &cases {
        assert!(peer.ask(&proxy, leaf).is_err(), "{reason}");
    }
    // Connect with plaintext HTTP instead of TLS.
    let mut plain = TcpStream::connect(&proxy).unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let _ = plain.read_to_end(&mut Vec::new());

    let reasons = cases.iter().map(|(reason, _)| *reason);
    for reason in reasons.chain(["tls.not_tls"]) {
        w.until(&format!("{reason} in the status"), || {
            let proxies = at.get("/v1/agent/connect/proxies").ok()?.json();
            let printed = proxies[0]["TurnedAway"].as_array()?.clone();
            let printed = printed.iter().any(|row| row["Reason"] == reason);
            printed.then_some(())
        });
        let metrics = at
            .get("/v1/agent/metrics?format=prometheus")
            .unwrap()
            .text();
        let of = format!(
            "weft_proxy_handshakes_refused_total{{destination=\"db\",reason=\"{reason}\"}}"
        );
        assert!(metrics.contains(&of), "{of}");
        assert!(w.log(1).contains(reason), "{reason} in the log");
    }
    assert!(w.log(1).contains("compare the clocks of both machines"));
    // A caller with a valid certificate is unaffected.
    peer.ask(&proxy, &good()).unwrap();
}
