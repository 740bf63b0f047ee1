//! Validates the value types in the `Proxy` and `Connect` objects of a service registration.
//!
//! Both objects are stored as JSON, and the code that reads them later silently skips values of the wrong type.

use weft_catalog::mesh::registration;
use weft_proto::json::JsonObject;

use crate::request::error::ApiError;

/// Rejects values of the wrong type in an agent or catalog service registration, including its sidecar service.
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
