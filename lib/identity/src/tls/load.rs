//! Builds rustls configurations from certificate and key files. Errors identify the file and suggest a fix.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use weft_proto::ids::UnixMillis;

use super::TrustedClients;
use super::issuer::{is_same_ca, issuer_among};
use super::verify::server_verifier;
use super::{LoadedTls, TlsError, TlsMinVersion, TlsSettings};
use crate::certificate::CertificateFields;
use crate::files::{self, FileError};
use crate::secret_file::{SecretFile, SecretFileError};
use crate::server_pair::certified_key;

/// Maximum number of CA files read from `ca_path`.
const CA_FILES_MAX: usize = 1_024;
/// A warning is logged when a certificate's remaining lifetime drops below this threshold or a third of its total
/// lifetime, whichever is smaller. Automatic renewal happens before that point.
const EXPIRY_WARNING_SECONDS: i64 = 30 * 86_400;

pub(super) fn load(material: TlsSettings, now: UnixMillis) -> Result<LoadedTls, TlsError> {
    let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
    let provider = Arc::new(provider_with(&material.cipher_suites));
    let (roots, root_certificates) = match roots(&material, now)? {
        Some((store, certificates)) => (Some(Arc::new(store)), certificates),
        None => (None, Vec::new()),
    };
    let certified = load_certified_key(&material, &provider, now)?;
    let own = certified
        .as_ref()
        .and_then(|c| CertificateFields::read(c.cert.first()?));
    check_requirements(&material, roots.is_some())?;
    let server_with = |verify_incoming, expiry_grace| {
        let material = TlsSettings {
            verify_incoming,
            ..material.clone()
        };
        let config = certified.as_ref().map(|key| {
            server_side(&material, &provider, roots.clone(), key, expiry_grace).map(Arc::new)
        });
        config.transpose()
    };
    let server = server_with(material.verify_incoming, Duration::ZERO)?;
    let optional_client_auth = server_with(false, Duration::ZERO)?;
    let server_for_enrolment = server_with(false, super::RENEWAL_GRACE)?;
    let own_chain = certified
        .as_ref()
        .map(|key| key.cert.clone())
        .unwrap_or_default();
    let client = Arc::new(client_side(&material, &provider, roots, certified)?);
    Ok(LoadedTls {
        material,
        server,
        server_without_client_auth: optional_client_auth,
        server_for_enrolment,
        client,
        own_certificate: own,
        issuer: issuer_among(&own_chain, &root_certificates, None).cloned(),
        own_chain,
        roots: root_certificates,
    })
}

/// Returns a crypto provider with the TLS 1.2 cipher suites restricted to `suites`. As in Go, TLS 1.3 suites cannot be
/// restricted.
fn provider_with(suites: &[String]) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or_default();
        // Go's names for the ChaCha20 suites omit the hash suffix.
        let is_named =
            |wanted: &String| name == wanted || name.strip_suffix("_SHA256") == Some(wanted);
        suites.is_empty() || suite.tls13().is_some() || suites.iter().any(is_named)
    });
    provider
}

fn check_requirements(material: &TlsSettings, has_roots: bool) -> Result<(), TlsError> {
    let needs = "ca_file or ca_path, to verify against";
    if material.verify_incoming && !has_roots {
        return Err(TlsError::Missing {
            key: "verify_incoming",
            needs,
        });
    }
    if (material.verify_outgoing || material.verify_dialled_name) && !has_roots {
        return Err(TlsError::Missing {
            key: "verify_outgoing",
            needs,
        });
    }
    if material.verify_server_hostname && !material.verify_outgoing {
        return Err(TlsError::Missing {
            key: "verify_server_hostname",
            needs: "verify_outgoing = true",
        });
    }
    if material.verify_incoming && material.cert_file.is_none() {
        return Err(TlsError::Missing {
            key: "verify_incoming",
            needs: "cert_file and key_file",
        });
    }
    Ok(())
}

static FROM_TLS12: [&SupportedProtocolVersion; 2] =
    [&rustls::version::TLS13, &rustls::version::TLS12];
static FROM_TLS13: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

fn versions(min: TlsMinVersion) -> &'static [&'static SupportedProtocolVersion] {
    match min {
        TlsMinVersion::Tls12 => &FROM_TLS12,
        TlsMinVersion::Tls13 => &FROM_TLS13,
    }
}

fn server_side(
    material: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
    key: &Arc<CertifiedKey>,
    expiry_grace: Duration,
) -> Result<ServerConfig, TlsError> {
    let verifier: Arc<dyn ClientCertVerifier> = match roots {
        None => Arc::new(NoClientAuth),
        Some(roots) => Arc::new(
            TrustedClients::new(roots, provider, material.verify_incoming)
                .map_err(TlsError::Library)?
                .with_expiry_grace(expiry_grace),
        ),
    };
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions(material.min_version))
        .map_err(TlsError::Library)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(Arc::clone(
            key,
        ))));
    config.alpn_protocols = alpn(material);
    Ok(config)
}

fn client_side(
    material: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
    key: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, TlsError> {
    let verifier = server_verifier(material, provider, roots);
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions(material.min_version))
        .map_err(TlsError::Library)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match key {
        Some(key) => {
            builder.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn(material);
    Ok(config)
}

fn alpn(material: &TlsSettings) -> Vec<Vec<u8>> {
    material
        .alpn
        .iter()
        .map(|p| p.as_bytes().to_vec())
        .collect()
}

/// The CA certificates, both as a rustls root store and in DER form.
type LoadedRoots = (RootCertStore, Vec<CertificateDer<'static>>);

/// Loads the CA certificates. Returns `None` if no CA is configured.
fn roots(material: &TlsSettings, now: i64) -> Result<Option<LoadedRoots>, TlsError> {
    let mut files: Vec<(&'static str, PathBuf)> = material
        .ca_file
        .iter()
        .map(|f| ("ca_file", f.clone()))
        .collect();
    if let Some(directory) = &material.ca_path {
        files.extend(
            ca_directory(directory)?
                .into_iter()
                .map(|file| ("ca_path", file)),
        );
    }
    // For a node with a certificate, `added_roots` only extends the configured files.
    let has_own_roots = material.cert_file.is_none() && !material.added_roots.is_empty();
    if files.is_empty() && !has_own_roots {
        return Ok(None);
    }
    let mut store = RootCertStore::empty();
    let mut taken = material.added_roots.clone();
    taken
        .retain(|root| CertificateFields::read(root).is_some_and(|fields| now <= fields.not_after));
    store.add_parsable_certificates(taken.iter().cloned());
    let mut expired = None;
    for (key, file) in files {
        for certificate in certificates(key, &file)? {
            if taken.contains(&certificate)
                || material
                    .retired_roots
                    .iter()
                    .any(|retired| is_same_ca(retired, &certificate))
            {
                continue;
            }
            match check_validity(key, &file, &certificate, now) {
                Ok(()) => {}
                Err(error) => {
                    // Ignore an expired CA certificate, unless there are no valid CA certificates at all.
                    expired = Some(error);
                    continue;
                }
            }
            store
                .add(certificate.clone())
                .map_err(|_| TlsError::Content {
                    key,
                    path: file.display().to_string(),
                    problem: "holds a certificate that is not a CA's".to_owned(),
                    remedy: "use the file that `weft tls ca create` wrote",
                })?;
            taken.push(certificate);
        }
    }
    match (store.is_empty(), expired) {
        (true, Some(error)) => Err(error),
        _ => Ok(Some((store, taken))),
    }
}

fn ca_directory(directory: &Path) -> Result<Vec<PathBuf>, TlsError> {
    let failed = |cause| {
        let path = directory.display().to_string();
        let remedy = ": check the path and its permissions".to_owned();
        TlsError::File {
            key: "ca_path",
            cause: FileError {
                action: "read",
                path,
                remedy,
                cause,
            },
        }
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|e| e == "pem" || e == "crt") {
            files.push(path);
        }
    }
    files.sort();
    let content = |problem: &str| TlsError::Content {
        key: "ca_path",
        path: directory.display().to_string(),
        problem: problem.to_owned(),
        remedy: "put the CA certificates there as .pem or .crt files",
    };
    match files.len() {
        0 => Err(content("holds no .pem or .crt file")),
        n if n > CA_FILES_MAX => Err(content("holds more than 1024 files")),
        _ => Ok(files),
    }
}

fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = files::read(path).map_err(|cause| TlsError::File { key, cause })?;
    let content = |problem: &str, remedy| TlsError::Content {
        key,
        path: path.display().to_string(),
        problem: problem.to_owned(),
        remedy,
    };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let remedy = "use a PEM file with -----BEGIN CERTIFICATE-----";
    match found {
        Ok(found) if !found.is_empty() => {
            if found
                .iter()
                .any(|der| CertificateFields::read(der).is_none())
            {
                return Err(content("holds a damaged certificate", remedy));
            }
            Ok(found)
        }
        // A DER certificate starts with a SEQUENCE tag followed by a two-byte length.
        _ if bytes.starts_with(&[0x30, 0x82]) => Err(content(
            "is DER, not PEM",
            "convert it: openssl x509 -inform der -in FILE -out FILE.pem",
        )),
        _ if PrivateKeyDer::from_pem_slice(&bytes).is_ok() => {
            Err(content("holds a key, not a certificate", remedy))
        }
        _ => Err(content("is not a PEM certificate", remedy)),
    }
}

fn load_certified_key(
    material: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    now: i64,
) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
    let (cert_file, key_file) = match (&material.cert_file, &material.key_file) {
        (None, None) => return Ok(None),
        (Some(_), None) => {
            return Err(TlsError::Missing {
                key: "cert_file",
                needs: "key_file",
            });
        }
        (None, Some(_)) => {
            return Err(TlsError::Missing {
                key: "key_file",
                needs: "cert_file",
            });
        }
        (Some(cert), Some(key)) => (cert, key),
    };
    let chain = certificates("cert_file", cert_file)?;
    let awaits_renewal = |own| {
        material.renews_expired
            && CertificateFields::read(own).is_some_and(|fields| now > fields.not_after)
    };
    if let Some(own) = chain.first()
        && !awaits_renewal(own)
    {
        check_validity("cert_file", cert_file, own, now)?;
    }
    let content = |problem: &str, remedy| TlsError::Content {
        key: "key_file",
        path: key_file.display().to_string(),
        problem: problem.to_owned(),
        remedy,
    };
    let file = SecretFile::new(key_file.clone(), &material.sealing);
    let bytes = match file.read() {
        Ok(Some(bytes)) => bytes,
        Ok(None) => {
            return Err(TlsError::File {
                key: "key_file",
                cause: FileError::new("read", key_file, io::ErrorKind::NotFound.into()),
            });
        }
        Err(SecretFileError::File(cause)) => {
            return Err(TlsError::File {
                key: "key_file",
                cause,
            });
        }
        Err(SecretFileError::Sealing { problem, .. }) => {
            let remedy = "the guide describes sealing_key_file";
            return Err(content(&problem.to_string(), remedy));
        }
    };
    let encrypted = bytes.reveal().windows(9).any(|w| w == b"ENCRYPTED");
    let key = PrivateKeyDer::from_pem_slice(bytes.reveal()).map_err(|_| {
        if encrypted {
            content(
                "is encrypted with a passphrase",
                "decrypt it: openssl pkey -in FILE -out FILE.pem, mode 0600",
            )
        } else {
            content(
                "is not a PEM private key",
                "use a PEM file with -----BEGIN (EC|RSA) PRIVATE KEY-----",
            )
        }
    })?;
    match certified_key(chain, key, provider) {
        Ok(certified) => Ok(Some(Arc::new(certified))),
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError::KeyMismatch {
            certificate: cert_file.display().to_string(),
            key: key_file.display().to_string(),
        }),
        Err(_) => Err(content(
            "holds a key of a kind that is not supported",
            "use ECDSA P-256, P-384, Ed25519 or RSA",
        )),
    }
}

fn check_validity(
    key: &'static str,
    path: &Path,
    der: &CertificateDer<'_>,
    now: i64,
) -> Result<(), TlsError> {
    let Some(facts) = CertificateFields::read(der) else {
        return Ok(());
    };
    let content = |problem, remedy| TlsError::Content {
        key,
        path: path.display().to_string(),
        problem,
        remedy,
    };
    if now > facts.not_after {
        let days = (now - facts.not_after) / 86_400;
        return Err(content(
            format!("expired {days} days ago"),
            "create a new certificate with `weft tls cert create` (or `ca create`), then reload",
        ));
    }
    if now < facts.not_before {
        let seconds = facts.not_before - now;
        return Err(content(
            format!("is not valid for another {seconds} s"),
            "correct this machine's clock, or create the certificate again",
        ));
    }
    if expires_soon(&facts, now) {
        let days = (facts.not_after - now) / 86_400;
        tracing::warn!(file = %path.display(), days, "certificate expires soon");
    }
    Ok(())
}

fn expires_soon(facts: &CertificateFields, now: i64) -> bool {
    let lifetime = facts.not_after.saturating_sub(facts.not_before);
    facts.not_after - now < EXPIRY_WARNING_SECONDS.min(lifetime / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warning_starts_after_normal_renewal_time() {
        let soon = |lifetime_days: i64, left_days: i64| {
            let facts = CertificateFields {
                subject: String::new(),
                issuer: String::new(),
                key_hash: Vec::new(),
                common_name: String::new(),
                dns_names: Vec::new(),
                addresses: Vec::new(),
                uris: Vec::new(),
                fingerprint: String::new(),
                not_before: 0,
                grant: Vec::new(),
                not_after: lifetime_days * 86_400,
            };
            expires_soon(&facts, (lifetime_days - left_days) * 86_400)
        };
        // Certificates issued for join tokens are renewed once a third to a half of their lifetime has elapsed.
        assert!(!soon(30, 30) && !soon(30, 15) && soon(30, 9));
        assert!(!soon(3, 3) && !soon(3, 2));
        // For long-lived certificates created by an operator, the warning starts 30 days before expiry.
        assert!(!soon(365, 31) && soon(365, 29));
    }
}
