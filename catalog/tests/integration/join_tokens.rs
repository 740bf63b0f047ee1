//! Tests for join tokens, each of which is valid for one node, one key and a limited time.

use bytes::Bytes;
use weft_catalog::{Catalog, JOIN_TOKENS_MAX, ReadTrace, snapshot};
use weft_proto::v1::join_token_command::Op;
use weft_proto::v1::outcome::Result::Refusal;
use weft_proto::v1::{self, stamped::Command};

const HOUR: u64 = 3_600_000;

#[derive(Default)]
struct World {
    catalog: Catalog,
    now: u64,
}

impl World {
    /// Applies a join token operation. Returns `ok`, or the reason ID if the operation is rejected.
    fn apply(&mut self, op: Op) -> String {
        let command = v1::JoinTokenCommand { op: Some(op) };
        let command = Command::JoinToken(command);
        let outcome = self.catalog.apply_next(self.now, command);
        match outcome.result {
            Some(Refusal(refusal)) => refusal.reason,
            _ => "ok".into(),
        }
    }

    fn create_token(&mut self, id: &str, secret: u8, node: &str) -> String {
        self.apply(Op::Create(v1::JoinTokenCreate {
            read_namespaces: Vec::new(),
            docker_host: false,
            namespaces: Vec::new(),
            gateways: Default::default(),
            group: None,
            services: Default::default(),
            id: id.into(),
            secret_hash: Bytes::from(vec![secret; 32]),
            node: node.into(),
            ttl_millis: HOUR,
        }))
    }

    fn redeem(&mut self, secret: u8, node: &str, key: u8) -> String {
        self.apply(Op::Redeem(v1::JoinTokenRedeem {
            secret_hash: Bytes::from(vec![secret; 32]),
            node: node.into(),
            used_by: Bytes::from(vec![key; 32]),
            ..Default::default()
        }))
    }

    fn ids(&self) -> Vec<(String, bool)> {
        let trace = ReadTrace::off();
        let tokens = self.catalog.state().read(&trace).join_tokens();
        let row = |token: &v1::JoinToken| (token.id.clone(), token.used_millis != 0);
        tokens.rows.iter().map(|token| row(token)).collect()
    }
}

#[test]
fn join_token_is_redeemable_once_by_named_node_before_expiry() {
    let mut world = World {
        now: HOUR,
        ..World::default()
    };
    assert_eq!(world.create_token("t1", 1, "web-1"), "ok");
    assert_eq!(world.create_token("t1", 9, "web-1"), "join_token.exists");
    assert_eq!(world.redeem(2, "web-1", 7), "join_token.unknown");
    assert_eq!(world.redeem(1, "web-2", 7), "join_token.node");
    assert_eq!(world.redeem(1, "WEB-1", 7), "ok");
    assert_eq!(world.ids(), [("t1".to_owned(), true)]);
    // The same key may redeem the token again, because the first response may have been lost. A different key is
    // rejected, because it indicates a stolen token.
    assert_eq!(world.redeem(1, "web-1", 7), "ok");
    assert_eq!(world.redeem(1, "web-1", 8), "join_token.used");
    assert_eq!(world.create_token("t2", 2, "web-2"), "ok");
    world.now += HOUR;
    assert_eq!(world.redeem(2, "web-2", 7), "join_token.expired");
    assert_eq!(world.redeem(1, "web-1", 7), "join_token.expired");
}

#[test]
fn join_tokens_support_revocation_cleanup_and_count_limit() {
    let mut world = World::default();
    assert_eq!(world.create_token("t1", 1, "a"), "ok");
    assert_eq!(world.apply(Op::Revoke("T1".into())), "ok");
    assert_eq!(world.apply(Op::Revoke("t1".into())), "join_token.unknown");
    assert_eq!(world.redeem(1, "a", 7), "join_token.unknown");
    // Before cluster version 6, the limit is 4,096 tokens.
    for number in 0..4_096 {
        assert_eq!(world.create_token(&format!("n{number}"), 3, "a"), "ok");
    }
    assert_eq!(world.create_token("more", 4, "a"), "join_token.too_many");
    world.now += 26 * HOUR;
    assert_eq!(world.create_token("more", 4, "a"), "ok");
    assert_eq!(world.ids(), [("more".to_owned(), false)]);
}

#[test]
fn used_and_expired_tokens_do_not_count_towards_limit() {
    let mut world = World {
        now: HOUR,
        ..World::default()
    };
    world
        .catalog
        .apply_accepted(Command::ClusterVersion(v1::ClusterVersion { version: 6 }));
    for number in 0..JOIN_TOKENS_MAX {
        assert_eq!(world.create_token(&format!("n{number}"), 3, "a"), "ok");
    }
    assert_eq!(world.create_token("more", 4, "a"), "join_token.too_many");
    assert_eq!(world.redeem(3, "a", 7), "ok");
    assert_eq!(world.create_token("more", 4, "a"), "ok");
    world.now += HOUR;
    assert_eq!(world.create_token("last", 5, "a"), "ok");
    assert_eq!(world.catalog.state().open_join_tokens(), 1);
}

#[test]
fn create_with_invalid_fields_is_rejected() {
    let mut world = World::default();
    let whole = v1::JoinTokenCreate {
        read_namespaces: Vec::new(),
        docker_host: false,
        namespaces: Vec::new(),
        group: None,
        gateways: Default::default(),
        services: Default::default(),
        id: "t".into(),
        secret_hash: Bytes::from(vec![1; 32]),
        node: "a".into(),
        ttl_millis: HOUR,
    };
    let broken: [fn(&mut v1::JoinTokenCreate); 5] = [
        |create| create.id.clear(),
        |create| create.node.clear(),
        |create| create.secret_hash = Bytes::from_static(b"short"),
        |create| create.ttl_millis = 0,
        |create| create.ttl_millis = u64::MAX,
    ];
    for breaking in broken {
        let mut create = whole.clone();
        breaking(&mut create);
        assert_ne!(world.apply(Op::Create(create)), "ok");
        assert_eq!(world.ids(), []);
    }
}

#[test]
fn snapshot_preserves_join_tokens() {
    let mut world = World::default();
    world.create_token("t1", 1, "web-1");
    world.redeem(1, "web-1", 7);
    world.create_token("t2", 2, "web-2");
    let mut bytes = Vec::new();
    snapshot::write(world.catalog.state(), &mut bytes).unwrap();
    let restored = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(restored.state().hash(), world.catalog.state().hash());
    let mut again = World {
        catalog: restored,
        now: world.now,
    };
    assert_eq!(again.redeem(1, "web-1", 8), "join_token.used");
    assert_eq!(again.redeem(2, "web-2", 8), "ok");
}
