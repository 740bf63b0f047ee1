//! Tests which namespaces the token of a Docker host may write (ADR 76).

use std::sync::Arc;

use weft_catalog::acl::docker_host::{HOST_NAMESPACES_MAX, NAMESPACE_HOSTS_MAX};
use weft_catalog::acl::{AclAccess, AclDefaults, AclResource, Authorizer as _, TokenAuthorizer};
use weft_catalog::required_cluster_version;
use weft_proto::v1::NamespaceVerb;

use super::*;

fn namespace_command(verb: NamespaceVerb, name: &str, machine: Option<u32>) -> Command {
    let hosts = machine.map(|number| v1::NamespaceHost {
        node: format!("ip-{number}"),
        accessor_id: format!("a{number}"),
    });
    Command::Namespace(v1::NamespaceCommand {
        verb: verb.into(),
        namespace: Some(v1::Namespace {
            name: name.into(),
            hosts: Vec::from_iter(hosts),
            ..Default::default()
        }),
    })
}

fn host_join_token(secret: u8, namespaces: &[&str]) -> Command {
    let op = Some(join_token_command::Op::Create(v1::JoinTokenCreate {
        id: format!("hosts-{secret}"),
        secret_hash: hash(secret),
        ttl_millis: 100 * DAY,
        docker_host: true,
        namespaces: namespaces.iter().map(|name| (*name).to_owned()).collect(),
        group: Some(v1::JoinGroup {
            node_prefix: "ip-".into(),
            uses_max: 9,
        }),
        ..Default::default()
    }));
    Command::JoinToken(v1::JoinTokenCommand { op })
}

impl Fleet {
    /// Creates a cluster with the Docker hosts 1 and 2, in which host 1 has created `shop`.
    fn with_hosts() -> Self {
        let mut fleet = Self::with_mesh("old");
        assert_eq!(fleet.apply(host_join_token(GROUP_SECRET, &[])), "ok");
        fleet.start_first();
        assert_eq!(fleet.join("ip-2", 2), "ok");
        assert_eq!(fleet.namespace(NamespaceVerb::Create, "shop", 1), "ok");
        fleet
    }

    fn namespace(&mut self, verb: NamespaceVerb, name: &str, machine: u32) -> String {
        self.apply(namespace_command(verb, name, Some(machine)))
    }

    fn as_operator(&mut self, verb: NamespaceVerb, name: &str) {
        assert_eq!(self.apply(namespace_command(verb, name, None)), "ok");
    }

    /// Returns those of `default`, `mail` and `shop` in which a machine may write services and intentions.
    fn written(&self, machine: u8) -> String {
        let token = self.state().resolve_token(&hash(machine), "dc1").unwrap();
        let defaults = AclDefaults {
            allow: false,
            key_list_policy: false,
        };
        let authorizer = TokenAuthorizer::new(Arc::new(token), defaults);
        let names = ["default", "mail", "shop"].into_iter().filter(|namespace| {
            let name = format!("{namespace}/db");
            let [service, intention] =
                [AclResource::Service, AclResource::Intention].map(|resource| {
                    authorizer
                        .allows(resource, name.as_bytes(), AclAccess::Write)
                        .allowed
                });
            assert_eq!(service, intention, "{name}");
            service
        });
        names.collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn host_writes_only_created_and_granted_namespaces() {
    let mut fleet = Fleet::with_hosts();
    fleet.as_operator(NamespaceVerb::Create, "mail");
    for (name, reason) in [
        ("shop", "namespace.exists"),
        ("mail", "namespace.exists"),
        ("default", "namespace.default"),
    ] {
        assert_eq!(fleet.namespace(NamespaceVerb::Create, name, 2), reason);
    }
    assert_eq!([fleet.written(1), fleet.written(2)], ["shop", ""]);
    for name in ["shop", "default"] {
        let before = fleet.state().acl_index();
        assert_eq!(fleet.namespace(NamespaceVerb::Grant, name, 2), "ok");
        assert!(
            fleet.state().acl_index() > before,
            "cached permissions expire"
        );
    }
    assert_eq!(
        [fleet.written(1), fleet.written(2)],
        ["shop", "default shop"]
    );
    for name in ["shop", "default"] {
        assert_eq!(fleet.namespace(NamespaceVerb::Revoke, name, 2), "ok");
    }
    assert_eq!([fleet.written(1), fleet.written(2)], ["shop", ""]);
    assert_eq!(
        fleet.namespace(NamespaceVerb::Grant, "typo", 2),
        "namespace.unknown"
    );
}

#[test]
fn join_token_grants_namespaces() {
    let mut fleet = Fleet::with_hosts();
    assert_eq!(
        fleet.apply(host_join_token(201, &["default", "shop"])),
        "ok"
    );
    assert_eq!(fleet.redeem(201, "ip-3", 3, 3), "ok");
    assert_eq!(fleet.written(3), "default shop");
    let grant = fleet.state().machine_grant("ip-3", &hash(3)).unwrap();
    assert_eq!(grant.allowed.unwrap().namespaces, ["default"]);
}

#[test]
fn update_of_namespace_keeps_its_hosts() {
    let mut fleet = Fleet::with_hosts();
    assert_eq!(fleet.namespace(NamespaceVerb::Set, "shop", 2), "ok");
    assert_eq!([fleet.written(1), fleet.written(2)], ["shop", ""]);
}

#[test]
fn returning_host_keeps_namespace_unless_it_was_deleted() {
    let mut fleet = Fleet::with_hosts();
    assert_eq!(fleet.namespace(NamespaceVerb::Create, "mail", 1), "ok");
    let grant = fleet.state().machine_grant("ip-1", &hash(1)).unwrap();
    fleet.depart_for(DAY);
    assert_eq!(fleet.token(1), None);
    let before = fleet.state().acl_index();
    fleet.as_operator(NamespaceVerb::Delete, "mail");
    assert!(
        fleet.state().acl_index() > before,
        "cached permissions expire"
    );
    fleet.as_operator(NamespaceVerb::Create, "mail");
    assert_eq!(fleet.renew_first(Some(&grant)), "ok");
    assert_eq!(fleet.written(1), "shop");
    assert!(fleet.allowed(1).unwrap().docker_host);
}

#[test]
fn successor_of_revoked_host_inherits_nothing_even_after_restore() {
    let mut fleet = Fleet::with_hosts();
    let archive = fleet.save();
    fleet.revoke_with_credentials(&[]);
    assert!(!fleet.state().lists_host("shop", "ip-1"));
    assert_eq!(fleet.restore(&archive), "ok");
    assert_eq!(fleet.token(1), None);
    assert_eq!(fleet.apply(host_join_token(201, &[])), "ok");
    assert_eq!(fleet.redeem(201, "ip-1", 3, 3), "ok");
    assert_eq!(fleet.written(3), "");
}

#[test]
fn restore_removes_grant_together_with_its_namespace() {
    let mut fleet = Fleet::with_hosts();
    let archive = fleet.save();
    assert_eq!(fleet.namespace(NamespaceVerb::Create, "mail", 1), "ok");
    assert_eq!(fleet.restore(&archive), "ok");
    assert_eq!(fleet.namespace(NamespaceVerb::Create, "mail", 2), "ok");
    assert_eq!([fleet.written(1), fleet.written(2)], ["shop", "mail"]);
    assert_eq!(Fleet::at_version(6).restore(&archive), "restore.version");
}

#[test]
fn host_creates_limited_number_of_namespaces() {
    let mut fleet = Fleet::with_hosts();
    for number in 1..HOST_NAMESPACES_MAX {
        let command = namespace_command(NamespaceVerb::Create, &format!("n{number}"), Some(1));
        fleet.catalog.apply_next(fleet.now, command);
    }
    assert_eq!(
        fleet.namespace(NamespaceVerb::Create, "mail", 1),
        "namespace.too_many"
    );
    assert!(!fleet.state().has_namespace("mail"));
    fleet.as_operator(NamespaceVerb::Delete, "n1");
    assert_eq!(fleet.namespace(NamespaceVerb::Create, "mail", 1), "ok");
}

#[test]
fn full_namespace_drops_oldest_host_without_token() {
    let mut fleet = Fleet::with_hosts();
    for number in (100..).take(NAMESPACE_HOSTS_MAX - 1) {
        let command = namespace_command(NamespaceVerb::Grant, "shop", Some(number));
        fleet.catalog.apply_next(fleet.now, command);
    }
    assert_eq!(fleet.namespace(NamespaceVerb::Grant, "shop", 2), "ok");
    let listed =
        ["ip-1", "ip-2", "ip-100", "ip-101"].map(|node| fleet.state().lists_host("shop", node));
    assert_eq!(listed, [true, true, false, true]);
}

#[test]
fn commands_for_hosts_need_cluster_version_7() {
    for command in [
        host_join_token(1, &[]),
        namespace_command(NamespaceVerb::Create, "shop", Some(1)),
        namespace_command(NamespaceVerb::Grant, "shop", Some(1)),
        namespace_command(NamespaceVerb::Revoke, "shop", Some(1)),
    ] {
        assert_eq!(required_cluster_version(&command), 7, "{command:?}");
    }
    let by_operator = namespace_command(NamespaceVerb::Create, "shop", None);
    assert_eq!(required_cluster_version(&by_operator), 6);
}
