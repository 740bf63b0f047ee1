//! Tests that writes wake exactly the affected watchers.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use weft_catalog::{Catalog, ReadTrace, WatchHub, WatchTopic};
use weft_proto::v1::{self, KvVerb, stamped::Command};

use super::Log;

#[test]
fn noop_write_does_not_wake_watchers() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.kv(KvVerb::Set, "a", "x", "");
    log.catalog.publish();
    let indexes = |log: &Log| {
        let trace = ReadTrace::off();
        let reader = log.catalog.state().read(&trace);
        [
            reader.service_index("web"),
            reader.nodes().index,
            reader.checks_in_state("any").index,
            reader.kv_get(b"a").index,
        ]
    };
    let before = indexes(&log);
    log.register("n1", "passing");
    log.register("N1", "passing");
    log.kv(KvVerb::Set, "a", "x", "");
    log.kv(KvVerb::Delete, "nothing", "", "");
    log.run(Command::SessionDestroy(v1::SessionDestroy {
        id: "none".into(),
    }));
    let (_, touched) = log.catalog.publish();
    // `N1` differs from `n1` in case, so registering it counts as a change to the node.
    assert!(touched.touches(&WatchTopic::Node("n1".into())));
    assert_eq!(indexes(&log)[3], before[3]);
    log.register("N1", "passing");
    assert!(log.catalog.publish().1.is_empty());
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on(future: impl Future<Output = ()>) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    while future.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
        std::thread::park();
    }
}

#[test]
fn no_wakeup_is_lost_between_read_and_wait() {
    const ROUNDS: u64 = 3_000;
    let hub = WatchHub::new();
    let published = Mutex::new(Catalog::new().publish().0);
    let seen = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let newest = || published.lock().unwrap().clone();
                loop {
                    let read = |trace: &ReadTrace| newest().read(trace).kv_list(b"a/").index;
                    let trace = ReadTrace::on();
                    let index = read(&trace);
                    if index.get() > ROUNDS {
                        break;
                    }
                    let watch = hub.watch(&trace.into_topics());
                    if read(&ReadTrace::off()) == index {
                        // This would wait forever if a wake-up was lost.
                        block_on(watch);
                    }
                    seen.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut log = Log::new();
        for round in 0..ROUNDS {
            log.kv(KvVerb::Set, "a/b", &round.to_string(), "");
            let (state, touched) = log.catalog.publish();
            *published.lock().unwrap() = state;
            hub.publish(&touched);
        }
    });
    assert!(seen.load(Ordering::Relaxed) > 0);
    let stats = hub.stats();
    assert_eq!(
        (stats.watches, stats.topics),
        (0, 0),
        "topics exist only while they are watched"
    );
}

#[test]
fn kv_write_wakes_only_watchers_of_matching_prefixes() {
    let hub = WatchHub::new();
    let mut log = Log::new();
    let watch = |prefix: &[u8]| {
        let trace = ReadTrace::on();
        let _ = Catalog::new().state().read(&trace).kv_list(prefix);
        hub.watch(&trace.into_topics())
    };
    let cases: [(&[u8], bool); 6] = [
        (b"", true),
        (b"a", true),
        (b"a/b", true),
        (b"a/b/c", true),
        (b"a/b/c/d", false),
        (b"b", false),
    ];
    let watches: Vec<_> = cases.iter().map(|(prefix, _)| watch(prefix)).collect();
    log.kv(KvVerb::Set, "a/b/c", "", "");
    hub.publish(&log.catalog.publish().1);
    for (mut watch, (prefix, woken)) in watches.into_iter().zip(cases) {
        let ready = pin!(&mut watch)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        assert_eq!(ready, woken, "{:?}", String::from_utf8_lossy(prefix));
    }
    assert_eq!(hub.stats().topics, 0);
}
