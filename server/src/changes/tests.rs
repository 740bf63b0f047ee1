use weft_catalog::CLUSTER_VERSION_MAX;
use weft_proto::ids::LogIndex;

use super::*;

#[derive(Default)]
struct ChangesFixture {
    catalog: Catalog,
    log: u64,
    recent: RecentChanges,
}

impl ChangesFixture {
    /// Applies a command, as the state machine does. Returns its catalog index.
    fn apply(&mut self, command: Command, accessor: &str) -> u64 {
        self.log += 1;
        let stamped = v1::Stamped {
            at_millis: self.log * 1_000,
            term: 3,
            accessor: accessor.to_owned(),
            command: Some(command),
            ..v1::Stamped::default()
        };
        let command = stamped.command.as_ref().unwrap();
        let probe = RecordProbe::new(self.catalog.state(), command);
        let outcome = self.catalog.apply(LogIndex(self.log), &stamped).unwrap();
        self.recent
            .record(&stamped, probe, &outcome, &mut self.catalog);
        outcome.index
    }

    /// Registers an instance of `payments` with a check that has the given status and output.
    fn register(&mut self, status: &str, output: &str) -> u64 {
        let command = Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "n7".into(),
                address: "10.0.0.7".into(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                id: "payments-2".into(),
                name: "payments".into(),
                ..v1::Service::default()
            }),
            checks: vec![v1::Check {
                name: "tcp".into(),
                service_id: "payments-2".into(),
                status: status.into(),
                output: output.into(),
                ..v1::Check::default()
            }],
            ..v1::Register::default()
        });
        self.apply(command, "agent-token")
    }

    fn page(&self, query: &ChangeQuery) -> ChangePage {
        self.recent.page(query, self.catalog.state().index().get())
    }

    /// Returns the summaries of the changes that match `query`, newest first.
    fn summaries(&self, query: &ChangeQuery) -> Vec<String> {
        let changes = self.page(query).changes;
        changes
            .iter()
            .map(|change| change.summary.clone())
            .collect()
    }
}

fn all() -> ChangeQuery {
    ChangeQuery {
        limit: 500,
        ..ChangeQuery::default()
    }
}

#[test]
fn catalog_changes_are_recorded_with_readable_summaries() {
    let mut world = ChangesFixture::default();
    let start = v1::LeaderStart {
        raft_id: "r1".into(),
        node_name: "s1".into(),
        ..v1::LeaderStart::default()
    };
    world.apply(Command::LeaderStart(start), "");
    world.register("passing", "");
    let before = world.register("passing", "ok");
    let critical = world.register("critical", "\n connection refused\nmore");
    world.register("passing", "ok");
    assert_eq!(
        world.summaries(&all()),
        [
            "the check \"tcp\" of payments-2 on n7 changed from critical to passing",
            "payments-2 on n7 is critical: connection refused",
            "payments-2 on n7 was registered",
            "node n7 was registered",
            "s1 became the leader (term 3)",
        ]
    );
    let since = ChangeQuery {
        since: before,
        name: "Payments".into(),
        kind: Some(ChangedKind::Check),
        limit: 500,
    };
    let page = world.page(&since);
    assert_eq!((page.changes.len(), page.known_after), (2, 0));
    let change = &page.changes[1];
    assert_eq!((change.index, change.at_millis), (critical, 4_000));
    assert_eq!((&*change.node, &*change.accessor), ("n7", "agent-token"));
    assert!(change.before.contains("\"Status\":\"passing\""));
    assert!(change.after.contains("\"Status\":\"critical\""));
    let one = ChangeQuery { limit: 1, ..all() };
    assert_eq!(world.summaries(&one).len(), 1);
    // Changes after the published index are not returned.
    assert_eq!(world.recent.page(&all(), before).changes.len(), 3);
}

#[test]
fn config_entry_matches_name_with_or_without_kind_prefix() {
    let mut world = ChangesFixture::default();
    let entry = v1::ConfigEntry {
        kind: "service-defaults".into(),
        name: "db".into(),
        json: r#"{"Kind":"service-defaults","Name":"db","Protocol":"tcp"}"#.into(),
        ..v1::ConfigEntry::default()
    };
    let command = v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Set.into(),
        entry: Some(entry),
    };
    world.apply(Command::ConfigEntry(command), "");
    for (name, count) in [
        ("db", 1),
        ("service-defaults/DB", 1),
        ("service-defaults", 0),
    ] {
        let name = name.to_owned();
        let changes = world.page(&ChangeQuery { name, ..all() }).changes;
        assert_eq!(changes.len(), count);
        assert!(changes.iter().all(|change| change.before.is_empty()));
    }
}

#[test]
fn history_omits_kv_writes_and_token_secrets() {
    let mut world = ChangesFixture::default();
    let version = CLUSTER_VERSION_MAX;
    world.apply(Command::ClusterVersion(v1::ClusterVersion { version }), "");
    let entry = v1::KvEntry {
        key: "password".into(),
        value: "secret".into(),
        ..v1::KvEntry::default()
    };
    let put = v1::KvCommand {
        verb: v1::KvVerb::Set.into(),
        entry: Some(entry),
        ..v1::KvCommand::default()
    };
    world.apply(Command::Kv(put), "");
    assert!(world.summaries(&all()).is_empty());
    let token = v1::AclToken {
        accessor_id: "aaaaaaaa-2222-4333-8444-555555555555".into(),
        secret_hash: vec![7; 32].into(),
        description: "ci".into(),
        ..v1::AclToken::default()
    };
    let command = v1::AclCommand {
        secret: Default::default(),
        op: Some(v1::acl_command::Op::TokenSet(token)),
        update: false,
    };
    world.apply(Command::Acl(command), "operator");
    let page = world.page(&all());
    let change = &page.changes[0];
    assert_eq!(
        change.summary,
        "token aaaaaaaa-2222-4333-8444-555555555555 (ci) was created"
    );
    assert!(change.before.is_empty() && change.after.is_empty());
}

#[test]
fn oldest_changes_are_evicted_at_count_and_size_limits() {
    let mut world = ChangesFixture::default();
    let first = world.register("passing", "");
    let statuses = ["critical", "passing"];
    for round in 0..CHANGES_MAX {
        world.register(statuses[round % 2], "");
    }
    let page = world.page(&ChangeQuery {
        limit: usize::MAX,
        ..ChangeQuery::default()
    });
    assert_eq!(page.changes.len(), CHANGES_MAX);
    assert_eq!(page.known_after, first);
    let output = "x".repeat(CHANGES_BYTES_MAX / 4);
    for round in 0..8 {
        world.register(statuses[round % 2], &output);
    }
    let page = world.page(&all());
    assert!((1..8).contains(&page.changes.len()));
    // An output-only update records no change, but the long output it replaces must still count towards the size limit.
    for _ in 0..8 {
        world.register("critical", &output);
        world.register("critical", "");
        world.register("passing", "");
    }
    let page = world.page(&all());
    assert!((1..8).contains(&page.changes.len()));
    world.recent.clear(world.catalog.state());
    let page = world.page(&all());
    assert_eq!((page.changes.len(), page.known_after), (0, page.index));
}
