//! What the helper does in the kernel, in the host's network namespace and in those of containers.
//!
//! Owns: which namespaces may be entered.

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
use crate::packet_log::{self, LoggedPacket};
use crate::protocol::{
    DNS_PORT, NamespaceAddresses, PROXY_MARK, RELEASED_MARK, SWAPPED_MARK, SocketKind,
};
use crate::rules::{self, CallHold};
use crate::{links, netlink, waiting_calls};

/// Daemons often lack these directories in their `PATH`.
const PROGRAM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
// From linux/netfilter/nf_tables.h and netlink(7). The high byte of a message type is the subsystem.
const NFT_MSG_NEWRULE: u16 = 0x0a06;
const NFT_MSG_GETRULE: u16 = 0x0a07;
const NFTA_RULE_TABLE: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;

/// The operations that need capabilities. Tests have their own.
pub(super) trait HelperKernel {
    /// Runs `nft` in a container's namespace, or in the host's.
    fn nft(&self, namespace: Option<&Path>, commands: &str) -> io::Result<()>;
    /// Whether the host's table for probes has a rule. It starts no program, because it runs every second.
    fn has_probe_rules(&self) -> io::Result<bool>;
    fn sockets(&self, namespace: &Path, kind: SocketKind, count: usize)
    -> io::Result<Vec<OwnedFd>>;
    /// From when the proxy in a container decides about calls; `None`: no proxy listens.
    fn proxy_in(&self, namespace: &Path) -> io::Result<Option<CallHold>>;
    /// Applies new rules to the calls that began before them. `held`: their packets at the gate.
    fn redirect_waiting_calls(&self, namespace: &Path, held: &[HeldPacket]) -> io::Result<()>;
    /// Sends packets that the gate has held, past the proxy. Any of them may be lost.
    fn send_again(&self, namespace: &Path, packets: &[HeldPacket]);
    fn next_held_packet(&self) -> Option<LoggedPacket>;
    /// Removes all that the helper has added to a namespace.
    fn release(&self, namespace: &Path) -> io::Result<()>;
    fn veth_peer_indexes(&self, namespace: &Path) -> io::Result<Vec<u32>>;
    /// The names of the host's interfaces.
    fn interfaces(&self) -> io::Result<BTreeSet<String>>;
    fn namespaces(&self) -> io::Result<NamespaceAddresses>;
}

pub(super) struct LinuxKernel {
    namespace_dirs: Vec<PathBuf>,
    /// Device and inode of the host's network namespace.
    own_namespace: (u64, u64),
    /// `None`: a call that the gate has held waits for its next SYN.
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
        // A header of zeros selects all address families.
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
            // It exists already after an earlier capture.
            let _ = links::set_virtual_route(true);
            waiting_calls::forget()?;
            // The caller repeats its SYN in any case.
            let _ = send_packets(held, 0);
            Ok(())
        })
    }

    fn send_again(&self, namespace: &Path, packets: &[HeldPacket]) {
        let _ = self.inside(namespace, || send_packets(packets, PROXY_MARK));
    }

    fn next_held_packet(&self) -> Option<LoggedPacket> {
        packet_log::receive(self.gate_log.as_ref()?).ok()
    }

    fn release(&self, namespace: &Path) -> io::Result<()> {
        self.inside(namespace, || {
            // A namespace that was never captured does not have it.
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

    /// Leaves out what cannot be entered: namespaces come and go meanwhile.
    fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        let mut found = Vec::new();
        for dir in self.namespace_dirs.iter().filter(|dir| dir.exists()) {
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                let addresses = self.inside(&path, || {
                    let routes = std::fs::read_to_string("/proc/thread-self/net/fib_trie")?;
                    // A kernel without IPv6 has no such file.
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
            gate_log: has_gate.then(packet_log::open).and_then(Result::ok),
        })
    }

    /// Runs `work` on a thread in a container's network namespace.
    fn inside<T: Send>(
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

/// In `fib_trie`, the line after an address of this host is `/32 host LOCAL`.
fn own_addresses(routes: &str) -> Vec<Ipv4Addr> {
    let pairs = routes.lines().zip(routes.lines().skip(1));
    let own = pairs
        .filter(|(_, kind)| kind.trim() == "/32 host LOCAL")
        .filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok());
    own.filter(|address: &Ipv4Addr| !address.is_loopback())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Each line of `if_inet6` begins with an address in hexadecimal.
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
        SocketKind::PacketLog => (packet_log::open()?, 0),
    };
    socket.set_mark(mark)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Sends the datagrams, and one SYN with `tcp_mark` for each call that still waits.
fn send_packets(packets: &[HeldPacket], tcp_mark: u32) -> io::Result<()> {
    let mut waiting = waiting_calls::unanswered();
    for packet in packets
        .iter()
        .filter(|packet| !packet.is_tcp() || waiting.remove(&(packet.from, packet.to)))
    {
        let socket = raw_socket(Domain::for_address(packet.to))?;
        socket.set_mark(if packet.is_tcp() { tcp_mark } else { 0 })?;
        // It is an error when a rule holds the packet for the proxy.
        let _ = packet.send(&socket, packet.to.ip());
    }
    Ok(())
}

/// Whether the proxy has its ports in this thread's namespace. A connection to find that out would be a refused call.
fn has_proxy() -> io::Result<bool> {
    let has_port = |table: &str, port: u16| {
        let sockets = std::fs::read_to_string(format!("/proc/thread-self/net/{table}"))?;
        Ok::<_, io::Error>(sockets.contains(&format!(":{port:04X} 00000000:0000 ")))
    };
    Ok(has_port("udp", DNS_PORT)? && has_port("tcp", crate::CALLS_PORT)?)
}

/// Runs `nft` in this thread's namespace. `Interrupted`: it has crashed.
fn nft(commands: &str) -> io::Result<()> {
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
    fn the_addresses_of_a_namespace_are_read_from_its_routes() {
        let table = "  +-- 10.244.1.0/24 2 0 2\n     |-- 10.244.1.0\n        /24 link UNICAST\n     |-- 10.244.1.7\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        assert_eq!(
            own_addresses(&format!("Main:\n{table}Local:\n{table}")),
            [Ipv4Addr::new(10, 244, 1, 7)]
        );
    }

    #[test]
    fn only_the_routed_ipv6_addresses_of_a_namespace_are_listed() {
        let table = "00000000000000000000000000000001 01 80 10 80 lo\nfd000002000000000000000000000007 02 40 00 80 eth0\nfe800000000000000000000000000007 02 40 20 80 eth0\n";
        assert!(
            ipv6_addresses(table)
                .map(|address| address.to_string())
                .eq(["fd00:2::7"])
        );
    }

    #[test]
    fn only_files_of_the_named_directories_are_opened_and_never_the_hosts_network() {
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
