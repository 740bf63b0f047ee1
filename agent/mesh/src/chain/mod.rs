//! Discovery chains: where a service's routers, splitters and resolvers send its requests.

pub(crate) mod budget;
pub(crate) mod cluster_place;
pub(crate) mod endpoint_budget;
pub(crate) mod entries;
pub(crate) mod graph;
pub(crate) mod locality;
pub(crate) mod located_endpoints;
pub(crate) mod peer;
pub(crate) mod remote_cluster;
pub(crate) mod resolver;
pub(crate) mod summary;
