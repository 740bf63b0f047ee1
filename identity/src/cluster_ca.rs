//! The CA of servers and agents over the years: its signer, and its replacement by another CA (ADR 60).
//!
//! Owns: the signer's certificate, which CA has issued a chain, and how the cluster's record of its CAs changes.
//! Never: knows which machines there are, or reads a clock.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, IsCa, KeyUsagePurpose};
use rustls::RootCertStore;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::ClusterCa;

use crate::pki::{self, PemKeyPair, PkiError};
use crate::tls::{TrustedClients, TrustedServers};
use crate::{CertificateFields, Secret};

/// Authenticated with the signer's key wherever it is sealed.
pub const SIGNER_KEY_PURPOSE: &str = "cluster signer";
/// Maximum number of replaced CAs that are still trusted, and of retired ones.
const EARLIER_ROOTS_MAX: usize = 3;
const RETIRED_ROOTS_MAX: usize = 256;

/// A certificate in DER.
pub type DerCertificate = CertificateDer<'static>;

/// Why a CA cannot become that of the cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaReplacementError {
    #[error(
        "this CA was retired, and is never trusted again: create a new CA with `weft tls ca create`"
    )]
    Retired,
    #[error(
        "the cluster keeps at most {EARLIER_ROOTS_MAX} replaced CAs until `weft tls ca retire`, and {RETIRED_ROOTS_MAX} retired ones"
    )]
    TooMany,
}

/// The certificates in PEM texts; anything else is skipped.
pub fn certificates<T: AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Vec<DerCertificate> {
    let parse = |text: T| Vec::from_iter(CertificateDer::pem_slice_iter(text.as_ref()).flatten());
    texts.into_iter().flat_map(parse).collect()
}

/// Eight hex digits that name a CA by its key. For people and for gossip, never for a decision about trust.
#[must_use]
pub fn short_id(root: &DerCertificate) -> String {
    CertificateFields::read(root)
        .map(|fields| hex::encode(&fields.key_hash[..4]))
        .unwrap_or_default()
}

/// Whether two certificates are of the same CA, perhaps with different lifetimes.
#[must_use]
pub fn is_same_ca(one: &DerCertificate, other: &DerCertificate) -> bool {
    let key = |root| CertificateFields::read(root).map(|fields| fields.key_hash);
    key(one) == key(other)
}

/// The root to which `chain` leads at this time. `None` for the time: the start of the chain's validity.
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

/// The roots of the record that are trusted.
#[must_use]
pub fn trusted_roots(record: &ClusterCa) -> Vec<DerCertificate> {
    certificates([&record.root].into_iter().chain(&record.earlier_roots))
}

/// Whether the record is about the CA of this chain, or about its successors. Otherwise it has come with the snapshot of another
/// cluster, or the operator has changed the CA by hand.
#[must_use]
pub fn is_record_of(record: &ClusterCa, chain: &[DerCertificate]) -> bool {
    let roots = [trusted_roots(record), certificates(&record.retired_roots)].concat();
    issuer_among(chain, &roots, None).is_some()
}

/// The record with `root` as its CA. The one before stays trusted, and its signer stays in use.
///
/// Errors: [`CaReplacementError`].
pub fn with_root(
    record: &ClusterCa,
    root: &DerCertificate,
) -> Result<ClusterCa, CaReplacementError> {
    if certificates(&record.retired_roots)
        .iter()
        .any(|retired| is_same_ca(retired, root))
    {
        return Err(CaReplacementError::Retired);
    }
    let earlier = trusted_roots(record)
        .into_iter()
        .filter(|known| !is_same_ca(known, root));
    let earlier_roots: Vec<_> = earlier
        .map(|known| pki::certificates_pem(&[known]))
        .collect();
    if earlier_roots.len() > EARLIER_ROOTS_MAX
        || earlier_roots.len() + record.retired_roots.len() > RETIRED_ROOTS_MAX
    {
        return Err(CaReplacementError::TooMany);
    }
    Ok(ClusterCa {
        root: pki::certificates_pem(&[root]),
        earlier_roots,
        ..record.clone()
    })
}

/// Creates the intermediate with which servers renew certificates. It ends with `ca`, and signs no further CA. `named` are
/// the files of the CA, for error texts.
///
/// Errors: as [`pki::create_cert`].
pub fn create_server_signer(
    ca: &PemKeyPair,
    named: (&Path, &Path),
    now: UnixMillis,
) -> Result<PemKeyPair, PkiError> {
    let issuer = pki::issuer(ca, named)?;
    let key = pki::new_key()?;
    let serial = pki::serial()?;
    let ends = CertificateFields::read_pem(ca.certificate.as_bytes())
        .map(|fields| fields.not_after.unsigned_abs());
    let left = ends.and_then(|ends| ends.checked_sub(now.get() / 1_000));
    let left = left.ok_or_else(|| PkiError::Ca {
        path: named.0.display().to_string(),
    })?;
    let name = format!("Weft Server Signer {}", hex::encode(&serial));
    let mut params = pki::params_for(&name, serial, Duration::from_secs(left), now);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, &issuer).map_err(PkiError::Crypto)?;
    Ok(PemKeyPair {
        certificate: certificate.pem(),
        key: Secret::new(key.serialize_pem()),
    })
}

/// Certificate and key of the signer that `weft init` writes beside a server's `ca_file`.
#[must_use]
pub fn server_signer_files(ca_file: &Path) -> (PathBuf, PathBuf) {
    (
        ca_file.with_file_name("server-signer.pem"),
        ca_file.with_file_name("server-signer-key.pem"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CaRequest, CertKind, CertRequest};

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    /// A new CA, and the chain of a server that its signer has signed.
    fn ca_and_chain() -> (DerCertificate, Vec<DerCertificate>) {
        let named = (Path::new("ca"), Path::new("key"));
        let ca = pki::create_ca(&CaRequest::new("consul"), NOW).unwrap();
        let signer = create_server_signer(&ca, named, NOW).unwrap();
        let request = CertRequest::new(CertKind::Server, "dc1", "consul");
        let server = pki::create_cert(&request, &signer, named, NOW).unwrap();
        (
            certificates([ca.certificate]).remove(0),
            certificates([server.certificate, signer.certificate]),
        )
    }

    #[test]
    fn a_chain_belongs_to_the_ca_that_has_signed_it_whatever_else_it_contains() {
        let (old, chain) = ca_and_chain();
        let (new, other) = ca_and_chain();
        let roots = [new, old];
        let padded = [chain, other].concat();
        assert_eq!(issuer_among(&padded, &roots, None), Some(&roots[1]));
        assert_eq!(issuer_among(&padded, &roots[..1], None), None);
        assert_eq!(
            issuer_among(&padded, &roots, Some(UnixMillis(NOW.get() * 2))),
            None
        );
    }

    #[test]
    fn a_replaced_ca_stays_trusted_until_it_is_retired_and_never_returns() {
        let (old, chain) = ca_and_chain();
        let (new, _) = ca_and_chain();
        let first = with_root(&ClusterCa::default(), &old).unwrap();
        let mut second = with_root(&first, &new).unwrap();
        assert_eq!(trusted_roots(&second), [new.clone(), old.clone()]);
        assert_eq!(with_root(&second, &new).as_ref(), Ok(&second));
        second.retired_roots = std::mem::take(&mut second.earlier_roots);
        assert_eq!(with_root(&second, &old), Err(CaReplacementError::Retired));
        assert!(is_record_of(&second, &chain) && !is_record_of(&second, &ca_and_chain().1));
    }
}
