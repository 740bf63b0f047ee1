//! Tests TTLs, incremental watches, pages and history with the commands that users run, through a client agent with
//! TLS and narrow tokens.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::{Api, World, output_text};

const AGENT: usize = 11;
const WRITES_APP: &str = r#"key_prefix "app/" { policy = "write" }"#;
const READS_APP: &str = r#"key_prefix "app/" { policy = "read" }"#;

/// Runs a command on the client agent, and returns its exit code and output.
fn try_run(w: &World, caller: &Api, command: &str) -> (i32, String) {
    let output = w.cli_with(
        AGENT,
        caller.token(),
        &command.split(' ').collect::<Vec<_>>(),
    );
    (output.status.code().unwrap(), output_text(&output))
}

/// Runs a command that must succeed, and returns its standard output.
fn run(w: &World, caller: &Api, command: &str) -> String {
    let output = w.cli_with(
        AGENT,
        caller.token(),
        &command.split(' ').collect::<Vec<_>>(),
    );
    assert!(
        output.status.success(),
        "{command}: {}",
        output_text(&output)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn run_json(w: &World, caller: &Api, command: &str) -> Value {
    serde_json::from_str(&run(w, caller, command)).unwrap()
}

#[test]
fn key_outlives_its_leader_and_a_watcher_sees_the_expiry() {
    let mut w = World::servers(3).clients(1).start();
    let owner = w.at(AGENT).with_rules(WRITES_APP);
    let reader = w.at(AGENT).with_rules(READS_APP);
    run(&w, &owner, "kv put -ttl=1h app/kept v");
    run(&w, &owner, "kv put -ttl=1h app/lease v");
    assert_eq!(try_run(&w, &reader, "kv persist app/kept").0, 4);
    run(&w, &owner, "kv persist app/kept");

    let arguments = [
        "watch",
        "-type=keyprefix",
        "-prefix=app/",
        "-changes",
        "cat >>changes",
    ];
    let mut watch = w.cli_command(AGENT, reader.token(), &arguments);
    let mut watch = watch
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let log = w.path("changes");
    let updates = || -> Vec<Value> {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    };
    let first = w.until("all keys", || updates().first().cloned());
    assert_eq!(
        json!([
            first["Reset"],
            first["Set"][0]["TTL"],
            first["Set"][1]["TTL"]
        ]),
        json!([true, null, "1h0m0s"])
    );

    let renewed = w.now();
    run(&w, &owner, "kv renew -ttl=4s app/lease");
    w.kill(w.leader());
    w.until("the expiry", || {
        (updates().last()?["Deleted"] == json!(["app/lease"])).then_some(())
    });
    let lifetime = w.now() - renewed;
    assert!(
        lifetime >= Duration::from_secs(4),
        "expired after {lifetime:?}"
    );
    assert!(
        updates()[1..].iter().all(|update| update["Reset"] == false),
        "{:?}",
        updates()
    );
    watch.kill().unwrap();
    watch.wait().unwrap();

    let leader = w.at(w.leader());
    w.until("the metric", || {
        (leader.metric("weft_catalog_expired_keys_total") == Some(1.0)).then_some(())
    });
    assert_eq!(run(&w, &reader, "kv get -keys app/"), "app/kept\n");
    assert_eq!(try_run(&w, &owner, "kv renew app/lease").0, 3);
}

#[test]
fn export_reads_pages_and_an_import_keeps_ttls() {
    let w = World::servers(1).clients(1).start();
    let owner = w.at(AGENT).with_rules(WRITES_APP);
    for batch in 0..9 {
        let set = |number| json!({"KV": {"Verb": "set", "Key": format!("app/{batch}/{number:03}"), "Value": "dg=="}});
        let operations: Value = (0..128).map(set).collect();
        owner.put("/v1/txn", operations.to_string()).unwrap().ok();
    }
    w.at(1).kv_put("hidden", "v");
    run(&w, &owner, "kv put -ttl=1h app/lease v");
    assert_eq!(run(&w, &owner, "kv count"), "1153\n");

    let (_, page) = try_run(&w, &owner, "kv get -keys -per-page=8 app/");
    let token = page
        .split_whitespace()
        .find(|word| word.starts_with("-next-token="))
        .unwrap();
    assert_eq!(
        run(
            &w,
            &owner,
            &format!("kv get -keys -per-page=8 {token} app/")
        ),
        "app/8/\napp/lease\n"
    );

    let exported = run_json(&w, &owner, "kv export");
    let exported = exported.as_array().unwrap();
    assert_eq!(exported.len(), 1_153);
    assert!(exported.is_sorted_by_key(|entry| entry["key"].as_str()));
    assert_eq!(
        exported[0],
        json!({"key": "app/0/000", "flags": 0, "value": "dg=="})
    );
    run(
        &w,
        &owner,
        &format!("kv import -prefix=app/copy {}", json!([exported[1_152]])),
    );
    assert_eq!(
        run_json(&w, &owner, "kv get -o json app/copy/app/lease")[0]["TTL"],
        "1h0m0s"
    );
}

#[test]
fn key_is_rolled_back_after_a_restore_and_purged() {
    let w = World::servers(1).clients(1).start();
    let operator = w.at(AGENT);
    let owner = operator.with_rules(WRITES_APP);
    run(&w, &owner, "kv put -flags=7 app/color red");
    let (code, text) = try_run(&w, &owner, "kv history app/color");
    assert!(code == 3 && text.contains("kv-history"), "{text}");
    operator.write_entry(&json!({"Kind": "kv-history", "Name": "app", "Prefix": "app/"}));
    run(&w, &owner, "kv put app/color blue");
    run(&w, &operator, "snapshot save backup.snap");
    run(&w, &owner, "kv put app/color lost");
    run(&w, &operator, "snapshot restore backup.snap");

    let history = run_json(&w, &owner, "kv history -o json app/color");
    let accessor = owner.get("/v1/acl/token/self").unwrap().json()["AccessorID"].clone();
    assert_eq!(history["Versions"][0]["AccessorID"], accessor);
    let diff = run(&w, &owner, "kv diff app/color");
    assert!(diff.ends_with("-red\n+blue\nFlags: 7 -> 0\n"), "{diff}");
    assert_eq!(
        try_run(&w, &operator.with_rules(READS_APP), "kv rollback app/color").0,
        4
    );
    run(&w, &owner, "kv rollback app/color");
    let entry = &run_json(&w, &owner, "kv get -o json app/color")[0];
    assert_eq!(json!([entry["Value"], entry["Flags"]]), json!(["cmVk", 7]));

    run(&w, &owner, "kv delete -recurse app/");
    run(&w, &owner, "kv rollback app/color");
    assert_eq!(run(&w, &owner, "kv get app/color"), "red\n");
    run(&w, &owner, "kv delete -purge app/color");
    assert_eq!(try_run(&w, &owner, "kv history app/color").0, 3);
}

#[test]
fn change_of_an_intention_in_a_namespace_is_undone() {
    let w = World::servers(1).clients(1).start();
    let operator = w.at(AGENT);
    run(&w, &operator, "namespace create -name=shop");
    let owner = operator.with_rules(
        r#"namespace "shop" { service_prefix "" { policy = "write" intentions = "write" } }"#,
    );
    let reader =
        operator.with_rules(r#"namespace "shop" { service_prefix "" { policy = "read" } }"#);
    let action = || {
        run_json(&w, &owner, "config read service-intentions/shop/db")["Sources"][0]["Action"]
            .clone()
    };
    run(&w, &owner, "intention create -allow shop/web shop/db");
    run(
        &w,
        &owner,
        "intention create -replace -deny shop/web shop/db",
    );
    let diff = run(&w, &reader, "config diff service-intentions/shop/db");
    assert!(
        diff.lines()
            .any(|line| line.starts_with('+') && line.contains("deny")),
        "{diff}"
    );

    let (_, listed) = try_run(&w, &owner, "changes -namespace=shop -kind=config-entry");
    let undo = listed
        .lines()
        .find_map(|line| line.split_once(": weft "))
        .unwrap()
        .1;
    assert_eq!(try_run(&w, &reader, undo).0, 4);
    assert!(
        run(&w, &reader, &format!("{undo} -dry-run")).contains("update service-intentions/shop/db")
    );
    assert_eq!(action(), "deny");
    run(&w, &owner, undo);
    assert_eq!(action(), "allow");
    assert_eq!(try_run(&w, &owner, undo).0, 6);

    run(&w, &owner, "config delete service-intentions/shop/db");
    run(&w, &owner, "config rollback service-intentions/shop/db");
    assert_eq!(action(), "allow");
    run(&w, &owner, "config rollback service-intentions/shop/db");
    assert_eq!(
        try_run(&w, &owner, "config read service-intentions/shop/db").0,
        3
    );
}
