//! Property tests that compare the decisions about many names, and those of older agents, with the decisions about
//! single names.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const ACCESSES: [AclAccess; 2] = [AclAccess::Read, AclAccess::Write];
const NAMESPACES: [&str; 4] = ["default", "dev", "shop", "zoo"];

fn any_key_rule() -> impl Strategy<Value = String> {
    prop_oneof![
        "key(_prefix)? (-|[ab/]{1,3}) (read|write|deny)",
        r"key_glob (\*?[ab/]){0,2}(a|\*|\*\*) (read|write|deny)",
    ]
}

fn any_service_rule() -> impl Strategy<Value = String> {
    let block = select(vec!["", "", "*: ", "de*: ", "dev: ", "shop: "]);
    let target = prop_oneof![
        "service(_prefix)? (-|[ab.]{1,2})",
        r"service_glob (\*?[ab.]){0,1}(a|\*|\*\*)",
    ];
    let access = "(read|write|deny)( intentions=(read|write|deny))?";
    (block, target, access).prop_map(|(block, target, access)| format!("{block}{target} {access}"))
}

/// Returns all names with at most `length` letters.
fn names(letters: &str, length: usize) -> Vec<String> {
    let mut all = vec![String::new()];
    if length > 0 {
        for rest in names(letters, length - 1) {
            all.extend(letters.chars().map(|letter| format!("{letter}{rest}")));
        }
    }
    all
}

fn is_allowed(
    token: &TokenAuthorizer,
    resource: AclResource,
    name: &str,
    access: AclAccess,
) -> bool {
    token.allows(resource, name.as_bytes(), access).allowed
}

/// The permissions of one token as three agents evaluate them.
struct TokenVersions {
    server: TokenAuthorizer,
    client: TokenAuthorizer,
    /// An agent that ignores glob rules, and does not know the field that marks their substitutes.
    older_client: TokenAuthorizer,
}

impl TokenVersions {
    fn new(rules: &[String], allow: bool) -> Self {
        let defaults = if allow { ALLOW } else { DENY };
        let stored = token(&Vec::from_iter(rules.iter().map(String::as_str)));
        let mut sent = v1::AclResolvedToken::clone(&stored);
        older_agents::add_substitutes(&mut sent);
        let mut decoded = sent.clone();
        for source in &mut decoded.sources {
            source.rules.retain(|rule| glob_resource(rule).is_none());
            for rule in &mut source.rules {
                rule.only_for_older_agents = false;
            }
        }
        Self {
            server: TokenAuthorizer::new(stored, defaults),
            client: TokenAuthorizer::new(Arc::new(sent), defaults),
            older_client: TokenAuthorizer::new(Arc::new(decoded), defaults),
        }
    }

    /// Returns the server's decision, after comparing it with the decisions of the clients.
    fn decide(&self, resource: AclResource, name: &str, access: AclAccess) -> bool {
        let [server, client, older] = [&self.server, &self.client, &self.older_client]
            .map(|token| is_allowed(token, resource, name, access));
        assert_eq!(client, server, "{resource:?} {name:?} {access:?}");
        assert!(
            server || !older,
            "older agent: {resource:?} {name:?} {access:?}"
        );
        server
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn tree_decisions_agree_with_decisions_about_each_key(
        rules in prop::collection::vec(any_key_rule(), 1..6),
        prefix in "[ab/]{0,3}",
        allow: bool,
    ) {
        let token = TokenVersions::new(&rules, allow);
        let may_delete = token.decide(AclResource::KeyPrefix, &prefix, AclAccess::Write);
        let (any, all) = token.server.reads_keys_below(prefix.as_bytes());
        let all_keys = token.server.allows_all(AclResource::Key, AclAccess::Read);
        for rest in names("ab/", 3) {
            let key = format!("{prefix}{rest}");
            let [reads, writes] = ACCESSES.map(|access| token.decide(AclResource::Key, &key, access));
            prop_assert!(writes || !may_delete, "{key:?}");
            prop_assert!(if reads { any } else { !all && !all_keys && !writes }, "{key:?}");
        }
    }

    #[test]
    fn namespace_decisions_agree_with_decisions_about_each_service(
        rules in prop::collection::vec(any_service_rule(), 1..6),
        resource in select(vec![AclResource::Service, AclResource::Intention]),
        access in select(ACCESSES.to_vec()),
        allow: bool,
    ) {
        let token = TokenVersions::new(&rules, allow);
        let everywhere = token.server.allows_all_in("*", resource, access);
        for namespace in NAMESPACES {
            let all = token.server.allows_all_in(namespace, resource, access);
            let allowed: Vec<bool> = names("abx.", 3)
                .iter()
                .map(|name| token.decide(resource, &format!("{namespace}/{name}"), access))
                .collect();
            prop_assert!(!allowed.contains(&false) || !(all || everywhere), "{namespace}");
            // Without globs in the token, a rule counts even if a block with higher precedence overrides it.
            if rules.iter().any(|rule| rule.contains("_glob")) {
                let any = token.server.allows_any_in(namespace, resource, access);
                prop_assert!(allowed.contains(&true) || !any, "{namespace}");
            }
        }
    }

    #[test]
    fn adding_granting_glob_removes_no_right_and_lifts_no_denial(
        mut rules in prop::collection::vec(any_key_rule(), 0..5),
        added in r"key_glob (\*?[ab/]){0,2}(a|\*|\*\*) (read|write)",
        allow: bool,
    ) {
        let before = TokenVersions::new(&rules, allow).server;
        rules.push(added);
        let after = TokenVersions::new(&rules, allow).server;
        for key in names("ab/", 3) {
            for access in ACCESSES {
                let was_allowed = is_allowed(&before, AclResource::Key, &key, access);
                prop_assert!(is_allowed(&after, AclResource::Key, &key, access) || !was_allowed);
            }
            let read = before.allows(AclResource::Key, key.as_bytes(), AclAccess::Read);
            let is_denied = !read.allowed && !read.by_default;
            prop_assert!(!is_denied || !is_allowed(&after, AclResource::Key, &key, AclAccess::Read));
        }
    }
}
