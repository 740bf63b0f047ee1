//! JSON Web Token verification for logins and mesh requests.
//!
//! Parses signed tokens and issuer keys, restricts the accepted algorithms, and verifies signatures. Callers fetch the
//! keys and validate the issuer, audience and time claims.
//!
//! See RFCs 7515, 7517, 7518 and 7519, and RFC 8725 (best current practices).

mod claims;
mod key_set;
mod signed_token;

pub use claims::{audiences, time_claim};
pub use key_set::{KeySet, VerificationKey};
pub use signed_token::{SignatureAlgorithm, SignedToken, TokenFormError, parse_algorithm};
