//! Checks the types within `Proxy` and `Connect` of a service in a request.
//!
//! Both objects are stored as JSON, and later read in a way that skips values of the wrong type.

use weft_catalog::mesh::registration;
use weft_proto::json::JsonObject;

use crate::request::error::ApiError;

/// Refuses a value of the wrong type in a service of an agent or of the catalog, or in its sidecar.
pub(crate) fn check_types(service: &JsonObject<'_>) -> Result<(), ApiError> {
    if let Some(proxy) = service.get("Proxy") {
        registration::check_types(&service.path_of("Proxy"), proxy).map_err(|error| {
            let text = format!("Request decode failed: {error}");
            ApiError::bad_request("http.body.decode", text)
        })?;
    }
    let Some(connect) = service.object("Connect")? else {
        return Ok(());
    };
    connect.flag("Native")?;
    let sidecar = connect.object("SidecarService")?;
    sidecar.as_ref().map_or(Ok(()), check_types)
}
