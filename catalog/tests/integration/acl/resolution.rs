//! Tests for resolving a token to its rules.

use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, AclAccess, AclDefaults, AclResource, Authorizer, TokenAuthorizer,
};
use weft_proto::v1;
use weft_proto::v1::acl_command::Op;

use super::{World, hash, policy, role, token, with_policies};

#[test]
fn resolved_token_includes_only_rules_for_local_datacenter() {
    let mut world = World::initialized();
    let remote = v1::AclPolicy {
        datacenters: vec!["dc2".into()],
        ..policy("p2", "remote")
    };
    world.create(Op::PolicySet(policy("p1", "web")));
    world.create(Op::PolicySet(remote));
    let operators = v1::AclRole {
        node_identities: vec![
            v1::AclNodeIdentity {
                node_name: "vm-1".into(),
                datacenter: "dc1".into(),
            },
            v1::AclNodeIdentity {
                node_name: "vm-2".into(),
                datacenter: "dc2".into(),
            },
        ],
        templated_policies: vec![v1::AclTemplatedPolicy {
            template_name: "builtin/dns".into(),
            ..v1::AclTemplatedPolicy::default()
        }],
        ..role("r1", "operators", &[])
    };
    world.create(Op::RoleSet(operators));
    let full = v1::AclToken {
        description: "ci".into(),
        role_ids: vec!["r1".into()],
        service_identities: vec![v1::AclServiceIdentity {
            service_name: "api".into(),
            datacenters: vec!["dc1".into()],
        }],
        ..with_policies(token("a"), &["p1", "p2"])
    };
    assert_eq!(world.create(Op::TokenSet(full)), "ok");
    let resolved = world.state().resolve_token(&hash("a"), "dc1").unwrap();
    let sources: Vec<_> = resolved
        .sources
        .iter()
        .map(|source| (&*source.name, &*source.role))
        .collect();
    assert_eq!(
        sources,
        [
            ("policy \"web\"", ""),
            ("service identity \"api\"", ""),
            ("node identity \"vm-1\"", "operators"),
            ("templated policy \"builtin/dns\"", "operators"),
        ]
    );
    assert_eq!(resolved.index, world.state().acl_index());
    assert_eq!(
        world.state().resolve_accessor("A", "dc1"),
        Some(resolved.clone())
    );
    assert_eq!(world.state().resolve_accessor("b", "dc1"), None);
    let defaults = AclDefaults {
        allow: false,
        key_list_policy: false,
    };
    let authorizer = TokenAuthorizer::new(resolved.into(), defaults);
    let writes = |name: &str| {
        let decision = authorizer.allows(AclResource::Service, name.as_bytes(), AclAccess::Write);
        decision.allowed
    };
    assert_eq!(
        ["web", "api", "api-sidecar-proxy", "remote"].map(writes),
        [true, true, true, false]
    );
}

#[test]
fn anonymous_token_resolves_without_acl_data() {
    let world = World::new();
    let anonymous = world.state().resolve_token(&[], "dc1").unwrap();
    assert_eq!(anonymous.accessor_id, ANONYMOUS_ACCESSOR);
    assert_eq!(anonymous.sources, []);
    assert_eq!(world.state().resolve_token(&hash("a"), "dc1"), None);
    let has_acl_records = |world: &World| {
        world.state().records().any(|record| {
            use weft_catalog::SnapshotRecord as Record;
            matches!(record, Record::AclIndexes(_) | Record::AclPolicy(_))
        })
    };
    assert!(!has_acl_records(&world));
    assert!(has_acl_records(&World::initialized()));
}
