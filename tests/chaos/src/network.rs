//! A private test network with one namespace per server. One bridge connects the servers to each other, and a second
//! bridge connects them to the clients.
//!
//! Faults drop or delay packets between servers only, so clients can always reach every server. [`ChaosNetwork::new`]
//! refuses to run in the host's network namespace.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use weft_harness::netns::{self, BridgeLink, ip};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::delay::{DelayedLink, LinkDelay};
use crate::host::{SERVERS_BRIDGE, link_of, namespace};

const CLIENTS_BRIDGE: &str = "clients";
/// Host part of the clients' address.
const CLIENTS: u8 = 254;
/// A port with no listener, used to measure round-trip time.
const CLOSED_PORT: u16 = 9;
const ROUND_TRIP_MAX: Duration = Duration::from_secs(20);

/// A fault applied to packets from one server to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Cut,
    /// Percentage of lost packets.
    Loss(u8),
}

/// Link faults, keyed by sender and receiver.
pub(crate) type LinkFaults = BTreeMap<(u8, u8), LinkFault>;

pub(crate) struct ChaosNetwork {
    servers: u8,
    delayed: Vec<DelayedLink>,
}

/// Returns the address at which other servers reach `server`.
pub(crate) fn server_address(server: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, server)
}

/// Returns the address at which clients reach `server`.
pub(crate) fn client_address(server: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 1, server)
}

/// Returns the path of libfaketime, if it is installed.
pub(crate) fn faketime_library() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten();
    folders
        .map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"))
        .find(|path| path.exists())
}

impl ChaosNetwork {
    /// Creates the network for servers 1 to `servers`.
    pub(crate) fn new(servers: u8) -> Result<Self> {
        let routes = std::fs::read_to_string("/proc/net/route").context("read /proc/net/route")?;
        ensure!(
            std::process::id() == 1 && routes.lines().count() <= 1,
            "this must run in network, mount and process namespaces of its own; weft-chaos makes them"
        );
        netns::prepare()?;
        netns::add_bridge(SERVERS_BRIDGE)?;
        netns::add_bridge(CLIENTS_BRIDGE)?;
        let clients = client_address(CLIENTS);
        ip(&format!("addr add {clients}/24 dev {CLIENTS_BRIDGE}"))?;
        for server in 1..=servers {
            let name = namespace(server);
            netns::add_namespace(&name)?;
            for (device, address, bridge, port) in [
                (
                    "eth0",
                    server_address(server),
                    SERVERS_BRIDGE,
                    link_of(server),
                ),
                (
                    "eth1",
                    client_address(server),
                    CLIENTS_BRIDGE,
                    format!("{name}-clients"),
                ),
            ] {
                let link = BridgeLink {
                    namespace: &name,
                    device,
                    address: &address.to_string(),
                    bridge,
                    port: &port,
                };
                link.add()?;
            }
            let hardware = hardware_address(server);
            ip(&format!("-n {name} link set eth0 address {hardware}"))?;
            // Add static ARP entries, because neighbor resolution times out after three seconds, which long delays
            // would exceed.
            for other in (1..=servers).filter(|other| *other != server) {
                let address = server_address(other);
                let hardware = hardware_address(other);
                ip(&format!(
                    "-n {name} neigh add {address} lladdr {hardware} dev eth0"
                ))?;
            }
        }
        Ok(Self {
            servers,
            delayed: Vec::new(),
        })
    }

    /// Replaces all link faults. Packets are dropped at the receiver, so that senders see no error.
    pub(crate) fn set_faults(&self, faults: &LinkFaults) -> Result<()> {
        for receiver in 1..=self.servers {
            // Add the table first, because deleting a table that does not exist is an error.
            let mut rules = "add table ip chaos\ndelete table ip chaos\n".to_owned();
            rules += "table ip chaos {\n chain input {\n  type filter hook input priority 0;\n";
            for ((from, to), fault) in faults {
                if *to != receiver {
                    continue;
                }
                let from = server_address(*from);
                match fault {
                    LinkFault::Cut => writeln!(rules, "  ip saddr {from} drop")?,
                    LinkFault::Loss(percent) => writeln!(
                        rules,
                        "  ip saddr {from} numgen random mod 100 < {percent} drop"
                    )?,
                }
            }
            rules += " }\n}\n";
            in_namespace(receiver, || load_rules(&rules))??;
        }
        Ok(())
    }

    /// Attaches a server to the servers' bridge or detaches it, without changing its link state.
    pub(crate) fn set_connected(&self, server: u8, is_connected: bool) -> Result<()> {
        let bridge = if is_connected {
            format!("master {SERVERS_BRIDGE}")
        } else {
            "nomaster".to_owned()
        };
        Ok(ip(&format!("link set {} {bridge}", link_of(server)))?)
    }

    /// Delays the packets between each of `servers` and all other servers, until [`Self::end_delays`] is called.
    ///
    /// # Errors
    /// Fails if the measured round-trip time shows that the delay is not in effect.
    pub(crate) fn delay(
        &mut self,
        servers: &[u8],
        delay: LinkDelay,
        clock: &SystemClock,
    ) -> Result<()> {
        for server in servers {
            self.delayed.push(DelayedLink::start(*server, delay)?);
        }
        let least = Duration::from_millis(u64::from(delay.inward_ms + delay.outward_ms) / 2);
        for server in servers {
            let other = *server % self.servers + 1;
            let measured = round_trip(*server, other, clock)?;
            ensure!(
                measured >= least,
                "packets of server {server} return after {measured:?}, although a delay of {delay:?} is set"
            );
        }
        Ok(())
    }

    pub(crate) fn end_delays(&mut self) -> Result<()> {
        self.delayed.drain(..).try_for_each(DelayedLink::end)
    }
}

/// Measures the round-trip time between two servers by connecting to a closed port.
fn round_trip(from: u8, to: u8, clock: &SystemClock) -> Result<Duration> {
    let address = SocketAddr::from((server_address(to), CLOSED_PORT));
    in_namespace(from, || {
        let begun = clock.monotonic();
        // The connection is expected to fail. Only the elapsed time matters.
        let _ = TcpStream::connect_timeout(&address, ROUND_TRIP_MAX);
        clock.monotonic() - begun
    })
}

fn load_rules(rules: &str) -> Result<()> {
    let mut nft = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start nft")?;
    if let Some(mut input) = nft.stdin.take() {
        input.write_all(rules.as_bytes()).context("write to nft")?;
    }
    let done = nft.wait_with_output().context("wait for nft")?;
    if !done.status.success() {
        let message = String::from_utf8_lossy(&done.stderr);
        bail!("nft refused these rules: {message}\n{rules}");
    }
    Ok(())
}

/// Runs `work` on a thread in a server's network namespace. Processes that it spawns inherit the namespace.
pub(crate) fn in_namespace<T: Send>(server: u8, work: impl FnOnce() -> T + Send) -> Result<T> {
    netns::in_namespace(&namespace(server), work).context("enter a network namespace")
}

fn hardware_address(server: u8) -> String {
    format!("02:00:00:00:00:{server:02x}")
}
