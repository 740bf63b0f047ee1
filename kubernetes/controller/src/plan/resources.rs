//! The custom resources of consul-k8s. Their fields are those of config entries, whose names the servers read in any case.
//!
//! Owns: which namespace may configure what. Never: validates a field; the servers do.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{ClusterPlanner, ObjectProblem, ObjectReference, PlannedInstance, WantedEntry};
use crate::objects::CustomObject;
use crate::weft_api::text;

/// Each with the kind of its config entry, if it becomes one.
pub(crate) const KINDS: [(&str, &str); 14] = [
    ("ProxyDefaults", "proxy-defaults"),
    ("Mesh", "mesh"),
    ("JWTProvider", "jwt-provider"),
    ("ServiceDefaults", "service-defaults"),
    ("ServiceResolver", "service-resolver"),
    ("ServiceSplitter", "service-splitter"),
    ("ServiceRouter", "service-router"),
    ("ServiceIntentions", "service-intentions"),
    ("ExportedServices", "exported-services"),
    ("TerminatingGateway", "terminating-gateway"),
    ("IngressGateway", "ingress-gateway"),
    ("PeeringAcceptor", ""),
    ("PeeringDialer", ""),
    ("Registration", ""),
];

impl ClusterPlanner<'_> {
    pub(super) fn add_resources(&mut self, resources: &[Arc<CustomObject>]) {
        for resource in resources {
            let origin = ObjectReference::new(&resource.kind, &resource.metadata);
            self.plan.statuses.insert(
                origin.uid.clone(),
                (
                    resource.clone(),
                    json!({"conditions": [super::condition(resource, "Synced", None)]}),
                ),
            );
            if let Err(problem) = self.add_resource(resource, &origin) {
                self.plan.warn(&origin, problem);
            }
        }
    }

    fn add_resource(
        &mut self,
        resource: &Arc<CustomObject>,
        origin: &ObjectReference,
    ) -> Result<(), ObjectProblem> {
        let kind = KINDS
            .iter()
            .find(|(kind, _)| *kind == resource.kind)
            .map_or("", |(_, entry)| entry);
        let mut fields = resource.spec.as_object().cloned().unwrap_or_default();
        let name = match kind {
            "service-intentions" => {
                text(&fields.remove("destination").unwrap_or_default()["name"]).to_owned()
            }
            _ => origin.name.clone(),
        };
        if origin.namespace != self.options.namespace {
            if !kind.starts_with("service-") || name == "*" {
                return Err((
                    "Forbidden",
                    format!(
                        "this concerns all services: create it in the namespace {}",
                        self.options.namespace
                    ),
                ));
            }
            self.claim(&origin.namespace, &name)?;
        }
        match resource.kind.as_str() {
            "Registration" => return self.add_registration(&resource.spec, origin),
            "PeeringAcceptor" | "PeeringDialer" => {
                let first = self
                    .plan
                    .peerings
                    .entry(name)
                    .or_insert_with(|| resource.clone());
                return if Arc::ptr_eq(first, resource) {
                    Ok(())
                } else {
                    Err((
                        "Duplicate",
                        format!("the {} with this name has that peering", first.kind),
                    ))
                };
            }
            _ => {}
        }
        let mut entry = Value::Object(fields);
        let key = (kind.to_owned(), name.clone());
        match self.plan.entries.get(&key) {
            Some(other) if other.origin.kind != "Service" => {
                return Err((
                    "Duplicate",
                    format!(
                        "{}/{} has this config entry already",
                        other.origin.namespace, other.origin.name
                    ),
                ));
            }
            Some(of_service) if entry["protocol"].is_null() => {
                entry["protocol"] = of_service.entry["Protocol"].clone()
            }
            _ => {}
        }
        entry["Kind"] = kind.into();
        if kind != "mesh" {
            entry["Name"] = name.into();
        }
        self.plan.entries.insert(
            key,
            WantedEntry {
                origin: origin.clone(),
                entry,
                takes_over: resource.metadata.annotation("migrate-entry") == Some("true"),
            },
        );
        Ok(())
    }

    fn add_registration(
        &mut self,
        spec: &Value,
        origin: &ObjectReference,
    ) -> Result<(), ObjectProblem> {
        let (node, given) = (text(&spec["node"]), &spec["service"]);
        let name = text(&given["name"]);
        if node.is_empty() || name.is_empty() {
            return Err(("Invalid", "it needs node and service.name".to_owned()));
        }
        let id = given["id"].as_str().unwrap_or(name);
        let service = json!({"ID": id, "Service": name, "Address": given["address"], "Port": given["port"], "Tags": given["tags"], "Meta": given["meta"], "Weights": given["weights"]});
        let illness = (spec["check"]["status"] == "critical").then_some("its Registration says so");
        self.plan.instances.insert(
            (node.to_owned(), id.to_owned()),
            PlannedInstance {
                origin: origin.clone(),
                node_address: text(&spec["address"]).to_owned(),
                service,
                illness,
            },
        );
        Ok(())
    }
}
