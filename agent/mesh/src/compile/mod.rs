//! Pure functions that compile registrations and catalog data into proxy plans.

pub(crate) mod authorizers;
pub(crate) mod compiled_mesh;
pub(crate) mod datagrams;
pub(crate) mod egress;
mod endpoints;
mod exposed;
pub(crate) mod jwt_providers;
pub(crate) mod opaque_settings;
pub(crate) mod path_normalization;
pub(crate) mod plan_json;
pub(crate) mod proxy;
pub(crate) mod route_fault;
pub(crate) mod settings;
