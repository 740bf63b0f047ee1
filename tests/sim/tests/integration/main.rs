//! Tests for simulated pools and clusters. They form a single binary, so that shared code is compiled and linked only
//! once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod clusters;
mod fleet;
mod small_pools;
mod thousand;
