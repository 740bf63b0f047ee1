//! The typed content of a config entry. Dispatches parsing, defaults and validation to the type of each kind.

use serde_json::Value;
use weft_proto::json::JsonWriter;

use super::form::{ConfigField, EntryReadContext, FieldPath, FieldSchema};
use super::{
    ConfigEntryError, Kind, acme, api_gateway, canary, gateway, gateway_certificate, intentions,
    key_history, mesh, resolver, routing, service,
};

/// The typed content of an entry; one variant per [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigEntryBody {
    ServiceDefaults(Box<service::ServiceDefaults>),
    ProxyDefaults(Box<service::ProxyDefaults>),
    Router(routing::ServiceRouter),
    Splitter(routing::ServiceSplitter),
    Resolver(Box<resolver::ServiceResolver>),
    Intentions(intentions::ServiceIntentionsEntry),
    Mesh(Box<mesh::MeshConfigEntry>),
    JwtProvider(Box<mesh::JwtProvider>),
    ExportedServices(mesh::ExportedServices),
    IngressGateway(Box<gateway::IngressGateway>),
    TerminatingGateway(gateway::TerminatingGateway),
    ApiGateway(Box<api_gateway::ApiGateway>),
    HttpRoute(api_gateway::HttpRoute),
    TcpRoute(api_gateway::TcpRoute),
    InlineCertificate(gateway_certificate::GatewayCertificate),
    FileSystemCertificate(gateway_certificate::GatewayCertificate),
    Canary(Box<canary::CanaryEntry>),
    AcmeCertificate(Box<acme::AcmeCertificate>),
    KeyHistory(key_history::KeyHistoryPolicy),
}

/// Matches every variant of [`ConfigEntryBody`] and evaluates the given expression on the inner struct.
macro_rules! each {
    ($body:expr, $inner:ident => $run:expr) => {
        match $body {
            ConfigEntryBody::ServiceDefaults($inner) => $run,
            ConfigEntryBody::ProxyDefaults($inner) => $run,
            ConfigEntryBody::Router($inner) => $run,
            ConfigEntryBody::Splitter($inner) => $run,
            ConfigEntryBody::Resolver($inner) => $run,
            ConfigEntryBody::Intentions($inner) => $run,
            ConfigEntryBody::Mesh($inner) => $run,
            ConfigEntryBody::JwtProvider($inner) => $run,
            ConfigEntryBody::ExportedServices($inner) => $run,
            ConfigEntryBody::IngressGateway($inner) => $run,
            ConfigEntryBody::TerminatingGateway($inner) => $run,
            ConfigEntryBody::ApiGateway($inner) => $run,
            ConfigEntryBody::HttpRoute($inner) => $run,
            ConfigEntryBody::TcpRoute($inner) => $run,
            ConfigEntryBody::InlineCertificate($inner) => $run,
            ConfigEntryBody::FileSystemCertificate($inner) => $run,
            ConfigEntryBody::Canary($inner) => $run,
            ConfigEntryBody::AcmeCertificate($inner) => $run,
            ConfigEntryBody::KeyHistory($inner) => $run,
        }
    };
}

/// Returns the schema of a kind's fields, excluding `Kind` and `Name`.
#[must_use]
pub const fn fields(kind: Kind) -> &'static [FieldSchema] {
    match kind {
        Kind::ServiceDefaults => service::ServiceDefaults::MEMBERS,
        Kind::ProxyDefaults => service::ProxyDefaults::MEMBERS,
        Kind::ServiceRouter => routing::ServiceRouter::MEMBERS,
        Kind::ServiceSplitter => routing::ServiceSplitter::MEMBERS,
        Kind::ServiceResolver => resolver::ServiceResolver::MEMBERS,
        Kind::ServiceIntentions => intentions::ServiceIntentionsEntry::MEMBERS,
        Kind::Mesh => mesh::MeshConfigEntry::MEMBERS,
        Kind::JwtProvider => mesh::JwtProvider::MEMBERS,
        Kind::ExportedServices => mesh::ExportedServices::MEMBERS,
        Kind::IngressGateway => gateway::IngressGateway::MEMBERS,
        Kind::TerminatingGateway => gateway::TerminatingGateway::MEMBERS,
        Kind::ApiGateway => api_gateway::ApiGateway::MEMBERS,
        Kind::HttpRoute => api_gateway::HttpRoute::MEMBERS,
        Kind::TcpRoute => api_gateway::TcpRoute::MEMBERS,
        Kind::InlineCertificate | Kind::FileSystemCertificate => {
            gateway_certificate::GatewayCertificate::MEMBERS
        }
        Kind::Canary => canary::CanaryEntry::MEMBERS,
        Kind::AcmeCertificate => acme::AcmeCertificate::MEMBERS,
        Kind::KeyHistory => key_history::KeyHistoryPolicy::MEMBERS,
    }
}

impl ConfigEntryBody {
    pub(super) fn read(
        kind: Kind,
        value: &Value,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let path = &FieldPath::Root;
        Ok(match kind {
            Kind::ServiceDefaults => {
                Self::ServiceDefaults(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::ProxyDefaults => {
                Self::ProxyDefaults(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::ServiceRouter => Self::Router(ConfigField::read(value, path, reading)?),
            Kind::ServiceSplitter => Self::Splitter(ConfigField::read(value, path, reading)?),
            Kind::ServiceResolver => {
                Self::Resolver(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::ServiceIntentions => Self::Intentions(ConfigField::read(value, path, reading)?),
            Kind::Mesh => Self::Mesh(Box::new(ConfigField::read(value, path, reading)?)),
            Kind::JwtProvider => {
                Self::JwtProvider(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::ExportedServices => {
                Self::ExportedServices(ConfigField::read(value, path, reading)?)
            }
            Kind::IngressGateway => {
                Self::IngressGateway(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::TerminatingGateway => {
                Self::TerminatingGateway(ConfigField::read(value, path, reading)?)
            }
            Kind::ApiGateway => {
                Self::ApiGateway(Box::new(ConfigField::read(value, path, reading)?))
            }
            Kind::HttpRoute => Self::HttpRoute(ConfigField::read(value, path, reading)?),
            Kind::TcpRoute => Self::TcpRoute(ConfigField::read(value, path, reading)?),
            Kind::InlineCertificate => {
                Self::InlineCertificate(ConfigField::read(value, path, reading)?)
            }
            Kind::FileSystemCertificate => {
                Self::FileSystemCertificate(ConfigField::read(value, path, reading)?)
            }
            Kind::KeyHistory => Self::KeyHistory(ConfigField::read(value, path, reading)?),
            Kind::Canary => Self::Canary(Box::new(ConfigField::read(value, path, reading)?)),
            Kind::AcmeCertificate => {
                Self::AcmeCertificate(Box::new(ConfigField::read(value, path, reading)?))
            }
        })
    }

    /// Applies Consul's defaults and converts alternative spellings to their canonical form.
    pub(super) fn normalise(&mut self, name: &str) {
        match self {
            Self::ServiceDefaults(body) => body.normalise(),
            Self::Router(body) => body.normalise(),
            Self::Intentions(body) => body.normalise(name),
            Self::JwtProvider(body) => body.normalise(),
            Self::ExportedServices(body) => body.normalise(),
            Self::IngressGateway(body) => body.normalise(),
            Self::ApiGateway(body) => body.normalise(),
            Self::HttpRoute(body) => body.normalise(),
            Self::TcpRoute(body) => body.normalise(),
            Self::AcmeCertificate(body) => body.normalise(),
            Self::KeyHistory(body) => body.normalise(),
            Self::ProxyDefaults(_)
            | Self::Splitter(_)
            | Self::Resolver(_)
            | Self::Mesh(_)
            | Self::TerminatingGateway(_)
            | Self::InlineCertificate(_)
            | Self::FileSystemCertificate(_)
            | Self::Canary(_) => {}
        }
    }

    pub(super) fn validate(&self, name: &str) -> Result<(), ConfigEntryError> {
        match self {
            Self::ServiceDefaults(body) => body.validate(name),
            Self::ProxyDefaults(body) => body.validate(),
            Self::Router(body) => body.validate(),
            Self::Splitter(body) => body.validate(name),
            Self::Resolver(body) => body.validate(name),
            Self::Intentions(body) => body.validate(name),
            Self::Mesh(body) => body.validate(),
            Self::JwtProvider(body) => body.validate(),
            Self::ExportedServices(body) => body.validate(),
            Self::IngressGateway(body) => body.validate(),
            Self::TerminatingGateway(body) => body.validate(),
            Self::ApiGateway(body) => body.validate(),
            Self::HttpRoute(body) => body.validate(),
            Self::TcpRoute(body) => body.validate(),
            Self::InlineCertificate(body) => body.validate_inline(),
            Self::FileSystemCertificate(body) => body.validate_files(),
            Self::Canary(body) => body.validate(),
            Self::AcmeCertificate(body) => body.validate(),
            Self::KeyHistory(body) => body.validate(),
        }
    }

    /// Returns a copy with private keys redacted, or `None` if this kind cannot contain private keys.
    pub(super) fn without_key(&self) -> Option<Self> {
        match self {
            Self::InlineCertificate(body) => Some(Self::InlineCertificate(body.without_key())),
            Self::AcmeCertificate(body) => {
                Some(Self::AcmeCertificate(Box::new(body.without_key())))
            }
            _ => None,
        }
    }

    /// Writes the entry's fields without the enclosing braces.
    pub(super) fn write_members(&self, json: &mut JsonWriter) {
        each!(self, body => body.members(json));
    }

    /// Returns the entry's user-defined metadata.
    #[must_use]
    pub fn meta(&self) -> &std::collections::BTreeMap<String, String> {
        each!(self, body => &body.meta)
    }
}
