//! Parses Vault connection settings, accepting the key spellings of both Consul's configuration files and its API.
//!
//! Defines the valid keys and which of them are credentials. Does not read any files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use http::Uri;
use serde_json::{Map, Value};
use weft_base::address::HttpAddress;
use weft_identity::Secret;

use crate::login::VaultLogin;

/// Keys that hold credentials, which are always redacted.
const CREDENTIALS: [&str; 4] = ["token", "jwt", "roleid", "secretid"];

/// The address of Vault and the credentials for authenticating to it.
#[derive(Clone, Debug)]
pub struct VaultSettings {
    /// Base URL of Vault, without a trailing slash.
    pub(crate) address: String,
    pub(crate) credentials: VaultCredentials,
    pub(crate) namespace: String,
    pub(crate) tls: VaultTlsFiles,
}

#[derive(Clone, Debug)]
pub(crate) enum VaultCredentials {
    Token(Secret<String>),
    TokenFile(PathBuf),
    Login(VaultLogin),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct VaultTlsFiles {
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) ca_path: Option<PathBuf>,
    /// Paths of the client certificate and its private key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) server_name: Option<String>,
    pub(crate) skips_verification: bool,
}

impl VaultSettings {
    /// Parses the connection settings, removing the consumed keys from `fields`.
    pub(crate) fn take(fields: &mut SettingFields) -> Result<Self, String> {
        let address = fields.required("address")?;
        let expected = "address must be a URL like https://vault.example:8200";
        let parsed = HttpAddress::parse(&address).map_err(|why| format!("{expected}: {why}"))?;
        if parsed.scheme.is_none() {
            return Err(expected.to_owned());
        }
        let token = fields
            .text("token")?
            .map(|token| Secret::new(token.trim().to_owned()));
        let login = fields
            .block("auth_method")?
            .map(VaultLogin::parse)
            .transpose()?;
        let credentials = match (token, fields.path("token_file")?, login) {
            (Some(token), None, None) => VaultCredentials::Token(token),
            (None, Some(file), None) => VaultCredentials::TokenFile(file),
            (None, None, Some(login)) => VaultCredentials::Login(login),
            (None, None, None) => return Err("a token or an auth_method is needed".to_owned()),
            _ => return Err("a token and an auth_method are mutually exclusive".to_owned()),
        };
        let identity = match (fields.path("cert_file")?, fields.path("key_file")?) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err("cert_file and key_file are needed together".to_owned()),
        };
        Ok(Self {
            address: address.trim_end_matches('/').to_owned(),
            credentials,
            namespace: fields.text("namespace")?.unwrap_or_default(),
            tls: VaultTlsFiles {
                ca_file: fields.path("ca_file")?,
                ca_path: fields.path("ca_path")?,
                identity,
                server_name: fields.text("tls_server_name")?,
                skips_verification: fields.flag("tls_skip_verify")?,
            },
        })
    }

    /// Returns the host of the Vault address, in lowercase and without a trailing dot.
    #[must_use]
    pub fn host(&self) -> String {
        let uri: Uri = self.address.parse().unwrap_or_default();
        let host = uri.host().unwrap_or_default();
        host.trim_end_matches('.').to_ascii_lowercase()
    }
}

/// Normalizes a key by lowercasing it and removing underscores, so that `RootPKIPath` matches `root_pki_path`.
#[must_use]
pub fn folded(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

/// Returns `true` if `name` is a connection setting rather than a PKI mount setting.
fn is_connection_key(name: &str) -> bool {
    !folded(name).contains("pki")
}

/// Returns a copy of the settings with credentials removed, for display to users.
#[must_use]
pub fn without_credentials(settings: &Map<String, Value>) -> Map<String, Value> {
    fn shown(value: &Value) -> Value {
        match value {
            Value::Object(members) => without_credentials(members).into(),
            Value::Array(items) => items.iter().map(shown).collect(),
            other => other.clone(),
        }
    }
    let public = settings
        .iter()
        .filter(|(name, value)| *value == "" || !CREDENTIALS.contains(&folded(name).as_str()));
    public
        .map(|(name, value)| (name.clone(), shown(value)))
        .collect()
}

/// Restores the `stored` credentials into settings that a user read in redacted form and wrote back. Credentials are
/// not restored if any connection setting changed, because they could then be sent to a different server.
#[must_use]
pub fn with_stored_credentials(
    mut written: Map<String, Value>,
    stored: &Map<String, Value>,
) -> Map<String, Value> {
    let connection = |settings: &Map<String, Value>| -> BTreeMap<String, Value> {
        let own = settings.iter().filter(|(name, _)| is_connection_key(name));
        own.map(|(name, value)| (folded(name), value.clone()))
            .collect()
    };
    if connection(&written) == connection(&without_credentials(stored)) {
        written.retain(|name, _| !is_connection_key(name));
        let kept = stored.iter().filter(|(name, _)| is_connection_key(name));
        written.extend(kept.map(|(name, value)| (name.clone(), value.clone())));
    }
    written
}

/// The unconsumed fields of a settings block. Maps each normalized name to the original name and the value.
pub(crate) struct SettingFields(BTreeMap<String, (String, Value)>);

impl SettingFields {
    /// Collects the fields of a block, given either as an object or, as in HCL, as a list of objects.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        let blocks = match value {
            Value::Array(blocks) => blocks.as_slice(),
            one => std::slice::from_ref(one),
        };
        let mut fields = BTreeMap::new();
        for block in blocks {
            for (name, value) in block.as_object()? {
                if !value.is_null() && value != "" {
                    fields.insert(folded(name), (name.clone(), value.clone()));
                }
            }
        }
        Some(Self(fields))
    }

    pub(crate) fn parse(json: &str) -> Result<Self, String> {
        let value = serde_json::from_str(json).unwrap_or_default();
        Self::of(&value).ok_or_else(|| "the settings must be a block".to_owned())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(&folded(name))
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(&folded(name)).map(|(_, value)| value)
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(format!("{name} must be a string")),
        }
    }

    pub(crate) fn required(&mut self, name: &str) -> Result<String, String> {
        self.text(name)?.ok_or_else(|| format!("{name} is missing"))
    }

    pub(crate) fn path(&mut self, name: &str) -> Result<Option<PathBuf>, String> {
        Ok(self.text(name)?.map(PathBuf::from))
    }

    /// Reads and validates a Vault API path, trimming leading and trailing slashes. The setting is required if
    /// `default` is `None`.
    pub(crate) fn api_path(&mut self, name: &str, default: Option<&str>) -> Result<String, String> {
        let text = self.text(name)?.or_else(|| default.map(str::to_owned));
        let text = text.ok_or_else(|| format!("{name} is missing"))?;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@:+=~".contains(c);
        let is_segment =
            |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_plain);
        let path = text.trim_matches('/');
        if path.split('/').all(is_segment) {
            Ok(path.to_owned())
        } else {
            Err(format!("{name} {text:?} is not a valid path in Vault"))
        }
    }

    fn flag(&mut self, name: &str) -> Result<bool, String> {
        match self.take(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(Value::String(text)) if text == "true" || text == "false" => Ok(text == "true"),
            Some(_) => Err(format!("{name} must be true or false")),
        }
    }

    pub(crate) fn block(&mut self, name: &str) -> Result<Option<Self>, String> {
        let block = self.take(name).map(|value| Self::of(&value));
        let block = block.map(|block| block.ok_or_else(|| format!("{name} must be a block")));
        block.transpose()
    }

    /// Removes the given keys, so that they are accepted but ignored.
    pub(crate) fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.take(name);
        }
    }

    /// Returns an error if any key has not been consumed.
    pub(crate) fn finish(self) -> Result<(), String> {
        match self.0.into_values().next() {
            Some((name, _)) => Err(format!("unknown key {name:?}")),
            None => Ok(()),
        }
    }
}
