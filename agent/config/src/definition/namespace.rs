//! Applies the `Namespace` field of service and check definitions, by converting their names and IDs to
//! namespace-qualified keys.
//!
//! The catalog checks whether the namespace exists.

use serde_json::Value;
use weft_proto::service_name::{key_in, parse_namespace};

use super::fields::normalized_key;
use super::{CheckDefinition, CheckKind, DefinitionError, ServiceDefinition};

/// Returns the definition's namespace in its stored form, falling back to `requested` if the definition does not
/// specify a namespace.
pub(super) fn definition_namespace(
    value: &Value,
    requested: &str,
) -> Result<String, DefinitionError> {
    let members = match value {
        Value::Array(blocks) => blocks.first().and_then(Value::as_object),
        other => other.as_object(),
    };
    let mut members = members.into_iter().flatten();
    let written = members.find(|(key, _)| normalized_key(key) == "namespace");
    let text = match written.map(|(_, value)| value) {
        None | Some(Value::Null) => requested,
        Some(Value::String(text)) if text.is_empty() => requested,
        Some(Value::String(text)) => text,
        Some(_) => return Err(invalid("Namespace must be a string")),
    };
    parse_namespace(text).map_err(invalid)
}

pub(super) fn move_service(
    definition: &mut ServiceDefinition,
    namespace: &str,
) -> Result<(), DefinitionError> {
    let service = &mut definition.service;
    service.move_to_namespace(namespace).map_err(invalid)?;
    if !namespace.is_empty() && service.service_name().name().contains('/') {
        let name = service.service_name().name();
        return Err(invalid(format!(
            "the name {name:?} contains a slash, which is not allowed in a namespace"
        )));
    }
    for check in &mut definition.checks {
        move_check(check, namespace);
    }
    for check in &mut definition.tag_checks {
        check.set_service_id(&definition.service.id);
    }
    let mut sidecar = definition.sidecar.iter_mut();
    sidecar.try_for_each(|sidecar| move_service(sidecar, namespace))
}

pub(super) fn move_check(check: &mut CheckDefinition, namespace: &str) {
    check.id = key_in(namespace, &check.id);
    check.service_id = key_in(namespace, &check.service_id);
    if let CheckKind::Alias(alias) = &mut check.kind {
        alias.service_id = key_in(namespace, &alias.service_id);
    }
}

pub(super) fn invalid(why: impl ToString) -> DefinitionError {
    DefinitionError::invalid("namespace.invalid", why.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{UnknownKeys, service_parse};
    use super::*;

    fn parse(value: &Value) -> Result<ServiceDefinition, DefinitionError> {
        ServiceDefinition::parse(value, UnknownKeys::Refuse)
    }

    #[test]
    fn service_namespace_applies_to_checks_and_sidecar() {
        let definition = json!({
            "name": "web", "id": "web-1", "namespace": "Shop", "port": 80, "check": {"ttl": "5s"},
            "connect": {"sidecar_service": {"port": 21000}}
        });
        let web = parse(&definition).unwrap();
        let sidecar = web.sidecar.as_deref().unwrap();
        assert_eq!(
            (&*web.service.id, &*web.service.name),
            ("shop/web-1", "shop/web")
        );
        assert_eq!(
            (&*web.checks[0].id, &*web.checks[0].service_id),
            ("shop/service:web-1", "shop/web-1")
        );
        assert_eq!(sidecar.service.id, "shop/web-1-sidecar-proxy");
        assert_eq!(
            weft_catalog::mesh::destination(&sidecar.service).unwrap(),
            "shop/web"
        );
        assert!(
            matches!(&sidecar.checks[1].kind, CheckKind::Alias(alias) if alias.service_id == "shop/web-1")
        );
        for service in [&web.service, &sidecar.service] {
            let saved = service_parse::to_value(service, "");
            // The saved name must be qualified, because an older agent ignores `Namespace` and would register the
            // service as `web` in `default`.
            assert!(saved["Name"].as_str().unwrap().starts_with("shop/"));
            assert_eq!(parse(&saved).unwrap().service, *service);
        }
    }

    #[test]
    fn slash_in_service_name_is_allowed_only_in_default_namespace() {
        let old = parse(&json!({"Name": "team/api"})).unwrap().service;
        assert_eq!((&*old.name, &*old.namespace), ("team/api", ""));
        for wrong in [
            json!({"Name": "team/api", "Namespace": "shop"}),
            json!({"Name": "api", "Namespace": "my_shop"}),
            json!({"Name": "api", "Namespace": "*"}),
            json!({"Name": "api", "Namespace": "shop", "Connect": {"SidecarService": {"Namespace": "mail"}}}),
        ] {
            assert_eq!(
                parse(&wrong).unwrap_err().reason(),
                "namespace.invalid",
                "{wrong}"
            );
        }
        let of_node = json!({"Name": "disk", "TTL": "5s", "Namespace": "shop"});
        assert!(CheckDefinition::parse(&of_node, UnknownKeys::Refuse).is_err());
    }
}
