//! Tests for the list of recent catalog changes and for the change event stream.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use weft_catalog::acl::secret_hash;
use weft_cluster::{CatalogChange, ChangedKind};
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use super::blocking::until;
use super::permissions::{DENY, ROOT};
use super::world::World;

fn change(index: u64, kind: ChangedKind, name: &str, node: &str) -> Arc<CatalogChange> {
    Arc::new(CatalogChange {
        is_node_check: name == node,
        index,
        at_millis: index * 1_000,
        kind,
        name: name.to_owned(),
        node: node.to_owned(),
        accessor: "11111111-0000-4000-8000-000000000000".to_owned(),
        summary: format!("{name} is different"),
        before: String::new(),
        after: r#"{"Port":80}"#.to_owned(),
    })
}

/// Returns one change of each kind, newest first.
fn changes() -> Vec<Arc<CatalogChange>> {
    vec![
        change(9, ChangedKind::Ca, "", ""),
        change(8, ChangedKind::Acl, "ci", ""),
        change(7, ChangedKind::Leader, "s2", ""),
        change(6, ChangedKind::Node, "n2", "n2"),
        change(5, ChangedKind::Check, "n2", "n2"),
        change(4, ChangedKind::Check, "db", "n2"),
        change(3, ChangedKind::Service, "web", "n2"),
        change(2, ChangedKind::ConfigEntry, "service-intentions/web", ""),
        change(1, ChangedKind::ConfigEntry, "service-router/web", ""),
    ]
}

fn indexes(answer: &super::world::Answer) -> Vec<u64> {
    let rows = answer.json()["Changes"].clone();
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row["Index"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn change_list_includes_author_token() {
    let world = World::start().await;
    let version = v1::ClusterVersion { version: 3 };
    world.backend.apply(Command::ClusterVersion(version));
    let token = v1::AclToken {
        accessor_id: "11111111-0000-4000-8000-000000000000".to_owned(),
        secret_hash: secret_hash("s").to_vec().into(),
        description: "ci".to_owned(),
        ..v1::AclToken::default()
    };
    world.backend.apply(Command::Acl(v1::AclCommand {
        secret: Default::default(),
        op: Some(Op::Initialize(v1::AclInitialize {
            tokens: vec![token],
        })),
        update: false,
    }));
    {
        let mut page = world.observer.changes.lock();
        page.changes = changes();
        page.index = 12;
        page.known_after = 0;
    }
    let path = "/v1/internal/ui/changes";
    let one = world.get(&format!("{path}?kind=service&name=WEB")).await;
    assert_eq!(
        one.json(),
        json!({"Index": 12, "KnownAfter": 0, "Changes": [{
            "Index": 3, "AtMillis": 3_000, "Kind": "service", "Name": "web", "Node": "n2",
            "AccessorID": "11111111-0000-4000-8000-000000000000", "Who": "ci", "Summary": "web is different",
            "Before": Value::Null, "After": {"Port": 80}}]})
    );
    for (query, expected) in [
        ("since=7", vec![9, 8]),
        ("limit=1", vec![9]),
        ("kind=check", vec![5, 4]),
    ] {
        let answer = world.get(&format!("{path}?{query}")).await;
        assert_eq!(indexes(&answer), expected, "{query}");
    }
    for query in ["limit=0", "limit=501", "kind=kv", "since=x"] {
        let answer = world.get(&format!("{path}?{query}")).await;
        let found = (answer.status, answer.header("X-Weft-Reason"));
        assert_eq!(found, (400, "observation.parameter"), "{query}");
    }
    world.stop().await;
}

#[tokio::test]
async fn change_list_is_filtered_by_token_permissions() {
    let world = World::with_acls(DENY).await;
    world.observer.changes.lock().changes = changes();
    for (rules, expected) in [
        ("", vec![7]),
        (r#"acl = "read" operator = "read""#, vec![9, 8, 7]),
        (r#"node "n2" { policy = "read" }"#, vec![7, 6, 5]),
        (
            r#"service "web" { policy = "read" } node "n2" { policy = "read" }"#,
            vec![7, 6, 5, 3, 2, 1],
        ),
        (
            r#"service "web" { policy = "read" intentions = "deny" }"#,
            vec![7, 1],
        ),
    ] {
        world.tokens.grant("t", rules);
        let answer = world.ask_as("t", "GET /v1/internal/ui/changes", "").await;
        assert_eq!(indexes(&answer), expected, "{rules}");
        let hidden = (9 - expected.len()).to_string();
        assert_eq!(answer.header("X-Weft-Filtered"), hidden, "{rules}");
    }
    // Changes hidden by ACLs do not count towards the limit.
    world.tokens.grant("t", "");
    let one = world.ask_as("t", "GET /v1/internal/ui/changes?limit=1", "");
    assert_eq!(indexes(&one.await), [7]);
    world.stop().await;
}

/// An event stream client, with the text it has received.
struct EventClient {
    stream: TcpStream,
    text: String,
}

impl EventClient {
    async fn connect(world: &World, topics: &str, token: &str) -> Self {
        let mut stream = TcpStream::connect(world.address).await.unwrap();
        let request = format!(
            "GET /v1/internal/ui/events?{topics} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX-Consul-Token: {token}\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let text = String::new();
        let mut client = Self { stream, text };
        assert!(client.until(r#""Datacenter":"dc1"}"#).await);
        client
    }

    /// Reads until the received text contains `end`. Returns `false` if the stream closes first.
    async fn until(&mut self, end: &str) -> bool {
        let reading = async {
            while !self.text.contains(end) {
                let mut piece = [0; 1_024];
                match self.stream.read(&mut piece).await.unwrap_or(0) {
                    0 => return false,
                    size => self.text += &String::from_utf8_lossy(&piece[..size]),
                }
            }
            true
        };
        let read = tokio::time::timeout(Duration::from_secs(10), reading).await;
        read.unwrap_or_else(|_| panic!("no {end:?}"))
    }
}

#[tokio::test]
async fn event_stream_reports_changes_to_subscribed_topics() {
    let world = World::start().await;
    let mut client = EventClient::connect(&world, "topic=kv&topic=config&topic=kv", "").await;
    assert!(client.text.contains("Content-Type: text/event-stream"));
    assert!(client.text.contains("event: hello\ndata: {"));
    world
        .ask(
            "PUT /v1/catalog/register",
            r#"{"Node":"n2","Address":"10.0.0.2"}"#,
        )
        .await;
    for (request, body, event) in [
        ("PUT /v1/kv/a", "1", r#"{"Topic":"kv","Index":2}"#),
        (
            "PUT /v1/config",
            r#"{"Kind":"service-defaults","Name":"web"}"#,
            r#"{"Topic":"config","Index":3}"#,
        ),
        ("PUT /v1/kv/a", "2", r#"{"Topic":"kv","Index":4}"#),
    ] {
        world.ask(request, body).await;
        let expected = format!("event: change\ndata: {event}\n\n");
        assert!(client.until(&expected).await, "{}", client.text);
    }
    assert_eq!(client.text.matches("event: change").count(), 3);
    // An open stream does not delay the shutdown.
    let stopped = tokio::time::timeout(Duration::from_secs(3), world.stop()).await;
    assert!(stopped.is_ok());
}

#[tokio::test]
async fn event_stream_polls_observations_for_subscribers() {
    let world = World::start().await;
    world.observer.found.lock().reply.now_millis = 55;
    let mut client = EventClient::connect(&world, "topic=traffic&topic=leader", "").await;
    assert!(client.until(r#"{"Topic":"traffic","Index":55}"#).await);
    let requests = world.observer.requests.lock().clone();
    assert_eq!(requests, [v1::ObserveRequest::default()]);
    let start = Command::LeaderStart(v1::LeaderStart::default());
    world.backend.apply(start);
    assert!(client.until(r#"{"Topic":"leader","Index":1}"#).await);
    world.stop().await;
}

#[tokio::test]
async fn event_stream_closes_when_permission_is_revoked() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    world.tokens.grant("t", r#"acl = "read""#);
    world.tokens.grant("narrow", "");
    let path = "GET /v1/internal/ui/events";
    for (token, topics, status) in [
        ("t", "", 400),
        ("t", "?topic=everything", 400),
        ("narrow", "?topic=acl", 403),
        ("unknown", "?topic=kv", 403),
    ] {
        let answer = world.ask_as(token, &format!("{path}{topics}"), "").await;
        assert_eq!(answer.status, status, "{token} {topics}");
    }
    let mut client = EventClient::connect(&world, "topic=acl&topic=kv", "t").await;
    world.tokens.grant("t", "");
    world.ask_as("root", "PUT /v1/kv/a", "1").await;
    assert!(!client.until("event: change").await, "{}", client.text);
    until("the end of the watches", || world.backend.watches() == 0).await;
    world.stop().await;
}
