//! Tests that command input either takes effect or is reported, and that control characters in names are escaped in the
//! output.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Output;

use serde_json::json;
use weft_harness::{World, output_text};

#[track_caller]
fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}", output_text(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn failed(output: &Output) -> String {
    assert!(!output.status.success(), "{}", output_text(output));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn kv_import_is_all_or_nothing() {
    let w = World::dev()
        .with("-hcl=limits { kv_max_value_size = 100 }")
        .start();
    let import = |last: serde_json::Value| {
        let file = json!([{"key": "first", "value": "b25l\nIHR3bw==\n"}, last]);
        w.cli(1, &["kv", "import", &file.to_string()])
    };
    for (last, expected) in [
        (
            json!({"key": "large", "value": "AAAA".repeat(50)}),
            "150 bytes to large",
        ),
        (json!({"key": "a/../b", "value": ""}), "a/../b"),
        (
            json!({"key": "é".repeat(20_000), "value": ""}),
            "Nothing was imported",
        ),
    ] {
        let error = failed(&import(last));
        assert!(error.contains(expected) && error.len() < 500, "{error}");
        assert_eq!(succeeded(&w.cli(1, &["kv", "export"])), "[]\n");
    }
    let imported = import(json!({"key": "last", "value": "", "flag": 1}));
    assert_eq!(succeeded(&imported), "Imported: first\nImported: last\n");
    assert!(output_text(&imported).contains("did you mean \"flags\"?"));
    assert_eq!(w.at(1).kv_get("first", "").as_deref(), Some("one two"));
}

#[test]
fn kv_put_rejects_flag_in_value_position() {
    let w = World::dev().start();
    succeeded(&w.cli(1, &["kv", "put", "--", "mode", "-stale"]));
    let error = failed(&w.cli(1, &["kv", "put", "mode", "-stale"]));
    assert!(error.contains("the flag -stale"), "{error}");
    assert_eq!(w.at(1).kv_get("mode", "").as_deref(), Some("-stale"));
}

#[test]
fn listings_escape_control_characters_but_kv_output_is_verbatim() {
    let w = World::dev().start();
    let odd = "a\nforged\u{9b}\u{202e}";
    w.at(1)
        .put(
            "/v1/agent/service/register",
            json!({"Name": "web", "ID": odd}).to_string(),
        )
        .unwrap()
        .ok();
    succeeded(&w.cli(1, &["maint", "-enable", "-reason", odd]));
    for command in ["maint", "changes"] {
        let shown = w.until("the name to be listed", || {
            Some(succeeded(&w.cli(1, &[command]))).filter(|shown| shown.contains("forged"))
        });
        assert!(shown.contains("a\\nforged\\u009b\\u202e"), "{shown}");
        assert!(!shown.contains("\nforged"), "{shown}");
    }
    succeeded(&w.cli(1, &["kv", "put", "k\u{202e}", odd]));
    assert_eq!(
        succeeded(&w.cli(1, &["kv", "get", "k\u{202e}"])),
        format!("{odd}\n")
    );
    assert_eq!(succeeded(&w.cli(1, &["kv", "get", "-keys"])), "k\u{202e}\n");
    assert!(succeeded(&w.cli(1, &["kv", "export"])).contains("k\u{202e}"));
}

#[test]
fn cli_preserves_address_path_prefix_and_prints_warnings() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!(
        "-http-addr=http://{}/staging/",
        listener.local_addr().unwrap()
    );
    let reverse_proxy = std::thread::spawn(move || {
        // The command reads the key before it deletes the key.
        [(); 2].map(|()| {
            let (stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let mut head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let response =
                "HTTP/1.1 200 OK\r\nX-Weft-Warnings: mind this\r\nContent-Length: 4\r\n\r\ntrue";
            (&stream).write_all(response.as_bytes()).unwrap();
            head.remove(0)
        })
    });
    let mut command = std::process::Command::new(weft_harness::weft());
    let output = command
        .env_clear()
        .args(["kv", "delete", &address, "a"])
        .output()
        .unwrap();
    succeeded(&output);
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "warning: mind this\n"
    );
    assert_eq!(
        reverse_proxy.join().unwrap(),
        [
            "GET /staging/v1/kv/a HTTP/1.1",
            "DELETE /staging/v1/kv/a HTTP/1.1"
        ]
    );
}

#[test]
fn wrong_path_prefix_in_address_is_reported_as_error() {
    let w = World::dev().start();
    let address = format!("-http-addr=http://{}:8500/v1", w.address(1));
    let error = failed(&w.cli(1, &["kv", "export", &address]));
    assert!(error.contains("the path in the agent's address"), "{error}");
}
