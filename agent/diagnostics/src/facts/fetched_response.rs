//! A response of the agent that is decoded on first use.

use std::any::Any;
use std::sync::OnceLock;

use serde_json::Value;

/// A JSON response together with its decoded form. Many checks read the same response, so it is decoded only once.
pub(crate) struct FetchedResponse {
    json: Value,
    decoded: OnceLock<Result<Box<dyn Any + Send + Sync>, String>>,
}

impl FetchedResponse {
    pub(crate) const fn json(&self) -> &Value {
        &self.json
    }

    /// Returns the JSON for modification, and discards the decoded form.
    #[cfg(test)]
    pub(crate) fn json_mut(&mut self) -> &mut Value {
        self.decoded.take();
        &mut self.json
    }

    /// Returns the decoded response or the decoding error. Only the first call runs `decode`, so all calls must use the
    /// same type.
    pub(super) fn decoded<T: Any + Send + Sync>(
        &self,
        decode: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Result<&T, &str> {
        match self
            .decoded
            .get_or_init(|| Ok(Box::new(decode(&self.json)?)))
        {
            Ok(decoded) => decoded
                .downcast_ref()
                .ok_or("the response was already decoded as another type"),
            Err(error) => Err(error),
        }
    }
}

impl From<Value> for FetchedResponse {
    fn from(json: Value) -> Self {
        Self {
            json,
            decoded: OnceLock::new(),
        }
    }
}
