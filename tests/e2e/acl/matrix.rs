//! Tests every HTTP route and every agent-to-server RPC with no token, an unknown token, a token with too few
//! permissions, and an authorized token.
//!
//! These tests fail if a route or RPC is added without a sample request.

mod agent_calls;
mod samples;
mod stage;

use std::collections::BTreeSet;

use samples::{SAMPLES, Sample, Without};
use stage::Stage;
use weft_http::RequiredPermission;

/// A secret that does not belong to any token.
const UNKNOWN: &str = "11111111-2222-4333-8444-555555555555";

/// The kind of token that a request is sent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    WithoutToken,
    WithUnknownToken,
    WithNarrowToken,
    WithRight,
}

/// Status and body of a response.
type Response = (u16, String);

#[test]
fn every_route_has_a_sample() {
    let sampled: BTreeSet<_> = SAMPLES.iter().map(|one| (one.route, one.method)).collect();
    assert_eq!(sampled.len(), SAMPLES.len(), "a route has two samples");
    let routes: BTreeSet<_> = weft_http::routes()
        .map(|route| (route.path, route.method.as_str()))
        .collect();
    let missing: Vec<_> = routes.difference(&sampled).collect();
    let gone: Vec<_> = sampled.difference(&routes).collect();
    assert!(missing.is_empty(), "add these to samples.rs: {missing:?}");
    assert!(gone.is_empty(), "there are no such routes: {gone:?}");
    for route in weft_http::routes() {
        let sample = SAMPLES
            .iter()
            .find(|one| (one.route, one.method) == (route.path, route.method.as_str()));
        let without = sample.unwrap().without;
        // These permissions are checked before any data is read, so the request must be denied rather than filtered.
        let is_refused = matches!(
            route.permission,
            RequiredPermission::Fixed(..)
                | RequiredPermission::PathName(..)
                | RequiredPermission::ThisNode(..)
        );
        assert!(!is_refused || without == Without::Refusal, "{route:?}");
    }
}

#[test]
fn every_route_denies_or_filters_unauthorized_requests() {
    let stage = Stage::open();
    let problems: Vec<String> = SAMPLES.iter().flat_map(|one| run(&stage, one)).collect();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

/// Sends the sample request as each kind of caller. Returns a description of every unexpected response.
fn run(stage: &Stage, sample: &Sample) -> Vec<String> {
    let placeholders = stage.placeholders(sample);
    let fill = |text: &str| {
        let given = placeholders.iter();
        given.fold(text.to_owned(), |text, (name, value)| {
            text.replace(name, value)
        })
    };
    let path = format!("{}{}", sample.route, fill(sample.tail));
    let body = fill(sample.body);
    let omitted = match sample.without {
        Without::Omission(text) => fill(text),
        _ => String::new(),
    };
    let callers = [
        (Caller::WithoutToken, String::new()),
        (Caller::WithUnknownToken, UNKNOWN.to_owned()),
        (Caller::WithNarrowToken, stage.narrow_token(sample)),
        (Caller::WithRight, stage.right_token(sample)),
    ];
    let responses: Vec<(Caller, Response)> = callers
        .iter()
        .map(|(caller, token)| (*caller, send(stage, sample.method, &path, &body, token)))
        .collect();
    let mut problems: Vec<String> = responses
        .iter()
        .filter_map(|(caller, response)| {
            let why = problem(sample.without, *caller, response, &omitted)?;
            let (status, text) = response;
            let text: String = text.chars().take(200).collect();
            Some(format!(
                "{} {path} {caller:?}: {why}: {status} {text}",
                sample.method
            ))
        })
        .collect();
    let first = responses[0].1.0;
    if sample.without == Without::Everything
        && responses.iter().any(|(_, (status, _))| *status != first)
    {
        problems.push(format!(
            "{} {path} is not the same for everybody",
            sample.method
        ));
    }
    problems
}

fn send(stage: &Stage, method: &str, path: &str, body: &str, token: &str) -> Response {
    let api = stage.api.with_token(token);
    // These routes stream indefinitely, so read only the status.
    let is_endless = path.ends_with("/monitor") || path.contains("/ui/events?");
    if is_endless {
        return (api.status_of(method, path).unwrap(), String::new());
    }
    let reply = api.request(method, path, body.as_bytes());
    let reply = reply.unwrap_or_else(|cause| panic!("{method} {path}: {cause}"));
    (reply.status, reply.text())
}

fn problem(
    without: Without,
    caller: Caller,
    response: &Response,
    omitted: &str,
) -> Option<&'static str> {
    let (status, text) = response;
    // A transaction reports denied operations individually, with status 409.
    let refused =
        matches!(status, 401 | 403) || (*status == 409 && text.contains("Permission denied"));
    let has_right = match without {
        Without::Everything => return None,
        Without::OwnToken => matches!(caller, Caller::WithNarrowToken | Caller::WithRight),
        Without::UnknownToken => caller != Caller::WithUnknownToken,
        Without::Refusal | Without::Omission(_) => caller == Caller::WithRight,
    };
    let shown = text.contains(omitted);
    match without {
        _ if has_right && refused => Some("refused"),
        Without::Omission(_) if has_right => (!shown).then_some("incomplete"),
        Without::Omission(_) => (!refused && shown).then_some("shows too much"),
        _ if has_right => None,
        _ => (!refused).then_some("allowed"),
    }
}
