//! The addresses and ports that the agent listens on and advertises.

use crate::problem::NO_KEY_MATERIAL;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::values::ConfigBuilder;
use crate::address_template;
use crate::definition::SidecarPorts;
use crate::problem::ProblemCode;
use crate::raw::{RawAddresses, RawPorts};
use crate::runtime::{ListenAddr, NetworkConfig, TlsConfig};

/// Default bind address when `bind_addr` is not set. An agent without encryption binds to loopback (see `exposure`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DefaultBind {
    Loopback,
    AllInterfacesIfAdvertised,
    AllInterfaces,
}

/// The settings that determine addresses.
pub(super) struct AddressSettings<'a> {
    pub(super) server: bool,
    pub(super) default_bind: DefaultBind,
    pub(super) bind_addr: Option<&'a str>,
    pub(super) serf_lan: Option<&'a str>,
    pub(super) serf_wan: Option<&'a str>,
    pub(super) client_addr: Option<&'a str>,
    /// `advertise_addr`, `advertise_addr_ipv4`, `advertise_addr_ipv6`, as configured.
    pub(super) advertise: [Option<&'a str>; 3],
    pub(super) advertise_wan: [Option<&'a str>; 3],
    pub(super) addresses: RawAddresses,
    pub(super) ports: RawPorts,
}

/// Default of `ports.grpc_tls` on servers, where peered clusters connect.
const PEERING_PORT: i64 = 8_503;

/// Indicates which of the default server ports for cross-cluster traffic are set explicitly in the configuration.
#[derive(Clone, Copy)]
struct DefaultPorts {
    peering: bool,
    serf_wan: bool,
}

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

impl ConfigBuilder<'_> {
    pub(super) fn network(&mut self, settings: AddressSettings<'_>) -> NetworkConfig {
        let bind = self.bind(&settings);
        let serf_bind = self
            .single_address("serf_lan", settings.serf_lan)
            .unwrap_or(bind);
        let wan_bind = self
            .single_address("serf_wan", settings.serf_wan)
            .unwrap_or(bind);
        let advertise = self.advertise(&settings, bind);
        let wan = self.first_address(
            &[
                "advertise_addr_wan",
                "advertise_addr_wan_ipv4",
                "advertise_addr_wan_ipv6",
            ],
            settings.advertise_wan,
            wan_bind,
        );
        let advertise_wan = wan.unwrap_or(advertise);
        let ports = &settings.ports;
        let client = settings.client_addr.unwrap_or("127.0.0.1").to_owned();
        let of = |own: &Option<String>| {
            own.clone()
                .filter(|a| !a.is_empty())
                .unwrap_or_else(|| client.clone())
        };
        let key = |name: &str| {
            if self
                .merged
                .span(&format!("addresses.{name}"))
                .is_some_and(|_| true)
            {
                format!("addresses.{name}")
            } else {
                "client_addr".into()
            }
        };
        let keys = ["http", "https", "dns", "grpc", "grpc_tls", "metrics"].map(key);
        let addresses = &settings.addresses;
        let rpc = self.required_port("ports.server", ports.server, 8300);
        let serf_lan = self.required_port("ports.serf_lan", ports.serf_lan, 8301);
        let dns = self.listeners(
            &keys[2],
            &of(&addresses.dns),
            ("ports.dns", ports.dns, 8600),
        );
        let metrics = self.listeners(
            &keys[5],
            &of(&addresses.metrics),
            ("ports.metrics", ports.metrics, -1),
        );
        let grpc_tls_default = if settings.server { PEERING_PORT } else { -1 };
        let grpc_tls = self.listeners(
            &keys[4],
            &of(&addresses.grpc_tls),
            ("ports.grpc_tls", ports.grpc_tls, grpc_tls_default),
        );
        let peering = peering_listeners(&settings, bind, &grpc_tls);
        let mut network = NetworkConfig {
            peering,
            // Accept Envoy connections only if the port is set explicitly. The default port is for cluster peering
            // only.
            grpc_tls: match ports.grpc_tls {
                Some(_) => grpc_tls,
                None => Vec::new(),
            },
            bind,
            advertise,
            advertise_wan,
            tagged_addresses: tagged_addresses(&settings, advertise, advertise_wan),
            rpc: SocketAddr::new(bind, rpc),
            serf_lan: SocketAddr::new(serf_bind, serf_lan),
            serf_wan: self
                .port("ports.serf_wan", ports.serf_wan, 8302)
                .map(|port| SocketAddr::new(wan_bind, port)),
            http: self.listeners(
                &keys[0],
                &of(&addresses.http),
                ("ports.http", ports.http, 8500),
            ),
            https: self.listeners(
                &keys[1],
                &of(&addresses.https),
                ("ports.https", ports.https, -1),
            ),
            dns: self.only_ip(&keys[2], "DNS", dns),
            metrics: self.only_ip(&keys[5], "the metrics port", metrics),
            grpc: self.listeners(
                &keys[3],
                &of(&addresses.grpc),
                ("ports.grpc", ports.grpc, -1),
            ),
            sidecar_ports: self.sidecar_ports(ports),
        };
        let explicitly_set = DefaultPorts {
            peering: ports.grpc_tls.is_some(),
            serf_wan: ports.serf_wan.is_some(),
        };
        self.check_port_conflicts(&mut network, settings.server, explicitly_set);
        network
    }

    /// Disables the HTTPS and gRPC TLS listeners with a warning if they have no certificate.
    ///
    /// This is not an error, because test suites written for Consul set these ports without using them. Servers still
    /// use the gRPC port for peering.
    pub(super) fn disable_tls_without_certificate(
        &mut self,
        network: &mut NetworkConfig,
        tls: &TlsConfig,
    ) {
        let ports = [
            (
                "ports.https",
                "HTTPS",
                "https",
                &mut network.https,
                &tls.https,
            ),
            (
                "ports.grpc_tls",
                "gRPC over TLS",
                "grpc",
                &mut network.grpc_tls,
                &tls.grpc,
            ),
        ];
        for (key, name, section, listeners, tls) in ports {
            if listeners.is_empty() || tls.has_certificate() {
                continue;
            }
            listeners.clear();
            if !network.peering.is_empty() && section == "grpc" {
                continue;
            }
            let message = format!("{key} is set, but there is no certificate: {name} is off");
            let hint = format!(
                "set cert_file and key_file in tls.{section}; `weft tls cert create` creates them"
            );
            self.problem(ProblemCode::Advice, key, message, Some(&hint));
        }
    }

    /// Returns the inclusive port range for sidecars, or `None` if either end is 0 or negative.
    fn sidecar_ports(&mut self, ports: &RawPorts) -> SidecarPorts {
        let min = "ports.sidecar_min_port";
        let max = "ports.sidecar_max_port";
        let from = self.port(min, ports.sidecar_min_port, 21_000)?;
        let to = self.port(max, ports.sidecar_max_port, 21_255)?;
        if to < from {
            let message = format!("{min} {from} is greater than {max} {to}");
            let help = "swap them; to assign every sidecar's port yourself, set both to 0";
            self.problem(ProblemCode::Conflict, min, message, Some(help));
        }
        Some(from..=to)
    }

    fn bind(&mut self, settings: &AddressSettings<'_>) -> IpAddr {
        if let Some(address) = self.single_address("bind_addr", settings.bind_addr) {
            return address;
        }
        let mut advertised = settings
            .advertise
            .into_iter()
            .flatten()
            .filter(|text| !text.is_empty());
        let is_advertised = advertised.any(|text| {
            !text
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback())
        });
        let (message, hint) = match (settings.default_bind, is_advertised) {
            _ if settings.bind_addr.is_some() => return Ipv4Addr::UNSPECIFIED.into(),
            (DefaultBind::AllInterfaces, _) | (DefaultBind::AllInterfacesIfAdvertised, true) => {
                return Ipv4Addr::UNSPECIFIED.into();
            }
            (_, true) => (
                format!("{NO_KEY_MATERIAL}, so other agents cannot reach advertise_addr"),
                "create keys with: weft init; or set allow_unencrypted = true",
            ),
            (_, false) => (
                NO_KEY_MATERIAL.to_owned(),
                "create keys with: weft init; or set bind_addr",
            ),
        };
        self.problem(ProblemCode::Advice, "bind_addr", message, Some(hint));
        LOOPBACK
    }

    /// Evaluates a setting to a single IP address. Returns `None` if the setting is unset or invalid.
    fn single_address(&mut self, key: &str, given: Option<&str>) -> Option<IpAddr> {
        let given = given.filter(|text| !text.trim().is_empty())?;
        let text = match address_template::expand(given, &self.machine.interfaces) {
            Ok(text) => text,
            Err(error) => {
                self.problem(ProblemCode::BadValue, key, format!("{key}: {error}"), None);
                return None;
            }
        };
        let bare = text.trim_start_matches('[').trim_end_matches(']');
        match bare.parse() {
            Ok(address) => Some(address),
            Err(_) => {
                let message = match text.split_whitespace().count() {
                    0 => format!("{key} {given:?} evaluates to no address"),
                    1 => format!("{key} {text:?} is not an IP address"),
                    _ => format!("{key} must be exactly one address, not {text:?}"),
                };
                self.problem(ProblemCode::BadValue, key, message, None);
                None
            }
        }
    }

    /// Selects the address to advertise. The general key takes precedence over the IPv4 and IPv6 keys. A
    /// family-specific address is selected only if the agent accepts that family on `bind`.
    fn first_address(
        &mut self,
        keys: &[&str; 3],
        given: [Option<&str>; 3],
        bind: IpAddr,
    ) -> Option<IpAddr> {
        let found = keys
            .iter()
            .zip(given)
            .map(|(key, text)| (*key, self.single_address(key, text)));
        let found: Vec<_> = found.collect();
        for (key, address) in &found {
            if address.is_some_and(|a| a.is_unspecified()) {
                let message = format!(
                    "{key} must not be the unspecified address; other agents could not connect to it"
                );
                self.problem(ProblemCode::BadValue, key, message, None);
            }
        }
        if found[1].1.is_some_and(|a| a.is_ipv6()) || found[2].1.is_some_and(|a| a.is_ipv4()) {
            let message = format!(
                "{} must be an IPv4 address, and {} an IPv6 address",
                keys[1], keys[2]
            );
            self.problem(ProblemCode::BadValue, keys[1], message, None);
        }
        // A socket bound to `::` accepts both IPv4 and IPv6.
        let is_served = |address: &IpAddr| {
            address.is_ipv6() == bind.is_ipv6() || bind.is_ipv6() && bind.is_unspecified()
        };
        let mut of_family = found[1..].iter().filter_map(|(_, address)| *address);
        found[0].1.or_else(|| of_family.find(is_served))
    }

    fn advertise(&mut self, settings: &AddressSettings<'_>, bind: IpAddr) -> IpAddr {
        let keys = [
            "advertise_addr",
            "advertise_addr_ipv4",
            "advertise_addr_ipv6",
        ];
        if let Some(address) = self.first_address(&keys, settings.advertise, bind) {
            return address;
        }
        if !bind.is_unspecified() {
            return bind;
        }
        match self.guess_advertise(bind.is_ipv6()) {
            Ok(address) => address,
            Err(message) => {
                self.problem(
                    ProblemCode::BadValue,
                    "bind_addr",
                    message,
                    Some("set advertise_addr, or bind_addr to one of these addresses"),
                );
                LOOPBACK
            }
        }
    }

    /// Selects the advertised address as Consul does: the only private IPv4 address, falling back to the only public
    /// IPv4 address. When bound to `::`, selects an IPv6 address and prefers public addresses.
    fn guess_advertise(&self, v6: bool) -> Result<IpAddr, String> {
        let family = if v6 { "ipv6" } else { "ipv4" };
        let sources = if v6 {
            ["GetPublicInterfaces", "GetPrivateInterfaces"]
        } else {
            ["GetPrivateInterfaces", "GetPublicInterfaces"]
        };
        // Use container bridges only as a last resort, because other machines cannot reach them.
        let all = &self.machine.interfaces;
        let mut outer = all.clone();
        outer.retain(|one| one.has_default_route || !is_container_bridge(&one.name));
        let choices = [&outer, all].map(|interfaces| sources.map(|source| (interfaces, source)));
        for (interfaces, source) in choices.into_iter().flatten() {
            let template = format!(
                "{{{{ {source} | include \"type\" \"{family}\" | join \"address\" \" \" }}}}"
            );
            let found = address_template::expand(&template, interfaces)?;
            let addresses: Vec<IpAddr> = found
                .split_whitespace()
                .filter_map(|text| text.parse().ok())
                .collect();
            match addresses.as_slice() {
                [] => {}
                [one] => return Ok(*one),
                _ => {
                    return Err(format!(
                        "several addresses could be advertised: {}",
                        found.replace(' ', ", ")
                    ));
                }
            }
        }
        Err(format!(
            "no {family} address was found that could be advertised"
        ))
    }

    fn port(&mut self, key: &str, given: Option<i64>, default: i64) -> Option<u16> {
        let port = self.count(key, given, default, -1..=65_535);
        u16::try_from(port).ok().filter(|port| *port > 0)
    }

    fn required_port(&mut self, key: &str, given: Option<i64>, default: u16) -> u16 {
        self.port(key, given, i64::from(default))
            .unwrap_or_else(|| {
                self.problem(
                    ProblemCode::BadValue,
                    key,
                    format!("{key} cannot be disabled"),
                    None,
                );
                default
            })
    }

    fn listeners(
        &mut self,
        key: &str,
        addresses: &str,
        port: (&str, Option<i64>, i64),
    ) -> Vec<ListenAddr> {
        let port = self.port(port.0, port.1, port.2);
        let expanded = match address_template::expand(addresses, &self.machine.interfaces) {
            Ok(text) => text,
            Err(error) => {
                self.problem(ProblemCode::BadValue, key, format!("{key}: {error}"), None);
                return Vec::new();
            }
        };
        let mut out = Vec::new();
        // An address template may evaluate to an address that is also listed explicitly.
        let mut seen = BTreeSet::new();
        for word in expanded
            .split_whitespace()
            .filter(|word| seen.insert(*word))
        {
            let Some(port) = port else { break };
            if let Some(path) = word.strip_prefix("unix://") {
                out.push(ListenAddr::Unix(path.into()));
            } else if let Ok(address) = word.trim_start_matches('[').trim_end_matches(']').parse() {
                out.push(ListenAddr::Ip(SocketAddr::new(address, port)));
            } else {
                let message = format!("{key} {word:?} is neither an IP address nor unix:///path");
                self.problem(ProblemCode::BadValue, key, message, None);
            }
        }
        if out.is_empty() && port.is_some() && expanded.is_empty() {
            self.problem(
                ProblemCode::BadValue,
                key,
                format!("{key} {addresses:?} evaluates to no address"),
                None,
            );
        }
        out
    }

    fn only_ip(&mut self, key: &str, what: &str, listeners: Vec<ListenAddr>) -> Vec<SocketAddr> {
        let mut out = Vec::new();
        for listener in listeners {
            match listener {
                ListenAddr::Ip(address) => out.push(address),
                ListenAddr::Unix(_) if key == "client_addr" => {}
                ListenAddr::Unix(_) => self.problem(
                    ProblemCode::BadValue,
                    key,
                    format!("{what} cannot listen on a Unix socket"),
                    None,
                ),
            }
        }
        out
    }

    /// Reports listeners that share an address and port, because the second listener would fail to bind.
    fn check_port_conflicts(
        &mut self,
        network: &mut NetworkConfig,
        server: bool,
        explicitly_set: DefaultPorts,
    ) {
        let mut taken: Vec<(&str, SocketAddr)> = vec![("serf_lan", network.serf_lan)];
        if server {
            taken.push(("server", network.rpc));
        }
        taken.extend(network.dns.iter().map(|address| ("dns", *address)));
        taken.extend(network.metrics.iter().map(|address| ("metrics", *address)));
        let envoys = (!server).then_some(&network.grpc_tls);
        let more = [
            ("http", &network.http),
            ("https", &network.https),
            ("grpc", &network.grpc),
        ];
        let envoys = envoys.map(|list| ("grpc_tls", list));
        for (name, list) in more.into_iter().chain(envoys) {
            taken.extend(list.iter().filter_map(|l| {
                if let ListenAddr::Ip(a) = l {
                    Some((name, *a))
                } else {
                    None
                }
            }));
        }
        // Silently disable the default peering and WAN ports if they conflict, so that configurations from before these
        // defaults remain valid. Peers and other datacenters then cannot connect.
        let is_free = |address: &SocketAddr| !taken.iter().any(|(_, one)| overlap(*one, *address));
        if !explicitly_set.peering {
            network.peering.retain(is_free);
        }
        if !explicitly_set.serf_wan {
            network.serf_wan = network.serf_wan.filter(is_free);
        }
        if server {
            let wan = network.serf_wan.filter(|_| explicitly_set.serf_wan);
            taken.extend(wan.map(|address| ("serf_wan", address)));
            let peering = network.peering.iter().filter(|_| explicitly_set.peering);
            taken.extend(peering.map(|address| ("grpc_tls", *address)));
        }
        for (nth, (name, address)) in taken.iter().enumerate() {
            let other = taken[..nth]
                .iter()
                .find(|(_, other)| overlap(*address, *other));
            if let Some((first, _)) = other {
                let message = format!("ports.{name} and ports.{first} both use {address}");
                let key = [format!("ports.{name}"), format!("ports.{first}")];
                let key = if self
                    .merged
                    .span(&key[0])
                    .is_some_and(|s| self.merged.span("ports") != Some(s))
                {
                    &key[0]
                } else {
                    &key[1]
                };
                self.problem(
                    ProblemCode::Conflict,
                    key,
                    message,
                    Some("change one of the two ports"),
                );
            }
        }
    }
}

/// Returns the addresses on which a server accepts peering connections.
///
/// These are the `addresses.grpc_tls` listeners. If that setting is absent, the server also listens on `bind_addr`,
/// because `client_addr` is usually not reachable from other machines.
fn peering_listeners(
    settings: &AddressSettings<'_>,
    bind: IpAddr,
    grpc_tls: &[ListenAddr],
) -> Vec<SocketAddr> {
    let port = settings.ports.grpc_tls.unwrap_or(PEERING_PORT);
    let port = u16::try_from(port).ok().filter(|port| *port > 0);
    let Some(port) = port.filter(|_| settings.server) else {
        return Vec::new();
    };
    let own = SocketAddr::new(bind, port);
    let envoys = grpc_tls.iter().filter_map(|listener| match listener {
        ListenAddr::Ip(address) => Some(*address),
        ListenAddr::Unix(_) => None,
    });
    let mut listeners: Vec<SocketAddr> = envoys.collect();
    let configured = settings.addresses.grpc_tls.as_deref();
    let covers =
        |one: &SocketAddr| overlap(*one, own) && (one.ip().is_unspecified() || *one == own);
    if configured.is_none_or(str::is_empty) && !listeners.iter().any(covers) {
        listeners.retain(|one| !overlap(*one, own));
        listeners.push(own);
    }
    listeners
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let everything = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && (a.ip() == b.ip() || (everything && a.is_ipv4() == b.is_ipv4()))
}

/// Builds the node's tagged addresses, using the same tag names as Consul.
fn tagged_addresses(
    settings: &AddressSettings<'_>,
    lan: IpAddr,
    wan: IpAddr,
) -> BTreeMap<String, String> {
    let mut out = BTreeMap::from([
        ("lan".to_owned(), lan.to_string()),
        ("wan".to_owned(), wan.to_string()),
    ]);
    let own = |given: Option<&str>, v6: bool, fallback: IpAddr| {
        let given: Option<IpAddr> = given.and_then(|text| text.parse().ok());
        given.or((fallback.is_ipv6() == v6).then_some(fallback))
    };
    for (key, given, v6, fallback) in [
        ("lan_ipv4", settings.advertise[1], false, lan),
        ("lan_ipv6", settings.advertise[2], true, lan),
        ("wan_ipv4", settings.advertise_wan[1], false, wan),
        ("wan_ipv6", settings.advertise_wan[2], true, wan),
    ] {
        if let Some(address) = own(given, v6, fallback) {
            out.insert(key.to_owned(), address.to_string());
        }
    }
    out
}

/// Parses the address of a recursor. The port defaults to 53.
pub(super) fn parse_recursor(text: &str) -> Option<SocketAddr> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    text.parse().ok().or_else(|| {
        bare.parse::<IpAddr>()
            .ok()
            .map(|ip| SocketAddr::new(ip, 53))
    })
}

/// Returns `true` if `name` looks like the name of a Docker or Podman bridge interface.
fn is_container_bridge(name: &str) -> bool {
    let is_network_id =
        |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let stem = name.trim_end_matches(|character: char| character.is_ascii_digit());
    ["docker", "docker_gwbridge", "podman", "cni-podman"].contains(&stem)
        || name.strip_prefix("br-").is_some_and(is_network_id)
}
