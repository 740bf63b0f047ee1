//! Addresses to which health checks may not connect, so that they cannot be used for server-side request forgery.

use std::net::IpAddr;

use weft_outbound::CredentialSource;

/// Returns the reason why a redirect from the host `from` to `to` must not be followed, or `None` if the redirect is
/// allowed.
pub(super) fn redirect_refusal(from: IpAddr, to: IpAddr) -> Option<&'static str> {
    let from = from.to_canonical();
    let to = to.to_canonical();
    match CredentialSource::at(to) {
        _ if from == to => None,
        Some(CredentialSource::LinkLocal) => Some("a link-local address"),
        Some(CredentialSource::MetadataService) => Some("a metadata service"),
        None => ((to.is_loopback() || to.is_unspecified()) && !from.is_loopback())
            .then_some("this host's loopback"),
    }
}

/// Returns the reason why a check must not connect to its target address `to`, or `None` if the connection is allowed.
pub(super) fn target_refusal(to: IpAddr) -> Option<&'static str> {
    Some(match CredentialSource::at(to)? {
        CredentialSource::LinkLocal => {
            "link-local, where cloud providers serve credentials; enable_link_local_checks allows it"
        }
        CredentialSource::MetadataService => {
            "a cloud's metadata service; enable_link_local_checks allows it"
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{redirect_refusal, target_refusal};

    #[test]
    fn redirects_to_metadata_link_local_and_loopback_are_rejected() {
        let cases = [
            ("10.0.0.1", "10.0.0.2", true),
            ("127.0.0.1", "127.0.0.2", true),
            ("127.0.0.1", "10.0.0.2", true),
            ("10.0.0.1", "169.254.169.254", false),
            ("127.0.0.1", "169.254.0.1", false),
            ("127.0.0.1", "::ffff:169.254.169.254", false),
            ("127.0.0.1", "fe80::1", false),
            ("127.0.0.1", "fd00:ec2::254", false),
            ("127.0.0.1", "100.100.100.200", false),
            ("127.0.0.1", "168.63.129.16", false),
            ("10.0.0.1", "127.0.0.1", false),
            ("10.0.0.1", "0.0.0.0", false),
            ("2001:db8::1", "::1", false),
            // A link-local target, allowed by `enable_link_local_checks`, may redirect to itself.
            ("169.254.7.7", "169.254.7.7", true),
        ];
        for (from, to, allowed) in cases {
            let refused = redirect_refusal(from.parse().unwrap(), to.parse().unwrap());
            assert_eq!(refused.is_none(), allowed, "{from} to {to}: {refused:?}");
        }
    }

    #[test]
    fn link_local_and_metadata_targets_are_rejected() {
        for (to, allowed) in [
            ("10.0.0.1", true),
            ("127.0.0.1", true),
            ("::1", true),
            ("fd00::1", true),
            ("169.254.169.254", false),
            ("::ffff:169.254.1.1", false),
            ("fe80::1", false),
            ("febf::1", false),
            ("fec0::1", true),
            ("fd00:ec2::254", false),
            ("100.100.100.200", false),
            ("fd20:ce::254", false),
            ("64:ff9b::169.254.169.254", false),
            ("::ffff:168.63.129.16", false),
        ] {
            let refused = target_refusal(to.parse().unwrap());
            assert_eq!(refused.is_none(), allowed, "{to}: {refused:?}");
        }
    }
}
