//! SPIFFE ids: the identities in the mesh's certificates.

use std::fmt;

use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, parse_namespace};

/// Maximum length of an id in bytes (SPIFFE-ID §2.3).
const ID_BYTES_MAX: usize = 2_048;
/// Maximum length of a trust domain in bytes.
const DOMAIN_BYTES_MAX: usize = 255;
/// Scheme of every id.
const SCHEME: &str = "spiffe://";

/// Why a text is not a SPIFFE id that weft supports. The messages never contain the text, which may come from an
/// untrusted peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpiffeError {
    #[error("the id is longer than {ID_BYTES_MAX} bytes")]
    TooLong,
    /// Does not begin with `spiffe://` in lower case.
    #[error("the id does not begin with {SCHEME}")]
    Scheme,
    /// The part before the path is empty, has a port or a user, or contains forbidden characters.
    #[error(
        "the id's trust domain is invalid: only lower-case letters, digits, dots, dashes and underscores are allowed"
    )]
    TrustDomain,
    /// Contains `?` or `#`.
    #[error("the id has a query or a fragment")]
    Query,
    /// Contains `%` or non-ASCII characters.
    #[error("the id is encoded: only plain characters are allowed")]
    Encoding,
    /// A path segment is empty, `.`, `..`, or contains forbidden characters.
    #[error(
        "a part of the id's path is empty, or has characters other than letters, digits, dots, dashes and underscores"
    )]
    Segment,
    /// The path is not that of a service, an agent, a server or a mesh gateway.
    #[error("the id is not that of a service, an agent, a server or a mesh gateway")]
    Form,
    /// The namespace is not a DNS label in lower case.
    #[error(
        "the id's namespace is invalid: only lower-case letters, digits and dashes are allowed"
    )]
    Namespace,
    /// A partition other than `default`.
    #[error("the id has another partition than \"default\"")]
    Partition,
}

impl SpiffeError {
    /// The stable id of the reason.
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
    /// The trust domain of the cluster with this id (UUID text).
    ///
    /// Errors: [`SpiffeError::TrustDomain`] if the id contains forbidden characters.
    pub fn from_cluster_id(cluster_id: &str) -> Result<Self, SpiffeError> {
        Self::parse(&format!("{}.consul", cluster_id.to_ascii_lowercase()))
    }

    /// Parses a trust domain.
    ///
    /// Errors: [`SpiffeError::TrustDomain`].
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

    /// The first eight characters, which certificates' common names contain.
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

/// The identity in a certificate. Comparing two ids is case-sensitive; [`Self::is_service`] ignores the case of service
/// names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SpiffeId {
    /// `spiffe://<domain>/ns/<namespace>/dc/<datacenter>/svc/<service>`.
    Service {
        trust_domain: TrustDomain,
        datacenter: String,
        /// The key of the service (`db` or `shop/db`), in the case of the certificate.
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
    /// `spiffe://<domain>`: the CA itself; never in a leaf certificate.
    Authority { trust_domain: TrustDomain },
}

impl SpiffeId {
    /// The id of the service with this key.
    ///
    /// Errors: [`SpiffeError::Segment`] or [`SpiffeError::Namespace`] if a name contains characters that are not allowed in
    /// an id.
    pub fn service(
        trust_domain: &TrustDomain,
        datacenter: &str,
        service: &str,
    ) -> Result<Self, SpiffeError> {
        check_segment(datacenter)?;
        let name = ServiceName::parse(service);
        // `default/db` is not the key of `db`, but a name of its own.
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

    /// The id of a client agent.
    ///
    /// Errors: [`SpiffeError::Segment`] if a name contains characters that are not allowed in an id.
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

    /// Parses an id. Stricter than RFC 3986, so that no id can be written in two ways.
    ///
    /// Errors: the first [`SpiffeError`] that applies.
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

    /// The trust domain that the id belongs to.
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

    /// The service's key; `None` for other kinds of ids.
    #[must_use]
    pub fn service_name(&self) -> Option<&str> {
        match self {
            Self::Service { service, .. } => Some(service),
            _ => None,
        }
    }

    /// Whether this is the id of `service` in this trust domain, in any datacenter. Ignores the case of the name.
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

/// A namespace has one spelling, so that no service has two ids.
fn check_namespace(text: &str) -> Result<(), SpiffeError> {
    if text == DEFAULT_NAMESPACE || parse_namespace(text).is_ok_and(|parsed| parsed == text) {
        Ok(())
    } else {
        Err(SpiffeError::Namespace)
    }
}

/// Checks a path segment: letters, digits, dots, dashes and underscores; not `.` or `..` (SPIFFE-ID §2.2).
///
/// Errors: [`SpiffeError::Segment`].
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
    fn ids_are_read_and_written_in_consuls_form() {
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
    fn a_service_of_a_namespace_is_known_by_its_key() {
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
    fn an_invalid_spiffe_id_gets_its_error() {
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
