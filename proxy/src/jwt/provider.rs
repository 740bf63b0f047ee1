//! Verifies the tokens of a single provider (RFC 7519 §4.1).
//!
//! Checks the signature and the standard claims. The caller checks any additional claims that a request requires.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use serde_json::Value;
use weft_catalog::request_conditions::RequestAttributes;
use weft_identity::jwt::{KeySet, SignedToken, TokenFormError, audiences, time_claim};
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use super::VerifiedTokens;
use super::cache::{TokenHash, VerifiedTokenCache};
use super::plan::{JwtProviderPlan, TokenLocation};
use super::refusal::TokenRefusal;

/// A JWT provider with parsed keys.
pub(super) struct ProviderVerifier {
    plan: JwtProviderPlan,
    keys: Option<KeySet>,
    /// Hash of the keys.
    keys_hash: TokenHash,
}

impl ProviderVerifier {
    pub(super) fn new(plan: &JwtProviderPlan) -> Self {
        let text = plan.keys.key_set.as_deref().unwrap_or_default();
        Self {
            // The agent has already validated the keys. An invalid key set is treated as unavailable.
            keys: KeySet::parse(text.as_bytes()).ok(),
            keys_hash: hash(&[text.as_bytes()]),
            plan: plan.clone(),
        }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.plan.name.eq_ignore_ascii_case(name)
    }

    /// Returns the name of the header that carries verified token payloads. Clients are not allowed to set this header.
    pub(super) fn payload_header(&self) -> Option<&str> {
        let forwarding = self.plan.forwarding.as_ref();
        forwarding.map(|forwarding| forwarding.header.as_str())
    }

    /// Verifies all of the request's tokens for this provider. `accepts` checks the claims of each token. The resulting
    /// header changes are added to `verified`.
    pub(super) fn verify(
        &self,
        request: &RequestAttributes<'_>,
        accepts: impl Fn(&Value) -> Result<(), TokenRefusal>,
        cache: &mut VerifiedTokenCache,
        now: UnixMillis,
        verified: &mut VerifiedTokens,
    ) -> Result<(), TokenRefusal> {
        let mut found = Vec::new();
        for location in &self.plan.locations {
            if let Some(token) = location.find(request)? {
                found.push((location, token));
            }
        }
        if found.is_empty() {
            let detail = format!("the request needs a token of {}", self.plan.name);
            return Err(TokenRefusal::new("jwt.missing", detail));
        }
        let mut first = None;
        for (_, token) in &found {
            let claims = self.check(token, cache, now)?;
            accepts(&claims)?;
            first.get_or_insert(claims);
        }
        verified.claims = verified.claims.take().or(first);
        if let (Some(forwarding), Some((_, token))) = (&self.plan.forwarding, found.first()) {
            let payload = token.split('.').nth(1).unwrap_or_default();
            let padding = if forwarding.is_padded {
                (4 - payload.len() % 4) % 4
            } else {
                0
            };
            verified.set(&forwarding.header, format!("{payload}{:=<padding$}", ""));
        }
        for (location, _) in found {
            if let TokenLocation::Header {
                name,
                forwards: false,
                ..
            } = location
            {
                verified.removed.push(name.clone());
            }
        }
        Ok(())
    }

    /// Validates `token` and returns its claims.
    fn check(
        &self,
        token: &str,
        cache: &mut VerifiedTokenCache,
        now: UnixMillis,
    ) -> Result<Arc<Value>, TokenRefusal> {
        let hash = hash(&[&self.keys_hash, token.as_bytes()]);
        if let Some(claims) = cache.claims(&hash) {
            self.check_claims(&claims, now)?;
            return Ok(claims);
        }
        let signed = SignedToken::parse(token).map_err(|error| match error {
            TokenFormError::Malformed(why) => {
                TokenRefusal::new("jwt.malformed", format!("the token is invalid: {why}"))
            }
            TokenFormError::Algorithm(_) => TokenRefusal::new(
                "jwt.algorithm",
                "the token is not signed with a public key that is supported (RSA, ECDSA P-256 or \
                 P-384, Ed25519)",
            ),
        })?;
        let claims = signed.unverified_claims().ok_or_else(|| {
            TokenRefusal::new("jwt.malformed", "the token is invalid: it has no claims")
        })?;
        // Check the claims first, so that a token with invalid claims is rejected without needing keys. This is safe
        // because the signature is still verified below.
        self.check_claims(&claims, now)?;
        let keys = self
            .keys
            .as_ref()
            .ok_or_else(|| self.keys_unavailable_error())?;
        match signed.verify(keys) {
            Some(claims) => {
                let claims = Arc::new(claims);
                cache.add(hash, claims.clone(), token.len());
                Ok(claims)
            }
            None if signed.key_id().is_some_and(|id| keys.has_key(id)) => Err(TokenRefusal::new(
                "jwt.signature",
                "the token is forged or was changed: its signature is wrong",
            )),
            None => Err(self.unknown_key_error(&claims, cache.first_seen(hash, now))),
        }
    }

    fn check_claims(&self, claims: &Value, now: UnixMillis) -> Result<(), TokenRefusal> {
        let plan = &self.plan;
        let issuer = claims.get("iss").and_then(Value::as_str);
        if !plan.issuer.is_empty() && issuer != Some(plan.issuer.as_str()) {
            let detail = format!("the token was not issued by {}", plan.issuer);
            return Err(TokenRefusal::new("jwt.issuer", detail));
        }
        let is_accepted_audience =
            |name: &&str| plan.audiences.iter().any(|accepted| accepted == name);
        if !plan.audiences.is_empty() && !audiences(claims).iter().any(is_accepted_audience) {
            let accepted = plan.audiences.join(", ");
            let detail = format!("the token is not for this service, whose audience is {accepted}");
            return Err(TokenRefusal::new("jwt.audience", detail));
        }
        let malformed = |why| TokenRefusal::new("jwt.malformed", why);
        let time = |name| time_claim(claims, name).map_err(malformed);
        let skew = i64::from(plan.clock_skew_seconds);
        let seconds = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
        if let Some(expiry) = time("exp")?
            && seconds.saturating_sub(expiry) > skew
        {
            let ago = text(seconds.saturating_sub(expiry));
            let detail = format!("the token expired {ago} ago");
            return Err(TokenRefusal::new("jwt.expired", detail));
        }
        if let Some(start) = time("nbf")?
            && start.saturating_sub(seconds) > skew
        {
            let ahead = text(start.saturating_sub(seconds));
            let detail = format!("the token becomes valid in {ahead}: compare the clocks");
            return Err(TokenRefusal::new("jwt.not_yet_valid", detail));
        }
        Ok(())
    }

    /// Builds the error for a token that cannot be verified because no keys are available.
    fn keys_unavailable_error(&self) -> TokenRefusal {
        let name = &self.plan.name;
        let detail = format!("the keys of {name} are not available; `weft proxy status` says why");
        TokenRefusal {
            waits_for: (!self.plan.keys.has_failed).then(|| name.clone()),
            ..unavailable(detail)
        }
    }

    /// Builds the error for a token signed with an unknown key. `first_seen` is the time at which the token was first
    /// seen.
    ///
    /// If the cached keys are older than the token, the provider may have rotated its keys, so the error requests a key
    /// refresh.
    fn unknown_key_error(&self, claims: &Value, first_seen: UnixMillis) -> TokenRefusal {
        let name = &self.plan.name;
        let known = self.plan.keys.as_of;
        let issued = time_claim(claims, "iat").ok().flatten();
        let is_older = issued.is_some_and(|issued| {
            let latest = issued.saturating_add(i64::from(self.plan.clock_skew_seconds));
            u64::try_from(latest)
                .unwrap_or_default()
                .saturating_mul(1_000)
                < known.get()
        });
        if is_older || known >= first_seen {
            let detail = format!("the token is signed with a key that {name} does not have");
            return TokenRefusal::new("jwt.signature", detail);
        }
        TokenRefusal {
            waits_for: Some(name.clone()),
            ..unavailable(format!(
                "the token is signed with a new key, and the keys of {name} could not be fetched yet: retry"
            ))
        }
    }
}

pub(super) fn unavailable(detail: String) -> TokenRefusal {
    TokenRefusal::new("jwt.keys_unavailable", detail)
}

fn text(seconds: i64) -> String {
    duration::format(Duration::from_secs(seconds.unsigned_abs()))
}

fn hash(parts: &[&[u8]]) -> TokenHash {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let mut hash = TokenHash::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}
