//! HTTP between services.
//!
//! Owns: strict parsing of HTTP/1 heads ([`head`], [`header_names`]), bodies ([`body`]) and paths ([`path`]); heads as they
//! are forwarded ([`forward`]), with the variables of header values ([`header_variables`]); one request and its response
//! between two connections ([`exchange`]); routing ([`route`]) and timeouts ([`connection_timer`]).
//!
//! Between proxies every request is HTTP/1; [`http2`] converts the HTTP/2 of applications ([`parsed_heads`] saves a part of
//! that), and [`spoken_protocol`] recognizes those that speak neither.
//!
//! Never: chooses an endpoint, or authorizes a request.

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
pub mod request_counter;
pub mod route;
pub mod spoken_protocol;
