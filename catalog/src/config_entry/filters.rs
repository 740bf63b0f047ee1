//! Filters of routes: CORS, redirects, rate limits and compression.
//!
//! Owns: their fields and rules, which `http-route` and `service-router` share.
//! Never: applies one to a request; the proxy does.
//! Source: Kubernetes Gateway API, `HTTPRouteFilter`; the Fetch standard, "CORS protocol".

use std::net::IpAddr;

use ipnet::IpNet;

use super::authorization::ExtAuthz;
use super::form::{form, part_from_json, part_to_json};
use super::{ConfigEntryError, one_of};

/// Maximum number of items in one list of a filter. Proxies go through them for each request.
pub(super) const ITEMS_MAX: usize = 64;
/// Maximum number of networks in `AllowedClientNetworks`. Delivery networks publish some hundred.
const NETWORKS_MAX: usize = 1_024;

form! {
    /// The filters of one route, as proxies get them.
    RouteFilters {
        /// Where the route is written. Routes with the same source share their rate limits.
        source: String = "Source",
        /// Replaces the request's host.
        host: String = "Host",
        /// Replaces the request's whole path.
        full_path: String = "FullPath",
        cors: Option<CorsPolicy> = "CORS",
        /// A request must be within all of them.
        rate_limits: Vec<RateLimitFilter> = "RateLimits",
        /// Number of gateway instances among which shared rate limits are divided.
        instances: u32 = "Instances",
        /// All of them must allow a request.
        authorizers: Vec<ExtAuthz> = "ExtAuthz",
        /// Lists of networks. The client's address must be in each of them.
        client_networks: Vec<Vec<String>> = "AllowedClientNetworks",
        compression: Option<CompressionFilter> = "Compression",
    }
}

form! {
    /// Which pages of other origins may read the responses.
    CorsPolicy {
        /// `https://shop.example`, `https://*.shop.example` or `*`.
        allow_origins: Vec<String> = "AllowOrigins",
        allow_methods: Vec<String> = "AllowMethods",
        allow_headers: Vec<String> = "AllowHeaders",
        expose_headers: Vec<String> = "ExposeHeaders",
        allow_credentials: bool = "AllowCredentials",
        /// Seconds for which a browser may keep the answer to a preflight request.
        max_age: Option<u32> = "MaxAge",
    }
}

form! {
    /// Answers with a redirect. Parts that are not set stay as they are in the request.
    RedirectFilter {
        scheme: String = "Scheme",
        hostname: String = "Hostname",
        port: u32 = "Port",
        /// Replaces the matched prefix.
        path: String = "Path",
        full_path: String = "FullPath",
        /// Zero: 302.
        status_code: u32 = "StatusCode",
    }
}

form! {
    /// Limits the rate of a route's requests: of all together, or of each client.
    RateLimitFilter {
        requests_per_second: u32 = "RequestsPerSecond",
        requests_per_minute: u32 = "RequestsPerMinute",
        /// Zero: the requests of one second or minute.
        requests_max_burst: u32 = "RequestsMaxBurst",
        by_client_address: bool = "ByClientAddress",
        by_header: String = "ByHeader",
        /// Path of a claim in the request's verified token.
        by_claim: Vec<String> = "ByClaim",
        /// The limit is for all instances of the gateway together.
        shared: bool = "Shared",
    }
}

form! {
    /// Compresses responses with gzip.
    CompressionFilter {
        /// Shorter responses are not compressed; zero: the default.
        min_length: u32 = "MinLength",
        /// Empty: the usual types of text.
        content_types: Vec<String> = "ContentTypes",
    }
}

impl RouteFilters {
    /// The JSON form.
    #[must_use]
    pub fn json(&self) -> String {
        part_to_json(self)
    }

    /// The inverse of [`Self::json`].
    ///
    /// # Errors
    /// [`ConfigEntryError`] if the text is not JSON, or a value has the wrong type.
    pub fn from_json(text: &str) -> Result<Self, ConfigEntryError> {
        part_from_json(text)
    }
}

impl CorsPolicy {
    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        if self.allow_origins.is_empty() {
            return refuse(place, "AllowOrigins is required");
        }
        check_count(&format!("{place}.AllowOrigins"), self.allow_origins.len())?;
        for origin in &self.allow_origins {
            let host = if origin == "*" {
                Some("*")
            } else {
                origin_host(origin)
            };
            let Some(host) = host else {
                let why = format!(
                    "{origin:?} is not an origin, such as \"https://shop.example\" or \"https://*.shop.example:8443\"; it has no path"
                );
                return refuse(place, &why);
            };
            // `*.com` is hardly less than `*`.
            let is_any = host.starts_with('*') && host.matches('.').count() < 2;
            if is_any && self.allow_credentials {
                let why = format!(
                    "with AllowCredentials, the origin {origin:?} would let any web site act on behalf of your users: list the origins explicitly"
                );
                return refuse(place, &why);
            }
        }
        for (name, list) in [
            ("AllowMethods", &self.allow_methods),
            ("AllowHeaders", &self.allow_headers),
            ("ExposeHeaders", &self.expose_headers),
        ] {
            check_count(&format!("{place}.{name}"), list.len())?;
            if let Some(item) = list.iter().find(|item| !is_token(item)) {
                return refuse(place, &format!("{name}: {item:?} is not one name"));
            }
        }
        Ok(())
    }
}

/// The host of `scheme://host[:port]`; `None`: the text has another form.
fn origin_host(origin: &str) -> Option<&str> {
    let (scheme, rest) = origin.split_once("://")?;
    let host = match rest.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => rest,
    };
    let is_valid = host == "*" || is_host(host.strip_prefix("*.").unwrap_or(host));
    (is_token(scheme) && is_valid).then_some(host)
}

impl RedirectFilter {
    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        one_of(
            &format!("{place}.Scheme"),
            &self.scheme,
            &["", "http", "https"],
        )?;
        if !self.hostname.is_empty() && !is_host(&self.hostname) {
            return refuse(
                place,
                &format!(
                    "Hostname {:?} is not a host name without a port",
                    self.hostname
                ),
            );
        }
        if self.port > 65_535 {
            return refuse(place, "Port must be at most 65535");
        }
        if ![0, 301, 302, 303, 307, 308].contains(&self.status_code) {
            return refuse(
                place,
                &format!(
                    "StatusCode must be 301, 302, 303, 307 or 308, not {}",
                    self.status_code
                ),
            );
        }
        check_new_path(place, &self.path, &self.full_path)?;
        if (Self {
            status_code: 0,
            ..self.clone()
        }) == Self::default()
        {
            return refuse(
                place,
                "it redirects to the URL of the request itself: set Scheme, Hostname, Port, Path or FullPath",
            );
        }
        Ok(())
    }
}

impl RateLimitFilter {
    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        if (self.requests_per_second == 0) == (self.requests_per_minute == 0) {
            return refuse(place, "set one of RequestsPerSecond and RequestsPerMinute");
        }
        if !self.by_header.is_empty() && !is_token(&self.by_header) {
            return refuse(
                place,
                &format!("ByHeader: {:?} is not the name of a header", self.by_header),
            );
        }
        Ok(())
    }
}

/// Checks the replacements for a prefix and for the whole path, of which at most one is set.
pub(super) fn check_new_path(
    place: &str,
    prefix: &str,
    whole: &str,
) -> Result<(), ConfigEntryError> {
    if !prefix.is_empty() && !whole.is_empty() {
        return refuse(
            place,
            "it replaces either the matched prefix or the whole path, not both",
        );
    }
    match [prefix, whole]
        .into_iter()
        .find(|path| !path.is_empty() && !is_path(path))
    {
        Some(path) => refuse(
            place,
            &format!("{path:?} is not a path: it must begin with /, and contain no ?, # or space"),
        ),
        None => Ok(()),
    }
}

/// Whether `path` can replace the path of a request: it contains nothing that ends a path or a line.
#[must_use]
pub fn is_path(path: &str) -> bool {
    let mut bytes = path.bytes();
    path.starts_with('/') && bytes.all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte))
}

/// Checks the replacement for a request's host, which may have a port.
pub(super) fn check_new_host(place: &str, host: &str) -> Result<(), ConfigEntryError> {
    let is_valid = origin_host(&format!("http://{host}")).is_some_and(is_host);
    if host.is_empty() || is_valid {
        Ok(())
    } else {
        refuse(place, &format!("{host:?} is not a host name"))
    }
}

/// Parses a network such as `10.0.0.0/8`, or a single address.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse()
        .ok()
        .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

pub(super) fn check_networks(
    place: &str,
    networks: Option<&[String]>,
) -> Result<(), ConfigEntryError> {
    let Some(networks) = networks else {
        return Ok(());
    };
    let place = format!("{place} AllowedClientNetworks");
    // An empty list could mean all clients or none.
    if !(1..=NETWORKS_MAX).contains(&networks.len()) {
        return refuse(
            &place,
            &format!("list 1 to {NETWORKS_MAX} networks, or omit the setting to allow all clients"),
        );
    }
    match networks.iter().find(|text| parse_network(text).is_none()) {
        Some(text) => refuse(
            &place,
            &format!("{text:?} is neither an IP address nor a network such as 10.0.0.0/8"),
        ),
        None => Ok(()),
    }
}

pub(super) fn check_count(place: &str, count: usize) -> Result<(), ConfigEntryError> {
    if count <= ITEMS_MAX {
        Ok(())
    } else {
        refuse(
            place,
            &format!("it has {count} items, at most {ITEMS_MAX} are allowed"),
        )
    }
}

fn is_host(host: &str) -> bool {
    let literal = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_name = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    literal.is_some_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok())
        || is_name && !host.is_empty()
}

/// Whether the text can be the name of a header or a method (RFC 9110 §5.6.2).
#[must_use]
pub fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

pub(super) fn refuse<T>(place: &str, why: &str) -> Result<T, ConfigEntryError> {
    Err(ConfigEntryError::invalid(format!("{place}: {why}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::config_entry::ParsedConfigEntry;

    #[test]
    fn a_filter_that_cannot_work_is_refused_with_its_place() {
        let http = |target| json!({"HttpService": {"Target": target}});
        for (filters, expected) in [
            (
                json!({"CORS": {"AllowOrigins": ["*"], "AllowCredentials": true}}),
                "any web site",
            ),
            (
                json!({"CORS": {"AllowOrigins": ["https://a.example/"]}}),
                "is not an origin",
            ),
            (
                json!({"RequestRedirect": {"StatusCode": 301}}),
                "the request itself",
            ),
            (
                json!({"RequestRedirect": {"Port": 1, "StatusCode": 200}}),
                "StatusCode must be 301",
            ),
            (
                json!({"URLRewrite": {"Path": "/a", "FullPath": "/b"}}),
                "not both",
            ),
            (
                json!({"URLRewrite": {"Hostname": "a\r\nb"}}),
                "is not a host name",
            ),
            (
                json!({"RateLimits": [{"ByClientAddress": true}]}),
                "set one of",
            ),
            (
                json!({"ExtAuthz": http(json!({"URI": "10.0.0.1:80"}))}),
                "clear text",
            ),
            (
                json!({"ExtAuthz": http(json!({"URI": "localhost:1", "Timeout": "1h"}))}),
                "at most 1m",
            ),
        ] {
            let rule = json!({"Filters": filters, "Services": [{"Name": "web"}]});
            let route = json!({"Kind": "http-route", "Name": "a", "Parents": [{"Name": "edge"}], "Rules": [rule]});
            let why = ParsedConfigEntry::parse(&route).unwrap_err().to_string();
            assert!(why.contains(expected) && why.contains("[0]"), "{why}");
        }
    }
}
