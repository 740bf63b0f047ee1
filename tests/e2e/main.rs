//! End-to-end tests that run the compiled binary.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod acl;
mod agent;
mod cli;
mod cluster;
mod clusters;
mod gateway;
mod mesh;
mod namespaces;
