use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::*;
use crate::fake_api::{FakeKube, PausedTestClock};

const LONG: Duration = Duration::from_secs(40);

/// A controller replica with its own connection to a fake API that stores one Lease.
struct TestCandidate {
    name: &'static str,
    kube: KubeApi,
    clock: PausedTestClock,
    stored: Arc<Mutex<Value>>,
    /// Delay between a write and its response. If `None`, all requests fail.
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
    async fn renew_until_lost(&self, renewed: Duration) -> Duration {
        self.lease().renew_until_lost(renewed).await;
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
                // Delay the response so that both controllers read the lease before either writes it.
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
async fn exactly_one_controller_acquires_a_free_lease_immediately() {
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
async fn only_holder_can_release_or_reacquire_unexpired_lease() {
    let [a, b] = TestCandidate::pair();
    a.lease().acquire().await;
    b.lease().release().await;
    assert!(!b.acquires_within(DURATION - RETRY_PAUSE).await);
    assert!(a.acquires_within(RETRY_PAUSE).await);
}

#[tokio::test(start_paused = true)]
async fn leader_keeps_lease_during_short_api_outage() {
    let [a, b] = TestCandidate::pair();
    let renewed = a.lease().acquire().await;
    let outage = async {
        let latency = a.latency.lock().take();
        sleep(Duration::from_secs(8)).await;
        *a.latency.lock() = latency;
    };
    let (lost, is_taken, ()) = tokio::join!(
        timeout(LONG, a.renew_until_lost(renewed)),
        b.acquires_within(LONG),
        outage
    );
    assert!(lost.is_err() && !is_taken);
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_steps_down_before_another_replica_takes_over() {
    for latency in [0, 7] {
        let [a, b] = TestCandidate::pair();
        let renewed = a.lease().acquire().await;
        *a.latency.lock() = Some(Duration::from_secs(latency));
        let outage = async {
            sleep(RENEWAL_INTERVAL + RETRY_PAUSE).await;
            *a.latency.lock() = None;
        };
        let other = b.lease();
        let (lost, taken, ()) = tokio::join!(
            a.renew_until_lost(renewed),
            timeout(LONG, other.acquire()),
            outage
        );
        assert!(lost + RENEWAL_INTERVAL < taken.unwrap(), "{latency}");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_when_lease_has_another_holder() {
    let [a, _] = TestCandidate::pair();
    let renewed = a.lease().acquire().await;
    a.stored.lock()["spec"]["holderIdentity"] = "b".into();
    assert!(a.renew_until_lost(renewed).await < RENEWAL_INTERVAL + RETRY_PAUSE);
}
