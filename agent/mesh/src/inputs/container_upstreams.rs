//! Builds the upstreams for a virtual address that a container or pod has connected to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};
use weft_config::definition::CONTAINER_META;
use weft_proto::v1;
use weft_proxy::numbered_port::CALLED_PORT;

/// The proxy maps this port to the service's default port, unless a separate upstream is defined for it.
const HTTP_PORT: u32 = 80;

/// Builds the upstreams for a service's virtual address. Containers are reachable on any port by number. Other
/// instances are reachable on their named ports, and all other port numbers map to the default port. An upstream on
/// port 0 handles all ports without a dedicated upstream.
pub(super) fn upstreams(service: &str, address: IpAddr, instances: &[&v1::Service]) -> Vec<Value> {
    let at = |number: u32, port: &str| {
        let mut upstream = json!({"DestinationName": service, "DestinationPort": port, "LocalBindAddress": address, "LocalBindPort": number});
        if port == CALLED_PORT {
            upstream["Config"] = json!({"protocol": "tcp"});
        }
        upstream
    };
    let named = instances.iter().flat_map(|instance| &instance.ports);
    let further: BTreeMap<_, _> = named
        .filter(|port| !port.default)
        .map(|port| (port.port, &port.name))
        .collect();
    if instances.is_empty()
        || !instances
            .iter()
            .all(|instance| instance.meta.contains_key(CONTAINER_META))
    {
        return further
            .into_iter()
            .map(|(number, name)| at(number, name))
            .chain([at(0, "")])
            .collect();
    }
    let own: BTreeSet<_> = instances
        .iter()
        .map(|instance| instance.port)
        .filter(|port| *port != 0)
        .collect();
    let http = (further.contains_key(&HTTP_PORT) && !own.contains(&HTTP_PORT)).then_some(HTTP_PORT);
    let numbered = http
        .into_iter()
        .chain([0])
        .map(|number| at(number, CALLED_PORT));
    own.into_iter()
        .map(|number| at(number, ""))
        .chain(numbered)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(port: u32, further: u32, is_container: bool) -> v1::Service {
        v1::Service {
            port,
            ports: vec![v1::NamedPort {
                name: "admin".to_owned(),
                port: further,
                default: false,
            }],
            meta: is_container
                .then(|| (CONTAINER_META.to_owned(), "true".to_owned()))
                .into_iter()
                .collect(),
            ..v1::Service::default()
        }
    }

    #[test]
    fn port_numbers_are_preserved_only_if_all_instances_are_containers() {
        for (instances, expected) in [
            (vec![instance(9092, 9093, true)], "9092= 0=@"),
            (vec![instance(22, 80, true)], "22= 80=@ 0=@"),
            (vec![instance(0, 9093, true)], "0=@"),
            (
                vec![instance(9092, 9093, true), instance(9092, 9093, false)],
                "9093=admin 0=",
            ),
            (Vec::new(), "0="),
        ] {
            let found = upstreams("kafka", [240, 0, 0, 1].into(), &Vec::from_iter(&instances));
            let words: Vec<_> = found
                .iter()
                .map(|one| {
                    format!(
                        "{}={}",
                        one["LocalBindPort"],
                        one["DestinationPort"].as_str().unwrap()
                    )
                })
                .collect();
            assert_eq!(words.join(" "), expected);
        }
    }
}
