//! Settings of the HTTP API.

use anyhow::Context as _;
use weft_config::{RuntimeConfig, runtime};
use weft_http::{
    AgentInfo, ConsulMetricNaming, HttpApiConfig, HttpLimits, HttpRateLimits, ListenAddress,
    PushConfig, RateLimit, UiSettings,
};

use crate::activation::ActivatedSockets;
use crate::debug_config;
use crate::node;
use crate::tls::ConfiguredTls;

pub(crate) fn http_config(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
    sockets: &ActivatedSockets,
    seed: u64,
) -> anyhow::Result<HttpApiConfig> {
    let addresses = http_listen(config, tls, sockets)?;
    let headers = config.http.response_headers.iter().map(|(name, value)| {
        let header = (name.parse().ok()).zip(value.parse().ok());
        header.with_context(|| {
            format!("http_config.response_headers: {name:?} is not a header that can be sent")
        })
    });
    Ok(HttpApiConfig {
        addresses,
        always_pretty: config.dev,
        translate_wan_addrs: config.translate_wan_addrs,
        response_headers: headers.collect::<anyhow::Result<_>>()?,
        block_endpoints: config.http.block_endpoints.clone(),
        allow_write_from: config.http.allow_write_from.clone(),
        allowed_hosts: config.http.allowed_hosts.clone(),
        default_query_time: config.default_query_time,
        max_query_time: config.max_query_time,
        discovery_max_stale: config.discovery_max_stale,
        validate_kv_keys: config.validate_kv_keys,
        use_cache: config.http.use_cache,
        prometheus: !config.prometheus_retention.is_zero(),
        session_ttl_min: config.session_ttl_min,
        local_registration: config.acl.local_registration,
        default_intention_policy: config.default_intention_policy,
        limits: http_limits(config),
        rates: http_rates(config),
        push: http_push(config),
        naming: http_naming(config),
        acl_reset_file: acl_reset_file(config),
        certificate_files: [&config.tls.https, &config.tls.internal_rpc]
            .iter()
            .find_map(|tls| tls.cert_file.clone().zip(tls.key_file.clone())),
        ui: ui_settings(config),
        seed,
    })
}

/// Returns the web UI settings, or `None` if the UI is disabled.
fn ui_settings(config: &RuntimeConfig) -> Option<UiSettings> {
    let ui = config.ui.clone();
    ui.enabled.then_some(UiSettings {
        content_path: ui.content_path,
        dir: ui.dir,
        dashboard_url_templates: ui.dashboard_url_templates,
    })
}

/// Returns the path of the file that an operator creates to allow bootstrapping ACLs again. Only servers read this
/// file.
fn acl_reset_file(config: &RuntimeConfig) -> Option<std::path::PathBuf> {
    let dir = config.data_dir.as_ref().filter(|_| config.server)?;
    Some(dir.join("acl-bootstrap-reset"))
}

/// Returns the HTTP API listeners. Sockets passed by the service manager take precedence over the configured addresses.
fn http_listen(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
    sockets: &ActivatedSockets,
) -> anyhow::Result<Vec<ListenAddress>> {
    let mode = config.unix_sockets.mode;
    let clear = config.network.http.iter().map(|address| match address {
        runtime::ListenAddr::Ip(address) => ListenAddress::Tcp(*address),
        runtime::ListenAddr::Unix(path) => ListenAddress::Unix {
            path: path.clone(),
            mode,
        },
    });
    let mut addresses = sockets.http();
    if addresses.is_empty() {
        addresses.extend(clear);
    }
    if sockets.has_https() {
        addresses.extend(sockets.https(&tls.https()?));
        return Ok(addresses);
    }
    for address in &config.network.https {
        match address {
            runtime::ListenAddr::Ip(address) => {
                addresses.push(ListenAddress::Tls(*address, tls.https()?))
            }
            runtime::ListenAddr::Unix(path) => anyhow::bail!(
                "addresses.https: {} is a unix socket; set it in addresses.http instead",
                path.display()
            ),
        }
    }
    Ok(addresses)
}

fn http_push(config: &RuntimeConfig) -> PushConfig {
    let telemetry = config.telemetry.clone();
    PushConfig {
        statsd: telemetry.statsd,
        statsite: telemetry.statsite,
        dogstatsd: telemetry.dogstatsd,
        dogstatsd_tags: telemetry.dogstatsd_tags,
        host: telemetry.host,
    }
}

pub(crate) fn http_naming(config: &RuntimeConfig) -> ConsulMetricNaming {
    let telemetry = &config.telemetry;
    ConsulMetricNaming {
        prefix: telemetry.prefix.clone(),
        filter: telemetry.filter.clone(),
        publish_unmatched: telemetry.filter_default,
    }
}

pub(crate) fn http_rates(config: &RuntimeConfig) -> HttpRateLimits {
    let of = |limits: runtime::RateLimitSettings| RateLimit {
        mode: limits.mode,
        read: limits.read,
        write: limits.write,
    };
    let limits = &config.limits;
    HttpRateLimits {
        server: of(limits.request),
        source: of(limits.source),
        rpc: limits.rpc_rate.map(|rate| (rate, limits.rpc_max_burst)),
    }
}

pub(crate) fn http_limits(config: &RuntimeConfig) -> HttpLimits {
    HttpLimits {
        max_conns_per_client: match config.limits.http_max_conns_per_client {
            0 => usize::MAX,
            max => max,
        },
        max_conns: config.limits.http_max_conns,
        max_blocking_queries: config.limits.http_max_blocking_queries,
        max_blocking_queries_per_agent: config.limits.rpc_max_blocking_queries_per_agent,
        header_timeout: config.http.read_header_timeout,
        stall_timeout: config.http.stall_timeout,
        handshake_timeout: config.limits.https_handshake_timeout,
        max_header_bytes: config.http.max_header_bytes,
        kv_max_value_bytes: config.limits.kv_max_value_bytes as u64,
        txn_max_bytes: config.limits.txn_max_request_bytes as u64,
        max_body_bytes: config.limits.http_max_request_body_bytes as u64,
        ..HttpLimits::default()
    }
}

pub(crate) fn agent_info(config: &RuntimeConfig, id: &str) -> AgentInfo {
    AgentInfo {
        datacenter: config.datacenter.clone(),
        domain: format!("{}.", config.domain.trim_matches('.')),
        primary_datacenter: config.primary_datacenter.clone(),
        node_name: config.node.name.clone(),
        node_id: id.to_owned(),
        server: config.server,
        version: node::CONSUL_VERSION.into(),
        revision: node::revision().into(),
        build_date: option_env!("WEFT_BUILD_DATE")
            .unwrap_or("1970-01-01T00:00:00Z")
            .into(),
        grpc_port: debug_config::port(&config.network.grpc),
        grpc_tls_port: debug_config::port(&config.network.grpc_tls),
        debug_config: debug_config::debug_config(config, id),
        places: places(config),
    }
}

pub(super) fn places(config: &RuntimeConfig) -> weft_http::AgentPlaces {
    let network = &config.network;
    let mut places = weft_http::AgentPlaces {
        paths: config.data_dir.iter().cloned().collect(),
        ..Default::default()
    };
    for address in [
        &network.http,
        &network.https,
        &network.grpc,
        &network.grpc_tls,
    ]
    .into_iter()
    .flatten()
    {
        match address {
            weft_config::runtime::ListenAddr::Ip(address) => {
                places.ports.insert(address.port());
            }
            weft_config::runtime::ListenAddr::Unix(path) => places.paths.push(path.clone()),
        }
    }
    places
}
