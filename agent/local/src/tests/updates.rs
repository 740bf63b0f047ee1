//! Tests in-place updates of services: their effect on the catalog and on sidecars, and the lifetime of the overlay.

use std::time::Duration;

use serde_json::{Value, json};
use weft_config::definition::{CheckStatus, InPlaceUpdate};
use weft_proto::v1;

use super::world::{API, Cluster, no_tokens, open, service, until};
use crate::{InPlaceUpdateOptions, LocalError, LocalState};

const RESET: InPlaceUpdateOptions<'_> = InPlaceUpdateOptions {
    expected_hash: None,
    reset: true,
};

async fn try_update(
    local: &LocalState,
    id: &str,
    body: Value,
    options: InPlaceUpdateOptions<'_>,
) -> Result<(), LocalError> {
    let update = InPlaceUpdate::parse(&body).unwrap();
    local.update_service(id, &update, options).await.map(drop)
}

async fn update(local: &LocalState, id: &str, body: Value) {
    let options = InPlaceUpdateOptions::default();
    try_update(local, id, body, options).await.unwrap();
}

async fn refusal(local: &LocalState, id: &str, body: Value) -> &'static str {
    let result = try_update(local, id, body, InPlaceUpdateOptions::default()).await;
    result.unwrap_err().reason()
}

async fn register(local: &LocalState, definition: Value) {
    let definition = service(definition);
    local.register_service(definition, API).await.unwrap();
}

async fn reload(local: &LocalState, definitions: &[Value]) {
    let services = definitions.iter().cloned().map(service).collect();
    local.replace_files(services, Vec::new()).await.unwrap();
}

/// Formats the tags, metadata and weights of a service.
fn values(service: &v1::Service) -> String {
    let meta = service
        .meta
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let meta = meta.collect::<Vec<_>>().join(",");
    let v1::Weights { passing, warning } = service.weights.unwrap();
    format!("{} | {meta} | {passing}/{warning}", service.tags.join(","))
}

fn shown(local: &LocalState, id: &str) -> String {
    values(&local.registration(id).unwrap().service)
}

#[tokio::test(start_paused = true)]
async fn update_reaches_catalog_and_sidecar_and_keeps_check_status() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    let sidecar = json!({"Meta": {"own": "1"}, "Check": {"TTL": "1h"}});
    let db = json!({
        "Name": "db", "Tags": ["a", "b"], "Meta": {"k": "1", "gone": ""}, "Check": {"ID": "alive", "TTL": "1h"},
        "Connect": {"SidecarService": sidecar}
    });
    register(&local, db).await;
    let passing = CheckStatus::Passing;
    local.update_ttl("alive", passing, "fine").await.unwrap();
    let changes = json!({
        "AddTags": ["c"], "RemoveTags": ["a"], "SetMeta": {"k": "2"}, "RemoveMeta": ["gone"], "Weights": {"Passing": 7}
    });
    update(&local, "DB", changes).await;
    // The second round follows a full comparison, which must not revert the update.
    for wait in [0, 125] {
        tokio::time::sleep(Duration::from_secs(wait)).await;
        until("agreement", || local.counts().out_of_sync == 0).await;
        assert_eq!(values(&cluster.service("db").unwrap()), "b,c | k=2 | 7/1");
        let sidecar = cluster.service("db-sidecar-proxy").unwrap();
        assert_eq!(values(&sidecar), "b,c | own=1 | 7/1");
        let check = cluster.check("alive").unwrap();
        assert_eq!((&*check.status, &*check.output), ("passing", "fine"));
        assert_eq!(check.service_tags, ["b", "c"]);
    }
    let sidecar = "db-sidecar-proxy";
    let reason = refusal(&local, sidecar, json!({"AddTags": ["x"]})).await;
    assert_eq!(reason, "service.update.inherited");
    update(&local, sidecar, json!({"SetMeta": {"own": "2"}})).await;
    try_update(&local, "db", Value::Null, RESET).await.unwrap();
    assert_eq!(shown(&local, "db"), "a,b | gone=,k=1 | 1/1");
    assert_eq!(shown(&local, sidecar), "a,b | own=2 | 1/1");
}

#[tokio::test]
async fn outdated_hash_changes_nothing() {
    let local = open(None);
    register(&local, json!({"Name": "db"})).await;
    let (_, hash) = local.service("db").unwrap();
    let options = InPlaceUpdateOptions {
        expected_hash: Some(&hash),
        reset: true,
    };
    let add = async |tag| try_update(&local, "db", json!({"AddTags": [tag]}), options).await;
    assert_eq!(add("first").await, Ok(()));
    assert_eq!(
        add("second").await,
        Err(LocalError::ServiceChanged("db".into()))
    );
    assert_eq!(shown(&local, "db"), "first |  | 1/1");
}

#[tokio::test]
async fn overlay_of_api_service_survives_restart_until_it_is_registered_again() {
    let dir = tempfile::tempdir().unwrap();
    let db = json!({"Name": "db", "Namespace": "shop", "Tags": ["a"], "Connect": {"SidecarService": {}}});
    let both = |local: &LocalState| ["shop/db", "shop/db-sidecar-proxy"].map(|id| shown(local, id));
    let local = open(Some(dir.path()));
    register(&local, db.clone()).await;
    let syncs = || local.inner.store.as_ref().unwrap().written().1;
    let before = syncs();
    update(&local, "shop/db", json!({"AddTags": ["b"]})).await;
    assert!(syncs() > before, "an acknowledged update is on disk");
    drop(local);

    let local = open(Some(dir.path()));
    reload(&local, &[]).await;
    assert_eq!(both(&local), ["a,b |  | 1/1"; 2]);
    register(&local, db).await;
    assert_eq!(both(&local), ["a |  | 1/1"; 2]);
    drop(local);
    assert_eq!(both(&open(Some(dir.path()))), ["a |  | 1/1"; 2]);
}

#[tokio::test]
async fn overlay_of_file_service_applies_on_top_of_each_new_definition() {
    let dir = tempfile::tempdir().unwrap();
    let db =
        |tag: &str, version: &str| [json!({"name": "db", "tags": [tag], "meta": {"v": version}})];
    let local = open(Some(dir.path()));
    reload(&local, &db("a", "1")).await;
    update(
        &local,
        "db",
        json!({"AddTags": ["x"], "SetMeta": {"v": "2"}}),
    )
    .await;
    reload(&local, &db("b", "1")).await;
    assert_eq!(shown(&local, "db"), "b,x | v=2 | 1/1");
    drop(local);

    let local = open(Some(dir.path()));
    reload(&local, &db("b", "1")).await;
    assert_eq!(shown(&local, "db"), "b,x | v=2 | 1/1");
    // Once the file has the updated value, the file controls that value again.
    reload(&local, &db("b", "2")).await;
    reload(&local, &db("b", "3")).await;
    assert_eq!(shown(&local, "db"), "b,x | v=3 | 1/1");
    drop(local);

    // The file was removed while the agent was stopped.
    reload(&open(Some(dir.path())), &[]).await;
    let local = open(Some(dir.path()));
    reload(&local, &db("b", "3")).await;
    assert_eq!(shown(&local, "db"), "b | v=3 | 1/1");
}

#[tokio::test]
async fn new_definition_drops_the_updates_that_it_rules_out() {
    let full: serde_json::Map<_, _> = (0..64).map(|n| (n.to_string(), json!(""))).collect();
    let tag_check = json!({"tag": "X", "tcp": "localhost:1", "interval": "1s"});
    let meta = json!({"SetMeta": {"v": "2"}});
    let cases = [
        (json!({"id": "db", "name": "other"}), Value::Null),
        (
            json!({"name": "db", "tag_checks": [tag_check]}),
            meta.clone(),
        ),
        (json!({"name": "db", "enable_tag_override": true}), meta),
        (
            json!({"name": "db", "meta": full}),
            json!({"AddTags": ["x"]}),
        ),
    ];
    for (definition, remaining) in cases {
        let local = open(None);
        reload(&local, &[json!({"name": "db"})]).await;
        update(
            &local,
            "db",
            json!({"AddTags": ["x"], "SetMeta": {"v": "2"}}),
        )
        .await;
        reload(&local, &[definition]).await;
        assert_eq!(
            json!(local.service_sources("db").unwrap().overlay),
            remaining
        );
    }
}

#[tokio::test]
async fn accumulated_updates_are_bounded_and_end_with_the_service() {
    let local = open(None);
    register(&local, json!({"Name": "db"})).await;
    let tags: Vec<_> = (0..256).map(|n| n.to_string()).collect();
    let meta: serde_json::Map<_, _> = (0..64).map(|n| (n.to_string(), json!(""))).collect();
    update(&local, "db", json!({"AddTags": tags, "SetMeta": meta})).await;
    let reason = refusal(&local, "db", json!({"AddTags": ["more"]})).await;
    assert_eq!(reason, "definition.too_many");
    let reason = refusal(&local, "db", json!({"SetMeta": {"more": ""}})).await;
    assert_eq!(reason, "service.meta");
    assert_eq!(local.counts().overlays, 1);
    local.deregister_service("db").await.unwrap();
    assert_eq!(local.counts().overlays, 0);
}

#[tokio::test(start_paused = true)]
async fn update_of_metadata_keeps_tags_that_the_catalog_owns() {
    let cluster = Cluster::new();
    let local = open(None);
    let _running = local.start(cluster.clone(), no_tokens());
    register(
        &local,
        json!({"Name": "db", "Tags": ["a"], "EnableTagOverride": true}),
    )
    .await;
    until("agreement", || local.counts().out_of_sync == 0).await;
    let theirs = v1::Service {
        tags: vec!["theirs".to_owned()],
        ..cluster.service("db").unwrap()
    };
    cluster.register_elsewhere(theirs, None);
    let reason = refusal(&local, "db", json!({"AddTags": ["b"]})).await;
    assert_eq!(reason, "service.update.tag_override");
    for version in ["1", "2"] {
        update(&local, "db", json!({"SetMeta": {"v": version}})).await;
        until("agreement", || local.counts().out_of_sync == 0).await;
        let expected = format!("theirs | v={version} | 1/1");
        assert_eq!(values(&cluster.service("db").unwrap()), expected);
        assert_eq!(shown(&local, "db"), expected);
    }
}
