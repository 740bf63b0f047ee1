//! Checks that apply to requests on all routes.
//!
//! Covers the header size limit, rate limits, the networks that may write, blocked endpoints and the common query
//! parameters. Permissions are checked by [`super::call::RouteAuthorization`].

use std::net::IpAddr;

use http::header::ORIGIN;
use http::request::Parts;
use http::{Method, StatusCode};

use super::error::ApiError;
use super::options::{check_scope, check_scope_headers};
use super::query::{PARAMETERS_MAX, QueryString, QueryStringError, percent_decode};
use super::requested_namespace::RequestedNamespace;
use crate::api::HttpApi;
use crate::overload::rates::ExceededLimit;
use crate::route::{ApiRoute, is_local};

/// Records which kinds of optional headers a request contains. A single pass over the headers is cheaper than looking
/// up each header separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeadSummary {
    /// True if the request has any `X-Consul-*` header, such as `X-Consul-Namespace` or `X-Consul-Partition`.
    pub(crate) has_consul_headers: bool,
    /// True if the request has an `Origin` or `Sec-Fetch-*` header, which only browsers send.
    pub(crate) has_browser_headers: bool,
}

impl HttpApi {
    /// Enforces `http_config.max_header_bytes`. hyper's own limit is set twice as high, so that this check can reject
    /// the request with a reason id.
    pub(crate) fn check_head_size(&self, head: &Parts) -> Result<HeadSummary, ApiError> {
        let max = self.limits().max_header_bytes;
        let target = head
            .uri
            .path_and_query()
            .map_or(0, |target| target.as_str().len());
        let mut size = target;
        let mut summary = HeadSummary::default();
        for (name, value) in &head.headers {
            let text = name.as_str();
            size += text.len() + value.len() + 4;
            summary.has_consul_headers |= text.starts_with("x-consul-");
            summary.has_browser_headers |= text.starts_with("sec-fetch-") || *name == ORIGIN;
        }
        if size <= max {
            return Ok(summary);
        }
        let text = format!(
            "Request headers ({size} bytes) too large, max size: {max} bytes. See http_config.max_header_bytes in the agent's configuration."
        );
        Err(ApiError::new(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "http.head.too_large",
            text,
        ))
    }

    /// Enforces `http_config.allow_write_http_from`. Unix socket clients may always write, because the socket's file
    /// mode controls access.
    pub(crate) fn may_write(&self, head: &Parts, client: Option<IpAddr>) -> Result<(), ApiError> {
        let networks = &self.config.allow_write_from;
        let writes = matches!(head.method, Method::PUT | Method::POST | Method::DELETE);
        let Some(client) = client.filter(|_| writes && !networks.is_empty()) else {
            return Ok(());
        };
        // An IPv4 client of an IPv6 listener has an address of the form `::ffff:a.b.c.d`.
        let client = client.to_canonical();
        if networks.iter().any(|network| network.contains(&client)) {
            return Ok(());
        }
        let text = "Access is restricted";
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "http.write_restricted",
            text,
        ))
    }

    /// Enforces `http_config.block_endpoints`.
    pub(crate) fn check_not_blocked(&self, path: &str) -> Result<(), ApiError> {
        if self.config.block_endpoints.is_empty() {
            return Ok(());
        }
        // Compare the decoded path, as the handler does, so that an escape such as `%73` for `s` cannot bypass the
        // block. The handler rejects paths that cannot be decoded.
        let decoded = percent_decode(path.as_bytes()).unwrap_or_default();
        if self
            .config
            .block_endpoints
            .iter()
            .any(|blocked| decoded.starts_with(blocked.as_bytes()))
        {
            let text = "Endpoint is blocked by agent configuration";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "http.blocked", text));
        }
        Ok(())
    }

    /// Parses the query string and the namespace, and checks the partition.
    pub(crate) fn parse_query(
        &self,
        route: &ApiRoute,
        head: &Parts,
        summary: HeadSummary,
    ) -> Result<(QueryString, RequestedNamespace), ApiError> {
        let headers = summary.has_consul_headers.then_some(&head.headers);
        headers.map_or(Ok(()), check_scope_headers)?;
        let query = head.uri.query().map(Self::parse_parameters).transpose()?;
        let query = query.unwrap_or_default();
        refuse_narrowing_parameters(route, &query)?;
        let namespace = RequestedNamespace::parse(route, &query, headers)?;
        Ok((query, namespace))
    }

    fn parse_parameters(text: &str) -> Result<QueryString, ApiError> {
        let query = QueryString::parse(text).map_err(|refused| match refused {
            QueryStringError::TooMany => {
                let text = format!("too many query parameters, max {PARAMETERS_MAX}");
                ApiError::bad_request("http.query.too_many", text)
            }
            QueryStringError::Broken(pair) => {
                let text = format!(
                    "Invalid query string: {:?} cannot be read",
                    parameter_name(&pair)
                );
                ApiError::bad_request("http.query.broken", text)
            }
        })?;
        check_scope(&query)?;
        Ok(query)
    }

    /// Counts and logs a request that exceeds a rate limit. Fails if the limit is enforced.
    fn enforce_rate_limit(
        &self,
        exceeded: Option<ExceededLimit>,
        client: Option<IpAddr>,
    ) -> Result<(), ApiError> {
        let Some(exceeded) = exceeded else {
            return Ok(());
        };
        self.metrics
            .count_rate_limited(exceeded.setting, exceeded.enforced);
        self.log_limit_reached(exceeded.setting, client, exceeded.enforced);
        if !exceeded.enforced {
            return Ok(());
        }
        let consul = self.deps.operator.stats().remove("consul");
        let is_leader =
            consul.is_some_and(|consul| consul.get("leader").is_some_and(|is| is == "true"));
        Err(exceeded.failure(is_leader))
    }

    /// Applies `limits.source_limits` to this agent's direct clients, and `limits.request_limits` to all requests that
    /// a server handles. `is_forwarded` is true if another agent forwarded the request.
    pub(crate) fn enforce_rate_limits(
        &self,
        head: &Parts,
        client: Option<IpAddr>,
        is_forwarded: bool,
    ) -> Result<(), ApiError> {
        if !self.rates.is_on() {
            return Ok(());
        }
        let method = &head.method;
        let path = head.uri.path();
        let now = self.deps.clock.monotonic();
        if !is_forwarded {
            let exceeded = self.rates.count_from_client(client, method, path, now);
            self.enforce_rate_limit(exceeded, client)?;
        }
        if self.deps.info.server && !is_local(path) {
            self.enforce_rate_limit(self.rates.count_at_server(method, path, now), client)?;
        }
        Ok(())
    }

    /// Applies `limits.rpc_rate` to a request that is forwarded to a server.
    pub(crate) fn may_relay(&self, client: Option<IpAddr>) -> Result<(), ApiError> {
        let now = self.deps.clock.monotonic();
        self.enforce_rate_limit(self.rates.count_forwarded(now), client)
    }
}

/// Rejects a write with a parameter that selects a part of the data, unless the route supports that parameter. Ignoring
/// `limit` in `DELETE ?recurse&limit=1` would delete more than the client intends.
fn refuse_narrowing_parameters(route: &ApiRoute, query: &QueryString) -> Result<(), ApiError> {
    const NARROWING: [&str; 5] = ["limit", "per_page", "next_token", "since", "version"];
    if route.method == Method::GET {
        return Ok(());
    }
    let is_ignored = |name: &&str| query.has(name) && !route.parameters.contains(name);
    NARROWING
        .into_iter()
        .find(is_ignored)
        .map_or(Ok(()), |name| Err(ApiError::unsupported_on_write(name)))
}

/// Returns the name of a malformed query parameter for the error message. The value is omitted, because it may be a
/// token and error messages are logged.
fn parameter_name(pair: &str) -> &str {
    pair.split(['=', ';']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_parameter_is_reported_without_its_value() {
        for (pair, shown) in [
            ("token=0a1b;x", "token"),
            ("passing;token=0a1b", "passing"),
            ("tag=%zz", "tag"),
            ("%zz=1", "%zz"),
            ("%", "%"),
        ] {
            assert_eq!(parameter_name(pair), shown);
        }
    }
}
