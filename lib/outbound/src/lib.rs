//! Outbound connections from the agent to external systems: health check targets, identity providers, cloud APIs and
//! trace collectors.
//!
//! Provides the list of cloud credential addresses, connection by hostname, TLS, single HTTP requests and form
//! encoding. Redirects, retries and timeouts are left to the caller.
#![forbid(unsafe_code)]

mod address_policy;
mod client;
mod connector;
mod form;
mod http2;
mod retry_after;
mod transport;

pub use address_policy::{AddressPolicy, CredentialSource};
pub use client::{
    ConnectionOptions, HostOverride, HttpProviderClient, ProviderClient, exchange, fetch, read_body,
};
pub use connector::{ClientIdentity, ConnectError, connect, parse_roots, system_roots, tls_config};
pub use form::{escape, form_encoded};
pub use http2::ResponseTrailers;
pub use retry_after::retry_after;
pub use transport::OutboundStream;
