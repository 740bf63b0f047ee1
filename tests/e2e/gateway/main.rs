//! Gateways: into the mesh, out of it, and between clusters.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod acme;
mod inbound;
mod mesh_gateways;
mod terminating;
