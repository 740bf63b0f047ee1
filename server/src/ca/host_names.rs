//! Derives the DNS names in a gateway's mesh certificate from the gateway's hosts. Clients outside the mesh verify
//! these names.
//!
//! See the Consul docs, "Ingress gateway", `TLS`.

use std::collections::BTreeSet;

/// Maximum number of names in a certificate. Clients limit the size of a handshake.
const NAMES_MAX: usize = 256;

/// Returns the certificate names for these hosts.
///
/// A host such as `web.ingress.*` expands to `*.ingress.<domain>` for each DNS domain of the cluster, so adding a
/// service does not require a new certificate. The catch-all host `*` produces no name.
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
        // Never emit a wildcard directly below the DNS domain, because it would also match node and server names.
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

/// Returns `true` if `name` is a valid host name (RFC 1123). The first label may be a wildcard.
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
    fn gateway_hosts_expand_to_certificate_names() {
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
