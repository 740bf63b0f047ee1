//! Tests for ACL records in snapshots and restored archives.

use weft_catalog::Catalog;
use weft_catalog::acl::ANONYMOUS_ACCESSOR;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::outcome::Result::Refusal;

use super::{HOUR, World, binding_rule, hash, method, policy, role, token};

#[test]
fn acl_state_round_trips_through_snapshot() {
    let mut world = World::new();
    assert_eq!(world.bootstrap("root", 0), "ok");
    world.create(Op::PolicySet(policy("p1", "web")));
    world.create(Op::RoleSet(role("r1", "web", &["p1"])));
    world.create(Op::AuthMethodSet(method("ci", "jwt")));
    world.create(Op::BindingRuleSet(binding_rule("b1", "ci")));
    let login = v1::AclToken {
        auth_method: "ci".into(),
        role_ids: vec!["r1".into()],
        expires_millis: 2 * HOUR,
        ..token("login")
    };
    assert_eq!(world.create(Op::TokenSet(login)), "ok");
    let mut again = World {
        catalog: Catalog::read_snapshot(&mut &world.bytes()[..]).unwrap(),
        ..world
    };
    assert_eq!(again.state().hash(), world.state().hash());
    assert_eq!(again.state().counts(), world.state().counts());
    assert_eq!(again.bytes(), world.bytes());
    assert_eq!(again.state().acl_index(), world.state().acl_index());
    // The secondary indexes are rebuilt as well.
    assert!(again.bootstrap("late", 0).starts_with("acl.bootstrap.done"));
    assert_eq!(
        again.state().next_token_expiry(),
        Some(UnixMillis(2 * HOUR))
    );
    assert!(again.state().resolve_token(&hash("login"), "dc1").is_some());
    assert_eq!(again.create(Op::AuthMethodDelete("ci".into())), "ok");
    assert_eq!(again.tokens(), [ANONYMOUS_ACCESSOR, "root"]);
}

#[test]
fn restore_replaces_tokens_only_if_archive_has_acl_data() {
    let without = World::new().bytes();
    let mut archived = World::new();
    assert_eq!(archived.bootstrap("old", 0), "ok");

    let mut world = World::new();
    world.raise_version();
    assert_eq!(world.bootstrap("root", 0), "ok");
    let bootstrap = world.state().acl_bootstrap_index();
    world.restore(&without);
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "root"]);
    assert_eq!(world.state().acl_bootstrap_index(), bootstrap);
    assert_eq!(world.state().acl_index(), world.state().index().get());
    world.restore(&archived.bytes());
    assert_eq!(world.tokens(), [ANONYMOUS_ACCESSOR, "old"]);
    assert!(world.bootstrap("late", 0).starts_with("acl.bootstrap.done"));

    // The restore is rejected at an older cluster version, because older servers cannot read ACL rows.
    let mut mixed = World::new();
    let outcome = mixed.restore(&archived.bytes());
    let Some(Refusal(refusal)) = outcome.result else {
        panic!("not refused");
    };
    assert_eq!(refusal.reason, "restore.acl");
    assert_eq!(mixed.state().acl_index(), 0);
}
