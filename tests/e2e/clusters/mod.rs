//! Several clusters: datacenters and peers.

mod datacenters;
mod disaster;
mod peering;
mod secondary;
mod through_gateways;
