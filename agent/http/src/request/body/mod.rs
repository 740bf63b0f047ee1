//! Finds fields in JSON request bodies that have no effect.
//!
//! Consul rejects most bodies that contain an unknown field. weft accepts such bodies so that newer clients work, and
//! reports each ignored field in the `X-Weft-Warnings` header, in the log and in a metric. A handler must supply a
//! [`BodySchema`] to obtain its body, so no endpoint can skip this check.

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
