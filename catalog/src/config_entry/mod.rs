//! Config entries, which configure the services, proxies and gateways of the mesh.
//!
//! This module defines a type for each kind. It parses, canonicalizes and validates individual entries, and `chain`
//! validates the relationships between entries. The `apply` module stores them.
//!
//! See the Consul docs, "Configuration entries".

pub mod acme;
pub mod api_gateway;
pub mod authorization;
pub mod canary;
pub(crate) mod chain;
pub mod effect;
pub mod filters;
pub mod form;
pub mod gateway;
pub mod gateway_certificate;
pub mod grpc_status;
pub mod header_rules;
pub mod intentions;
mod kind;
pub mod mesh;
pub(crate) mod namespaces;
mod patterns;
pub mod quantity;
pub mod resolver;
pub mod routing;
mod selectors;
pub mod service;
#[cfg(test)]
mod tests;
mod write_rules;

use std::sync::Arc;

use serde_json::Value;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::digest::WordHasher;
use effect::SettingNotice;
use form::{ConfigField, EntryReadContext, FieldPath, FieldSchema, same_name};
pub use kind::{BOUND_API_GATEWAY, ConfigEntryKindError, Kind};
use namespaces::STORED_NAMESPACE;
use quantity::GoDuration;

/// Maximum number of config entries of all kinds together.
pub const CONFIG_ENTRIES_MAX: usize = 16_384;
/// Maximum size of all config entries together, in bytes of canonical JSON.
pub const CONFIG_BYTES_MAX: u64 = 256 << 20;
/// Maximum size of one entry in its canonical form: 512 KiB.
pub const CONFIG_ENTRY_BYTES_MAX: usize = 512 << 10;
/// Maximum length of an entry's name in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum size of a compiled regular expression in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Fields that the server adds to an entry in responses.
const COMPUTED: [&str; 3] = ["CreateIndex", "ModifyIndex", "Hash"];

/// Error from parsing or validating a single config entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigEntryError {
    /// A value is missing or has the wrong type.
    #[error("{0}")]
    Decode(String),
    /// The entry contains fields that are unknown for its kind.
    #[error("{0}")]
    UnknownField(String),
    /// The kind does not exist or cannot be written.
    #[error(transparent)]
    Kind(#[from] ConfigEntryKindError),
    /// The values have the correct types but fail validation.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigEntryError {
    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }

    /// Returns the stable reason id of this error.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Decode(_) => "config.decode",
            Self::UnknownField(_) => "config.field.unknown",
            Self::Kind(error) => error.reason(),
            Self::Invalid(_) => "config.invalid",
        }
    }
}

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
    }
}

impl ConfigEntryBody {
    fn read(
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
            Kind::Canary => Self::Canary(Box::new(ConfigField::read(value, path, reading)?)),
            Kind::AcmeCertificate => {
                Self::AcmeCertificate(Box::new(ConfigField::read(value, path, reading)?))
            }
        })
    }

    /// Applies Consul's defaults and converts alternative spellings to their canonical form.
    fn normalise(&mut self, name: &str) {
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

    fn validate(&self, name: &str) -> Result<(), ConfigEntryError> {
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
        }
    }

    /// Returns a copy with private keys redacted, or `None` if this kind cannot contain private keys.
    fn without_key(&self) -> Option<Self> {
        match self {
            Self::InlineCertificate(body) => Some(Self::InlineCertificate(body.without_key())),
            Self::AcmeCertificate(body) => {
                Some(Self::AcmeCertificate(Box::new(body.without_key())))
            }
            _ => None,
        }
    }

    /// Returns the entry's user-defined metadata.
    #[must_use]
    pub fn meta(&self) -> &std::collections::BTreeMap<String, String> {
        each!(self, body => &body.meta)
    }
}

/// A config entry in its parsed form.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedConfigEntry {
    pub kind: Kind,
    /// Name as written by the user, prefixed with `namespace/` unless the entry is in `default`. For most kinds, this
    /// is the name of the service that the entry configures.
    pub name: String,
    /// Namespace of the entry. Empty for the `default` namespace.
    namespace: String,
    pub body: ConfigEntryBody,
    /// Catalog index of the first write; 0 if not written yet.
    pub create_index: u64,
    /// Catalog index of the last change; 0 if not written yet.
    pub modify_index: u64,
    /// The content as canonical JSON, without indexes.
    json: Arc<str>,
    /// The JSON for responses: without private keys, and without the closing brace.
    response_json: Arc<str>,
    /// Hash of the content without private keys.
    hash: u64,
    /// Certificate state that the leader maintains for an `acme-certificate` entry. `None` until the leader first
    /// writes it.
    pub acme: Option<Arc<v1::AcmeState>>,
    notices: Vec<SettingNotice>,
}

// `Eq` cannot be derived, because prost does not derive it for messages that contain repeated message fields.
impl Eq for ParsedConfigEntry {}

impl ParsedConfigEntry {
    /// Parses and validates an entry submitted by a user. Accepts field names in any case, applies defaults, and runs
    /// all checks that do not depend on other entries.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the entry is malformed or invalid.
    pub fn parse(value: &Value) -> Result<Self, ConfigEntryError> {
        Self::parse_in("", value)
    }

    /// Like [`Self::parse`], but uses `namespace` if the entry does not specify a `Namespace`.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the entry is malformed or invalid.
    pub fn parse_in(namespace: &str, value: &Value) -> Result<Self, ConfigEntryError> {
        let (kind, name, body) = Self::decode(namespace, value)?;
        Self::checked(kind, name, body)
    }

    /// Decodes an entry into its kind, namespace-qualified name and body. This is the first half of [`Self::parse_in`],
    /// and [`Self::checked`] is the second half. Decoding is cheap because it does not compile patterns.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the entry is malformed.
    pub fn decode(
        namespace: &str,
        value: &Value,
    ) -> Result<(Kind, String, ConfigEntryBody), ConfigEntryError> {
        let members = match value {
            Value::Object(map) => map,
            other => {
                return Err(ConfigEntryError::Decode(format!(
                    "'' expected a map, got '{}'",
                    go_type(other)
                )));
            }
        };
        let mut rest = members.clone();
        let kind = take_text(&mut rest, "Kind")?
            .filter(|kind| !kind.is_empty())
            .ok_or_else(|| {
                ConfigEntryError::Decode(
                    "Payload does not contain a kind/Kind key at the top level".into(),
                )
            })?;
        let kind = Kind::parse(&kind)?;
        if kind == Kind::Canary {
            return Err(ConfigEntryKindError::Canary.into());
        }
        let name = take_text(&mut rest, "Name")?.unwrap_or_default();
        let name = namespaces::to_keys(kind, namespace, &name, &mut rest)?;
        // Ignore server-generated fields, so that users can resubmit an entry that they read from the API.
        for computed in COMPUTED {
            rest.retain(|key, _| !same_name(key, computed));
        }
        let mut reading = EntryReadContext::new(true);
        let body = ConfigEntryBody::read(kind, &Value::Object(rest), &mut reading)?;
        reading.finish()?;
        let short = kind.check_name(ServiceName::parse(&name).name().to_owned())?;
        let name = ServiceName::parse(&name).sibling(&short).to_string();
        Ok((kind, name, body))
    }

    /// Runs the checks of [`Self::check_at`] that do not depend on the current time.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError::Invalid`] if a check fails.
    pub fn check_write(&self) -> Result<(), ConfigEntryError> {
        write_rules::check(&self.body)
    }

    /// Runs the checks that apply to new writes at time `now`, but not to entries that are already stored. Returns
    /// warnings for settings that have expired.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError::Invalid`] if a check fails.
    pub fn check_at(&self, now: UnixMillis) -> Result<Vec<String>, ConfigEntryError> {
        self.check_write()?;
        match &self.body {
            ConfigEntryBody::Router(router) => router.check_at(now),
            _ => Ok(Vec::new()),
        }
    }

    /// Builds an entry from `body`, with the same defaults and validation as [`Self::parse`]. `qualified` is the
    /// namespace-qualified name. References in `body` must already be in their stored `namespace/name` form.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the entry is invalid.
    pub fn checked(
        kind: Kind,
        qualified: String,
        mut body: ConfigEntryBody,
    ) -> Result<Self, ConfigEntryError> {
        let qualified = ServiceName::parse(&qualified);
        let short = kind.check_name(qualified.name().to_owned())?;
        if !qualified.is_in_default() && short.contains('/') {
            return Err(ConfigEntryError::Decode(format!(
                "the Name {short:?} contains a slash, which is not allowed in a namespace"
            )));
        }
        let qualified = qualified.sibling(&short);
        let name = qualified.key().into_owned();
        body.normalise(&name);
        patterns::check_total_size(&body)?;
        body.validate(&name)?;
        for (key, value) in body.meta() {
            if key.is_empty() {
                return Err(ConfigEntryError::invalid(format!(
                    "Meta: a key is empty, its value is {value:?}"
                )));
            }
        }
        let json = canonical(kind, qualified, &body);
        if json.len() > CONFIG_ENTRY_BYTES_MAX {
            return Err(ConfigEntryError::invalid(format!(
                "the entry has {} bytes, at most {CONFIG_ENTRY_BYTES_MAX} are allowed: split it into several entries",
                json.len()
            )));
        }
        let value = serde_json::from_str(&json).unwrap_or_default();
        let entry = Self::with_canonical_json(kind, name, body, json.into(), &value);
        match entry.notices.iter().find(|notice| notice.is_refused) {
            Some(notice) => Err(ConfigEntryError::invalid(notice.to_string())),
            None => Ok(entry),
        }
    }

    /// Parses a row that is stored or about to be stored. Unknown fields from a newer version are ignored but preserved
    /// in the JSON, so that every replica stores the same bytes.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the row is not a config entry.
    pub fn from_row(row: &v1::ConfigEntry) -> Result<Self, ConfigEntryError> {
        let kind = Kind::parse(&row.kind)?;
        let value: Value = serde_json::from_str(&row.json)
            .map_err(|error| ConfigEntryError::Decode(format!("not JSON: {error}")))?;
        let body = ConfigEntryBody::read(kind, &value, &mut EntryReadContext::new(false))?;
        let json = row.json.as_str().into();
        let mut entry = Self::with_canonical_json(kind, row.name.clone(), body, json, &value);
        entry.create_index = row.create_index;
        entry.modify_index = row.modify_index;
        entry.acme = row.acme.clone().map(Arc::new);
        Ok(entry)
    }

    /// Parses an entry from a `GET /v1/config` response. The entry is not validated again, because a different weft
    /// version may have written it.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the value is not a config entry or its kind is unknown to this version.
    pub fn from_response(answer: &Value) -> Result<Self, ConfigEntryError> {
        let text = |name: &str| answer[name].as_str().unwrap_or_default().to_owned();
        let mut content = answer.clone();
        let mut name = text("Name");
        if let Value::Object(members) = &mut content {
            members.retain(|key, _| !COMPUTED.contains(&key.as_str()));
            let qualified = namespaces::to_keys(Kind::parse(&text("Kind"))?, "", &name, members)?;
            let qualified = ServiceName::parse(&qualified);
            name = qualified.key().into_owned();
            if !qualified.is_in_default() {
                members.insert("Name".to_owned(), name.as_str().into());
                members.insert(STORED_NAMESPACE.to_owned(), qualified.namespace().into());
            }
        }
        Self::from_row(&v1::ConfigEntry {
            kind: text("Kind"),
            name,
            json: content.to_string(),
            create_index: answer["CreateIndex"].as_u64().unwrap_or_default(),
            modify_index: answer["ModifyIndex"].as_u64().unwrap_or_default(),
            acme: None,
        })
    }

    /// Builds an entry from its canonical JSON. `value` must be the parsed form of `json`.
    fn with_canonical_json(
        kind: Kind,
        name: String,
        body: ConfigEntryBody,
        json: Arc<str>,
        value: &Value,
    ) -> Self {
        let without_key = body.without_key();
        let namespace = value[STORED_NAMESPACE].as_str().unwrap_or_default();
        let qualified = ServiceName::from_key(namespace, &name);
        let shown = without_key.map_or_else(
            || json.to_string(),
            |without_key| canonical(kind, qualified, &without_key),
        );
        let shown = consul_form(kind, qualified, &shown).unwrap_or(shown);
        let response_json = shown.strip_suffix('}').unwrap_or(&shown).into();
        let mut fold = WordHasher::new();
        fold.bytes(shown.as_bytes());
        Self {
            notices: effect::entry_notices(kind, value),
            kind,
            namespace: namespace.to_owned(),
            name,
            body,
            create_index: 0,
            modify_index: 0,
            response_json,
            // Consul's clients interpret 0 as "no hash".
            hash: fold.finish().max(1),
            json,
            acme: None,
        }
    }

    /// Returns a copy of an `acme-certificate` entry that is safe to send to agents. The copy omits the external
    /// account key and the encrypted keys, which only servers can decrypt. Returns `None` for other kinds.
    #[must_use]
    pub(crate) fn for_agents(&self) -> Option<Self> {
        let ConfigEntryBody::AcmeCertificate(_) = &self.body else {
            return None;
        };
        let body = self.body.without_key()?;
        let json = canonical(self.kind, self.service_name(), &body);
        let value = serde_json::from_str(&json).unwrap_or_default();
        let name = self.name.clone();
        let mut entry = Self::with_canonical_json(self.kind, name, body, json.into(), &value)
            .at(self.create_index, self.modify_index);
        let state = self.acme.as_deref().map(acme::without_sealed_keys);
        entry.acme = state.map(Arc::new);
        Some(entry)
    }

    /// Converts the entry to the row format used for replication and snapshots.
    #[must_use]
    pub fn row(&self) -> v1::ConfigEntry {
        v1::ConfigEntry {
            kind: self.kind.as_str().to_owned(),
            name: self.name.clone(),
            json: self.json.to_string(),
            create_index: self.create_index,
            modify_index: self.modify_index,
            acme: self.acme.as_deref().cloned(),
        }
    }

    /// Like [`Self::row`], but sets the create and modify indexes to 0.
    pub(crate) fn row_without_indexes(&self) -> v1::ConfigEntry {
        v1::ConfigEntry {
            create_index: 0,
            modify_index: 0,
            ..self.row()
        }
    }

    /// Returns the entry's secret as stored, either encrypted or in plaintext. The secret is the private key of an
    /// `inline-certificate` or the external account key of an `acme-certificate`. Returns `None` if the entry has no
    /// secret.
    #[must_use]
    pub fn stored_secret(&self) -> Option<&str> {
        match &self.body {
            ConfigEntryBody::InlineCertificate(certificate) => Some(&certificate.private_key),
            ConfigEntryBody::AcmeCertificate(certificate) => {
                let external = certificate.external_account.as_ref();
                external.map(|external| external.hmac_key.as_str())
            }
            _ => None,
        }
    }

    /// Replaces the [`Self::stored_secret`] of a row. Does nothing if the row has no secret.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigEntryError`] if the row is not a config entry.
    pub fn set_secret(row: &mut v1::ConfigEntry, secret: &str) -> Result<(), ConfigEntryError> {
        let mut entry = Self::from_row(row)?;
        let stored = match &mut entry.body {
            ConfigEntryBody::InlineCertificate(certificate) => Some(&mut certificate.private_key),
            ConfigEntryBody::AcmeCertificate(certificate) => {
                let external = certificate.external_account.as_mut();
                external.map(|external| &mut external.hmac_key)
            }
            _ => None,
        };
        if let Some(stored) = stored {
            secret.clone_into(stored);
            row.json = canonical(entry.kind, entry.service_name(), &entry.body);
        }
        Ok(())
    }

    /// Returns the entry with the given create and modify indexes.
    pub(crate) fn at(mut self, create_index: u64, modify_index: u64) -> Self {
        self.create_index = create_index;
        self.modify_index = modify_index;
        self
    }

    /// Returns the namespace-qualified name. ACL rules are matched against its string form.
    #[must_use]
    pub fn service_name(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.name)
    }

    /// Returns the entry's namespace. The default namespace is returned as `default`, not as an empty string.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.service_name().namespace()
    }

    /// Returns the canonical JSON in which the entry is stored, without indexes.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    /// Returns notices about the entry's settings that have no effect.
    #[must_use]
    pub fn notices(&self) -> &[SettingNotice] {
        &self.notices
    }

    /// Returns a hash of the entry's content. The hash does not depend on the indexes or on how a private key is
    /// stored.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// Serializes the entry in Consul's response format, with private keys redacted.
    pub fn write(&self, json: &mut JsonWriter) {
        self.write_with(json, "");
    }

    /// Like [`Self::write`], but appends the fields in `computed`, a JSON fragment that is either empty or starts with
    /// a comma.
    pub(crate) fn write_with(&self, json: &mut JsonWriter, computed: &str) {
        json.raw(&format!(
            "{}{computed},\"Hash\":{},\"CreateIndex\":{},\"ModifyIndex\":{}}}",
            self.response_json, self.hash, self.create_index, self.modify_index
        ));
    }
}

impl crate::digest::DigestContent for Arc<ParsedConfigEntry> {
    fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(self.json.as_bytes());
        fold.word(self.create_index);
        fold.word(self.modify_index);
        if let Some(acme) = &self.acme {
            fold.bytes(&prost::Message::encode_to_vec(&**acme));
        }
    }
}

/// Converts an entry's stored JSON to Consul's format. Returns `None` if the two are identical.
fn consul_form(kind: Kind, name: ServiceName<'_>, stored: &str) -> Option<String> {
    if !stored.contains('/') {
        return None;
    }
    let mut members = serde_json::from_str(stored).ok()?;
    namespaces::to_consul_form(kind, name, &mut members)
        .then(|| JsonWriter::text_of(&Value::Object(members)))
}

fn canonical(kind: Kind, name: ServiceName<'_>, body: &ConfigEntryBody) -> String {
    let mut json = JsonWriter::with_capacity(512);
    json.object(|json| {
        json.key("Kind").string(kind.as_str());
        json.key("Name").string(&name.key());
        if !name.is_in_default() {
            json.key(STORED_NAMESPACE).string(name.namespace());
        }
        each!(body, body => body.members(json));
    });
    String::from_utf8(json.into_bytes()).expect("only whole strings were written")
}

/// Removes the string field `name` from a JSON object and returns its value.
fn take_text(
    members: &mut serde_json::Map<String, Value>,
    name: &str,
) -> Result<Option<String>, ConfigEntryError> {
    let Some(key) = members.keys().find(|key| same_name(key, name)).cloned() else {
        return Ok(None);
    };
    match members.remove(&key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(form::wrong_type(
            &FieldPath::Root.member(name),
            &other,
            "text",
        )),
    }
}

const fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "nil",
        Value::Bool(_) => "bool",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    }
}

/// Checks that `found` is one of the allowed values in `known`.
fn one_of(place: &str, found: &str, known: &[&str]) -> Result<(), ConfigEntryError> {
    if known.contains(&found) {
        return Ok(());
    }
    let words: Vec<String> = known
        .iter()
        .filter(|word| !word.is_empty())
        .map(|word| format!("{word:?}"))
        .collect();
    Err(ConfigEntryError::invalid(format!(
        "{place}: {found:?} is not one of {}",
        words.join(", ")
    )))
}

fn not_negative(place: &str, span: GoDuration) -> Result<(), ConfigEntryError> {
    if span.nanos >= 0 {
        return Ok(());
    }
    Err(ConfigEntryError::invalid(format!(
        "Bad {place} '{}', must be >= 0",
        weft_proto::duration::format_nanos(span.nanos)
    )))
}

/// Checks that a pattern compiles within the size limit.
fn regex(place: &str, pattern: &str) -> Result<(), ConfigEntryError> {
    let built = crate::re2::builder(pattern)
        .size_limit(PATTERN_BYTES_MAX)
        .build();
    match built {
        Ok(_) => Ok(()),
        Err(regex::Error::CompiledTooBig(max)) => Err(ConfigEntryError::invalid(format!(
            "{place}: {pattern:?} has more than {max} bytes when it is compiled: use fewer repetitions"
        ))),
        Err(_) => Err(ConfigEntryError::invalid(format!(
            "{place}: {pattern:?} is not a valid RE2 expression"
        ))),
    }
}
