//! What the control plane sends about the issuers of tokens: plain data that can be compared and stored.
//!
//! Source: Consul docs, "JWT provider".

use std::sync::Arc;

use weft_proto::ids::UnixMillis;

use crate::control;

/// A `jwt-provider` config entry with its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtProviderPlan {
    /// Name of the config entry, by which requirements refer to it.
    pub name: String,
    /// The issuer that tokens must name; empty: any.
    pub issuer: String,
    /// A token must be for one of them; empty: any.
    pub audiences: Vec<String>,
    /// Where requests can have a token.
    pub locations: Vec<TokenLocation>,
    /// Sends the claims of verified tokens to the application.
    pub forwarding: Option<PayloadForwarding>,
    /// Accepted difference between the clocks of the issuer and of this machine.
    pub clock_skew_seconds: u32,
    pub keys: ProviderKeysPlan,
}

/// A place in a request where a token can be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenLocation {
    Header {
        name: String,
        /// Precedes the token in the header's value, as in `Bearer …`; may be empty.
        prefix: String,
        /// Whether the application receives the header.
        forwards: bool,
    },
    /// A query parameter, by name.
    Query(String),
    /// A cookie, by name.
    Cookie(String),
}

/// How the claims of a token are sent to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayloadForwarding {
    /// Header for the token's payload, in base64url. Clients cannot send this header.
    pub header: String,
    /// Whether the text is padded with `=`.
    pub is_padded: bool,
}

/// The keys of an issuer, as far as the agent knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderKeysPlan {
    /// Where the keys are from: a URL, a path, or empty for keys in the config entry.
    pub source: String,
    /// A JSON Web Key Set; `None`: not known.
    pub key_set: Option<Arc<str>>,
    /// The issuer had these keys, and no others, at this time. The largest value: they never change.
    pub as_of: UnixMillis,
    /// Whether they are not known although the agent has tried to fetch them.
    pub has_failed: bool,
}

impl JwtProviderPlan {
    /// Where a token is if the config entry does not say it (RFC 6750 §2.1, §2.3).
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
            // An unknown place of a later version has no token: requests are refused.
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
