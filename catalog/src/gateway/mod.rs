//! What a gateway has to serve: its listeners with the routes that are bound to them.
//!
//! Owns: the result of binding, [`BoundGateway`], which is a pure function of config entries, and the conditions that
//! Consul shows as `Status`. Both are computed when they are read and never stored. [`bind::bind`] is the entry point.
//! Never: knows instances, certificates' contents or sockets.
//! Source: Consul docs, "API gateway", "Ingress gateway".

mod acme;
mod api_listeners;
pub mod bind;
mod hostname;
mod http_rules;
mod ingress;
mod limits;
mod route;
mod state;
#[cfg(test)]
mod tests;

use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;

pub use state::BoundApiGateway;

use crate::config_entry::api_gateway::RetryFilter;
use crate::config_entry::filters::{RedirectFilter, RouteFilters};
use crate::config_entry::intentions::JwtRequirement;
use crate::config_entry::quantity::GoDuration;
use crate::config_entry::routing::RouteMirror;
use crate::config_entry::routing::{HeaderModifiers, HttpMatch};
use crate::config_entry::service::PassiveHealthCheck;
use crate::config_entry::{Kind, ParsedConfigEntry};

/// The listeners of a gateway with everything that is bound to them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundGateway {
    pub listeners: Vec<BoundListener>,
    /// The state of the gateway and of its listeners, as in Consul's `Status`.
    pub conditions: Vec<GatewayCondition>,
    /// Why routes that name the gateway as a parent serve nothing there, one sentence for each.
    pub unserved_routes: Vec<String>,
}

/// A listener with its routes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundListener {
    /// Name in the config entry; for ingress gateways the port.
    pub name: String,
    pub port: u16,
    /// `tcp`, `tls`, `http`, `http2` or `grpc`.
    pub protocol: String,
    /// `*`, `*.example.com` or `api.example.com`.
    pub hostname: String,
    /// `None`: no TLS.
    pub tls: Option<BoundTls>,
    /// `weft-https-redirect` in the entry's `Meta`, for listeners without TLS: requests are redirected to HTTPS if a
    /// listener with TLS serves their host.
    pub redirects_to_https: bool,
    /// From the most specific host name to the least specific one. A TCP listener has one host `*` with one rule.
    pub hosts: Vec<BoundHost>,
    /// `MaxRequestHeadersKB`; zero: the default.
    pub max_request_headers_kb: u32,
}

/// TLS settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BoundTls {
    /// Kind and name of the certificates' config entries, without those that cannot be used. If there is none, and no
    /// mesh certificate either, no client can connect.
    pub certificates: Vec<(Kind, String)>,
    /// The config entry with the authorities of client certificates (`FrontendTLS`): clients without a certificate of them
    /// are refused. `None`: clients need no certificate.
    pub client_authority: Option<(Kind, String)>,
    /// Serve the gateway's own mesh certificate (`TLS.Enabled` of an ingress gateway).
    pub uses_mesh_certificate: bool,
    /// `TLSv1_2`, `TLSv1_3` or empty.
    pub min_version: String,
    /// `TLSv1_2`, `TLSv1_3` or empty.
    pub max_version: String,
    pub cipher_suites: Vec<String>,
}

/// The rules for the requests to a host name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundHost {
    /// `*`, `*.example.com` or `api.example.com`, without a port; for ingress gateways also `web.ingress.*`, and
    /// `web.ingress.shop.*` for a service in a namespace.
    pub hostname: String,
    /// The first rule that matches a request applies; without a match, the answer is 404.
    pub rules: Vec<BoundRule>,
}

/// Conditions for requests, and the services that answer them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundRule {
    /// Where the rule is written, for messages: `rule[0] of http-route orders`.
    pub source: String,
    pub matching: HttpMatch,
    /// Replaces the matched path or prefix; empty: the path is unchanged.
    pub prefix_rewrite: String,
    pub request_headers: Vec<HeaderModifiers>,
    pub response_headers: Vec<HeaderModifiers>,
    /// Zero or negative: none.
    pub request_timeout: GoDuration,
    /// Zero or negative: none.
    pub idle_timeout: GoDuration,
    /// Zero: none.
    pub try_timeout: GoDuration,
    pub retries: Option<RetryFilter>,
    pub filters: RouteFilters,
    /// Answers in place of a service. Its `path` is in `prefix_rewrite`.
    pub redirect: Option<RedirectFilter>,
    pub mirrors: Vec<RouteMirror>,
    /// A request must satisfy all of them; empty: it needs no token.
    pub tokens: Vec<JwtRequirement>,
    /// Without a service or a redirect, requests get an error.
    pub services: Vec<BoundService>,
}

/// A service that answers a share of a rule's requests.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundService {
    pub name: String,
    /// Relative to the weights of the rule's other services; zero: none.
    pub weight: u32,
    pub request_headers: Vec<HeaderModifiers>,
    pub response_headers: Vec<HeaderModifiers>,
    /// The service's own limits, else those of the gateway's `Defaults`.
    pub limits: BoundLimits,
    /// When an instance is ejected; from the service or from `Defaults`, as for the limits.
    pub passive_health_check: Option<PassiveHealthCheck>,
}

/// Limits for the connections of a gateway to a service; `None`: the proxy's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BoundLimits {
    pub max_connections: Option<u32>,
    pub max_pending_requests: Option<u32>,
    pub max_concurrent_requests: Option<u32>,
}

/// An element of `Status.Conditions`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayCondition {
    /// `Accepted`, `ResolvedRefs`, `Conflicted`, `Bound`.
    pub kind: &'static str,
    /// `True` or `False`.
    pub status: &'static str,
    /// Such as `InvalidCertificates`.
    pub reason: &'static str,
    pub message: String,
    /// The listener, parent or certificate that it is about: kind, name and section.
    pub resource: (String, String, String),
}

impl GatewayCondition {
    /// A condition about `resource`: kind, name and section.
    fn new(
        (kind, status, reason): (&'static str, bool, &'static str),
        message: impl Into<String>,
        resource: (&str, &str, &str),
    ) -> Self {
        let (of, name, section) = resource;
        Self {
            kind,
            status: if status { "True" } else { "False" },
            reason,
            message: message.into(),
            resource: (of.to_owned(), name.to_owned(), section.to_owned()),
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        let (kind, name, section) = &self.resource;
        json.object(|json| {
            json.key("Type").string(self.kind);
            json.key("Status").string(self.status);
            json.key("Reason").string(self.reason);
            json.key("Message").string(&self.message);
            write_reference(json.key("Resource"), kind, name, section);
            // Conditions are computed when they are read, so it is not known since when they hold.
            json.key("LastTransitionTime").null();
        });
    }
}

fn write_reference(json: &mut JsonWriter, kind: &str, name: &str, section: &str) {
    json.object(|json| {
        json.key("Kind").string(kind);
        write_name(json, name);
        json.key("SectionName").string(section);
    });
}

/// Writes the members `Name` and, outside `default`, `Namespace`.
fn write_name(json: &mut JsonWriter, key: &str) {
    let name = ServiceName::parse(key);
    json.key("Name").string(name.name());
    if !name.is_in_default() {
        json.key("Namespace").string(name.namespace());
    }
}

/// Whether entries of a kind have a `Status`.
#[must_use]
pub const fn has_status(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::ApiGateway | Kind::HttpRoute | Kind::TcpRoute | Kind::AcmeCertificate
    )
}

/// Writes a config entry as in Consul's responses, with its `Status` if it has one.
pub fn write_entry(
    json: &mut JsonWriter,
    entry: &ParsedConfigEntry,
    status: Option<&[GatewayCondition]>,
) {
    let Some(conditions) = status else {
        return entry.write(json);
    };
    let mut list = JsonWriter::default();
    list.list(conditions, |json, condition| condition.write(json));
    let list = String::from_utf8(list.into_bytes()).expect("only whole strings were written");
    entry.write_with(json, &format!(",\"Status\":{{\"Conditions\":{list}}}"));
}
