//! Config entries: settings of services, proxies and gateways of the mesh.
//!
//! Owns: the typed form of every kind, parsing, canonical form and validation of single entries, and the rules between
//! entries (`chain`).
//! Never: stores anything; `apply` does.
//! Source: Consul docs, "Configuration entries".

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

/// Why an entry is invalid by itself. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigEntryError {
    /// A value is missing or has the wrong type.
    #[error("{0}")]
    Decode(String),
    /// The entry has fields that its kind does not have.
    #[error("{0}")]
    UnknownField(String),
    /// The kind does not exist or cannot be written.
    #[error(transparent)]
    Kind(#[from] ConfigEntryKindError),
    /// The values have the right types, but break a rule.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigEntryError {
    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }

    /// Stable reason id.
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

/// Evaluates an expression for the structure in any variant of [`ConfigEntryBody`].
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

/// The fields of a kind, except `Kind` and `Name`.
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

    /// Applies Consul's defaults, and reduces alternative spellings to one.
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

    /// The entry as shown in responses, without private keys; `None`: it has none.
    fn without_key(&self) -> Option<Self> {
        match self {
            Self::InlineCertificate(body) => Some(Self::InlineCertificate(body.without_key())),
            Self::AcmeCertificate(body) => {
                Some(Self::AcmeCertificate(Box::new(body.without_key())))
            }
            _ => None,
        }
    }

    /// Metadata of the entry, chosen by the user.
    #[must_use]
    pub fn meta(&self) -> &std::collections::BTreeMap<String, String> {
        each!(self, body => &body.meta)
    }
}

/// A config entry in its parsed form.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedConfigEntry {
    pub kind: Kind,
    /// As written by the user, and outside `default` after its namespace. For most kinds, the service that the entry is about.
    pub name: String,
    /// Empty: `default`.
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
    /// What the leader knows about the certificate of an `acme-certificate`; `None`: nothing yet.
    pub acme: Option<Arc<v1::AcmeState>>,
    notices: Vec<SettingNotice>,
}

// Not derived: prost does not derive it for messages with repeated ones.
impl Eq for ParsedConfigEntry {}

impl ParsedConfigEntry {
    /// Parses and validates a user's entry: accepts any case of names, applies defaults, and checks all rules that need
    /// no other entry.
    ///
    /// Errors: [`ConfigEntryError`].
    pub fn parse(value: &Value) -> Result<Self, ConfigEntryError> {
        Self::parse_in("", value)
    }

    /// As [`Self::parse`]; an entry without `Namespace` is in `namespace`.
    ///
    /// Errors: [`ConfigEntryError`].
    pub fn parse_in(namespace: &str, value: &Value) -> Result<Self, ConfigEntryError> {
        let (kind, name, body) = Self::decode(namespace, value)?;
        Self::checked(kind, name, body)
    }

    /// The part of [`Self::parse_in`] before [`Self::checked`]. It is cheap, because it compiles no patterns. The name is
    /// qualified.
    ///
    /// Errors: [`ConfigEntryError`].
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
        // Users may send back an entry as they received it, with the fields that the server adds.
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

    /// The part of [`Self::check_at`] that does not depend on the time.
    ///
    /// Errors: [`ConfigEntryError::Invalid`].
    pub fn check_write(&self) -> Result<(), ConfigEntryError> {
        write_rules::check(&self.body)
    }

    /// Checks the rules for a user's write at the time `now`, which stored entries need not meet. Returns warnings for
    /// settings whose time is over.
    ///
    /// Errors: [`ConfigEntryError::Invalid`].
    pub fn check_at(&self, now: UnixMillis) -> Result<Vec<String>, ConfigEntryError> {
        self.check_write()?;
        match &self.body {
            ConfigEntryBody::Router(router) => router.check_at(now),
            _ => Ok(Vec::new()),
        }
    }

    /// An entry with this content, after the same defaults and checks as in [`Self::parse`]. `qualified` is its name with
    /// the namespace, and the body has keys.
    ///
    /// Errors: [`ConfigEntryError`].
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

    /// Parses a stored row, or one that is about to be stored. Unknown fields, written by a newer version, are kept in the JSON and otherwise ignored, so
    /// that every replica stores the same bytes.
    ///
    /// Errors: [`ConfigEntryError`] if the row is not a config entry.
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

    /// Parses an entry from a response of `GET /v1/config`. It is not validated again: another version may have written
    /// it.
    ///
    /// Errors: [`ConfigEntryError`] if it is not an entry, or of a kind that this version does not know.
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

    /// `value` is `json`, parsed.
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

    /// An `acme-certificate` as agents may have it: without the key of the external account, and without the sealed
    /// keys, which only servers can open. `None`: the entry is of another kind.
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

    /// The row for replication and snapshots.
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

    /// The secret of an entry as it is stored, sealed for the servers or as written: the private key of an
    /// `inline-certificate`, or the key of an `acme-certificate`'s external account. `None`: the entry has none.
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

    /// Replaces [`Self::stored_secret`] in a row. Rows without one stay as they are.
    ///
    /// Errors: [`ConfigEntryError`] if the row is not a config entry.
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

    /// The entry with other indexes.
    pub(crate) fn at(mut self, create_index: u64, modify_index: u64) -> Self {
        self.create_index = create_index;
        self.modify_index = modify_index;
        self
    }

    /// The name with its namespace. Its text is the name by which ACL rules decide.
    #[must_use]
    pub fn service_name(&self) -> ServiceName<'_> {
        ServiceName::from_key(&self.namespace, &self.name)
    }

    /// The namespace; `default` is spelled out.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.service_name().namespace()
    }

    /// The content as canonical JSON in its stored form, without indexes.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    /// The settings that have no effect.
    #[must_use]
    pub fn notices(&self) -> &[SettingNotice] {
        &self.notices
    }

    /// Hash of the content, independent of the indexes and of the form in which a private key is stored.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// Writes the entry as in Consul's responses. Private keys are left out.
    pub fn write(&self, json: &mut JsonWriter) {
        self.write_with(json, "");
    }

    /// As [`Self::write`], with computed members: JSON text that is empty or begins with a comma.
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

/// An entry in Consul's form; `None` if that is the stored one.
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

/// Removes a top-level string from the members and returns it.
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

/// Checks that a value is one of the allowed words.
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
