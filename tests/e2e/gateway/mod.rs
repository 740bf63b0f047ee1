//! Tests for ingress, egress and mesh gateways.

mod acme;
mod inbound;
mod mesh_gateways;
mod terminating;
