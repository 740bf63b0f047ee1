use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::*;
use crate::fake_api::{FakeKube, PausedTestClock};

const LONG: Duration = Duration::from_secs(40);

/// A controller with its own connection to an API that stores one Lease.
struct TestCandidate {
    name: &'static str,
    kube: KubeApi,
    clock: PausedTestClock,
    stored: Arc<Mutex<Value>>,
    /// Time between a write and its response; `None`: requests fail.
    latency: Arc<Mutex<Option<Duration>>>,
}

impl TestCandidate {
    fn pair() -> [Self; 2] {
        let stored = Arc::<Mutex<Value>>::default();
        ["a", "b"].map(|name| {
            let (kube, api) = FakeKube::start();
            let latency = Arc::new(Mutex::new(Some(Duration::ZERO)));
            tokio::spawn(serve(api, stored.clone(), latency.clone()));
            Self {
                name,
                kube,
                clock: PausedTestClock(Instant::now()),
                stored: stored.clone(),
                latency,
            }
        })
    }

    fn lease(&self) -> ControllerLease<'_> {
        ControllerLease {
            kube: &self.kube,
            holder: self.name,
            clock: &self.clock,
        }
    }

    /// Returns the time at which the lease is lost.
    async fn hold(&self, renewed: Duration) -> Duration {
        self.lease().hold(renewed).await;
        self.clock.monotonic()
    }

    async fn acquires_within(&self, time: Duration) -> bool {
        timeout(time, self.lease().acquire()).await.is_ok()
    }
}

async fn serve(
    mut api: FakeKube,
    stored: Arc<Mutex<Value>>,
    latency: Arc<Mutex<Option<Duration>>>,
) {
    loop {
        let request = api.expect("/namespaces/weft/leases").await;
        let Some(latency) = *latency.lock() else {
            request.fail(500, "InternalError");
            continue;
        };
        let lease = stored.lock().clone();
        let version = &lease["metadata"]["resourceVersion"];
        match request.line.split(' ').next().unwrap() {
            "GET" => {
                // Lets both controllers read before one of them writes.
                sleep(Duration::from_millis(1)).await;
                if lease.is_null() {
                    request.fail(404, "NotFound");
                } else {
                    request.reply(&lease);
                }
            }
            "POST" if !lease.is_null() => request.fail(409, "AlreadyExists"),
            "PUT" if request.body["metadata"]["resourceVersion"] != *version => {
                request.fail(409, "Conflict")
            }
            _ => {
                let mut written = request.body.clone();
                written["metadata"]["resourceVersion"] =
                    format!("{}1", version.as_str().unwrap_or_default()).into();
                *stored.lock() = written.clone();
                sleep(latency).await;
                request.reply(&written);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_controllers_gets_a_new_or_released_lease_at_once() {
    let [a, b] = TestCandidate::pair();
    for _ in 0..2 {
        let (first, second) = tokio::join!(
            a.acquires_within(RETRY_PAUSE),
            b.acquires_within(RETRY_PAUSE)
        );
        assert_ne!(first, second);
        a.lease().release().await;
        b.lease().release().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_releases_the_lease_or_resumes_it_after_a_restart() {
    let [a, b] = TestCandidate::pair();
    a.lease().acquire().await;
    b.lease().release().await;
    assert!(!b.acquires_within(DURATION - RETRY_PAUSE).await);
    assert!(a.acquires_within(RETRY_PAUSE).await);
}

#[tokio::test(start_paused = true)]
async fn the_holder_keeps_the_lease_through_a_short_outage() {
    let [a, b] = TestCandidate::pair();
    let renewed = a.lease().acquire().await;
    let outage = async {
        let latency = a.latency.lock().take();
        sleep(Duration::from_secs(8)).await;
        *a.latency.lock() = latency;
    };
    let (lost, is_taken, ()) = tokio::join!(
        timeout(LONG, a.hold(renewed)),
        b.acquires_within(LONG),
        outage
    );
    assert!(lost.is_err() && !is_taken);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_is_cut_off_stops_before_the_other_begins_also_after_a_slow_response() {
    for latency in [0, 7] {
        let [a, b] = TestCandidate::pair();
        let renewed = a.lease().acquire().await;
        *a.latency.lock() = Some(Duration::from_secs(latency));
        let outage = async {
            sleep(RENEWAL_INTERVAL + RETRY_PAUSE).await;
            *a.latency.lock() = None;
        };
        let other = b.lease();
        let (lost, taken, ()) =
            tokio::join!(a.hold(renewed), timeout(LONG, other.acquire()), outage);
        assert!(lost + RENEWAL_INTERVAL < taken.unwrap(), "{latency}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_stops_as_soon_as_it_sees_another() {
    let [a, _] = TestCandidate::pair();
    let renewed = a.lease().acquire().await;
    a.stored.lock()["spec"]["holderIdentity"] = "b".into();
    assert!(a.hold(renewed).await < RENEWAL_INTERVAL + RETRY_PAUSE);
}
