//! Applies the `envoy_*` keys of a proxy's `Config` to Envoy's bootstrap configuration: metrics, tracing, and
//! additional clusters and listeners.
//!
//! See Consul docs, "Envoy proxy configuration", "Bootstrap configuration".

use std::net::SocketAddr;

use serde_json::{Map, Value, json};
use weft_cli::failure::CliFailure;
use weft_proto::service_name::ServiceName;

/// Name of the Envoy cluster that points to Envoy's admin API, as in Consul.
const ADMIN: &str = "self_admin";
const TYPES: &str = "type.googleapis.com/envoy";

/// Adds the settings in `config` to the bootstrap configuration of an Envoy for `service`.
pub(super) fn apply(
    bootstrap: &mut Value,
    config: &Map<String, Value>,
    service: ServiceName<'_>,
) -> Result<(), CliFailure> {
    let text = |key: &str| {
        config
            .get(key)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    if text("envoy_bootstrap_json_tpl").is_some() {
        let failure = CliFailure::usage("weft does not fill the template envoy_bootstrap_json_tpl");
        return Err(failure.hint("remove it, and edit the output of -bootstrap"));
    }
    // These settings hold comma-separated JSON objects, so wrap them in brackets to parse them as an array.
    let objects = |key: &str| -> Result<Vec<Value>, CliFailure> {
        serde_json::from_str(&format!("[{}]", text(key).unwrap_or_default()))
            .map_err(|why| invalid(key, &format!("it is not JSON: {why}")))
    };
    let mut sinks = objects("envoy_extra_stats_sinks_json")?;
    for (key, name, kind) in [
        ("envoy_statsd_url", "statsd", "StatsdSink"),
        ("envoy_dogstatsd_url", "dog_statsd", "DogStatsdSink"),
    ] {
        if let Some(url) = text(key) {
            let settings = json!({"@type": format!("{TYPES}.config.metrics.v3.{kind}"), "address": sink_address(key, url)?});
            sinks.push(
                json!({"name": format!("envoy.stat_sinks.{name}"), "typed_config": settings}),
            );
        }
    }
    let mut listeners = Vec::new();
    for (key, name, matching, rewrite) in [
        (
            "envoy_prometheus_bind_addr",
            "envoy_prometheus_metrics",
            json!({"path": "/metrics"}),
            "/stats/prometheus",
        ),
        (
            "envoy_stats_bind_addr",
            "envoy_metrics",
            json!({"prefix": "/stats"}),
            "/stats",
        ),
        (
            "envoy_ready_bind_addr",
            "envoy_ready",
            json!({"path": "/ready"}),
            "/ready",
        ),
    ] {
        if let Some(address) = text(key) {
            let route =
                json!({"match": matching, "route": {"cluster": ADMIN, "prefix_rewrite": rewrite}});
            listeners.push(admin_listener(name, &socket(key, address)?, &route));
        }
    }
    let mut clusters = objects("envoy_extra_static_clusters_json")?;
    if !listeners.is_empty() {
        let endpoints =
            json!([{"lb_endpoints": [{"endpoint": {"address": bootstrap["admin"]["address"]}}]}]);
        clusters.push(json!({"name": ADMIN, "type": "STATIC", "connect_timeout": "5s", "load_assignment": {"cluster_name": ADMIN, "endpoints": endpoints}}));
    }
    listeners.extend(objects("envoy_extra_static_listeners_json")?);
    if let Some(known) = bootstrap["static_resources"]["clusters"].as_array_mut() {
        known.extend(clusters);
    }
    bootstrap["static_resources"]["listeners"] = listeners.into();
    bootstrap["stats_sinks"] = sinks.into();
    bootstrap["stats_config"] = objects("envoy_stats_config_json")?
        .pop()
        .unwrap_or_else(|| stats_config(config, service));
    if let Some(tracing) = objects("envoy_tracing_json")?.pop() {
        bootstrap["tracing"] = tracing;
    }
    if let Some(interval) = text("envoy_stats_flush_interval") {
        let time = weft_proto::duration::parse(interval)
            .map_err(|why| invalid("envoy_stats_flush_interval", &why.to_string()))?;
        bootstrap["stats_flush_interval"] = format!("{:.3}s", time.as_secs_f64()).into();
    }
    Ok(())
}

/// Builds Envoy's `stats_config`. All metrics are tagged with `envoy_stats_tags` and with Consul's standard service
/// tags.
fn stats_config(config: &Map<String, Value>, service: ServiceName<'_>) -> Value {
    let written = config
        .get("envoy_stats_tags")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let mut tags = std::collections::BTreeMap::from([
        ("local_cluster", service.name()),
        ("consul.source.service", service.name()),
    ]);
    if !service.is_in_default() {
        tags.insert("consul.source.namespace", service.namespace());
    }
    tags.extend(written.map(|tag| tag.split_once('=').unwrap_or((tag, "1"))));
    let tags: Vec<Value> = tags
        .iter()
        .map(|(name, value)| json!({"tag_name": name, "fixed_value": value}))
        .collect();
    json!({"stats_tags": tags, "use_all_default_tags": true})
}

/// Parses a stats sink address: `udp://IP:PORT`, `unix://PATH`, or `$NAME` to read the address from an environment
/// variable.
fn sink_address(key: &str, url: &str) -> Result<Value, CliFailure> {
    let variable = |name: &str| {
        std::env::var(name)
            .map_err(|_| invalid(key, &format!("the environment variable {name} is not set")))
    };
    let url = match url.strip_prefix('$') {
        Some(name) => variable(name.trim_matches(['{', '}']))?,
        None if url.contains("${HOST_IP}") => url.replace("${HOST_IP}", &variable("HOST_IP")?),
        None => url.to_owned(),
    };
    match url.split_once("://") {
        Some(("udp", address)) => socket(key, address),
        Some(("unix", path)) => Ok(json!({"pipe": {"path": path}})),
        _ => Err(invalid(
            key,
            &format!("{url:?} begins with neither udp:// nor unix://"),
        )),
    }
}

fn socket(key: &str, text: &str) -> Result<Value, CliFailure> {
    let address: SocketAddr = text
        .parse()
        .map_err(|_| invalid(key, &format!("{text:?} is not an IP address with a port")))?;
    Ok(
        json!({"socket_address": {"address": address.ip().to_string(), "port_value": address.port()}}),
    )
}

/// Builds a listener that exposes a single route of Envoy's admin API.
fn admin_listener(name: &str, address: &Value, route: &Value) -> Value {
    let manager = json!({
        "@type": format!("{TYPES}.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": name,
        "normalize_path": true,
        "route_config": {"virtual_hosts": [{"name": ADMIN, "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "envoy.filters.http.router", "typed_config": {"@type": format!("{TYPES}.extensions.filters.http.router.v3.Router")}}],
    });
    let filter =
        json!({"name": "envoy.filters.network.http_connection_manager", "typed_config": manager});
    json!({"name": format!("{name}_listener"), "address": address, "filter_chains": [{"filters": [filter]}]})
}

fn invalid(key: &str, why: &str) -> CliFailure {
    CliFailure::usage(format!("{key} in the proxy's Config: {why}"))
}
