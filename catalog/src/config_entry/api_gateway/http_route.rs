//! Fields and validation of the `http-route` config entry.

use std::collections::BTreeMap;

use super::{ConfigEntryReference, GatewayLimits, check_limits, check_parents, fill_kind};
use crate::config_entry::ConfigEntryError;
use crate::config_entry::authorization::ExtAuthz;
use crate::config_entry::filters::{
    CompressionFilter, CorsPolicy, RateLimitFilter, RedirectFilter, check_count, check_networks,
    check_new_host, check_new_path, refuse,
};
use crate::config_entry::form::{ComputedField, form};
use crate::config_entry::gateway::{SdsCertificate, check_hostname};
use crate::config_entry::intentions::{JwtRequirement, check_jwt};
use crate::config_entry::quantity::GoDuration;
use crate::config_entry::routing::HeaderModifiers;
use crate::config_entry::routing::RouteMirror;
use crate::config_entry::value_checks::{not_negative, one_of, regex};

/// Maximum number of (host name, match) pairs in a route. Each pair becomes one gateway rule.
const ROUTE_RULES_MAX: usize = 10_000;

form! {
    /// The config entry `http-route`.
    HttpRoute {
        parents: Vec<ConfigEntryReference> = "Parents" always,
        rules: Vec<HttpRule> = "Rules" always,
        hostnames: Vec<String> = "Hostnames" always,
        status: ComputedField = "Status",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A routing rule: request match conditions and the destination services for matching requests.
    HttpRule {
        filters: HttpFilters = "Filters" always,
        response_filters: ResponseFilters = "ResponseFilters" always,
        matches: Vec<HttpRuleMatch> = "Matches" always,
        services: Vec<HttpService> = "Services" always,
    }
}

form! {
    /// Filters applied to requests.
    HttpFilters {
        headers: Vec<HeaderModifiers> = "Headers" always,
        url_rewrite: Option<UrlRewrite> = "URLRewrite" always,
        retry: Option<RetryFilter> = "RetryFilter" always,
        timeout: Option<TimeoutFilter> = "TimeoutFilter" always,
        jwt: Option<JwtRequirement> = "JWT",
        cors: Option<CorsPolicy> = "CORS",
        redirect: Option<RedirectFilter> = "RequestRedirect",
        mirrors: Vec<RouteMirror> = "RequestMirrors",
        rate_limits: Vec<RateLimitFilter> = "RateLimits",
        authorizer: Option<ExtAuthz> = "ExtAuthz",
        client_networks: Option<Vec<String>> = "AllowedClientNetworks",
    }
}

form! {
    /// Filters applied to responses.
    ResponseFilters {
        headers: Vec<HeaderModifiers> = "Headers" always,
        compression: Option<CompressionFilter> = "Compression",
    }
}

form! {
    /// Rewrites the path or host of a request's URL.
    UrlRewrite {
        /// Replaces the matched prefix.
        path: String = "Path" always,
        full_path: String = "FullPath",
        hostname: String = "Hostname",
    }
}

form! {
    /// Retry policy of a route.
    RetryFilter {
        num_retries: u32 = "NumRetries",
        retry_on: Vec<String> = "RetryOn",
        retry_on_status_codes: Vec<u32> = "RetryOnStatusCodes",
        retry_on_connect_failure: bool = "RetryOnConnectFailure",
    }
}

form! {
    /// Timeouts of a route.
    TimeoutFilter {
        request: GoDuration = "RequestTimeout" nanos,
        idle: GoDuration = "IdleTimeout" nanos,
        per_try: GoDuration = "PerTryTimeout",
    }
}

form! {
    /// HTTP match conditions. A request must satisfy all of them.
    HttpRuleMatch {
        headers: Vec<HttpHeaderMatch> = "Headers" always,
        method: String = "Method" always,
        path: PathMatch = "Path" always,
        query: Vec<HttpQueryMatch> = "Query" always,
    }
}

form! {
    /// A condition on a header.
    HttpHeaderMatch {
        matching: String = "Match" always,
        name: String = "Name" always,
        value: String = "Value" always,
        invert: bool = "Invert",
    }
}

form! {
    /// A condition on a query parameter.
    HttpQueryMatch {
        matching: String = "Match" always,
        name: String = "Name" always,
        value: String = "Value" always,
    }
}

form! {
    /// A condition on the path.
    PathMatch {
        matching: String = "Match" always,
        value: String = "Value" always,
    }
}

form! {
    /// A destination service of a rule.
    HttpService {
        name: String = "Name" always,
        /// Weight relative to the rule's other services. Defaults to 1. A service with weight 0 receives no requests.
        weight: Option<u32> = "Weight" always,
        filters: HttpFilters = "Filters" always,
        response_filters: ResponseFilters = "ResponseFilters" always,
        limits: Option<GatewayLimits> = "Limits",
        tls: Option<ServiceTls> = "TLS",
    }
}

form! {
    /// TLS settings for connections to a service.
    ServiceTls { sds: Option<SdsCertificate> = "SDS" }
}

impl HttpRoute {
    pub(crate) fn normalise(&mut self) {
        fill_kind(&mut self.parents, "api-gateway");
        for rule in &mut self.rules {
            for matching in &mut rule.matches {
                matching.method.make_ascii_uppercase();
                if matching.path.matching.is_empty() {
                    "prefix".clone_into(&mut matching.path.matching);
                    if matching.path.value.is_empty() {
                        "/".clone_into(&mut matching.path.value);
                    }
                }
            }
            fill_weights(&mut rule.services);
        }
    }

    /// Rejects a route that has more than `ROUTE_RULES_MAX` (host name, match) pairs.
    pub(crate) fn check_size(&self) -> Result<(), ConfigEntryError> {
        let matches: usize = self
            .rules
            .iter()
            .map(|rule| rule.matches.len().max(1))
            .sum();
        let rules = matches * self.hostnames.len().max(1);
        if rules <= ROUTE_RULES_MAX {
            return Ok(());
        }
        Err(ConfigEntryError::invalid(format!(
            "the route has {matches} matches for each of {} Hostnames, together at most {ROUTE_RULES_MAX} are allowed: split it into several routes",
            self.hostnames.len()
        )))
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_parents(&self.parents)?;
        self.check_size()?;
        for hostname in &self.hostnames {
            check_hostname("host", hostname)?;
        }
        self.rules
            .iter()
            .enumerate()
            .try_for_each(|(at, rule)| rule.validate(&format!("rule[{at}]")))
    }
}

/// Defaults missing weights to 1. If all weights of a rule are 0, they are also set to 1, because Go clients send 0 for
/// an unset weight.
fn fill_weights(services: &mut [HttpService]) {
    let is_unset = services.iter().all(|service| service.weight == Some(0));
    for service in services {
        if is_unset || service.weight.is_none() {
            service.weight = Some(1);
        }
    }
}

impl HttpRule {
    fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        check_filters(place, &self.filters)?;
        if self.filters.redirect.is_some() && !self.services.is_empty() {
            return refuse(
                place,
                "a rule with RequestRedirect calls no service: omit Services",
            );
        }
        for (at, matching) in self.matches.iter().enumerate() {
            let place = format!("{place} match[{at}]");
            one_of(
                &format!("{place} path"),
                &matching.path.matching,
                &["exact", "prefix", "regex", "segments"],
            )?;
            if matching.path.matching == "regex" {
                regex(&format!("{place} path"), &matching.path.value)?;
            } else if !matching.path.value.starts_with('/') {
                return Err(ConfigEntryError::invalid(format!(
                    "{place} path doesn't start with '/': {:?}",
                    matching.path.value
                )));
            }
            for header in &matching.headers {
                let place = format!("{place} header {:?}", header.name);
                let known = ["exact", "prefix", "present", "regex", "suffix"];
                check_text_match(
                    &place,
                    &header.name,
                    &header.matching,
                    &header.value,
                    &known,
                )?;
            }
            for query in &matching.query {
                let place = format!("{place} query {:?}", query.name);
                let known = ["exact", "present", "regex"];
                check_text_match(&place, &query.name, &query.matching, &query.value, &known)?;
            }
        }
        for (at, service) in self.services.iter().enumerate() {
            let place = format!("{place} service[{at}]");
            if service.name.is_empty() {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: Name is required"
                )));
            }
            check_filters(&place, &service.filters)?;
            if self.services.len() > 1 && service.has_rule_level_filters() {
                return refuse(
                    &place,
                    "requests are distributed after AllowedClientNetworks, CORS, RequestRedirect, RequestMirrors, RateLimits, ExtAuthz and Compression: set them for the rule",
                );
            }
            check_limits(&format!("{place} Limits"), service.limits.as_ref())?;
        }
        Ok(())
    }
}

/// Validates the name, match type and value of a header or query parameter match.
fn check_text_match(
    place: &str,
    name: &str,
    matching: &str,
    value: &str,
    known: &[&str],
) -> Result<(), ConfigEntryError> {
    if name.is_empty() {
        return Err(ConfigEntryError::invalid(format!(
            "{place}: Name is required"
        )));
    }
    one_of(place, matching, known)?;
    match matching {
        "regex" => regex(place, value),
        _ => Ok(()),
    }
}

impl HttpService {
    fn has_rule_level_filters(&self) -> bool {
        let own = &self.filters;
        own.cors.is_some()
            || own.redirect.is_some()
            || own.authorizer.is_some()
            || own.client_networks.is_some()
            || !own.mirrors.is_empty()
            || !own.rate_limits.is_empty()
            || self.response_filters.compression.is_some()
    }
}

fn check_filters(place: &str, filters: &HttpFilters) -> Result<(), ConfigEntryError> {
    check_jwt(&format!("{place} JWT"), filters.jwt.as_ref())?;
    check_networks(place, filters.client_networks.as_deref())?;
    if let Some(rewrite) = &filters.url_rewrite {
        let place = format!("{place} URLRewrite");
        let has_other = !rewrite.full_path.is_empty() || !rewrite.hostname.is_empty();
        if !(rewrite.path.starts_with('/') || rewrite.path.is_empty() && has_other) {
            return refuse(
                &place,
                &format!("path doesn't start with '/': {:?}", rewrite.path),
            );
        }
        if !rewrite.full_path.is_empty() {
            check_new_path(&place, &rewrite.path, &rewrite.full_path)?;
        }
        check_new_host(&place, &rewrite.hostname)?;
    }
    if let Some(timeout) = &filters.timeout {
        not_negative(&format!("{place} PerTryTimeout"), timeout.per_try)?;
    }
    if let Some(cors) = &filters.cors {
        cors.validate(&format!("{place} CORS"))?;
    }
    if let Some(redirect) = &filters.redirect {
        redirect.validate(&format!("{place} RequestRedirect"))?;
        if filters.url_rewrite.is_some() || !filters.mirrors.is_empty() {
            return refuse(
                place,
                "with RequestRedirect no request is forwarded: omit URLRewrite and RequestMirrors",
            );
        }
    }
    check_count(&format!("{place} RequestMirrors"), filters.mirrors.len())?;
    for (at, mirror) in filters.mirrors.iter().enumerate() {
        mirror.validate(&format!("{place} RequestMirrors[{at}]"))?;
    }
    check_count(&format!("{place} RateLimits"), filters.rate_limits.len())?;
    for (at, limit) in filters.rate_limits.iter().enumerate() {
        limit.validate(&format!("{place} RateLimits[{at}]"))?;
    }
    match &filters.authorizer {
        Some(authorizer) => authorizer.validate(&format!("{place} ExtAuthz")),
        None => Ok(()),
    }
}
