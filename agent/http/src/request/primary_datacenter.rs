//! Forwards writes to globally shared data from a secondary datacenter to the primary datacenter.
//!
//! The primary datacenter checks the permissions of the request's token, and its response is returned unchanged.
//!
//! See the Consul docs, `primary_datacenter`, and the Consul HTTP API, "ACLs" and "Config".

use bytes::{Bytes, BytesMut};
use http::header::HeaderValue;
use http::request::Parts;
use http::{HeaderMap, Uri};

use serde_json::Value;
use weft_catalog::acl::secret_hash;
use weft_catalog::config_entry::Kind;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::{RelayBody, RelayCall, RelayTimeout, RequestRelay};
use weft_proto::json::{JsonObject, decode};

use super::call::ApiCall;
use super::error::ApiError;
use super::origin::RequestOrigin;
use super::primary_revocation::ORIGIN_DATACENTER;
use super::query::{QueryString, percent_decode};
use super::relay::{add_default_token, forwarded_head};
use super::reply::ApiReply;
use crate::api::HttpApi;
use crate::auth::request_token::sent_token;
use crate::endpoints::config::proxy_wait::requested_wait;
use crate::route::ApiRoute;
use crate::transport::body_timeout::PacedBody;

/// Paths for which all writes are forwarded to the primary datacenter.
const SHARED: [&str; 19] = [
    "/v1/acl/bootstrap",
    "/v1/acl/policy",
    "/v1/acl/policy/",
    "/v1/acl/role",
    "/v1/acl/role/",
    "/v1/canary/abort/",
    "/v1/canary/pause/",
    "/v1/canary/promote/",
    "/v1/canary/resume/",
    "/v1/canary/start/",
    "/v1/connect/ca/configuration",
    "/v1/connect/intentions",
    "/v1/connect/intentions/",
    "/v1/connect/intentions/exact",
    "/v1/namespace",
    "/v1/namespace/",
    "/v1/operator/ca/cut-off/",
    "/v1/operator/ca/retire/",
    "/v1/operator/ca/rotate",
];
/// Paths for which only some writes are forwarded to the primary datacenter, depending on the body or on local state.
const PARTLY_SHARED: [&str; 13] = [
    "/v1/acl/auth-method",
    "/v1/acl/auth-method/",
    "/v1/acl/binding-rule",
    "/v1/acl/binding-rule/",
    "/v1/acl/login",
    "/v1/acl/logout",
    "/v1/acl/oidc/auth-url",
    "/v1/acl/oidc/callback",
    "/v1/acl/token",
    "/v1/acl/token/",
    "/v1/config",
    "/v1/config/",
    "/v1/txn/config",
];

/// Result of trying to forward a request for data that another cluster may own.
pub(crate) enum ForwardOutcome {
    /// The request was forwarded, and this is the other cluster's response.
    Answered(ApiReply),
    /// The request must be handled locally. Contains the request body.
    BelongsHere(RelayBody),
}

impl HttpApi {
    /// Forwards a non-GET request to the primary datacenter if the request modifies data shared by all datacenters.
    pub(crate) async fn forward_to_primary(
        &self,
        primary: &dyn RequestRelay,
        route: &ApiRoute,
        head: &Parts,
        body: RelayBody,
        query: &QueryString,
        origin: RequestOrigin<'_>,
    ) -> Result<ForwardOutcome, ApiError> {
        let is_partly_shared = PARTLY_SHARED.contains(&route.path);
        if !is_partly_shared && !SHARED.contains(&route.path) {
            return Ok(ForwardOutcome::BelongsHere(body));
        }
        let body = self.read_whole(body, self.limits().max_body_bytes).await?;
        if is_partly_shared {
            let name = percent_decode(route.raw_name(head.uri.path()).as_bytes());
            let name = name.unwrap_or_default();
            let name = String::from_utf8_lossy(&name);
            // Ignore parse errors here, because the handler rejects an invalid body.
            let content = decode::parse(&body).unwrap_or_default();
            let change = RequestedChange {
                path: route.path,
                name: &name,
                body: &content,
                token: sent_token(query, &head.headers),
            };
            if !change.is_shared(&self.deps.backend.state()) {
                return Ok(ForwardOutcome::BelongsHere(RelayBody::Whole(body)));
            }
        }
        let info = &self.deps.info;
        if origin_datacenter(&head.headers).is_some() {
            return Err(self.not_primary());
        }
        let limit = match requested_wait(query)? {
            Some(wait) => RelayTimeout::Blocking(wait),
            None => RelayTimeout::Ordinary,
        };
        let mut head = forwarded_head(head.clone(), origin.client, &info.node_name);
        head.uri = without_datacenter(&head.uri);
        if let Ok(datacenter) = HeaderValue::from_str(&info.datacenter) {
            head.headers.insert(ORIGIN_DATACENTER, datacenter);
        }
        // If the request was forwarded, the forwarding agent has already added its own default token.
        let has_token = origin.is_forwarded() || !sent_token(query, &head.headers).is_empty();
        if let Some(token) = self.default_token().filter(|_| !has_token) {
            add_default_token(&mut head.headers, &token);
        }
        let body = RelayBody::Whole(body);
        let answer = primary.relay(RelayCall { head, body, limit }).await;
        let answer = answer.map_err(|why| {
            let mut failure = ApiError::from(why);
            let text = format!(
                "this change has to be made in the primary datacenter {:?}, which does not \
                 respond: {}; if there is none, set primary_datacenter = {:?}",
                info.primary_datacenter, failure.text, info.datacenter
            );
            failure.text = text.into();
            failure
        })?;
        Ok(ForwardOutcome::Answered(ApiReply::relayed(answer)))
    }

    /// Builds the error for a request from a datacenter that mistakes this secondary datacenter for the primary.
    pub(crate) fn not_primary(&self) -> ApiError {
        let text = format!(
            "{:?} is not the primary datacenter: set the same primary_datacenter everywhere",
            self.deps.info.datacenter
        );
        ApiError::internal("dc.primary", text)
    }

    /// Reads a body of at most `max` bytes. For use before an [`ApiCall`] has been created.
    pub(crate) async fn read_whole(&self, body: RelayBody, max: u64) -> Result<Bytes, ApiError> {
        let body = match body {
            RelayBody::Whole(whole) => return Ok(whole),
            RelayBody::Streamed(body) => body,
        };
        let limits = self.limits();
        let mut body = PacedBody::new(body, self.deps.clock.clone(), limits.stall_timeout);
        let mut whole = BytesMut::new();
        while let Some(piece) = body.next().await {
            whole.extend_from_slice(&piece?);
            let size = whole.len() as u64;
            if size > max {
                body.discard().await;
                let setting = "limits.http_max_request_body_size";
                return Err(ApiError::too_large(size, max, setting));
            }
        }
        Ok(whole.freeze())
    }
}

impl ApiCall {
    /// Returns the secondary datacenter that forwarded this request, if any.
    pub(crate) fn origin_datacenter(&self) -> Option<&str> {
        origin_datacenter(&self.head.headers)
    }
}

/// Removes the `dc` parameter from `uri`, because that parameter would route the request back to this datacenter.
fn without_datacenter(uri: &Uri) -> Uri {
    let is_other = |pair: &&str| pair.split('=').next() != Some("dc");
    let pairs: Vec<_> = uri
        .query()
        .into_iter()
        .flat_map(|query| query.split('&'))
        .collect();
    let others: Vec<_> = pairs.iter().copied().filter(is_other).collect();
    if others.len() == pairs.len() {
        return uri.clone();
    }
    let path = format!("{}?{}", uri.path(), others.join("&"));
    // Parsing cannot fail, because the string consists of parts of a valid URI.
    path.parse().unwrap_or_else(|_| uri.clone())
}

fn origin_datacenter(headers: &HeaderMap) -> Option<&str> {
    headers.get(ORIGIN_DATACENTER)?.to_str().ok()
}

/// A write request to one of the paths in [`PARTLY_SHARED`].
struct RequestedChange<'a> {
    path: &'static str,
    /// The name in the path.
    name: &'a str,
    body: &'a Value,
    /// Secret of the request's token.
    token: &'a str,
}

impl RequestedChange<'_> {
    /// Returns `true` if the request modifies data shared by all datacenters. Records that do not exist locally are
    /// assumed to belong to the primary datacenter.
    fn is_shared(&self, state: &CatalogState) -> bool {
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let body = JsonObject::root(self.body).ok();
        let text = |field: &str| {
            let text = body.as_ref().and_then(|body| body.text(field).ok());
            text.unwrap_or_default()
        };
        let is_shared_kind = |kind: &str| Kind::parse(kind).map_or(true, Kind::is_shared);
        let is_local_method = |name: &str| {
            let method = reader.acl_auth_method(name).rows;
            method.is_some_and(|method| method.token_locality != "global")
        };
        match self.path {
            "/v1/config" => is_shared_kind(&text("Kind")),
            "/v1/txn/config" => self.body.as_array().into_iter().flatten().any(|operation| {
                let entry = JsonObject::root(&operation["Entry"]).ok();
                is_shared_kind(
                    &entry
                        .and_then(|entry| entry.text("Kind").ok())
                        .unwrap_or_default(),
                )
            }),
            "/v1/config/" => is_shared_kind(self.name.split('/').next().unwrap_or_default()),
            "/v1/acl/token/" if !self.name.is_empty() => {
                let accessor = self.name.split('/').next().unwrap_or_default();
                let token = reader.acl_token(accessor).rows;
                token.is_none_or(|token| !token.local)
            }
            "/v1/acl/token" | "/v1/acl/token/" => {
                let is_local = body.as_ref().and_then(|body| body.flag("Local").ok());
                !is_local.unwrap_or_default()
            }
            "/v1/acl/logout" => {
                let token = reader.acl_token_by_hash(&secret_hash(self.token)).rows;
                token.is_none_or(|token| !token.local)
            }
            "/v1/acl/auth-method" | "/v1/acl/auth-method/" => {
                let name = match self.name {
                    "" => text("Name"),
                    name => name.to_owned(),
                };
                // A new auth method issues local tokens unless `TokenLocality` is `global`.
                let is_known = reader.acl_auth_method(&name).rows.is_some();
                text("TokenLocality") == "global" || (is_known && !is_local_method(&name))
            }
            "/v1/acl/binding-rule/" if !self.name.is_empty() => {
                let rule = reader.acl_binding_rule(self.name).rows;
                rule.is_none_or(|rule| !is_local_method(&rule.auth_method))
            }
            // The remaining paths are binding rules and logins, which follow the locality of their auth method.
            _ => !is_local_method(&text("AuthMethod")),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_shared_path_has_write_route() {
        for path in SHARED.iter().chain(&PARTLY_SHARED) {
            let mut routes = crate::routes();
            let found = routes.any(|route| route.path == *path && route.method != Method::GET);
            assert!(found, "{path}");
        }
    }

    #[test]
    fn dc_parameter_is_removed_before_forwarding_to_primary() {
        for (uri, expected) in [
            ("/v1/config?dc=dc2&cas=3", "/v1/config?cas=3"),
            ("/v1/config?dc=dc2", "/v1/config?"),
            ("/v1/config?cas=3", "/v1/config?cas=3"),
            ("/v1/config", "/v1/config"),
        ] {
            let shown = without_datacenter(&uri.parse().unwrap()).to_string();
            assert_eq!(shown, expected);
        }
    }

    #[test]
    fn changes_are_classified_as_shared_or_local() {
        let state = CatalogState::default();
        for (path, name, body, is_shared) in [
            ("/v1/config", "", json!({"Kind": "service-defaults"}), true),
            (
                "/v1/config",
                "",
                json!({"kind": "exported-services"}),
                false,
            ),
            ("/v1/config/", "inline-certificate/shop", json!({}), false),
            ("/v1/config/", "mesh/mesh", json!({}), true),
            ("/v1/acl/token", "", json!({"Local": true}), false),
            ("/v1/acl/token", "", json!({}), true),
            ("/v1/acl/token/", "unknown", json!({"Local": true}), true),
            ("/v1/acl/auth-method", "", json!({"Name": "ci"}), false),
            (
                "/v1/acl/auth-method",
                "",
                json!({"Name": "ci", "TokenLocality": "global"}),
                true,
            ),
            ("/v1/acl/login", "", json!({"AuthMethod": "ci"}), true),
        ] {
            let change = RequestedChange {
                path,
                name,
                body: &body,
                token: "",
            };
            assert_eq!(change.is_shared(&state), is_shared, "{path} {name} {body}");
        }
    }
}
