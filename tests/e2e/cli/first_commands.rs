//! Tests help output, command shorthands, output formats, and results that are empty because of ACLs.

use std::process::{Command, Output};

use serde_json::{Value, json};
use weft_harness::{World, acl, output_text, weft};

fn without_agent(arguments: &[&str]) -> Output {
    Command::new(weft()).args(arguments).output().unwrap()
}

#[test]
fn help_is_grouped_and_available_through_all_help_flags() {
    let overview = without_agent(&["--help"]);
    let text = output_text(&overview);
    assert!(
        overview.status.success() && text.contains("Monitor and troubleshoot:\n  status"),
        "{text}"
    );
    assert!(!text.contains("keyring"), "{text}");
    for form in ["help", "-h", "-help"] {
        assert_eq!(output_text(&without_agent(&[form])), text, "{form}");
    }
    assert_eq!(without_agent(&[]).status.code(), Some(2));
    assert!(output_text(&without_agent(&["help", "--all"])).contains("keyring"));
    assert_eq!(
        without_agent(&["help", "kv", "put"]).stdout,
        without_agent(&["kv", "put", "--help"]).stdout
    );
}

#[test]
fn unknown_command_or_flag_fails_with_suggestion() {
    for (arguments, expected) in [
        (&["logs"][..], "weft monitor"),
        (&["help", "token"], "weft acl token"),
        (&["members", "--json"], "-o json"),
    ] {
        let output = without_agent(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(
            output.stdout.is_empty() && output_text(&output).contains(expected),
            "{}",
            output_text(&output)
        );
    }
}

#[test]
fn shorthand_commands_behave_like_full_form() {
    let w = World::dev().start();
    w.at(1)
        .put(
            "/v1/agent/service/register",
            json!({"Name": "orders", "Port": 80}).to_string(),
        )
        .unwrap()
        .ok();
    w.until("orders to be listed", || {
        w.cli(1, &["services", "list", "orders"])
            .status
            .success()
            .then_some(())
    });
    for (guess, full_form) in [
        (
            &["-o", "json", "members"][..],
            &["members", "-o", "json"][..],
        ),
        (&["explain", "orders"], &["explain", "health", "orders"]),
        (
            &["explain", "web", "orders"],
            &["explain", "call", "web", "orders"],
        ),
    ] {
        let guessed = w.cli(1, guess);
        let expected = w.cli(1, full_form);
        assert_eq!(guessed.status, expected.status, "{guess:?}");
        assert_eq!(output_text(&guessed), output_text(&expected), "{guess:?}");
    }
    for command in [&["explain", "ordres"][..], &["services", "list", "ordres"]] {
        let misspelt = w.cli(1, command);
        assert_eq!(misspelt.status.code(), Some(3));
        assert!(
            output_text(&misspelt).contains("did you mean orders?"),
            "{}",
            output_text(&misspelt)
        );
    }
    assert!(
        output_text(&w.cli(1, &["-o", "yaml", "catalog", "services"])).contains("\norders: []")
    );
    assert!(output_text(&w.cli(1, &["members", "-o", "wide"])).contains(env!("CARGO_PKG_VERSION")));
}

#[test]
fn empty_result_mentions_acl_filtering() {
    let w = acl::denying(1).start();
    let narrow = acl::token(&w.at(1), r#"key_prefix "app/" { policy = "read" }"#);
    w.until("the server to be in the catalog", || {
        output_text(&w.cli(1, &["nodes"]))
            .contains("healthy")
            .then_some(())
    });
    for command in [
        &["catalog", "services"][..],
        &["catalog", "nodes"],
        &["intention", "list"],
        &["services", "list"],
        &["nodes"],
        &["edges", "-cluster"],
        &["proxy", "status", "-cluster"],
    ] {
        let output = w.cli_with(1, "", command);
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && notes.contains("WEFT_HTTP_TOKEN"),
            "{command:?}: {notes}"
        );
        assert!(
            !output_text(&w.cli(1, command)).contains("token"),
            "{command:?}"
        );
    }
    std::fs::write(w.path("admin.token"), w.token()).unwrap();
    let file_as_token = output_text(&w.cli_with(1, "admin.token", &["nodes"]));
    assert!(file_as_token.contains("use -token-file"), "{file_as_token}");
    let as_json = w.cli_with(1, "", &["catalog", "services", "-o", "json"]);
    assert_eq!(
        serde_json::from_slice::<Value>(&as_json.stdout).unwrap(),
        json!({})
    );
    let filtered = output_text(&w.cli_with(1, &narrow.secret, &["catalog", "services"]));
    assert!(filtered.contains("lacks the permission"), "{filtered}");
}
