//! Settings of the built-in CA, in Consul's format.
//!
//! Owns: parsing `Config` of `PUT /v1/connect/ca/configuration`, its limits, and the form in which it is stored and
//! shown.
//! Never: stores a private key in clear text; a supplied key is sealed together with its root.
//! Source: Consul HTTP API, "Certificate authority - Connect".

use std::time::Duration;

use serde_json::{Map, Value};
use weft_identity::Secret;
use weft_proto::duration;

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// Minimum TTL of leaf certificates unless `UnsafeShortTTL` is set.
const LEAF_TTL_MIN: Duration = HOUR;
/// Minimum TTL of leaf certificates with `UnsafeShortTTL`.
const LEAF_TTL_UNSAFE_MIN: Duration = Duration::from_secs(2);
/// Maximum TTL of leaf certificates.
const LEAF_TTL_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Default limit of signatures per second.
const CSR_MAX_PER_SECOND: f64 = 50.0;
/// Settings of the built-in CA. The last two are accepted without effect, as in Consul.
const KNOWN: [&str; 12] = [
    "ClusterID",
    "LeafCertTTL",
    "IntermediateCertTTL",
    "RootCertTTL",
    "CSRMaxPerSecond",
    "CSRMaxConcurrent",
    "UnsafeShortTTL",
    "PrivateKeyType",
    "PrivateKeyBits",
    "PrivateKey",
    "RootCert",
    "RotationPeriod",
];

/// Why settings were refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct CaConfigError {
    /// Stable reason id.
    pub(crate) reason: &'static str,
    text: String,
}

fn config_error(reason: &'static str, text: impl Into<String>) -> CaConfigError {
    CaConfigError {
        reason,
        text: text.into(),
    }
}

/// Parsed settings.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CaConfig {
    pub(crate) leaf_ttl: Duration,
    pub(crate) root_ttl: Duration,
    /// Lifetime of the certificates for the CAs of secondary datacenters.
    pub(crate) intermediate_ttl: Duration,
    pub(crate) csr_max_per_second: f64,
    /// 0: no limit.
    pub(crate) csr_max_concurrent: u32,
    /// Used for the trust domain in place of the cluster's own id, for test suites that expect a fixed one. It only
    /// affects the first root.
    pub(crate) cluster_id: Option<String>,
    /// Root certificate supplied by an operator, PEM.
    pub(crate) root_cert: Option<String>,
    /// Private key supplied by an operator, PEM. Without `root_cert`, a root certificate is made for it.
    pub(crate) root_key: Option<Secret<String>>,
    /// The settings as JSON for users, without the private key.
    pub(crate) public_json: String,
}

impl CaConfig {
    /// Consul's defaults.
    pub(crate) fn defaults() -> Self {
        Self::parse(&Value::Object(Map::new())).expect("every setting has a default in bounds")
    }

    /// Parses the settings of a stored row.
    pub(crate) fn from_stored(json: &str) -> Self {
        let value = serde_json::from_str(json).unwrap_or_default();
        // They were valid when they were stored. Only a newer version's settings may not be valid here.
        Self::parse(&value).unwrap_or_else(|_| Self::defaults())
    }

    /// Names of the settings that differ from those of `other` or are missing there.
    pub(crate) fn differs_from(&self, other: &Self) -> Vec<String> {
        let fields = |config: &Self| -> Map<String, Value> {
            serde_json::from_str(&config.public_json).unwrap_or_default()
        };
        let there = fields(other);
        let same = |name: &str, value: &Value| {
            let Some(there) = there.get(name) else {
                return false;
            };
            let span = |value: &Value| value.as_str().and_then(|text| duration::parse(text).ok());
            let is_span = name.ends_with("TTL") && value.is_string();
            let text = |value: &Value| value.as_str().map(|text| text.trim().to_owned());
            value == there
                || (is_span && span(value) == span(there))
                || (value.is_string() && text(value) == text(there))
        };
        let differ = fields(self)
            .into_iter()
            .filter(|(name, value)| !same(name, value));
        differ.map(|(name, _)| name).collect()
    }

    /// These settings without the operator's root, so that weft creates the next one.
    pub(crate) fn with_own_root(self) -> Self {
        let mut shown: Map<String, Value> =
            serde_json::from_str(&self.public_json).unwrap_or_default();
        shown.remove("RootCert");
        Self {
            root_cert: None,
            root_key: None,
            public_json: Value::Object(shown).to_string(),
            ..self
        }
    }

    /// Parses an operator's settings: names in any case, with or without underscores.
    pub(crate) fn parse(value: &Value) -> Result<Self, CaConfigError> {
        let given = canonical_fields(value)?;
        let span = |name: &str, default: &str| duration_field(&given, name, default);
        let (leaf_ttl, leaf_text) = span("LeafCertTTL", "72h")?;
        let (middle_ttl, middle_text) = span("IntermediateCertTTL", "8760h")?;
        let (root_ttl, root_text) = span("RootCertTTL", "87600h")?;
        let is_unsafe = bool_field(&given, "UnsafeShortTTL")?;
        check_ttls(leaf_ttl, middle_ttl, root_ttl, is_unsafe)?;
        check_key_kind(&given)?;
        let csr_max_per_second =
            number_field(&given, "CSRMaxPerSecond")?.unwrap_or(CSR_MAX_PER_SECOND);
        let csr_max_concurrent = number_field(&given, "CSRMaxConcurrent")?.unwrap_or_default();
        if csr_max_per_second < 0.0 || !(0.0..=65_535.0).contains(&csr_max_concurrent) {
            return Err(config_error(
                "ca.config.limit",
                "CSRMaxPerSecond and CSRMaxConcurrent must be 0 (no limit) or more",
            ));
        }
        let mut shown = given.clone();
        for (name, text) in [
            ("LeafCertTTL", leaf_text),
            ("IntermediateCertTTL", middle_text),
            ("RootCertTTL", root_text),
        ] {
            shown.insert(name.to_owned(), Value::String(text));
        }
        let text = |name: &str| match given.get(name) {
            Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
            _ => None,
        };
        let root_cert = text("RootCert");
        shown.remove("PrivateKey");
        shown.remove("ClusterID");
        if root_cert.is_none() {
            shown.remove("RootCert");
        }
        Ok(Self {
            cluster_id: text("ClusterID"),
            root_cert,
            leaf_ttl,
            root_ttl,
            intermediate_ttl: middle_ttl,
            csr_max_per_second,
            csr_max_concurrent: csr_max_concurrent as u32,
            root_key: text("PrivateKey").map(Secret::from),
            public_json: Value::Object(shown).to_string(),
        })
    }
}

/// Replaces the names of the settings by Consul's spelling.
fn canonical_fields(value: &Value) -> Result<Map<String, Value>, CaConfigError> {
    let empty = Map::new();
    let members = match value {
        Value::Object(members) => members,
        Value::Null => &empty,
        _ => return Err(config_error("ca.config.form", "Config must be an object")),
    };
    let fold = |name: &str| name.replace('_', "").to_ascii_lowercase();
    let mut fields = Map::new();
    for (name, value) in members {
        let known = KNOWN.iter().find(|known| fold(known) == fold(name));
        let known = known.ok_or_else(|| {
            config_error(
                "ca.config.unknown",
                format!(
                    "invalid config key {name:?}: the built-in CA has {}",
                    KNOWN.join(", ")
                ),
            )
        })?;
        if !value.is_null() {
            fields.insert((*known).to_owned(), value.clone());
        }
    }
    Ok(fields)
}

fn duration_field(
    given: &Map<String, Value>,
    name: &str,
    default: &str,
) -> Result<(Duration, String), CaConfigError> {
    let text = match given.get(name) {
        None => default.to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(nanos)) => {
            let nanos = nanos.as_u64().ok_or_else(|| {
                config_error("ca.config.ttl", format!("{name} is not a duration"))
            })?;
            duration::format(Duration::from_nanos(nanos))
        }
        Some(_) => {
            return Err(config_error(
                "ca.config.ttl",
                format!("{name} is not a duration"),
            ));
        }
    };
    let span = duration::parse(&text)
        .map_err(|why| config_error("ca.config.ttl", format!("{name}: {why}")))?;
    Ok((span, text))
}

fn bool_field(given: &Map<String, Value>, name: &str) -> Result<bool, CaConfigError> {
    match given.get(name) {
        None => Ok(false),
        Some(Value::Bool(flag)) => Ok(*flag),
        Some(_) => Err(config_error(
            "ca.config.form",
            format!("{name} must be true or false"),
        )),
    }
}

fn number_field(given: &Map<String, Value>, name: &str) -> Result<Option<f64>, CaConfigError> {
    match given.get(name) {
        None => Ok(None),
        Some(Value::Number(number)) => Ok(number.as_f64()),
        Some(_) => Err(config_error(
            "ca.config.form",
            format!("{name} must be a number"),
        )),
    }
}

fn check_ttls(
    leaf: Duration,
    middle: Duration,
    root: Duration,
    is_unsafe: bool,
) -> Result<(), CaConfigError> {
    let least = if is_unsafe {
        LEAF_TTL_UNSAFE_MIN
    } else {
        LEAF_TTL_MIN
    };
    if leaf < least {
        return Err(config_error(
            "ca.config.leaf_ttl",
            format!(
                "leaf cert TTL must be greater or equal than {}; UnsafeShortTTL = true allows {} and more, for tests",
                duration::format(least),
                duration::format(LEAF_TTL_UNSAFE_MIN)
            ),
        ));
    }
    if leaf > LEAF_TTL_MAX {
        return Err(config_error(
            "ca.config.leaf_ttl",
            format!(
                "leaf cert TTL must be less than {}",
                duration::format(LEAF_TTL_MAX)
            ),
        ));
    }
    if middle < leaf * 3 {
        return Err(config_error(
            "ca.config.intermediate_ttl",
            format!(
                "Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>={})",
                duration::format(leaf * 3)
            ),
        ));
    }
    let bounds = (leaf * 6)..=weft_identity::ca::ROOT_LIFETIME_MAX;
    if !bounds.contains(&root) || (!is_unsafe && root < DAY) {
        return Err(config_error(
            "ca.config.root_ttl",
            format!(
                "RootCertTTL must be between six times LeafCertTTL ({}) and 100 years",
                duration::format(leaf * 6)
            ),
        ));
    }
    Ok(())
}

fn check_key_kind(given: &Map<String, Value>) -> Result<(), CaConfigError> {
    let kind = given
        .get("PrivateKeyType")
        .is_none_or(|kind| kind.as_str() == Some("ec"));
    let bits = given
        .get("PrivateKeyBits")
        .is_none_or(|bits| bits.as_u64() == Some(256));
    if kind && bits {
        return Ok(());
    }
    Err(config_error(
        "ca.config.key_type",
        "PrivateKeyType must be \"ec\" and PrivateKeyBits 256: weft's CA makes ECDSA P-256 keys only",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_in_any_spelling_and_kept_without_keys() {
        let config = CaConfig::defaults();
        assert_eq!(
            (config.leaf_ttl, config.csr_max_per_second),
            (72 * HOUR, 50.0)
        );
        assert_eq!(
            config.public_json,
            r#"{"IntermediateCertTTL":"8760h","LeafCertTTL":"72h","RootCertTTL":"87600h"}"#
        );
        let value = serde_json::json!({"leaf_cert_ttl":"2h","csrMaxConcurrent":2,"PrivateKey":"key","RootCert":"cert","RotationPeriod":"2160h"});
        let config = CaConfig::parse(&value).unwrap();
        assert_eq!((config.leaf_ttl, config.csr_max_concurrent), (2 * HOUR, 2));
        assert!(
            config.root_key.is_some()
                && !config.public_json.contains("PrivateKey")
                && config.public_json.contains("2160h")
        );
        let again = CaConfig::from_stored(&config.public_json);
        assert_eq!((again.leaf_ttl, &again.root_key), (2 * HOUR, &None));
    }

    #[test]
    fn a_setting_out_of_range_is_named_with_its_limit() {
        for (json, reason) in [
            (r#"{"LeafCertTTL":"30m"}"#, "ca.config.leaf_ttl"),
            (
                r#"{"LeafCertTTL":"1s","UnsafeShortTTL":true}"#,
                "ca.config.leaf_ttl",
            ),
            (r#"{"LeafCertTTL":"9000h"}"#, "ca.config.leaf_ttl"),
            (r#"{"LeafCertTTL":"soon"}"#, "ca.config.ttl"),
            (r#"{"LeafCertTTL":true}"#, "ca.config.ttl"),
            (
                r#"{"IntermediateCertTTL":"100h"}"#,
                "ca.config.intermediate_ttl",
            ),
            (r#"{"RootCertTTL":"100h"}"#, "ca.config.root_ttl"),
            (r#"{"RootCertTTL":"900000h"}"#, "ca.config.root_ttl"),
            (r#"{"PrivateKeyType":"rsa"}"#, "ca.config.key_type"),
            (r#"{"PrivateKeyBits":4096}"#, "ca.config.key_type"),
            (r#"{"CSRMaxPerSecond":-1}"#, "ca.config.limit"),
            (r#"{"CSRMaxPerSecond":"x"}"#, "ca.config.form"),
            (r#"{"UnsafeShortTTL":"x"}"#, "ca.config.form"),
            (r#"{"Vault":1}"#, "ca.config.unknown"),
            ("[]", "ca.config.form"),
        ] {
            let value = serde_json::from_str(json).unwrap();
            assert_eq!(
                CaConfig::parse(&value).unwrap_err().reason,
                reason,
                "{json}"
            );
        }
        let short = r#"{"LeafCertTTL":"6s","IntermediateCertTTL":"1h","RootCertTTL":"1h","UnsafeShortTTL":true}"#;
        assert!(CaConfig::parse(&serde_json::from_str(short).unwrap()).is_ok());
    }
}
