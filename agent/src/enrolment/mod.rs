//! Enrolment: certificates, and ACL tokens, for agents with a join token.
//!
//! Owns: the protocol (`wire`), the server's side (`service`, `agent_token`), the agent's first request
//! (`first_certificate`) and its renewals (`renewal`, `machine_token`), and the files of an agent's identity.
//! Never: validates a token; the replicated state does.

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

/// Files of an enrolled agent's identity, below its data directory.
#[derive(Clone, Debug)]
struct IdentityFiles {
    directory: PathBuf,
    ca: PathBuf,
    certificate: PathBuf,
    key: SecretFile,
    /// Settings that came with the certificate, including the agent's ACL token; every other source of the configuration
    /// overrides them.
    settings: SecretFile,
    /// The key for which a certificate is being requested; it replaces `key` together with the certificate.
    next_key: SecretFile,
    /// SHA-256 of the secret of the join token that gave this identity.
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
