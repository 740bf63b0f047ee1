//! Restricts which addresses users can make the agent connect to.
//!
//! See CVE-2022-29153, RFC 3927 (link-local), RFC 4291 §2.5.6 and the cloud providers' documentation.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Addresses of cloud metadata services that serve instance credentials and are outside the link-local range.
const METADATA_V4: [Ipv4Addr; 2] = [
    Ipv4Addr::new(100, 100, 100, 200),
    Ipv4Addr::new(168, 63, 129, 16),
];
const METADATA_V6: [Ipv6Addr; 2] = [
    Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254),
    Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254),
];
/// The well-known NAT64 prefix, which embeds IPv4 addresses (RFC 6052 §2.1).
const NAT64: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// Determines which addresses an outbound request may connect to, depending on where its URL was configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressPolicy {
    /// Allows any address. Used for URLs from the agent's configuration.
    Any,
    /// Allows any address over TLS, and only loopback addresses in plaintext. Used for auth methods.
    Logins,
    /// Allows any address over TLS, and any address except a [`CredentialSource`] in plaintext. Used for auth methods
    /// with `allow_open_http`.
    OpenLogins,
    /// Denies every [`CredentialSource`], as well as unspecified, multicast and broadcast addresses. Used for URLs from
    /// config entries.
    ConfigEntries,
}

impl AddressPolicy {
    /// Returns an error with the reason if this policy forbids connecting to `address`.
    pub(crate) fn check(self, address: IpAddr, is_encrypted: bool) -> Result<(), String> {
        let address = address.to_canonical();
        match self {
            // Check the resolved address, because the operating system may resolve `localhost` to another machine.
            Self::Logins if !is_encrypted && !address.is_loopback() => {
                Err(format!("its address is {address}, which requires https://"))
            }
            Self::OpenLogins if !is_encrypted => Self::ConfigEntries.check(address, false),
            Self::ConfigEntries if is_reserved(address) => Err(format!(
                "its address is {address}; link-local addresses and metadata services are not called"
            )),
            Self::Any | Self::Logins | Self::OpenLogins | Self::ConfigEntries => Ok(()),
        }
    }
}

/// A kind of address at which a cloud provider may serve credentials to any process on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    LinkLocal,
    MetadataService,
}

impl CredentialSource {
    /// Classifies `address`. Returns `None` if it is not a credential source.
    #[must_use]
    pub fn at(address: IpAddr) -> Option<Self> {
        match to_ipv4_if_embedded(address) {
            IpAddr::V4(address) if address.is_link_local() => Some(Self::LinkLocal),
            IpAddr::V6(address) if address.is_unicast_link_local() => Some(Self::LinkLocal),
            IpAddr::V4(address) => METADATA_V4
                .contains(&address)
                .then_some(Self::MetadataService),
            IpAddr::V6(address) => METADATA_V6
                .contains(&address)
                .then_some(Self::MetadataService),
        }
    }
}

fn is_reserved(address: IpAddr) -> bool {
    let address = to_ipv4_if_embedded(address);
    CredentialSource::at(address).is_some()
        || address.is_unspecified()
        || address.is_multicast()
        || address == Ipv4Addr::BROADCAST
}

/// Extracts the IPv4 address from an IPv4-mapped or NAT64 address. Other addresses are returned unchanged.
fn to_ipv4_if_embedded(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => nat64_embedded_ipv4(address).map_or(IpAddr::V6(address), IpAddr::V4),
        address => address,
    }
}

fn nat64_embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let segments = address.segments();
    let [.., a, b, c, d] = address.octets();
    (segments[..6] == NAT64).then(|| Ipv4Addr::new(a, b, c, d))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_entry_policy_rejects_link_local_and_metadata_addresses() {
        for (address, is_allowed) in [
            ("192.0.2.7", true),
            ("10.0.0.7", true),
            ("127.0.0.1", true),
            ("::1", true),
            ("2001:db8::7", true),
            ("fd00::7", true),
            ("64:ff9b::192.0.2.7", true),
            ("169.254.169.254", false),
            ("169.254.0.1", false),
            ("::ffff:169.254.169.254", false),
            ("64:ff9b::169.254.169.254", false),
            ("100.100.100.200", false),
            ("168.63.129.16", false),
            ("fe80::1", false),
            ("fd00:ec2::254", false),
            ("fd20:ce::254", false),
            ("0.0.0.0", false),
            ("::", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
        ] {
            let checked = AddressPolicy::ConfigEntries.check(address.parse().unwrap(), true);
            assert_eq!(checked.is_ok(), is_allowed, "{address}");
        }
    }

    #[test]
    fn login_policy_requires_tls_for_non_loopback_addresses() {
        for (address, is_encrypted, is_allowed) in [
            ("127.0.0.1", false, true),
            ("::ffff:127.0.0.1", false, true),
            ("192.0.2.7", false, false),
            ("192.0.2.7", true, true),
        ] {
            let checked = AddressPolicy::Logins.check(address.parse().unwrap(), is_encrypted);
            assert_eq!(checked.is_ok(), is_allowed, "{address}");
        }
    }
}
