//! Determines the local address that a datagram was sent to, so that the response can be sent from the same address.
//!
//! See `WSARecvMsg`, `WSASendMsg` and `IP_PKTINFO` in the Winsock documentation.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ptr::null_mut;
use std::sync::OnceLock;

use socket2::{MsgHdr, SockAddr, SockRef};
use tokio::net::UdpSocket;
use windows_sys::Win32::Networking::WinSock::{
    IP_PKTINFO, IPPROTO_IP, IPPROTO_IPV6, IPV6_PKTINFO, LPFN_WSARECVMSG,
    SIO_GET_EXTENSION_FUNCTION_POINTER, WSABUF, WSAID_WSARECVMSG, WSAIoctl, WSAMSG,
};
use windows_sys::core::GUID;

use super::sockets::{enable_option, raw_socket};
use super::{check, size_u32};

/// Size of `WSACMSGHDR`: the message's length, its level and its type.
const HEADER_BYTES: usize = 16;

/// `WSARecvMsg`, which Winsock does not export.
static RECEIVE_MESSAGE: OnceLock<LPFN_WSARECVMSG> = OnceLock::new();

#[repr(align(8))]
struct ControlBuffer([u8; 128]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketDestination {
    pub(super) ip: IpAddr,
    interface: u32,
}

pub fn enable_packet_destinations(socket: &UdpSocket) -> io::Result<()> {
    let is_ipv6 = socket.local_addr()?.is_ipv6();
    if is_ipv6 {
        enable_option(socket, IPPROTO_IPV6, IPV6_PKTINFO)?;
    }
    // A dual-stack socket reports the destinations of IPv4 datagrams at the IPv4 level.
    if !is_ipv6 || !SockRef::from(socket).only_v6()? {
        enable_option(socket, IPPROTO_IP, IP_PKTINFO)?;
    }
    let mut function: LPFN_WSARECVMSG = None;
    let mut returned = 0;
    // SAFETY: the socket is open, and the sizes are passed with the input and the output.
    let status = unsafe {
        WSAIoctl(
            raw_socket(socket),
            SIO_GET_EXTENSION_FUNCTION_POINTER,
            std::ptr::from_ref(&WSAID_WSARECVMSG).cast(),
            size_u32::<GUID>(),
            (&raw mut function).cast(),
            size_u32::<LPFN_WSARECVMSG>(),
            &raw mut returned,
            null_mut(),
            None,
        )
    };
    check((status == 0).into())?;
    RECEIVE_MESSAGE.get_or_init(|| function);
    Ok(())
}

pub fn receive_with_destination(
    socket: &UdpSocket,
    packet: &mut [u8],
) -> io::Result<(usize, SocketAddr, Option<PacketDestination>)> {
    let receive = RECEIVE_MESSAGE.get().copied().flatten();
    let receive = receive.ok_or(io::ErrorKind::Unsupported)?;
    let mut control = ControlBuffer([0; _]);
    let mut data = buffer(packet);
    let mut length = 0;
    // SAFETY: every pointer in `message` is valid for the length that is stated with it. The call does not overlap, so
    // it uses no pointer after it returns.
    let (control_length, sender) = unsafe {
        SockAddr::try_init(|storage, storage_length| {
            let mut message = WSAMSG {
                name: storage.cast(),
                namelen: *storage_length,
                lpBuffers: &raw mut data,
                dwBufferCount: 1,
                Control: buffer(&mut control.0),
                dwFlags: 0,
            };
            let socket = raw_socket(socket);
            let status = receive(socket, &raw mut message, &raw mut length, null_mut(), None);
            check((status == 0).into())?;
            *storage_length = message.namelen;
            Ok(message.Control.len as usize)
        })
    }?;
    let sender = sender.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    let messages = control.0.get(..control_length).unwrap_or_default();
    Ok((length as usize, sender, PacketDestination::decode(messages)))
}

fn buffer(bytes: &mut [u8]) -> WSABUF {
    WSABUF {
        len: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
        buf: bytes.as_mut_ptr(),
    }
}

pub fn send_from(
    socket: &UdpSocket,
    packet: &[u8],
    to: SocketAddr,
    source: PacketDestination,
) -> io::Result<()> {
    let mut control = ControlBuffer([0; _]);
    let length = source.encode(&mut control);
    let buffers = [io::IoSlice::new(packet)];
    let to = to.into();
    let message = MsgHdr::new().with_addr(&to).with_buffers(&buffers);
    let message = message.with_control(&control.0[..length]);
    SockRef::from(socket).sendmsg(&message, 0).map(drop)
}

impl PacketDestination {
    /// Decodes the first control message, which is the packet info because no other option is enabled. Returns `None`
    /// for a multicast address, which cannot be a source address.
    fn decode(message: &[u8]) -> Option<Self> {
        let (header, data) = message.split_first_chunk::<HEADER_BYTES>()?;
        let number = |at: usize| Some(i32::from_ne_bytes(*header[at..].first_chunk()?));
        let (ip, rest): (IpAddr, _) = match (number(8)?, number(12)?) {
            (IPPROTO_IP, IP_PKTINFO) => {
                let (octets, rest) = data.split_first_chunk()?;
                (Ipv4Addr::from_octets(*octets).into(), rest)
            }
            (IPPROTO_IPV6, IPV6_PKTINFO) => {
                let (octets, rest) = data.split_first_chunk()?;
                (Ipv6Addr::from_octets(*octets).to_canonical(), rest)
            }
            _ => return None,
        };
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let interface = u32::from_ne_bytes(*rest.first_chunk()?);
        (!ip.is_multicast()).then_some(Self {
            ip,
            interface: if is_link_local { interface } else { 0 },
        })
    }

    /// Writes the control message that selects this source address, and returns its padded length.
    fn encode(self, control: &mut ControlBuffer) -> usize {
        let (level, kind, octets) = match self.ip {
            IpAddr::V4(ip) => (IPPROTO_IP, IP_PKTINFO, ip.octets().to_vec()),
            IpAddr::V6(ip) => (IPPROTO_IPV6, IPV6_PKTINFO, ip.octets().to_vec()),
        };
        let length = HEADER_BYTES + octets.len() + size_of::<u32>();
        let fields: [&[u8]; 5] = [
            &length.to_ne_bytes(),
            &level.to_ne_bytes(),
            &kind.to_ne_bytes(),
            &octets,
            &self.interface.to_ne_bytes(),
        ];
        control.0[..length].copy_from_slice(&fields.concat());
        length.next_multiple_of(8)
    }
}
