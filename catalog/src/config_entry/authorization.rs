//! External authorization: a service that decides about each request.
//!
//! Owns: the fields and rules of `ExtAuthz` in an `http-route`, which are those of `Config` in Consul's extension
//! `builtin/ext-authz`.
//! Never: calls that service; the proxy does.
//! Source: Consul docs, "External authorization extension".

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::Value;

use super::filters::{check_count, check_new_host, check_new_path, is_token, refuse};
use super::form::{ConfigField, EntryReadContext, FieldPath, OpaqueMap, form};
use super::quantity::GoDuration;
use super::service::EnvoyExtension;
use super::{ConfigEntryError, not_negative, one_of, regex};

/// Name of Consul's extension.
pub const EXTENSION: &str = "builtin/ext-authz";
/// `ProxyType` of the extension by default.
pub const SIDECARS: &str = "connect-proxy";
/// Time for a decision unless the target sets another.
const TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// Largest part of a request's body that is sent along. The proxy holds it in memory.
const BODY_BYTES_MAX: u32 = 64 * 1024;

form! {
    /// The service that decides, with one of two protocols. Without either, every request is refused.
    ExtAuthz {
        http: Option<HttpAuthorizer> = "HttpService",
        grpc: Option<GrpcAuthorizer> = "GrpcService",
        /// Status for the client if there is no decision; zero: 403.
        status_on_error: u32 = "StatusOnError",
        with_request_body: Option<AuthorizedBody> = "WithRequestBody",
    }
}

form! {
    /// A service that gets a copy of the request's head, and allows the request with status 200.
    HttpAuthorizer {
        target: AuthorizerTarget = "Target",
        path_prefix: String = "PathPrefix",
        request: AuthorizationRequest = "AuthorizationRequest",
        response: AuthorizationResponse = "AuthorizationResponse",
    }
}

form! {
    /// A service with the interface `envoy.service.auth.v3.Authorization`.
    GrpcAuthorizer {
        target: AuthorizerTarget = "Target",
        authority: String = "Authority",
        initial_metadata: Vec<FixedHeader> = "InitialMetadata",
    }
}

form! {
    /// A service of the mesh, or a port on the proxy's machine.
    AuthorizerTarget {
        service: AuthorizerService = "Service",
        uri: String = "URI",
        timeout: GoDuration = "Timeout",
    }
}

form! {
    /// A service of the mesh.
    AuthorizerService { name: String = "Name" }
}

form! {
    /// The headers that the service gets, besides `Host` and `Authorization`.
    AuthorizationRequest {
        allowed_headers: Vec<HeaderNameMatch> = "AllowedHeaders",
        headers_to_add: Vec<FixedHeader> = "HeadersToAdd",
    }
}

form! {
    /// Where the headers of the service's response go.
    AuthorizationResponse {
        upstream: Vec<HeaderNameMatch> = "AllowedUpstreamHeaders",
        upstream_appended: Vec<HeaderNameMatch> = "AllowedUpstreamHeadersToAppend",
        /// For a denied request; empty: all of them.
        client: Vec<HeaderNameMatch> = "AllowedClientHeaders",
        client_on_success: Vec<HeaderNameMatch> = "AllowedClientHeadersOnSuccess",
    }
}

form! {
    /// A condition on the name of a header. Case never matters.
    HeaderNameMatch {
        exact: String = "Exact",
        prefix: String = "Prefix",
        suffix: String = "Suffix",
        contains: String = "Contains",
        regex: String = "SafeRegex",
        ignore_case: bool = "IgnoreCase",
    }
}

form! {
    /// A header with its value.
    FixedHeader {
        key: String = "Key",
        value: String = "Value",
    }
}

form! {
    /// Sends the request's body along.
    AuthorizedBody {
        max_request_bytes: u32 = "MaxRequestBytes",
        /// The beginning of a longer body is sent. Otherwise its request is refused.
        allow_partial_message: bool = "AllowPartialMessage",
        pack_as_bytes: bool = "PackAsBytes",
    }
}

form! {
    /// `Arguments` of the extension.
    ExtensionArguments {
        proxy_type: String = "ProxyType",
        listener_type: String = "ListenerType",
        /// A place among Envoy's filters. In weft, the service is always asked after intentions and tokens.
        insert_options: OpaqueMap = "InsertOptions",
        config: ExtAuthz = "Config",
    }
}

impl ExtAuthz {
    /// Where the service is; `None`: the settings name none.
    #[must_use]
    pub fn target(&self) -> Option<&AuthorizerTarget> {
        let http = self.http.as_ref().map(|http| &http.target);
        http.or(self.grpc.as_ref().map(|grpc| &grpc.target))
    }

    /// Name of the service if it is in the mesh.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        let name = self.target()?.service.name.as_str();
        (!name.is_empty()).then_some(name)
    }

    /// Status for the client if there is no decision.
    #[must_use]
    pub fn error_status(&self) -> u16 {
        let status = u16::try_from(self.status_on_error).ok();
        status.filter(|status| *status >= 400).unwrap_or(403)
    }

    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        match (&self.http, &self.grpc) {
            (Some(http), None) => http.validate(&format!("{place}.HttpService"))?,
            (None, Some(grpc)) => {
                let place = format!("{place}.GrpcService");
                grpc.target.validate(&place)?;
                check_new_host(&format!("{place}.Authority"), &grpc.authority)?;
                check_headers(&place, &grpc.initial_metadata)?;
            }
            _ => {
                return refuse(
                    place,
                    "exactly one of GrpcService or HttpService must be set",
                );
            }
        }
        if !matches!(self.status_on_error, 0 | 400..=599) {
            return refuse(
                place,
                &format!(
                    "StatusOnError must be between 400 and 599, not {}",
                    self.status_on_error
                ),
            );
        }
        match &self.with_request_body {
            Some(body) if !(1..=BODY_BYTES_MAX).contains(&body.max_request_bytes) => refuse(
                place,
                &format!("WithRequestBody.MaxRequestBytes must be between 1 and {BODY_BYTES_MAX}"),
            ),
            _ => Ok(()),
        }
    }

    /// The conditions on names of headers.
    pub(super) fn name_matches(&self) -> impl Iterator<Item = &HeaderNameMatch> {
        self.http.iter().flat_map(HttpAuthorizer::lists).flatten()
    }
}

impl HttpAuthorizer {
    fn lists(&self) -> [&Vec<HeaderNameMatch>; 5] {
        let response = &self.response;
        [
            &self.request.allowed_headers,
            &response.upstream,
            &response.upstream_appended,
            &response.client,
            &response.client_on_success,
        ]
    }

    fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        self.target.validate(place)?;
        // With a query, the request's path becomes its last value, as in `/auth?path=`.
        check_new_path(
            &format!("{place}.PathPrefix"),
            &self.path_prefix.replace('?', "/"),
            "",
        )?;
        check_headers(place, &self.request.headers_to_add)?;
        for list in self.lists() {
            check_count(place, list.len())?;
            for one in list {
                let texts = [
                    &one.exact,
                    &one.prefix,
                    &one.suffix,
                    &one.contains,
                    &one.regex,
                ];
                if texts.iter().filter(|text| !text.is_empty()).count() != 1 {
                    return refuse(
                        place,
                        "exactly one of Contains, Exact, Prefix, SafeRegex or Suffix must be set",
                    );
                }
                regex(&format!("{place} SafeRegex"), &one.regex)?;
            }
        }
        Ok(())
    }
}

impl AuthorizerTarget {
    /// The address of `URI`; `None`: it is not set, or not a port of this machine.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        let rest = ["http://", "grpc://"]
            .iter()
            .find_map(|scheme| self.uri.strip_prefix(scheme));
        let (host, port) = rest.unwrap_or(&self.uri).split_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        matches!(host, "localhost" | "127.0.0.1").then(|| (Ipv4Addr::LOCALHOST, port).into())
    }

    /// Time for a decision.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        let nanos = u64::try_from(self.timeout.nanos)
            .ok()
            .filter(|nanos| *nanos > 0);
        nanos.map_or(TIMEOUT, Duration::from_nanos)
    }

    fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        if self.uri.is_empty() == self.service.name.is_empty() {
            return refuse(
                place,
                "exactly one of Target.Service or Target.URI must be set",
            );
        }
        if !self.uri.is_empty() && self.address().is_none() {
            let why = format!(
                "Target.URI {:?} is not localhost:PORT, and requests would leave the machine in clear text: use Target.Service",
                self.uri
            );
            return refuse(place, &why);
        }
        not_negative(&format!("{place}.Target.Timeout"), self.timeout)?;
        if self.time_limit() <= TIMEOUT_MAX {
            Ok(())
        } else {
            refuse(place, "Target.Timeout must be at most 1m")
        }
    }
}

fn check_headers(place: &str, headers: &[FixedHeader]) -> Result<(), ConfigEntryError> {
    check_count(place, headers.len())?;
    let is_value = |value: &str| value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    match headers
        .iter()
        .find(|one| !is_token(&one.key) || !is_value(&one.value))
    {
        Some(header) => refuse(
            place,
            &format!("the header {:?} has an invalid name or value", header.key),
        ),
        None => Ok(()),
    }
}

impl EnvoyExtension {
    /// The arguments of `builtin/ext-authz`; `None`: it is another extension.
    #[must_use]
    pub fn authorization(&self) -> Option<Result<ExtensionArguments, ConfigEntryError>> {
        (self.name == EXTENSION).then(|| {
            let mut reading = EntryReadContext::new(true);
            let mut value = Value::Object(self.arguments.map.clone());
            drop_envoy_names(&mut value);
            let mut read = ExtensionArguments::read(
                &value,
                &FieldPath::Root.member("Arguments"),
                &mut reading,
            )?;
            reading.finish()?;
            if read.proxy_type.is_empty() {
                SIDECARS.clone_into(&mut read.proxy_type);
            }
            one_of(
                "Arguments.ProxyType",
                &read.proxy_type,
                &[SIDECARS, "api-gateway", "ingress-gateway"],
            )?;
            one_of(
                "Arguments.ListenerType",
                &read.listener_type,
                &["", "inbound"],
            )?;
            read.config.validate("Arguments.Config")?;
            Ok(read)
        })
    }
}

/// Removes settings that change no decision: the name of Envoy's statistics, and the only version of the protocol.
fn drop_envoy_names(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_envoy_names),
        Value::Object(members) => {
            members.retain(|key, _| {
                !["StatPrefix", "TransportApiVersion"]
                    .iter()
                    .any(|name| super::form::same_name(key, name))
            });
            members.values_mut().for_each(drop_envoy_names);
        }
        _ => {}
    }
}
