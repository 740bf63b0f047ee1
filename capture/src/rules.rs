//! The packet filter rules, as input for `nft`. Each text replaces a whole table atomically.
//!
//! Source: nft(8).

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::packet_log::LOG_GROUP;
use crate::protocol::{
    CALLERS_PORT, CALLS_PORT, CaptureRules, DNS_PORT, HeldNetwork, NetworkHold, PROXY_MARK,
    PodRules, RELEASED_MARK, SWAPPED_MARK,
};

const CONTAINER_TABLE: &str = "inet weft_container";
const SENDERS_TABLE: &str = "inet weft_senders";
pub(crate) const GATE_TABLE: &str = "bridge weft_gate";
pub(crate) const PROBES_TABLE: &str = "ip weft_probes";
const PROBES_TABLE_IPV6: &str = "ip6 weft_probes";
/// Source address of probes: the IPv4 dummy address (RFC 7600). The node's own would not do, because callers at a node port have it too.
const PROBE_SOURCE: &str = "192.0.0.8";
/// A unique local address (RFC 4193).
const PROBE_SOURCE_IPV6: &str = "fd77:6566:7400::8";
/// How long the gate holds networks after the last renewal.
const LEASE: &str = "30s";
/// How long calls are held after the proxy's last heartbeat. A proxy of an earlier version sends none, and would release no call.
const HEARTBEAT_TIMEOUT: &str = "10s";
/// The first packet of a connection. Open connections are left alone.
const OPENS: &str = "tcp flags & (syn | ack) == syn";

/// Whether the first packet of a call waits for the proxy's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallHold {
    Now,
    AfterHeartbeat,
    /// For a kernel that cannot log packets.
    Never,
}

/// Leads the calls of a container to the proxy, and closes its ports.
pub(crate) fn captured(rules: &CaptureRules, hold: CallHold) -> String {
    let redirect = format!("redirect to :{CALLS_PORT}");
    let mut calls = vec![
        format!("meta mark {SWAPPED_MARK} meta nfproto ipv4 dnat ip to ip saddr"),
        format!("meta mark {SWAPPED_MARK} meta nfproto ipv6 dnat ip6 to ip6 saddr"),
        format!("meta mark {RELEASED_MARK} {OPENS} {redirect}"),
    ];
    calls.extend(captured_calls(rules, &redirect));
    calls.extend(
        rules
            .resolver
            .map(|resolver| format!("ip daddr {resolver} udp dport 53 redirect to :{DNS_PORT}")),
    );
    let swapped = [
        format!("meta mark {SWAPPED_MARK} meta nfproto ipv4 snat ip to ct original ip daddr"),
        format!("meta mark {SWAPPED_MARK} meta nfproto ipv6 snat ip6 to ct original ip6 daddr"),
    ];
    // Otherwise a query of the container from a port that the proxy has used lately would follow that one to the resolver.
    let own_queries = [format!(
        "meta mark {PROXY_MARK} udp dport 53 ct original zone set 1"
    )];
    let chains = [
        held_calls(rules, hold),
        chain(
            "own_queries",
            "filter hook output priority -300",
            &own_queries,
        ),
        // Before the rules of Docker's resolver.
        chain("calls", "nat hook output priority -110", &calls),
        chain("swapped", "nat hook postrouting priority 90", &swapped),
        // A call that was tracked before the capture is not redirected.
        chain(
            "missed",
            "filter hook output priority 0",
            &captured_calls(rules, "drop"),
        ),
        match &rules.pod {
            Some(pod) => pod_callers(&rules.public_ports, pod),
            None => callers(open_ports(rules)),
        },
    ];
    table(CONTAINER_TABLE, &chains.concat())
}

/// Passes the first packet of each call to the proxy, before the kernel tracks the connection.
fn held_calls(rules: &CaptureRules, hold: CallHold) -> String {
    let elements = match hold {
        CallHold::Now => format!("    elements = {{ tcp timeout {HEARTBEAT_TIMEOUT} }}\n"),
        CallHold::AfterHeartbeat => String::new(),
        CallHold::Never => return String::new(),
    };
    let mut held = vec![
        "meta l4proto != tcp return".to_owned(),
        format!(
            "meta mark {RELEASED_MARK} tcp dport 0 update @held {{ meta l4proto timeout {HEARTBEAT_TIMEOUT} }} drop"
        ),
        "tcp flags & (syn | ack) != syn return".to_owned(),
        format!("meta mark {{ {RELEASED_MARK}, {SWAPPED_MARK} }} return"),
        // The packet does not name the interface that such an address needs.
        "ip6 daddr fe80::/10 return".to_owned(),
    ];
    held.extend(captured_calls(
        rules,
        &format!("meta l4proto @held log group {LOG_GROUP} drop"),
    ));
    format!(
        "  set held {{\n    type inet_proto\n    size 8\n    flags dynamic,timeout\n{elements}  }}\n"
    ) + &chain("held_calls", "filter hook output priority -300", &held)
}

/// Rules that apply `action` to the first packet of each call that belongs to the proxy.
fn captured_calls(rules: &CaptureRules, action: &str) -> Vec<String> {
    let mut lines = vec![
        format!("meta mark {PROXY_MARK} return"),
        "meta l4proto tcp fib daddr type local return".to_owned(),
        // A virtual address leads nowhere else, so no exclusion applies to it.
        format!("ip daddr 240.0.0.0/4 {OPENS} {action}"),
    ];
    let in_mesh = rules
        .mesh_addresses
        .iter()
        .map(|address| address_match("daddr", &(*address).into()));
    lines.extend(in_mesh.map(|destination| format!("{destination} {OPENS} {action}")));
    lines.extend(
        rules
            .excluded_ports
            .iter()
            .map(|port| format!("tcp dport {port} return")),
    );
    lines.extend(rules.excluded_networks.iter().map(|network| {
        format!(
            "meta l4proto tcp {} return",
            address_match("daddr", network)
        )
    }));
    let users = rules.pod.iter().flat_map(|pod| &pod.excluded_users);
    lines.extend(users.map(|user| format!("meta skuid {user} return")));
    lines.push(format!("{OPENS} {action}"));
    lines
}

/// Lets a container open no connection and accept none. Its calls wait, and go on if it is captured in time.
pub(crate) fn closed() -> String {
    let calls = ["oif lo return".to_owned(), format!("{OPENS} drop")];
    table(
        CONTAINER_TABLE,
        &[
            chain("calls", "filter hook output priority 0", &calls),
            callers(Vec::new()),
        ]
        .concat(),
    )
}

/// Refuses all callers but those that the `open` rules let pass.
fn callers(open: Vec<String>) -> String {
    let mut rules = vec!["iif lo return".to_owned()];
    rules.extend(open);
    rules.push(format!("{OPENS} reject with tcp reset"));
    // Not only new flows: a sender that is denied later must not go on.
    rules.push(
        "meta l4proto != { tcp, icmp, igmp, ipv6-icmp } ct direction original drop".to_owned(),
    );
    chain("callers", "filter hook input priority 0", &rules)
}

fn open_ports(rules: &CaptureRules) -> Vec<String> {
    let mut open = vec![format!("meta l4proto != tcp meta mark {PROXY_MARK} return")];
    let public = rules.public_ports.iter();
    open.extend(public.map(|port| format!("meta l4proto {{ tcp, udp }} th dport {port} return")));
    for host in &rules.host_ports.host {
        let source = address_match("saddr", &(*host).into());
        for (protocol, ports) in [
            ("tcp", &rules.host_ports.tcp),
            ("udp", &rules.host_ports.udp),
        ] {
            open.extend(
                ports
                    .iter()
                    .map(|port| format!("{source} {protocol} dport {port} return")),
            );
        }
    }
    open
}

/// Marks the datagrams that a captured container accepts. The table is separate because it changes with the container's neighbours.
pub(crate) fn senders(addresses: &[IpAddr]) -> String {
    let mut rules = vec!["meta l4proto tcp return".to_owned()];
    let sources = addresses
        .iter()
        .map(|address| address_match("saddr", &(*address).into()));
    rules.extend(sources.map(|source| format!("{source} meta mark set {PROXY_MARK} return")));
    table(
        SENDERS_TABLE,
        &chain("senders", "filter hook input priority -10", &rules),
    )
}

/// Leads the connections of a pod's callers to the proxy.
fn pod_callers(public_ports: &[u16], pod: &PodRules) -> String {
    let public = public_ports
        .iter()
        .map(|port| format!("tcp dport {port} return"));
    let probes = pod.probe_ports.iter().flat_map(|port| {
        [
            format!("ip saddr {PROBE_SOURCE} tcp dport {port} return"),
            format!("ip6 saddr {PROBE_SOURCE_IPV6} tcp dport {port} return"),
        ]
    });
    let exceptions: Vec<_> = ["iif lo return".to_owned()]
        .into_iter()
        .chain(public)
        .chain(probes)
        .collect();
    // It matches any socket. Without one, the next chain refuses the call.
    let listens = if pod.refuses_closed_ports {
        " socket transparent { 0, 1 }"
    } else {
        ""
    };
    let redirected = [
        exceptions.clone(),
        vec![format!("{OPENS}{listens} redirect to :{CALLERS_PORT}")],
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
    without_table(CONTAINER_TABLE) + &without_table(SENDERS_TABLE)
}

/// Marks the connections of the node's own root to these ports by their source address. The proxy runs with another group.
pub(crate) fn probes(targets: &[SocketAddr]) -> String {
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = targets.iter().partition(|to| to.is_ipv4());
    probes_table(PROBES_TABLE, "ip", PROBE_SOURCE, &ipv4)
        + &probes_table(PROBES_TABLE_IPV6, "ip6", PROBE_SOURCE_IPV6, &ipv6)
}

fn probes_table(name: &str, family: &str, source: &str, targets: &[SocketAddr]) -> String {
    if targets.is_empty() {
        return without_table(name);
    }
    let targets: Vec<_> = targets
        .iter()
        .map(|to| format!("{} . {}", to.ip(), to.port()))
        .collect();
    let rule = format!(
        "meta skuid 0 meta skgid 0 {family} daddr . tcp dport {{ {} }} snat to {source}",
        targets.join(", ")
    );
    // Before the rules of kube-proxy.
    table(
        name,
        &chain("probes", "nat hook postrouting priority 90", &[rule]),
    )
}

/// Holds the connections of all ports of bridges but the `admitted` ones, by interface index. An address would not do: a new container
/// can get that of one that has just ended. `logs`: the helper gets the packets of held containers, to send them again.
pub(crate) fn gate(networks: &[HeldNetwork], admitted: &[u32], logs: bool) -> String {
    let held = if logs {
        format!("log group {LOG_GROUP} drop")
    } else {
        "drop".to_owned()
    };
    // The table outlives weft, and must do no harm then.
    let without_helper = "meta l4proto != @helper_lease return";
    let mut to = vec![
        "oifname != \"veth*\" return".to_owned(),
        "oif @admitted return".to_owned(),
        without_helper.to_owned(),
    ];
    let mut from = vec![
        "iifname != \"veth*\" return".to_owned(),
        "iif @admitted return".to_owned(),
        without_helper.to_owned(),
    ];
    for HeldNetwork { subnet, hold, .. } in networks {
        let source = address_match("saddr", subnet);
        let destination = address_match("daddr", subnet);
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
                from.push(format!("{destination} {OPENS} {held}"));
                from.extend(
                    matches!(subnet, IpNet::V4(_))
                        .then(|| format!("{source} ip daddr 240.0.0.0/4 {OPENS} {held}")),
                );
            }
            NetworkHold::All => {
                from.push(format!("{source} {OPENS} {held}"));
                // Its neighbours do not know yet whether to accept its datagrams.
                from.push(format!(
                    "{source} meta pkttype other meta l4proto udp {held}"
                ));
            }
        }
    }
    let mut body = String::from("  set admitted {\n    type iface_index\n");
    if !admitted.is_empty() {
        let indexes: Vec<_> = admitted.iter().map(u32::to_string).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(body, "    elements = {{ {} }}", indexes.join(", "));
    }
    body += "  }\n";
    for name in ["lease", "helper_lease"] {
        let _ = writeln!(
            body,
            "  set {name} {{\n    type inet_proto\n    flags timeout\n    elements = {}\n  }}",
            lease_elements()
        );
    }
    body += &chain("to_containers", "filter hook postrouting priority 0", &to);
    body += &chain(
        "from_containers",
        "filter hook prerouting priority 0",
        &from,
    );
    table(GATE_TABLE, &body)
}

/// Keeps the networks of the mesh held while the agent is down.
pub(crate) fn renewed_gate() -> String {
    format!(
        "flush set {GATE_TABLE} helper_lease\nadd element {GATE_TABLE} helper_lease {}\n",
        lease_elements()
    )
}

/// nft 1.0 crashes when it reads a set that nft 1.1.3 or later has written (kubernetes/kubernetes#136786). A final `list` makes it read only
/// the host's table that these commands are for. That table then stays, empty, if they delete it.
pub(crate) fn with_own_table_only(commands: &str) -> String {
    let own = if commands.contains(GATE_TABLE) {
        GATE_TABLE
    } else {
        PROBES_TABLE
    };
    format!("{commands}table {own}\nlist table {own}\n")
}

fn lease_elements() -> String {
    format!("{{ tcp timeout {LEASE}, udp timeout {LEASE} }}")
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
pub(crate) fn without_table(name: &str) -> String {
    format!("table {name}\ndelete table {name}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_come_before_the_rules_that_they_are_exceptions_from() {
        let rules = captured(
            &CaptureRules {
                public_ports: vec![80],
                excluded_ports: vec![25],
                excluded_networks: vec!["10.1.2.3/8".parse().unwrap()],
                mesh_addresses: vec![[10, 0, 0, 7].into()],
                ..CaptureRules::default()
            },
            CallHold::Now,
        );
        let at = |text: &str| rules.find(text).unwrap();
        assert!(
            at("tcp dport 25 return").max(at("ip daddr 10.0.0.0/8 return"))
                < rules.rfind("redirect to :15001").unwrap()
        );
        assert!(at("th dport 80 return") < at("reject"));
        assert!(at("ip daddr 10.0.0.7/32") < at("tcp dport 25 return"));
    }

    #[test]
    fn a_port_for_the_host_is_open_to_its_address_and_protocol_alone() {
        let host_ports = crate::HostPorts {
            host: vec![[172, 18, 0, 1].into()],
            tcp: vec![5432],
            udp: Vec::new(),
        };
        let rules = captured(
            &CaptureRules {
                host_ports,
                ..CaptureRules::default()
            },
            CallHold::Now,
        );
        let of_port: Vec<_> = rules
            .lines()
            .map(str::trim)
            .filter(|line| line.contains("5432"))
            .collect();
        assert_eq!(of_port, ["ip saddr 172.18.0.1/32 tcp dport 5432 return"]);
    }

    #[test]
    fn a_probe_passes_only_at_its_ports() {
        let rules = captured(
            &CaptureRules {
                pod: Some(PodRules {
                    probe_ports: vec![8081],
                    ..PodRules::default()
                }),
                ..CaptureRules::default()
            },
            CallHold::Now,
        );
        let of_probes: Vec<_> = rules
            .lines()
            .map(str::trim)
            .filter(|line| line.contains(PROBE_SOURCE))
            .collect();
        assert_eq!(of_probes, ["ip saddr 192.0.0.8 tcp dport 8081 return"; 2]);
        assert!(rules.find(PROBE_SOURCE) < rules.find("redirect to :15006"));
    }

    #[test]
    fn probes_of_each_ip_version_have_a_source_of_that_version() {
        let rules = probes(&[
            "[fd00::7]:80".parse().unwrap(),
            "10.244.1.7:80".parse().unwrap(),
        ]);
        assert!(rules.contains("ip daddr . tcp dport { 10.244.1.7 . 80 } snat to 192.0.0.8"));
        assert!(rules.contains("ip6 daddr . tcp dport { fd00::7 . 80 } snat to fd77:6566:7400::8"));
        assert!(with_own_table_only(&rules).ends_with("\nlist table ip weft_probes\n"));
    }

    #[test]
    fn only_a_network_without_the_mesh_opens_when_the_gate_is_not_renewed() {
        let network = |subnet: &str, hold| HeldNetwork {
            subnet: subnet.parse().unwrap(),
            hold,
            bridge: String::new(),
        };
        let rules = gate(
            &[
                network("10.1.0.0/16", NetworkHold::All),
                network("10.2.0.0/16", NetworkHold::CallersWhileRenewed),
            ],
            &[],
            true,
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
