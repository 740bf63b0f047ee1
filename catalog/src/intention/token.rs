//! JSON Web Tokens in intentions: which of them a request needs, and which claims they must have.
//!
//! `JWT` of an entry applies to all its sources, and `JWT` of a permission to the requests that the permission allows; if
//! there are both, a request needs both. Unlike in Consul, that does not depend on the default policy: a request that is
//! allowed only by default needs the token of the entry too.
//!
//! Owns: these rules, and the comparison of claims.
//! Never: verifies a token, or knows where it is in a request.
//! Source: Consul docs, "Service intentions", `JWT`.

use serde_json::Value;

use super::{ANY_SERVICE, IntentionDecision, IntentionEntries, MatchedIntention, intentions};
use crate::config_entry::intentions::{JwtClaim, JwtRequirement, precedence};

/// A decision about a request that may depend on its tokens.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestVerdict<'a> {
    /// The decision about a request that satisfies all of `tokens`.
    pub decision: IntentionDecision,
    /// What the request must satisfy. Empty: the decision does not depend on tokens.
    pub tokens: Vec<&'a JwtRequirement>,
}

impl<'a> RequestVerdict<'a> {
    /// `index`: catalog index of the data behind the decision. A denied request needs no tokens.
    pub(super) fn of(
        (allowed, reason): (bool, &'static str),
        matched: Option<&MatchedIntention>,
        index: u64,
        tokens: [Option<&'a JwtRequirement>; 2],
    ) -> Self {
        let decision = IntentionDecision {
            allowed,
            reason,
            matched: matched.cloned(),
            index,
        };
        let tokens = tokens.into_iter().flatten().filter(|_| allowed);
        Self {
            decision,
            tokens: tokens.collect(),
        }
    }

    /// The decision about a request without any token.
    #[must_use]
    pub fn without_token(self) -> IntentionDecision {
        if self.tokens.is_empty() {
            self.decision
        } else {
            IntentionDecision {
                allowed: false,
                reason: "intention.jwt",
                ..self.decision
            }
        }
    }
}

/// `JWT` of an entry, for callers that none of its sources matches.
#[derive(Clone, Debug)]
pub(super) struct EntryToken {
    requirement: JwtRequirement,
    matched: MatchedIntention,
    index: u64,
}

impl EntryToken {
    /// The verdict about a caller that the default policy allows.
    pub(super) fn verdict(&self, by_default: (bool, &'static str)) -> RequestVerdict<'_> {
        let tokens = [Some(&self.requirement), None];
        RequestVerdict::of(by_default, Some(&self.matched), self.index, tokens)
    }
}

/// What a caller needs that no source matches: `JWT` of the first of the entries that has one.
pub(super) fn token_of_unmatched(entries: IntentionEntries<'_>) -> Option<EntryToken> {
    let mut entries = entries.into_iter().flatten();
    entries.find_map(|entry| {
        Some(EntryToken {
            requirement: intentions(entry)?.jwt.clone()?,
            matched: MatchedIntention {
                source: ANY_SERVICE.to_owned(),
                destination: entry.name.clone(),
                precedence: precedence(ANY_SERVICE, &entry.name),
            },
            index: entry.modify_index,
        })
    })
}

/// The first of the `wanted` claims that the verified `claims` of a token do not have; `None`: they satisfy all.
#[must_use]
pub fn missing_claim<'a>(claims: &Value, wanted: &'a [JwtClaim]) -> Option<&'a JwtClaim> {
    wanted.iter().find(|claim| !has_claim(claims, claim))
}

/// Numbers and booleans are compared by their JSON text. One matching element of a list is enough.
fn has_claim(claims: &Value, wanted: &JwtClaim) -> bool {
    let mut path = wanted.path.iter();
    let found = path.try_fold(claims, |value, name| value.as_object()?.get(name));
    match found {
        Some(Value::Array(items)) => items.iter().any(|item| has_text(item, &wanted.value)),
        Some(value) => has_text(value, &wanted.value),
        None => false,
    }
}

fn has_text(value: &Value, wanted: &str) -> bool {
    match value {
        Value::String(text) => text == wanted,
        Value::Number(number) => number.to_string() == wanted,
        Value::Bool(boolean) => boolean.to_string() == wanted,
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config_entry::ParsedConfigEntry;
    use crate::intention::requests::RequestRules;
    use crate::intention::{CallingService, DefaultPolicy, decide};
    use crate::request_conditions::RequestAttributes;

    fn entry(name: &str, body: Value) -> ParsedConfigEntry {
        let mut entry = body;
        entry["Kind"] = "service-intentions".into();
        entry["Name"] = name.into();
        ParsedConfigEntry::parse(&entry).unwrap().at(7, 7)
    }

    fn of(provider: &str) -> Value {
        json!({"Providers": [{"Name": provider}]})
    }

    /// The reason for `path`, and the providers of the tokens that the request needs.
    fn ask(rules: &RequestRules, caller: &str, path: &str, default: DefaultPolicy) -> String {
        let request = RequestAttributes {
            method: "GET",
            path,
            query: "",
            field: &|_| Vec::new(),
        };
        let caller = CallingService::local(caller);
        let verdict = rules.evaluate(caller, &request, default, 9);
        let without = rules.decide(caller, &request, default, 9);
        let is_allowed = verdict.decision.allowed && verdict.tokens.is_empty();
        assert_eq!(without.allowed, is_allowed, "{path}");
        let providers = verdict.tokens.iter().flat_map(|token| &token.providers);
        let providers: Vec<&str> = providers.map(|provider| provider.name.as_str()).collect();
        format!("{} {}", verdict.decision.reason, providers.join("+"))
    }

    #[test]
    fn tokens_of_the_entry_and_of_the_deciding_permission_are_needed() {
        use DefaultPolicy::{Allow, Deny};
        let permissions = json!([
            {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/pay"}, "JWT": of("bank")},
            {"Action": "allow", "HTTP": {"PathPrefix": "/open"}},
        ]);
        let sources = json!([{"Name": "web", "Permissions": permissions}, {"Name": "batch", "Action": "allow"},
            {"Name": "old", "Action": "deny"}]);
        let plain = entry("db", json!({"Sources": sources}));
        let both = entry("db", json!({"Sources": sources, "JWT": of("corp")}));
        let of_all = entry("*", json!({"JWT": of("all")}));
        let own = RequestRules::new([Some(&both), Some(&of_all), None]);
        let plain = RequestRules::new([Some(&plain), None, None]);
        let wildcard = RequestRules::new([None, Some(&of_all), None]);
        for (rules, caller, path, default, expected) in [
            (
                &plain,
                "web",
                "/pay/1",
                Deny,
                "intention.permission_allow bank",
            ),
            (&plain, "web", "/open", Deny, "intention.permission_allow "),
            (&plain, "web", "/other", Allow, "intention.default_allow "),
            (&plain, "batch", "/pay", Deny, "intention.allow "),
            (
                &own,
                "web",
                "/pay/1",
                Deny,
                "intention.permission_allow corp+bank",
            ),
            (
                &own,
                "web",
                "/pay/1",
                Allow,
                "intention.permission_allow corp+bank",
            ),
            (
                &own,
                "web",
                "/open",
                Deny,
                "intention.permission_allow corp",
            ),
            (&own, "web", "/admin", Deny, "intention.permission_deny "),
            (&own, "web", "/other", Deny, "intention.default_deny "),
            (&own, "web", "/other", Allow, "intention.default_allow corp"),
            (&own, "batch", "/", Allow, "intention.allow corp"),
            (&own, "old", "/", Allow, "intention.deny "),
            // No source matches.
            (&own, "api", "/", Allow, "intention.default_allow corp"),
            (&own, "api", "/", Deny, "intention.default_deny "),
            (&wildcard, "api", "/", Allow, "intention.default_allow all"),
            (&wildcard, "", "/", Allow, "intention.caller "),
        ] {
            let found = ask(rules, caller, path, default);
            assert_eq!(found, expected, "{caller} {path} {default:?}");
        }
    }

    #[test]
    fn a_connection_has_no_token() {
        let any = entry("*", json!({"JWT": of("all")}));
        let caller = CallingService::local("web");
        let decide = |default| decide([None, Some(&any), None], caller, default, 9).reason;
        assert_eq!(decide(DefaultPolicy::Allow), "intention.jwt");
        assert_eq!(decide(DefaultPolicy::Deny), "intention.default_deny");
    }

    #[test]
    fn claims_are_compared_by_their_text() {
        let claims = json!({
            "role": "buyer", "roles": ["reader", 7, true, ["nested"]], "level": 3, "share": 0.5, "staff": false,
            "https://corp.example/team": "pay", "realm": {"groups": ["ops"]}, "none": null,
        });
        for (path, value, expected) in [
            (json!(["role"]), "buyer", true),
            (json!(["role"]), "Buyer", false),
            (json!(["role"]), "buy", false),
            (json!(["roles"]), "reader", true),
            (json!(["roles"]), "7", true),
            (json!(["roles"]), "true", true),
            (json!(["roles"]), "nested", false),
            (json!(["roles", "0"]), "reader", false),
            (json!(["level"]), "3", true),
            (json!(["level"]), "3.0", false),
            (json!(["share"]), "0.5", true),
            (json!(["staff"]), "false", true),
            (json!(["https://corp.example/team"]), "pay", true),
            (json!(["realm", "groups"]), "ops", true),
            (json!(["realm"]), "ops", false),
            (json!(["none"]), "null", false),
            (json!(["absent"]), "x", false),
        ] {
            let claim = json!({"Path": path, "Value": value});
            let jwt = json!({"Providers": [{"Name": "corp", "VerifyClaims": [claim]}]});
            let entry = entry("db", json!({ "JWT": jwt }));
            let wanted = &intentions(&entry).unwrap().jwt.as_ref().unwrap().providers[0];
            let missing = missing_claim(&claims, &wanted.verify_claims);
            assert_eq!(missing.is_none(), expected, "{claim}");
        }
    }
}
