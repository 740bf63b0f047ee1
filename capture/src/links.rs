//! Finds the host's ends of the interfaces of this thread's network namespace.
//!
//! Source: rtnetlink(7), `RTM_GETLINK`.

use std::io::{self, Read as _};

use socket2::{Domain, Socket, Type};

pub(crate) const AF_NETLINK: i32 = 16;
const HEADER_BYTES: usize = 16;
/// Size of `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const RTM_GETLINK: u16 = 18;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP: u16 = 0x301;
const IFLA_LINK: u16 = 5;
/// Present if the other end is in another namespace.
const IFLA_LINK_NETNSID: u16 = 37;

/// The interface indexes of the other ends.
pub(crate) fn outer_ends() -> io::Result<Vec<u32>> {
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::RAW, None)?;
    let mut request = [0; HEADER_BYTES + LINK_HEADER_BYTES];
    request[..4].copy_from_slice(&32_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&RTM_GETLINK.to_ne_bytes());
    request[6..8].copy_from_slice(&DUMP.to_ne_bytes());
    socket.send(&request)?;
    let (mut found, mut received) = (Vec::new(), vec![0; 32 << 10]);
    loop {
        let length = socket.read(&mut received)?;
        let mut rest = &received[..length];
        while let Some([a, b, c, d, e, f]) = rest.first_chunk().copied() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            match u16::from_ne_bytes([e, f]) {
                NLMSG_DONE => return Ok(found),
                NLMSG_ERROR => {
                    return Err(io::Error::other("the kernel does not list the interfaces"));
                }
                _ => found.extend(
                    rest.get(HEADER_BYTES + LINK_HEADER_BYTES..length)
                        .and_then(outer_end),
                ),
            }
            rest = rest
                .get(length.max(HEADER_BYTES).next_multiple_of(4)..)
                .unwrap_or_default();
        }
    }
}

fn outer_end(mut attributes: &[u8]) -> Option<u32> {
    let (mut index, mut is_outside) = (None, false);
    while let Some([a, b, c, d]) = attributes.first_chunk().copied() {
        let length = usize::from(u16::from_ne_bytes([a, b])).max(4);
        match u16::from_ne_bytes([c, d]) {
            IFLA_LINK => {
                index = attributes[4..]
                    .first_chunk()
                    .copied()
                    .map(u32::from_ne_bytes)
            }
            IFLA_LINK_NETNSID => is_outside = true,
            _ => {}
        }
        attributes = attributes
            .get(length.next_multiple_of(4)..)
            .unwrap_or_default();
    }
    index.filter(|_| is_outside)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waiting_calls::attribute;

    #[test]
    fn an_end_in_the_same_namespace_is_not_the_hosts() {
        let inside = [
            attribute(3, b"eth0\0"),
            attribute(IFLA_LINK, &7_u32.to_ne_bytes()),
        ]
        .concat();
        assert_eq!(outer_end(&inside), None);
        assert_eq!(
            outer_end(&[inside, attribute(IFLA_LINK_NETNSID, &[0; 4])].concat()),
            Some(7)
        );
    }
}
