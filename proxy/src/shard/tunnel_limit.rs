//! How many tunnels one calling service may have to one service of a shard. Intentions apply only to the streams in a
//! tunnel, so any service of the mesh can open one.

use std::net::IpAddr;

/// Each machine of the calling service has its own.
const TUNNELS_MAX: usize = 4_096;
/// Keeps one machine from using up those of the others.
const TUNNELS_OF_AN_ADDRESS_MAX: usize = 256;

/// Whether a further tunnel from `source` is accepted. `open`: the sources of the caller's open tunnels.
pub(super) fn has_room(open: impl Iterator<Item = Option<IpAddr>>, source: Option<IpAddr>) -> bool {
    let (mut all, mut of_source) = (0, 0);
    for address in open {
        all += 1;
        of_source += usize::from(address == source);
    }
    all < TUNNELS_MAX && of_source < TUNNELS_OF_AN_ADDRESS_MAX
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn thousands_of_machines_have_room_but_no_single_one_takes_it_all() {
        let machine = |number: u32| Some(IpAddr::from(Ipv4Addr::from(number)));
        assert!(has_room((0..4_095).map(machine), machine(5_000)));
        assert!(!has_room((0..4_096).map(machine), machine(5_000)));

        let of_one = |count| std::iter::repeat_n(machine(1), count);
        assert!(has_room(of_one(255), machine(1)));
        assert!(!has_room(of_one(256), machine(1)));
        assert!(has_room(of_one(256), machine(2)));
    }
}
