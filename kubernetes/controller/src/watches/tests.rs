use serde_json::json;
use tokio::time::Instant;

use super::*;
use crate::fake_api::{FakeBody, FakeKube};
use crate::objects::custom::GATEWAY;
use crate::objects::gateway_api::WatchedGateway;

const LIST: &str = "limit=";
const WATCH: &str = "watch=true";

struct TestWatch {
    api: FakeKube,
    objects: WatchedKind<WatchedGateway>,
    changes: watch::Receiver<()>,
}

impl TestWatch {
    fn start() -> Self {
        let (kube, api) = FakeKube::start();
        let (changed, changes) = watch::channel(());
        let objects = ClusterWatches {
            kube: &kube,
            changed: &changed,
        }
        .custom(GATEWAY);
        Self {
            api,
            objects,
            changes,
        }
    }

    /// Responds to a list request with one page. `next` is the continue token, which is empty for the last page.
    async fn page(&mut self, items: &[Value], next: &str) {
        let page = json!({"metadata": {"resourceVersion": "1", "continue": next}, "items": items});
        self.api.expect(LIST).await.reply(&page);
    }

    /// Completes a list request, and returns the response body of the watch request that follows.
    async fn list(&mut self, items: &[Value]) -> FakeBody {
        self.page(items, "").await;
        self.api.expect(WATCH).await.stream(200)
    }

    /// Asserts that the cached Gateways have the expected class names. `expected` starts with `changed:` if a change
    /// should have been reported.
    async fn check(&mut self, expected: &str) {
        sleep(Duration::from_millis(1)).await;
        let mut words = Vec::new();
        if self.changes.borrow_and_update().has_changed() {
            words.push("changed:".to_owned());
        }
        match self.objects.list() {
            Some(all) => words.extend(all.iter().map(|one| one.spec.gateway_class_name.clone())),
            None => words.push("unknown".to_owned()),
        }
        assert_eq!(words.join(" "), expected);
    }
}

/// Returns a Gateway that was created on the given day of January 2026.
fn gateway(day: u8, class: impl Into<Value>) -> Value {
    let metadata = json!({"uid": (9 - day).to_string(), "resourceVersion": "7", "creationTimestamp": format!("2026-01-0{day}T00:00:00Z")});
    json!({"metadata": metadata, "spec": {"gatewayClassName": class.into()}})
}

fn expire(events: &FakeBody) {
    events.event("ERROR", &json!({"code": 410, "reason": "Expired"}));
}

#[tokio::test(start_paused = true)]
async fn objects_are_listed_oldest_first_after_last_page_arrives() {
    let mut watch = TestWatch::start();
    watch.page(&[gateway(2, "b")], "more").await;
    watch.check("unknown").await;
    let _events = watch.list(&[gateway(1, "a")]).await;
    watch.check("changed: a b").await;
}

#[tokio::test(start_paused = true)]
async fn changes_to_unused_fields_are_not_reported() {
    let mut watch = TestWatch::start();
    let events = watch.list(&[]).await;
    let mut object = gateway(1, "a");
    events.event("ADDED", &object);
    watch.check("changed: a").await;
    object["spec"]["unused"] = true.into();
    events.event("MODIFIED", &object);
    watch.check("a").await;
    events.event("DELETED", &object);
    watch.check("changed:").await;
}

#[tokio::test(start_paused = true)]
async fn cached_objects_are_kept_until_relist_completes() {
    let mut watch = TestWatch::start();
    expire(&watch.list(&[gateway(1, "a")]).await);
    watch.page(&[gateway(2, "b")], "more").await;
    watch.api.expect(LIST).await.fail(500, "InternalError");
    watch.check("changed: a").await;
    let _events = watch.list(&[gateway(3, "c")]).await;
    watch.check("changed: c").await;
}

#[tokio::test(start_paused = true)]
async fn unparsable_object_keeps_its_last_valid_version() {
    let nested = (0..200).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    for bad in [json!(5), nested] {
        let mut watch = TestWatch::start();
        let events = watch
            .list(&[gateway(1, bad.clone()), gateway(2, "b")])
            .await;
        watch.check("changed: b").await;
        let mut broken = gateway(2, bad.clone());
        broken["metadata"]["managedFields"] = json!([{"fieldsV1": bad}]);
        events.event("MODIFIED", &broken);
        events.event("MODIFIED", &gateway(1, "a"));
        watch.check("changed: a b").await;
        expire(&events);
        let events = watch.list(&[gateway(1, "a"), broken.clone()]).await;
        watch.check("a b").await;
        events.event("DELETED", &broken);
        watch.check("changed: a").await;
    }
}

#[tokio::test(start_paused = true)]
async fn object_with_invalid_status_is_still_parsed() {
    let mut watch = TestWatch::start();
    let mut object = gateway(1, "a");
    object["status"] = json!({"conditions": "fine"});
    let _events = watch.list(&[object]).await;
    watch.check("changed: a").await;
}

#[tokio::test(start_paused = true)]
async fn list_is_empty_while_crd_is_not_installed() {
    let mut watch = TestWatch::start();
    watch
        .api
        .expect("/apis/gateway.networking.k8s.io/v1/gateways?")
        .await
        .fail(404, "");
    watch.check("changed:").await;
    drop(watch.list(&[gateway(1, "a")]).await);
    watch.check("changed: a").await;
    watch.api.expect(WATCH).await.fail(404, "NotFound");
    watch.api.expect(LIST).await.fail(404, "NotFound");
    watch.check("changed:").await;
}

#[tokio::test(start_paused = true)]
async fn failed_list_is_retried_with_backoff_until_watch_recovers() {
    let mut watch = TestWatch::start();
    for pause_millis in [0, 500, 1_000, 2_000, 4_000, 4_000] {
        let start = Instant::now();
        watch.api.expect(LIST).await.fail(403, "Forbidden");
        assert_eq!(start.elapsed().as_millis(), pause_millis);
    }
    watch.check("unknown").await;
    let events = watch.list(&[]).await;
    sleep(Duration::from_secs(30)).await;
    expire(&events);
    let start = Instant::now();
    watch.api.expect(LIST).await;
    assert_eq!(start.elapsed(), RETRIES.pause());
}
