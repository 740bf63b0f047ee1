//! HTTP support for traffic between services.
//!
//! * Strict HTTP/1 parsing: [`head`], [`header_names`], [`body`] and [`path`].
//! * Writing heads: [`forward`], [`header_variables`] and [`proxy_response`].
//! * Forwarding a request and its response between two connections: [`exchange`].
//! * Routing and timeouts: [`route`] and [`connection_timer`].
//! * Settings of a listener or an upstream: [`settings`].
//!
//! Requests between proxies always use HTTP/1. [`http2`] converts to and from HTTP/2 for applications, and
//! [`parsed_heads`] lets that conversion skip serializing heads. [`protocol_detection`] detects applications that use
//! some other protocol.
//!
//! Endpoint selection and authorization happen outside this module.

pub mod body;
pub mod client_cert;
pub mod connection_login;
pub mod connection_timer;
pub mod deadline;
pub mod exchange;
pub mod forward;
pub mod grpc;
pub mod head;
pub mod header_names;
pub mod header_variables;
pub mod http2;
pub mod keep_alive;
mod line_ends;
pub mod parsed_heads;
pub mod path;
pub mod protocol_detection;
pub mod proxy_response;
pub mod request_counter;
pub mod route;
pub mod settings;
