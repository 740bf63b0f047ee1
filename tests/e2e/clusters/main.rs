//! Several clusters: datacenters and peers.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod datacenters;
mod disaster;
mod peering;
mod secondary;
mod through_gateways;
