//! Names of services in query parameters.

use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// Parses the parameter `source` or `destination`. A missing one gets 500, as in Consul.
pub(super) fn service_name(call: &ApiCall, parameter: &'static str) -> Result<String, ApiError> {
    let text = call.query.get(parameter).unwrap_or_default();
    if text.is_empty() {
        let text = format!("required query parameter '{parameter}' not set");
        return Err(ApiError::internal("intention.parameter", text));
    }
    parse_service_name(parameter, text)
}

/// Parses `name`, `ns/name` or `partition/ns/name`, with the default namespace and partition only. `parameter` is for
/// the error text.
pub(super) fn parse_service_name(parameter: &str, text: &str) -> Result<String, ApiError> {
    let parts: Vec<&str> = text.split('/').collect();
    let (scope, name) = match parts[..] {
        [name] => (&[][..], name),
        [.., name] if parts.len() <= 3 => (&parts[..parts.len() - 1], name),
        _ => (&["/"][..], ""),
    };
    if name.is_empty() || scope.iter().any(|part| *part != "default") {
        let text = format!("{parameter}: {text:?} is not a service of the default namespace");
        return Err(ApiError::bad_request("scope.unsupported", text));
    }
    Ok(name.to_owned())
}
