//! JWT provider settings sent by the control plane, as plain data that can be compared and stored.
//!
//! See the Consul docs, "JWT provider".

use std::sync::Arc;

use weft_proto::ids::UnixMillis;

use crate::control;

/// A `jwt-provider` config entry with its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtProviderPlan {
    /// Name of the config entry. Requirements refer to the provider by this name.
    pub name: String,
    /// Required `iss` claim. If empty, any issuer is accepted.
    pub issuer: String,
    /// Accepted audiences. A token must match at least one. If empty, any audience is accepted.
    pub audiences: Vec<String>,
    /// Request locations to search for a token.
    pub locations: Vec<TokenLocation>,
    /// If set, the claims of verified tokens are forwarded to the application.
    pub forwarding: Option<PayloadForwarding>,
    /// Tolerated clock skew between the issuer and this host.
    pub clock_skew_seconds: u32,
    pub keys: ProviderKeysPlan,
}

/// A location in a request that may contain a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenLocation {
    Header {
        name: String,
        /// Prefix that precedes the token in the header value, as in `Bearer <token>`. May be empty.
        prefix: String,
        /// If true, the header is forwarded to the application.
        forwards: bool,
    },
    /// A query parameter, by name.
    Query(String),
    /// A cookie, by name.
    Cookie(String),
}

/// Settings for forwarding a token's claims to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayloadForwarding {
    /// Header that carries the base64url-encoded token payload. The proxy strips this header from client requests.
    pub header: String,
    /// If true, the encoded payload is padded with `=`.
    pub is_padded: bool,
}

/// An issuer's keys, as last fetched by the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderKeysPlan {
    /// Source of the keys: a URL or a file path. Empty if the keys are inline in the config entry.
    pub source: String,
    /// The JSON Web Key Set, or `None` if it has not been fetched.
    pub key_set: Option<Arc<str>>,
    /// Time at which this key set was known to be current. Set to the maximum value for keys that never change.
    pub as_of: UnixMillis,
    /// True if no keys are available because the agent's attempt to fetch them failed.
    pub has_failed: bool,
}

impl JwtProviderPlan {
    /// Returns the token locations used if the config entry does not specify any (RFC 6750 §2.1, §2.3).
    #[must_use]
    pub fn default_locations() -> Vec<TokenLocation> {
        vec![
            TokenLocation::Header {
                name: "Authorization".to_owned(),
                prefix: "Bearer ".to_owned(),
                forwards: false,
            },
            TokenLocation::Query("access_token".to_owned()),
        ]
    }
}

impl From<&JwtProviderPlan> for control::JwtProviderMessage {
    fn from(plan: &JwtProviderPlan) -> Self {
        let forwarding = plan.forwarding.as_ref();
        Self {
            name: plan.name.clone(),
            issuer: plan.issuer.clone(),
            audiences: plan.audiences.clone(),
            locations: plan
                .locations
                .iter()
                .map(control::TokenLocationMessage::from)
                .collect(),
            payload_header: forwarding.map_or_else(String::new, |one| one.header.clone()),
            pads_payload: forwarding.is_some_and(|one| one.is_padded),
            clock_skew_seconds: plan.clock_skew_seconds,
            key_set: plan.keys.key_set.as_deref().map(str::to_owned),
            keys_as_of_millis: plan.keys.as_of.get(),
            keys_have_failed: plan.keys.has_failed,
            key_source: plan.keys.source.clone(),
        }
    }
}

impl From<control::JwtProviderMessage> for JwtProviderPlan {
    fn from(message: control::JwtProviderMessage) -> Self {
        Self {
            name: message.name,
            issuer: message.issuer,
            audiences: message.audiences,
            // Skip unknown location types from newer versions. Tokens in such locations are not found, so the requests
            // are rejected.
            locations: message
                .locations
                .into_iter()
                .filter_map(token_location)
                .collect(),
            forwarding: (!message.payload_header.is_empty()).then_some(PayloadForwarding {
                header: message.payload_header,
                is_padded: message.pads_payload,
            }),
            clock_skew_seconds: message.clock_skew_seconds,
            keys: ProviderKeysPlan {
                key_set: message.key_set.map(Into::into),
                as_of: UnixMillis(message.keys_as_of_millis),
                has_failed: message.keys_have_failed,
                source: message.key_source,
            },
        }
    }
}

impl From<&TokenLocation> for control::TokenLocationMessage {
    fn from(location: &TokenLocation) -> Self {
        let mut message = Self::default();
        match location {
            TokenLocation::Header {
                name,
                prefix,
                forwards,
            } => {
                message.header = Some(name.clone());
                message.prefix.clone_from(prefix);
                message.forwards = *forwards;
            }
            TokenLocation::Query(name) => message.query = Some(name.clone()),
            TokenLocation::Cookie(name) => message.cookie = Some(name.clone()),
        }
        message
    }
}

pub(super) fn token_location(message: control::TokenLocationMessage) -> Option<TokenLocation> {
    match (message.header, message.query, message.cookie) {
        (Some(name), ..) => Some(TokenLocation::Header {
            name,
            prefix: message.prefix,
            forwards: message.forwards,
        }),
        (_, Some(name), _) => Some(TokenLocation::Query(name)),
        (.., Some(name)) => Some(TokenLocation::Cookie(name)),
        (None, None, None) => None,
    }
}
