//! Builds the mesh CA settings from the `connect` section.

use serde_json::{Map, Value};
use weft_identity::Secret;

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::raw::RawConnect;

impl ConfigBuilder<'_> {
    /// Returns `connect.ca_config` as JSON, or `None` if it is not set. The server validates its keys later.
    pub(super) fn mesh_ca(&mut self, connect: &RawConnect) -> Option<Secret<String>> {
        let provider = connect.ca_provider.as_deref();
        if let Some(other) = provider.filter(|name| !matches!(*name, "" | "consul" | "vault")) {
            let message = format!("connect.ca_provider {other:?} is not supported");
            let hint = "the supported providers are \"vault\" and \"consul\", the built-in CA, which can use your own root certificate and key (root_cert and private_key in connect.ca_config)";
            self.problem(
                ProblemCode::BadValue,
                "connect.ca_provider",
                message,
                Some(hint),
            );
        }
        let mut settings = Map::new();
        match &connect.ca_config {
            Some(Value::Object(members)) => settings.clone_from(members),
            // HCL reads a block as a list of objects.
            Some(Value::Array(blocks)) => {
                let members = blocks.iter().filter_map(Value::as_object).flatten();
                settings.extend(members.map(|(name, value)| (name.clone(), value.clone())));
            }
            _ => {}
        }
        if let Some(provider) = provider.filter(|name| !name.is_empty()) {
            settings.insert("Provider".to_owned(), provider.into());
        }
        (!settings.is_empty()).then(|| Secret::new(Value::Object(settings).to_string()))
    }
}
