//! Parses the JWT bearer token with which a user or workload logs in.
//!
//! Produces user-facing errors for tokens that cannot be verified. Signatures are verified by [`SignedToken`], and
//! claims are validated by [`crate::claim_rules`].

use weft_identity::jwt::{SignatureAlgorithm, SignedToken, TokenFormError};

use crate::error::LoginError;

/// Parses a token's header and checks its algorithm against `allowed`. If `allowed` is empty, all supported public-key
/// algorithms are accepted.
pub(crate) fn parse_bearer<'t>(
    text: &'t str,
    allowed: &[SignatureAlgorithm],
) -> Result<SignedToken<'t>, LoginError> {
    let token = SignedToken::parse(text).map_err(|error| refused_form(&error, allowed))?;
    if !allowed.is_empty() && !allowed.contains(&token.algorithm()) {
        let name = format!("{:?}", token.algorithm());
        return Err(refused_algorithm(&name, allowed));
    }
    Ok(token)
}

/// Checks that `text` is a signed JWT in compact serialization, and returns it with surrounding whitespace trimmed.
pub(crate) fn check_form(text: &str) -> Result<&str, LoginError> {
    SignedToken::check_form(text).map_err(|error| refused_form(&error, &[]))
}

/// Returns the error for a token that cannot be verified with any of the issuer's keys.
pub(crate) fn unverified(token: &SignedToken<'_>) -> LoginError {
    let key = match token.key_id() {
        Some(id) => format!("key id {id:?}, algorithm {:?}", token.algorithm()),
        None => format!("algorithm {:?}", token.algorithm()),
    };
    LoginError::denied(
        "login.token.signature",
        format!(
            "no known key verifies the signature of the token ({key}): it was issued by another provider, or changed. \
             If the provider has just replaced its keys, retry in a minute"
        ),
    )
}

fn refused_form(error: &TokenFormError, allowed: &[SignatureAlgorithm]) -> LoginError {
    match error {
        TokenFormError::Malformed(why) => LoginError::denied(
            "login.token.malformed",
            format!("the bearer token is not a valid JSON Web Token: {why}"),
        ),
        TokenFormError::Algorithm(name) => refused_algorithm(name, allowed),
    }
}

fn refused_algorithm(name: &str, allowed: &[SignatureAlgorithm]) -> LoginError {
    let accepted = if allowed.is_empty() {
        "signatures by RSA, ECDSA (P-256, P-384) and Ed25519 keys".to_owned()
    } else {
        format!("{allowed:?} (JWTSupportedAlgs)")
    };
    LoginError::denied(
        "login.token.algorithm",
        format!("the token has the algorithm {name:?}; this auth method accepts {accepted}"),
    )
}
