//! Virtual IP addresses. Each service that can be reached through the mesh has one, as long as that is the case.
//!
//! Owns: the address range. Never: assigns an address; [`crate::rows`] does, in the order in which services appear.
//! Source: Consul docs, "Transparent proxy"; RFC 1112, section 4 (class E).

use std::net::{IpAddr, Ipv4Addr};

use sha2::{Digest as _, Sha256};

/// `240.0.0.0/4`, which is not assigned to hosts.
const NET: u32 = 0xf000_0000;
/// Number of the last usable address; the one after it is the broadcast address.
pub(crate) const NUMBER_MAX: u64 = 0x0fff_fffe;

/// The address with this number, from 1 to [`NUMBER_MAX`].
pub(crate) const fn of_number(number: u64) -> Ipv4Addr {
    Ipv4Addr::from_bits(NET | (number as u32 & !NET))
}

/// First number of the upper half, `248.0.0.0/5`. Own services reach it only after that many have come and gone.
const IMPORTED_MIN: u64 = 0x0800_0000;

/// The address of a service that is imported from a peer. It follows from the names, so that it needs no record; users must
/// allow for two services with the same one.
#[must_use]
pub fn imported_address(peer: &str, service: &str) -> Ipv4Addr {
    let hash = Sha256::digest(format!("{peer}/{service}").to_ascii_lowercase());
    let number = u64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]));
    of_number(IMPORTED_MIN + number % (NUMBER_MAX - IMPORTED_MIN))
}

/// Whether [`imported_address`] can return this address.
#[must_use]
pub fn is_imported_address(address: IpAddr) -> bool {
    number(address).is_some_and(|number| number >= IMPORTED_MIN)
}

/// The inverse of [`of_number`]; `None` for addresses outside the range.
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
    fn addresses_and_numbers_are_one() {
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
