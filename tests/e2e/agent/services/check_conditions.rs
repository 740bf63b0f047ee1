//! Tests tag checks, and HTTP checks with an expected status and body.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use serde_json::json;
use weft_harness::machines::with_only_loopback;
use weft_harness::{World, dns, netns};

use super::{CLIENT, run, succeed, wait_in_catalog};

/// An HTTP server with a response that the test can change.
struct StatusPage {
    url: String,
    response: Arc<Mutex<(u16, &'static str)>>,
}

impl StatusPage {
    fn start(host: &str, status: u16, body: &'static str) -> Self {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let response = Arc::new(Mutex::new((status, body)));
        let current = Arc::clone(&response);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
                head.find(String::is_empty);
                let (status, body) = *current.lock().unwrap();
                // The write fails if the agent was stopped during the request.
                drop(write!(stream, "HTTP/1.1 {status} Status\r\n\r\n{body}"));
            }
        });
        Self { url, response }
    }

    fn set(&self, status: u16, body: &'static str) {
        *self.response.lock().unwrap() = (status, body);
    }
}

#[test]
fn dns_name_follows_the_primary_while_all_instances_stay_healthy() {
    let mut w = World::servers(1).clients(1).start();
    let rules = r#"service "db" { policy = "read" } node_prefix "" { policy = "read" }"#;
    let reader = json!({"Token": w.at(1).with_rules(rules).token()});
    let set_token = w.at(1).put("/v1/agent/token/dns", reader.to_string());
    set_token.unwrap().ok();
    let token = w.at(CLIENT).as_service("db").token().to_owned();
    let pages = ["leader", "replica"].map(|role| StatusPage::start("127.0.0.1", 200, role));
    for (port, page) in [5001, 5002].into_iter().zip(&pages) {
        let url = &page.url;
        let file = w.path("db.hcl");
        let definition = format!(
            r#"service {{
              id = "db-{port}"
              name = "db"
              port = {port}
              tag_checks = [{{ tag = "primary", http = "{url}", expect_body = "^leader$", interval = "1s" }}]
            }}"#
        );
        std::fs::write(&file, definition).unwrap();
        succeed(&w, &token, &format!("services register {}", file.display()));
    }
    let resolves_to = |w: &World, port: &str| {
        w.until(&format!("the primary to be {port}"), || {
            let name = "primary.db.service.consul";
            let answers = dns::udp(&w.address(1), name, dns::SRV, None).answers;
            (answers.len() == 1 && answers[0].contains(&format!(" {port} "))).then_some(())
        });
    };
    resolves_to(&w, "5001");
    pages[0].set(200, "replica");
    pages[1].set(200, "leader");
    resolves_to(&w, "5002");
    let healthy = w.at(1).try_json("/v1/health/service/db?passing").unwrap();
    assert_eq!(healthy.as_array().unwrap().len(), 2);
    assert_eq!(w.at(1).try_json("/v1/health/checks/db"), Some(json!([])));
    let shown = succeed(&w, &token, "services show db-5001");
    assert!(shown.contains("primary    http  critical"), "{shown}");
    assert!(shown.contains("body does not match ExpectBody"), "{shown}");
    let removed = r#"weft_agent_tag_check_changes_total{change="removed"}"#;
    assert_eq!(w.at(CLIENT).metric(removed), Some(1.0));
    assert!(w.log(CLIENT).contains("tag check changed a tag"));
    let (code, printed) = run(&w, &token, "services update db-5001 -add-tag=primary");
    assert!(
        code == Some(1) && printed.contains("follows a check"),
        "{printed}"
    );

    w.kill(CLIENT);
    pages[0].set(200, "leader");
    pages[1].set(503, "leader");
    w.launch(CLIENT);
    resolves_to(&w, "5001");
}

#[test]
fn http_check_applies_its_conditions_also_after_a_restart() {
    let mut w = World::servers(1).clients(1).start();
    let page = StatusPage::start("127.0.0.1", 401, "UP");
    let api = w.at(CLIENT).as_service("web");
    api.register(&json!({"Name": "web"}));
    let check = json!({
        "Name": "page", "ServiceID": "web", "HTTP": page.url, "Interval": "1s",
        "ExpectStatus": ["200-299", "401"], "WarnStatus": [503], "RejectBody": "DOWN",
    });
    let reply = api.put("/v1/agent/check/register", check.to_string());
    let applied = "ExpectStatus, RejectBody, WarnStatus";
    assert_eq!(reply.unwrap().ok().header("x-weft-applied"), Some(applied));
    wait_in_catalog(&w, "checks/web", "/Status", &json!("passing"));
    page.set(503, "UP");
    wait_in_catalog(&w, "checks/web", "/Status", &json!("warning"));
    w.kill(CLIENT);
    page.set(200, "DOWN");
    w.launch(CLIENT);
    let cause = r#"200 Status (body matches RejectBody "DOWN") Output: DOWN"#;
    let output = format!("HTTP GET {}: {cause}", page.url);
    wait_in_catalog(&w, "checks/web", "/Output", &json!(output));
    wait_in_catalog(&w, "checks/web", "/Status", &json!("critical"));
}

#[test]
#[ignore = "needs network namespaces"]
fn tag_checks_have_the_restrictions_of_health_checks() {
    with_only_loopback(|| {
        // The link-local address exists only in this test's network namespace, and belongs to the test's own server.
        netns::ip("addr add 169.254.7.7/32 dev lo").unwrap();
        let page = StatusPage::start("169.254.7.7", 200, "leader");
        let w = World::dev().start();
        let api = w.at(1);
        let script = json!({"tag": "a", "args": ["true"], "interval": "1s"});
        let service = json!({"name": "db", "tag_checks": [script]});
        let refused = api.put("/v1/agent/service/register", service.to_string());
        let reason = "check.scripts.disabled_remote";
        assert_eq!(refused.unwrap().header("x-weft-reason"), Some(reason));

        let check = json!({"Tag": "a", "HTTP": page.url, "Interval": "1s"});
        api.register(&json!({"Name": "db", "TagChecks": [check]}));
        let state = w.until("the first result", || {
            let service = api.try_json("/v1/agent/service/db?sources")?;
            Some(service["Sources"]["TagChecks"][0].clone()).filter(|it| it["Status"] != "unknown")
        });
        assert_eq!(state["Status"], "critical");
        let output = state["Output"].as_str().unwrap();
        assert!(output.contains("enable_link_local_checks"), "{output}");
    });
}

#[test]
fn catalog_and_transactions_report_the_fields_that_only_agents_apply() {
    let w = World::dev().start();
    let service = json!({"Service": "db", "TagChecks": [{"Tag": "a"}]});
    let check = json!({"Node": "ext", "Name": "a", "Definition": {"ExpectBody": "a"}});
    let register =
        json!({"Node": "ext", "Address": "192.0.2.1", "Service": service, "Check": check});
    let transaction = json!([
        {"Service": {"Verb": "set", "Node": "ext", "Service": service}},
        {"Check": {"Verb": "set", "Check": check}},
    ]);
    for (path, body) in [("/v1/catalog/register", register), ("/v1/txn", transaction)] {
        let reply = w.at(1).put(path, body.to_string()).unwrap();
        for field in ["TagChecks", "ExpectBody"] {
            let warning = format!("{field}\" has no effect: only agents run checks");
            let mut values = reply.headers.iter().map(|(_, value)| value);
            assert!(
                values.any(|value| value.contains(&warning)),
                "{path} {field}"
            );
        }
    }
}
