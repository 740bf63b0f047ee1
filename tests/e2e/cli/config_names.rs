//! Tests that commands accept the names that weft prints, suggest corrections for misspelt names, and report missing
//! objects.

use serde_json::{Value, json};
use weft_harness::{World, acl, output_text};

/// Runs a command, checks its exit code, and returns its standard output and standard error.
#[track_caller]
fn run(world: &World, line: &str, code: i32) -> (String, String) {
    let output = world.cli(1, &line.split(' ').collect::<Vec<_>>());
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    (stdout, String::from_utf8_lossy(&output.stderr).into_owned())
}

fn write_entries(world: &World) {
    run(world, "namespace create -name=shop", 0);
    for entry in [
        json!({"Kind": "service-defaults", "Name": "orders", "Protocol": "http", "Meta": {"tier": "1"}}),
        json!({"Kind": "service-resolver", "Name": "orders", "Namespace": "shop", "ConnectTimeout": "3s"}),
        json!({"Kind": "proxy-defaults", "Name": "global"}),
    ] {
        let written = world.at(1).put("/v1/config", entry.to_string());
        written.unwrap().ok();
    }
}

#[test]
fn listed_entries_can_be_read_and_deleted_by_printed_name() {
    let world = World::dev().start();
    let empty = run(&world, "config list", 0);
    assert_eq!(
        empty,
        (String::new(), "No config entries found.\n".to_owned())
    );
    assert_eq!(run(&world, "config list -o json", 0).0, "[]\n");
    write_entries(&world);

    let listed = run(&world, "config list -namespace=*", 0).0;
    let expected = "service-defaults/orders\nproxy-defaults/global\nservice-resolver/shop/orders\n";
    assert_eq!(listed, expected);
    let all: Vec<Value> = serde_json::from_str(&run(&world, "config list -o json", 0).0).unwrap();
    assert_eq!(all.len(), 2);
    assert_eq!(run(&world, "config list service-defaults", 0).0, "orders\n");
    let error = run(&world, "config list -namespace=shpo", 3).1;
    assert!(error.contains("did you mean shop?"), "{error}");

    for label in listed.lines() {
        let (kind, name) = label.split_once('/').unwrap();
        let entry = run(&world, &format!("config read -kind={kind} -name={name}"), 0);
        assert_eq!(run(&world, &format!("config read {label}"), 0), entry);
        assert_eq!(run(&world, &format!("config read {kind} {name}"), 0), entry);
        let deleted = run(&world, &format!("config delete {label}"), 0).0;
        assert_eq!(deleted, format!("Config entry deleted: {label}\n"));
    }
    assert_eq!(run(&world, "config list -namespace=*", 0), empty);
}

#[test]
fn config_entry_round_trips_through_yaml() {
    let world = World::dev().start();
    write_entries(&world);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("entry.yaml");
    for label in ["service-defaults/orders", "service-resolver/shop/orders"] {
        let yaml = run(&world, &format!("config read -o yaml {label}"), 0).0;
        // Use a hash above `i64::MAX`, which is the case for half of all hashes.
        let hash = yaml.lines().find(|line| line.starts_with("Hash:")).unwrap();
        let yaml = yaml.replace(hash, &format!("Hash: {}", u64::MAX));
        std::fs::write(&file, yaml).unwrap();
        let written = run(&world, &format!("config write {}", file.display()), 0);
        assert_eq!(
            written,
            (format!("Config entry written: {label}\n"), String::new())
        );
        let plan = run(&world, &format!("apply -dry-run {}", file.display()), 0).0;
        assert!(plan.contains("(no setting changes)"), "{plan}");
    }
}

#[test]
fn deleting_missing_object_is_reported_and_succeeds() {
    let world = World::dev().start();
    write_entries(&world);
    run(&world, "intention create web orders", 0);
    for (line, subject, closest, object) in [
        (
            "config delete service-defaults/odrers",
            "Config entry service-defaults/odrers",
            "service-defaults/orders",
            json!({"entry": "service-defaults/odrers", "done": "deleted"}),
        ),
        (
            "intention delete web odrers",
            "Intention web => odrers",
            "web => orders",
            json!({"deleted": {"source": "web", "destination": "odrers"}}),
        ),
    ] {
        let sentence = format!("{subject} does not exist; nothing was deleted.\n");
        let hint = format!("  hint: did you mean {closest}?\n");
        assert_eq!(run(&world, line, 0), (sentence.clone(), hint.clone()));
        let (stdout, stderr) = run(&world, &format!("{line} -o json"), 0);
        assert_eq!(serde_json::from_str::<Value>(&stdout).unwrap(), object);
        assert_eq!(stderr, format!("note: {sentence}{hint}"));
    }
    let deleted = run(&world, "intention delete web orders", 0).0;
    assert_eq!(deleted, "Intention deleted: web => orders\n");
    assert_eq!(run(&world, "intention list", 0).1, "No intentions found.\n");

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("entries.hcl");
    std::fs::write(
        &file,
        "service_defaults \"web\" {}\nservice_defaults \"orders\" {}",
    )
    .unwrap();
    let deleted = run(
        &world,
        &format!("config delete -filename={}", file.display()),
        0,
    )
    .0;
    for expected in [
        "Config entry deleted: service-defaults/orders\n",
        "Config entry service-defaults/web does not exist; nothing was deleted.\n",
    ] {
        assert!(deleted.contains(expected), "{deleted}");
    }
}

#[test]
fn error_for_misspelt_name_suggests_closest_match() {
    let world = acl::denying(1).start();
    write_entries(&world);
    run(
        &world,
        "acl role create -name=operators -service-identity=web",
        0,
    );
    for (line, code, closest) in [
        ("config list service-default", 1, "service-defaults"),
        ("config read service-defualts/orders", 1, "service-defaults"),
        (
            "config read service-resolver/shop/order",
            3,
            "service-resolver/shop/orders",
        ),
        ("namespace delete shpo", 3, "shop"),
        ("acl role delete -name=operator", 3, "operators"),
        (
            "acl policy read -name=global-managment",
            3,
            "global-management",
        ),
        ("acl token create -role-name=operator", 1, "operators"),
        ("acl templated-policy read -name=dns", 1, "builtin/dns"),
    ] {
        let error = run(&world, line, code).1;
        assert!(
            error.contains(&format!("did you mean {closest}?")),
            "{line}: {error}"
        );
    }
}

#[test]
fn config_list_warns_about_kinds_that_token_cannot_read() {
    let world = acl::denying(1).start();
    write_entries(&world);
    let token = acl::token(&world.at(1), "key_prefix \"\" { policy = \"read\" }").secret;
    let (listed, warning) = run(&world, &format!("config list -token={token}"), 0);
    assert_eq!(listed, "proxy-defaults/global\n");
    assert!(warning.contains("kinds: service-defaults"), "{warning}");
    let note = run(
        &world,
        &format!("config list -token={token} service-defaults"),
        0,
    )
    .1;
    assert!(note.contains("permission"), "{note}");
}
