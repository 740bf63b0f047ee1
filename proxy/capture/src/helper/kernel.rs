//! The capture helper's privileged kernel operations, in both the host's and containers' network namespaces.
//!
//! Also restricts which namespaces the helper may enter.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Socket, Type};

use crate::packet::{HeldPacket, raw_socket};
use crate::packet_log::{self, DATAGRAM_GROUP, LOG_GROUP, LoggedPacket};
use crate::protocol::{
    DNS_PORT, NamespaceAddresses, PROXY_MARK, RELEASED_MARK, SWAPPED_MARK, SocketKind,
};
use crate::rules::{self, CallHold};
use crate::{links, netlink, waiting_calls};

/// `PATH` used to find `nft`. Set explicitly because a daemon's `PATH` often lacks these directories.
const PROGRAM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
// Constants from linux/netfilter/nf_tables.h and netlink(7). The high byte of a message type identifies the netfilter
// subsystem.
const NFT_MSG_NEWRULE: u16 = 0x0a06;
const NFT_MSG_GETRULE: u16 = 0x0a07;
const NFTA_RULE_TABLE: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;

/// Operations that require kernel capabilities. Tests substitute a fake implementation.
pub(super) trait HelperKernel {
    /// Runs `nft` in the given network namespace, or in the host's namespace if `None`.
    fn nft(&self, namespace: Option<&Path>, commands: &str) -> io::Result<()>;
    /// Returns `true` if the host's probe table contains any rules. This is called every second, so it does not spawn
    /// `nft`.
    fn has_probe_rules(&self) -> io::Result<bool>;
    fn sockets(&self, namespace: &Path, kind: SocketKind, count: usize)
    -> io::Result<Vec<OwnedFd>>;
    /// Checks for a proxy in the container, and returns when the rules should start holding new connections for it.
    /// Returns `None` if no proxy is listening.
    fn proxy_in(&self, namespace: &Path) -> io::Result<Option<CallHold>>;
    /// Applies newly installed rules to connection attempts that started earlier. `held` contains their SYN packets,
    /// buffered by the gate.
    fn redirect_waiting_calls(&self, namespace: &Path, held: &[HeldPacket]) -> io::Result<()>;
    /// Resends packets buffered by the gate, bypassing the proxy. Delivery is best effort.
    fn resend_packets(&self, namespace: &Path, packets: &[HeldPacket]);
    fn next_held_packet(&self) -> Option<LoggedPacket>;
    /// Removes all rules and routes that the helper added to a namespace.
    fn release(&self, namespace: &Path) -> io::Result<()>;
    fn veth_peer_indexes(&self, namespace: &Path) -> io::Result<Vec<u32>>;
    /// Returns the names of the host's network interfaces.
    fn interfaces(&self) -> io::Result<BTreeSet<String>>;
    fn namespaces(&self) -> io::Result<NamespaceAddresses>;
}

pub(super) struct LinuxKernel {
    namespace_dirs: Vec<PathBuf>,
    /// Device and inode of the host's network namespace.
    own_namespace: (u64, u64),
    /// Socket that receives the packets dropped by the gate. If `None`, a blocked connection proceeds only when its SYN
    /// is retransmitted.
    gate_log: Option<Socket>,
}

impl HelperKernel for LinuxKernel {
    fn nft(&self, namespace: Option<&Path>, commands: &str) -> io::Result<()> {
        match namespace {
            Some(namespace) => self.inside(namespace, || nft(commands)),
            None => match nft(commands) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    nft(&rules::with_own_table_only(commands))
                }
                result => result,
            },
        }
    }

    fn has_probe_rules(&self) -> io::Result<bool> {
        let name = rules::PROBES_TABLE.rsplit(' ').next().unwrap_or_default();
        // An all-zero header selects all address families.
        let mut body = vec![0; 4];
        body.extend(netlink::attribute(
            NFTA_RULE_TABLE,
            format!("{name}\0").as_bytes(),
        ));
        let mut socket = netlink::open(netlink::NETLINK_NETFILTER)?;
        socket.send(&netlink::request(NFT_MSG_GETRULE, NLM_F_DUMP, &body))?;
        let mut received = [0; 8_192];
        let length = socket.read(&mut received)?;
        match netlink::messages(&received[..length]).next() {
            Some((NFT_MSG_NEWRULE, _)) => Ok(true),
            Some((netlink::NLMSG_DONE, _)) => Ok(false),
            _ => Err(io::Error::other(
                "the kernel does not list its nftables rules",
            )),
        }
    }

    fn sockets(
        &self,
        namespace: &Path,
        kind: SocketKind,
        count: usize,
    ) -> io::Result<Vec<OwnedFd>> {
        self.inside(namespace, || {
            (0..count).map(|_| marked_socket(kind)).collect()
        })
    }

    fn proxy_in(&self, namespace: &Path) -> io::Result<Option<CallHold>> {
        let hold = || {
            if packet_log::has_receiver() {
                CallHold::Now
            } else {
                CallHold::AfterHeartbeat
            }
        };
        self.inside(namespace, || Ok(has_proxy()?.then(hold)))
    }

    fn redirect_waiting_calls(&self, namespace: &Path, held: &[HeldPacket]) -> io::Result<()> {
        self.inside(namespace, || {
            // Ignore errors, because the route already exists if the container was captured before.
            let _ = links::set_virtual_route(true);
            waiting_calls::delete_conntrack_entries()?;
            // Ignore errors, because the client retransmits its SYN anyway.
            let _ = send_packets(held, 0);
            Ok(())
        })
    }

    fn resend_packets(&self, namespace: &Path, packets: &[HeldPacket]) {
        let _ = self.inside(namespace, || send_packets(packets, PROXY_MARK));
    }

    fn next_held_packet(&self) -> Option<LoggedPacket> {
        packet_log::receive(self.gate_log.as_ref()?).ok()
    }

    fn release(&self, namespace: &Path) -> io::Result<()> {
        self.inside(namespace, || {
            // Ignore errors, because the route does not exist in a namespace that was never captured.
            let _ = links::set_virtual_route(false);
            nft(&rules::released())
        })
    }

    fn veth_peer_indexes(&self, namespace: &Path) -> io::Result<Vec<u32>> {
        self.inside(namespace, links::veth_peer_indexes)
    }

    fn interfaces(&self) -> io::Result<BTreeSet<String>> {
        let table = std::fs::read_to_string("/proc/self/net/dev")?;
        Ok(table
            .lines()
            .filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()))
            .collect())
    }

    /// Lists the namespaces and their addresses. Namespaces that cannot be entered are skipped, because they may be
    /// created or deleted concurrently.
    fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        let mut found = Vec::new();
        for dir in self.namespace_dirs.iter().filter(|dir| dir.exists()) {
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                let addresses = self.inside(&path, || {
                    let routes = std::fs::read_to_string("/proc/thread-self/net/fib_trie")?;
                    // This file does not exist on kernels without IPv6.
                    let of_ipv6 = std::fs::read_to_string("/proc/thread-self/net/if_inet6")
                        .unwrap_or_default();
                    Ok(own_addresses(&routes)
                        .into_iter()
                        .map(IpAddr::from)
                        .chain(ipv6_addresses(&of_ipv6))
                        .collect())
                });
                found.extend(addresses.ok().map(|addresses| (path, addresses)));
            }
        }
        Ok(found)
    }
}

impl LinuxKernel {
    pub(super) fn new(namespace_dirs: Vec<PathBuf>, has_gate: bool) -> io::Result<Self> {
        let own = std::fs::metadata("/proc/self/ns/net")?;
        Ok(Self {
            namespace_dirs,
            own_namespace: (own.dev(), own.ino()),
            gate_log: has_gate
                .then(|| packet_log::open(LOG_GROUP))
                .and_then(Result::ok),
        })
    }

    /// Lists the files in the namespace directories. A namespace is mounted on its file shortly after the file is created.
    pub(super) fn namespace_files(&self) -> BTreeSet<PathBuf> {
        let dirs = self
            .namespace_dirs
            .iter()
            .filter_map(|dir| dir.canonicalize().ok());
        let entries = dirs.filter_map(|dir| std::fs::read_dir(dir).ok()).flatten();
        entries.flatten().map(|entry| entry.path()).collect()
    }

    /// Returns `true` if a namespace other than the host's is mounted at `path`.
    pub(super) fn is_container_namespace(&self, path: &Path) -> bool {
        let (device, inode) = self.own_namespace;
        std::fs::metadata(path).is_ok_and(|found| found.dev() == device && found.ino() != inode)
    }

    /// Runs `work` on a thread in a container's network namespace.
    pub(super) fn inside<T: Send>(
        &self,
        namespace: &Path,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let entered = |file: File| {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).map_err(
                |error| {
                    io::Error::other(format!(
                        "cannot enter {}: {error}; in a container, mount its directory with rslave",
                        namespace.display()
                    ))
                },
            )?;
            work()
        };
        let file = self
            .open(namespace)
            .map_err(|error| io::Error::other(format!("{}: {error}", namespace.display())))?;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || entered(file))?;
            thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the helper's thread has panicked")))
        })
    }

    fn open(&self, namespace: &Path) -> io::Result<File> {
        let path = namespace.canonicalize()?;
        let mut dirs = self
            .namespace_dirs
            .iter()
            .filter_map(|dir| dir.canonicalize().ok());
        if !dirs.any(|dir| path.parent() == Some(&dir)) {
            return Err(io::Error::other(
                "it is not in any of the directories of weft capture -namespaces",
            ));
        }
        let file = File::open(path)?;
        let found = file.metadata()?;
        if (found.dev(), found.ino()) == self.own_namespace {
            Err(io::Error::other("it is the network of the host"))
        } else {
            Ok(file)
        }
    }
}

/// Extracts the local non-loopback IPv4 addresses from `fib_trie`, where each local address is followed by a `/32 host
/// LOCAL` line.
pub(super) fn own_addresses(routes: &str) -> Vec<Ipv4Addr> {
    let pairs = routes.lines().zip(routes.lines().skip(1));
    let own = pairs
        .filter(|(_, kind)| kind.trim() == "/32 host LOCAL")
        .filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok());
    own.filter(|address: &Ipv4Addr| !address.is_loopback())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Extracts the routable IPv6 addresses from `if_inet6`, where each line starts with an address in hexadecimal.
fn ipv6_addresses(table: &str) -> impl Iterator<Item = IpAddr> {
    let numbers = table
        .lines()
        .filter_map(|line| u128::from_str_radix(line.split(' ').next()?, 16).ok());
    numbers
        .map(Ipv6Addr::from_bits)
        .filter(|address| !address.is_loopback() && !address.is_unicast_link_local())
        .map(IpAddr::from)
}

fn marked_socket(kind: SocketKind) -> io::Result<OwnedFd> {
    let tcp = |domain| Socket::new(domain, Type::STREAM, None);
    let (socket, mark) = match kind {
        SocketKind::Tcp4 => (tcp(Domain::IPV4)?, PROXY_MARK),
        SocketKind::Tcp6 => (tcp(Domain::IPV6)?, PROXY_MARK),
        SocketKind::Udp4 => (Socket::new(Domain::IPV4, Type::DGRAM, None)?, PROXY_MARK),
        SocketKind::SwappedTcp4 => (tcp(Domain::IPV4)?, SWAPPED_MARK),
        SocketKind::SwappedTcp6 => (tcp(Domain::IPV6)?, SWAPPED_MARK),
        SocketKind::Raw4 => (raw_socket(Domain::IPV4)?, RELEASED_MARK),
        SocketKind::Raw6 => (raw_socket(Domain::IPV6)?, RELEASED_MARK),
        SocketKind::Diagnostics => (netlink::open(netlink::NETLINK_SOCK_DIAG)?, 0),
        SocketKind::PacketLog => (packet_log::open(LOG_GROUP)?, 0),
        SocketKind::DatagramLog => (packet_log::open(DATAGRAM_GROUP)?, 0),
    };
    socket.set_mark(mark)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Resends the UDP datagrams, plus one SYN marked with `tcp_mark` for each TCP connection that is still pending.
pub(super) fn send_packets(packets: &[HeldPacket], tcp_mark: u32) -> io::Result<()> {
    let mut waiting = waiting_calls::syn_sent_connections();
    for packet in packets
        .iter()
        .filter(|packet| !packet.is_tcp() || waiting.remove(&(packet.from, packet.to)))
    {
        let socket = raw_socket(Domain::for_address(packet.to))?;
        socket.set_mark(if packet.is_tcp() { tcp_mark } else { 0 })?;
        // Ignore errors, because the send fails when a rule intercepts the packet for the proxy.
        let _ = packet.send(&socket, packet.to.ip());
    }
    Ok(())
}

/// Returns `true` if the proxy's ports are bound in this thread's network namespace. Reads the socket tables, because
/// the proxy would treat a test connection as a real one and refuse it.
fn has_proxy() -> io::Result<bool> {
    let has_port = |table: &str, port: u16| {
        let sockets = std::fs::read_to_string(format!("/proc/thread-self/net/{table}"))?;
        Ok::<_, io::Error>(sockets.contains(&format!(":{port:04X} 00000000:0000 ")))
    };
    Ok(has_port("udp", DNS_PORT)? && has_port("tcp", crate::CALLS_PORT)?)
}

/// Runs `nft` in this thread's network namespace. Returns an `Interrupted` error if `nft` crashes.
pub(super) fn nft(commands: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    command
        .env_clear()
        .env("PATH", PROGRAM_PATH)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| {
        io::Error::other(format!("cannot run nft, of the package nftables: {error}"))
    })?;
    let written = child
        .stdin
        .take()
        .map(|mut input| input.write_all(commands.as_bytes()));
    let ended = child.wait_with_output()?;
    match ended.status.success() {
        true => written.unwrap_or(Ok(())),
        false if ended.status.code().is_none() => Err(io::Error::new(
            io::ErrorKind::Interrupted,
            format!("nft: {}", ended.status),
        )),
        false => Err(io::Error::other(format!(
            "nft: {}",
            String::from_utf8_lossy(&ended.stderr)
                .lines()
                .next()
                .unwrap_or_default()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_ipv4_addresses_are_parsed_from_fib_trie() {
        let table = "  +-- 10.244.1.0/24 2 0 2\n     |-- 10.244.1.0\n        /24 link UNICAST\n     |-- 10.244.1.7\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        assert_eq!(
            own_addresses(&format!("Main:\n{table}Local:\n{table}")),
            [Ipv4Addr::new(10, 244, 1, 7)]
        );
    }

    #[test]
    fn loopback_and_link_local_ipv6_addresses_are_skipped() {
        let table = "00000000000000000000000000000001 01 80 10 80 lo\nfd000002000000000000000000000007 02 40 00 80 eth0\nfe800000000000000000000000000007 02 40 20 80 eth0\n";
        assert!(
            ipv6_addresses(table)
                .map(|address| address.to_string())
                .eq(["fd00:2::7"])
        );
    }

    #[test]
    fn open_rejects_host_namespace_and_paths_outside_allowed_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let allowed = dir.path().join("netns");
        let outside = dir.path().join("other");
        std::fs::create_dir(&allowed).unwrap();
        for file in [&allowed.join("web"), &allowed.join("default"), &outside] {
            std::fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink(&outside, allowed.join("link")).unwrap();
        let host = std::fs::metadata(allowed.join("default")).unwrap();
        let kernel = LinuxKernel {
            namespace_dirs: vec![allowed.clone()],
            own_namespace: (host.dev(), host.ino()),
            gate_log: None,
        };
        assert!(kernel.open(&allowed.join("web")).is_ok());
        for refused in ["default", "link", "../other", "missing"] {
            assert!(kernel.open(&allowed.join(refused)).is_err(), "{refused}");
        }
    }
}
