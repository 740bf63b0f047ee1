//! The configuration of a proxy, as in `/v1/agent/connect/proxies/config/ID`.
//!
//! Durations are Go duration strings, or `none` for a disabled timeout. Fields of type [`Value`] contain documents that
//! users define, such as parts of config entries.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The configuration of one proxy.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyPlanEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub identity: Option<String>,
    pub leaf_serial: Option<String>,
    pub inbound: Option<PlannedInboundEntry>,
    pub captured: Option<String>,
    pub namespace: Option<PathBuf>,
    pub observed: Option<String>,
    pub gateway_ports: Vec<PlannedGatewayPortEntry>,
    pub gateway_rate_limits: Vec<PlannedRateLimitEntry>,
    pub exposed: Vec<PlannedExposedPathEntry>,
    pub passthrough: Option<PlannedPassthroughEntry>,
    pub upstreams: Vec<PlannedUpstreamEntry>,
    pub access_log: Option<String>,
    pub access_log_format: Option<String>,
    pub access_log_percent: Option<f64>,
    pub tracing_percent: Option<f64>,
    pub tracing: Option<String>,
    pub tracing_export: Option<PlannedSpanExportEntry>,
    pub outage_timeout: Option<String>,
}

/// The settings for sending trace spans to a collector.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedSpanExportEntry {
    pub encoding: String,
    pub headers: Vec<String>,
    #[serde(rename = "CA")]
    pub ca: String,
}

/// The listener that accepts connections from other proxies.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedInboundEntry {
    pub listen: String,
    pub application: Option<String>,
    pub external: Option<PlannedExternalEntry>,
    pub ports: BTreeMap<String, String>,
    pub protocol: String,
    #[serde(rename = "HTTP")]
    pub http: Option<PlannedHttpEntry>,
    pub connect_timeout: String,
    pub request_timeout: Option<String>,
    pub idle_timeout: String,
    pub keep_alive_timeout: Option<String>,
    pub handshake_timeout: String,
    pub max_connections: u32,
    pub unproven: Option<String>,
    pub rate_limits: Vec<PlannedRateLimitEntry>,
    pub filters: Value,
    pub intentions_index: Option<u64>,
    pub intentions_default: String,
    pub intentions: Vec<Value>,
    #[serde(rename = "JWTProviders")]
    pub jwt_providers: Vec<PlannedJwtProviderEntry>,
}

/// A rate limit for the requests that match a condition.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedRateLimitEntry {
    #[serde(rename = "Match")]
    pub condition: Value,
    pub requests_per_second: u32,
    pub burst: u32,
}

/// A path of the application that is reachable without mutual TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedExposedPathEntry {
    pub listen: String,
    pub path: String,
    pub application: String,
    #[serde(rename = "HTTP2")]
    pub http2: bool,
}

/// An instance of a service outside the mesh.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedExternalInstanceEntry {
    pub address: String,
    pub hostname: String,
    pub weight: u32,
}

/// A service outside the mesh that a terminating gateway forwards to.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedExternalEntry {
    pub gateway: String,
    pub instances: Vec<PlannedExternalInstanceEntry>,
    #[serde(rename = "TLS")]
    pub tls: Option<PlannedExternalTlsEntry>,
    pub rewrites_host: bool,
    pub subset: String,
    pub balancer: String,
    pub listen: Vec<String>,
}

/// The TLS settings for connections to a service outside the mesh.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedExternalTlsEntry {
    pub server_name: String,
    pub has_client_certificate: bool,
    #[serde(rename = "ClientCertificateSHA256")]
    pub client_certificate_sha256: Option<String>,
    #[serde(rename = "AuthoritiesSHA256")]
    pub authorities_sha256: String,
}

/// An issuer of JSON Web Tokens.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedJwtProviderEntry {
    pub name: String,
    pub issuer: String,
    pub audiences: Vec<String>,
    pub locations: Vec<String>,
    pub payload_header: Option<String>,
    pub pads_payload: Option<bool>,
    pub headers: Vec<PlannedTokenHeaderEntry>,
    pub clock_skew: String,
    pub key_source: String,
    pub keys: Option<Value>,
}

/// A request header that may contain a token.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedTokenHeaderEntry {
    pub name: String,
    pub value_prefix: String,
    pub forward: bool,
}

/// A host name and the upstream that serves its requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedGatewayHostEntry {
    pub host: String,
    pub upstream: String,
}

/// A listener on a port of a gateway.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedListenerEntry {
    pub name: String,
    pub hostname: String,
    pub certificates: Option<Vec<String>>,
    pub client_authority: Option<String>,
    #[serde(rename = "TLS")]
    pub tls: Option<PlannedListenerTlsEntry>,
    #[serde(rename = "RedirectsToHTTPS")]
    pub redirects_to_https: bool,
    #[serde(rename = "PassesTLS")]
    pub passes_tls: bool,
    pub hosts: Vec<PlannedGatewayHostEntry>,
}

/// The TLS versions and cipher suites that a listener accepts.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedListenerTlsEntry {
    #[serde(rename = "TLSv1_2")]
    pub tls_1_2: bool,
    #[serde(rename = "TLSv1_3")]
    pub tls_1_3: bool,
    pub cipher_suites: Vec<String>,
}

/// A port on which a gateway accepts clients from outside the mesh.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedGatewayPortEntry {
    pub listen: String,
    pub protocol: String,
    #[serde(rename = "HTTP")]
    pub http: Option<PlannedHttpEntry>,
    pub max_header_bytes: u32,
    pub trusted_proxies: Vec<String>,
    pub proxy_protocol: bool,
    #[serde(rename = "JWTProviders")]
    pub jwt_providers: Vec<PlannedJwtProviderEntry>,
    pub listeners: Vec<PlannedListenerEntry>,
}

/// An address that a mesh gateway forwards connections to.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedPassthroughEndpointEntry {
    pub address: String,
    pub weight: u32,
    pub instance: String,
}

/// The endpoints for one TLS server name.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedPassthroughRouteEntry {
    pub server_name: String,
    pub endpoints: Vec<PlannedPassthroughEndpointEntry>,
    pub routed_by: Option<String>,
}

/// The listener of a mesh gateway, which forwards connections without terminating TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedPassthroughEntry {
    pub listen: Vec<String>,
    pub trust_domains: Vec<String>,
    pub routes: Vec<PlannedPassthroughRouteEntry>,
}

/// A service that the application calls through the proxy.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedUpstreamEntry {
    pub name: String,
    pub listen: String,
    pub protocol: String,
    #[serde(rename = "HTTP")]
    pub http: Option<PlannedHttpEntry>,
    pub idle_timeout: String,
    pub max_connections: u32,
    pub max_pending_requests: u32,
    pub routes: Vec<PlannedRouteEntry>,
    pub branches: Vec<PlannedBranchEntry>,
}

/// A percentage of a route's requests. `branch` is an index into the upstream's branches.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedSplitEntry {
    pub weight: f64,
    pub branch: usize,
    pub request_headers: PlannedHeaderChanges,
    pub response_headers: PlannedHeaderChanges,
}

/// A branch that receives copies of a route's requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedMirrorEntry {
    pub branch: usize,
    pub percent: f64,
}

/// A route of an upstream.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedRouteEntry {
    #[serde(rename = "Match")]
    pub condition: Value,
    pub prefix_rewrite: String,
    pub request_timeout: String,
    pub idle_timeout: String,
    pub per_try_timeout: String,
    pub num_retries: u32,
    pub retry_on: Vec<String>,
    pub retry_on_status_codes: Vec<u16>,
    pub splits: Vec<PlannedSplitEntry>,
    pub mirror: Option<PlannedMirrorEntry>,
    pub mirrors: Vec<PlannedMirrorEntry>,
    pub filters: Value,
    pub fault: Option<PlannedFaultEntry>,
    pub response: Option<String>,
    pub redirect: Option<PlannedRedirectEntry>,
    #[serde(rename = "JWT")]
    pub jwt: Vec<Value>,
    pub split_on: Vec<String>,
}

/// A fault that the proxy injects into requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedFaultEntry {
    pub until: String,
    pub header: Value,
    pub delay: Option<PlannedDelayEntry>,
    pub abort: Option<PlannedAbortEntry>,
}

/// An injected delay.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedDelayEntry {
    pub fixed_delay: String,
    pub percentage: f64,
}

/// An injected error response.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedAbortEntry {
    #[serde(rename = "HTTPStatus")]
    pub http_status: u16,
    #[serde(rename = "GRPCStatus")]
    pub grpc_status: Option<u8>,
    pub percentage: f64,
}

/// Changes to the headers of a request or response.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedHeaderChanges {
    pub set: BTreeMap<String, String>,
    pub add: BTreeMap<String, String>,
    pub remove: Vec<String>,
}

/// A primary target, followed by its failover targets.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedBranchEntry {
    pub connect_timeout: String,
    pub slow_start_window: String,
    pub max_concurrent_requests: u32,
    pub max_pending_requests: u32,
    pub hash_on: Vec<String>,
    pub targets: Vec<PlannedTargetEntry>,
}

/// An address of a target.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedEndpointEntry {
    pub address: String,
    pub weight: u32,
    pub on_this_node: bool,
    pub instance: Option<String>,
}

/// A set of endpoints, with its load balancing and outlier detection settings.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedTargetEntry {
    pub service: String,
    pub port: Option<String>,
    pub peer: Option<String>,
    pub server_name: String,
    pub identities: Vec<String>,
    pub balancer: String,
    pub max_failures: u32,
    pub enforced_percent: u32,
    pub max_gateway_failures: u32,
    pub enforced_gateway_percent: u32,
    pub ejection_interval: String,
    pub base_ejection_time: String,
    pub max_ejection_percent: u32,
    pub endpoints: Vec<PlannedEndpointEntry>,
}

/// The location that a route redirects to.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedRedirectEntry {
    pub scheme: String,
    pub hostname: String,
    pub port: u16,
    pub path: String,
}

/// The HTTP settings of a listener.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlannedHttpEntry {
    pub max_header_bytes: u32,
    pub max_streams: u32,
    pub normalizes_paths: bool,
    pub merges_slashes: bool,
    pub escaped_slashes: String,
    pub headers_with_underscores: String,
    pub hides_caller: bool,
}
