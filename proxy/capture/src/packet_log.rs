//! Receives the packets logged by nftables `log group` rules.
//!
//! Logging and dropping a packet, then resending it through a raw socket, emulates the `queue` statement, which some
//! kernels lack.
//!
//! See `nfnetlink_log.h` in the kernel sources.

use std::io::{self, Read as _};

use socket2::Socket;

use crate::netlink::{self, NETLINK_NETFILTER, attribute, find_attribute};
use crate::packet::{DatagramSample, HeldPacket};

const ENOBUFS: i32 = 105;
/// The NFLOG group for held connections. Only one socket per network namespace can bind to a group.
pub(crate) const LOG_GROUP: u16 = 30_565;
/// The NFLOG group for the held DNS queries of a new container.
pub(crate) const LOOKUP_GROUP: u16 = LOG_GROUP + 1;
/// The NFLOG group for samples of inbound datagrams.
pub(crate) const DATAGRAM_GROUP: u16 = LOG_GROUP + 2;
/// Netlink message type for configuring NFLOG: `NFNL_SUBSYS_ULOG << 8 | NFULNL_MSG_CONFIG`.
const CONFIGURE: u16 = 0x401;
const NFULA_CFG_CMD: u16 = 1;
const NFULNL_CFG_CMD_BIND: u8 = 1;
const NFULA_CFG_MODE: u16 = 2;
const NFULNL_COPY_PACKET: u8 = 2;
const NFULA_CFG_QTHRESH: u16 = 5;
const NFULA_IFINDEX_PHYSINDEV: u16 = 6;
const NFULA_PAYLOAD: u16 = 9;
/// Size of `struct nfgenmsg`.
const FAMILY_HEADER_BYTES: usize = 4;
const PACKET_BYTES_MAX: u32 = 2_048;
/// Socket receive buffer size, large enough for a burst of a few thousand connections.
const BUFFER_BYTES: usize = 2 << 20;

pub(crate) struct LoggedPacket {
    /// Interface index of the bridge port on which the packet arrived.
    pub(crate) bridge_port: Option<u32>,
    pub(crate) packet: HeldPacket,
}

/// Opens a non-blocking socket that receives the packets logged to `group` in the current thread's network namespace.
pub(crate) fn open(group: u16) -> io::Result<Socket> {
    let socket = netlink::open(NETLINK_NETFILTER)?;
    // Forcing the buffer size fails inside a user namespace, in which case the default size is used.
    #[cfg(target_os = "linux")]
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES);
    let mode = [
        &PACKET_BYTES_MAX.to_be_bytes()[..],
        &[NFULNL_COPY_PACKET, 0],
    ]
    .concat();
    let body = [
        &[0, 0][..],
        &group.to_be_bytes(),
        &attribute(NFULA_CFG_CMD, &[NFULNL_CFG_CMD_BIND]),
        &attribute(NFULA_CFG_MODE, &mode),
        // Deliver each packet immediately. By default, the kernel batches packets for up to a second.
        &attribute(NFULA_CFG_QTHRESH, &1_u32.to_be_bytes()),
    ];
    netlink::execute(&socket, CONFIGURE, 0, &body.concat())?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Returns `true` if a socket is bound to the log group in the current thread's network namespace.
pub(crate) fn has_receiver() -> bool {
    let groups = std::fs::read_to_string("/proc/thread-self/net/netfilter/nfnetlink_log");
    groups.is_ok_and(|groups| {
        groups
            .lines()
            .any(|line| line.starts_with(&format!("{LOG_GROUP} ")))
    })
}

/// Receives the next logged packet, skipping any that cannot be parsed and resent.
pub(crate) fn receive(socket: &Socket) -> io::Result<LoggedPacket> {
    receive_with(socket, parse)
}

/// Receives the addresses of the next logged packet, which may be truncated.
pub(crate) fn receive_sample(socket: &Socket) -> io::Result<DatagramSample> {
    receive_with(socket, |body| {
        DatagramSample::parse(find_attribute(
            body.get(FAMILY_HEADER_BYTES..)?,
            NFULA_PAYLOAD,
        )?)
    })
}

fn receive_with<T>(mut socket: &Socket, parse: impl Fn(&[u8]) -> Option<T>) -> io::Result<T> {
    let mut received = [0; 2 * PACKET_BYTES_MAX as usize];
    loop {
        let length = match socket.read(&mut received) {
            // The receive buffer overflowed. Treat this as ordinary packet loss and continue.
            Err(error) if error.raw_os_error() == Some(ENOBUFS) => continue,
            length => length?,
        };
        if let Some(logged) =
            netlink::messages(&received[..length]).find_map(|(_, body)| parse(body))
        {
            return Ok(logged);
        }
    }
}

fn parse(body: &[u8]) -> Option<LoggedPacket> {
    let attributes = body.get(FAMILY_HEADER_BYTES..)?;
    let port = find_attribute(attributes, NFULA_IFINDEX_PHYSINDEV);
    Some(LoggedPacket {
        bridge_port: port
            .and_then(|index| index.try_into().ok())
            .map(u32::from_be_bytes),
        packet: HeldPacket::parse(find_attribute(attributes, NFULA_PAYLOAD)?)?,
    })
}
