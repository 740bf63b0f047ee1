//! Integration tests for gossip membership. They form a single binary, so that shared code is compiled and linked only
//! once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

pub mod corpora;
mod driver;
mod sim;
