//! Lifecycle of the cluster CA, which issues server and agent certificates (ADR 60).
//!
//! Creates the intermediate that renews server certificates, and updates the cluster's CA record when the CA is
//! replaced. This module does not track machines, and the caller passes in the current time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{BasicConstraints, IsCa, KeyUsagePurpose};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::ClusterCa;

use crate::pki::{self, PemKeyPair, PkiError};
use crate::tls::{DerCertificate, is_same_ca, issuer_among};
use crate::{CertificateFields, Secret};

/// Associated data used when sealing the private key of the cluster's signing intermediate.
pub const SIGNER_KEY_PURPOSE: &str = "cluster signer";
/// Limits on the number of replaced CAs that are still trusted, and on the number of retired CAs.
const EARLIER_ROOTS_MAX: usize = 3;
const RETIRED_ROOTS_MAX: usize = 256;

/// Error returned when a CA cannot replace the cluster's current CA.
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

/// Parses all certificates from the given PEM inputs, skipping any other content.
pub fn certificates<T: AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Vec<DerCertificate> {
    let parse = |text: T| Vec::from_iter(CertificateDer::pem_slice_iter(text.as_ref()).flatten());
    texts.into_iter().flat_map(parse).collect()
}

/// Returns a short id for a CA, made of the first eight hex digits of its public key hash. The id is for display and
/// gossip only, and must not be used for trust decisions.
#[must_use]
pub fn short_id(root: &DerCertificate) -> String {
    CertificateFields::read(root)
        .map(|fields| hex::encode(&fields.key_hash[..4]))
        .unwrap_or_default()
}

/// Returns the trusted roots in `record`: the current root, and replaced roots that have not been retired.
#[must_use]
pub fn trusted_roots(record: &ClusterCa) -> Vec<DerCertificate> {
    certificates([&record.root].into_iter().chain(&record.earlier_roots))
}

/// Returns `true` if `chain` was issued by a current, replaced or retired root in `record`.
///
/// A mismatch means that the record was restored from another cluster's snapshot, or that the operator replaced the CA
/// manually.
#[must_use]
pub fn is_record_of(record: &ClusterCa, chain: &[DerCertificate]) -> bool {
    let roots = [trusted_roots(record), certificates(&record.retired_roots)].concat();
    issuer_among(chain, &roots, None).is_some()
}

/// Returns a copy of `record` with `root` as the current CA. The previous CA remains trusted, and its signing
/// intermediate remains in use.
///
/// Fails with [`CaReplacementError`] if `root` was retired or the record would contain too many CAs.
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

/// Creates the intermediate CA that servers use to renew certificates. It expires together with `ca` and cannot sign
/// further CAs.
///
/// `named` contains the CA's file paths, which are used only in error messages. Returns the same errors as
/// [`pki::create_cert`].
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

/// Returns the certificate and key paths of the signing intermediate, which `weft init` writes next to a server's
/// `ca_file`.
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

    /// Creates a CA, and a server certificate chain issued through its signing intermediate.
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
    fn issuer_lookup_ignores_unrelated_certificates_in_chain() {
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
    fn replaced_ca_remains_trusted_and_retired_ca_cannot_be_reused() {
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
