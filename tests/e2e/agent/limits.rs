//! Tests the API's rate and size limits. A request over a limit is counted and gets an error that names the setting.
//! Limits can be changed by a reload.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use rustix::process::{Resource, getrlimit, setrlimit};
use weft_harness::{World, output_text};

/// Gives agent `n` an additional config file. Returns a function that overwrites the file, for use before a reload.
fn with_file(w: &mut World, n: usize) -> impl Fn(&str) + use<> {
    let file = w.path(&format!("limits{n}.hcl"));
    w.argument(n, format!("-config-file={}", file.display()));
    let write = move |text: &str| std::fs::write(&file, text).unwrap();
    write("");
    write
}

fn reload(w: &World, n: usize) {
    let reloaded = w.cli(n, &["reload"]);
    assert!(reloaded.status.success(), "{}", output_text(&reloaded));
}

/// Returns the sum of the samples of a metric that contain `label`.
fn metric(w: &World, n: usize, name: &str, label: &str) -> f64 {
    let text = w.at(n).get("/v1/agent/metrics?format=prometheus").unwrap();
    let text = text.ok().text().to_owned();
    let of = |line: &&str| line.starts_with(name) && line.contains(label);
    let value = |line: &str| line.rsplit_once(' ')?.1.parse::<f64>().ok();
    text.lines().filter(of).filter_map(value).sum()
}

#[test]
fn server_agent_and_per_source_rate_limits_are_enforced() {
    let mut w = World::servers(1).clients(1);
    let server = with_file(&mut w, 1);
    let client = with_file(&mut w, 11);
    let w = w.start();
    w.at(1).kv_put("color", "red");
    w.at(11).kv_get("color", "");

    // In permissive mode, excess requests are counted and logged but still served.
    server(r#"limits { request_limits { mode = "permissive" read_rate = 0 write_rate = 0 } }"#);
    reload(&w, 1);
    assert_eq!(w.at(1).get("/v1/kv/color?stale").unwrap().status, 200);
    let limit = "limits.request_limits.read_rate";
    assert!(metric(&w, 1, "weft_http_rate_limited_total", limit) >= 1.0);
    w.until("a line in the log", || {
        w.log(1).contains(limit).then_some(())
    });

    // In enforcing mode, excess requests are rejected with the name of the setting, also when forwarded by an agent.
    server(r#"limits { request_limits { mode = "enforcing" read_rate = 0 write_rate = 0 } }"#);
    reload(&w, 1);
    for n in [1, 11] {
        let read = w.at(n).get("/v1/kv/color?stale").unwrap();
        assert_eq!(read.status, 429, "{}", read.text());
        assert_eq!(
            read.text(),
            "rate limit exceeded, try again later or against a different server (limits.request_limits.read_rate = 0)"
        );
        assert_eq!(read.header("X-Weft-Reason"), Some("http.rate.server"));
        assert_eq!(read.header("Retry-After"), Some("1"));
        let write = w.at(n).put("/v1/kv/color", "blue").unwrap();
        assert_eq!(write.status, 503, "{}", write.text());
        assert!(
            write.text().contains("only be performed by the leader")
                && write.text().contains("limits.request_limits.write_rate"),
            "{}",
            write.text()
        );
    }
    // Status and operator endpoints are exempt, so that an operator can still fix the problem.
    assert_eq!(w.at(1).get("/v1/status/leader").unwrap().status, 200);
    assert_eq!(
        w.at(1)
            .get("/v1/operator/raft/configuration")
            .unwrap()
            .status,
        200
    );
    server("");
    reload(&w, 1);
    assert_eq!(
        w.at(11).kv_get("color", "").as_deref(),
        Some("red"),
        "nothing was written"
    );

    // `rpc_rate` limits the requests that an agent forwards, with Consul's error message. The initial burst is allowed.
    client("limits { rpc_rate = 0.001 rpc_max_burst = 3 }");
    reload(&w, 11);
    let answers: Vec<_> = (0..5)
        .map(|_| w.at(11).get("/v1/kv/color").unwrap())
        .collect();
    let statuses: Vec<_> = answers.iter().map(|reply| reply.status).collect();
    assert_eq!(statuses, [200, 200, 200, 429, 429]);
    assert!(
        answers[4]
            .text()
            .contains("RPC rate limit exceeded (limits.rpc_rate = 0.001)"),
        "{}",
        answers[4].text()
    );
    assert_eq!(
        w.at(1).kv_get("color", "").as_deref(),
        Some("red"),
        "the server is free"
    );

    // Per-source limits apply only to one client address on this agent.
    client(r#"limits { source_limits { mode = "enforcing" write_rate = 0 } }"#);
    reload(&w, 11);
    let refused = w.at(11).put("/v1/kv/color", "blue").unwrap();
    assert_eq!(refused.status, 429);
    assert!(
        refused.text().contains("limits.source_limits.write_rate"),
        "{}",
        refused.text()
    );
    assert_eq!(w.at(11).kv_get("color", "").as_deref(), Some("red"));
    let limit = "limit=\"limits.source_limits.write_rate\"";
    assert!(metric(&w, 11, "weft_http_rate_limited_total", limit) >= 1.0);
}

#[test]
fn size_and_connection_limits_are_applied_on_reload() {
    let mut w = World::servers(1);
    let write = with_file(&mut w, 1);
    let w = w.start();
    let value = "x".repeat(2_000);
    w.at(1).kv_put("large", &value);
    write("limits { kv_max_value_size = 1000 txn_max_req_len = 900 }");
    reload(&w, 1);
    let refused = w.at(1).put("/v1/kv/large", &value).unwrap();
    assert_eq!(refused.status, 413);
    assert!(
        refused.text().contains("limits.kv_max_value_size"),
        "{}",
        refused.text()
    );
    let txn = format!(r#"[{{"KV":{{"Verb":"get","Key":"{value}"}}}}]"#);
    let refused = w.at(1).put("/v1/txn", &txn).unwrap();
    assert_eq!(refused.status, 413, "{}", refused.text());
    assert!(
        refused.text().contains("limits.txn_max_req_len"),
        "{}",
        refused.text()
    );

    // Allow two connections: the one used by the reload command, plus one more.
    write("limits { http_max_conns_per_client = 2 }");
    reload(&w, 1);
    let at = format!("{}:8500", w.address(1));
    let held: Vec<_> = (0..2).map(|_| TcpStream::connect(&at).unwrap()).collect();
    let refusal = w.until("a refusal", || {
        let mut text = String::new();
        let mut one = TcpStream::connect(&at).ok()?;
        let time_limit = Some(std::time::Duration::from_secs(1));
        one.set_read_timeout(time_limit).ok()?;
        one.read_to_string(&mut text).ok()?;
        text.starts_with("HTTP/1.1 429").then_some(text)
    });
    assert!(
        refusal.contains("limits.http_max_conns_per_client = 2"),
        "{refusal}"
    );
    drop(held);
    w.until("a place", || {
        w.at(1)
            .get("/v1/status/leader")
            .ok()
            .filter(|reply| reply.status == 200)
    });
    let bound = "bound=\"limits.http_max_conns_per_client\"";
    assert!(metric(&w, 1, "weft_http_connections_refused_total", bound) >= 1.0);
    assert!(w.log(1).contains("a limit was reached"));

    // The server RPC port has a separate connection limit.
    write("limits { rpc_max_conns_per_client = 1 }");
    reload(&w, 1);
    let rpc = format!("{}:8300", w.address(1));
    let _held = TcpStream::connect(&rpc).unwrap();
    w.until("a refused connection to the server port", || {
        let _one = TcpStream::connect(&rpc).ok()?;
        (metric(&w, 1, "weft_server_connections_refused_total", "") >= 1.0).then_some(())
    });
    assert!(w.log(1).contains("limits.rpc_max_conns_per_client reached"));
}

#[test]
fn check_command_reports_nearly_exhausted_limit() {
    let mut w = World::servers(1).clients(1);
    with_file(&mut w, 1)("views { server_agents = 1 }");
    let w = w.start();
    w.until("a view", || {
        w.at(11)
            .get("/v1/health/service/consul?cached")
            .ok()
            .filter(|reply| reply.status == 200)
    });
    let report = output_text(&w.cli(1, &["check", "-only=agent", "-o", "json"]));
    for expected in [
        "100 % of the limit on agents whose views the server updates is in use: 1 of 1",
        "raise views.server_agents",
    ] {
        assert!(report.contains(expected), "{report}");
    }
    assert!(metric(&w, 1, "weft_limit_used", "\"members\"") >= 2.0);
    assert!(metric(&w, 11, "weft_limit_used", "\"views\"") >= 1.0);
}

#[test]
fn writes_over_concurrency_limit_are_queued_then_rejected() {
    let mut w = World::plain(3)
        .with(r#"-hcl=performance { rpc_hold_timeout = "80s" }"#)
        .with("-hcl=limits { http_max_conns_per_client = 1000 }")
        .start();
    w.kill(2);
    w.kill(3);
    w.until("no leader", || {
        let leader = w.at(1).get("/v1/status/leader").ok()?;
        (leader.json() == "").then_some(())
    });
    let write = |number: usize| {
        let mut stream = TcpStream::connect((w.address(1), 8500)).unwrap();
        let request = format!("PUT /v1/kv/{number} HTTP/1.0\r\nContent-Length: 1\r\n\r\nx");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    // These writes block until a leader is elected.
    let running: Vec<_> = (0..512).map(write).collect();
    w.until("512 writes in progress", || {
        (metric(&w, 1, "weft_http_requests_in_flight", "") > 512.0).then_some(())
    });

    let refused = w.until("a refusal", || {
        let reply = w.at(1).put("/v1/kv/refused", "x").ok()?;
        (reply.status == 429).then_some(reply)
    });
    assert_eq!(refused.header("X-Weft-Reason"), Some("raft.overloaded"));
    assert!(refused.text().contains("nothing was written"));
    assert_eq!(metric(&w, 1, "weft_http_writes_refused_total", ""), 1.0);

    // One client keeps waiting while 100 other clients disconnect.
    let waiting = |count: f64| {
        w.until("waiting writes", || {
            (metric(&w, 1, "weft_http_writes_waiting", "") == count).then_some(())
        });
    };
    let patient = write(600);
    let impatient = (700..800).map(write).collect::<Vec<_>>();
    waiting(101.0);
    drop(impatient);
    waiting(1.0);
    assert_eq!(metric(&w, 1, "weft_http_writes_abandoned_total", ""), 100.0);
    assert!(w.log(1).contains("so the newest start first"));
    drop(patient);

    // This address already has many connections, so the server defers reading from its new connections.
    let mut late = Vec::new();
    w.until("a deferred connection", || {
        late.extend([write(900 + late.len()), write(901 + late.len())]);
        (metric(&w, 1, "weft_http_connections_deferred", "") >= 1.0).then_some(())
    });
    w.until("a warning", || {
        let log = w.log(1);
        log.contains("so its new connections are delayed")
            .then_some(())
    });

    w.launch(2);
    for (number, mut stream) in (900..).zip(late) {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        // A write may be rejected with 429, because the election can take longer than the queue timeout.
        let is_written = response.ends_with("true");
        assert!(is_written || response.contains(" 429 "), "{response}");
        let stored = w.until("a leader", || {
            let reply = w.at(1).get(&format!("/v1/kv/{number}")).ok()?;
            [200, 404]
                .contains(&reply.status)
                .then_some(reply.status == 200)
        });
        assert_eq!(stored, is_written);
    }
    for mut stream in running {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.ends_with("true"), "{response}");
    }
    assert_eq!(w.at(1).kv_get("refused", ""), None);
    assert_eq!(w.at(1).kv_get("700", ""), None);
    w.at(1).kv_put("later", "x");
}

#[test]
fn connections_deferred_during_read_flood_are_eventually_served() {
    // Raise the file limit, because this test and concurrent tests together need more than the default 1,024
    // descriptors.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let w = World::plain(3)
        .with("-hcl=limits { http_max_conns_per_client = 10000 }")
        .start();
    w.at(1).kv_put("color", "red");
    let send = |requests: &str| {
        let mut stream = TcpStream::connect((w.address(1), 8500)).unwrap();
        stream.write_all(requests.as_bytes()).unwrap();
        stream
    };
    let read = "GET /v1/kv/color?raw HTTP/1.1\r\n\r\n";
    let flood: Vec<_> = (0..640).map(|_| send(&read.repeat(1_000))).collect();

    let patient = w.until("a deferred connection", || {
        // These clients disconnect immediately.
        (0..250).for_each(|_| drop(send(read)));
        let patient = send("GET /v1/kv/color?raw HTTP/1.0\r\n\r\n");
        (metric(&w, 1, "weft_http_connections_deferred", "") >= 1.0).then_some(patient)
    });
    w.until("a warning", || {
        w.log(1)
            .contains("a client sends too many reads")
            .then_some(())
    });
    let response = std::io::read_to_string(patient).unwrap();
    assert!(response.ends_with("red"), "{response}");

    drop(flood);
    w.until("no deferred connection", || {
        (metric(&w, 1, "weft_http_connections_deferred", "") == 0.0).then_some(())
    });
}
