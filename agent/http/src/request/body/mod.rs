//! Parses JSON request bodies, and reports the fields in them that have no effect.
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

use bytes::Bytes;
use serde_json::Value;
use weft_proto::json::{DecodeError, decode};

use super::call::ApiCall;
use super::error::ApiError;
pub(crate) use schema::BodySchema;
pub(crate) use warning::{BodyWarning, BodyWarnings, SharedBodyWarnings};

impl ApiCall {
    /// Reads the body within `limits.http_max_request_body_size`, without parsing it.
    pub(crate) async fn json_text(&mut self) -> Result<Bytes, ApiError> {
        let max = self.api.limits().max_body_bytes;
        self.body(max, "limits.http_max_request_body_size").await
    }

    /// Reads the body as JSON.
    pub(crate) async fn json(&mut self, schema: &BodySchema) -> Result<Value, ApiError> {
        let text = self.json_text().await?;
        Ok(self.parse_json(&text, schema)?)
    }

    /// Reads the body as JSON; `null` if it is empty.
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
        let warnings = inspection::inspect(text, &body, schema);
        for warning in warnings.listed() {
            self.api
                .report_body_warning(self.route, self.client_address(), warning);
        }
        if let Some(shared) = &self.body_warnings {
            shared.get_or_init(|| warnings);
        }
        Ok(body)
    }

    /// Whether the response already has a warning about the field at `path`.
    pub(crate) fn has_warning_about(&self, path: &str) -> bool {
        let warnings = self.body_warnings.as_ref().and_then(|shared| shared.get());
        let mut listed = warnings.into_iter().flat_map(BodyWarnings::listed);
        listed.any(|warning| decode::same_name(&warning.path, path))
    }
}
