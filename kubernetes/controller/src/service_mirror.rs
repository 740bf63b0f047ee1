//! Gives each service outside Kubernetes a headless Service in weft's namespace, with its healthy instances as endpoints.
//!
//! Never: changes a Service without its label, or mirrors what a controller has registered.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use crate::controller::ClusterController;
use crate::plan::HASH_META;
use crate::weft_api::{items, text};

const LABEL: &str = "weft/mirrored";
const INTERVAL: Duration = Duration::from_secs(2);
/// The most that an EndpointSlice takes.
const ENDPOINTS_MAX: usize = 1_000;

/// The addresses of a service's instances, by their port.
type MirroredEndpoints = BTreeMap<u64, BTreeSet<Ipv4Addr>>;

pub(crate) async fn follow(controller: &ClusterController) {
    let mut written = BTreeMap::new();
    loop {
        if let Err(error) = mirror(controller, &mut written).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot mirror the services to Kubernetes; retrying"
            );
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn mirror(
    controller: &ClusterController,
    written: &mut BTreeMap<String, MirroredEndpoints>,
) -> anyhow::Result<()> {
    let (kube, Some(services)) = (&controller.kube, controller.services.list()) else {
        return Ok(());
    };
    let existing = services
        .iter()
        .map(|service| &service.metadata)
        .filter(|service| service.namespace == kube.namespace);
    let is_mirror: BTreeMap<_, _> = existing
        .map(|service| (service.name.as_str(), service.labels.contains_key(LABEL)))
        .collect();
    let wanted = match controller.options.sync_to_kubernetes {
        true => endpoints(&controller.weft.get("/v1/internal/ui/nodes").await?),
        false => BTreeMap::new(),
    };
    let (services, slices) = (
        kube.own("api/v1", "services"),
        kube.own("apis/discovery.k8s.io/v1", "endpointslices"),
    );
    written
        .retain(|name, was| wanted.get(name) == Some(was) && is_mirror.contains_key(name.as_str()));
    for (name, _) in is_mirror
        .iter()
        .filter(|(name, is_mirror)| **is_mirror && !wanted.contains_key(**name))
    {
        kube.call(Method::DELETE, &format!("{services}/{name}"), &Value::Null)
            .await?;
    }
    for (name, endpoints) in wanted {
        if written.contains_key(&name) || is_mirror.get(name.as_str()) == Some(&false) {
            continue;
        }
        kube.call(Method::POST, &services, &json!({"metadata": {"name": name, "labels": {LABEL: "true"}}, "spec": {"clusterIP": "None"}})).await?;
        let Some(service) = kube
            .get(&format!("{services}/{name}"))
            .await?
            .filter(|service| service["metadata"]["labels"][LABEL] == "true")
        else {
            continue;
        };
        for (port, addresses) in &endpoints {
            let slice = json!({
                "metadata": {
                    "name": format!("{name}.{port}"), "labels": {LABEL: "true", "kubernetes.io/service-name": name, "endpointslice.kubernetes.io/managed-by": "weft-controller"},
                    "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": name, "uid": service["metadata"]["uid"]}],
                },
                "addressType": "IPv4", "ports": if *port == 0 { json!([]) } else { json!([{"port": port}]) },
                "endpoints": addresses.iter().take(ENDPOINTS_MAX).map(|address| json!({"addresses": [address]})).collect::<Vec<_>>(),
            });
            if kube.call(Method::POST, &slices, &slice).await?.is_none() {
                kube.call(Method::PATCH, &format!("{slices}/{name}.{port}"), &slice)
                    .await?;
            }
        }
        for slice in items(
            &kube
                .get(&format!(
                    "{slices}?labelSelector={LABEL},kubernetes.io/service-name%3D{name}"
                ))
                .await?
                .unwrap_or_default()["items"],
        ) {
            if !endpoints.contains_key(&slice["ports"][0]["port"].as_u64().unwrap_or_default()) {
                kube.call(
                    Method::DELETE,
                    &format!("{slices}/{}", text(&slice["metadata"]["name"])),
                    &Value::Null,
                )
                .await?;
            }
        }
        written.insert(name, endpoints);
    }
    Ok(())
}

/// `nodes`: each with its services and checks. Leaves out the names and addresses that Kubernetes would refuse.
fn endpoints(nodes: &Value) -> BTreeMap<String, MirroredEndpoints> {
    let mut found = BTreeMap::<_, MirroredEndpoints>::new();
    for node in items(nodes) {
        for service in items(&node["Services"]).filter(|service| {
            text(&service["Kind"]).is_empty() && service["Meta"][HASH_META].is_null()
        }) {
            let name = text(&service["Service"]).to_lowercase();
            if name.len() > 63
                || !name.starts_with(|first: char| first.is_ascii_lowercase())
                || name.ends_with('-')
                || !name
                    .chars()
                    .all(|one| one.is_ascii_alphanumeric() || one == '-')
            {
                continue;
            }
            let is_critical = items(&node["Checks"]).any(|check| {
                check["Status"] == "critical"
                    && (text(&check["ServiceID"]).is_empty() || check["ServiceID"] == service["ID"])
            });
            let address = [&service["Address"], &node["Address"]]
                .into_iter()
                .map(text)
                .find(|address| !address.is_empty())
                .and_then(|address| address.parse::<Ipv4Addr>().ok());
            let ports = found.entry(name).or_default();
            if let Some(address) = address.filter(|address| {
                !(is_critical
                    || address.is_loopback()
                    || address.is_link_local()
                    || address.is_unspecified())
            }) {
                ports
                    .entry(service["Port"].as_u64().unwrap_or_default())
                    .or_default()
                    .insert(address);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_healthy_instances_from_outside_kubernetes_are_endpoints() {
        let services = json!([
            {"ID": "a", "Service": "ledger", "Port": 80}, {"ID": "b", "Service": "ledger", "Port": 81}, {"ID": "c", "Service": "no_label"},
            {"ID": "d", "Service": "pod", "Meta": {HASH_META: "1"}}, {"ID": "e", "Service": "edge", "Kind": "api-gateway"},
        ]);
        let nodes = json!([{"Address": "192.0.2.1", "Services": services, "Checks": [{"ServiceID": "b", "Status": "critical"}]}]);
        assert_eq!(
            json!(endpoints(&nodes)),
            json!({"ledger": {"80": ["192.0.2.1"]}})
        );
    }
}
