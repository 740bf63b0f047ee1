//! Tests that commands report no-op deletions, suggest corrections for misspelled names, and indicate when they show
//! only one agent's data.

use std::process::Output;

use serde_json::{Value, json};
use weft_harness::{World, acl};

const KEY: &str = "b2xkIGtleSBvZiB0aGUgZXhhbXBsZXMgaGVyZSAzMkI=";
const OTHER_KEY: &str = "bmV3IGtleSBvZiB0aGUgZXhhbXBsZXMgaGVyZSAzMkI=";

fn run(world: &World, n: usize, command: &str) -> Output {
    world.cli(n, &Vec::from_iter(command.split(' ')))
}

/// Asserts the exit code, the exact stdout and a substring of stderr. If `stderr` is empty, the command must not write
/// to stderr.
#[track_caller]
fn check(output: &Output, code: i32, stdout: &str, stderr: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), stdout);
    assert!(
        errors.contains(stderr) && errors.is_empty() == stderr.is_empty(),
        "{errors}"
    );
}

#[test]
fn deleting_missing_keys_is_reported_and_succeeds() {
    let w = World::dev().start();
    let kv = |arguments: &str| run(&w, 1, &format!("kv {arguments}"));
    check(
        &kv("delete -recurse"),
        0,
        "No keys exist; nothing was deleted.",
        "",
    );
    for key in ["app/color", "app/limits/cpu", "app/size", "apple"] {
        w.at(1).kv_put(key, "1");
    }
    let missing = "Key app/colour does not exist; nothing was deleted.";
    check(
        &kv("delete app/colour"),
        0,
        missing,
        "did you mean app/color?",
    );
    check(&kv("get app/colour"), 1, "", "did you mean app/color?");
    let as_json = json!({"key": "app/colour", "recurse": false, "done": "deleted"});
    check(
        &kv("delete -o json app/colour"),
        0,
        &format!("{as_json:#}"),
        missing,
    );
    check(
        &kv("delete app"),
        0,
        "Key app does not exist; nothing was deleted.",
        "keys with the prefix app/",
    );
    check(
        &kv("delete -recurse app/limts/"),
        0,
        "No keys exist with the prefix app/limts/; nothing was deleted.",
        "did you mean app/limits/?",
    );
    // With these flags, the command does not check first whether the key exists.
    check(
        &kv("delete -cas -modify-index=1 none"),
        0,
        "Success! Deleted key: none",
        "",
    );
    check(
        &kv("delete -stale none"),
        0,
        "Success! Deleted key: none",
        "",
    );

    check(
        &kv("delete app/color"),
        0,
        "Success! Deleted key: app/color",
        "",
    );
    check(
        &kv("delete -recurse app/si"),
        0,
        "Success! Deleted keys with prefix: app/si",
        "",
    );
    check(
        &kv("delete -recurse app/"),
        0,
        "Success! Deleted keys with prefix: app/",
        "",
    );
    check(
        &kv("delete -recurse app/"),
        0,
        "No keys exist with the prefix app/; nothing was deleted.",
        "",
    );
    check(&kv("get -keys"), 0, "apple", "");
}

#[test]
fn delete_reports_correct_result_with_prefix_scoped_token() {
    let w = acl::denying(1).start();
    let token = acl::token(&w.at(1), r#"key_prefix "app/" { policy = "write" }"#);
    let delete = |prefix: &str| w.cli_with(1, &token.secret, &["kv", "delete", "-recurse", prefix]);
    for key in ["app/a/b", "secret/a"] {
        w.at(1).kv_put(key, "1");
    }
    check(
        &delete("app/"),
        0,
        "Success! Deleted keys with prefix: app/",
        "",
    );
    check(
        &delete("app/"),
        0,
        "No keys exist with the prefix app/; nothing was deleted.",
        "",
    );
    check(&delete("secret/"), 4, "", "Permission denied");
}

#[test]
fn destroying_missing_session_is_reported() {
    // Run without ACLs, because with ACLs the agent itself returns an error.
    let w = World::dev().start();
    let weft = |command: &str| run(&w, 1, command);
    let id = String::from_utf8(weft("session create").stdout).unwrap();
    let id = id.trim();
    let destroy = format!("session destroy {id}");
    check(&weft(&destroy), 0, &format!("Destroyed session: {id}"), "");
    check(
        &weft(&destroy),
        0,
        &format!("Session {id} does not exist; nothing was deleted."),
        "",
    );
}

#[test]
fn removing_other_missing_objects_is_reported() {
    let w = World::servers(1).with(format!("-encrypt={KEY}")).start();
    let weft = |command: &str| run(&w, 1, command);
    let generated =
        weft("peering generate-token -name=west -server-external-addresses=127.0.0.1:8503");
    assert!(generated.status.success(), "{generated:?}");
    check(
        &weft("peering delete -name=wset"),
        0,
        "Peering wset does not exist; nothing was deleted.",
        "did you mean west?",
    );
    check(
        &weft("peering read -name=wset"),
        3,
        "",
        "did you mean west?",
    );
    check(
        &weft("peering delete -name=west"),
        0,
        "Successfully submitted peering connection, west, for deletion",
        "",
    );

    assert!(weft("revoke web-1").status.success());
    check(&weft("revoke -undo wbe-1"), 3, "", "did you mean web-1?");
    check(
        &weft("force-leave s1"),
        0,
        "",
        "s1 is alive and remains a member",
    );
    check(&weft("force-leave 1s"), 1, "", "did you mean s1?");
    check(
        &weft(&format!("keyring -remove={OTHER_KEY}")),
        1,
        "==> Removing gossip encryption key...",
        "no member has this key",
    );
}

#[test]
fn maint_lists_local_agent_or_whole_datacenter() {
    let w = World::servers(1).clients(1).start();
    w.at(11).register(&json!({"ID": "web-1", "Name": "web"}));
    let maint = |n: usize, arguments: &str| run(&w, n, &format!("maint {arguments}"));
    let unchanged =
        |subject: &str| format!("{subject} is not in maintenance mode; nothing was changed.");
    check(
        &maint(11, "-enable -service=web"),
        3,
        "",
        "did you mean web-1?",
    );
    check(
        &maint(11, "-enable -service=wbe-1"),
        3,
        "",
        "did you mean web-1?",
    );
    check(
        &maint(11, "-disable -service=web-1"),
        0,
        &unchanged("Service \"web-1\""),
        "-cluster",
    );
    assert!(
        maint(11, "-enable -service=web-1 -reason=upgrade")
            .status
            .success()
    );
    check(
        &maint(11, "-disable"),
        0,
        &unchanged("The agent's node"),
        "-cluster",
    );

    check(&run(&w, 1, "maint"), 0, "", "only the agent's node");
    check(&maint(1, "-o json"), 0, "[]", "");
    check(
        &run(&w, 1, "views"),
        0,
        "Kind  Name  State  Age  Index  Bytes  Refused",
        "only the views of the agent",
    );
    w.until("the catalog has the maintenance check", || {
        let checks: Value = serde_json::from_slice(&maint(1, "-cluster -o json").stdout).unwrap();
        (checks[0]["ServiceID"] == "web-1").then_some(())
    });
    let table = format!(
        "Node  Service ID  Reason\n{:<4}  web-1       upgrade",
        w.node(11)
    );
    check(&maint(1, "-cluster"), 0, &table, "");
    check(&maint(1, "-cluster -enable"), 2, "", "cannot be used with");
    check(
        &maint(11, "-disable -service=web-1"),
        0,
        "Service maintenance is now disabled for \"web-1\"",
        "",
    );
}
