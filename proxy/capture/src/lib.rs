//! Access to container network namespaces through a small privileged helper process, so that other processes need no
//! extra capabilities (ADR 55).
//!
//! This crate contains the helper ([`helper::serve`]), its request protocol, and the packet filter rules that redirect
//! a container's connections to the proxy. It is independent of services, certificates and container engines, and does
//! not proxy traffic.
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
mod protocol;
mod rules;
mod socket_queues;
mod waiting_calls;

pub use client::{CaptureClient, HelperGeneration};
pub use listeners::has_listener;
pub use namespace::{DatagramSamples, HEARTBEAT_INTERVAL, HeldCalls, NetworkNamespace};
pub use packet::{DatagramSample, HeldPacket};
pub use protocol::{
    CALLERS_PORT, CALLS_PORT, CaptureRules, DNS_PORT, HeldNetwork, HostGate, HostPorts,
    NamespaceAddresses, NetworkHold, PodRules, SocketKind,
};
pub use socket_queues::unread_bytes;

/// Default path of the helper's socket.
pub const HELPER_SOCKET: &str = "/run/weft-capture/helper.sock";
