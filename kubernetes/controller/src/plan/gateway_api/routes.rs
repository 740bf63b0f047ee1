//! The config entries and the status of routes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use weft_proto::service_name::{ServiceName, key_in};

use super::rules::{RouteRule, backend_references};
use super::{AttachedRoute, CONTROLLER_NAME, RouteParent};
use crate::objects::{CustomObject, WatchedService};
use crate::plan::{ClusterPlanner, ObjectProblem, ObjectReference, WantedEntry, condition};
use crate::weft_api::{items, text};

/// Stands for a service without instances, in a rule of a router that serves nothing.
const NO_BACKEND: &str = "weft-no-backend";
/// The weights of a splitter are percentages with two decimals.
const WEIGHT_UNITS: u64 = 10_000;

/// The rules of all routes for a service, and the oldest of these routes.
type ServiceRules = BTreeMap<String, (ObjectReference, Vec<RouteRule>)>;

impl<'a> ClusterPlanner<'a> {
    pub(in crate::plan) fn add_routes(&mut self) {
        let mut routers = ServiceRules::new();
        for attached in std::mem::take(&mut self.gateways.routes) {
            self.add_route(&attached, &mut routers);
        }
        for (name, (origin, rules)) in routers {
            if let Err(problem) = self.add_router(&name, &origin, &rules) {
                self.plan.warn(&origin, problem);
            }
        }
    }

    fn add_route(
        &mut self,
        AttachedRoute { route, parents }: &AttachedRoute<'a>,
        routers: &mut ServiceRules,
    ) {
        let origin = ObjectReference::new(&route.kind, &route.metadata);
        let unresolved = items(&route.spec["rules"])
            .flat_map(backend_references)
            .find_map(|backend| self.backend_name(route, backend).err());
        let rules = |planner: &Self| {
            items(&route.spec["rules"])
                .map(|rule| {
                    RouteRule::read(route, rule, &|backend| {
                        planner.backend_name(route, backend).ok()
                    })
                })
                .collect::<Vec<_>>()
        };
        let unsupported = rules(self).into_iter().find_map(|(_, what)| {
            Some((
                "UnsupportedValue",
                format!(
                    "weft does not support {}; that rule answers with an error",
                    what?
                ),
            ))
        });
        let mut listeners = Vec::new();
        let mut statuses: Vec<_> = items(&route.status["parents"])
            .filter(|parent| parent["controllerName"] != CONTROLLER_NAME)
            .cloned()
            .collect();
        for (reference, parent) in parents {
            match parent {
                Ok(RouteParent::Listeners(gateway, chosen)) => {
                    let name = self.gateway_name(self.gateways.gateways[*gateway].gateway);
                    let listening = chosen
                        .iter()
                        .map(|at| &self.gateways.gateways[*gateway].listeners[*at])
                        .filter(|listener| listener.fault().is_none());
                    listeners.extend(listening.filter_map(|listener| {
                        Some(json!({"Name": name.as_ref().ok()?, "SectionName": listener.name()}))
                    }));
                }
                Ok(RouteParent::Service(service, port)) => {
                    // It may belong to another mesh.
                    let Some(name) = self.port_name(service, *port) else {
                        continue;
                    };
                    routers
                        .entry(name)
                        .or_insert_with(|| (origin.clone(), Vec::new()))
                        .1
                        .extend(rules(self).into_iter().map(|(rule, _)| rule));
                }
                Err(_) => {}
            }
            let conditions = [
                condition(
                    route,
                    "Accepted",
                    parent.as_ref().err().or(unsupported.as_ref()),
                ),
                condition(route, "ResolvedRefs", unresolved.as_ref()),
            ];
            statuses.push(json!({"parentRef": reference, "controllerName": CONTROLLER_NAME, "conditions": conditions}));
        }
        if !parents.is_empty() || statuses.len() != items(&route.status["parents"]).count() {
            self.plan.statuses.insert(
                origin.uid.clone(),
                ((*route).clone(), json!({"parents": statuses})),
            );
        }
        if !listeners.is_empty() {
            let namespace = match self.is_mirrored(&origin.namespace) {
                true => self.claim_weft_namespace(&origin.namespace),
                false => String::new(),
            };
            let name = format!(
                "{}.{}.{}.{}",
                route.metadata.name,
                route.metadata.namespace,
                route.kind.to_lowercase(),
                self.options.cluster
            );
            let name = key_in(&namespace, &name);
            let rules: Vec<_> = rules(self)
                .iter()
                .map(|(rule, _)| rule.of_gateway())
                .collect();
            let entry = json!({"Kind": "http-route", "Name": name, "Parents": listeners, "Hostnames": route.spec["hostnames"], "Rules": rules});
            self.plan.entries.insert(
                ("http-route".to_owned(), name),
                WantedEntry {
                    origin,
                    entry,
                    takes_over: false,
                },
            );
        }
    }

    fn port_name(&self, service: &WatchedService, port: u16) -> Option<String> {
        self.port_names
            .get(&(
                service.metadata.namespace.clone(),
                service.metadata.name.clone(),
                port,
            ))
            .cloned()
    }

    fn backend_name(&self, route: &CustomObject, backend: &Value) -> Result<String, ObjectProblem> {
        let gateways: &super::GatewayApi<'_> = &self.gateways;
        let (service, port) = gateways.backend(route, backend)?;
        // A route that is not accepted gives further ports no names.
        let name = self.port_name(service, port).or_else(|| {
            self.port_name(service, service.tcp_ports().next()?.port)
                .filter(|_| gateways.routed_ports(&service.metadata).is_none())
        });
        name.ok_or_else(|| ("BackendNotInMesh", format!("the Service {} is outside the mesh: give its namespace the label weft/mesh=enabled or permissive", service.metadata.path())))
    }

    fn add_router(
        &mut self,
        name: &str,
        origin: &ObjectReference,
        rules: &[RouteRule],
    ) -> Result<(), ObjectProblem> {
        let key = |kind: &str, name: &str| (kind.to_owned(), name.to_owned());
        if let Some(other) = self.plan.entries.get(&key("service-router", name)) {
            return Err((
                "Duplicate",
                format!(
                    "the ServiceRouter {}/{} has the routes of {name}",
                    other.origin.namespace, other.origin.name
                ),
            ));
        }
        let defaults = self
            .plan
            .entries
            .get(&key("service-defaults", name))
            .map(|planned| {
                [&planned.entry["Protocol"], &planned.entry["protocol"]]
                    .map(text)
                    .concat()
            });
        let (protocol, mut routes) = (defaults.unwrap_or_default(), Vec::new());
        let entry = |entry: Value| WantedEntry {
            origin: origin.clone(),
            entry,
            takes_over: false,
        };
        for (at, rule) in rules.iter().enumerate() {
            let service = match &rule.services[..] {
                [] => None,
                [(only, _)] => Some(only.clone()),
                // A router leads to one service, so the weights need one of their own.
                several => {
                    let split = format!("{}-rule-{at}", ServiceName::parse(name).name());
                    let split = self.claim(&origin.namespace, &split)?;
                    self.add_protocol(origin, &split, &protocol);
                    self.plan.entries.insert(key("service-splitter", &split), entry(json!({"Kind": "service-splitter", "Name": split, "Splits": splits(several)})));
                    Some(split)
                }
            };
            let nowhere = format!("{NO_BACKEND}-{protocol}");
            if service.is_none() && !rule.filters.contains_key("RequestRedirect") {
                self.add_protocol(origin, &nowhere, &protocol);
            }
            routes.extend(rule.of_router(service.as_deref().unwrap_or(&nowhere)));
        }
        routes.sort_by(|(one, _), (other, _)| one.cmp(other));
        let routes: Vec<_> = routes.into_iter().map(|(_, route)| route).collect();
        self.plan.entries.insert(
            key("service-router", name),
            entry(json!({"Kind": "service-router", "Name": name, "Routes": routes})),
        );
        Ok(())
    }
}

/// Rounds the running sums, so that the shares add up to 100.
fn splits(services: &[(String, u64)]) -> Vec<Value> {
    let mut weights = BTreeMap::<_, u64>::new();
    for (name, weight) in services {
        *weights.entry(name).or_default() += weight;
    }
    let (total, mut sum) = (weights.values().sum::<u64>(), 0);
    let shares = weights.into_iter().map(|(name, weight)| {
        let units = (sum + weight) * WEIGHT_UNITS / total - sum * WEIGHT_UNITS / total;
        sum += weight;
        json!({"Service": name, "Weight": units as f64 / 100.0})
    });
    shares.collect()
}
