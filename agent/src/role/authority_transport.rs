//! How the server role reaches public certificate authorities.
//!
//! Owns: nothing but the choice of the HTTP client. Never: keeps a connection or a response.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient as _};
use weft_server::AcmeTransport;

/// Sends the leader's requests with the HTTP client that the agent uses for other providers.
pub(crate) struct AuthorityTransport(HttpProviderClient);

impl Default for AuthorityTransport {
    fn default() -> Self {
        Self(HttpProviderClient(AddressPolicy::ConfigEntries))
    }
}

#[async_trait]
impl AcmeTransport for AuthorityTransport {
    async fn send(
        &self,
        request: Request<Bytes>,
        ca_certificates: &str,
    ) -> Result<Response<Bytes>, String> {
        self.0.send(request, ca_certificates).await
    }
}
