//! Parses an auth method's Consul-style `Config` object into validated types.
//!
//! Defines the settings of each auth method type, their defaults, and which settings are mutually exclusive. Parsing
//! never contacts the provider, so an auth method can be created while its provider is down.
//!
//! See the `jwt`, `oidc` and `kubernetes` configuration references under "Auth methods" in the Consul docs.

mod aws_iam;
mod reader;

use std::collections::BTreeSet;

use weft_identity::Secret;
use weft_identity::jwt::{KeySet, SignatureAlgorithm, VerificationKey, parse_algorithm};
use weft_proto::v1;

use crate::aws_iam::IamIdentity;
use crate::bearer_token::check_form;
use crate::claim_rules::ClaimRules;
use crate::claims::{ClaimMappings, IdentityKind, ServiceAccount};
use crate::error::LoginError;
use crate::provider::ProviderAddress;
use reader::SettingsReader;

pub(crate) use aws_iam::AwsIamSettings;
pub use aws_iam::is_aws_region;

/// The supported auth method types, formatted as in Consul's error message.
const METHOD_TYPES: &str = "[aws-iam jwt kubernetes oidc]";
/// Default for `ExpirationLeeway` and `NotBeforeLeeway`, in seconds.
const TIME_LEEWAY_DEFAULT: i64 = 150;
/// Default for `ClockSkewLeeway`, in seconds.
const CLOCK_SKEW_DEFAULT: i64 = 60;
/// Path of this pod's service account token. The kubelet rotates the token before it expires.
pub(crate) const POD_TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Validated settings of an auth method, with one variant per type.
pub(crate) enum MethodSettings {
    Jwt(JwtSettings),
    Oidc(OidcSettings),
    Kubernetes(KubernetesSettings),
    AwsIam(AwsIamSettings),
}

/// Settings shared by the `jwt` and `oidc` auth methods.
pub(crate) struct TokenSettings {
    /// The `JWTSupportedAlgs` setting. If empty, all supported public-key algorithms are accepted.
    pub(crate) algorithms: Vec<SignatureAlgorithm>,
    pub(crate) rules: ClaimRules,
    pub(crate) mappings: ClaimMappings,
}

/// Settings of a `jwt` auth method.
pub(crate) struct JwtSettings {
    pub(crate) keys: KeySource,
    pub(crate) token: TokenSettings,
}

/// Source of the issuer's public keys.
pub(crate) enum KeySource {
    /// Static keys from `JWTValidationPubKeys`.
    Settings(KeySet),
    /// Keys fetched from `JWKSURL`.
    KeySetUrl(ProviderAddress),
    /// Keys located through `OIDCDiscoveryURL`.
    Discovery(ProviderAddress),
}

/// Settings of an `oidc` auth method, which is used for browser logins.
pub(crate) struct OidcSettings {
    pub(crate) discovery: ProviderAddress,
    pub(crate) client_id: String,
    /// `None` for a public client (RFC 6749 §2.1), which relies on PKCE alone to protect authorization codes.
    pub(crate) client_secret: Option<Secret<String>>,
    pub(crate) scopes: Vec<String>,
    pub(crate) redirect_uris: Vec<String>,
    pub(crate) acr_values: Vec<String>,
    /// The `VerboseOIDCLogging` setting. If true, the claims of each login are logged at debug level.
    pub(crate) logs_claims: bool,
    pub(crate) token: TokenSettings,
}

/// Settings of a `kubernetes` auth method.
pub(crate) struct KubernetesSettings {
    pub(crate) api: ProviderAddress,
    /// Token used to call the Kubernetes API. If `None`, the service account token of this server's pod is used.
    pub(crate) service_account_jwt: Option<Secret<String>>,
    /// Accepted token audiences. If empty, the Kubernetes API server's audience is used.
    pub(crate) audiences: Vec<String>,
}

impl MethodSettings {
    /// Parses and validates an auth method's settings. Fails with a [`LoginError::Invalid`] that identifies the invalid
    /// setting.
    pub(crate) fn parse(method: &v1::AclAuthMethod) -> Result<Self, LoginError> {
        match method.r#type.as_str() {
            "jwt" => jwt(&SettingsReader::open(method)?).map(Self::Jwt),
            "oidc" => oidc(&SettingsReader::open(method)?).map(Self::Oidc),
            "kubernetes" => kubernetes(&SettingsReader::open(method)?).map(Self::Kubernetes),
            "aws-iam" => AwsIamSettings::read(&SettingsReader::open(method)?).map(Self::AwsIam),
            _ => Err(LoginError::invalid_method(format!(
                "Type should be one of: {METHOD_TYPES}"
            ))),
        }
    }

    pub(crate) const fn identity_kind(&self) -> IdentityKind {
        match self {
            Self::Jwt(_) | Self::Oidc(_) => IdentityKind::Token,
            Self::Kubernetes(_) => IdentityKind::Kubernetes,
            Self::AwsIam(_) => IdentityKind::AwsIam,
        }
    }

    /// Returns the names of the variables available to binding rules.
    pub(crate) fn variables(&self) -> BTreeSet<String> {
        match self {
            Self::Jwt(settings) => settings.token.mappings.variables(),
            Self::Oidc(settings) => settings.token.mappings.variables(),
            Self::Kubernetes(_) => {
                let fields = ServiceAccount::FIELDS;
                fields.map(|field| format!("serviceaccount.{field}")).into()
            }
            Self::AwsIam(settings) => {
                let blank = IamIdentity::blank(settings.has_entity_details, &settings.entity_tags);
                blank.variables().into_keys().collect()
            }
        }
    }
}

/// Returns the `Config` object as JSON, with keys capitalized as in Consul's documentation and `null` values removed.
pub(crate) fn canonical_config(method: &v1::AclAuthMethod) -> Result<String, LoginError> {
    SettingsReader::open(method).map(|reader| reader.to_json())
}

fn jwt(reader: &SettingsReader<'_>) -> Result<JwtSettings, LoginError> {
    let pems = reader.texts("JWTValidationPubKeys")?;
    let key_set_url = address(reader, "JWKSURL", "JWKSCACert")?;
    let discovery = address(reader, "OIDCDiscoveryURL", "OIDCDiscoveryCACert")?;
    let keys = match (pems.as_slice(), key_set_url, discovery) {
        ([_, ..], None, None) => KeySource::Settings(public_keys(&pems)?),
        ([], Some(url), None) => KeySource::KeySetUrl(url),
        ([], None, Some(url)) => KeySource::Discovery(url),
        _ => {
            return Err(LoginError::invalid_method(
                "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type \"jwt\"",
            ));
        }
    };
    let token = token(reader)?;
    Ok(JwtSettings { keys, token })
}

fn oidc(reader: &SettingsReader<'_>) -> Result<OidcSettings, LoginError> {
    let discovery = address(reader, "OIDCDiscoveryURL", "OIDCDiscoveryCACert")?;
    let discovery = discovery.ok_or_else(|| reader.missing("OIDCDiscoveryURL"))?;
    let redirect_uris = reader.texts("AllowedRedirectURIs")?;
    if redirect_uris.is_empty() {
        return Err(reader.missing("AllowedRedirectURIs"));
    }
    // The flag is validated but otherwise ignored, because PKCE is always used.
    reader.flag("OIDCClientUsePKCE")?;
    Ok(OidcSettings {
        discovery,
        client_id: reader.required("OIDCClientID")?,
        client_secret: Some(reader.text("OIDCClientSecret")?)
            .filter(|secret| !secret.is_empty())
            .map(Secret::new),
        scopes: reader.texts("OIDCScopes")?,
        redirect_uris,
        acr_values: reader.texts("OIDCACRValues")?,
        logs_claims: reader.flag("VerboseOIDCLogging")?,
        token: token(reader)?,
    })
}

fn kubernetes(reader: &SettingsReader<'_>) -> Result<KubernetesSettings, LoginError> {
    let required = |name: &str| match reader.text(name)? {
        text if text.is_empty() => {
            let message = format!("Config.{name} is required");
            Err(LoginError::invalid_method(message))
        }
        text => Ok(text),
    };
    let mut host = required("Host")?;
    let ca_certificate = required("CACert")?;
    let service_account_jwt = Some(reader.text("ServiceAccountJWT")?)
        .filter(|token| !token.is_empty())
        .map(Secret::new);
    // Default to HTTPS if the address has no scheme, as kubectl does.
    if !host.contains("://") {
        host.insert_str(0, "https://");
    }
    let api = ProviderAddress::new(&host, &ca_certificate);
    let api = api.map_err(|error| {
        LoginError::invalid_method(format!("'Host' or 'CACert' cannot be used: {error}"))
    })?;
    if service_account_jwt
        .as_ref()
        .is_some_and(|token| check_form(token.reveal()).is_err())
    {
        let message = "Config.ServiceAccountJWT is not a valid JWT";
        return Err(LoginError::invalid_method(message));
    }
    if service_account_jwt.is_none() && !std::path::Path::new(POD_TOKEN_PATH).exists() {
        return Err(LoginError::invalid_method(
            "Config.ServiceAccountJWT is required, unless the servers run in pods",
        ));
    }
    Ok(KubernetesSettings {
        api,
        service_account_jwt,
        audiences: reader.texts("Audiences")?,
    })
}

fn token(reader: &SettingsReader<'_>) -> Result<TokenSettings, LoginError> {
    let names = reader.texts("JWTSupportedAlgs")?;
    let algorithms = names.iter().map(|name| {
        parse_algorithm(name).ok_or_else(|| {
            LoginError::invalid_method(format!(
                "Invalid supported algorithm: {name}. weft verifies RS256, RS384, RS512, PS256, \
                 PS384, PS512, ES256, ES384, ES512 and EdDSA"
            ))
        })
    });
    let mappings = ClaimMappings::new(
        reader.mapping("ClaimMappings")?,
        reader.mapping("ListClaimMappings")?,
    );
    Ok(TokenSettings {
        algorithms: algorithms.collect::<Result<_, _>>()?,
        rules: ClaimRules {
            issuer: reader.text("BoundIssuer")?,
            audiences: reader.texts("BoundAudiences")?,
            expiration_leeway: reader.leeway("ExpirationLeeway", TIME_LEEWAY_DEFAULT)?,
            not_before_leeway: reader.leeway("NotBeforeLeeway", TIME_LEEWAY_DEFAULT)?,
            clock_skew_leeway: reader.leeway("ClockSkewLeeway", CLOCK_SKEW_DEFAULT)?,
        },
        mappings: mappings.map_err(LoginError::invalid_method)?,
    })
}

/// Builds a provider address from the settings named by `url` and `ca_certificates`. Returns `None` if both are unset.
fn address(
    reader: &SettingsReader<'_>,
    url: &str,
    ca_certificates: &str,
) -> Result<Option<ProviderAddress>, LoginError> {
    let address = reader.text(url)?;
    let certificates = reader.text(ca_certificates)?;
    if !address.is_empty() {
        let parsed = match url {
            "JWKSURL" => ProviderAddress::for_key_set(&address, &certificates),
            _ => ProviderAddress::new(&address, &certificates),
        };
        return parsed
            .map(Some)
            .map_err(|error| LoginError::invalid_method(format!("error checking {url}: {error}")));
    }
    if certificates.is_empty() {
        return Ok(None);
    }
    Err(LoginError::invalid_method(format!(
        "'{ca_certificates}' should not be set unless '{url}' is set"
    )))
}

fn public_keys(pems: &[String]) -> Result<KeySet, LoginError> {
    let keys = pems.iter().enumerate().map(|(index, pem)| {
        VerificationKey::from_pem(pem).map_err(|error| {
            LoginError::invalid_method(format!(
                "error parsing public key JWTValidationPubKeys[{index}]: {error}"
            ))
        })
    });
    keys.collect::<Result<_, _>>().map(KeySet::new)
}
