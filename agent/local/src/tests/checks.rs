//! Tests health checks and their timing against real servers on loopback.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use weft_config::definition::{
    AggregateStatus, CheckDefinition, CheckKind, CheckStatus, RegistrationSource,
};

use super::world::{API, check, no_tokens, open, service, until};
use crate::CheckConnector;
use crate::RegisterOptions;
use crate::check::{http, tcp};

/// Starts a server that sends the next entry of `answers` on each connection, repeating the last entry. Returns the
/// server's address and a receiver for the requests.
pub(super) async fn target(answers: Vec<String>) -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (seen, requests) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for n in 0..usize::MAX {
            let (mut stream, _) = listener.accept().await.unwrap();
            let answer = answers[n.min(answers.len() - 1)].clone();
            let seen = seen.clone();
            tokio::spawn(async move {
                let mut request = vec![0; 65_536];
                let mut read = 0;
                while !complete(&request[..read]) {
                    match stream.read(&mut request[read..]).await {
                        Ok(0) | Err(_) => return,
                        Ok(count) => read += count,
                    }
                }
                seen.send(String::from_utf8_lossy(&request[..read]).into_owned())
                    .ok();
                stream.write_all(answer.as_bytes()).await.ok();
            });
        }
    });
    (address, requests)
}

fn complete(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request).to_lowercase();
    let Some((head, body)) = text.split_once("\r\n\r\n") else {
        return false;
    };
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().unwrap())
}

pub(super) fn answer(status: &str, extra: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n{extra}\r\n{body}",
        body.len()
    )
}

pub(super) async fn run_http(value: Value, output_max: usize) -> (CheckStatus, String) {
    let mut body = json!({"Name": "c", "Interval": "1s"});
    body.as_object_mut()
        .unwrap()
        .extend(value.as_object().unwrap().clone());
    let CheckKind::Http(check) = check(body).kind else {
        panic!("not an http check")
    };
    http::run(&check, output_max, &CheckConnector::default()).await
}

#[tokio::test]
async fn http_status_code_determines_check_status_and_output() {
    let cases = [
        ("200 OK", CheckStatus::Passing),
        ("204 No Content", CheckStatus::Passing),
        ("299 Custom Words", CheckStatus::Passing),
        ("429 Too Many Requests", CheckStatus::Warning),
        ("404 Not Found", CheckStatus::Critical),
        ("500 Internal Server Error", CheckStatus::Critical),
        ("304 Not Modified", CheckStatus::Critical),
    ];
    for (line, expected) in cases {
        let body = if line.starts_with("204") || line.starts_with("304") {
            ""
        } else {
            "text"
        };
        let (address, _requests) = target(vec![answer(line, "", body)]).await;
        let url = format!("http://{address}/health");
        let (status, output) = run_http(json!({"HTTP": url}), 4_096).await;
        assert_eq!(
            (status, output),
            (expected, format!("HTTP GET {url}: {line} Output: {body}"))
        );
    }
}

#[tokio::test]
async fn http_check_sends_configured_and_default_headers() {
    let (address, mut requests) = target(vec![answer("200 OK", "", "")]).await;
    run_http(json!({"HTTP": format!("http://{address}")}), 10).await;
    let plain = requests.recv().await.unwrap().to_lowercase();
    assert!(plain.starts_with("get / http/1.1\r\n"), "{plain}");
    for line in [
        &format!("host: {address}"),
        "user-agent: consul health check",
        "accept: text/plain, text/*, */*",
    ] {
        assert!(
            plain.contains(&format!("{line}\r\n")),
            "{plain:?} lacks {line:?}"
        );
    }
    let full = json!({"HTTP": format!("http://{address}/a?b=c"), "Method": "PUT", "Body": "{}",
        "Header": {"User-Agent": ["own"], "Host": ["other.example"], "X-Two": ["1", "2"]}});
    run_http(full, 10).await;
    let full = requests.recv().await.unwrap();
    assert!(
        full.starts_with("PUT /a?b=c HTTP/1.1\r\n") && full.ends_with("\r\n\r\n{}"),
        "{full}"
    );
    let full = full.to_lowercase();
    for line in [
        "host: other.example",
        "user-agent: own",
        "x-two: 1",
        "x-two: 2",
        "content-type: application/json",
    ] {
        assert!(
            full.contains(&format!("{line}\r\n")),
            "{full:?} lacks {line:?}"
        );
    }
}

#[tokio::test]
async fn http_redirects_are_followed_unless_disabled() {
    let hop = |to: &str| answer("302 Found", &format!("Location: {to}\r\n"), "");
    let answers = vec![hop("/b"), hop("c?d=e"), answer("200 OK", "", "here")];
    let (address, mut requests) = target(answers).await;
    let url = format!("http://{address}/a/x");
    let (status, output) = run_http(json!({"HTTP": url, "Method": "POST", "Body": "x"}), 10).await;
    assert_eq!(
        (status, output),
        (
            CheckStatus::Passing,
            format!("HTTP POST {url}: 200 OK Output: here")
        )
    );
    let mut lines = Vec::new();
    for _ in 0..3 {
        lines.push(
            requests
                .recv()
                .await
                .unwrap()
                .lines()
                .next()
                .unwrap()
                .to_owned(),
        );
    }
    assert_eq!(
        lines,
        [
            "POST /a/x HTTP/1.1",
            "GET /b HTTP/1.1",
            "GET /c?d=e HTTP/1.1"
        ]
    );

    let (address, _requests) = target(vec![hop("/")]).await;
    let url = format!("http://{address}/");
    let (status, output) = run_http(json!({"HTTP": url, "DisableRedirects": true}), 10).await;
    assert_eq!(
        (status, output),
        (
            CheckStatus::Critical,
            format!("HTTP GET {url}: 302 Found Output: ")
        )
    );
    let (status, output) = run_http(json!({"HTTP": url}), 10).await;
    assert_eq!(
        (status, output),
        (
            CheckStatus::Critical,
            format!("Get \"{url}\": stopped after 10 redirects")
        )
    );
}

#[tokio::test]
async fn url_credentials_are_not_sent_to_other_hosts() {
    let hop = |to: String| answer("302 Found", &format!("Location: {to}\r\n"), "");
    let (other, mut seen) = target(vec![answer("200 OK", "", "")]).await;
    let port = other.rsplit_once(':').unwrap().1;
    let answers = vec![
        hop("/again".to_owned()),
        hop(format!("http://localhost:{port}/")),
    ];
    let (first, mut own) = target(answers).await;
    let url = format!("http://u:p%40x@{first}/");
    let (status, output) = run_http(json!({"HTTP": url}), 10).await;
    assert_eq!(
        (status, output),
        (
            CheckStatus::Passing,
            format!("HTTP GET http://u:xxxxx@{first}/: 200 OK Output: ")
        )
    );
    for _ in 0..2 {
        let request = own.recv().await.unwrap().to_lowercase();
        assert!(
            request.contains("authorization: basic dtpwqhg=\r\n"),
            "{request}"
        );
        assert!(request.contains(&format!("host: {first}\r\n")), "{request}");
    }
    let request = seen.recv().await.unwrap().to_lowercase();
    assert!(!request.contains("authorization"), "{request}");

    let (first, mut own) = target(vec![answer("200 OK", "", "")]).await;
    let url = format!("http://u:p@{first}/");
    run_http(
        json!({"HTTP": url, "Header": {"Authorization": ["mine"]}}),
        10,
    )
    .await;
    let request = own.recv().await.unwrap().to_lowercase();
    assert!(request.contains("authorization: mine\r\n") && !request.contains("basic"));
}

#[tokio::test]
async fn http_check_passes_when_body_never_ends() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/events", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let begun = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n";
        stream.write_all(begun).await.unwrap();
        std::future::pending::<()>().await;
    });
    assert_eq!(
        run_http(json!({"HTTP": url, "Timeout": "1s"}), 100).await,
        (
            CheckStatus::Passing,
            format!("HTTP GET {url}: 200 OK Output: data: 1\n")
        )
    );
}

#[tokio::test]
async fn http_output_is_truncated_and_errors_are_reported() {
    let (address, _requests) = target(vec![answer("200 OK", "", &"x".repeat(100))]).await;
    let (_, output) = run_http(json!({"HTTP": format!("http://{address}/")}), 7).await;
    assert!(
        output.ends_with("Output: xxxxxxx ... (captured 7 of 100 bytes)"),
        "{output}"
    );

    let closed = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let (status, output) = run_http(json!({"HTTP": format!("http://{closed}/")}), 7).await;
    let expected =
        format!("Get \"http://{closed}/\": dial tcp {closed}: connect: connection refused");
    assert_eq!((status, output), (CheckStatus::Critical, expected));
    let (address, _requests) = target(vec!["nonsense\r\n\r\n".to_owned()]).await;
    assert_eq!(
        run_http(json!({"HTTP": format!("http://{address}/")}), 7)
            .await
            .0,
        CheckStatus::Critical
    );
    // Connect with HTTPS to a server that does not support TLS.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"SSH-2.0-other\r\n").await.unwrap();
        std::future::pending::<()>().await;
    });
    let (status, output) = run_http(
        json!({"HTTP": format!("https://{address}/"), "TLSSkipVerify": true}),
        7,
    )
    .await;
    assert!(
        status == CheckStatus::Critical && output.contains("tls: "),
        "{output}"
    );
}

#[tokio::test]
async fn check_runs_soon_after_target_changes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let local = open(None);
    local.start_checks(None);
    let db = |address: String| {
        let check = json!({"TCP": address, "Interval": "1000h"});
        service(json!({"Name": "db", "Checks": [check, {"TTL": "1h"}]}))
    };
    local
        .register_service(db("127.0.0.1:1".to_owned()), API)
        .await
        .unwrap();
    let status = || local.check("service:db:1").unwrap().record.status;
    assert_eq!(status(), "critical");
    let address = listener.local_addr().unwrap().to_string();
    local.register_service(db(address), API).await.unwrap();
    until("the first answer to the new question", || {
        status() == "passing"
    })
    .await;
    let counts = local.counts();
    assert_eq!(
        (counts.checks, counts.ttl_checks, counts.script_checks),
        (2, 1, 0)
    );
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs network namespaces"]
fn http_check_does_not_follow_redirects_to_metadata_services() {
    weft_harness::machines::with_only_loopback(follow_redirects_to_metadata_services);
}

#[cfg(target_os = "linux")]
#[tokio::main(flavor = "current_thread")]
async fn follow_redirects_to_metadata_services() {
    let cases = [
        (
            "http://169.254.169.254/latest/meta-data/",
            "169.254.169.254:80: it is a link-local address",
        ),
        (
            "http://[fe80::1]:8500/",
            "[fe80::1]:8500: it is a link-local address",
        ),
        (
            "http://100.100.100.200/",
            "100.100.100.200:80: it is a metadata service",
        ),
    ];
    for (to, why) in cases {
        let hop = answer("302 Found", &format!("Location: {to}\r\n"), "");
        let (address, _requests) = target(vec![hop]).await;
        let url = format!("http://{address}/");
        let (status, output) = run_http(json!({"HTTP": url}), 10).await;
        let expected = format!("Get \"{url}\": refused to follow a redirect to {why}");
        assert_eq!((status, output), (CheckStatus::Critical, expected));
    }
}

#[tokio::test]
async fn cross_host_redirect_drops_credential_headers() {
    let (other, mut seen) = target(vec![answer("200 OK", "", "")]).await;
    let port = other.rsplit_once(':').unwrap().1;
    let hop = |to: String| answer("307 Temporary Redirect", &format!("Location: {to}\r\n"), "");
    let answers = vec![
        hop("/again".to_owned()),
        hop(format!("http://localhost:{port}/")),
    ];
    let (first, mut own) = target(answers).await;
    let header = json!({"Authorization": ["secret"], "X-Kept": ["yes"], "Host": ["first.example"]});
    let url = format!("http://{first}/");
    let (status, _) = run_http(json!({"HTTP": url, "Header": header}), 10).await;
    assert_eq!(status, CheckStatus::Passing);
    for _ in 0..2 {
        let own = own.recv().await.unwrap().to_lowercase();
        assert!(own.contains("authorization: secret\r\n") && own.contains("host: first.example"));
    }
    let other = seen.recv().await.unwrap().to_lowercase();
    assert!(other.contains("x-kept: yes\r\n"), "{other}");
    assert!(
        other.contains(&format!("host: localhost:{port}\r\n")),
        "{other}"
    );
    assert!(!other.contains("secret"), "{other}");
}

async fn run_tcp(address: &str) -> (CheckStatus, String) {
    let CheckKind::Tcp(check) = check(json!({"Name": "c", "TCP": address, "Interval": "1s"})).kind
    else {
        panic!("not a tcp check")
    };
    tcp::run(&check, &CheckConnector::default()).await
}

#[tokio::test]
async fn tcp_checks_try_every_address() {
    // `localhost` may resolve to ::1 first, on which no server listens.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("localhost:{}", listener.local_addr().unwrap().port());
    assert_eq!(
        run_tcp(&address).await,
        (
            CheckStatus::Passing,
            format!("TCP connect {address}: Success")
        )
    );
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let refused = format!("dial tcp {address}: connect: connection refused");
    assert_eq!(run_tcp(&address).await, (CheckStatus::Critical, refused));
    assert_eq!(run_tcp("no port here").await.0, CheckStatus::Critical);
}

#[tokio::test]
async fn probes_run_while_the_main_runtime_is_busy() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let probes = tokio::runtime::Runtime::new().unwrap();
    let local = open(None);
    local.probe_on(probes.handle().clone());
    local.start_checks(None);
    let web = json!({"Name": "web", "Check": {"TCP": address, "Interval": "1s"}});
    local.register_service(service(web), API).await.unwrap();
    // Block the test runtime's only thread.
    let passes = (0..6_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        local.counts().passing == 1
    });
    probes.shutdown_background();
    assert!(passes);
}

#[tokio::test]
async fn polled_checks_run_until_deregistered() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (http, mut requests) = target(vec![answer("200 OK", "", "fine")]).await;
    let local = open(None);
    local.start_checks(None);
    let web = json!({"Name": "web", "Checks": [
        {"TCP": address, "Interval": "1s"}, {"HTTP": format!("http://{http}/"), "Interval": "1s"}]});
    local.register_service(service(web), API).await.unwrap();
    assert_eq!(
        local.health_by_id("web").unwrap().status,
        AggregateStatus::Critical
    );
    until("both pass", || local.counts().passing == 2).await;
    assert_eq!(
        local.health_by_name("web")[0].status,
        AggregateStatus::Passing
    );
    drop(listener);
    until("tcp fails", || {
        local.check("service:web:1").unwrap().record.status == "critical"
    })
    .await;
    assert_eq!(
        local.check("service:web:2").unwrap().record.status,
        "passing"
    );
    local.deregister_service("web").await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    while requests.try_recv().is_ok() {}
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(
        requests.try_recv().is_err(),
        "a deregistered check still runs"
    );
}

#[tokio::test]
async fn unresponsive_target_is_critical_after_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let local = open(None);
    local.start_checks(None);
    let slow = json!({"ID": "slow", "Name": "slow", "HTTP": url, "Interval": "1s", "Timeout": "50ms", "Status": "passing"});
    local
        .register_check(check(slow), RegistrationSource::Api)
        .await
        .unwrap();
    until("timed out", || {
        local.check("slow").unwrap().record.status == "critical"
    })
    .await;
    assert_eq!(
        local.check("slow").unwrap().record.output,
        format!("Get \"{url}\": no answer within the timeout of 50ms")
    );
}

#[tokio::test(start_paused = true)]
async fn ttl_check_expires_unless_updated() {
    let local = open(None);
    local.start_checks(None);
    local
        .register_check(
            check(json!({"Name": "c", "TTL": "10s", "OutputMaxSize": 5})),
            RegistrationSource::Api,
        )
        .await
        .unwrap();
    let shown = || {
        let record = local.check("c").unwrap().record;
        (record.status, record.output)
    };
    assert_eq!(shown(), ("critical".to_owned(), String::new()));
    for _ in 0..5 {
        local
            .update_ttl("c", CheckStatus::Passing, "alive and well")
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert_eq!(
            shown(),
            (
                "passing".to_owned(),
                "alive ... (captured 5 of 14 bytes)".to_owned()
            )
        );
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let expired =
        "TTL expired (last output before timeout follows): alive ... (captured 5 of 14 bytes)";
    assert_eq!(shown(), ("critical".to_owned(), expired.to_owned()));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(shown().1, expired, "it expires once");
    local
        .update_ttl("c", CheckStatus::Warning, "")
        .await
        .unwrap();
    assert_eq!(shown(), ("warning".to_owned(), String::new()));
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(shown(), ("critical".to_owned(), "TTL expired".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn reregistration_keeps_check_status_and_output() {
    let local = open(None);
    let web = |port: u16| {
        service(
            json!({"Name": "web", "Port": port, "Checks": [{"TTL": "1h"}, {"ID": "b", "TTL": "1h"}]}),
        )
    };
    local.register_service(web(1), API).await.unwrap();
    local
        .update_ttl("service:web:1", CheckStatus::Passing, "up")
        .await
        .unwrap();
    let first = local.service("web").unwrap().1;
    let mut changed = local.services_changed();
    changed.mark_unchanged();
    local.register_service(web(2), API).await.unwrap();
    assert!(changed.has_changed().unwrap());
    assert_ne!(local.service("web").unwrap().1, first);
    let seen = local.check("service:web:1").unwrap().record;
    assert_eq!(
        (seen.status.as_str(), seen.output.as_str()),
        ("passing", "up")
    );

    let fewer = service(json!({"Name": "web", "Check": {"CheckID": "b", "TTL": "1h"}}));
    local.register_service(fewer.clone(), API).await.unwrap();
    assert_eq!(local.counts().checks, 2, "checks it does not name stay");
    local
        .register_service(
            fewer,
            RegisterOptions {
                replace_existing_checks: true,
                ..API
            },
        )
        .await
        .unwrap();
    assert_eq!(local.checks().keys().collect::<Vec<_>>(), ["b"]);
}

#[tokio::test(start_paused = true)]
async fn maintenance_takes_precedence_over_check_status() {
    let local = open(None);
    for name in ["web", "db"] {
        local
            .register_service(service(json!({"Name": name})), API)
            .await
            .unwrap();
    }
    local
        .register_check(
            check(json!({"Name": "disk", "TTL": "1h", "Status": "warning"})),
            RegistrationSource::Api,
        )
        .await
        .unwrap();
    let of = |id: &str| local.health_by_id(id).unwrap().status;
    assert_eq!(
        (of("web"), of("db")),
        (AggregateStatus::Warning, AggregateStatus::Warning)
    );
    local
        .enable_service_maintenance("web", "why")
        .await
        .unwrap();
    assert_eq!(
        (of("web"), of("db")),
        (AggregateStatus::Maintenance, AggregateStatus::Warning)
    );
    local.enable_node_maintenance("").await.unwrap();
    assert_eq!(of("db"), AggregateStatus::Maintenance);
    local.disable_node_maintenance().await.unwrap();
    local.disable_service_maintenance("web").await.unwrap();
    assert_eq!(
        (of("web"), of("db")),
        (AggregateStatus::Warning, AggregateStatus::Warning)
    );
    assert!(local.health_by_id("x").is_none() && local.health_by_name("x").is_empty());
}

#[tokio::test(start_paused = true)]
async fn services_critical_for_too_long_are_deregistered() {
    let cluster = super::world::Cluster::new();
    let local = open(None);
    let dying = |name: &str| {
        service(
            json!({"Name": name, "Check": {"TTL": "10s", "DeregisterCriticalServiceAfter": "90s"}}),
        )
    };
    local.register_service(dying("dies"), API).await.unwrap();
    local.register_service(dying("lives"), API).await.unwrap();
    let _running = local.start(cluster.clone(), no_tokens());
    for _ in 0..11 {
        local
            .update_ttl("service:lives", CheckStatus::Warning, "")
            .await
            .unwrap();
        assert!(local.services().contains_key("dies"), "not before 90 s");
        tokio::time::sleep(Duration::from_secs(8)).await;
    }
    for _ in 0..6 {
        local
            .update_ttl("service:lives", CheckStatus::Warning, "")
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(8)).await;
    }
    assert_eq!(local.services().keys().collect::<Vec<_>>(), ["lives"]);
    assert_eq!(cluster.service_ids(), ["lives"]);
}

#[test]
fn standalone_check_id_defaults_to_name() {
    let parse = |value: Value| {
        CheckDefinition::parse(&value, weft_config::definition::UnknownKeys::Refuse).unwrap()
    };
    assert_eq!(parse(json!({"Name": "mem", "TTL": "1s"})).id, "mem");
    assert_eq!(
        parse(json!({"Name": "mem", "CheckID": "m", "TTL": "1s"})).id,
        "m"
    );
    assert_eq!(
        parse(json!({"name": "mem", "id": "m", "ttl": "1s"})).id,
        "m"
    );
}
