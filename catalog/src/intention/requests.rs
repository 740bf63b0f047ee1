//! Evaluates intentions with L7 permissions, which authorize individual requests instead of whole connections.
//!
//! [`RequestRules`] holds the compiled rules for one destination and is evaluated for every request. The caller must
//! normalize the path first, and must verify the tokens listed in the resulting [`RequestVerdict`].
//!
//! See `Permissions` in the Consul docs, "Service intentions".

use super::token::{EntryToken, RequestVerdict, token_of_unmatched};
use super::{
    CallingService, DefaultPolicy, IntentionAction, IntentionDecision, IntentionEntries,
    IntentionRule, MatchedIntention, rules, source_matches,
};
use crate::config_entry::intentions::{IntentionPermission, JwtRequirement};
use crate::request_conditions::{HeaderMatcher, PathMatcher, RequestAttributes, allows_method};

/// The compiled intentions of one destination, highest precedence first.
#[derive(Clone, Debug, Default)]
pub struct RequestRules {
    rules: Vec<CompiledIntention>,
    /// JWT requirement for callers that match no rule.
    unmatched: Option<EntryToken>,
}

#[derive(Clone, Debug)]
struct CompiledIntention {
    source: String,
    peer: String,
    matched: MatchedIntention,
    index: u64,
    /// The entry-level `JWT` requirement.
    token: Option<JwtRequirement>,
    verdict: CompiledAction,
}

#[derive(Clone, Debug)]
enum CompiledAction {
    Allow,
    Deny,
    Permissions(Vec<PermissionMatcher>),
}

/// A compiled permission.
#[derive(Clone, Debug)]
struct PermissionMatcher {
    allows: bool,
    token: Option<JwtRequirement>,
    path: PathMatcher,
    methods: Vec<String>,
    fields: Vec<HeaderMatcher>,
}

impl RequestRules {
    /// Compiles the entries that apply to the destination.
    #[must_use]
    pub fn new(entries: IntentionEntries<'_>) -> Self {
        Self {
            rules: rules(entries).map(CompiledIntention::of).collect(),
            unmatched: token_of_unmatched(entries),
        }
    }

    /// Returns `true` if at least some requests from `caller` could be allowed, possibly only with a JWT.
    #[must_use]
    pub fn may_allow(&self, caller: CallingService<'_>, default: DefaultPolicy) -> bool {
        let by_default = default == DefaultPolicy::Allow;
        match self.rules.iter().find(|rule| rule.applies_to(caller)) {
            _ if caller.service.is_empty() => false,
            None => by_default,
            Some(rule) => match &rule.verdict {
                CompiledAction::Deny => false,
                CompiledAction::Allow => true,
                CompiledAction::Permissions(tests) => {
                    by_default || tests.iter().any(|test| test.allows)
                }
            },
        }
    }

    /// Authorizes a request from `caller` that carries no JWT. If a JWT is required, the request is denied with reason
    /// `intention.jwt`.
    #[must_use]
    pub fn decide(
        &self,
        caller: CallingService<'_>,
        request: &RequestAttributes<'_>,
        default: DefaultPolicy,
        floor: u64,
    ) -> IntentionDecision {
        self.evaluate(caller, request, default, floor)
            .without_token()
    }

    /// Authorizes a request from `caller` and determines which JWTs it requires.
    ///
    /// As with connections, only the matching source with the highest precedence is used. That source's first matching
    /// permission applies, or `default` if no permission matches.
    #[must_use]
    pub fn evaluate(
        &self,
        caller: CallingService<'_>,
        request: &RequestAttributes<'_>,
        default: DefaultPolicy,
        floor: u64,
    ) -> RequestVerdict<'_> {
        let (default_allows, default_reason) = match default {
            DefaultPolicy::Allow => (true, "intention.default_allow"),
            DefaultPolicy::Deny => (false, "intention.default_deny"),
        };
        if caller.service.is_empty() {
            return RequestVerdict::of(false, "intention.caller", None, floor, [None, None]);
        }
        let Some(rule) = self.rules.iter().find(|rule| rule.applies_to(caller)) else {
            return match &self.unmatched {
                Some(token) if default_allows => token.verdict(default_reason),
                _ => RequestVerdict::of(default_allows, default_reason, None, floor, [None, None]),
            };
        };
        let (allowed, reason, permission_token) = match &rule.verdict {
            CompiledAction::Deny => (false, "intention.deny", None),
            CompiledAction::Allow => (true, "intention.allow", None),
            CompiledAction::Permissions(tests) => {
                match tests.iter().find(|test| test.matches(request)) {
                    None => (default_allows, default_reason, None),
                    Some(test) if !test.allows => (false, "intention.permission_deny", None),
                    Some(test) => (true, "intention.permission_allow", test.token.as_ref()),
                }
            }
        };
        let tokens = [rule.token.as_ref(), permission_token];
        RequestVerdict::of(allowed, reason, Some(&rule.matched), rule.index, tokens)
    }
}

impl CompiledIntention {
    fn of(rule: IntentionRule<'_>) -> Self {
        Self {
            source: rule.callers().to_owned(),
            peer: rule.source.peer.clone(),
            matched: rule.matched(),
            index: rule.entry.modify_index,
            token: rule.token.cloned(),
            verdict: match rule.action() {
                IntentionAction::Allow => CompiledAction::Allow,
                IntentionAction::Deny => CompiledAction::Deny,
                IntentionAction::Requests(permissions) => CompiledAction::Permissions(
                    permissions.iter().map(PermissionMatcher::of).collect(),
                ),
            },
        }
    }

    fn applies_to(&self, caller: CallingService<'_>) -> bool {
        source_matches(&self.source, &self.peer, caller)
    }
}

impl PermissionMatcher {
    fn of(permission: &IntentionPermission) -> Self {
        let http = permission.http.clone().unwrap_or_default();
        Self {
            allows: permission.action == "allow",
            token: permission.jwt.clone(),
            path: PathMatcher::new(&http.path_exact, &http.path_prefix, &http.path_regex, false),
            fields: http.header.iter().map(HeaderMatcher::new).collect(),
            methods: http.methods,
        }
    }

    /// Returns `true` if the request matches this permission. Fails closed: a condition that cannot be evaluated
    /// matches a deny permission, but not an allow permission.
    fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        self.path.matches(request.path).unwrap_or(!self.allows)
            && allows_method(&self.methods, request.method)
            && self
                .fields
                .iter()
                .all(|field| field.matches(request, self.allows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_entry::ParsedConfigEntry;

    fn rules(sources: &str) -> RequestRules {
        let json = format!(r#"{{"Kind":"service-intentions","Name":"db","Sources":{sources}}}"#);
        let entry = ParsedConfigEntry::parse(&serde_json::from_str(&json).unwrap()).unwrap();
        RequestRules::new([Some(&entry.at(7, 7)), None, None])
    }

    /// Evaluates a request against `rules`. `fields` holds the request headers as `name=value` pairs separated by `|`.
    fn decide_request(
        rules: &RequestRules,
        caller: &str,
        line: &str,
        fields: &str,
    ) -> (bool, &'static str) {
        let (method, path) = line.split_once(' ').unwrap();
        let fields: Vec<(&str, &str)> = fields
            .split('|')
            .filter_map(|f| f.split_once('='))
            .collect();
        let field = |name: &str| {
            let same = fields
                .iter()
                .filter(|(other, _)| other.eq_ignore_ascii_case(name));
            same.map(|(_, value)| value.as_bytes()).collect()
        };
        let request = RequestAttributes {
            method,
            path,
            query: "",
            field: &field,
        };
        let decision = rules.decide(
            CallingService::local(caller),
            &request,
            DefaultPolicy::Deny,
            9,
        );
        (decision.allowed, decision.reason)
    }

    const ALLOWED: (bool, &str) = (true, "intention.permission_allow");
    const DENIED: (bool, &str) = (false, "intention.permission_deny");
    const DEFAULT: (bool, &str) = (false, "intention.default_deny");

    fn permission(action: &str, http: &str) -> String {
        format!(r#"[{{"Name":"web","Permissions":[{{"Action":"{action}","HTTP":{http}}}]}}]"#)
    }

    #[test]
    fn first_matching_permission_wins() {
        let rules = rules(
            r#"[{"Name":"web","Permissions":[
                {"Action":"deny","HTTP":{"PathPrefix":"/admin"}},
                {"Action":"allow","HTTP":{"PathExact":"/health"}},
                {"Action":"allow","HTTP":{"PathRegex":"/v[0-9]+/.*","Methods":["GET","HEAD"]}}]},
               {"Name":"*","Action":"allow"}]"#,
        );
        let cases = [
            ("web", "GET /admin", DENIED),
            ("web", "GET /administrator", DENIED),
            ("web", "GET /health", ALLOWED),
            ("web", "DELETE /health", ALLOWED),
            ("web", "GET /health/x", DEFAULT),
            ("web", "GET /v1/a", ALLOWED),
            ("WEB", "get /v12/", ALLOWED),
            ("web", "POST /v1/a", DEFAULT),
            ("web", "GET /x/v1/a", DEFAULT),
            ("api", "POST /admin", (true, "intention.allow")),
            ("", "GET /health", (false, "intention.caller")),
        ];
        for (caller, line, expected) in cases {
            assert_eq!(
                decide_request(&rules, caller, line, ""),
                expected,
                "{caller} {line}"
            );
            let may = rules.may_allow(CallingService::local(caller), DefaultPolicy::Deny);
            assert_eq!(may, !caller.is_empty(), "{caller}");
        }
        let only_denials = super::tests::rules(&permission("deny", r#"{"PathPrefix":"/"}"#));
        let may = |default| only_denials.may_allow(CallingService::local("web"), default);
        assert!(may(DefaultPolicy::Allow) && !may(DefaultPolicy::Deny));
    }

    #[test]
    fn header_matching_fails_closed_on_ambiguous_headers() {
        // Each case is (header condition, request headers, result for an allow permission, result for a deny
        // permission).
        type Decision = (bool, &'static str);
        let cases: &[(&str, &str, Decision, Decision)] = &[
            (r#""Present":true"#, "x=1", ALLOWED, DENIED),
            (r#""Present":true"#, "y=1", DEFAULT, DEFAULT),
            (r#""Present":true,"Invert":true"#, "y=1", ALLOWED, DENIED),
            (r#""Present":true,"Invert":true"#, "x=", DEFAULT, DEFAULT),
            (r#""Exact":"a""#, "X=a", ALLOWED, DENIED),
            (r#""Exact":"a""#, "x=A", DEFAULT, DEFAULT),
            (r#""Exact":"a","IgnoreCase":true"#, "x=A", ALLOWED, DENIED),
            (r#""Prefix":"ab""#, "x=abc", ALLOWED, DENIED),
            (r#""Suffix":"bc""#, "x=abc", ALLOWED, DENIED),
            (r#""Contains":"b""#, "x=abc", ALLOWED, DENIED),
            (r#""Regex":"[ab]+""#, "x=abba", ALLOWED, DENIED),
            (r#""Regex":"[ab]+""#, "x=abbac", DEFAULT, DEFAULT),
            // Repeated headers.
            (r#""Exact":"a""#, "x=a|x=b", DEFAULT, DENIED),
            (r#""Exact":"a""#, "x=b|x=a", DEFAULT, DENIED),
            (r#""Exact":"a""#, "x=a|x=a", DEFAULT, DENIED),
            (r#""Exact":"a, b""#, "x=a|x=b", DEFAULT, DENIED),
            (r#""Contains":"a""#, "x=a1|x=2a", ALLOWED, DENIED),
            // Inverted conditions.
            (r#""Exact":"a","Invert":true"#, "x=b", ALLOWED, DENIED),
            (r#""Exact":"a","Invert":true"#, "x=a", DEFAULT, DEFAULT),
            (r#""Exact":"a","Invert":true"#, "x=a|x=b", DEFAULT, DENIED),
            (r#""Exact":"a","Invert":true"#, "y=a", DEFAULT, DENIED),
        ];
        for (test, fields, allow, deny) in cases {
            let http = format!(r#"{{"Header":[{{"Name":"x",{test}}}]}}"#);
            let allowing = rules(&permission("allow", &http));
            let denying = rules(&permission("deny", &http));
            assert_eq!(
                decide_request(&allowing, "web", "GET /", fields),
                *allow,
                "allow {test} {fields}"
            );
            assert_eq!(
                decide_request(&denying, "web", "GET /", fields),
                *deny,
                "deny {test} {fields}"
            );
        }
    }
}
