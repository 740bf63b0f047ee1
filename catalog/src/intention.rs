//! Intentions: decides whether one service may connect to another.
//!
//! Owns: which `service-intentions` entry and source apply to a pair of services, and the resulting decision for a
//! connection ([`decide`]).
//! Never: reads entries from the state by itself ([`StateReader::intention_decision`] does that and traces it); decides
//! about requests: a source with permissions never allows a whole connection ([`IntentionRule::action`]).
//! Source: Consul docs, "Intentions", "Precedence and match order".

pub mod requests;
pub mod token;

use std::sync::Arc;

use crate::config_entry::intentions::{
    IntentionPermission, IntentionSource, JwtRequirement, ServiceIntentionsEntry, precedence,
};
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys;
use crate::read::{IndexedResult, StateReader};

/// Wildcard for all services, as a source or destination.
pub const ANY_SERVICE: &str = "*";

/// Key and value in the `Meta` of an entry that turn audit mode on.
const AUDIT_MODE: (&str, &str) = ("weft-mode", "audit");

/// Whether audit mode is on: proxies only record what the intentions of a `service-intentions` entry deny. The `mesh`
/// entry turns it on for all intentions, and for the default policy.
#[must_use]
pub fn is_in_audit_mode(entry: &ParsedConfigEntry) -> bool {
    let mode = entry.body.meta().get(AUDIT_MODE.0);
    mode.is_some_and(|mode| mode == AUDIT_MODE.1)
}

/// The calling service, and the peered cluster that it belongs to (empty: the local cluster).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallingService<'a> {
    /// Name of the service; case does not matter.
    pub service: &'a str,
    /// Name of the peered cluster.
    pub peer: &'a str,
}

impl<'a> CallingService<'a> {
    /// A service of the local cluster.
    #[must_use]
    pub const fn local(service: &'a str) -> Self {
        Self { service, peer: "" }
    }

    /// The caller by the name that observations give it: `service`, or `service.peer-name.peer`.
    #[must_use]
    pub fn from_label(label: &'a str) -> Self {
        let of_peer = label
            .strip_suffix(".peer")
            .and_then(|rest| rest.rsplit_once('.'));
        of_peer.map_or(Self::local(label), |(service, peer)| Self { service, peer })
    }
}

/// Decision for connections that no intention matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultPolicy {
    Allow,
    Deny,
}

/// What a source allows for connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntentionAction<'a> {
    Allow,
    Deny,
    /// Depends on the request: the first matching permission decides, or the default policy if none matches.
    Requests(&'a [IntentionPermission]),
}

/// One source of an entry, as it applies to a destination.
#[derive(Clone, Copy, Debug)]
pub struct IntentionRule<'a> {
    pub entry: &'a ParsedConfigEntry,
    pub source: &'a IntentionSource,
    /// 9, 8, 6 or 5; the rule with the highest precedence decides.
    pub precedence: u32,
    /// The JSON Web Token that the entry requires for every request.
    pub token: Option<&'a JwtRequirement>,
}

impl<'a> IntentionRule<'a> {
    /// What the rule allows.
    #[must_use]
    pub fn action(&self) -> IntentionAction<'a> {
        if !self.source.permissions.is_empty() {
            return IntentionAction::Requests(&self.source.permissions);
        }
        // Entries are validated when they are written; any value other than "allow" counts as a denial.
        if self.source.action == "allow" {
            IntentionAction::Allow
        } else {
            IntentionAction::Deny
        }
    }

    /// Whether the rule applies to this caller. The case of names does not matter.
    #[must_use]
    pub fn matches(&self, caller: CallingService<'_>) -> bool {
        let peer = keys::fold(&self.source.peer) == keys::fold(caller.peer);
        peer && (self.source.name == ANY_SERVICE
            || keys::fold(&self.source.name) == keys::fold(caller.service))
    }
}

/// Result of an intention check for a connection or request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentionDecision {
    pub allowed: bool,
    /// Stable reason id: `intention.allow`, `intention.deny`, `intention.l7` (permissions for requests do not allow
    /// connections), `intention.jwt` (a token is required, and a connection has none), `intention.default_allow`,
    /// `intention.default_deny`, `intention.caller` (the caller has no name).
    pub reason: &'static str,
    /// The intention that decided; `None` if the default policy did.
    pub matched: Option<MatchedIntention>,
    /// Catalog index of the data behind the decision: of the deciding entry, or of the last change that could have
    /// added one.
    pub index: u64,
}

/// The intention that decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedIntention {
    /// As written; may be `*`.
    pub source: String,
    /// As written; may be `*`.
    pub destination: String,
    /// 9, 8, 6 or 5.
    pub precedence: u32,
}

/// The rules for a destination, highest precedence first. `exact` is the destination's own entry, `any` the entry for
/// all services. Entries of other kinds are ignored.
pub fn rules<'a>(
    exact: Option<&'a ParsedConfigEntry>,
    any: Option<&'a ParsedConfigEntry>,
) -> impl Iterator<Item = IntentionRule<'a>> {
    let mut rules: Vec<IntentionRule<'a>> = [exact, any]
        .into_iter()
        .flatten()
        .flat_map(entry_rules)
        .collect();
    // The sort is stable: rules of equal precedence keep the order in which they were written.
    rules.sort_by_key(|rule| std::cmp::Reverse(rule.precedence));
    rules.into_iter()
}

fn entry_rules(entry: &ParsedConfigEntry) -> Vec<IntentionRule<'_>> {
    let Some(intentions) = intentions(entry) else {
        return Vec::new();
    };
    let rule = |source| IntentionRule {
        entry,
        source,
        precedence: precedence(&source.name, &entry.name),
        token: intentions.jwt.as_ref(),
    };
    intentions.sources.iter().map(rule).collect()
}

/// The content of a `service-intentions` entry; `None` for other kinds.
#[must_use]
pub const fn intentions(entry: &ParsedConfigEntry) -> Option<&ServiceIntentionsEntry> {
    match &entry.body {
        ConfigEntryBody::Intentions(intentions) => Some(intentions),
        _ => None,
    }
}

/// Decides whether `caller` may open a connection to the destination of the entries `exact` and `any`. The matching
/// rule with the highest precedence decides, or `default` if there is none. In that case the result has the index
/// `floor`: the last change of entries of this kind.
#[must_use]
pub fn decide(
    (exact, any): (Option<&ParsedConfigEntry>, Option<&ParsedConfigEntry>),
    caller: CallingService<'_>,
    default: DefaultPolicy,
    floor: u64,
) -> IntentionDecision {
    // A caller without a name would match `*`.
    if caller.service.is_empty() {
        return IntentionDecision {
            allowed: false,
            reason: "intention.caller",
            matched: None,
            index: floor,
        };
    }
    let Some(rule) = rules(exact, any).find(|rule| rule.matches(caller)) else {
        let (allowed, reason) = match default {
            DefaultPolicy::Allow => (true, "intention.default_allow"),
            DefaultPolicy::Deny => (false, "intention.default_deny"),
        };
        if let Some(token) = token::token_of_unmatched(exact, any).filter(|_| allowed) {
            return token.verdict((allowed, reason)).without_token();
        }
        return IntentionDecision {
            allowed,
            reason,
            matched: None,
            index: floor,
        };
    };
    let (allowed, reason) = match rule.action() {
        IntentionAction::Deny => (false, "intention.deny"),
        IntentionAction::Requests(_) => (false, "intention.l7"),
        IntentionAction::Allow if rule.token.is_some() => (false, "intention.jwt"),
        IntentionAction::Allow => (true, "intention.allow"),
    };
    IntentionDecision {
        allowed,
        reason,
        matched: Some(MatchedIntention {
            source: rule.source.name.clone(),
            destination: rule.entry.name.clone(),
            precedence: rule.precedence,
        }),
        index: rule.entry.modify_index,
    }
}

impl<'a> StateReader<'a> {
    /// The entries that apply to a destination: its own, and the one for all services. Scope: both entries, whether
    /// they exist or not.
    #[must_use]
    pub fn intentions_of(
        &self,
        destination: &str,
    ) -> IndexedResult<[Option<&'a Arc<ParsedConfigEntry>>; 2]> {
        let exact = self.config_entry(Kind::ServiceIntentions, destination);
        let any = self.config_entry(Kind::ServiceIntentions, ANY_SERVICE);
        self.answer(
            exact.index.get().max(any.index.get()),
            [exact.rows, any.rows],
        )
    }

    /// Runs [`decide`] with the entries of this state.
    #[must_use]
    pub fn intention_decision(
        &self,
        caller: CallingService<'_>,
        destination: &str,
        default: DefaultPolicy,
    ) -> IndexedResult<IntentionDecision> {
        let found = self.intentions_of(destination);
        let [exact, any] = found.rows.map(|entry| entry.map(|entry| &**entry));
        let decision = decide((exact, any), caller, default, found.index.get());
        self.answer(found.index.get(), decision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, sources: &str, index: u64) -> ParsedConfigEntry {
        let json =
            format!(r#"{{"Kind":"service-intentions","Name":"{name}","Sources":{sources}}}"#);
        ParsedConfigEntry::parse(&serde_json::from_str(&json).unwrap())
            .unwrap()
            .at(index, index)
    }

    /// `entries`: (destination, source, action); the index of an entry is its position.
    fn check(
        entries: &[(&str, &str)],
        caller: &str,
        destination: &str,
        default: DefaultPolicy,
        expected: (bool, &str, u64),
    ) {
        let entries: Vec<ParsedConfigEntry> = entries
            .iter()
            .enumerate()
            .map(|(at, (name, sources))| entry(name, sources, at as u64 + 1))
            .collect();
        let of = |name: &str| {
            entries
                .iter()
                .find(|entry| entry.name.eq_ignore_ascii_case(name))
        };
        let decision = decide(
            (of(destination), of("*")),
            CallingService::local(caller),
            default,
            99,
        );
        assert_eq!(
            (decision.allowed, decision.reason, decision.index),
            expected,
            "{caller} -> {destination}"
        );
    }

    const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;
    const DENY_WEB: &str = r#"[{"Name":"web","Action":"deny"}]"#;
    const DENY_ALL: &str = r#"[{"Name":"*","Action":"deny"}]"#;
    const ALLOW_ALL: &str = r#"[{"Name":"*","Action":"allow"}]"#;

    #[test]
    fn the_highest_precedence_decides_alone() {
        use DefaultPolicy::{Allow, Deny};
        let both = r#"[{"Name":"*","Action":"deny"},{"Name":"web","Action":"allow"}]"#;
        check(
            &[],
            "web",
            "db",
            Allow,
            (true, "intention.default_allow", 99),
        );
        check(
            &[],
            "web",
            "db",
            Deny,
            (false, "intention.default_deny", 99),
        );
        check(
            &[("db", ALLOW_WEB)],
            "web",
            "db",
            Deny,
            (true, "intention.allow", 1),
        );
        check(
            &[("DB", ALLOW_WEB)],
            "WEB",
            "db",
            Deny,
            (true, "intention.allow", 1),
        );
        check(
            &[("db", ALLOW_WEB)],
            "api",
            "db",
            Deny,
            (false, "intention.default_deny", 99),
        );
        check(
            &[("db", ALLOW_WEB)],
            "web2",
            "db",
            Deny,
            (false, "intention.default_deny", 99),
        );
        check(
            &[("db", DENY_WEB)],
            "web",
            "db",
            Allow,
            (false, "intention.deny", 1),
        );
        // Precedence 9 before 8, and 8 before 6, and 6 before 5.
        check(
            &[("db", both)],
            "web",
            "db",
            Deny,
            (true, "intention.allow", 1),
        );
        check(
            &[("db", both)],
            "api",
            "db",
            Allow,
            (false, "intention.deny", 1),
        );
        check(
            &[("db", DENY_ALL), ("*", ALLOW_WEB)],
            "web",
            "db",
            Allow,
            (false, "intention.deny", 1),
        );
        check(
            &[("db", ALLOW_WEB), ("*", DENY_ALL)],
            "web",
            "db",
            Deny,
            (true, "intention.allow", 1),
        );
        check(
            &[("db", ALLOW_WEB), ("*", DENY_ALL)],
            "api",
            "db",
            Allow,
            (false, "intention.deny", 2),
        );
        let any = r#"[{"Name":"*","Action":"deny"},{"Name":"web","Action":"allow"}]"#;
        check(
            &[("*", any)],
            "web",
            "db",
            Deny,
            (true, "intention.allow", 1),
        );
        check(
            &[("*", any)],
            "api",
            "db",
            Allow,
            (false, "intention.deny", 1),
        );
        check(
            &[("*", ALLOW_ALL)],
            "",
            "db",
            Allow,
            (false, "intention.caller", 99),
        );
    }

    #[test]
    fn an_intention_with_permissions_allows_no_tcp_connection() {
        let l7 = r#"[{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"PathPrefix":"/"}}]},{"Name":"*","Action":"allow"}]"#;
        check(
            &[("db", l7)],
            "web",
            "db",
            DefaultPolicy::Allow,
            (false, "intention.l7", 1),
        );
        check(
            &[("db", l7)],
            "api",
            "db",
            DefaultPolicy::Deny,
            (true, "intention.allow", 1),
        );
        let json = r#"{"Kind":"service-intentions","Name":"db","JWT":{"Providers":[{"Name":"okta"}]},"Sources":[{"Name":"web","Action":"allow"}]}"#;
        let entry = ParsedConfigEntry::parse(&serde_json::from_str(json).unwrap()).unwrap();
        let decision = decide(
            (Some(&entry), None),
            CallingService::local("web"),
            DefaultPolicy::Allow,
            0,
        );
        assert_eq!(
            (decision.allowed, decision.reason),
            (false, "intention.jwt")
        );
    }

    #[test]
    fn a_peers_service_is_not_ours_of_the_same_name() {
        let peered = entry(
            "db",
            r#"[{"Name":"web","Peer":"east","Action":"allow"},{"Name":"*","Action":"deny"}]"#,
            1,
        );
        let ask = |service, peer| {
            decide(
                (Some(&peered), None),
                CallingService { service, peer },
                DefaultPolicy::Allow,
                0,
            )
        };
        assert!(ask("web", "east").allowed);
        assert_eq!(ask("web", "").reason, "intention.deny");
        // `*` without a peer only matches services of this cluster.
        assert_eq!(ask("api", "east").reason, "intention.default_allow");
        let matched = ask("web", "").matched.unwrap();
        assert_eq!(
            (
                matched.source.as_str(),
                matched.destination.as_str(),
                matched.precedence
            ),
            ("*", "db", 8)
        );
    }
}
