//! Parses service names from query parameters and request bodies into catalog keys.

use weft_proto::service_name::{ServiceName, WILDCARD, parse_namespace};

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::invalid;

/// Parses the `source` or `destination` parameter. A missing parameter results in a 500 error, as in Consul.
pub(super) fn service_name(call: &ApiCall, parameter: &'static str) -> Result<String, ApiError> {
    let text = call.query.get(parameter).unwrap_or_default();
    if text.is_empty() {
        let text = format!("required query parameter '{parameter}' not set");
        return Err(ApiError::internal("intention.parameter", text));
    }
    parse_service_name(call, parameter, text)
}

/// Parses `name`, `ns/name` or `partition/ns/name`. Only the default partition is accepted. `parameter` is used in
/// error messages.
pub(super) fn parse_service_name(
    call: &ApiCall,
    parameter: &str,
    text: &str,
) -> Result<String, ApiError> {
    let parts: Vec<&str> = text.split('/').collect();
    let name = match parts[..] {
        [name] => ServiceName::new(call.namespace(), name),
        [namespace, name] | ["default", namespace, name] if !namespace.is_empty() => {
            ServiceName::new(namespace, name)
        }
        _ => ServiceName::new("", ""),
    };
    if name.name().is_empty() {
        let text = format!("{parameter}: {text:?} is not a service of the default partition");
        return Err(ApiError::bad_request("scope.unsupported", text));
    }
    checked_key(parameter, name)
}

/// Validates a source or destination and returns its key. The wildcard namespace is only allowed together with the
/// wildcard name.
pub(super) fn checked_key(place: &str, name: ServiceName<'_>) -> Result<String, ApiError> {
    let namespace = match (name.namespace(), name.name()) {
        (WILDCARD, WILDCARD) => WILDCARD.to_owned(),
        (namespace, _) => {
            parse_namespace(namespace).map_err(|why| invalid(&format!("{place}: {why}")))?
        }
    };
    if !namespace.is_empty() && name.name().contains('/') {
        return Err(invalid(&format!("{place}: {name} is not NAMESPACE/NAME")));
    }
    Ok(ServiceName::new(&namespace, name.name()).to_string())
}

/// Formats a key as `namespace/name`, including the `default` namespace, as in Consul's messages.
pub(super) fn with_namespace(key: &str) -> String {
    let name = ServiceName::parse(key);
    format!("{}/{}", name.namespace(), name.name())
}
