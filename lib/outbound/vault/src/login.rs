//! Builds Vault login requests from the `auth_method` setting.
//!
//! Credential files are read on every login, because other programs may rotate them. The requests are sent by the
//! client.
//!
//! See `AuthMethod` under "Vault as a service mesh certificate authority" in the Consul docs.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use weft_identity::Secret;

use crate::fields::SettingFields;

const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// Vault Agent parameters that users often copy into this configuration. They are ignored, as in Consul.
const VAULT_AGENT_KEYS: [&str; 10] = [
    "remove_secret_id_file_after_reading",
    "secret_id_response_wrapping_path",
    "remove_jwt_after_reading",
    "remove_jwt_follows_symlinks",
    "jwt_read_period",
    "ca_cert",
    "client_cert",
    "client_key",
    "reload",
    "reload_period",
];
const FILE_BYTES_MAX: u64 = 32 << 10;

/// An auth method with its parameters.
#[derive(Clone, Debug)]
pub(crate) struct VaultLogin {
    pub(crate) mount_path: String,
    parameters: Vec<(&'static str, LoginParameter)>,
}

#[derive(Clone, Debug)]
enum LoginParameter {
    Text(Secret<String>),
    File(PathBuf),
}

impl VaultLogin {
    pub(crate) fn parse(fields: SettingFields) -> Result<Self, String> {
        Self::parse_fields(fields).map_err(|why| format!("auth_method: {why}"))
    }

    fn parse_fields(mut fields: SettingFields) -> Result<Self, String> {
        let kind = fields.required("type")?;
        // Each tuple contains the parameter name, the setting that names a file containing its value, and whether Vault
        // requires the parameter.
        let known: &[(&'static str, &str, bool)] = match kind.as_str() {
            "approle" => &[
                ("role_id", "role_id_file_path", true),
                ("secret_id", "secret_id_file_path", false),
            ],
            "jwt" => &[("role", "", false), ("jwt", "path", true)],
            "kubernetes" => &[("role", "", true), ("jwt", "token_path", true)],
            "cert" => &[("name", "", false)],
            other => {
                return Err(format!(
                    "weft cannot log in by the type {other:?}, only by approle, jwt, kubernetes and cert; Vault Agent can, and then forwards weft's requests"
                ));
            }
        };
        let mount_path = fields.api_path("mount_path", Some(&kind))?;
        let written = fields.block("params")?;
        let mut written = written.map_or_else(|| SettingFields::parse("{}"), Ok)?;
        let mut parameters = Vec::new();
        for (name, file_key, is_required) in known {
            let text = written.text(name)?.map(Secret::new);
            let default = (*file_key == "token_path").then(|| SERVICE_ACCOUNT_TOKEN.into());
            let file = written.path(file_key)?.or(default);
            match text
                .map(LoginParameter::Text)
                .or(file.map(LoginParameter::File))
            {
                Some(parameter) => parameters.push((*name, parameter)),
                None if *is_required && file_key.is_empty() => {
                    return Err(format!("params.{name} is missing"));
                }
                None if *is_required => return Err(format!("params needs {file_key} or {name}")),
                None => {}
            }
        }
        written.ignore(&VAULT_AGENT_KEYS);
        written.finish().and_then(|()| fields.finish())?;
        Ok(Self {
            mount_path,
            parameters,
        })
    }

    /// Builds the body of the login request, reading any credential files.
    pub(crate) fn body(&self) -> Result<Value, String> {
        let mut body = Map::new();
        for (name, parameter) in &self.parameters {
            let value = match parameter {
                LoginParameter::Text(text) => text.clone(),
                LoginParameter::File(path) => read_credential(path, *name == "jwt")?,
            };
            body.insert((*name).to_owned(), value.reveal().as_str().into());
        }
        Ok(body.into())
    }
}

/// Reads a credential from a file that contains a single word. Any other content is rejected to prevent exfiltration,
/// because an API caller can specify any file on the server and any Vault address.
pub(crate) fn read_credential(path: &Path, is_jwt: bool) -> Result<Secret<String>, String> {
    let unusable = |why: &dyn std::fmt::Display| format!("cannot use {}: {why}", path.display());
    // Require a regular file, because opening a pipe would block.
    if !path.metadata().map_err(|why| unusable(&why))?.is_file() {
        return Err(unusable(&"it is not a regular file"));
    }
    let file = std::fs::File::open(path).map_err(|why| unusable(&why))?;
    let text = weft_base::text_encoding::read_to_string(file.take(FILE_BYTES_MAX));
    let text = Secret::new(text.map_err(|why| unusable(&why))?);
    let word = text.reveal().trim();
    // Disallow `=` to avoid sending base64-encoded keys, which end with that character.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@:+/".contains(c);
    if word.is_empty() || !word.chars().all(is_plain) || (is_jwt && word.split('.').count() != 3) {
        return Err(unusable(&if is_jwt {
            "it does not contain a JSON Web Token"
        } else {
            "it does not contain one id or token"
        }));
    }
    Ok(Secret::new(word.to_owned()))
}
