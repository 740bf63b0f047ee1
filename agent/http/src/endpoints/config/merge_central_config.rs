//! The `merge-central-config` parameter.
//!
//! Owns: parsing it, and reading the config entries so that blocking queries depend on them.
//! Never: merges; [`weft_mesh::central_config`] does.

use weft_mesh::central_config::CentralConfig;
use weft_proto::v1;

use crate::request::blocking::ReadPass;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;

/// Whether the request sets `merge-central-config`.
pub(crate) fn is_requested(call: &ApiCall) -> Result<bool, ApiError> {
    match call.query.get("merge-central-config") {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).ok_or_else(|| {
            ApiError::bad_request(
                "http.merge_central_config",
                format!("Invalid value for ?merge-central-config: {text:?}"),
            )
        }),
    }
}

/// Reads the config entries that apply to these instances. A blocking query then watches them too.
pub(crate) fn read<'a>(
    pass: &ReadPass<'_>,
    instances: impl Iterator<Item = &'a v1::Service>,
) -> CentralConfig {
    CentralConfig::read(instances, &mut |kind, name| {
        let answer = pass.reader.config_entry(kind, name);
        (answer.index.get(), answer.rows.cloned())
    })
}
