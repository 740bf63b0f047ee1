//! Access to the network namespaces of containers, through a small helper that alone has the capabilities for it (ADR 55).
//!
//! Owns: the helper ([`helper::serve`]), its requests, and the packet filter rules that lead a container's connections to the
//! proxy.
//! Never: knows a service, a certificate or a container engine, or carries traffic.
#![forbid(unsafe_code)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(
        dead_code,
        reason = "only the helper uses this code, and only Linux has a helper"
    )
)]

mod client;
#[cfg_attr(not(target_os = "linux"), path = "unsupported_helper.rs")]
pub mod helper;
mod helper_config;
mod links;
mod listeners;
mod namespace;
mod netlink;
mod packet;
mod packet_log;
mod private_socket;
mod protocol;
mod rules;
mod socket_queues;
mod waiting_calls;

pub use client::{CaptureClient, HelperGeneration};
pub use listeners::has_listener;
pub use namespace::{HEARTBEAT_INTERVAL, HeldCalls, NetworkNamespace};
pub use packet::HeldPacket;
pub use private_socket::listen_privately;
pub use protocol::{
    CALLERS_PORT, CALLS_PORT, CaptureRules, DNS_PORT, HeldNetwork, HostGate, HostPorts,
    NamespaceAddresses, NetworkHold, PodRules, SocketKind,
};
pub use socket_queues::unread_bytes;

/// Default path of the helper's socket.
pub const HELPER_SOCKET: &str = "/run/weft-capture/helper.sock";
