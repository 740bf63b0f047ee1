//! A seeded network in virtual time around real cores.

mod clusters;
mod coordinates;
mod membership;
mod user_events;
mod world;
