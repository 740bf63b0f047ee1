//! The data plane of the mesh: mutually authenticated connections and HTTP requests between services.
//!
//! Owns: worker threads with their listeners and connections ([`shard`]), the tunnel between two proxies ([`tunnel`])
//! and its wire format ([`wire`]), the relay between two connections ([`relay`]), load balancing ([`balance`]), TLS
//! ([`tls`]), the options of routes ([`filter`]), metrics, access logs and traces ([`observe`]), the tokens of requests
//! ([`jwt`]), and connections to local applications ([`app_socket`]). Gateways also accept connections from outside the
//! mesh ([`gateway`]), and applications may call hosts outside it ([`egress`]).
//!
//! A control plane supplies a [`plan`]; [`data_plane`] turns it into a running [`config`]; [`process`] runs all of this in
//! a process separate from the agent.
//!
//! Never: queries a server or reads the catalog. Everything it needs is in the snapshot.
#![forbid(unsafe_code)]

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
