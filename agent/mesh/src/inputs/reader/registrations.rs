//! Merges the registrations of proxies and gateways with config entries, and adds their implicit upstreams.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::form::same_name;
use weft_catalog::mesh::is_imported_address;
use weft_catalog::mesh::{CONNECT_PROXY, is_transparent};
use weft_catalog::view::ViewTopic;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proxy::egress::is_virtual;

use super::CatalogInputReader;
use crate::central_config::CentralConfig;
use crate::compile::authorizers::{self, NO_LISTENER};
use crate::compile::opaque_settings::proxy_config;
use crate::inputs::container_upstreams;
use crate::inputs::followed_instances::PortSource;
use crate::inputs::pod_addresses::CallerPlace;
use crate::inputs::virtual_upstreams::ADDRESSES_MAX;
use crate::inputs::virtual_upstreams::RequestedVirtualAddresses;

/// Settings in a terminating gateway's registration that are inherited by each linked service.
const LINKED_SERVICE_SETTINGS: [&str; 15] = [
    "access_log_percent",
    "handshake_timeout_ms",
    "http2_max_streams",
    "local_connect_timeout_ms",
    "local_idle_timeout_ms",
    "local_keep_alive_timeout_ms",
    "local_request_timeout_ms",
    "max_inbound_connections",
    "max_request_headers_kb",
    "outage_timeout_ms",
    "tracing_ca",
    "tracing_endpoint",
    "tracing_headers",
    "tracing_percent",
    "tracing_protocol",
];

impl CatalogInputReader {
    /// Returns the registration merged with config entries.
    ///
    /// A transparent proxy also gets an upstream for each virtual address that its application has connected to.
    /// External proxies cannot report those addresses (`wanted` is `None`), so they get upstreams for all virtual
    /// addresses. For containers and pods, the destination port is preserved and an address remains mapped to its
    /// service.
    pub(crate) fn with_requested_upstreams(
        &self,
        service: &v1::Service,
        wanted: Option<&RequestedVirtualAddresses>,
        place: CallerPlace,
    ) -> v1::Service {
        let is_container = !matches!(place, CallerPlace::Host);
        let merged = self.with_central(service);
        if !is_transparent(&merged) {
            return merged;
        }
        let Some(wanted) = wanted else {
            return self.with_central(&with_upstreams(service, self.all_virtual_upstreams()));
        };
        let mut more = Vec::new();
        let mut imported = None;
        for (address, name) in wanted.addresses(&service.id) {
            if matches!(place, CallerPlace::Pod) && !is_virtual(address) {
                match self.pods.upstreams(address) {
                    Some(upstreams) => more.extend(upstreams),
                    None => wanted.set_service(&service.id, address, None),
                }
                continue;
            }
            if is_imported_address(address) {
                match imported
                    .get_or_insert_with(|| self.imported_upstreams())
                    .as_mut()
                    .map(|all| all.remove(&address))
                {
                    Some(None) => wanted.set_service(&service.id, address, None),
                    upstream => more.extend(upstream.flatten()),
                }
                continue;
            }
            let found = match &name {
                None => self.catalog.read(&ViewTopic::Address(address), |reader| {
                    reader.virtual_service(address).rows.map(str::to_owned)
                }),
                // Keep the existing mapping. Before cluster version 6, a service gets a new address when its last
                // instance is replaced, but applications keep using the address that they resolved earlier.
                Some(name) if is_container => Some(Some(name.clone())),
                // The name was resolved in an earlier reconciliation, so read only that service's view instead of the
                // view of all addresses.
                Some(name) => self.catalog.read(&ViewTopic::connect(name), |reader| {
                    let is_its = reader.virtual_address(name).rows.map(IpAddr::from);
                    (is_its == Some(address)).then(|| name.clone())
                }),
            };
            if let Some(found) = &found {
                wanted.set_service(&service.id, address, found.as_deref());
            }
            if let Some(name) = found.unwrap_or(name) {
                if is_container {
                    more.extend(self.container_upstreams(&name, address));
                } else {
                    more.push(json!({"DestinationName": name, "LocalBindAddress": address}));
                }
            }
        }
        if more.is_empty() {
            return merged;
        }
        self.with_central(&with_upstreams(service, more))
    }

    fn container_upstreams(&self, service: &str, address: IpAddr) -> Vec<Value> {
        let known = self.catalog.read(&ViewTopic::connect(service), |reader| {
            let instances =
                self.instances
                    .distinct_ports(&reader, service, PortSource::Applications);
            let instances: Vec<_> = instances.iter().map(Arc::as_ref).collect();
            container_upstreams::upstreams(service, address, &instances)
        });
        known.unwrap_or_else(|| container_upstreams::upstreams(service, address, &[]))
    }

    /// Returns an upstream for each service that has a virtual address.
    fn all_virtual_upstreams(&self) -> Vec<Value> {
        let names = self.catalog.read(&ViewTopic::Services, |reader| {
            [reader.mesh_services().rows, reader.outside_services().rows].concat()
        });
        let upstreams = names
            .into_iter()
            .flatten()
            .take(ADDRESSES_MAX)
            .filter_map(|name| {
                let address = self.catalog.read(&ViewTopic::connect(&name), |reader| {
                    reader.virtual_address(&name).rows
                })??;
                Some(json!({"DestinationName": name, "LocalBindAddress": IpAddr::from(address)}))
            });
        upstreams
            .chain(
                self.imported_upstreams()
                    .unwrap_or_default()
                    .into_values()
                    .take(ADDRESSES_MAX),
            )
            .collect()
    }

    /// Builds a synthetic sidecar registration with upstreams to `services`, which a mesh gateway uses to route
    /// requests.
    pub(crate) fn routing_gateway(
        &self,
        gateway: &v1::Service,
        services: &BTreeSet<String>,
    ) -> v1::Service {
        let proxy = json!({
            "DestinationServiceName": gateway.name,
            "Mode": "direct",
            "Config": proxy_config(gateway),
            "Upstreams": own_upstreams(services),
        });
        let service = v1::Service {
            kind: CONNECT_PROXY.to_owned(),
            proxy_json: proxy.to_string(),
            port: 0,
            ..gateway.clone()
        };
        self.merged(&service)
    }

    /// Returns the registration merged with config entries, with added upstreams for its authorization services.
    pub(super) fn with_central(&self, service: &v1::Service) -> v1::Service {
        let name = weft_catalog::mesh::destination(service).unwrap_or_default();
        let authorizer_services =
            authorizers::services(&self.authorizers(&name, &mut Vec::new()).unwrap_or_default());
        if authorizer_services.is_empty() {
            self.merged(service)
        } else {
            self.merged(&with_upstreams(
                service,
                own_upstreams(&authorizer_services),
            ))
        }
    }

    fn merged(&self, service: &v1::Service) -> v1::Service {
        let mut fetch = |kind: Kind, name: &str| self.entry(kind, name).unwrap_or_default();
        let service = without_operator_settings(service);
        let central = CentralConfig::read(std::iter::once(&*service), &mut fetch);
        let merged = central.merged(&service);
        self.with_peer_protocols(merged.unwrap_or_else(|| service.into_owned()))
    }

    /// Returns a gateway's registration merged with config entries, treating the gateway as the sidecar of a service
    /// with the same name.
    pub(crate) fn merged_gateway(&self, gateway: &v1::Service) -> v1::Service {
        let proxy = serde_json::from_str(&gateway.proxy_json);
        let mut proxy: Map<String, Value> = proxy.unwrap_or_default();
        let registered = proxy
            .get("MeshGateway")
            .and_then(|gateways| gateways["Mode"].as_str());
        let mode = registered
            .filter(|mode| !mode.is_empty())
            .map(str::to_owned)
            .or_else(|| self.gateway_mode(Kind::ServiceDefaults, &gateway.name));
        let name = json!(gateway.name);
        proxy.insert("DestinationServiceName".to_owned(), name);
        let merged = self.merged(&v1::Service {
            kind: CONNECT_PROXY.to_owned(),
            proxy_json: Value::Object(proxy).to_string(),
            ..gateway.clone()
        });
        // Discard the mode merged in from `proxy-defaults`, because each destination service's mode takes precedence
        // over it.
        let mut proxy: Map<String, Value> =
            serde_json::from_str(&merged.proxy_json).unwrap_or_default();
        proxy.insert(
            "MeshGateway".to_owned(),
            json!({"Mode": mode.unwrap_or_default()}),
        );
        v1::Service {
            kind: gateway.kind.clone(),
            proxy_json: Value::Object(proxy).to_string(),
            ..merged
        }
    }

    /// Builds a synthetic sidecar registration for a service linked to a terminating gateway, and merges it with config
    /// entries.
    pub(crate) fn linked_service(&self, gateway: &v1::Service, service: &str) -> v1::Service {
        let registered: Value = serde_json::from_str(&gateway.proxy_json).unwrap_or_default();
        let mut config = registered["Config"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        config.retain(|key, _| {
            LINKED_SERVICE_SETTINGS
                .iter()
                .any(|name| same_name(key, name))
        });
        let proxy = json!({
            "Config": config,
            "DestinationServiceName": service,
            // The port is a placeholder, because a linked service has external instances instead of a local
            // application.
            "LocalServicePort": 1,
            "Mode": "direct",
        });
        self.with_central(&v1::Service {
            // Replace slashes in the service key, because a second slash in the ID denotes a subset.
            id: format!("{}/{}", gateway.id, service.replace('/', ":")),
            name: gateway.name.clone(),
            namespace: ServiceName::parse(service).namespace().to_owned(),
            kind: CONNECT_PROXY.to_owned(),
            address: gateway.address.clone(),
            port: gateway.port,
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        })
    }
}

fn with_upstreams(service: &v1::Service, more: Vec<Value>) -> v1::Service {
    let mut proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    match &mut proxy["Upstreams"] {
        Value::Array(upstreams) => upstreams.extend(more),
        none => *none = Value::Array(more),
    }
    v1::Service {
        proxy_json: proxy.to_string(),
        ..service.clone()
    }
}

/// Builds upstreams without listeners, for use by the proxy itself.
fn own_upstreams(services: &BTreeSet<String>) -> Vec<Value> {
    services
        .iter()
        .map(|name| json!({"DestinationName": name, "LocalBindAddress": NO_LISTENER}))
        .collect()
}

/// Removes the settings that only config entries may set from a registration: the access log destination and the mutual
/// TLS mode.
pub(crate) fn without_operator_settings(service: &v1::Service) -> Cow<'_, v1::Service> {
    let proxy = serde_json::from_str(&service.proxy_json);
    let Ok(Value::Object(mut proxy)) = proxy else {
        return Cow::Borrowed(service);
    };
    let taken = ["AccessLogs", "MutualTLSMode"].map(|name| proxy.remove(name));
    if taken.iter().all(Option::is_none) {
        return Cow::Borrowed(service);
    }
    Cow::Owned(v1::Service {
        proxy_json: Value::Object(proxy).to_string(),
        ..service.clone()
    })
}
