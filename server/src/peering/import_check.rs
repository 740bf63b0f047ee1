//! Validates a peer's exports before they are imported, because another cluster may be faulty or hostile.
//!
//! Checks names, addresses and config entries. The state machine checks the rest when it applies the import. Invalid
//! changes are rejected, never repaired.

use std::collections::BTreeMap;
use std::net::IpAddr;

use prost::Message as _;
use serde_json::{Map, Value};
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::peering::imported_entries;
use weft_catalog::{CatalogState, MESH_CUT_OFFS_MAX};
use weft_identity::ca::{SpiffeId, TrustDomain, root_facts};
use weft_proto::compact_map::CompactMap;
use weft_proto::service_name::{ServiceName, parse_namespace};
use weft_proto::v1;

use super::token::{check_peer_name, is_host_port};

const NAME_BYTES_MAX: usize = 255;
const VALUE_BYTES_MAX: usize = 4 << 10;
/// Maximum number of tags or map entries in one record.
const ITEMS_MAX: usize = 256;
/// Maximum number of checks per instance, because each check stores a copy of the instance's tags. weft sends only one
/// check.
const CHECKS_MAX: usize = 8;
const ROOTS_MAX: usize = 16;
const ROOT_BYTES_MAX: usize = 16 << 10;
pub(super) const ADDRESSES_MAX: usize = 64;
/// Maximum size of an instance, including its node and checks. An instance must fit into one log entry.
const INSTANCE_BYTES_MAX: usize = 1_000_000;

/// Validates an import command before it is proposed, and returns an error message for the log if it is invalid.
///
/// `import` is the currently imported state. `has_namespaces` is true if services outside `default` can be stored.
pub(super) fn check_import(
    import: &CatalogState,
    command: &v1::PeerImport,
    has_namespaces: bool,
) -> Result<(), String> {
    let mut nodes = BTreeMap::new();
    let mut check = |service: &v1::PeerService| {
        check_service(service)?;
        check_namespace(service, has_namespaces)?;
        check_same_nodes(service, &mut nodes)
    };
    command.services.iter().try_for_each(&mut check)?;
    command.changes.iter().try_for_each(|change| {
        check(&v1::PeerService {
            name: change.name.clone(),
            instances: change.instances.clone(),
            entries: if change.entries.is_empty() {
                imported_entries(import, &change.name)
            } else {
                change.entries.clone()
            },
        })
    })
}

/// Checks that a message does not contain conflicting versions of a node.
///
/// Updating a node iterates over all its instances, so a message that flips a node back and forth would keep every
/// server busy. `nodes` contains the nodes already seen in the message, keyed by lowercase name.
fn check_same_nodes(
    service: &v1::PeerService,
    nodes: &mut BTreeMap<String, v1::Node>,
) -> Result<(), String> {
    for node in service.instances.iter().flat_map(|instance| &instance.node) {
        let first = nodes.entry(node.name.to_ascii_lowercase());
        if first.or_insert_with(|| node.clone()) != node {
            return Err(format!(
                "the message has two different nodes {:?}",
                node.name
            ));
        }
    }
    Ok(())
}

fn check_service(service: &v1::PeerService) -> Result<(), String> {
    check_name("the service's name", &service.name)?;
    if service.name != service.name.to_ascii_lowercase() || service.name == "consul" {
        return Err(format!(
            "{:?} is not the name of an exported service",
            service.name
        ));
    }
    service.instances.iter().try_for_each(check_peer_instance)?;
    // A service without instances is listed only through its `service-defaults` entry. Without that entry, its other
    // entries would never be removed.
    let is_defaults = |entry: &v1::ConfigEntry| {
        entry.kind == Kind::ServiceDefaults.as_str() && entry.name == service.name
    };
    if !service.entries.iter().any(is_defaults) {
        return Err("the service has no service-defaults".to_owned());
    }
    for entry in &service.entries {
        let parsed = ParsedConfigEntry::from_row(entry);
        // Validate the entry now, because stored entries are not validated again.
        let checked = parsed.and_then(|parsed| {
            ParsedConfigEntry::checked(parsed.kind, parsed.service_name().to_string(), parsed.body)
        });
        checked.map_err(|why| format!("{} {:?}: {why}", entry.kind, entry.name))?;
    }
    Ok(())
}

/// Validates one instance. The exporting side also calls this, to omit instances that would be rejected.
pub(super) fn check_peer_instance(instance: &v1::PeerInstance) -> Result<(), String> {
    let (Some(node), Some(instance_service)) = (&instance.node, &instance.service) else {
        return Err("an instance has no node or no service".to_owned());
    };
    check_node(node)?;
    check_instance(instance_service)?;
    if instance.checks.len() > CHECKS_MAX {
        return Err(format!(
            "the instance {:?} has too many checks",
            instance_service.id
        ));
    }
    for check in &instance.checks {
        check_name("a check's id", &check.id)?;
        check_value("a check's output", &check.output)?;
        check_object("a check's definition", &check.definition_json)?;
    }
    if instance.encoded_len() > INSTANCE_BYTES_MAX {
        return Err(format!(
            "the instance {:?} is too large",
            instance_service.id
        ));
    }
    Ok(())
}

/// Checks that all instances are in the same namespace, and that their names and ids are qualified with that namespace.
fn check_namespace(service: &v1::PeerService, has_namespaces: bool) -> Result<(), String> {
    let mut instances = service
        .instances
        .iter()
        .flat_map(|one| &one.service)
        .peekable();
    let namespace = instances.peek().map_or("", |first| &first.namespace);
    if !namespace.is_empty() && !has_namespaces {
        return Err("this cluster is at a version that does not support namespaces".to_owned());
    }
    let is_key = |key: &str| ServiceName::from_key(namespace, key).key() == key;
    let is_valid = parse_namespace(namespace).is_ok_and(|parsed| parsed == namespace)
        && instances.all(|one| one.namespace == namespace && is_key(&one.name) && is_key(&one.id));
    is_valid
        .then_some(())
        .ok_or_else(|| "the namespace of an instance does not fit its name or id".to_owned())
}

fn check_node(node: &v1::Node) -> Result<(), String> {
    check_name("a node's name", &node.name)?;
    check_address(&node.address)?;
    for address in node.tagged_addresses.values() {
        check_address(address)?;
    }
    check_pairs(&node.meta)
}

fn check_instance(service: &v1::Service) -> Result<(), String> {
    check_name("a service id", &service.id)?;
    if !service.kind.is_empty() || !service.proxy_json.is_empty() {
        return Err(format!(
            "the instance {:?} is a proxy or a gateway",
            service.id
        ));
    }
    // A socket path would refer to a file on this cluster's hosts.
    if !service.socket_path.is_empty() {
        return Err(format!("the instance {:?} is at a unix socket", service.id));
    }
    check_object("the mesh settings of an instance", &service.connect_json)?;
    if service.port > u32::from(u16::MAX) {
        return Err(format!("the port {} does not exist", service.port));
    }
    if !service.address.is_empty() {
        check_address(&service.address)?;
    }
    for tagged in service.tagged_addresses.values() {
        check_address(&tagged.address)?;
    }
    if service.tags.len() > ITEMS_MAX {
        return Err(format!("the instance {:?} has too many tags", service.id));
    }
    for tag in &service.tags {
        check_value("a tag", tag)?;
    }
    check_pairs(&service.meta)
}

fn check_pairs(pairs: &CompactMap) -> Result<(), String> {
    if pairs.len() > ITEMS_MAX {
        return Err("a record has too much metadata".to_owned());
    }
    for (key, value) in pairs {
        check_name("a key of the metadata", key)?;
        check_value("a value of the metadata", value)?;
    }
    Ok(())
}

fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_valid =
        (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    is_valid
        .then_some(())
        .ok_or_else(|| format!("{what} is empty, too long or has control characters"))
}

fn check_value(what: &str, value: &str) -> Result<(), String> {
    (value.len() <= VALUE_BYTES_MAX)
        .then_some(())
        .ok_or_else(|| format!("{what} is longer than {VALUE_BYTES_MAX} bytes"))
}

/// Checks that `json` is empty or a JSON object, because API responses embed it verbatim.
fn check_object(what: &str, json: &str) -> Result<(), String> {
    check_value(what, json)?;
    let is_object = json.is_empty() || serde_json::from_str::<Map<String, Value>>(json).is_ok();
    is_object
        .then_some(())
        .ok_or_else(|| format!("{what} is not a JSON object"))
}

/// Validates an IP address or host name. Rejects virtual addresses (`240.0.0.0/4`), which are reserved for this
/// cluster's mesh.
fn check_address(address: &str) -> Result<(), String> {
    check_name("an address", address)?;
    match address.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(IpAddr::V4(address)) if address.octets()[0] >= 240 => {
            Err(format!("{address} is a virtual address"))
        }
        _ => Ok(()),
    }
}

/// Validates the metadata that a peer sends about itself. The error message is logged and returned to the peer.
pub(super) fn check_facts(facts: &v1::PeerFacts) -> Result<(), String> {
    check_peer_name(&facts.name)?;
    check_name("the datacenter's name", &facts.datacenter)?;
    let domain = TrustDomain::parse(&facts.trust_domain);
    let domain = domain.map_err(|_| "the trust domain is invalid".to_owned())?;
    let is_root = |root: &String| root.len() <= ROOT_BYTES_MAX && root_facts(root).is_some();
    if facts.roots.is_empty() || facts.roots.len() > ROOTS_MAX || !facts.roots.iter().all(is_root) {
        return Err("the CA certificates are missing or invalid".to_owned());
    }
    let is_own = |cut: &v1::MeshCutOff| {
        SpiffeId::parse(&cut.spiffe_id).is_ok_and(|id| *id.trust_domain() == domain)
    };
    if facts.cut_offs.len() > MESH_CUT_OFFS_MAX || !facts.cut_offs.iter().all(is_own) {
        return Err("a cut-off identity is invalid, or there are too many".to_owned());
    }
    for addresses in [&facts.server_addresses, &facts.gateways] {
        let are_valid = addresses.iter().all(|address| is_host_port(address));
        if !are_valid || addresses.len() > ADDRESSES_MAX {
            return Err("an address is not host:port, or there are too many".to_owned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> v1::PeerService {
        v1::PeerService {
            name: "web".into(),
            instances: vec![v1::PeerInstance {
                node: Some(v1::Node {
                    name: "n1".into(),
                    address: "192.0.2.7".into(),
                    ..v1::Node::default()
                }),
                service: Some(v1::Service {
                    id: "web-1".into(),
                    name: "web".into(),
                    port: 8080,
                    ..v1::Service::default()
                }),
                checks: Vec::new(),
            }],
            entries: vec![v1::ConfigEntry {
                kind: "service-defaults".into(),
                name: "web".into(),
                json: r#"{"Kind":"service-defaults","Name":"web","Protocol":"http"}"#.into(),
                ..v1::ConfigEntry::default()
            }],
        }
    }

    #[test]
    fn message_with_conflicting_node_records_is_rejected() {
        let mut moved = service();
        moved.instances[0].node.as_mut().unwrap().address = "192.0.2.8".into();
        let check = |services| {
            check_import(
                &CatalogState::default(),
                &v1::PeerImport {
                    services,
                    ..Default::default()
                },
                true,
            )
        };
        assert_eq!(check(vec![service(), service()]), Ok(()));
        assert_eq!(
            check(vec![service(), moved]).unwrap_err(),
            r#"the message has two different nodes "n1""#
        );
    }

    #[test]
    fn instance_name_and_id_must_match_namespace() {
        for (namespace, name, id, has_namespaces, is_valid) in [
            ("shop", "shop/web", "shop/web-1", true, true),
            ("", "team/web", "web-1", false, true),
            ("shop", "shop/web", "shop/web-1", false, false),
            ("shop", "web", "shop/web-1", true, false),
            ("shop", "mail/web", "shop/web-1", true, false),
            ("shop", "shop/web", "web-1", true, false),
            ("default", "web", "web-1", true, false),
            ("*", "*/web", "*/web-1", true, false),
        ] {
            let mut service = service();
            let instance = service.instances[0].service.as_mut().unwrap();
            instance.namespace = namespace.into();
            instance.name = name.into();
            instance.id = id.into();
            assert_eq!(
                check_namespace(&service, has_namespaces).is_ok(),
                is_valid,
                "{namespace} {name} {id}"
            );
        }
    }

    #[test]
    fn invalid_exported_services_are_rejected() {
        assert_eq!(check_service(&service()), Ok(()));
        type Edit = fn(&mut v1::PeerService);
        fn instance(service: &mut v1::PeerService) -> &mut v1::Service {
            service.instances[0].service.as_mut().unwrap()
        }
        fn node(service: &mut v1::PeerService) -> &mut v1::Node {
            service.instances[0].node.as_mut().unwrap()
        }
        let broken: [(&str, Edit); 16] = [
            ("no name", |service| service.name.clear()),
            ("the servers", |service| service.name = "consul".into()),
            ("not folded", |service| service.name = "Web".into()),
            ("a proxy", |service| {
                instance(service).kind = "connect-proxy".into()
            }),
            ("a virtual address", |service| {
                node(service).address = "240.0.0.1".into()
            }),
            ("no address", |service| node(service).address.clear()),
            ("a control character", |service| {
                node(service).name = "n\n1".into()
            }),
            ("no such port", |service| instance(service).port = 65_536),
            ("a virtual address in the other form", |service| {
                node(service).address = "::ffff:240.0.0.1".into()
            }),
            ("a unix socket", |service| {
                instance(service).socket_path = "/run/app.sock".into()
            }),
            ("more JSON than one object", |service| {
                instance(service).connect_json = r#"{},"Port":1"#.into()
            }),
            ("a definition that is none", |service| {
                service.instances[0].checks.push(v1::Check {
                    id: "c".into(),
                    definition_json: "1".into(),
                    ..v1::Check::default()
                });
            }),
            ("too many checks", |service| {
                let check = v1::Check {
                    id: "c".into(),
                    ..v1::Check::default()
                };
                service.instances[0].checks = vec![check; CHECKS_MAX + 1];
            }),
            ("no defaults", |service| service.entries.clear()),
            ("no node", |service| service.instances[0].node = None),
            ("an invalid entry", |service| {
                service.entries[0].json =
                    r#"{"Kind":"service-defaults","Name":"web","Protocol":"smoke"}"#.into();
            }),
        ];
        for (what, edit) in broken {
            let mut service = service();
            edit(&mut service);
            assert!(check_service(&service).is_err(), "{what}");
        }
    }
}
