//! Tests the start, the drain and the lease of sidecars, also during outages and restores.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use weft_harness::machines::with_only_loopback;
use weft_harness::mesh::{Call, ask, intend};
use weft_harness::{Api, dns, output_text, weft};

use super::{DB_UPSTREAM, SidecarCluster};

/// Calls `db` continuously until it is finished.
struct Traffic {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl Traffic {
    fn start() -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let over = is_over.clone();
        let thread = thread::spawn(move || {
            let mut calls = 0;
            let mut failures = Vec::new();
            while !over.load(Ordering::SeqCst) {
                calls += 1;
                let answer = Call::open(DB_UPSTREAM).and_then(|mut call| call.get());
                failures.extend(answer.err().map(|error| error.to_string()));
                thread::sleep(Duration::from_millis(10));
            }
            (calls, failures)
        });
        Self { is_over, thread }
    }

    #[track_caller]
    fn assert_no_failure(self) {
        self.is_over.store(true, Ordering::SeqCst);
        let (calls, failures) = self.thread.join().unwrap();
        assert!(calls > 0 && failures.is_empty(), "of {calls}: {failures:?}");
    }
}

#[test]
#[ignore = "needs network namespaces"]
fn sidecar_registers_resolves_proxies_and_appears_healthy() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        let (db, application) = cluster.db(1);
        let web = cluster.web();
        assert_eq!(ask(DB_UPSTREAM).unwrap(), "db-1");
        let answer = dns::udp("127.0.0.1", "db.service.consul", dns::A, None);
        assert_eq!(answer.answers.len(), 1, "{answer:?}");
        let mut probe = Command::new(weft());
        probe
            .args(["sidecar", "ready"])
            .env("WEFT_SIDECAR_STATUS_ADDRESS", &web.status);
        assert!(probe.output().unwrap().status.success());

        let nodes = output_text(&w.cli(1, &["nodes"]));
        let is_healthy = |line: &&str| line.contains(" sidecar ") && line.contains(" healthy ");
        assert_eq!(nodes.lines().filter(is_healthy).count(), 2, "{nodes}");
        let explained = w.cli(1, &["explain", "web", "db"]);
        assert!(explained.status.success(), "{}", output_text(&explained));
        let checked = output_text(&w.cli(1, &["check"]));
        assert!(!checked.contains(&cluster.db_nodes()[0]), "{checked}");
        let metrics = Api::new(&db.status).get("/metrics").unwrap().ok().text();
        assert!(metrics.contains("weft_sidecar_lease_renewals"), "{metrics}");

        intend(&w.at(1), "web", "db", "deny");
        w.until("the intention to deny the call", || ask(DB_UPSTREAM).err());
        drop(application);
        w.until("the check to fail", || {
            cluster
                .list("/v1/health/service/db?passing")
                .is_empty()
                .then_some(())
        });
        assert!(db.responds("/ready") && !db.responds("/health"));
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn sidecar_with_an_occupied_upstream_port_exits_and_leaves_nothing() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let _occupied = std::net::TcpListener::bind(DB_UPSTREAM).unwrap();
        let variables = [("UPSTREAMS", "db:5432"), ("START_TIMEOUT", "5s")];
        let mut web = cluster.sidecar(0, "web", &variables);
        assert_eq!(web.wait_exit().code(), Some(7));
        let log = web.log();
        assert!(log.contains("proxy.listen") && !log.contains("the sidecar is ready"));
        assert_eq!(cluster.records(), [0, 0, 0]);
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn rolling_update_fails_no_request_and_killed_sidecar_leaves_nothing() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        w.at(1)
            .write_entry(&json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}));
        let (mut old, _old_application) = cluster.db(1);
        let mut web = cluster.sidecar(0, "web", &[("UPSTREAMS", "db:5432")]);
        // An application may make calls as soon as its sidecar is ready.
        web.wait_for("/ready");
        let traffic = Traffic::start();
        let (new, _new_application) = cluster.db(2);
        old.stop();
        assert_eq!(cluster.records(), [2, 2, 2]);
        traffic.assert_no_failure();

        drop(new);
        web.stop();
        w.until("the lease to expire", || {
            (cluster.records() == [0, 0, 0]).then_some(())
        });
        let expired = r#"weft_server_sidecar_leases_total{event="expired"}"#;
        assert_eq!(w.at(1).metric(expired), Some(1.0));
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn lease_survives_an_outage_that_is_longer_than_the_lease() {
    with_only_loopback(|| {
        let mut cluster = SidecarCluster::start(3);
        let (db, _application) = cluster.db(1);
        let _web = cluster.web();
        assert_eq!(
            dns::udp("127.0.0.1", "db.service.consul", dns::A, None)
                .answers
                .len(),
            1
        );
        let before = cluster.list("/v1/catalog/service/db");
        let traffic = Traffic::start();
        // The leader stays up without a quorum at first, and all servers are down later.
        let leader = cluster.w.leader();
        for n in (1..=3).filter(|n| *n != leader) {
            cluster.w.kill(n);
        }
        thread::sleep(Duration::from_secs(8));
        cluster.w.kill(leader);
        assert!(db.responds("/ready") && db.responds("/health"));
        assert_eq!(
            dns::udp("127.0.0.1", "db.service.consul", dns::A, None)
                .answers
                .len(),
            1
        );
        (1..=3).for_each(|n| cluster.w.launch(n));
        cluster.w.until("the lease to be renewed", || {
            db.log()
                .contains("the lease is renewed again")
                .then_some(())
        });
        assert_eq!(cluster.list("/v1/catalog/service/db"), before);
        assert!(!db.log().contains("sidecar.lease_lost"));
        traffic.assert_no_failure();
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn sidecar_registers_again_after_a_restore_and_after_its_lease_expired() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        let without_sidecars = w.at(1).get("/v1/snapshot").unwrap().ok().body;
        let (db, _application) = cluster.db(1);
        let _web = cluster.web();
        let nodes = cluster.db_nodes();
        let wait_for_return = || {
            w.until("db to register again", || {
                let passing = cluster.list("/v1/health/connect/db?passing");
                (passing.len() == 1 && cluster.records() == [2, 2, 2]).then_some(())
            });
            assert_eq!(cluster.db_nodes(), nodes);
            w.until("db to answer web", || ask(DB_UPSTREAM).ok());
        };
        w.at(1).put("/v1/snapshot", without_sidecars).unwrap().ok();
        wait_for_return();

        db.process.signal(Signal::STOP).unwrap();
        w.until("the lease to expire", || {
            (cluster.records() == [1, 1, 1]).then_some(())
        });
        db.process.signal(Signal::CONT).unwrap();
        wait_for_return();
    });
}
