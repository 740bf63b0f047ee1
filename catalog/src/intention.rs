//! Intentions, which control whether one service may connect to another.
//!
//! [`decide`] selects the `service-intentions` entry and source that apply to a pair of services, and authorizes the
//! connection. The caller supplies the entries; `StateReader::intention_decision` reads them from the state and
//! traces the read. Individual requests are not evaluated here. A source with permissions allows a whole connection only
//! if its port is known (see [`decide_at_port`]).
//!
//! All names are service keys (see [`ServiceName`]). The source `*` allows only callers in its own namespace. Unlike in
//! Consul, an entry that restricts all callers in its own namespace also denies callers from other namespaces, unless
//! they match another source. This prevents a new namespace from bypassing a `* deny` rule.
//!
//! See the Consul docs, "Intentions" and "Precedence and match order".

mod connections;
#[cfg(test)]
mod namespace_tests;
pub(crate) mod older_agents;
#[cfg(test)]
mod port_tests;
pub mod requests;
pub mod token;

use std::sync::Arc;

use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::config_entry::intentions::{
    IntentionPermission, IntentionSource, JwtRequirement, ServiceIntentionsEntry, precedence,
};
pub use crate::config_entry::namespaces::is_wildcard;
use crate::config_entry::{ConfigEntryBody, ParsedConfigEntry};

/// Source or destination wildcard that matches all services in a namespace. Without a namespace prefix, it matches the
/// services in `default`.
pub const ANY_SERVICE: &str = "*";
/// Wildcard for all services of all namespaces.
pub const EVERY_SERVICE: &str = "*/*";

/// Prefix of the KV keys that mark a service name as an alias for a port of another service.
///
/// Each key has the form `NAME@WRITER`, and its value is the key of the other service. The Kubernetes controllers write
/// these keys. Proxies do not read them, because agents obtain the same information from pod records.
pub const PORT_NAME_KEYS: &str = "weft/kubernetes/ports/";

/// The entries that apply to a destination, in the order of [`entry_names`].
pub type IntentionEntries<'a> = [Option<&'a ParsedConfigEntry>; 3];

/// Returns the names of the entries that apply to a destination: the exact name, the namespace wildcard, and the global
/// wildcard.
#[must_use]
pub fn entry_names(destination: &str) -> [String; 3] {
    let of_namespace = ServiceName::parse(destination).sibling(ANY_SERVICE).key();
    [destination, &of_namespace, EVERY_SERVICE].map(str::to_owned)
}

/// Returns `true` if the source name and peer match the caller. Names are compared case-insensitively.
fn source_matches(source: &str, peer: &str, caller: CallingService<'_>) -> bool {
    peer.eq_ignore_ascii_case(caller.peer)
        && ServiceName::parse(source).covers(ServiceName::parse(caller.service))
}

/// The `Meta` key and value that enable audit mode for an entry.
const AUDIT_MODE: (&str, &str) = ("weft-mode", "audit");

/// Returns `true` if the entry enables audit mode, in which proxies record denials without enforcing them.
///
/// On a `service-intentions` entry, audit mode applies to that entry's intentions. On the `mesh` entry, it applies to
/// all intentions and to the default policy.
#[must_use]
pub fn is_in_audit_mode(entry: &ParsedConfigEntry) -> bool {
    let mode = entry.body.meta().get(AUDIT_MODE.0);
    mode.is_some_and(|mode| mode == AUDIT_MODE.1)
}

/// A calling service and the peered cluster that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallingService<'a> {
    /// Service key, compared case-insensitively.
    pub service: &'a str,
    /// Name of the peered cluster, or empty for the local cluster.
    pub peer: &'a str,
}

impl<'a> CallingService<'a> {
    /// Creates a caller in the local cluster.
    #[must_use]
    pub const fn local(service: &'a str) -> Self {
        Self { service, peer: "" }
    }

    /// Parses a caller from the label used in traffic observations: `service` or `service.peer-name.peer`.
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

impl DefaultPolicy {
    /// Returns whether the policy allows a call, and the reason ID.
    const fn decision(self) -> (bool, &'static str) {
        match self {
            Self::Allow => (true, "intention.default_allow"),
            Self::Deny => (false, "intention.default_deny"),
        }
    }
}

/// The action that an intention source applies to connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntentionAction<'a> {
    Allow,
    Deny,
    /// Each request or TCP connection is authorized separately. The first matching permission applies, or the default policy if no
    /// permission matches.
    Requests(&'a [IntentionPermission]),
}

/// A rule derived from one source of a `service-intentions` entry.
#[derive(Clone, Copy, Debug)]
pub struct IntentionRule<'a> {
    pub entry: &'a ParsedConfigEntry,
    pub source: &'a IntentionSource,
    /// True if this rule is the implicit denial of other namespaces derived from `source`, rather than the explicit
    /// rule in `source`.
    pub is_implied: bool,
    /// Precedence from 1 (lowest) to 9 (highest). The matching rule with the highest precedence wins.
    pub precedence: u32,
    /// The JSON Web Token that the entry requires for every request.
    pub token: Option<&'a JwtRequirement>,
}

impl<'a> IntentionRule<'a> {
    /// Returns the action that this rule applies to connections.
    #[must_use]
    pub fn action(&self) -> IntentionAction<'a> {
        if self.is_implied {
            return IntentionAction::Deny;
        }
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

    /// Returns `true` if the rule applies to `caller`. Names are compared case-insensitively.
    #[must_use]
    pub fn matches(&self, caller: CallingService<'_>) -> bool {
        source_matches(self.callers(), &self.source.peer, caller)
    }

    /// Returns the service key, possibly a wildcard, of the callers that this rule matches.
    #[must_use]
    pub fn callers(&self) -> &'a str {
        if self.is_implied {
            EVERY_SERVICE
        } else {
            &self.source.name
        }
    }

    /// Describes this rule for reporting. An implicit denial is reported as the source it was derived from, because
    /// that is what users see in the entry.
    fn matched(&self) -> MatchedIntention {
        MatchedIntention {
            source: self.source.name.clone(),
            destination: self.entry.name.clone(),
            precedence: self.precedence,
        }
    }
}

/// Result of an intention check for a connection or request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentionDecision {
    pub allowed: bool,
    /// Stable reason ID. One of:
    ///
    /// - `intention.allow` or `intention.deny`
    /// - `intention.permission_allow` or `intention.permission_deny`
    /// - `intention.l7`: the source has permissions that depend on requests, or on a port that is not known
    /// - `intention.jwt`: a JWT is required, but connections do not carry tokens
    /// - `intention.default_allow` or `intention.default_deny`
    /// - `intention.caller`: the caller's service name is empty
    pub reason: &'static str,
    /// The matching intention, or `None` if the default policy was applied.
    pub matched: Option<MatchedIntention>,
    /// Catalog index that the decision is based on. This is the index of the matching entry or, if no entry matched, of
    /// the last change that could have added a match.
    pub index: u64,
}

/// The intention that determined a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedIntention {
    /// Key of the source service. May be a wildcard.
    pub source: String,
    /// Key of the destination service. May be a wildcard.
    pub destination: String,
    /// Precedence from 1 (lowest) to 9 (highest).
    pub precedence: u32,
}

/// Returns the rules for a destination, highest precedence first. Entries that are not `service-intentions` are
/// ignored.
pub fn rules(entries: IntentionEntries<'_>) -> impl Iterator<Item = IntentionRule<'_>> {
    let entries = entries.into_iter().flatten();
    let mut rules: Vec<IntentionRule<'_>> = entries.flat_map(entry_rules).collect();
    // The sort is stable, so an explicit `*/*` source stays ahead of an implicit denial with the same precedence.
    rules.sort_by_key(|rule| std::cmp::Reverse(rule.precedence));
    rules.into_iter()
}

/// Returns a rule for each source of the entry, followed by the implicit denials derived from those sources.
fn entry_rules(entry: &ParsedConfigEntry) -> impl Iterator<Item = IntentionRule<'_>> {
    let body = intentions(entry);
    let sources = body.into_iter().flat_map(|body| &body.sources);
    let written = sources.map(move |source| IntentionRule {
        entry,
        source,
        is_implied: false,
        precedence: precedence(&source.name, &entry.name),
        token: body.and_then(|body| body.jwt.as_ref()),
    });
    let own_namespace = ServiceName::parse(&entry.name).sibling(ANY_SERVICE);
    let restrictions = written.clone().filter(move |rule| {
        rule.source.name.ends_with(ANY_SERVICE)
            && ServiceName::parse(&rule.source.name) == own_namespace
            && (rule.action() != IntentionAction::Allow || rule.token.is_some())
    });
    written.chain(restrictions.map(|rule| IntentionRule {
        is_implied: true,
        precedence: precedence(EVERY_SERVICE, &rule.entry.name),
        ..rule
    }))
}

/// Converts an entry in the `default` namespace for older versions that do not support namespaces.
///
/// Those versions reject all callers from other namespaces and cannot parse namespace wildcards. The converted entry
/// yields the same decisions for callers in `default`. Returns `None` if no part of the entry applies to callers in
/// `default`.
#[must_use]
pub fn without_namespaces(entry: &Arc<ParsedConfigEntry>) -> Option<Arc<ParsedConfigEntry>> {
    let is_in_default = |source: &IntentionSource| ServiceName::parse(&source.name).is_in_default();
    let Some(body) = intentions(entry).filter(|body| !body.sources.iter().all(is_in_default))
    else {
        return Some(entry.clone());
    };
    let is_shadowed = |source: &IntentionSource| {
        let mut others = body.sources.iter();
        others
            .any(|other| other.name == ANY_SERVICE && other.peer.eq_ignore_ascii_case(&source.peer))
    };
    // Edit the JSON directly instead of revalidating the entry, because a validation error would drop the entry's deny
    // rules.
    let mut json: serde_json::Value = serde_json::from_str(entry.json()).ok()?;
    let mut sources = body.sources.iter();
    let written = json["Sources"].as_array_mut()?;
    written.retain_mut(|written| {
        sources.next().is_some_and(|source| {
            let is_for_all = source.name == EVERY_SERVICE && !is_shadowed(source);
            if is_for_all {
                written["Name"] = ANY_SERVICE.into();
            }
            is_for_all || is_in_default(source)
        })
    });
    if written.is_empty() && body.jwt.is_none() {
        return None;
    }
    let row = v1::ConfigEntry {
        json: json.to_string(),
        ..entry.row()
    };
    ParsedConfigEntry::from_row(&row).ok().map(Arc::new)
}

/// Returns the body of a `service-intentions` entry, or `None` for other kinds.
#[must_use]
pub const fn intentions(entry: &ParsedConfigEntry) -> Option<&ServiceIntentionsEntry> {
    match &entry.body {
        ConfigEntryBody::Intentions(intentions) => Some(intentions),
        _ => None,
    }
}

/// Decides whether `caller` may open a connection to the destination that `entries` apply to.
///
/// The matching rule with the highest precedence wins. If no rule matches, `default` applies and the result's index is
/// `floor`, the index of the last change to `service-intentions` entries.
#[must_use]
pub fn decide(
    entries: IntentionEntries<'_>,
    caller: CallingService<'_>,
    default: DefaultPolicy,
    floor: u64,
) -> IntentionDecision {
    decide_at_port(entries, caller, None, default, floor)
}

/// Like [`decide`], for a connection to the application's `port`. If the port is not known, a source with permissions
/// is denied.
#[must_use]
pub fn decide_at_port(
    entries: IntentionEntries<'_>,
    caller: CallingService<'_>,
    port: Option<u16>,
    default: DefaultPolicy,
    floor: u64,
) -> IntentionDecision {
    // Deny callers with an empty name, which would otherwise match `*`.
    if caller.service.is_empty() {
        return IntentionDecision {
            allowed: false,
            reason: "intention.caller",
            matched: None,
            index: floor,
        };
    }
    let Some(rule) = rules(entries).find(|rule| rule.matches(caller)) else {
        let (allowed, reason) = default.decision();
        if let Some(token) = token::token_of_unmatched(entries).filter(|_| allowed) {
            return token.verdict(reason).without_token();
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
        IntentionAction::Requests(permissions) => connections::decide(permissions, port, default),
        IntentionAction::Allow => (true, "intention.allow"),
    };
    let (allowed, reason) = if allowed && rule.token.is_some_and(|token| !token.allow_missing) {
        (false, "intention.jwt")
    } else {
        (allowed, reason)
    };
    IntentionDecision {
        allowed,
        reason,
        matched: Some(rule.matched()),
        index: rule.entry.modify_index,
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

    /// Asserts the decision for a call. `entries` holds (destination, sources JSON) pairs, and each entry's index is
    /// its 1-based position.
    fn check(
        entries: &[(&str, &str)],
        caller: &str,
        destination: &str,
        default: DefaultPolicy,
        allowed: bool,
        reason: &str,
        index: u64,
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
            entry_names(destination).map(|name| of(&name)),
            CallingService::local(caller),
            default,
            99,
        );
        assert_eq!(
            (decision.allowed, decision.reason, decision.index),
            (allowed, reason, index),
            "{caller} -> {destination}"
        );
    }

    const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;
    const DENY_WEB: &str = r#"[{"Name":"web","Action":"deny"}]"#;
    const DENY_ALL: &str = r#"[{"Name":"*","Action":"deny"}]"#;
    const ALLOW_ALL: &str = r#"[{"Name":"*","Action":"allow"}]"#;

    #[test]
    fn rule_with_highest_precedence_wins() {
        use DefaultPolicy::{Allow, Deny};
        let both = r#"[{"Name":"*","Action":"deny"},{"Name":"web","Action":"allow"}]"#;
        check(&[], "web", "db", Allow, true, "intention.default_allow", 99);
        check(&[], "web", "db", Deny, false, "intention.default_deny", 99);
        check(
            &[("db", ALLOW_WEB)],
            "web",
            "db",
            Deny,
            true,
            "intention.allow",
            1,
        );
        check(
            &[("DB", ALLOW_WEB)],
            "WEB",
            "db",
            Deny,
            true,
            "intention.allow",
            1,
        );
        check(
            &[("db", ALLOW_WEB)],
            "api",
            "db",
            Deny,
            false,
            "intention.default_deny",
            99,
        );
        check(
            &[("db", ALLOW_WEB)],
            "web2",
            "db",
            Deny,
            false,
            "intention.default_deny",
            99,
        );
        check(
            &[("db", DENY_WEB)],
            "web",
            "db",
            Allow,
            false,
            "intention.deny",
            1,
        );
        // Precedence 9 overrides 8, 8 overrides 6, and 6 overrides 5.
        check(
            &[("db", both)],
            "web",
            "db",
            Deny,
            true,
            "intention.allow",
            1,
        );
        check(
            &[("db", both)],
            "api",
            "db",
            Allow,
            false,
            "intention.deny",
            1,
        );
        check(
            &[("db", DENY_ALL), ("*", ALLOW_WEB)],
            "web",
            "db",
            Allow,
            false,
            "intention.deny",
            1,
        );
        check(
            &[("db", ALLOW_WEB), ("*", DENY_ALL)],
            "web",
            "db",
            Deny,
            true,
            "intention.allow",
            1,
        );
        check(
            &[("db", ALLOW_WEB), ("*", DENY_ALL)],
            "api",
            "db",
            Allow,
            false,
            "intention.deny",
            2,
        );
        let any = r#"[{"Name":"*","Action":"deny"},{"Name":"web","Action":"allow"}]"#;
        check(&[("*", any)], "web", "db", Deny, true, "intention.allow", 1);
        check(
            &[("*", any)],
            "api",
            "db",
            Allow,
            false,
            "intention.deny",
            1,
        );
        check(
            &[("*", ALLOW_ALL)],
            "",
            "db",
            Allow,
            false,
            "intention.caller",
            99,
        );
    }

    #[test]
    fn intention_with_permissions_or_jwt_denies_tcp_connection() {
        let l7 = r#"[{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"PathPrefix":"/"}}]},{"Name":"*","Action":"allow"}]"#;
        check(
            &[("db", l7)],
            "web",
            "db",
            DefaultPolicy::Allow,
            false,
            "intention.l7",
            1,
        );
        check(
            &[("db", l7)],
            "api",
            "db",
            DefaultPolicy::Deny,
            true,
            "intention.allow",
            1,
        );
        let json = r#"{"Kind":"service-intentions","Name":"db","JWT":{"Providers":[{"Name":"okta"}]},"Sources":[{"Name":"web","Action":"allow"}]}"#;
        let entry = ParsedConfigEntry::parse(&serde_json::from_str(json).unwrap()).unwrap();
        let decision = decide(
            [Some(&entry), None, None],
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
    fn port_alias_inherits_service_intentions_unless_overridden() {
        let mut catalog = crate::Catalog::default();
        let write = |catalog: &mut crate::Catalog, source: &str, name: &str, action: &str| {
            let sources = serde_json::json!([{"Name": source, "Action": action}]);
            catalog.write_config_entry(
                &serde_json::json!({"Kind": "service-intentions", "Name": name, "Sources": sources}),
            );
        };
        let reason = |catalog: &mut crate::Catalog, destination: &str| {
            let (state, _) = catalog.publish();
            let trace = crate::ReadTrace::off();
            let caller = CallingService::local("reports");
            let reader = state.read(&trace);
            let decision = reader.intention_decision(caller, destination, DefaultPolicy::Deny);
            decision.rows.reason
        };
        write(&mut catalog, "*", "*", "allow");
        write(&mut catalog, "reports", "store", "deny");
        catalog.apply_accepted(v1::stamped::Command::Kv(v1::KvCommand {
            verb: v1::KvVerb::Set.into(),
            entry: Some(v1::KvEntry {
                key: format!("{PORT_NAME_KEYS}store-data@k").into(),
                value: "store".into(),
                ..v1::KvEntry::default()
            }),
            ..v1::KvCommand::default()
        }));
        assert_eq!(reason(&mut catalog, "Store-Data"), "intention.deny");
        assert_eq!(reason(&mut catalog, "store-d"), "intention.allow");
        write(&mut catalog, "reports", "store-data", "allow");
        assert_eq!(reason(&mut catalog, "store-data"), "intention.allow");
    }

    #[test]
    fn peer_service_is_distinct_from_local_service_with_same_name() {
        let peered = entry(
            "db",
            r#"[{"Name":"web","Peer":"east","Action":"allow"},{"Name":"*","Action":"deny"}]"#,
            1,
        );
        let decide_for = |service, peer| {
            decide(
                [Some(&peered), None, None],
                CallingService { service, peer },
                DefaultPolicy::Allow,
                0,
            )
        };
        assert!(decide_for("web", "east").allowed);
        assert_eq!(decide_for("web", "").reason, "intention.deny");
        // `*` without a peer only matches services of this cluster.
        assert_eq!(decide_for("api", "east").reason, "intention.default_allow");
        let matched = decide_for("web", "").matched.unwrap();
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
