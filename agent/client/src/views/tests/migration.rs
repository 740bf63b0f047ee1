//! Tests for the migration of stored views. See `tests/e2e/cluster/offline_upgrade.rs` for tests that use files from
//! real releases.

use std::path::Path;

use prost::Message as _;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::intention::{CallingService, DefaultPolicy, decide};

use super::super::disk::{StoredContact, file_of};
use super::*;

const SIDECAR: [(Kind, &str); 3] = [
    (Kind::ServiceIntentions, "*"),
    (Kind::ServiceIntentions, "web"),
    (Kind::ServiceSplitter, "db"),
];

fn all_namespaces() -> ViewTopic {
    ViewTopic::config_entry(Kind::ServiceIntentions, "*/*")
}

/// Creates a directory containing an empty view for each of the given config entries.
fn stored(entries: &[(Kind, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (kind, name) in entries {
        let topic = ViewTopic::config_entry(*kind, name);
        let content = view_file::encode_content(&topic, &CatalogState::default(), 1);
        std::fs::write(dir.path().join(file_of(&topic)), content).unwrap();
    }
    dir
}

fn migrated(dir: &Path) -> CatalogViews {
    migrate_stored_views(dir).unwrap();
    CatalogViews::open(config(dir), Arc::new(ManualClock::default()))
}

fn config(dir: &Path) -> ViewsConfig {
    ViewsConfig {
        dir: Some(dir.to_owned()),
        ..ViewsConfig::default()
    }
}

fn all_namespaces_entry(views: &CatalogViews) -> Option<Arc<ParsedConfigEntry>> {
    let state = views.look(&all_namespaces())?.state;
    let trace = ReadTrace::off();
    let found = state.read(&trace);
    let found = found.config_entry(Kind::ServiceIntentions, "*/*");
    found.rows.cloned()
}

#[test]
fn migration_adds_only_views_needed_by_existing_proxies() {
    let router = ViewTopic::config_entry(Kind::ServiceRouter, "db");
    let resolver = ViewTopic::config_entry(Kind::ServiceResolver, "web");
    for (other, added) in [
        (Kind::ApiGateway, None),
        (Kind::IngressGateway, Some(router)),
        (Kind::TerminatingGateway, Some(resolver)),
    ] {
        let dir = stored(&[&SIDECAR[..], &[(other, "gateway")]].concat());
        for _ in 0..2 {
            let views = migrated(dir.path());
            assert_eq!(views.len(), 6 + added.iter().count(), "{other:?}");
            assert!(added.iter().all(|topic| views.look(topic).is_some()));
            assert!(views.look(&ViewTopic::Peerings).is_some());
            let entry = all_namespaces_entry(&views).unwrap();
            assert!(is_migration_placeholder(&entry));
        }
    }
    let without_proxies = stored(&[(Kind::ServiceDefaults, "web")]);
    assert_eq!(migrated(without_proxies.path()).len(), 1);
}

#[test]
fn migration_does_not_create_placeholder_for_lost_intentions() {
    let file = file_of(&all_namespaces());
    let contact = |contact: StoredContact| {
        let content = view_file::with_digest(&contact.encode_to_vec());
        ("contact", content)
    };
    let damaged = (file.as_str(), Vec::new());
    let not_received = contact(StoredContact {
        behind: vec![file.clone()],
        ..StoredContact::default()
    });
    let of_this_version = contact(StoredContact {
        cluster_version: weft_catalog::CLUSTER_VERSION_MAX,
        ..StoredContact::default()
    });
    for (name, content) in [damaged, not_received, of_this_version] {
        let dir = stored(&SIDECAR);
        std::fs::write(dir.path().join(name), content).unwrap();
        assert!(migrated(dir.path()).look(&all_namespaces()).is_none());
    }
}

#[test]
fn callers_from_other_namespaces_are_still_denied_after_upgrade() {
    let policy = DefaultPolicy::Allow;
    let entry = intentions_before_namespaces(policy, ["east"]).unwrap();
    for (label, is_allowed) in [
        ("web", true),
        ("web.east.peer", true),
        ("shop/web", false),
        ("shop/web.east.peer", false),
    ] {
        let caller = CallingService::from_label(label);
        let decision = decide([None, None, entry.as_ref()], caller, policy, 0);
        assert_eq!(decision.allowed, is_allowed, "{label}");
    }
    let with_deny = intentions_before_namespaces(DefaultPolicy::Deny, ["east"]);
    assert!(with_deny.unwrap().is_none());
}

#[tokio::test]
async fn placeholder_is_permanently_replaced_by_server_content() {
    let dir = stored(&SIDECAR[..1]);
    migrate_stored_views(dir.path()).unwrap();
    let mut fixture = ViewsFixture::new(config(dir.path()));
    let mut server = fixture.serve().await;
    let requests = [
        server.topic().await,
        server.topic().await,
        server.topic().await,
    ];
    let wire = Some(all_namespaces().to_wire());
    let request = requests.iter().find(|request| request.topic == wire);
    let request = request.unwrap();
    let slice = fixture.slice(&all_namespaces());
    assert_ne!(request.fingerprint, slice.fingerprint());
    server.whole(request.id, &slice);
    fixture
        .until(|views| all_namespaces_entry(views).is_none())
        .await;
    fixture.end().await;

    let views = migrated(dir.path());
    assert!(views.look(&all_namespaces()).is_some());
    assert!(all_namespaces_entry(&views).is_none());
    assert_ne!(StoredContact::read(dir.path()).cluster_version, 0);
}
