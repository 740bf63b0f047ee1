//! The catalog node of an agentless sidecar (ADR 77).
//!
//! Each sidecar has a node of its own. The node's name ends with the first digits of its ID, and its metadata names the
//! service.

use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

/// Key of the node metadata that contains the sidecar's service. Also the key of the login metadata that ties a token
/// to a sidecar's node.
pub const SIDECAR_META: &str = "weft-sidecar";

/// Number of hexadecimal digits of the node ID in the node name.
const ID_DIGITS: usize = 16;
/// Maximum length of the service name in the node name, which must fit into a DNS label.
const LABEL_MAX: usize = 63 - 1 - ID_DIGITS;

/// Returns the node of the sidecar with the node ID `id`. `service` is a qualified service name.
#[must_use]
pub fn record(id: &str, service: &str, address: &str, datacenter: &str) -> v1::Node {
    v1::Node {
        id: id.to_owned(),
        name: name(id, service),
        address: address.to_owned(),
        datacenter: datacenter.to_owned(),
        meta: [(SIDECAR_META.to_owned(), service.to_owned())]
            .into_iter()
            .collect(),
        ..v1::Node::default()
    }
}

/// Returns the node name of the sidecar with the node ID `id`.
#[must_use]
pub fn name(id: &str, service: &str) -> String {
    let letters = ServiceName::parse(service).name().chars().take(LABEL_MAX);
    let label = letters.map(|letter| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' => letter.to_ascii_lowercase(),
        _ => '-',
    });
    label.chain(suffix(id).chars()).collect()
}

/// Returns `true` if `name` is a node name that a sidecar with the node ID `id` can have.
#[must_use]
pub fn is_name_of(name: &str, id: &str) -> bool {
    let suffix = suffix(id);
    suffix.len() > ID_DIGITS && name.ends_with(&suffix)
}

/// Returns `true` if `node` belongs to a sidecar. The name is checked too, because the servers remove such nodes, and
/// any machine can set the metadata key.
#[must_use]
pub fn is_sidecar(node: &v1::Node) -> bool {
    node.meta.contains_key(SIDECAR_META) && is_name_of(&node.name, &node.id)
}

/// Returns `true` if the catalog has a sidecar's node with this name.
#[must_use]
pub fn is_registered(state: &CatalogState, name: &str) -> bool {
    let trace = ReadTrace::off();
    let node = state.read(&trace).node(name).rows;
    node.is_some_and(|node| is_sidecar(node))
}

fn suffix(id: &str) -> String {
    let digits = id.chars().filter(char::is_ascii_hexdigit).take(ID_DIGITS);
    std::iter::once('-').chain(digits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123abcd-4567-4def-8000-000000000001";

    #[test]
    fn node_name_is_a_dns_label() {
        assert_eq!(name(ID, "shop/Web_v2"), "web-v2-0123abcd45674def");
        assert_eq!(name(ID, &"a".repeat(200)).len(), 63);
    }

    #[test]
    fn machine_with_the_metadata_key_is_not_a_sidecar() {
        let node = record(ID, "web", "192.0.2.1", "dc1");
        assert!(is_sidecar(&node));
        for (name, id) in [("web-1", ID), ("web-", ""), (&node.name, "")] {
            let machine = v1::Node {
                name: name.to_owned(),
                id: id.to_owned(),
                ..node.clone()
            };
            assert!(!is_sidecar(&machine), "{name} {id}");
        }
    }
}
