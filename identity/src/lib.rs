//! Keys, certificates and TLS of operators, servers, agents and mesh services.
//!
//! Owns: the mesh's CA and the verification of its certificates ([`ca`]), creating operators' CAs and certificates
//! ([`pki`]), reloadable TLS configurations ([`tls`]), the key that a Raft id is bound to ([`server_key`]), the initial
//! key material of a cluster ([`cluster`]), atomic file replacement ([`files`]), encryption of secrets on disk
//! ([`sealing`], [`secret_file`]) and in the replicated state ([`sealed_text`]), values that are never printed
//! ([`secret`]), signatures of JSON Web Tokens ([`jwt`]), TLS between peered clusters ([`peering`]).
//! Never: opens a socket or knows the protocols on a connection; reads a clock, except through rustls during a
//! handshake.
#![forbid(unsafe_code)]

pub mod ca;
pub mod certificate;
pub mod cluster;
pub mod cluster_ca;
pub mod enrolment;
pub mod files;
mod handshake_signatures;
pub mod jwt;
pub mod peering;
pub mod pki;
pub mod sealed_text;
pub mod sealing;
pub mod secret;
pub mod secret_file;
pub mod server_key;
pub mod server_pair;
pub mod server_request;
pub mod tls;

pub use certificate::CertificateFields;
pub use sealed_text::SealedText;
pub use sealing::SealingKey;
pub use secret::Secret;
pub use secret_file::SecretFile;
pub use server_key::ServerKey;
pub use tls::{TlsContext, TlsSettings};
