//! Enrolment issues certificates and ACL tokens to agents that present a join token.
//!
//! This module contains the protocol (`wire`), the server side (`service`, `agent_token`), the agent's first request
//! (`first_certificate`), renewals (`renewal`, `machine_token`) and the agent's identity files. Join tokens are
//! validated by the replicated state machine.

mod agent_token;
pub(crate) mod ca_tag;
mod cluster_ca;
mod copied_identity;
mod first_certificate;
mod machine_token;
mod renewal;
pub(crate) mod server_certificate;
mod service;
mod wire;

use std::path::{Path, PathBuf};

use weft_identity::{SealingKey, SecretFile};

pub(crate) use first_certificate::check_token;
pub use first_certificate::{enrolled, gets_keys};
pub use machine_token::LocalRegistration;
pub(crate) use renewal::CertificateRenewal;
pub(crate) use service::EnrolmentService;

/// Files in the data directory that make up an enrolled agent's identity.
#[derive(Clone, Debug)]
struct IdentityFiles {
    directory: PathBuf,
    ca: PathBuf,
    certificate: PathBuf,
    key: SecretFile,
    /// Settings received during enrolment, including the agent's ACL token. All other configuration sources take
    /// precedence over these settings.
    settings: SecretFile,
    /// Private key of a pending certificate request. It replaces `key` when the certificate is issued.
    next_key: SecretFile,
    /// File containing the SHA-256 hash of the join token secret that was used to obtain this identity.
    used_token: PathBuf,
}

impl IdentityFiles {
    fn below(data_dir: &Path, sealing: &SealingKey) -> Self {
        let directory = data_dir.join("identity");
        Self {
            ca: directory.join("ca.pem"),
            certificate: data_dir.join(crate::tls::ENROLLED_CERTIFICATE),
            key: SecretFile::new(directory.join("agent-key.pem"), sealing),
            settings: SecretFile::new(directory.join("enrolled.json"), sealing),
            next_key: SecretFile::new(directory.join("agent-key.next.pem"), sealing),
            used_token: directory.join("join-token.sha256"),
            directory,
        }
    }
}
