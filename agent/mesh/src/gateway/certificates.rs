//! Certificates of a gateway for clients outside the mesh.
//!
//! Owns: where a certificate and its private key come from, and that a bad new pair does not replace the one in use.
//! Never: chooses a certificate for a connection; the proxy does, by server name.
//! Source: Consul docs, "Inline certificate", "File system certificate".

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

/// A certificate chain with its private key, or why they cannot be used.
type PairCheck = Result<CertificatePair, String>;

/// What a gateway uses the certificates of a config entry for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CertificateUse {
    /// It presents them to clients, and needs their private key.
    Server,
    /// It accepts clients with certificates of these authorities.
    ClientAuthority,
}

/// A certificate as the gateway can use it now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UsableCertificate {
    /// `None`: there is none.
    pub(super) plan: Option<GatewayCertificatePlan>,
    /// Why there is none, or none that clients accept; empty: no fault.
    pub(super) fault: String,
    /// There is no config entry with this name.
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
    /// The gateway's plan in force, with the certificates in use; `None`: it has none yet.
    pub(super) before: Option<&'a ServicePlan>,
    pub(super) now: UnixMillis,
    /// The gateway's mesh certificate, with the private keys that came with it; `None`: it has not arrived yet.
    pub(super) leaf: Option<&'a LeafWithKey>,
    /// What the next mesh certificate has to bring.
    pub(super) wanted: Cell<WantedKeys>,
}

/// Why a gateway needs a new mesh certificate: private keys come with it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WantedKeys {
    /// It must be signed at this catalog index or later; zero: there is no such need.
    pub(super) since: u64,
    /// A key did not come, although the mesh certificate is newer than all entries.
    pub(super) are_missing: bool,
}

impl GatewayCertificates<'_> {
    /// The certificate of a config entry; `None`: it, or its private key, is not known yet. `named_since`: catalog index of
    /// the last change of the gateway's entry, which names the certificate.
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

    /// The certificates of authorities, without a private key; `None`: their file has not been read yet.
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

    /// The checked content of an `inline-certificate`; `None`: its private key is on the way. `in_use`: a pair that was
    /// checked before. `since`: catalog index at which the gateway began to need this content.
    fn inline_pair(
        &self,
        name: &str,
        inline: &gateway_certificate::GatewayCertificate,
        in_use: Option<&GatewayCertificatePlan>,
        since: u64,
    ) -> Option<PairCheck> {
        let is_sealed = SealedText::is_sealed(&inline.private_key);
        let same = in_use.filter(|one| {
            // Only one private key fits a certificate.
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

    /// The certificate from the same source that the gateway uses now.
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

    /// The fault of an expired certificate, or an empty text.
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
