//! Tests `EnableTagOverride`: a registration sets the tags, and later changes in the catalog are preserved.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use weft_cluster::WriteError;
use weft_config::definition::ServiceDefinition;
use weft_proto::v1;

use super::world::{API, Cluster, no_tokens, open, service, until};
use crate::LocalState;

/// A duration long enough for at least one full comparison to run.
const FULL_SYNC_WAIT: Duration = Duration::from_secs(125);

fn db(tag: &str, port: u16) -> ServiceDefinition {
    service(json!({"Name": "db", "Tags": [tag], "Port": port, "EnableTagOverride": true}))
}

async fn register(local: &LocalState, tag: &str) {
    local.register_service(db(tag, 1), API).await.unwrap();
}

async fn reload(local: &LocalState, tag: &str, port: u16) {
    let files = vec![db(tag, port)];
    local.replace_files(files, Vec::new()).await.unwrap();
}

/// Changes the tags and the port in the catalog. The agent must revert only the port.
fn change(cluster: &Cluster, tag: &str) {
    let theirs = v1::Service {
        tags: vec![tag.to_owned()],
        port: 9,
        ..cluster.service("db").unwrap()
    };
    cluster.register_elsewhere(theirs, None);
}

/// Waits until agent and catalog are in sync, and checks the result.
async fn check(cluster: &Arc<Cluster>, local: &LocalState, tag: &str, port: u32) {
    until("agreement", || local.counts().out_of_sync == 0).await;
    let seen = cluster.service("db").unwrap();
    assert_eq!((seen.tags, seen.port), (vec![tag.to_owned()], port));
    assert_eq!(local.services()["db"].service.tags, [tag]);
}

#[tokio::test(start_paused = true)]
async fn registration_sets_tags_and_later_catalog_change_is_kept() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    register(&local, "replica").await;
    check(&cluster, &local, "replica", 1).await;
    register(&local, "primary").await;
    check(&cluster, &local, "primary", 1).await;
    change(&cluster, "theirs");
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "theirs", 1).await;
    // Re-registering with the same tags overwrites the tags in the catalog.
    register(&local, "primary").await;
    check(&cluster, &local, "primary", 1).await;
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "primary", 1).await;
}

#[tokio::test(start_paused = true)]
async fn registered_tags_survive_outage_and_restart() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::new();
    let local = open(Some(dir.path()));
    let running = local.start(cluster.clone(), no_tokens());
    register(&local, "replica").await;
    check(&cluster, &local, "replica", 1).await;

    *cluster.fail.lock() = Some(WriteError::NoLeader);
    register(&local, "primary").await;
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    *cluster.fail.lock() = None;
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "primary", 1).await;

    *cluster.fail.lock() = Some(WriteError::NoLeader);
    register(&local, "replica").await;
    running.stop().await;
    drop(local);
    *cluster.fail.lock() = None;
    let local = open(Some(dir.path()));
    let running = local.start(cluster.clone(), no_tokens());
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "replica", 1).await;

    // A catalog change made while the agent is stopped is newer than the registration, so it is preserved.
    running.stop().await;
    drop(local);
    change(&cluster, "theirs");
    let local = open(Some(dir.path()));
    let _running = local.start(cluster.clone(), no_tokens());
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "theirs", 1).await;
}

#[tokio::test(start_paused = true)]
async fn file_tags_overwrite_catalog_only_when_changed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::new();
    let local = open(Some(dir.path()));
    reload(&local, "a", 1).await;
    let running = local.start(cluster.clone(), no_tokens());
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "a", 1).await;
    reload(&local, "b", 1).await;
    check(&cluster, &local, "b", 1).await;
    // The tags in the file did not change, so the later change in the catalog is kept.
    change(&cluster, "theirs");
    reload(&local, "b", 2).await;
    check(&cluster, &local, "theirs", 2).await;
    reload(&local, "c", 2).await;
    check(&cluster, &local, "c", 2).await;
    running.stop().await;
    drop(local);

    for (changed, file, wanted) in [("theirs", "c", "theirs"), ("others", "d", "d")] {
        change(&cluster, changed);
        let local = open(Some(dir.path()));
        reload(&local, file, 2).await;
        let running = local.start(cluster.clone(), no_tokens());
        tokio::time::sleep(FULL_SYNC_WAIT).await;
        check(&cluster, &local, wanted, 2).await;
        running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn catalog_tags_are_kept_for_registration_from_older_version() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::new();
    let local = open(Some(dir.path()));
    let running = local.start(cluster.clone(), no_tokens());
    register(&local, "a").await;
    check(&cluster, &local, "a", 1).await;
    local.inner.table.lock().tags.forget("db");
    local.inner.save_tags(&mut local.inner.table.lock());
    running.stop().await;
    drop(local);
    change(&cluster, "theirs");
    let local = open(Some(dir.path()));
    let _running = local.start(cluster.clone(), no_tokens());
    tokio::time::sleep(FULL_SYNC_WAIT).await;
    check(&cluster, &local, "theirs", 1).await;
}
