//! Formats and parses the TLS server names (SNI) that proxies use to call a service.
//!
//! There are two forms: `[subset.]service.namespace.datacenter.internal.domain` and
//! `service.namespace.default.peer.external.domain`, where `default` is the only supported partition. This module does
//! not check whether a service or subset exists.
//!
//! See the Consul docs, "Discovery chain" and "Cluster peering".

use std::borrow::Cow;
use std::fmt::Display;

use weft_proto::service_name::{ServiceName, WILDCARD};

/// Returns the SNI for a service or subset in a datacenter of the trust domain. `service` is a service key.
#[must_use]
pub fn internal_server_name(
    service: &str,
    subset: &str,
    datacenter: &str,
    domain: impl Display,
) -> String {
    let service = ServiceName::parse(service);
    let name = service.name();
    let namespace = service.namespace();
    let dot = if subset.is_empty() { "" } else { "." };
    format!("{subset}{dot}{name}.{namespace}.{datacenter}.internal.{domain}")
}

/// Returns the SNI that a peer uses to call an exported service. `service` is a service key, and `peer` is the name
/// that the exporting cluster uses for the calling cluster.
#[must_use]
pub fn external_server_name(service: &str, peer: &str, domain: impl Display) -> String {
    let service = ServiceName::parse(service);
    let name = service.name();
    let namespace = service.namespace();
    format!("{name}.{namespace}.default.{peer}.external.{domain}")
}

/// The parts of a server name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeshServerName<'a> {
    /// The called service, as `service` or `subset.service`. Service names may contain dots, so the service resolver is
    /// needed to distinguish the two forms.
    pub called: ServiceName<'a>,
    /// The datacenter for an internal name, or the calling peer for an external name.
    pub place: &'a str,
    /// True if this is an external name, which peers use to call exported services.
    pub is_external: bool,
    pub domain: &'a str,
}

impl<'a> MeshServerName<'a> {
    /// Parses a server name that has no instance label. Returns `None` if the name is not in a recognized format.
    #[must_use]
    pub fn parse(server_name: &'a str) -> Option<Self> {
        // Search from the end, because a service, namespace or datacenter may itself be named `internal` or `default`.
        let forms = [(".internal.", false), (".external.", true)].into_iter();
        let forms = forms.filter_map(|(word, is_external)| {
            let (rest, domain) = server_name.rsplit_once(word)?;
            Some((rest, domain, is_external))
        });
        let (rest, domain, is_external) = forms.min_by_key(|(_, domain, _)| domain.len())?;
        let (rest, place) = rest.rsplit_once('.')?;
        let rest = if is_external {
            rest.strip_suffix(".default")?
        } else {
            rest
        };
        let (name, namespace) = match rest {
            // This is an Envoy SNI pattern, in which the wildcard matches multiple labels.
            WILDCARD => (WILDCARD, WILDCARD),
            _ => rest.rsplit_once('.')?,
        };
        // Reject slashes, because a name in `default` that contains a slash would collide with a service key in another
        // namespace.
        let is_valid = !namespace.is_empty() && !rest.contains('/');
        is_valid.then(|| Self {
            called: ServiceName::new(namespace, name),
            place,
            is_external,
            domain,
        })
    }

    /// Returns the key of the called service, assuming that the name has no subset.
    #[must_use]
    pub fn key(self) -> Cow<'a, str> {
        self.called.key()
    }

    /// Returns the subset and the service key, assuming that the first label is a subset. Subset names cannot contain
    /// dots.
    #[must_use]
    pub fn subset_and_key(self) -> Option<(&'a str, Cow<'a, str>)> {
        let (subset, name) = self.called.name().split_once('.')?;
        Some((subset, self.called.sibling(name).key()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_name_round_trips_through_parser() {
        for service in [
            "db",
            "shop/db",
            "a.b",
            "shop/a.default",
            "internal/external",
            "external/default",
        ] {
            let own = internal_server_name(service, "", "internal", "1.consul");
            let exported = external_server_name(service, "internal", "1.consul");
            for (name, is_external) in [(own, false), (exported, true)] {
                let parsed = MeshServerName::parse(&name).unwrap();
                assert_eq!((&*parsed.key(), parsed.place), (service, "internal"));
                assert_eq!(
                    (parsed.is_external, parsed.domain),
                    (is_external, "1.consul")
                );
            }
            let name = internal_server_name(service, "v2", "dc1", "1.consul");
            let parsed = MeshServerName::parse(&name).unwrap();
            assert_eq!(parsed.subset_and_key(), Some(("v2", service.into())));
        }
    }

    #[test]
    fn server_names_match_consul_format() {
        let own = |service, subset| internal_server_name(service, subset, "dc1", "d");
        assert_eq!(own("db", ""), "db.default.dc1.internal.d");
        assert_eq!(own("shop/db", "v2"), "v2.db.shop.dc1.internal.d");
        let exported = external_server_name("shop/db", "west", "d");
        assert_eq!(exported, "db.shop.default.west.external.d");
        for other in [
            "db.dc1.internal.d",
            "db..dc1.internal.d",
            "shop/db.default.dc1.internal.d",
            "db.default.other.west.external.d",
            "db.default.svc.cluster.local",
        ] {
            assert_eq!(MeshServerName::parse(other), None, "{other}");
        }
    }
}
