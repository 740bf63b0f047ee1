//! Tests for gateway listeners that require client certificates.

use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use rustls_pki_types::PrivateKeyDer;

use super::*;

const WWW: &str = "www.shop.example";

/// Builds a TLS client that trusts `shop` and presents `own` as its client certificate.
fn client(
    shop: &TestCertificate,
    version: &'static SupportedProtocolVersion,
    own: Option<&TestCertificate>,
) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(shop.der.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[version]).unwrap();
    let config = config.with_root_certificates(roots);
    let config = match own {
        None => config.with_no_client_auth(),
        Some(own) => {
            let key = PrivateKeyDer::from_pem_slice(own.plan.key.reveal().as_bytes());
            let chain = vec![own.der.clone()];
            config.with_client_auth_cert(chain, key.unwrap()).unwrap()
        }
    };
    Arc::new(config).into()
}

/// Returns `true` if a request succeeds. A request is needed because a TLS 1.3 client only learns of a rejection after
/// the handshake.
async fn is_served(client: &TlsConnector, at: SocketAddr) -> bool {
    let stream = TcpStream::connect(at).await.unwrap();
    let name = ServerName::try_from(WWW).unwrap();
    let Ok(mut stream) = client.connect(name, stream).await else {
        return false;
    };
    let request = format!("GET / HTTP/1.1\r\nHost: {WWW}\r\n\r\n");
    let mut response = Vec::new();
    let is_answered = stream.write_all(request.as_bytes()).await.is_ok()
        && stream.read_buf(&mut response).await.is_ok();
    is_answered && response.starts_with(b"HTTP/1.1 200")
}

#[test]
fn listener_requires_client_certificate_from_configured_ca() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_far, endpoint) = db(&mesh).await;
        let mut gateway = TestGateway::new(&mesh, endpoint);
        let shop = TestCertificate::new("inline-certificate shop", SHOP);
        let partner = TestCertificate::new("file-system-certificate partner", "partner.example");
        let stranger = TestCertificate::new("file-system-certificate stranger", "other.example");
        let open = gateway.port(vec![secure(SHOP, &[&shop])]).await;
        let mut listener = secure(SHOP, &[&shop]);
        listener.tls.as_mut().unwrap().client_authority = Some(partner.plan.clone());
        let guarded = gateway.port(vec![listener]).await;
        gateway.start().await;
        for version in [&TLS12, &TLS13] {
            for (own, expected) in [(Some(&partner), true), (Some(&stranger), false)] {
                let client = client(&shop, version, own);
                assert_eq!(is_served(&client, guarded).await, expected, "{version:?}");
            }
            // Resuming a session from the other port must not bypass the client certificate check.
            let client = client(&shop, version, None);
            assert!(is_served(&client, open).await, "{version:?}");
            assert!(!is_served(&client, guarded).await, "{version:?}");
        }
    });
}
