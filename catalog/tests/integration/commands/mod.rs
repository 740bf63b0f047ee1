//! Generates random commands deterministically from a seed.
#![allow(
    clippy::unwrap_used,
    dead_code,
    unreachable_pub,
    reason = "shared by tests, outside #[test] functions"
)]

use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::{self, acl_command::Op as AclOp, stamped::Command, txn_op::Op};

/// A small seeded random number generator with the same results on all platforms.
pub struct CommandRng(pub u64);

impl CommandRng {
    pub fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }

    pub fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[usize::try_from(self.roll(from.len() as u64)).unwrap()]
    }
}

pub const KEYS: [&str; 7] = ["a", "a/b", "a/b/c", "ab", "b", "b/x", ""];
pub const NODES: [&str; 4] = ["n1", "N2", "n2", "n3"];
pub const SERVICES: [&str; 3] = ["web", "Web", "db"];
pub const IDS: [&str; 3] = ["s1", "s2", "s3"];
pub const CHECKS: [&str; 3] = ["serfHealth", "c1", "c2"];
pub const STATES: [&str; 3] = ["passing", "warning", "critical"];

pub fn key(rng: &mut CommandRng) -> v1::KvEntry {
    let value = rng.pick(&["", "x", "y"]).as_bytes();
    v1::KvEntry {
        key: rng.pick(&KEYS).as_bytes().to_vec().into(),
        value: value.to_vec().into(),
        flags: rng.roll(2),
        session: format!("id{}", rng.roll(4)),
        modify_index: rng.roll(60),
        ..v1::KvEntry::default()
    }
}

pub fn kv(rng: &mut CommandRng) -> v1::KvCommand {
    let verb = 1 + i32::try_from(rng.roll(7)).unwrap();
    v1::KvCommand {
        verb,
        entry: Some(key(rng)),
        ..v1::KvCommand::default()
    }
}

pub fn node(rng: &mut CommandRng) -> v1::Node {
    v1::Node {
        id: rng.pick(&["", "", "id-1", "id-2"]).into(),
        name: rng.pick(&NODES).into(),
        address: rng.pick(&["10.0.0.1", "10.0.0.2"]).into(),
        ..v1::Node::default()
    }
}

pub fn service(rng: &mut CommandRng) -> v1::Service {
    v1::Service {
        id: rng.pick(&IDS).into(),
        name: rng.pick(&SERVICES).into(),
        tags: vec![rng.pick(&["t1", "t2"]).into()],
        address: rng.pick(&["", "10.0.0.9"]).into(),
        modify_index: rng.roll(60),
        kind: rng
            .pick(&["", "", "connect-proxy", "terminating-gateway"])
            .into(),
        proxy_json: rng
            .pick(&[
                r#"{"DestinationServiceName":"web"}"#,
                r#"{"DestinationServiceName":"DB"}"#,
                "",
            ])
            .into(),
        connect_json: rng.pick(&["", r#"{"Native":true}"#]).into(),
        ..v1::Service::default()
    }
}

pub fn check(rng: &mut CommandRng) -> v1::Check {
    v1::Check {
        node: rng.pick(&NODES).into(),
        id: rng.pick(&CHECKS).into(),
        status: rng.pick(&STATES).into(),
        service_id: rng.pick(&["", "s1", "s2"]).into(),
        modify_index: rng.roll(60),
        ..v1::Check::default()
    }
}

pub fn register(rng: &mut CommandRng) -> v1::Register {
    let node = node(rng);
    let service = (rng.roll(2) == 0).then(|| service(rng));
    let checks = (0..rng.roll(3)).map(|_| check(rng)).collect();
    v1::Register {
        node: Some(node),
        service,
        checks,
        skip_node_update: rng.roll(4) == 0,
    }
}

pub fn deregister(rng: &mut CommandRng) -> v1::Deregister {
    v1::Deregister {
        node: rng.pick(&NODES).into(),
        service_id: rng.pick(&["", "s1", "s2", "s3"]).into(),
        check_id: rng.pick(&["", "c1", "c2"]).into(),
        expect_modify_index: rng.roll(4) / 3 * rng.roll(60),
        ..v1::Deregister::default()
    }
}

pub fn session(rng: &mut CommandRng) -> v1::Session {
    v1::Session {
        id: format!("id{}", rng.roll(4)),
        node: rng.pick(&NODES).into(),
        behavior: rng.pick(&["", "release", "delete"]).into(),
        lock_delay_millis: rng.roll(2) * 5,
        ttl_millis: rng.roll(2) * 10,
        node_checks: (rng.roll(2) == 0)
            .then(|| "c1".to_owned())
            .into_iter()
            .collect(),
        ..v1::Session::default()
    }
}

pub fn txn(rng: &mut CommandRng) -> v1::Txn {
    let ops = (0..1 + rng.roll(3)).map(|_| {
        let verb = 1 + i32::try_from(rng.roll(5)).unwrap();
        let op = match rng.roll(5) {
            0 => Op::Node(v1::NodeOp {
                verb,
                node: Some(node(rng)),
            }),
            1 => Op::Service(v1::ServiceOp {
                verb,
                node: rng.pick(&NODES).into(),
                service: Some(service(rng)),
            }),
            2 => Op::Check(v1::CheckOp {
                verb,
                check: Some(check(rng)),
            }),
            _ => Op::Kv(v1::KvCommand {
                verb: 1 + i32::try_from(rng.roll(13)).unwrap(),
                entry: Some(key(rng)),
                ..v1::KvCommand::default()
            }),
        };
        v1::TxnOp { op: Some(op) }
    });
    v1::Txn { ops: ops.collect() }
}

pub fn config_entry(rng: &mut CommandRng, index: u64) -> v1::ConfigEntryCommand {
    let name = rng.pick(&["web", "db"]);
    let text = match rng.roll(3) {
        0 => format!(
            r#"{{"Kind":"terminating-gateway","Name":"{name}","Services":[{{"Name":"{}"}}]}}"#,
            rng.pick(&["web", "db", "*"])
        ),
        1 => format!(
            r#"{{"Kind":"ingress-gateway","Name":"{name}","Listeners":[{{"Port":80,"Services":[{{"Name":"{}"}}]}}]}}"#,
            rng.pick(&["web", "db", "nothing"])
        ),
        _ => format!(
            r#"{{"Kind":"service-defaults","Name":"{name}",{}}}"#,
            rng.pick(&[
                r#""Protocol":"http""#,
                r#""Protocol":"tcp""#,
                r#""Destination":{"Addresses":["API.example.com."],"Port":443}"#,
            ])
        ),
    };
    let entry = ParsedConfigEntry::parse(&serde_json::from_str(&text).unwrap()).unwrap();
    v1::ConfigEntryCommand {
        verb: 1 + i32::try_from(rng.roll(4)).unwrap(),
        entry: Some(v1::ConfigEntry {
            modify_index: rng.roll(index),
            ..entry.row()
        }),
    }
}

pub fn prepared_query(rng: &mut CommandRng) -> v1::PreparedQueryCommand {
    let template = (rng.roll(2) == 0).then(|| v1::QueryTemplate {
        r#type: "name_prefix_match".into(),
        ..v1::QueryTemplate::default()
    });
    v1::PreparedQueryCommand {
        verb: 1 + i32::try_from(rng.roll(3)).unwrap(),
        query: Some(v1::PreparedQuery {
            id: format!("q{}", rng.roll(4)),
            name: rng.pick(&["", "a", "A", "ab", "q1"]).into(),
            session: rng.pick(&["", "id0", "id1"]).into(),
            service: "web".into(),
            template,
            ..v1::PreparedQuery::default()
        }),
        judged_name: (rng.roll(3) == 0).then(|| rng.pick(&["", "a", "A"]).into()),
    }
}

pub fn coordinates(rng: &mut CommandRng) -> v1::CoordinateBatch {
    let rows = (0..rng.roll(3)).map(|_| v1::Coordinate {
        node: rng.pick(&["n1", "N1", "n2", "nobody"]).into(),
        number_bits: vec![rng.roll(3)],
    });
    v1::CoordinateBatch {
        coordinates: rows.collect(),
    }
}

pub fn acl(rng: &mut CommandRng, index: u64) -> v1::AclCommand {
    let id = format!("x{}", rng.roll(3));
    let other = format!("x{}", rng.roll(3));
    let name = rng.pick(&["a", "A", "b"]).to_owned();
    let op = match rng.roll(12) {
        0 => AclOp::Initialize(v1::AclInitialize::default()),
        1 => AclOp::Bootstrap(v1::AclBootstrap {
            token: Some(acl_token(rng, id, other)),
            reset_index: rng.roll(index),
        }),
        2..=3 => AclOp::TokenSet(acl_token(rng, id, other)),
        4 => AclOp::TokensDelete(v1::AclTokensDelete {
            accessor_ids: vec![id],
            expired: rng.roll(2) == 0,
        }),
        5 => AclOp::PolicySet(v1::AclPolicy {
            id,
            name,
            ..v1::AclPolicy::default()
        }),
        6 => AclOp::PolicyDelete(id),
        7 => AclOp::RoleSet(v1::AclRole {
            id,
            name,
            policy_ids: vec![other],
            ..v1::AclRole::default()
        }),
        8 => AclOp::RoleDelete(id),
        9 => AclOp::AuthMethodSet(v1::AclAuthMethod {
            name,
            r#type: "jwt".into(),
            ..v1::AclAuthMethod::default()
        }),
        10 => AclOp::BindingRuleSet(v1::AclBindingRule {
            id,
            auth_method: name,
            ..v1::AclBindingRule::default()
        }),
        _ => AclOp::AuthMethodDelete(name),
    };
    v1::AclCommand {
        secret: Default::default(),
        op: Some(op),
        update: rng.roll(2) == 0,
    }
}

fn acl_token(rng: &mut CommandRng, accessor_id: String, linked: String) -> v1::AclToken {
    v1::AclToken {
        accessor_id,
        secret_hash: vec![rng.roll(4) as u8; 32].into(),
        policy_ids: (rng.roll(2) == 0)
            .then(|| linked.clone())
            .into_iter()
            .collect(),
        role_ids: (rng.roll(2) == 0).then_some(linked).into_iter().collect(),
        auth_method: rng.pick(&["", "", "a"]).into(),
        expires_millis: rng.roll(2) * 300,
        ..v1::AclToken::default()
    }
}

pub fn command(rng: &mut CommandRng, index: u64) -> Command {
    let id = format!("id{}", rng.roll(4));
    match rng.roll(20) {
        0..=4 => Command::Kv(kv(rng)),
        5..=9 => Command::Register(register(rng)),
        10..=11 => Command::Deregister(deregister(rng)),
        12..=13 => Command::SessionCreate(v1::SessionCreate {
            session: Some(session(rng)),
        }),
        14 => Command::SessionDestroy(v1::SessionDestroy { id }),
        15 => Command::SessionRenew(v1::SessionRenew { id }),
        16 => Command::SessionExpire(v1::SessionExpire {
            id,
            renewal_epoch: 1 + rng.roll(2),
            term: rng.roll(3),
        }),
        17 => Command::Txn(txn(rng)),
        18 => Command::TombstoneReap(v1::TombstoneReap {
            up_to_index: rng.roll(index),
        }),
        _ if rng.roll(3) == 0 => Command::LeaderStart(v1::LeaderStart::default()),
        _ if rng.roll(2) == 0 => Command::ConfigEntry(config_entry(rng, index)),
        _ if rng.roll(2) == 0 => Command::PreparedQuery(prepared_query(rng)),
        _ if rng.roll(2) == 0 => Command::Coordinates(coordinates(rng)),
        _ => Command::Autopilot(v1::AutopilotConfig {
            min_quorum: 3,
            ..v1::AutopilotConfig::default()
        }),
    }
}

pub fn stamped(rng: &mut CommandRng, index: u64) -> v1::Stamped {
    let command = Some(command(rng, index));
    v1::Stamped {
        at_millis: index * 3 + rng.roll(9),
        term: index / 50,
        command,
        ..v1::Stamped::default()
    }
}

/// Like [`stamped`], but every fourth command is an ACL command.
pub fn stamped_with_acl(rng: &mut CommandRng, index: u64) -> v1::Stamped {
    let stamped = stamped(rng, index);
    if !index.is_multiple_of(4) {
        return stamped;
    }
    v1::Stamped {
        command: Some(Command::Acl(acl(rng, index))),
        ..stamped
    }
}

fn peer_service(rng: &mut CommandRng) -> v1::PeerService {
    let name = rng.pick(&["web", "db"]);
    let instance = |rng: &mut CommandRng| {
        let service = v1::Service {
            id: rng.pick(&IDS).into(),
            name: name.into(),
            tags: vec![rng.pick(&["t1", "t2"]).into()],
            connect_json: rng.pick(&["", r#"{"Native":true}"#]).into(),
            ..v1::Service::default()
        };
        let check = v1::Check {
            id: format!("{}:overall-check", service.id),
            status: rng.pick(&STATES).into(),
            ..v1::Check::default()
        };
        v1::PeerInstance {
            node: Some(node(rng)),
            service: Some(service),
            checks: vec![check],
        }
    };
    let entry = v1::ConfigEntry {
        kind: "service-defaults".into(),
        name: name.into(),
        json: rng
            .pick(&[r#"{"Protocol":"http"}"#, r#"{"Protocol":"tcp"}"#])
            .into(),
        ..v1::ConfigEntry::default()
    };
    v1::PeerService {
        name: name.into(),
        instances: (0..rng.roll(4)).map(|_| instance(rng)).collect(),
        entries: vec![entry],
    }
}

fn peer_service_change(rng: &mut CommandRng) -> v1::PeerServiceChange {
    let service = peer_service(rng);
    v1::PeerServiceChange {
        name: service.name,
        instances: service.instances,
        removed: vec![v1::PeerInstanceKey {
            node: node(rng).name,
            id: rng.pick(&IDS).into(),
        }],
        entries: service.entries,
    }
}

/// Generates a command that changes a peering or its imported data, or occasionally reaps tombstones.
pub fn stamped_with_peering(rng: &mut CommandRng, index: u64) -> v1::Stamped {
    let peer = rng.pick(&["east", "west"]).to_owned();
    let peering = |change| v1::PeeringCommand {
        change: Some(change),
        ..v1::PeeringCommand::default()
    };
    let command = match rng.roll(20) {
        0 => Command::Peering(peering(Change::Remove(peer))),
        1..=3 => Command::Peering(peering(Change::Put(v1::Peering {
            name: peer,
            id: rng.pick(&["1", "1", "1", "2"]).into(),
            stage: v1::PeeringStage::Active.into(),
            gateways: vec![rng.pick(&["192.0.2.1:8443", "192.0.2.2:8443"]).into()],
            sealed_secret: rng.pick(&["s3cret", "s3cret-2"]).into(),
            ..v1::Peering::default()
        }))),
        4 => Command::TombstoneReap(v1::TombstoneReap {
            up_to_index: rng.roll(index),
        }),
        _ => Command::Peering(peering(Change::Import(v1::PeerImport {
            peer,
            id: "1".into(),
            services: (0..rng.roll(3)).map(|_| peer_service(rng)).collect(),
            changes: (0..rng.roll(2)).map(|_| peer_service_change(rng)).collect(),
            removed: (0..rng.roll(2))
                .map(|_| rng.pick(&["web", "DB"]).into())
                .collect(),
        }))),
    };
    v1::Stamped {
        command: Some(command),
        ..v1::Stamped::default()
    }
}

/// Builds a command that registers a node with 2 KiB of metadata.
pub fn big_node(index: u64) -> v1::Stamped {
    let node = v1::Node {
        name: format!("big-{index}"),
        address: "10.0.0.3".into(),
        meta: [("filler".to_owned(), "x".repeat(2_048))].into(),
        ..v1::Node::default()
    };
    v1::Stamped {
        command: Some(Command::Register(v1::Register {
            node: Some(node),
            ..v1::Register::default()
        })),
        ..v1::Stamped::default()
    }
}
