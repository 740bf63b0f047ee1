//! Tests of the log and of consensus. They are one program, so that what they share is compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod cluster;
pub mod corpora;
mod log_conformance;
mod log_faults;
mod log_full_disk;
mod purge_soak;
mod world;
