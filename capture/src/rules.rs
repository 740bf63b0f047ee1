//! The packet filter rules, as input for `nft`. Each text replaces a whole table atomically.
//!
//! Source: nft(8).

use std::fmt::Write as _;
use std::net::SocketAddrV4;

use ipnet::IpNet;

use crate::protocol::{
    CALLERS_PORT, CALLS_PORT, CaptureRules, DNS_PORT, HeldNetwork, NetworkHold, PROXY_MARK,
    PodRules,
};

const CONTAINER_TABLE: &str = "inet weft_container";
pub(crate) const GATE_TABLE: &str = "bridge weft_gate";
const PROBES_TABLE: &str = "ip weft_probes";
/// Source address of probes: the IPv4 dummy address (RFC 7600). The node's own would not do, because callers at a node port have it too.
const PROBE_SOURCE: &str = "192.0.0.8";
/// How long networks without a container of the mesh are held after the last renewal.
const LEASE: &str = "30s";
/// The first packet of a connection. Open connections are left alone.
const OPENS: &str = "tcp flags & (syn | ack) == syn";

/// Leads the calls of a container to the proxy, and closes its ports.
pub(crate) fn captured(rules: &CaptureRules) -> String {
    let mut exceptions = vec![
        format!("meta mark {PROXY_MARK} return"),
        "meta l4proto tcp fib daddr type local return".to_owned(),
    ];
    exceptions.extend(
        rules
            .excluded_ports
            .iter()
            .map(|port| format!("tcp dport {port} return")),
    );
    exceptions.extend(rules.excluded_networks.iter().map(|network| {
        format!(
            "meta l4proto tcp {} return",
            address_match("daddr", network)
        )
    }));
    let users = rules.pod.iter().flat_map(|pod| &pod.excluded_users);
    exceptions.extend(users.map(|user| format!("meta skuid {user} return")));
    let (mut calls, mut missed) = (exceptions.clone(), exceptions);
    // A virtual address leads nowhere else, so no exclusion applies to it.
    calls.insert(
        1,
        format!("ip daddr 240.0.0.0/4 {OPENS} redirect to :{CALLS_PORT}"),
    );
    calls.extend(
        rules
            .resolver
            .map(|resolver| format!("ip daddr {resolver} udp dport 53 redirect to :{DNS_PORT}")),
    );
    calls.push(format!("{OPENS} redirect to :{CALLS_PORT}"));
    // A call that was tracked before the capture is not redirected.
    missed.push(format!("{OPENS} drop"));
    // Otherwise a query of the container from a port that the proxy has used lately would follow that one to the resolver.
    let own_queries = [format!(
        "meta mark {PROXY_MARK} udp dport 53 ct original zone set 1"
    )];
    let chains = [
        chain(
            "own_queries",
            "filter hook output priority -300",
            &own_queries,
        ),
        // Before the rules of Docker's resolver.
        chain("calls", "nat hook output priority -110", &calls),
        chain("missed", "filter hook output priority 0", &missed),
        match &rules.pod {
            Some(pod) => pod_callers(&rules.public_ports, pod),
            None => callers(&rules.public_ports),
        },
    ];
    table(CONTAINER_TABLE, &chains.concat())
}

/// Lets a container open no connection and accept none. Its calls wait, and go on if it is captured in time.
pub(crate) fn closed() -> String {
    let calls = ["oif lo return".to_owned(), format!("{OPENS} drop")];
    table(
        CONTAINER_TABLE,
        &[
            chain("calls", "filter hook output priority 0", &calls),
            callers(&[]),
        ]
        .concat(),
    )
}

fn callers(public_ports: &[u16]) -> String {
    let mut rules = vec!["iif lo return".to_owned()];
    rules.extend(
        public_ports
            .iter()
            .map(|port| format!("meta l4proto {{ tcp, udp }} th dport {port} return")),
    );
    rules.push(format!("{OPENS} reject with tcp reset"));
    rules.push("meta l4proto != { tcp, icmp, ipv6-icmp } ct state new drop".to_owned());
    chain("callers", "filter hook input priority 0", &rules)
}

/// Leads the connections of a pod's callers to the proxy.
fn pod_callers(public_ports: &[u16], pod: &PodRules) -> String {
    let public = public_ports
        .iter()
        .map(|port| format!("tcp dport {port} return"));
    let probes = pod
        .probe_ports
        .iter()
        .map(|port| format!("ip saddr {PROBE_SOURCE} tcp dport {port} return"));
    let exceptions: Vec<_> = ["iif lo return".to_owned()]
        .into_iter()
        .chain(public)
        .chain(probes)
        .collect();
    let redirected = [
        exceptions.clone(),
        vec![format!("{OPENS} redirect to :{CALLERS_PORT}")],
    ]
    .concat();
    // A connection that was tracked before the capture is not redirected.
    let missed = [
        exceptions,
        vec![format!(
            "tcp dport != {CALLERS_PORT} {OPENS} reject with tcp reset"
        )],
    ]
    .concat();
    chain("callers", "nat hook prerouting priority -110", &redirected)
        + &chain("missed_callers", "filter hook input priority 0", &missed)
}

/// Takes a container out of the mesh.
pub(crate) fn released() -> String {
    without_table(CONTAINER_TABLE)
}

/// Marks the connections of the node's own root to these ports by their source address. The proxy runs with another group.
pub(crate) fn probes(targets: &[SocketAddrV4]) -> String {
    if targets.is_empty() {
        return without_table(PROBES_TABLE);
    }
    let targets: Vec<_> = targets
        .iter()
        .map(|to| format!("{} . {}", to.ip(), to.port()))
        .collect();
    let rule = format!(
        "meta skuid 0 meta skgid 0 ip daddr . tcp dport {{ {} }} snat to {PROBE_SOURCE}",
        targets.join(", ")
    );
    // Before the rules of kube-proxy.
    table(
        PROBES_TABLE,
        &chain("probes", "nat hook postrouting priority 90", &[rule]),
    )
}

/// Holds the connections of all ports of bridges but the `admitted` ones, by interface index. An address would not do: a new container
/// can get that of one that has just ended.
pub(crate) fn gate(networks: &[HeldNetwork], admitted: &[u32]) -> String {
    let mut to = vec![
        "oifname != \"veth*\" return".to_owned(),
        "oif @admitted return".to_owned(),
    ];
    let mut from = vec![
        "iifname != \"veth*\" return".to_owned(),
        "iif @admitted return".to_owned(),
    ];
    for HeldNetwork { subnet, hold } in networks {
        let (source, destination) = (
            address_match("saddr", subnet),
            address_match("daddr", subnet),
        );
        let lease = if *hold == NetworkHold::CallersWhileRenewed {
            "meta l4proto @lease "
        } else {
            ""
        };
        to.push(format!("{lease}{destination} {OPENS} drop"));
        // Higher ports receive the responses to its own datagrams, such as DNS queries.
        to.push(format!("{lease}{destination} udp dport < 32768 drop"));
        match hold {
            NetworkHold::CallersWhileRenewed => {}
            NetworkHold::MeshCalls => {
                from.push(format!("{destination} {OPENS} drop"));
                from.extend(
                    matches!(subnet, IpNet::V4(_))
                        .then(|| format!("{source} ip daddr 240.0.0.0/4 {OPENS} drop")),
                );
            }
            NetworkHold::All => from.push(format!("{source} {OPENS} drop")),
        }
    }
    let mut body = String::from("  set admitted {\n    type iface_index\n");
    if !admitted.is_empty() {
        let indexes: Vec<_> = admitted.iter().map(u32::to_string).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(body, "    elements = {{ {} }}", indexes.join(", "));
    }
    let _ = writeln!(
        body,
        "  }}\n  set lease {{\n    type inet_proto\n    flags timeout\n    elements = {{ tcp timeout {LEASE}, udp timeout {LEASE} }}\n  }}"
    );
    body += &chain("to_containers", "filter hook postrouting priority 0", &to);
    body += &chain(
        "from_containers",
        "filter hook prerouting priority 0",
        &from,
    );
    table(GATE_TABLE, &body)
}

fn address_match(side: &str, network: &IpNet) -> String {
    let family = if matches!(network, IpNet::V4(_)) {
        "ip"
    } else {
        "ip6"
    };
    format!("{family} {side} {}", network.trunc())
}

fn chain(name: &str, hook: &str, rules: &[String]) -> String {
    format!(
        "  chain {name} {{\n    type {hook}; policy accept;\n    {}\n  }}\n",
        rules.join("\n    ")
    )
}

fn table(name: &str, body: &str) -> String {
    format!("{}table {name} {{\n{body}}}\n", without_table(name))
}

/// Only a table that exists can be deleted.
fn without_table(name: &str) -> String {
    format!("table {name}\ndelete table {name}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_come_before_the_rules_that_they_are_exceptions_from() {
        let rules = captured(&CaptureRules {
            resolver: None,
            public_ports: vec![80],
            excluded_ports: vec![25],
            excluded_networks: vec!["10.1.2.3/8".parse().unwrap()],
            pod: None,
        });
        let at = |text: &str| rules.find(text).unwrap();
        assert!(
            at("tcp dport 25 return").max(at("ip daddr 10.0.0.0/8 return"))
                < rules.rfind("redirect to :15001").unwrap()
        );
        assert!(at("th dport 80 return") < at("reject"));
    }

    #[test]
    fn a_probe_passes_only_at_its_ports() {
        let rules = captured(&CaptureRules {
            pod: Some(PodRules {
                probe_ports: vec![8081],
                ..PodRules::default()
            }),
            ..CaptureRules::default()
        });
        let of_probes: Vec<_> = rules
            .lines()
            .map(str::trim)
            .filter(|line| line.contains(PROBE_SOURCE))
            .collect();
        assert_eq!(of_probes, ["ip saddr 192.0.0.8 tcp dport 8081 return"; 2]);
        assert!(rules.find(PROBE_SOURCE) < rules.find("redirect to :15006"));
    }

    #[test]
    fn only_a_network_without_the_mesh_opens_when_the_gate_is_not_renewed() {
        let network = |subnet: &str, hold| HeldNetwork {
            subnet: subnet.parse().unwrap(),
            hold,
        };
        let rules = gate(
            &[
                network("10.1.0.0/16", NetworkHold::All),
                network("10.2.0.0/16", NetworkHold::CallersWhileRenewed),
            ],
            &[],
        );
        for line in rules.lines().filter(|line| line.ends_with("drop")) {
            assert_eq!(
                line.contains("@lease"),
                line.contains("10.2.0.0/16"),
                "{line}"
            );
        }
        assert!(rules.contains("ip saddr 10.1.0.0/16") && !rules.contains("ip saddr 10.2.0.0/16"));
    }
}
