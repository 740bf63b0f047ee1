//! Reads raw values from an auth method's `Config` object.
//!
//! Lists the names of all settings and accepts the same loose types as Consul: a single string in place of a list, and
//! either a number or a string for a duration. The parent module interprets the values.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use weft_base::{excerpt, likely_edits, nearest_name};
use weft_proto::{duration, v1};

use crate::error::LoginError;

const JWT: &[&str] = &["jwt"];
const OIDC: &[&str] = &["oidc"];
const TOKENS: &[&str] = &["jwt", "oidc"];
const KUBERNETES: &[&str] = &["kubernetes"];
const AWS_IAM: &[&str] = &["aws-iam"];

/// All settings, each with the auth method types that support it.
const SETTINGS: [(&str, &[&str]); 33] = [
    ("JWTSupportedAlgs", TOKENS),
    ("BoundAudiences", TOKENS),
    ("ClaimMappings", TOKENS),
    ("ListClaimMappings", TOKENS),
    ("OIDCDiscoveryURL", TOKENS),
    ("OIDCDiscoveryCACert", TOKENS),
    ("JWKSURL", JWT),
    ("JWKSCACert", JWT),
    ("JWTValidationPubKeys", JWT),
    ("BoundIssuer", JWT),
    ("ExpirationLeeway", JWT),
    ("NotBeforeLeeway", JWT),
    ("ClockSkewLeeway", JWT),
    ("OIDCClientID", OIDC),
    ("OIDCClientSecret", OIDC),
    ("OIDCClientUsePKCE", OIDC),
    ("OIDCScopes", OIDC),
    ("OIDCACRValues", OIDC),
    ("AllowedRedirectURIs", OIDC),
    ("VerboseOIDCLogging", OIDC),
    ("Host", KUBERNETES),
    ("CACert", KUBERNETES),
    ("ServiceAccountJWT", KUBERNETES),
    ("Audiences", KUBERNETES),
    ("BoundIAMPrincipalARNs", AWS_IAM),
    ("EnableIAMEntityDetails", AWS_IAM),
    ("IAMEntityTags", AWS_IAM),
    ("ServerIDHeaderValue", AWS_IAM),
    ("MaxRetries", AWS_IAM),
    ("IAMEndpoint", AWS_IAM),
    ("STSEndpoint", AWS_IAM),
    ("STSRegion", AWS_IAM),
    ("AllowedSTSHeaderValues", AWS_IAM),
];

/// The settings of one auth method, keyed by canonical name.
pub(super) struct SettingsReader<'m> {
    method_type: &'m str,
    values: BTreeMap<&'static str, Value>,
}

impl<'m> SettingsReader<'m> {
    /// Parses an auth method's `Config`. Fails if it is not a JSON object, or contains keys that this auth method type
    /// does not support.
    pub(super) fn open(method: &'m v1::AclAuthMethod) -> Result<Self, LoginError> {
        let config = match method.config_json.as_str() {
            "" | "null" => "{}",
            config => config,
        };
        let config: Map<String, Value> = serde_json::from_str(config).map_err(|error| {
            LoginError::invalid_method(format!("error decoding config: {error}"))
        })?;
        let method_type = method.r#type.as_str();
        let mut values = BTreeMap::new();
        let mut unknown = Vec::new();
        for (name, value) in config {
            let setting = SETTINGS
                .iter()
                .find(|(known, _)| known.eq_ignore_ascii_case(&name));
            match setting {
                None => unknown.push(with_closest_setting(&name)),
                Some((name, types)) if types.contains(&method_type) => {
                    if !value.is_null() {
                        values.insert(*name, value);
                    }
                }
                Some(_) if is_unset(&value) => {}
                Some((name, _)) => {
                    return Err(LoginError::invalid_method(format!(
                        "'{name}' must not be set for type {method_type:?}"
                    )));
                }
            }
        }
        if unknown.is_empty() {
            return Ok(Self {
                method_type,
                values,
            });
        }
        Err(LoginError::invalid_method(format!(
            "error decoding config: it has invalid keys: {}",
            unknown.join(", ")
        )))
    }

    pub(super) fn to_json(&self) -> String {
        let fields = self.values.iter();
        let object = fields.map(|(name, value)| ((*name).to_owned(), value.clone()));
        Value::Object(object.collect()).to_string()
    }

    pub(super) fn missing(&self, name: &str) -> LoginError {
        LoginError::invalid_method(format!(
            "'{name}' must be set for type {:?}",
            self.method_type
        ))
    }

    pub(super) fn required(&self, name: &str) -> Result<String, LoginError> {
        let text = self.text(name)?;
        if text.is_empty() {
            return Err(self.missing(name));
        }
        Ok(text)
    }

    /// Returns a string setting, or an empty string if it is not set.
    pub(super) fn text(&self, name: &str) -> Result<String, LoginError> {
        match self.values.get(name) {
            None => Ok(String::new()),
            Some(value) => scalar(value).ok_or_else(|| wrong_type(name, "a text")),
        }
    }

    pub(super) fn texts(&self, name: &str) -> Result<Vec<String>, LoginError> {
        let texts = match self.values.get(name) {
            None => Some(Vec::new()),
            Some(Value::Array(items)) => items.iter().map(scalar).collect(),
            Some(Value::String(text)) if text.is_empty() => Some(Vec::new()),
            Some(single) => scalar(single).map(|text| vec![text]),
        };
        texts.ok_or_else(|| wrong_type(name, "a list of strings"))
    }

    pub(super) fn mapping(&self, name: &str) -> Result<BTreeMap<String, String>, LoginError> {
        let Some(value) = self.values.get(name) else {
            return Ok(BTreeMap::new());
        };
        let fields = value.as_object().and_then(|fields| {
            let fields = fields.iter();
            fields
                .map(|(key, value)| Some((key.clone(), scalar(value)?)))
                .collect()
        });
        fields.ok_or_else(|| wrong_type(name, "an object with string values"))
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, LoginError> {
        match self.text(name)?.as_str() {
            "" | "false" | "0" => Ok(false),
            "true" | "1" => Ok(true),
            _ => Err(wrong_type(name, "true or false")),
        }
    }

    /// Returns a setting that is a whole number, or 0 if it is not set.
    pub(super) fn count(&self, name: &str) -> Result<u32, LoginError> {
        match self.text(name)?.as_str() {
            "" => Ok(0),
            text => text
                .parse()
                .map_err(|_| wrong_type(name, "a whole number that is not negative")),
        }
    }

    /// Returns a leeway setting in seconds. As in Consul, 0 selects `default` and a negative value disables the leeway.
    pub(super) fn leeway(&self, name: &str, default: i64) -> Result<i64, LoginError> {
        let text = self.text(name)?;
        if text.is_empty() {
            return Ok(default);
        }
        // A bare number is in nanoseconds, which is how Go serializes durations.
        let nanos = text.parse().or_else(|_| duration::parse_nanos(&text));
        match nanos.map_err(|_| wrong_type(name, "a duration such as \"150s\""))? {
            0 => Ok(default),
            nanos => Ok((nanos / 1_000_000_000).max(0)),
        }
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(boolean) => Some(boolean.to_string()),
        _ => None,
    }
}

/// Returns `true` if `value` is a Go zero value, which Go clients send for unset fields.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(boolean) => !boolean,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

fn wrong_type(name: &str, wanted: &str) -> LoginError {
    LoginError::invalid_method(format!("error decoding config: '{name}' must be {wanted}"))
}

fn with_closest_setting(name: &str) -> String {
    let known = SETTINGS
        .iter()
        .map(|(known, _)| (known.to_lowercase(), known));
    match nearest_name(&name.to_lowercase(), known, likely_edits(name)) {
        Some(closest) => format!("{name} (did you mean {closest}?)"),
        None => excerpt(name).into_owned(),
    }
}
