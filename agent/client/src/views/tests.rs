//! Tests for cached views, using a mock server controlled by the test.

use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use futures::StreamExt as _;
use tokio_util::sync::CancellationToken;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::ViewSlice;
use weft_catalog::{Catalog, ReadTrace};
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::v1::stamped::Command;
use weft_proto::v1::subscribe_reply::Reply;
use weft_proto::v1::subscribe_request::Request;

use super::*;

mod large_services;
mod migration;

/// A clock that the test advances manually.
#[derive(Default)]
struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst).unsigned_abs())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1_000_000_000 + self.0.load(Ordering::SeqCst).unsigned_abs())
    }
}

type StreamEnds = (
    mpsc::Receiver<v1::SubscribeRequest>,
    mpsc::UnboundedSender<v1::SubscribeReply>,
);

/// A mock stream factory that passes each new stream to the test, or fails while the servers are marked as down.
struct TestStreams {
    links: Mutex<Option<mpsc::UnboundedSender<StreamEnds>>>,
    token: Mutex<Arc<str>>,
}

#[async_trait]
impl SubscriptionStreams for TestStreams {
    async fn subscribe(
        &self,
        requests: mpsc::Receiver<v1::SubscribeRequest>,
    ) -> Result<SubscriptionReplies, String> {
        let (replies, mut out) = mpsc::unbounded_channel();
        let links = self.links.lock().clone();
        links
            .and_then(|links| links.send((requests, replies)).ok())
            .ok_or("nobody is there")?;
        Ok(futures::stream::poll_fn(move |cx| out.poll_recv(cx))
            .map(Ok)
            .boxed())
    }

    fn switch_server(&self) {}

    fn agent_token(&self) -> Arc<str> {
        self.token.lock().clone()
    }
}

struct ViewsFixture {
    views: CatalogViews,
    manual_clock: Arc<ManualClock>,
    test_streams: Arc<TestStreams>,
    links: mpsc::UnboundedReceiver<StreamEnds>,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<()>,
    catalog: Catalog,
    index: u64,
}

impl ViewsFixture {
    fn new(config: ViewsConfig) -> Self {
        Self::at(config, 100_000)
    }

    fn at(config: ViewsConfig, now: i64) -> Self {
        let manual_clock = Arc::new(ManualClock(AtomicI64::new(now)));
        let (sender, links) = mpsc::unbounded_channel();
        let test_streams = Arc::new(TestStreams {
            links: Mutex::new(Some(sender)),
            token: Mutex::new("first".into()),
        });
        let views = CatalogViews::open(config, manual_clock.clone());
        let stop = CancellationToken::new();
        let running = tokio::spawn(views.clone().run(test_streams.clone(), stop.clone()));
        Self {
            views,
            manual_clock,
            test_streams,
            links,
            stop,
            running,
            catalog: Catalog::new(),
            index: 0,
        }
    }

    fn register(&mut self, node: &str, service: &str) {
        self.register_with_checks(node, service, Vec::new());
    }

    fn register_with_checks(&mut self, node: &str, service: &str, checks: Vec<v1::Check>) {
        self.index += 1;
        let command = Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                id: service.into(),
                name: service.into(),
                ..v1::Service::default()
            }),
            checks,
            ..v1::Register::default()
        });
        let stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.catalog.apply(LogIndex(self.index), &stamped).unwrap();
    }

    fn slice(&self, topic: &ViewTopic) -> ViewSlice {
        let state = self.catalog.state();
        ViewSlice::of(state, topic, None, &TemplateRegexCache::default())
            .unwrap()
            .0
    }

    /// Accepts the next stream.
    async fn serve(&mut self) -> Server {
        let (requests, replies) = self.links.recv().await.unwrap();
        let mut server = Server { requests, replies };
        let Request::Open(open) = server.request().await else {
            panic!("the first request does not open the stream");
        };
        assert_eq!(*open.token, **self.test_streams.token.lock());
        server.send_reply(Reply::Opened(v1::SubscribeOpened {
            cluster_id: "ours".into(),
            ..v1::SubscribeOpened::default()
        }));
        server
    }

    fn advance_clock(&self, time: Duration) {
        let millis = i64::try_from(time.as_millis()).unwrap();
        self.manual_clock.0.fetch_add(millis, Ordering::SeqCst);
    }

    /// Makes all servers unreachable.
    fn disconnect_servers(&self) {
        *self.test_streams.links.lock() = None;
    }

    async fn end(self) {
        self.stop.cancel();
        self.running.await.unwrap();
    }

    /// Waits until the view has content, even if it was rejected earlier.
    async fn until_known(&self, topic: &ViewTopic) -> ViewSnapshot {
        self.until(|views| views.look(topic).is_some()).await;
        self.views.look(topic).unwrap()
    }

    async fn until(&self, what: impl Fn(&CatalogViews) -> bool) {
        while !what(&self.views) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

struct Server {
    requests: mpsc::Receiver<v1::SubscribeRequest>,
    replies: mpsc::UnboundedSender<v1::SubscribeReply>,
}

impl Server {
    async fn request(&mut self) -> Request {
        self.requests.recv().await.unwrap().request.unwrap()
    }

    async fn topic(&mut self) -> v1::SubscribeTopic {
        loop {
            if let Request::Topic(topic) = self.request().await {
                return topic;
            }
        }
    }

    fn send_reply(&self, reply: Reply) {
        let reply = v1::SubscribeReply { reply: Some(reply) };
        self.replies.send(reply).unwrap();
    }

    fn part(&self, id: u64, frame: Bytes) {
        self.send_reply(Reply::Part(v1::ViewPart {
            id,
            frame,
            changed_millis: 0,
        }));
    }

    fn whole(&self, id: u64, slice: &ViewSlice) {
        for part in slice.encode_parts() {
            self.part(id, part);
        }
    }

    fn bookmark(&self, last_contact: Duration) {
        self.send_reply(Reply::Bookmark(v1::Bookmark {
            index: 1,
            known_leader: true,
            last_contact_millis: u64::try_from(last_contact.as_millis()).unwrap(),
            ..v1::Bookmark::default()
        }));
    }
}

const WAIT: Duration = Duration::from_secs(60);

fn instances(seen: &ViewSnapshot, service: &str) -> usize {
    let trace = ReadTrace::off();
    seen.state
        .read(&trace)
        .service_instances(service)
        .rows
        .len()
}

#[tokio::test]
async fn view_is_unknown_until_loaded_and_then_receives_updates() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    fixture.register("n1", "web");
    let web = ViewTopic::service("web");
    let none = ViewTopic::service("none");
    assert!(fixture.views.look(&web).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    let before = fixture.slice(&web);
    let short = fixture.views.wait(&web, Duration::from_millis(20)).await;
    assert_eq!(short.unwrap_err(), ViewUnavailable::NotYet);
    server.whole(id, &before);
    let seen = fixture.views.wait(&web, WAIT).await.unwrap();
    assert_eq!(instances(&seen, "web"), 1);
    // A change to the view wakes its watchers.
    let trace = ReadTrace::on();
    drop(seen.state.read(&trace).service_instances("web"));
    let woken = fixture.views.hub().watch(&trace.into_topics());
    fixture.register("n2", "web");
    let after = fixture.slice(&web);
    server.part(id, after.change_from(&before).unwrap().frame);
    woken.await;
    assert_eq!(instances(&fixture.views.look(&web).unwrap(), "web"), 2);
    // A nonexistent service also has a view, which is known and empty.
    assert!(fixture.views.look(&none).is_none());
    let id = server.topic().await.id;
    server.whole(id, &fixture.slice(&none));
    let seen = fixture.views.wait(&none, WAIT).await.unwrap();
    assert!(seen.state.has_no_view_rows());
    fixture.end().await;
}

#[tokio::test]
async fn view_is_refetched_when_delta_does_not_match() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    fixture.register("n1", "web");
    let web = ViewTopic::service("web");
    assert!(fixture.views.look(&web).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    let first = fixture.slice(&web);
    server.whole(id, &first);
    fixture.views.wait(&web, WAIT).await.unwrap();
    fixture.register("n2", "web");
    let second = fixture.slice(&web);
    fixture.register("n3", "web");
    let third = fixture.slice(&web);
    // Simulate a lost delta by skipping the change from `first` to `second`.
    server.part(id, third.change_from(&second).unwrap().frame);
    assert_eq!(server.request().await, Request::Leave(id));
    assert_eq!(server.topic().await.fingerprint, 0);
    assert_eq!(fixture.views.inner.metrics.mismatches.get(), 1);
    // The old content is still served as stale, and another late delta is ignored.
    assert_eq!(instances(&fixture.views.look(&web).unwrap(), "web"), 1);
    assert!(!fixture.views.look(&web).unwrap().connected);
    server.part(id, third.change_from(&second).unwrap().frame);
    server.whole(id, &third);
    fixture
        .until(|views| instances(&views.look(&web).unwrap(), "web") == 3)
        .await;
    assert_eq!(fixture.views.inner.metrics.mismatches.get(), 1);
    fixture.end().await;
}

#[tokio::test]
async fn age_of_unchanged_view_counts_from_last_contact_before_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let config = ViewsConfig {
        dir: Some(dir.path().to_owned()),
        ..ViewsConfig::default()
    };
    let web = ViewTopic::service("web");
    let unconfirmed = ViewTopic::service("unconfirmed");
    for topic in [&web, &unconfirmed] {
        let content = view_file::encode_content(topic, &CatalogState::default(), 1_000_000_000);
        std::fs::write(dir.path().join(disk::file_of(topic)), content).unwrap();
    }
    let mut fixture = ViewsFixture::at(config.clone(), 100_000);
    let mut server = fixture.serve().await;
    for request in [server.topic().await, server.topic().await] {
        if request.topic == Some(web.to_wire()) {
            let id = request.id;
            server.send_reply(Reply::Unchanged(v1::ViewUnchanged { id, index: 1 }));
        }
    }
    fixture.advance_clock(Duration::from_secs(60));
    server.bookmark(Duration::ZERO);
    fixture
        .until(|views| views.inner.contact.last_contact() == 160_000)
        .await;
    fixture.end().await;

    // The second start checks that a run without servers keeps the stored time.
    for _ in 0..2 {
        let fixture = ViewsFixture::at(config.clone(), 170_000);
        let age = |topic| fixture.views.look(topic).unwrap().age;
        assert_eq!(age(&web), Duration::from_secs(10));
        assert_eq!(age(&unconfirmed), Duration::from_secs(170));
        fixture.end().await;
    }
}

#[tokio::test]
async fn stale_view_survives_restart_and_resumes_on_reconnect() {
    let dir = tempfile::tempdir().unwrap();
    let config = ViewsConfig {
        dir: Some(dir.path().join("views")),
        ..ViewsConfig::default()
    };
    let mut fixture = ViewsFixture::new(config.clone());
    fixture.register("n1", "web");
    let web = ViewTopic::service("web");
    let other = ViewTopic::service("other");
    assert!(fixture.views.look(&web).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    let slice = fixture.slice(&web);
    server.whole(id, &slice);
    fixture.views.wait(&web, WAIT).await.unwrap();
    fixture.advance_clock(Duration::from_secs(60));
    server.bookmark(Duration::from_secs(2));
    fixture
        .until(|views| views.look(&web).unwrap().connected)
        .await;
    assert_eq!(
        fixture.views.look(&web).unwrap().age,
        Duration::from_secs(2)
    );
    fixture.disconnect_servers();
    drop(server);
    fixture
        .until(|views| views.inner.contact.disconnected_since().is_some())
        .await;
    fixture.advance_clock(Duration::from_secs(30));
    let seen = fixture.views.look(&web).unwrap();
    assert_eq!((seen.age, seen.connected), (Duration::from_secs(32), false));
    assert_eq!(
        fixture.views.sync(WAIT).await.unwrap_err(),
        "no server serves this agent's views at the moment"
    );
    // Keep the servers' catalog for the restarted agent.
    let catalog = fixture.catalog.clone();
    let index = fixture.index;
    let now = fixture.manual_clock.0.load(Ordering::SeqCst);
    fixture.end().await;

    // A damaged file is detected and reported.
    std::fs::write(
        dir.path().join("views").join("bad.view"),
        b"weftvw1\nnothing",
    )
    .unwrap();
    let mut fixture = ViewsFixture::at(config, now + 10_000);
    fixture.catalog = catalog;
    fixture.index = index;
    assert!(!dir.path().join("views").join("bad.view").exists());
    let seen = fixture.views.look(&web).unwrap();
    assert_eq!(instances(&seen, "web"), 1);
    assert_eq!(seen.age, Duration::from_secs(42));
    assert!(fixture.views.look(&other).is_none(), "never known");
    let reachable = fixture.test_streams.links.lock().take();
    fixture
        .until(|views| views.inner.contact.disconnected_since().is_some())
        .await;
    let since = fixture.views.inner.contact.disconnected_since().unwrap();
    assert_eq!(since, now + 10_000 - 42_000, "before the restart");
    *fixture.test_streams.links.lock() = reachable;
    let mut server = fixture.serve().await;
    let mut request = [server.topic().await, server.topic().await];
    request.sort_by_key(|topic| topic.fingerprint);
    assert_eq!(request[0].fingerprint, 0);
    assert_eq!(
        request[1].fingerprint,
        slice.fingerprint(),
        "it says what it has"
    );
    let id = request[1].id;
    server.send_reply(Reply::Unchanged(v1::ViewUnchanged { id, index: 1 }));
    server.bookmark(Duration::ZERO);
    fixture
        .until(|views| views.look(&web).unwrap().connected)
        .await;
    assert_eq!(fixture.views.look(&web).unwrap().age, Duration::ZERO);
    assert_eq!(fixture.views.inner.contact.disconnected_since(), None);
    fixture.end().await;
}

#[tokio::test]
async fn least_useful_view_is_evicted_at_limit() {
    let config = ViewsConfig {
        max: 3,
        ..ViewsConfig::default()
    };
    let mut fixture = ViewsFixture::new(config);
    fixture.register("n1", "web");
    fixture.register("n1", "db");
    let topics = ["web", "db"].map(ViewTopic::service);
    assert!(fixture.views.look(&topics[0]).is_none());
    let mut server = fixture.serve().await;
    for topic in &topics {
        let _ = fixture.views.look(topic);
        let id = server.topic().await.id;
        server.whole(id, &fixture.slice(topic));
        fixture.views.wait(topic, WAIT).await.unwrap();
    }
    // Reads of many names that do not exist do not evict views of existing services.
    for n in 0..50 {
        let _ = fixture
            .views
            .look(&ViewTopic::service(&format!("nobody-{n}")));
        assert!(fixture.views.len() <= 3);
    }
    for topic in &topics {
        assert!(fixture.views.look(topic).is_some(), "{topic:?}");
    }
    // Idle views are removed. Views of nonexistent services expire sooner.
    fixture.advance_clock(Duration::from_mins(11));
    for topic in &topics {
        let _ = fixture.views.look(topic);
    }
    fixture.until(|views| views.len() == 2).await;
    fixture.advance_clock(Duration::from_hours(73));
    fixture.until(CatalogViews::is_empty).await;
    fixture.end().await;
}

#[tokio::test]
async fn rejecting_unloaded_view_wakes_watchers() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    assert!(fixture.views.look(&ViewTopic::service("web")).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    let trace = weft_catalog::ReadTrace::on();
    let _ = CatalogState::default()
        .read(&trace)
        .service_instances("web");
    let watch = fixture.views.hub().watch(&trace.into_topics());
    server.send_reply(Reply::Refused(v1::SubscribeRefused {
        id,
        reason: "subscribe.denied".into(),
        message: "no".into(),
        retry_after_millis: 3_600_000,
    }));
    tokio::time::timeout(WAIT, watch).await.unwrap();
}

#[tokio::test]
async fn sync_waits_for_server_and_propagates_errors() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    let web = ViewTopic::service("web");
    assert!(fixture.views.look(&web).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    let waiting = tokio::spawn({
        let views = fixture.views.clone();
        let web = web.clone();
        async move { views.wait(&web, WAIT).await }
    });
    server.send_reply(Reply::Refused(v1::SubscribeRefused {
        id,
        reason: "subscribe.denied".into(),
        message: "no".into(),
        retry_after_millis: 3_600_000,
    }));
    let refused = waiting.await.unwrap().unwrap_err();
    assert_eq!(refused.to_string(), "no (subscribe.denied)");
    for error in ["", "No cluster leader"] {
        let syncing = tokio::spawn({
            let views = fixture.views.clone();
            async move { views.sync(WAIT).await }
        });
        let sync = loop {
            if let Request::Sync(sync) = server.request().await {
                break sync;
            }
        };
        server.send_reply(Reply::Bookmark(v1::Bookmark {
            sync,
            sync_error: error.into(),
            ..v1::Bookmark::default()
        }));
        let expected = if error.is_empty() {
            Ok(())
        } else {
            Err(error.to_owned())
        };
        assert_eq!(syncing.await.unwrap(), expected);
    }
    fixture.end().await;
}

#[tokio::test]
async fn denied_view_is_requested_again_when_agent_token_changes() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    fixture.register("n1", "web");
    let web = ViewTopic::service("web");
    assert!(fixture.views.look(&web).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    server.send_reply(Reply::Refused(v1::SubscribeRefused {
        id,
        reason: "subscribe.denied".into(),
        message: "no".into(),
        retry_after_millis: 3_600_000,
    }));
    assert!(fixture.views.wait(&web, WAIT).await.is_err());
    *fixture.test_streams.token.lock() = "second".into();
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    server.whole(id, &fixture.slice(&web));
    let seen = fixture.until_known(&web).await;
    assert_eq!(instances(&seen, "web"), 1);
    fixture.end().await;
}

#[tokio::test]
async fn demand_is_active_only_while_bookmarks_include_it() {
    let mut fixture = ViewsFixture::new(ViewsConfig::default());
    // An agent must receive demands even if it has no views.
    let mut demands = fixture.views.demands();
    let server = fixture.serve().await;
    let bookmark = |index, is_observed: bool| {
        let demand = v1::ObservationDemand {
            reports: true,
            ..v1::ObservationDemand::default()
        };
        server.send_reply(Reply::Bookmark(v1::Bookmark {
            index,
            known_leader: true,
            demand: is_observed.then_some(demand),
            ..v1::Bookmark::default()
        }));
    };
    bookmark(7, true);
    let demand = demands.wait_for(Option::is_some).await.unwrap().clone();
    assert!(demand.unwrap().reports);
    bookmark(8, false);
    demands.wait_for(Option::is_none).await.unwrap();
    fixture.until(|views| views.complete_index() == 8).await;
    bookmark(9, true);
    demands.wait_for(Option::is_some).await.unwrap();
    assert_eq!(fixture.views.serving_stream().number, 1);
    drop(server);
    demands.wait_for(Option::is_none).await.unwrap();
    drop(fixture.serve().await);
    fixture
        .until(|views| views.serving_stream().number == 2)
        .await;
    fixture.end().await;
}
