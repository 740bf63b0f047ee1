//! Holds the DNS queries of a new container until the container is admitted, so that its first lookup of a mesh name
//! reaches the proxy.
//!
//! The host's gate cannot hold these queries, because Docker's resolver listens inside the container. The helper instead
//! installs rules as soon as the engine mounts a new network namespace. The engine configures the network before it
//! starts the container's process, which leaves time for that. If the helper is too late, the engine's resolver answers
//! as it would without weft.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};

use super::CaptureHelper;
use super::kernel::{LinuxKernel, nft, own_addresses, send_packets};
use crate::packet_log::{self, LOOKUP_GROUP};
use crate::protocol::{HeldNetwork, NetworkHold};
use crate::rules;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of polls after which queries are released in any case. The resulting ten seconds are the time after which
/// glibc's resolver gives up.
const POLLS_MAX: usize = 1_000;
/// Maximum number of namespaces in which queries are held at the same time.
const NAMESPACES_MAX: usize = 256;
/// Maximum number of held queries per namespace. Further queries are lost, and their senders retransmit them.
const QUERIES_MAX: usize = 256;

/// Starts a thread that watches for new network namespaces.
pub(super) fn watch(helper: Arc<CaptureHelper<LinuxKernel>>, log: fn(&str)) -> io::Result<()> {
    let mounts = File::open("/proc/self/mountinfo")?;
    let mut known = helper.kernel.namespace_files();
    let mut holders = Vec::new();
    let watching = move || {
        loop {
            // The file signals an exceptional condition after each change of the mount table. See proc_pid_mounts(5).
            if poll(&mut [PollFd::new(&mounts, PollFlags::PRI)], None).is_err() {
                std::thread::sleep(POLL_INTERVAL);
            }
            let files = helper.kernel.namespace_files();
            known.retain(|path| files.contains(path));
            let new: BTreeSet<_> = (&files - &known)
                .into_iter()
                .filter(|path| helper.kernel.is_container_namespace(path))
                .collect();
            holders.retain(|holder| !std::thread::JoinHandle::is_finished(holder));
            for path in new {
                known.insert(path.clone());
                if holders.len() < NAMESPACES_MAX {
                    let helper = helper.clone();
                    holders.extend(std::thread::Builder::new().spawn(move || {
                        // Errors are expected if the container has exited in the meantime.
                        if let Err(error) = hold(&helper, &path)
                            && path.exists()
                        {
                            log(&format!(
                                "cannot hold the first DNS queries in {}: {error}",
                                path.display()
                            ));
                        }
                    }));
                }
            }
        }
    };
    std::thread::Builder::new().spawn(watching).map(drop)
}

/// Holds the queries in `namespace` for as long as necessary, and then resends them.
fn hold(helper: &CaptureHelper<LinuxKernel>, namespace: &Path) -> io::Result<()> {
    // If the gate is being updated, do not wait for the result, because the container is about to start.
    let is_without_mesh = helper.gate.try_lock().is_some_and(|gate| {
        gate.networks
            .iter()
            .all(|network| network.hold == NetworkHold::CallersWhileRenewed)
    });
    if is_without_mesh {
        return Ok(());
    }
    helper.kernel.inside(namespace, || {
        let socket = packet_log::open(LOOKUP_GROUP)?;
        let received = || std::iter::from_fn(|| Some(packet_log::receive(&socket).ok()?.packet));
        nft(&rules::held_lookups())?;
        let mut queries = Vec::new();
        for _ in 0..POLLS_MAX {
            queries.extend(received().take(QUERIES_MAX - queries.len()));
            // The agent may reach the directory through a symbolic link, so compare only the file names.
            let is_admitted = helper
                .admitted
                .lock()
                .iter()
                .any(|path| path.file_name() == namespace.file_name());
            // The container's addresses are final once the container sends queries.
            let is_outside_mesh = || {
                let routes =
                    std::fs::read_to_string("/proc/thread-self/net/fib_trie").unwrap_or_default();
                !is_in_held_network(&helper.gate.lock().networks, &own_addresses(&routes))
            };
            if is_admitted || !namespace.exists() || (!queries.is_empty() && is_outside_mesh()) {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        nft(&rules::without_table(rules::LOOKUPS_TABLE))?;
        queries.extend(received().take(QUERIES_MAX - queries.len()));
        send_packets(&queries, 0)
    })
}

fn is_in_held_network(networks: &[HeldNetwork], addresses: &[Ipv4Addr]) -> bool {
    let mut held = networks.iter().filter(|network| network.holds_lookups);
    held.any(|network| {
        addresses
            .iter()
            .any(|address| network.subnet.contains(&IpAddr::V4(*address)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_held_only_in_networks_that_request_it() {
        let networks =
            [("172.17.0.0/16", false), ("172.18.0.0/16", true)].map(|(subnet, holds_lookups)| {
                HeldNetwork {
                    subnet: subnet.parse().unwrap(),
                    hold: NetworkHold::MeshCalls,
                    bridge: String::new(),
                    holds_lookups,
                }
            });
        let build = Ipv4Addr::new(172, 17, 0, 2);
        assert!(!is_in_held_network(&networks, &[]));
        assert!(!is_in_held_network(&networks, &[build]));
        assert!(is_in_held_network(
            &networks,
            &[build, Ipv4Addr::new(172, 18, 0, 2)]
        ));
    }
}
