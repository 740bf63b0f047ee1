//! Where the addresses of Services lead, and their protocols.

use serde_json::json;
use weft_pod_records::AddressPort;

use super::pods::{PlannedPod, destination};
use super::{ClusterPlanner, ObjectReference, PlannedEntry};
use crate::objects::{WatchedPod, WatchedService};

impl ClusterPlanner<'_> {
    /// `in_mesh`, `outside`: the pods of its namespace. A Service is in the mesh as soon as one of its pods is; without pods, if its namespace is.
    pub(super) fn add_service(
        &mut self,
        service: &WatchedService,
        in_mesh: &[PlannedPod<'_>],
        outside: &[&WatchedPod],
    ) {
        let (metadata, origin) = (
            &service.metadata,
            ObjectReference::new("Service", &service.metadata),
        );
        let selected: Vec<_> = in_mesh
            .iter()
            .filter(|planned| service.selects(planned.pod))
            .collect();
        let others: Vec<_> = outside
            .iter()
            .copied()
            .filter(|pod| service.selects(pod))
            .collect();
        let is_labelled = self
            .namespaces
            .get(metadata.namespace.as_str())
            .is_some_and(|namespace| self.is_in_mesh(namespace));
        if selected.is_empty() && !(others.is_empty() && is_labelled && service.has_selector()) {
            return self.add_synced_service(service, &others);
        }
        let (name, ports) = self
            .service_ports(service, &selected)
            .map_err(|problem| self.plan.warn(&origin, problem))
            .unwrap_or_default();
        for address in service
            .spec
            .cluster_ips
            .iter()
            .filter_map(|address| address.parse().ok())
        {
            self.addresses
                .entry(format!("services/{}", metadata.namespace))
                .or_default()
                .insert(address, ports.clone());
        }
        if let Some(protocol) = protocol(service).filter(|_| !name.is_empty()) {
            let entry = json!({"Kind": "service-defaults", "Name": name, "Protocol": protocol});
            self.plan
                .entries
                .entry(("service-defaults".to_owned(), name))
                .or_insert(PlannedEntry {
                    origin,
                    entry,
                    takes_over: false,
                });
        }
    }

    /// Its name in the mesh, and where its ports lead.
    fn service_ports(
        &mut self,
        service: &WatchedService,
        pods: &[&PlannedPod<'_>],
    ) -> Result<(String, Vec<AddressPort>), super::ObjectProblem> {
        let mut newest_first = pods.iter().rev();
        let called = newest_first.find_map(|planned| {
            let name = planned.names.get(service.metadata.name.as_str())?;
            Some((
                planned.pod,
                planned.mesh.services.iter().find(|one| one.name == *name)?,
            ))
        });
        let Some((pod, called)) = called else {
            let name = self.mesh_name(&service.metadata.namespace, &service.metadata.name)?;
            let ports = service
                .tcp_ports()
                .map(|port| AddressPort {
                    port: port.port,
                    service: name.clone(),
                    ..AddressPort::default()
                })
                .take(1)
                .collect();
            return Ok((name, ports));
        };
        let ports = service.tcp_ports().filter_map(|port| {
            Some(AddressPort {
                port: port.port,
                ..destination(called, pod.port(&port.target_port)?)
            })
        });
        Ok((called.name.clone(), ports.collect()))
    }
}

/// A service of the mesh has one protocol, so all ports must agree.
fn protocol(service: &WatchedService) -> Option<&'static str> {
    let mut protocols =
        service
            .tcp_ports()
            .map(|port| match port.app_protocol.to_lowercase().as_str() {
                "http" | "kubernetes.io/ws" => Some("http"),
                "http2" | "h2c" | "kubernetes.io/h2c" => Some("http2"),
                "grpc" => Some("grpc"),
                _ => None,
            });
    let first = protocols.next()?;
    first.filter(|_| protocols.all(|other| other == first))
}
