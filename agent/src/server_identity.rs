//! Manages a server's files in `data_dir/identity`: the renewed certificate, and a copy of the cluster's CA record that
//! is needed before the server can reach the cluster. They are stored there because the configuration directory is
//! usually read-only.
//!
//! This module decides when these files override the configured files, and which key signs a renewal. A renewal never
//! changes the certificate's names or key. No other server is contacted.

use std::path::{Path, PathBuf};

use anyhow::Context;
use prost::Message;
use weft_config::RuntimeConfig;
use weft_config::runtime::TlsOptions;
use weft_identity::cluster_ca::{self, SIGNER_KEY_PURPOSE, certificates};
use weft_identity::pki::{self, PemKeyPair};
use weft_identity::tls::{DerCertificate, issuer_among};
use weft_identity::{
    CertificateFields, SealedText, SealingKey, Secret, ServerKey, TlsSettings, enrolment, files,
};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::ClusterCa;

pub(crate) struct ServerIdentity {
    data_dir: PathBuf,
    /// TLS settings of the server port.
    options: TlsOptions,
    cert_file: PathBuf,
    sealing: SealingKey,
}

impl ServerIdentity {
    /// Returns the server's identity, or `None` unless this agent is a server with a certificate and a data directory.
    pub(crate) fn of(config: &RuntimeConfig, sealing: &SealingKey) -> Option<Self> {
        Some(Self {
            data_dir: config.data_dir.clone().filter(|_| config.server)?,
            cert_file: config.tls.internal_rpc.cert_file.clone()?,
            options: config.tls.internal_rpc.clone(),
            sealing: sealing.clone(),
        })
    }

    /// Substitutes the renewed certificate and the cluster's CAs in the settings of any interface that shares the
    /// server port's certificate or CA files.
    pub(crate) fn apply(&self, settings: &mut TlsSettings) {
        settings.cert_file = settings
            .cert_file
            .as_deref()
            .map(|file| self.newest_file(file));
        let shares_ca = (&settings.ca_file, &settings.ca_path)
            == (&self.options.ca_file, &self.options.ca_path);
        if let Some(record) = self.record().filter(|_| shares_ca) {
            settings.added_roots = cluster_ca::trusted_roots(&record);
            settings.retired_roots = certificates(&record.retired_roots);
        }
    }

    /// See [`cluster_ca::is_record_of`].
    pub(crate) fn is_own(&self, record: &ClusterCa) -> bool {
        cluster_ca::is_record_of(record, &read_certificates(&self.cert_file))
    }

    pub(crate) fn record(&self) -> Option<ClusterCa> {
        let bytes = std::fs::read(self.file("cluster-ca")).ok()?;
        ClusterCa::decode(&bytes[..])
            .ok()
            .filter(|record| self.is_own(record))
    }

    pub(crate) fn store_record(&self, record: &ClusterCa) -> anyhow::Result<()> {
        self.store("cluster-ca", &record.encode_to_vec())
    }

    pub(crate) fn store_certificate(&self, chain: &str) -> anyhow::Result<()> {
        self.store("server.pem", chain.as_bytes())
    }

    /// Returns the signer from the cluster's CA record, if any. This signer takes precedence over signers in local
    /// files.
    pub(crate) fn cluster_signer(&self) -> Option<anyhow::Result<PemKeyPair>> {
        let record = self.record().filter(|record| !record.signer.is_empty())?;
        let both = SealedText::parse(&record.sealed_key)
            .zip(ServerKey::existing(&self.data_dir, &self.sealing));
        let key = both.and_then(|(sealed, key)| sealed.open(&key, SIGNER_KEY_PURPOSE).ok());
        let pair = key.map(|key| PemKeyPair {
            certificate: record.signer,
            key,
        });
        Some(pair.context("the signer's key is not sealed for this server yet"))
    }

    /// Reissues a server's certificate and returns the new chain.
    pub(crate) fn sign(
        &self,
        old: &CertificateFields,
        public_key: &[u8],
        now: UnixMillis,
    ) -> anyhow::Result<String> {
        if let Some(signer) = self.cluster_signer() {
            let roots = cluster_ca::trusted_roots(&self.record().unwrap_or_default());
            return verified_renewal(old, public_key, &signer?, &roots, now);
        }
        let ca_file = self
            .options
            .ca_file
            .as_deref()
            .context("tls.internal_rpc has no ca_file")?;
        let with = |(certificate, key): (PathBuf, PathBuf)| {
            let signer = pki::read_pair(&certificate, &key)?;
            verified_renewal(old, public_key, &signer, &read_certificates(ca_file), now)
        };
        let stem = ca_file.file_stem().unwrap_or_default().to_string_lossy();
        let root = (
            ca_file.to_owned(),
            ca_file.with_file_name(format!("{stem}-key.pem")),
        );
        with(root).or_else(|_| with(cluster_ca::server_signer_files(ca_file)))
    }

    /// Like [`Self::sign`], but for this server's own certificate.
    pub(crate) fn sign_own(&self, now: UnixMillis) -> anyhow::Result<String> {
        self.sign(&self.certificate()?, &self.public_key()?, now)
    }

    /// Returns `true` if the certificate is not currently valid or was not issued by the cluster's signer.
    pub(crate) fn must_renew(&self, now: UnixMillis) -> bool {
        let chain = read_certificates(&self.newest_file(&self.cert_file));
        let seconds = (now.get() / 1_000).cast_signed();
        let signer = certificates(self.record().map(|record| record.signer));
        self.certificate().is_ok_and(|own| {
            !(own.not_before..own.not_after).contains(&seconds) || !chain.ends_with(&signer)
        })
    }

    /// Returns a replacement for a certificate that would prevent startup. Returns `None` if no renewal is needed or no
    /// signer is available.
    pub(crate) fn renewal_for_start(&self, now: UnixMillis) -> Option<String> {
        self.must_renew(now).then(|| self.sign_own(now).ok())?
    }

    pub(crate) fn renew_before_start(&self, now: UnixMillis) {
        // A failure is ignored here, because loading the certificate later reports the problem.
        if self
            .renewal_for_start(now)
            .is_some_and(|chain| self.store_certificate(&chain).is_ok())
        {
            tracing::info!("this server's certificate was no longer valid, and was renewed");
        }
    }

    pub(crate) fn certificate(&self) -> anyhow::Result<CertificateFields> {
        read_fields(&self.newest_file(&self.cert_file)).context("cert_file cannot be read")
    }

    pub(crate) fn public_key(&self) -> anyhow::Result<Vec<u8>> {
        let file = self
            .options
            .key_file
            .as_deref()
            .context("there is no key_file")?;
        let pem = Secret::new(files::read(file)?);
        let key = std::str::from_utf8(pem.reveal())
            .ok()
            .and_then(pki::public_key);
        key.with_context(|| {
            format!(
                "{} has no key that weft can use for a renewal",
                file.display()
            )
        })
    }

    /// Returns the path of the renewed certificate if it supersedes the certificate in `configured`. Otherwise returns
    /// `configured`.
    fn newest_file(&self, configured: &Path) -> PathBuf {
        let renewed = self.file("server.pem");
        let is_renewal = read_fields(&renewed)
            .zip(read_fields(configured))
            .is_some_and(|(new, old)| {
                // Allow for skew, because the clock of the machine that issued the configured certificate may have been
                // slightly ahead.
                let is_newer = new.not_after + pki::BACKDATED.as_secs().cast_signed()
                    >= old.not_after
                    && (new.not_after > old.not_after || self.record().is_some());
                (new.key_hash, new.dns_names, new.addresses)
                    == (old.key_hash, old.dns_names, old.addresses)
                    && is_newer
            });
        if is_renewal {
            renewed
        } else {
            configured.to_owned()
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.data_dir.join("identity").join(name)
    }

    fn store(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        files::create_directory(&self.data_dir.join("identity"), 0o700)?;
        Ok(files::write(&self.file(name), content, 0o600)?)
    }
}

/// Renews a certificate with `signer` and returns the new chain. Returns an error if the chain does not verify against
/// a currently valid root in `roots`.
pub(crate) fn verified_renewal(
    old: &CertificateFields,
    public_key: &[u8],
    signer: &PemKeyPair,
    roots: &[DerCertificate],
    now: UnixMillis,
) -> anyhow::Result<String> {
    let mut chain = certificates([
        &enrolment::renew_server_certificate(old, public_key, signer, now)?,
        &signer.certificate,
    ]);
    chain.retain(|certificate| !roots.contains(certificate));
    let root = issuer_among(&chain, roots, Some(now)).and_then(CertificateFields::read);
    let root = root.filter(|root| {
        (root.not_before..root.not_after).contains(&(now.get() / 1_000).cast_signed())
    });
    root.context(
        "the signer belongs to another CA, is not valid now, or may not sign the names of this server",
    )?;
    Ok(pki::certificates_pem(&chain))
}

fn read_certificates(file: &Path) -> Vec<DerCertificate> {
    certificates(std::fs::read(file))
}

fn read_fields(file: &Path) -> Option<CertificateFields> {
    CertificateFields::read(read_certificates(file).first()?)
}
