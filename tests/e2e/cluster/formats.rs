//! Data of every released format opens whole: `tests/data/v*/`, each made by its release with `tests/data/make.sh`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use weft_harness::machines::{Network, in_own_network};
use weft_harness::mesh::{Application, problems};
use weft_harness::process::output_of;
use weft_harness::wait::until;
use weft_harness::{Api, World, dns, output_text};

/// Fields that follow the address of the agent, its own re-registration, the time at which it renews something, or the
/// stored form of a config entry.
const VOLATILE: [&str; 7] = [
    "Address",
    "ServiceAddress",
    "TaggedAddresses",
    "ServiceTaggedAddresses",
    "CreateIndex",
    "ModifyIndex",
    "Hash",
];

/// The configuration files in `production.tar.gz` contain this path.
const PRODUCTION_FOLDER: &str = "/run/weft-data";

fn formats() -> Vec<PathBuf> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let mut found: Vec<_> = std::fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort();
    assert!(!found.is_empty(), "the first format is version 1");
    found
}

/// What the release answered: a path and a body a line.
fn answers(file: &Path) -> Vec<(String, Value)> {
    let lines = std::fs::read_to_string(file).unwrap();
    lines
        .lines()
        .map(|line| {
            let (path, body) = line.split_once(' ').unwrap();
            (path.to_owned(), serde_json::from_str(body).unwrap())
        })
        .collect()
}

/// Whether `now` has all that `before` had. Later versions may add fields.
fn holds(before: &Value, now: &Value) -> bool {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => before.iter().all(|(name, value)| {
            VOLATILE.contains(&name.as_str()) || now.get(name).is_some_and(|now| holds(value, now))
        }),
        (Value::Array(before), Value::Array(now)) => {
            before.len() == now.len() && before.iter().zip(now).all(|(a, b)| holds(a, b))
        }
        _ => before == now,
    }
}

#[track_caller]
fn compare(at: &Api, expected: &[(String, Value)]) {
    for (path, before) in expected {
        until(&format!("{path} to answer {before}"), || {
            holds(before, &at.try_json(path)?).then_some(())
        });
    }
}

fn unpack(archive: &Path, folder: &Path) {
    std::fs::create_dir(folder).unwrap();
    let mut tar = Command::new("tar");
    output_of(tar.arg("-xzf").arg(archive).arg("-C").arg(folder)).unwrap();
}

#[test]
fn data_directories_open_whole() {
    for format in formats() {
        for store in ["wal", "sled"] {
            let mut w =
                World::plain(1).with(format!("-hcl=raft_logstore {{ backend = \"{store}\" }}"));
            let dir = w.path(store);
            unpack(&format.join(format!("{store}.tar.gz")), &dir);
            w.keep_data_in(1, &dir);
            let w = w.start();
            compare(&w.at(1), &answers(&format.join(format!("{store}.answers"))));
        }
    }
}

/// A server with the data of format 5.
fn upgraded_server() -> World {
    let mut w = World::plain(1);
    let dir = w.path("wal");
    let format = formats().into_iter().find(|path| path.ends_with("v5"));
    unpack(&format.unwrap().join("wal.tar.gz"), &dir);
    w.keep_data_in(1, &dir);
    w
}

#[test]
fn an_upgraded_cluster_keeps_its_version_until_it_is_finalized() {
    let mut w = upgraded_server().start();
    let at = w.at(1);
    let status = || at.try_json("/v1/operator/upgrade").unwrap();
    let query = json!({"Name": "far", "Service": {"Service": "db", "Peer": "east"}}).to_string();
    let write_new_field = || at.request("POST", "/v1/query", query.as_bytes()).unwrap();
    let before = status();
    assert!(
        before["ClusterVersion"] == 5 && before["FinalizeAt"].is_string(),
        "{before}"
    );
    w.stop(1);
    w.restart(1);
    assert_eq!(status(), before, "a restart does not prolong the wait");
    let refusal = write_new_field().text();
    assert!(
        refusal.contains("weft operator upgrade finalize"),
        "{refusal}"
    );
    let shown = output_text(&w.cli(1, &["operator", "upgrade", "status"]));
    assert!(
        shown.contains("can still be rolled back") && shown.contains("s1"),
        "{shown}"
    );

    let finalized = w.cli(1, &["operator", "upgrade", "finalize"]);
    assert!(finalized.status.success(), "{}", output_text(&finalized));
    assert_eq!(status()["Finalized"], true);
    write_new_field().ok();
}

#[test]
fn new_clusters_and_those_whose_wait_is_over_get_the_newest_version() {
    let waited = upgraded_server().with(r#"-hcl=autopilot { upgrade_finalize_after = "1s" }"#);
    for w in [waited.start(), World::plain(1).start()] {
        w.until("the newest version", || {
            let status = w.at(1).try_json("/v1/operator/upgrade")?;
            (status["ClusterVersion"] == status["Members"][0]["Version"]).then_some(())
        });
    }
}

#[test]
fn snapshots_restore_whole() {
    for format in formats() {
        let before = answers(&format.join("wal.answers"));
        // A server with another id would replace the node, and end its session.
        let web = before
            .iter()
            .find(|(path, _)| path == "/v1/health/service/web");
        let id = web.unwrap().1[0]["Node"]["ID"].as_str().unwrap();
        let w = World::plain(1).with(format!("-node-id={id}")).start();
        let archive = format.join("snapshot.tgz");
        let restored = w.cli(1, &["snapshot", "restore", archive.to_str().unwrap()]);
        assert!(restored.status.success(), "{}", output_text(&restored));
        // The agent's own services came from its data directory, and the CA has a new root beside the restored one.
        let elsewhere = ["/v1/agent/", "/service/web", "/v1/connect/"];
        let replicated: Vec<_> = before
            .into_iter()
            .filter(|(path, _)| !elsewhere.iter().any(|part| path.contains(part)))
            .collect();
        assert!(replicated.len() >= 10, "{}", archive.display());
        compare(&w.at(1), &replicated);
    }
}

#[test]
#[ignore = "needs network namespaces"]
fn a_production_cluster_of_format_4_continues_with_its_keys_tokens_gateways_and_peer() {
    in_own_network(|| open_production_cluster("v4"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_production_cluster_of_format_5_continues_with_its_keys_tokens_gateways_and_peer() {
    in_own_network(|| open_production_cluster("v5"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_production_cluster_of_format_6_continues_with_its_keys_tokens_gateways_and_peer() {
    in_own_network(|| open_production_cluster("v6"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_cluster_of_format_6_keeps_its_namespaces_machines_and_revocations() {
    in_own_network(|| {
        let network = Network::first();
        unpack_production("v6");
        // c12 and c13 have joined with the token of a group, and c13 was revoked.
        let mut w = production_machines(World::plain(1).clients(3), network, "s1");
        w.restart(1);
        for n in [11, 12] {
            w.restart(n);
            w.wait_passing(n);
        }
        w.launch(13);
        w.until("the revoked machine to be refused", || {
            w.log(13).contains("revoked").then_some(())
        });
        let revoked = w.at(1).with_token(&production_token("c13"));
        assert_eq!(revoked.get("/v1/acl/token/self").unwrap().status, 403);

        let shop = w.at(11).with_token(&production_token("shop"));
        let services = |path: &str| shop.try_json(path).unwrap();
        assert_eq!(services("/v1/catalog/services?ns=shop")["db"], json!([]));
        assert_eq!(services("/v1/catalog/services"), json!({}));

        let status = w.cli(1, &["tls", "ca", "status"]);
        assert!(status.status.success(), "{}", output_text(&status));
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn a_server_of_format_5_keeps_the_settings_and_the_root_of_its_vault() {
    in_own_network(|| open_server_with_vault("v5"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_server_of_format_6_keeps_the_settings_and_the_root_of_its_vault() {
    in_own_network(|| open_server_with_vault("v6"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_new_server_opens_a_snapshot_of_format_5_with_the_recovery_key() {
    in_own_network(|| restore_with_recovery_key("v5"));
}

#[test]
#[ignore = "needs network namespaces"]
fn a_new_server_opens_a_snapshot_of_format_6_with_the_recovery_key() {
    in_own_network(|| restore_with_recovery_key("v6"));
}

fn open_server_with_vault(name: &str) {
    let network = Network::first();
    let format = unpack_production(name);
    let mut west = World::plain(0).in_datacenter("west");
    west.add(3);
    let west = start_production(west, network, "s3");
    compare(&west.at(3), &answers(&format.join("vault.answers")));
}

fn restore_with_recovery_key(name: &str) {
    let network = Network::first();
    let format = unpack_production(name);
    let folder = Path::new(PRODUCTION_FOLDER);
    std::fs::remove_dir_all(folder.join("s1/data")).unwrap();
    let home = start_production(World::plain(1), network, "s1");
    let snapshot = folder.join("snapshot.tgz");
    let restored = home.cli(1, &["snapshot", "restore", snapshot.to_str().unwrap()]);
    assert!(restored.status.success(), "{}", output_text(&restored));
    // The list of tokens has their secrets, which only the recovery key can open here.
    let paths = [
        "/v1/acl/tokens",
        "/v1/connect/ca/roots",
        "/v1/operator/revoked",
    ];
    let mut expected = answers(&format.join("production.answers"));
    expected.retain(|(path, _)| paths.contains(&path.as_str()));
    assert_eq!(expected.len(), paths.len());
    compare(&home.at(1), &expected);
}

/// Unpacks the machines of `tests/data/make_production.sh`, and returns the format's folder in `tests/data`.
/// Call it after `Network::first`, which mounts a new `/run`.
pub(super) fn unpack_production(name: &str) -> PathBuf {
    let format = formats().into_iter().find(|path| path.ends_with(name));
    let format = format.unwrap();
    unpack(
        &format.join("production.tar.gz"),
        Path::new(PRODUCTION_FOLDER),
    );
    format
}

pub(super) fn production_token(name: &str) -> String {
    let text = std::fs::read_to_string(format!("{PRODUCTION_FOLDER}/{name}.token"));
    text.unwrap().trim().to_owned()
}

fn start_production(world: World, network: Network, server: &str) -> World {
    production_machines(world, network, server).start()
}

/// The unpacked machines of the cluster of `server`, at the addresses and paths that they had.
pub(super) fn production_machines(world: World, network: Network, server: &str) -> World {
    let mut world = world
        .on_machines(network)
        .with_token(&production_token(server));
    for n in world.names() {
        let machine = Path::new(PRODUCTION_FOLDER).join(world.node(n));
        world.keep_data_in(n, &machine.join("data"));
        world.argument(n, format!("-config-dir={}", machine.join("etc").display()));
    }
    world
}

fn open_production_cluster(name: &str) {
    let network = Network::first();
    let format = unpack_production(name);
    let mut east = World::plain(0).in_datacenter("east");
    east.add(2);
    let home = start_production(World::plain(1).clients(1), network, "s1");
    let east = start_production(east, network, "s2");
    let agent = home.at(11);
    compare(&agent, &answers(&format.join("production.answers")));

    let app = agent.with_token(&production_token("app"));
    assert_eq!(app.kv_get("app/color", "").as_deref(), Some("red"));
    assert_eq!(app.get("/v1/kv/secret").unwrap().status, 403);
    let found = home.on(11, || {
        dns::udp("127.0.0.1", "web.service.consul", dns::A, None)
    });
    assert_eq!(found.answers.len(), 1, "{found:?}");

    // The gateway's TLS listener has a problem unless the server can open the sealed key of its certificate.
    let _web = home.on(11, || Application::start("web", "127.0.0.1:8080"));
    until("a response through the gateway", || {
        let reply = home.on(1, || Api::new("10.77.0.11:8081").get("/")).ok()?;
        (reply.text() == "web").then_some(())
    });
    until("the proxies to have no problem", || {
        problems(&agent).is_empty().then_some(())
    });

    let orders = json!({"Name": "orders", "Port": 9090});
    east.at(2).as_service("orders").register(&orders);
    until("a change to arrive from the peer", || {
        let rows = agent.try_json("/v1/health/service/orders?peer=east")?;
        (rows[0]["Service"]["Port"] == 9090).then_some(())
    });

    app.kv_put("app/color", "blue");
    let snapshot = Path::new(PRODUCTION_FOLDER).join("snapshot.tgz");
    let restored = home.cli(11, &["snapshot", "restore", snapshot.to_str().unwrap()]);
    assert!(restored.status.success(), "{}", output_text(&restored));
    assert_eq!(app.kv_get("app/color", "").as_deref(), Some("red"));
}
