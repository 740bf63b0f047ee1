//! Parses Vault connection settings, accepting the key spellings of both Consul's configuration files and its API.
//!
//! Defines the valid keys and which of them are credentials. Does not read any files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use http::Uri;
use serde_json::{Map, Value};
use weft_base::address::HttpAddress;
use weft_identity::Secret;

use crate::fields::SettingFields;
pub use crate::fields::folded;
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
