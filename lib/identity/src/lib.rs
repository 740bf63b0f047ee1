//! Keys, certificates and TLS for operators, servers, agents and mesh services.
//!
//! * [`ca`] implements the mesh CA and verifies its certificates.
//! * [`pki`] creates operator-managed CAs and certificates.
//! * [`tls`] provides reloadable TLS configurations.
//! * [`server_key`] manages the key that a Raft id is bound to.
//! * [`cluster`] generates a new cluster's key material.
//! * [`files`] replaces files atomically.
//! * [`sealing`] and [`secret_file`] encrypt secrets on disk.
//! * [`sealed_text`] encrypts secrets in the replicated state.
//! * [`secret`] wraps values that must never be printed.
//! * [`jwt`] verifies JSON Web Token signatures.
//! * [`peering`] implements TLS between peered clusters.
//!
//! This crate does not open sockets and is independent of application protocols. Callers pass in the current time,
//! except during handshakes, where rustls reads the clock.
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
