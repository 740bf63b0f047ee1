//! Virtual IP addresses. A service has a virtual IP for as long as it is reachable through the mesh.
//!
//! This module defines the address range. [`crate::rows`] assigns the addresses, in the order in which services appear.
//!
//! See the Consul docs, "Transparent proxy", and RFC 1112, section 4 (class E).

use std::net::{IpAddr, Ipv4Addr};

use sha2::{Digest as _, Sha256};

/// `240.0.0.0/4`, which is not assigned to hosts.
const NET: u32 = 0xf000_0000;
/// Offset of the last usable address in the range. The next address is the broadcast address.
pub(crate) const NUMBER_MAX: u64 = 0x0fff_fffe;

/// Returns the address at offset `number`, which must be between 1 and [`NUMBER_MAX`].
pub(crate) const fn of_number(number: u64) -> Ipv4Addr {
    Ipv4Addr::from_bits(NET | (number as u32 & !NET))
}

/// Offset of the upper half of the range (`248.0.0.0/5`), which is used for imported services. Local services only
/// reach this offset after that many addresses have been assigned.
const IMPORTED_MIN: u64 = 0x0800_0000;

/// Returns the virtual IP of a service imported from a peer. The address is a hash of the peer and service names, so it
/// does not need to be stored. Callers must handle collisions between services.
#[must_use]
pub fn imported_address(peer: &str, service: &str) -> Ipv4Addr {
    let hash = Sha256::digest(format!("{peer}/{service}").to_ascii_lowercase());
    let number = u64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]));
    of_number(IMPORTED_MIN + number % (NUMBER_MAX - IMPORTED_MIN))
}

/// Returns `true` if the address is in the range used by [`imported_address`].
#[must_use]
pub fn is_imported_address(address: IpAddr) -> bool {
    number(address).is_some_and(|number| number >= IMPORTED_MIN)
}

/// Returns the offset of `address`, or `None` if it is outside the range. This is the inverse of [`of_number`].
pub(crate) fn number(address: IpAddr) -> Option<u64> {
    let IpAddr::V4(address) = address else {
        return None;
    };
    let number = u64::from(address.to_bits() ^ NET);
    (1..=NUMBER_MAX).contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_ip_round_trips_through_offset() {
        for (text, known) in [
            ("240.0.0.1", Some(1)),
            ("240.0.1.0", Some(256)),
            ("255.255.255.254", Some(NUMBER_MAX)),
            ("240.0.0.0", None),
            ("255.255.255.255", None),
            ("10.0.0.1", None),
            ("::1", None),
        ] {
            let address: IpAddr = text.parse().unwrap();
            assert_eq!(number(address), known, "{text}");
            if let Some(known) = known {
                assert_eq!(of_number(known).to_string(), text);
            }
        }
    }
}
