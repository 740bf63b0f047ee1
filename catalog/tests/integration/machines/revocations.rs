//! Tests that all credentials of a revoked machine remain rejected, regardless of events before or after the
//! revocation.

use sha2::{Digest as _, Sha256};
use weft_catalog::revocation::CertificateRefusal;
use weft_catalog::{CLUSTER_VERSION_MAX, CatalogState, required_cluster_version};

use super::*;

const LEAF_TTL: u64 = 3 * DAY;
const LATER_GROUP_SECRET: u8 = 201;

impl Fleet {
    /// Creates an empty cluster at the latest cluster version, with a mesh CA.
    pub(super) fn with_mesh(cluster_id: &str) -> Self {
        let mut fleet = Self::at_version(CLUSTER_VERSION_MAX);
        fleet.apply(Command::LeaderStart(v1::LeaderStart {
            raft_id: "s1".into(),
            cluster_id: cluster_id.into(),
            ..Default::default()
        }));
        let root = v1::MeshRoot {
            id: cluster_id.into(),
            active: true,
            leaf_ttl_max_millis: LEAF_TTL,
            ..Default::default()
        };
        fleet.apply(Command::MeshCa(v1::MeshCaCommand {
            expect_modify_index: 0,
            wanted: Some(v1::MeshCa {
                trust_domain: format!("{cluster_id}.consul"),
                roots: vec![root],
                ..Default::default()
            }),
        }));
        fleet
    }

    /// Creates a cluster in which machine 1 has joined as `ip-1`.
    pub(super) fn with_member() -> Self {
        let mut fleet = Self::with_mesh("old");
        fleet.create_group_token("group", GROUP_SECRET, 9);
        fleet.start_first();
        fleet
    }

    /// Replaces the CA with a copy of the primary datacenter's CA. `cut_offs` lists (SPIFFE ID, certificate cut-off
    /// time) pairs.
    fn copy_primary_ca(&mut self, cut_offs: &[(&str, u64)]) {
        let root = v1::MeshRoot {
            active: true,
            intermediate: "signed by the primary".into(),
            ..Default::default()
        };
        let cut_offs = cut_offs.iter().map(|(id, millis)| v1::MeshCutOff {
            spiffe_id: (*id).to_owned(),
            not_issued_before_millis: *millis,
        });
        self.apply(Command::MeshCa(v1::MeshCaCommand {
            expect_modify_index: self.mesh_ca().modify_index,
            wanted: Some(v1::MeshCa {
                trust_domain: "primary.consul".into(),
                roots: vec![root],
                cut_offs: cut_offs.collect(),
                ..Default::default()
            }),
        }));
    }

    fn mesh_ca(&self) -> v1::MeshCa {
        let trace = ReadTrace::off();
        v1::MeshCa::clone(self.state().read(&trace).mesh_ca().rows.unwrap())
    }

    /// Creates an empty cluster that simulates replacing all servers of this cluster.
    fn replacement(&self) -> Self {
        let mut fleet = Self::with_mesh("new");
        fleet.now = self.now + MINUTE;
        fleet
    }

    pub(super) fn state(&self) -> &CatalogState {
        self.catalog.state()
    }

    pub(super) fn revoke_with_credentials(&mut self, accessor_ids: &[&str]) {
        self.now += MINUTE;
        let command = v1::RevokeNode {
            node: "IP-1".into(),
            datacenter: "dc1".into(),
            accessor_ids: accessor_ids.iter().map(|id| (*id).to_owned()).collect(),
            ..Default::default()
        };
        assert_eq!(self.apply(Command::RevokeNode(command)), "ok");
        self.now += MINUTE;
    }

    fn sign_leaf(&mut self, service: &str) -> String {
        self.machine(machine_command::Op::LeafIssued(v1::LeafIssued {
            node: "ip-1".into(),
            leaf: Some(v1::HeldLeaf {
                service: service.into(),
                expires_millis: self.now + LEAF_TTL,
            }),
        }))
    }

    /// Simulates the leader completing a pending certificate cut-off. Returns the services that have an active cut-off.
    fn cut_off_services(&mut self) -> String {
        let row = self.state().revocation("ip-1").unwrap().clone();
        if row.needs_cut_off {
            self.machine(machine_command::Op::CutOff(v1::RevocationCutOff {
                node: row.node,
                revoked_millis: row.revoked_millis,
                cut_off_millis: self.now,
                ends_millis: self.now + LEAF_TTL,
            }));
        }
        let cut_offs = self
            .state()
            .revocation_cut_offs("dc1", UnixMillis(self.now));
        let names = cut_offs.into_keys().map(|identity| match identity {
            ("dc1", service) => service.to_owned(),
            (datacenter, service) => format!("{service}@{datacenter}"),
        });
        names.collect::<Vec<_>>().join(" ")
    }

    /// Joins machine 2 under the name `ip-1` and returns its grant.
    fn start_successor(&mut self) -> v1::MachineGrant {
        self.create_group_token("later", LATER_GROUP_SECRET, 9);
        assert_eq!(self.redeem(LATER_GROUP_SECRET, "ip-1", 2, 2), "ok");
        self.register("ip-1", Some("passing"), None);
        self.state().machine_grant("ip-1", &hash(2)).unwrap()
    }

    fn renew(&mut self, machine: u8, grant: &v1::MachineGrant) -> String {
        self.machine(machine_command::Op::Renew(v1::MachineRenew {
            node: "ip-1".into(),
            key_hash: hash(machine),
            credentials: Some(credentials(machine)),
            grant: Some(grant.clone()),
        }))
    }

    fn refusal(&self, machine: u8, grant: &v1::MachineGrant) -> Option<CertificateRefusal> {
        self.state()
            .certificate_refusal("ip-1", &hash(machine), grant.joined_millis)
    }

    fn first_grant(&self) -> v1::MachineGrant {
        self.state().machine_grant("ip-1", &hash(1)).unwrap()
    }

    pub(super) fn save(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write(self.state(), &mut bytes).unwrap();
        bytes
    }

    pub(super) fn restore(&mut self, archive: &[u8]) -> String {
        self.restore_as(archive, false)
    }

    fn restore_as(&mut self, archive: &[u8], is_secondary: bool) -> String {
        let archived = Catalog::read_snapshot(&mut &archive[..]).unwrap();
        let restore_id = "r".to_owned();
        let mut commit = v1::RestoreCommit {
            restore_id: restore_id.clone(),
            takes_ca: self.state().is_replacement_of(archived.state()),
            datacenter: String::new(),
            is_secondary,
        };
        if self.state().cluster_version() >= 7 {
            commit.datacenter = "dc1".into();
        }
        self.apply(Command::RestoreBegin(v1::RestoreBegin {
            restore_id: restore_id.clone(),
            size_bytes: archive.len() as u64,
            sha256: hex::encode(Sha256::digest(archive)),
        }));
        self.apply(Command::RestoreChunk(v1::RestoreChunk {
            restore_id,
            offset: 0,
            data: archive.to_vec().into(),
        }));
        self.apply(Command::RestoreCommit(commit))
    }

    fn has_node(&self) -> bool {
        self.state()
            .read(&ReadTrace::off())
            .node("ip-1")
            .rows
            .is_some()
    }

    pub(super) fn create_token(&mut self, number: u8, token: v1::AclToken) -> String {
        let token = v1::AclToken {
            accessor_id: format!("a{number}"),
            secret_hash: hash(number),
            ..token
        };
        self.apply(Command::Acl(v1::AclCommand {
            op: Some(acl_command::Op::TokenSet(token)),
            ..Default::default()
        }))
    }
}

#[test]
fn revocation_invalidates_node_token_and_leaf_certificates() {
    let mut fleet = Fleet::with_member();
    let grant = fleet.first_grant();
    assert_eq!(fleet.sign_leaf("shop/cart"), "ok");
    fleet.revoke_with_credentials(&[]);

    assert_eq!((fleet.token(1), fleet.has_node()), (None, false));
    assert_eq!(fleet.refusal(1, &grant), Some(CertificateRefusal::Revoked));
    assert_eq!(fleet.cut_off_services(), "shop/cart web web-sidecar-proxy");
    assert_eq!(fleet.sign_leaf("web"), "join.revoked");
    assert_eq!(
        fleet.create_token(1, v1::AclToken::default()),
        "acl.token.revoked"
    );
    let node = Some(v1::Node {
        name: "ip-1".into(),
        address: "10.0.0.1".into(),
        ..Default::default()
    });
    let registration = Command::Register(v1::Register {
        node,
        ..Default::default()
    });
    assert_eq!(fleet.apply(registration), "catalog.node.revoked");
    fleet.now += LEAF_TTL;
    assert_eq!(fleet.cut_off_services(), "");
}

#[test]
fn revocation_covers_unexpired_leaf_certificates_of_departed_machine() {
    for (away, expected) in [(DAY, "cache web web-sidecar-proxy"), (4 * DAY, "")] {
        let mut fleet = Fleet::with_member();
        fleet.sign_leaf("cache");
        fleet.depart_for(11 * MINUTE);
        fleet.depart_for(away);
        assert_eq!((fleet.token(1), fleet.state().machine_records()), (None, 0));
        fleet.revoke_with_credentials(&[]);
        assert_eq!(fleet.cut_off_services(), expected);
    }
}

#[test]
fn expired_leaf_certificate_records_are_cleaned_up() {
    let mut fleet = Fleet::with_member();
    let has_record = |fleet: &Fleet| {
        let mut records = fleet.state().records();
        records.any(|record| matches!(record, weft_catalog::SnapshotRecord::LeafHolder(_)))
    };
    fleet.sign_leaf("cache");
    fleet.depart_for(11 * MINUTE);
    assert!(has_record(&fleet));
    fleet.depart_for(4 * DAY);
    assert!(!has_record(&fleet));
}

#[test]
fn restore_does_not_recreate_token_of_revoked_machine() {
    for away in [0, DAY] {
        let mut fleet = Fleet::with_member();
        let grant = fleet.first_grant();
        let archive = fleet.save();
        fleet.depart_for(away);
        fleet.revoke_with_credentials(&[]);
        assert_eq!(fleet.restore(&archive), "ok");
        assert_eq!((fleet.token(1), fleet.has_node()), (None, false));
        assert_eq!(fleet.renew(1, &grant), "join.revoked");
        assert_eq!(fleet.cut_off_services(), "web web-sidecar-proxy");
    }
}

#[test]
fn machine_reusing_revoked_name_remains_valid_after_restore() {
    let mut fleet = Fleet::with_member();
    let old_grant = fleet.first_grant();
    let before_revocation = fleet.save();
    fleet.revoke_with_credentials(&[]);
    let before_successor = fleet.save();
    assert_eq!(
        fleet.join("ip-1", 3),
        "join.revoked",
        "the machine had this token"
    );
    let new_grant = fleet.start_successor();
    let with_successor = fleet.save();
    let check = |fleet: &mut Fleet, archive: &[u8]| {
        assert_eq!(fleet.restore(archive), "ok");
        assert_eq!(fleet.refusal(2, &new_grant), None);
        assert_eq!(fleet.renew(1, &old_grant), "join.revoked");
        assert_eq!(fleet.renew(2, &new_grant), "ok");
        fleet.register("ip-1", Some("passing"), None);
        assert_eq!(
            [fleet.allowed(1), fleet.allowed(2)],
            [None, Some(only("web"))]
        );
        assert_eq!(
            fleet.refusal(1, &old_grant),
            Some(CertificateRefusal::Revoked)
        );
    };
    for archive in [&before_revocation, &before_successor, &with_successor] {
        check(&mut fleet, archive);
    }
    for archive in [&before_successor, &with_successor] {
        let mut replacement = fleet.replacement();
        check(&mut replacement, archive);
        check(&mut replacement, &before_revocation);
    }
}

#[test]
fn revocation_on_empty_cluster_applies_to_later_restore() {
    let mut old = Fleet::with_member();
    old.sign_leaf("cache");
    let mut fleet = old.replacement();
    fleet.revoke_with_credentials(&[]);
    assert_eq!(fleet.cut_off_services(), "");
    assert_eq!(fleet.restore(&old.save()), "ok");
    assert_eq!((fleet.token(1), fleet.has_node()), (None, false));
    assert_eq!(fleet.cut_off_services(), "cache web web-sidecar-proxy");
}

#[test]
fn restoring_newer_archive_revokes_machine_allowed_by_older_archive() {
    let mut old = Fleet::with_member();
    old.revoke_with_credentials(&[]);
    let grant = old.start_successor();
    let older = old.save();
    old.revoke_with_credentials(&[]);
    let mut fleet = old.replacement();
    fleet.restore(&older);
    assert_eq!(fleet.refusal(2, &grant), None);
    fleet.restore(&old.save());
    assert_eq!(fleet.refusal(2, &grant), Some(CertificateRefusal::Revoked));
    assert_eq!(fleet.token(2), None);
}

#[test]
fn restore_imports_only_group_join_tokens_and_only_into_empty_cluster() {
    let mut old = Fleet::with_member();
    old.create_group_token("spent", 202, 1);
    old.redeem(202, "ip-2", 2, 2);
    let op = Some(join_token_command::Op::Create(v1::JoinTokenCreate {
        id: "single".into(),
        secret_hash: hash(203),
        node: "db-1".into(),
        ttl_millis: DAY,
        ..Default::default()
    }));
    old.apply(Command::JoinToken(v1::JoinTokenCommand { op }));
    let archive = old.save();
    let tokens_after_restore = |fleet: &mut Fleet| {
        assert_eq!(fleet.restore(&archive), "ok");
        let trace = ReadTrace::off();
        let tokens = fleet.state().read(&trace).join_tokens().rows.into_iter();
        tokens
            .map(|token| format!("{} {}", token.id, token.uses))
            .collect::<Vec<_>>()
    };
    let revoke_group_token = |fleet: &mut Fleet| {
        let op = Some(join_token_command::Op::Revoke("group".into()));
        assert_eq!(
            fleet.apply(Command::JoinToken(v1::JoinTokenCommand { op })),
            "ok"
        );
    };

    let mut fleet = old.replacement();
    assert_eq!(tokens_after_restore(&mut fleet), ["group 1"]);
    revoke_group_token(&mut fleet);
    assert_eq!(tokens_after_restore(&mut fleet), [""; 0]);
    let mut too_late = old.replacement();
    too_late.now += 100 * DAY;
    assert_eq!(tokens_after_restore(&mut too_late), [""; 0]);
    revoke_group_token(&mut old);
    assert_eq!(tokens_after_restore(&mut old), ["single 0", "spent 1"]);
}

#[test]
fn grant_restores_token_of_machine_that_joined_after_archive_was_saved() {
    let mut old = Fleet::with_mesh("old");
    let archive = old.save();
    old.create_group_token("group", GROUP_SECRET, 9);
    let grant = old.start_first();
    let mut fleet = old.replacement();
    assert_eq!(fleet.renew(1, &grant), "join.agent_token");
    assert_eq!(fleet.restore(&archive), "ok");
    assert_eq!(fleet.renew(1, &grant), "ok");
    assert_eq!(fleet.allowed(1), Some(only("web")));
}

#[test]
fn remote_service_revocations_survive_repeated_revoke_and_restore() {
    let mut fleet = Fleet::with_mesh("old");
    let archive = fleet.save();
    let remote = |datacenter: &str| v1::RemoteService {
        datacenter: datacenter.into(),
        service: "web".into(),
    };
    fleet.apply(Command::RevokeNode(v1::RevokeNode {
        node: "ip-1".into(),
        datacenter: "dc1".into(),
        remote_services: vec![remote("dc3"), remote("dc2"), remote("dc3")],
        ..Default::default()
    }));
    assert_eq!(fleet.cut_off_services(), "web@dc2 web@dc3");
    fleet.revoke_with_credentials(&[]);
    assert!(fleet.state().revocation("ip-1").unwrap().needs_cut_off);
    fleet.restore(&archive);
    assert_eq!(fleet.cut_off_services(), "web@dc2 web@dc3");
}

#[test]
fn secondary_datacenter_restore_skips_tokens_deleted_in_primary() {
    let token = |local, copied| v1::AclToken {
        local,
        copied,
        ..Default::default()
    };
    let mut old = Fleet::with_mesh("old");
    old.create_token(1, token(false, true));
    old.create_token(2, token(false, true));
    old.create_token(3, token(false, false));
    old.create_token(4, token(true, false));
    let archive = old.save();
    // Each case is (whether the new cluster has copied the primary's CA, its existing copy of token 1, tokens expected
    // after the restore).
    for (has_copied_ca, copy, expected) in [
        (true, Some(token(false, false)), &[1, 4][..]),
        (true, Some(token(false, true)), &[1, 3, 4]),
        (true, None, &[1, 2, 3, 4]),
        (false, Some(token(false, false)), &[1, 2, 3, 4]),
    ] {
        let mut fleet = old.replacement();
        if has_copied_ca {
            fleet.copy_primary_ca(&[]);
        }
        if let Some(copy) = copy {
            fleet.create_token(1, copy);
        }
        assert_eq!(fleet.restore_as(&archive, true), "ok");
        let kept = Vec::from_iter((1..=4).filter(|number| fleet.token(*number).is_some()));
        assert_eq!(kept, expected);
    }
}

#[test]
fn secondary_datacenter_restore_keeps_latest_certificate_cut_off() {
    let mut old = Fleet::with_mesh("old");
    old.copy_primary_ca(&[("web", 1), ("db", 9), ("cache", 3)]);
    let mut fleet = old.replacement();
    fleet.copy_primary_ca(&[("web", 5), ("db", 5), ("api", 5)]);
    assert_eq!(fleet.restore_as(&old.save(), true), "ok");
    let cut_offs = fleet.mesh_ca().cut_offs.into_iter();
    let cut_offs =
        cut_offs.map(|cut| format!("{} {}", cut.spiffe_id, cut.not_issued_before_millis));
    assert_eq!(
        Vec::from_iter(cut_offs),
        ["web 5", "db 9", "api 5", "cache 3"]
    );
}

#[test]
fn token_with_single_node_policy_is_treated_as_agent_token() {
    use v1::AclRuleResource::{Acl, Node};
    let write = |resource: v1::AclRuleResource, label: &str, prefix| v1::AclRule {
        resource: resource.into(),
        label: label.into(),
        prefix,
        access: v1::AclRuleAccess::Write.into(),
        ..Default::default()
    };
    let mut fleet = Fleet::with_mesh("old");
    let policies = [
        vec![write(Node, "ip-1", false)],
        vec![write(Node, "ip-1", true)],
        vec![write(Node, "ip-1", false), write(Node, "ip-2", false)],
        vec![write(Node, "ip-1", false), write(Acl, "", false)],
    ];
    for (number, parsed) in (1..).zip(policies) {
        let id = format!("p{number}");
        let policy = v1::AclPolicy {
            id: id.clone(),
            name: id.clone(),
            parsed,
            ..Default::default()
        };
        fleet.acl(acl_command::Op::PolicySet(policy), false);
        let token = v1::AclToken {
            policy_ids: vec![id],
            ..Default::default()
        };
        assert_eq!(fleet.create_token(number, token), "ok");
    }
    fleet.create_token(5, agent_token("ip-1", "dc2", &only("web")));
    let found = fleet.state().agent_tokens("ip-1", "dc1");
    assert_eq!(
        found
            .iter()
            .map(|token| &*token.accessor_id)
            .collect::<Vec<_>>(),
        ["a1"]
    );

    let archive = fleet.save();
    fleet.revoke_with_credentials(&["a1"]);
    fleet.restore(&archive);
    let kept: Vec<_> = (1..=5)
        .filter(|number| fleet.token(*number).is_some())
        .collect();
    assert_eq!(kept, [2, 3, 4, 5]);
}

#[test]
fn cluster_below_version_7_uses_legacy_revocation_and_rejects_newer_archive() {
    let mut fleet = Fleet::with_uses(9);
    assert_eq!(fleet.start_first().joined_millis, 0);
    let archive = fleet.save();
    fleet.now += MINUTE;
    fleet.revoke(false);
    fleet.restore(&archive);
    let token = fleet.token(1).unwrap();
    assert!(
        fleet.state().is_revoked_token(&token, "dc1"),
        "the leader deletes it"
    );
    assert!(!fleet.state().is_revoked_token(&token, "dc2"));
    assert_eq!(
        fleet.restore(&Fleet::with_member().save()),
        "restore.version"
    );
    let revocation = Command::RevokeNode(v1::RevokeNode {
        datacenter: "dc1".into(),
        ..Default::default()
    });
    assert_eq!(required_cluster_version(&revocation), 7);
}

#[test]
fn grant_restores_additional_read_namespaces() {
    let mut fleet = Fleet::with_member();
    let changes = [("data", None), ("logs", Some("edge"))];
    for (namespace, gateway) in changes {
        let add = Some(v1::MachineServices {
            gateways: gateway.into_iter().map(str::to_owned).collect(),
            read_namespaces: vec![namespace.into()],
            ..Default::default()
        });
        fleet.machine(machine_command::Op::ChangeServices(
            v1::MachineServicesChange {
                node: "ip-1".into(),
                add,
                remove: None,
            },
        ));
    }
    fleet.renew_first(None);
    let grant = fleet.first_grant();
    let allowed = fleet.allowed(1).unwrap();
    assert_eq!(allowed.read_namespaces, ["data", "logs"]);
    fleet.depart_for(DAY);
    assert_eq!(fleet.token(1), None);
    assert_eq!(fleet.renew(1, &grant), "ok");
    assert_eq!(fleet.allowed(1), Some(allowed));
}
