//! Reads the JSON body of a request, and reports the fields in it that have no effect.

use bytes::Bytes;
use serde_json::Value;
use weft_proto::json::{DecodeError, decode};

use super::body::{BodySchema, BodyWarnings, inspect};
use super::call::ApiCall;
use super::error::ApiError;

impl ApiCall {
    /// Reads the body without parsing it, up to `limits.http_max_request_body_size`.
    pub(crate) async fn json_text(&mut self) -> Result<Bytes, ApiError> {
        let max = self.api.limits().max_body_bytes;
        self.body(max, "limits.http_max_request_body_size").await
    }

    /// Reads the body as JSON.
    pub(crate) async fn json(&mut self, schema: &BodySchema) -> Result<Value, ApiError> {
        let text = self.json_text().await?;
        Ok(self.parse_json(&text, schema)?)
    }

    /// Reads the body as JSON. Returns `null` if the body is empty.
    pub(crate) async fn optional_json(&mut self, schema: &BodySchema) -> Result<Value, ApiError> {
        let text = self.json_text().await?;
        if text.is_empty() {
            return Ok(Value::Null);
        }
        Ok(self.parse_json(&text, schema)?)
    }

    /// Parses a body that the handler has read itself. `schema` describes the body, or each element if it is a list.
    pub(crate) fn parse_json(
        &self,
        text: &[u8],
        schema: &BodySchema,
    ) -> Result<Value, DecodeError> {
        let body = decode::parse(text)?;
        let warnings = inspect(text, &body, schema);
        for warning in warnings.listed() {
            self.api
                .report_body_warning(self.route, self.client_address(), warning);
        }
        if let Some(shared) = &self.body_warnings {
            shared.get_or_init(|| warnings);
        }
        Ok(body)
    }

    /// Returns `true` if a warning about the field at `path` has already been recorded.
    pub(crate) fn has_warning_about(&self, path: &str) -> bool {
        let warnings = self.body_warnings.as_ref().and_then(|shared| shared.get());
        let mut listed = warnings.into_iter().flat_map(BodyWarnings::listed);
        listed.any(|warning| decode::same_name(&warning.path, path))
    }
}
