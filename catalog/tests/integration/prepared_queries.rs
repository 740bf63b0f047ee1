//! Tests for prepared queries in the replicated state, covering names, sessions, lookup, size limits and snapshots.

use weft_catalog::prepared_query::{QUERY_BYTES_MAX, QUERY_RENAMED_REASON, select};
use weft_catalog::{Catalog, ReadTrace, snapshot};
use weft_proto::v1::{self, PreparedQueryVerb as Verb, outcome, stamped::Command};

#[derive(Default)]
struct Log {
    catalog: Catalog,
}

impl Log {
    fn apply(&mut self, command: Command) -> Result<(), v1::Refusal> {
        match self.catalog.apply_next(0, command).result.unwrap() {
            outcome::Result::Refusal(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    fn run(&mut self, verb: Verb, query: v1::PreparedQuery) -> Result<(), v1::Refusal> {
        self.apply(Command::PreparedQuery(v1::PreparedQueryCommand {
            verb: verb.into(),
            query: Some(query),
            judged_name: None,
        }))
    }

    /// Updates or deletes a query as if permissions had been checked against the name `authorized_as`.
    fn authorized_as(
        &mut self,
        verb: Verb,
        id: &str,
        authorized_as: &str,
    ) -> Result<(), v1::Refusal> {
        self.apply(Command::PreparedQuery(v1::PreparedQueryCommand {
            verb: verb.into(),
            query: Some(query(id, "other")),
            judged_name: Some(authorized_as.to_owned()),
        }))
    }

    #[track_caller]
    fn assert_rejected(&mut self, verb: Verb, query: v1::PreparedQuery, reason: &str, text: &str) {
        let before = self.ids();
        let refusal = self.run(verb, query).unwrap_err();
        assert_eq!(
            (refusal.reason.as_str(), refusal.message.as_str()),
            (reason, text)
        );
        assert_eq!(self.ids(), before, "state unchanged");
    }

    fn ids(&self) -> Vec<String> {
        let trace = ReadTrace::off();
        let rows = self.catalog.state().read(&trace).prepared_queries().rows;
        rows.iter().map(|query| query.id.clone()).collect()
    }

    /// Returns the ID of the query that `name` resolves to.
    fn resolve_name(&self, name: &str) -> Option<String> {
        let trace = ReadTrace::off();
        let found = self.catalog.state().read(&trace).find_prepared_query(name);
        found.map(|query| query.id.clone())
    }
}

fn query(id: &str, name: &str) -> v1::PreparedQuery {
    v1::PreparedQuery {
        id: id.to_owned(),
        name: name.to_owned(),
        service: "web".to_owned(),
        ..v1::PreparedQuery::default()
    }
}

fn template(id: &str, name: &str) -> v1::PreparedQuery {
    v1::PreparedQuery {
        template: Some(v1::QueryTemplate {
            r#type: "name_prefix_match".to_owned(),
            ..v1::QueryTemplate::default()
        }),
        ..query(id, name)
    }
}

#[test]
fn command_authorized_for_different_query_name_is_rejected() {
    let mut log = Log::default();
    log.run(Verb::Create, query("q1", "mine")).unwrap();
    for verb in [Verb::Update, Verb::Delete] {
        for authorized_as in ["", "Mine", "theirs"] {
            let refusal = log.authorized_as(verb, "q1", authorized_as).unwrap_err();
            assert_eq!(refusal.reason, QUERY_RENAMED_REASON);
            assert_eq!(log.resolve_name("mine").as_deref(), Some("q1"));
        }
        let refusal = log.authorized_as(verb, "q9", "").unwrap_err();
        assert_eq!(refusal.reason, "query.unknown");
    }
    log.authorized_as(Verb::Update, "q1", "mine").unwrap();
    log.authorized_as(Verb::Delete, "q1", "other").unwrap();
    assert_eq!(log.ids(), [""; 0]);
}

#[test]
fn query_name_must_not_collide_with_existing_name_or_id() {
    let mut log = Log::default();
    log.run(Verb::Create, query("q1", "web")).unwrap();
    let taken = "name 'WEB' aliases an existing query name";
    log.assert_rejected(Verb::Create, query("q2", "WEB"), "query.name.taken", taken);
    log.assert_rejected(
        Verb::Create,
        template("q2", "WEB"),
        "query.name.taken",
        taken,
    );
    let is_id = "name 'q1' aliases an existing query ID";
    log.assert_rejected(Verb::Create, query("q2", "q1"), "query.name.is_id", is_id);
    let exists = "Prepared query 'q1' exists already";
    log.assert_rejected(
        Verb::Create,
        query("q1", "other"),
        "query.id.exists",
        exists,
    );
    for verb in [Verb::Update, Verb::Delete] {
        let text = "Cannot modify non-existent prepared query: 'q9'";
        log.assert_rejected(verb, query("q9", "x"), "query.unknown", text);
    }
    log.run(Verb::Create, template("t", "")).unwrap();
    let second = "a query template with an empty name already exists";
    log.assert_rejected(Verb::Create, template("t2", ""), "query.name.taken", second);

    // Renaming a query frees its old name and preserves its create index.
    log.run(Verb::Update, query("q1", "db")).unwrap();
    log.run(Verb::Create, query("q2", "web")).unwrap();
    let trace = ReadTrace::off();
    let row = log
        .catalog
        .state()
        .read(&trace)
        .prepared_query("Q1")
        .rows
        .cloned();
    let row = row.unwrap();
    assert!(row.create_index < row.modify_index, "{row:?}");
    log.run(Verb::Delete, query("q2", "")).unwrap();
    log.run(Verb::Create, query("q3", "web")).unwrap();
    assert_eq!(log.resolve_name("web").as_deref(), Some("q3"));
}

#[test]
fn lookup_prefers_id_then_exact_name_then_longest_template_prefix() {
    let mut log = Log::default();
    for (id, name) in [("t0", ""), ("t1", "geo-"), ("t2", "geo-db-"), ("tä", "ä")] {
        log.run(Verb::Create, template(id, name)).unwrap();
    }
    log.run(Verb::Create, query("q1", "geo-db-main")).unwrap();
    for (name, id) in [
        ("q1", "q1"),
        ("geo-db-main", "q1"),
        ("GEO-DB-MAIN", "q1"),
        ("geo-db-main2", "t2"),
        ("geo-db-", "t2"),
        ("Geo-x", "t1"),
        ("geo", "t0"),
        ("äx", "tä"),
        ("öx", "t0"),
        ("", "t0"),
    ] {
        assert_eq!(log.resolve_name(name).as_deref(), Some(id), "{name}");
    }
    assert!(log.resolve_name(&"x".repeat(1_024)).is_some());
    assert_eq!(
        log.resolve_name(&"x".repeat(1_025)),
        None,
        "filled into a template it would grow without bound"
    );
    log.run(Verb::Delete, query("t0", "")).unwrap();
    assert_eq!(log.resolve_name("geo"), None);
}

fn register(log: &mut Log, node: &str, service: v1::Service, checks: &[(&str, &str)]) {
    let checks = checks.iter().map(|(id, status)| v1::Check {
        node: node.to_owned(),
        id: (*id).to_owned(),
        name: (*id).to_owned(),
        status: (*status).to_owned(),
        service_id: service.id.clone(),
        service_name: service.name.clone(),
        ..v1::Check::default()
    });
    log.apply(Command::Register(v1::Register {
        node: Some(v1::Node {
            name: node.to_owned(),
            address: "10.0.0.1".to_owned(),
            meta: [("rack".to_owned(), node.to_owned())].into(),
            ..v1::Node::default()
        }),
        checks: checks.collect(),
        service: Some(service),
        ..v1::Register::default()
    }))
    .unwrap();
}

fn web(tags: &[&str]) -> v1::Service {
    v1::Service {
        id: "web".to_owned(),
        name: "web".to_owned(),
        tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        meta: [("version".to_owned(), tags.len().to_string())].into(),
        ..v1::Service::default()
    }
}

#[test]
fn select_filters_instances_by_health_tags_and_metadata() {
    let mut log = Log::default();
    register(&mut log, "n1", web(&["a"]), &[("c1", "passing")]);
    register(&mut log, "n2", web(&["A", "b"]), &[("c1", "warning")]);
    register(
        &mut log,
        "n3",
        web(&["b"]),
        &[("c1", "passing"), ("c2", "critical")],
    );
    let check = |change: &dyn Fn(&mut v1::PreparedQuery), expected: &[&str]| {
        let mut request = query("q", "q");
        change(&mut request);
        let trace = ReadTrace::off();
        let reader = log.catalog.state().read(&trace);
        let nodes: Vec<_> = select(&reader, &request)
            .iter()
            .map(|row| row.node.name.clone())
            .collect();
        assert_eq!(nodes, expected, "{request:?}");
    };
    let texts = |all: &[&str]| {
        all.iter()
            .map(|text| (*text).to_owned())
            .collect::<Vec<_>>()
    };
    check(&|_| {}, &["n1", "n2"]);
    check(&|q| q.only_passing = true, &["n1"]);
    check(
        &|q| q.ignore_check_ids = texts(&["c2"]),
        &["n1", "n2", "n3"],
    );
    check(
        &|q| {
            q.only_passing = true;
            q.ignore_check_ids = texts(&["c1"]);
        },
        &["n1", "n2"],
    );
    check(&|q| q.tags = texts(&["a"]), &["n1", "n2"]);
    check(&|q| q.tags = texts(&["a", "!b"]), &["n1"]);
    check(
        &|q| q.node_meta = [("rack".to_owned(), "n2".to_owned())].into(),
        &["n2"],
    );
    check(
        &|q| q.service_meta = [("version".to_owned(), "1".to_owned())].into(),
        &["n1"],
    );
    check(&|q| q.service = "none".to_owned(), &[]);
    check(&|q| q.connect = true, &[]);
}

#[test]
fn query_is_deleted_with_its_session_after_snapshot_restore() {
    let mut log = Log::default();
    register(&mut log, "n1", web(&[]), &[]);
    let bound = |id: &str, session: &str| v1::PreparedQuery {
        session: session.to_owned(),
        ..query(id, "")
    };
    let text = "invalid session \"s1\"";
    log.assert_rejected(Verb::Create, bound("q1", "s1"), "query.session", text);
    for id in ["s1", "s2"] {
        log.apply(Command::SessionCreate(v1::SessionCreate {
            session: Some(v1::Session {
                id: id.to_owned(),
                node: "n1".to_owned(),
                ..v1::Session::default()
            }),
        }))
        .unwrap();
    }
    for (id, session) in [("q1", "s1"), ("q2", "S1"), ("q3", "s2")] {
        log.run(Verb::Create, bound(id, session)).unwrap();
    }
    log.run(Verb::Create, template("t", "geo-")).unwrap();
    // Rebind the query to a different session.
    log.run(Verb::Update, bound("q2", "s2")).unwrap();

    let mut bytes = Vec::new();
    snapshot::write(log.catalog.state(), &mut bytes).unwrap();
    let restored = Catalog::read_snapshot(&mut bytes.as_slice()).unwrap();
    assert_eq!(restored.state().hash(), log.catalog.state().hash());
    log.catalog = restored;
    assert_eq!(log.resolve_name("geo-x").as_deref(), Some("t"));

    let destroy = |id: &str| Command::SessionDestroy(v1::SessionDestroy { id: id.to_owned() });
    log.apply(destroy("s1")).unwrap();
    assert_eq!(log.ids(), ["q2", "q3", "t"]);
    let leave = v1::Deregister {
        node: "n1".to_owned(),
        ..v1::Deregister::default()
    };
    log.apply(Command::Deregister(leave)).unwrap();
    assert_eq!(log.ids(), ["t"], "the node's sessions went with it");
}

#[test]
fn oversized_query_is_rejected() {
    let mut log = Log::default();
    let mut large = query("q", "q");
    large.tags = vec!["x".repeat(QUERY_BYTES_MAX)];
    let refusal = log.run(Verb::Create, large).unwrap_err();
    assert_eq!(refusal.reason, "query.too_large");
    assert!(refusal.message.contains(&QUERY_BYTES_MAX.to_string()));
}
