//! The Gateway API: a Gateway becomes an `api-gateway` with pods, and a route an `http-route`, or the router of its Service.
//!
//! Owns: which references are valid and permitted. That is decided before the pods get their names, which depend on it.
//! Source: Gateway API 1.6, "API specification".

mod gateways;
mod listeners;
mod routes;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use self::listeners::PlannedGateway;
use super::ObjectProblem;
use crate::objects::{ClusterObjects, CustomObject, ObjectMetadata, WatchedService};
use crate::weft_api::{items, text};

pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
pub(crate) const GATEWAY_KINDS: [(&str, &str); 5] = [
    ("v1", "GatewayClass"),
    ("v1", "Gateway"),
    ("v1", "HTTPRoute"),
    ("v1", "GRPCRoute"),
    ("v1beta1", "ReferenceGrant"),
];
pub(crate) const CONTROLLER_NAME: &str = "mesh.weft/gateway-controller";
/// On the pods and the Service of a Gateway; the value is its uid.
pub(crate) const GATEWAY_LABEL: &str = "weft/gateway";

#[derive(Default)]
pub(super) struct GatewayApi<'a> {
    classes: Vec<&'a Arc<CustomObject>>,
    gateways: Vec<PlannedGateway<'a>>,
    routes: Vec<AttachedRoute<'a>>,
    grants: Vec<&'a CustomObject>,
    /// By namespace and name.
    services: BTreeMap<(&'a str, &'a str), &'a WatchedService>,
    /// The ports that routes name, with the protocol that the kind of the route implies.
    routed: BTreeMap<(&'a str, &'a str), BTreeMap<u16, &'static str>>,
}

struct AttachedRoute<'a> {
    route: &'a Arc<CustomObject>,
    /// Those that concern weft, each with its reference.
    parents: Vec<(&'a Value, Result<RouteParent<'a>, ObjectProblem>)>,
}

enum RouteParent<'a> {
    /// Positions of a gateway and of its listeners.
    Listeners(usize, Vec<usize>),
    Service(&'a WatchedService, u16),
}

impl<'a> GatewayApi<'a> {
    pub(super) fn read(objects: &'a ClusterObjects) -> Self {
        let of_kind = |kind: &'static str| {
            objects
                .gateway_api
                .iter()
                .filter(move |object| object.kind == kind)
        };
        let mut api = Self {
            classes: of_kind("GatewayClass")
                .filter(|class| class.spec["controllerName"] == CONTROLLER_NAME)
                .collect(),
            grants: of_kind("ReferenceGrant").map(AsRef::as_ref).collect(),
            services: objects
                .services
                .iter()
                .map(|service| {
                    (
                        (
                            service.metadata.namespace.as_str(),
                            service.metadata.name.as_str(),
                        ),
                        &**service,
                    )
                })
                .collect(),
            ..Self::default()
        };
        let own = of_kind("Gateway").filter(|gateway| {
            api.classes
                .iter()
                .any(|class| gateway.spec["gatewayClassName"] == class.metadata.name)
        });
        api.gateways = own
            .map(|gateway| PlannedGateway::read(gateway, &api, objects))
            .collect();
        for route in of_kind("HTTPRoute").chain(of_kind("GRPCRoute")) {
            let parents: Vec<_> = items(&route.spec["parentRefs"])
                .filter_map(|parent| Some((parent, api.attach(route, parent, objects)?)))
                .collect();
            let accepted = || {
                parents
                    .iter()
                    .filter_map(|(_, parent)| parent.as_ref().ok())
            };
            let own = accepted().filter_map(|parent| match parent {
                RouteParent::Service(service, port) => Some((*service, *port)),
                RouteParent::Listeners(..) => None,
            });
            let backends = items(&route.spec["rules"])
                .flat_map(rules::backend_references)
                .filter(|_| accepted().next().is_some());
            for (service, port) in backends
                .filter_map(|backend| api.backend(route, backend).ok())
                .chain(own)
                .collect::<Vec<_>>()
            {
                let ports = api
                    .routed
                    .entry((&service.metadata.namespace, &service.metadata.name))
                    .or_default();
                ports.entry(port).or_insert(if route.kind == "GRPCRoute" {
                    "grpc"
                } else {
                    "http"
                });
            }
            api.routes.push(AttachedRoute { route, parents });
        }
        api
    }

    /// `None`: no route names the Service.
    pub(super) fn routed_ports<'b>(
        &'b self,
        service: &'b ObjectMetadata,
    ) -> Option<&'b BTreeMap<u16, &'static str>> {
        let routed: &BTreeMap<(&str, &str), _> = &self.routed;
        routed.get(&(service.namespace.as_str(), service.name.as_str()))
    }

    /// `None`: the parent is none of weft's.
    fn attach(
        &self,
        route: &'a CustomObject,
        parent: &'a Value,
        objects: &ClusterObjects,
    ) -> Option<Result<RouteParent<'a>, ObjectProblem>> {
        let (namespace, name) = (
            parent["namespace"]
                .as_str()
                .unwrap_or(&route.metadata.namespace),
            text(&parent["name"]),
        );
        let is_named = |section: &str, port: u16| {
            parent["sectionName"]
                .as_str()
                .is_none_or(|name| name == section)
                && parent["port"]
                    .as_u64()
                    .is_none_or(|number| number == u64::from(port))
        };
        let no_match = || {
            (
                "NoMatchingParent",
                format!("{name} has no such section or port"),
            )
        };
        match (
            parent["group"].as_str().unwrap_or(GATEWAY_GROUP),
            parent["kind"].as_str().unwrap_or("Gateway"),
        ) {
            ("" | "core", "Service") => {
                let service = *self.services.get(&(namespace, name))?;
                Some(match service.tcp_ports().find(|port| is_named(&port.name, port.port)) {
                    _ if namespace != route.metadata.namespace => Err(("UnsupportedValue", "a route applies to all callers, so it must be in the namespace of its Service".to_owned())),
                    port => port.map(|port| RouteParent::Service(service, port.port)).ok_or_else(no_match),
                })
            }
            (GATEWAY_GROUP, "Gateway") => {
                let at = self.gateways.iter().position(|one| {
                    one.gateway.metadata.namespace == namespace && one.gateway.metadata.name == name
                })?;
                let mut listeners: Vec<_> = self.gateways[at]
                    .listeners
                    .iter()
                    .enumerate()
                    .filter(|(_, listener)| is_named(listener.name(), listener.port()))
                    .collect();
                if listeners.is_empty() {
                    return Some(Err(no_match()));
                }
                let labels = objects
                    .namespaces
                    .iter()
                    .find(|one| one.metadata.name == route.metadata.namespace)
                    .map(|one| one.metadata.labels.clone())
                    .unwrap_or_default();
                listeners.retain(|(_, listener)| listener.allows(route, namespace, &labels));
                if listeners.is_empty() {
                    return Some(Err((
                        "NotAllowedByListeners",
                        "no listener allows routes of this kind from this namespace".to_owned(),
                    )));
                }
                listeners.retain(|(_, listener)| listener.shares_host(route));
                Some(match listeners.is_empty() {
                    true => Err((
                        "NoMatchingListenerHostname",
                        "no listener has one of its hostnames".to_owned(),
                    )),
                    false => Ok(RouteParent::Listeners(
                        at,
                        listeners.into_iter().map(|(at, _)| at).collect(),
                    )),
                })
            }
            _ => None,
        }
    }

    fn backend(
        &self,
        route: &'a CustomObject,
        backend: &'a Value,
    ) -> Result<(&'a WatchedService, u16), ObjectProblem> {
        let (namespace, name) = self
            .resolve(route, backend, "Service")
            .map_err(|(reason, why)| (reason.unwrap_or("InvalidKind"), why))?;
        let found = self.services.get(&(namespace, name)).and_then(|service| {
            Some((
                *service,
                service
                    .tcp_ports()
                    .find(|port| backend["port"] == port.port)?
                    .port,
            ))
        });
        found.ok_or_else(|| {
            (
                "BackendNotFound",
                format!(
                    "there is no Service {namespace}/{name} with the port {}",
                    backend["port"]
                ),
            )
        })
    }

    /// Namespace and name of a reference to a core object. An error has no reason if the kind is wrong.
    fn resolve(
        &self,
        from: &'a CustomObject,
        reference: &'a Value,
        kind: &str,
    ) -> Result<(&'a str, &'a str), (Option<&'static str>, String)> {
        let (namespace, name) = (
            reference["namespace"]
                .as_str()
                .unwrap_or(&from.metadata.namespace),
            text(&reference["name"]),
        );
        if !text(&reference["group"]).is_empty()
            || reference["kind"]
                .as_str()
                .is_some_and(|given| given != kind)
        {
            return Err((None, format!("{name} is no {kind}")));
        }
        let permits = |grant: &&CustomObject| {
            grant.metadata.namespace == namespace
                && items(&grant.spec["from"]).any(|one| {
                    one["group"] == GATEWAY_GROUP
                        && one["kind"] == from.kind
                        && one["namespace"] == from.metadata.namespace
                })
                && items(&grant.spec["to"]).any(|one| {
                    text(&one["group"]).is_empty()
                        && one["kind"] == kind
                        && one["name"].as_str().is_none_or(|only| only == name)
                })
        };
        match namespace == from.metadata.namespace || self.grants.iter().any(permits) {
            true => Ok((namespace, name)),
            false => Err((
                Some("RefNotPermitted"),
                format!(
                    "no ReferenceGrant in the namespace {namespace} permits the reference to {name}"
                ),
            )),
        }
    }
}
