//! Mirrors each service outside Kubernetes as a headless Service in weft's namespace, with its healthy instances as
//! endpoints.
//!
//! Only Services with the `weft/mirrored` label are modified. Instances that a controller has registered are not
//! mirrored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::{Resource as _, ResourceExt as _};

use crate::kube_api::{KubeApi, create_or_merge, delete_if_present, metadata, unless_exists};
use crate::objects::WatchedService;
use crate::plan::HASH_META;
use crate::watches::WatchedKind;
use crate::weft_api::WeftApi;
use crate::weft_api::catalog::ResponseNode;

const LABEL: &str = "weft/mirrored";
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of endpoints that Kubernetes allows in an EndpointSlice.
const ENDPOINTS_MAX: usize = 1_000;

/// The addresses of a service's instances, keyed by port.
type MirroredEndpoints = BTreeMap<u16, BTreeSet<Ipv4Addr>>;

/// Mirrors the services of `source` periodically. If `source` is `None`, deletes all mirrored Services.
pub(crate) async fn run(
    kube: &KubeApi,
    source: Option<&WeftApi>,
    services: &WatchedKind<WatchedService>,
) {
    let mut written = BTreeMap::new();
    loop {
        if let Err(error) = mirror(kube, source, services, &mut written).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot mirror the services to Kubernetes; retrying"
            );
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn mirror(
    kube: &KubeApi,
    source: Option<&WeftApi>,
    services: &WatchedKind<WatchedService>,
    written: &mut BTreeMap<String, MirroredEndpoints>,
) -> anyhow::Result<()> {
    let Some(services) = services.list() else {
        return Ok(());
    };
    let existing = services
        .iter()
        .map(|service| &service.metadata)
        .filter(|service| service.namespace == kube.namespace);
    let is_mirror: BTreeMap<_, _> = existing
        .map(|service| (service.name.as_str(), service.labels.contains_key(LABEL)))
        .collect();
    let wanted = if let Some(weft) = source {
        endpoints(&weft.list("/v1/internal/ui/nodes").await?)
    } else {
        BTreeMap::new()
    };
    written.retain(|name, _| wanted.contains_key(name) && is_mirror.contains_key(name.as_str()));
    for (name, _) in is_mirror
        .iter()
        .filter(|(name, is_mirror)| **is_mirror && !wanted.contains_key(**name))
    {
        delete_if_present(&kube.namespaced_api::<Service>(), name).await?;
    }
    for (name, endpoints) in wanted {
        if written.get(&name) == Some(&endpoints) || is_mirror.get(name.as_str()) == Some(&false) {
            continue;
        }
        let before = written.remove(&name).unwrap_or_default();
        if write(kube, &name, &endpoints, &before).await? {
            written.insert(name, endpoints);
        }
    }
    Ok(())
}

/// Writes a Service and the EndpointSlices that differ from `before`. Returns `false` if a Service that is not a mirror
/// has the same name.
async fn write(
    kube: &KubeApi,
    name: &str,
    endpoints: &MirroredEndpoints,
    before: &MirroredEndpoints,
) -> kube::Result<bool> {
    let services = kube.namespaced_api();
    let service = Service {
        metadata: ObjectMeta {
            labels: Some([(LABEL.to_owned(), "true".to_owned())].into()),
            ..metadata(name)
        },
        spec: Some(ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            ..ServiceSpec::default()
        }),
        status: None,
    };
    unless_exists(services.create(&PostParams::default(), &service).await)?;
    let service = services.get(name).await?;
    if service
        .labels()
        .get(LABEL)
        .is_none_or(|value| value != "true")
    {
        return Ok(false);
    }
    let slices = kube.namespaced_api::<EndpointSlice>();
    let own = ListParams::default().labels(&format!("{LABEL},{SERVICE_LABEL}={name}"));
    let mut stale: BTreeSet<String> = slices
        .list_metadata(&own)
        .await?
        .iter()
        .map(|slice| slice.name_any())
        .collect();
    let before = slices_of(&service, before);
    for slice in slices_of(&service, endpoints) {
        let exists = stale.remove(&slice.name_any());
        if !exists || !before.contains(&slice) {
            create_or_merge(&slices, &slice).await?;
        }
    }
    for name in stale {
        delete_if_present(&slices, &name).await?;
    }
    Ok(true)
}

/// Distributes endpoints over EndpointSlices. An oversized slice is split in two by the next bit of the addresses.
///
/// Adding an instance therefore never moves another instance between existing slices, which could briefly leave it in
/// neither slice.
fn slices_of(service: &Service, endpoints: &MirroredEndpoints) -> Vec<EndpointSlice> {
    let mut slices = Vec::new();
    for (port, addresses) in endpoints {
        let mut waiting = vec![(String::new(), addresses.clone())];
        while let Some((bits, addresses)) = waiting.pop() {
            if addresses.len() > ENDPOINTS_MAX {
                let (zeros, ones) = addresses
                    .into_iter()
                    .partition(|address| (address.to_bits() >> bits.len()) & 1 == 0);
                waiting.extend([(format!("{bits}0"), zeros), (format!("{bits}1"), ones)]);
            } else if !addresses.is_empty() {
                slices.push(slice(service, *port, &bits, &addresses));
            }
        }
    }
    slices
}

fn slice(
    service: &Service,
    port: u16,
    suffix: &str,
    addresses: &BTreeSet<Ipv4Addr>,
) -> EndpointSlice {
    let name = service.name_any();
    let labels = [
        (LABEL, "true"),
        (SERVICE_LABEL, &name),
        ("endpointslice.kubernetes.io/managed-by", "weft-controller"),
    ];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let ports = (port != 0).then(|| EndpointPort {
        port: Some(port.into()),
        ..EndpointPort::default()
    });
    let endpoints = addresses.iter().map(|address| Endpoint {
        addresses: vec![address.to_string()],
        ..Endpoint::default()
    });
    EndpointSlice {
        metadata: ObjectMeta {
            labels: Some(labels.into()),
            owner_references: service.owner_ref(&()).map(|owner| vec![owner]),
            ..metadata(format!("{name}.{port}.{suffix}").trim_end_matches('.'))
        },
        address_type: "IPv4".to_owned(),
        ports: Some(ports.into_iter().collect()),
        endpoints: endpoints.collect(),
    }
}

/// Returns the healthy endpoints of each service outside Kubernetes. Names and addresses that Kubernetes would reject
/// are omitted.
fn endpoints(nodes: &[ResponseNode]) -> BTreeMap<String, MirroredEndpoints> {
    let mut found = BTreeMap::<_, MirroredEndpoints>::new();
    for node in nodes {
        for service in node
            .services
            .iter()
            .filter(|service| service.kind.is_empty() && !service.meta.contains_key(HASH_META))
        {
            let name = service.service.to_lowercase();
            if name.len() > 63
                || !name.starts_with(|first: char| first.is_ascii_lowercase())
                || name.ends_with('-')
                || !name
                    .chars()
                    .all(|one| one.is_ascii_alphanumeric() || one == '-')
            {
                continue;
            }
            let is_critical = node.checks.iter().any(|check| {
                check.status == "critical"
                    && (check.service_id.is_empty() || check.service_id == service.id)
            });
            let address = [&service.address, &node.address]
                .into_iter()
                .find(|address| !address.is_empty())
                .and_then(|address| address.parse::<Ipv4Addr>().ok());
            let ports = found.entry(name).or_default();
            if let Ok(port) = u16::try_from(service.port)
                && let Some(address) = address.filter(|address| {
                    !(is_critical
                        || address.is_loopback()
                        || address.is_link_local()
                        || address.is_unspecified())
                })
            {
                ports.entry(port).or_default().insert(address);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn large_service_is_split_into_stable_endpoint_slices() {
        let service = Service {
            metadata: metadata("db"),
            ..Service::default()
        };
        let slices = |addresses: std::ops::Range<u32>| {
            slices_of(
                &service,
                &[(80, addresses.map(Ipv4Addr::from).collect())].into(),
            )
        };
        assert_eq!(slices(0..1_000)[0].name_any(), "db.80");
        let all = slices(0..10_000);
        assert_eq!(
            all.iter()
                .map(|slice| slice.endpoints.len())
                .collect::<Vec<_>>(),
            [625; 16]
        );
        assert_eq!(
            slices(1..10_000)
                .iter()
                .filter(|slice| !all.contains(slice))
                .count(),
            1
        );
    }

    #[test]
    fn only_healthy_instances_from_outside_kubernetes_are_endpoints() {
        let services = json!([
            {"ID": "a", "Service": "ledger", "Port": 80}, {"ID": "b", "Service": "ledger", "Port": 81}, {"ID": "c", "Service": "no_label"},
            {"ID": "d", "Service": "pod", "Meta": {HASH_META: "1"}}, {"ID": "e", "Service": "edge", "Kind": "api-gateway"},
        ]);
        let nodes = json!([{"Address": "192.0.2.1", "Services": services, "Checks": [{"ServiceID": "b", "Status": "critical"}]}]);
        let nodes: Vec<_> = serde_json::from_value(nodes).unwrap();
        assert_eq!(
            json!(endpoints(&nodes)),
            json!({"ledger": {"80": ["192.0.2.1"]}})
        );
    }
}
