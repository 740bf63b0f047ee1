//! Verifies the JSON Web Tokens of requests.
//!
//! Owns: where a token is looked for, when it is valid, and which headers the application receives. The same verifier
//! serves services and gateways: a requirement names providers and claims, wherever it is configured.
//! Never: fetches keys or reads a clock; decides which requests need a token (`weft_catalog::intention::token` does that
//! for services).
//! Source: RFC 6750, 7519, 8725; Consul docs, "JWT provider".

mod cache;
mod location;
mod plan;
mod provider;
mod refusal;
#[cfg(test)]
pub(crate) mod test_key;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use weft_catalog::config_entry::intentions::JwtRequirement;
use weft_catalog::intention::token::missing_claim;
use weft_catalog::request_conditions::RequestAttributes;
use weft_proto::ids::UnixMillis;

pub use cache::VerifiedTokenCache;
pub use plan::{JwtProviderPlan, PayloadForwarding, ProviderKeysPlan, TokenLocation};
use provider::{ProviderVerifier, unavailable};
pub use refusal::TokenRefusal;

use crate::filter::authorize::ResponseHeader;

/// Verifies tokens of several providers.
#[derive(Default)]
pub struct RequestTokenVerifier {
    providers: Vec<ProviderVerifier>,
}

/// What follows from the verified tokens of a request, and from its authorization.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedTokens {
    /// Headers for the application: name and value.
    pub set: Vec<(String, String)>,
    /// Names of headers that have served their purpose, such as those with tokens. The application does not receive them.
    pub removed: Vec<String>,
    /// Names of headers whose values from the client nothing may use: neither the application, nor filters and logs.
    pub distrusted: Vec<String>,
    /// Replaces the query, with its question mark; `None`: it stays.
    pub query: Option<String>,
    /// The claims of the first token.
    pub claims: Option<Arc<Value>>,
    /// Headers that an authorization service puts into the response.
    pub response: Vec<ResponseHeader>,
}

impl RequestTokenVerifier {
    /// A verifier with these providers.
    #[must_use]
    pub fn new(providers: &[JwtProviderPlan]) -> Self {
        Self {
            providers: providers.iter().map(ProviderVerifier::new).collect(),
        }
    }

    /// Verifies that the request satisfies all `requirements`. Of the providers in a requirement one is enough; of the
    /// claims of a provider all are needed. A provider that finds tokens at several places must accept all of them.
    ///
    /// `now`: the time at which the request arrived, also if this is called again with newer keys.
    ///
    /// # Errors
    /// Why the request is refused. With [`TokenRefusal::waits_for`] newer keys can change the result.
    pub fn verify(
        &self,
        request: &RequestAttributes<'_>,
        requirements: &[&JwtRequirement],
        cache: &mut VerifiedTokenCache,
        now: UnixMillis,
    ) -> Result<VerifiedTokens, TokenRefusal> {
        let mut verified = VerifiedTokens::default();
        for requirement in requirements {
            self.satisfy(requirement, request, &mut *cache, now, &mut verified)?;
        }
        Ok(verified)
    }

    /// Names of the headers with the payload of verified tokens. Applications trust them, so they are removed from every
    /// request that a client sends.
    pub fn payload_headers(&self) -> impl Iterator<Item = &str> {
        self.providers
            .iter()
            .filter_map(ProviderVerifier::payload_header)
    }

    fn satisfy(
        &self,
        requirement: &JwtRequirement,
        request: &RequestAttributes<'_>,
        cache: &mut VerifiedTokenCache,
        now: UnixMillis,
        verified: &mut VerifiedTokens,
    ) -> Result<(), TokenRefusal> {
        let mut refusal = TokenRefusal::new("jwt.missing", "the request needs a token");
        for wanted in &requirement.providers {
            let provider = self.providers.iter().find(|one| one.is_named(&wanted.name));
            let accepts = |claims: &Value| match missing_claim(claims, &wanted.verify_claims) {
                None => Ok(()),
                Some(claim) => Err(TokenRefusal::new(
                    "jwt.claims",
                    format!(
                        "the token's claim {} is not {:?}",
                        claim.path.join("."),
                        claim.value
                    ),
                )),
            };
            let result = match provider {
                Some(provider) => provider.verify(request, accepts, (&mut *cache, now), verified),
                None => Err(unavailable(format!(
                    "the settings of {} are not known to this proxy yet",
                    wanted.name
                ))),
            };
            match result {
                Ok(()) => return Ok(()),
                Err(other) if other.rank() >= refusal.rank() => refusal = other,
                Err(_) => {}
            }
        }
        Err(refusal)
    }
}

impl fmt::Debug for RequestTokenVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestTokenVerifier")
            .field("providers", &self.providers.len())
            .finish_non_exhaustive()
    }
}

impl VerifiedTokens {
    /// Names of the client's headers that are not forwarded.
    pub fn withheld(&self) -> impl Iterator<Item = &str> {
        self.removed
            .iter()
            .chain(&self.distrusted)
            .map(String::as_str)
    }

    /// Path and query, with the query that was authorized.
    #[must_use]
    pub fn target<'a>(&self, target: &'a str) -> Cow<'a, str> {
        match &self.query {
            None => target.into(),
            Some(query) => [target.split('?').next().unwrap_or_default(), query]
                .concat()
                .into(),
        }
    }

    /// Sets a header, unless another token has set it already.
    fn set(&mut self, name: &str, value: String) {
        let mut known = self.set.iter();
        if !known.any(|(known, _)| known.eq_ignore_ascii_case(name)) {
            self.set.push((name.to_owned(), value));
        }
    }
}
