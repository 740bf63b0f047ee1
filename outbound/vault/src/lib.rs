//! A client of HashiCorp Vault, for the mesh's CA and for the sealing key (ADR 54).
//!
//! Owns: the settings of a connection, logins and the renewal of tokens ([`VaultClient`]), and the requests to the secrets
//! engines [`pki`] and [`transit`].
//! Never: trusts a certificate that Vault returns, or stores anything; its callers do. No error text has a credential.
//! Source: Vault's HTTP API.
#![forbid(unsafe_code)]

mod client;
mod error;
mod login;
pub mod pki;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod transit;
mod transport;

pub use client::VaultClient;
pub use error::{VaultError, VaultFault};
