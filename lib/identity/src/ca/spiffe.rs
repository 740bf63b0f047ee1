//! SPIFFE ids, which identify workloads in the mesh's certificates.

use std::fmt;

use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, parse_namespace};

/// Maximum length of an id in bytes (SPIFFE-ID §2.3).
const ID_BYTES_MAX: usize = 2_048;
/// Maximum length of a trust domain in bytes.
const DOMAIN_BYTES_MAX: usize = 255;
/// URI scheme of a SPIFFE id.
const SCHEME: &str = "spiffe://";

/// Error returned when a string is not a supported SPIFFE id. Messages never include the input, which may come from an
/// untrusted peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpiffeError {
    #[error("the id is longer than {ID_BYTES_MAX} bytes")]
    TooLong,
    /// The id does not start with a lowercase `spiffe://`.
    #[error("the id does not begin with {SCHEME}")]
    Scheme,
    /// The trust domain is empty, includes a port or userinfo, or contains forbidden characters.
    #[error(
        "the id's trust domain is invalid: only lower-case letters, digits, dots, dashes and underscores are allowed"
    )]
    TrustDomain,
    /// The id contains `?` or `#`.
    #[error("the id has a query or a fragment")]
    Query,
    /// The id contains `%` or non-ASCII characters.
    #[error("the id is encoded: only plain characters are allowed")]
    Encoding,
    /// A path segment is empty, `.`, `..`, or contains forbidden characters.
    #[error(
        "a part of the id's path is empty, or has characters other than letters, digits, dots, dashes and underscores"
    )]
    Segment,
    /// The path does not identify a service, agent, server or mesh gateway.
    #[error("the id is not that of a service, an agent, a server or a mesh gateway")]
    Form,
    /// The namespace is not a lowercase DNS label.
    #[error(
        "the id's namespace is invalid: only lower-case letters, digits and dashes are allowed"
    )]
    Namespace,
    /// The id specifies a partition other than `default`.
    #[error("the id has another partition than \"default\"")]
    Partition,
}

impl SpiffeError {
    /// Returns the stable reason id for this error.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::TooLong => "identity.spiffe.too_long",
            Self::Scheme => "identity.spiffe.scheme",
            Self::TrustDomain => "identity.spiffe.trust_domain",
            Self::Query => "identity.spiffe.query",
            Self::Encoding => "identity.spiffe.encoding",
            Self::Segment => "identity.spiffe.segment",
            Self::Form => "identity.spiffe.form",
            Self::Namespace => "identity.spiffe.namespace",
            Self::Partition => "identity.spiffe.partition",
        }
    }
}

/// The trust domain of a cluster: `<cluster id>.consul`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TrustDomain(String);

impl TrustDomain {
    /// Builds the trust domain from a cluster's UUID.
    ///
    /// Fails with [`SpiffeError::TrustDomain`] if the id contains forbidden characters.
    pub fn from_cluster_id(cluster_id: &str) -> Result<Self, SpiffeError> {
        Self::parse(&format!("{}.consul", cluster_id.to_ascii_lowercase()))
    }

    /// Parses a trust domain.
    ///
    /// Fails with [`SpiffeError::TrustDomain`] if it is invalid.
    pub fn parse(text: &str) -> Result<Self, SpiffeError> {
        let fits = (1..=DOMAIN_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| {
                byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-_".contains(&byte)
            });
        if fits {
            Ok(Self(text.to_owned()))
        } else {
            Err(SpiffeError::TrustDomain)
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the first eight characters, which are used in certificate common names.
    #[must_use]
    pub fn short(&self) -> &str {
        self.0.get(..8).unwrap_or(&self.0)
    }
}

impl fmt::Display for TrustDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The SPIFFE identity in a certificate. Equality is case-sensitive, whereas [`Self::is_service`] compares service
/// names case-insensitively.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SpiffeId {
    /// `spiffe://<domain>/ns/<namespace>/dc/<datacenter>/svc/<service>`.
    Service {
        trust_domain: TrustDomain,
        datacenter: String,
        /// The service name, qualified unless it is in the default namespace (`db` or `shop/db`). Capitalization is
        /// preserved from the certificate.
        service: String,
    },
    /// `spiffe://<domain>/agent/client/dc/<datacenter>/id/<node>`.
    Agent {
        trust_domain: TrustDomain,
        datacenter: String,
        /// Name of the agent's node.
        node: String,
    },
    /// `spiffe://<domain>/agent/server/dc/<datacenter>`.
    Server {
        trust_domain: TrustDomain,
        datacenter: String,
    },
    /// `spiffe://<domain>/gateway/mesh/dc/<datacenter>`.
    MeshGateway {
        trust_domain: TrustDomain,
        datacenter: String,
    },
    /// `spiffe://<domain>`, which identifies the CA itself and never appears in a leaf certificate.
    Authority { trust_domain: TrustDomain },
}

impl SpiffeId {
    /// Builds the id of a service. `service` may be qualified with a namespace, as in `shop/db`.
    ///
    /// Fails with [`SpiffeError::Segment`] or [`SpiffeError::Namespace`] if a name contains characters that are not
    /// allowed in an id.
    pub fn service(
        trust_domain: &TrustDomain,
        datacenter: &str,
        service: &str,
    ) -> Result<Self, SpiffeError> {
        check_segment(datacenter)?;
        let name = ServiceName::parse(service);
        // In the default namespace, validate the whole string, so that `default/db` is rejected instead of being
        // treated as an alias of `db`.
        check_segment(if name.is_in_default() {
            service
        } else {
            name.name()
        })?;
        check_namespace(name.namespace())?;
        Ok(Self::Service {
            trust_domain: trust_domain.clone(),
            datacenter: datacenter.to_owned(),
            service: service.to_owned(),
        })
    }

    /// Builds the id of a client agent.
    ///
    /// Fails with [`SpiffeError::Segment`] if a name contains characters that are not allowed in an id.
    pub fn agent(
        trust_domain: &TrustDomain,
        datacenter: &str,
        node: &str,
    ) -> Result<Self, SpiffeError> {
        check_segment(datacenter)?;
        check_segment(node)?;
        Ok(Self::Agent {
            trust_domain: trust_domain.clone(),
            datacenter: datacenter.to_owned(),
            node: node.to_owned(),
        })
    }

    /// Parses a SPIFFE id. Parsing is stricter than RFC 3986, to rule out alternative encodings of the same id.
    ///
    /// Returns the first [`SpiffeError`] encountered.
    pub fn parse(text: &str) -> Result<Self, SpiffeError> {
        if text.len() > ID_BYTES_MAX {
            return Err(SpiffeError::TooLong);
        }
        let rest = text.strip_prefix(SCHEME).ok_or(SpiffeError::Scheme)?;
        if rest.contains(['?', '#']) {
            return Err(SpiffeError::Query);
        }
        if rest.contains('%') || !rest.is_ascii() {
            return Err(SpiffeError::Encoding);
        }
        let (domain, path) = match rest.split_once('/') {
            Some((domain, path)) => (domain, Some(path)),
            None => (rest, None),
        };
        let trust_domain = TrustDomain::parse(domain)?;
        let Some(path) = path else {
            return Ok(Self::Authority { trust_domain });
        };
        let parts: Vec<&str> = path.split('/').collect();
        parts.iter().try_for_each(|part| check_segment(part))?;
        Self::from_segments(trust_domain, &parts)
    }

    fn from_segments(trust_domain: TrustDomain, parts: &[&str]) -> Result<Self, SpiffeError> {
        let parts = match parts {
            ["ap", "default", rest @ ..] => rest,
            ["ap", _, ..] => return Err(SpiffeError::Partition),
            all => all,
        };
        Ok(match parts {
            ["ns", namespace, "dc", datacenter, "svc", service] => {
                check_namespace(namespace)?;
                Self::Service {
                    trust_domain,
                    datacenter: (*datacenter).to_owned(),
                    service: ServiceName::new(namespace, service).key().into_owned(),
                }
            }
            ["agent", "client", "dc", datacenter, "id", node] => Self::Agent {
                trust_domain,
                datacenter: (*datacenter).to_owned(),
                node: (*node).to_owned(),
            },
            ["agent", "server", "dc", datacenter] => Self::Server {
                trust_domain,
                datacenter: (*datacenter).to_owned(),
            },
            ["gateway", "mesh", "dc", datacenter] => Self::MeshGateway {
                trust_domain,
                datacenter: (*datacenter).to_owned(),
            },
            _ => return Err(SpiffeError::Form),
        })
    }

    /// Returns the id's trust domain.
    #[must_use]
    pub const fn trust_domain(&self) -> &TrustDomain {
        match self {
            Self::Service { trust_domain, .. }
            | Self::Agent { trust_domain, .. }
            | Self::Server { trust_domain, .. }
            | Self::MeshGateway { trust_domain, .. }
            | Self::Authority { trust_domain } => trust_domain,
        }
    }

    /// Returns the service name (`db` or `shop/db`), or `None` if this is not a service id.
    #[must_use]
    pub fn service_name(&self) -> Option<&str> {
        match self {
            Self::Service { service, .. } => Some(service),
            _ => None,
        }
    }

    /// Returns `true` if this id identifies `service` in `trust_domain`, in any datacenter. The name is compared
    /// case-insensitively.
    #[must_use]
    pub fn is_service(&self, trust_domain: &TrustDomain, service: &str) -> bool {
        self.trust_domain() == trust_domain
            && self
                .service_name()
                .is_some_and(|name| name.eq_ignore_ascii_case(service))
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", self.trust_domain())?;
        match self {
            Self::Service {
                datacenter,
                service,
                ..
            } => {
                let service = ServiceName::parse(service);
                let namespace = service.namespace();
                let name = service.name();
                write!(f, "/ns/{namespace}/dc/{datacenter}/svc/{name}")
            }
            Self::Agent {
                datacenter, node, ..
            } => {
                write!(f, "/agent/client/dc/{datacenter}/id/{node}")
            }
            Self::Server { datacenter, .. } => write!(f, "/agent/server/dc/{datacenter}"),
            Self::MeshGateway { datacenter, .. } => write!(f, "/gateway/mesh/dc/{datacenter}"),
            Self::Authority { .. } => Ok(()),
        }
    }
}

/// Checks that a namespace is in canonical form, so that a service cannot have two different ids.
fn check_namespace(text: &str) -> Result<(), SpiffeError> {
    if text == DEFAULT_NAMESPACE || parse_namespace(text).is_ok_and(|parsed| parsed == text) {
        Ok(())
    } else {
        Err(SpiffeError::Namespace)
    }
}

/// Checks that a path segment contains only letters, digits, dots, dashes and underscores, and is not empty, `.` or
/// `..` (SPIFFE-ID §2.2).
///
/// Fails with [`SpiffeError::Segment`] otherwise.
pub fn check_segment(name: &str) -> Result<(), SpiffeError> {
    let plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if plain && !matches!(name, "" | "." | "..") {
        Ok(())
    } else {
        Err(SpiffeError::Segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "11111111-2222-3333-4444-555555555555.consul";

    #[test]
    fn ids_round_trip_in_consul_format() {
        for path in [
            "/ns/default/dc/dc1/svc/web",
            "/ns/default/dc/dc1/svc/Web_x.v2-1",
            "/ns/shop/dc/dc1/svc/web",
            "/agent/client/dc/dc1/id/node-1",
            "/agent/server/dc/dc1",
            "/gateway/mesh/dc/dc1",
            "",
        ] {
            let text = format!("spiffe://{DOMAIN}{path}");
            let id = SpiffeId::parse(&text).unwrap();
            assert_eq!(id.to_string(), text);
            assert_eq!(id.trust_domain().as_str(), DOMAIN);
        }
        let text = format!("spiffe://{DOMAIN}/ap/default/ns/default/dc/dc1/svc/web");
        let domain = TrustDomain::parse(DOMAIN).unwrap();
        let id = SpiffeId::parse(&text).unwrap();
        assert_eq!(id, SpiffeId::service(&domain, "dc1", "web").unwrap());
        assert!(id.is_service(&domain, "WEB") && !id.is_service(&domain, "we"));
        assert_eq!(domain.short(), "11111111");
    }

    #[test]
    fn service_id_is_built_from_namespace_qualified_name() {
        let domain = TrustDomain::parse("d").unwrap();
        let of = |key| SpiffeId::service(&domain, "dc1", key);
        let id = SpiffeId::parse("spiffe://d/ns/shop/dc/dc1/svc/web").unwrap();
        assert_eq!(of("shop/web").unwrap(), id);
        assert!(id.is_service(&domain, "shop/web") && !id.is_service(&domain, "web"));
        for key in ["default/web", "/web", "shop/", "shop/a/b", "shop/*"] {
            assert_eq!(of(key), Err(SpiffeError::Segment), "{key}");
        }
        for key in ["Shop/web", "a.b/web", "*/web"] {
            assert_eq!(of(key), Err(SpiffeError::Namespace), "{key}");
        }
        let common_name = |key| crate::ca::common_name(&of(key).unwrap());
        assert_eq!(common_name("shop/web"), "web.svc.shop.d.consul");
        assert!(common_name(&format!("{0}/{0}", "x".repeat(63))).len() <= 64);
    }

    #[test]
    fn invalid_spiffe_ids_return_specific_errors() {
        use SpiffeError as E;
        let long = format!("d/ns/default/dc/dc1/svc/{}", "x".repeat(ID_BYTES_MAX));
        for (rest, why) in [
            ("d/ns/default/dc/dc1/svc/web?x", E::Query),
            ("d/ns/default/dc/dc1/svc/web#x", E::Query),
            ("d/ns/default/dc/dc1/svc/w%65b", E::Encoding),
            ("d/ns/default/dc/dc1/svc/wéb", E::Encoding),
            ("d/ns/default/dc/dc1/svc/w b", E::Segment),
            ("d/ns/default/dc/dc1/svc/*", E::Segment),
            ("d/ns/default/dc/dc1/svc/", E::Segment),
            ("d/ns/default/dc/dc1/svc/..", E::Segment),
            ("d/ns/default/dc//svc/web", E::Segment),
            ("d//ns/default/dc/dc1/svc/web", E::Segment),
            ("d/ns/default/dc/dc1/svc/web/", E::Segment),
            ("d/", E::Segment),
            ("d/ns/default/dc/dc1/svc/web/x", E::Form),
            ("d/NS/default/dc/dc1/svc/web", E::Form),
            ("d/ns/default/dc/dc1", E::Form),
            ("d/ns/a_b/dc/dc1/svc/web", E::Namespace),
            ("d/ns/Shop/dc/dc1/svc/web", E::Namespace),
            ("d/ns/Default/dc/dc1/svc/web", E::Namespace),
            ("d/ap/other/ns/default/dc/dc1/svc/web", E::Partition),
            ("/ns/default/dc/dc1/svc/web", E::TrustDomain),
            ("D/ns/default/dc/dc1/svc/web", E::TrustDomain),
            ("d:80/ns/default/dc/dc1/svc/web", E::TrustDomain),
            ("u@d/ns/default/dc/dc1/svc/web", E::TrustDomain),
            (&long, E::TooLong),
        ] {
            assert_eq!(
                SpiffeId::parse(&format!("spiffe://{rest}")).unwrap_err(),
                why,
                "{rest}"
            );
        }
        for text in [
            "",
            "http://d/ns/default/dc/dc1/svc/web",
            "SPIFFE://d/agent/server/dc/dc1",
            "spiffe:/d",
        ] {
            assert_eq!(SpiffeId::parse(text).unwrap_err(), E::Scheme, "{text}");
        }
    }
}
