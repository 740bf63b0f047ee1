//! Gateway-specific helpers for finding the address of a client behind load balancers ([`client_address`],
//! [`proxy_protocol`]) and for routing by hostname ([`host_table`]).
//!
//! These modules perform no I/O and do not depend on the proxy configuration.

pub mod client_address;
pub mod host_table;
pub mod proxy_protocol;
pub mod served_certificates;
