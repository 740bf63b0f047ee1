//! Warns about mesh pods that the Kubernetes API server calls. The API server has no mesh certificate, so these pods
//! reject its connections.

use std::collections::BTreeMap;

use super::{ClusterPlanner, ObjectReference};
use crate::objects::{CONSUL_GROUP, ClusterObjects};

const DEFAULT_PORT: u16 = 443;

impl ClusterPlanner<'_> {
    pub(super) fn warn_about_webhooks(&mut self, objects: &ClusterObjects) {
        // Report each port only once, because an operator may serve conversion webhooks for hundreds of kinds.
        let mut called = BTreeMap::new();
        for extension in &objects.api_extensions {
            for (role, service) in extension
                .called_services()
                .filter(|(_, service)| self.settings.mesh_namespaces.contains(&service.namespace))
            {
                called
                    .entry((
                        &service.namespace,
                        &service.name,
                        service.port.unwrap_or(DEFAULT_PORT),
                    ))
                    .or_insert_with(|| format!("{role} {}", extension.metadata.name));
            }
        }
        for ((namespace, name, port), role) in called {
            let mut services = objects.services.iter();
            let Some(service) = services
                .find(|one| one.metadata.namespace == *namespace && one.metadata.name == *name)
            else {
                continue;
            };
            let Some(offered) = service.tcp_ports().find(|one| one.port == port) else {
                continue;
            };
            for pod in objects
                .pods
                .iter()
                .filter(|pod| pod.metadata.namespace == *namespace && service.selects(pod))
            {
                let Some(port) = pod
                    .port(&offered.target_port)
                    .filter(|port| self.needs_certificate(&pod.metadata.uid, *port))
                else {
                    continue;
                };
                let message = format!(
                    "the API server calls this pod as {role}, and is refused because it is outside the mesh: give the pod the annotation \
                     {CONSUL_GROUP}/transparent-proxy-exclude-inbound-ports: \"{port}\", or the label weft/mesh=permissive"
                );
                self.plan.warn(
                    &ObjectReference::new("Pod", &pod.metadata),
                    ("WebhookUnreachable", message),
                );
            }
        }
    }

    fn needs_certificate(&self, uid: &str, port: u16) -> bool {
        let found = self.pod_records.iter().find(|(_, pod, _)| pod.uid == uid);
        found
            .and_then(|(_, _, record)| record.mesh.as_ref())
            .is_some_and(|mesh| {
                !(mesh.is_permissive
                    || mesh.is_gateway
                    || mesh.exceptions.inbound_ports.contains(&port))
            })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::plan::tests::{TestCluster, object};

    #[test]
    fn webhook_warning_is_emitted_only_for_pods_that_require_mtls() {
        let client = json!({"service": {"namespace": "shop", "name": "hook", "port": 80}});
        for extension in [
            json!({"webhooks": [{"clientConfig": {"url": "https://example.com"}}, {"clientConfig": client}]}),
            json!({"spec": {"conversion": {"webhook": {"clientConfig": client}}}}),
            json!({"spec": client}),
        ] {
            let mut cluster = TestCluster::new();
            cluster
                .objects
                .api_extensions
                .push(object("check", extension));
            cluster.service("shop/hook", "hook", json!({}));
            cluster.pod("shop/closed", "hook", json!({}));
            cluster.pod("shop/other", "other", json!({}));
            cluster.pod("mail/elsewhere", "hook", json!({}));
            for mode in ["permissive", "disabled"] {
                cluster.pod(
                    &format!("shop/{mode}"),
                    "hook",
                    json!({"labels": {"weft/mesh": mode}}),
                );
            }
            let exclude = "consul.hashicorp.com/transparent-proxy-exclude-inbound-ports";
            cluster.pod(
                "shop/excluded",
                "hook",
                json!({"annotations": {exclude: "8080"}}),
            );
            let warnings = cluster.plan().warnings.into_iter();
            let warnings: Vec<_> = warnings
                .filter(|one| one.reason == "WebhookUnreachable")
                .collect();
            assert!(
                matches!(&warnings[..], [one] if one.object.name == "closed" && one.message.contains("\"8080\"")),
                "{warnings:?}"
            );
        }
    }
}
