//! Fields and validation of the `api-gateway`, `http-route` and `tcp-route` config entries.
//!
//! Routes are bound to gateways in [`crate::gateway`].
//!
//! See the Consul docs for "API gateway" and its routes.

use std::collections::{BTreeMap, BTreeSet};

use super::authorization::ExtAuthz;
use super::filters::{
    CompressionFilter, CorsPolicy, RateLimitFilter, RedirectFilter, check_count, check_networks,
    check_new_host, check_new_path, refuse,
};
use super::form::{ComputedField, form};
use super::gateway::{IngressTls, SdsCertificate, check_hostname, check_ingress_tls};
use super::intentions::{JwtRequirement, check_jwt};
use super::mesh::check_tls;
use super::not_negative;
use super::quantity::GoDuration;
use super::routing::HeaderModifiers;
use super::routing::RouteMirror;
use super::service::PassiveHealthCheck;
use super::{ConfigEntryError, one_of, regex};

/// Maximum number of (host name, match) pairs in a route. Each pair becomes one gateway rule.
const ROUTE_RULES_MAX: usize = 10_000;
/// Listener protocol for TLS passthrough, which routes connections by SNI without terminating TLS.
pub const PASSTHROUGH: &str = "tls";
const LISTENER_PROTOCOLS: [&str; 5] = ["http", "http2", "grpc", "tcp", PASSTHROUGH];
/// Accepts only clients with a valid certificate.
const VALID_CLIENTS: &str = "AllowValidOnly";
/// Accepts clients with or without a valid certificate.
pub(crate) const ALL_CLIENTS: &str = "AllowInsecureFallback";
/// Rejects all clients.
pub(crate) const NO_CLIENTS: &str = "DenyAll";

form! {
    /// The config entry `api-gateway`.
    ApiGateway {
        /// If `Enabled` is set, listeners without certificates serve the gateway's mesh certificate.
        tls: IngressTls = "TLS",
        frontend_tls: Option<FrontendTls> = "FrontendTLS",
        defaults: Option<GatewayLimits> = "Defaults",
        listeners: Vec<ApiListener> = "Listeners" always,
        status: ComputedField = "Status",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// Limits for connections and requests from a gateway to a service.
    GatewayLimits {
        max_connections: Option<u32> = "MaxConnections",
        max_pending_requests: Option<u32> = "MaxPendingRequests",
        max_concurrent_requests: Option<u32> = "MaxConcurrentRequests",
        passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck",
    }
}

form! {
    /// Client certificate requirements for the gateway's TLS ports.
    FrontendTls {
        default: Option<ClientValidation> = "Default",
        per_port: Vec<PortClientValidation> = "PerPort",
    }
}

form! {
    /// Verification of client certificates.
    ClientValidation {
        mode: String = "Mode",
        ca_certificates: Vec<ConfigEntryReference> = "CACertificateRefs",
    }
}

form! {
    /// Client certificate verification settings for one port.
    PortClientValidation {
        port: u32 = "Port" always,
        validation: Option<ClientValidation> = "Validation",
    }
}

form! {
    /// A listener of an API gateway.
    ApiListener {
        name: String = "Name" always,
        hostname: String = "Hostname" always,
        port: u32 = "Port" always,
        protocol: String = "Protocol" always,
        max_request_headers_kb: Option<u32> = "MaxRequestHeadersKB",
        tls: ApiTls = "TLS" always,
        client_networks: Option<Vec<String>> = "AllowedClientNetworks",
        /// Policy for routes that do not specify a JWT requirement.
        default: Option<ListenerPolicy> = "Default",
        /// Policy that overrides the JWT requirements of all routes.
        override_policy: Option<ListenerPolicy> = "Override",
    }
}

form! {
    /// Requirements that a listener enforces on requests.
    ListenerPolicy { jwt: Option<JwtRequirement> = "JWT" }
}

form! {
    /// TLS settings of one listener.
    ApiTls {
        certificates: Vec<ConfigEntryReference> = "Certificates",
        min_version: String = "MinVersion",
        max_version: String = "MaxVersion",
        cipher_suites: Vec<String> = "CipherSuites",
        sds: Option<SdsCertificate> = "SDS",
    }
}

form! {
    /// A reference to another config entry.
    ConfigEntryReference {
        kind: String = "Kind" always,
        name: String = "Name" always,
        section_name: String = "SectionName",
    }
}

impl ApiGateway {
    pub(crate) fn normalise(&mut self) {
        for listener in &mut self.listeners {
            listener.protocol.make_ascii_lowercase();

            fill_kind(&mut listener.tls.certificates, "inline-certificate");
        }
        let Some(frontend) = &mut self.frontend_tls else {
            return;
        };
        let ports = frontend.per_port.iter_mut();
        let ports = ports.filter_map(|port| port.validation.as_mut());
        for validation in ports.chain(&mut frontend.default) {
            if validation.mode.is_empty() {
                VALID_CLIENTS.clone_into(&mut validation.mode);
            }
            fill_kind(&mut validation.ca_certificates, "file-system-certificate");
        }
    }

    /// Returns `true` if two listeners with different protocols can share a port because SNI distinguishes their
    /// connections.
    pub(crate) fn differ_by_server_name(&self, one: &ApiListener, other: &ApiListener) -> bool {
        let passes = |listener: &ApiListener| listener.protocol == PASSTHROUGH;
        let terminates_https =
            |listener: &ApiListener| listener.protocol != "tcp" && self.has_tls(listener);
        one.hosts() != other.hosts()
            && (passes(one) && terminates_https(other) || terminates_https(one) && passes(other))
    }

    /// Returns `true` if the listener terminates TLS.
    #[must_use]
    pub fn has_tls(&self, listener: &ApiListener) -> bool {
        let own = !listener.tls.certificates.is_empty() || listener.tls.sds.is_some();
        listener.protocol != PASSTHROUGH && (own || self.tls.enabled || self.tls.sds.is_some())
    }

    /// Returns the client certificate validation settings for `port`, or `None` if client certificates are not
    /// required.
    #[must_use]
    pub fn client_validation(&self, port: u32) -> Option<&ClientValidation> {
        let frontend = self.frontend_tls.as_ref()?;
        let mut ports = frontend.per_port.iter();
        match ports.find(|own| own.port == port) {
            Some(own) => own.validation.as_ref(),
            None => frontend.default.as_ref(),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_ingress_tls("TLS", &self.tls)?;
        check_limits("Defaults", self.defaults.as_ref())?;
        if let Some(frontend) = &self.frontend_tls {
            frontend.validate()?;
        }
        let mut names = BTreeSet::new();
        let mut ports = BTreeMap::new();
        for listener in &self.listeners {
            if !names.insert(listener.name.as_str()) {
                return Err(ConfigEntryError::invalid(format!(
                    "found multiple listeners with the same name: {:?}",
                    listener.name
                )));
            }
            listener.validate()?;
            let first = *ports.entry(listener.port).or_insert(listener);
            self.check_shared_port(first, listener)?;
        }
        Ok(())
    }

    /// Checks that `listener` is compatible with `first`, the first listener on the same port. Their host names may
    /// differ.
    fn check_shared_port(
        &self,
        first: &ApiListener,
        listener: &ApiListener,
    ) -> Result<(), ConfigEntryError> {
        if self.differ_by_server_name(first, listener) {
            return Ok(());
        }
        let why = if first.protocol != listener.protocol {
            format!("has protocol {:?}", first.protocol)
        } else if first.hosts() != listener.hosts() && self.has_tls(first) != self.has_tls(listener)
        {
            let uses = ["does not use", "uses"][usize::from(self.has_tls(first))];
            format!("{uses} TLS")
        } else {
            return Ok(());
        };
        Err(ConfigEntryError::invalid(format!(
            "listener {:?}: port {} is also used by listener {:?}, which {why}: use another port, or the same settings",
            listener.name, listener.port, first.name
        )))
    }
}

impl ApiListener {
    /// Returns the listener's `Hostname`, or `*` if it is not set.
    fn hosts(&self) -> &str {
        match self.hostname.as_str() {
            "" => "*",
            hostname => hostname,
        }
    }

    fn validate(&self) -> Result<(), ConfigEntryError> {
        let place = format!("listener {:?}", self.name);
        let refuse = |why: String| Err(ConfigEntryError::invalid(format!("{place}: {why}")));
        if !(1..=65_535).contains(&self.port) {
            return refuse(format!(
                "Port must be between 1 and 65535, not {}",
                self.port
            ));
        }
        one_of(
            &format!("{place}: Protocol"),
            &self.protocol,
            &LISTENER_PROTOCOLS,
        )?;
        check_hostname(&format!("{place}: Hostname"), self.hosts())?;
        if self.protocol == "tcp" && self.hosts() != "*" {
            return refuse("a tcp listener cannot distinguish hosts: omit Hostname".to_owned());
        }
        check_networks(&place, self.client_networks.as_deref())?;
        let tls = &self.tls;
        if self.protocol == PASSTHROUGH
            && (*tls != ApiTls::default()
                || self.default.is_some()
                || self.override_policy.is_some())
        {
            return refuse(
                "a tls listener passes TLS through, so it cannot have TLS, Default or Override: \
                 use tcp or http to terminate TLS at the gateway"
                    .to_owned(),
            );
        }
        for certificate in &tls.certificates {
            check_certificate(certificate)?;
        }
        for (name, policy) in [
            ("Default", &self.default),
            ("Override", &self.override_policy),
        ] {
            let jwt = policy.as_ref().and_then(|policy| policy.jwt.as_ref());
            check_jwt(&format!("{place}: {name}.JWT"), jwt)?;
        }
        check_tls(
            &format!("{place}: TLS"),
            &tls.min_version,
            &tls.max_version,
            &tls.cipher_suites,
        )
    }
}

fn check_certificate(certificate: &ConfigEntryReference) -> Result<(), ConfigEntryError> {
    one_of(
        "certificate reference Kind",
        &certificate.kind,
        &[
            "inline-certificate",
            "file-system-certificate",
            "acme-certificate",
        ],
    )?;
    if certificate.name.is_empty() {
        return Err(ConfigEntryError::invalid(
            "certificate reference must have a name",
        ));
    }
    Ok(())
}

impl FrontendTls {
    fn validate(&self) -> Result<(), ConfigEntryError> {
        if let Some(validation) = &self.default {
            validation.validate("FrontendTLS.Default")?;
        }
        let mut ports = BTreeSet::new();
        for (at, own) in self.per_port.iter().enumerate() {
            let place = format!("FrontendTLS.PerPort[{at}]");
            if !ports.insert(own.port) {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: port {} is listed twice",
                    own.port
                )));
            }
            if let Some(validation) = &own.validation {
                validation.validate(&format!("{place}.Validation"))?;
            }
        }
        Ok(())
    }
}

impl ClientValidation {
    fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        let modes = [VALID_CLIENTS, ALL_CLIENTS, NO_CLIENTS];
        one_of(&format!("{place}.Mode"), &self.mode, &modes)?;
        if self.mode != NO_CLIENTS && self.ca_certificates.len() != 1 {
            return Err(ConfigEntryError::invalid(format!(
                "{place}.CACertificateRefs must name one CA certificate, not {}",
                self.ca_certificates.len()
            )));
        }
        self.ca_certificates.iter().try_for_each(check_certificate)
    }
}

fn check_limits(place: &str, limits: Option<&GatewayLimits>) -> Result<(), ConfigEntryError> {
    match limits.and_then(|limits| limits.passive_health_check.as_ref()) {
        Some(check) => check.validate(&format!("{place}.PassiveHealthCheck")),
        None => Ok(()),
    }
}

fn fill_kind(references: &mut [ConfigEntryReference], kind: &str) {
    for reference in references
        .iter_mut()
        .filter(|reference| reference.kind.is_empty())
    {
        kind.clone_into(&mut reference.kind);
    }
}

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

fn check_parents(parents: &[ConfigEntryReference]) -> Result<(), ConfigEntryError> {
    let mut seen = BTreeSet::new();
    for (at, parent) in parents.iter().enumerate() {
        one_of(
            &format!("Parents[{at}].Kind"),
            &parent.kind,
            &["api-gateway"],
        )?;
        if parent.name.is_empty() {
            return Err(ConfigEntryError::invalid(format!(
                "Parents[{at}].Name is required: set it to the gateway's name"
            )));
        }
        if !seen.insert((&parent.name, &parent.section_name)) {
            return Err(ConfigEntryError::invalid(format!(
                "route parents must be unique: {:?} {:?} is listed twice",
                parent.name, parent.section_name
            )));
        }
    }
    Ok(())
}

form! {
    /// The config entry `tcp-route`.
    TcpRoute {
        parents: Vec<ConfigEntryReference> = "Parents" always,
        services: Vec<TcpService> = "Services" always,
        /// SNI host names to match on listeners with the `tls` protocol.
        hostnames: Vec<String> = "Hostnames",
        client_networks: Option<Vec<String>> = "AllowedClientNetworks",
        status: ComputedField = "Status",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// The destination service of a TCP route.
    TcpService {
        name: String = "Name" always,
        limits: Option<GatewayLimits> = "Limits",
    }
}

impl TcpRoute {
    pub(crate) fn normalise(&mut self) {
        fill_kind(&mut self.parents, "api-gateway");
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_parents(&self.parents)?;
        check_count("Hostnames", self.hostnames.len())?;
        check_networks("tcp-route", self.client_networks.as_deref())?;
        for hostname in &self.hostnames {
            check_hostname("host", hostname)?;
        }
        if self.services.len() > 1 {
            return Err(ConfigEntryError::invalid(
                "tcp-route currently only supports one service",
            ));
        }
        if self.services.iter().any(|service| service.name.is_empty()) {
            return Err(ConfigEntryError::invalid("Services[0].Name is required"));
        }
        self.services
            .iter()
            .try_for_each(|service| check_limits("Services[0].Limits", service.limits.as_ref()))
    }
}
