//! Builds the registration of the sidecar's service and its proxy.

use serde_json::{Value, json};
use weft_config::definition::supervised::WORKER_META;
use weft_config::definition::{DefinitionError, ServiceDefinition, UnknownKeys};
use weft_proto::duration;

use super::settings::{ApplicationCheck, ServiceSettings};

/// Name of the TTL check that reports the state of the ECS task.
pub(super) const ECS_CHECK: &str = "ECS task";
/// Key of the service metadata that contains the ID of the ECS task.
const ECS_TASK_META: &str = "ecs-task";

/// Returns the registration of an instance with the ID `id`. A service without a port is registered only as a proxy,
/// like a worker of `weft run`.
pub(super) fn service_definition(
    service: &ServiceSettings,
    id: &str,
    ecs_task: Option<&str>,
) -> Result<ServiceDefinition, DefinitionError> {
    let mut meta = service.meta.clone();
    meta.extend(ecs_task.map(|task| (ECS_TASK_META.to_owned(), task.to_owned())));
    let upstreams = service.upstreams.iter();
    let upstreams: Vec<_> = upstreams
        .map(|upstream| json!({"DestinationName": upstream.name, "LocalBindPort": upstream.port}))
        .collect();
    let body = if let Some(port) = service.port {
        let ecs = ecs_task.map(|_| json!({"Name": ECS_CHECK, "TTL": "1m"}));
        let checks = application_check(service, port).into_iter().chain(ecs);
        let sidecar = json!({"Port": service.proxy_port, "Proxy": {"Upstreams": upstreams}});
        json!({
            "ID": id, "Name": service.name, "Port": port, "Tags": service.tags, "Meta": meta,
            "Checks": Vec::from_iter(checks), "Connect": {"SidecarService": sidecar},
        })
    } else {
        meta.insert(WORKER_META.to_owned(), "true".to_owned());
        json!({
            "ID": id, "Name": format!("{}-sidecar-proxy", service.name), "Kind": "connect-proxy",
            "Tags": service.tags, "Meta": meta,
            "Proxy": {"DestinationServiceName": service.name, "Upstreams": upstreams},
        })
    };
    ServiceDefinition::parse_in(&service.namespace, &body, UnknownKeys::Refuse)
}

fn application_check(service: &ServiceSettings, port: u16) -> Option<Value> {
    let (kind, target) = match &service.check {
        ApplicationCheck::None => return None,
        ApplicationCheck::Tcp => ("TCP", format!("127.0.0.1:{port}")),
        ApplicationCheck::Http(path) => ("HTTP", format!("http://127.0.0.1:{port}{path}")),
    };
    let interval = duration::format(service.check_interval);
    Some(json!({"Name": "Application", kind: target, "Interval": interval, "Timeout": "5s"}))
}

#[cfg(test)]
mod tests {
    use weft_config::definition::supervised::is_worker;

    use super::super::settings::tests::read;
    use super::*;

    fn definition(line: &str, ecs_task: Option<&str>) -> ServiceDefinition {
        service_definition(&read(line).unwrap().service, "web-1", ecs_task).unwrap()
    }

    #[test]
    fn service_with_a_port_gets_a_proxy_and_its_checks() {
        let web = definition("PORT=80 NAMESPACE=shop CHECK=/up", Some("task-1"));
        assert_eq!(web.service.qualified_name(), "shop/web");
        assert_eq!(web.service.meta.get(ECS_TASK_META).unwrap(), "task-1");
        let checks: Vec<_> = web.checks.iter().map(|check| &check.name).collect();
        assert_eq!(checks, ["Application", ECS_CHECK]);
        assert_eq!(web.sidecar.unwrap().service.port, 21_000);
    }

    #[test]
    fn service_without_a_port_receives_no_requests() {
        let worker = definition("UPSTREAMS=db:5432", None);
        assert!(is_worker(&worker.service) && worker.sidecar.is_none());
    }
}
