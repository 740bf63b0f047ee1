//! Decodes request bodies into records.
//!
//! Covers `/catalog/register`, `/catalog/deregister`, `/session/create` and the Autopilot configuration, and applies
//! the defaults that depend only on the body. Validation that needs the replicated state happens elsewhere.
//!
//! See "Catalog", "Session" and "Operator" in the Consul HTTP API.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::decode::{DecodeError, JsonObject};
use super::write::JsonWriter;
use crate::locality::add_to_meta;
use crate::service_name::{key_in, parse_namespace};
use crate::{duration, v1};

/// Numeric `LockDelay` values below this threshold are interpreted as seconds instead of nanoseconds, because early
/// Consul clients sent `15` for 15 s.
const LOCK_DELAY_SECONDS_BELOW: u64 = 1_000;

/// Decodes a node, using the field names of `/v1/txn`.
pub fn node(object: &JsonObject<'_>) -> Result<v1::Node, DecodeError> {
    node_with_meta(object, "Meta")
}

/// Decodes a node, reading its metadata from the field named `meta`.
fn node_with_meta(object: &JsonObject<'_>, meta: &str) -> Result<v1::Node, DecodeError> {
    let mut meta = object.text_map(meta)?;
    if let Some(inner) = object.object("Locality")? {
        let locality = locality(&inner)?;
        if locality.region.is_empty() && !locality.zone.is_empty() {
            return Err(inner.bad_value("Zone", "cannot be set without Region"));
        }
        add_to_meta(&mut meta, locality);
    }
    Ok(v1::Node {
        id: object.text("ID")?.to_ascii_lowercase(),
        name: object.text("Node")?,
        address: object.text("Address")?,
        datacenter: object.text("Datacenter")?,
        tagged_addresses: object.text_map("TaggedAddresses")?.into(),
        meta: meta.into(),
        create_index: object.unsigned("CreateIndex")?,
        modify_index: object.unsigned("ModifyIndex")?,
    })
}

/// Reads the `Namespace` field and normalizes it for storage. Uses `otherwise` if the field is absent.
pub fn namespace(object: &JsonObject<'_>, otherwise: &str) -> Result<String, DecodeError> {
    let written = object.text("Namespace")?;
    parse_namespace(if written.is_empty() {
        otherwise
    } else {
        &written
    })
    .map_err(|error| object.bad_value("Namespace", error.to_string()))
}

/// Decodes the body of `/catalog/register`, in which node metadata is named `NodeMeta`. `requested` is the namespace to
/// use if the body does not specify one.
pub fn register(object: &JsonObject<'_>, requested: &str) -> Result<v1::Register, DecodeError> {
    let mut node = node_with_meta(object, "NodeMeta")?;
    node.create_index = 0;
    node.modify_index = 0;
    let requested = namespace(object, requested)?;
    let service = object
        .object("Service")?
        .map(|inner| service(&inner, &requested))
        .transpose()?;
    let requested = service
        .as_ref()
        .map_or(&requested, |service| &service.namespace);
    let mut checks = Vec::new();
    if let Some(one) = object.object("Check")? {
        checks.push(check(&one, requested)?);
    }
    for one in object.objects("Checks")? {
        checks.push(check(&one, requested)?);
    }
    for check in &mut checks {
        if check.node.is_empty() {
            check.node.clone_from(&node.name);
        }
    }
    Ok(v1::Register {
        node: Some(node),
        service,
        checks,
        skip_node_update: object.flag("SkipNodeUpdate")?,
    })
}

/// Decodes a service in the catalog format. `ID` defaults to the service name.
pub fn service(object: &JsonObject<'_>, requested: &str) -> Result<v1::Service, DecodeError> {
    let name = object.text("Service")?;
    let id = object.text("ID")?;
    let mut service = v1::Service {
        id: if id.is_empty() { name.clone() } else { id },
        name,
        tags: object.texts("Tags")?,
        address: object.text("Address")?,
        port: object.unsigned32("Port")?,
        meta: object.text_map("Meta")?.into(),
        tagged_addresses: service_addresses(object)?.into(),
        weights: object
            .object("Weights")?
            .map(|weights| weights_of(&weights))
            .transpose()?
            // Treat zero weights as unset, because Consul's Go client sends zeros when no weights are configured.
            .filter(|weights| *weights != v1::Weights::default()),
        enable_tag_override: object.flag("EnableTagOverride")?,
        kind: object.text("Kind")?,
        socket_path: object.text("SocketPath")?,
        ports: object
            .objects("Ports")?
            .iter()
            .map(named_port)
            .collect::<Result<_, _>>()?,
        locality: object
            .object("Locality")?
            .map(|inner| locality(&inner))
            .transpose()?,
        proxy_json: section(object, "Proxy")?,
        connect_json: section(object, "Connect")?,
        create_index: object.unsigned("CreateIndex")?,
        modify_index: object.unsigned("ModifyIndex")?,
        namespace: String::new(),
    };
    service
        .move_to_namespace(&namespace(object, requested)?)
        .map_err(|error| object.bad_value("Proxy", error.to_string()))?;
    Ok(service)
}

fn service_addresses(
    object: &JsonObject<'_>,
) -> Result<BTreeMap<String, v1::ServiceAddress>, DecodeError> {
    let Some(tagged) = object.object("TaggedAddresses")? else {
        return Ok(BTreeMap::new());
    };
    let mut addresses = BTreeMap::new();
    for name in tagged.map().keys() {
        if let Some(one) = tagged.object(name)? {
            let address = v1::ServiceAddress {
                address: one.text("Address")?,
                port: one.unsigned32("Port")?,
            };
            addresses.insert(name.clone(), address);
        }
    }
    Ok(addresses)
}

fn weights_of(object: &JsonObject<'_>) -> Result<v1::Weights, DecodeError> {
    Ok(v1::Weights {
        passing: object.unsigned32("Passing")?,
        warning: object.unsigned32("Warning")?,
    })
}

fn named_port(object: &JsonObject<'_>) -> Result<v1::NamedPort, DecodeError> {
    Ok(v1::NamedPort {
        name: object.text("Name")?,
        port: object.unsigned32("Port")?,
        default: object.flag("Default")?,
    })
}

fn locality(object: &JsonObject<'_>) -> Result<v1::Locality, DecodeError> {
    Ok(v1::Locality {
        region: object.text("Region")?,
        zone: object.text("Zone")?,
    })
}

/// Returns a nested object as canonical JSON, or an empty string if the object is absent or empty.
fn section(object: &JsonObject<'_>, name: &str) -> Result<String, DecodeError> {
    let members = object.object(name)?.map(|inner| inner.map());
    Ok(match members {
        Some(map) if !map.is_empty() => JsonWriter::text_of(&Value::Object(map.clone())),
        _ => String::new(),
    })
}

/// Decodes a check in the catalog format. `CheckID` defaults to the check name, and the status defaults to critical.
pub fn check(object: &JsonObject<'_>, requested: &str) -> Result<v1::Check, DecodeError> {
    let name = object.text("Name")?;
    let id = object.text("CheckID")?;
    let status = object.text("Status")?;
    let mut check = v1::Check {
        node: object.text("Node")?,
        id: if id.is_empty() { name.clone() } else { id },
        name,
        status: if status.is_empty() {
            "critical".to_owned()
        } else {
            status
        },
        notes: object.text("Notes")?,
        output: object.text("Output")?,
        service_id: object.text("ServiceID")?,
        service_name: object.text("ServiceName")?,
        service_tags: object.texts("ServiceTags")?,
        r#type: object.text("Type")?,
        interval: object.duration_text("Interval")?,
        timeout: object.duration_text("Timeout")?,
        exposed_port: object.unsigned32("ExposedPort")?,
        definition_json: definition(object)?,
        create_index: object.unsigned("CreateIndex")?,
        modify_index: object.unsigned("ModifyIndex")?,
        namespace: String::new(),
    };
    check.move_to_namespace(&namespace(object, requested)?);
    Ok(check)
}

/// Returns the check's `Definition` as normalized JSON, with Consul's field names, Go duration strings and no zero
/// values.
fn definition(object: &JsonObject<'_>) -> Result<String, DecodeError> {
    const TEXTS: [&str; 9] = [
        "HTTP",
        "Method",
        "Body",
        "TLSServerName",
        "TCP",
        "UDP",
        "GRPC",
        "H2PING",
        "OSService",
    ];
    const FLAGS: [&str; 5] = [
        "TLSSkipVerify",
        "TCPUseTLS",
        "GRPCUseTLS",
        "H2PingUseTLS",
        "DisableRedirects",
    ];
    const DURATIONS: [&str; 4] = [
        "Interval",
        "Timeout",
        "DeregisterCriticalServiceAfter",
        "TTL",
    ];
    let Some(inner) = object.object("Definition")? else {
        return Ok(String::new());
    };
    let mut out = Map::new();
    for name in TEXTS {
        let text = inner.text(name)?;
        if !text.is_empty() {
            out.insert(name.to_owned(), text.into());
        }
    }
    for name in FLAGS {
        if inner.flag(name)? {
            out.insert(name.to_owned(), true.into());
        }
    }
    for name in DURATIONS {
        // Older clients send a numeric field such as `IntervalDuration` in addition to, or instead of, the duration
        // string.
        let parsed = match inner.duration(name)? {
            Some(length) => Some(length),
            None => inner.duration(&format!("{name}Duration"))?,
        };
        if let Some(length) = parsed.filter(|length| !length.is_zero()) {
            out.insert(name.to_owned(), duration::format(length).into());
        }
    }
    if let Some(header) = inner.object("Header")?
        && !header.map().is_empty()
    {
        for name in header.map().keys() {
            header.texts(name)?;
        }
        out.insert("Header".to_owned(), header.map().clone().into());
    }
    Ok(if out.is_empty() {
        String::new()
    } else {
        JsonWriter::text_of(&Value::Object(out))
    })
}

/// Decodes the body of `/catalog/deregister`.
pub fn deregister(object: &JsonObject<'_>, requested: &str) -> Result<v1::Deregister, DecodeError> {
    let namespace = namespace(object, requested)?;
    let service_id = object.text("ServiceID")?;
    let check_id = object.text("CheckID")?;
    // Reject a node deregistration within a namespace, because it would also remove the services of other namespaces.
    if !namespace.is_empty() && service_id.is_empty() && check_id.is_empty() {
        return Err(object.bad_value(
            "Namespace",
            "needs a ServiceID or CheckID: nodes are in the namespace default",
        ));
    }
    Ok(v1::Deregister {
        node: object.text("Node")?,
        service_id: key_in(&namespace, &service_id),
        check_id: key_in(&namespace, &check_id),
        ..Default::default()
    })
}

/// Decodes the body of `/session/create`. `id` is the new session ID, and `node` is used if the body does not specify a
/// node.
///
/// Node checks default to `serfHealth`, and an empty list disables them. `Checks` is the legacy name of `NodeChecks`
/// and takes precedence. As in Consul, if only `Checks` is given, `serfHealth` is added to it so that the session is
/// still invalidated when its node fails.
pub fn session(
    object: &JsonObject<'_>,
    id: String,
    node: &str,
) -> Result<v1::Session, DecodeError> {
    const DEFAULT_CHECK: &str = "serfHealth";
    let named = object.text("Node")?;
    let behavior = object.text("Behavior")?;
    let ttl = object.duration_text("TTL")?;
    let ttl_millis = object.duration("TTL")?.unwrap_or_default().as_millis();
    let node_checks = match (object.get("Checks"), object.get("NodeChecks")) {
        (Some(_), Some(_)) => object.texts("Checks")?,
        (Some(_), None) => {
            let mut checks = object.texts("Checks")?;
            if !checks.is_empty() && !checks.iter().any(|check| check == DEFAULT_CHECK) {
                checks.push(DEFAULT_CHECK.to_owned());
            }
            checks
        }
        (None, Some(_)) => object.texts("NodeChecks")?,
        (None, None) if object.is_null("NodeChecks") => Vec::new(),
        (None, None) => vec![DEFAULT_CHECK.to_owned()],
    };
    Ok(v1::Session {
        id,
        name: object.text("Name")?,
        node: if named.is_empty() {
            node.to_owned()
        } else {
            named
        },
        lock_delay_millis: lock_delay_millis(object)?,
        behavior: if behavior.is_empty() {
            "release".to_owned()
        } else {
            behavior
        },
        ttl,
        ttl_millis: u64::try_from(ttl_millis).unwrap_or(u64::MAX),
        node_checks,
        service_checks: object
            .objects("ServiceChecks")?
            .iter()
            .map(|check| Ok::<_, DecodeError>(key_in(&namespace(check, "")?, &check.text("ID")?)))
            .collect::<Result<_, _>>()?,
        ..Default::default()
    })
}

fn lock_delay_millis(object: &JsonObject<'_>) -> Result<u64, DecodeError> {
    /// Consul's default lock delay.
    const LOCK_DELAY_MILLIS: u64 = 15_000;
    let Some(delay) = object.duration("LockDelay")? else {
        return Ok(LOCK_DELAY_MILLIS);
    };
    let nanos = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
    if nanos < LOCK_DELAY_SECONDS_BELOW {
        Ok(nanos * 1_000)
    } else {
        Ok(nanos / 1_000_000)
    }
}

/// Decodes the body of `PUT /operator/autopilot/configuration`. Absent fields keep their value from `current`.
pub fn autopilot(
    object: &JsonObject<'_>,
    current: &v1::AutopilotConfig,
) -> Result<v1::AutopilotConfig, DecodeError> {
    let millis = |name: &str, otherwise: u64| -> Result<u64, DecodeError> {
        Ok(match object.duration(name)? {
            Some(length) => u64::try_from(length.as_millis()).unwrap_or(u64::MAX),
            None => otherwise,
        })
    };
    let has = |name: &str| object.get(name).is_some();
    Ok(v1::AutopilotConfig {
        cleanup_dead_servers: if has("CleanupDeadServers") {
            object.flag("CleanupDeadServers")?
        } else {
            current.cleanup_dead_servers
        },
        last_contact_threshold_millis: millis(
            "LastContactThreshold",
            current.last_contact_threshold_millis,
        )?,
        max_trailing_logs: if has("MaxTrailingLogs") {
            object.unsigned("MaxTrailingLogs")?
        } else {
            current.max_trailing_logs
        },
        min_quorum: if has("MinQuorum") {
            object.unsigned32("MinQuorum")?
        } else {
            current.min_quorum
        },
        server_stabilization_millis: millis(
            "ServerStabilizationTime",
            current.server_stabilization_millis,
        )?,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn session_of(body: &Value) -> v1::Session {
        session(&JsonObject::root(body).unwrap(), "id".to_owned(), "n1").unwrap()
    }

    #[test]
    fn lock_delay_below_1000_is_interpreted_as_seconds() {
        for (body, millis) in [
            (json!({}), 15_000),
            (json!({"LockDelay": 5}), 5_000),
            (json!({"LockDelay": "5s"}), 5_000),
            (json!({"LockDelay": 2_000_000_000_u64}), 2_000),
            (json!({"LockDelay": 0}), 0),
            (json!({"lock_delay": "0s"}), 0),
        ] {
            assert_eq!(session_of(&body).lock_delay_millis, millis, "{body}");
        }
    }

    #[test]
    fn session_checks_default_to_serf_health_and_accept_legacy_field() {
        assert_eq!(session_of(&json!({})).node_checks, ["serfHealth"]);
        assert!(
            session_of(&json!({"NodeChecks": []}))
                .node_checks
                .is_empty()
        );
        assert_eq!(
            session_of(&json!({"Checks": ["a"], "NodeChecks": ["b"]})).node_checks,
            ["a"]
        );
        assert_eq!(
            session_of(&json!({"Checks": ["a"]})).node_checks,
            ["a", "serfHealth"]
        );
        assert!(session_of(&json!({"Checks": []})).node_checks.is_empty());
        assert!(
            session_of(&json!({"NodeChecks": null}))
                .node_checks
                .is_empty()
        );
        assert_eq!(
            session_of(&json!({"ServiceChecks": [{"ID": "s"}]})).service_checks,
            ["s"]
        );
        assert_eq!(session_of(&json!({"TTL": "10.0s"})).ttl_millis, 10_000);
    }

    #[test]
    fn raw_json_sections_with_wrong_type_are_rejected() {
        for (body, field) in [
            (json!({"Service": {"Proxy": "web"}}), "Service.Proxy"),
            (json!({"Service": {"Connect": true}}), "Service.Connect"),
            (
                json!({"Check": {"Definition": {"Header": ["Accept"]}}}),
                "Check.Definition.Header",
            ),
            (
                json!({"Check": {"Definition": {"Header": {"Accept": "*/*"}}}}),
                "Check.Definition.Header.Accept",
            ),
        ] {
            let error = register(&JsonObject::root(&body).unwrap(), "").unwrap_err();
            assert!(
                matches!(&error, DecodeError::Type { field: found, .. } if found == field),
                "{error}"
            );
        }
    }

    #[test]
    fn registration_ids_default_to_names() {
        let body = json!({"Node": "n", "Address": "a", "NodeMeta": {"k": "v"}, "Service": {"Service": "pg"},
            "Check": {"Name": "c", "Definition": {"http": "http://x/<", "IntervalDuration": 10_000_000_000_u64}}});
        let register = register(&JsonObject::root(&body).unwrap(), "").unwrap();
        let node = register.node.unwrap();
        let service = register.service.unwrap();
        let check = &register.checks[0];
        assert_eq!(
            (node.meta.get("k").unwrap().as_str(), service.id.as_str()),
            ("v", "pg")
        );
        assert_eq!(
            (
                check.id.as_str(),
                check.node.as_str(),
                check.status.as_str()
            ),
            ("c", "n", "critical")
        );
        assert_eq!(
            check.definition_json,
            r#"{"HTTP":"http://x/\u003c","Interval":"10s"}"#
        );
    }
}
