//! Tests disaster recovery from a snapshot after all servers and their disks are lost.

use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::mesh::{Application, ask, proxy, register, register_gateway};
use weft_harness::{Api, World, output_text};

const SERVERS: [usize; 3] = [1, 2, 3];
const RECOVERY_MAX: Duration = Duration::from_secs(15);

#[track_caller]
fn run(w: &World, n: usize, arguments: &[&str]) -> String {
    w.until(&format!("{arguments:?}"), || {
        let output = w.cli(n, arguments);
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    })
}

fn serve(w: &World, name: &str, port: u16, sources: &Value) -> Application {
    let application = Application::start(name, &format!("{}:{port}", w.address(11)));
    register(
        &w.at(11),
        application.address(),
        &proxy(name, port + 12_000, application.address(), &[]),
    );
    w.at(1)
        .write_entry(&json!({"Kind": "service-intentions", "Name": name, "Sources": sources}));
    application
}

fn lose_servers(w: &mut World, servers: &[usize]) {
    for n in servers {
        w.kill(*n);
        std::fs::remove_dir_all(w.data_dir(*n)).unwrap();
    }
}

fn root_of(api: &Api) -> (Value, Value) {
    let roots = api.try_json("/v1/connect/ca/roots").unwrap();
    (roots["TrustDomain"].clone(), roots["ActiveRootID"].clone())
}

/// Asserts that the restore succeeded and that its only warning is about revocations newer than the snapshot.
fn assert_nothing_lost(restored: &std::process::Output) {
    assert_eq!(
        String::from_utf8_lossy(&restored.stdout),
        "Restored snapshot\n"
    );
    let warnings = String::from_utf8_lossy(&restored.stderr);
    assert!(
        warnings.lines().count() == 1
            && warnings.contains("run `weft revoke` for each of them again"),
        "{warnings}"
    );
}

#[test]
fn restore_into_new_servers_recovers_mesh_gateway_and_peering() {
    let east = World::servers(1).clients(1).in_datacenter("east").start();
    let mut w = World::servers(3).clients(2).in_datacenter("west").start();
    let token = run(&east, 1, &["peering", "generate-token", "-name=west"]);
    run(
        &w,
        1,
        &[
            "peering",
            "establish",
            "-name=east",
            &format!("-peering-token={token}"),
        ],
    );
    let _orders = serve(
        &east,
        "orders",
        9_090,
        &json!([{"Name": "shop", "Peer": "west", "Action": "allow"}]),
    );
    register_gateway(
        &east.at(11),
        &json!({"Name": "mesh-gateway", "Kind": "mesh-gateway", "Address": east.address(11), "Port": 8443}),
    );
    run(
        &east,
        1,
        &["services", "export", "-name=orders", "-consumer-peers=west"],
    );
    let _db = serve(&w, "db", 9_090, &json!([{"Name": "*", "Action": "allow"}]));
    let [local, of_peer, outside] =
        [9_191, 9_292, 8_080].map(|port| format!("{}:{port}", w.address(12)));
    let unused = format!("{}:8081", w.address(12)).parse().unwrap();
    let mut shop = proxy(
        "shop",
        21_001,
        unused,
        &[("db", &local), ("orders", &of_peer)],
    );
    shop["Proxy"]["Upstreams"][1]["DestinationPeer"] = json!("east");
    register(&w.at(12), unused, &shop);
    w.at(1).write_entry(&json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "db", "Port": 8080, "Protocol": "tcp"}]}));
    w.at(1).write_entry(&json!({"Kind": "tcp-route", "Name": "db", "Parents": [{"Name": "edge"}], "Services": [{"Name": "db"}]}));
    register_gateway(
        &w.at(12),
        &json!({"Name": "edge", "Kind": "api-gateway", "Address": w.address(12), "Port": 8080}),
    );
    let all_work = || {
        [&local, &of_peer, &outside]
            .iter()
            .all(|address| ask(address).is_ok())
    };
    w.until("all calls to work", || all_work().then_some(()));
    // Rotate the gossip key. The servers' config files still contain the original key.
    let keys = w.at(1).try_json("/v1/operator/keyring").unwrap();
    let first = keys[0]["Keys"].as_object().unwrap().keys().next().unwrap();
    let new = run(&w, 1, &["keygen"]);
    for step in [
        format!("-install={new}"),
        format!("-use={new}"),
        format!("-remove={first}"),
    ] {
        run(&w, 1, &["keyring", &step]);
    }
    let backup = w.path("backup.snap").display().to_string();
    let root = root_of(&w.at(1));
    run(&w, 1, &["snapshot", "save", &backup]);
    w.at(11).register(&json!({"Name": "later"}));

    lose_servers(&mut w, &SERVERS);
    assert!(all_work());
    SERVERS.into_iter().for_each(|n| w.launch(n));
    run(&w, 1, &["kv", "put", "started", "yes"]);

    let restored = w.cli(1, &["snapshot", "restore", &backup]);
    let begun = w.now();
    assert_nothing_lost(&restored);

    assert_eq!(root_of(&w.at(1)), root);
    // Exercise everything that needs the servers: a registration, a new leaf certificate, and an update from the peer.
    let newest = format!("{}:9393", w.address(12));
    w.until("the agent to reach the servers", || {
        w.at(12)
            .put("/v1/kv/reached", "")
            .ok()
            .filter(|reply| reply.status == 200)
    });
    let unused = format!("{}:8082", w.address(12)).parse().unwrap();
    register(
        &w.at(12),
        unused,
        &proxy("report", 21_002, unused, &[("db", &newest)]),
    );
    east.at(11)
        .register(&json!({"ID": "orders-2", "Name": "orders", "Port": 9_091}));
    let has = |path: &str, rows: usize| {
        w.at(1)
            .try_json(path)
            .is_some_and(|found| found.as_array().is_some_and(|found| found.len() == rows))
    };
    w.until("everything to work", || {
        (all_work()
            && ask(&newest).is_ok()
            && has("/v1/catalog/service/later", 1)
            && has("/v1/health/service/orders?peer=east", 2))
        .then_some(())
    });
    let took = w.now() - begun;
    weft_harness::check_duration("the restored cluster works", took, RECOVERY_MAX);
}

#[test]
fn restore_without_recovery_key_requires_explicit_confirmation() {
    let old = World::servers(1).start();
    let backup = old.path("backup.snap").display().to_string();
    old.until("the recovery key to be in the CA", || {
        old.at(1).try_json("/v1/connect/ca/roots")?["ActiveRootID"]
            .as_str()
            .map(drop)
    });
    std::thread::sleep(Duration::from_secs(1));
    run(&old, 1, &["peering", "generate-token", "-name=east"]);
    run(&old, 1, &["snapshot", "save", &backup]);
    let (domain, root) = root_of(&old.at(1));

    let new = World::servers(1).start();
    let own = root_of(&new.at(1));
    let refused = new.cli(1, &["snapshot", "restore", &backup]);
    assert!(
        !refused.status.success() && output_text(&refused).contains("recovery_key_file"),
        "{}",
        output_text(&refused)
    );
    assert_eq!(root_of(&new.at(1)), own);

    let restored = output_text(&new.cli(1, &["snapshot", "restore", "-without-keys", &backup]));
    assert!(
        restored.contains("a new root signs")
            && restored.contains("establish the peering again")
            && restored.contains("tokens of this cluster no longer work")
            && restored.contains("Restored snapshot"),
        "{restored}"
    );
    let operator = new.at(1).with_token(old.token());
    new.until("a new root", || {
        (root_of(&operator).1 != root).then_some(())
    });
    assert_eq!(root_of(&operator).0, domain);
    assert!(
        operator
            .get("/v1/connect/ca/roots")
            .unwrap()
            .text()
            .contains(root.as_str().unwrap())
    );
    operator.get("/v1/agent/connect/ca/leaf/web").unwrap().ok();
}

#[test]
fn agents_find_servers_restored_at_new_addresses() {
    let mut w = World::plain(1).clients(2).start();
    w.at(12).register(&json!({"Name": "web"}));
    let backup = w.path("backup.snap").display().to_string();
    run(&w, 1, &["snapshot", "save", &backup]);
    lose_servers(&mut w, &[1]);
    w.until("the agents to miss their server", || {
        [11, 12]
            .iter()
            .all(|n| output_text(&w.cli(*n, &["members", "-status=failed"])).contains("failed"))
            .then_some(())
    });
    w.move_to(1, 7);
    w.launch(1);
    run(&w, 1, &["snapshot", "restore", &backup]);
    for n in [11, 12] {
        run(&w, n, &["kv", "put", "reached", "yes"]);
    }
}
