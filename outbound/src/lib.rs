//! The agent's way to other systems: targets of health checks, login providers, clouds and collectors of traces.
//!
//! Owns: the list of addresses that hand out credentials, connecting by name, TLS, one HTTP exchange, and forms.
//! Never: follows a redirect, retries or limits the time; each caller does that in its own way.
#![forbid(unsafe_code)]

mod address_policy;
mod client;
mod connector;
mod form;
mod http2;
mod retry_after;

pub use address_policy::{AddressPolicy, CredentialSource};
pub use client::{
    ConnectionOptions, HttpProviderClient, OutboundStream, ProviderClient, exchange, fetch,
    read_body,
};
pub use connector::{ClientIdentity, ConnectError, connect, parse_roots, system_roots, tls_config};
pub use form::{escape, form_encoded};
pub use http2::ResponseTrailers;
pub use retry_after::retry_after;
