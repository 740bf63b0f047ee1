//! Rejects the client certificate of a revoked machine on the HTTPS and gRPC ports.
//!
//! Only the servers in the machine's datacenter store the revocation, so other agents query those servers. If the
//! servers do not respond, only certificates that are already known to be revoked are rejected. This fails open because
//! the API must keep working during an outage, and requests still need an ACL token.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use rustls::pki_types::CertificateDer;
use weft_catalog::revocation::MachineCertificate;
use weft_catalog::{CatalogState, TableTopic};
use weft_cluster::{NODE_HEADER, RelayBody, RelayCall, RelayTimeout, RequestRelay};
use weft_identity::CertificateFields;

use crate::api::HttpApi;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::query::percent_encode;
use crate::request::reply::ApiReply;

/// Timeout for the revocation query to the servers. On timeout, the connection is served.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between revocation queries for an open connection.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);

impl HttpApi {
    /// Extracts the machine identity from a client certificate. Returns `None` if the certificate was not issued for a
    /// join token and therefore identifies no machine.
    pub(super) fn machine_certificate(
        &self,
        der: &CertificateDer<'_>,
    ) -> Option<MachineCertificate> {
        let fields = CertificateFields::read(der)?;
        let (node, datacenter) = fields.agent_node(&self.deps.info.domain)?;
        Some(MachineCertificate::new(
            node,
            datacenter,
            &fields.key_hash,
            &fields.grant,
        ))
    }

    pub(super) async fn is_revoked(&self, certificate: &MachineCertificate) -> bool {
        if self.has_record_of(certificate) {
            return is_refused(&self.deps.backend.state(), certificate);
        }
        let status = tokio::time::timeout(QUERY_TIMEOUT, self.query_servers(certificate)).await;
        self.refused_certificates
            .update(&certificate.key_hash, status.ok().flatten())
    }

    pub(super) async fn until_revoked(&self, certificate: &MachineCertificate) {
        if self.has_record_of(certificate) {
            let is_revoked = |state: &CatalogState| is_refused(state, certificate);
            return self.until(TableTopic::Operator, is_revoked).await;
        }
        loop {
            tokio::time::sleep(QUERY_INTERVAL).await;
            if self.is_revoked(certificate).await {
                return;
            }
        }
    }

    fn has_record_of(&self, certificate: &MachineCertificate) -> bool {
        let datacenter = &self.deps.info.datacenter;
        self.deps.relay.is_none() && certificate.datacenter.eq_ignore_ascii_case(datacenter)
    }

    async fn query_servers(&self, certificate: &MachineCertificate) -> Option<StatusCode> {
        let path = format!(
            "/v1/internal/machine-certificate/{}?key={}&joined={}&dc={}",
            percent_encode(&certificate.node, false),
            hex::encode(&certificate.key_hash),
            certificate.joined_millis,
            percent_encode(&certificate.datacenter, false)
        );
        let request = Request::get(path).header(NODE_HEADER, &self.deps.info.node_name);
        let call = RelayCall {
            head: request.body(()).ok()?.into_parts().0,
            body: RelayBody::Whole(Bytes::new()),
            limit: RelayTimeout::Ordinary,
        };
        let response = match &self.deps.relay {
            Some(relay) => relay.relay(call).await,
            None => {
                self.datacenter_relay(&certificate.datacenter)
                    .ok()?
                    .relay(call)
                    .await
            }
        };
        Some(response.ok()?.status())
    }
}

/// Handles `GET /v1/internal/machine-certificate/:node`. Responds with 410 if the certificate was revoked or replaced.
pub(crate) async fn status(call: ApiCall) -> Result<ApiReply, ApiError> {
    let key_hash = call
        .query
        .get("key")
        .and_then(|text| hex::decode(text).ok());
    let joined_millis = call.query.get("joined").and_then(|text| text.parse().ok());
    let (Some(key_hash), Some(joined_millis)) = (key_hash, joined_millis) else {
        let text = "key must be the hash of a public key in hexadecimal, and joined a number";
        return Err(ApiError::bad_request("revoke.node", text));
    };
    let certificate = MachineCertificate {
        node: call.required_name("Missing node name")?,
        datacenter: call.api.deps.info.datacenter.clone(),
        key_hash,
        joined_millis,
    };
    if is_refused(&call.api.deps.backend.state(), &certificate) {
        return Err(ApiError::new(
            StatusCode::GONE,
            "rpc.revoked",
            "this machine was revoked or replaced",
        ));
    }
    Ok(ApiReply::empty())
}

fn is_refused(state: &CatalogState, certificate: &MachineCertificate) -> bool {
    state
        .certificate_refusal(
            &certificate.node,
            &certificate.key_hash,
            certificate.joined_millis,
        )
        .is_some()
}
