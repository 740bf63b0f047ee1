//! Loads the certificates that a gateway uses for clients outside the mesh.
//!
//! Locates each certificate and its private key. An invalid update never replaces the certificate in use. The proxy
//! selects the certificate for each connection by server name.
//!
//! See the Consul docs, "Inline certificate" and "File system certificate".

use std::cell::Cell;

use weft_catalog::config_entry::gateway_certificate;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::gateway::bind::CertificateState;
use weft_identity::server_pair::check_server_pair;
use weft_identity::{CertificateFields, SealedText, Secret};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proxy::plan::ServicePlan;
use weft_proxy::plan::gateway::GatewayCertificatePlan;

use super::certificate_files::{CertificateFiles, CertificatePair, CertificatePaths};
use crate::leaf_certificates::LeafWithKey;

/// A certificate chain with its private key, or an error message if they are unusable.
type PairCheck = Result<CertificatePair, String>;

/// The purpose for which a gateway uses the certificates of a config entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CertificateUse {
    /// Server certificates presented to clients. Requires the private key.
    Server,
    /// CA certificates used to verify client certificates.
    ClientAuthority,
}

/// The result of loading a gateway certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UsableCertificate {
    /// The certificate, or `None` if no usable certificate is available.
    pub(super) plan: Option<GatewayCertificatePlan>,
    /// The reason why the certificate is unavailable or will be rejected by clients. Empty if there is no problem.
    pub(super) fault: String,
    /// True if the referenced config entry does not exist.
    is_missing: bool,
}

impl UsableCertificate {
    pub(super) fn state(&self) -> CertificateState {
        match &self.plan {
            Some(_) => CertificateState::Usable,
            None if self.is_missing => CertificateState::Missing,
            None => CertificateState::Invalid,
        }
    }
}

/// Finds the certificates of one gateway.
pub(super) struct GatewayCertificates<'a> {
    /// Name of the gateway's service.
    pub(super) gateway: &'a str,
    pub(super) files: &'a CertificateFiles,
    pub(super) issued: &'a super::issued_certificates::IssuedCertificates,
    /// The gateway's active plan, which contains the certificates in use. `None` if there is no plan yet.
    pub(super) before: Option<&'a ServicePlan>,
    pub(super) now: UnixMillis,
    /// The gateway's mesh certificate and the private keys delivered with it. `None` if it has not been issued yet.
    pub(super) leaf: Option<&'a LeafWithKey>,
    /// Requirements for the next mesh certificate.
    pub(super) wanted: Cell<WantedKeys>,
}

/// Describes a gateway's need for a new mesh certificate. Private keys are delivered together with that certificate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WantedKeys {
    /// Minimum catalog index at which the mesh certificate must be signed. Zero if no new certificate is needed.
    pub(super) since: u64,
    /// True if a private key was not delivered even though the mesh certificate is newer than all config entries.
    pub(super) are_missing: bool,
}

impl GatewayCertificates<'_> {
    /// Loads the certificate of a config entry. Returns `None` if the certificate or its private key is not available
    /// yet. `named_since` is the modify index of the gateway entry that references the certificate.
    pub(super) fn find(
        &self,
        usage: CertificateUse,
        kind: Kind,
        name: &str,
        entry: Option<&ParsedConfigEntry>,
        named_since: u64,
    ) -> Option<UsableCertificate> {
        let source = format!("{kind} {name}");
        let in_use = self.in_use(usage, &source);
        let pair = match entry.map(|entry| &entry.body) {
            Some(body) if usage == CertificateUse::ClientAuthority => self.authority(body)?,
            Some(ConfigEntryBody::InlineCertificate(inline)) => {
                let changed = entry.map_or(0, |entry| entry.modify_index);
                self.inline_pair(name, inline, in_use, changed.max(named_since))?
            }
            Some(ConfigEntryBody::FileSystemCertificate(paths)) if paths.private_key.is_empty() => {
                Err("it has no PrivateKey, so it is only for FrontendTLS".to_owned())
            }
            Some(ConfigEntryBody::FileSystemCertificate(paths)) => {
                let read = self.files.pair(&CertificatePaths {
                    certificate: paths.certificate.clone(),
                    key: paths.private_key.clone(),
                });
                read?.map(|pair| CertificatePair::clone(&pair))
            }
            Some(ConfigEntryBody::AcmeCertificate(_)) => {
                let state = entry.and_then(|entry| entry.acme.as_deref());
                match state.and_then(|state| state.certificate.as_ref()) {
                    Some(issued) => {
                        let pair = self.issued.pair(self.gateway, name, &issued.chain);
                        pair?.map(|pair| CertificatePair::clone(&pair))
                    }
                    None => Err(super::issued_certificates::missing_reason(state)),
                }
            }
            _ => {
                return Some(UsableCertificate {
                    fault: format!("there is no {source}"),
                    is_missing: true,
                    ..UsableCertificate::default()
                });
            }
        };
        Some(match (pair, in_use) {
            (Ok(pair), _) => UsableCertificate {
                fault: self.expiry(&source, &pair.chain),
                plan: Some(GatewayCertificatePlan {
                    source,
                    chain: pair.chain,
                    key: pair.key,
                }),
                is_missing: false,
            },
            (Err(why), Some(in_use)) => UsableCertificate {
                plan: Some(in_use.clone()),
                fault: format!("{source}: {why}; the previous certificate stays in use"),
                is_missing: false,
            },
            (Err(why), None) => UsableCertificate {
                fault: format!("{source}: {why}"),
                ..UsableCertificate::default()
            },
        })
    }

    /// Loads CA certificates, which have no private key. Returns `None` if the file has not been read yet.
    fn authority(&self, body: &ConfigEntryBody) -> Option<PairCheck> {
        let path = match body {
            ConfigEntryBody::FileSystemCertificate(paths) => paths.certificate.clone(),
            ConfigEntryBody::InlineCertificate(inline) => {
                let chain = inline.certificate.clone();
                let key = Secret::new(String::new());
                let is_valid = CertificateFields::read_pem(chain.as_bytes()).is_some();
                let pair = is_valid.then_some(CertificatePair { chain, key });
                return Some(pair.ok_or_else(|| "it has no valid certificate".to_owned()));
            }
            _ => return Some(Err("it has no CA certificates".to_owned())),
        };
        let read = self.files.pair(&CertificatePaths {
            certificate: path,
            key: String::new(),
        });
        Some(read?.map(|pair| CertificatePair::clone(&pair)))
    }

    /// Returns the validated contents of an `inline-certificate`, or `None` if its private key has not arrived yet.
    /// `in_use` is a previously validated pair. `since` is the catalog index from which the gateway needs this
    /// certificate.
    fn inline_pair(
        &self,
        name: &str,
        inline: &gateway_certificate::GatewayCertificate,
        in_use: Option<&GatewayCertificatePlan>,
        since: u64,
    ) -> Option<PairCheck> {
        let is_sealed = SealedText::is_sealed(&inline.private_key);
        let same = in_use.filter(|one| {
            // A sealed key does not need to be compared, because only one private key can match a certificate.
            one.chain == inline.certificate
                && (is_sealed || *one.key.reveal() == inline.private_key)
        });
        if let Some(same) = same {
            let chain = same.chain.clone();
            let key = same.key.clone();
            return Some(Ok(CertificatePair { chain, key }));
        }
        let checked = |key: Secret<String>| {
            let chain = check_server_pair(&inline.certificate, key.reveal());
            let chain = chain.map_err(|why| why.to_string())?;
            Ok(CertificatePair { chain, key })
        };
        if !is_sealed {
            return Some(checked(Secret::new(inline.private_key.clone())));
        }
        let leaf = self.leaf?;
        let sent = leaf.gateway_keys.get(&name.to_ascii_lowercase());
        let result = match sent {
            Some(Ok(key)) => checked(key.clone()),
            Some(Err(why)) => Err(why.clone()),
            None => Err("no server has sent its private key".to_owned()),
        };
        if result.is_err() && leaf.index < since {
            let wanted = self.wanted.get();
            self.wanted.set(WantedKeys {
                since: wanted.since.max(since),
                ..wanted
            });
            return None;
        }
        if sent.is_none() {
            self.wanted.set(WantedKeys {
                are_missing: true,
                ..self.wanted.get()
            });
        }
        Some(result)
    }

    /// Returns the certificate from `source` that the gateway currently uses.
    fn in_use(&self, usage: CertificateUse, source: &str) -> Option<&GatewayCertificatePlan> {
        let ports = self.before.into_iter().flat_map(|plan| &plan.gateway_ports);
        let listeners = ports.flat_map(|port| &port.listeners);
        let mut tls = listeners.filter_map(|listener| listener.tls.as_ref());
        let is_same = |one: &&GatewayCertificatePlan| one.source == source;
        tls.find_map(|tls| match usage {
            CertificateUse::Server => tls.certificates.iter().find(is_same),
            CertificateUse::ClientAuthority => tls.client_authority.as_ref().filter(is_same),
        })
    }

    /// Returns an error message if the certificate has expired, or an empty string otherwise.
    fn expiry(&self, source: &str, chain: &str) -> String {
        let fields = CertificateFields::read_pem(chain.as_bytes());
        let end = fields.and_then(|fields| u64::try_from(fields.not_after).ok());
        let end = end.map(|seconds| UnixMillis(seconds.saturating_mul(1_000)));
        match end.filter(|end| *end < self.now) {
            Some(end) => format!("{source} expired {}", rfc3339(end)),
            None => String::new(),
        }
    }
}
