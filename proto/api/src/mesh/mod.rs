//! Responses that describe the service mesh: its certificates, configuration, proxies and traffic.

pub mod acme;
pub mod anomalies;
pub mod ca;
pub mod canary;
pub mod discovery_chain;
pub mod intentions;
pub mod peering;
pub mod proxies;
pub mod proxy_plan;
pub mod tap;
pub mod traffic;
