//! Tests that inject common mesh faults and verify that the explanation reports the correct cause.

mod calls;
mod containers;
mod gateways;
mod history;
mod locks;
mod names;
mod namespaces;
mod observations;
mod outside;
mod peers;
mod world;
