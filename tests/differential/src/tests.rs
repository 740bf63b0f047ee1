//! Self-tests that run the harness against two stub servers, one of which returns an altered response. Every kind of
//! alteration must be detected, or the comparison with weft would be meaningless.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;

use serde_json::Value;

use crate::cli::compare_outcomes;
use crate::differences::{self, Difference};
use crate::normal::Names;
use crate::report::{Counts, Report};
use crate::runner::{ScenarioTarget, run_scenario};
use crate::script;

const BASELINE_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nVary: Accept-Encoding\r\nX-Consul-Index: 12\r\n\
    X-Consul-Knownleader: true\r\nX-Consul-Lastcontact: 0\r\nContent-Length: LEN\r\n\r\n\
    [{\"Node\":\"s1\",\"ID\":\"0f0c1111-2222-3333-4444-555566667777\",\"Tags\":[\"a\",\"b\"],\"CreateIndex\":9,\"ModifyIndex\":12}]";

/// Starts a stub server that sends `answer` on every connection until the test exits. `LEN` is replaced with the body
/// length.
fn start_stub_server(answer: &str) -> SocketAddr {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let answer = format!(
        "{}\r\n\r\n{body}",
        head.replace("LEN", &body.len().to_string())
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            serve(stream, &answer);
        }
    });
    address
}

fn serve(mut stream: TcpStream, answer: &str) {
    let mut request = Vec::new();
    let mut piece = [0; 1024];
    while !request.windows(4).any(|w| w == b"\r\n\r\n") {
        match stream.read(&mut piece) {
            Ok(0) | Err(_) => return,
            Ok(length) => request.extend_from_slice(&piece[..length]),
        }
    }
    let _ = stream.write_all(answer.as_bytes());
}

fn outcomes(address: SocketAddr, scenario: &str) -> Vec<Value> {
    let family = script::parse("t", scenario).unwrap();
    let target = ScenarioTarget {
        http: address,
        dns: address,
        binary: PathBuf::from("false"),
        folder: std::env::temp_dir(),
        names: Names::default(),
        token: String::new(),
    };
    run_scenario(target, None, &family.scenarios[0])
}

/// Returns the mismatching paths when the second server responds with `altered`.
fn flagged(altered: &str, known: &mut [Difference]) -> Vec<String> {
    const SCENARIO: &str = "== s\nGET /v1/x";
    let sides = [
        outcomes(start_stub_server(BASELINE_RESPONSE), SCENARIO),
        outcomes(start_stub_server(altered), SCENARIO),
    ];
    let family = script::parse("t", SCENARIO).unwrap();
    let mut report = Report::default();
    compare_outcomes(
        &family,
        &family.scenarios[0],
        &sides,
        known,
        &mut Counts::default(),
        &mut report,
    );
    report
        .mismatches
        .iter()
        .flat_map(|m| m.deltas.iter().map(|d| d.path.clone()))
        .collect()
}

#[test]
fn values_that_may_differ_are_not_flagged() {
    for (original, other) in [
        (
            "0f0c1111-2222-3333-4444-555566667777",
            "aaaa1111-2222-3333-4444-555566667777",
        ),
        ("X-Consul-Index: 12", "X-Consul-Index: 13"),
        ("X-Consul-Lastcontact: 0", "X-Consul-Lastcontact: 4"),
        (
            "\"CreateIndex\":9,\"ModifyIndex\":12",
            "\"CreateIndex\":3,\"ModifyIndex\":7",
        ),
        ("\"Node\":\"s1\",", ""),
    ] {
        let altered = BASELINE_RESPONSE.replace(original, other);
        assert_ne!(altered, BASELINE_RESPONSE, "{original}");
        let found = flagged(&altered, &mut []);
        // The last case is a real difference, which verifies that this test can detect a mismatch.
        assert_eq!(found.is_empty(), !other.is_empty(), "{other}: {found:?}");
    }
}

#[test]
fn every_altered_response_is_flagged() {
    for (original, altered, place) in [
        ("200 OK", "404 Not Found", "status"),
        (
            "application/json",
            "application/json; charset=utf-8",
            "headers.Content-Type",
        ),
        (
            "X-Consul-Knownleader: true",
            "X-Consul-Knownleader: false",
            "headers.X-Consul-Knownleader",
        ),
        (
            "X-Consul-Knownleader",
            "X-Consul-KnownLeader",
            "headers.X-Consul-Knownleader",
        ),
        (
            "X-Consul-Lastcontact: 0\r\n",
            "",
            "headers.X-Consul-Lastcontact",
        ),
        ("X-Consul-Index: 12\r\n", "", "headers.X-Consul-Index"),
        ("X-Consul-Index: 12", "X-Consul-Index: 11", "index"),
        (
            "\"CreateIndex\":9",
            "\"CreateIndex\":12",
            "body.0.ModifyIndex",
        ),
        ("\"Node\":\"s1\"", "\"Node\":\"s2\"", "body.0.Node"),
        ("\"Node\":\"s1\"", "\"node\":\"s1\"", "body.0.Node"),
        ("[\"a\",\"b\"]", "[\"b\",\"a\"]", "body.0.Tags.0"),
        ("[\"a\",\"b\"]", "null", "body.0.Tags"),
        ("[\"a\",\"b\"]", "[]", "body.0.Tags.0"),
        ("\"Tags\":", "\"Tags\": ", "form"),
        (
            "\"ModifyIndex\":12",
            "\"ModifyIndex\":\"12\"",
            "body.0.ModifyIndex",
        ),
        ("\"Node\"", "\"Extra\":0,\"Node\"", "body.0.Extra"),
        ("0f0c1111-2222-3333-4444-555566667777", "", "body.0.ID"),
    ] {
        let answer = BASELINE_RESPONSE.replace(original, altered);
        assert_ne!(answer, BASELINE_RESPONSE, "{original}");
        let found = flagged(&answer, &mut []);
        assert!(
            found.iter().any(|path| path == place),
            "{original} → {altered}: {found:?}"
        );
    }
}

#[test]
fn known_difference_suppresses_only_matching_value() {
    let list = "[other-node]\nstep: GET /v1/x\nat: body.*.Node\nweft: \"s2\"\nreason: a test\n";
    let mut known = differences::parse(list).unwrap();
    assert!(flagged(&BASELINE_RESPONSE.replace("\"s1\"", "\"s2\""), &mut known).is_empty());
    assert_eq!(known[0].used, 1);
    assert_eq!(
        flagged(&BASELINE_RESPONSE.replace("\"s1\"", "\"s3\""), &mut known),
        ["body.0.Node"]
    );
}

#[test]
fn saved_id_is_replaced_with_variable_name() {
    let scenario = "== s\nGET /v1/x\n  save id .0.ID\nGET /v1/{id}";
    let outcome = outcomes(start_stub_server(BASELINE_RESPONSE), scenario);
    assert_eq!(outcome[1]["body"][0]["ID"], "{id}");
}

#[test]
fn failure_on_both_sides_counts_as_mismatch() {
    let scenario = "== s\nGET /v1/x";
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let unused = listener.local_addr().unwrap();
    drop(listener);
    let sides = [outcomes(unused, scenario), outcomes(unused, scenario)];
    let family = script::parse("t", scenario).unwrap();
    let mut report = Report::default();
    compare_outcomes(
        &family,
        &family.scenarios[0],
        &sides,
        &mut [],
        &mut Counts::default(),
        &mut report,
    );
    assert_eq!(
        report.mismatches.len(),
        1,
        "two failures alike prove nothing"
    );
}

#[test]
fn run_with_too_few_cases_is_not_clean() {
    let mut report = Report::default();
    assert!(report.is_clean());
    report.too_few = report.shortfall();
    assert!(!report.is_clean());
    assert!(report.to_text().contains("✗ too few: 0 distinct requests"));
}
