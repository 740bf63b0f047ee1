//! State that survives a restart.

use std::time::Duration;

use serde_json::json;
use weft_config::definition::{CheckStatus, RegistrationSource};
use weft_identity::SealingKey;
use weft_proto::ids::UnixMillis;

use super::world::{API, check, open, service};
use crate::check::registry::CheckRegistry as _;
use crate::persisted;
use crate::store::{RegistrationStore, SavedObjectKind};
use crate::{LocalError, NODE_MAINTENANCE, SERVICE_MAINTENANCE, node_id};

#[tokio::test(start_paused = true)]
async fn registrations_ttl_state_and_maintenance_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    let web = json!({"ID": "web-1", "Name": "web", "Token": "t", "Checks": [{"TTL": "1h"}, {"HTTP": "http://127.0.0.1:9/", "Interval": "10s"}]});
    local.register_service(service(web), API).await.unwrap();
    local
        .register_check(
            check(json!({"Name": "disk", "TTL": "20ms"})),
            RegistrationSource::Api,
        )
        .await
        .unwrap();
    local
        .register_service(service(json!({"Name": "gone"})), API)
        .await
        .unwrap();
    local.deregister_service("gone").await.unwrap();
    local
        .update_ttl("service:web-1:1", CheckStatus::Warning, "hm")
        .await
        .unwrap();
    local
        .update_ttl("disk", CheckStatus::Passing, "fine")
        .await
        .unwrap();
    local.enable_node_maintenance("").await.unwrap();
    local
        .enable_service_maintenance("web-1", "upgrade")
        .await
        .unwrap();
    let hash = local.service("web-1").unwrap().1;
    let checks = local.checks();
    drop(local);
    // Write an expired state for `disk` directly, because the test's wall clock resets with each instance.
    let (store, _) =
        RegistrationStore::open(dir.path(), persisted::id_of, &SealingKey::none()).unwrap();
    let expired = persisted::state_object("disk", CheckStatus::Passing, "fine", UnixMillis(1));
    let kept = store.save(SavedObjectKind::State, "disk", &expired);
    kept.await.unwrap().unwrap();
    drop(store);

    let local = open(Some(dir.path()));
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["web-1"]);
    assert_eq!(local.services()["web-1"].token, "t");
    assert_eq!(local.service("web-1").unwrap().1, hash);
    let again = local.checks();
    assert_eq!(
        again.keys().collect::<Vec<_>>(),
        checks.keys().collect::<Vec<_>>()
    );
    assert_eq!(
        again["service:web-1:1"], checks["service:web-1:1"],
        "an unexpired report is restored"
    );
    assert_eq!(
        again["disk"].record.status, "critical",
        "an expired one is not"
    );
    let maintenance = &again[&format!("{SERVICE_MAINTENANCE}web-1")].record;
    assert_eq!(
        (maintenance.notes.as_str(), maintenance.name.as_str()),
        ("upgrade", "Service Maintenance Mode")
    );
    assert!(
        again[NODE_MAINTENANCE]
            .record
            .notes
            .contains("no reason was provided")
    );
    local.disable_service_maintenance("web-1").await.unwrap();
    local.disable_node_maintenance().await.unwrap();
    local.disable_node_maintenance().await.unwrap();
    assert_eq!(open(Some(dir.path())).counts().checks, 3);
}

#[tokio::test(start_paused = true)]
async fn maintenance_check_uses_service_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    for (body, id) in [
        (json!({"Name": "db", "Namespace": "shop"}), "shop/db"),
        (json!({"Name": "team/api"}), "team/api"),
    ] {
        local.register_service(service(body), API).await.unwrap();
        local.enable_service_maintenance(id, "").await.unwrap();
    }
    drop(local);

    let local = open(Some(dir.path()));
    let checks = local.checks();
    let ids: Vec<_> = checks.values().map(|one| one.record.short_id()).collect();
    assert_eq!(
        ids,
        ["_service_maintenance:team/api", "_service_maintenance:db"]
    );
    for id in ["shop/db", "team/api"] {
        local.disable_service_maintenance(id).await.unwrap();
    }
    assert_eq!(local.counts().checks, 0);
}

#[tokio::test(start_paused = true)]
async fn file_services_override_api_services_and_are_not_persisted() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    local
        .register_service(service(json!({"Name": "web", "Port": 1})), API)
        .await
        .unwrap();
    local
        .register_service(service(json!({"Name": "api", "Port": 1})), API)
        .await
        .unwrap();
    let file = || service(json!({"Name": "web", "Port": 2, "Check": {"TTL": "1h"}}));
    local
        .replace_files(
            vec![file()],
            vec![check(json!({"Name": "disk", "TTL": "1h"}))],
        )
        .await
        .unwrap();
    assert_eq!(
        (
            local.services()["web"].service.port,
            local.services()["web"].source
        ),
        (2, RegistrationSource::File)
    );
    // Register a check through the API for a service defined in a file.
    let extra = check(json!({"Name": "extra", "ServiceID": "web", "TTL": "1h"}));
    local
        .register_check(extra, RegistrationSource::Api)
        .await
        .unwrap();
    local
        .update_ttl("service:web", CheckStatus::Passing, "ok")
        .await
        .unwrap();
    // A reload preserves the check's status.
    local.replace_files(vec![file()], Vec::new()).await.unwrap();
    assert_eq!(local.check("service:web").unwrap().record.status, "passing");
    assert!(local.check("disk").is_none() && local.check("extra").is_some());
    drop(local);

    let local = open(Some(dir.path()));
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["api"]);
    local.replace_files(vec![file()], Vec::new()).await.unwrap();
    assert!(
        local.check("extra").is_some(),
        "it waited for its service's file"
    );
    assert_eq!(
        local.check("service:web").unwrap().record.status,
        "passing",
        "TTL state of a file's check"
    );
    local.replace_files(Vec::new(), Vec::new()).await.unwrap();
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["api"]);
    assert!(local.checks().is_empty());
}

#[tokio::test(start_paused = true)]
async fn intact_services_are_restored_from_corrupt_log() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    for name in ["a", "b"] {
        local
            .register_service(service(json!({"Name": name})), API)
            .await
            .unwrap();
    }
    drop(local);
    let log = dir.path().join("registrations/log");
    let mut bytes = std::fs::read(&log).unwrap();
    let name = br#""Name":"a""#;
    let at = bytes.windows(name.len()).position(|text| text == name);
    bytes[at.unwrap() + 8] = b'z';
    std::fs::write(&log, bytes).unwrap();
    let local = open(Some(dir.path()));
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["b"]);
    assert!(log.with_extension("corrupt").exists());
}

#[tokio::test(start_paused = true)]
async fn invalid_saved_definition_is_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) =
        RegistrationStore::open(dir.path(), persisted::id_of, &SealingKey::none()).unwrap();
    let odd = json!({"Service": {"ID": "odd", "Port": "many"}});
    let kept = store.save(SavedObjectKind::Service, "odd", &odd);
    kept.await.unwrap().unwrap();
    drop(store);
    for files in [1, 1] {
        assert!(open(Some(dir.path())).services().is_empty());
        let files_there = std::fs::read_dir(dir.path().join("registrations")).unwrap();
        let aside: Vec<_> = files_there
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension().is_some_and(|end| end == "corrupt"))
            .collect();
        assert_eq!(aside.len(), files);
        assert_eq!(std::fs::read_to_string(&aside[0]).unwrap(), odd.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_returns_not_saved_error() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    // Block the creation of a new log file, so that only the space in the current log is available.
    std::fs::create_dir(dir.path().join("registrations/log.new")).unwrap();
    let notes = "x".repeat(400_000);
    let one = |n: u32| json!({"Name": format!("c{n}"), "TTL": "1h", "Notes": notes});
    let mut error = None;
    for n in 0..4 {
        let put = local
            .register_check(check(one(n)), RegistrationSource::Api)
            .await;
        error = error.or(put.err().map(|error| (n, error)));
    }
    let (n, error) = error.expect("there is room for less than four");
    assert!(matches!(error, LocalError::NotSaved(_)), "{error}");
    assert!(local.checks().contains_key(&format!("c{n}")));
}

#[tokio::test(start_paused = true)]
async fn unknown_id_errors_match_consul_messages() {
    let local = open(None);
    let texts = [
        local.deregister_service("x").await.unwrap_err(),
        local.deregister_check("x").await.unwrap_err(),
        local
            .update_ttl("x", CheckStatus::Passing, "")
            .await
            .unwrap_err(),
        local.enable_service_maintenance("x", "").await.unwrap_err(),
        local.disable_service_maintenance("x").await.unwrap_err(),
        local
            .register_check(
                check(json!({"Name": "c", "ServiceID": "x", "TTL": "1s"})),
                RegistrationSource::Api,
            )
            .await
            .unwrap_err(),
    ];
    let texts: Vec<String> = texts.iter().map(ToString::to_string).collect();
    let service =
        "Unknown service ID \"x\". Ensure that the service ID is passed, not the service name.";
    let check = "Unknown check ID \"x\". Ensure that the check ID is passed, not the check name.";
    assert_eq!(
        texts,
        [
            service,
            check,
            check,
            service,
            service,
            "ServiceID \"x\" does not exist"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn ttl_countdown_continues_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(Some(dir.path()));
    local
        .register_check(
            check(json!({"Name": "c", "TTL": "10s"})),
            RegistrationSource::Api,
        )
        .await
        .unwrap();
    local
        .update_ttl("c", CheckStatus::Passing, "")
        .await
        .unwrap();
    drop(local);
    let local = open(Some(dir.path()));
    local.start_checks(None);
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert_eq!(local.check("c").unwrap().record.status, "passing");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(local.check("c").unwrap().record.status, "critical");
}

#[tokio::test(start_paused = true)]
async fn check_status_and_tag_overrides_are_imported_from_consul() {
    let dir = tempfile::tempdir().unwrap();
    let service = json!({"ID": "db", "Service": "db", "Port": 21000, "Tags": ["replica"], "EnableTagOverride": true});
    let saved_check = |kind: serde_json::Value| json!({"Check": {"CheckID": "port", "Name": "n", "ServiceID": "db"}, "ChkType": kind});
    let save = |folder: &str, content: serde_json::Value| {
        std::fs::create_dir_all(dir.path().join(folder)).unwrap();
        std::fs::write(dir.path().join(folder).join("1"), content.to_string()).unwrap();
    };
    let unusable = || {
        crate::unusable_registrations(
            dir.path(),
            weft_config::definition::ScriptCheckPolicy::Disabled,
        )
        .unwrap()
    };
    save("services", json!({"Service": service}));
    for kind in [
        json!({"HTTP": "db/health", "Interval": "1m"}),
        json!({"ScriptArgs": ["true"], "Interval": "1m"}),
    ] {
        save("checks", saved_check(kind));
        assert!(unusable()[0].starts_with("port: "), "{:?}", unusable());
    }
    save(
        "checks",
        saved_check(json!({"TCP": "localhost:21000", "GRPC": "localhost:2", "Interval": "1m"})),
    );
    assert_eq!(unusable(), [""; 0]);

    let mut files = weft_config::consul_data::ConsulAgentFiles::read(dir.path(), None).unwrap();
    files.add_status("port", "passing", "");
    files.add_tags("db", &["primary".to_owned()]);
    files.write(&dir.path().join("weft"), None).unwrap();
    let local = open(Some(&dir.path().join("weft")));
    let service = &local.services()["db"].service;
    assert_eq!(local.check("port").unwrap().record.status, "passing");
    assert_eq!(service.tags, ["primary"]);
    assert_eq!(
        local.checked_loopback_address(service),
        Some([127, 0, 0, 1].into())
    );
}

#[tokio::test(start_paused = true)]
async fn checks_saved_by_consul_are_imported() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("checks/state")).unwrap();
    std::fs::create_dir(dir.path().join("services")).unwrap();
    let names = |id: &str| json!({"CheckID": id, "Name": "n", "Status": "critical", "Notes": "", "ServiceID": "web", "Definition": {}});
    let ttl = json!({"CheckID": "", "Name": "", "ScriptArgs": null, "HTTP": "", "Interval": 0, "TTL": 3_600_000_000_000_u64});
    for (file, content) in [
        (
            "services/1",
            json!({"Token": "t", "Service": {"ID": "web", "Service": "web", "Meta": null}}),
        ),
        (
            "checks/1",
            json!({"Check": names("job"), "ChkType": ttl, "Token": "t"}),
        ),
        (
            "checks/2",
            json!({"Check": names("_service_maintenance:web"), "ChkType": null, "Token": ""}),
        ),
        (
            "checks/state/1",
            json!({"CheckID": "job", "Output": "", "Status": "passing", "Expires": 4_000_000_000_u64}),
        ),
    ] {
        std::fs::write(dir.path().join(file), content.to_string()).unwrap();
    }
    let local = open(Some(dir.path()));
    assert_eq!(local.check("job").unwrap().record.status, "passing");
    assert_eq!(
        local
            .check("_service_maintenance:web")
            .unwrap()
            .record
            .status,
        "critical"
    );
}

#[test]
fn node_id_is_persisted_and_validated() {
    let dir = tempfile::tempdir().unwrap();
    let first = node_id(Some(dir.path()), None).unwrap();
    assert_eq!(node_id(Some(dir.path()), None).unwrap(), first);
    let own = "0F0C0000-0000-4000-8000-000000000007";
    assert_eq!(
        node_id(Some(dir.path()), Some(own)).unwrap(),
        own.to_lowercase()
    );
    assert_eq!(node_id(Some(dir.path()), None).unwrap(), own.to_lowercase());
    assert!(node_id(Some(dir.path()), Some("seven")).is_err());
    std::fs::write(dir.path().join("node-id"), "garbage").unwrap();
    assert!(node_id(Some(dir.path()), None).is_err());
    assert_ne!(node_id(None, None).unwrap(), node_id(None, None).unwrap());
}

#[tokio::test]
async fn check_status_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap().to_string();
    let tcp = |id: &str, target: &str| json!({"Name": id, "TCP": target, "Interval": "1s", "Timeout": "1s"});
    let file = |id: &str, target: &str| vec![check(tcp(id, target))];
    let status = |local: &crate::LocalState, id: &str| local.check(id).unwrap().record.status;
    let local = open(Some(dir.path()));
    local.start_checks(None);
    local
        .register_check(check(tcp("api", &target)), RegistrationSource::Api)
        .await
        .unwrap();
    local
        .replace_files(Vec::new(), file("file", &target))
        .await
        .unwrap();
    super::world::until("both pass", || local.counts().passing == 2).await;
    let before = local.checks();
    drop(local);

    // No check has run yet, so the saved status is shown.
    let local = open(Some(dir.path()));
    local
        .replace_files(Vec::new(), file("file", &target))
        .await
        .unwrap();
    assert_eq!(local.checks(), before);
    // A check that is re-registered with a different target keeps its status. That status is lost if the agent restarts
    // before the check has run.
    local
        .register_check(check(tcp("api", "127.0.0.1:9")), RegistrationSource::Api)
        .await
        .unwrap();
    assert_eq!(status(&local, "api"), "passing");
    drop(local);
    let local = open(Some(dir.path()));
    assert_eq!(status(&local, "api"), "critical");
    // Removing a check from the files deletes its saved status, so a new check with the same name starts as critical.
    local.replace_files(Vec::new(), Vec::new()).await.unwrap();
    drop(local);
    let local = open(Some(dir.path()));
    local
        .replace_files(Vec::new(), file("file", &target))
        .await
        .unwrap();
    assert_eq!(status(&local, "file"), "critical");
}

#[tokio::test]
async fn failure_threshold_still_applies_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap().to_string();
    let tcp = json!({"Name": "tcp", "TCP": target, "Interval": "1s", "FailuresBeforeCritical": 3});
    let local = open(Some(dir.path()));
    local.start_checks(None);
    local
        .register_check(check(tcp), RegistrationSource::Api)
        .await
        .unwrap();
    super::world::until("it passes", || local.counts().passing == 1).await;
    drop((local, listener));
    let local = open(Some(dir.path()));
    let definition = local.check("tcp").unwrap().definition;
    let failure = crate::check::run_result::RunResult::of(CheckStatus::Critical, "down".to_owned());
    for (status, output) in [("passing", true), ("passing", true), ("critical", false)] {
        local
            .inner
            .record_run(&definition, &failure, Duration::ZERO);
        let record = local.check("tcp").unwrap().record;
        assert_eq!(
            (record.status.as_str(), record.output.ends_with("Success")),
            (status, output)
        );
    }
}
