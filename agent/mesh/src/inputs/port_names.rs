//! Handles the service names that represent additional ports of a Kubernetes Service and inherit its intentions (ADR
//! 66).
//!
//! Only the controller's pod records can declare such a name, so that a registration cannot choose which intentions
//! apply to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_config::definition::ContainerNetwork;
use weft_local::LocalService;
use weft_pod_records::PodService;
use weft_proxy::plan::ServicePlan;

/// Local service and pod registrations, by ID.
type Registrations = BTreeMap<String, Arc<LocalService>>;

/// Maps the service name of each additional port on this node to the key of its Kubernetes Service.
#[derive(Default)]
pub(crate) struct PortNames(BTreeMap<String, String>);

impl PortNames {
    pub(crate) fn of(services: &Registrations) -> Self {
        let names = port_names(services).map(|(_, name)| name);
        let pairs = names.filter_map(|name| Some((name.name.clone(), name.port_of.clone()?)));
        Self(pairs.collect())
    }

    pub(crate) fn service_of(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

/// Closes a pod's port until the service that represents the port has a certificate. The proxy does not serve that
/// service before then. If the port stayed open, the wildcard intentions of the pod's other services could admit
/// callers that the Kubernetes Service denies.
pub(crate) fn close_waiting_ports(plans: &mut [Arc<ServicePlan>], services: &Registrations) {
    for (network, waiting) in port_names(services) {
        let is_of_pod = |plan: &ServicePlan| {
            (plan.container.as_ref()).is_some_and(|own| own.namespace == network.namespace)
        };
        let is_running = |plan: &Arc<ServicePlan>| {
            *plan.name == *waiting.name && plan.leaf.is_some() && is_of_pod(plan)
        };
        if plans.iter().any(is_running) {
            continue;
        }
        for plan in plans.iter_mut() {
            if *plan.name != *waiting.name
                && is_of_pod(plan)
                && let Some(container) = &mut Arc::make_mut(plan).container
                && let Some(pod) = &mut container.pod
            {
                remove_ports(&mut pod.name, waiting);
            }
        }
    }
}

fn remove_ports(name: &mut PodService, other: &PodService) {
    name.ports.retain(|own| other.port(own.port).is_none());
    if let Some(excepted) = &mut name.all_ports_except {
        excepted.extend(other.ports.iter().map(|port| port.port));
    }
}

/// Returns the services that represent additional ports, each with the network of its pod.
fn port_names(services: &Registrations) -> impl Iterator<Item = (&ContainerNetwork, &PodService)> {
    // Skip proxy registrations, because a proxy has the same container origin as its application.
    let applications = services
        .values()
        .filter(|local| local.service.kind.is_empty());
    applications.filter_map(|local| {
        let network = local.container.as_ref()?.network.as_ref()?;
        let name = &network.pod.as_ref()?.name;
        name.port_of.is_some().then_some((network, name))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_catalog::Catalog;
    use weft_catalog::intention::CallingService;
    use weft_config::definition::{ContainerOrigin, PodOrigin, RegistrationSource};
    use weft_identity::ca::SpiffeId;
    use weft_proto::v1;
    use weft_proxy::plan::{ContainerPlan, LeafPlan, PodPlan};

    use super::*;
    use crate::inputs::reader::CatalogInputReader;
    use crate::testing::input_reader;

    const ADDRESS: [u8; 4] = [10, 0, 0, 1];

    fn data_port() -> PodService {
        let name = json!({"Name": "store-data", "Ports": [{"Port": 7000}], "PortOf": "store"});
        serde_json::from_value(name).unwrap()
    }

    fn registrations() -> Registrations {
        let network = ContainerNetwork {
            namespace: "a".into(),
            pod: Some(PodOrigin {
                address: ADDRESS.into(),
                second_address: None,
                name: data_port(),
                is_caller: false,
                is_permissive: false,
            }),
            ..ContainerNetwork::default()
        };
        let local = LocalService {
            service: v1::Service::default(),
            token: String::new(),
            source: RegistrationSource::Api,
            is_sidecar: false,
            container: Some(Arc::new(ContainerOrigin {
                id: "uid".to_owned(),
                network: Some(network),
                is_one_off: false,
            })),
        };
        [("a-store-data".to_owned(), Arc::new(local))].into()
    }

    fn inputs(entries: &[Value]) -> CatalogInputReader {
        let mut catalog = Catalog::default();
        for entry in entries {
            catalog.write_config_entry(entry);
        }
        let mut inputs = input_reader(&mut catalog, "n1");
        inputs.port_names = PortNames::of(&registrations());
        inputs
    }

    fn intention(destination: &str, mut source: Value) -> Value {
        source["Name"] = "reports".into();
        json!({"Kind": "service-intentions", "Name": destination, "Sources": [source]})
    }

    #[test]
    fn port_inherits_service_intentions_unless_overridden() {
        let [allow, deny] = ["allow", "deny"].map(|action| json!({"Action": action}));
        let permissions =
            json!({"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]});
        let mut with_token = intention("store", allow.clone());
        with_token["JWT"] = json!({"Providers": [{"Name": "corp"}]});
        let always = [
            json!({"Kind": "service-defaults", "Name": "store", "Protocol": "http"}),
            json!({"Kind": "jwt-provider", "Name": "corp", "JSONWebKeySet": {"Remote": {"URI": "https://keys.example"}}}),
            intention("*", allow.clone()),
        ];
        for (entries, expected) in [
            (vec![], "intention.allow"),
            (vec![intention("store", deny.clone())], "intention.deny"),
            (vec![intention("store", permissions)], "intention.l7"),
            (vec![with_token], "intention.jwt"),
            (
                vec![
                    intention("store", deny.clone()),
                    intention("store-data", allow.clone()),
                ],
                "intention.allow",
            ),
            (
                vec![intention("store", allow), intention("store-data", deny)],
                "intention.deny",
            ),
        ] {
            let inputs = inputs(&[&always[..], &entries].concat());
            let reason = |name| {
                inputs
                    .intentions(name)
                    .decide(CallingService::local("reports"))
                    .reason
            };
            assert_eq!(reason("store-data"), expected, "{entries:?}");
            assert_eq!(reason("store-other"), "intention.allow", "{entries:?}");
        }
    }

    #[test]
    fn port_inherits_service_authorizers_only_with_intentions() {
        let config = json!({"GrpcService": {"Target": {"URI": "127.0.0.1:9000"}}});
        let extensions = json!([{"Name": "builtin/ext-authz", "Arguments": {"Config": config}}]);
        let defaults =
            json!({"Kind": "service-defaults", "Name": "store", "EnvoyExtensions": extensions});
        let count = |entries: &[Value]| {
            let found = inputs(entries).authorizers("store-data", &mut Vec::new());
            found.unwrap().len()
        };
        assert_eq!(count(std::slice::from_ref(&defaults)), 1);
        let own = intention("store-data", json!({"Action": "allow"}));
        assert_eq!(count(&[defaults, own]), 0);
    }

    fn plan(namespace: &str, name: PodService, has_leaf: bool) -> Arc<ServicePlan> {
        Arc::new(ServicePlan {
            name: name.name.as_str().into(),
            leaf: has_leaf.then(|| LeafPlan {
                spiffe: SpiffeId::parse("spiffe://test.consul/ns/default/dc/dc1/svc/web").unwrap(),
                serial: String::new(),
                chain: String::new(),
                key: weft_identity::Secret::new(String::new()),
            }),
            container: Some(ContainerPlan {
                namespace: namespace.into(),
                pod: Some(PodPlan {
                    address: ADDRESS.into(),
                    second_address: None,
                    name,
                    is_caller: false,
                }),
                ..ContainerPlan::default()
            }),
            ..ServicePlan::default()
        })
    }

    #[test]
    fn port_stays_closed_until_port_service_has_certificate() {
        let name = |name: Value| serde_json::from_value::<PodService>(name).unwrap();
        let account = || name(json!({"Name": "account", "AllPortsExcept": []}));
        let second = || name(json!({"Name": "second", "Ports": [{"Port": 7000}]}));
        for has_leaf in [false, true] {
            let mut plans = [
                plan("a", account(), true),
                plan("a", second(), true),
                plan("a", data_port(), has_leaf),
                plan("other", account(), true),
            ];
            close_waiting_ports(&mut plans, &registrations());
            let guards = plans.map(|plan| {
                let pod = plan.container.as_ref().unwrap().pod.as_ref().unwrap();
                pod.name.guards(7000)
            });
            assert_eq!(guards, [has_leaf, has_leaf, true, true]);
        }
    }
}
