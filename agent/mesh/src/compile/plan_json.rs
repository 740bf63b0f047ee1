//! Renders a proxy's plan as JSON for operators. Private keys are never included.

use std::time::Duration;

use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use weft_catalog::config_entry::filters::RouteFilters;
use weft_proto::clock::rfc3339;
use weft_proto::duration;
use weft_proxy::balance::BalancingPolicy;
use weft_proxy::config::{HttpSettings, PlaintextPolicy};
use weft_proxy::egress::observed_port;
use weft_proxy::filter::fault::RouteFaultPlan;
use weft_proxy::filter::headers::HeaderChanges;
use weft_proxy::filter::rate::RateLimitPlan;
use weft_proxy::http::route::{HashedPart, RequestHashPolicy};
use weft_proxy::jwt::JwtProviderPlan;
use weft_proxy::jwt::TokenLocation;
use weft_proxy::observe::access_log::LogFormatPlan;
use weft_proxy::observe::access_log::line_queue::LineDestination;
use weft_proxy::plan::ExposedPathPlan;
use weft_proxy::plan::external::ExternalServicePlan;
use weft_proxy::plan::gateway::GatewayPortPlan;
use weft_proxy::plan::passthrough::PassthroughPlan;
use weft_proxy::plan::{
    BranchPlan, InboundPlan, RoutePlan, RouteResponse, ServicePlan, TargetPlan, UpstreamPlan,
};

/// Renders the whole plan as JSON, omitting the certificate's private key.
pub(crate) fn service_plan_json(plan: &ServicePlan) -> Value {
    let leaf = plan.leaf.as_ref();
    let log = plan.log.as_ref().map(|log| match &log.sink {
        LineDestination::File(path) => path.clone(),
        LineDestination::Stderr => "stderr".to_owned(),
        _ => "stdout".to_owned(),
    });
    json!({
        "ID": plan.id,
        "Service": &*plan.name,
        "Identity": leaf.map(|leaf| leaf.spiffe.to_string()),
        "LeafSerial": leaf.map(|leaf| &leaf.serial),
        "Inbound": plan.inbound.as_ref().map(inbound),
        "Captured": plan.captured.map(|at| at.to_string()),
        "Namespace": plan.container.as_ref().map(|container| &container.namespace),
        "Observed": plan.captured.map(|at| observed_port(at).to_string()),
        "GatewayPorts": plan.gateway_ports.iter().map(gateway_port).collect::<Vec<_>>(),
        "GatewayRateLimits": plan.gateway_rates.iter().map(rate).collect::<Vec<_>>(),
        "Exposed": plan.exposed.iter().map(exposed).collect::<Vec<_>>(),
        "Passthrough": plan.passthrough.as_ref().map(passthrough),
        "Upstreams": plan.upstreams.iter().map(upstream).collect::<Vec<_>>(),
        "AccessLog": log,
        "AccessLogFormat": plan.log.as_ref().and_then(|log| match &log.form {
            LogFormatPlan::Default => None,
            LogFormatPlan::Json(format) | LogFormatPlan::Text(format) => Some(format),
        }),
        "AccessLogPercent": plan.log.as_ref().map(|log| percent(log.share)),
        "TracingPercent": plan.tracing.as_ref().map(|tracing| percent(tracing.share)),
        "Tracing": plan.tracing.as_ref().map(|tracing| &tracing.endpoint),
        "TracingExport": plan.tracing.as_ref().map(|tracing| json!({
            "Encoding": tracing.export.encoding().as_str_name(),
            // List only the header names, because the values are secrets.
            "Headers": Vec::from_iter(tracing.export.headers.keys()),
            "CA": tracing.export.authorities,
        })),
        "OutageTimeout": (!plan.outage_timeout.is_zero()).then(|| time(plan.outage_timeout)),
    })
}

fn inbound(plan: &InboundPlan) -> Value {
    let intentions = &plan.intentions;
    let entries = intentions.entries().into_iter().flatten();
    let filters = RouteFilters {
        authorizers: plan.authorizers.clone(),
        ..RouteFilters::default()
    };
    json!({
        "Listen": plan.bind.to_string(),
        "Application": match plan.external {
            Some(_) => Value::Null,
            None => plan.application.to_string().into(),
        },
        "External": plan.external.as_ref().map(external),
        "Ports": plan.ports.iter().map(|(name, at)| (name.clone(), at.to_string().into())).collect::<Map<_, _>>(),
        "Protocol": protocol(plan.http),
        "HTTP": plan.http.map(http),
        "ConnectTimeout": time(plan.connect_timeout),
        "RequestTimeout": plan.http.map(|http| time(http.timeout)),
        "IdleTimeout": time(plan.idle_timeout),
        "KeepAliveTimeout": plan.http.and_then(|http| http.keep_alive_timeout).map(time),
        "HandshakeTimeout": time(plan.handshake_timeout),
        "MaxConnections": plan.max_connections,
        "Unproven": match plan.plaintext {
            PlaintextPolicy::NotCaptured => Value::Null,
            PlaintextPolicy::Reject => "refused".into(),
            PlaintextPolicy::Accept => "served".into(),
        },
        "RateLimits": plan.rates.iter().map(rate).collect::<Vec<_>>(),
        "Filters": test(&filters.json()),
        "IntentionsIndex": intentions.index,
        "IntentionsDefault": format!("{:?}", intentions.default).to_lowercase(),
        "Intentions": entries.map(|entry| test(&entry.row().json)).collect::<Vec<_>>(),
        "JWTProviders": plan.jwt_providers.iter().map(jwt_provider).collect::<Vec<_>>(),
    })
}

fn rate(plan: &RateLimitPlan) -> Value {
    json!({"Match": test(&plan.test.json()), "RequestsPerSecond": plan.per_second, "Burst": plan.burst})
}

fn exposed(plan: &ExposedPathPlan) -> Value {
    json!({"Listen": plan.bind.to_string(), "Path": plan.path, "Application": plan.application.to_string(), "HTTP2": plan.uses_http2})
}

fn external(plan: &ExternalServicePlan) -> Value {
    let instances = plan.instances.iter().map(|instance| {
        json!({
            "Address": instance.address.to_string(),
            "Hostname": instance.hostname,
            "Weight": instance.weight,
        })
    });
    json!({
        "Gateway": &*plan.gateway,
        "Instances": instances.collect::<Vec<_>>(),
        "TLS": plan.tls.as_ref().map(|tls| json!({
            "ServerName": tls.server_name,
            "HasClientCertificate": tls.certificate.is_some(),
            "ClientCertificateSHA256": tls.certificate.as_ref().map(|own| digest(&own.chain)),
            "AuthoritiesSHA256": digest(&tls.authorities),
        })),
        "RewritesHost": plan.rewrites_host,
        "Subset": plan.subset,
        "Balancer": balancer(plan.policy),
        "Listen": plan.ports.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn jwt_provider(plan: &JwtProviderPlan) -> Value {
    let keys = &plan.keys;
    json!({
        "Name": plan.name,
        "Issuer": plan.issuer,
        "Audiences": plan.audiences,
        "Locations": plan.locations.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "PayloadHeader": plan.forwarding.as_ref().map(|forwarding| &forwarding.header),
        "PadsPayload": plan.forwarding.as_ref().map(|forwarding| forwarding.is_padded),
        "Headers": plan.locations.iter().filter_map(|location| match location {
            TokenLocation::Header { name, prefix, forwards } => Some(json!({"Name": name, "ValuePrefix": prefix, "Forward": forwards})),
            _ => None,
        }).collect::<Vec<_>>(),
        "ClockSkew": time(Duration::from_secs(plan.clock_skew_seconds.into())),
        "KeySource": keys.source,
        "Keys": keys.key_set.as_deref().map(test),
    })
}

fn gateway_port(plan: &GatewayPortPlan) -> Value {
    let listeners = plan.listeners.iter().map(|listener| {
        let hosts = listener.hosts.iter();
        let hosts = hosts.map(|host| json!({"Host": host.hostname, "Upstream": &*host.upstream}));
        let tls = listener.tls.as_ref();
        let certificates = tls.map(|tls| {
            let certificates = tls.certificates.iter();
            certificates
                .map(|one| one.source.clone())
                .collect::<Vec<_>>()
        });
        let tls_settings = tls.map(|tls| {
            json!({
                "TLSv1_2": tls.accepts_tls12,
                "TLSv1_3": tls.accepts_tls13,
                "CipherSuites": tls.cipher_suites,
            })
        });
        let authority = tls.and_then(|tls| tls.client_authority.as_ref());
        json!({
            "Name": &*listener.name,
            "Hostname": listener.hostname,
            "Certificates": certificates,
            "ClientAuthority": authority.map(|authority| &authority.source),
            "TLS": tls_settings,
            "RedirectsToHTTPS": listener.redirects_to_https,
            "PassesTLS": listener.passes_tls,
            "Hosts": hosts.collect::<Vec<_>>(),
        })
    });
    json!({
        "Listen": plan.bind.to_string(),
        "Protocol": protocol(plan.http),
        "HTTP": plan.http.map(http),
        "MaxHeaderBytes": plan.head_bytes_max,
        "TrustedProxies": plan.client_addresses.trusted_proxies,
        "ProxyProtocol": plan.client_addresses.has_proxy_protocol,
        "JWTProviders": plan.jwt_providers.iter().map(jwt_provider).collect::<Vec<_>>(),
        "Listeners": listeners.collect::<Vec<_>>(),
    })
}

fn passthrough(plan: &PassthroughPlan) -> Value {
    let routes = plan.routes.iter().map(|route| {
        let endpoints = route.endpoints.iter().map(|endpoint| {
            json!({
                "Address": endpoint.address.to_string(),
                "Weight": endpoint.weight,
                "Instance": endpoint.instance.as_deref().unwrap_or_default(),
            })
        });
        let routed = route.routed.as_ref().map(|routed| &*routed.upstream);
        json!({
            "ServerName": &*route.server_name,
            "Endpoints": endpoints.collect::<Vec<_>>(),
            "RoutedBy": routed,
        })
    });
    json!({
        "Listen": plan.ports.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "TrustDomains": plan.trust_domains,
        "Routes": routes.collect::<Vec<_>>(),
    })
}

fn upstream(plan: &UpstreamPlan) -> Value {
    json!({
        "Name": &*plan.name,
        "Listen": plan.bind.to_string(),
        "Protocol": protocol(plan.http),
        "HTTP": plan.http.map(http),
        "IdleTimeout": time(plan.idle_timeout),
        "MaxConnections": plan.max_connections,
        "MaxPendingRequests": plan.max_pending,
        "Routes": plan.routes.iter().map(route).collect::<Vec<_>>(),
        "Branches": plan.branches.iter().map(branch).collect::<Vec<_>>(),
    })
}

fn route(plan: &RoutePlan) -> Value {
    let retries = &plan.retries;
    let on = retries.on.iter().map(|condition| condition.word());
    let splits = plan.splits.iter().map(|split| {
        json!({
            "Weight": percent(split.weight),
            "Branch": split.branch,
            "RequestHeaders": changes(&split.request),
            "ResponseHeaders": changes(&split.response),
        })
    });
    let mirrors: Vec<Value> = plan
        .mirrors
        .iter()
        .map(|mirror| json!({"Branch": mirror.branch, "Percent": percent(mirror.share)}))
        .collect();
    json!({
        "Match": test(&plan.test.json()),
        "PrefixRewrite": plan.prefix_rewrite,
        "RequestTimeout": time(plan.timeout),
        "IdleTimeout": time(plan.idle_timeout),
        "PerTryTimeout": time(plan.try_timeout),
        "NumRetries": retries.most,
        "RetryOn": on.collect::<Vec<_>>(),
        "RetryOnStatusCodes": retries.statuses,
        "Splits": splits.collect::<Vec<_>>(),
        "Mirror": mirrors.first(),
        "Mirrors": mirrors,
        "Filters": test(&plan.filters.json()),
        "Fault": plan.fault.as_ref().map(fault),
        "Response": plan.response.as_ref().map(response),
        "Redirect": plan.response.as_ref().and_then(redirect),
        "JWT": plan.tokens.iter().map(|jwt| test(&jwt.json())).collect::<Vec<_>>(),
        "SplitOn": plan.split_hash.iter().map(hashed).collect::<Vec<_>>(),
    })
}

fn fault(plan: &RouteFaultPlan) -> Value {
    json!({
        "Until": rfc3339(plan.until),
        "Header": test(&plan.test.json())["Header"],
        "Delay": plan.delay.map(|delay| {
            json!({"FixedDelay": time(delay.time), "Percentage": percent(delay.share)})
        }),
        "Abort": plan.abort.map(|abort| {
            json!({"HTTPStatus": abort.status, "GRPCStatus": abort.grpc_status, "Percentage": percent(abort.share)})
        }),
    })
}

fn response(response: &RouteResponse) -> String {
    match response {
        RouteResponse::NotFound => "404".to_owned(),
        RouteResponse::NoService => "500".to_owned(),
        RouteResponse::Redirect { status, .. } => format!("{status} redirect"),
    }
}

fn changes(changes: &HeaderChanges) -> Value {
    let pairs = |pairs: &[(String, String)]| {
        let pairs = pairs.iter().cloned();
        pairs
            .map(|(name, value)| (name, value.into()))
            .collect::<Map<_, _>>()
    };
    json!({"Set": pairs(&changes.set), "Add": pairs(&changes.add), "Remove": changes.remove})
}

fn branch(plan: &BranchPlan) -> Value {
    json!({
        "ConnectTimeout": time(plan.connect_timeout),
        "SlowStartWindow": time(plan.slow_start),
        "MaxConcurrentRequests": plan.limits.max_requests,
        "MaxPendingRequests": plan.limits.max_pending,
        "HashOn": plan.hash.iter().map(hashed).collect::<Vec<_>>(),
        "Targets": plan.targets.iter().map(target).collect::<Vec<_>>(),
    })
}

fn hashed(on: &RequestHashPolicy) -> String {
    let part = match &on.part {
        HashedPart::Header(name) => format!("header {name}"),
        HashedPart::Query(name) => format!("query parameter {name}"),
        HashedPart::Cookie { name, made: None } => format!("cookie {name}"),
        HashedPart::Cookie {
            name,
            made: Some(made),
        } => format!(
            "cookie {name} (set with path {:?}, lifetime {})",
            made.path,
            time(made.ttl)
        ),
        HashedPart::Source => "source address".to_owned(),
    };
    part + if on.is_last { ", terminal" } else { "" }
}

fn target(plan: &TargetPlan) -> Value {
    let endpoints = plan.endpoints.iter().map(|endpoint| {
        json!({
            "Address": endpoint.address.to_string(),
            "Weight": endpoint.weight,
            "OnThisNode": endpoint.local_proxy_id.is_some(),
            "Instance": endpoint.instance.as_deref(),
        })
    });
    json!({
        "Service": &*plan.service,
        "Port": plan.port,
        "Peer": plan.peer.as_deref(),
        "ServerName": plan.server_name,
        "Identities": plan.expected.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "Balancer": balancer(plan.policy),
        "MaxFailures": plan.outlier.max_failures,
        "EnforcedPercent": plan.outlier.enforced_percent,
        "MaxGatewayFailures": plan.outlier.max_gateway_failures,
        "EnforcedGatewayPercent": plan.outlier.enforced_gateway_percent,
        "EjectionInterval": time(plan.outlier.interval),
        "BaseEjectionTime": time(plan.outlier.base_ejection),
        "MaxEjectionPercent": plan.outlier.max_percent,
        "Endpoints": endpoints.collect::<Vec<_>>(),
    })
}

const fn balancer(policy: BalancingPolicy) -> &'static str {
    match policy {
        BalancingPolicy::LeastLoad => "least_load",
        BalancingPolicy::RoundRobin => "round_robin",
        BalancingPolicy::LeastConnections => "least_request",
        BalancingPolicy::Random => "random",
        BalancingPolicy::Hash => "hash",
    }
}

fn redirect(response: &RouteResponse) -> Option<Value> {
    let RouteResponse::Redirect {
        scheme,
        host,
        port,
        path,
        ..
    } = response
    else {
        return None;
    };
    Some(json!({"Scheme": scheme, "Hostname": host, "Port": port, "Path": path}))
}

fn http(settings: HttpSettings) -> Value {
    json!({
        "MaxHeaderBytes": settings.head_bytes_max,
        "MaxStreams": settings.streams_max,
        "NormalizesPaths": !settings.paths.as_sent,
        "MergesSlashes": settings.paths.merge_slashes,
        "EscapedSlashes": format!("{:?}", settings.paths.escaped_slashes),
        "HeadersWithUnderscores": format!("{:?}", settings.underscores),
        "HidesCaller": settings.hides_caller,
    })
}

/// Converts hundredths of a percent to a percentage.
fn percent(share: u32) -> f64 {
    f64::from(share) / 100.0
}

/// Returns the hex SHA-256 digest of `text`, matching the output of `sha256sum`.
fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

fn protocol(http: Option<HttpSettings>) -> &'static str {
    match http {
        None => "tcp",
        Some(http) if http.uses_http2 => "http2",
        Some(_) => "http",
    }
}

/// Parses a plan field that is stored as a JSON string.
fn test(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_default()
}

/// Formats a timeout. Zero disables a timeout and is rendered as `none`.
fn time(time: Duration) -> String {
    if time.is_zero() {
        "none".to_owned()
    } else {
        duration::format(time)
    }
}
