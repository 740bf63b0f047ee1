//! Plans the config entries and the status of HTTPRoutes and GRPCRoutes.

use std::collections::BTreeMap;

use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::api_gateway::{ConfigEntryReference, HttpRoute, HttpRule};
use weft_proto::service_name::key_in;

use super::{AttachedRoute, CONTROLLER_NAME, RouteParent, rules};
use crate::objects::WatchedService;
use crate::objects::custom::{ResourceStatus, RouteParentStatus};
use crate::objects::gateway_api::{CoreReference, WatchedRoute};
use crate::plan::status::condition;
use crate::plan::{ClusterPlanner, ObjectProblem, ObjectReference};

/// Maps a service name to its oldest route and the combined rules of all its routes.
type ServiceRules = BTreeMap<String, (ObjectReference, Vec<HttpRule>)>;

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
        let unresolved = route
            .spec
            .backends()
            .find_map(|backend| self.backend_name(route, backend).err());
        let name_of = |backend: &CoreReference| self.backend_name(route, backend).ok();
        let mut unsupported = None;
        let mut rules = Vec::new();
        for spec in &route.spec.rules {
            rules.push(rules::convert(spec, &name_of).unwrap_or_else(|what| {
                let why = format!("weft does not support {what}; that rule answers with an error");
                unsupported.get_or_insert(("UnsupportedValue", why));
                rules::without_backends(spec)
            }));
        }
        let mut listeners = Vec::new();
        let stored = route.status.parents.as_deref().unwrap_or_default();
        let mut statuses = stored.to_vec();
        statuses.retain(|parent| parent.controller_name != CONTROLLER_NAME);
        for (reference, parent) in parents {
            match parent {
                Ok(RouteParent::Listeners(gateway, chosen)) => {
                    let name = self.gateway_name(self.gateways.gateways[*gateway].gateway);
                    let listening = chosen
                        .iter()
                        .map(|at| &self.gateways.gateways[*gateway].listeners[*at])
                        .filter(|listener| listener.problem().is_none());
                    listeners.extend(listening.filter_map(|listener| {
                        Some(ConfigEntryReference {
                            kind: Kind::ApiGateway.to_string(),
                            name: name.clone().ok()?,
                            section_name: listener.spec.name.clone(),
                        })
                    }));
                }
                Ok(RouteParent::Service(service, port)) => {
                    // Skip a Service that is not in this mesh, because another mesh may handle the route.
                    let Some(name) = self.port_name(service, *port) else {
                        continue;
                    };
                    routers
                        .entry(name)
                        .or_insert_with(|| (origin.clone(), Vec::new()))
                        .1
                        .extend_from_slice(&rules);
                }
                Err(_) => {}
            }
            let conditions = vec![
                condition(
                    route,
                    "Accepted",
                    parent.as_ref().err().or(unsupported.as_ref()),
                ),
                condition(route, "ResolvedRefs", unresolved.as_ref()),
            ];
            statuses.push(RouteParentStatus {
                parent_ref: (*reference).clone(),
                controller_name: CONTROLLER_NAME.to_owned(),
                conditions,
            });
        }
        if !parents.is_empty() || statuses.len() != stored.len() {
            let status = ResourceStatus {
                parents: Some(statuses),
                ..ResourceStatus::default()
            };
            self.plan.set_status(route, status);
        }
        if !listeners.is_empty() {
            let namespace = if self.is_mirrored(&origin.namespace) {
                self.claim_weft_namespace(&origin.namespace)
            } else {
                String::new()
            };
            let name = format!(
                "{}.{}.{}.{}",
                route.metadata.name,
                route.metadata.namespace,
                route.kind.to_lowercase(),
                self.options.cluster
            );
            let name = key_in(&namespace, &name);
            let entry = HttpRoute {
                parents: listeners,
                hostnames: route.spec.hostnames.clone(),
                rules,
                ..HttpRoute::default()
            };
            self.plan.add_entry(&origin, &name, &entry);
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

    fn backend_name(
        &self,
        route: &WatchedRoute,
        backend: &CoreReference,
    ) -> Result<String, ObjectProblem> {
        let gateways: &super::GatewayApi<'_> = &self.gateways;
        let (service, port) = gateways.backend(route, backend)?;
        if let Some(why) = self.additional_ports.refusal(service, port) {
            return Err(("BackendNotInMesh", why.to_owned()));
        }
        // Additional ports are named only for accepted routes. If no accepted route refers to the Service, fall back to
        // the name of its first port.
        let name = self.port_name(service, port).or_else(|| {
            self.port_name(service, service.tcp_ports().next()?.port)
                .filter(|_| gateways.routed_ports(&service.metadata).is_none())
        });
        name.ok_or_else(|| {
            (
                "BackendNotInMesh",
                format!(
                    "the Service {} is outside the mesh: give its namespace the label \
                     weft/mesh=enabled or permissive",
                    service.metadata.path()
                ),
            )
        })
    }
}
