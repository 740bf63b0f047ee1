//! Host names in the mesh certificates of gateways, for clients outside the mesh.
//!
//! Owns: how the hosts of a gateway become names of its certificate. Never: reads a config entry.
//! Source: Consul docs, "Ingress gateway", `TLS`.

use std::collections::BTreeSet;

/// Maximum number of names in a certificate. Clients limit the size of a handshake.
const NAMES_MAX: usize = 256;

/// Names for these hosts. `web.ingress.*` stands for `*.ingress.` and a domain of the cluster's DNS, so that a new service
/// needs no new certificate. No name stands for all hosts.
pub(super) fn certificate_names(
    hosts: &BTreeSet<String>,
    domains: &[String],
    datacenter: &str,
) -> Vec<String> {
    let mut names = BTreeSet::new();
    for host in hosts {
        let Some(begin) = host.strip_suffix('*') else {
            names.insert(host.clone());
            continue;
        };
        // A wildcard directly below a domain would cover names of nodes and servers.
        let begin = match begin.split_once('.') {
            None => continue,
            Some((_, "")) => begin.to_owned(),
            Some((_, parent)) => format!("*.{parent}"),
        };
        let namespace = begin.strip_prefix("*.ingress.").unwrap_or_default();
        for domain in domains.iter().map(|domain| domain.trim_matches('.')) {
            if !namespace.is_empty() {
                names.insert(format!("{begin}ns.{domain}"));
                names.insert(format!("{begin}ns.{datacenter}.dc.{domain}"));
            }
            names.insert(format!("{begin}{domain}"));
            names.insert(format!("{begin}{datacenter}.{domain}"));
        }
    }
    let names = names.into_iter().filter(|name| is_dns_name(name));
    names.take(NAMES_MAX).collect()
}

/// Whether the text is a host name (RFC 1123), perhaps with a wildcard as its first label.
fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let mut bytes = label.bytes();
        let is_plain =
            bytes.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        is_plain && !label.is_empty() && label.len() <= 63
    };
    let rest = name.strip_prefix("*.").unwrap_or(name);
    name.len() <= 253 && rest.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_those_that_clients_call() {
        let names = |hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
            certificate_names(&hosts, &["consul.".to_owned()], "dc1").join(" ")
        };
        let own = "*.ingress.consul *.ingress.dc1.consul";
        for (hosts, expected) in [
            (&["web.ingress.*", "db.ingress.*"][..], own),
            (
                &["api.shop.example", "*.shop.example"],
                "*.shop.example api.shop.example",
            ),
            (
                &["web.ingress.shop.*"],
                "*.ingress.shop.consul *.ingress.shop.dc1.consul *.ingress.shop.ns.consul *.ingress.shop.ns.dc1.dc.consul",
            ),
            (&["api.*"], "api.consul api.dc1.consul"),
            (&["*", "", "a b.example", "web.*.example"], ""),
        ] {
            assert_eq!(names(hosts), expected, "{hosts:?}");
        }
    }
}
