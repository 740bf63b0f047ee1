//! Runs one scenario against one server and records the outcome of each step.
//!
//! Tracks the scenario's variables and its pending blocking queries.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use weft_harness::http::Reply;

use crate::dns::{self, Question};
use crate::http;
use crate::normal::Names;
use crate::outcome;
use crate::script::{Body, Qualifiers, Request, Source, Step, TestScenario, Until, Verb};
use crate::side::{NODE, Side, hex_of};
use crate::stopwatch::Stopwatch;

/// Timeout for `until` polling. Much longer than the anti-entropy and health check intervals.
pub(crate) const UNTIL_LIMIT: Duration = Duration::from_secs(15);
const UNTIL_PAUSE: Duration = Duration::from_millis(40);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// Length of `{long}` in bytes. Exceeds the limits for check output (4,096) and metadata (512).
const LONG: usize = 5_000;

/// A pending blocking query: the channel that delivers its response and duration, and its `wait` time.
struct Waiting {
    receiver: mpsc::Receiver<(Result<Reply>, Duration)>,
    wait: Option<Duration>,
}

/// The target of a scenario's requests: a real server, or a stub in the harness's own tests.
#[derive(Debug, Clone)]
pub(crate) struct ScenarioTarget {
    pub(crate) http: SocketAddr,
    pub(crate) dns: SocketAddr,
    pub(crate) binary: PathBuf,
    pub(crate) folder: PathBuf,
    pub(crate) names: Names,
    /// Default ACL token for steps that do not set a token. If empty, no token is sent.
    pub(crate) token: String,
}

impl ScenarioTarget {
    pub(crate) fn of(side: &Side) -> Self {
        Self {
            http: side.http(),
            dns: side.dns(),
            binary: side.recipe.binary.clone(),
            folder: side.folder().to_owned(),
            names: side.names.clone(),
            token: side.token.clone(),
        }
    }
}

struct ScenarioRunner<'s> {
    target: ScenarioTarget,
    side: Option<&'s mut Side>,
    variables: BTreeMap<String, String>,
    waiting: VecDeque<Waiting>,
}

/// Runs a scenario and returns the outcome of every step, in order. A step that cannot be executed yields a `failed`
/// outcome, which is also compared.
pub(crate) fn run_scenario(
    target: ScenarioTarget,
    side: Option<&mut Side>,
    scenario: &TestScenario,
) -> Vec<Value> {
    let address = target.http.ip();
    let variables = [
        ("addr", address.to_string()),
        ("hexaddr", hex_of(address)),
        (
            "revaddr",
            address
                .to_string()
                .split('.')
                .rev()
                .collect::<Vec<_>>()
                .join("."),
        ),
        ("node", NODE.to_owned()),
        ("dir", target.folder.display().to_string()),
        ("long", "x".repeat(LONG)),
    ];
    let variables = variables
        .map(|(name, value)| (name.to_owned(), value))
        .into();
    let mut runner = ScenarioRunner {
        target,
        side,
        variables,
        waiting: VecDeque::new(),
    };
    runner
        .target
        .names
        .add(&runner.variables["dir"].clone(), "dir");
    scenario
        .steps
        .iter()
        .map(|step| {
            runner
                .step(step)
                .unwrap_or_else(|error| json!({"failed": format!("{error:#}")}))
        })
        .collect()
}

impl ScenarioRunner<'_> {
    fn step(&mut self, step: &Step) -> Result<Value> {
        let waited = Stopwatch::start();
        loop {
            let (outcome, raw) = self.once(step)?;
            let Some(until) = &step.with.until else {
                return Ok(outcome);
            };
            if is_satisfied(until, &outcome, &raw) {
                return Ok(outcome);
            }
            if waited.elapsed() > UNTIL_LIMIT {
                return Ok(json!({"until": "never held", "last": outcome}));
            }
            std::thread::sleep(UNTIL_PAUSE);
        }
    }

    /// Executes a step once. Returns the document to compare and the raw text that `until` inspects.
    fn once(&mut self, step: &Step) -> Result<(Value, String)> {
        match &step.verb {
            Verb::Http(request) => {
                let answer = self.send(request, &step.with)?;
                self.take(&answer, &step.with)
            }
            Verb::Watch(request) => self.watch(request, &step.with),
            Verb::Join => self.join(&step.with),
            Verb::Dig {
                name,
                kind,
                tcp,
                edns,
            } => {
                self.wait_for_fresh_views();
                let name = self.fill(name);
                let question = Question {
                    name: &name,
                    kind,
                    tcp: *tcp,
                    edns: *edns,
                };
                let outcome = dns::ask(
                    self.target.dns,
                    &question,
                    &self.target.names,
                    step.with.count,
                )?;
                Ok((outcome.clone(), outcome.to_string()))
            }
            Verb::Packet(bytes) => Ok((dns::packet(self.target.dns, bytes)?, String::new())),
            Verb::Cli(args) => self.cli(args, &step.with),
            Verb::File { name, content } => {
                std::fs::write(self.target.folder.join(name), self.fill(content))?;
                Ok((json!("written"), String::new()))
            }
            Verb::Pause(time) => {
                std::thread::sleep(*time);
                Ok((json!("paused"), String::new()))
            }
            Verb::Restart => {
                self.side
                    .as_deref_mut()
                    .context("nothing to restart")?
                    .restart()?;
                Ok((json!("ready again"), String::new()))
            }
            Verb::Reload => {
                self.side
                    .as_deref()
                    .context("nothing to reload")?
                    .reload()?;
                Ok((json!("reloaded"), String::new()))
            }
            Verb::Token(secret) => {
                self.target.token = self.fill(secret);
                Ok((json!("set"), String::new()))
            }
        }
    }

    /// Waits for a client agent's views to catch up. Views lag a few milliseconds behind acknowledged writes, and
    /// scenarios are not intended to test that lag.
    fn wait_for_fresh_views(&self) {
        if !self.target.names.through_client {
            return;
        }
        let headers = vec![("Cache-Control".to_owned(), "must-revalidate".to_owned())];
        let headers = http::with_token(headers, &self.target.token);
        // Ignore errors. If the agent cannot revalidate, the next step's response will show it.
        let _ = http::send(
            self.target.http,
            "GET",
            "/v1/catalog/services?cached",
            &headers,
            None,
            RESPONSE_TIMEOUT,
        );
    }

    fn send(&self, request: &Request, with: &Qualifiers) -> Result<Reply> {
        let target = self.fill(&request.target);
        let body = self.body(&request.body)?;
        if target.contains("cached") {
            self.wait_for_fresh_views();
        }
        // Send `Content-Length: 0` for a PUT or POST without a body, as real clients do.
        let body =
            body.or_else(|| matches!(request.method.as_str(), "PUT" | "POST").then(Vec::new));
        http::send(
            self.target.http,
            &request.method,
            &target,
            &self.headers(with),
            body.as_deref(),
            RESPONSE_TIMEOUT,
        )
    }

    fn headers(&self, with: &Qualifiers) -> Vec<(String, String)> {
        let own = with.headers.iter();
        let own = own.map(|(name, value)| (name.clone(), self.fill(value)));
        http::with_token(own.collect(), &self.target.token)
    }

    fn take(&mut self, answer: &Reply, with: &Qualifiers) -> Result<(Value, String)> {
        for (name, source) in &with.saves {
            let value = self
                .value_at(answer, source)
                .with_context(|| format!("nothing to save as {name}: status {}", answer.status))?;
            self.target.names.add(&value, name);
            self.variables.insert(name.clone(), value);
        }
        let plain = outcome::plain_body(answer);
        if let Some(file) = &with.keep {
            std::fs::write(self.target.folder.join(file), &plain)?;
        }
        let mut document = outcome::of_answer(answer, &self.target.names, with);
        if let Some(saved) = &with.relate {
            document["relation"] = json!(self.relation(answer, saved)?);
        }
        Ok((document, String::from_utf8_lossy(&plain).into_owned()))
    }

    fn relation(&self, answer: &Reply, saved: &str) -> Result<String> {
        let before: u64 = self
            .variables
            .get(saved)
            .with_context(|| format!("no variable {saved}"))?
            .parse()?;
        Ok(
            match outcome::index_of(answer).map(|now| now.cmp(&before)) {
                None => "no index".to_owned(),
                Some(order) => format!("index {order:?} than {saved}"),
            },
        )
    }

    fn value_at(&self, answer: &Reply, source: &Source) -> Option<String> {
        match source {
            Source::Header(name) => answer.header(name).map(str::to_owned),
            Source::Path(path) => {
                let body: Value = serde_json::from_slice(&outcome::plain_body(answer)).ok()?;
                outcome::find(&body, path)
                    .map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_owned))
            }
        }
    }

    fn watch(&mut self, request: &Request, with: &Qualifiers) -> Result<(Value, String)> {
        let target = self.fill(&request.target);
        let wait = target
            .split(['?', '&'])
            .find_map(|part| part.strip_prefix("wait="))
            .and_then(|text| match text.strip_suffix("ms") {
                Some(ms) => ms.parse().ok().map(Duration::from_millis),
                None => text
                    .strip_suffix('s')
                    .and_then(|s| s.parse().ok())
                    .map(Duration::from_secs),
            });
        let address = self.target.http;
        let method = request.method.clone();
        let headers = self.headers(with);
        let body = self.body(&request.body)?;
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let clock = Stopwatch::start();
            let answer = http::send(
                address,
                &method,
                &target,
                &headers,
                body.as_deref(),
                RESPONSE_TIMEOUT,
            );
            // Ignore send errors, because the scenario may have finished without joining this request.
            let _ = sender.send((answer, clock.elapsed()));
        });
        self.waiting.push_back(Waiting { receiver, wait });
        // Give the request time to reach the server and block before the next step changes state.
        std::thread::sleep(Duration::from_millis(150));
        Ok((json!("sent"), String::new()))
    }

    fn join(&mut self, with: &Qualifiers) -> Result<(Value, String)> {
        let waiting = self.waiting.pop_front().context("JOIN without WATCH")?;
        let (answer, took) = waiting
            .receiver
            .recv_timeout(RESPONSE_TIMEOUT)
            .context("the waiting request never ended")?;
        let (mut document, raw) = self.take(&answer?, with)?;
        let woken = waiting.wait.is_none_or(|wait| took < wait.mul_f64(0.9));
        document["woken"] = json!(if woken {
            "before its wait ended"
        } else {
            "when its wait ended"
        });
        Ok((document, raw))
    }

    fn cli(&self, args: &[String], with: &Qualifiers) -> Result<(Value, String)> {
        let args: Vec<String> = args.iter().map(|word| self.fill(word)).collect();
        let token = Some(&self.target.token).filter(|token| !token.is_empty());
        let output = Command::new(&self.target.binary)
            .args(&args)
            .env_clear()
            .env("CONSUL_HTTP_ADDR", self.target.http.to_string())
            .envs(token.map(|token| ("CONSUL_HTTP_TOKEN", token)))
            .current_dir(&self.target.folder)
            .stdin(Stdio::null())
            .output()
            .with_context(|| format!("run {}", self.target.binary.display()))?;
        let document = json!({
            "exit": output.status.code(),
            "stdout": outcome::of_output(&output.stdout, &self.target.names, with),
            "stderr": outcome::of_output(&output.stderr, &self.target.names, with),
        });
        Ok((
            document,
            String::from_utf8_lossy(&output.stdout).into_owned(),
        ))
    }

    fn body(&self, body: &Body) -> Result<Option<Vec<u8>>> {
        Ok(match body {
            Body::None => None,
            Body::Text(text) => Some(self.fill(text).into_bytes()),
            Body::Repeat(unit, times) => Some(unit.to_string().repeat(*times).into_bytes()),
            Body::Hex(bytes) => Some(bytes.clone()),
            Body::File(name) => Some(read(&self.target.folder, name)?),
            Body::Many(times, op) => {
                let ops: Vec<String> = (0..*times)
                    .map(|n| op.replace('#', &n.to_string()))
                    .collect();
                Some(format!("[{}]", self.fill(&ops.join(","))).into_bytes())
            }
        })
    }

    fn fill(&self, text: &str) -> String {
        let mut out = text.to_owned();
        for (name, value) in &self.variables {
            out = out.replace(&format!("{{{name}}}"), value);
        }
        out
    }
}

fn read(folder: &Path, name: &str) -> Result<Vec<u8>> {
    if name.contains("..") {
        bail!("{name}: only files of the story's folder");
    }
    std::fs::read(folder.join(name)).with_context(|| format!("read {name}"))
}

fn is_satisfied(until: &Until, outcome: &Value, raw: &str) -> bool {
    match until {
        Until::Status(status) => outcome["status"] == *status,
        Until::Contains(text) => raw.contains(text.as_str()),
        Until::Lacks(text) => !raw.contains(text.as_str()),
        Until::Items(count) => outcome["body"].as_array().map(Vec::len) == Some(*count),
    }
}
