//! LAN membership: which nodes are in the pool, their addresses and tags, and whether they are alive.
//!
//! Owns: the SWIM core ([`core`], sans-IO, over foca), the member table, the keyring ([`keyring`]), the tokio driver
//! ([`driver`]) and the file of known addresses ([`known_addresses`]).
//! Never: knows what a service, a log or a certificate is. Of a member's tags, it reads only `role`.
//! Source: Das et al., "SWIM" (2002); Consul docs, "Gossip protocol".
//!
//! Imports go one way: [`driver`] uses [`core`]; `core` uses the wire formats (`wire`), the member table and the
//! network coordinates (`vivaldi`); and these use [`config`] and the identity of a member (`swim_identity`).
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
