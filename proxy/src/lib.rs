//! The data plane of the mesh: mutually authenticated connections and HTTP requests between services.
//!
//! * [`shard`]: worker threads with their listeners and connections.
//! * [`tunnel`] and [`wire`]: the tunnel between two proxies and its wire format.
//! * [`relay`]: copying data between two connections.
//! * [`balance`]: load balancing.
//! * [`tls`]: TLS configuration.
//! * [`http`]: parsing, routing and forwarding of HTTP messages.
//! * [`filter`]: route filters.
//! * [`observe`]: metrics, access logs and traces.
//! * [`jwt`]: verification of request tokens.
//! * [`app_socket`]: connections to local applications.
//! * [`gateway`]: support for connections from outside the mesh.
//! * [`egress`]: connections to hosts outside the mesh.
//!
//! The control plane supplies a [`plan`], which [`data_plane`] turns into a running [`config`]. [`process`] runs the
//! data plane in a process separate from the agent.
//!
//! This crate never queries a server or reads the catalog. All of its input comes from the snapshot.
//!
//! # Gateways
//!
//! `ARCHITECTURE.md` follows a request between two sidecars. An ingress or API gateway differs in the first steps:
//! `ProxyShard::serve_outside_client` accepts a connection from outside the mesh,
//! `ParsedRequest::set_forwarded_headers` replaces the forwarding headers of untrusted clients,
//! `GatewayListeners::upstream` selects the upstream by host, and `RequestTokens::verify_route_tokens` verifies the
//! tokens that the route requires.
//!
//! A terminating gateway differs in the last steps: `ProxyShard::serve_mesh_caller` selects the service by TLS server
//! name, and `EndpointConnector::dial_external` connects to an instance outside the mesh. A mesh gateway forwards most
//! connections without terminating TLS (`pass_through`).
//!
//! # Windows authentication
//!
//! `ForwardedLogin` detects a login with NTLM, Negotiate or Kerberos. `RequestPins` then pins the upstream connection
//! to the client or rejects the request, and `PinnedConnections` keeps the client's pinned connections (ADR 62).
#![forbid(unsafe_code)]

mod address;
pub mod app_socket;
pub mod balance;
pub mod byte_counter;
pub mod cluster_label;
mod concurrency;
pub mod config;
mod control;
pub mod data_plane;
pub mod early_connections;
pub mod egress;
pub mod filter;
pub mod gateway;
pub mod http;
mod intentions;
pub mod jwt;
pub mod numbered_port;
pub mod observe;
pub mod plan;
pub mod process;
mod receive_window;
pub mod relay;
mod rendezvous;
mod scratch;
pub mod shard;
mod task;
#[cfg(test)]
mod testing;
pub mod tls;
pub mod tunnel;
pub mod wire;
