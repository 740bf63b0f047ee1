//! A HashiCorp Vault client, used for the mesh CA and the sealing key (ADR 54).
//!
//! Provides connection settings, login and token renewal ([`VaultClient`]), and requests to the [`pki`] and [`transit`]
//! secrets engines. Callers are responsible for verifying and storing the certificates that Vault returns. Error
//! messages never contain credentials.
//!
//! See Vault's HTTP API documentation.
#![forbid(unsafe_code)]

mod client;
mod error;
mod fields;
mod login;
pub mod pki;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod transit;
mod transport;

pub use client::VaultClient;
pub use error::{VaultError, VaultFault};
