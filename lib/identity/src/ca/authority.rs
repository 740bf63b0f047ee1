//! The mesh's certificate authority: creating roots, cross-signing them, and signing leaf certificates.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::key_kind::RootKeyKind;
use super::spiffe::{SpiffeId, TrustDomain};
use crate::pki::{self, PkiError};
use crate::secret::Secret;

/// Maximum lifetime of a root certificate (100 years).
pub const ROOT_LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Maximum length of a service name within a common name. The whole common name is limited to 64 characters.
const SHORT_NAME_MAX: usize = 32;

/// Error returned when a root cannot be loaded or a certificate cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The certificate is not a CA certificate.
    #[error("RootCert is not a certificate in PEM that may sign others")]
    Certificate,
    /// The private key is not of a supported [`RootKeyKind`].
    #[error("PrivateKey is not a key in PEM for ECDSA, or for RSA with at least 2048 bits")]
    Key,
    /// Certificate and key do not match.
    #[error("PrivateKey does not belong to RootCert")]
    Pair,
    /// The certificate is for another trust domain.
    #[error("RootCert is for another trust domain than this cluster's {expected}")]
    TrustDomain {
        /// The trust domain of this cluster.
        expected: TrustDomain,
    },
    /// The root certificate has expired, or is not valid yet.
    #[error("the root certificate is not valid at this time")]
    Expired,
    /// The public key to be certified cannot be parsed.
    #[error("the public key to certify cannot be read")]
    PublicKey,
    /// The crypto library failed.
    #[error("cannot generate a key or certificate")]
    Crypto(#[from] PkiError),
}

impl AuthorityError {
    /// Returns the stable reason id for this error.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Certificate => "ca.root.certificate",
            Self::Key => "ca.root.key",
            Self::Pair => "ca.root.pair",
            Self::TrustDomain { .. } => "ca.root.trust_domain",
            Self::Expired => "ca.root.expired",
            Self::PublicKey => "ca.csr.key",
            Self::Crypto(_) => "ca.crypto",
        }
    }
}

impl From<rcgen::Error> for AuthorityError {
    fn from(cause: rcgen::Error) -> Self {
        Self::Crypto(PkiError::Crypto(cause))
    }
}

/// Certificate and private key of a root CA.
#[derive(Clone, Debug)]
pub struct RootPems {
    /// PEM-encoded certificate.
    pub certificate: String,
    /// Private key in PKCS#8 DER format.
    pub key: Secret<Vec<u8>>,
}

/// Details of a root certificate, as exposed by Consul's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootCertificateInfo {
    /// SHA-1 fingerprint of the certificate, formatted as `aa:bb:…`. Consul uses this as the root's id.
    pub id: String,
    /// Common name of the subject.
    pub common_name: String,
    /// Serial number, truncated to the low 64 bits.
    pub serial: u64,
    /// Id of the public key: SHA-256 of the `SubjectPublicKeyInfo`, as `aa:bb:…`.
    pub key_id: String,
    /// Type of the key, or `None` if it is neither ECDSA nor RSA.
    pub key_kind: Option<RootKeyKind>,
    /// Start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
}

/// Parses a PEM-encoded root certificate. Returns `None` if it is invalid.
#[must_use]
pub fn root_facts(pem: &str) -> Option<RootCertificateInfo> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    let name = certificate
        .subject()
        .iter_common_name()
        .next()
        .and_then(|name| name.as_str().ok());
    let serial = certificate.raw_serial();
    let low = serial
        .iter()
        .rev()
        .take(8)
        .rev()
        .fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    let sha1 = digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, &der);
    Some(RootCertificateInfo {
        id: colon_hex(sha1.as_ref()),
        common_name: name.unwrap_or_default().to_owned(),
        serial: low,
        key_id: colon_hex(digest(&SHA256, certificate.public_key().raw).as_ref()),
        key_kind: RootKeyKind::of(certificate.public_key()),
        not_before: certificate.validity().not_before.timestamp(),
        not_after: certificate.validity().not_after.timestamp(),
    })
}

/// Returns the id of the public key that corresponds to a private key, in the format of
/// [`RootCertificateInfo::key_id`].
///
/// Fails with [`AuthorityError::Key`] if the key is invalid or unsupported.
pub fn private_key_id(key: &str) -> Result<String, AuthorityError> {
    let info = key_pair(key)?.subject_public_key_info();
    Ok(colon_hex(digest(&SHA256, &info).as_ref()))
}

fn key_pair(pem: &str) -> Result<KeyPair, AuthorityError> {
    let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| AuthorityError::Key)?;
    signing_key(&der)
}

fn signing_key(der: &PrivateKeyDer<'_>) -> Result<KeyPair, AuthorityError> {
    let pair = KeyPair::try_from(der).map_err(|_| AuthorityError::Key)?;
    let info = pair.subject_public_key_info();
    let public = x509_parser::x509::SubjectPublicKeyInfo::from_der(&info).ok();
    let kind = public.and_then(|(_, public)| RootKeyKind::of(&public));
    kind.map(|_| pair).ok_or(AuthorityError::Key)
}

/// Formats ids and serial numbers as Consul does: `aa:bb:…`.
pub(super) fn colon_hex(bytes: &[u8]) -> String {
    let pairs: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    pairs.join(":")
}

/// A newly signed leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedLeafCertificate {
    /// PEM-encoded certificate, without its chain.
    pub certificate: String,
    /// Serial number, as `aa:bb:…`.
    pub serial: String,
    /// Start of the validity period, in Unix seconds. This is [`pki::BACKDATED`] before the signing time.
    pub not_before: i64,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
}

/// A root certificate and its private key, loaded for signing.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    facts: RootCertificateInfo,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Authority")
            .field("root", &self.facts.id)
            .finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a root for `trust_domain` that is valid for `lifetime`, capped at [`ROOT_LIFETIME_MAX`].
    ///
    /// Fails with [`AuthorityError::Crypto`] if key generation or signing fails.
    pub fn create(
        trust_domain: &TrustDomain,
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<RootPems, AuthorityError> {
        Self::create_of_kind(RootKeyKind::DEFAULT, trust_domain, lifetime, now)
    }

    /// Like [`Self::create`], but generates a key of the given kind. Generating an RSA key can take several seconds.
    ///
    /// Fails with [`AuthorityError::Crypto`] if key generation or signing fails.
    pub fn create_of_kind(
        kind: RootKeyKind,
        trust_domain: &TrustDomain,
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<RootPems, AuthorityError> {
        Self::self_signed(&kind.generate()?, trust_domain, lifetime, now)
    }

    /// Creates a self-signed root for a private key that the operator supplied without a certificate. The key is
    /// PEM-encoded PKCS#8, PKCS#1 or SEC 1.
    ///
    /// Fails with [`AuthorityError::Key`] or [`AuthorityError::Crypto`].
    pub fn create_with_key(
        key: &str,
        trust_domain: &TrustDomain,
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<RootPems, AuthorityError> {
        Self::self_signed(&key_pair(key)?, trust_domain, lifetime, now)
    }

    fn self_signed(
        key: &KeyPair,
        trust_domain: &TrustDomain,
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<RootPems, AuthorityError> {
        let mut serial = pki::serial()?;
        // Consul clients parse a root's serial number as a 64-bit integer.
        serial.truncate(8);
        let word = hex::encode(serial.get(4..8).unwrap_or_default());
        let name = format!("pri-{word}.consul.ca.{}.consul", trust_domain.short());
        let mut params = pki::params_for(&name, serial, lifetime.min(ROOT_LIFETIME_MAX), now);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = root_usages();
        params.subject_alt_names = vec![uri(&SpiffeId::Authority {
            trust_domain: trust_domain.clone(),
        })?];
        params.use_authority_key_identifier_extension = true;
        params.key_identifier_method = key_id(&key.subject_public_key_info());
        let certificate = params.self_signed(key)?;
        Ok(RootPems {
            certificate: certificate.pem(),
            key: Secret::new(key.serialize_der()),
        })
    }

    /// Loads a root supplied by the operator. The key is PEM-encoded PKCS#8, PKCS#1 or SEC 1.
    ///
    /// Returns an [`AuthorityError`] if the certificate or key is unusable.
    pub fn read(
        certificate: &str,
        key: &str,
        trust_domain: &TrustDomain,
        now: UnixMillis,
    ) -> Result<(Self, RootPems), AuthorityError> {
        let pair = key_pair(key)?;
        let pems = RootPems {
            certificate: certificate.to_owned(),
            key: Secret::new(pair.serialize_der()),
        };
        Ok((Self::load(&pems, trust_domain, now)?, pems))
    }

    /// Loads a root. Any URI SAN in the certificate must belong to `trust_domain`.
    ///
    /// Returns an [`AuthorityError`] if the certificate or key is unusable.
    pub fn load(
        pems: &RootPems,
        trust_domain: &TrustDomain,
        now: UnixMillis,
    ) -> Result<Self, AuthorityError> {
        let der = PrivateKeyDer::try_from(pems.key.reveal().as_slice())
            .map_err(|_| AuthorityError::Key)?;
        let pair = signing_key(&der)?;
        let certificate = CertificateDer::from_pem_slice(pems.certificate.as_bytes())
            .map_err(|_| AuthorityError::Certificate)?;
        let facts = root_facts(&pems.certificate).ok_or(AuthorityError::Certificate)?;
        let (_, parsed) =
            X509Certificate::from_der(&certificate).map_err(|_| AuthorityError::Certificate)?;
        check_root(&parsed, trust_domain)?;
        if parsed.public_key().subject_public_key.data.as_ref() != pair.public_key_raw() {
            return Err(AuthorityError::Pair);
        }
        let at = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
        if at > facts.not_after || at < facts.not_before {
            return Err(AuthorityError::Expired);
        }
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&certificate, pair)
                .map_err(|_| AuthorityError::Certificate)?,
            certificate: pems.certificate.clone(),
            facts,
        })
    }

    /// Returns the details of the root certificate.
    #[must_use]
    pub const fn facts(&self) -> &RootCertificateInfo {
        &self.facts
    }

    /// Returns the PEM-encoded root certificate.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Cross-signs `root` by issuing a certificate with the same subject and public key, signed by this CA.
    ///
    /// Peers that trust only this CA can then verify leaf certificates issued by `root`. The certificate is valid until
    /// either of the two roots expires.
    ///
    /// Fails with [`AuthorityError::Certificate`] or [`AuthorityError::Crypto`].
    pub fn cross_sign(&self, root: &str, now: UnixMillis) -> Result<String, AuthorityError> {
        let der = CertificateDer::from_pem_slice(root.as_bytes())
            .map_err(|_| AuthorityError::Certificate)?;
        let (_, parsed) =
            X509Certificate::from_der(&der).map_err(|_| AuthorityError::Certificate)?;
        if !parsed.is_ca() {
            return Err(AuthorityError::Certificate);
        }
        let key = RequesterPublicKey::read(parsed.public_key().raw)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_subject(&parsed).ok_or(AuthorityError::Certificate)?;
        let lifetime = self
            .remaining_lifetime(now)?
            .min(seconds_until(parsed.validity().not_after.timestamp(), now));
        let dated = pki::params_for("", pki::serial()?, lifetime, now);
        params.not_before = dated.not_before;
        params.not_after = dated.not_after;
        params.serial_number = dated.serial_number;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = root_usages();
        params.use_authority_key_identifier_extension = true;
        // Reuse the root's subject key identifier, because OpenSSL and BoringSSL match it against the authority key
        // identifier in certificates issued by that root.
        let own_id =
            parsed
                .extensions()
                .iter()
                .find_map(|extension| match extension.parsed_extension() {
                    ParsedExtension::SubjectKeyIdentifier(id) => {
                        Some(KeyIdMethod::PreSpecified(id.0.to_vec()))
                    }
                    _ => None,
                });
        params.key_identifier_method = own_id.unwrap_or_else(|| key_id(parsed.public_key().raw));
        let bridge = params.signed_by(&key, &self.issuer)?;
        // Path building compares names byte for byte, so the subject must be encoded exactly as in the original root.
        let (_, made) =
            X509Certificate::from_der(bridge.der()).map_err(|_| AuthorityError::Certificate)?;
        if made.subject().as_raw() != parsed.subject().as_raw() {
            return Err(AuthorityError::Certificate);
        }
        Ok(bridge.pem())
    }

    /// Signs an intermediate CA for another datacenter. The intermediate can issue leaf certificates but not further
    /// CAs.
    ///
    /// `public_key` is a DER-encoded `SubjectPublicKeyInfo`, and is the only input taken from the requester. The
    /// certificate is valid for `lifetime`, capped at the root's expiry.
    ///
    /// Fails with [`AuthorityError::PublicKey`], [`AuthorityError::Expired`] or [`AuthorityError::Crypto`].
    pub fn sign_intermediate(
        &self,
        trust_domain: &TrustDomain,
        public_key: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<String, AuthorityError> {
        let key = RequesterPublicKey::read(public_key)?;
        let lifetime = lifetime.min(self.remaining_lifetime(now)?);
        let serial = pki::serial()?;
        // Give each intermediate a unique subject name, because path building looks up issuers by name.
        let word = hex::encode(serial.get(..4).unwrap_or_default());
        let name = format!("sec-{word}.consul.ca.{}.consul", trust_domain.short());
        let mut params = pki::params_for(&name, serial, lifetime, now);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = root_usages();
        params.subject_alt_names = vec![uri(&SpiffeId::Authority {
            trust_domain: trust_domain.clone(),
        })?];
        params.use_authority_key_identifier_extension = true;
        params.key_identifier_method = key_id(public_key);
        Ok(params.signed_by(&key, &self.issuer)?.pem())
    }

    /// Signs a leaf certificate for the already authorized identity `id`.
    ///
    /// `public_key` is a DER-encoded `SubjectPublicKeyInfo`, and is the only input taken from the requester. The
    /// certificate is valid for `lifetime`, capped at the root's expiry.
    ///
    /// Fails with [`AuthorityError::PublicKey`], [`AuthorityError::Expired`] or [`AuthorityError::Crypto`].
    pub fn sign_leaf(
        &self,
        id: &SpiffeId,
        public_key: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, AuthorityError> {
        self.sign_gateway_leaf(id, &[], public_key, lifetime, now)
    }

    /// Like [`Authority::sign_leaf`], but also adds SANs for the host names that clients outside the mesh use, such as
    /// `*.ingress.consul`.
    pub fn sign_gateway_leaf(
        &self,
        id: &SpiffeId,
        host_names: &[String],
        public_key: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, AuthorityError> {
        let key = RequesterPublicKey::read(public_key)?;
        let lifetime = lifetime.min(self.remaining_lifetime(now)?);
        let serial = pki::serial()?;
        let mut params = pki::params_for(&common_name(id), serial.clone(), lifetime, now);
        params.serial_number = Some(SerialNumber::from(serial.clone()));
        params.subject_alt_names = vec![uri(id)?];
        for name in host_names {
            let name = match name.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.as_str().try_into()?),
            };
            params.subject_alt_names.push(name);
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
            KeyUsagePurpose::DataEncipherment,
            KeyUsagePurpose::KeyAgreement,
        ];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        if matches!(id, SpiffeId::Agent { .. }) {
            // Omit the client auth usage for agents. Otherwise, Envoy would accept an agent's certificate as a mesh
            // client certificate.
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }
        params.use_authority_key_identifier_extension = true;
        params.key_identifier_method = key_id(public_key);
        let not_before = params.not_before;
        let not_after = params.not_after;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(SignedLeafCertificate {
            certificate: certificate.pem(),
            serial: colon_hex(&serial),
            not_before: not_before.unix_timestamp(),
            not_after: not_after.unix_timestamp(),
        })
    }

    /// Returns the root's remaining lifetime, or an error if it has expired.
    fn remaining_lifetime(&self, now: UnixMillis) -> Result<Duration, AuthorityError> {
        let left = seconds_until(self.facts.not_after, now);
        if left.is_zero() {
            return Err(AuthorityError::Expired);
        }
        Ok(left)
    }
}

fn seconds_until(at: i64, now: UnixMillis) -> Duration {
    let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
    Duration::from_secs(u64::try_from(at.saturating_sub(now)).unwrap_or_default())
}

fn check_root(
    root: &X509Certificate<'_>,
    trust_domain: &TrustDomain,
) -> Result<(), AuthorityError> {
    let usage = root.key_usage().map_err(|_| AuthorityError::Certificate)?;
    let signs = usage.is_none_or(|usage| usage.value.key_cert_sign());
    if !root.is_ca() || !signs {
        return Err(AuthorityError::Certificate);
    }
    let names = root
        .subject_alternative_name()
        .map_err(|_| AuthorityError::Certificate)?;
    let uris = names
        .map(|names| &names.value.general_names)
        .into_iter()
        .flatten();
    for name in uris {
        let GeneralName::URI(uri) = name else {
            continue;
        };
        let ours = SpiffeId::parse(uri).is_ok_and(|id| id.trust_domain() == trust_domain);
        if !ours {
            return Err(AuthorityError::TrustDomain {
                expected: trust_domain.clone(),
            });
        }
    }
    Ok(())
}

/// Copies a certificate's subject. Returns `None` if it uses an unsupported ASN.1 string type.
fn copy_subject(certificate: &X509Certificate<'_>) -> Option<DistinguishedName> {
    let mut name = DistinguishedName::new();
    for attribute in certificate.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        let text = attribute.as_str().ok()?;
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            _ => return None,
        };
        name.push(DnType::from_oid(&oid), value);
    }
    Some(name)
}

fn root_usages() -> Vec<KeyUsagePurpose> {
    vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ]
}

fn key_id(public_key: &[u8]) -> KeyIdMethod {
    KeyIdMethod::PreSpecified(digest(&SHA256, public_key).as_ref().to_vec())
}

fn uri(id: &SpiffeId) -> Result<SanType, AuthorityError> {
    Ok(SanType::URI(id.to_string().as_str().try_into()?))
}

/// Builds a common name such as `web.svc.default.11111111.consul`. The name is informational and is never used for
/// authorization.
#[must_use]
pub fn common_name(id: &SpiffeId) -> String {
    let short = |name: &str| -> String {
        let plain = name
            .chars()
            .filter(|c| c.is_ascii_alphanumeric() || *c == '-');
        plain
            .take(SHORT_NAME_MAX)
            .collect::<String>()
            .to_ascii_lowercase()
    };
    let domain = id.trust_domain().short();
    match id {
        SpiffeId::Service { service, .. } => {
            let service = ServiceName::parse(service);
            let name = short(service.name());
            let mut namespace = short(service.namespace());
            // A common name is limited to 64 characters (RFC 5280, appendix A.1), and the fixed parts use 21 of them.
            namespace.truncate(43 - name.len());
            format!("{name}.svc.{namespace}.{domain}.consul")
        }
        SpiffeId::Agent { node, .. } => format!("{}.agnt.{domain}.consul", short(node)),
        SpiffeId::Server { datacenter, .. } => format!("{}.srv.{domain}.consul", short(datacenter)),
        SpiffeId::MeshGateway { datacenter, .. } => {
            format!("{}.mgw.{domain}.consul", short(datacenter))
        }
        SpiffeId::Authority { .. } => format!("{domain}.consul"),
    }
}

/// The public key of a requester.
struct RequesterPublicKey(SubjectPublicKeyInfo);

impl RequesterPublicKey {
    fn read(der: &[u8]) -> Result<Self, AuthorityError> {
        SubjectPublicKeyInfo::from_der(der)
            .map(Self)
            .map_err(|_| AuthorityError::PublicKey)
    }
}

impl PublicKeyData for RequesterPublicKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }
    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.0.algorithm()
    }
}
