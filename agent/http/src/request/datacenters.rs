//! Forwards requests for other datacenters (`dc`), and builds the errors for unreachable datacenters.
//!
//! Datacenter discovery and server selection are handled by [`RemoteDatacenters`](weft_client::datacenters).
//!
//! See the Consul HTTP API, parameter `dc`, and the Consul docs, "WAN federation".

use std::sync::Arc;

use http::request::Parts;
use serde_json::Value;
use weft_catalog::acl::ANONYMOUS_SECRET;
use weft_client::ServerClient;
use weft_cluster::{RelayBody, RelayCall, RelayTimeout, RequestRelay as _};
use weft_proto::json::JsonObject;

use super::call::ApiCall;
use super::error::ApiError;
use super::origin::RequestOrigin;
use super::query::QueryString;
use super::reply::ApiReply;
use crate::api::HttpApi;
use crate::auth::request_token::{TOKEN, sent_token};

impl HttpApi {
    /// Returns the request's target datacenter, or `None` if the target is the local datacenter. As in Consul,
    /// endpoints under `/v1/agent/` refer to this agent and ignore `dc`.
    pub(crate) fn other_datacenter<'q>(
        &self,
        path: &str,
        query: &'q QueryString,
    ) -> Option<&'q str> {
        let datacenter = query
            .get("dc")
            .filter(|_| !path.starts_with("/v1/agent/"))?;
        self.is_other(datacenter).then_some(datacenter)
    }

    fn is_other(&self, datacenter: &str) -> bool {
        !datacenter.is_empty() && !datacenter.eq_ignore_ascii_case(&self.deps.info.datacenter)
    }

    /// Forwards the request to a server in another datacenter. A server forwards directly, and a client agent forwards
    /// through a local server.
    pub(crate) async fn forward_to_datacenter(
        self: &Arc<Self>,
        datacenter: &str,
        mut head: Parts,
        body: RelayBody,
        query: &QueryString,
        origin: RequestOrigin<'_>,
    ) -> Result<ApiReply, ApiError> {
        if let Some(relay) = self.deps.relay.as_deref() {
            return self
                .forward_to_server(relay, head, body, query, origin)
                .await;
        }
        let relay = self.datacenter_relay(datacenter)?;
        self.remove_local_token(&mut head, query, origin.is_forwarded())
            .await;
        let answer = self
            .forward_to_server(&relay, head, body, query, origin)
            .await;
        self.count_remote_call(datacenter, answer)
    }

    /// Replaces a datacenter-local token with the anonymous token, as Consul does. Other datacenters cannot resolve a
    /// local token and should not see its secret. `default_token_applied` is true if the default token has already been applied
    /// to the request.
    async fn remove_local_token(
        &self,
        head: &mut Parts,
        query: &QueryString,
        default_token_applied: bool,
    ) {
        let sent = sent_token(query, &head.headers);
        let default = self
            .default_token()
            .filter(|_| sent.is_empty() && !default_token_applied);
        let resolved = self
            .deps
            .access
            .authorizer(default.as_deref().unwrap_or(sent))
            .await;
        if !resolved.is_ok_and(|caller| caller.token().is_some_and(|token| token.local)) {
            return;
        }
        head.headers.remove(http::header::AUTHORIZATION);
        head.headers
            .insert(TOKEN, http::HeaderValue::from_static(ANONYMOUS_SECRET));
        let parameters = head.uri.query().unwrap_or_default().split('&');
        let kept: Vec<_> = parameters
            .filter(|pair| !pair.starts_with("token="))
            .collect();
        if let Ok(uri) = format!("{}?{}", head.uri.path(), kept.join("&")).parse() {
            head.uri = uri;
        }
    }

    pub(crate) fn datacenter_relay(&self, datacenter: &str) -> Result<ServerClient, ApiError> {
        let all = self.deps.datacenters.as_ref();
        let relay = all.and_then(|all| all.client(datacenter));
        relay.ok_or_else(|| {
            tracing::debug!(http.dc = datacenter, "no path to datacenter");
            no_path("dc.unknown")
        })
    }

    fn count_remote_call(
        &self,
        datacenter: &str,
        answer: Result<ApiReply, ApiError>,
    ) -> Result<ApiReply, ApiError> {
        if let Some(all) = &self.deps.datacenters {
            all.count_call(answer.is_ok());
        }
        let Err(error) = &answer else {
            return answer;
        };
        if !matches!(
            &*error.reason,
            "rpc.no_servers" | "rpc.unreachable" | "rpc.unanswered"
        ) {
            return answer;
        }
        tracing::warn!(reason = "dc.unreachable", http.dc = datacenter, error = %error.text, "no server of another datacenter accepts a request");
        Err(no_path("dc.unreachable"))
    }
}

impl ApiCall {
    /// Forwards a write if its body names another datacenter. Returns `None` if the write is for the local datacenter,
    /// or if the `dc` parameter is set, which takes precedence.
    pub(crate) async fn forward_by_body(&self, body: &Value) -> Option<Result<ApiReply, ApiError>> {
        let datacenter = self.datacenter_of_body(body)?;
        Some(self.write_to(&datacenter, body).await)
    }

    /// Returns the remote datacenter named in the body of a write. Returns `None` in the same cases as
    /// [`Self::forward_by_body`].
    pub(crate) fn datacenter_of_body(&self, body: &Value) -> Option<String> {
        if self.query.has("dc") {
            return None;
        }
        let datacenter = JsonObject::root(body).and_then(|object| object.text("Datacenter"));
        // Ignore decode errors here, because the handler reports a body that is not an object.
        datacenter.ok().filter(|name| self.api.is_other(name))
    }

    /// Forwards a write with this body to another datacenter.
    pub(crate) async fn write_to(
        &self,
        datacenter: &str,
        body: &Value,
    ) -> Result<ApiReply, ApiError> {
        let relay = self.api.datacenter_relay(datacenter)?;
        let origin = RequestOrigin {
            client: self.client_address(),
            forwarded_by: self.forwarding_node(),
        };
        let mut head = self
            .api
            .forwarded_head(self.head.clone(), &self.query, origin);
        head.headers.remove(http::header::CONTENT_LENGTH);
        self.api
            .remove_local_token(&mut head, &self.query, true)
            .await;
        let call = RelayCall {
            head,
            body: RelayBody::Whole(body.to_string().into()),
            limit: RelayTimeout::Ordinary,
        };
        let answer = relay.relay(call).await;
        let answer = answer.map(ApiReply::relayed).map_err(ApiError::from);
        self.api.count_remote_call(datacenter, answer)
    }
}

fn no_path(reason: &'static str) -> ApiError {
    ApiError::internal(reason, "No path to datacenter")
}
