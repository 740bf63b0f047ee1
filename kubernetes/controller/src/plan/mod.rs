//! Decides what weft should have for the objects of a cluster. Pure functions.
//!
//! Never: lets a bad object affect another one.

mod annotations;
mod entry;
pub(crate) mod gateway_api;
mod instance;
mod membership;
mod names;
mod pods;
mod port_names;
mod ports;
mod references;
mod resources;
mod routing;
mod services;
mod status;
mod synced_services;
#[cfg(test)]
pub(crate) mod tests;
mod webhooks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::json;
use sha2::{Digest as _, Sha256};
use weft_pod_records::{ClusterAddresses, ClusterKeys, ClusterSettings, PodRecord};

pub(crate) use weft_pod_records::CLUSTER_META;

pub(crate) use self::entry::WantedEntry;
use self::gateway_api::{GatewayApi, GatewayWorkload};
pub(crate) use self::instance::{PlannedInstance, PlannedService};
pub(crate) use self::membership::MeshMembership;
pub(crate) use self::names::{NameOwners, OutsideServices};
pub(crate) use self::status::PlannedStatus;
pub(crate) use self::webhooks::ApiExtension;
use crate::objects::custom::CONSUL_KINDS;
use crate::objects::{ClusterObjects, CustomObject, ObjectMetadata};
use crate::options::ControllerOptions;

/// Key in the metadata of what the controller has written for a hash of the content, by which the controller compares it.
pub(crate) const HASH_META: &str = "weft-hash";

/// Further ports of a Service, or of probes, are refused.
const PORTS_MAX: usize = 256;
/// Keeps a value of addresses far below the limit of the key/value store.
const PORTS_IN_A_KEY: usize = 512;

#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterPlan {
    /// The values below [`ClusterKeys::all`].
    pub(crate) keys: BTreeMap<String, String>,
    /// The owner of each name, also of those in other clusters.
    pub(crate) names: BTreeMap<String, String>,
    /// The key of its Service for each name that stands for a further port.
    pub(crate) port_services: BTreeMap<String, String>,
    /// The weft namespaces that have to exist.
    pub(crate) namespaces: BTreeSet<String>,
    /// Whether a reference gets another meaning when services outside Kubernetes come or go.
    pub(crate) depends_on_outside: bool,
    /// The names whose certificates each node may have.
    pub(crate) node_names: BTreeMap<String, BTreeSet<String>>,
    /// By node, and id with its namespace.
    pub(crate) instances: BTreeMap<(String, String), PlannedInstance>,
    /// The instances of Registrations with an invalid field. They stay as they were registered.
    pub(crate) kept_instances: BTreeSet<(String, String)>,
    /// By kind and key.
    pub(crate) entries: BTreeMap<(String, String), WantedEntry>,
    /// By name.
    pub(crate) peerings: BTreeMap<String, Arc<CustomObject>>,
    pub(crate) warnings: BTreeSet<ObjectWarning>,
    /// By the uid of the resource.
    pub(crate) statuses: BTreeMap<String, PlannedStatus>,
    /// The Deployment and the Service of each Gateway, by their namespace and name.
    pub(crate) gateway_pods: BTreeMap<(String, String), GatewayWorkload>,
    pub(crate) has_gateway_class: bool,
}

/// What an Event is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectReference {
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

impl ObjectReference {
    pub(crate) fn new(kind: &str, object: &ObjectMetadata) -> Self {
        Self {
            kind: kind.to_owned(),
            namespace: object.namespace.clone(),
            name: object.name.clone(),
            uid: object.uid.clone(),
        }
    }

    /// Whether it is a custom resource of consul-k8s.
    pub(crate) fn is_resource(&self) -> bool {
        CONSUL_KINDS.iter().any(|kind| kind.name == self.kind)
    }
}

/// Becomes an Event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectWarning {
    pub(crate) object: ObjectReference,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// The reason of an Event, and its message.
pub(crate) type ObjectProblem = (&'static str, String);

impl ClusterPlan {
    pub(crate) fn warn(&mut self, object: &ObjectReference, (reason, message): ObjectProblem) {
        if let Some(status) = self.statuses.get_mut(&object.uid) {
            status.refuse((reason, message));
        } else {
            self.warnings.insert(ObjectWarning {
                object: object.clone(),
                reason,
                message,
            });
        }
    }
}

struct ClusterPlanner<'a> {
    options: &'a ControllerOptions,
    namespaces: BTreeMap<&'a str, &'a ObjectMetadata>,
    owners: NameOwners,
    /// The keys that the objects of each Kubernetes namespace have now.
    used_names: BTreeMap<String, BTreeSet<String>>,
    /// The names in `default` that resources in weft's namespace declare.
    declared_outside: BTreeSet<String>,
    /// Each with its key. Their upstreams are still as they were written.
    pod_records: Vec<(String, ObjectReference, PodRecord)>,
    settings: ClusterSettings,
    /// By the part of the keys that they are stored in.
    addresses: BTreeMap<String, ClusterAddresses>,
    routing: routing::PlannedRouting,
    gateways: GatewayApi<'a>,
    /// The name in the mesh of each port that routes can lead to, by namespace, Service and port.
    port_names: BTreeMap<(String, String, u16), String>,
    further_ports: port_names::FurtherPorts,
    plan: ClusterPlan,
}

/// `resolver`: the cluster's DNS server.
pub(crate) fn plan(
    objects: &ClusterObjects,
    options: &ControllerOptions,
    owners: NameOwners,
    resolver: Option<Ipv4Addr>,
) -> ClusterPlan {
    let api = objects
        .services
        .iter()
        .filter(|service| service.metadata.path() == "default/kubernetes")
        .flat_map(|service| &service.spec.cluster_ips);
    let mut planner = ClusterPlanner {
        options,
        namespaces: objects
            .namespaces
            .iter()
            .map(|namespace| (namespace.metadata.name.as_str(), &namespace.metadata))
            .collect(),
        owners,
        used_names: BTreeMap::new(),
        declared_outside: BTreeSet::new(),
        pod_records: Vec::new(),
        settings: ClusterSettings {
            resolver,
            api_addresses: api.filter_map(|address| address.parse().ok()).collect(),
            ..ClusterSettings::default()
        },
        addresses: BTreeMap::new(),
        routing: routing::PlannedRouting::default(),
        gateways: GatewayApi::read(objects),
        port_names: BTreeMap::new(),
        further_ports: port_names::FurtherPorts::default(),
        plan: ClusterPlan {
            node_names: objects
                .nodes
                .iter()
                .map(|node| (node.metadata.name.clone(), BTreeSet::new()))
                .collect(),
            ..ClusterPlan::default()
        },
    };
    planner.release_names();
    planner.add_workloads(objects);
    planner.add_resources(&objects.resources);
    planner.add_gateways(objects);
    planner.add_routes();
    planner.resolve_entries();
    planner.warn_about_webhooks(objects);
    planner.add_pod_records();
    planner.keep_weft_namespaces();
    let ClusterPlanner {
        mut plan,
        settings,
        addresses,
        owners,
        ..
    } = planner;
    let keys = ClusterKeys(&options.cluster);
    plan.keys
        .insert(keys.settings(), json!(settings).to_string());
    for (part, addresses) in addresses {
        let mut values = BTreeMap::<usize, ClusterAddresses>::new();
        let mut ports = 0;
        for (address, own) in addresses {
            let value = values.entry(ports / PORTS_IN_A_KEY).or_default();
            ports += own.len() + 1;
            value.insert(address, own);
        }
        plan.keys.extend(values.iter().map(|(number, value)| {
            (
                keys.addresses(&format!("{part}/{number}")),
                json!(value).to_string(),
            )
        }));
    }
    plan.names = owners.namespaces;
    plan
}

pub(crate) fn content_hash(content: &impl ToString) -> String {
    format!("{:x}", Sha256::digest(content.to_string()))[..16].to_owned()
}
