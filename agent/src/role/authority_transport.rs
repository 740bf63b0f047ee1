//! HTTP transport that servers use to reach public certificate authorities. It does not cache connections or responses.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient as _};
use weft_server::AcmeTransport;

/// Sends the leader's ACME requests using the same HTTP client as for other external providers.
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
