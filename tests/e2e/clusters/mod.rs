//! Multi-cluster tests: datacenters and peering.

mod datacenters;
mod disaster;
mod peering;
mod secondary;
mod through_gateways;
