//! Tests the input validation of `weft setup`, using dry runs only. Actual service installation is tested on simulated
//! machines by `tests/vm-cluster.sh`.

use std::path::Path;
use std::process::Command;

use weft_harness::{output_text, weft};

/// Runs weft in `directory`, with a `PATH` that hides systemd even if it is installed.
fn run(directory: &Path, line: &str) -> (Option<i32>, String) {
    let output = Command::new(weft())
        .args(line.split(' '))
        .current_dir(directory)
        .env("PATH", directory)
        .output()
        .unwrap();
    (output.status.code(), output_text(&output))
}

#[test]
fn setup_without_systemd_suggests_agent_command() {
    let directory = tempfile::tempdir().unwrap();
    let (_, printed) = run(directory.path(), "init -server=s1=127.0.0.1");
    assert!(
        printed.contains("\nNext: weft agent -config-dir="),
        "{printed}"
    );
    assert!(printed.contains("service: weft setup "), "{printed}");

    let (code, printed) = run(directory.path(), "setup -dry-run weft.d");
    assert_eq!(code, Some(78), "{printed}");
    assert!(printed.contains("requires systemd"), "{printed}");
    assert!(
        printed.contains("run `weft agent -config-dir="),
        "{printed}"
    );
}

#[test]
fn setup_rejects_invalid_input() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("cut.token"), "weft-join-1.AAAA").unwrap();
    let cases = [
        ("missing", 78, "cannot read missing"),
        (".", 78, "it has no weft.hcl"),
        ("cut.token", 78, "-join-token-file=FILE"),
        ("-join-token-file=cut.token", 78, "or it is incomplete"),
        (
            "-join-token-file=-",
            78,
            "standard input contains no join token",
        ),
        ("-o json -join-token-file=missing", 78, r#""code":"config""#),
        ("-join-token-file=cut.token .", 2, "cannot be used with"),
    ];
    for (arguments, expected_code, expected_text) in cases {
        let (code, printed) = run(directory.path(), &format!("setup -dry-run {arguments}"));
        assert_eq!(code, Some(expected_code), "{arguments}: {printed}");
        assert!(printed.contains(expected_text), "{arguments}: {printed}");
    }
}
