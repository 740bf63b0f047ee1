//! The server names (SNI) with which proxies call a service.
//!
//! Owns: their two forms, `[subset.]service.namespace.datacenter.internal.domain` and
//! `service.namespace.default.peer.external.domain`, in which `default` is the only partition.
//! Never: knows which services and subsets exist.
//! Source: Consul docs, "Discovery chain", "Cluster peering".

use std::borrow::Cow;
use std::fmt::Display;

use weft_proto::service_name::{ServiceName, WILDCARD};

/// The server name of a service or subset in a datacenter of the trust domain. `service`: its key.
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

/// The server name with which a peer calls a service. `service`: its key; `peer`: the caller's name in the called cluster.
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
    /// The name is `service` or `subset.service`. Names of services may contain dots, so only a resolver tells which.
    pub called: ServiceName<'a>,
    /// The datacenter; in the name of an exported service, the peer that calls.
    pub place: &'a str,
    /// Whether a peer calls.
    pub is_external: bool,
    pub domain: &'a str,
}

impl<'a> MeshServerName<'a> {
    /// Parses a name without the label of an instance; `None`: it has another form.
    #[must_use]
    pub fn parse(server_name: &'a str) -> Option<Self> {
        // From the end: a service, a namespace or a datacenter may be called `internal` or `default`.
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
            // A pattern for Envoy, in which the wildcard stands for several labels.
            WILDCARD => (WILDCARD, WILDCARD),
            _ => rest.rsplit_once('.')?,
        };
        // With a slash, a name in `default` would be the key of a service in another namespace.
        let is_valid = !namespace.is_empty() && !rest.contains('/');
        is_valid.then(|| Self {
            called: ServiceName::new(namespace, name),
            place,
            is_external,
            domain,
        })
    }

    /// The key of the called service, if the name has no subset.
    #[must_use]
    pub fn key(self) -> Cow<'a, str> {
        self.called.key()
    }

    /// The subset and the key of the called service, if the first label is a subset. Names of subsets have no dots.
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
    fn a_server_name_gives_back_its_service() {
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
    fn server_names_have_the_forms_of_consul() {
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
