//! The JSON Web Token that a user or a workload logs in with.
//!
//! Owns: the refusals of tokens that cannot be verified, in words for the one who logs in.
//! Never: verifies a signature, as [`SignedToken`] does; judges claims, as [`crate::claim_rules`] does.

use weft_identity::jwt::{SignatureAlgorithm, SignedToken, TokenFormError};

use crate::error::LoginError;

/// Reads the header of a token. `allowed`: algorithms that the auth method accepts; empty: all that use a public key.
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

/// Checks that the text has the compact form of a signed token, and returns it without surrounding white space.
pub(crate) fn check_form(text: &str) -> Result<&str, LoginError> {
    SignedToken::check_form(text).map_err(|error| refused_form(&error, &[]))
}

/// The refusal of a token that none of the issuer's keys verifies.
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
