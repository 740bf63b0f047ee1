//! Tests that a datacenter sharing ACLs with a machine's home datacenter grants the machine only service discovery.

use weft_catalog::acl::MANAGEMENT_POLICY;
use weft_catalog::acl::identity::rules_text;

use super::*;

fn add_management_token(fleet: &mut Fleet, secret: u8) {
    fleet.acl(
        acl_command::Op::Initialize(v1::AclInitialize::default()),
        false,
    );
    let token = v1::AclToken {
        accessor_id: "management".into(),
        secret_hash: hash(secret),
        policy_ids: vec![MANAGEMENT_POLICY.into()],
        ..Default::default()
    };
    fleet.acl(acl_command::Op::TokenSet(token), false);
}

fn datacenter(management_secret: u8) -> Fleet {
    let mut fleet = Fleet::with_mesh("other");
    add_management_token(&mut fleet, management_secret);
    fleet
}

fn delegated_to_dc2() -> v1::DelegatedToken {
    let mut home = Fleet::with_member();
    add_management_token(&mut home, 100);
    home.state()
        .delegate_token("ip-1", &hash(1), "dc1", "dc2")
        .unwrap()
}

#[test]
fn delegated_token_grants_only_read_access() {
    let mut delegated = delegated_to_dc2();
    assert_eq!(delegated.secret_hash, hash(1));
    // The receiver does not rely on the sender to remove other permissions.
    for resource in [v1::AclRuleResource::Key, v1::AclRuleResource::Service] {
        delegated.rules.push(v1::AclRule {
            resource: resource.into(),
            prefix: true,
            access: v1::AclRuleAccess::Write.into(),
            ..Default::default()
        });
    }
    let resolved = datacenter(100)
        .state()
        .resolve_delegated(&delegated, "dc1", "dc2");
    let text = rules_text(&resolved.unwrap().sources[0].rules);
    assert_eq!(
        text.split_whitespace().collect::<Vec<_>>().join(" "),
        r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } query_prefix "" { policy = "read" }"#
    );
}

#[test]
fn delegated_token_requires_matching_datacenters_and_shared_acls() {
    let delegated = delegated_to_dc2();
    for (management_secret, origin, target, is_accepted) in [
        (100, "dc1", "dc2", true),
        (101, "dc1", "dc2", false),
        (100, "dc3", "dc2", false),
        (100, "dc1", "dc3", false),
    ] {
        let receiver = datacenter(management_secret);
        let resolved = receiver
            .state()
            .resolve_delegated(&delegated, origin, target);
        assert_eq!(
            resolved.is_some(),
            is_accepted,
            "{management_secret} {origin} {target}"
        );
    }
}
