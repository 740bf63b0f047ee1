//! Propagates the revocation of a machine from a secondary datacenter to the primary datacenter.
//!
//! All other datacenters replicate certificate cut-offs and global tokens from the primary. Both requests in this
//! module are idempotent.

use bytes::Bytes;
use http::request::Builder;
use http::{HeaderName, Request, StatusCode};
use weft_cluster::{NODE_HEADER, RelayBody, RelayCall, RelayTimeout, RequestRelay};

use super::query::percent_encode;
use crate::auth::request_token::TOKEN;

/// Header that names the datacenter that forwarded a write to the primary datacenter.
pub(super) const ORIGIN_DATACENTER: HeaderName =
    HeaderName::from_static("x-weft-origin-datacenter");
/// Header with the certificate cut-off time in Unix milliseconds. A primary datacenter that runs an older version
/// ignores the header and uses its own clock.
pub(crate) const CUT_OFF_TIME: HeaderName = HeaderName::from_static("x-weft-cut-off-time");
/// Maximum size of an error message from the primary datacenter.
const ERROR_BYTES_MAX: usize = 4_096;

/// Sends revocation requests to the primary datacenter. Errors are human-readable messages for the operator.
pub struct PrimaryRevocation<'a> {
    pub primary: &'a dyn RequestRelay,
    /// Node name of this server.
    pub node: &'a str,
    /// Secret of a token with `operator:write` and `acl:write` in the primary datacenter.
    pub token: &'a str,
}

impl PrimaryRevocation<'_> {
    /// Revokes the leaf certificates issued to `service` in `datacenter` up to `time_millis`, or up to now if
    /// `time_millis` is 0.
    ///
    /// # Errors
    ///
    /// Fails if the primary datacenter is unreachable or rejects the request.
    pub async fn cut_off(
        &self,
        datacenter: &str,
        service: &str,
        time_millis: u64,
    ) -> Result<(), String> {
        let path = format!("/v1/operator/ca/cut-off/{}", percent_encode(service, true));
        let request = Request::put(path)
            .header(ORIGIN_DATACENTER, datacenter)
            .header(CUT_OFF_TIME, time_millis);
        self.send(request, &[StatusCode::OK]).await
    }

    /// Deletes a global token.
    ///
    /// # Errors
    ///
    /// Fails if the primary datacenter is unreachable or rejects the request.
    pub async fn delete_token(&self, accessor_id: &str) -> Result<(), String> {
        let request = Request::delete(format!("/v1/acl/token/{accessor_id}"));
        self.send(request, &[StatusCode::OK, StatusCode::NOT_FOUND])
            .await
    }

    async fn send(&self, mut request: Builder, accepted: &[StatusCode]) -> Result<(), String> {
        if !self.token.is_empty() {
            request = request.header(TOKEN, self.token);
        }
        let (head, ()) = request
            .header(NODE_HEADER, self.node)
            .body(())
            .map_err(|why| why.to_string())?
            .into_parts();
        let call = RelayCall {
            head,
            body: RelayBody::Whole(Bytes::new()),
            limit: RelayTimeout::Ordinary,
        };
        let response = self
            .primary
            .relay(call)
            .await
            .map_err(|why| why.to_string())?;
        let status = response.status();
        if accepted.contains(&status) {
            return Ok(());
        }
        let body = weft_outbound::read_body(response.into_body(), ERROR_BYTES_MAX).await;
        let body = body.unwrap_or_default();
        Err(format!(
            "{}: {}",
            status.as_u16(),
            String::from_utf8_lossy(&body).trim()
        ))
    }
}
