//! Integration tests for the log and consensus. They form a single binary, so that shared code is compiled and linked
//! only once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod cluster;
pub mod corpora;
mod log_conformance;
mod log_faults;
mod log_full_disk;
mod purge_soak;
mod world;
