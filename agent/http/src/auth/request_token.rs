//! The token of a request.
//!
//! Owns: where a request may have its token, when the agent's default token takes its place, and the errors for tokens
//! that cannot be used.
//! Never: logs a token, or returns one to a client.
//! Source: Consul HTTP API, "Authentication".

use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use weft_acl::{TokenError, TokenSlot};
use weft_catalog::acl::Authorizer;

use crate::api::HttpApi;
use crate::request::error::ApiError;
use crate::request::query::QueryString;
use crate::route::{ApiRoute, RequiredPermission};

/// Request header with the token.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// Header of a forwarded request whose client sent no token: the agent has added its default token. Only error texts
/// depend on it.
pub(crate) const DEFAULT_TOKEN_ADDED: HeaderName = HeaderName::from_static("x-weft-default-token");
/// Stands for a token that is not text. No token has it, so the request is refused, and not treated as anonymous.
const UNREADABLE: &str = "\u{fffd}";

/// The permissions with which a request is answered, and whose they are.
pub(crate) struct RequestCaller {
    pub(crate) authorizer: Arc<dyn Authorizer>,
    /// This agent's default token, if the request has none.
    pub(crate) default_token: Option<Arc<str>>,
    /// The request had no token: this agent's default token is used, or that of the agent that forwarded the request.
    pub(crate) uses_default: bool,
    /// Index of the ACL tables before the token was resolved; `None` on client agents, and if ACLs are disabled.
    pub(crate) acl_index: Option<u64>,
}

/// The token that the client sent; empty if it sent none. The query parameter takes precedence over the headers.
pub(crate) fn sent_token<'r>(query: &'r QueryString, headers: &'r HeaderMap) -> &'r str {
    let text = |name: HeaderName| {
        let value = headers.get(name)?;
        Some(std::str::from_utf8(value.as_bytes()).unwrap_or(UNREADABLE))
    };
    let given = |token: &&str| !token.is_empty();
    let parameter = query.get("token").filter(given);
    let header = || text(TOKEN).filter(given);
    let bearer = || text(AUTHORIZATION).and_then(bearer_token).filter(given);
    parameter.or_else(header).or_else(bearer).unwrap_or("")
}

/// The token in `Authorization: Bearer <token>` (RFC 6750 §2.1).
fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, rest) = authorization.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| rest.split_whitespace().next().unwrap_or(""))
}

/// The routes that `weft run` and `weft services` need.
const REGISTRATION_ROUTES: [&str; 6] = [
    "/v1/namespaces",
    "/v1/agent/service/register",
    "/v1/agent/service/deregister/",
    "/v1/agent/service/heartbeat/",
    "/v1/agent/service/maintenance/",
    "/v1/agent/health/service/id/",
];

impl HttpApi {
    /// Resolves the token of a request that this agent answers. A request without one uses this agent's default token,
    /// unless another agent forwarded it: that one has added its own.
    pub(crate) async fn resolve_caller(
        &self,
        route: &ApiRoute,
        query: &QueryString,
        headers: &HeaderMap,
        (client, is_forwarded): (Option<IpAddr>, bool),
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
        let default_token = if sent.is_empty() && !is_forwarded {
            self.default_token()
                .or_else(|| self.machine_token(route.path, headers, client))
        } else {
            None
        };
        let uses_default =
            default_token.is_some() || (is_forwarded && headers.contains_key(DEFAULT_TOKEN_ADDED));
        let secret = default_token.as_deref().unwrap_or(sent);
        let authorizer = match route.permission {
            // Endpoints about tokens may need the caller's, but a login must also work with an expired one. All others
            // must not wait for a server.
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

    /// The token that this agent uses for requests without one; `None` if it has none.
    pub(crate) fn default_token(&self) -> Option<Arc<str>> {
        let token = self.deps.access.token(TokenSlot::Default);
        (!token.is_empty()).then_some(token)
    }

    /// The token for a program on this machine that registers a service without one (`acl.local_registration`). It opens
    /// no other route, so such a program gets no private key.
    pub(crate) fn machine_token(
        &self,
        path: &str,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Option<Arc<str>> {
        if !REGISTRATION_ROUTES.contains(&path) {
            return None;
        }
        // A reverse proxy on this machine brings the requests of others.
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

    /// The permissions of a token. `is_default`: the client did not send it.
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
        // Only servers have the ACL tables.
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
    fn the_parameter_wins_over_the_header_and_that_over_bearer() {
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
    fn a_token_that_is_not_text_is_not_taken_for_none() {
        let mut headers = HeaderMap::new();
        let value = http::HeaderValue::from_bytes(b"\xff\xfe").unwrap();
        headers.insert(TOKEN, value);
        assert_eq!(sent_token(&QueryString::default(), &headers), UNREADABLE);
    }
}
