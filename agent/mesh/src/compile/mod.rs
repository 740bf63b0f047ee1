//! Pure functions from registrations and catalog data to the plans of proxies.

pub(crate) mod authorizers;
pub(crate) mod compiled_mesh;
pub(crate) mod datagrams;
pub(crate) mod egress;
mod endpoints;
mod exposed;
pub(crate) mod jwt_providers;
mod opaque_settings;
pub(crate) mod path_normalization;
pub(crate) mod plan_json;
pub(crate) mod proxy;
pub(crate) mod route_fault;
pub(crate) mod settings;
