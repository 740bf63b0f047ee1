//! Extracts and resolves the ACL token of a request.
//!
//! Falls back to the agent's default token if the request has no token, and builds the errors for unusable tokens.
//! Tokens are never logged or returned to a client.
//!
//! See the Consul HTTP API docs, "Authentication".

use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use weft_acl::{TokenError, TokenSlot};
use weft_catalog::acl::Authorizer;

use crate::api::HttpApi;
use crate::request::error::ApiError;
use crate::request::origin::RequestOrigin;
use crate::request::query::QueryString;
use crate::route::{ApiRoute, RequiredPermission};

/// Request header that contains the ACL token.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// Header that marks a forwarded request to which the agent added its default token, because the client sent no token.
/// It only affects error messages.
pub(crate) const DEFAULT_TOKEN_ADDED: HeaderName = HeaderName::from_static("x-weft-default-token");
/// Placeholder for a token that is not valid UTF-8. It matches no real token, so the request is rejected instead of
/// being treated as anonymous.
const INVALID_UTF8_TOKEN: &str = "\u{fffd}";

/// The resolved identity and permissions of a request's caller.
pub(crate) struct RequestCaller {
    pub(crate) authorizer: Arc<dyn Authorizer>,
    /// This agent's default token. Set only if the request has no token.
    pub(crate) default_token: Option<Arc<str>>,
    /// True if the client sent no token, so the default token of this agent or of the forwarding agent is used.
    pub(crate) uses_default: bool,
    /// Index of the ACL tables just before the token was resolved. `None` on client agents or if ACLs are disabled.
    pub(crate) acl_index: Option<u64>,
}

/// Returns the token that the client sent, or an empty string if there is no token. The query parameter takes
/// precedence over the headers.
pub(crate) fn sent_token<'r>(query: &'r QueryString, headers: &'r HeaderMap) -> &'r str {
    let text = |name: HeaderName| {
        let value = headers.get(name)?;
        Some(std::str::from_utf8(value.as_bytes()).unwrap_or(INVALID_UTF8_TOKEN))
    };
    let given = |token: &&str| !token.is_empty();
    let parameter = query.get("token").filter(given);
    let header = || text(TOKEN).filter(given);
    let bearer = || text(AUTHORIZATION).and_then(bearer_token).filter(given);
    parameter.or_else(header).or_else(bearer).unwrap_or("")
}

/// Extracts the token from `Authorization: Bearer <token>` (RFC 6750 §2.1).
fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, rest) = authorization.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| rest.split_whitespace().next().unwrap_or(""))
}

/// The routes that `weft run` and `weft services` need.
const REGISTRATION_ROUTES: [&str; 7] = [
    "/v1/namespaces",
    "/v1/agent/service/register",
    "/v1/agent/service/deregister/",
    "/v1/agent/service/heartbeat/",
    "/v1/agent/service/maintenance/",
    "/v1/agent/service/update/",
    "/v1/agent/health/service/id/",
];

impl HttpApi {
    /// Resolves the token of a request that is handled locally.
    ///
    /// A request without a token uses this agent's default token. Forwarded requests are an exception, because the
    /// forwarding agent has already added its default token.
    pub(crate) async fn resolve_caller(
        &self,
        route: &ApiRoute,
        query: &QueryString,
        headers: &HeaderMap,
        origin: RequestOrigin<'_>,
    ) -> Result<RequestCaller, ApiError> {
        if !self.deps.access.is_enabled() {
            return Ok(RequestCaller {
                authorizer: Arc::clone(&self.all_allowed),
                default_token: None,
                uses_default: false,
                acl_index: None,
            });
        }
        let acl_index = self.deps.access.acl_index();
        let sent = sent_token(query, headers);
        let default_token = if sent.is_empty() && !origin.is_forwarded() {
            self.default_token()
                .or_else(|| self.machine_token(route.path, headers, origin.client))
        } else {
            None
        };
        let uses_default = default_token.is_some()
            || (origin.is_forwarded() && headers.contains_key(DEFAULT_TOKEN_ADDED));
        let secret = default_token.as_deref().unwrap_or(sent);
        let authorizer = match route.permission {
            // Public ACL endpoints may need the caller's token, but ignore resolution errors so that login works with
            // an expired token. Other public endpoints skip token resolution so that they never wait for a server.
            RequiredPermission::Public(_) if route.path.contains("/acl/") => {
                let resolved = self.deps.access.authorizer(secret).await;
                resolved.unwrap_or_else(|_| Arc::clone(&self.nothing_allowed))
            }
            RequiredPermission::Public(_) => Arc::clone(&self.nothing_allowed),
            _ => self.resolve_token(secret, uses_default).await?,
        };
        Ok(RequestCaller {
            authorizer,
            default_token,
            uses_default,
            acl_index,
        })
    }

    /// Returns this agent's default token, or `None` if no default token is set.
    pub(crate) fn default_token(&self) -> Option<Arc<str>> {
        let token = self.deps.access.token(TokenSlot::Default);
        (!token.is_empty()).then_some(token)
    }

    /// Returns the fallback token for a local program that registers a service without a token
    /// (`acl.local_registration`). It is only used for the registration routes, so such a program cannot obtain private
    /// keys.
    pub(crate) fn machine_token(
        &self,
        path: &str,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Option<Arc<str>> {
        if !REGISTRATION_ROUTES.contains(&path) {
            return None;
        }
        // A local reverse proxy may relay requests from remote clients, so proxied requests do not count as local.
        let is_relayed = ["forwarded", "x-forwarded-for", "x-real-ip"]
            .iter()
            .any(|name| headers.contains_key(*name));
        let is_local =
            client.is_none_or(|address| address.to_canonical().is_loopback()) && !is_relayed;
        let token = self
            .deps
            .access
            .token(TokenSlot::ConfigFileServiceRegistration);
        let is_shared =
            self.config.local_registration || self.deps.access.is_shared_machine_token(&token);
        (is_local && is_shared && !token.is_empty()).then_some(token)
    }

    /// Resolves a token secret to an authorizer. `is_default` is true if the secret is a default token and was not sent
    /// by the client.
    pub(crate) async fn resolve_token(
        &self,
        secret: &str,
        is_default: bool,
    ) -> Result<Arc<dyn Authorizer>, ApiError> {
        let resolved = self.deps.access.authorizer(secret).await;
        resolved.map_err(|error| match error {
            TokenError::Unknown => self.unknown_token(is_default),
            unavailable => ApiError::internal("acl.unavailable", unavailable.to_string()),
        })
    }

    fn unknown_token(&self, is_default: bool) -> ApiError {
        // Only servers can detect a missing bootstrap, because client agents do not store the ACL tables.
        let can_bootstrap =
            self.deps.info.server && self.deps.backend.state().acl_bootstrap_index() == 0;
        let text = if can_bootstrap {
            "ACL system must be bootstrapped before making any requests that require authorization: ACL not found"
        } else if is_default {
            "ACL not found: the request has no token, and the agent's default token (acl.tokens.default) does not exist"
        } else {
            "ACL not found"
        };
        ApiError::new(StatusCode::FORBIDDEN, "acl.token.unknown", text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_precedence_is_query_then_header_then_bearer() {
        type Headers<'a> = &'a [(&'static str, &'a str)];
        let cases: [(&str, Headers<'_>, &str); 6] = [
            (
                "token=a",
                &[("x-consul-token", "b"), ("authorization", "Bearer c")],
                "a",
            ),
            (
                "token=",
                &[("x-consul-token", "b"), ("authorization", "Bearer c")],
                "b",
            ),
            (
                "",
                &[("x-consul-token", ""), ("authorization", "bearer  c d")],
                "c",
            ),
            ("", &[("authorization", "Basic dXNlcg==")], ""),
            ("", &[("authorization", "Bearer")], ""),
            ("pretty", &[], ""),
        ];
        for (query, headers, token) in cases {
            let query = QueryString::parse(query).unwrap();
            let headers: HeaderMap = headers
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
                .collect();
            assert_eq!(sent_token(&query, &headers), token, "{query:?} {headers:?}");
        }
    }

    #[test]
    fn non_utf8_token_is_not_treated_as_anonymous() {
        let mut headers = HeaderMap::new();
        let value = http::HeaderValue::from_bytes(b"\xff\xfe").unwrap();
        headers.insert(TOKEN, value);
        assert_eq!(
            sent_token(&QueryString::default(), &headers),
            INVALID_UTF8_TOKEN
        );
    }
}
