//! Tests tags that follow a check.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_config::definition::CheckStatus::{Critical, Passing, Warning};
use weft_config::definition::{CheckStatus, InPlaceUpdate, ScriptCheckPolicy, ServiceDefinition};

use super::world::{API, Cluster, TokioClock, no_tokens, node, open, service, until};
use crate::check::registry::CheckRegistry as _;
use crate::check::run_result::RunResult;
use crate::{InPlaceUpdateOptions, LocalConfig, LocalState};

fn open_with(dir: &Path, script_checks: ScriptCheckPolicy) -> LocalState {
    let config = LocalConfig {
        data_dir: Some(dir.into()),
        script_checks,
        ..LocalConfig::in_memory(node())
    };
    LocalState::open(config, Arc::new(TokioClock::new())).unwrap()
}

/// Returns a service that has the tag `primary` while `file` exists. `more` holds further fields of the check.
fn db(file: &Path, more: &Value) -> ServiceDefinition {
    let mut check = json!({"Tag": "primary", "Args": ["test", "-e", file], "Interval": "1s"});
    let more = more.as_object().unwrap().clone();
    check.as_object_mut().unwrap().extend(more);
    let sidecar = json!({"SidecarService": {"Check": {"TTL": "1h"}}});
    service(json!({"Name": "db", "Tags": ["v1"], "TagChecks": [check], "Connect": sidecar}))
}

fn tags(local: &LocalState) -> String {
    local.registration("db").unwrap().service.tags.join(",")
}

/// Reports a result as the task of the check would.
fn report(local: &LocalState, definition: &ServiceDefinition, status: CheckStatus) {
    let result = RunResult::of(status, String::new());
    local
        .inner
        .record_tag_run(definition.tag_checks[0].check(), &result);
}

#[tokio::test]
async fn tag_follows_its_check_in_the_catalog_and_is_absent_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let role = dir.path().join("role");
    let cluster = Cluster::new();
    let in_catalog = async |expected: &[&str]| {
        let has = |id| cluster.service(id).is_some_and(|it| it.tags == expected);
        until("the tags", || has("db") && has("db-sidecar-proxy")).await;
    };
    let local = open_with(dir.path(), ScriptCheckPolicy::Enabled);
    local
        .register_service(db(&role, &json!({})), API)
        .await
        .unwrap();
    report(&local, &db(&role, &json!({})), Passing);
    assert_eq!(tags(&local), "v1,primary");
    drop(local);

    let local = open_with(dir.path(), ScriptCheckPolicy::Enabled);
    let status = || local.service_sources("db").unwrap().tag_checks[0].status_name();
    assert_eq!((&*tags(&local), status()), ("v1", "unknown"));
    std::fs::write(&role, "").unwrap();
    let _running = local.start(cluster.clone(), no_tokens());
    in_catalog(&["v1", "primary"]).await;
    std::fs::remove_file(&role).unwrap();
    in_catalog(&["v1"]).await;
    assert_eq!(status(), "warning");
    assert!(
        cluster
            .checks()
            .iter()
            .all(|check| check.service_id != "db")
    );
}

#[tokio::test]
async fn thresholds_delay_changes_and_a_warning_counts_as_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let local = open_with(dir.path(), ScriptCheckPolicy::Enabled);
    let thresholds = json!({"SuccessBeforePassing": 2, "FailuresBeforeCritical": 2});
    let definition = db(dir.path(), &thresholds);
    local
        .register_service(definition.clone(), API)
        .await
        .unwrap();
    let results = [
        (Passing, true),
        (Warning, true),
        (Passing, true),
        (Critical, true),
        (Warning, false),
        (Passing, false),
        (Passing, true),
    ];
    for (n, (result, has_tag)) in results.into_iter().enumerate() {
        report(&local, &definition, result);
        assert_eq!(tags(&local) == "v1,primary", has_tag, "result {n}");
    }
}

#[tokio::test]
async fn reload_keeps_the_tag_and_ignores_results_of_the_old_check() {
    let dir = tempfile::tempdir().unwrap();
    let local = open_with(dir.path(), ScriptCheckPolicy::ConfigFilesOnly);
    let reload = async |definition: &ServiceDefinition| {
        let files = vec![definition.clone()];
        local.replace_files(files, Vec::new()).await.unwrap();
    };
    let old = db(dir.path(), &json!({}));
    reload(&old).await;
    report(&local, &old, Passing);
    reload(&db(dir.path(), &json!({"Interval": "2s"}))).await;
    report(&local, &old, Critical);
    assert_eq!(tags(&local), "v1,primary");

    let update = InPlaceUpdate::parse(&json!({"RemoveTags": ["Primary"]})).unwrap();
    let refused = local.update_service("db", &update, InPlaceUpdateOptions::default());
    assert_eq!(
        refused.await.unwrap_err().reason(),
        "service.update.tag_check"
    );
    reload(&service(json!({"Name": "db", "Tags": ["v1"]}))).await;
    assert_eq!(
        (&*tags(&local), local.counts().passing_tag_checks),
        ("v1", 0)
    );
}

#[tokio::test]
async fn commands_need_the_script_policy_at_registration_and_at_restart() {
    let dir = tempfile::tempdir().unwrap();
    let definition = db(dir.path(), &json!({}));
    let check = definition.tag_checks[0].to_value();
    let in_sidecar = json!({"Name": "db", "Connect": {"SidecarService": {"TagChecks": [check]}}});
    let local = open_with(dir.path(), ScriptCheckPolicy::ConfigFilesOnly);
    for refused in [definition.clone(), service(in_sidecar)] {
        let error = local.register_service(refused, API).await.unwrap_err();
        assert_eq!(error.reason(), "check.scripts.disabled_remote");
    }
    assert!(local.services().is_empty());
    drop(local);

    let local = open_with(dir.path(), ScriptCheckPolicy::Enabled);
    local.register_service(definition, API).await.unwrap();
    drop(local);
    let restored = open(Some(dir.path())).service_sources("db").unwrap();
    assert_eq!(restored.tag_checks, []);
}
