//! Tests for ACME challenges served by a gateway.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::UnixTime;

use super::*;

/// A verifier that accepts any certificate. Standard verifiers reject ACME challenge certificates because of their
/// unknown critical extension.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

#[test]
fn gateway_responds_to_http_and_tls_acme_challenges() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_far, endpoint) = db(&mesh).await;
        let mut gateway = TestGateway::new(&mesh, endpoint);
        let listener = GatewayListenerPlan {
            redirects_to_https: true,
            ..plain("*")
        };
        let http = gateway.port(vec![listener]).await;
        // There is no certificate yet.
        let https = gateway.port(vec![secure("*", &[])]).await;
        gateway.start().await;
        for (path, host, is_answered) in [
            ("/.well-known/acme-challenge/a-token_1", API, true),
            (
                "/.well-known/acme-challenge/a-token_1",
                "other.example",
                false,
            ),
            ("/.well-known/acme-challenge/", API, false),
            ("/.well-known/acme-challenge/a/b", API, false),
        ] {
            let answer = ask_at(http, &format!("GET {path} HTTP/1.1|Host: {host}")).await;
            let found = (answer.status, answer.body == "a-token_1.thumbprint\n");
            assert_eq!(found, (200, is_answered), "{path} {host}");
        }

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.dangerous();
        let config = config.with_custom_certificate_verifier(Arc::new(AnyCertificate));
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
        let stream = connect(&Arc::new(config).into(), https, API).await;
        let client = stream.get_ref().1;
        assert_eq!(client.alpn_protocol(), Some(&b"acme-tls/1"[..]));
        let presented = client.peer_certificates().unwrap()[0].to_vec();
        assert!(presented.windows(32).any(|window| window == [7; 32]));
    });
}
