//! Tests services with multiple named ports, where each upstream selects a port by name.

use serde_json::{Value, json};
use weft_harness::World;
use weft_harness::mesh::{Application, ask, intend, problems, proxy, register};

/// Tests calls from `web` on node 1 to each port of `db` on node `db_at`.
fn web_calls_each_port(db_at: usize) {
    let w = World::servers(1).clients(usize::from(db_at == 11)).start();
    let there = w.at(db_at);
    let here = w.at(1);
    let address = w.address(db_at);
    let main = Application::start("main", &format!("{address}:5432"));
    let admin = Application::start("admin", &format!("{address}:5433"));
    let db = json!({
        "Name": "db", "Address": address,
        "Ports": [{"Name": "admin", "Port": 5433}, {"Name": "sql", "Port": 5432, "Default": true}],
        "Connect": {"SidecarService": {"Port": 21_000, "Proxy": {"LocalServiceAddress": address}}},
    });
    there.as_service("db").register(&db);
    intend(&here, "web", "db", "allow");
    let web = Application::start("web", &format!("{}:8080", w.address(1)));
    let at = |port: u16| format!("{}:{port}", w.address(1));
    let binds = [at(9191), at(9192), at(9193), at(9194)];
    let upstreams: Vec<(&str, &str)> = binds.iter().map(|bind| ("db", bind.as_str())).collect();
    let mut calls_db = proxy("web", 21_001, web.address(), &upstreams);
    for (upstream, port) in ["", "sql", "admin", "debug"].into_iter().enumerate() {
        calls_db["Proxy"]["Upstreams"][upstream]["DestinationPort"] = port.into();
    }
    register(&here, web.address(), &calls_db);
    for (bind, identity) in binds.iter().zip(["main", "main", "admin"]) {
        w.until(&format!("{identity} to answer at {bind}"), || {
            ask(bind).ok().filter(|name| name == identity)
        });
    }
    assert!(ask(&binds[3]).is_err(), "there is no such port");
    let found = problems(&here);
    let is_named = |problem: &String| {
        problem.starts_with("proxy.upstream_port ") && problem.contains("\"debug\"")
    };
    assert!(found.iter().any(is_named), "{found:?}");

    // Clients that support only a single port see the default port as the service port.
    let shown = |path: &str| here.get(path).unwrap().ok().json();
    let row = &shown("/v1/catalog/service/db")[0];
    assert_eq!(row["ServicePort"], 5432);
    assert_eq!(
        row["ServicePorts"],
        json!([{"Name": "admin", "Port": 5433, "Default": false}, {"Name": "sql", "Port": 5432, "Default": true}])
    );
    let row: &Value = &shown("/v1/health/service/db")[0]["Service"];
    assert_eq!(
        (&row["Port"], &row["Ports"][0]["Name"]),
        (&json!(5432), &json!("admin"))
    );
    drop((main, admin));
}

#[test]
fn each_named_port_is_reachable_on_same_host() {
    web_calls_each_port(1);
}

#[test]
fn each_named_port_is_reachable_across_hosts() {
    web_calls_each_port(11);
}
