//! OpenID Connect provider metadata: the provider's endpoints and supported client authentication methods.
//!
//! Endpoint URLs are validated by [`crate::provider::ProviderAddress`].
//!
//! See OpenID Connect Discovery 1.0 §3.

use serde::Deserialize;

/// The subset of the provider's metadata that is needed for logins.
#[derive(Debug, Deserialize)]
pub(crate) struct ProviderMetadata {
    pub(crate) issuer: String,
    pub(crate) jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl ProviderMetadata {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(json).map_err(|error| {
            format!("it is not the metadata of an OpenID Connect provider: {error}")
        })
    }

    /// Returns `true` if the client secret must be sent in the form body because the provider does not support HTTP
    /// Basic authentication. A provider that lists no methods is required to support Basic.
    pub(crate) fn wants_secret_in_form(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_ref();
        methods.is_some_and(|methods| {
            let has = |name: &str| methods.iter().any(|method| method == name);
            has("client_secret_post") && !has("client_secret_basic")
        })
    }
}
