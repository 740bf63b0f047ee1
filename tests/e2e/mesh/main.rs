//! Calls between services: proxies, certificates, intentions.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod bad_input;
mod calls;
mod canary;
mod certificates;
mod drain;
mod envoy;
mod intentions;
mod jwt;
mod machines;
mod named_ports;
mod proxy_process;
mod requests;
mod rotation;
