//! The agent as a server, or as a client of the servers.

pub(crate) mod agent_role;
pub(crate) mod authority_transport;
pub(crate) mod client_role;
pub(crate) mod first_entries;
pub(crate) mod leadership;
pub(crate) mod server_backend;
pub(crate) mod server_discovery;
