//! JSON Web Tokens, for logins and for requests in the mesh.
//!
//! Owns: the form of a signed token, the accepted algorithms, the keys of issuers, and the verification of signatures.
//! Never: decides which issuer, audience or time is accepted, fetches keys, or reads a clock.
//! Source: RFC 7515, 7517, 7518, 7519; RFC 8725 (best current practices).

mod claims;
mod key_set;
mod signed_token;

pub use claims::{audiences, time_claim};
pub use key_set::{KeySet, VerificationKey};
pub use signed_token::{SignatureAlgorithm, SignedToken, TokenFormError, parse_algorithm};
