//! The go-sockaddr template functions that list, filter and sort interfaces.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use regex::Regex;

use super::networks::{forwardable, in_rfc, parse_network};
use super::{InterfaceAddress, TemplateValue, attributes};

const FILTERS: [&str; 10] = [
    "include", "exclude", "sort", "unique", "limit", "offset", "math", "attr", "Attr", "join",
];

pub(super) fn call(
    name: &str,
    arguments: &[TemplateValue],
    interfaces: &[InterfaceAddress],
) -> Result<TemplateValue, String> {
    let texts = |values: &[TemplateValue]| {
        values
            .iter()
            .map(TemplateValue::text)
            .collect::<Result<Vec<_>, _>>()
    };
    if !FILTERS.contains(&name) {
        return source(name, &texts(arguments)?, interfaces);
    }
    match arguments.split_last() {
        Some((TemplateValue::List(list), words)) => filter(name, &texts(words)?, list.clone()),
        Some((TemplateValue::Interface(one), words)) => {
            filter(name, &texts(words)?, vec![one.clone()])
        }
        _ => Err(format!(
            "{name} requires a list of interfaces, but its input is text"
        )),
    }
}

fn source(
    name: &str,
    words: &[String],
    interfaces: &[InterfaceAddress],
) -> Result<TemplateValue, String> {
    let mut list = interfaces.to_vec();
    match (name, words) {
        ("GetAllInterfaces", []) => {}
        ("GetDefaultInterfaces", []) => list.retain(|i| i.has_default_route),
        ("GetPrivateInterfaces" | "GetPrivateIP" | "GetPrivateIPs", []) => {
            list = forwardable_interfaces(interfaces, true)
        }
        ("GetPublicInterfaces" | "GetPublicIP" | "GetPublicIPs", []) => {
            list = forwardable_interfaces(interfaces, false)
        }
        ("GetInterfaceIP" | "GetInterfaceIPs", [wanted]) => {
            let wanted = pattern(wanted)?;
            // Drop addresses that other machines cannot reach, but keep loopback addresses so that the loopback
            // interface can be selected.
            list.retain(|i| {
                wanted.is_match(&i.name) && (forwardable(i.address) || i.address.is_loopback())
            });
            sort(&mut list, "type,size")?;
        }
        _ => {
            return Err(format!(
                "{name} is not a function that lists interfaces, such as GetPrivateIP"
            ));
        }
    }
    if name.ends_with("Interfaces") {
        return Ok(TemplateValue::List(list));
    }
    if name.ends_with("IP") {
        list.truncate(1);
    }
    joined(&list, "address", " ")
}

fn joined(
    list: &[InterfaceAddress],
    attribute: &str,
    separator: &str,
) -> Result<TemplateValue, String> {
    let texts: Result<Vec<_>, _> = list.iter().map(|i| attributes::of(i, attribute)).collect();
    Ok(TemplateValue::Text(texts?.join(separator)))
}

/// Returns the private or public forwardable addresses of all interfaces that are up. Interfaces with a default route
/// are sorted first.
fn forwardable_interfaces(interfaces: &[InterfaceAddress], private: bool) -> Vec<InterfaceAddress> {
    let wanted = |i: &&InterfaceAddress| {
        i.up && forwardable(i.address) && in_rfc(i.address, 6890) == private
    };
    let mut list: Vec<_> = interfaces.iter().filter(wanted).cloned().collect();
    list.sort_by(|a, b| {
        compare_by(a, b, "default")
            .then(compare_by(a, b, "type"))
            .then(compare_by(a, b, "size"))
    });
    list
}

fn filter(
    name: &str,
    words: &[String],
    mut list: Vec<InterfaceAddress>,
) -> Result<TemplateValue, String> {
    let not_a_number = |_| format!("{name} requires a number");
    match (name, words) {
        ("include" | "exclude", [selector, value]) => {
            let matches = matcher(selector, value)?;
            let mut kept = Vec::new();
            for one in list {
                if matches(&one)? == (name == "include") {
                    kept.push(one);
                }
            }
            list = kept;
        }
        ("sort", [keys]) => sort(&mut list, keys)?,
        ("unique", [attribute]) => {
            let mut seen = BTreeSet::new();
            list.retain(|i| seen.insert(attributes::of(i, attribute).unwrap_or_default()));
        }
        ("limit", [count]) => list.truncate(count.parse().map_err(not_a_number)?),
        ("offset", [count]) => {
            let count: isize = count.parse().map_err(not_a_number)?;
            let steps = count.unsigned_abs().min(list.len());
            list.drain(..if count < 0 { list.len() - steps } else { steps });
        }
        ("math", [operation, value]) => {
            list = list
                .iter()
                .map(|i| attributes::calculate(i, operation, value))
                .collect::<Result<_, _>>()?;
        }
        ("attr" | "Attr", [attribute]) => return joined(&list[..list.len().min(1)], attribute, ""),
        ("join", [attribute, separator]) => return joined(&list, attribute, separator),
        _ => return Err(format!("{name} does not accept {} arguments", words.len())),
    }
    Ok(TemplateValue::List(list))
}

fn pattern(text: &str) -> Result<Regex, String> {
    Regex::new(text).map_err(|_| format!("{text:?} is not a regular expression"))
}

type InterfaceFilter = Box<dyn Fn(&InterfaceAddress) -> Result<bool, String>>;

fn matcher(selector: &str, value: &str) -> Result<InterfaceFilter, String> {
    let alternatives: Vec<_> = value
        .split('|')
        .map(|one| one.trim().to_ascii_lowercase())
        .collect();
    let numbers = |what: &str| {
        let numbers: Result<Vec<u32>, _> = alternatives
            .iter()
            .map(|one| one.trim_start_matches('/').parse())
            .collect();
        numbers.map_err(|_| format!("{value:?} is not {what}"))
    };
    Ok(match selector.to_ascii_lowercase().as_str() {
        "name" => {
            let pattern = pattern(value)?;
            Box::new(move |i| Ok(pattern.is_match(&i.name)))
        }
        "address" => {
            let pattern = pattern(value)?;
            Box::new(move |i| {
                Ok(pattern.is_match(&attributes::of(i, "string")?)
                    || pattern.is_match(&i.address.to_string()))
            })
        }
        "port" => {
            let matches = pattern(value)?.is_match("0");
            Box::new(move |_| Ok(matches))
        }
        "type" => {
            if !alternatives
                .iter()
                .all(|one| ["ip", "all", "ipv4", "ipv6", "unix"].contains(&one.as_str()))
            {
                return Err(format!(
                    "{value:?} is not a type; valid types: ip, ipv4, ipv6"
                ));
            }
            Box::new(move |i| {
                let own = if i.address.is_ipv4() { "ipv4" } else { "ipv6" };
                Ok(alternatives
                    .iter()
                    .any(|one| ["ip", "all", own].contains(&one.as_str())))
            })
        }
        "network" => {
            let host = |text: &str| text.parse::<IpAddr>().ok().map(IpNet::from);
            let networks: Option<Vec<_>> = alternatives
                .iter()
                .map(|one| parse_network(one).or_else(|| host(one)))
                .collect();
            let networks =
                networks.ok_or_else(|| format!("{value:?} is not a network such as 10.0.0.0/8"))?;
            Box::new(move |i| Ok(networks.iter().any(|net| net.contains(&i.address))))
        }
        "rfc" | "rfcs" => {
            let numbers = numbers("the number of an RFC")?;
            Box::new(move |i| Ok(numbers.iter().any(|rfc| in_rfc(i.address, *rfc))))
        }
        "size" => {
            let lengths = numbers("a prefix length")?;
            Box::new(move |i| Ok(lengths.contains(&i.prefix.into())))
        }
        "flag" | "flags" => Box::new(move |i| attributes::has_flags(i, &alternatives)),
        other => {
            return Err(format!(
                "{other:?} is not a selector; valid selectors: name, type, network, rfc, flags, size, address"
            ));
        }
    })
}

fn sort(list: &mut [InterfaceAddress], keys: &str) -> Result<(), String> {
    for key in keys.split(',').map(str::trim) {
        if !matches!(
            key.trim_start_matches(['-', '+']),
            "default" | "size" | "address" | "name" | "type" | "private" | "port"
        ) {
            return Err(format!(
                "{key:?} is not a sort key; valid sort keys: default, size, address, name, type, private"
            ));
        }
    }
    list.sort_by(|a, b| {
        keys.split(',')
            .map(str::trim)
            .fold(Ordering::Equal, |so_far, key| {
                so_far.then_with(|| match key.strip_prefix('-') {
                    Some(key) => compare_by(b, a, key),
                    None => compare_by(a, b, key.trim_start_matches('+')),
                })
            })
    });
    Ok(())
}

fn compare_by(a: &InterfaceAddress, b: &InterfaceAddress, key: &str) -> Ordering {
    match key {
        "default" => b.has_default_route.cmp(&a.has_default_route),
        // Sort larger networks first, which means shorter prefixes first.
        "size" => a.prefix.cmp(&b.prefix),
        "address" => a.address.cmp(&b.address),
        "name" => a.name.cmp(&b.name),
        "type" => a.address.is_ipv6().cmp(&b.address.is_ipv6()),
        "private" => in_rfc(b.address, 6890).cmp(&in_rfc(a.address, 6890)),
        _ => Ordering::Equal,
    }
}
