//! Registers Services outside the mesh in the catalog if they have the `service-sync` annotation.
//!
//! See "Service sync for Consul on Kubernetes" in Consul's documentation.

use std::collections::BTreeSet;

use super::instance::{PlannedService, PlannedWeights};
use super::{ClusterPlanner, ObjectProblem, ObjectReference, PlannedInstance, annotations, pods};
use crate::objects::{WatchedPod, WatchedService};

const NODE: &str = "k8s-sync";

impl ClusterPlanner<'_> {
    /// Adds the instances of a Service that has opted in to syncing. `pods` are the pods that the Service selects.
    pub(super) fn add_synced_service(&mut self, service: &WatchedService, pods: &[&WatchedPod]) {
        if self.options.sync_to_weft
            && service.metadata.annotation("service-sync") == Some("true")
            && let Err(problem) = self.sync(service, pods)
        {
            self.plan
                .warn(&ObjectReference::new("Service", &service.metadata), problem);
        }
    }

    fn sync(
        &mut self,
        service: &WatchedService,
        pods: &[&WatchedPod],
    ) -> Result<(), ObjectProblem> {
        let metadata = &service.metadata;
        let name = metadata.annotation("service-name").map_or_else(
            || {
                if self.is_mirrored(&metadata.namespace) {
                    metadata.name.clone()
                } else {
                    format!("{}-{}", metadata.name, metadata.namespace)
                }
            },
            str::to_owned,
        );
        let weight = metadata.annotation("service-weight").unwrap_or("1");
        let weight = weight
            .parse::<u16>()
            .ok()
            .filter(|weight| *weight > 0)
            .ok_or_else(|| {
                annotations::invalid("service-weight", weight, "a number from 1 to 65535")
            })?;
        let endpoints = endpoints(service, pods)?;
        let key = self.claim(&metadata.namespace, &name)?;
        let mut meta = annotations::meta(metadata);
        meta.extend(
            [
                ("external-source", "kubernetes"),
                ("external-k8s-ns", &metadata.namespace),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
        );
        meta.extend(self.owner_meta(&metadata.namespace, &key));
        let tags = [vec!["k8s".to_owned()], annotations::tags(metadata)].concat();
        // Each cluster needs its own catalog node, because a controller deletes unknown instances from its nodes.
        let node = if self.options.cluster == "kubernetes" {
            NODE.to_owned()
        } else {
            format!("{NODE}-{}", self.options.cluster)
        };
        for (address, port) in endpoints {
            let id = format!(
                "{name}-{}",
                super::content_hash(&format!("{address}:{port}"))
            );
            let mut service = PlannedService {
                address,
                port,
                tags: tags.clone(),
                meta: meta.clone(),
                weights: Some(PlannedWeights {
                    passing: weight.into(),
                    warning: 1,
                }),
                ..PlannedService::default()
            };
            let id = service.set_name(&key, &id);
            self.plan.instances.insert(
                (node.clone(), id),
                PlannedInstance {
                    origin: ObjectReference::new("Service", metadata),
                    node_address: "127.0.0.1".to_owned(),
                    service,
                    critical_reason: None,
                },
            );
        }
        Ok(())
    }
}

fn endpoints(
    service: &WatchedService,
    pods: &[&WatchedPod],
) -> Result<BTreeSet<(String, u16)>, ObjectProblem> {
    let chosen = service.metadata.annotation("service-port");
    let port = service.spec.ports.iter().find(|port| {
        chosen.is_none_or(|chosen| port.name == chosen || port.port.to_string() == chosen)
    });
    let port = port.ok_or_else(|| {
        annotations::invalid(
            "service-port",
            chosen.unwrap_or_default(),
            "the name or number of one of the Service's ports",
        )
    })?;
    let ready = pods
        .iter()
        .filter(|pod| pod.is_ready() && pod.metadata.deletion_timestamp.is_none());
    Ok(match service.spec.r#type.as_str() {
        "LoadBalancer" => service
            .status
            .load_balancer
            .ingress
            .iter()
            .map(|one| {
                (
                    if one.ip.is_empty() {
                        &one.hostname
                    } else {
                        &one.ip
                    }
                    .clone(),
                    port.port,
                )
            })
            .collect(),
        _ if !service.has_selector() => {
            return Err((
                "NoEffect",
                "only a Service with a selector or a load balancer is synced".to_owned(),
            ));
        }
        "NodePort" => ready
            .map(|pod| (pod.status.host_ip.clone(), port.node_port))
            .collect(),
        _ => ready
            .filter_map(|pod| {
                Some((
                    pods::addresses(pod).next()?.to_string(),
                    pod.port(&port.target_port)?,
                ))
            })
            .collect(),
    })
}
