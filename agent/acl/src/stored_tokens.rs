//! On-disk format of a client agent's token cache, which lets the agent keep authorizing requests after a restart while
//! the servers are unreachable.
//!
//! The file contains only hashes of secrets, and stores each large policy once. The resolver decides whether a stored
//! token is still valid, as it does for any cache entry.

use std::collections::HashMap;
use std::sync::Arc;

use prost::Message;
use weft_catalog::acl::{Authorizer as _, TokenAuthorizer};
use weft_proto::v1;

use crate::cache::TokenKey;

#[derive(Clone, PartialEq, Message)]
struct StoredTokens {
    /// Deduplicated rule sets. Only the `rules` field of each source is populated.
    #[prost(message, repeated, tag = "1")]
    rules: Vec<v1::AclRuleSource>,
    #[prost(message, repeated, tag = "2")]
    tokens: Vec<StoredToken>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredToken {
    /// Hash of the token secret. Empty for the anonymous token.
    #[prost(bytes = "vec", tag = "1")]
    secret_hash: Vec<u8>,
    /// The token, with the rules removed from its sources.
    #[prost(message, optional, tag = "2")]
    token: Option<v1::AclResolvedToken>,
    /// For each of the token's sources, the index of its rule set in [`StoredTokens::rules`].
    #[prost(uint64, repeated, tag = "3")]
    rules: Vec<u64>,
}

pub(crate) fn encode(tokens: &[(TokenKey, Arc<TokenAuthorizer>)]) -> Vec<u8> {
    let mut stored = StoredTokens::default();
    // Tokens share one allocation per large policy, so rule sets can be deduplicated by pointer.
    let mut places = HashMap::new();
    for (key, authorizer) in tokens {
        let mut token = authorizer.token().cloned().unwrap_or_default();
        token
            .sources
            .iter_mut()
            .for_each(|source| source.rules.clear());
        let rules = authorizer.sources().map(|(_, rules)| {
            *places.entry(rules.as_ptr()).or_insert_with(|| {
                stored.rules.push(v1::AclRuleSource {
                    rules: rules.to_vec(),
                    ..Default::default()
                });
                stored.rules.len() as u64 - 1
            })
        });
        let secret_hash = key.map(Vec::from).unwrap_or_default();
        let rules = rules.collect();
        stored.tokens.push(StoredToken {
            secret_hash,
            token: Some(token),
            rules,
        });
    }
    stored.encode_to_vec()
}

/// Decodes the tokens in a file. Yields nothing if the file is corrupt.
pub(crate) fn decode(
    content: &[u8],
) -> impl Iterator<Item = (TokenKey, v1::AclResolvedToken)> + use<> {
    let StoredTokens { rules, tokens } = StoredTokens::decode(content).unwrap_or_default();
    tokens.into_iter().filter_map(move |stored| {
        let key = if stored.secret_hash.is_empty() {
            None
        } else {
            Some(stored.secret_hash.try_into().ok()?)
        };
        let mut token = stored
            .token
            .filter(|token| token.sources.len() == stored.rules.len())?;
        for (source, at) in token.sources.iter_mut().zip(stored.rules) {
            source
                .rules
                .clone_from(&rules.get(usize::try_from(at).ok()?)?.rules);
        }
        Some((key, token))
    })
}

#[cfg(test)]
mod tests {
    use weft_catalog::acl::{AclDefaults, PolicyPool};

    use super::*;

    #[test]
    fn tokens_round_trip_and_shared_policy_is_stored_once() {
        let rule = |n| v1::AclRule {
            label: format!("service-{n}"),
            ..Default::default()
        };
        let token = v1::AclResolvedToken {
            sources: vec![v1::AclRuleSource {
                rules: (0..1_000).map(rule).collect(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let pool = PolicyPool::default();
        let defaults = AclDefaults {
            allow: false,
            key_list_policy: false,
        };
        let tokens = [None, Some([7; 32])].map(|key| {
            (
                key,
                Arc::new(TokenAuthorizer::sharing(token.clone(), defaults, &pool)),
            )
        });
        let content = encode(&tokens);
        assert!(content.len() < token.encoded_len() + 100);
        assert_eq!(
            Vec::from_iter(decode(&content)),
            [(None, token.clone()), (Some([7; 32]), token)]
        );
        assert_eq!(decode(&content[..100]).count(), 0);
    }
}
