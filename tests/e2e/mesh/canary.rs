//! Tests canary rollouts: a new version receives more traffic while it is healthy, and is rolled back once it fails.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::mesh::{intend, proxy, register};
use weft_harness::{Api, World, output_text};

/// Canary flags for short steps with few requests. The latency limit is very high, because latency is unreliable on a
/// busy machine.
const SETTINGS: [&str; 4] = [
    "-every=1s",
    "-min-requests=20",
    "-max-errors=20%",
    "-max-latency=30s",
];

/// An application that responds to each request with its version, or with an error.
struct Version {
    address: SocketAddr,
    fails: Arc<AtomicBool>,
}

impl Version {
    fn start(name: &'static str, host: &str) -> Self {
        let listener = TcpListener::bind(format!("{host}:9000")).unwrap();
        let address = listener.local_addr().unwrap();
        let fails = Arc::new(AtomicBool::new(false));
        let is_failing = Arc::clone(&fails);
        let count = Arc::new(AtomicUsize::new(0));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let is_failing = Arc::clone(&is_failing);
                let count = Arc::clone(&count);
                thread::spawn(move || answer(name, stream, &is_failing, &count));
            }
        });
        Self { address, fails }
    }
}

/// Serves bodyless requests on one connection. While `is_failing` is set, only every second request fails, because
/// consecutive errors would make callers eject the instance.
fn answer(name: &str, mut stream: TcpStream, is_failing: &AtomicBool, count: &AtomicUsize) {
    let lines = BufReader::new(stream.try_clone().unwrap()).lines();
    for line in lines.map_while(Result::ok) {
        if !line.is_empty() {
            continue;
        }
        let is_second = count.fetch_add(1, Ordering::SeqCst) % 2 == 1;
        let status = if is_second && is_failing.load(Ordering::SeqCst) {
            "500 Internal Server Error"
        } else {
            "200 OK"
        };
        let length = name.len();
        let reply = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{name}");
        if stream.write_all(reply.as_bytes()).is_err() {
            return;
        }
    }
}

/// A fixture in which `web` continuously calls two versions of `shop`.
struct Shop {
    upstream: Api,
    second: Version,
    closed: Arc<AtomicBool>,
}

impl Shop {
    fn open(w: &World) -> Self {
        let first = w.at(11);
        let second = w.at(12);
        let entry = json!({"Kind": "service-defaults", "Name": "shop", "Protocol": "http"});
        first.put("/v1/config", entry.to_string()).unwrap().ok();
        intend(&first, "web", "shop", "allow");
        let [old, new] =
            [(11, "v1"), (12, "v2")].map(|(n, name)| Version::start(name, &w.address(n)));
        for (agent, version, name) in [(&first, &old, "v1"), (&second, &new, "v2")] {
            let mut sidecar = proxy("shop", 21_000, version.address, &[]);
            sidecar["Meta"] = json!({ "version": name });
            register(agent, version.address, &sidecar);
        }
        let local = format!("{}:9191", w.address(11));
        let unused = format!("{}:8080", w.address(11)).parse().unwrap();
        let web = proxy("web", 21_001, unused, &[("shop", &local)]);
        register(&first, unused, &web);
        let shop = Self {
            upstream: Api::new(&local),
            second: new,
            closed: Arc::default(),
        };
        w.until("both versions to answer", || {
            let answers = [(); 10].map(|()| shop.ask().unwrap_or_default());
            ["v1", "v2"]
                .iter()
                .all(|name| answers.iter().any(|answer| answer == name))
                .then_some(())
        });
        let upstream = shop.upstream.clone();
        let closed = Arc::clone(&shop.closed);
        thread::spawn(move || {
            while !closed.load(Ordering::SeqCst) {
                drop(upstream.get("/"));
                thread::sleep(Duration::from_millis(10));
            }
        });
        shop
    }

    /// Sends a request and returns the version that served it, or `None` on error.
    fn ask(&self) -> Option<String> {
        let answer = self.upstream.get("/").ok()?;
        (answer.status == 200).then(|| answer.text())
    }

    /// Waits until all requests are served by the version `name`.
    fn wait_for_only(&self, w: &World, name: &str) {
        w.until(&format!("only {name} to answer"), || {
            let answers = [(); 20].map(|()| self.ask());
            answers
                .iter()
                .all(|answer| answer.as_deref() == Some(name))
                .then_some(())
        });
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::SeqCst);
    }
}

fn start(w: &World, steps: &str) {
    let steps = format!("-steps={steps}");
    let arguments = ["canary", "start", "-to=v2", &steps];
    let arguments = [&arguments[..], &SETTINGS, &["shop"]].concat();
    // Retry, because a canary is accepted only once all servers have advertised support for canaries and the previous
    // canary has finished.
    w.until("the canary to start", || {
        let output = w.cli(11, &arguments);
        let text = output_text(&output);
        let early = ["older version", "no instance", "is already running"];
        let is_early = early.iter().any(|expected| text.contains(expected));
        assert!(output.status.success() || is_early, "{text}");
        output.status.success().then_some(())
    });
}

/// Waits until the canary's status satisfies `predicate`, and returns that status.
fn wait_for(w: &World, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    w.until(what, || {
        let answer = w.at(12).get("/v1/canary/status/shop").ok()?;
        let canary = (answer.status == 200).then(|| answer.json())?;
        predicate(&canary).then_some(canary)
    })
}

#[test]
fn healthy_canary_completes_despite_leader_failure() {
    let mut w = World::servers(3).clients(2).start();
    let shop = Shop::open(&w);
    start(&w, "50,100");
    let canary = wait_for(&w, "half of the requests to go to v2", |canary| {
        canary["Since"] != ""
    });
    assert_eq!(canary["Share"], 50, "{canary}");
    w.kill(w.leader());
    wait_for(&w, "the next step", |canary| canary["Step"] == 2);
    let canary = wait_for(&w, "the end", |canary| canary["State"] != "running");
    assert_eq!(canary["State"], "completed", "{canary}");
    let checks = canary["Checks"].as_array().unwrap();
    let requests = checks.iter().map(|check| &check["New"]["Requests"]);
    let requests: Vec<u64> = requests.map(|count| count.as_u64().unwrap()).collect();
    assert!(
        requests.len() == 2 && requests.iter().all(|count| *count >= 20),
        "{canary}"
    );
    shop.wait_for_only(&w, "v2");
}

#[test]
fn failing_canary_is_rolled_back_and_completes_after_fix() {
    let w = World::servers(1).clients(2).start();
    let shop = Shop::open(&w);
    let unknown = w.cli(11, &["canary", "start", "-to=v9", "shop"]);
    assert!(!unknown.status.success(), "{}", output_text(&unknown));

    start(&w, "50,100");
    wait_for(&w, "v2 to answer requests", |canary| {
        canary["Current"]["New"]["Requests"].as_u64() > Some(0) || canary["Step"] == 2
    });
    shop.second.fails.store(true, Ordering::SeqCst);
    let canary = wait_for(&w, "the end", |canary| canary["State"] != "running");
    assert_eq!(canary["Reason"], "canary.errors", "{canary}");
    shop.wait_for_only(&w, "v1");
    let status = w.cli(11, &["canary", "status", "-watch", "shop"]);
    let text = output_text(&status);
    assert_eq!(status.status.code(), Some(1), "{text}");
    assert!(text.contains("requests (limit 20 %)"), "{text}");

    shop.second.fails.store(false, Ordering::SeqCst);
    start(&w, "100");
    let canary = wait_for(&w, "the end", |canary| canary["State"] != "running");
    assert_eq!(canary["State"], "completed", "{canary}");
    shop.wait_for_only(&w, "v2");
}
