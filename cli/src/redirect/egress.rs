//! nftables rules for egress traffic, that is, connections to hosts outside the mesh.
//!
//! Local destinations, the proxy's user and the configured DNS resolvers are exempt from these rules. The proxy decides
//! whether to deny a redirected connection.
//!
//! See nft(8), proc_pid_net(5) and resolv.conf(5).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;
use weft_base::platform::{self, TcpListenerInfo};
use weft_proto::service_name::ServiceName;

use super::{RedirectArgs, RedirectPorts, comma_separated};
use crate::client::{AgentHttpClient, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::note;

const RESOLVER_FILE: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;

/// How connections to hosts outside the mesh are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum EgressMode {
    /// All calls pass, and are listed by `weft intention suggest -egress`.
    Observe,
    /// Only calls to the `Destination` of a service pass.
    Block,
}

/// Inputs for generating the egress rules.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EgressRuleInputs {
    /// UID of the user that runs the proxy, if known.
    pub(super) proxy_uid: Option<u32>,
    /// Service destinations that are specified as IP addresses rather than host names.
    pub(super) destinations: BTreeSet<SocketAddr>,
    /// DNS servers of this machine.
    pub(super) resolvers: BTreeSet<IpAddr>,
}

impl EgressRuleInputs {
    pub(super) async fn read(
        client: &AgentHttpClient,
        args: &RedirectArgs,
        outbound: u16,
    ) -> Result<Self, CliFailure> {
        if args.egress == Some(EgressMode::Block) {
            require_policy(client).await?;
        }
        let destinations = match read_destinations(client).await {
            Ok(destinations) => destinations,
            Err(why) => {
                let why = why.message();
                note!("note: destinations that are IP addresses are not redirected: {why}");
                BTreeSet::new()
            }
        };
        let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        // Do not detect the UID with `-netns`, because the socket table does not include listeners in other network
        // namespaces.
        let found = || match args.netns {
            None => listening_uid(&platform::tcp_listeners()?, outbound),
            Some(_) => None,
        };
        let targets = Self {
            proxy_uid: args.proxy_uid.or_else(found),
            destinations,
            resolvers: resolvers(&text(RESOLVER_FILE)),
        };
        if args.egress.is_some() {
            targets.check_users(args)?;
        }
        Ok(targets)
    }

    /// Checks that the proxy's user is known and differs from the application's user. Otherwise, the proxy's outbound
    /// connections would loop back to the proxy.
    fn check_users(&self, args: &RedirectArgs) -> CliResult {
        let Some(proxy_uid) = self.proxy_uid else {
            let what = "-egress needs -proxy-uid, the user that runs the proxy: its own connections must not be redirected";
            return Err(CliFailure::usage(what));
        };
        if args.only_uid != Some(proxy_uid) {
            return Ok(());
        }
        let what = format!(
            "the user {proxy_uid} runs the proxy, too: its own connections must not be redirected"
        );
        let hint = "run the application as a separate user";
        Err(CliFailure::new(CliExit::Conflict, what).hint(hint))
    }

    /// Returns an nftables expression that matches the application's connections, or `None` if they cannot be
    /// distinguished from the proxy's connections.
    ///
    /// Unlike a `return` rule for the proxy's user, this expression also excludes kernel-generated packets, which have
    /// no UID.
    fn application(&self, args: &RedirectArgs) -> Option<String> {
        match (args.only_uid, self.proxy_uid) {
            (Some(only), Some(proxy)) if only == proxy => None,
            (Some(only), _) => Some(format!("meta skuid {only}")),
            (None, Some(proxy)) => Some(format!("meta skuid != {proxy}")),
            (None, None) => None,
        }
    }

    /// Returns the rules that redirect egress TCP connections. They are placed after the rule for virtual addresses.
    pub(super) fn connection_rules(
        &self,
        args: &RedirectArgs,
        ports: &RedirectPorts,
    ) -> Vec<String> {
        let Some(application) = self.application(args) else {
            return Vec::new();
        };
        let Some(mode) = args.egress else {
            let destinations = self.destinations.iter().map(|to| {
                format!(
                    "{application} {} tcp dport {} redirect to :{}",
                    daddr(to.ip()),
                    to.port(),
                    ports.outbound
                )
            });
            return destinations.collect();
        };
        let port = match mode {
            EgressMode::Observe => ports.observed,
            EgressMode::Block => ports.outbound,
        };
        let mut rules = vec!["fib daddr type local return".to_owned()];
        let resolvers = self.resolvers.iter();
        rules.extend(resolvers.map(|ip| format!("{} tcp dport {DNS_PORT} return", daddr(*ip))));
        rules.push(format!(
            "{application} meta l4proto tcp redirect to :{port}"
        ));
        rules
    }

    /// Returns the rules that reject egress UDP, which the proxy does not support. The list is empty except with
    /// `-egress=block`.
    pub(super) fn datagram_rules(&self, args: &RedirectArgs) -> Vec<String> {
        let application = self.application(args);
        let Some(application) = application.filter(|_| args.egress == Some(EgressMode::Block))
        else {
            return Vec::new();
        };
        let mut rules = vec![
            "meta l4proto != udp return".to_owned(),
            // Allow the application to reply to inbound UDP traffic.
            "ct direction reply return".to_owned(),
            "fib daddr type local return".to_owned(),
        ];
        if !args.exclude_uid.is_empty() {
            let excluded = comma_separated(&args.exclude_uid);
            rules.push(format!("meta skuid {{ {excluded} }} return"));
        }
        if !args.exclude_outbound_port.is_empty() {
            let excluded = comma_separated(&args.exclude_outbound_port);
            rules.push(format!("udp dport {{ {excluded} }} return"));
        }
        rules.extend(args.exclude_outbound_cidr.iter().map(|network| {
            let family = if network.contains(':') { "ip6" } else { "ip" };
            format!("{family} daddr {network} return")
        }));
        let resolvers = self.resolvers.iter();
        rules.extend(resolvers.map(|ip| format!("{} udp dport {DNS_PORT} return", daddr(*ip))));
        rules.push(format!("{application} reject"));
        rules
    }

    /// Returns a human-readable summary of the egress rules.
    pub(super) fn summary(&self, args: &RedirectArgs) -> Option<String> {
        let mode = args.egress?;
        let users = match args.only_uid {
            Some(uid) => format!("of user {uid}"),
            None => "of all users except the proxy's user".to_owned(),
        };
        Some(match mode {
            EgressMode::Observe => {
                format!("All other TCP connections {users} pass, and are listed.")
            }
            EgressMode::Block => format!(
                "All other connections {users} are denied, unless a service has the host as Destination."
            ),
        })
    }
}

fn daddr(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("ip daddr {ip}"),
        IpAddr::V6(ip) => format!("ip6 daddr {ip}"),
    }
}

/// The `mesh` config entry.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressMeshEntry {
    transparent_proxy: EgressProxySettings,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressProxySettings {
    mesh_destinations_only: bool,
}

/// A config entry of the kind `terminating-gateway`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressGatewayEntry {
    namespace: String,
    services: Vec<EgressLinkedService>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressLinkedService {
    name: String,
    /// Namespace of the service. If empty, the gateway's namespace is used.
    namespace: String,
}

/// A config entry of the kind `service-defaults`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CapturedServiceDefaults {
    name: String,
    namespace: String,
    destination: EgressDestinationSettings,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressDestinationSettings {
    /// Host names and IP addresses.
    addresses: Vec<String>,
    port: u16,
}

/// Checks that the `mesh` config entry sets `MeshDestinationsOnly`. Without that setting, no egress connection would be
/// denied.
async fn require_policy(client: &AgentHttpClient) -> CliResult {
    let mesh = client
        .get_as::<EgressMeshEntry>("/v1/config/mesh/mesh", &[])
        .await;
    if mesh.is_ok_and(|mesh| mesh.transparent_proxy.mesh_destinations_only) {
        return Ok(());
    }
    let what = "no call would be denied: the config entry mesh does not have MeshDestinationsOnly";
    let hint = r#"echo '{"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}}' | weft config write -"#;
    Err(CliFailure::new(CliExit::Negative, what).hint(hint))
}

/// Returns the IP destinations of the services that are linked to a terminating gateway.
async fn read_destinations(client: &AgentHttpClient) -> Result<BTreeSet<SocketAddr>, CliFailure> {
    let gateways = client
        .get_in_all_namespaces("/v1/config/terminating-gateway", &[])
        .await?;
    let gateways: Vec<EgressGatewayEntry> = decode(&gateways)?;
    if gateways.is_empty() {
        return Ok(BTreeSet::new());
    }
    let services = client
        .get_in_all_namespaces("/v1/config/service-defaults", &[])
        .await?;
    Ok(ip_destinations(&gateways, &decode::<Vec<_>>(&services)?))
}

fn ip_destinations(
    gateways: &[EgressGatewayEntry],
    services: &[CapturedServiceDefaults],
) -> BTreeSet<SocketAddr> {
    let mut linked = BTreeSet::new();
    for gateway in gateways {
        for link in &gateway.services {
            let namespace = if link.namespace.is_empty() {
                &gateway.namespace
            } else {
                &link.namespace
            };
            linked.insert(ServiceName::parse_in(namespace, &link.name).key());
        }
    }
    let mut destinations = BTreeSet::new();
    for service in services {
        let key = ServiceName::new(&service.namespace, &service.name).key();
        if linked
            .iter()
            .any(|link| ServiceName::parse(link).covers(ServiceName::parse(&key)))
        {
            let EgressDestinationSettings { addresses, port } = &service.destination;
            let ips = addresses.iter().filter_map(|host| host.parse().ok());
            destinations.extend(ips.map(|ip| SocketAddr::new(ip, *port)));
        }
    }
    destinations
}

/// Returns the UID that owns the IPv4 listener on `port`, according to `/proc/net/tcp`.
fn listening_uid(listeners: &[TcpListenerInfo], port: u16) -> Option<u32> {
    let found = listeners
        .iter()
        .find(|listener| listener.address.is_ipv4() && listener.address.port() == port);
    found.map(|listener| listener.user)
}

/// Parses the nameservers from `resolv.conf`, excluding loopback addresses.
fn resolvers(text: &str) -> BTreeSet<IpAddr> {
    let addresses = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next().filter(|word| *word == "nameserver");
        let address = address.and_then(|_| words.next())?;
        // An IPv6 address may have a zone, such as `%eth0`.
        address.split('%').next()?.parse().ok()
    });
    addresses.filter(|ip: &IpAddr| !ip.is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn proxy_uid_is_detected_from_listening_port() {
        let table = &[
            ("[::1]:15001", 1_001),
            ("127.0.0.1:15001", 998),
            ("127.0.0.1:22", 0),
        ]
        .map(|(address, user)| TcpListenerInfo {
            address: address.parse().unwrap(),
            user,
            inode: 1,
        });
        assert_eq!(listening_uid(table, 15_001), Some(998));
        assert_eq!(listening_uid(table, 22), Some(0));
        assert_eq!(listening_uid(table, 80), None);
        assert_eq!(listening_uid(&[], 80), None);
    }

    #[test]
    fn resolv_conf_parser_returns_only_remote_nameservers() {
        let text = "# nameserver 192.0.2.1\nsearch example.com\nnameserver 127.0.0.53\nnameserver 192.0.2.53\nnameserver fe80::1%eth0\n";
        let found = resolvers(text).into_iter().map(|ip| ip.to_string());
        assert_eq!(found.collect::<Vec<_>>(), ["192.0.2.53", "fe80::1"]);
    }

    #[test]
    fn only_destinations_linked_to_gateway_are_redirected() {
        let service = |name: &str, host: &str| json!({"Name": name, "Destination": {"Addresses": [host, "b.example"], "Port": 5432}});
        let services = json!([
            service("Bank", "192.0.2.10"),
            service("other", "2001:db8::1"),
            {"Name": "web"}
        ]);
        for (linked, expected) in [
            ("bank", &["192.0.2.10:5432"][..]),
            ("*", &["192.0.2.10:5432", "[2001:db8::1]:5432"]),
            ("web", &[]),
        ] {
            let gateways = json!([{"Name": "out", "Services": [{"Name": linked}]}]);
            let found = ip_destinations(
                &decode::<Vec<_>>(&gateways).unwrap(),
                &decode::<Vec<_>>(&services).unwrap(),
            )
            .into_iter();
            let found: Vec<String> = found.map(|to| to.to_string()).collect();
            assert_eq!(found, expected, "{linked}");
        }
    }
}
