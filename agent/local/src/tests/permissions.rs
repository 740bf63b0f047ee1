//! Tests anti-entropy with ACLs: which token is used for each entry, and how denied writes are handled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use weft_config::definition::RegistrationSource;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::sync::foreign;
use super::world::{API, Cluster, NODE, check, node, open, service, until};
use crate::{RegistrationTokenSource, RegistrationTokens};

fn tokens(agent: &str, config_files: &str, default: &str) -> RegistrationTokens {
    RegistrationTokens {
        agent: agent.into(),
        config_files: config_files.into(),
        default: default.into(),
        are_required: true,
    }
}

fn source(tokens: RegistrationTokens) -> RegistrationTokenSource {
    Arc::new(move || tokens.clone())
}

fn permit(cluster: &Cluster, permissions: &[(&str, &[&'static str])]) {
    let all = permissions.iter();
    let all: BTreeMap<_, _> = all
        .map(|(token, names)| ((*token).to_owned(), names.to_vec()))
        .collect();
    *cluster.permissions.lock() = Some(all);
}

#[tokio::test(start_paused = true)]
async fn each_entry_is_written_with_matching_token() {
    let cluster = Cluster::new();
    let local = open(None);
    permit(
        &cluster,
        &[
            ("agent", &[NODE]),
            ("files", &["file"]),
            ("default", &["api"]),
            ("own", &["web"]),
            ("check", &["web"]),
        ],
    );
    let file = service(json!({"Name": "file", "Check": {"TTL": "1h"}}));
    local.replace_files(vec![file], Vec::new()).await.unwrap();
    let other_check = json!({"CheckID": "c", "TTL": "1h", "Token": "check"});
    for body in [
        json!({"Name": "api", "Check": {"TTL": "1h"}}),
        json!({"Name": "web", "Token": "own", "Checks": [{"TTL": "1h"}, other_check]}),
    ] {
        local.register_service(service(body), API).await.unwrap();
    }
    let of_node = check(json!({"ID": "disk", "Name": "disk", "TTL": "1h"}));
    local
        .register_check(of_node, RegistrationSource::Api)
        .await
        .unwrap();
    let running = local.start(cluster.clone(), source(tokens("agent", "files", "default")));
    until("all are there", || local.counts().out_of_sync == 0).await;
    assert_eq!(cluster.service_ids(), ["api", "file", "web"]);
    assert_eq!(cluster.checks().len(), 5);

    // Deregistration must work even if the service's own token has been deleted.
    permit(&cluster, &[("agent", &[NODE])]);
    local.deregister_service("web").await.unwrap();
    until("web is gone", || cluster.service_ids() == ["api", "file"]).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn denied_service_is_retried_without_blocking_other_services() {
    let cluster = Cluster::new();
    let local = open(None);
    permit(&cluster, &[("agent", &[NODE]), ("default", &["a", "c"])]);
    for name in ["a", "b", "c"] {
        let one = json!({"Name": name, "Check": {"TTL": "100h"}});
        local.register_service(service(one), API).await.unwrap();
    }
    let _running = local.start(cluster.clone(), source(tokens("agent", "", "default")));
    until("the others are there", || {
        cluster.service_ids() == ["a", "c"]
    })
    .await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    let writes = cluster.writes.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1_200)).await;
    let retries = cluster.writes.load(Ordering::Relaxed) - writes;
    assert!((5..=25).contains(&retries), "{retries} in 20 minutes");

    permit(
        &cluster,
        &[("agent", &[NODE]), ("default", &["a", "b", "c"])],
    );
    tokio::time::sleep(Duration::from_secs(125)).await;
    assert_eq!(cluster.service_ids(), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn service_in_missing_namespace_is_retried_with_backoff() {
    let cluster = Cluster::new();
    let local = open(None);
    let version = weft_catalog::CLUSTER_VERSION_MAX;
    cluster.apply(Command::ClusterVersion(v1::ClusterVersion { version }));
    for namespace in ["shop", ""] {
        let db = json!({"Name": "db", "Namespace": namespace, "Check": {"TTL": "100h"}});
        local.register_service(service(db), API).await.unwrap();
    }
    let _running = local.start(cluster.clone(), source(tokens("", "", "")));
    until("the other is there", || cluster.service_ids() == ["db"]).await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    let writes = cluster.writes.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1_200)).await;
    let retries = cluster.writes.load(Ordering::Relaxed) - writes;
    assert!((5..=75).contains(&retries), "{retries} in 20 minutes");

    cluster.apply(Command::Namespace(v1::NamespaceCommand {
        verb: v1::NamespaceVerb::Create.into(),
        namespace: Some(v1::Namespace {
            name: "shop".to_owned(),
            ..v1::Namespace::default()
        }),
    }));
    tokio::time::sleep(Duration::from_secs(125)).await;
    assert_eq!(cluster.service_ids(), ["db", "shop/db"]);
}

#[tokio::test(start_paused = true)]
async fn updated_agent_token_is_used_immediately() {
    let cluster = Cluster::new();
    let local = open(None);
    permit(&cluster, &[("agent", &[NODE]), ("default", &["web"])]);
    let web = service(json!({"Name": "web"}));
    local.register_service(web, API).await.unwrap();
    let current = Arc::new(Mutex::new(tokens("", "", "")));
    let source = {
        let current = current.clone();
        Arc::new(move || current.lock().clone())
    };
    let _running = local.start(cluster.clone(), source);
    tokio::time::sleep(Duration::from_secs(1_000)).await;
    assert!(cluster.service_ids().is_empty());

    *current.lock() = tokens("agent", "", "default");
    let changed = tokio::time::Instant::now();
    until("web is there", || cluster.service_ids() == ["web"]).await;
    assert!(changed.elapsed() <= Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn unknown_entries_are_kept_when_initially_hidden_by_acls() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().unwrap();
    cluster.register_elsewhere(foreign("web"), None);
    cluster.is_hidden.store(true, Ordering::Relaxed);
    // The agent has lost its data directory, so `web` may be one of its lost registrations.
    let local = open(Some(dir.path()));
    let _running = local.start(cluster.clone(), source(tokens("", "", "")));
    tokio::time::sleep(Duration::from_secs(300)).await;
    cluster.is_hidden.store(false, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(cluster.service_ids(), ["web"]);
    assert_eq!(local.counts().kept_unknown, 1);
}

#[tokio::test(start_paused = true)]
async fn service_syncs_without_node_permission_when_node_exists() {
    let cluster = Cluster::new();
    let local = open(None);
    let known = v1::Node {
        address: "10.0.0.99".to_owned(),
        ..node()
    };
    cluster.apply(Command::Register(v1::Register {
        node: Some(known),
        ..v1::Register::default()
    }));
    permit(&cluster, &[("default", &["web", "db"])]);
    for name in ["web", "db"] {
        let one = service(json!({"Name": name, "Check": {"TTL": "1h"}}));
        local.register_service(one, API).await.unwrap();
    }
    let _running = local.start(cluster.clone(), source(tokens("", "", "default")));
    until("both are there", || {
        cluster.service_ids() == ["db", "web"] && cluster.checks().len() == 2
    })
    .await;
    assert_eq!(local.counts().out_of_sync, 1, "the node");
    assert!(local.has_sync_failed(), "although later writes succeeded");
}

#[tokio::test(start_paused = true)]
async fn service_token_prefers_service_or_proxy_registration() {
    let local = open(None);
    for body in [
        json!({"Name": "web", "Token": "own"}),
        json!({"Name": "db"}),
        json!({"Name": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Token": "proxy",
            "Proxy": {"DestinationServiceName": "db"}}),
        json!({"Name": "plain"}),
    ] {
        local.register_service(service(body), API).await.unwrap();
    }
    let _running = local.start(Cluster::new(), source(tokens("agent", "", "default")));
    for (name, token) in [
        ("web", "own"),
        ("db", "proxy"),
        ("plain", "default"),
        ("elsewhere", "default"),
    ] {
        assert_eq!(&*local.service_token(name), token, "{name}");
    }
}
