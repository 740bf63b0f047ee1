//! ACL tests for the RPCs that client agents send to servers: the methods of `weft.v1.Agents` and the views of
//! `weft.v1.Views`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use weft_client::{
    ClientConfig, DialResult, ResponseTimeout, ServerAddress, ServerChannel, ServerClient,
    ServerDialer, ServerStream,
};
use weft_proto::clock::SystemClock;
use weft_proto::coordinate::Coordinate;
use weft_proto::v1;
use weft_proto::v1::agents_client::AgentsClient;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::subscribe_reply::Reply;
use weft_proto::v1::subscribe_request::Request;
use weft_proto::v1::views_client::ViewsClient;
use weft_server::ServerTransport;

use super::UNKNOWN;
use super::stage::Stage;

const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Protobuf definitions of the RPCs, used to detect RPCs that have no sample.
const DEFINITIONS: &[&str] = &[
    include_str!("../../../../proto/proto/weft/v1/agents.proto"),
    include_str!("../../../../proto/proto/weft/v1/views.proto"),
];

const ALL_NODES: &str = r#"node_prefix "" { policy = "read" }"#;
const ALL_SERVICES: &str = r#"service_prefix "" { policy = "read" }"#;
const WEB: &str = r#"service "web" { policy = "read" }"#;

/// Each RPC with the ACL rules required to call it. Empty rules mean that any agent may call it.
const CALLS: [(&str, &str); 7] = [
    ("NodeRows", r#"node "n1" { policy = "read" }"#),
    ("Sync", r#"node "n2" { policy = "write" }"#),
    ("ReportCoordinate", r#"node "n1" { policy = "write" }"#),
    // No permission is needed, because a caller with the hash of a secret already has the token.
    ("ResolveToken", ""),
    // No permission is needed, because an agent only reports on its own node, which the connection authenticates.
    ("Report", ""),
    ("RelayReads", r#"key "app/a" { policy = "read" }"#),
    // The samples for this RPC are in `VIEWS`.
    ("Subscribe", WEB),
];

/// Sample views as tuples of topic kind, name, config entry kind, and the ACL rules required to subscribe.
const VIEWS: [(v1::ViewTopicKind, &str, &str, &str); 15] = [
    (v1::ViewTopicKind::Service, "web", "", WEB),
    (v1::ViewTopicKind::Connect, "web", "", WEB),
    (v1::ViewTopicKind::Ingress, "web", "", WEB),
    (
        v1::ViewTopicKind::Node,
        "n1",
        "",
        r#"node "n1" { policy = "read" }"#,
    ),
    (v1::ViewTopicKind::Services, "", "", ALL_SERVICES),
    (v1::ViewTopicKind::Nodes, "", "", ALL_NODES),
    (v1::ViewTopicKind::Address, "10.1.0.1", "", ALL_NODES),
    (v1::ViewTopicKind::Query, "q", "", ALL_SERVICES),
    (
        v1::ViewTopicKind::ConfigEntry,
        "web",
        "service-defaults",
        WEB,
    ),
    (
        v1::ViewTopicKind::ConfigKind,
        "",
        "service-defaults",
        ALL_SERVICES,
    ),
    (v1::ViewTopicKind::Coordinates, "", "", ALL_NODES),
    (v1::ViewTopicKind::MeshCa, "", "", ""),
    (v1::ViewTopicKind::Destinations, "", "", ALL_SERVICES),
    // The service `web` of the peer `east`.
    (v1::ViewTopicKind::Peer, "east", "", WEB),
    (v1::ViewTopicKind::Peerings, "", "", ALL_SERVICES),
];

/// Connects to one server as an agent without TLS.
struct AgentDialer(ServerTransport);

impl ServerDialer for AgentDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult> {
        let transport = self.0.clone();
        let address = address.to_owned();
        let greeting = v1::AgentGreeting {
            datacenter: "dc1".to_owned(),
            node_name: "n1".to_owned(),
            node_id: "22222222-2222-4333-8444-555555555555".to_owned(),
            ..v1::AgentGreeting::default()
        };
        async move {
            let (stream, _) = transport.dial_agent(&address, &greeting).await?;
            Ok(Box::new(stream) as Box<dyn ServerStream>)
        }
        .boxed()
    }
}

fn connect(stage: &Stage) -> ServerClient {
    let config = ClientConfig {
        hold_timeout: TIME_LIMIT,
        answer_limit: TIME_LIMIT,
        max_calls: 16,
        seed: 1,
    };
    let dialer = AgentDialer(ServerTransport::new(None, TIME_LIMIT));
    let client = ServerClient::new(config, Arc::new(dialer), Arc::new(SystemClock::new()));
    client.set_servers(vec![ServerAddress {
        address: format!("{}:8300", stage.world.address(1)),
        name: "s1".to_owned(),
    }]);
    client
}

#[test]
fn every_agent_rpc_and_view_has_sample() {
    let defined = |begin: &'static str, end: char| {
        let lines = DEFINITIONS.iter().flat_map(|text| text.lines());
        let names =
            lines.filter_map(move |line| line.trim().strip_prefix(begin)?.split(end).next());
        names.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let called = CALLS.map(|(method, _)| method.to_owned());
    assert_eq!(defined("rpc ", '('), BTreeSet::from(called));
    let mut views = defined("VIEW_TOPIC_KIND_", ' ');
    views.remove("UNSPECIFIED");
    let sampled = VIEWS.map(|(kind, ..)| {
        let name = kind.as_str_name().trim_start_matches("VIEW_TOPIC_KIND_");
        name.to_owned()
    });
    assert_eq!(views, BTreeSet::from(sampled));
}

#[test]
fn server_checks_token_on_every_agent_rpc() {
    let stage = Stage::open();
    let mut problems = Vec::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = connect(&stage);
        for (method, rules) in CALLS
            .into_iter()
            .filter(|(method, _)| *method != "Subscribe")
        {
            for (caller, token, allowed) in callers(&stage, rules) {
                let result = make_call(&client, method, &token).await;
                if result.is_ok() != allowed {
                    problems.push(format!("{method} {caller}: {result:?}"));
                }
            }
        }
        for (kind, name, of, rules) in VIEWS {
            for (caller, token, allowed) in callers(&stage, rules) {
                let topic = v1::ViewTopic {
                    kind: kind.into(),
                    name: name.to_owned(),
                    of: of.to_owned(),
                    inner: (kind == v1::ViewTopicKind::Peer).then(|| {
                        Box::new(v1::ViewTopic {
                            kind: v1::ViewTopicKind::Service.into(),
                            name: "web".to_owned(),
                            ..v1::ViewTopic::default()
                        })
                    }),
                };
                let result = subscribe(&client, topic, &token).await;
                if result.is_ok() != allowed {
                    problems.push(format!("view {kind:?} {caller}: {result:?}"));
                }
            }
        }
    });
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn resolved_token_has_substitute_for_deny_glob() {
    let stage = Stage::open();
    let secret = stage.token(r#"service_glob "db-*" { policy = "deny" }"#);
    let hash = weft_catalog::acl::secret_hash(&secret);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let reply = runtime.block_on(async { connect(&stage).resolve_token(&hash).await });
    let sources = reply.unwrap().token.unwrap().sources;
    let substitute = v1::AclRule {
        resource: v1::AclRuleResource::Service.into(),
        label: "db-".to_owned(),
        prefix: true,
        access: v1::AclRuleAccess::Deny.into(),
        intentions: v1::AclRuleAccess::Deny.into(),
        only_for_older_agents: true,
        ..v1::AclRule::default()
    };
    assert_eq!(sources.last().unwrap().rules, [substitute]);
}

/// Returns a description and token secret for each caller, and whether the call is expected to succeed.
fn callers(stage: &Stage, rules: &str) -> [(&'static str, String, bool); 4] {
    let is_open = rules.is_empty();
    let unrelated = "key \"x\" { policy = \"write\" }\nnode \"x\" { policy = \"write\" }";
    [
        ("without a token", String::new(), is_open),
        ("with an unknown token", UNKNOWN.to_owned(), is_open),
        ("with a narrow token", stage.token(unrelated), is_open),
        ("with the right", stage.token(rules), true),
    ]
}

/// Calls the RPC `method` with `token`. Returns the server's error message if the call is denied.
async fn make_call(client: &ServerClient, method: &str, token: &str) -> Result<(), String> {
    let mut agents: AgentsClient<ServerChannel> =
        AgentsClient::new(client.channel(ResponseTimeout::Ordinary));
    let token = token.to_owned();
    let failure = match method {
        "NodeRows" => {
            let request = v1::NodeRowsRequest {
                node: "n1".to_owned(),
                token,
                ..v1::NodeRowsRequest::default()
            };
            let reply = agents.node_rows(request).await;
            reply.map_err(|status| status.message().to_owned())?;
            None
        }
        "Sync" => {
            let written = client.sync(registration(), &token).await;
            written.map_err(|error| error.to_string())?;
            None
        }
        "ReportCoordinate" => {
            let coordinate = Coordinate::default().to_record("n1");
            let request = v1::ReportCoordinateRequest {
                coordinate: Some(coordinate),
                token,
            };
            let reply = agents.report_coordinate(request).await;
            let reply = reply.map_err(|status| status.message().to_owned())?;
            reply.into_inner().failure
        }
        "ResolveToken" => {
            let reply = agents
                .resolve_token(v1::ResolveTokenRequest::default())
                .await;
            reply.map_err(|status| status.message().to_owned())?;
            None
        }
        "Report" => {
            let reply = agents.report(v1::NodeReport::default()).await;
            reply.map_err(|status| status.message().to_owned())?;
            None
        }
        "RelayReads" => return read_key(client, &token).await,
        other => panic!("{other} is not called here"),
    };
    match failure {
        Some(failure) => Err(failure.message),
        None => Ok(()),
    }
}

/// Reads a key through the batched `RelayReads` RPC. Returns an error with the response status if it is not 200.
async fn read_key(client: &ServerClient, token: &str) -> Result<(), String> {
    let read = v1::RelayedRequest {
        id: 1,
        target: "/v1/kv/app/a".into(),
        headers: format!("x-consul-token:{token}\n").into(),
        put_body: None,
    };
    let message = v1::RelayedRequests {
        requests: vec![read],
        ..v1::RelayedRequests::default()
    };
    let mut agents = AgentsClient::new(client.stream());
    let replies = agents.relay_reads(futures::stream::iter([message])).await;
    let mut replies = replies
        .map_err(|status| status.message().to_owned())?
        .into_inner();
    let message = replies.message().await;
    let message = message.map_err(|status| status.message().to_owned())?;
    match message.ok_or("the stream ended")?.replies[0].status {
        200 => Ok(()),
        status => Err(format!("status {status}")),
    }
}

fn registration() -> Command {
    Command::Register(v1::Register {
        node: Some(v1::Node {
            name: "n2".to_owned(),
            address: "10.1.0.2".to_owned(),
            datacenter: "dc1".to_owned(),
            ..v1::Node::default()
        }),
        ..v1::Register::default()
    })
}

/// Subscribes to a view and waits for its content. Returns the server's error message if the subscription is denied.
async fn subscribe(client: &ServerClient, topic: v1::ViewTopic, token: &str) -> Result<(), String> {
    let open = v1::SubscribeOpen {
        node_name: "n1".to_owned(),
        datacenter: "dc1".to_owned(),
        token: token.to_owned(),
        ..v1::SubscribeOpen::default()
    };
    let topic = v1::SubscribeTopic {
        id: 1,
        topic: Some(topic),
        ..v1::SubscribeTopic::default()
    };
    let requests = [Request::Open(open), Request::Topic(topic)];
    let requests = requests.map(|request| v1::SubscribeRequest {
        request: Some(request),
    });
    // The stream must stay open until the content has arrived.
    let requests = futures::stream::iter(requests).chain(futures::stream::pending());
    let mut views = ViewsClient::new(client.stream());
    let replies = views.subscribe(requests).await;
    let mut replies = replies
        .map_err(|status| status.message().to_owned())?
        .into_inner();
    let first = async {
        loop {
            let reply = replies.message().await;
            let reply = reply.map_err(|status| status.message().to_owned())?;
            match reply.ok_or("the stream ended")?.reply {
                Some(Reply::Part(_) | Reply::Unchanged(_)) => return Ok::<(), String>(()),
                Some(Reply::Refused(refused)) => return Err(refused.message),
                _ => {}
            }
        }
    };
    let first = tokio::time::timeout(TIME_LIMIT, first).await;
    first.unwrap_or_else(|_| Err("there was no content".to_owned()))
}
