//! Intentions: decides whether one service may connect to another.
//!
//! Owns: which `service-intentions` entry and source apply to a pair of services, and the resulting decision for a
//! connection ([`decide`]).
//! Never: reads entries from the state by itself ([`StateReader::intention_decision`] does that and traces it); decides
//! about requests: a source with permissions never allows a whole connection ([`IntentionRule::action`]).
//! Source: Consul docs, "Intentions", "Precedence and match order".
//!
//! All names are keys ([`ServiceName`]). The source `*` allows only its own namespace. Unlike in Consul, an entry that
//! restricts all callers of its own namespace also denies those of others, unless one of its sources matches them: a new
//! namespace must not open a service that `* deny` has closed.

#[cfg(test)]
mod namespace_tests;
pub mod requests;
pub mod token;

use std::sync::Arc;

use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::config_entry::intentions::{
    IntentionPermission, IntentionSource, JwtRequirement, ServiceIntentionsEntry, precedence,
};
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::read::{IndexedResult, StateReader};

/// Wildcard for all services of a namespace, as a source or destination. As a key it stands for those of `default`.
pub const ANY_SERVICE: &str = "*";
/// Wildcard for all services of all namespaces.
pub const EVERY_SERVICE: &str = "*/*";

/// Prefix of the keys that record which names stand for a port of another service: `NAME@WRITER` has the key of that service.
/// The controllers for Kubernetes write them. Proxies do not read them: their agents have the same fact in the records of pods.
pub const PORT_NAME_KEYS: &str = "weft/kubernetes/ports/";

/// The entries that apply to a destination, in the order of [`entry_names`].
pub type IntentionEntries<'a> = [Option<&'a ParsedConfigEntry>; 3];

/// Names of the entries that apply to a destination: its own, that of its namespace, and that of all namespaces.
#[must_use]
pub fn entry_names(destination: &str) -> [String; 3] {
    let of_namespace = ServiceName::parse(destination).sibling(ANY_SERVICE).key();
    [destination, &of_namespace, EVERY_SERVICE].map(str::to_owned)
}

/// Whether a source or destination stands for more than one service.
#[must_use]
pub fn is_wildcard(name: &str) -> bool {
    ServiceName::parse(name).name() == ANY_SERVICE
}

/// Whether a source, with its peer, applies to a caller. The case of names does not matter.
fn source_matches(source: &str, peer: &str, caller: CallingService<'_>) -> bool {
    peer.eq_ignore_ascii_case(caller.peer)
        && ServiceName::parse(source).covers(ServiceName::parse(caller.service))
}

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
    /// Key of the service; case does not matter.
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
    /// Whether this is the denial of other namespaces that follows from `source`, and not what `source` says itself.
    pub is_implied: bool,
    /// From 9 to 1; the rule with the highest precedence decides.
    pub precedence: u32,
    /// The JSON Web Token that the entry requires for every request.
    pub token: Option<&'a JwtRequirement>,
}

impl<'a> IntentionRule<'a> {
    /// What the rule allows.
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

    /// Whether the rule applies to this caller. The case of names does not matter.
    #[must_use]
    pub fn matches(&self, caller: CallingService<'_>) -> bool {
        source_matches(self.callers(), &self.source.peer, caller)
    }

    /// The key of the services to which the rule applies, unless one with a higher precedence does.
    #[must_use]
    pub fn callers(&self) -> &'a str {
        if self.is_implied {
            EVERY_SERVICE
        } else {
            &self.source.name
        }
    }

    /// An implied denial is shown as the source that it follows from, which is the one that users find in the entry.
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
    /// A key; may be a wildcard.
    pub source: String,
    /// A key; may be a wildcard.
    pub destination: String,
    /// From 9 to 1.
    pub precedence: u32,
}

/// The rules for a destination, highest precedence first. Entries of other kinds are ignored.
pub fn rules(entries: IntentionEntries<'_>) -> impl Iterator<Item = IntentionRule<'_>> {
    let entries = entries.into_iter().flatten();
    let mut rules: Vec<IntentionRule<'_>> = entries.flat_map(entry_rules).collect();
    // The sort is stable: rules of equal precedence keep their order, so a source `*/*` comes before an implied denial.
    rules.sort_by_key(|rule| std::cmp::Reverse(rule.precedence));
    rules.into_iter()
}

/// The sources of an entry, and then the denials that they imply.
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

/// An entry of `default` for a version without namespaces, which refuses all callers of other ones and cannot parse their
/// wildcards. It decides the same about callers in `default`. `None`: nothing of the entry is about them.
#[must_use]
pub fn without_namespaces(entry: &Arc<ParsedConfigEntry>) -> Option<Arc<ParsedConfigEntry>> {
    let is_in_default = |source: &IntentionSource| ServiceName::parse(&source.name).is_in_default();
    let Some(body) = intentions(entry).filter(|body| !body.sources.iter().all(is_in_default))
    else {
        return Some(entry.clone());
    };
    let is_hidden = |source: &IntentionSource| {
        let mut others = body.sources.iter();
        others
            .any(|other| other.name == ANY_SERVICE && other.peer.eq_ignore_ascii_case(&source.peer))
    };
    // The text is changed instead of validating the entry again: an error would make its denials vanish.
    let mut json: serde_json::Value = serde_json::from_str(entry.json()).ok()?;
    let mut sources = body.sources.iter();
    let written = json["Sources"].as_array_mut()?;
    written.retain_mut(|written| {
        sources.next().is_some_and(|source| {
            let is_for_all = source.name == EVERY_SERVICE && !is_hidden(source);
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

/// The content of a `service-intentions` entry; `None` for other kinds.
#[must_use]
pub const fn intentions(entry: &ParsedConfigEntry) -> Option<&ServiceIntentionsEntry> {
    match &entry.body {
        ConfigEntryBody::Intentions(intentions) => Some(intentions),
        _ => None,
    }
}

/// Decides whether `caller` may open a connection to the destination of `entries`. The matching
/// rule with the highest precedence decides, or `default` if there is none. In that case the result has the index
/// `floor`: the last change of entries of this kind.
#[must_use]
pub fn decide(
    entries: IntentionEntries<'_>,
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
    let Some(rule) = rules(entries).find(|rule| rule.matches(caller)) else {
        let (allowed, reason) = match default {
            DefaultPolicy::Allow => (true, "intention.default_allow"),
            DefaultPolicy::Deny => (false, "intention.default_deny"),
        };
        if let Some(token) = token::token_of_unmatched(entries).filter(|_| allowed) {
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
        matched: Some(rule.matched()),
        index: rule.entry.modify_index,
    }
}

impl<'a> StateReader<'a> {
    /// The service whose intentions apply in place of those of `destination`: that name stands for one of its ports, and has no
    /// intentions of its own. Scope: the entry of `destination` and, without one, its keys below [`PORT_NAME_KEYS`].
    #[must_use]
    pub fn intentions_inherited_from(&self, destination: &str) -> IndexedResult<Option<&'a str>> {
        let own = self.config_entry(Kind::ServiceIntentions, destination);
        if own.rows.is_some() {
            return self.answer(own.index.get(), None);
        }
        let prefix = format!("{PORT_NAME_KEYS}{}@", destination.to_ascii_lowercase());
        let keys = self.kv_list(prefix.as_bytes());
        let service = (keys.rows.first().copied()).and_then(|key| str::from_utf8(&key.value).ok());
        self.answer(own.index.get().max(keys.index.get()), service)
    }

    /// The entries that apply to a destination, in the order of [`entry_names`]. Scope: all three, whether they exist or
    /// not, and that of [`Self::intentions_inherited_from`].
    #[must_use]
    pub fn intentions_of(
        &self,
        destination: &str,
    ) -> IndexedResult<[Option<&'a Arc<ParsedConfigEntry>>; 3]> {
        let inherited = self.intentions_inherited_from(destination);
        let mut index = inherited.index.get();
        let entries = entry_names(inherited.rows.unwrap_or(destination)).map(|name| {
            let found = self.config_entry(Kind::ServiceIntentions, &name);
            index = found.index.get().max(index);
            found.rows
        });
        self.answer(index, entries)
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
        let entries = found.rows.map(|entry| entry.map(|entry| &**entry));
        let decision = decide(entries, caller, default, found.index.get());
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
            entry_names(destination).map(|name| of(&name)),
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
    fn a_port_has_the_intentions_of_its_service_until_it_has_its_own() {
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
        }));
        assert_eq!(reason(&mut catalog, "Store-Data"), "intention.deny");
        assert_eq!(reason(&mut catalog, "store-d"), "intention.allow");
        write(&mut catalog, "reports", "store-data", "allow");
        assert_eq!(reason(&mut catalog, "store-data"), "intention.allow");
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
                [Some(&peered), None, None],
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
