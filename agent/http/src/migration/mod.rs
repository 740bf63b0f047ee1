//! Handles requests for data that Consul owns during a migration (ADR 63).

pub(crate) mod consul_client;
pub(crate) mod consul_hosts;
pub(crate) mod forward;
mod ownership;
#[cfg(test)]
mod tests;
