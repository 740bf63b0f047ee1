//! Simulation tests that run real gossip cores on a seeded network in virtual time.

mod clusters;
mod coordinates;
mod membership;
mod user_events;
mod world;
