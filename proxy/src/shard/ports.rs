//! TCP ports that are shared by all shards of this process, but not with other processes.
//!
//! Each shard has its own socket (`SO_REUSEPORT`). The kernel would also distribute connections to other processes of
//! the same user, so the first socket for an address is opened only if no other process is listening there.
//!
//! Another process can still join later with `SO_REUSEPORT`. The user guide warns against this.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use socket2::{Socket, Type};
use weft_base::platform;

pub(super) const BACKLOG: i32 = 4_096;

/// Number of listening sockets per address, shared by all shards of a process.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPorts(Arc<Mutex<BTreeMap<SocketAddr, usize>>>);

/// Guard that counts one listening socket at an address. Must be dropped after the socket.
#[derive(Debug)]
pub(super) struct PortShare {
    ports: SharedPorts,
    address: SocketAddr,
}

impl SharedPorts {
    /// Opens a listening socket that shares its port with the other shards. If `is_v6_only` is set, the socket does not
    /// accept IPv4.
    pub(super) fn open(
        &self,
        address: SocketAddr,
        is_v6_only: bool,
    ) -> io::Result<(std::net::TcpListener, PortShare)> {
        let mut ours = self.0.lock();
        if !ours.contains_key(&address) {
            bound(address, is_v6_only, false)?;
        }
        let socket = bound(address, is_v6_only, true)?;
        socket.listen(BACKLOG)?;
        *ours.entry(address).or_default() += 1;
        drop(ours);
        Ok((socket.into(), self.share(address)))
    }

    /// Counts a socket that was taken over from another process.
    pub(super) fn take(&self, address: SocketAddr) -> PortShare {
        *self.0.lock().entry(address).or_default() += 1;
        self.share(address)
    }

    fn share(&self, address: SocketAddr) -> PortShare {
        let ports = self.clone();
        PortShare { ports, address }
    }
}

impl Drop for PortShare {
    fn drop(&mut self) {
        let mut ours = self.ports.0.lock();
        if let Some(count) = ours.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                ours.remove(&self.address);
            }
        }
    }
}

fn bound(address: SocketAddr, is_v6_only: bool, shared: bool) -> io::Result<Socket> {
    let socket = platform::new_socket(address, Type::STREAM)?;
    if is_v6_only {
        socket.set_only_v6(true)?;
    }
    platform::prepare_listener(&socket)?;
    if shared {
        platform::share_port(&socket)?;
    }
    socket.set_nonblocking(true)?;
    platform::bind(&socket, address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unused_address() -> SocketAddr {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.local_addr().unwrap()
    }

    #[test]
    fn port_is_shared_between_shards_but_not_processes() {
        let ours = SharedPorts::default();
        let theirs = SharedPorts::default();
        let address = unused_address();
        let first = ours.open(address, false).unwrap();
        let second = ours.open(address, false).unwrap();
        let refused = theirs.open(address, false).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        assert!(theirs.open(address, false).is_err());
        drop(second);
        assert!(theirs.open(address, false).is_ok());
    }

    #[test]
    fn inherited_port_can_be_shared_by_new_process() {
        let before = SharedPorts::default();
        let after = SharedPorts::default();
        let address = unused_address();
        let handed_over = before.open(address, false).unwrap();
        let share = after.take(address);
        assert!(after.open(address, false).is_ok());
        drop((handed_over, share));
        assert!(after.0.lock().is_empty());
    }
}
