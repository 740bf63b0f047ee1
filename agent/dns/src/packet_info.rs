//! Finds out to which local address a datagram was sent, and sends the response from there.
//!
//! By default, a socket bound to all addresses sends from the address that the route to the client suggests. If the
//! query was sent to another address, the resolver takes the response for a forgery and drops it.
//!
//! Owns: the socket option and its control messages.
//! Never: parses the data of a datagram.
//! Source: ip(7) `IP_PKTINFO`; RFC 3542 §6 `IPV6_PKTINFO`.

use std::ffi::{c_int, c_void};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use rustix::net::{RecvAncillaryBuffer, RecvFlags, recvmsg};
use socket2::{MsgHdr, SockAddr, SockRef};
use tokio::net::UdpSocket;

/// Linux constants, the same on all architectures.
const IPPROTO_IP: c_int = 0;
const IP_PKTINFO: c_int = 8;
const IPPROTO_IPV6: c_int = 41;
const IPV6_RECVPKTINFO: c_int = 49;
const IPV6_PKTINFO: c_int = 50;

/// Size of `struct cmsghdr`: the length of header and data, a protocol, and a type.
const HEADER_BYTES: usize = WORD_BYTES + 8;
const WORD_BYTES: usize = size_of::<usize>();
/// Room for the requested control message, and for others if the socket was opened by another program with more
/// options.
const CONTROL_BYTES: usize = 256;

#[repr(align(8))]
struct ControlBuffer([MaybeUninit<u8>; CONTROL_BYTES]);

/// A local address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LocalAddress {
    ip: IpAddr,
    /// Interface index of a link-local address; 0 for other addresses, where routing selects the interface.
    interface: u32,
}

/// Makes the kernel report the destination address of each received datagram.
pub(super) fn enable(socket: &UdpSocket) -> io::Result<()> {
    let (level, name) = match socket.local_addr()? {
        SocketAddr::V4(_) => (IPPROTO_IP, IP_PKTINFO),
        SocketAddr::V6(_) => (IPPROTO_IPV6, IPV6_RECVPKTINFO),
    };
    set_option(socket, level, name)
}

#[expect(
    unsafe_code,
    reason = "no library of the workspace has a safe form of these two options"
)]
fn set_option(socket: &UdpSocket, level: c_int, name: c_int) -> io::Result<()> {
    unsafe extern "C" {
        fn setsockopt(
            fd: c_int,
            level: c_int,
            name: c_int,
            value: *const c_void,
            len: u32,
        ) -> c_int;
    }
    let on: c_int = 1;
    // SAFETY: the file descriptor stays open while `socket` is borrowed. `value` points to an integer of the given
    // length, and the call only reads it.
    let result = unsafe {
        let value = (&raw const on).cast();
        setsockopt(
            socket.as_raw_fd(),
            level,
            name,
            value,
            size_of::<c_int>() as u32,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Receives a datagram. Returns its length, its sender, and the local address to which it was sent.
pub(super) fn receive(
    socket: &UdpSocket,
    packet: &mut [u8],
) -> io::Result<(usize, SocketAddr, Option<LocalAddress>)> {
    let mut control = ControlBuffer([MaybeUninit::new(0); CONTROL_BYTES]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut control.0);
    let mut buffers = [IoSliceMut::new(packet)];
    let received = recvmsg(socket, &mut buffers, &mut ancillary, RecvFlags::empty())?;
    drop(ancillary);
    let from = received.address.ok_or(io::ErrorKind::InvalidData)?;
    let local = LocalAddress::read(&initialized(&control));
    Ok((received.bytes, SocketAddr::try_from(from)?, local))
}

#[expect(
    unsafe_code,
    reason = "the library takes memory that need not be initialized"
)]
fn initialized(control: &ControlBuffer) -> [u8; CONTROL_BYTES] {
    // SAFETY: all bytes were initialized with 0, and the kernel only writes initialized bytes.
    control.0.map(|byte| unsafe { byte.assume_init() })
}

/// Sends `reply` with `from` as the source address.
pub(super) fn send(
    socket: &UdpSocket,
    reply: &[u8],
    to: SocketAddr,
    from: LocalAddress,
) -> io::Result<()> {
    let (to, control, buffers) = (SockAddr::from(to), from.control(), [IoSlice::new(reply)]);
    let message = MsgHdr::new()
        .with_addr(&to)
        .with_buffers(&buffers)
        .with_control(&control);
    SockRef::from(socket).sendmsg(&message, 0).map(drop)
}

impl LocalAddress {
    /// Parses control messages for the destination address; `None` for a multicast address, from which nothing can be
    /// sent.
    fn read(mut control: &[u8]) -> Option<Self> {
        loop {
            let length = usize::from_ne_bytes(control.get(..WORD_BYTES)?.try_into().ok()?);
            let data = control.get(HEADER_BYTES..length)?;
            let number = |at: usize| {
                Some(c_int::from_ne_bytes(
                    control.get(at..at + 4)?.try_into().ok()?,
                ))
            };
            match (number(WORD_BYTES)?, number(WORD_BYTES + 4)?) {
                // The data is the interface index, the local address, and the destination in the packet, which may be a
                // broadcast address.
                (IPPROTO_IP, IP_PKTINFO) => {
                    let octets: [u8; 4] = data.get(4..8)?.try_into().ok()?;
                    return Some(Self::new(Ipv4Addr::from(octets).into(), 0));
                }
                (IPPROTO_IPV6, IPV6_PKTINFO) => {
                    let octets: [u8; 16] = data.get(..16)?.try_into().ok()?;
                    let interface = u32::from_ne_bytes(data.get(16..20)?.try_into().ok()?);
                    let ip = Ipv6Addr::from(octets);
                    return (!ip.is_multicast()).then(|| Self::new(ip.into(), interface));
                }
                _ => control = control.get(length.next_multiple_of(WORD_BYTES)..)?,
            }
        }
    }

    /// Only a link-local address is bound to an interface. For others, the response may take another route.
    fn new(ip: IpAddr, interface: u32) -> Self {
        let is_tied = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        Self {
            ip,
            interface: if is_tied { interface } else { 0 },
        }
    }

    /// The control message that sets this address as the source.
    fn control(self) -> Vec<u8> {
        let interface = self.interface.to_ne_bytes();
        let (level, kind, data) = match self.ip {
            IpAddr::V4(ip) => (
                IPPROTO_IP,
                IP_PKTINFO,
                [&interface[..], &ip.octets(), &[0; 4]].concat(),
            ),
            IpAddr::V6(ip) => (
                IPPROTO_IPV6,
                IPV6_PKTINFO,
                [&ip.octets()[..], &interface].concat(),
            ),
        };
        let length = HEADER_BYTES + data.len();
        let mut control = [
            &length.to_ne_bytes()[..],
            &level.to_ne_bytes(),
            &kind.to_ne_bytes(),
            &data,
        ]
        .concat();
        control.resize(length.next_multiple_of(WORD_BYTES), 0);
        control
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_info_is_found_behind_other_control_messages_within_the_buffer() {
        let other = {
            let length = HEADER_BYTES + 3;
            let head = [
                &length.to_ne_bytes()[..],
                &1_i32.to_ne_bytes(),
                &29_i32.to_ne_bytes(),
            ];
            let mut bytes = head.concat();
            bytes.resize(length.next_multiple_of(WORD_BYTES), 7);
            bytes
        };
        for (ip, interface) in [("127.0.0.5", 0), ("2001:db8::5", 0), ("fe80::5", 3)] {
            let address = LocalAddress::new(ip.parse().unwrap(), interface);
            let mut control = [&other[..], &address.control()].concat();
            assert_eq!(LocalAddress::read(&control), Some(address), "{ip}");
            for cut in 0..control.len() - 4 {
                let _ = LocalAddress::read(&control[..cut]);
            }
            control.truncate(other.len());
            assert_eq!(LocalAddress::read(&control), None);
        }
        let group = LocalAddress::new("ff02::fb".parse().unwrap(), 0);
        assert_eq!(LocalAddress::read(&group.control()), None);
        assert_eq!(LocalAddress::read(&[0; CONTROL_BYTES]), None, "no message");
    }
}
