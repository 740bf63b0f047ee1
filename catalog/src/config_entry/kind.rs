//! Config entry kinds: their names, required ACL permissions, allowed entry names, and whether users may write them.
//!
//! The fields of each kind are defined in other modules.

use super::{ConfigEntryError, NAME_BYTES_MAX};
use crate::acl::AclResource;

/// Error returned for a config entry kind that cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigEntryKindError {
    #[error("invalid config entry kind: {0}")]
    Unknown(String),
    /// Exists only in Consul Enterprise.
    #[error(
        "invalid config entry kind: {0}: it is a Consul Enterprise kind, which weft does not have"
    )]
    Enterprise(&'static str),
    /// The servers generate entries of this kind, so users cannot write them.
    #[error(
        "invalid config entry kind: {0}: the servers generate it from a gateway and its routes; write those entries instead"
    )]
    CreatedByServers(&'static str),
    /// Only the servers write `canary` entries.
    #[error("invalid config entry kind: canary: the servers write it; use `weft canary`")]
    Canary,
}

impl ConfigEntryKindError {
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Unknown(_) => "config.kind.unknown",
            Self::Enterprise(_) => "config.kind.enterprise",
            Self::CreatedByServers(_) | Self::Canary => "config.kind.server_made",
        }
    }
}

macro_rules! kinds {
    ($($(#[$meta:meta])* $kind:ident = $name:literal),* $(,)?) => {
        /// The kind of a config entry.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($(#[$meta])* $kind,)*
        }

        impl Kind {
            /// All kinds that can be stored.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// Returns the name of the kind as used in API requests.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    ServiceDefaults = "service-defaults",
    ProxyDefaults = "proxy-defaults",
    /// Routes requests by path, headers and other properties.
    ServiceRouter = "service-router",
    /// Distributes requests by percentages.
    ServiceSplitter = "service-splitter",
    /// Subsets, redirects and failover of a service.
    ServiceResolver = "service-resolver",
    /// Defines which services may call a service.
    ServiceIntentions = "service-intentions",
    /// Settings of the whole mesh.
    Mesh = "mesh",
    /// An issuer of JSON Web Tokens.
    JwtProvider = "jwt-provider",
    /// Services that peered clusters may call.
    ExportedServices = "exported-services",
    /// A gateway for traffic that enters the mesh.
    IngressGateway = "ingress-gateway",
    /// A gateway for traffic that leaves the mesh.
    TerminatingGateway = "terminating-gateway",
    /// A gateway for traffic that enters the mesh. Its routes are defined in separate entries.
    ApiGateway = "api-gateway",
    /// Routes HTTP requests through an API gateway.
    HttpRoute = "http-route",
    /// Routes TCP connections through an API gateway.
    TcpRoute = "tcp-route",
    /// A certificate as PEM text.
    InlineCertificate = "inline-certificate",
    /// A certificate that is loaded from files on the gateway's host.
    FileSystemCertificate = "file-system-certificate",
    /// Progress of a gradual rollout of a new service version. Users cannot write this kind.
    Canary = "canary",
    /// A certificate that the servers obtain from a CA using ACME.
    AcmeCertificate = "acme-certificate",
    /// Keeps earlier versions of the keys under a prefix.
    KeyHistory = "kv-history",
}

/// Kinds that only Consul Enterprise has.
const ENTERPRISE: [&str; 3] = [
    "sameness-group",
    "control-plane-request-limit",
    "rate-limit",
];
/// A read-only, computed kind that lists the resources bound to an `api-gateway`. Entries of this kind are not stored.
pub const BOUND_API_GATEWAY: &str = "bound-api-gateway";

impl Kind {
    /// Parses the name of a kind.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryKindError`] if the kind is unknown, or exists in Consul but cannot be written in weft.
    pub fn parse(text: &str) -> Result<Self, ConfigEntryKindError> {
        if let Some(kind) = Self::ALL.iter().find(|kind| kind.as_str() == text) {
            return Ok(*kind);
        }
        if let Some(name) = ENTERPRISE.iter().find(|name| **name == text) {
            return Err(ConfigEntryKindError::Enterprise(name));
        }
        if text == BOUND_API_GATEWAY {
            return Err(ConfigEntryKindError::CreatedByServers(BOUND_API_GATEWAY));
        }
        Err(ConfigEntryKindError::Unknown(text.to_owned()))
    }

    /// Returns `true` if entries of this kind are shared by all datacenters, and are therefore written in the primary
    /// datacenter.
    ///
    /// The remaining kinds are local to a datacenter: exports refer to its instances, private keys are encrypted for
    /// its servers, canaries use its traffic, and each datacenter has its own keys.
    #[must_use]
    pub const fn is_shared(self) -> bool {
        !matches!(
            self,
            Self::ExportedServices
                | Self::InlineCertificate
                | Self::AcmeCertificate
                | Self::Canary
                | Self::KeyHistory
        )
    }

    /// Returns `true` if this is a certificate kind that `api-gateway` listeners can serve.
    #[must_use]
    pub const fn is_certificate(self) -> bool {
        matches!(
            self,
            Self::InlineCertificate | Self::FileSystemCertificate | Self::AcmeCertificate
        )
    }

    /// Returns the ACL resource on which write permission is required to modify entries of this kind.
    #[must_use]
    pub const fn resource(self) -> AclResource {
        match self {
            Self::ServiceDefaults
            | Self::ServiceRouter
            | Self::ServiceSplitter
            | Self::ServiceResolver
            | Self::Canary => AclResource::Service,
            Self::ServiceIntentions => AclResource::Intention,
            Self::KeyHistory => AclResource::Operator,
            Self::ProxyDefaults
            | Self::Mesh
            | Self::JwtProvider
            | Self::ExportedServices
            | Self::IngressGateway
            | Self::TerminatingGateway
            | Self::ApiGateway
            | Self::HttpRoute
            | Self::TcpRoute
            | Self::InlineCertificate
            | Self::FileSystemCertificate
            | Self::AcmeCertificate => AclResource::Mesh,
        }
    }

    /// Returns the ACL resource on which read permission is required to read entries of this kind. Returns `None` for
    /// kinds that need no permission because every proxy reads them.
    #[must_use]
    pub const fn read_resource(self) -> Option<AclResource> {
        match self {
            Self::ProxyDefaults | Self::Mesh => None,
            Self::IngressGateway | Self::TerminatingGateway => Some(AclResource::Service),
            other => Some(other.resource()),
        }
    }

    /// Returns the required entry name if this kind is a singleton.
    #[must_use]
    pub const fn fixed_name(self) -> Option<&'static str> {
        match self {
            Self::ProxyDefaults => Some("global"),
            Self::Mesh => Some("mesh"),
            Self::ExportedServices => Some("default"),
            _ => None,
        }
    }

    pub(super) fn check_name(self, name: String) -> Result<String, ConfigEntryError> {
        if let Some(fixed) = self.fixed_name() {
            return match name.as_str() {
                // As in Consul, the name of a singleton entry may be omitted.
                "" if self != Self::ExportedServices => Ok(fixed.to_owned()),
                given if given == fixed => Ok(name),
                given => Err(ConfigEntryError::invalid(format!(
                    "invalid name ({given:?}), only {fixed:?} is supported for {}",
                    self.as_str()
                ))),
            };
        }
        if name.is_empty() {
            let what = if self == Self::ServiceDefaults {
                "serviceName"
            } else {
                "Name"
            };
            return Err(ConfigEntryError::invalid(format!("{what} is required")));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(ConfigEntryError::invalid(format!(
                "Name has {} bytes, at most {NAME_BYTES_MAX} are allowed",
                name.len()
            )));
        }
        if name.chars().any(char::is_control) {
            return Err(ConfigEntryError::invalid(format!(
                "Name {name:?} has a control character"
            )));
        }
        Ok(name)
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
