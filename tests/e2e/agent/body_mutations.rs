//! Checks that no part of a request body is silently ignored.
//!
//! Takes a valid sample of every JSON body and applies one mutation at a time to every key. The response must mention
//! that key in an error or a warning. A different result is not sufficient, because silently dropping a misspelt key
//! also changes the result.

mod mutation;
mod samples;

use std::cell::Cell;
use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_harness::http::Reply;
use weft_harness::issuer::TokenIssuer;
use weft_harness::{Api, World};

use mutation::{MutatedBody, Mutation, mutations};
use samples::{BodySample, RECORDS, SAMPLES, WITHOUT_JSON_BODY};

const CLIENT: usize = 11;

#[test]
fn every_route_with_json_body_has_sample() {
    let writes = weft_http::routes().filter(|route| route.method != "GET");
    let routes: BTreeSet<_> = writes
        .map(|route| format!("{} {}", route.method, route.path))
        .collect();
    let sampled = SAMPLES.iter().map(|sample| sample.route);
    let listed: BTreeSet<_> = sampled
        .chain(WITHOUT_JSON_BODY.iter().copied())
        .map(str::to_owned)
        .collect();
    let differences: Vec<_> = routes.symmetric_difference(&listed).collect();
    assert_eq!(differences, [""; 0], "update samples.rs for these routes");
}

#[test]
fn every_body_mutation_produces_error_or_warning() {
    let cluster = SampleCluster::start();
    let problems: Vec<_> = SAMPLES.iter().flat_map(|one| cluster.test(one)).collect();
    println!("sent {} requests", cluster.requests.get());
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn unknown_field_is_logged_once_and_counted_each_time() {
    let w = World::dev().start();
    let check = json!({"Name": "alive", "TTL": "10m", "ServceID": "web"}).to_string();
    let warning = r#"unknown field "ServceID" has no effect; did you mean "ServiceID"?"#;
    for _ in 0..3 {
        let reply = w.at(1).put("/v1/agent/check/register", &check);
        assert_eq!(warnings(&reply.unwrap().ok()), [warning]);
    }
    let metric = r#"weft_http_body_warnings_total{method="PUT",route="/v1/agent/check/register",reason="http.field.unknown"}"#;
    assert_eq!(w.at(1).metric(metric), Some(3.0));
    // Trigger a different warning as an end marker. Log lines are written in order, so all warnings about the check
    // precede it.
    w.at(1)
        .put("/v1/session/create", r#"{"Colour":1}"#)
        .unwrap();
    let log = w.until("the last warning to be logged", || {
        Some(w.log(1)).filter(|log| log.contains("Colour"))
    });
    assert_eq!(log.matches("ServceID").count(), 1, "{log}");
}

/// A server and a client agent. All requests go to the client agent, so most warnings have to survive forwarding.
struct SampleCluster {
    _world: World,
    api: Api,
    /// The values of the placeholders in samples.
    placeholders: Vec<(String, String)>,
    requests: Cell<u32>,
}

impl SampleCluster {
    fn start() -> Self {
        let world = World::servers(1).clients(1).start();
        let issuer = TokenIssuer::start();
        let claims = json!({"sub": "ci", "iat": 1_767_225_600_u64, "exp": 4_922_899_200_u64});
        let placeholders = [
            ("<address>", world.address(CLIENT)),
            ("<node>", world.node(CLIENT)),
            ("<bearer-token>", issuer.sign(&claims)),
            ("<public-key>", issuer.public_key().replace('\n', "\\n")),
        ];
        let mut cluster = Self {
            api: world.at(CLIENT),
            _world: world,
            placeholders: placeholders
                .map(|(name, value)| (name.to_owned(), value))
                .into(),
            requests: Cell::new(0),
        };
        for (placeholder, request, body) in RECORDS {
            let reply = cluster.send(request, body).ok();
            let record: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
            if let Some(id) = record["ID"].as_str().or(record["AccessorID"].as_str())
                && !placeholder.is_empty()
            {
                let placeholder = ((*placeholder).to_owned(), id.to_owned());
                cluster.placeholders.push(placeholder);
            }
        }
        cluster
    }

    /// Sends a sample and all its mutations. Returns a description of each unexpected response.
    fn test(&self, sample: &BodySample) -> Vec<String> {
        let request = format!("{}{}", sample.route, sample.tail);
        let original = self.send(&request, sample.body);
        if original
            .header("x-weft-reason")
            .filter(|_| original.status != 200)
            != sample.refusal
            || !warnings(&original).is_empty()
        {
            return vec![format!("{request}: unmutated: {}", summary(&original))];
        }
        let body = serde_json::from_str(sample.body).unwrap();
        let problems = mutations(&body).into_iter().filter_map(|mutated| {
            let reply = self.send(&request, &mutated.text);
            let MutatedBody { mutation, path, .. } = &mutated;
            (!is_reported(&mutated, &reply, &original))
                .then(|| format!("{request}: {mutation:?} at {path}: {}", summary(&reply)))
        });
        problems.collect()
    }

    fn send(&self, request: &str, body: &str) -> Reply {
        let number = self.requests.replace(self.requests.get() + 1).to_string();
        let fill = |text: &str| {
            let known = self.placeholders.iter();
            known.fold(text.replace("<n>", &number), |text, (name, value)| {
                text.replace(name, value)
            })
        };
        let (method, target) = request.split_once(' ').unwrap();
        let reply = self
            .api
            .request(method, &fill(target), fill(body).as_bytes());
        reply.unwrap_or_else(|cause| panic!("{request}: {cause}"))
    }
}

fn is_reported(mutated: &MutatedBody, reply: &Reply, original: &Reply) -> bool {
    let key = &mutated.key.to_ascii_lowercase();
    let names_key = |text: &str| text.to_ascii_lowercase().contains(key);
    let has_warning = warnings(reply).into_iter().any(names_key);
    let has_error = reply.status >= 400 && reply.body != original.body && names_key(&reply.text());
    match mutated.mutation {
        Mutation::Repeated => has_warning && reply.status == original.status,
        Mutation::SpelledTwice | Mutation::Misspelt | Mutation::WrongType => {
            has_warning || has_error
        }
    }
}

fn warnings(reply: &Reply) -> Vec<&str> {
    let headers = reply.headers.iter();
    let named = headers.filter(|(name, _)| name.eq_ignore_ascii_case("x-weft-warnings"));
    named.map(|(_, value)| value.as_str()).collect()
}

fn summary(reply: &Reply) -> String {
    let reason = reply.header("x-weft-reason").unwrap_or_default();
    let text: String = reply.text().chars().take(160).collect();
    format!("{} {reason} {text:?} {:?}", reply.status, warnings(reply))
}
