//! Settings of the mesh CA, in Consul's format.
//!
//! Parses and validates the `Config` object of `PUT /v1/connect/ca/configuration`, and defines how it is stored and
//! displayed. Private keys and credentials are never stored in plain text: they are encrypted together with their root.
//!
//! See the Consul HTTP API, "Certificate authority - Connect".

use std::time::Duration;

use serde_json::{Map, Value};
use weft_identity::Secret;
use weft_identity::ca::RootKeyKind;
use weft_proto::duration;
use weft_vault::pki::PkiSettings;
use weft_vault::settings::{folded, without_credentials};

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
/// Names of the providers in Consul's API.
pub(crate) const BUILT_IN: &str = "consul";
pub(crate) const VAULT: &str = "vault";
const DEFAULT_TTLS: [(&str, &str); 3] = [
    ("LeafCertTTL", "72h"),
    ("IntermediateCertTTL", "8760h"),
    ("RootCertTTL", "87600h"),
];
/// Names of the common settings and of the built-in CA's settings. As in Consul, `RotationPeriod` is accepted but
/// ignored.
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

/// Error returned for invalid CA settings. The current settings remain unchanged.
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
    /// Maximum number of concurrent signing requests, or 0 for no limit.
    pub(crate) csr_max_concurrent: u32,
    /// Overrides the cluster id in the trust domain, for test suites that expect a fixed value. Only affects the first
    /// root.
    pub(crate) cluster_id: Option<String>,
    /// Root certificate supplied by an operator, in PEM format.
    pub(crate) root_cert: Option<String>,
    /// Private key supplied by an operator, in PEM format. If `root_cert` is not set, a root certificate is generated
    /// for this key.
    pub(crate) root_key: Option<Secret<String>>,
    /// Key type for new roots and for intermediates in Vault.
    pub(crate) key_kind: RootKeyKind,
    /// Vault-specific settings as JSON, including credentials. `None` if the built-in CA is used.
    pub(crate) vault: Option<Secret<String>>,
    /// True if the provider was specified explicitly.
    pub(crate) names_provider: bool,
    /// The settings as JSON for display to users, with the private key and credentials removed.
    pub(crate) public_json: String,
}

impl CaConfig {
    /// Returns Consul's default settings.
    pub(crate) fn defaults() -> Self {
        Self::parse("", &Value::Null).expect("every setting has a default in bounds")
    }

    /// Parses the settings of a stored row. The Vault settings are skipped, because they are stored encrypted with the
    /// root.
    pub(crate) fn from_stored(json: &str) -> Self {
        let mut common = members(json);
        common.retain(|name, _| !PkiSettings::has_key(name));
        // The settings were validated when they were stored, so parsing can only fail if a newer version wrote them.
        let config = Self::parse("", &common.into()).unwrap_or_else(|_| Self::defaults());
        Self {
            public_json: json.to_owned(),
            ..config
        }
    }

    /// Parses `connect.ca_config`. Its `Provider` field contains the value of `connect.ca_provider`.
    pub(crate) fn from_file(json: &str) -> Result<Self, CaConfigError> {
        let mut written = members(json);
        let provider = written.remove("Provider").unwrap_or_default();
        let config = Self::parse(provider.as_str().unwrap_or_default(), &written.into())?;
        if let Some(settings) = &config.vault {
            pki_settings(settings)?;
        }
        Ok(config)
    }

    pub(crate) const fn provider(&self) -> &'static str {
        match self.vault {
            Some(_) => VAULT,
            None => BUILT_IN,
        }
    }

    /// Returns the settings as Consul displays them, with canonical key names and the default TTLs filled in.
    pub(crate) fn with_defaults(&self) -> Map<String, Value> {
        let defaults = DEFAULT_TTLS.map(|(name, ttl)| (name.to_owned(), ttl.into()));
        let written = members(&self.public_json).into_iter();
        let written =
            written.map(|(name, value)| (api_name(&name).map_or(name, str::to_owned), value));
        defaults
            .into_iter()
            .chain(written.filter(|(_, value)| !value.is_null()))
            .collect()
    }

    /// Returns the names of the settings that are missing from `other` or have a different value there.
    pub(crate) fn differs_from(&self, other: &Self) -> Vec<String> {
        let there = other.with_defaults();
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
        let differ = self.with_defaults().into_iter();
        let differ = differ.filter(|(name, value)| !same(name, value));
        differ.map(|(name, _)| name).collect()
    }

    /// Removes the operator-supplied root from the settings, so that weft generates the next root.
    pub(crate) fn with_own_root(self) -> Self {
        let mut shown = members(&self.public_json);
        shown.retain(|name, _| folded(name) != "rootcert");
        Self {
            root_cert: None,
            root_key: None,
            public_json: Value::Object(shown).to_string(),
            ..self
        }
    }

    /// Replaces the Vault settings. Passing `None` selects the built-in CA.
    pub(crate) fn with_vault(self, vault: Option<Secret<String>>) -> Self {
        let mut shown = members(&self.public_json);
        shown.retain(|name, _| !PkiSettings::has_key(name));
        shown.extend(
            vault
                .iter()
                .flat_map(|vault| without_credentials(&members(vault.reveal()))),
        );
        Self {
            public_json: Value::Object(shown).to_string(),
            vault,
            ..self
        }
    }

    /// Parses an operator's settings. Key names are case-insensitive and may contain underscores. The Vault settings
    /// are validated by [`pki_settings`].
    pub(crate) fn parse(provider: &str, value: &Value) -> Result<Self, CaConfigError> {
        let mut written = match value {
            Value::Object(members) => members.clone(),
            Value::Null => Map::new(),
            _ => return Err(config_error("ca.config.form", "Config must be an object")),
        };
        let mut shown = without_credentials(&written);
        shown.retain(|name, value| {
            *value == "" || !matches!(api_name(name), Some("PrivateKey" | "ClusterID"))
        });
        let vault = match provider {
            "" | BUILT_IN => None,
            VAULT => {
                let mut own = written.clone();
                own.retain(|name, _| PkiSettings::has_key(name));
                written.retain(|name, _| !PkiSettings::has_key(name));
                Some(Secret::new(Value::Object(own).to_string()))
            }
            other => {
                let text = format!(
                    "unknown CA provider {other:?}: the supported providers are \"consul\" (built in) and \"vault\""
                );
                return Err(config_error("ca.provider", text));
            }
        };
        let given = canonical_fields(written)?;
        let [leaf_ttl, intermediate_ttl, root_ttl] =
            DEFAULT_TTLS.map(|(name, default)| duration_field(&given, name, default));
        let leaf_ttl = leaf_ttl?;
        let intermediate_ttl = intermediate_ttl?;
        let root_ttl = root_ttl?;
        let is_unsafe = bool_field(&given, "UnsafeShortTTL")?;
        check_ttls(leaf_ttl, intermediate_ttl, root_ttl, is_unsafe)?;
        let csr_max_per_second =
            number_field(&given, "CSRMaxPerSecond")?.unwrap_or(CSR_MAX_PER_SECOND);
        let csr_max_concurrent = number_field(&given, "CSRMaxConcurrent")?.unwrap_or_default();
        if csr_max_per_second < 0.0 || !(0.0..=65_535.0).contains(&csr_max_concurrent) {
            return Err(config_error(
                "ca.config.limit",
                "CSRMaxPerSecond and CSRMaxConcurrent must be 0 (no limit) or more",
            ));
        }
        let text = |name: &str| given.get(name).and_then(Value::as_str).map(str::to_owned);
        if vault.is_some() && text("RootCert").or(text("PrivateKey")).is_some() {
            let text =
                "RootCert and PrivateKey are for the built-in CA: import your root into Vault";
            return Err(config_error("ca.config.unknown", text));
        }
        Ok(Self {
            cluster_id: text("ClusterID"),
            root_cert: text("RootCert"),
            leaf_ttl,
            root_ttl,
            intermediate_ttl,
            csr_max_per_second,
            csr_max_concurrent: csr_max_concurrent as u32,
            root_key: text("PrivateKey").map(Secret::from),
            key_kind: key_kind(&given)?,
            vault,
            names_provider: !provider.is_empty(),
            public_json: Value::Object(shown).to_string(),
        })
    }
}

pub(super) fn members(json: &str) -> Map<String, Value> {
    serde_json::from_str(json).unwrap_or_default()
}

/// Parses [`CaConfig::vault`].
pub(super) fn pki_settings(json: &Secret<String>) -> Result<PkiSettings, CaConfigError> {
    PkiSettings::parse(json.reveal()).map_err(|why| config_error("ca.config.vault", why))
}

/// Returns Consul's canonical name for a setting.
fn api_name(written: &str) -> Option<&'static str> {
    let mut all = KNOWN.into_iter().chain(PkiSettings::KEYS);
    all.find(|known| folded(known) == folded(written))
}

/// Returns the non-empty settings, keyed by Consul's canonical names.
fn canonical_fields(written: Map<String, Value>) -> Result<Map<String, Value>, CaConfigError> {
    let mut fields = Map::new();
    for (name, value) in written {
        let text = match api_name(&name) {
            Some(_) if value.is_null() || value == "" => continue,
            Some(known) if KNOWN.contains(&known) => {
                fields.insert(known.to_owned(), value);
                continue;
            }
            Some(_) => format!("invalid config key {name:?}: it needs the provider \"vault\""),
            None => format!(
                "invalid config key {name:?}: the built-in CA has {}, and Vault {}",
                KNOWN.join(", "),
                PkiSettings::KEYS.join(", ")
            ),
        };
        return Err(config_error("ca.config.unknown", text));
    }
    Ok(fields)
}

fn duration_field(
    given: &Map<String, Value>,
    name: &str,
    default: &str,
) -> Result<Duration, CaConfigError> {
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
    duration::parse(&text).map_err(|why| config_error("ca.config.ttl", format!("{name}: {why}")))
}

fn bool_field(given: &Map<String, Value>, name: &str) -> Result<bool, CaConfigError> {
    match given.get(name) {
        None => Ok(false),
        Some(Value::Bool(flag)) => Ok(*flag),
        Some(Value::String(text)) if text == "true" || text == "false" => Ok(text == "true"),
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
        // Terraform's `config` attribute supports only string values.
        Some(Value::String(text)) if text.parse().is_ok_and(f64::is_finite) => {
            Ok(text.parse().ok())
        }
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

fn key_kind(given: &Map<String, Value>) -> Result<RootKeyKind, CaConfigError> {
    let name = given.get("PrivateKeyType").map_or(Some(""), Value::as_str);
    let bits = number_field(given, "PrivateKeyBits")?.unwrap_or_default();
    let kind = name.and_then(|name| RootKeyKind::named(name, bits as u32));
    kind.ok_or_else(|| {
        let text = "PrivateKeyType must be \"ec\" with PrivateKeyBits 256, 384 or 521, or \"rsa\" \
                    with 2048, 3072 or 4096";
        config_error("ca.config.key_type", text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_any_key_spelling_and_omits_private_key() {
        let config = CaConfig::defaults();
        assert_eq!(
            (config.leaf_ttl, config.csr_max_per_second),
            (72 * HOUR, 50.0)
        );
        assert_eq!(
            Value::Object(config.with_defaults()).to_string(),
            r#"{"IntermediateCertTTL":"8760h","LeafCertTTL":"72h","RootCertTTL":"87600h"}"#
        );
        let value = serde_json::json!({"leaf_cert_ttl":"2h","csrMaxConcurrent":2,"PrivateKey":"key","RootCert":"cert","RotationPeriod":"2160h"});
        let config = CaConfig::parse("", &value).unwrap();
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
    fn invalid_setting_is_rejected_with_specific_reason() {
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
            (r#"{"PrivateKeyType":"ed25519"}"#, "ca.config.key_type"),
            (r#"{"PrivateKeyBits":4096}"#, "ca.config.key_type"),
            (r#"{"CSRMaxPerSecond":-1}"#, "ca.config.limit"),
            (r#"{"CSRMaxPerSecond":"x"}"#, "ca.config.form"),
            (r#"{"UnsafeShortTTL":"x"}"#, "ca.config.form"),
            (r#"{"Vault":1}"#, "ca.config.unknown"),
            (r#"{"Address":"https://vault"}"#, "ca.config.unknown"),
            ("[]", "ca.config.form"),
        ] {
            let value = serde_json::from_str(json).unwrap();
            assert_eq!(
                CaConfig::parse("", &value).unwrap_err().reason,
                reason,
                "{json}"
            );
        }
        let short = r#"{"LeafCertTTL":"6s","IntermediateCertTTL":"1h","RootCertTTL":"1h","UnsafeShortTTL":true}"#;
        assert!(CaConfig::parse("", &serde_json::from_str(short).unwrap()).is_ok());
    }

    #[test]
    fn public_json_preserves_original_spelling_and_values() {
        let written = serde_json::json!({"leaf_cert_ttl": 7_200_000_000_000_u64, "CSRMaxPerSecond": "10", "PrivateKey": "", "PrivateKeyType": "rsa"});
        let config = CaConfig::parse(BUILT_IN, &written).unwrap();
        assert_eq!(Value::Object(members(&config.public_json)), written);
        let stored = CaConfig::from_stored(&config.public_json);
        assert_eq!(
            (stored.leaf_ttl, stored.csr_max_per_second),
            (2 * HOUR, 10.0)
        );
        assert_eq!(stored.key_kind.bits(), 2_048);
    }

    #[test]
    fn displayed_settings_omit_vault_token() {
        let file = r#"{"Provider":"vault","address":"https://vault","token":"planted","root_pki_path":"a","intermediate_pki_path":"b","leaf_cert_ttl":"2h"}"#;
        let config = CaConfig::from_file(file).unwrap();
        let shown = Value::Object(config.with_defaults()).to_string();
        assert!(
            shown.contains(r#""RootPKIPath":"a""#) && !shown.contains("planted"),
            "{shown}"
        );
        assert!(config.vault.as_ref().unwrap().reveal().contains("planted"));
        let stored = CaConfig::from_stored(&shown);
        assert_eq!(
            (stored.leaf_ttl, config.differs_from(&stored)),
            (2 * HOUR, vec![])
        );
        assert!(!stored.with_vault(None).public_json.contains("Address"));
        let refused = CaConfig::from_file(&file.replace("https://", "")).unwrap_err();
        assert_eq!(refused.reason, "ca.config.vault");
    }
}
