//! Finds the fields of JSON request bodies that have no effect.
//!
//! Consul refuses most bodies with an unknown field. weft accepts them, so that newer clients work, and reports each such
//! field in the header `X-Weft-Warnings`, in the log and in a metric. A handler gets its body only together with a
//! [`BodySchema`], so no endpoint can skip the report.

mod inspection;
pub(crate) mod mesh_fields;
mod schema;
pub(crate) mod schemas;
#[cfg(test)]
mod tests;
mod warning;

pub(crate) use inspection::inspect;
pub(crate) use schema::BodySchema;
pub(crate) use warning::{BodyWarning, BodyWarnings, SharedBodyWarnings};
