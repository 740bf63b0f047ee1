//! Merges a proxy's registration with config entries, both for `merge-central-config` and to configure the proxies.
//!
//! Later sources override earlier sources. For a proxy, the order is `proxy-defaults`, the `service-defaults` of its
//! service, and the registration. For an upstream, the order is the protocol from `proxy-defaults` and from the
//! upstream's `service-defaults`, the `UpstreamConfig` of the calling service, and the registration. Stored data is
//! never modified.
//!
//! See the Consul docs, "Service defaults" and "Proxy defaults", and the Consul HTTP API parameter
//! `merge-central-config`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_proto::v1;

/// Service kind of sidecar proxies. Only instances of this kind are merged with config entries.
const SIDECAR: &str = "connect-proxy";

/// Callback that reads a config entry and returns it together with the index of the read.
pub type CentralEntryReader<'f> =
    dyn FnMut(Kind, &str) -> (u64, Option<Arc<ParsedConfigEntry>>) + 'f;

/// The config entries that affect a set of proxy registrations.
#[derive(Debug, Default)]
pub struct CentralConfig {
    /// Highest index of all config entry reads. Reads of missing entries count too, because the entries may be created
    /// later.
    pub index: u64,
    proxies: Value,
    services: BTreeMap<String, Value>,
}

impl CentralConfig {
    /// Reads the config entries that apply to `instances`.
    pub fn read<'a>(
        instances: impl Iterator<Item = &'a v1::Service>,
        fetch: &mut CentralEntryReader<'_>,
    ) -> Self {
        let mut central = Self::default();
        let mut any = false;
        for service in instances.filter(|service| service.kind == SIDECAR) {
            any = true;
            let proxy = proxy_of(service);
            central.read_service_defaults(fetch, &text(&proxy, "DestinationServiceName"));
            for upstream in list(&proxy, "Upstreams") {
                central.read_service_defaults(fetch, &text(upstream, "DestinationName"));
            }
        }
        if any {
            central.proxies = central.fetch(fetch, Kind::ProxyDefaults, "global");
        }
        central
    }

    fn read_service_defaults(&mut self, fetch: &mut CentralEntryReader<'_>, service: &str) {
        let service = service.to_ascii_lowercase();
        if service.is_empty() || self.services.contains_key(&service) {
            return;
        }
        let value = self.fetch(fetch, Kind::ServiceDefaults, &service);
        self.services.insert(service, value);
    }

    fn fetch(&mut self, fetch: &mut CentralEntryReader<'_>, kind: Kind, name: &str) -> Value {
        let (index, entry) = fetch(kind, name);
        self.index = self.index.max(index);
        let value = entry.map(|entry| serde_json::from_str(entry.json()));
        value.and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the registration merged with the config entries, or `None` if the instance is not a sidecar proxy.
    pub fn merged(&self, service: &v1::Service) -> Option<v1::Service> {
        if service.kind != SIDECAR {
            return None;
        }
        let mut proxy = proxy_of(service);
        let own = self.defaults(&text(&proxy, "DestinationServiceName"));
        let mode = proxy["MeshGateway"]["Mode"].clone();
        self.merge_proxy(&mut proxy, own);
        for upstream in proxy
            .get_mut("Upstreams")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            self.merge_upstream(upstream, &mode, own);
        }
        Some(v1::Service {
            proxy_json: weft_proto::json::JsonWriter::text_of(&proxy),
            ..service.clone()
        })
    }

    fn defaults(&self, service: &str) -> &Value {
        self.services
            .get(&service.to_ascii_lowercase())
            .unwrap_or(&Value::Null)
    }

    fn merge_proxy(&self, proxy: &mut Value, own: &Value) {
        let mut config = Map::new();
        overlay(&mut config, &self.proxies["Config"]);
        overlay(&mut config, &service_settings(own));
        overlay(&mut config, &proxy["Config"]);
        put(proxy, "Config", Value::Object(config));
        for name in ["Mode", "MutualTLSMode"] {
            let chosen = first([&proxy[name], &own[name], &self.proxies[name]]);
            put(proxy, name, chosen);
        }
        for name in ["MeshGateway", "TransparentProxy", "Expose"] {
            let mut merged = Map::new();
            for layer in [&self.proxies[name], &own[name], &proxy[name]] {
                overlay_set(&mut merged, layer);
            }
            put(proxy, name, Value::Object(merged));
        }
        let logs = first([&proxy["AccessLogs"], &self.proxies["AccessLogs"]]);
        put(proxy, "AccessLogs", logs);
        if is_empty(&proxy["EnvoyExtensions"]) {
            let mut extensions: Vec<Value> =
                list(&self.proxies, "EnvoyExtensions").cloned().collect();
            extensions.extend(list(own, "EnvoyExtensions").cloned());
            put(proxy, "EnvoyExtensions", Value::Array(extensions));
        }
    }

    /// Merges config entries into an upstream. `of_proxy` is the `MeshGateway.Mode` from the proxy's registration.
    fn merge_upstream(&self, upstream: &mut Value, of_proxy: &Value, own: &Value) {
        let name = text(upstream, "DestinationName");
        let peer = text(upstream, "DestinationPeer");
        let kind = text(upstream, "DestinationType");
        if !(kind.is_empty() || kind == "service") {
            return;
        }
        let theirs = self.defaults(&name);
        let upstreams = &own["UpstreamConfig"];
        let defaults = &upstreams["Defaults"];
        let is_for_upstream = |entry: &&Value| {
            text(entry, "Name").eq_ignore_ascii_case(&name)
                && text(entry, "Peer").eq_ignore_ascii_case(&peer)
        };
        let special = list(upstreams, "Overrides")
            .find(is_for_upstream)
            .unwrap_or(&Value::Null);
        let mut config = Map::new();
        let of_all = in_any_case(&self.proxies["Config"], "protocol");
        for protocol in [of_all, &theirs["Protocol"]] {
            // Local config entries do not determine the protocol of a service in a peered cluster.
            if peer.is_empty() && !is_empty(protocol) {
                config.insert("protocol".to_owned(), protocol.clone());
            }
        }
        overlay(&mut config, &upstream_settings(defaults));
        overlay(&mut config, &upstream_settings(special));
        overlay(&mut config, &upstream["Config"]);
        put(upstream, "Config", Value::Object(config));
        let mode = |layer: &Value| layer["MeshGateway"]["Mode"].clone();
        let chosen = first([
            &mode(upstream),
            of_proxy,
            &mode(special),
            &mode(defaults),
            &mode(own),
            &mode(&self.proxies),
        ]);
        if !is_empty(&chosen) {
            put(upstream, "MeshGateway", json!({ "Mode": chosen }));
        }
    }
}

fn proxy_of(service: &v1::Service) -> Value {
    match serde_json::from_str(&service.proxy_json) {
        Ok(Value::Object(map)) => Value::Object(map),
        _ => Value::Object(Map::new()),
    }
}

fn text(value: &Value, name: &str) -> String {
    value[name].as_str().unwrap_or_default().to_owned()
}

/// Looks up a setting case-insensitively, because users may write the keys of `Config` in any case.
fn in_any_case<'a>(config: &'a Value, name: &str) -> &'a Value {
    let mut settings = config.as_object().into_iter().flatten();
    let found = settings.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

fn list<'a>(value: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    value[name].as_array().into_iter().flatten()
}

/// Returns `true` if the value is considered unset: absent, false, zero, or empty.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Returns the first value in `layers` that is set.
fn first<const N: usize>(layers: [&Value; N]) -> Value {
    let found = layers.into_iter().find(|value| !is_empty(value));
    found.cloned().unwrap_or_default()
}

/// Sets a field of a JSON object. Does nothing if `value` is considered unset.
fn put(object: &mut Value, name: &str, value: Value) {
    if !is_empty(&value) {
        object[name] = value;
    }
}

fn overlay(below: &mut Map<String, Value>, above: &Value) {
    for (name, value) in above.as_object().into_iter().flatten() {
        below.insert(name.clone(), value.clone());
    }
}

/// Like [`overlay`], but skips values that are considered unset.
fn overlay_set(below: &mut Map<String, Value>, above: &Value) {
    for (name, value) in above.as_object().into_iter().flatten() {
        if !is_empty(value) {
            below.insert(name.clone(), value.clone());
        }
    }
}

/// Returns the `service-defaults` settings that are merged into a proxy's `Config`.
fn service_settings(defaults: &Value) -> Value {
    settings(
        defaults,
        &[
            ("Protocol", "protocol"),
            ("BalanceInboundConnections", "balance_inbound_connections"),
            ("MaxInboundConnections", "max_inbound_connections"),
            ("LocalConnectTimeoutMs", "local_connect_timeout_ms"),
            ("LocalRequestTimeoutMs", "local_request_timeout_ms"),
            ("MaxRequestHeadersKB", "max_request_headers_kb"),
        ],
    )
}

/// Returns the `UpstreamConfig` settings that are merged into an upstream's `Config`.
fn upstream_settings(entry: &Value) -> Value {
    settings(
        entry,
        &[
            ("EnvoyListenerJSON", "envoy_listener_json"),
            ("EnvoyClusterJSON", "envoy_cluster_json"),
            ("Protocol", "protocol"),
            ("ConnectTimeoutMs", "connect_timeout_ms"),
            ("Limits", "limits"),
            ("PassiveHealthCheck", "passive_health_check"),
            ("BalanceOutboundConnections", "balance_outbound_connections"),
        ],
    )
}

fn settings(entry: &Value, names: &[(&str, &str)]) -> Value {
    let mut out = Map::new();
    for (from, to) in names {
        if !is_empty(&entry[*from]) {
            out.insert((*to).to_owned(), entry[*from].clone());
        }
    }
    Value::Object(out)
}
