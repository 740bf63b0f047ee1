//! A seeded network in virtual time around real cores.
#![allow(
    clippy::unwrap_used,
    reason = "a test stops where its assumption breaks"
)]

mod clusters;
mod coordinates;
mod membership;
mod user_events;
mod world;
