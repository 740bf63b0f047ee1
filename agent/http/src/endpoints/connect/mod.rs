//! Service mesh endpoints: certificates, intentions and proxies.

pub(crate) mod acme;
pub(crate) mod connect_ca;
pub(crate) mod edges;
pub(crate) mod intention;
pub(crate) mod proxies;
