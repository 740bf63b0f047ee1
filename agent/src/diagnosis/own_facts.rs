//! Fetches facts for this agent's self-diagnostics from the local HTTP API.
//!
//! This module supplies the token and the limits for these requests. The responses are evaluated by `weft_diagnostics`.

use std::borrow::Cow;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use serde_json::Value;
use weft_acl::AccessControl;
use weft_diagnostics::FactSource;
use weft_http::InProcessApi;

use crate::in_process_request::{get_request, send_request};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum response size. A service with 10,000 instances and 4 KB of check output per instance takes about 60 MB.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Fetches facts using a local token that can be resolved without contacting a server.
pub(crate) struct OwnFacts {
    pub(crate) api: InProcessApi,
    pub(crate) access: AccessControl,
}

#[async_trait]
impl FactSource for OwnFacts {
    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, String> {
        let token = self.access.diagnostics_secret();
        let request = get_request(path, query.iter().copied(), &token)?;
        let response = send_request(&self.api, request, RESPONSE_BYTES_MAX);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
        let response = response
            .unwrap_or_else(|_| Err(format!("no response to {path} within {REQUEST_TIMEOUT:?}")))?;
        parse_response(response.status(), response.body())
    }

    fn is_local(&self) -> bool {
        true
    }
}

/// Parses an API response. A JSON object is accepted with any status code, because the status may just reflect cluster
/// health. Errors have a plain-text body, and a missing key is a 404 with an empty body.
fn parse_response(status: StatusCode, body: &[u8]) -> Result<Value, String> {
    match serde_json::from_slice::<Value>(body) {
        Ok(value) if status.is_success() || value.is_object() => return Ok(value),
        _ if status == StatusCode::NOT_FOUND && body.is_empty() => return Ok(Value::Null),
        _ => {}
    }
    let text: Cow<'_, str> = match body {
        [] => status
            .canonical_reason()
            .unwrap_or("no reason given")
            .into(),
        text => String::from_utf8_lossy(text),
    };
    Err(format!("the agent returned {}: {text}", status.as_u16()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parse_response_accepts_json_object_with_error_status() {
        let denied = "the agent returned 403: Permission denied";
        let empty = "the agent returned 500: Internal Server Error";
        for (status, body, expected) in [
            (200, r#"[1]"#, Ok(json!([1]))),
            (429, r#"{"Healthy":false}"#, Ok(json!({"Healthy": false}))),
            (404, "", Ok(Value::Null)),
            (403, "Permission denied", Err(denied.to_owned())),
            (500, "", Err(empty.to_owned())),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(parse_response(status, body.as_bytes()), expected);
        }
    }
}
