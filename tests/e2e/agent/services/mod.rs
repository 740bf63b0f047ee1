//! Tests of in-place updates, tag checks, and HTTP checks with conditions.

mod check_conditions;
mod updates;

use serde_json::Value;
use weft_harness::{World, output_text};

const CLIENT: usize = 11;

/// Runs a command on the client agent with `token`. Returns its exit code and everything that it printed.
fn run(w: &World, token: &str, command: &str) -> (Option<i32>, String) {
    let arguments: Vec<_> = command.split(' ').collect();
    let output = w.cli_with(CLIENT, token, &arguments);
    (output.status.code(), output_text(&output))
}

/// Like [`run`], for a command that must succeed.
#[track_caller]
fn succeed(w: &World, token: &str, command: &str) -> String {
    let (code, printed) = run(w, token, command);
    assert_eq!(code, Some(0), "{command}: {printed}");
    printed
}

/// Waits until the first instance at `/v1/health/PATH` on the server has the value `expected` at `pointer`.
fn wait_in_catalog(w: &World, path: &str, pointer: &str, expected: &Value) {
    w.until(&format!("{pointer} of {path} to be {expected}"), || {
        let rows = w.at(1).try_json(&format!("/v1/health/{path}"))?;
        (rows[0].pointer(pointer)? == expected).then_some(())
    });
}
