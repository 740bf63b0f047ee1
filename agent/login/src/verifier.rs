//! [`LoginVerifier`]: verifies credentials with the settings of an auth method.
//!
//! Owns: the caches of the providers' documents, and which steps each type of auth method has.
//! Never: keeps anything about a user between two requests.

use std::sync::Arc;

use serde_json::Value;
use weft_identity::Secret;
use weft_identity::jwt::{KeySet, SignedToken};
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient};
use weft_proto::clock::Clock;
use weft_proto::{ids, v1};

use crate::bearer_token::{parse_bearer, unverified};
use crate::claims::LoginClaims;
use crate::error::LoginError;
use crate::kubernetes;
use crate::oidc::ProviderMetadata;
use crate::provider::{HTTPS_RULE, ProviderAddress, ProviderCache, ProviderConnector};
use crate::settings::{JwtSettings, KeySource, MethodSettings, canonical_config};
use crate::token_name::check_token_name_format;

/// Verifies logins. Clones share the cached keys of the providers.
#[derive(Clone)]
pub struct LoginVerifier {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) providers: Arc<LoginProviders>,
    /// Protects logins in the browser whose client has no secret of its own.
    pub(crate) state_secret: Arc<Secret<String>>,
    /// `allow_open_http`: a `JWKSURL` of another machine may be without TLS.
    allows_open_http: bool,
}

/// Access to all providers, with their cached documents.
pub(crate) struct LoginProviders {
    pub(crate) connector: ProviderConnector,
    key_sets: ProviderCache<KeySet>,
    metadata: ProviderCache<ProviderMetadata>,
}

impl LoginVerifier {
    /// Calls providers over the network.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self::with_client(clock, Arc::new(HttpProviderClient(AddressPolicy::Logins)))
    }

    /// Like [`Self::new`], and fetches the keys at a `JWKSURL` without TLS, too, as Nomad offers them by default.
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

    /// Calls providers through `client`.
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
        // Two random UUIDs have 244 random bits.
        let secret = [ids::new_uuid(), ids::new_uuid()].concat();
        Self {
            clock,
            providers: Arc::new(providers),
            state_secret: Arc::new(Secret::new(secret)),
            allows_open_http: false,
        }
    }

    /// Checks the type and the settings of an auth method, and returns the settings as canonical JSON. Does not call
    /// the provider, which may be away at the moment.
    ///
    /// Errors: [`LoginError::Invalid`] with the wrong setting.
    pub fn check_method(&self, method: &v1::AclAuthMethod) -> Result<String, LoginError> {
        let settings = MethodSettings::parse(method)?;
        if let MethodSettings::Jwt(settings) = &settings {
            self.check_key_source(&settings.keys)?;
        }
        check_token_name_format(method, &settings)?;
        canonical_config(method)
    }

    /// Verifies a bearer token for an auth method of type `jwt` or `kubernetes`.
    ///
    /// Errors: [`LoginError::Denied`] if the token is refused, [`LoginError::Provider`] if its issuer cannot be
    /// reached.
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
                rules.check_of_provider(&claims, &metadata.issuer, self.clock.wall())?;
                claims
            }
        };
        LoginClaims::of_token(&claims, &settings.token.mappings, Default::default())
    }
}

impl LoginProviders {
    /// Metadata of the OpenID Connect provider whose issuer is `discovery`.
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

    /// Returns the claims of a token that a key at the address `key_set` has signed.
    pub(crate) async fn verify_signature(
        &self,
        token: &SignedToken<'_>,
        key_set: &ProviderAddress,
    ) -> Result<Value, LoginError> {
        let known = self.key_sets.get(key_set, None).await?;
        if let Some(claims) = token.verify(&known) {
            return Ok(claims);
        }
        // The provider may have new keys.
        let newest = self.key_sets.get(key_set, Some(&known)).await?;
        token.verify(&newest).ok_or_else(|| unverified(token))
    }
}
