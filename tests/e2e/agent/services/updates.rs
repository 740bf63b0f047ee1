//! Tests `weft services update` and its endpoint.

use std::process::Command;

use serde_json::json;
use weft_harness::fake::FakeAgent;
use weft_harness::mesh::{self, Application, Call};
use weft_harness::{World, output_text, weft};

use super::{CLIENT, run, succeed, wait_in_catalog};

#[test]
fn update_keeps_checks_sessions_and_connections() {
    let w = World::servers(1).clients(1).start();
    let operator = w.at(CLIENT);
    let as_db = operator.as_service("db");
    let application = Application::start("db", &format!("{}:0", w.address(CLIENT)));
    let address = application.address();
    as_db.register(&json!({
        "Name": "db", "Address": address.ip(), "Port": address.port(), "Tags": ["old"],
        "Check": {"CheckID": "alive", "TTL": "1h", "Status": "passing"},
        "Connect": {"SidecarService": {"Proxy": {"LocalServiceAddress": address.ip()}}},
    }));
    let upstream = format!("{}:9191", w.address(1));
    let web = Application::start("web", &format!("{}:0", w.address(1)));
    let proxy = mesh::proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    mesh::register(&w.at(1), web.address(), &proxy);
    mesh::intend(&operator, "web", "db", "allow");
    operator.write_entry(&json!({
        "Kind": "service-resolver", "Name": "db", "DefaultSubset": "old",
        "Subsets": {"old": {"Filter": "old in Service.Tags"}},
    }));
    let mut call = w.until("a call through the mesh", || {
        let mut call = Call::open(&upstream).ok()?;
        call.ask("before").ok().map(|_| call)
    });
    let session = json!({"Node": w.node(CLIENT), "ServiceChecks": [{"ID": "alive"}]});
    let session = operator.put("/v1/session/create", session.to_string());
    let session = session.unwrap().ok().json();

    let update =
        "services update db -add-tag=new -remove-tag=old -meta=version=2 -passing-weight=9";
    let other = operator.as_service("web");
    assert_eq!(run(&w, other.token(), update).0, Some(4));
    assert_eq!(succeed(&w, as_db.token(), update), "Updated service: db\n");
    for path in ["service/db?tag=new", "connect/db?tag=new"] {
        wait_in_catalog(&w, path, "/Service/Tags", &json!(["new"]));
        wait_in_catalog(&w, path, "/Service/Meta", &json!({"version": "2"}));
        wait_in_catalog(&w, path, "/Service/Weights/Passing", &json!(9));
    }
    w.until(
        "new connections to avoid the instance that left the subset",
        || mesh::ask(&upstream).err(),
    );
    assert_eq!(call.ask("after").unwrap(), "db");
    let info = format!("/v1/session/info/{}", session["ID"].as_str().unwrap());
    assert_eq!(operator.try_json(&info).unwrap()[0]["ID"], session["ID"]);
    let applied = r#"weft_agent_service_updates_total{outcome="applied"}"#;
    assert_eq!(operator.metric(applied), Some(1.0));
    assert!(w.log(CLIENT).contains("updated a service"));

    let shown = succeed(&w, as_db.token(), "services show db-sidecar-proxy");
    assert!(shown.contains("version=2  service db"), "{shown}");
}

#[test]
fn only_one_of_concurrent_conditional_updates_succeeds() {
    let w = World::servers(1).clients(1).start();
    let api = w.at(CLIENT);
    // The content hash of a proxy also covers this entry.
    api.write_entry(
        &json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
    );
    let sidecar = json!({"SidecarService": {"Tags": ["own"]}});
    api.register(&json!({"Name": "db", "Port": 5432, "Connect": sidecar}));
    for id in ["db", "db-sidecar-proxy"] {
        let before = api.try_json(&format!("/v1/agent/service/{id}")).unwrap();
        assert_eq!(before.get("Sources"), None);
        let hash = before["ContentHash"].as_str().unwrap();
        let path = format!("/v1/agent/service/update/{id}?cas={hash}");
        let api = &api;
        let path = &path;
        let mut replies = std::thread::scope(|scope| {
            let writers = ["a", "b", "c", "d"].map(|tag| {
                scope.spawn(move || {
                    api.put(path, json!({"AddTags": [tag]}).to_string())
                        .unwrap()
                })
            });
            writers.map(|writer| writer.join().unwrap())
        });
        replies.sort_by_key(|reply| reply.status);
        assert_eq!(
            replies.each_ref().map(|reply| reply.status),
            [200, 409, 409, 409]
        );
        assert_eq!(replies[0].header("x-weft-applied"), Some("update, cas"));
        assert_eq!(
            replies[1].header("x-weft-reason"),
            Some("local.service.changed")
        );
        let after = api.try_json(&format!("/v1/agent/service/{id}?hash={hash}&sources"));
        assert_eq!(after.unwrap(), replies[0].json());
        let outdated = format!("services update {id} -reset -cas={hash}");
        assert_eq!(run(&w, w.token(), &outdated).0, Some(6));
    }
    let only_proxy = api.with_rules(r#"service "db-sidecar-proxy" { policy = "write" }"#);
    let reset = only_proxy.put("/v1/agent/service/update/db-sidecar-proxy?reset", "");
    assert_eq!(reset.unwrap().status, 403, "a proxy needs its destination");
}

#[test]
fn update_of_file_service_in_namespace_survives_reload_and_crash() {
    let mut w = World::servers(1).clients(1).start();
    succeed(&w, w.token(), "namespace create -name=shop");
    let token = w.at(CLIENT).as_service("shop/db").token().to_owned();
    let file = w.config_dir(CLIENT).join("db.hcl");
    let define = |tag: &str| {
        let text = format!(
            "service {{\n name = \"db\"\n namespace = \"shop\"\n token = \"{token}\"\n tags = [\"{tag}\"]\n}}\n"
        );
        std::fs::write(&file, text).unwrap();
    };
    let has_tags = |w: &World, tags: &[&str]| {
        wait_in_catalog(w, "service/db?ns=shop", "/Service/Tags", &json!(tags));
    };
    define("v1");
    succeed(&w, w.token(), "reload");
    assert_eq!(
        run(&w, w.token(), "services update db -add-tag=canary").0,
        Some(3)
    );
    succeed(&w, &token, "services update shop/db -add-tag=canary");
    has_tags(&w, &["v1", "canary"]);
    define("v2");
    succeed(&w, w.token(), "reload");
    has_tags(&w, &["v2", "canary"]);

    w.kill(CLIENT);
    define("v3");
    w.launch(CLIENT);
    w.wait_ready(CLIENT);
    has_tags(&w, &["v3", "canary"]);
    let shown = succeed(&w, &token, "services show -namespace=shop db -o json");
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown["Sources"]["Overlay"], json!({"AddTags": ["canary"]}));
    succeed(&w, &token, "services update -namespace=shop db -reset");
    has_tags(&w, &["v3"]);
}

#[test]
fn invalid_update_names_its_cause_and_changes_nothing() {
    let w = World::dev().start();
    let api = w.at(1);
    api.register(&json!({"Name": "db"}));
    let before = api.try_json("/v1/agent/service/db?sources").unwrap();
    let add = r#"{"AddTags":["a"]}"#;
    for (target, body, status, named) in [
        ("db", "", 400, "AddTags"),
        ("db", r#"{"AddTags":["a"],"Port":1}"#, 400, "Port"),
        ("db?cas=", add, 400, "cas"),
        ("db?cas=7", add, 400, "cas"),
        ("db?reset=maybe", add, 400, "reset"),
        ("cache", add, 404, "cache"),
    ] {
        let reply = api.put(&format!("/v1/agent/service/update/{target}"), body);
        let reply = reply.unwrap();
        assert_eq!(reply.status, status, "{target} {body}");
        assert!(reply.text().contains(named), "{}", reply.text());
    }
    assert_eq!(
        api.try_json("/v1/agent/service/db?sources").unwrap(),
        before
    );
}

#[test]
fn commands_fail_against_an_agent_without_these_features() {
    let agent = FakeAgent::start(|request| {
        Some(match request {
            "PUT /v1/agent/service/register" => (200, String::new()),
            _ if request.starts_with("PUT") => (405, "method PUT not allowed".to_owned()),
            _ => (200, json!({"ID": "db", "Service": "db"}).to_string()),
        })
    });
    let dir = tempfile::tempdir().unwrap();
    let check =
        json!({"tag": "a", "http": "http://db.invalid/", "interval": "1s", "expect_body": "a"});
    let new = json!({"service": {"name": "db", "tag_checks": [check]}});
    std::fs::write(dir.path().join("new.json"), new.to_string()).unwrap();
    std::fs::write(dir.path().join("old.json"), r#"{"service":{"name":"db"}}"#).unwrap();
    for (arguments, code, expected) in [
        ("register old.json", 0, "Registered service: db"),
        ("register new.json", 1, "without ExpectBody, TagChecks"),
        ("update db -add-tag=a", 1, "older than this command"),
        ("show db", 1, "older than this command"),
    ] {
        let mut command = Command::new(weft());
        command.arg("services").args(arguments.split(' '));
        command.arg(format!("-http-addr={}", agent.address()));
        let output = command.current_dir(dir.path()).output().unwrap();
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(expected), "{printed}");
    }
}
