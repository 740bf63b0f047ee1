//! Handshake tests with certificates like those that `openssl` generates by default.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyPair, NameConstraints, PublicKeyData as _, SigningKey as _, date_time_ymd,
};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::PrivateKeyDer;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::server_pair::certified_key;

const NAME: &str = "bank.example";

struct TestCertifiedKey {
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl TestCertifiedKey {
    /// Creates a self-signed certificate that is marked as a CA, as `openssl req -x509` does.
    fn self_signed(change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, NAME);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Self {
            certificate: params.self_signed(&key).unwrap().into(),
            key,
        }
    }

    /// Issues an X.509 v1 certificate that is valid until `not_after`. It is encoded by hand, because rcgen does not
    /// support v1.
    fn issue_version_1(&self, not_after: &str) -> Self {
        let tagged = |tag: u8, content: &[u8]| {
            let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
            let head: &[u8] = match content.len() {
                ..128 => &[tag, low],
                128..256 => &[tag, 0x81, low],
                _ => &[tag, 0x82, high, low],
            };
            [head, content].concat()
        };
        let sequence = |parts: &[&[u8]]| tagged(0x30, &parts.concat());
        let ecdsa_with_sha256 = sequence(&[&tagged(6, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2])]);
        let common_name = sequence(&[&tagged(6, &[0x55, 4, 3]), &tagged(12, b"old")]);
        let (_, issuer) = X509Certificate::from_der(&self.certificate).unwrap();
        let key = KeyPair::generate().unwrap();
        let signed = sequence(&[
            &tagged(2, &[7]),
            &ecdsa_with_sha256,
            issuer.subject().as_raw(),
            &sequence(&[
                &tagged(23, b"200101000000Z"),
                &tagged(23, not_after.as_bytes()),
            ]),
            &sequence(&[&tagged(0x31, &common_name)]),
            &key.subject_public_key_info(),
        ]);
        let signature = tagged(3, &[&[0], &self.key.sign(&signed).unwrap()[..]].concat());
        Self {
            certificate: sequence(&[&signed, &ecdsa_with_sha256, &signature]).into(),
            key,
        }
    }

    fn resolver(&self, provider: &CryptoProvider) -> Arc<SingleCertAndKey> {
        let key = PrivateKeyDer::try_from(self.key.serialize_der()).unwrap();
        Arc::new(
            certified_key(vec![self.certificate.clone()], key, provider)
                .unwrap()
                .into(),
        )
    }

    fn as_roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        Arc::new(roots)
    }
}

/// Performs a mutual TLS handshake in which each side presents one certificate and trusts one root. Returns the error
/// messages, or "accepted" on success.
async fn handshake(
    version: &'static SupportedProtocolVersion,
    server: &TestCertifiedKey,
    trusted_by_client: &TestCertifiedKey,
    client: &TestCertifiedKey,
    trusted_by_server: &TestCertifiedKey,
) -> String {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = TrustedClients::new(trusted_by_server.as_roots(), &provider, true).unwrap();
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(Arc::new(clients))
        .with_cert_resolver(server.resolver(&provider));
    let servers = TrustedServers::new(trusted_by_client.as_roots(), &provider);
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers))
        .with_client_cert_resolver(client.resolver(&provider));
    let (near, far) = tokio::io::duplex(1 << 16);
    let (connected, accepted) = tokio::join!(
        TlsConnector::from(Arc::new(client)).connect(NAME.try_into().unwrap(), near),
        TlsAcceptor::from(Arc::new(server)).accept(far),
    );
    let errors = [connected.err(), accepted.err()].into_iter().flatten();
    let errors: Vec<String> = errors.map(|error| error.to_string()).collect();
    if errors.is_empty() {
        "accepted".to_owned()
    } else {
        errors.join("; ")
    }
}

#[tokio::test]
async fn self_signed_certificate_is_accepted_only_if_trusted_and_valid() {
    let [plain, untrusted] = [(); 2].map(|()| TestCertifiedKey::self_signed(|_| {}));
    let expired =
        TestCertifiedKey::self_signed(|params| params.not_after = date_time_ymd(2020, 1, 1));
    let misnamed = TestCertifiedKey::self_signed(|params| params.subject_alt_names.clear());
    let of_a_client = TestCertifiedKey::self_signed(|params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let constrained = TestCertifiedKey::self_signed(|params| {
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("other.example".to_owned())],
            excluded_subtrees: Vec::new(),
        });
    });
    for version in [&TLS12, &TLS13] {
        for ((server, server_root), (client, client_root), expected) in [
            ((&plain, &plain), (&of_a_client, &of_a_client), "accepted"),
            ((&untrusted, &plain), (&plain, &plain), "CaUsedAsEndEntity"),
            ((&plain, &plain), (&untrusted, &plain), "CaUsedAsEndEntity"),
            ((&expired, &expired), (&plain, &plain), "Expired"),
            ((&plain, &plain), (&expired, &expired), "Expired"),
            (
                (&misnamed, &misnamed),
                (&plain, &plain),
                "not valid for name",
            ),
            (
                (&of_a_client, &of_a_client),
                (&plain, &plain),
                "InvalidPurpose",
            ),
            (
                (&constrained, &constrained),
                (&plain, &plain),
                "CaUsedAsEndEntity",
            ),
        ] {
            let found = handshake(version, server, server_root, client, client_root).await;
            assert!(
                found.contains(expected),
                "{version:?}: {found}, not {expected}"
            );
        }
    }
}

#[tokio::test]
async fn x509_v1_certificate_must_be_signed_by_trusted_root() {
    // The trusted and untrusted CAs have the same subject name.
    let [authority, untrusted] = [(); 2].map(|()| TestCertifiedKey::self_signed(|_| {}));
    let [issued, foreign] =
        [&authority, &untrusted].map(|issuer| issuer.issue_version_1("491231000000Z"));
    let expired = authority.issue_version_1("210101000000Z");
    let usual = (&authority, &authority);
    for version in [&TLS12, &TLS13] {
        for ((server, server_root), (client, client_root), expected) in [
            (usual, (&issued, &authority), "accepted"),
            (usual, (&foreign, &authority), "UnknownIssuer"),
            (usual, (&expired, &authority), "Expired"),
            ((&issued, &authority), usual, "NotValidForName"),
        ] {
            let found = handshake(version, server, server_root, client, client_root).await;
            assert!(
                found.contains(expected),
                "{version:?}: {found}, not {expected}"
            );
        }
    }
}

#[test]
fn x509_v1_certificate_with_mismatched_key_is_rejected() {
    let authority = TestCertifiedKey::self_signed(|_| {});
    let issued = authority.issue_version_1("491231000000Z");
    let key = PrivateKeyDer::try_from(authority.key.serialize_der()).unwrap();
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let refused = certified_key(vec![issued.certificate], key, &provider);
    assert!(matches!(refused, Err(Error::InconsistentKeys(_))));
}
