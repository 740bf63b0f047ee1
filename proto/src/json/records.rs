//! Serializes records for API responses.
//!
//! There is one function per response shape, and each writes fields in Consul's order. The caller reads, filters and
//! sorts the records.
//!
//! See "Catalog", "Health", "KV Store" and "Session" in the Consul HTTP API.

use super::write::JsonWriter;
use crate::locality::of_node;
use crate::v1;

/// Writes a node as it appears in `/catalog/nodes` and in the `Node` field of health responses.
pub fn node(json: &mut JsonWriter, node: &v1::Node) {
    node_of(json, node, "");
}

/// Like [`node`], for a node imported from `peer`. An empty `peer` denotes the local cluster.
pub fn node_of(json: &mut JsonWriter, node: &v1::Node, peer: &str) {
    json.object(|json| {
        json.key("ID").string(&node.id);
        json.key("Node").string(&node.name);
        json.key("Address").string(&node.address);
        json.key("Datacenter").string(&node.datacenter);
        peer_name(json, peer);
        json.key("TaggedAddresses")
            .string_map(&node.tagged_addresses);
        json.key("Meta").string_map(&node.meta);
        locality(json, "Locality", of_node(node).as_ref());
        indexes(json, node.create_index, node.modify_index);
    });
}

/// Writes the `PeerName` field. As in Consul, the field is omitted for local records.
fn peer_name(json: &mut JsonWriter, peer: &str) {
    if !peer.is_empty() {
        json.key("PeerName").string(peer);
    }
}

/// Writes the `Namespace` field. The field is omitted for `default`, matching a Consul server without namespaces.
pub fn namespace(json: &mut JsonWriter, namespace: &str) {
    if !crate::service_name::is_default(namespace) {
        json.key("Namespace").string(namespace);
    }
}

fn indexes(json: &mut JsonWriter, create_index: u64, modify_index: u64) {
    json.key("CreateIndex").number(create_index);
    json.key("ModifyIndex").number(modify_index);
}

/// Writes a service as it appears in health responses and in `/catalog/node`.
pub fn service(json: &mut JsonWriter, service: &v1::Service) {
    service_of(json, service, "");
}

/// Like [`service`], for a service imported from `peer`. An empty `peer` denotes the local cluster.
pub fn service_of(json: &mut JsonWriter, service: &v1::Service, peer: &str) {
    json.object(|json| {
        if !service.kind.is_empty() {
            json.key("Kind").string(&service.kind);
        }
        json.key("ID").string(service.short_id());
        json.key("Service").string(service.service_name().name());
        json.key("Tags").strings(&service.tags);
        json.key("Address").string(&service.address);
        json.key("TaggedAddresses");
        tagged_addresses(json, service);
        json.key("Meta").string_map(&service.meta);
        json.key("Port").number(service.port.into());
        if !service.ports.is_empty() {
            json.key("Ports");
            ports(json, service);
        }
        if !service.socket_path.is_empty() {
            json.key("SocketPath").string(&service.socket_path);
        }
        json.key("Weights");
        weights(json, service);
        json.key("EnableTagOverride")
            .boolean(service.enable_tag_override);
        json.key("Proxy")
            .raw(or_else(&service.shown_proxy_json(), EMPTY_PROXY));
        json.key("Connect")
            .raw(or_else(&service.connect_json, "{}"));
        locality(json, "Locality", service.locality.as_ref());
        namespace(json, &service.namespace);
        json.key("PeerName").string(peer);
        indexes(json, service.create_index, service.modify_index);
    });
}

/// The `Proxy` value written for a service that has no proxy configuration.
const EMPTY_PROXY: &str = r#"{"Mode":"","MeshGateway":{},"Expose":{}}"#;

fn or_else<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

/// Writes a service as it appears in `/agent/services` and `/agent/service/:id`. `more` appends the extra fields of
/// `/agent/service/:id`.
pub fn agent_service(
    json: &mut JsonWriter,
    service: &v1::Service,
    datacenter: &str,
    more: impl FnOnce(&mut JsonWriter),
) {
    json.object(|json| {
        if !service.kind.is_empty() {
            json.key("Kind").string(&service.kind);
        }
        json.key("ID").string(service.short_id());
        json.key("Service").string(service.service_name().name());
        json.key("Tags").strings(&service.tags);
        json.key("Meta").string_map(&service.meta);
        json.key("Port").number(service.port.into());
        if !service.ports.is_empty() {
            json.key("Ports");
            ports(json, service);
        }
        json.key("Address").string(&service.address);
        if !service.socket_path.is_empty() {
            json.key("SocketPath").string(&service.socket_path);
        }
        json.key("TaggedAddresses");
        tagged_addresses(json, service);
        json.key("Weights");
        weights(json, service);
        json.key("EnableTagOverride")
            .boolean(service.enable_tag_override);
        if !service.proxy_json.is_empty() {
            json.key("Proxy").raw(&service.shown_proxy_json());
        }
        if !service.connect_json.is_empty() {
            json.key("Connect").raw(&service.connect_json);
        }
        locality(json, "Locality", service.locality.as_ref());
        namespace(json, &service.namespace);
        json.key("Datacenter").string(datacenter);
        more(json);
    });
}

/// Writes a flattened node and service row for `/catalog/service/:name`. See [`service_of`] for `peer`.
pub fn service_node(json: &mut JsonWriter, node: &v1::Node, service: &v1::Service, peer: &str) {
    json.object(|json| {
        json.key("ID").string(&node.id);
        json.key("Node").string(&node.name);
        json.key("Address").string(&node.address);
        json.key("Datacenter").string(&node.datacenter);
        json.key("TaggedAddresses")
            .string_map(&node.tagged_addresses);
        json.key("NodeMeta").string_map(&node.meta);
        json.key("ServiceKind").string(&service.kind);
        json.key("ServiceID").string(service.short_id());
        json.key("ServiceName")
            .string(service.service_name().name());
        json.key("ServiceTags").strings(&service.tags);
        json.key("ServiceAddress").string(&service.address);
        json.key("ServiceTaggedAddresses");
        tagged_addresses(json, service);
        json.key("ServiceWeights");
        weights(json, service);
        json.key("ServiceMeta").string_map(&service.meta);
        json.key("ServicePort").number(service.port.into());
        if !service.ports.is_empty() {
            json.key("ServicePorts");
            ports(json, service);
        }
        json.key("ServiceSocketPath").string(&service.socket_path);
        json.key("ServiceEnableTagOverride")
            .boolean(service.enable_tag_override);
        json.key("ServiceProxy")
            .raw(or_else(&service.shown_proxy_json(), EMPTY_PROXY));
        json.key("ServiceConnect")
            .raw(or_else(&service.connect_json, "{}"));
        locality(json, "ServiceLocality", service.locality.as_ref());
        namespace(json, &service.namespace);
        peer_name(json, peer);
        indexes(json, service.create_index, service.modify_index);
    });
}

fn tagged_addresses(json: &mut JsonWriter, service: &v1::Service) {
    json.object(|json| {
        for (name, tagged) in &service.tagged_addresses {
            json.dynamic_key(name).object(|json| {
                json.key("Address").string(&tagged.address);
                json.key("Port").number(tagged.port.into());
            });
        }
    });
}

fn ports(json: &mut JsonWriter, service: &v1::Service) {
    json.list(&service.ports, |json, port| {
        json.object(|json| {
            json.key("Name").string(&port.name);
            json.key("Port").number(port.port.into());
            json.key("Default").boolean(port.default);
        });
    });
}

fn weights(json: &mut JsonWriter, service: &v1::Service) {
    let (passing, warning) = service
        .weights
        .as_ref()
        .map_or((1, 1), |w| (w.passing, w.warning));
    json.object(|json| {
        json.key("Passing").number(passing.into());
        json.key("Warning").number(warning.into());
    });
}

/// Writes `locality` as the field `name`, if it is set.
pub fn locality(json: &mut JsonWriter, name: &'static str, locality: Option<&v1::Locality>) {
    if let Some(locality) = locality {
        json.key(name).object(|json| {
            json.key("Region").string(&locality.region);
            json.key("Zone").string(&locality.zone);
        });
    }
}

/// Writes a check as it appears in `/health/*` and `/agent/checks`.
pub fn check(json: &mut JsonWriter, check: &v1::Check) {
    check_of(json, check, "");
}

/// Like [`check`], for a check imported from `peer`. An empty `peer` denotes the local cluster.
pub fn check_of(json: &mut JsonWriter, check: &v1::Check, peer: &str) {
    json.object(|json| {
        json.key("Node").string(&check.node);
        json.key("CheckID").string(check.short_id());
        json.key("Name").string(&check.name);
        json.key("Status").string(&check.status);
        json.key("Notes").string(&check.notes);
        json.key("Output").string(&check.output);
        json.key("ServiceID").string(check.short_service_id());
        json.key("ServiceName").string(check.service().name());
        json.key("ServiceTags").strings(&check.service_tags);
        json.key("Type").string(&check.r#type);
        json.key("Interval").string(&check.interval);
        json.key("Timeout").string(&check.timeout);
        json.key("ExposedPort").number(check.exposed_port.into());
        namespace(json, &check.namespace);
        peer_name(json, peer);
        json.key("Definition")
            .raw(or_else(&check.definition_json, "{}"));
        indexes(json, check.create_index, check.modify_index);
    });
}

/// Writes a KV entry. If `with_value` is false, `Value` is null, as in the results of transactional writes.
pub fn kv(
    json: &mut JsonWriter,
    entry: &v1::KvEntry,
    expiry: Option<v1::KeyExpiry>,
    with_value: bool,
) {
    json.object(|json| {
        json.key("LockIndex").number(entry.lock_index);
        json.key("Key").string_lossy(&entry.key);
        json.key("Flags").number(entry.flags);
        if with_value && !entry.value.is_empty() {
            json.key("Value").base64(&entry.value);
        } else {
            json.key("Value").null();
        }
        if !entry.session.is_empty() {
            json.key("Session").string(&entry.session);
        }
        if let Some(expiry) = expiry {
            json.key("TTL")
                .string(&crate::key_ttl::format_millis(expiry.ttl_millis));
            let deadline = crate::ids::UnixMillis(expiry.deadline_millis);
            json.key("ExpiresAt")
                .string(&crate::clock::rfc3339(deadline));
        }
        indexes(json, entry.create_index, entry.modify_index);
    });
}

/// Writes a session, with `LockDelay` in nanoseconds.
pub fn session(json: &mut JsonWriter, session: &v1::Session) {
    json.object(|json| {
        json.key("ID").string(&session.id);
        json.key("Name").string(&session.name);
        json.key("Node").string(&session.node);
        json.key("LockDelay")
            .number(session.lock_delay_millis.saturating_mul(1_000_000));
        json.key("Behavior").string(&session.behavior);
        json.key("TTL").string(&session.ttl);
        json.key("NodeChecks").strings(&session.node_checks);
        json.key("ServiceChecks");
        if session.service_checks.is_empty() {
            json.null();
        } else {
            json.list(&session.service_checks, |json, id| {
                json.object(|json| json.key("ID").string(id))
            });
        }
        indexes(json, session.create_index, session.modify_index);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(write: impl FnOnce(&mut JsonWriter)) -> String {
        let mut json = JsonWriter::default();
        write(&mut json);
        String::from_utf8(json.into_bytes()).unwrap()
    }

    #[test]
    fn kv_entry_encodes_empty_value_as_null_and_omits_empty_session() {
        let mut entry = v1::KvEntry {
            key: "a/b".into(),
            value: "hi".into(),
            create_index: 9,
            modify_index: 10,
            ..Default::default()
        };
        assert_eq!(
            text(|json| kv(json, &entry, None, true)),
            r#"{"LockIndex":0,"Key":"a/b","Flags":0,"Value":"aGk=","CreateIndex":9,"ModifyIndex":10}"#
        );
        entry.value.clear();
        entry.session = "s".to_owned();
        assert_eq!(
            text(|json| kv(json, &entry, None, true)),
            r#"{"LockIndex":0,"Key":"a/b","Flags":0,"Value":null,"Session":"s","CreateIndex":9,"ModifyIndex":10}"#
        );
    }

    #[test]
    fn session_lock_delay_is_encoded_in_nanoseconds() {
        let record = v1::Session {
            id: "i".to_owned(),
            lock_delay_millis: 15_000,
            behavior: "release".to_owned(),
            node_checks: vec!["serfHealth".to_owned()],
            ..Default::default()
        };
        assert_eq!(
            text(|json| session(json, &record)),
            r#"{"ID":"i","Name":"","Node":"","LockDelay":15000000000,"Behavior":"release","TTL":"","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex":0,"ModifyIndex":0}"#
        );
    }

    #[test]
    fn imported_records_include_peer_name() {
        let node = v1::Node::default();
        let check = v1::Check::default();
        let service = v1::Service::default();
        let written = |peer: &str| {
            [
                text(|json| node_of(json, &node, peer)),
                text(|json| service_of(json, &service, peer)),
                text(|json| service_node(json, &node, &service, peer)),
                text(|json| check_of(json, &check, peer)),
            ]
        };
        for text in written("east") {
            assert!(text.contains(r#""PeerName":"east""#), "{text}");
        }
        // Among local records, only services include `PeerName`.
        let has_field = written("").map(|text| text.contains("PeerName"));
        assert_eq!(has_field, [false, true, false, false]);
    }

    #[test]
    fn unset_service_fields_use_consul_defaults() {
        let record = v1::Service {
            id: "w1".to_owned(),
            name: "web".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            text(|json| service(json, &record)),
            r#"{"ID":"w1","Service":"web","Tags":[],"Address":"","TaggedAddresses":{},"Meta":{},"Port":0,"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Proxy":{"Mode":"","MeshGateway":{},"Expose":{}},"Connect":{},"PeerName":"","CreateIndex":0,"ModifyIndex":0}"#
        );
    }
}
