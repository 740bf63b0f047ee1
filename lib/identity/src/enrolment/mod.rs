//! Join tokens, and the certificates issued to agents that join with them.
//!
//! Defines the token's string format and the intermediate CA that servers use to sign agent certificates. A token is
//! bound to a node name or a node name prefix. The agent sends only its public key and keeps the private key.
//!
//! Token validity is checked against the replicated state elsewhere. This module performs no network I/O.

mod signer;
mod token;

pub use signer::{
    AgentCertificateSigner, IssuedAgentCertificate, SignerError, agent_certificate_name,
    client_name, create_signer, renew_server_certificate, signer_files,
};
pub use token::{JoinToken, JoinTokenError, SECRET_BYTES, new_secret, secret_hash};
