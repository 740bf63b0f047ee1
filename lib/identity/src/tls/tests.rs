use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::pki::{self, CaRequest, CertKind, CertRequest};
use weft_proto::clock::{Clock as _, SystemClock};

const LIMIT: Duration = Duration::from_secs(20);

/// Returns the real time. rustls uses the system clock, so test certificates must be valid now.
fn now() -> UnixMillis {
    SystemClock::new().wall()
}

struct TestCertificates {
    root: tempfile::TempDir,
}

impl TestCertificates {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        pki::write_ca(root.path(), &CaRequest::new("consul"), now()).unwrap();
        Self { root }
    }

    fn path(&self) -> &Path {
        self.root.path()
    }

    fn cert(&self, kind: CertKind, datacenter: &str) -> TlsSettings {
        let ca = pki::ca_files(self.path(), "consul");
        let request = CertRequest::new(kind, datacenter, "consul");
        let (cert, key) = pki::write_cert(self.path(), &request, (&ca.0, &ca.1), now()).unwrap();
        TlsSettings {
            ca_file: Some(ca.0),
            cert_file: Some(cert),
            key_file: Some(key),
            verify_incoming: true,
            verify_outgoing: true,
            verify_server_hostname: true,
            datacenter: "dc1".into(),
            domain: "consul".into(),
            ..TlsSettings::default()
        }
    }
}

fn context(material: &TlsSettings) -> TlsContext {
    TlsContext::load(material.clone(), now()).unwrap()
}

type PeerCertificates = (Option<CertificateFields>, Option<CertificateFields>);

/// Performs an in-memory handshake and sends a message in each direction. Returns the peer certificate seen by each
/// side, or each side's error.
async fn run_handshake(
    caller: &TlsContext,
    called: &TlsContext,
) -> Result<PeerCertificates, (Option<String>, Option<String>)> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let call = async {
        let (mut stream, facts) = caller
            .connect(near, "127.0.0.1", LIMIT)
            .await
            .map_err(|e| e.to_string())?;
        stream.write_all(b"ping").await.map_err(|e| e.to_string())?;
        let mut word = [0; 4];
        stream
            .read_exact(&mut word)
            .await
            .map_err(|e| e.to_string())?;
        Ok::<_, String>(facts)
    };
    let answer = async {
        let (mut stream, facts) = called
            .accept(far, "the caller", LIMIT)
            .await
            .map_err(|e| e.to_string())?;
        let mut word = [0; 4];
        stream
            .read_exact(&mut word)
            .await
            .map_err(|e| e.to_string())?;
        stream.write_all(b"pong").await.map_err(|e| e.to_string())?;
        Ok::<_, String>(facts)
    };
    match tokio::join!(call, answer) {
        (Ok(near), Ok(far)) => Ok((near, far)),
        (near, far) => Err((near.err(), far.err())),
    }
}

async fn refused(caller: &TlsContext, called: &TlsContext, by_caller: &str, by_called: &str) {
    let (near, far) = run_handshake(caller, called).await.unwrap_err();
    for (printed, word) in [(near, by_caller), (far, by_called)] {
        let printed = printed.unwrap_or_default();
        assert!(printed.contains(word), "{word:?} is not in {printed:?}");
    }
}

#[tokio::test]
async fn servers_authenticate_each_other() {
    let fixture = TestCertificates::new();
    let one = fixture.cert(CertKind::Server, "dc1");
    let two = fixture.cert(CertKind::Server, "dc1");
    let (near, far) = run_handshake(&context(&one), &context(&two)).await.unwrap();
    let near = near.unwrap();
    let far = far.unwrap();
    assert!(near.is_server("dc1", "consul") && far.is_server("dc1", "consul"));
    assert_eq!(near, context(&two).own_certificate().unwrap());
    assert_ne!(near.fingerprint, far.fingerprint);
    for version in [TlsMinVersion::Tls12, TlsMinVersion::Tls13] {
        let strict = TlsSettings {
            min_version: version,
            ..one.clone()
        };
        run_handshake(&context(&strict), &context(&two))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn certificate_from_other_ca_is_rejected_by_client_and_server() {
    let ours = TestCertificates::new();
    let theirs = TestCertificates::new();
    let one = context(&ours.cert(CertKind::Server, "dc1"));
    let two = context(&theirs.cert(CertKind::Server, "dc1"));
    refused(&one, &two, "not signed by a CA in", "").await;
    let blind = TlsSettings {
        verify_outgoing: false,
        verify_server_hostname: false,
        ..ours.cert(CertKind::Client, "dc1")
    };
    refused(&context(&blind), &two, "", "not signed by a CA in").await;
}

#[tokio::test]
async fn verify_server_hostname_requires_server_in_same_datacenter() {
    let fixture = TestCertificates::new();
    let caller = fixture.cert(CertKind::Client, "dc1");
    let strict = context(&caller);
    let lax = context(&TlsSettings {
        verify_server_hostname: false,
        ..caller.clone()
    });
    for (kind, datacenter) in [(CertKind::Client, "dc1"), (CertKind::Server, "dc2")] {
        let called = context(&fixture.cert(kind, datacenter));
        refused(&strict, &called, "is not for server.dc1.consul", "").await;
        run_handshake(&lax, &called).await.unwrap();
    }
    run_handshake(&strict, &context(&fixture.cert(CertKind::Server, "dc1")))
        .await
        .unwrap();
    let cli = TlsSettings {
        verify_incoming: false,
        ..fixture.cert(CertKind::Cli, "dc1")
    };
    refused(&lax, &context(&cli), "not for this use", "").await;
}

#[tokio::test]
async fn verify_incoming_requires_client_certificate() {
    let fixture = TestCertificates::new();
    let called = fixture.cert(CertKind::Server, "dc1");
    let bare = TlsSettings {
        cert_file: None,
        key_file: None,
        verify_incoming: false,
        ..called.clone()
    };
    refused(
        &context(&bare),
        &context(&called),
        "",
        "verify_incoming requires one",
    )
    .await;
    let open = TlsSettings {
        verify_incoming: false,
        ..called.clone()
    };
    let (_, far) = run_handshake(&context(&bare), &context(&open))
        .await
        .unwrap();
    assert_eq!(far, None);
    let (_, far) = run_handshake(&context(&called), &context(&open))
        .await
        .unwrap();
    assert!(
        far.unwrap().is_server("dc1", "consul"),
        "shown and verified although not demanded"
    );
    let dialled = TlsSettings {
        verify_dialled_name: true,
        verify_server_hostname: false,
        ..bare
    };
    run_handshake(&context(&dialled), &context(&open))
        .await
        .unwrap();
}

#[tokio::test]
async fn certificate_outside_ca_name_constraints_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let request = CaRequest {
        name_constraint: true,
        ..CaRequest::new("consul")
    };
    let ca = pki::write_ca(root.path(), &request, now()).unwrap();
    let fixture = TestCertificates { root };
    let good = fixture.cert(CertKind::Server, "dc1");
    run_handshake(&context(&good), &context(&good))
        .await
        .unwrap();
    let mut request = CertRequest::new(CertKind::Server, "dc1", "consul");
    request.dns_names = vec!["www.example.org".into()];
    let (cert, key) = pki::write_cert(fixture.path(), &request, (&ca.0, &ca.1), now()).unwrap();
    let bad = TlsSettings {
        cert_file: Some(cert),
        key_file: Some(key),
        ..good.clone()
    };
    refused(&context(&good), &context(&bad), "certificate", "").await;
}

#[tokio::test]
async fn reload_switches_certificate_only_when_new_files_are_valid() {
    let fixture = TestCertificates::new();
    let material = fixture.cert(CertKind::Server, "dc1");
    let context = context(&material);
    let first = context.own_certificate().unwrap();
    let other = fixture.cert(CertKind::Server, "dc1");
    std::fs::copy(
        other.cert_file.as_ref().unwrap(),
        material.cert_file.as_ref().unwrap(),
    )
    .unwrap();
    let error = context.reload(now()).unwrap_err().to_string();
    assert!(
        error.contains("is not the key of the certificate"),
        "{error}"
    );
    assert_eq!(context.own_certificate().unwrap(), first);
    run_handshake(&context, &context).await.unwrap();
    std::fs::copy(
        other.key_file.as_ref().unwrap(),
        material.key_file.as_ref().unwrap(),
    )
    .unwrap();
    context.reload(now()).unwrap();
    assert_ne!(context.own_certificate().unwrap(), first);
    run_handshake(&context, &context).await.unwrap();
}

#[tokio::test]
async fn ca_path_trusts_both_old_and_new_ca() {
    let old = TestCertificates::new();
    let new = TestCertificates::new();
    let directory = tempfile::tempdir().unwrap();
    for (name, fixture) in [("old.pem", &old), ("new.crt", &new)] {
        std::fs::copy(
            pki::ca_files(fixture.path(), "consul").0,
            directory.path().join(name),
        )
        .unwrap();
    }
    let both = |fixture: &TestCertificates| {
        let material = fixture.cert(CertKind::Server, "dc1");
        context(&TlsSettings {
            ca_file: None,
            ca_path: Some(directory.path().to_owned()),
            ..material
        })
    };
    run_handshake(&both(&old), &both(&new)).await.unwrap();
    run_handshake(&both(&new), &both(&old)).await.unwrap();
}

#[tokio::test]
async fn non_tls_peer_and_silent_peer_produce_distinct_errors() {
    let fixture = TestCertificates::new();
    let context = context(&fixture.cert(CertKind::Server, "dc1"));
    let (near, mut far) = tokio::io::duplex(4_096);
    far.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        .await
        .unwrap();
    let error = context
        .connect(near, "127.0.0.1", LIMIT)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("does not use TLS"), "{error}");
    let (near, _silent) = tokio::io::duplex(4_096);
    let error = context
        .connect(near, "10.0.0.1", Duration::from_millis(20))
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("10.0.0.1") && error.contains("handshake_timeout"),
        "{error}"
    );
}

#[test]
fn load_error_for_unusable_file_includes_setting_and_suggested_fix() {
    let fixture = TestCertificates::new();
    let good = fixture.cert(CertKind::Server, "dc1");
    let file = |name: &str, bytes: &[u8]| {
        let path = fixture.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        Some(path)
    };
    let cert = good.cert_file.clone();
    let key = good.key_file.clone();
    let base = || good.clone();
    assert_load_error(
        now(),
        TlsSettings {
            ca_file: Some("/no/ca.pem".into()),
            ..base()
        },
        &["tls.ca_file", "/no/ca.pem", "no such file"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            ca_path: Some("/no".into()),
            ..base()
        },
        &["tls.ca_path", "/no"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            cert_file: file("junk.pem", b"junk"),
            ..base()
        },
        &["cert_file", "junk.pem", "BEGIN CERTIFICATE"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            cert_file: file("der.pem", &[0x30, 0x82, 1]),
            ..base()
        },
        &["is DER", "openssl x509"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            cert_file: key.clone(),
            ..base()
        },
        &["holds a key, not a certificate"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            key_file: cert,
            ..base()
        },
        &["key_file", "is not a PEM private key"],
    );
    let locked =
        b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    assert_load_error(
        now(),
        TlsSettings {
            key_file: file("locked.pem", locked),
            ..base()
        },
        &["passphrase", "openssl pkey"],
    );
}

#[test]
fn load_error_for_inconsistent_settings_or_time_includes_suggested_fix() {
    let fixture = TestCertificates::new();
    let good = fixture.cert(CertKind::Server, "dc1");
    let base = || good.clone();
    assert_load_error(
        now(),
        TlsSettings {
            key_file: None,
            ..base()
        },
        &["tls.cert_file needs key_file"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            cert_file: None,
            ..base()
        },
        &["tls.key_file needs cert_file"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            ca_file: None,
            ..base()
        },
        &["verify_incoming needs ca_file"],
    );
    assert_load_error(
        now(),
        TlsSettings {
            verify_outgoing: false,
            ..base()
        },
        &["verify_server_hostname needs verify_outgoing"],
    );
    let later = UnixMillis(now().get() + 400 * 86_400_000);
    assert_load_error(
        later,
        base(),
        &["cert_file", "expired 35 days ago", "weft tls cert create"],
    );
    let earlier = UnixMillis(now().get() - 86_400_000);
    assert_load_error(
        earlier,
        TlsSettings {
            ca_file: None,
            verify_incoming: false,
            verify_outgoing: false,
            ..base()
        },
        &["clock"],
    );
    assert!(
        TlsMinVersion::parse("TLSv1_0")
            .unwrap_err()
            .to_string()
            .contains("TLSv1_2")
    );
}

/// Asserts that loading `settings` at time `at` fails with a message that contains all of `words`.
fn assert_load_error(at: UnixMillis, settings: TlsSettings, words: &[&str]) {
    let error = TlsContext::load(settings, at).unwrap_err().to_string();
    for word in words {
        assert!(error.contains(word), "{word:?} is not in {error:?}");
    }
}
