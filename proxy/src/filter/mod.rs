//! The options of a route. Each file has the plan of one, its control message, and what it decides for a request.
//!
//! To add one: a file here, a message in `proto/control.proto`, a field of [`RoutePlan`](crate::http::route::RoutePlan), and
//! its use in `shard::http`. `weft-mesh` fills it from config entries, and `weft-xds` converts it for Envoy.

pub mod fault;
pub mod headers;
pub mod mirror;
pub mod rate;
pub mod redirect;
pub mod retry;
pub mod rewrite;
