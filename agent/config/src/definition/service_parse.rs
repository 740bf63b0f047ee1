//! Parses service registrations and applies Consul's validation rules for services and proxies.
//!
//! Validation does not depend on which other services are registered.
//!
//! See "Register Service" in the Consul HTTP API docs, and Consul's "Services configuration reference".

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Map, Value, json};
use weft_base::excerpt;
use weft_catalog::config_entry::form::{FieldSchema, same_name};
use weft_catalog::mesh::{self, registration};
use weft_proto::compact_map::CompactMap;
use weft_proto::v1;

use super::check::CheckDefinition;
use super::check_parse::parse_check;
use super::fields::{ObjectReader, UnknownKeys, normalized_key};
use super::service::{DefinitionError, ServiceDefinition};
use super::{namespace, sidecar, tag_check};

const META_PAIRS_MAX: usize = 64;
const META_KEY_MAX: usize = 128;
const META_VALUE_MAX: usize = 512;
const WEIGHT_MAX: i64 = 65_535;
/// Maximum number of checks per service. Each needs a timer and a row in the catalog.
const CHECKS_MAX: usize = 256;
/// Maximum length of a port name in bytes. Matches the length limit of a DNS label.
const PORT_NAME_MAX: usize = 63;
/// Maximum size of the `Proxy` object in canonical JSON, in bytes.
const MESH_JSON_MAX: usize = 262_144;

const KINDS: [&str; 6] = [
    "",
    "connect-proxy",
    "mesh-gateway",
    "terminating-gateway",
    "ingress-gateway",
    "api-gateway",
];

pub(super) fn parse(
    requested: &str,
    value: &Value,
    unknown: UnknownKeys,
) -> Result<ServiceDefinition, DefinitionError> {
    let mut fields = ObjectReader::open("", value, unknown)?;
    let namespace = namespace::definition_namespace(value, requested)?;
    let (service, nested) = record(&mut fields, unknown, "")?;
    let mut definition = complete(fields, service, unknown)?;
    validate_reachable(&definition.service)?;
    definition.service = with_tagged_address(definition.service);
    if let Some(nested) = nested {
        let sidecar = sidecar::parse(&definition, nested, unknown)?;
        if namespace::definition_namespace(nested, &namespace)? != namespace {
            return Err(namespace::invalid(
                "a SidecarService is in the namespace of its service",
            ));
        }
        definition.sidecar = Some(Box::new(sidecar));
    }
    namespace::move_service(&mut definition, &namespace)?;
    Ok(definition)
}

/// Reads the service record and its nested sidecar definition, if any. The default ID and weights are not filled in
/// yet.
pub fn record<'a>(
    fields: &mut ObjectReader<'a>,
    unknown: UnknownKeys,
    default_name: &str,
) -> Result<(v1::Service, Option<&'a Value>), DefinitionError> {
    let mut name = fields.text(&["Name"])?;
    if name.is_empty() {
        default_name.clone_into(&mut name);
    }
    if name.is_empty() {
        return Err(DefinitionError::invalid(
            "service.name.missing",
            "Missing service name",
        ));
    }
    let (connect_json, sidecar) = connect(fields, unknown)?;
    let service = v1::Service {
        id: fields.text(&["ID"])?,
        name,
        tags: fields.texts(&["Tags"])?,
        address: address(fields.text(&["Address"])?)?,
        port: port(fields, "Port")?,
        meta: checked_meta(fields.text_map(&["Meta"])?.into())?,
        tagged_addresses: tagged_addresses(fields, unknown)?.into_iter().collect(),
        weights: weights(fields, unknown)?,
        enable_tag_override: fields.flag(&["EnableTagOverride"])?,
        kind: fields.text(&["Kind"])?,
        socket_path: fields.text(&["SocketPath"])?,
        ports: named_ports(fields, unknown)?,
        locality: locality(fields, unknown)?,
        proxy_json: proxy_json(fields)?,
        connect_json,
        ..v1::Service::default()
    };
    Ok((service, sidecar))
}

/// Validates the record, fills in its defaults, and reads the checks and the token. Any other remaining field is an
/// error.
pub fn complete(
    mut fields: ObjectReader<'_>,
    mut service: v1::Service,
    unknown: UnknownKeys,
) -> Result<ServiceDefinition, DefinitionError> {
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    service.weights.get_or_insert(v1::Weights {
        passing: 1,
        warning: 1,
    });
    if service.port != 0 && !service.ports.is_empty() {
        let message = "Port and Ports are mutually exclusive";
        return Err(DefinitionError::invalid("service.ports", message));
    }
    validate_ports(&mut service)?;
    validate_kind(&service)?;
    if !service.kind.is_empty() {
        service.proxy_json = with_default_proxy_fields(&service.proxy_json);
    }
    fields.take(&["EnterpriseMeta", "Namespace", "Partition"]);
    let definition = ServiceDefinition {
        checks: checks(&mut fields, &service, unknown)?,
        tag_checks: tag_check::read_all(&mut fields, &service, unknown)?,
        token: fields.text(&["Token"])?,
        service,
        sidecar: None,
        is_sidecar: false,
        container: None,
    };
    fields.finish()?;
    Ok(definition)
}

/// Reads `Connect`. Returns the JSON to store and the nested sidecar, which becomes a separate registration.
fn connect<'a>(
    fields: &mut ObjectReader<'a>,
    unknown: UnknownKeys,
) -> Result<(String, Option<&'a Value>), DefinitionError> {
    let path = fields.path_of("Connect");
    let Some(value) = fields.take(&["Connect"]) else {
        return Ok((String::new(), None));
    };
    let mut connect = ObjectReader::open(&path, value, unknown)?;
    let sidecar = connect.take(&["SidecarService"]);
    let native = connect.flag(&["Native"])?;
    connect.finish()?;
    let kept = if native { r#"{"Native":true}"# } else { "" };
    Ok((kept.to_owned(), sidecar))
}

/// Sets the `lan_*` and `wan_*` tagged addresses to the service's address, unless they are already set.
pub fn with_tagged_address(mut service: v1::Service) -> v1::Service {
    let tags = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return service,
    };
    for tag in tags {
        let own = v1::ServiceAddress {
            address: service.address.clone(),
            port: service.port,
        };
        if !service.tagged_addresses.contains_key(tag) {
            service.tagged_addresses.insert(tag.to_owned(), own);
        }
    }
    service
}

fn address(address: String) -> Result<String, DefinitionError> {
    if matches!(address.as_str(), "0.0.0.0" | "::" | "[::]") {
        return Err(DefinitionError::invalid(
            "service.address",
            "Invalid service address",
        ));
    }
    Ok(address)
}

fn port(fields: &mut ObjectReader<'_>, name: &'static str) -> Result<u32, DefinitionError> {
    let number = fields.integer(&[name])?.unwrap_or(0);
    match u16::try_from(number) {
        Ok(port) => Ok(u32::from(port)),
        Err(_) => Err(DefinitionError::invalid(
            "service.port",
            format!("invalid port {number}: must be 0 to 65535"),
        )),
    }
}

fn checked_meta(meta: CompactMap) -> Result<CompactMap, DefinitionError> {
    check_meta(&meta)?;
    Ok(meta)
}

/// Validates the metadata of a service.
pub fn check_meta(meta: &CompactMap) -> Result<(), DefinitionError> {
    let refuse = |why: String| {
        Err(DefinitionError::invalid(
            "service.meta",
            format!("Invalid Service Meta: {why}"),
        ))
    };
    if meta.len() > META_PAIRS_MAX {
        return refuse(format!(
            "Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
        ));
    }
    for (key, value) in meta {
        let why = if key.is_empty() {
            "Key cannot be blank".to_owned()
        } else if !key
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-')
        {
            "Key contains invalid characters".to_owned()
        } else if key.len() > META_KEY_MAX {
            format!("Key is too long (limit: {META_KEY_MAX} characters)")
        } else if value.len() > META_VALUE_MAX {
            format!("Value is too long (limit: {META_VALUE_MAX} characters)")
        } else {
            continue;
        };
        return refuse(format!(
            "Couldn't load metadata pair ('{}', '{}'): {why}",
            excerpt(key),
            excerpt(value)
        ));
    }
    Ok(())
}

fn tagged_addresses(
    fields: &mut ObjectReader<'_>,
    unknown: UnknownKeys,
) -> Result<BTreeMap<String, v1::ServiceAddress>, DefinitionError> {
    let path = fields.path_of("TaggedAddresses");
    let mut out = BTreeMap::new();
    for map in fields.list(&["TaggedAddresses"])? {
        let Value::Object(map) = map else {
            return Err(fields.wrong("TaggedAddresses", "an object", map));
        };
        for (tag, value) in map {
            let mut entry = ObjectReader::open(&format!("{path}.{tag}"), value, unknown)?;
            let address = v1::ServiceAddress {
                address: entry.text(&["Address"])?,
                port: port(&mut entry, "Port")?,
            };
            entry.finish()?;
            out.insert(tag.clone(), address);
        }
    }
    Ok(out)
}

fn weights(
    fields: &mut ObjectReader<'_>,
    unknown: UnknownKeys,
) -> Result<Option<v1::Weights>, DefinitionError> {
    let path = fields.path_of("Weights");
    let Some(value) = fields.take(&["Weights"]) else {
        return Ok(None);
    };
    let mut entry = ObjectReader::open(&path, value, unknown)?;
    let weights = v1::Weights {
        passing: optional_weight(&mut entry, "Passing")?.unwrap_or(1),
        warning: optional_weight(&mut entry, "Warning")?.unwrap_or(1),
    };
    entry.finish()?;
    Ok(Some(weights))
}

/// Reads one of the two weights.
pub(super) fn optional_weight(
    fields: &mut ObjectReader<'_>,
    name: &'static str,
) -> Result<Option<u32>, DefinitionError> {
    let refuse = |why: &str| {
        Err(DefinitionError::invalid(
            "service.weights",
            format!("Invalid Weights: {why}"),
        ))
    };
    match fields.integer(&[name])? {
        None => Ok(None),
        Some(number) if number < 0 => refuse(&format!("{name} must be greater or equal than 0")),
        Some(number) if number > WEIGHT_MAX => refuse("DNS Weight must be between 0 and 65535"),
        Some(number) => Ok(u32::try_from(number).ok()),
    }
}

fn named_ports(
    fields: &mut ObjectReader<'_>,
    unknown: UnknownKeys,
) -> Result<Vec<v1::NamedPort>, DefinitionError> {
    let path = fields.path_of("Ports");
    let mut out = Vec::new();
    for (n, value) in fields.list(&["Ports"])?.into_iter().enumerate() {
        let mut entry = ObjectReader::open(&format!("{path}[{n}]"), value, unknown)?;
        out.push(v1::NamedPort {
            name: entry.text(&["Name"])?,
            port: port(&mut entry, "Port")?,
            default: entry.flag(&["Default"])?,
        });
        entry.finish()?;
    }
    Ok(out)
}

fn locality(
    fields: &mut ObjectReader<'_>,
    unknown: UnknownKeys,
) -> Result<Option<v1::Locality>, DefinitionError> {
    let path = fields.path_of("Locality");
    let Some(value) = fields.take(&["Locality"]) else {
        return Ok(None);
    };
    let mut entry = ObjectReader::open(&path, value, unknown)?;
    let locality = v1::Locality {
        region: entry.text(&["Region"])?,
        zone: entry.text(&["Zone"])?,
    };
    entry.finish()?;
    if locality.region.is_empty() && !locality.zone.is_empty() {
        return Err(DefinitionError::invalid(
            "service.locality",
            "zone cannot be set without region",
        ));
    }
    Ok((!locality.region.is_empty()).then_some(locality))
}

/// Validates the named ports of a service and sets `port` to the default port, falling back to the first port. Clients
/// without support for named ports use `port`.
pub fn validate_ports(service: &mut v1::Service) -> Result<(), DefinitionError> {
    let refuse = |message: String| Err(DefinitionError::invalid("service.ports", message));
    let main = mesh::default_port(service).map_or(service.port, |port| port.port);
    if service.port != 0 && service.port != main {
        return refuse("Port and Ports are mutually exclusive".to_owned());
    }
    if service.ports.iter().filter(|port| port.default).count() > 1 {
        return refuse("at most one of Ports may be the default".to_owned());
    }
    let mut names = BTreeSet::new();
    for port in &service.ports {
        if port.name.is_empty() || port.port == 0 {
            return refuse("each of Ports needs a Name and a Port".to_owned());
        }
        if port.name.len() > PORT_NAME_MAX {
            return refuse(format!(
                "port name {:?} is too long (limit: {PORT_NAME_MAX} bytes)",
                port.name
            ));
        }
        if !names.insert(port.name.as_str()) {
            return refuse(format!("port name {:?} is used more than once", port.name));
        }
        if port.port > u32::from(u16::MAX) {
            return refuse(format!("invalid port {}: must be 1 to 65535", port.port));
        }
    }
    service.port = main;
    Ok(())
}

fn validate_kind(service: &v1::Service) -> Result<(), DefinitionError> {
    let refuse = |message: String| Err(DefinitionError::invalid("service.kind", message));
    if !KINDS.contains(&service.kind.as_str()) {
        return refuse(format!("invalid service kind {:?}", service.kind));
    }
    if service.kind != "connect-proxy" {
        return Ok(());
    }
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or(Value::Null);
    match proxy["DestinationServiceName"].as_str().unwrap_or_default() {
        "" => {
            return refuse(
                "Proxy.DestinationServiceName must be non-empty for Connect proxy services"
                    .to_owned(),
            );
        }
        "*" => {
            return refuse(
                "Proxy.DestinationServiceName must not be a wildcard for Connect proxy services"
                    .to_owned(),
            );
        }
        _ => {}
    }
    if mesh::is_native(service) {
        let message = "A Proxy cannot also be Connect Native, only typical services";
        return refuse(message.to_owned());
    }
    validate_upstreams(&proxy["Upstreams"])
}

fn validate_reachable(service: &v1::Service) -> Result<(), DefinitionError> {
    if service.kind == "connect-proxy"
        && sidecar::needs_port(service)
        && !super::supervised::is_worker(service)
    {
        let message = "Port or SocketPath must be set for a Connect proxy";
        return Err(DefinitionError::invalid("service.kind", message));
    }
    Ok(())
}

/// Checks that each upstream has a name, and that no two upstreams bind the same address and port or the same Unix
/// socket.
fn validate_upstreams(upstreams: &Value) -> Result<(), DefinitionError> {
    let mut bound = BTreeSet::new();
    for upstream in upstreams.as_array().into_iter().flatten() {
        let text = |key: &str| upstream[key].as_str().unwrap_or_default().to_owned();
        if text("DestinationName").is_empty() {
            return Err(DefinitionError::invalid(
                "service.upstream",
                "upstream destination name cannot be empty",
            ));
        }
        let port = upstream["LocalBindPort"].as_u64().unwrap_or(0);
        let mut address = text("LocalBindAddress");
        let socket = text("LocalBindSocketPath");
        if port == 0 && socket.is_empty() {
            continue;
        }
        if address.is_empty() && socket.is_empty() {
            "127.0.0.1".clone_into(&mut address);
        }
        let listener = if socket.is_empty() {
            format!("{address}:{port}")
        } else {
            socket
        };
        if !bound.insert(listener.clone()) {
            let message =
                format!("upstreams cannot contain duplicates of local bind address {listener}");
            return Err(DefinitionError::invalid("service.upstream", message));
        }
    }
    Ok(())
}

/// Returns `Proxy` as canonical JSON, with keys sorted and in Consul's spelling. Returns an empty string if `Proxy` is
/// absent or empty.
fn proxy_json(fields: &mut ObjectReader<'_>) -> Result<String, DefinitionError> {
    let name = "Proxy";
    let Some(value) = fields.take(&[name]) else {
        return Ok(String::new());
    };
    let merged = match value {
        Value::Array(items) if items.iter().all(Value::is_object) => Value::Object(
            items
                .iter()
                .filter_map(Value::as_object)
                .flat_map(|map| map.clone())
                .collect(),
        ),
        Value::Object(_) => value.clone(),
        other => return Err(fields.wrong(name, "an object", other)),
    };
    let canonical = canonical(&merged, registration::FIELDS);
    if canonical.as_object().is_some_and(Map::is_empty) {
        return Ok(String::new());
    }
    let text = canonical.to_string();
    if text.len() > MESH_JSON_MAX {
        let message = format!(
            "{name} is {} bytes, more than the limit of {MESH_JSON_MAX}",
            text.len()
        );
        return Err(DefinitionError::invalid("service.mesh.too_large", message));
    }
    Ok(text)
}

/// Adds the default fields that Consul's API always returns for proxies and gateways.
fn with_default_proxy_fields(proxy_json: &str) -> String {
    let mut proxy = serde_json::from_str(proxy_json).unwrap_or_else(|_| json!({}));
    let default = |object: &mut Value, name: &str, value: Value| {
        if let Some(map) = object.as_object_mut() {
            map.entry(name).or_insert(value);
        }
    };
    for name in ["MeshGateway", "Expose"] {
        default(&mut proxy, name, json!({}));
    }
    let upstreams = proxy.get_mut("Upstreams").and_then(Value::as_array_mut);
    for upstream in upstreams.into_iter().flatten() {
        default(upstream, "DestinationType", json!("service"));
        default(upstream, "MeshGateway", json!({}));
    }
    proxy.to_string()
}

/// Keys with user-defined values. Nested keys inside these values are not normalized.
const OPAQUE: [&str; 3] = ["config", "meta", "arguments"];
/// Acronyms that Consul writes in upper case within key names.
const ACRONYMS: [&str; 5] = ["id", "tls", "ttl", "http", "tcp"];
/// Keys that hold lists of objects. In a configuration file, a one-element list may be written as a single block.
const LISTS: [&str; 3] = ["Upstreams", "Paths", "EnvoyExtensions"];

/// Recursively converts keys to Consul's spelling. `fields` lists the known keys at this nesting level.
fn canonical(value: &Value, fields: &[FieldSchema]) -> Value {
    match value {
        Value::Object(map) => Value::Object(
            map.iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(key, value)| {
                    let known = fields.iter().find(|field| same_name(key, field.key));
                    let name = known.map_or_else(|| camel(key), |field| field.key.to_owned());
                    let is_plain = known.is_some_and(|field| field.members.is_empty());
                    let inner = if is_plain || OPAQUE.contains(&normalized_key(key).as_str()) {
                        value.clone()
                    } else {
                        canonical(value, known.map_or(&[], |field| field.members))
                    };
                    if LISTS.contains(&name.as_str()) && inner.is_object() {
                        return (name, json!([inner]));
                    }
                    (name, inner)
                })
                .collect(),
        ),
        Value::Array(items) => items.iter().map(|item| canonical(item, fields)).collect(),
        other => other.clone(),
    }
}

/// Converts a key such as `destination_service_id` to `DestinationServiceID`. Keys that already contain upper-case
/// letters are returned unchanged.
fn camel(key: &str) -> String {
    if key.chars().any(char::is_uppercase) {
        return key.to_owned();
    }
    key.split('_')
        .map(|word| {
            if ACRONYMS.contains(&word) {
                return word.to_uppercase();
            }
            let mut letters = word.chars();
            letters
                .next()
                .map(|first| first.to_uppercase().chain(letters).collect::<String>())
                .unwrap_or_default()
        })
        .collect()
}

/// Reads `Check` and `Checks`, and fills in each check's service, id and name.
fn checks(
    fields: &mut ObjectReader<'_>,
    service: &v1::Service,
    unknown: UnknownKeys,
) -> Result<Vec<CheckDefinition>, DefinitionError> {
    let mut values: Vec<(String, &Value)> = Vec::new();
    for (n, value) in fields.list(&["Checks"])?.into_iter().enumerate() {
        values.push((format!("Checks[{n}]"), value));
    }
    for value in fields.list(&["Check"])? {
        // Some clients send `"Check":{}` if there is no check.
        if !value.as_object().is_some_and(Map::is_empty) {
            values.push(("Check".to_owned(), value));
        }
    }
    if values.len() > CHECKS_MAX {
        return Err(DefinitionError::TooMany {
            path: "Checks".to_owned(),
            count: values.len(),
            max: CHECKS_MAX,
        });
    }
    let several = values.len() > 1;
    let mut ids = BTreeSet::new();
    let mut out = Vec::with_capacity(values.len());
    for (n, (path, value)) in values.into_iter().enumerate() {
        let mut check = parse_check(&path, value, unknown).map_err(prefix_check_error)?;
        check.service_id.clone_from(&service.id);
        if check.id.is_empty() {
            check.id = if several {
                format!("service:{}:{}", service.id, n + 1)
            } else {
                format!("service:{}", service.id)
            };
        }
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", service.name);
        }
        if !ids.insert(check.id.clone()) {
            let message = format!("check ID {:?} is used more than once", check.id);
            return Err(DefinitionError::invalid("service.check.duplicate", message));
        }
        out.push(check);
    }
    Ok(out)
}

pub fn prefix_check_error(error: DefinitionError) -> DefinitionError {
    match error {
        DefinitionError::Invalid { reason, message } if reason != "check.status" => {
            DefinitionError::Invalid {
                reason,
                message: format!("Invalid check: {message}"),
            }
        }
        other => other,
    }
}

/// Returns the registration body of `service`, with sorted keys. `parse` converts it back to the same record.
pub fn to_value(service: &v1::Service, token: &str) -> Value {
    let addresses: BTreeMap<_, _> = service
        .tagged_addresses
        .iter()
        .map(|(tag, at)| (tag, json!({"Address": at.address, "Port": at.port})))
        .collect();
    let ports: Vec<_> = service
        .ports
        .iter()
        .map(|port| json!({"Name": port.name, "Port": port.port, "Default": port.default}))
        .collect();
    let mesh = |text: &str| serde_json::from_str::<Value>(text).unwrap_or(Value::Null);
    let mut value = json!({
        "ID": service.id,
        "Name": service.name,
        "Tags": service.tags,
        "Address": service.address,
        // Write 0 if there are named ports, because `Port` and `Ports` are mutually exclusive and `port` only
        // duplicates a named port.
        "Port": if service.ports.is_empty() { service.port } else { 0 },
        "Meta": service.meta.iter().collect::<BTreeMap<_, _>>(),
        "TaggedAddresses": addresses,
        "Weights": service.weights.as_ref().map(|w| json!({"Passing": w.passing, "Warning": w.warning})),
        "EnableTagOverride": service.enable_tag_override,
        "Kind": service.kind,
        "SocketPath": service.socket_path,
        "Ports": ports,
        "Locality": service.locality.as_ref().map(|l| json!({"Region": l.region, "Zone": l.zone})),
        "Proxy": mesh(&service.proxy_json),
        "Connect": mesh(&service.connect_json),
        "Token": token,
    });
    if !service.namespace.is_empty() {
        value["Namespace"] = json!(service.namespace);
    }
    value
}

#[cfg(test)]
mod tests {
    use weft_catalog::config_entry::effect::covers_registration;

    use super::super::fields::READ;
    use super::*;

    /// Discovers all nested fields that the parser reads, by repeatedly parsing an input with an object at each field
    /// found so far.
    #[test]
    fn every_parsed_field_is_listed_in_effect_table() {
        let read = || READ.with_borrow(Clone::clone);
        let mut tried = BTreeSet::from([String::new()]);
        drop(parse("", &json!({"Name": "x"}), UnknownKeys::Ignore));
        while let Some(field) = read().difference(&tried).next().cloned() {
            // Skip checks, which have a separate parser, and sidecars, which have the same fields as a service.
            let is_other = field.contains("Check") || field.contains("SidecarService");
            for inside in [json!({}), json!([{}])].into_iter().filter(|_| !is_other) {
                let names = field.rsplit('.');
                let nested = names.fold(inside, |inside, name| json!({ name: inside }));
                let mut registration = nested;
                registration["Name"] = json!("x");
                drop(parse("", &registration, UnknownKeys::Ignore));
            }
            tried.insert(field);
        }
        let plain = read().into_iter().map(|field| field.replace("[0]", ""));
        let plain = plain.filter(|field| !field.contains("SidecarService."));
        let without: Vec<String> = plain.filter(|field| !covers_registration(field)).collect();
        assert_eq!(without, [""; 0], "fields without a row in effect/table.rs");
        assert!(read().contains("Ports[0].Default"));
    }
}
