//! Tests of simulated pools and clusters. They are one program, so that what they share is compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod clusters;
mod fleet;
mod small_pools;
mod thousand;
