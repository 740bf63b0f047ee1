//! Verifies a peer's certificate chain and extracts its identity.
//!
//! Defines all the rules that a chain must satisfy, and a reason id for each failure. rustls-webpki validates the
//! certificate path, and this module adds the checks that webpki omits: key usages, URI SANs and the trust domain.
//!
//! The caller passes in the current time and is responsible for authorization.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use weft_proto::ids::UnixMillis;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

use super::spiffe::{SpiffeError, SpiffeId, TrustDomain};
use crate::pki::BACKDATED;

/// Maximum number of certificates in a chain, counting the leaf, cross-signed roots and intermediates.
pub const CHAIN_CERTIFICATES_MAX: usize = 8;
/// Maximum size of a chain in bytes.
pub const CHAIN_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a serial number in octets (RFC 5280, §4.1.2.2).
const SERIAL_BYTES_MAX: usize = 20;
/// Clock difference above which the error message suggests comparing the clocks.
const CLOCK_SKEW_HINT_THRESHOLD: Duration = Duration::from_secs(120);

/// The peer's role on the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRole {
    Client,
    Server,
}

macro_rules! reasons {
    ($($name:ident = $id:literal, $text:literal;)+) => {
        /// The reason why a peer's certificate chain was rejected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum RefusalReason {
            $(#[doc = $text] $name,)+
            /// The URI is not a valid SPIFFE id.
            Spiffe(SpiffeRefusal),
        }

        impl RefusalReason {
            /// Returns the stable reason id used in logs, metrics and `weft explain`.
            #[must_use]
            pub const fn id(self) -> &'static str {
                match self { $(Self::$name => $id,)+ Self::Spiffe(why) => why.0.reason() }
            }

            /// Returns a human-readable description.
            fn text(self) -> String {
                match self { $(Self::$name => $text.to_owned(),)+ Self::Spiffe(why) => why.0.to_string() }
            }

            /// All reasons except SPIFFE id parse errors.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

/// Wraps a [`SpiffeError`] to implement `Ord` and `Hash` by reason id, so that rejection reasons can be used as map
/// keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpiffeRefusal(pub SpiffeError);

impl std::hash::Hash for SpiffeRefusal {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.reason().hash(state);
    }
}
impl PartialOrd for SpiffeRefusal {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for SpiffeRefusal {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.reason().cmp(other.0.reason())
    }
}

reasons! {
    ChainEmpty = "identity.chain.empty", "the peer sent no certificate";
    ChainLong = "identity.chain.long", "the peer sent more than 8 certificates";
    ChainLarge = "identity.chain.large", "the peer's certificates are larger than 64 KiB";
    Malformed = "identity.certificate.malformed", "the peer's certificate is not X.509 in DER";
    Trailing = "identity.certificate.trailing", "there is extra data after the peer's certificate";
    Version = "identity.certificate.version", "the peer's certificate is not X.509 version 3";
    Serial = "identity.certificate.serial", "the serial number of the peer's certificate is not positive, or longer than 20 octets";
    Validity = "identity.certificate.validity", "the peer's certificate expires before it becomes valid";
    Extension = "identity.certificate.extension", "an extension of the peer's certificate is malformed, duplicated, or critical and unknown";
    LeafIsCa = "identity.leaf.ca", "the peer's certificate is a CA certificate";
    LeafKeyUsage = "identity.leaf.key_usage", "the key usage of the peer's certificate does not allow digital signatures, or allows signing certificates";
    LeafPurposeMissing = "identity.leaf.purpose_missing", "the peer's certificate has no extended key usage, which must allow TLS";
    LeafPurpose = "identity.leaf.purpose", "the extended key usage of the peer's certificate does not allow its role in the TLS connection";
    LeafKey = "identity.leaf.key", "the peer's key is of a type that is not allowed; allowed are ECDSA on P-256, P-384 or P-521, Ed25519, and RSA with at least 2048 bits";
    NoNames = "identity.san.none", "the peer's certificate has no subject alternative names; its common name is not used";
    NoUri = "identity.san.no_uri", "the peer's certificate has no URI, which must be its SPIFFE id";
    ManyUris = "identity.san.many_uris", "the peer's certificate has more than one URI, so its identity is ambiguous";
    ForeignDomain = "identity.trust_domain.foreign", "the peer belongs to another trust domain";
    AuthorityAsPeer = "identity.leaf.authority", "the peer's certificate has the SPIFFE id of a CA";
    Expired = "identity.expired", "the peer's certificate has expired";
    NotYetValid = "identity.not_yet_valid", "the peer's certificate is not valid yet";
    IssuerUnknown = "identity.issuer.unknown", "the peer's certificate is not signed by a root that is trusted here";
    IssuerNotCa = "identity.issuer.not_ca", "an issuer in the peer's chain is not a CA certificate";
    IssuerKeyUsage = "identity.issuer.key_usage", "an issuer in the peer's chain is not allowed to sign certificates";
    IssuerPurpose = "identity.issuer.purpose", "an issuer in the peer's chain is not allowed to sign TLS certificates";
    Signature = "identity.signature", "a signature in the peer's chain is wrong";
    Algorithm = "identity.algorithm", "a signature in the peer's chain uses an algorithm that is not allowed";
    NameConstraint = "identity.name_constraint", "a CA in the peer's chain is not allowed to sign the peer's name";
    PathLength = "identity.path_length", "the peer's chain has more CAs than one of them allows";
    PathTooLong = "identity.path_too_long", "the peer's chain is too long to be verified";
    NotTheTarget = "identity.not_the_target", "the peer is not the service that was called";
    Revoked = "identity.not_issued_before", "the peer's certificate was issued before the oldest time accepted for its identity: the identity was cut off";
}

/// Error returned when a peer's certificate chain is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRefusal {
    pub reason: RefusalReason,
    /// Additional details, possibly empty. Safe to log, because any input from the peer is validated or escaped.
    pub detail: String,
}

impl fmt::Display for PeerRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason.text())?;
        if self.detail.is_empty() {
            return Ok(());
        }
        write!(f, " ({})", self.detail)
    }
}

impl std::error::Error for PeerRefusal {}

impl From<RefusalReason> for PeerRefusal {
    fn from(reason: RefusalReason) -> Self {
        Self {
            reason,
            detail: String::new(),
        }
    }
}

impl RefusalReason {
    fn with_detail(self, detail: impl Into<String>) -> PeerRefusal {
        PeerRefusal {
            reason: self,
            detail: detail.into(),
        }
    }
}

/// The verified identity of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedPeer {
    /// The peer's SPIFFE id. It is always in the trust domain of the verifying roots, and is never the CA's id.
    pub id: SpiffeId,
    /// The peered cluster that the identity belongs to, or `None` for the local cluster.
    pub peer: Option<Arc<str>>,
    /// Serial number of the certificate, as `aa:bb:…`.
    pub serial: String,
    /// SHA-256 of the certificate.
    pub fingerprint: [u8; 32],
    /// Start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
}

/// The trusted roots of one trust domain, along with per-identity revocation cutoffs.
#[derive(Clone, Debug)]
pub struct TrustBundle {
    trust_domain: TrustDomain,
    anchors: Vec<TrustAnchor<'static>>,
    not_issued_before: BTreeMap<SpiffeId, UnixMillis>,
}

impl TrustBundle {
    /// Builds a bundle from PEM-encoded root certificates. Each string may contain several certificates.
    ///
    /// Fails with [`RefusalReason::Malformed`] if a string contains no certificates, or contains one that is not usable
    /// as a root.
    pub fn new<'a>(
        trust_domain: TrustDomain,
        roots: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, PeerRefusal> {
        let mut anchors = Vec::new();
        for pem in roots {
            let before = anchors.len();
            for der in CertificateDer::pem_slice_iter(pem.as_bytes()) {
                let der = der.map_err(|_| RefusalReason::Malformed.with_detail("of a root"))?;
                let anchor = webpki::anchor_from_trusted_cert(&der)
                    .map_err(|_| RefusalReason::Malformed.with_detail("of a root"))?;
                anchors.push(anchor.to_owned());
            }
            if anchors.len() == before {
                return Err(RefusalReason::Malformed.with_detail("of a root"));
            }
        }
        Ok(Self {
            trust_domain,
            anchors,
            not_issued_before: BTreeMap::new(),
        })
    }

    /// Revokes all certificates for `id` that were issued before `at`, for example because a private key was stolen.
    #[must_use]
    pub fn cut_off(mut self, id: SpiffeId, at: UnixMillis) -> Self {
        self.not_issued_before.insert(id, at);
        self
    }

    /// Returns the bundle's trust domain.
    #[must_use]
    pub const fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// Verifies `chain` (leaf first) and returns the peer's identity.
    ///
    /// `algorithms` should come from the crypto provider in use. Verification costs one signature check per
    /// certificate, so frequent callers should cache the result by [`VerifiedPeer::fingerprint`].
    ///
    /// Returns a [`PeerRefusal`] on failure. Problems with the leaf are reported before problems with the rest of the
    /// chain.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: PeerRole,
        now: UnixMillis,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<VerifiedPeer, PeerRefusal> {
        let leaf = check_chain_size(chain)?;
        let (rest, parsed) =
            X509Certificate::from_der(leaf).map_err(|_| RefusalReason::Malformed)?;
        if !rest.is_empty() {
            return Err(RefusalReason::Trailing.into());
        }
        check_form(&parsed)?;
        check_purpose(&parsed, side)?;
        let id = self.identity(&parsed)?;
        self.check_chain(chain, side, now, algorithms)
            .map_err(|refusal| explain_time(refusal, &parsed, now))?;
        self.check_cut_off(&id, &parsed)?;
        let mut fingerprint = [0_u8; 32];
        fingerprint.copy_from_slice(digest(&SHA256, leaf).as_ref());
        let serial: Vec<String> = parsed
            .raw_serial()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        Ok(VerifiedPeer {
            id,
            peer: None,
            serial: serial.join(":"),
            fingerprint,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
        })
    }

    /// Returns the certificate's SPIFFE id, after checking that it belongs to this bundle's trust domain.
    fn identity(&self, leaf: &X509Certificate<'_>) -> Result<SpiffeId, PeerRefusal> {
        let id = certified_id(leaf)?;
        if *id.trust_domain() != self.trust_domain {
            return Err(RefusalReason::ForeignDomain.with_detail(format!(
                "{}, ours is {}",
                id.trust_domain(),
                self.trust_domain
            )));
        }
        if matches!(id, SpiffeId::Authority { .. }) {
            return Err(RefusalReason::AuthorityAsPeer.into());
        }
        // Reject agent identities, because `auto_encrypt` gives every agent such a certificate and intentions cannot
        // refer to agents.
        if matches!(id, SpiffeId::Agent { .. }) {
            return Err(RefusalReason::Spiffe(SpiffeRefusal(SpiffeError::Form))
                .with_detail("it is that of an agent"));
        }
        Ok(id)
    }

    pub(super) fn check_chain(
        &self,
        chain: &[CertificateDer<'_>],
        side: PeerRole,
        now: UnixMillis,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), PeerRefusal> {
        let Some((leaf, above)) = chain.split_first() else {
            return Err(RefusalReason::ChainEmpty.into());
        };
        let leaf = EndEntityCert::try_from(leaf).map_err(|error| refusal_from_webpki(&error))?;
        let usage = match side {
            PeerRole::Client => KeyUsage::client_auth(),
            PeerRole::Server => KeyUsage::server_auth(),
        };
        let time = UnixTime::since_unix_epoch(Duration::from_millis(now.get()));
        let path = leaf
            .verify_for_usage(algorithms, &self.anchors, above, time, usage, None, None)
            .map_err(|error| refusal_from_webpki(&error))?;
        // webpki does not check key usages, so verify here that every intermediate is allowed to sign certificates.
        for issuer in path.intermediate_certificates() {
            let der = issuer.der();
            let (_, parsed) =
                X509Certificate::from_der(&der).map_err(|_| RefusalReason::Malformed)?;
            let usage = parsed.key_usage().map_err(|_| RefusalReason::Extension)?;
            if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
                return Err(RefusalReason::IssuerKeyUsage.into());
            }
        }
        Ok(())
    }

    fn check_cut_off(&self, id: &SpiffeId, leaf: &X509Certificate<'_>) -> Result<(), PeerRefusal> {
        let Some(at) = self.not_issued_before.get(id) else {
            return Ok(());
        };
        let issued = leaf
            .validity()
            .not_before
            .timestamp()
            .saturating_add_unsigned(BACKDATED.as_secs());
        // Certificate timestamps have one-second resolution, so also reject a certificate issued in the same second as
        // the cutoff.
        if i128::from(issued) * 1_000 <= i128::from(at.get()) {
            return Err(RefusalReason::Revoked.into());
        }
        Ok(())
    }
}

/// Verifies a client certificate chain (PEM, leaf first) against `roots`.
///
/// Returns the same errors as [`TrustBundle::verify`].
pub fn verify_client_chain(
    trust_domain: &TrustDomain,
    roots: &[&str],
    chain: &str,
    now: UnixMillis,
) -> Result<VerifiedPeer, PeerRefusal> {
    let bundle = TrustBundle::new(trust_domain.clone(), roots.iter().copied())?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.map_err(|_| RefusalReason::Malformed)?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let algorithms = provider.signature_verification_algorithms.all;
    bundle.verify(&chain, PeerRole::Client, now, algorithms)
}

/// Returns the trust domain claimed by the leaf of `chain`, without verifying the chain. Returns `None` if the leaf has
/// no valid SPIFFE id.
pub(super) fn claimed_domain(chain: &[CertificateDer<'_>]) -> Option<TrustDomain> {
    let leaf = check_chain_size(chain).ok()?;
    let (_, leaf) = X509Certificate::from_der(leaf).ok()?;
    let id = certified_id(&leaf).ok()?;
    Some(id.trust_domain().clone())
}

/// Parses the SPIFFE id from a certificate, which must have exactly one URI SAN.
fn certified_id(leaf: &X509Certificate<'_>) -> Result<SpiffeId, PeerRefusal> {
    let names = leaf
        .subject_alternative_name()
        .map_err(|_| RefusalReason::Extension)?;
    let names = names.ok_or(RefusalReason::NoNames)?;
    let names = &names.value.general_names;
    let mut uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    // Reject unparsable SANs, because another implementation might read one as a URI.
    let is_unreadable = |name: &GeneralName<'_>| matches!(name, GeneralName::Invalid(..));
    if names.iter().any(is_unreadable) {
        return Err(RefusalReason::Extension.with_detail("a name cannot be read"));
    }
    let uri = uris.next().ok_or(RefusalReason::NoUri)?;
    if uris.next().is_some() {
        return Err(RefusalReason::ManyUris.into());
    }
    SpiffeId::parse(uri).map_err(|why| RefusalReason::Spiffe(SpiffeRefusal(why)).into())
}

fn check_chain_size<'a, 'c>(
    chain: &'a [CertificateDer<'c>],
) -> Result<&'a CertificateDer<'c>, PeerRefusal> {
    let leaf = chain.first().ok_or(RefusalReason::ChainEmpty)?;
    if chain.len() > CHAIN_CERTIFICATES_MAX {
        return Err(RefusalReason::ChainLong.with_detail(format!("it was {}", chain.len())));
    }
    let bytes: usize = chain.iter().map(|certificate| certificate.len()).sum();
    if bytes > CHAIN_BYTES_MAX {
        return Err(RefusalReason::ChainLarge.with_detail(format!("it was {bytes} bytes")));
    }
    Ok(leaf)
}

/// Checks the structural rules that apply to every leaf certificate: version, serial number, validity period and
/// extensions.
pub(super) fn check_form(leaf: &X509Certificate<'_>) -> Result<(), PeerRefusal> {
    if leaf.version() != X509Version::V3 {
        return Err(RefusalReason::Version.into());
    }
    let serial = leaf.raw_serial();
    // DER pads positive integers with a leading zero if needed, so a set high bit means that the serial is negative.
    let negative = serial.first().is_some_and(|byte| byte & 0x80 != 0);
    if negative || serial.iter().all(|byte| *byte == 0) || serial.len() > SERIAL_BYTES_MAX {
        return Err(RefusalReason::Serial.into());
    }
    if leaf.validity().not_after < leaf.validity().not_before {
        return Err(RefusalReason::Validity.into());
    }
    let mut seen = Vec::new();
    for extension in leaf.extensions() {
        let broken = matches!(
            extension.parsed_extension(),
            ParsedExtension::ParseError { .. }
        );
        if broken || seen.contains(&&extension.oid) {
            return Err(RefusalReason::Extension.with_detail(extension.oid.to_id_string()));
        }
        seen.push(&extension.oid);
    }
    Ok(())
}

pub(super) fn check_purpose(leaf: &X509Certificate<'_>, side: PeerRole) -> Result<(), PeerRefusal> {
    if leaf.is_ca() {
        return Err(RefusalReason::LeafIsCa.into());
    }
    let usage = leaf.key_usage().map_err(|_| RefusalReason::Extension)?;
    let fits = usage.is_none_or(|usage| {
        usage.value.digital_signature() && !usage.value.key_cert_sign() && !usage.value.crl_sign()
    });
    if !fits {
        return Err(RefusalReason::LeafKeyUsage.into());
    }
    let purposes = leaf
        .extended_key_usage()
        .map_err(|_| RefusalReason::Extension)?;
    let purposes = purposes.ok_or(RefusalReason::LeafPurposeMissing)?.value;
    let fits = match side {
        PeerRole::Client => purposes.client_auth,
        PeerRole::Server => purposes.server_auth,
    };
    if !fits {
        return Err(RefusalReason::LeafPurpose.into());
    }
    check_key(leaf)
}

fn check_key(leaf: &X509Certificate<'_>) -> Result<(), PeerRefusal> {
    use x509_parser::oid_registry::{
        OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
        OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
    };
    const RSA_BITS_MIN: usize = 2_048;
    let key = leaf.public_key();
    let algorithm = &key.algorithm.algorithm;
    let fits = if *algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        let curve = key
            .algorithm
            .parameters
            .as_ref()
            .and_then(|curve| curve.as_oid().ok());
        curve
            .is_some_and(|curve| [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve))
    } else if *algorithm == OID_PKCS1_RSAENCRYPTION {
        key.parsed().is_ok_and(|key| key.key_size() >= RSA_BITS_MIN)
    } else {
        *algorithm == OID_SIG_ED25519
    };
    if fits {
        Ok(())
    } else {
        Err(RefusalReason::LeafKey.into())
    }
}

fn refusal_from_webpki(error: &webpki::Error) -> PeerRefusal {
    use webpki::Error as E;
    let reason = match error {
        E::CaUsedAsEndEntity => RefusalReason::LeafIsCa,
        E::CertExpired { .. } => RefusalReason::Expired,
        E::CertNotValidYet { .. } => RefusalReason::NotYetValid,
        E::InvalidCertValidity => RefusalReason::Validity,
        E::EndEntityUsedAsCa => RefusalReason::IssuerNotCa,
        E::InvalidSerialNumber => RefusalReason::Serial,
        E::UnsupportedCertVersion => RefusalReason::Version,
        E::TrailingData(_) => RefusalReason::Trailing,
        E::EmptyEkuExtension | E::RequiredEkuNotFoundContext(_) => RefusalReason::IssuerPurpose,
        E::InvalidSignatureForPublicKey => RefusalReason::Signature,
        E::NameConstraintViolation
        | E::MalformedNameConstraint
        | E::InvalidNetworkMaskConstraint
        | E::MaximumNameConstraintComparisonsExceeded => RefusalReason::NameConstraint,
        E::PathLenConstraintViolated => RefusalReason::PathLength,
        E::MaximumPathBuildCallsExceeded
        | E::MaximumPathDepthExceeded
        | E::MaximumSignatureChecksExceeded => RefusalReason::PathTooLong,
        E::UnknownIssuer => RefusalReason::IssuerUnknown,
        E::ExtensionValueInvalid | E::MalformedExtensions | E::UnsupportedCriticalExtension => {
            RefusalReason::Extension
        }
        E::SignatureAlgorithmMismatch
        | E::UnsupportedSignatureAlgorithmContext(_)
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => RefusalReason::Algorithm,
        _ => RefusalReason::Malformed,
    };
    reason.with_detail(format!("{error:?}").chars().take(200).collect::<String>())
}

/// Adds to a validity error how far the current time lies outside the validity period. Such errors are usually caused
/// by clock skew.
fn explain_time(refusal: PeerRefusal, leaf: &X509Certificate<'_>, now: UnixMillis) -> PeerRefusal {
    let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
    let off = match refusal.reason {
        RefusalReason::Expired => now.saturating_sub(leaf.validity().not_after.timestamp()),
        RefusalReason::NotYetValid => leaf.validity().not_before.timestamp().saturating_sub(now),
        _ => return refusal,
    };
    let skewed = off > 0 && refusal.reason == RefusalReason::NotYetValid
        || off > i64::try_from(CLOCK_SKEW_HINT_THRESHOLD.as_secs()).unwrap_or(i64::MAX);
    let hint = if skewed {
        "; compare the clocks of both machines"
    } else {
        ""
    };
    refusal
        .reason
        .with_detail(format!("by {} s by our clock{hint}", off.max(0)))
}
