//! Tests that certificates issued by the CA are accepted, and that invalid certificates are rejected with a specific
//! reason.

mod chains;
mod federated;
mod intermediates;
mod issuing;
mod leaves;

use std::time::Duration;

use rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose as Usage, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use weft_proto::ids::UnixMillis;

use crate::ca::{
    Authority, PeerRefusal, PeerRole, RootPems, SpiffeId, TrustBundle, TrustDomain, VerifiedPeer,
};

const NOW: UnixMillis = UnixMillis(1_800_000_000_000);
const CLUSTER: &str = "11111111-2222-3333-4444-555555555555";
const HOUR: Duration = Duration::from_secs(3_600);
const YEAR: Duration = Duration::from_secs(365 * 86_400);

fn domain() -> TrustDomain {
    TrustDomain::from_cluster_id(CLUSTER).unwrap()
}

fn id(service: &str) -> SpiffeId {
    SpiffeId::service(&domain(), "dc1", service).unwrap()
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

fn root() -> (Authority, RootPems) {
    let pems = Authority::create(&domain(), YEAR * 10, NOW).unwrap();
    (Authority::load(&pems, &domain(), NOW).unwrap(), pems)
}

fn verify(
    bundle: &TrustBundle,
    chain: &[CertificateDer<'_>],
    side: PeerRole,
    now: UnixMillis,
) -> Result<VerifiedPeer, PeerRefusal> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    bundle.verify(
        chain,
        side,
        now,
        provider.signature_verification_algorithms.all,
    )
}

fn later(by: Duration) -> UnixMillis {
    UnixMillis(NOW.get() + u64::try_from(by.as_millis()).unwrap())
}

/// Creates a leaf certificate after applying `change` to its otherwise valid parameters. Also returns the leaf's key
/// and the root that signed it.
fn leaf_of(
    change: impl FnOnce(&mut CertificateParams),
) -> ((CertificateDer<'static>, String), RootPems) {
    let (_, pems) = root();
    let made = leaf_under(&issuer(&pems), change);
    (made, pems)
}

fn issuer(pems: &RootPems) -> Issuer<'static, KeyPair> {
    let key = rustls_pki_types::PrivateKeyDer::try_from(pems.key.reveal().clone()).unwrap();
    let key = KeyPair::from_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256).unwrap();
    Issuer::from_ca_cert_der(&der(&pems.certificate), key).unwrap()
}

fn leaf_params() -> CertificateParams {
    let mut params = crate::pki::params_for("web", vec![7; 16], HOUR, NOW);
    params.subject_alt_names = vec![uri("spiffe://DOMAIN/ns/default/dc/dc1/svc/web")];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![Usage::DigitalSignature];
    params.extended_key_usages = vec![Purpose::ClientAuth, Purpose::ServerAuth];
    params
}

fn leaf_under(
    issuer: &Issuer<'static, KeyPair>,
    change: impl FnOnce(&mut CertificateParams),
) -> (CertificateDer<'static>, String) {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = leaf_params();
    change(&mut params);
    (
        params.signed_by(&key, issuer).unwrap().der().clone(),
        key.serialize_pem(),
    )
}

/// Builds a URI SAN, replacing `DOMAIN` with the local trust domain.
fn uri(text: &str) -> SanType {
    SanType::URI(
        text.replace("DOMAIN", domain().as_str())
            .as_str()
            .try_into()
            .unwrap(),
    )
}

fn extension(oid: &[u64], content: &[u8], critical: bool) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(critical);
    extension
}

type Change = fn(&mut CertificateParams);
