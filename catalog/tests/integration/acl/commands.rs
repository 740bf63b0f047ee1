//! Tests for the commands that create, update and delete ACL records.

use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, MANAGEMENT_POLICY, READ_ONLY_POLICY, secret_hash,
};
use weft_catalog::{ReadTrace, TableTopic, WatchTopic};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::outcome::Result::Refusal;
use weft_proto::v1::{self, stamped::Command};

use super::{HOUR, World, binding_rule, hash, method, policy, role, token, with_policies};

#[test]
fn acl_bootstrap_succeeds_once_unless_reset() {
    let mut world = World::new();
    assert!(!world.state().acl_initialized());
    assert_eq!(world.state().acl_index(), 0);
    assert_eq!(world.bootstrap("root", 0), "ok");
    let index = world.state().index().get();
    assert_eq!(world.state().acl_bootstrap_index(), index);
    assert!(world.state().acl_initialized());
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "root"]);
    assert_eq!(world.token("root").unwrap().policy_ids, [MANAGEMENT_POLICY]);
    assert_eq!(
        world.bootstrap("thief", 0),
        format!(
            "acl.bootstrap.done: Permission denied: ACL bootstrap no longer allowed (reset index: {index})"
        )
    );
    // Bootstrapping again requires the reset index, which an operator must write to a server's disk.
    assert_eq!(world.bootstrap("second", index), "ok");
    assert!(world.state().acl_bootstrap_index() > index);
    assert!(
        world
            .bootstrap("third", index)
            .starts_with("acl.bootstrap.done")
    );
}

#[test]
fn acl_initialization_is_idempotent() {
    let mut world = World::new();
    let configured = vec![
        with_policies(token("root"), &[MANAGEMENT_POLICY]),
        token("dns"),
    ];
    assert_eq!(world.initialize(configured.clone()), "ok");
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "dns", "root"]);
    assert!(world.state().acl_bootstrap_index() > 0);
    assert!(world.bootstrap("late", 0).starts_with("acl.bootstrap.done"));
    world.catalog.publish();
    let index = world.state().acl_index();
    assert_eq!(world.initialize(configured), "ok");
    assert_eq!(world.state().acl_index(), index);
    assert!(world.catalog.publish().1.is_empty(), "nothing changed");

    let mut without = World::initialized();
    assert_eq!(without.state().acl_bootstrap_index(), 0);
    assert_eq!(without.bootstrap("root", 0), "ok");
    // A rejected initialization creates no rows.
    let mut refused = World::new();
    let wrong = with_policies(token("a"), &["unknown"]);
    assert_eq!(
        refused.initialize(vec![token("b"), wrong]),
        "acl.policy.unknown: No such ACL policy with ID \"unknown\""
    );
    assert_eq!(refused.state().acl_index(), 0);
}

#[test]
fn built_in_policy_can_be_renamed_but_not_weakened() {
    let mut world = World::initialized();
    let trace = ReadTrace::off();
    let reader = |world: &World| {
        let policy = world
            .state()
            .read(&trace)
            .acl_policy(MANAGEMENT_POLICY)
            .rows;
        v1::AclPolicy::clone(policy.unwrap())
    };
    let management = reader(&world);
    let renamed = v1::AclPolicy {
        name: "admins".into(),
        ..management.clone()
    };
    assert_eq!(world.update(Op::PolicySet(renamed)), "ok");
    assert_eq!(reader(&world).name, "admins");
    assert_eq!(reader(&world).parsed, management.parsed);
    let weaker = v1::AclPolicy {
        rules: String::new(),
        ..management.clone()
    };
    assert_eq!(
        world.update(Op::PolicySet(weaker)),
        "acl.policy.builtin: Changing the Rules for the builtin global-management policy is not permitted"
    );
    let elsewhere = v1::AclPolicy {
        datacenters: vec!["dc2".into()],
        ..management
    };
    assert_eq!(
        world.update(Op::PolicySet(elsewhere)),
        "acl.policy.builtin: Changing the Datacenters of the builtin global-management policy is not permitted"
    );
    assert_eq!(
        world.create(Op::PolicyDelete(READ_ONLY_POLICY.into())),
        "acl.policy.builtin: Delete operation not permitted on the builtin builtin/global-read-only policy"
    );
    assert_eq!(
        world.delete_tokens(&["a", ANONYMOUS_ACCESSOR], false),
        "acl.token.immutable: Delete operation not permitted on the anonymous token"
    );
    let open = with_policies(
        v1::AclToken {
            accessor_id: ANONYMOUS_ACCESSOR.into(),
            ..v1::AclToken::default()
        },
        &[READ_ONLY_POLICY],
    );
    assert_eq!(world.update(Op::TokenSet(open)), "ok");
    let secret = secret_hash(ANONYMOUS_SECRET);
    assert_eq!(
        world.state().resolve_token(&secret, "dc1"),
        world.state().resolve_token(&[], "dc1")
    );
}

#[test]
fn duplicate_ids_secrets_and_names_are_rejected() {
    let mut world = World::new();
    // The names of built-in policies are reserved before the leader creates them.
    let early = policy("p0", "Global-Management");
    assert!(
        world
            .create(Op::PolicySet(early))
            .starts_with("acl.policy.name_taken")
    );
    assert_eq!(world.initialize(vec![]), "ok");
    assert_eq!(world.create(Op::TokenSet(token("a"))), "ok");
    assert_eq!(
        world.create(Op::TokenSet(token("A"))),
        "acl.token.exists: Invalid Token: AccessorID is already in use"
    );
    let same_secret = v1::AclToken {
        accessor_id: "b".into(),
        ..token("a")
    };
    assert_eq!(
        world.create(Op::TokenSet(same_secret)),
        "acl.token.exists: Invalid Token: SecretID is already in use"
    );
    let reserved = token("00000000-0000-0000-0000-000000000009");
    assert!(
        world
            .create(Op::TokenSet(reserved))
            .starts_with("acl.token.reserved")
    );
    assert_eq!(world.create(Op::PolicySet(policy("p1", "web"))), "ok");
    assert_eq!(
        world.create(Op::PolicySet(policy("p2", "WEB"))),
        "acl.policy.name_taken: Invalid Policy: A Policy with Name \"WEB\" already exists"
    );
    assert_eq!(world.create(Op::PolicySet(policy("p2", "db"))), "ok");
    assert_eq!(
        world.update(Op::PolicySet(policy("p2", "web"))),
        "acl.policy.name_taken: Invalid Policy: A policy with name \"web\" already exists"
    );
    assert_eq!(world.update(Op::PolicySet(policy("p1", "Web"))), "ok");
    assert_eq!(world.create(Op::RoleSet(role("r1", "web", &[]))), "ok");
    assert_eq!(
        world.create(Op::RoleSet(role("r2", "web", &[]))),
        "acl.role.name_taken: Invalid Role: A Role with Name \"web\" already exists"
    );
}

#[test]
fn references_to_missing_rows_are_rejected() {
    let mut world = World::initialized();
    let linked = with_policies(token("a"), &["p1"]);
    let in_role = v1::AclToken {
        role_ids: vec!["r1".into()],
        ..token("a")
    };
    let by_login = v1::AclToken {
        auth_method: "ci".into(),
        ..token("a")
    };
    for (op, refusal) in [
        (
            Op::TokenSet(linked),
            "acl.policy.unknown: No such ACL policy with ID \"p1\"",
        ),
        (
            Op::TokenSet(in_role),
            "acl.role.unknown: No such ACL role with ID \"r1\"",
        ),
        (
            Op::TokenSet(by_login),
            "acl.auth_method.unknown: No such auth method with Name: ci",
        ),
        (
            Op::RoleSet(role("r1", "web", &["p1"])),
            "acl.policy.unknown: No such ACL policy with ID \"p1\"",
        ),
        (
            Op::BindingRuleSet(binding_rule("b1", "ci")),
            "acl.auth_method.unknown: cannot find auth method with name \"ci\"",
        ),
    ] {
        assert_eq!(world.create(op), refusal);
    }
    for (op, refusal) in [
        (
            Op::TokenSet(token("a")),
            "acl.token.unknown: Cannot find token \"a\"",
        ),
        (
            Op::PolicySet(policy("p1", "web")),
            "acl.policy.unknown: cannot find policy p1",
        ),
        (
            Op::RoleSet(role("r1", "web", &[])),
            "acl.role.unknown: cannot find role r1",
        ),
        (
            Op::AuthMethodSet(method("ci", "jwt")),
            "acl.auth_method.unknown: cannot find auth method with name \"ci\"",
        ),
        (
            Op::BindingRuleSet(binding_rule("b1", "ci")),
            "acl.binding_rule.unknown: cannot find binding rule b1",
        ),
    ] {
        assert_eq!(world.update(op), refusal);
    }
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR]);
}

#[test]
fn token_update_preserves_immutable_fields() {
    let mut world = World::initialized();
    let created = v1::AclToken {
        description: "old".into(),
        local: true,
        expires_millis: 3 * HOUR,
        ..token("a")
    };
    assert_eq!(world.create(Op::TokenSet(created)), "ok");
    let before = world.token("a").unwrap();
    assert_eq!(before.created_millis, HOUR);
    world.now += HOUR;
    let change = v1::AclToken {
        accessor_id: "a".into(),
        description: "new".into(),
        ..v1::AclToken::default()
    };
    assert_eq!(world.update(Op::TokenSet(change.clone())), "ok");
    let after = world.token("a").unwrap();
    let expected = v1::AclToken {
        description: "new".into(),
        modify_index: world.state().index().get(),
        ..before
    };
    assert_eq!(after, expected);
    type Change = fn(&mut v1::AclToken);
    let changes: [(Change, &str); 3] = [
        (
            |token| token.secret_hash = hash("b"),
            "Changing a token's SecretID is not permitted",
        ),
        (
            |token| token.auth_method = "ci".into(),
            "Cannot change AuthMethod of a",
        ),
        (
            |token| token.expires_millis = 9 * HOUR,
            "Cannot change expiration time of a",
        ),
    ];
    for (edit, refusal) in changes {
        let mut wrong = change.clone();
        edit(&mut wrong);
        let found = world.update(Op::TokenSet(wrong));
        assert_eq!(found, format!("acl.token.immutable: {refusal}"));
    }
    // An expired token can no longer be updated.
    world.now = 3 * HOUR;
    assert!(
        world
            .update(Op::TokenSet(change))
            .starts_with("acl.token.unknown")
    );
}

#[test]
fn expiry_cleanup_deletes_only_expired_tokens() {
    let mut world = World::initialized();
    for (name, expires_millis) in [("late", 5 * HOUR), ("soon", 2 * HOUR), ("never", 0)] {
        let token = v1::AclToken {
            expires_millis,
            ..token(name)
        };
        assert_eq!(world.create(Op::TokenSet(token)), "ok");
    }
    let state = world.state();
    assert_eq!(state.next_token_expiry(), Some(UnixMillis(2 * HOUR)));
    let expired = |hours: u64, max| state.expired_tokens(UnixMillis(hours * HOUR), max);
    assert_eq!(expired(1, 9), Vec::<String>::new());
    assert_eq!(expired(2, 9), ["soon"]);
    assert_eq!(expired(9, 9), ["soon", "late"]);
    assert_eq!(expired(9, 1), ["soon"]);
    world.now = 2 * HOUR;
    let all = ["late", "soon", "never", "unknown"];
    assert_eq!(world.delete_tokens(&all, true), "ok");
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "late", "never"]);
    assert_eq!(world.delete_tokens(&all, false), "ok");
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR]);
    assert_eq!(world.state().next_token_expiry(), None);
    assert_eq!(world.state().resolve_token(&hash("never"), "dc1"), None);
}

#[test]
fn deleting_policy_or_role_removes_references_to_it() {
    let mut world = World::initialized();
    world.create(Op::PolicySet(policy("p1", "web")));
    world.create(Op::PolicySet(policy("p2", "db")));
    world.create(Op::RoleSet(role("r1", "both", &["p1", "p2", "P1"])));
    let linked = v1::AclToken {
        role_ids: vec!["r1".into()],
        ..with_policies(token("a"), &["p2", "p1"])
    };
    assert_eq!(world.create(Op::TokenSet(linked)), "ok");
    let before = world.token("a").unwrap();
    assert_eq!(world.create(Op::PolicyDelete("p1".into())), "ok");
    let after = world.token("a").unwrap();
    assert_eq!(after.policy_ids, ["p2"]);
    assert_eq!(after.modify_index, before.modify_index);
    let trace = ReadTrace::off();
    let reader = world.state().read(&trace);
    assert_eq!(
        reader.acl_role_by_name("BOTH").rows.unwrap().policy_ids,
        ["p2"]
    );
    assert_eq!(reader.acl_tokens().index, world.state().index());
    assert_eq!(world.create(Op::RoleDelete("r1".into())), "ok");
    assert_eq!(world.token("a").unwrap().role_ids, Vec::<String>::new());
    // Deletions are idempotent.
    assert_eq!(world.create(Op::RoleDelete("r1".into())), "ok");
    assert_eq!(world.create(Op::PolicyDelete("p1".into())), "ok");
}

#[test]
fn deleting_auth_method_deletes_tokens_and_binding_rules() {
    let mut world = World::initialized();
    assert_eq!(world.create(Op::AuthMethodSet(method("ci", "jwt"))), "ok");
    let bound = binding_rule("b1", "CI");
    assert_eq!(world.create(Op::BindingRuleSet(bound)), "ok");
    let by_login = v1::AclToken {
        auth_method: "ci".into(),
        ..token("login")
    };
    assert_eq!(world.create(Op::TokenSet(by_login)), "ok");
    assert_eq!(world.create(Op::TokenSet(token("other"))), "ok");
    assert_eq!(
        world.update(Op::AuthMethodSet(method("ci", "oidc"))),
        "acl.auth_method.immutable: the Type field of an Auth Method is immutable"
    );
    assert_eq!(world.update(Op::AuthMethodSet(method("ci", ""))), "ok");
    assert_eq!(
        world.create(Op::AuthMethodSet(method("k8s", "kubernetes"))),
        "ok"
    );
    assert_eq!(
        world.update(Op::BindingRuleSet(binding_rule("b1", "k8s"))),
        "acl.binding_rule.immutable: the AuthMethod field of an Binding Rule is immutable"
    );
    assert_eq!(
        world.update(Op::BindingRuleSet(binding_rule("b1", ""))),
        "ok"
    );
    assert_eq!(world.create(Op::AuthMethodDelete("ci".into())), "ok");
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "other"]);
    let trace = ReadTrace::off();
    let reader = world.state().read(&trace);
    assert_eq!(reader.acl_binding_rules().rows.len(), 0);
    assert_eq!(reader.acl_auth_methods().rows.len(), 1);
}

#[test]
fn oversized_and_incomplete_rows_are_rejected() {
    let mut world = World::initialized();
    let index = world.state().acl_index();
    let long = "x".repeat(weft_catalog::ACL_RULES_BYTES_MAX + 1);
    let rules = v1::AclPolicy {
        rules: long.clone(),
        ..policy("p1", "web")
    };
    let described = v1::AclToken {
        description: long,
        ..token("a")
    };
    let short_hash = v1::AclToken {
        secret_hash: "short".into(),
        ..token("a")
    };
    for (op, reason) in [
        (Op::PolicySet(rules), "acl.limit"),
        (Op::TokenSet(described), "acl.limit"),
        (Op::TokenSet(short_hash), "acl.token.incomplete"),
        (
            Op::TokenSet(v1::AclToken::default()),
            "acl.token.incomplete",
        ),
        (Op::PolicySet(policy("p1", "")), "acl.policy.incomplete"),
        (Op::RoleSet(role("", "web", &[])), "acl.role.incomplete"),
        (
            Op::AuthMethodSet(method("ci", "")),
            "acl.auth_method.incomplete",
        ),
        (
            Op::BindingRuleSet(binding_rule("", "ci")),
            "acl.binding_rule.incomplete",
        ),
        (
            Op::Bootstrap(v1::AclBootstrap::default()),
            "acl.token.incomplete",
        ),
    ] {
        let found = world.create(op);
        assert!(found.starts_with(reason), "{found}");
    }
    let nothing = world.run(Command::Acl(v1::AclCommand::default()));
    assert!(matches!(nothing.result, Some(Refusal(_))));
    assert_eq!(world.state().acl_index(), index);
}

#[test]
fn every_acl_change_wakes_watchers() {
    let mut world = World::initialized();
    for op in [
        Op::TokenSet(token("a")),
        Op::PolicySet(policy("p1", "web")),
        Op::RoleSet(role("r1", "web", &[])),
        Op::AuthMethodSet(method("ci", "jwt")),
        Op::BindingRuleSet(binding_rule("b1", "ci")),
        Op::BindingRuleDelete("b1".into()),
        Op::AuthMethodDelete("ci".into()),
        Op::RoleDelete("r1".into()),
        Op::PolicyDelete("p1".into()),
    ] {
        world.catalog.publish();
        assert_eq!(world.create(op), "ok");
        let (state, touched) = world.catalog.publish();
        assert!(touched.touches(&WatchTopic::Table(TableTopic::Acl)));
        assert_eq!(state.acl_index(), state.index().get());
    }
}
