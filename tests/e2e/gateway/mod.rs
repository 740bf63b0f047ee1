//! Gateways: into the mesh, out of it, and between clusters.

mod acme;
mod inbound;
mod mesh_gateways;
mod terminating;
