//! Fields and validation of the `service-router` and `service-splitter` config entries, which control where a service's
//! requests are sent.
//!
//! Checks that involve other entries are in `chain`.
//!
//! See the Consul docs, "Service router" and "Service splitter".

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_proto::clock::from_rfc3339;
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use super::ConfigEntryError;
use super::filters::{CorsPolicy, RedirectFilter, check_new_host, check_new_path, refuse};
use super::form::{DefaultScope, form, part_from_json, part_to_json};
use super::grpc_status::grpc_error;
use super::quantity::{GoDuration, SplitWeight};
use super::resolver::HashPolicy;
use super::value_checks::{not_negative, regex};

/// Limit on how far in the future an injected fault may expire, so that a forgotten fault does not stay active
/// indefinitely.
pub const FAULT_AHEAD_MAX: Duration = Duration::from_hours(24);
/// Maximum delay that fault injection may add to a request.
const FAULT_DELAY_MAX: Duration = Duration::from_mins(10);

form! {
    /// Changes to the headers of a request or response.
    HeaderModifiers {
        add: BTreeMap<String, String> = "Add",
        set: BTreeMap<String, String> = "Set",
        remove: Vec<String> = "Remove",
    }
}

form! {
    /// The config entry `service-router`.
    ServiceRouter {
        routes: Vec<ServiceRoute> = "Routes" always,
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A route: request match conditions and the destination for matching requests.
    ServiceRoute {
        matching: Option<RouteMatch> = "Match",
        destination: Option<RouteDestination> = "Destination",
    }
}

form! {
    /// The conditions of a route.
    RouteMatch { http: Option<HttpMatch> = "HTTP" }
}

form! {
    /// HTTP match conditions. A request must satisfy all of them.
    HttpMatch {
        path_exact: String = "PathExact",
        path_prefix: String = "PathPrefix",
        path_regex: String = "PathRegex",
        case_insensitive: bool = "CaseInsensitive",
        header: Vec<HeaderMatch> = "Header",
        query_param: Vec<QueryMatch> = "QueryParam",
        methods: Vec<String> = "Methods",
    }
}

form! {
    /// A condition on a header.
    HeaderMatch {
        name: String = "Name" always,
        present: bool = "Present",
        exact: String = "Exact",
        prefix: String = "Prefix",
        suffix: String = "Suffix",
        contains: String = "Contains",
        regex: String = "Regex",
        invert: bool = "Invert",
        ignore_case: bool = "IgnoreCase",
    }
}

form! {
    /// A condition on a query parameter.
    QueryMatch {
        name: String = "Name" always,
        present: bool = "Present",
        exact: String = "Exact",
        regex: String = "Regex",
    }
}

form! {
    /// Destination, timeouts and retries of a route.
    RouteDestination {
        service: String = "Service",
        service_subset: String = "ServiceSubset",
        namespace: DefaultScope = "Namespace",
        partition: DefaultScope = "Partition",
        prefix_rewrite: String = "PrefixRewrite",
        /// Replaces the whole path.
        path_rewrite: String = "PathRewrite",
        host_rewrite: String = "HostRewrite",
        redirect: Option<RedirectFilter> = "Redirect",
        cors: Option<CorsPolicy> = "CORS",
        request_timeout: GoDuration = "RequestTimeout",
        idle_timeout: GoDuration = "IdleTimeout",
        per_try_timeout: GoDuration = "PerTryTimeout",
        num_retries: u32 = "NumRetries",
        retry_on_connect_failure: bool = "RetryOnConnectFailure",
        retry_on: Vec<String> = "RetryOn",
        retry_on_status_codes: Vec<u32> = "RetryOnStatusCodes",
        request_headers: Option<HeaderModifiers> = "RequestHeaders",
        response_headers: Option<HeaderModifiers> = "ResponseHeaders",
        fault: Option<RouteFault> = "Fault",
        mirror: Option<RouteMirror> = "Mirror",
    }
}

form! {
    /// A service that receives mirrored copies of a route's requests. Its responses are discarded.
    RouteMirror {
        service: String = "Service",
        service_subset: String = "ServiceSubset",
        percent: Option<SplitWeight> = "Percent",
    }
}

form! {
    /// Fault injection for a percentage of a route's requests, used to test the resilience of callers. The faults
    /// expire at `Until`.
    RouteFault {
        until: String = "Until",
        header: Vec<HeaderMatch> = "Header",
        delay: Option<RouteDelay> = "Delay",
        abort: Option<RouteAbort> = "Abort",
    }
}

form! {
    /// Delays requests before they are sent.
    RouteDelay {
        fixed_delay: GoDuration = "FixedDelay",
        percentage: SplitWeight = "Percentage",
    }
}

form! {
    /// Responds with an error instead of forwarding the request.
    RouteAbort {
        http_status: u32 = "HTTPStatus",
        grpc_status: String = "GRPCStatus",
        percentage: SplitWeight = "Percentage",
    }
}

form! {
    /// The config entry `service-splitter`.
    ServiceSplitter {
        splits: Vec<ServiceSplit> = "Splits" always,
        hash_policies: Vec<HashPolicy> = "HashPolicies",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A percentage of a service's traffic and the destination that receives it.
    ServiceSplit {
        weight: SplitWeight = "Weight" always,
        service: String = "Service",
        service_subset: String = "ServiceSubset",
        namespace: DefaultScope = "Namespace",
        partition: DefaultScope = "Partition",
        request_headers: Option<HeaderModifiers> = "RequestHeaders",
        response_headers: Option<HeaderModifiers> = "ResponseHeaders",
    }
}

impl HttpMatch {
    /// Serializes the match to JSON, as it appears in a config entry.
    #[must_use]
    pub fn json(&self) -> String {
        part_to_json(self)
    }

    /// Parses the output of [`Self::json`]. Unknown fields, which a newer version may have written, are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if `text` is not valid JSON or a value has the wrong type.
    pub fn from_json(text: &str) -> Result<Self, ConfigEntryError> {
        part_from_json(text)
    }
}

impl ServiceRouter {
    pub(crate) fn normalise(&mut self) {
        let matches = self
            .routes
            .iter_mut()
            .filter_map(|route| route.matching.as_mut()?.http.as_mut());
        for http in matches {
            http.methods
                .iter_mut()
                .for_each(|method| method.make_ascii_uppercase());
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        self.routes
            .iter()
            .enumerate()
            .try_for_each(|(at, route)| check_route(&format!("Route[{at}]"), route))
    }

    /// Checks that no fault expires more than `FAULT_AHEAD_MAX` after `now`. Returns a warning for each fault that has
    /// already expired.
    pub(crate) fn check_at(&self, now: UnixMillis) -> Result<Vec<String>, ConfigEntryError> {
        let mut warnings = Vec::new();
        for (at, route) in self.routes.iter().enumerate() {
            let destination = route.destination.as_ref();
            let Some(fault) = destination.and_then(|destination| destination.fault.as_ref()) else {
                continue;
            };
            let end = fault.end().unwrap_or_default().get();
            let ahead = Duration::from_millis(end.saturating_sub(now.get()));
            if ahead > FAULT_AHEAD_MAX {
                return Err(ConfigEntryError::invalid(format!(
                    "Route[{at}] Fault: Until {:?} is more than 24 hours from now: longer faults are easily forgotten",
                    fault.until
                )));
            }
            if ahead.is_zero() {
                let until = &fault.until;
                warnings.push(format!(
                    "Route[{at}] Fault has no effect: it ended at {until}"
                ));
            }
        }
        Ok(warnings)
    }
}

fn check_route(place: &str, route: &ServiceRoute) -> Result<(), ConfigEntryError> {
    let http = route
        .matching
        .as_ref()
        .and_then(|matching| matching.http.as_ref());
    let mut rewritable = false;
    if let Some(http) = http {
        check_paths(place, &http.path_exact, &http.path_prefix, &http.path_regex)?;
        rewritable = !http.path_exact.is_empty() || !http.path_prefix.is_empty();
        for (at, header) in http.header.iter().enumerate() {
            let place = format!("{place} Header[{at}]");
            check_header(
                &place,
                header,
                &["Present", "Exact", "Prefix", "Suffix", "Regex"],
            )?;
        }
        for (at, query) in http.query_param.iter().enumerate() {
            check_query(&format!("{place} QueryParam[{at}]"), query)?;
        }
        check_methods(place, &http.methods)?;
    }
    let Some(destination) = &route.destination else {
        return Ok(());
    };
    if !destination.prefix_rewrite.is_empty() && !rewritable {
        return Err(ConfigEntryError::invalid(format!(
            "{place} cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix"
        )));
    }
    destination.check_filters(place, rewritable)?;
    // `RequestTimeout` and `IdleTimeout` may be negative, which disables the timeout.
    let one = destination.per_try_timeout;
    let all = destination.request_timeout;
    not_negative(&format!("{place} PerTryTimeout"), one)?;
    if all.nanos > 0 && one.nanos >= all.nanos {
        return Err(ConfigEntryError::invalid(format!(
            "{place} PerTryTimeout '{}' must be less than RequestTimeout '{}': otherwise no time is left for a retry",
            duration::format_nanos(one.nanos),
            duration::format_nanos(all.nanos)
        )));
    }
    let mut codes = destination.retry_on_status_codes.iter();
    if let Some(code) = codes.find(|code| !(100..=599).contains(*code)) {
        return Err(ConfigEntryError::invalid(format!(
            "{place} RetryOnStatusCodes: {code} is not an HTTP status from 100 to 599"
        )));
    }
    if let Some(fault) = &destination.fault {
        fault.validate(&format!("{place} Fault"))?;
    }
    match &destination.mirror {
        Some(mirror) => mirror.validate(&format!("{place} Mirror")),
        None => Ok(()),
    }
}

impl RouteDestination {
    /// Validates the destination's rewrite, CORS and redirect settings. `has_prefix` is true if the route sets
    /// `PathExact` or `PathPrefix`.
    fn check_filters(&self, place: &str, has_prefix: bool) -> Result<(), ConfigEntryError> {
        if !self.path_rewrite.is_empty() {
            check_new_path(
                &format!("{place} PathRewrite"),
                &self.prefix_rewrite,
                &self.path_rewrite,
            )?;
        }
        check_new_host(&format!("{place} HostRewrite"), &self.host_rewrite)?;
        if let Some(cors) = &self.cors {
            cors.validate(&format!("{place} CORS"))?;
        }
        let Some(redirect) = &self.redirect else {
            return Ok(());
        };
        let only = Self {
            redirect: self.redirect.clone(),
            cors: self.cors.clone(),
            response_headers: self.response_headers.clone(),
            ..Self::default()
        };
        if only != *self {
            return refuse(
                place,
                "with Redirect no request is forwarded: only CORS and ResponseHeaders can be combined with it",
            );
        }
        if !redirect.path.is_empty() && !has_prefix {
            return refuse(
                place,
                "Redirect.Path replaces what PathExact or PathPrefix has matched: set one of them, or use FullPath",
            );
        }
        redirect.validate(&format!("{place} Redirect"))
    }
}

impl RouteMirror {
    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        if self.service.is_empty() && self.service_subset.is_empty() {
            return Err(ConfigEntryError::invalid(format!(
                "{place}: Service or ServiceSubset is required: it gets the copies of the requests"
            )));
        }
        match self.percent {
            Some(percent) => check_percentage(&format!("{place}: Percent"), percent),
            None => Ok(()),
        }
    }
}

impl RouteFault {
    /// Returns the time at which the faults expire, or `None` if `Until` is not a valid timestamp.
    #[must_use]
    pub fn end(&self) -> Option<UnixMillis> {
        from_rfc3339(&self.until)
    }

    fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        let refuse = |why: String| Err(ConfigEntryError::invalid(format!("{place}: {why}")));
        if self.end().is_none() {
            return refuse(format!(
                "Until must be the time at which the faults end, such as {:?}, not {:?}",
                "2026-11-23T09:30:00Z", self.until
            ));
        }
        for (at, header) in self.header.iter().enumerate() {
            let known = ["Present", "Exact", "Prefix", "Suffix", "Contains", "Regex"];
            check_header(&format!("{place} Header[{at}]"), header, &known)?;
        }
        if let Some(delay) = &self.delay {
            check_percentage(&format!("{place}: Delay.Percentage"), delay.percentage)?;
            let nanos = delay.fixed_delay.nanos;
            let time = Duration::from_nanos(u64::try_from(nanos).unwrap_or_default());
            if time.is_zero() || time > FAULT_DELAY_MAX {
                return refuse(format!(
                    "Delay.FixedDelay must be a duration of up to 10m, not {:?}",
                    duration::format_nanos(nanos)
                ));
            }
        }
        if let Some(abort) = &self.abort {
            check_percentage(&format!("{place}: Abort.Percentage"), abort.percentage)?;
            match (abort.http_status, abort.grpc_status.as_str()) {
                (400..=599, "") => {}
                (0, grpc) if grpc_error(grpc).is_some() => {}
                (0, "") => return refuse("Abort needs HTTPStatus or GRPCStatus".to_owned()),
                (0, grpc) => {
                    return refuse(format!(
                        "Abort.GRPCStatus: {grpc:?} is not a gRPC error status, such as \"UNAVAILABLE\""
                    ));
                }
                (status, "") => {
                    return refuse(format!(
                        "Abort.HTTPStatus: {status} is not an error status from 400 to 599"
                    ));
                }
                _ => {
                    return refuse("Abort has HTTPStatus or GRPCStatus, not both".to_owned());
                }
            }
        }
        match (&self.delay, &self.abort) {
            (None, None) => refuse("Delay or Abort is required".to_owned()),
            _ => Ok(()),
        }
    }
}

/// Checks that a percentage is between 0.01 and 100. Zero is rejected because the setting would have no effect.
fn check_percentage(place: &str, share: SplitWeight) -> Result<(), ConfigEntryError> {
    if (1..=10_000).contains(&share.hundredths) {
        return Ok(());
    }
    Err(ConfigEntryError::invalid(format!(
        "{place} must be a percentage between 0.01 and 100, not {}",
        share.text()
    )))
}

/// Checks that at most one of the three path matchers is set, and that paths start with `/`.
pub(crate) fn check_paths(
    place: &str,
    exact: &str,
    prefix: &str,
    pattern: &str,
) -> Result<(), ConfigEntryError> {
    if [exact, prefix, pattern]
        .iter()
        .filter(|path| !path.is_empty())
        .count()
        > 1
    {
        return Err(ConfigEntryError::invalid(format!(
            "{place} should only contain at most one of PathExact, PathPrefix, or PathRegex"
        )));
    }
    for (name, path) in [("PathExact", exact), ("PathPrefix", prefix)] {
        if !path.is_empty() && !path.starts_with('/') {
            return Err(ConfigEntryError::invalid(format!(
                "{place} {name} doesn't start with '/': {path:?}"
            )));
        }
    }
    regex(&format!("{place} PathRegex"), pattern)
}

/// Checks that a header match sets exactly one match type, and that this type is listed in `known`.
pub(crate) fn check_header(
    place: &str,
    header: &HeaderMatch,
    known: &[&str],
) -> Result<(), ConfigEntryError> {
    if header.name.is_empty() {
        return Err(ConfigEntryError::invalid(format!(
            "{place} missing required Name field"
        )));
    }
    let conditions = [
        ("Present", header.present),
        ("Exact", !header.exact.is_empty()),
        ("Prefix", !header.prefix.is_empty()),
        ("Suffix", !header.suffix.is_empty()),
        ("Contains", !header.contains.is_empty()),
        ("Regex", !header.regex.is_empty()),
    ];
    let set: Vec<&str> = conditions
        .iter()
        .filter(|(_, set)| *set)
        .map(|(name, _)| *name)
        .collect();
    if set.len() != 1 || !known.contains(&set[0]) {
        return Err(ConfigEntryError::invalid(format!(
            "{place} should only contain one of {}",
            listed(known)
        )));
    }
    if header.ignore_case && (header.present || !header.regex.is_empty()) {
        return Err(ConfigEntryError::invalid(format!(
            "{place} IgnoreCase cannot be used with Present or Regex"
        )));
    }
    regex(&format!("{place} Regex"), &header.regex)
}

fn check_query(place: &str, query: &QueryMatch) -> Result<(), ConfigEntryError> {
    if query.name.is_empty() {
        return Err(ConfigEntryError::invalid(format!(
            "{place} missing required Name field"
        )));
    }
    let set = [
        query.present,
        !query.exact.is_empty(),
        !query.regex.is_empty(),
    ];
    if set.iter().filter(|set| **set).count() != 1 {
        return Err(ConfigEntryError::invalid(format!(
            "{place} should only contain one of Present, Exact, or Regex"
        )));
    }
    regex(&format!("{place} Regex"), &query.regex)
}

pub(crate) fn check_methods(place: &str, methods: &[String]) -> Result<(), ConfigEntryError> {
    let mut seen = BTreeSet::new();
    match methods
        .iter()
        .find(|method| !seen.insert(method.to_ascii_uppercase()))
    {
        Some(method) => Err(ConfigEntryError::invalid(format!(
            "{place} Methods contains {method:?} more than once"
        ))),
        None => Ok(()),
    }
}

fn listed(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [most @ .., last] => format!("{}, or {last}", most.join(", ")),
    }
}

impl ServiceSplitter {
    pub(crate) fn validate(&self, name: &str) -> Result<(), ConfigEntryError> {
        if self.splits.is_empty() {
            return Err(ConfigEntryError::invalid("no splits configured"));
        }
        for (at, policy) in self.hash_policies.iter().enumerate() {
            policy.validate(&format!("Bad HashPolicies[{at}]"))?;
        }
        let mut seen = BTreeSet::new();
        for split in &self.splits {
            let service = if split.service.is_empty() {
                name
            } else {
                &split.service
            };
            if !seen.insert((service.to_ascii_lowercase(), &split.service_subset)) {
                return Err(ConfigEntryError::invalid(format!(
                    "split destination occurs more than once: service={service:?}, subset={:?}",
                    split.service_subset
                )));
            }
            if !(0..=10_000).contains(&split.weight.hundredths) {
                return Err(ConfigEntryError::invalid(format!(
                    "a split's Weight must be between 0 and 100, not {}",
                    split.weight.text()
                )));
            }
        }
        let hundredths: i64 = self
            .splits
            .iter()
            .map(|split| split.weight.hundredths)
            .sum();
        if hundredths == 10_000 {
            return Ok(());
        }
        Err(ConfigEntryError::invalid(format!(
            "the sum of all split weights must be 100, not {}.{:02}0000",
            hundredths / 100,
            hundredths % 100
        )))
    }
}
