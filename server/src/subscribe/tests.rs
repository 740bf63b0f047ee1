//! Tests for view streams over an in-memory gRPC connection.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use weft_catalog::acl::{AclDefaults, secret_hash};
use weft_catalog::view::{ViewFrame, ViewTopic};
use weft_catalog::{CLUSTER_VERSION_MAX, Catalog, CatalogState, ReadTrace};
use weft_proto::clock::SystemClock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::subscribe_reply::Reply;
use weft_proto::v1::subscribe_request::Request;
use weft_proto::v1::views_client::ViewsClient;
use weft_proto::v1::views_server::ViewsServer;

use super::*;
use crate::observation::ObservationMetrics;

struct MockFreshness {
    leader: std::sync::atomic::AtomicBool,
}

impl super::ServerFreshness for MockFreshness {
    fn meta(&self) -> LeaderContactInfo {
        LeaderContactInfo {
            known_leader: self.leader.load(Ordering::SeqCst),
            last_contact: Duration::from_millis(7),
        }
    }

    fn barrier(&self) -> BoxFuture<'static, Result<(), String>> {
        let leader = self.leader.load(Ordering::SeqCst);
        Box::pin(async move {
            leader
                .then_some(())
                .ok_or_else(|| "No cluster leader".into())
        })
    }

    fn token_barrier(&self) -> BoxFuture<'static, Result<(), String>> {
        self.barrier()
    }
}

/// A clock that runs 100 times faster than real time.
struct AcceleratedClock(SystemClock);

impl Clock for AcceleratedClock {
    fn monotonic(&self) -> Duration {
        self.0.monotonic() * 100
    }

    fn wall(&self) -> UnixMillis {
        self.0.wall()
    }
}

struct SubscribeFixture {
    catalog: Catalog,
    published: Arc<PublishedState>,
    mock_freshness: Arc<MockFreshness>,
    subscriptions: Subscriptions,
    metrics: SubscribeMetrics,
    observations: Arc<ObservationStore>,
    _stop: watch::Sender<bool>,
}

impl SubscribeFixture {
    fn new(limits: SubscribeLimits) -> Self {
        Self::open(limits, None, Arc::new(SystemClock::new()))
    }

    /// Creates a server with ACLs enabled and a clock that runs 100 times faster. `allow` is the default policy.
    fn with_acls(allow: bool) -> Self {
        let defaults = AclDefaults {
            allow,
            key_list_policy: false,
        };
        let clock = Arc::new(AcceleratedClock(SystemClock::new()));
        let mut world = Self::open(SubscribeLimits::default(), Some(defaults), clock);
        let version = CLUSTER_VERSION_MAX;
        world.apply(Command::ClusterVersion(v1::ClusterVersion { version }));
        world.change_acl(Op::Initialize(v1::AclInitialize::default()), false);
        world
    }

    fn open(limits: SubscribeLimits, acl: Option<AclDefaults>, clock: Arc<dyn Clock>) -> Self {
        let mut catalog = Catalog::new();
        let published = Arc::new(PublishedState::new(catalog.publish().0));
        let mock_freshness = Arc::new(MockFreshness {
            leader: true.into(),
        });
        let (stop, stopping) = watch::channel(false);
        let metrics = SubscribeMetrics::default();
        let identity = SubscribeServerInfo {
            awaits_restore: false,
            node_name: "s1".into(),
            datacenter: "dc1".into(),
        };
        let tokens =
            TokenPermissionReader::new(acl, "dc1".into(), published.clone(), clock.clone());
        let observations = ObservationStore::new(clock.clone(), ObservationMetrics::default());
        let observations = Arc::new(observations);
        let subscriptions = Subscriptions::new(SubscriptionDependencies {
            identity,
            published: published.clone(),
            freshness: mock_freshness.clone(),
            tokens: Arc::new(tokens),
            observations: observations.clone(),
            clock,
            limits,
            metrics: metrics.clone(),
            stop: stopping,
        });
        Self {
            catalog,
            published,
            mock_freshness,
            subscriptions,
            metrics,
            observations,
            _stop: stop,
        }
    }

    /// Registers an instance of `service` on `node` with a tag.
    fn register(&mut self, node: &str, service: &str, tag: &str) {
        let command = Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                id: service.into(),
                name: service.into(),
                tags: vec![tag.into()],
                ..v1::Service::default()
            }),
            ..v1::Register::default()
        });
        self.apply(command);
    }

    fn change_acl(&mut self, op: Op, update: bool) {
        let op = Some(op);
        self.apply(Command::Acl(v1::AclCommand {
            secret: Default::default(),
            op,
            update,
        }));
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply_accepted(command);
        let (state, touched) = self.catalog.publish();
        self.published.store(state, &touched);
    }

    async fn connect(&self) -> Agent {
        self.connect_as("dc1", 0).await
    }

    async fn connect_as(&self, datacenter: &str, index: u64) -> Agent {
        self.connect_with(v1::SubscribeOpen {
            node_name: "a1".into(),
            datacenter: datacenter.into(),
            index,
            ..v1::SubscribeOpen::default()
        })
        .await
    }

    async fn connect_with(&self, open: v1::SubscribeOpen) -> Agent {
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let service = ViewsServer::new(self.subscriptions.clone());
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming(tokio_stream::once(Ok::<_, std::io::Error>(theirs))),
        );
        let mut ours = Some(ours);
        let connector = tower::service_fn(move |_: http::Uri| {
            let ours = ours.take().map(TokioIo::new);
            async move { ours.ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotConnected)) }
        });
        let channel = tonic::transport::Endpoint::from_static("http://views.invalid")
            .connect_with_connector(connector)
            .await
            .unwrap();
        let (requests, sent) = mpsc::channel(64);
        requests.send(request(Request::Open(open))).await.unwrap();
        let replies = ViewsClient::new(channel)
            .subscribe(ReceiverStream::new(sent))
            .await
            .unwrap()
            .into_inner();
        Agent {
            requests,
            replies,
            view: CatalogState::default(),
        }
    }
}

fn request(request: Request) -> v1::SubscribeRequest {
    v1::SubscribeRequest {
        request: Some(request),
    }
}

struct Agent {
    requests: mpsc::Sender<v1::SubscribeRequest>,
    replies: Streaming<v1::SubscribeReply>,
    view: CatalogState,
}

impl Agent {
    async fn reply(&mut self) -> Reply {
        let reply = tokio::time::timeout(Duration::from_secs(10), self.replies.message());
        reply.await.unwrap().unwrap().unwrap().reply.unwrap()
    }

    /// Returns the next reply that is not a bookmark.
    async fn next_update(&mut self) -> Reply {
        loop {
            match self.reply().await {
                Reply::Bookmark(_) => {}
                reply => return reply,
            }
        }
    }

    async fn send(&self, query: Request) {
        self.requests.send(request(query)).await.unwrap();
    }

    async fn topic(&self, id: u64, topic: &ViewTopic, fingerprint: u64) {
        self.send(Request::Topic(v1::SubscribeTopic {
            id,
            topic: Some(topic.to_wire()),
            fingerprint,
            restore_epoch: 0,
        }))
        .await;
    }

    /// Reads parts until a complete update has arrived. Returns the topic id and whether the update was a full view.
    async fn update(&mut self) -> (u64, bool) {
        loop {
            let Reply::Part(part) = self.next_update().await else {
                panic!("not a part");
            };
            let frame = ViewFrame::decode(part.frame).unwrap();
            let whole = frame.whole;
            let more = frame.more;
            self.view = self.view.with_view_frame(frame).unwrap().0;
            if !more {
                return (part.id, whole);
            }
        }
    }

    fn tags(&self, service: &str) -> Vec<String> {
        let trace = ReadTrace::off();
        let rows = self.view.read(&trace).service_instances(service).rows;
        rows.iter()
            .flat_map(|row| row.service.tags.clone())
            .collect()
    }

    /// Waits for a bookmark that covers `index`.
    async fn complete(&mut self, index: u64) -> v1::Bookmark {
        loop {
            if let Reply::Bookmark(bookmark) = self.reply().await
                && bookmark.index >= index
            {
                return bookmark;
            }
        }
    }
}

fn refused(reply: Reply) -> v1::SubscribeRefused {
    match reply {
        Reply::Refused(refused) => refused,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn topic_sends_full_view_then_changes_and_bookmarks() {
    let mut world = SubscribeFixture::new(SubscribeLimits::default());
    world.register("n1", "web", "t1");
    let mut agent = world.connect().await;
    assert!(matches!(agent.next_update().await, Reply::Opened(_)));
    agent.topic(1, &ViewTopic::service("web"), 0).await;
    assert_eq!(agent.update().await, (1, true));
    assert_eq!(agent.tags("web"), ["t1"]);
    world.register("n2", "web", "t2");
    assert_eq!(agent.update().await, (1, false));
    assert_eq!(agent.tags("web"), ["t1", "t2"]);
    // A change outside the topic advances the bookmark index but sends no update.
    world.register("n3", "other", "t3");
    let at = world.published.load().index().get();
    let bookmark = agent.complete(at).await;
    assert!(bookmark.known_leader && bookmark.last_contact_millis == 7);
    assert_eq!(world.metrics.topics.get(), 1);
}

#[tokio::test]
async fn resubscribing_agent_receives_only_missed_changes() {
    let mut world = SubscribeFixture::new(SubscribeLimits::default());
    world.register("n1", "web", "t1");
    let topic = ViewTopic::service("web");
    let mut first = world.connect().await;
    first.next_update().await;
    first.topic(1, &topic, 0).await;
    first.update().await;
    let known = first.view.view_fingerprint();
    let mut second = world.connect().await;
    second.next_update().await;
    second.topic(9, &topic, known).await;
    let Reply::Unchanged(unchanged) = second.next_update().await else {
        panic!("something was sent");
    };
    assert_eq!(unchanged.id, 9);
    world.register("n2", "web", "t2");
    first.update().await;
    let mut third = world.connect().await;
    third.next_update().await;
    third.view = CatalogState::default();
    third.topic(3, &topic, known).await;
    let Reply::Part(part) = third.next_update().await else {
        panic!("not a part");
    };
    let frame = ViewFrame::decode(part.frame).unwrap();
    assert!(!frame.whole && frame.base == known);
    // The server does not recognize this fingerprint, so it sends the whole view.
    third.topic(4, &topic, 12345).await;
    assert_eq!(third.update().await, (4, true));
}

#[tokio::test]
async fn slow_subscriber_skips_to_latest_version() {
    let mut world = SubscribeFixture::new(SubscribeLimits::default());
    world.register("n1", "web", "t0");
    let mut agent = world.connect().await;
    agent.next_update().await;
    agent.topic(1, &ViewTopic::service("web"), 0).await;
    agent.update().await;
    // While the client is not reading, make far more changes than the server retains for slow subscribers.
    let big = "x".repeat(8 << 10);
    for round in 0..400 {
        world.register("n1", "web", &format!("{big}{round}"));
        if round % 4 == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let last = format!("{big}399");
    let mut updates = 0;
    while agent.tags("web") != [last.clone()] {
        agent.update().await;
        updates += 1;
    }
    assert!(updates < 300, "all {updates} of them were sent");
    let index = world.published.load().index().get();
    agent.complete(index).await;
}

#[tokio::test]
async fn sync_returns_current_index_or_barrier_error() {
    let mut world = SubscribeFixture::new(SubscribeLimits::default());
    let mut agent = world.connect().await;
    agent.next_update().await;
    agent.topic(1, &ViewTopic::service("web"), 0).await;
    agent.update().await;
    world.register("n1", "web", "t1");
    agent.send(Request::Sync(5)).await;
    // The change arrives before the reply to the sync request.
    let mut changed = false;
    let bookmark = loop {
        match agent.reply().await {
            Reply::Part(_) => changed = true,
            Reply::Bookmark(bookmark) if bookmark.sync == 5 => break bookmark,
            _ => {}
        }
    };
    assert!(changed && bookmark.index >= world.published.load().index().get());
    world.mock_freshness.leader.store(false, Ordering::SeqCst);
    agent.send(Request::Sync(6)).await;
    let failed = loop {
        match agent.reply().await {
            Reply::Bookmark(bookmark) if bookmark.sync == 6 => break bookmark,
            _ => {}
        }
    };
    assert_eq!(failed.sync_error, "No cluster leader");
    assert!(!failed.known_leader);
}

#[tokio::test]
async fn observation_demand_change_is_sent_immediately() {
    let world = SubscribeFixture::new(SubscribeLimits::default());
    let mut agent = world.connect().await;
    assert_eq!(agent.complete(0).await.demand, None);
    let clock = &world.subscriptions.shared.clock;
    let begun = clock.monotonic();
    for settle_index in 1..=8 {
        let query = v1::ObserveRequest {
            settle_index,
            ..v1::ObserveRequest::default()
        };
        world.observations.select(&query).unwrap();
        let demand = loop {
            let demand = agent.complete(0).await.demand.unwrap_or_default();
            if demand.settle_index == settle_index {
                break demand;
            }
        };
        assert!(demand.reports && demand.server_time_millis > 0);
    }
    let took = clock.monotonic() - begun;
    let regular = Duration::from_secs(7);
    assert!(took < regular, "one bookmark a second: {took:?}");
}

#[tokio::test]
async fn subscriptions_over_limit_are_rejected_with_reason() {
    let limits = SubscribeLimits {
        streams: 2,
        topics_per_stream: 2,
        topics: 3,
        opens_per_second: 1,
        opens_burst: 3,
    };
    let world = SubscribeFixture::new(limits);
    let mut one = world.connect().await;
    one.next_update().await;
    for id in 1..=3 {
        one.topic(id, &ViewTopic::service(&format!("s{id}")), 0)
            .await;
    }
    let reported = loop {
        if let Reply::Refused(refused) = one.next_update().await {
            break refused;
        }
    };
    assert_eq!(
        (reported.id, &*reported.reason),
        (3, "subscribe.too_many_topics")
    );
    assert!(reported.message.contains("views.server_per_agent"));
    let mut two = world.connect().await;
    two.next_update().await;
    two.topic(7, &ViewTopic::Nodes, 0).await;
    two.update().await;
    two.topic(8, &ViewTopic::Services, 0).await;
    let reported = refused(two.next_update().await);
    assert_eq!(
        (reported.id, &*reported.reason),
        (8, "subscribe.too_many_topics_here")
    );
    two.send(Request::Leave(7)).await;
    two.send(Request::Topic(v1::SubscribeTopic {
        id: 9,
        topic: None,
        ..v1::SubscribeTopic::default()
    }))
    .await;
    assert_eq!(
        refused(two.next_update().await).reason,
        "subscribe.topic_unknown"
    );
    let reported = refused(world.connect().await.next_update().await);
    assert_eq!(
        (reported.id, &*reported.reason),
        (0, "subscribe.too_many_streams")
    );
    assert!(reported.message.contains("views.server_agents"));
    drop(two);
    while world.metrics.streams.get() > 1 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The third stream passes the rate limit, but the fourth stream within the same second does not.
    let other = world.connect_as("dc2", 0).await.next_update().await;
    assert_eq!(refused(other).reason, "subscribe.datacenter");
    while world.metrics.streams.get() > 1 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let reported = refused(world.connect().await.next_update().await);
    assert_eq!(reported.reason, "subscribe.rate");
    assert!(reported.retry_after_millis >= 100);
}

#[tokio::test]
async fn stream_is_rejected_when_server_is_behind_agent() {
    let mut world = SubscribeFixture::new(SubscribeLimits::default());
    world.register("n1", "web", "t1");
    let index = world.published.load().index().get();
    let mut ahead = world.connect_as("dc1", index + 1).await;
    let reported = refused(ahead.next_update().await);
    assert_eq!(reported.reason, "subscribe.behind");
    let mut ahead = world.connect_as("dc1", index + 1).await;
    world.register("n2", "web", "t2");
    assert!(matches!(ahead.next_update().await, Reply::Opened(_)));
}

/// Returns a policy that grants read access to one service.
fn policy(service: &str) -> v1::AclPolicy {
    v1::AclPolicy {
        id: "11111111-2222-4333-8444-555555555555".into(),
        name: "agents".into(),
        rules: format!("service \"{service}\" {{ policy = \"read\" }}"),
        parsed: vec![v1::AclRule {
            resource: v1::AclRuleResource::Service.into(),
            label: service.into(),
            access: v1::AclRuleAccess::Read.into(),
            ..v1::AclRule::default()
        }],
        ..v1::AclPolicy::default()
    }
}

#[tokio::test]
async fn topics_require_permission_and_close_when_it_is_revoked() {
    let mut world = SubscribeFixture::with_acls(false);
    world.register("n1", "web", "t1");
    world.change_acl(Op::PolicySet(policy("web")), false);
    let token = v1::AclToken {
        accessor_id: "aaaaaaaa-2222-4333-8444-555555555555".into(),
        secret_hash: secret_hash("agent").to_vec().into(),
        policy_ids: vec![policy("web").id],
        ..v1::AclToken::default()
    };
    world.change_acl(Op::TokenSet(token), false);
    let open = |token: &str| v1::SubscribeOpen {
        datacenter: "dc1".into(),
        token: token.into(),
        ..v1::SubscribeOpen::default()
    };
    let mut agent = world.connect_with(open("agent")).await;
    agent.next_update().await;
    agent.topic(1, &ViewTopic::service("db"), 0).await;
    let reported = refused(agent.next_update().await);
    assert_eq!((reported.id, &*reported.reason), (1, "subscribe.denied"));
    assert!(
        reported.message.contains("'service:read' on \"db\""),
        "{reported:?}"
    );
    agent.topic(2, &ViewTopic::service("web"), 0).await;
    assert_eq!(agent.update().await, (2, true));
    world.change_acl(Op::PolicySet(policy("db")), true);
    let reported = refused(agent.next_update().await);
    assert_eq!((reported.id, &*reported.reason), (2, "subscribe.denied"));

    let mut stranger = world.connect_with(open("another")).await;
    stranger.next_update().await;
    stranger.topic(1, &ViewTopic::service("db"), 0).await;
    assert_eq!(
        refused(stranger.next_update().await).message,
        "ACL not found"
    );
    world.mock_freshness.leader.store(false, Ordering::SeqCst);
    let reported = refused(
        world
            .connect_with(open("another"))
            .await
            .next_update()
            .await,
    );
    assert_eq!((reported.id, &*reported.reason), (0, "subscribe.behind"));
}

#[tokio::test]
async fn stream_allowed_only_by_default_policy_is_reported_once() {
    let mut world = SubscribeFixture::with_acls(true);
    let address = IpAddr::from([10, 0, 0, 7]);
    world.subscriptions = world.subscriptions.clone().for_agent(address, None);
    let reports = Arc::new(Mutex::new(Vec::new()));
    let list = reports.clone();
    let tokens = &world.subscriptions.shared.tokens;
    tokens.attach_default_report(move |used| {
        let report = (used.resource.as_str(), used.name.to_owned(), used.source);
        list.lock().push(report);
    });
    let mut agent = world.connect().await;
    agent.next_update().await;
    let topics = [
        ViewTopic::MeshCa,
        ViewTopic::service("web"),
        ViewTopic::service("db"),
    ];
    for (id, topic) in (1..).zip(&topics) {
        agent.topic(id, topic, 0).await;
        assert_eq!(agent.update().await, (id, true));
    }
    let expected = [("service", "web".to_owned(), Some(address))];
    assert_eq!(*reports.lock(), expected);
}
