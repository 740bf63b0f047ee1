//! Reads the inputs that proxy plans depend on.

pub(crate) mod catalog_reader;
mod container_upstreams;
pub(crate) mod followed_instances;
pub(crate) mod hostnames;
pub(crate) mod pending_data;
pub(crate) mod pod_addresses;
pub(crate) mod port_names;
pub(crate) mod reader;
pub(crate) mod server_names;
pub(crate) mod virtual_upstreams;
