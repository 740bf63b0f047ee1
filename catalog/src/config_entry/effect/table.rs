//! The settings table, which records the effect of every field of config entries and service registrations.
//!
//! Update a setting's row when implementing or removing the setting. A test checks that the table covers every field
//! that the parsers accept.

use serde_json::Value;

use super::{SettingEffect, SettingRow};
use crate::config_entry::Kind;
use crate::config_entry::authorization::EXTENSION;
use crate::config_entry::form::same_name;
use crate::config_entry::service::PROTOCOLS;

const SDS: &str = "certificates cannot be fetched from a secret discovery service: nobody can connect to such a listener";
const SERVICE_SDS: &str = "certificates cannot be fetched from a secret discovery service: those of the listener are used";
const OUTGOING_SDS: &str =
    "certificates cannot be fetched from a secret discovery service: set CertFile and KeyFile";
const OLD_TLS: &str = "gateways use TLS 1.2 and 1.3";
const SEVERAL_SERVICES: &str =
    "requests are distributed after these have been applied: set them for the rule";
const RULE_FILTERS: &str =
    "BasicAuth DeniedClientNetworks DirectResponse MaxRequestBodyBytes SessionAffinity";
const FAILOVER_ORDER: &str = "targets are used in the order in which they are listed";
const KEYS_ARE_PREFETCHED: &str =
    "the agent fetches keys ahead of requests, and repeats a failed fetch until one succeeds";
const ENVOY: &str = "it only applies to Envoy";
const EXTENSIONS: &str = "proxies run only the extension builtin/ext-authz";
const REQUIRED_EXTENSION_UNSUPPORTED: &str = "proxies run only the extension builtin/ext-authz, from service-defaults or proxy-defaults, and requests would be served without this one";
const EXPOSE: &str =
    "the agent runs checks against their own addresses: list their paths in Expose.Paths";
const DIALED: &str = "instances are called by their service's virtual address";
const BALANCE: &str = "the operating system distributes connections over the threads of a proxy";
const PROTOCOL: &str = "it is not tcp, http, http2 or grpc, and tcp is used instead";
const MESH_TLS: &str = "proxies use TLS 1.3, and TLS 1.2 with peers that do not support it";
const ONLY_IN_DEFAULTS: &str =
    "it can only be set in service-defaults and proxy-defaults, not for a service";

const fn applied(fields: &'static str) -> SettingRow {
    SettingRow::new(SettingEffect::Applied, fields, "")
}

const fn ignored(fields: &'static str, why: &'static str) -> SettingRow {
    SettingRow::new(SettingEffect::Ignored, fields, why)
}

const fn refused(
    fields: &'static str,
    why: &'static str,
    values: &'static str,
    when: fn(&Value, &str) -> bool,
) -> SettingRow {
    SettingRow::new(SettingEffect::Refused, fields, why).when(values, when)
}

/// Fields common to all config entry kinds.
pub(super) const COMMON: SettingRow = applied("Kind Name");

/// Returns the table rows for a kind. If a field has several rows, the first row that matches its value is used.
pub(super) fn of(kind: Kind) -> &'static [SettingRow] {
    match kind {
        Kind::ServiceDefaults => SERVICE_DEFAULTS,
        Kind::ProxyDefaults => PROXY_DEFAULTS,
        Kind::ServiceRouter => ROUTER,
        Kind::ServiceSplitter => SPLITTER,
        Kind::ServiceResolver => RESOLVER,
        Kind::ServiceIntentions => INTENTIONS,
        Kind::Mesh => MESH,
        Kind::JwtProvider => JWT_PROVIDER,
        Kind::ExportedServices => EXPORTED_SERVICES,
        Kind::IngressGateway => INGRESS_GATEWAY,
        Kind::TerminatingGateway => TERMINATING_GATEWAY,
        Kind::ApiGateway => API_GATEWAY,
        Kind::HttpRoute => HTTP_ROUTE,
        Kind::TcpRoute => TCP_ROUTE,
        Kind::InlineCertificate | Kind::FileSystemCertificate => CERTIFICATE,
        Kind::Canary => CANARY,
        Kind::AcmeCertificate => ACME_CERTIFICATE,
        Kind::KeyHistory => KEY_HISTORY,
    }
}

/// Fields of the `canary` entry, which only the servers write.
const CANARY: &[SettingRow] = &[
    applied(
        "Steps Every MaxErrors MaxLatency MinRequests Before Subsets.*.Filter \
         Subsets.*.OnlyPassing Meta",
    ),
    applied("Service ServiceSubset").within("Target Baseline"),
    applied(
        "State Step Share Pending StartedAt Since EndedAt Reason Message CountedUntil \
         Checks.Share",
    ),
    applied("Requests Errors Durations").within(
        "Counted.Target Counted.Baseline Counted.Callers Checks.Counts.Target \
         Checks.Counts.Baseline Checks.Counts.Callers",
    ),
];

const JWT_PROVIDER: &[SettingRow] = &[
    applied("Issuer Audiences ClockSkewSeconds Meta"),
    applied("Header.Name Header.ValuePrefix Header.Forward QueryParam.Name Cookie.Name")
        .within("Locations"),
    applied("HeaderName PadForwardPayloadHeader").within("Forwarding"),
    ignored(
        "CacheConfig.Size",
        "each thread of a proxy keeps up to 2,048 verified tokens",
    ),
    applied("Local.JWKS Local.Filename").within("JSONWebKeySet"),
    // `UseSNI` and `FetchAsynchronously` count as applied, because weft always sends SNI and always prefetches keys.
    applied("URI RequestTimeoutMs CacheDuration FetchAsynchronously UseSNI")
        .within("JSONWebKeySet.Remote"),
    ignored("NumRetries", KEYS_ARE_PREFETCHED).within("JSONWebKeySet.Remote.RetryPolicy"),
    applied("BaseInterval MaxInterval")
        .within("JSONWebKeySet.Remote.RetryPolicy.RetryPolicyBackOff"),
    ignored(
        "DiscoveryType",
        "the addresses of the host are looked up for each fetch",
    )
    .within("JSONWebKeySet.Remote.JWKSCluster"),
    ignored("ConnectTimeout", "RequestTimeoutMs limits the whole fetch")
        .within("JSONWebKeySet.Remote.JWKSCluster"),
    ignored("CaCertificateProviderInstance", ENVOY)
        .within("JSONWebKeySet.Remote.JWKSCluster.TLSCertificates"),
    applied("Filename EnvironmentVariable InlineString InlineBytes")
        .within("JSONWebKeySet.Remote.JWKSCluster.TLSCertificates.TrustedCA"),
];
const EXPORTED_SERVICES: &[SettingRow] = &[
    applied("Meta"),
    applied("Name").within("Services"),
    applied("Peer PeerName").within("Services.Consumers"),
];
const TERMINATING_GATEWAY: &[SettingRow] = &[
    applied("Meta"),
    applied("Name CAFile CertFile KeyFile SNI DisableAutoHostRewrite").within("Services"),
    ignored("SDS", OUTGOING_SDS).within("Services"),
];

const UPSTREAMS: &str = "UpstreamConfig.Defaults UpstreamConfig.Overrides";

const SERVICE_DEFAULTS: &[SettingRow] = &[
    refused(
        "Protocol",
        PROTOCOL,
        "other than tcp, http, http2, grpc",
        unknown_protocol,
    ),
    applied(
        "Protocol Mode MutualTLSMode MeshGateway.Mode TransparentProxy.OutboundListenerPort Meta",
    ),
    applied(
        "MaxInboundConnections LocalConnectTimeoutMs LocalRequestTimeoutMs MaxRequestHeadersKB",
    ),
    applied("RequestsPerSecond RequestsMaxBurst").within("RateLimits.InstanceLevel"),
    applied("PathExact PathPrefix PathRegex RequestsPerSecond RequestsMaxBurst")
        .within("RateLimits.InstanceLevel.Routes"),
    ignored("TransparentProxy.DialedDirectly", DIALED).reason("proxy.dialed_directly"),
    ignored("Expose.Checks", EXPOSE).reason("proxy.expose"),
    EXPOSED_PATHS.within("Expose.Paths"),
    ignored(
        "ExternalSNI",
        "terminating gateways use SNI of their own config entry",
    ),
    applied("Addresses Port").within("Destination"),
    ignored("BalanceInboundConnections", BALANCE),
    AUTHORIZATION_EXTENSION,
    refused(
        "EnvoyExtensions",
        REQUIRED_EXTENSION_UNSUPPORTED,
        "others with Required",
        is_required_extension,
    ),
    ignored("EnvoyExtensions", EXTENSIONS),
    ignored("Protocol", PROTOCOL)
        .within(UPSTREAMS)
        .when("other than tcp, http, http2, grpc", unknown_protocol),
    applied("Name Peer Protocol ConnectTimeoutMs MeshGateway.Mode").within(UPSTREAMS),
    applied("Limits.MaxConnections Limits.MaxPendingRequests Limits.MaxConcurrentRequests")
        .within(UPSTREAMS),
    ignored("BalanceOutboundConnections", BALANCE).within(UPSTREAMS),
    ignored("EnvoyListenerJSON EnvoyClusterJSON", ENVOY)
        .within(UPSTREAMS)
        .reason("proxy.envoy_setting"),
    PASSIVE.within(
        "UpstreamConfig.Defaults.PassiveHealthCheck UpstreamConfig.Overrides.PassiveHealthCheck",
    ),
];

const EXPOSED_PATHS: SettingRow =
    applied("ListenerPort Path LocalPathPort Protocol ParsedFromCheck");

const AUTHORIZATION_EXTENSION: SettingRow =
    applied("EnvoyExtensions").when("builtin/ext-authz", |value, _| value["Name"] == EXTENSION);

const CORS: SettingRow =
    applied("AllowOrigins AllowMethods AllowHeaders ExposeHeaders AllowCredentials MaxAge");

const REDIRECT: SettingRow = applied("Scheme Hostname Port Path FullPath StatusCode");

const PASSIVE: SettingRow = applied(
    "Interval MaxFailures Consecutive5xx EnforcingConsecutive5xx \
     ConsecutiveGatewayFailure EnforcingConsecutiveGatewayFailure MaxEjectionPercent \
     BaseEjectionTime",
);

const PROXY_DEFAULTS: &[SettingRow] = &[
    refused(
        "Config.protocol",
        PROTOCOL,
        "other than tcp, http, http2, grpc",
        unknown_protocol,
    ),
    PROXY_CONFIG.within("Config"),
    GATEWAY_CONFIG.within("Config"),
    PROXY_BALANCE.within("Config"),
    ENVOY_BOOTSTRAP.within("Config"),
    PROXY_ENVOY.within("Config"),
    applied("Mode MutualTLSMode MeshGateway.Mode TransparentProxy.OutboundListenerPort"),
    applied("Status Meta"),
    ignored("TransparentProxy.DialedDirectly", DIALED).reason("proxy.dialed_directly"),
    ignored("Expose.Checks", EXPOSE).reason("proxy.expose"),
    EXPOSED_PATHS.within("Expose.Paths"),
    applied("Enabled Type Path JSONFormat TextFormat").within("AccessLogs"),
    ignored(
        "AccessLogs.DisableListenerLogs",
        "refused connections are logged too",
    ),
    AUTHORIZATION_EXTENSION,
    refused(
        "EnvoyExtensions",
        REQUIRED_EXTENSION_UNSUPPORTED,
        "others with Required",
        is_required_extension,
    ),
    ignored("EnvoyExtensions", EXTENSIONS),
    FAILOVER_MODE.within("FailoverPolicy"),
    FAILOVER_REGIONS.within("FailoverPolicy"),
    applied("PrioritizeByLocality.Mode"),
    applied("FailoverPolicy.Mode"),
];

/// Keys of a proxy's `Config`. Keys without a row are reported as unknown.
const PROXY_CONFIG: SettingRow = applied(
    "protocol bind_address bind_port max_inbound_connections local_connect_timeout_ms \
     local_request_timeout_ms local_idle_timeout_ms local_keep_alive_timeout_ms \
     handshake_timeout_ms max_request_headers_kb http2_max_streams builtin_proxy \
     access_log_percent tracing_endpoint tracing_percent tracing_protocol tracing_headers \
     tracing_ca outage_timeout_ms",
);
/// Proxy `Config` keys for gateways that serve clients outside the mesh.
const GATEWAY_CONFIG: SettingRow = applied(
    "connect_timeout_ms trusted_proxies proxy_protocol envoy_gateway_bind_addresses \
     envoy_gateway_bind_tagged_addresses envoy_gateway_no_default_bind",
);
/// Settings for Envoy's bootstrap configuration. weft's built-in proxy provides metrics and traces without them.
const ENVOY_BOOTSTRAP: SettingRow = ignored(
    "envoy_statsd_url envoy_dogstatsd_url envoy_stats_tags envoy_stats_flush_interval \
     envoy_prometheus_bind_addr envoy_stats_bind_addr envoy_ready_bind_addr \
     envoy_tracing_json envoy_stats_config_json envoy_extra_stats_sinks_json \
     envoy_extra_static_clusters_json envoy_extra_static_listeners_json",
    super::ENVOY_BOOTSTRAP_ONLY,
)
.reason("proxy.envoy_setting");

const PROXY_BALANCE: SettingRow = ignored("balance_inbound_connections", BALANCE);
const PROXY_ENVOY: SettingRow = ignored(
    "envoy_*",
    "weft neither applies it nor passes it on to Envoy",
)
.reason("proxy.envoy_setting");

const FAILOVER_MODE: SettingRow = ignored("Mode", FAILOVER_ORDER)
    .when("other than sequential", |value, _| {
        is_other(value, &["", "sequential"])
    });
const FAILOVER_REGIONS: SettingRow = ignored("Regions", FAILOVER_ORDER);

const ROUTER: &[SettingRow] = &[
    applied("Meta"),
    applied("PathExact PathPrefix PathRegex CaseInsensitive Methods").within("Routes.Match.HTTP"),
    applied("Name Present Exact Prefix Suffix Contains Regex Invert IgnoreCase")
        .within("Routes.Match.HTTP.Header"),
    applied("Name Present Exact Regex").within("Routes.Match.HTTP.QueryParam"),
    applied(
        "Service ServiceSubset Namespace Partition PrefixRewrite PathRewrite HostRewrite \
         RequestTimeout IdleTimeout PerTryTimeout NumRetries RetryOnConnectFailure RetryOn \
         RetryOnStatusCodes",
    )
    .within("Routes.Destination"),
    applied("Add Set Remove")
        .within("Routes.Destination.RequestHeaders Routes.Destination.ResponseHeaders"),
    applied(
        "Until Delay.FixedDelay Delay.Percentage Abort.HTTPStatus Abort.GRPCStatus \
         Abort.Percentage",
    )
    .within("Routes.Destination.Fault"),
    applied("Name Present Exact Prefix Suffix Contains Regex Invert IgnoreCase")
        .within("Routes.Destination.Fault.Header"),
    applied("Service ServiceSubset Percent").within("Routes.Destination.Mirror"),
    CORS.within("Routes.Destination.CORS"),
    REDIRECT.within("Routes.Destination.Redirect"),
];

const SPLITTER: &[SettingRow] = &[
    applied("Meta"),
    applied("Weight Service ServiceSubset Namespace Partition").within("Splits"),
    applied("Field FieldValue SourceIP Terminal").within("HashPolicies"),
    applied("Session TTL Path").within("HashPolicies.CookieConfig"),
    applied("Add Set Remove").within("Splits.RequestHeaders Splits.ResponseHeaders"),
];

const RESOLVER: &[SettingRow] = &[
    applied(
        "DefaultSubset Subsets.*.Filter Subsets.*.OnlyPassing ConnectTimeout RequestTimeout Meta",
    ),
    applied("Service ServiceSubset Datacenter Peer").within("Redirect Failover.*.Targets"),
    applied("Service ServiceSubset Datacenters").within("Failover.*"),
    FAILOVER_MODE.within("Failover.*.Policy"),
    FAILOVER_REGIONS.within("Failover.*.Policy"),
    applied("Mode").within("Failover.*.Policy"),
    applied("PrioritizeByLocality.Mode"),
    ignored(
        "LoadBalancer.LeastRequestConfig.ChoiceCount",
        "the less loaded of two instances is called",
    )
    .when("other than 2", |value, _| {
        number(value).is_some_and(|count| ![0, 2].contains(&count))
    }),
    applied("Policy SlowStartWindow LeastRequestConfig.ChoiceCount").within("LoadBalancer"),
    // weft uses rendezvous hashing, which balances as evenly as the largest ring, so it satisfies any configured ring
    // size (ADR 24).
    applied("MinimumRingSize MaximumRingSize").within("LoadBalancer.RingHashConfig"),
    applied("Field FieldValue SourceIP Terminal").within("LoadBalancer.HashPolicies"),
    applied("Session TTL Path").within("LoadBalancer.HashPolicies.CookieConfig"),
];

const INTENTIONS: &[SettingRow] = &[
    applied("Meta"),
    applied("Name VerifyClaims.Path VerifyClaims.Value VerifyClaims.AnyValue")
        .within("JWT.Providers Sources.Permissions.JWT.Providers"),
    applied(
        "Name Peer Action Precedence Type Description LegacyID LegacyMeta LegacyCreateTime \
         LegacyUpdateTime Permissions.Action",
    )
    .within("Sources"),
    applied("Address Port Description").within("UnauthenticatedSources"),
    applied("AllowMissing").within("JWT Sources.Permissions.JWT"),
    applied("Ports").within("Sources.Permissions Sources.Permissions.Except"),
    applied("PathExact PathPrefix PathRegex Methods")
        .within("Sources.Permissions.HTTP Sources.Permissions.Except.HTTP"),
    applied("Name Present Exact Prefix Suffix Contains Regex Invert IgnoreCase")
        .within("Sources.Permissions.HTTP.Header Sources.Permissions.Except.HTTP.Header"),
];

const MESH: &[SettingRow] = &[
    applied("AllowEnablingPermissiveMutualTLS HTTP.SanitizeXForwardedClientCert Meta"),
    applied("TransparentProxy.MeshDestinationsOnly"),
    applied(
        "InsecureDisablePathNormalization MergeSlashes PathWithEscapedSlashesAction \
         HeadersWithUnderscoresAction",
    )
    .within("HTTP.Incoming.RequestNormalization"),
    ignored("ValidateClusters", ENVOY),
    ignored("TLSMinVersion", MESH_TLS)
        .within("TLS.Incoming TLS.Outgoing")
        .when("TLSv1_3", |value, _| *value == "TLSv1_3")
        .reason("proxy.mesh_tls"),
    ignored("TLSMaxVersion", MESH_TLS)
        .within("TLS.Incoming TLS.Outgoing")
        .when("other than TLSv1_3", |value, _| {
            is_other(value, &["", "TLS_AUTO", "TLSv1_3"])
        })
        .reason("proxy.mesh_tls"),
    ignored("CipherSuites", MESH_TLS)
        .within("TLS.Incoming TLS.Outgoing")
        .reason("proxy.mesh_tls"),
    applied("TLSMinVersion TLSMaxVersion").within("TLS.Incoming TLS.Outgoing"),
    applied("Peering.PeerThroughMeshGateways"),
];

const SERVICE_LIMITS: SettingRow =
    applied("MaxConnections MaxPendingRequests MaxConcurrentRequests");
const GATEWAY_TLS_VERSIONS: SettingRow =
    ignored("TLSMinVersion TLSMaxVersion", OLD_TLS).when("TLSv1_0, TLSv1_1", old_tls_version);

const INGRESS_GATEWAY: &[SettingRow] = &[
    applied("Meta Listeners.Port Listeners.Protocol"),
    ignored("SDS", SDS).within("TLS Listeners.TLS Listeners.Services.TLS"),
    GATEWAY_TLS_VERSIONS.within("TLS Listeners.TLS"),
    applied("Enabled TLSMinVersion TLSMaxVersion CipherSuites").within("TLS Listeners.TLS"),
    applied("Name Hosts").within("Listeners.Services"),
    applied("Add Set Remove")
        .within("Listeners.Services.RequestHeaders Listeners.Services.ResponseHeaders"),
    SERVICE_LIMITS.within("Defaults Listeners.Services"),
    PASSIVE.within("Defaults.PassiveHealthCheck Listeners.Services.PassiveHealthCheck"),
];

const API_GATEWAY: &[SettingRow] = &[
    applied("Status Meta"),
    ignored("SDS", SDS).within("TLS Listeners.TLS"),
    applied("Mode").within("FrontendTLS.Default FrontendTLS.PerPort.Validation"),
    applied("Kind Name SectionName").within(
        "FrontendTLS.Default.CACertificateRefs FrontendTLS.PerPort.Validation.CACertificateRefs",
    ),
    applied("Port").within("FrontendTLS.PerPort"),
    GATEWAY_TLS_VERSIONS.within("TLS"),
    applied("Enabled TLSMinVersion TLSMaxVersion CipherSuites").within("TLS"),
    applied("Name Hostname Port Protocol MaxRequestHeadersKB AllowedClientNetworks")
        .within("Listeners"),
    ignored("MinVersion MaxVersion", OLD_TLS)
        .within("Listeners.TLS")
        .when("TLSv1_0, TLSv1_1", old_tls_version),
    applied("MinVersion MaxVersion CipherSuites").within("Listeners.TLS"),
    applied("Kind Name SectionName").within("Listeners.TLS.Certificates"),
    applied("Name VerifyClaims.Path VerifyClaims.Value VerifyClaims.AnyValue")
        .within("Listeners.Default.JWT.Providers Listeners.Override.JWT.Providers"),
    applied("AllowMissing").within("Listeners.Default.JWT Listeners.Override.JWT"),
    SERVICE_LIMITS.within("Defaults"),
    PASSIVE.within("Defaults.PassiveHealthCheck"),
];

const HTTP_ROUTE: &[SettingRow] = &[
    applied("Hostnames DecodePaths Status Meta Rules.Priority"),
    applied("Kind Name SectionName").within("Parents"),
    applied("Method Path.Match Path.Value").within("Rules.Matches"),
    applied("Match Name Value Invert").within("Rules.Matches.Headers"),
    applied("Match Name Value").within("Rules.Matches.Query"),
    applied("Name VerifyClaims.Path VerifyClaims.Value VerifyClaims.AnyValue")
        .within("Rules.Filters.JWT.Providers Rules.Services.Filters.JWT.Providers"),
    applied("AllowMissing").within("Rules.Filters.JWT Rules.Services.Filters.JWT"),
    // This row never matches, because these filters are reported in the route's status instead.
    ignored("URLRewrite RetryFilter TimeoutFilter", SEVERAL_SERVICES)
        .within("Rules.Services.Filters")
        .when("in a rule with several services", |_, _| false),
    applied(
        "URLRewrite.Path URLRewrite.FullPath URLRewrite.Template URLRewrite.Hostname \
         TimeoutFilter.RequestTimeout TimeoutFilter.IdleTimeout TimeoutFilter.PerTryTimeout",
    )
    .within("Rules.Filters Rules.Services.Filters"),
    CORS.within("Rules.Filters.CORS Rules.Services.Filters.CORS"),
    REDIRECT.within("Rules.Filters.RequestRedirect Rules.Services.Filters.RequestRedirect"),
    applied("Service ServiceSubset Percent")
        .within("Rules.Filters.RequestMirrors Rules.Services.Filters.RequestMirrors"),
    applied(
        "RequestsPerSecond RequestsPerMinute RequestsMaxBurst ByClientAddress ByHeader \
         ByClaim Shared Name ExemptClientNetworks",
    )
    .within("Rules.Filters.RateLimits Rules.Services.Filters.RateLimits"),
    applied("AllowedClientNetworks").within("Rules.Filters Rules.Services.Filters"),
    applied("ExtAuthz")
        .whole()
        .within("Rules.Filters Rules.Services.Filters"),
    applied(RULE_FILTERS).whole().within("Rules.Filters"),
    refused(RULE_FILTERS, "set it for the rule", "any value", |_, _| {
        true
    })
    .whole()
    .within("Rules.Services.Filters"),
    applied("MinLength ContentTypes")
        .within("Rules.ResponseFilters.Compression Rules.Services.ResponseFilters.Compression"),
    applied("NumRetries RetryOn RetryOnStatusCodes RetryOnConnectFailure")
        .within("Rules.Filters.RetryFilter Rules.Services.Filters.RetryFilter"),
    applied("Filters.Headers.Add Filters.Headers.Set Filters.Headers.Remove")
        .within("Rules Rules.Services"),
    applied(
        "ResponseFilters.Headers.Add ResponseFilters.Headers.Set ResponseFilters.Headers.Remove",
    )
    .within("Rules Rules.Services"),
    ignored("TLS.SDS", SERVICE_SDS).within("Rules.Services"),
    applied("Name Weight").within("Rules.Services"),
    SERVICE_LIMITS.within("Rules.Services.Limits"),
    PASSIVE.within("Rules.Services.Limits.PassiveHealthCheck"),
];

const TCP_ROUTE: &[SettingRow] = &[
    applied("Hostnames AllowedClientNetworks Status Meta"),
    applied("Kind Name SectionName").within("Parents"),
    applied("Name Weight").within("Services"),
    SERVICE_LIMITS.within("Services.Limits"),
    PASSIVE.within("Services.Limits.PassiveHealthCheck"),
];

const CERTIFICATE: &[SettingRow] = &[applied("Certificate PrivateKey Meta")];
const KEY_HISTORY: &[SettingRow] = &[applied("Prefix MaxVersions MaxAge Disabled Meta")];
const ACME_CERTIFICATE: &[SettingRow] = &[
    applied("Hostnames Directory Contacts Profile DirectoryCAFile DirectoryCA Status Meta"),
    applied("KeyID HMACKey").within("EAB"),
];

/// Fields of a service registration, named as in API requests.
pub(super) const REGISTRATION: &[SettingRow] = &[
    applied(
        "ID Name Tags Address Port Meta TaggedAddresses EnableTagOverride SocketPath Check \
         Checks TagChecks",
    ),
    // The ACL token used for the registration.
    applied("Token"),
    applied(
        "Locality.Region Locality.Zone Weights.Passing Weights.Warning Ports.Name Ports.Port \
         Ports.Default",
    ),
    applied("Connect.Native Connect.SidecarService"),
    applied("Kind"),
    ignored("Partition", "there is only the default one").when("other than default", |value, _| {
        is_other(value, &["", "default"])
    }),
    applied("Namespace Partition EnterpriseMeta"),
    applied(
        "DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort \
         LocalServiceSocketPath Mode MeshGateway.Mode TransparentProxy.OutboundListenerPort",
    )
    .within("Proxy"),
    ignored("Proxy.TransparentProxy.DialedDirectly", DIALED).reason("proxy.dialed_directly"),
    ignored("Proxy.Expose.Checks", EXPOSE).reason("proxy.expose"),
    EXPOSED_PATHS.within("Proxy.Expose.Paths"),
    ignored("Proxy.MutualTLSMode Proxy.AccessLogs", ONLY_IN_DEFAULTS),
    refused(
        "Proxy.EnvoyExtensions",
        REQUIRED_EXTENSION_UNSUPPORTED,
        "with Required, or for authorization",
        is_required_extension,
    ),
    ignored("Proxy.EnvoyExtensions", EXTENSIONS),
    ignored("Proxy.Config.protocol", PROTOCOL)
        .when("other than tcp, http, http2, grpc", unknown_protocol),
    PROXY_CONFIG.within("Proxy.Config"),
    GATEWAY_CONFIG.within("Proxy.Config"),
    PROXY_BALANCE.within("Proxy.Config"),
    ENVOY_BOOTSTRAP.within("Proxy.Config"),
    PROXY_ENVOY.within("Proxy.Config"),
    ignored("DestinationType", "only services can be called")
        .within("Proxy.Upstreams")
        .when("other than service", |value, _| {
            is_other(value, &["", "service"])
        })
        .found_by_proxy(),
    ignored("DestinationPartition", "there is only the default one")
        .within("Proxy.Upstreams")
        .when("other than default", |value, _| {
            is_other(value, &["", "default"])
        }),
    applied(
        "DestinationType DestinationPeer DestinationName DestinationNamespace \
         DestinationPartition DestinationPort Datacenter LocalBindAddress LocalBindPort \
         LocalBindSocketPath LocalBindSocketMode MeshGateway.Mode CentrallyConfigured",
    )
    .within("Proxy.Upstreams"),
    ignored("protocol", PROTOCOL)
        .within("Proxy.Upstreams.Config")
        .when("other than tcp, http, http2, grpc", unknown_protocol),
    applied(
        "protocol instance connect_timeout_ms idle_timeout_ms load_balancer \
         limits.max_connections limits.max_pending_requests limits.max_concurrent_requests",
    )
    .within("Proxy.Upstreams.Config"),
    ignored("balance_outbound_connections", BALANCE).within("Proxy.Upstreams.Config"),
    PROXY_ENVOY.within("Proxy.Upstreams.Config"),
    PASSIVE.within("Proxy.Upstreams.Config.passive_health_check"),
];

/// Returns `true` if it is unsafe to serve requests without this Envoy extension, because it is marked as required or
/// performs authorization.
fn is_required_extension(extension: &Value, _: &str) -> bool {
    let mut members = extension.as_object().into_iter().flatten();
    members.any(|(key, value)| {
        let is_required = same_name(key, "Required") && (*value == true || *value == "true");
        is_required || (same_name(key, "Name") && *value == EXTENSION)
    })
}

fn unknown_protocol(value: &Value, _: &str) -> bool {
    is_other(value, &PROTOCOLS)
}

fn old_tls_version(value: &Value, _: &str) -> bool {
    matches!(value.as_str(), Some("TLSv1_0" | "TLSv1_1"))
}

/// Returns `true` if the value does not equal any of the `known` strings, ignoring case.
fn is_other(value: &Value, known: &[&str]) -> bool {
    let text = value.as_str().unwrap_or_default();
    !known.iter().any(|known| known.eq_ignore_ascii_case(text))
}

/// Parses the value as an integer. Also accepts a numeric string.
fn number(value: &Value) -> Option<u64> {
    match value {
        Value::String(text) => text.parse().ok(),
        value => u64::try_from(weft_proto::json::decode::whole_float(value)?).ok(),
    }
}
