//! Tests for machines that join with a group token, depart, and rejoin using the grant in their certificate.

mod delegation;
mod docker_hosts;
mod revocations;

use bytes::Bytes;
use weft_catalog::machine::{agent_token, allowed_services};
use weft_catalog::{Catalog, REVOKED_NODES_MAX, ReadTrace, snapshot};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, acl_command, join_token_command, machine_command, stamped::Command};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;
const GROUP_SECRET: u8 = 200;

/// Test harness that identifies each machine by a number, from which its key and ACL token secret are derived.
struct Fleet {
    catalog: Catalog,
    now: u64,
}

fn hash(number: u8) -> Bytes {
    vec![number; 32].into()
}

fn credentials(machine: u8) -> v1::MachineCredentials {
    v1::MachineCredentials {
        datacenter: "dc1".into(),
        token_hash: hash(machine),
        uses_grants: true,
    }
}

fn only(service: &str) -> v1::MachineServices {
    v1::MachineServices {
        services: vec![service.into()],
        ..Default::default()
    }
}

impl Fleet {
    fn at_version(version: u32) -> Self {
        let mut fleet = Self {
            catalog: Catalog::new(),
            now: DAY,
        };
        fleet.apply(Command::ClusterVersion(v1::ClusterVersion { version }));
        fleet
    }

    fn with_uses(uses_max: u32) -> Self {
        let mut fleet = Self::at_version(6);
        fleet.create_group_token("group", GROUP_SECRET, uses_max);
        fleet
    }

    fn create_group_token(&mut self, id: &str, secret: u8, uses_max: u32) {
        let op = Some(join_token_command::Op::Create(v1::JoinTokenCreate {
            id: id.into(),
            secret_hash: hash(secret),
            ttl_millis: 100 * DAY,
            services: vec!["web".into()],
            group: Some(v1::JoinGroup {
                node_prefix: "ip-".into(),
                uses_max,
            }),
            ..Default::default()
        }));
        assert_eq!(
            self.apply(Command::JoinToken(v1::JoinTokenCommand { op })),
            "ok"
        );
    }

    /// Applies a command, then round-trips the state through a snapshot. Returns `ok`, or the reason ID if the command
    /// is rejected.
    fn apply(&mut self, command: Command) -> String {
        let outcome = self.catalog.apply_next(self.now, command);
        let hash = self.catalog.state().hash();
        let mut bytes = Vec::new();
        snapshot::write(self.catalog.state(), &mut bytes).unwrap();
        self.catalog = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
        assert_eq!(self.catalog.state().hash(), hash);
        match outcome.result {
            Some(v1::outcome::Result::Refusal(refusal)) => refusal.reason,
            _ => "ok".into(),
        }
    }

    fn machine(&mut self, op: machine_command::Op) -> String {
        self.apply(Command::Machine(v1::MachineCommand { op: Some(op) }))
    }

    fn acl(&mut self, op: acl_command::Op, update: bool) {
        assert_eq!(
            self.apply(Command::Acl(v1::AclCommand {
                op: Some(op),
                update,
                ..Default::default()
            })),
            "ok"
        );
    }

    fn join(&mut self, node: &str, machine: u8) -> String {
        self.join_with_secret(node, machine, machine)
    }

    fn join_with_secret(&mut self, node: &str, machine: u8, secret: u8) -> String {
        self.redeem(GROUP_SECRET, node, machine, secret)
    }

    fn redeem(&mut self, join_secret: u8, node: &str, machine: u8, secret: u8) -> String {
        let op = Some(join_token_command::Op::Redeem(v1::JoinTokenRedeem {
            secret_hash: hash(join_secret),
            node: node.into(),
            used_by: hash(machine),
            credentials: Some(credentials(secret)),
            accessor_id: format!("a{secret}"),
        }));
        self.apply(Command::JoinToken(v1::JoinTokenCommand { op }))
    }

    /// Joins machine 1 as node `ip-1` and returns its grant.
    fn start_first(&mut self) -> v1::MachineGrant {
        assert_eq!(self.join("ip-1", 1), "ok");
        self.register("ip-1", Some("passing"), None);
        self.catalog
            .state()
            .machine_grant("ip-1", &hash(1))
            .unwrap()
    }

    fn renew_first(&mut self, grant: Option<&v1::MachineGrant>) -> String {
        self.machine(machine_command::Op::Renew(v1::MachineRenew {
            node: "ip-1".into(),
            key_hash: hash(1),
            credentials: Some(credentials(1)),
            grant: grant.cloned(),
        }))
    }

    fn register(&mut self, node: &str, status: Option<&str>, service: Option<&str>) {
        let check = status.map(|status| v1::Check {
            node: node.into(),
            id: "serfHealth".into(),
            status: status.into(),
            ..Default::default()
        });
        let command = Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.into(),
                address: "10.0.0.1".into(),
                ..Default::default()
            }),
            service: service.map(|name| v1::Service {
                name: name.into(),
                ..Default::default()
            }),
            checks: Vec::from_iter(check),
            ..Default::default()
        });
        assert_eq!(self.apply(command), "ok");
    }

    fn revoke(&mut self, undo: bool) {
        self.apply(Command::RevokeNode(v1::RevokeNode {
            node: "ip-1".into(),
            undo,
            ..Default::default()
        }));
    }

    /// Deregisters node `ip-1`, and runs the leader's cleanup both immediately and after `millis` have passed.
    fn depart_for(&mut self, millis: u64) {
        self.apply(Command::Deregister(v1::Deregister {
            node: "ip-1".into(),
            ..Default::default()
        }));
        for passed in [0, millis] {
            self.now += passed;
            while let Some(cleanup) = self.catalog.state().machine_cleanup(UnixMillis(self.now)) {
                self.machine(machine_command::Op::Cleanup(cleanup));
            }
        }
    }

    fn token(&self, secret: u8) -> Option<v1::AclToken> {
        let trace = ReadTrace::off();
        self.catalog
            .state()
            .read(&trace)
            .acl_token_by_hash(&hash(secret))
            .rows
            .map(|token| v1::AclToken::clone(token))
    }

    fn allowed(&self, secret: u8) -> Option<v1::MachineServices> {
        self.token(secret).as_ref().map(allowed_services)
    }
}

#[test]
fn each_joining_machine_consumes_one_group_token_use() {
    let mut fleet = Fleet::with_uses(2);
    assert_eq!(fleet.join("db-1", 1), "join_token.node");
    assert_eq!(fleet.join("ip-1", 1), "ok");
    assert_eq!(fleet.join_with_secret("ip-1", 1, 11), "ok");
    assert_eq!(
        [fleet.allowed(1), fleet.allowed(11)],
        [None, Some(only("web"))]
    );
    assert_eq!(fleet.join("IP-2", 2), "ok");
    assert_eq!(fleet.join("ip-3", 3), "join_token.used");
    assert_eq!(fleet.join_with_secret("ip-2", 2, 12), "ok");
    fleet.depart_for(DAY);
    assert!(
        fleet
            .catalog
            .state()
            .join_token(&hash(GROUP_SECRET))
            .is_none()
    );
}

#[test]
fn group_join_rejects_taken_or_revoked_node_name() {
    let mut fleet = Fleet::with_uses(9);
    fleet.start_first();
    fleet.join("ip-joining", 2);
    fleet.register("ip-server", Some("critical"), Some("consul"));
    fleet.register("ip-external", None, None);
    for node in ["ip-1", "IP-1", "ip-joining", "ip-server", "ip-external"] {
        assert_eq!(fleet.join(node, 3), "join_token.name_taken", "{node}");
    }
    assert_eq!(
        fleet.join_with_secret("ip-1", 1, 3),
        "join_token.name_taken",
        "with the member's public key"
    );
    fleet.revoke(false);
    assert_eq!(fleet.join("ip-1", 3), "join.revoked");
    fleet.now += 2 * MINUTE;
    assert_eq!(fleet.join("ip-joining", 3), "ok");
}

#[test]
fn undoing_revocation_frees_slot_in_full_revocation_list() {
    let revoke = |node: String| {
        Command::RevokeNode(v1::RevokeNode {
            node,
            ..Default::default()
        })
    };
    let mut fleet = Fleet::at_version(6);
    for number in 1..=REVOKED_NODES_MAX {
        fleet
            .catalog
            .apply_next(DAY, revoke(format!("ip-{number}")));
    }
    assert_eq!(fleet.apply(revoke("lost".into())), "revoke.too_many");
    fleet.revoke(true);
    assert_eq!(fleet.apply(revoke("lost".into())), "ok");
}

#[test]
fn failed_machine_cannot_rejoin_after_its_name_is_reused() {
    let mut fleet = Fleet::with_uses(9);
    let grant = fleet.start_first();
    fleet.register("ip-1", Some("critical"), None);
    assert_eq!(fleet.join("ip-1", 2), "ok");
    assert_eq!(fleet.join("ip-1", 3), "join_token.name_taken");
    assert_eq!(
        [fleet.allowed(1), fleet.allowed(2)],
        [None, Some(only("web"))]
    );
    for days in [0, 35, 100] {
        fleet.depart_for(days * DAY);
        assert_ne!(fleet.renew_first(Some(&grant)), "ok", "{days}");
    }
    assert_eq!(fleet.catalog.state().machine_records(), 0);
}

#[test]
fn departed_machine_is_cleaned_up_and_can_rejoin_with_valid_grant() {
    let mut fleet = Fleet::with_uses(1);
    let grant = fleet.start_first();
    fleet.depart_for(9 * MINUTE);
    assert!(fleet.token(1).is_some());
    fleet.depart_for(35 * DAY);
    assert_eq!(
        (fleet.token(1), fleet.catalog.state().machine_records()),
        (None, 0)
    );
    let foreign = v1::MachineGrant {
        issuer_id: "other".into(),
        ..grant.clone()
    };
    for useless in [None, Some(&foreign)] {
        assert_eq!(fleet.renew_first(useless), "join.agent_token");
    }
    assert_eq!(fleet.renew_first(Some(&grant)), "ok");
    assert_eq!(fleet.allowed(1), Some(only("web")));
    fleet.depart_for(90 * DAY);
    assert_eq!(fleet.renew_first(Some(&grant)), "join.agent_token");
}

#[test]
fn old_grant_is_rejected_after_token_deletion_or_revocation() {
    let lockouts: [fn(&mut Fleet); 2] = [
        |fleet| {
            fleet.acl(
                acl_command::Op::TokensDelete(v1::AclTokensDelete {
                    accessor_ids: vec!["A1".into()],
                    expired: false,
                }),
                false,
            )
        },
        |fleet| {
            fleet.depart_for(DAY);
            fleet.revoke(false);
            fleet.revoke(true);
        },
    ];
    for lock_out in lockouts {
        let mut fleet = Fleet::with_uses(1);
        let grant = fleet.start_first();
        lock_out(&mut fleet);
        for days in [0, 35, 100] {
            fleet.depart_for(days * DAY);
            assert_eq!(fleet.renew_first(Some(&grant)), "join.agent_token");
        }
    }
}

#[test]
fn old_grant_does_not_restore_removed_service() {
    let changes: [fn(&mut Fleet); 2] = [
        |fleet| {
            fleet.machine(machine_command::Op::ChangeServices(
                v1::MachineServicesChange {
                    node: "ip-1".into(),
                    add: Some(only("db")),
                    remove: Some(only("web")),
                },
            ));
        },
        |fleet| {
            let mut token = fleet.token(1).unwrap();
            token.service_identities[0].service_name = "db".into();
            fleet.acl(acl_command::Op::TokenSet(token), true);
        },
    ];
    for change in changes {
        let mut fleet = Fleet::with_uses(1);
        let old = fleet.start_first();
        change(&mut fleet);
        fleet.depart_for(35 * DAY);
        assert_eq!(fleet.token(1), None);
        assert_eq!(fleet.renew_first(Some(&old)), "ok");
        assert_eq!(fleet.allowed(1), Some(only("db")));
        let new = fleet.catalog.state().machine_grant("ip-1", &hash(1));
        fleet.depart_for(DAY);
        assert_eq!(fleet.renew_first(Some(&old)), "join.agent_token");
        assert_eq!(fleet.renew_first(new.as_ref()), "ok");
        assert_eq!(fleet.allowed(1), Some(only("db")));
    }
}

#[test]
fn version_5_agent_token_is_cleaned_up_and_restored_on_rejoin() {
    let mut fleet = Fleet::at_version(5);
    let token = |number| v1::AclToken {
        accessor_id: format!("a{number}"),
        secret_hash: hash(number),
        ..agent_token("ip-1", "dc1", &only("web"))
    };
    fleet.acl(acl_command::Op::TokenSet(token(1)), false);
    fleet.acl(
        acl_command::Op::TokenSet(v1::AclToken {
            description: "by an operator".into(),
            ..token(2)
        }),
        false,
    );
    fleet.depart_for(DAY);
    assert!(fleet.token(1).is_some());
    fleet.apply(Command::ClusterVersion(v1::ClusterVersion { version: 6 }));
    fleet.depart_for(DAY);
    assert!(fleet.token(1).is_none() && fleet.token(2).is_some());
    fleet.register("ip-1", Some("passing"), None);
    assert_eq!(fleet.allowed(1), Some(only("web")));
    // The machine's agent has been upgraded and now renews its certificate.
    assert_eq!(fleet.renew_first(None), "ok");
    fleet.depart_for(DAY);
    assert_eq!(fleet.catalog.state().machine_records(), 0);
}
