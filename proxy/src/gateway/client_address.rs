//! Determines the address of a client behind load balancers.
//!
//! Only load balancers in trusted networks may report a client address. Performs no I/O.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use weft_catalog::config_entry::filters::parse_network;

/// Networks of trusted load balancers, or of allowed clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedNetworks(Vec<IpNet>);

impl TrustedNetworks {
    /// Parses CIDR networks (`10.0.0.0/8`) and single IP addresses. Also returns the strings that failed to parse.
    #[must_use]
    pub fn parse(texts: &[String]) -> (Self, Vec<&str>) {
        let mut networks = Vec::new();
        let mut invalid = Vec::new();
        for text in texts {
            match parse_network(text) {
                Some(network) => networks.push(network),
                None => invalid.push(text.as_str()),
            }
        }
        (Self(networks), invalid)
    }

    /// Returns `true` if any of the networks contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address))
    }

    /// Returns the client address, given the immediate `peer` and the `x-forwarded-for` value in `forwarded`.
    ///
    /// The list is read from right to left. An entry is accepted only if it was reported by a trusted hop.
    #[must_use]
    pub fn client(&self, peer: IpAddr, forwarded: &str) -> IpAddr {
        let mut client = peer;
        for hop in forwarded.rsplit(',') {
            if !self.contains(client) {
                break;
            }
            let Some(address) = parse_hop(hop.trim()) else {
                break;
            };
            client = address;
        }
        client
    }

    /// Returns `true` if the client entry reported by the trusted hops in `forwarded` is not an IP address, e.g.
    /// `unknown`.
    #[must_use]
    pub fn is_client_unknown(&self, forwarded: &str) -> bool {
        let mut hops = forwarded.rsplit(',').map(|hop| parse_hop(hop.trim()));
        !forwarded.is_empty()
            && hops.find(|hop| hop.is_none_or(|address| !self.contains(address))) == Some(None)
    }
}

/// Parses an IP address with an optional port.
fn parse_hop(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse().map(|address: SocketAddr| address.ip());
    let address = text.parse::<IpAddr>().or_else(|_| with_port());
    address.ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_is_taken_only_from_trusted_hops() {
        let texts = [
            "10.0.0.0/8",
            "192.0.2.7",
            "fd00::/8",
            "everything",
            "10.0.0.0/33",
        ];
        let texts = texts.map(str::to_owned);
        let (networks, invalid) = TrustedNetworks::parse(&texts);
        assert_eq!(invalid, ["everything", "10.0.0.0/33"]);
        for (peer, forwarded, client) in [
            ("203.0.113.1", "198.51.100.1", "203.0.113.1"),
            ("10.1.1.1", "198.51.100.1", "198.51.100.1"),
            ("10.1.1.1", "198.51.100.9, 198.51.100.1", "198.51.100.1"),
            ("10.1.1.1", "198.51.100.1,192.0.2.7:4711", "198.51.100.1"),
            ("fd00::1", "198.51.100.1, [fd00::2]:80", "198.51.100.1"),
            ("10.1.1.1", "198.51.100.1, unknown", "10.1.1.1"),
            ("10.1.1.1", "", "10.1.1.1"),
            ("192.0.2.8", "198.51.100.1", "192.0.2.8"),
            ("10.1.1.1", "forged, 198.51.100.1", "198.51.100.1"),
            ("10.1.1.1", "unknown, 192.0.2.7", "192.0.2.7"),
        ] {
            let found = networks.client(peer.parse().unwrap(), forwarded);
            assert_eq!(found.to_string(), client, "{peer} {forwarded}");
            assert_eq!(
                networks.is_client_unknown(forwarded),
                forwarded.contains("unknown")
            );
        }
    }
}
