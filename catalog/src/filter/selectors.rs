//! The `filter=` selectors of nodes, services, flattened service instances, instances with health checks, and checks.
//!
//! Selectors only extract field values; operators are evaluated in the parent module.
//!
//! See the Consul HTTP API, "Filtering".

use weft_proto::compact_map::CompactMap;
use weft_proto::v1::{Check, Node, Service, ServiceAddress};

use super::{Selectable, SelectedValue, SelectorType};
use crate::service_instance::{InstanceHealth, ServiceInstance};

type ValuePredicate<'t> = &'t mut dyn FnMut(SelectedValue<'_>) -> bool;

fn in_map(map: &CompactMap, rest: &[&str], test: ValuePredicate<'_>) -> bool {
    match rest {
        [] => test(SelectedValue::CompactMap(map)),
        [key] => test(
            map.get(key)
                .map_or(SelectedValue::Missing, |value| SelectedValue::Text(value)),
        ),
        _ => false,
    }
}

const fn map_kind(rest: &[&str]) -> Option<SelectorType> {
    match rest {
        [] => Some(SelectorType::Map),
        [_] => Some(SelectorType::Text),
        _ => None,
    }
}

fn in_addresses(map: &CompactMap<ServiceAddress>, rest: &[&str], test: ValuePredicate<'_>) -> bool {
    match rest {
        [] => test(SelectedValue::Names(
            &map.keys().map(String::as_str).collect::<Vec<_>>(),
        )),
        [name, field] => test(match (map.get(name), *field) {
            (Some(address), "Address") => SelectedValue::Text(&address.address),
            (Some(address), _) => SelectedValue::Number(i64::from(address.port)),
            (None, _) => SelectedValue::Missing,
        }),
        _ => false,
    }
}

fn addresses_kind(rest: &[&str]) -> Option<SelectorType> {
    match rest {
        [] => Some(SelectorType::Map),
        [_, "Address"] => Some(SelectorType::Text),
        [_, "Port"] => Some(SelectorType::Number),
        _ => None,
    }
}

/// Tests a field that is stored as JSON. The JSON is only parsed if a selector needs it. A missing key is treated as
/// the zero value of `kind`, like an unset record field.
fn in_json(
    json: &str,
    rest: &[&str],
    kind: Option<SelectorType>,
    test: ValuePredicate<'_>,
) -> bool {
    let zero = match kind {
        Some(SelectorType::Text) => SelectedValue::Text(""),
        Some(SelectorType::Number) => SelectedValue::Number(0),
        Some(SelectorType::Bool) => SelectedValue::Bool(false),
        Some(SelectorType::List | SelectorType::Records | SelectorType::Map) => {
            SelectedValue::Names(&[])
        }
        None => SelectedValue::Missing,
    };
    let root = serde_json::from_str(json).unwrap_or_default();
    walk_json(&root, rest, zero, test)
}

fn walk_json(
    value: &serde_json::Value,
    rest: &[&str],
    zero: SelectedValue<'_>,
    test: ValuePredicate<'_>,
) -> bool {
    use serde_json::Value as Json;
    match (value, rest) {
        (Json::Array(items), []) => test(SelectedValue::Names(
            &items
                .iter()
                .map(|item| item.as_str().unwrap_or_default())
                .collect::<Vec<_>>(),
        )),
        (Json::Array(items), rest) => items.iter().any(|item| walk_json(item, rest, zero, test)),
        (Json::Object(map), [key, further @ ..]) => match map.get(*key) {
            Some(inner) if !inner.is_null() => walk_json(inner, further, zero, test),
            _ => walk_json(&Json::Null, rest, zero, test),
        },
        (Json::Object(map), []) => test(SelectedValue::Names(
            &map.keys().map(String::as_str).collect::<Vec<_>>(),
        )),
        (Json::String(text), []) => test(SelectedValue::Text(text)),
        (Json::Bool(boolean), []) => test(SelectedValue::Bool(*boolean)),
        (Json::Number(number), []) => test(number.as_i64().map_or(zero, SelectedValue::Number)),
        // The proxy has no upstreams, so a selector on an upstream's field cannot match.
        (_, ["Upstreams", _, ..]) => false,
        _ => test(zero),
    }
}

fn proxy_kind(rest: &[&str]) -> Option<SelectorType> {
    Some(match rest {
        ["Upstreams"] => SelectorType::Records,
        ["LocalServicePort"]
        | ["TransparentProxy", "OutboundListenerPort"]
        | ["Upstreams", "LocalBindPort"] => SelectorType::Number,
        ["TransparentProxy", "DialedDirectly"] | ["Expose", "Checks"] => SelectorType::Bool,
        [
            "Mode"
            | "DestinationServiceName"
            | "DestinationServiceID"
            | "LocalServiceAddress"
            | "LocalServiceSocketPath",
        ]
        | ["MeshGateway", "Mode"]
        | ["Upstreams", "MeshGateway", "Mode"]
        | [
            "Upstreams",
            "DestinationType"
            | "DestinationName"
            | "DestinationNamespace"
            | "DestinationPeer"
            | "Datacenter"
            | "LocalBindAddress"
            | "LocalBindSocketPath",
        ] => SelectorType::Text,
        _ => return None,
    })
}

impl Selectable for Node {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["ID" | "Node" | "Address" | "Datacenter"] => Some(SelectorType::Text),
            ["Meta" | "TaggedAddresses", rest @ ..] => map_kind(rest),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: ValuePredicate<'_>) -> bool {
        match selector {
            ["ID"] => test(SelectedValue::Text(&self.id)),
            ["Node"] => test(SelectedValue::Text(&self.name)),
            ["Address"] => test(SelectedValue::Text(&self.address)),
            ["Datacenter"] => test(SelectedValue::Text(&self.datacenter)),
            ["Meta", rest @ ..] => in_map(&self.meta, rest, test),
            ["TaggedAddresses", rest @ ..] => in_map(&self.tagged_addresses, rest, test),
            _ => false,
        }
    }
}

impl Selectable for Service {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["ID" | "Service" | "Namespace" | "Address" | "Kind" | "SocketPath"] => {
                Some(SelectorType::Text)
            }
            ["Port"] | ["Weights", "Passing" | "Warning"] => Some(SelectorType::Number),
            ["EnableTagOverride"] | ["Connect", "Native"] => Some(SelectorType::Bool),
            ["Tags"] => Some(SelectorType::List),
            ["Meta", rest @ ..] => map_kind(rest),
            ["TaggedAddresses", rest @ ..] => addresses_kind(rest),
            ["Proxy", rest @ ..] => proxy_kind(rest),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: ValuePredicate<'_>) -> bool {
        let weights = || {
            self.weights.unwrap_or(weft_proto::v1::Weights {
                passing: 1,
                warning: 1,
            })
        };
        match selector {
            ["ID"] => test(SelectedValue::Text(self.short_id())),
            ["Service"] => test(SelectedValue::Text(self.service_name().name())),
            ["Namespace"] => test(SelectedValue::Text(self.service_name().namespace())),
            ["Address"] => test(SelectedValue::Text(&self.address)),
            ["Kind"] => test(SelectedValue::Text(&self.kind)),
            ["SocketPath"] => test(SelectedValue::Text(&self.socket_path)),
            ["Port"] => test(SelectedValue::Number(i64::from(self.port))),
            ["Weights", "Passing"] => test(SelectedValue::Number(i64::from(weights().passing))),
            ["Weights", "Warning"] => test(SelectedValue::Number(i64::from(weights().warning))),
            ["EnableTagOverride"] => test(SelectedValue::Bool(self.enable_tag_override)),
            ["Connect", rest @ ..] => in_json(&self.connect_json, rest, Self::kind(selector), test),
            ["Tags"] => test(SelectedValue::Texts(&self.tags)),
            ["Meta", rest @ ..] => in_map(&self.meta, rest, test),
            ["TaggedAddresses", rest @ ..] => in_addresses(&self.tagged_addresses, rest, test),
            ["Proxy", rest @ ..] => {
                in_json(&self.shown_proxy_json(), rest, Self::kind(selector), test)
            }
            _ => false,
        }
    }
}

/// Maps a flattened selector such as `ServicePort` to the corresponding field of the service record.
fn service_selector(first: &str) -> Option<&str> {
    match first {
        "ServiceName" => Some("Service"),
        "ServiceID" => Some("ID"),
        "Namespace" => Some("Namespace"),
        other => other
            .strip_prefix("Service")
            .filter(|rest| !matches!(*rest, "" | "Service")),
    }
}

impl Selectable for ServiceInstance<'_> {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["NodeMeta", rest @ ..] => map_kind(rest),
            ["Meta", ..] | [] => None,
            [first, rest @ ..] => match service_selector(first) {
                Some(name) => Service::kind(&[&[name], rest].concat()),
                None => Node::kind(selector),
            },
        }
    }

    fn any(&self, selector: &[&str], test: ValuePredicate<'_>) -> bool {
        match selector {
            ["NodeMeta", rest @ ..] => in_map(&self.node.meta, rest, test),
            [] => false,
            [first, rest @ ..] => match service_selector(first) {
                Some(name) => self.service.any(&[&[name], rest].concat(), test),
                None => self.node.any(selector, test),
            },
        }
    }
}

impl Selectable for InstanceHealth<'_> {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["Node", rest @ ..] => Node::kind(rest),
            ["Service", rest @ ..] => Service::kind(rest),
            ["Checks"] => Some(SelectorType::Records),
            ["Checks", rest @ ..] => Check::kind(rest),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: ValuePredicate<'_>) -> bool {
        match selector {
            ["Node", rest @ ..] => self.node.any(rest, test),
            ["Service", rest @ ..] => self.service.any(rest, test),
            ["Checks"] => test(SelectedValue::Names(
                &self
                    .checks
                    .iter()
                    .map(|check| check.short_id())
                    .collect::<Vec<_>>(),
            )),
            ["Checks", rest @ ..] => self.checks.iter().any(|check| check.any(rest, test)),
            _ => false,
        }
    }
}

impl Selectable for Check {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            [
                "Node" | "CheckID" | "Name" | "Status" | "Notes" | "Output" | "ServiceID"
                | "ServiceName" | "Namespace" | "Type" | "Interval" | "Timeout",
            ] => Some(SelectorType::Text),
            ["ExposedPort"] => Some(SelectorType::Number),
            ["ServiceTags"] => Some(SelectorType::List),
            ["Definition", "TLSSkipVerify" | "GRPCUseTLS"] => Some(SelectorType::Bool),
            [
                "Definition",
                "HTTP" | "Method" | "Body" | "TCP" | "UDP" | "GRPC" | "TLSServerName",
            ] => Some(SelectorType::Text),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: ValuePredicate<'_>) -> bool {
        match selector {
            ["Node"] => test(SelectedValue::Text(&self.node)),
            ["CheckID"] => test(SelectedValue::Text(self.short_id())),
            ["Name"] => test(SelectedValue::Text(&self.name)),
            ["Status"] => test(SelectedValue::Text(&self.status)),
            ["Notes"] => test(SelectedValue::Text(&self.notes)),
            ["Output"] => test(SelectedValue::Text(&self.output)),
            ["ServiceID"] => test(SelectedValue::Text(self.short_service_id())),
            ["ServiceName"] => test(SelectedValue::Text(self.service().name())),
            ["Namespace"] => test(SelectedValue::Text(self.service().namespace())),
            ["Type"] => test(SelectedValue::Text(&self.r#type)),
            ["Interval"] => test(SelectedValue::Text(&self.interval)),
            ["Timeout"] => test(SelectedValue::Text(&self.timeout)),
            ["ExposedPort"] => test(SelectedValue::Number(i64::from(self.exposed_port))),
            ["ServiceTags"] => test(SelectedValue::Texts(&self.service_tags)),
            ["Definition", rest @ ..] => {
                in_json(&self.definition_json, rest, Self::kind(selector), test)
            }
            _ => false,
        }
    }
}
