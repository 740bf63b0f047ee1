//! Sends certificate requests to the CA. Servers call the CA directly, and client agents use a server's HTTP API.

use std::sync::Arc;

use bytes::Bytes;
use http::header::HeaderName;
use http_body_util::BodyExt as _;
use prost::Message as _;
use weft_acl::AccessControl;
use weft_cluster::{
    ClusterOperator, RelayBody, RelayCall, RelayTimeout, RelayedBody, RequestRelay,
};
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as CaResult;

use super::authorization::check_service_write;
use super::leaf::LeafError;

/// HTTP header with the agent's wall clock in Unix milliseconds. The CA refuses to sign if the clock is far off.
pub const CLOCK_HEADER: HeaderName = HeaderName::from_static("x-weft-clock");

/// HTTP header with the secret of an ACL token.
const TOKEN_HEADER: HeaderName = HeaderName::from_static("x-consul-token");

/// Maximum response size. A response contains a short certificate chain and, for gateways, up to a thousand private
/// keys.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The method used to reach the CA.
pub(super) enum CaAccess {
    /// Call the CA directly. Used if this agent is a server.
    Local(Arc<dyn ClusterOperator>),
    /// Call the CA through the HTTP API of a server.
    Relay(Arc<dyn RequestRelay>),
}

pub(super) struct LeafSigner {
    pub(super) ca_access: CaAccess,
    pub(super) access: AccessControl,
    pub(super) node_name: String,
    /// The cluster's DNS domains.
    pub(super) dns_domains: Vec<String>,
    pub(super) clock: Arc<dyn Clock>,
}

impl LeafSigner {
    /// Sends `csr` to the CA for signing. `token` is the secret of an ACL token with write access to the service, or
    /// empty for anonymous access.
    pub(super) async fn sign(
        &self,
        service: &str,
        token: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        match &self.ca_access {
            CaAccess::Relay(relay) => self.sign_remotely(&**relay, service, token, csr).await,
            CaAccess::Local(operator) => {
                // Check the permission here. For relayed requests, the server's HTTP API performs this check.
                check_service_write(&self.access, service, token).await?;
                self.sign_locally(&**operator, service, csr).await
            }
        }
    }

    /// Requests a signed certificate for this client agent's own listeners. `token` must have write access to the node.
    pub(super) async fn sign_agent(
        &self,
        names: &[String],
        token: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        let CaAccess::Relay(relay) = &self.ca_access else {
            return Err(LeafError::Unreachable(
                "a server has its own certificate".to_owned(),
            ));
        };
        let path = format!(
            "/v1/internal/connect/ca/agent/{}?names={}",
            escaped(&self.node_name),
            escaped(&names.join(","))
        );
        let answer = self.put(&**relay, path, token, csr).await?;
        v1::CaLeaf::decode(answer).map_err(|why| LeafError::Unreachable(why.to_string()))
    }

    async fn sign_remotely(
        &self,
        relay: &dyn RequestRelay,
        service: &str,
        token: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        let path = format!("/v1/internal/connect/ca/sign/{}", escaped(service));
        let answer = self.put(relay, path, token, csr).await?;
        v1::CaLeaf::decode(answer).map_err(|why| LeafError::Unreachable(why.to_string()))
    }

    /// Fetches the private key of an `acme-certificate`, encrypted for `public_key`. As in [`Self::sign`], `token`
    /// needs write access to the gateway's service.
    pub(super) async fn certificate_key(
        &self,
        gateway: &str,
        certificate: &str,
        token: &str,
        public_key: &[u8],
    ) -> Result<v1::CaSealedCertificateKey, LeafError> {
        let relay = match &self.ca_access {
            CaAccess::Relay(relay) => relay,
            CaAccess::Local(operator) => {
                check_service_write(&self.access, gateway, token).await?;
                let op = v1::ca_request::Op::CertificateKey(v1::CaCertificateKey {
                    certificate: certificate.to_owned(),
                    gateway: gateway.to_owned(),
                    public_key: Bytes::copy_from_slice(public_key),
                    caller: self.node_name.clone(),
                });
                return match call(&**operator, op).await? {
                    CaResult::CertificateKey(key) => Ok(key),
                    _ => Err(unexpected_reply()),
                };
            }
        };
        let path = format!(
            "/v1/internal/connect/ca/key/{}?certificate={}",
            escaped(gateway),
            escaped(certificate)
        );
        let answer = self.put(&**relay, path, token, public_key.to_vec()).await?;
        v1::CaSealedCertificateKey::decode(answer)
            .map_err(|why| LeafError::Unreachable(why.to_string()))
    }

    /// Sends a request to the HTTP API of a server, and returns the body of its response.
    async fn put(
        &self,
        relay: &dyn RequestRelay,
        path: String,
        token: &str,
        body: Vec<u8>,
    ) -> Result<Bytes, LeafError> {
        let unreachable = |why: String| LeafError::Unreachable(why);
        let mut request = http::Request::put(path)
            .header(http::header::CONTENT_LENGTH, body.len())
            .header(weft_cluster::NODE_HEADER, &self.node_name)
            .header(CLOCK_HEADER, self.clock.wall().get());
        if !token.is_empty() {
            request = request.header(TOKEN_HEADER, token);
        }
        let (head, ()) = request
            .body(())
            .map_err(|why| unreachable(why.to_string()))?
            .into_parts();
        let call = RelayCall {
            head,
            body: RelayBody::Whole(Bytes::from(body)),
            limit: RelayTimeout::Ordinary,
        };
        let answer = relay.relay(call).await;
        read(answer.map_err(|why| unreachable(why.to_string()))?).await
    }

    async fn sign_locally(
        &self,
        operator: &dyn ClusterOperator,
        service: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        let op = v1::ca_request::Op::Sign(v1::CaSign {
            service: service.to_owned(),
            csr: csr.into(),
            caller: self.node_name.clone(),
            dns_domains: self.dns_domains.clone(),
        });
        match call(operator, op).await? {
            CaResult::Leaf(leaf) => Ok(leaf),
            _ => Err(unexpected_reply()),
        }
    }
}

/// Calls the CA directly. Only available if this agent is a server.
async fn call(
    operator: &dyn ClusterOperator,
    op: v1::ca_request::Op,
) -> Result<CaResult, LeafError> {
    let reply = operator.ca(op).await;
    let reply = reply.map_err(|why| LeafError::Unreachable(why.to_string()))?;
    match reply.result {
        Some(CaResult::Refusal(refusal)) => Err(LeafError::Refused {
            status: if refusal.invalid {
                400
            } else if refusal.reason.starts_with("ca.csr.") {
                429
            } else {
                500
            },
            reason: refusal.reason,
            text: refusal.message,
        }),
        Some(result) => Ok(result),
        None => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> LeafError {
    LeafError::Unreachable("the CA's reply was empty".to_owned())
}

async fn read(answer: http::Response<RelayedBody>) -> Result<Bytes, LeafError> {
    let unreachable = |why: String| LeafError::Unreachable(why);
    let (head, body) = answer.into_parts();
    let body = http_body_util::Limited::new(body, RESPONSE_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|why| unreachable(why.to_string()))?.to_bytes();
    if !head.status.is_success() {
        let reason = head
            .headers
            .get("x-weft-reason")
            .and_then(|reason| reason.to_str().ok());
        return Err(LeafError::Refused {
            status: head.status.as_u16(),
            reason: reason.unwrap_or("leaf.refused").to_owned(),
            text: String::from_utf8_lossy(&body).into_owned(),
        });
    }
    Ok(body)
}

fn escaped(service: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    service
        .bytes()
        .map(|byte| {
            if plain(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}
