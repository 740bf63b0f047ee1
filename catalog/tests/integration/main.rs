//! Integration tests for the catalog, built as a single binary so that shared code is compiled and linked only once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod acl;
mod commands;
mod config_entries;
mod coordinates;
pub mod corpora;
mod guarantees;
mod join_tokens;
mod machines;
mod mesh;
mod mesh_ca;
mod model;
mod peerings;
mod prepared_queries;
mod views;
