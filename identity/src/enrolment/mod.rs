//! Joining with a token: the token's format, and the certificate that an agent gets for it.
//!
//! Owns: the token's text form; the CA with which servers sign certificates of agents. A token is bound to a node name
//! or to a prefix of names. The private key stays on the agent; only the public key is sent.
//! Never: decides whether a token is still valid (the replicated state does), or opens sockets.

mod signer;
mod token;

pub use signer::{
    AgentCertificateSigner, IssuedAgentCertificate, SignerError, agent_certificate_name,
    client_name, create_signer, renew_server_certificate, signer_files,
};
pub use token::{JoinToken, JoinTokenError, SECRET_BYTES, new_secret, secret_hash};
