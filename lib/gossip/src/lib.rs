//! LAN membership: which nodes are in the pool, their addresses and tags, and whether they are alive.
//!
//! The crate consists of a sans-I/O SWIM core built on foca ([`core`]), a tokio driver ([`driver`]), the keyring
//! ([`keyring`]) and the known-addresses file ([`known_addresses`]). It is independent of services, logs and
//! certificates. The only member tags that it interprets are `role`, `cluster` and `replaces`.
//!
//! Module dependencies are one-directional. [`driver`] uses [`core`]. `core` uses the wire formats (`wire`), the member
//! table and the network coordinates (`vivaldi`), which in turn use [`config`] and `swim_identity`.
//!
//! See Das et al., "SWIM" (2002), and the Consul docs, "Gossip protocol".
#![forbid(unsafe_code)]

pub mod config;
pub mod core;
pub mod driver;
pub mod error;
pub mod events;
mod hash;
pub mod keyring;
mod keyring_file;
pub mod known_addresses;
pub mod member;
mod member_table;
pub mod metrics;
mod swim_identity;
mod vivaldi;
mod wire;

pub use config::{AllowedNetworks, GossipCoreConfig, GossipDriverConfig, LanTiming};
pub use core::GossipMemberReport;
pub use driver::{
    EventStream, Gossip, JoinOutcome, KeyAction, KeyReport, UserEventStream, refuse_duplicate_id,
};
pub use error::GossipError;
pub use events::UserEvent;
pub use ipnet::IpNet;
pub use keyring::{GossipKeyring, KeyringKey};
pub use keyring_file::KeyringCipher;
pub use member::{GossipMember, GossipMemberStatus, MemberEvent, MemberTags};
pub use metrics::GossipMetrics;
