//! Encodes and decodes netlink messages and attributes.
//!
//! See netlink(7).

use std::io::{self, Read as _};

use socket2::{Domain, Protocol, Socket, Type};

pub(crate) const NETLINK_ROUTE: i32 = 0;
pub(crate) const NETLINK_SOCK_DIAG: i32 = 4;
pub(crate) const NETLINK_NETFILTER: i32 = 12;
pub(crate) const NLMSG_ERROR: u16 = 2;
pub(crate) const NLMSG_DONE: u16 = 3;
pub(crate) const AF_INET: u8 = 2;
pub(crate) const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const HEADER_BYTES: usize = 16;

/// Opens a netlink socket in the current thread's network namespace.
pub(crate) fn open(protocol: i32) -> io::Result<Socket> {
    // On other systems, the value of `AF_NETLINK` denotes a different address family.
    if weft_base::platform::IS_PORTABLE {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Socket::new(
        Domain::from(AF_NETLINK),
        Type::RAW,
        Some(Protocol::from(protocol)),
    )
}

pub(crate) fn request(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = flags | NLM_F_REQUEST;
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
    ]
    .concat()
}

/// Sends a request and waits for its acknowledgement. Returns any error reported by the kernel.
pub(crate) fn execute(mut socket: &Socket, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
    socket.send(&request(kind, flags | NLM_F_ACK, body))?;
    let mut received = [0; 1_024];
    let length = socket.read(&mut received)?;
    let error = messages(&received[..length]).find(|(kind, _)| *kind == NLMSG_ERROR);
    match error
        .and_then(|(_, body)| body.first_chunk().copied())
        .map(i32::from_ne_bytes)
    {
        None | Some(0) => Ok(()),
        Some(code) => Err(io::Error::from_raw_os_error(-code)),
    }
}

/// Iterates over the messages in a datagram, yielding the type and body of each.
pub(crate) fn messages(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d, e, f] = *rest.first_chunk()?;
        let length = u32::from_ne_bytes([a, b, c, d]) as usize;
        let body = rest.get(HEADER_BYTES..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([e, f]), body))
    })
}

/// Encodes a netlink attribute. `value` must fit the attribute's 16-bit length field.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [
        &(4 + value.len() as u16).to_ne_bytes(),
        &kind.to_ne_bytes(),
        value,
    ]
    .concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns the value of the first attribute of type `kind`.
pub(crate) fn find_attribute(mut rest: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *rest.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = rest.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == kind {
            return Some(value);
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}
