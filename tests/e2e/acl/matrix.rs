//! Every route, and every call of an agent to a server: without a token, with a wrong one, with a narrow one, and with
//! the right one.
//!
//! A new route or call without a sample fails these tests.

mod agent_calls;
mod samples;
mod stage;

use std::collections::BTreeSet;

use samples::{SAMPLES, Sample, Without};
use stage::Stage;
use weft_http::RequiredPermission;

/// No token has this secret.
const UNKNOWN: &str = "11111111-2222-4333-8444-555555555555";

/// Who sends a request.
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
        // These are checked before anything is read, so nothing can be left out instead.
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
fn a_route_refuses_or_omits_what_a_token_has_no_right_to() {
    let stage = Stage::open();
    let problems: Vec<String> = SAMPLES.iter().flat_map(|one| run(&stage, one)).collect();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

/// Sends the sample as every caller. Returns what was not as it should be.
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
    // These responses never end.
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
    // A transaction refuses its operations one by one.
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
