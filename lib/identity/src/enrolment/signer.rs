//! The intermediate CA that servers use to sign agent certificates.
//!
//! Certificates are issued for `<node>.client.<dc>.<domain>`. The CA's key is stored on every server, so name
//! constraints prevent it from issuing server certificates. Only the public key is taken from an agent's request.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CustomExtension, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use x509_parser::der_parser::asn1_rs::{OctetString, ToDer as _};

use crate::certificate::{CertificateFields, GRANT_OID};
use crate::pki::{self, PemKeyPair, PkiError};

/// DNS name permitted in addition to the agent's names, for local connections.
const LOCALHOST: &str = "localhost";

/// The intermediate CA for agent certificates, with its private key loaded for signing.
pub struct AgentCertificateSigner {
    issuer: Issuer<'static, KeyPair>,
    /// The intermediate's PEM certificate, which is appended to every issued chain.
    certificate: String,
    /// End of the validity period (inclusive), in Unix seconds.
    not_after: i64,
    grant: Option<CustomExtension>,
}

impl std::fmt::Debug for AgentCertificateSigner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Signer")
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

/// Error returned when a certificate cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    /// The signer's files cannot be used.
    #[error("join_tokens: {0}")]
    Pair(#[from] PkiError),
    /// The signer's certificate has expired.
    #[error(
        "join_tokens.cert_file: the signer's certificate has expired; create a new signer with `weft tls ca signer`, or run `weft tls ca replace` if the CA expires too"
    )]
    Expired,
    /// The agent's public key cannot be parsed.
    #[error("the caller's public key cannot be read")]
    PublicKey,
}

/// A newly issued agent certificate.
#[derive(Clone, Debug)]
pub struct IssuedAgentCertificate {
    /// PEM chain containing the agent's certificate followed by the intermediate.
    pub chain: String,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
}

impl AgentCertificateSigner {
    /// Loads the signer's certificate and key from `files`.
    ///
    /// Fails with [`SignerError::Pair`] or [`SignerError::Expired`].
    pub fn load(files: (&Path, &Path), now: UnixMillis) -> Result<Self, SignerError> {
        Self::new(pki::read_pair(files.0, files.1)?, files, now)
    }

    /// Like [`Self::load`], but takes PEM data that is already in memory. `files` is used only in error messages.
    pub fn new(
        pems: PemKeyPair,
        files: (&Path, &Path),
        now: UnixMillis,
    ) -> Result<Self, SignerError> {
        let issuer = pki::issuer(&pems, files)?;
        let facts = CertificateDer::from_pem_slice(pems.certificate.as_bytes())
            .ok()
            .and_then(|der| CertificateFields::read(&der))
            .ok_or_else(|| PkiError::Ca {
                path: files.0.display().to_string(),
            })?;
        let signer = Self {
            issuer,
            certificate: pems.certificate,
            not_after: facts.not_after,
            grant: None,
        };
        signer.remaining_lifetime(now).map(|_| signer)
    }

    /// Sets the grant to embed in issued certificates.
    #[must_use]
    pub fn with_grant(self, grant: Option<&v1::MachineGrant>) -> Self {
        let encoded = grant.map(prost::Message::encode_to_vec);
        let content = encoded.and_then(|encoded| OctetString::new(&encoded).to_der_vec().ok());
        Self {
            grant: content.map(|content| CustomExtension::from_oid_content(GRANT_OID, content)),
            ..self
        }
    }

    /// Returns the remaining lifetime of the signer's certificate, or an error if it has expired.
    fn remaining_lifetime(&self, now: UnixMillis) -> Result<Duration, SignerError> {
        let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
        match u64::try_from(self.not_after.saturating_sub(now)) {
            Ok(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds)),
            _ => Err(SignerError::Expired),
        }
    }

    /// Signs a certificate for the agent on `node`. `public_key` is a DER-encoded `SubjectPublicKeyInfo` (RFC 5280
    /// §4.1). The certificate is valid for `lifetime`, capped at the signer's expiry.
    ///
    /// Returns a [`SignerError`] on failure, which wraps [`PkiError::Name`] if the node name is not valid in a
    /// certificate.
    pub fn sign(
        &self,
        node: &str,
        datacenter: &str,
        domain: &str,
        public_key: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<IssuedAgentCertificate, SignerError> {
        let lifetime = lifetime.min(self.remaining_lifetime(now)?);
        let key = AgentPublicKey(
            SubjectPublicKeyInfo::from_der(public_key).map_err(|_| SignerError::PublicKey)?,
        );
        let role = client_name(datacenter, domain);
        let name = agent_certificate_name(node, datacenter, domain)?;
        let mut params = pki::params_for(&name, pki::serial()?, lifetime, now);
        for name in [name.as_str(), &role, LOCALHOST] {
            let text = name.try_into().map_err(|_| PkiError::Name {
                name: name.to_owned(),
            })?;
            params.subject_alt_names.push(SanType::DnsName(text));
        }
        params
            .subject_alt_names
            .push(SanType::IpAddress(IpAddr::from([127, 0, 0, 1])));
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        params.custom_extensions.extend(self.grant.clone());
        let not_after = params.not_after.unix_timestamp();
        let certificate = params
            .signed_by(&key, &self.issuer)
            .map_err(PkiError::Crypto)?;
        Ok(IssuedAgentCertificate {
            chain: format!("{}{}", certificate.pem(), self.certificate),
            not_after,
        })
    }
}

/// Issues a renewed server certificate with the same names and lifetime as `old`, starting at `now`, and returns it as
/// PEM. `public_key` is a DER-encoded `SubjectPublicKeyInfo`.
///
/// Fails with [`SignerError::Pair`] or [`SignerError::PublicKey`].
pub fn renew_server_certificate(
    old: &CertificateFields,
    public_key: &[u8],
    signer: &PemKeyPair,
    now: UnixMillis,
) -> Result<String, SignerError> {
    let named = Path::new("of the signer");
    let issuer = pki::issuer(signer, (named, named))?;
    let key = SubjectPublicKeyInfo::from_der(public_key).map_err(|_| SignerError::PublicKey)?;
    let lifetime =
        Duration::from_secs(old.not_after.abs_diff(old.not_before)).saturating_sub(pki::BACKDATED);
    let mut params = pki::params_for(&old.common_name, pki::serial()?, lifetime, now);
    let names = old
        .dns_names
        .iter()
        .filter_map(|name| name.as_str().try_into().ok());
    params.subject_alt_names = names.map(SanType::DnsName).collect();
    params
        .subject_alt_names
        .extend(old.addresses.iter().copied().map(SanType::IpAddress));
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    let certificate = params
        .signed_by(&AgentPublicKey(key), &issuer)
        .map_err(PkiError::Crypto)?;
    Ok(certificate.pem())
}

/// The public key of an agent.
struct AgentPublicKey(SubjectPublicKeyInfo);

impl PublicKeyData for AgentPublicKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }
    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.0.algorithm()
    }
}

/// Returns the DNS name for an agent's certificate, `<node>.client.<dc>.<domain>`, in lowercase.
///
/// Fails with [`PkiError::Name`] if the result is not a valid DNS name.
pub fn agent_certificate_name(
    node: &str,
    datacenter: &str,
    domain: &str,
) -> Result<String, PkiError> {
    let name = format!("{node}.{}", client_name(datacenter, domain)).to_ascii_lowercase();
    pki::check_name(&name)?;
    Ok(name)
}

/// Returns `client.<dc>.<domain>`, in lowercase and without a trailing dot.
#[must_use]
pub fn client_name(datacenter: &str, domain: &str) -> String {
    format!("client.{datacenter}.{}", domain.trim_matches('.')).to_ascii_lowercase()
}

/// Creates an intermediate CA signed by `ca`. The intermediate can issue certificates only for names under
/// [`client_name`] and `localhost`, and cannot sign further CAs.
///
/// `named` contains the CA's file paths, which are used only in error messages. Returns the same errors as
/// [`pki::create_cert`].
pub fn create_signer(
    datacenter: &str,
    domain: &str,
    days: u32,
    ca: &PemKeyPair,
    named: (&Path, &Path),
    now: UnixMillis,
) -> Result<PemKeyPair, PkiError> {
    let issuer = pki::issuer(ca, named)?;
    let key = pki::new_key()?;
    let permitted = client_name(datacenter, domain);
    pki::check_name(&permitted)?;
    let serial = pki::serial()?;
    let name = format!("Weft Agent Signer {}", hex::encode(&serial));
    let mut params = pki::params(&name, serial, days, now)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName(permitted),
            GeneralSubtree::DnsName(LOCALHOST.to_owned()),
        ],
        excluded_subtrees: Vec::new(),
    });
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, &issuer).map_err(PkiError::Crypto)?;
    Ok(PemKeyPair {
        certificate: certificate.pem(),
        key: crate::secret::Secret::new(key.serialize_pem()),
    })
}

/// Returns the paths of `<domain>-agent-signer.pem` and `<domain>-agent-signer-key.pem` in `directory`.
#[must_use]
pub fn signer_files(directory: &Path, domain: &str) -> (PathBuf, PathBuf) {
    let domain = domain.trim_matches('.');
    (
        directory.join(format!("{domain}-agent-signer.pem")),
        directory.join(format!("{domain}-agent-signer-key.pem")),
    )
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::files;
    use crate::pki::{CaRequest, CertKind, CertRequest};
    use crate::tls::{TlsContext, TlsSettings};

    const LIMIT: Duration = Duration::from_secs(20);
    const DATACENTER: &str = "dc1";
    const DOMAIN: &str = "consul";
    const HOUR: Duration = Duration::from_secs(3_600);

    fn now() -> UnixMillis {
        use weft_proto::clock::Clock as _;
        weft_proto::clock::SystemClock::new().wall()
    }

    /// A temporary directory with a test cluster's CA, server certificate and agent signer.
    struct TestClusterFiles {
        root: tempfile::TempDir,
        ca: (PathBuf, PathBuf),
        server: (PathBuf, PathBuf),
        signer: AgentCertificateSigner,
    }

    impl TestClusterFiles {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let ca = pki::write_ca(root.path(), &CaRequest::new("consul"), now()).unwrap();
            let request = CertRequest::new(CertKind::Server, "dc1", "consul");
            let server = pki::write_cert(root.path(), &request, (&ca.0, &ca.1), now()).unwrap();
            let pems = pki::read_pair(&ca.0, &ca.1).unwrap();
            let made = create_signer(DATACENTER, DOMAIN, 30, &pems, (&ca.0, &ca.1), now()).unwrap();
            let files = signer_files(root.path(), "consul");
            pki::write_pair(&files, &made).unwrap();
            let signer = AgentCertificateSigner::load((&files.0, &files.1), now()).unwrap();
            Self {
                root,
                ca,
                server,
                signer,
            }
        }

        fn material(&self, pair: &(PathBuf, PathBuf)) -> TlsSettings {
            TlsSettings {
                ca_file: Some(self.ca.0.clone()),
                cert_file: Some(pair.0.clone()),
                key_file: Some(pair.1.clone()),
                verify_incoming: true,
                verify_outgoing: true,
                verify_server_hostname: true,
                datacenter: "dc1".into(),
                domain: "consul".into(),
                ..TlsSettings::default()
            }
        }

        /// Issues an agent certificate with `signer`, and returns the paths of the certificate and key files.
        fn agent(&self, signer: &AgentCertificateSigner) -> (PathBuf, PathBuf) {
            self.agent_since(signer, now())
        }

        fn agent_since(
            &self,
            signer: &AgentCertificateSigner,
            since: UnixMillis,
        ) -> (PathBuf, PathBuf) {
            let (key, public) = pki::create_key().unwrap();
            let issued = signer
                .sign("Web-1", DATACENTER, DOMAIN, &public, HOUR, since)
                .unwrap();
            let files = (
                self.root.path().join("agent.pem"),
                self.root.path().join("agent-key.pem"),
            );
            files::write(&files.0, issued.chain.as_bytes(), 0o600).unwrap();
            files::write(&files.1, key.reveal().as_bytes(), 0o600).unwrap();
            files
        }

        /// Performs both sides of a handshake. Returns the client's certificate fields as seen by the server, or the
        /// error of either side.
        async fn run_handshake(
            &self,
            caller: TlsSettings,
            called: TlsSettings,
        ) -> Result<CertificateFields, String> {
            let caller = TlsContext::load(caller, now()).unwrap();
            let called = TlsContext::load(called, now()).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let near = TcpStream::connect(listener.local_addr().unwrap()).await;
            let (far, _) = listener.accept().await.unwrap();
            let (near, far) = tokio::join!(
                caller.connect(near.unwrap(), "localhost", LIMIT),
                called.accept(far, "caller", LIMIT)
            );
            near.map_err(|cause| cause.to_string())?;
            let (_, facts) = far.map_err(|cause| cause.to_string())?;
            Ok(facts.unwrap())
        }
    }

    #[tokio::test]
    async fn agent_certificate_identifies_node_and_is_rejected_as_server() {
        let fixture = TestClusterFiles::new();
        let agent = fixture.agent(&fixture.signer);
        let agent = fixture.material(&agent);
        let server = fixture.material(&fixture.server);
        let facts = fixture
            .run_handshake(agent.clone(), server.clone())
            .await
            .unwrap();
        assert_eq!(facts.dns_names[0], "web-1.client.dc1.consul");
        assert!(!facts.is_server("dc1", "consul"));
        let lifetime = facts.not_after - facts.not_before;
        assert_eq!(lifetime, 3_600 + 300);
        let refused = fixture.run_handshake(server, agent).await.unwrap_err();
        assert!(refused.contains("server.dc1.consul"), "{refused}");
    }

    #[tokio::test]
    async fn agent_signer_cannot_issue_valid_server_certificate() {
        let fixture = TestClusterFiles::new();
        // Simulate an attacker who has stolen a server's disk and uses the signer's key to issue a server certificate.
        let (cert, key) = signer_files(fixture.root.path(), "consul");
        let pems = pki::read_pair(&cert, &key).unwrap();
        let request = CertRequest::new(CertKind::Server, "dc1", "consul");
        let forged = pki::create_cert(&request, &pems, (&cert, &key), now()).unwrap();
        let files = (
            fixture.root.path().join("forged.pem"),
            fixture.root.path().join("forged-key.pem"),
        );
        let chain = format!("{}{}", forged.certificate, pems.certificate);
        files::write(&files.0, chain.as_bytes(), 0o600).unwrap();
        files::write(&files.1, forged.key.reveal().as_bytes(), 0o600).unwrap();
        let forged = fixture.material(&files);
        let server = fixture.material(&fixture.server);
        fixture
            .run_handshake(forged.clone(), server.clone())
            .await
            .unwrap_err();
        fixture.run_handshake(server, forged).await.unwrap_err();
    }

    #[tokio::test]
    async fn expired_certificate_is_accepted_only_for_renewal_within_90_days() {
        const DAY_MILLIS: u64 = 86_400_000;
        let days_ago = |days: u64| UnixMillis(now().get() - days * DAY_MILLIS);
        let fixture = TestClusterFiles::new();
        let other_cluster = TestClusterFiles::new();
        let server = TlsContext::load(fixture.material(&fixture.server), now()).unwrap();
        let grant = v1::MachineGrant {
            accessor_id: "a".repeat(300),
            ..v1::MachineGrant::default()
        };
        for (ca, days, is_renewed) in [
            (&fixture.ca, 89, true),
            (&fixture.ca, 91, false),
            (&other_cluster.ca, 1, false),
        ] {
            let named = (&*ca.0, &*ca.1);
            // The signer's certificate is valid for only one day, so it has expired as well.
            let pair = create_signer(
                DATACENTER,
                DOMAIN,
                1,
                &pki::read_pair(&ca.0, &ca.1).unwrap(),
                named,
                days_ago(days),
            )
            .unwrap();
            let signer = AgentCertificateSigner::new(pair, named, days_ago(days))
                .unwrap()
                .with_grant(Some(&grant));
            let files = fixture.agent_since(&signer, days_ago(days));
            assert!(TlsContext::load(fixture.material(&files), now()).is_err());
            let agent = TlsSettings {
                renews_expired: true,
                ..fixture.material(&files)
            };
            fixture
                .run_handshake(agent.clone(), fixture.material(&fixture.server))
                .await
                .unwrap_err();
            let agent = TlsContext::load(agent, now()).unwrap();
            let (near, far) = tokio::io::duplex(64 << 10);
            let (_, accepted) = tokio::join!(
                agent.connect(near, "localhost", LIMIT),
                server.accept_for_enrolment(far, "agent", LIMIT)
            );
            let found = accepted.ok().map(|(_, fields)| fields.unwrap().grant);
            assert_eq!(
                found,
                is_renewed.then(|| prost::Message::encode_to_vec(&grant)),
                "{days} days"
            );
        }
    }

    #[test]
    fn invalid_signing_requests_are_rejected() {
        let fixture = TestClusterFiles::new();
        let (_, public) = pki::create_key().unwrap();
        let sign = |node: &str, key: &[u8], at: UnixMillis| {
            let made = fixture.signer.sign(node, DATACENTER, DOMAIN, key, HOUR, at);
            made.map(|issued| issued.not_after)
                .map_err(|cause| cause.to_string())
        };
        for node in ["", "a b", "a..b", "-x", "x\n"] {
            let refused = sign(node, &public, now()).unwrap_err();
            assert!(refused.contains("is not a DNS name"), "{refused}");
        }
        let refused = sign("web", b"no key", now()).unwrap_err();
        assert!(refused.contains("public key"), "{refused}");
        // A certificate never outlives the signer.
        let end = fixture.signer.not_after;
        let late = UnixMillis(u64::try_from(end - 60).unwrap() * 1_000);
        assert_eq!(sign("web", &public, late).unwrap(), end);
        let over = UnixMillis(u64::try_from(end + 60).unwrap() * 1_000);
        assert!(sign("web", &public, over).unwrap_err().contains("expired"));
    }
}
