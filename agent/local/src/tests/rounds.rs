//! Tests anti-entropy's handling of case-insensitive IDs and its limits on concurrent writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use weft_config::definition::{CheckStatus, RegistrationSource};

use super::sync::{foreign, foreign_check};
use super::world::{API, Cluster, check, no_tokens, node, open, service, until};
use crate::sync::compare::{CatalogNodeRows, compare};
use crate::sync::plan::{self, CONCURRENT_WRITES_MAX, EntriesInProgress};
use crate::table::LocalTable;
use crate::unknown_entries::UnknownEntryPolicy;

#[tokio::test(start_paused = true)]
async fn ids_differing_only_in_case_refer_to_same_entry() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().unwrap();
    let body = |id: &str, port: u16| {
        let check = json!({"CheckID": format!("alive-{id}"), "TTL": "100h"});
        service(json!({"ID": id, "Name": "web", "Port": port, "Check": check}))
    };
    cluster.register_elsewhere(
        foreign("WEB-1"),
        Some(foreign_check("ALIVE-web-1", "WEB-1")),
    );
    let local = open(Some(dir.path()));
    local.register_service(body("Web-1", 1), API).await.unwrap();
    local.confirm_removals();
    let running = local.start(cluster.clone(), no_tokens());
    until("ours is there", || cluster.service_ids() == ["Web-1"]).await;
    local
        .update_ttl("ALIVE-WEB-1", CheckStatus::Passing, "")
        .await
        .unwrap();
    local.register_service(body("web-1", 2), API).await.unwrap();
    until("the later one is there", || {
        cluster.service_ids() == ["web-1"]
    })
    .await;
    until("in sync", || local.counts().out_of_sync == 0).await;
    let writes = cluster.writes.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(
        cluster.writes.load(Ordering::Relaxed),
        writes,
        "each full sync undid the last"
    );
    assert_eq!(cluster.service("web-1").unwrap().port, 2);
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["web-1"]);
    let seen = cluster.check("alive-web-1").unwrap();
    assert_eq!(
        (seen.status.as_str(), seen.service_id.as_str()),
        ("passing", "web-1")
    );
    running.stop().await;
    drop(local);

    // A restart does not restore the ID's original casing.
    let local = open(Some(dir.path()));
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["web-1"]);
    assert_eq!(local.checks().keys().collect::<Vec<_>>(), ["alive-web-1"]);
    let _running = local.start(cluster.clone(), no_tokens());
    local.deregister_service("WEB-1").await.unwrap();
    until("gone", || cluster.service_ids().is_empty()).await;
    drop(local);
    assert!(open(Some(dir.path())).services().is_empty());
}

#[tokio::test(start_paused = true)]
async fn continuous_changes_do_not_block_shutdown() {
    let cluster = Cluster::new();
    let local = open(None);
    let busy = check(json!({"ID": "c", "Name": "c", "TTL": "10h"}));
    local
        .register_check(busy, RegistrationSource::Api)
        .await
        .unwrap();
    let running = local.start(cluster.clone(), no_tokens());
    until("known", || cluster.check("c").is_some()).await;
    let changes = Arc::new(std::sync::atomic::AtomicU32::new(0));
    let inner = Arc::clone(&local.inner);
    let count = Arc::clone(&changes);
    *cluster.on_write.lock() = Some(Box::new(move || {
        // Stop eventually, so that the test fails instead of hanging if writes are unbounded.
        let n = count.fetch_add(1, Ordering::Relaxed);
        if n < 5_000 {
            let status = [CheckStatus::Passing, CheckStatus::Warning][n as usize % 2];
            drop(inner.update_ttl("c", status, "").unwrap());
        }
    }));
    local
        .update_ttl("c", CheckStatus::Warning, "")
        .await
        .unwrap();
    // Tokio's paused time only advances when all tasks are idle, so a sleep would return too late.
    while changes.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    running.stop().await;
    let changes = changes.load(Ordering::Relaxed);
    assert!(changes < 100, "a stop waited for {changes} changes");
}

#[test]
fn planner_writes_all_entries_within_concurrency_limit() {
    let mut table = LocalTable::new(node());
    table.node_in_sync = true;
    let count = 3 * CONCURRENT_WRITES_MAX + 10;
    for n in 0..count {
        let one = service(json!({"Name": format!("s{n}"), "Check": {"TTL": "1h"}}));
        table
            .put_service(&one, RegistrationSource::Api, false, Duration::ZERO)
            .unwrap();
    }
    let mut busy = EntriesInProgress::default();
    let mut planned = 0;
    while planned < count {
        let most = CONCURRENT_WRITES_MAX - busy.writes();
        let writes = plan::plan(&mut table, &mut busy, true, most);
        assert!(!writes.is_empty() && busy.writes() <= CONCURRENT_WRITES_MAX);
        planned += writes.len();
        for write in &writes[..writes.len().div_ceil(2)] {
            assert_eq!(write.sent.entries.len(), 2, "a service with its check");
            plan::confirm(&mut table, &write.sent);
            busy.release(&write.sent);
        }
    }
    assert_eq!(planned, count);
}

#[test]
fn rejected_node_is_not_resent_until_next_comparison() {
    let mut table = LocalTable::new(node());
    let mut busy = EntriesInProgress::default();
    let mut refused = |table: &mut LocalTable| {
        let writes = plan::plan(table, &mut busy, true, CONCURRENT_WRITES_MAX);
        for write in &writes {
            plan::block(table, &write.sent);
            busy.release(&write.sent);
        }
        writes.len()
    };
    assert_eq!([refused(&mut table), refused(&mut table)], [1, 0]);
    compare(
        &mut table,
        &CatalogNodeRows::default(),
        &mut UnknownEntryPolicy::Remove,
    );
    assert_eq!([refused(&mut table), refused(&mut table)], [1, 0]);
}

#[test]
fn in_flight_node_record_blocks_other_writes() {
    let mut table = LocalTable::new(node());
    let one = |name: &str| service(json!({"Name": name}));
    let put = |table: &mut LocalTable, name: &str| {
        let put = table.put_service(&one(name), RegistrationSource::Api, false, Duration::ZERO);
        put.unwrap();
    };
    put(&mut table, "a");
    let mut busy = EntriesInProgress::default();
    let first = plan::plan(&mut table, &mut busy, true, CONCURRENT_WRITES_MAX);
    assert_eq!(first.len(), 1);
    put(&mut table, "b");
    assert!(plan::plan(&mut table, &mut busy, true, CONCURRENT_WRITES_MAX).is_empty());
    plan::confirm(&mut table, &first[0].sent);
    busy.release(&first[0].sent);
    assert_eq!(
        plan::plan(&mut table, &mut busy, true, CONCURRENT_WRITES_MAX).len(),
        1
    );
    put(&mut table, "c");
    assert_eq!(
        plan::plan(&mut table, &mut busy, true, CONCURRENT_WRITES_MAX).len(),
        1,
        "beside b"
    );
}

#[tokio::test(start_paused = true)]
async fn slow_write_does_not_block_other_services() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    until("known", || local.counts().out_of_sync == 0).await;
    cluster.slow.lock().replace("slow".to_owned());
    for name in ["slow", "quick"] {
        let put = local.register_service(service(json!({"Name": name})), API);
        put.await.unwrap();
    }
    until("quick is there", || cluster.service_ids() == ["quick"]).await;
    // A later write to the same service waits for the slow write to complete.
    let again = service(json!({"Name": "slow", "Port": 7}));
    local.register_service(again, API).await.unwrap();
    cluster.slow.lock().take();
    until("both are", || local.counts().out_of_sync == 0).await;
    assert_eq!(cluster.service("slow").unwrap().port, 7);
}

#[tokio::test(start_paused = true)]
async fn in_flight_write_is_not_reported_as_sync_failure() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    until("known", || local.counts().out_of_sync == 0).await;
    cluster.slow.lock().replace("web".to_owned());
    let web = service(json!({"Name": "web"}));
    local.register_service(web, API).await.unwrap();
    assert_eq!(local.counts().out_of_sync, 1);
    assert!(!local.has_sync_failed());

    *cluster.fail.lock() = Some(weft_cluster::WriteError::NoLeader);
    cluster.slow.lock().take();
    until("it fails", || local.has_sync_failed()).await;
    cluster.fail.lock().take();
    until("it is there", || local.counts().out_of_sync == 0).await;
    assert!(!local.has_sync_failed());
}

#[tokio::test(start_paused = true)]
async fn sync_is_reported_as_failed_when_no_server_is_reachable() {
    let cluster = Cluster::new();
    let local = open(None);
    *cluster.fail.lock() = Some(weft_cluster::WriteError::NoLeader);
    let _running = local.start(cluster.clone(), no_tokens());
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(local.has_sync_failed());
}

#[tokio::test(start_paused = true)]
async fn register_waits_for_catalog_unless_servers_are_slow() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    until("known", || local.counts().out_of_sync == 0).await;
    for port in 1..20 {
        let web = service(json!({"Name": "web", "Port": port}));
        local.register_service(web, API).await.unwrap();
        assert_eq!(cluster.service("web").unwrap().port, port);
    }
    local.deregister_service("web").await.unwrap();
    assert!(cluster.service_ids().is_empty());

    cluster.slow.lock().replace("slow".to_owned());
    let took = async |name: &str| {
        let began = tokio::time::Instant::now();
        let put = local.register_service(service(json!({"Name": name})), API);
        put.await.unwrap();
        began.elapsed()
    };
    let slow = took("slow").await;
    assert!(
        slow >= Duration::from_millis(10) && slow < Duration::from_millis(20),
        "{slow:?}"
    );
    cluster.slow.lock().take();
    until("it is there", || cluster.service("slow").is_some()).await;
    assert_eq!(
        took("after a slow one").await,
        Duration::ZERO,
        "nobody waits"
    );
    until("quick again", || local.counts().out_of_sync == 0).await;

    *cluster.fail.lock() = Some(weft_cluster::WriteError::NoLeader);
    for name in ["no leader", "still none"] {
        assert_eq!(took(name).await, Duration::ZERO, "{name}");
    }
}
