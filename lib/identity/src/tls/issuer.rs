//! Finds the root certificate that issued a certificate chain.

use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use weft_proto::ids::UnixMillis;

use super::trusted::{TrustedClients, TrustedServers};
use crate::certificate::CertificateFields;

/// A DER-encoded certificate.
pub type DerCertificate = CertificateDer<'static>;

/// Returns `true` if two CA certificates have the same public key. Their validity periods may differ.
#[must_use]
pub fn is_same_ca(one: &DerCertificate, other: &DerCertificate) -> bool {
    let key = |root| CertificateFields::read(root).map(|fields| fields.key_hash);
    key(one) == key(other)
}

/// Returns the root in `roots` that verifies `chain` at time `at`. If `at` is `None`, uses the time at which the chain
/// became valid.
#[must_use]
pub fn issuer_among<'r>(
    chain: &[DerCertificate],
    roots: &'r [DerCertificate],
    at: Option<UnixMillis>,
) -> Option<&'r DerCertificate> {
    let (own, intermediates) = chain.split_first()?;
    let starts = chain
        .iter()
        .filter_map(CertificateFields::read)
        .map(|fields| fields.not_before.unsigned_abs());
    let seconds = at.map(|at| at.get() / 1_000).or_else(|| starts.max())?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    roots.iter().find(|root| {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates([(*root).clone()]);
        let store = Arc::new(store);
        TrustedServers::new(store.clone(), &provider)
            .verify_chain(own, intermediates, time)
            .is_ok()
            || TrustedClients::new(store, &provider, true)
                .is_ok_and(|clients| clients.verify_client_cert(own, intermediates, time).is_ok())
    })
}
