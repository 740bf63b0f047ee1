//! [`LoginVerifier`] verifies credentials according to the settings of an auth method.
//!
//! It implements the verification steps for each auth method type and caches provider documents. No per-user state is
//! kept between requests.

use std::sync::Arc;

use serde_json::Value;
use weft_identity::Secret;
use weft_identity::jwt::{KeySet, SignedToken};
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient};
use weft_proto::clock::Clock;
use weft_proto::{ids, v1};

use crate::aws_iam;
use crate::bearer_token::{parse_bearer, unverified};
use crate::claims::LoginClaims;
use crate::error::LoginError;
use crate::kubernetes;
use crate::provider::{HTTPS_RULE, ProviderAddress, ProviderCache, ProviderConnector};
use crate::provider_metadata::ProviderMetadata;
use crate::settings::{JwtSettings, KeySource, MethodSettings, canonical_config};
use crate::token_name::check_token_name_format;

/// Verifies logins. Clones share the cache of provider keys.
#[derive(Clone)]
pub struct LoginVerifier {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) providers: Arc<LoginProviders>,
    /// Secret used to sign the state of a browser login if the client's nonce is missing or too short.
    pub(crate) state_secret: Arc<Secret<String>>,
    /// The `allow_open_http` setting. If true, a `JWKSURL` may use plain HTTP for non-loopback hosts.
    allows_open_http: bool,
}

/// The connector and document caches shared by all login providers.
pub(crate) struct LoginProviders {
    pub(crate) connector: ProviderConnector,
    key_sets: ProviderCache<KeySet>,
    metadata: ProviderCache<ProviderMetadata>,
}

impl LoginVerifier {
    /// Creates a verifier that contacts providers over the network.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self::with_client(clock, Arc::new(HttpProviderClient(AddressPolicy::Logins)))
    }

    /// Like [`Self::new`], but also allows a plain HTTP `JWKSURL`, which is how Nomad serves its keys by default.
    #[must_use]
    pub fn with_open_http(clock: Arc<dyn Clock>) -> Self {
        Self {
            allows_open_http: true,
            ..Self::with_client(
                clock,
                Arc::new(HttpProviderClient(AddressPolicy::OpenLogins)),
            )
        }
    }

    fn check_key_source(&self, keys: &KeySource) -> Result<(), LoginError> {
        match keys {
            KeySource::KeySetUrl(url) if !url.is_protected() && !self.allows_open_http => {
                Err(LoginError::invalid_method(format!(
                    "error checking JWKSURL: {:?} {HTTPS_RULE}, unless the servers' configuration has allow_open_http = true",
                    url.url()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Creates a verifier that contacts providers through `client`.
    #[must_use]
    pub fn with_client(clock: Arc<dyn Clock>, client: Arc<dyn ProviderClient>) -> Self {
        let connector = ProviderConnector::new(client);
        let providers = LoginProviders {
            key_sets: ProviderCache::new(connector.clone(), Arc::clone(&clock), KeySet::parse),
            metadata: ProviderCache::new(
                connector.clone(),
                Arc::clone(&clock),
                ProviderMetadata::parse,
            ),
            connector,
        };
        // Two random UUIDs provide 244 bits of entropy.
        let secret = [ids::new_uuid(), ids::new_uuid()].concat();
        Self {
            clock,
            providers: Arc::new(providers),
            state_secret: Arc::new(Secret::new(secret)),
            allows_open_http: false,
        }
    }

    /// Validates an auth method's type and settings, and returns the settings as canonical JSON. Does not contact the
    /// provider, which may be temporarily unavailable.
    ///
    /// Fails with a [`LoginError::Invalid`] that identifies the invalid setting.
    pub fn check_method(&self, method: &v1::AclAuthMethod) -> Result<String, LoginError> {
        let settings = MethodSettings::parse(method)?;
        if let MethodSettings::Jwt(settings) = &settings {
            self.check_key_source(&settings.keys)?;
        }
        check_token_name_format(method, &settings)?;
        canonical_config(method)
    }

    /// Verifies a bearer token for an auth method of type `jwt`, `kubernetes` or `aws-iam`.
    ///
    /// Fails with [`LoginError::Denied`] if the token is rejected, or with [`LoginError::Provider`] if its issuer is
    /// unreachable.
    pub async fn verify(
        &self,
        method: &v1::AclAuthMethod,
        bearer: &str,
    ) -> Result<LoginClaims, LoginError> {
        match MethodSettings::parse(method)? {
            MethodSettings::Jwt(settings) => self.verify_jwt(&settings, bearer).await,
            MethodSettings::Kubernetes(settings) => {
                kubernetes::review(&self.providers.connector, &settings, bearer).await
            }
            MethodSettings::AwsIam(settings) => {
                aws_iam::verify(&self.providers.connector, &settings, bearer).await
            }
            MethodSettings::Oidc(_) => Err(LoginError::denied(
                "login.method_type",
                format!(
                    "the auth method {name:?} is for logins in the browser: use `weft login -type=oidc -method={name}`",
                    name = method.name
                ),
            )),
        }
    }

    async fn verify_jwt(
        &self,
        settings: &JwtSettings,
        bearer: &str,
    ) -> Result<LoginClaims, LoginError> {
        self.check_key_source(&settings.keys)?;
        let token = parse_bearer(bearer, &settings.token.algorithms)?;
        let rules = &settings.token.rules;
        let claims = match &settings.keys {
            KeySource::Settings(keys) => {
                let claims = token.verify(keys).ok_or_else(|| unverified(&token))?;
                rules.check(&claims, self.clock.wall())?;
                claims
            }
            KeySource::KeySetUrl(url) => {
                let claims = self.providers.verify_signature(&token, url).await?;
                rules.check(&claims, self.clock.wall())?;
                claims
            }
            KeySource::Discovery(url) => {
                let metadata = self.providers.metadata(url).await?;
                let key_set = url.endpoint(&metadata.jwks_uri)?;
                let claims = self.providers.verify_signature(&token, &key_set).await?;
                rules.check_oidc_token(&claims, &metadata.issuer, self.clock.wall())?;
                claims
            }
        };
        LoginClaims::from_token_claims(&claims, &settings.token.mappings, Default::default())
    }
}

impl LoginProviders {
    /// Returns the metadata of the OpenID Connect provider at the issuer URL `discovery`.
    pub(crate) async fn metadata(
        &self,
        discovery: &ProviderAddress,
    ) -> Result<Arc<ProviderMetadata>, LoginError> {
        let address = discovery.with_path("/.well-known/openid-configuration");
        let metadata = self.metadata.get(&address, None).await?;
        if metadata.issuer != discovery.url() {
            return Err(discovery.unusable_response(&format!(
                "its issuer is {:?}, and OIDCDiscoveryURL must match it exactly",
                metadata.issuer
            )));
        }
        Ok(metadata)
    }

    /// Verifies the token's signature with the keys published at `key_set`, and returns its claims.
    pub(crate) async fn verify_signature(
        &self,
        token: &SignedToken<'_>,
        key_set: &ProviderAddress,
    ) -> Result<Value, LoginError> {
        let known = self.key_sets.get(key_set, None).await?;
        if let Some(claims) = token.verify(&known) {
            return Ok(claims);
        }
        // Refetch the key set, because the provider may have rotated its keys.
        let newest = self.key_sets.get(key_set, Some(&known)).await?;
        token.verify(&newest).ok_or_else(|| unverified(token))
    }
}
