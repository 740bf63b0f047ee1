//! `weft status`, `weft nodes` and `weft services list` in a cluster with TLS, ACLs and client agents.

use serde_json::{Value, json};
use weft_harness::mesh::{Application, ask, intend, proxy, register};
use weft_harness::{World, acl, output_text};

fn report(w: &World, agent: usize, token: &str) -> (Option<i32>, Value) {
    let output = w.cli_with(agent, token, &["status", "-o", "json"]);
    let report = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", output_text(&output)));
    (output.status.code(), report)
}

/// Runs a command and returns the cells of the table row that starts with `first`.
fn table_row(w: &World, arguments: &[&str], first: &str) -> Vec<String> {
    let text = output_text(&w.cli(1, arguments));
    let mut rows = text.lines().map(|line| {
        line.split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    });
    rows.find(|cells| cells.first().is_some_and(|cell| cell == first))
        .unwrap_or_default()
}

#[test]
fn status_includes_services_and_traffic_of_other_nodes() {
    let w = World::servers(1).clients(1).start();
    let client = w.at(11);
    intend(&client, "web", "db", "allow");
    let upstream = format!("{}:9191", w.address(11));
    let db = Application::start("db", &format!("{}:5432", w.address(11)));
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    register(
        &client,
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    register(
        &client,
        web.address(),
        &proxy("web", 21_001, web.address(), &[("db", &upstream)]),
    );
    client
        .put("/v1/namespace", json!({"Name": "shop"}).to_string())
        .unwrap()
        .ok();
    let failing = json!({"Name": "cart", "Port": 1, "Check": {"TTL": "1h"}});
    client
        .put("/v1/agent/service/register?ns=shop", failing.to_string())
        .unwrap()
        .ok();

    w.until("the server to show the call", || {
        ask(&upstream).ok()?;
        (table_row(&w, &["edges", "-cluster"], "web").get(1)? == "db").then_some(())
    });
    let own = output_text(&w.cli(1, &["edges"]));
    assert!(
        !own.contains("web") && own.contains("add -cluster"),
        "{own}"
    );
    assert_eq!(
        table_row(&w, &["proxy", "status", "-cluster"], &w.node(11))[2],
        "db"
    );

    let db_row = table_row(&w, &["services", "list"], "db");
    assert_eq!(db_row[1..3], ["healthy", "1/1"]);
    assert!(db_row[3] != "0" && db_row[3] != "-", "{db_row:?}");
    assert_eq!(
        table_row(&w, &["services", "list"], "shop/cart")[1..3],
        ["critical", "0/1"]
    );
    assert!(table_row(&w, &["services", "list", "-namespace=shop"], "db").is_empty());
    assert_eq!(
        table_row(&w, &["services", "list", "shop/cart"], "cart")[4],
        "critical"
    );
    assert!(!output_text(&w.cli(1, &["services", "list"])).contains("proxy"));
    assert!(output_text(&w.cli(1, &["services", "list", "-sidecars"])).contains("proxy"));
    assert_eq!(
        table_row(&w, &["nodes"], &w.node(11))[2..6],
        ["client", "healthy", env!("CARGO_PKG_VERSION"), "2/3"]
    );

    let (_, report) = report(&w, 11, w.token());
    assert_ne!(report["Status"], "healthy");
    assert_eq!(report["Services"][0]["Name"], "shop/cart");
    assert!(
        report["Traffic"]["Requests"].as_u64().unwrap() > 0,
        "{report}"
    );
}

#[test]
fn status_reflects_quorum_health() {
    let mut w = World::servers(3).start();
    let token = w.token().to_owned();
    w.until("a healthy cluster", || {
        let (code, report) = report(&w, 1, &token);
        (code == Some(0)
            && report["Status"] == "healthy"
            && report["Quorum"]["FailureTolerance"] == 1)
            .then_some(())
    });
    w.kill(3);
    w.until("the lost server to be named", || {
        let (_, report) = report(&w, 1, &token);
        let quorum = &report["Quorum"];
        (quorum["UnhealthyServers"] == json!([w.node(3)]) && quorum["FailureTolerance"] == 0)
            .then(|| assert_ne!(report["Status"], "healthy"))
    });
    w.kill(2);
    let (code, report) = w.until("the leader to be gone", || {
        Some(report(&w, 1, &token)).filter(|(_, report)| report["Leader"].is_null())
    });
    assert_eq!((code, &report["Status"]), (Some(1), &json!("unhealthy")));
    let stale = output_text(&w.cli(1, &["nodes", "-stale"]));
    assert!(stale.contains("has no leader"), "{stale}");
    assert_eq!(
        report["Nodes"].as_array().map(Vec::len),
        Some(3),
        "{report}"
    );
}

#[test]
fn status_is_never_healthy_when_token_lacks_read_access() {
    let w = acl::denying(1).start();
    let narrow = acl::token(&w.at(1), r#"node_prefix "" { policy = "read" }"#);
    for token in ["", &narrow.secret] {
        let (code, report) = report(&w, 1, token);
        assert!(code != Some(0) && report["Status"] != "healthy", "{report}");
        assert!(
            report["Quorum"].is_null() && report["Unknown"]["Services"].is_string(),
            "{report}"
        );
    }
    assert_eq!(
        w.cli_with(1, "no-such-token", &["status"]).status.code(),
        Some(4)
    );
}

#[test]
fn misspelt_namespace_returns_error_instead_of_empty_result() {
    let w = World::dev().start();
    w.at(1)
        .put("/v1/namespace", json!({"Name": "shop"}).to_string())
        .unwrap()
        .ok();
    for command in [&["services", "list"][..], &["nodes"], &["status"]] {
        let output = w.cli(1, &[command, &["-namespace=shpo"]].concat());
        let text = output_text(&output);
        assert_eq!(output.status.code(), Some(3), "{command:?}: {text}");
        assert!(text.contains("did you mean shop?"), "{command:?}: {text}");
    }
}

#[test]
fn status_reports_findings_of_remote_datacenter_as_unknown() {
    let own = World::plain(1).start();
    let other = World::plain(1).in_datacenter("dc2").start();
    let joined = own.cli(1, &["join", "-wan", &other.address(1)]);
    assert!(joined.status.success(), "{}", output_text(&joined));
    let report_of = |datacenter: &str| {
        own.until("a report", || {
            let output = own.cli(1, &["status", "-o", "json", "-datacenter", datacenter]);
            serde_json::from_slice::<Value>(&output.stdout).ok()
        })
    };
    let remote = report_of("dc2");
    assert!(
        remote["Findings"].is_null() && remote["Unknown"]["Findings"].is_string(),
        "{remote}"
    );
    assert!(report_of("dc1")["Findings"].is_array());
}
