//! The kinds of config entries.
//!
//! Owns: their names, which of them can be written, the permissions that they need, and the names their entries may
//! have.
//! Never: knows the fields of a kind.

use super::{ConfigEntryError, NAME_BYTES_MAX};
use crate::acl::AclResource;

/// Why a kind cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigEntryKindError {
    #[error("invalid config entry kind: {0}")]
    Unknown(String),
    /// Exists only in Consul Enterprise.
    #[error(
        "invalid config entry kind: {0}: it is a Consul Enterprise kind, which weft does not have"
    )]
    Enterprise(&'static str),
    /// Created by the servers; users cannot write it.
    #[error(
        "invalid config entry kind: {0}: the servers generate it from a gateway and its routes; write those entries instead"
    )]
    CreatedByServers(&'static str),
    /// Written by the servers while a canary runs.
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
            /// Every kind of stored entries.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// The name in requests.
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
    /// Which services may call a service.
    ServiceIntentions = "service-intentions",
    /// Settings of the whole mesh.
    Mesh = "mesh",
    /// An issuer of JSON Web Tokens.
    JwtProvider = "jwt-provider",
    /// Services that peered clusters may call.
    ExportedServices = "exported-services",
    /// Traffic into the mesh.
    IngressGateway = "ingress-gateway",
    /// Traffic out of the mesh.
    TerminatingGateway = "terminating-gateway",
    /// Traffic into the mesh, with routes in separate entries.
    ApiGateway = "api-gateway",
    /// HTTP requests of an API gateway.
    HttpRoute = "http-route",
    /// TCP connections of an API gateway.
    TcpRoute = "tcp-route",
    /// A certificate as PEM text.
    InlineCertificate = "inline-certificate",
    /// A certificate as paths of files on the gateway.
    FileSystemCertificate = "file-system-certificate",
    /// A new version that gets a rising share of a service's requests. Users cannot write it.
    Canary = "canary",
    /// A certificate that the servers get from a certificate authority.
    AcmeCertificate = "acme-certificate",
}

/// Kinds that only Consul Enterprise has.
const ENTERPRISE: [&str; 3] = [
    "sameness-group",
    "control-plane-request-limit",
    "rate-limit",
];
/// A kind without stored entries: what is bound to an `api-gateway`. It can be read, and not written.
pub const BOUND_API_GATEWAY: &str = "bound-api-gateway";

impl Kind {
    /// Parses the name of a kind.
    ///
    /// Errors: [`ConfigEntryKindError`], also for kinds that exist in Consul but cannot be written here.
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

    /// Whether all datacenters share the entries of this kind, so that they are written in the primary one. Exports are
    /// about the instances of one datacenter. Private keys are sealed for its servers, and a canary is observed there.
    #[must_use]
    pub const fn is_shared(self) -> bool {
        !matches!(
            self,
            Self::ExportedServices | Self::InlineCertificate | Self::AcmeCertificate | Self::Canary
        )
    }

    /// Whether it is the kind of a certificate that listeners of an `api-gateway` can serve.
    #[must_use]
    pub const fn is_certificate(self) -> bool {
        matches!(
            self,
            Self::InlineCertificate | Self::FileSystemCertificate | Self::AcmeCertificate
        )
    }

    /// The resource whose write permission is needed to change entries of this kind.
    #[must_use]
    pub const fn resource(self) -> AclResource {
        match self {
            Self::ServiceDefaults
            | Self::ServiceRouter
            | Self::ServiceSplitter
            | Self::ServiceResolver
            | Self::Canary => AclResource::Service,
            Self::ServiceIntentions => AclResource::Intention,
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

    /// The resource whose read permission is needed to read entries; `None`: always allowed, because every proxy needs
    /// them.
    #[must_use]
    pub const fn read_resource(self) -> Option<AclResource> {
        match self {
            Self::ProxyDefaults | Self::Mesh => None,
            Self::IngressGateway | Self::TerminatingGateway => Some(AclResource::Service),
            other => Some(other.resource()),
        }
    }

    /// The only allowed name of entries of this kind, if it is fixed.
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
                // As in Consul, the name can be omitted if there is only one.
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
