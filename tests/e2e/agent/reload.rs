//! Tests that SIGHUP reloads service files and the log level, and that an invalid file changes nothing.

use rustix::process::Signal;
use weft_harness::{World, output_text};

#[test]
fn reload_applies_services_and_log_level_and_rejects_invalid_files() {
    let mut w = World::plain(1);
    let dir = w.path("conf.d");
    std::fs::create_dir(&dir).unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
    write("web.json", r#"{"service":{"name":"web","port":80}}"#);
    write("log.hcl", "log_level = \"warn\"\n");
    w.argument(1, format!("-config-dir={}", dir.display()));
    let w = w.start();
    let services = || w.at(1).get("/v1/agent/services").unwrap().ok().json();
    assert_eq!(services()["web"]["Port"], 80);
    assert!(!w.log(1).contains("[INFO]"), "the level is warn");

    write("web.json", r#"{"service":{"name":"web","port":8080}}"#);
    write("db.hcl", "service {\n  name = \"db\"\n  port = 5432\n}\n");
    write("log.hcl", "log_level = \"info\"\n");
    w.signal(1, Signal::HUP);
    w.until("the new service", || {
        (services()["db"]["Port"] == 5432).then_some(())
    });
    assert_eq!(services()["web"]["Port"], 8080);
    w.until("the catalog to have it", || {
        let rows = w.at(1).get("/v1/catalog/service/db").unwrap().ok().json();
        (rows.as_array()?.len() == 1).then_some(())
    });
    w.until("a line of the new level", || {
        w.log(1).contains("configuration reloaded").then_some(())
    });

    write(
        "cache.hcl",
        "service {\n  name = \"cache\"\n  port = 6379\n}\n",
    );
    write("bad.hcl", "service {\n  nmae = \"typo\"\n}\n");
    w.signal(1, Signal::HUP);
    w.until("the refusal", || {
        w.log(1).contains("reload refused").then_some(())
    });
    assert!(w.log(1).contains("bad.hcl"), "the file is named");
    let refused = w.cli(1, &["reload"]);
    assert!(
        !refused.status.success() && output_text(&refused).contains("nmae"),
        "{}",
        output_text(&refused)
    );
    assert!(
        !output_text(&refused).contains("\\n"),
        "the report keeps its lines"
    );
    assert!(services()["cache"].is_null(), "all or nothing");
    assert_eq!(
        (&services()["db"]["Port"], &services()["web"]["Port"]),
        (&5432.into(), &8080.into()),
        "the old stays in force"
    );

    std::fs::remove_file(dir.join("bad.hcl")).unwrap();
    std::fs::remove_file(dir.join("db.hcl")).unwrap();
    let reloaded = w.cli(1, &["reload"]);
    assert!(reloaded.status.success(), "{}", output_text(&reloaded));
    w.until("the mended configuration", || {
        (services()["cache"]["Port"] == 6379 && services()["db"].is_null()).then_some(())
    });
}

#[test]
fn reload_preserves_check_status() {
    let mut w = World::plain(1).clients(1);
    let web = |port: u16, at: &str| {
        let checks = format!(
            r#"[{{"id":"alive","ttl":"1h"}},{{"id":"reached","tcp":"{at}:8500","interval":"1s"}}]"#
        );
        format!(r#"{{"service":{{"name":"web","port":{port},"checks":{checks}}}}}"#)
    };
    for n in w.names() {
        let dir = w.path(&format!("conf-{n}"));
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("web.json"), web(80, &w.address(n))).unwrap();
        w.argument(n, format!("-config-dir={}", dir.display()));
    }
    let w = w.start();
    // Test both a server and a client agent. They run checks the same way, but sync the results to the catalog
    // differently.
    for n in w.names() {
        let own = r#"{"Name":"own","Check":{"CheckID":"own","TTL":"1h"}}"#;
        w.at(n).put("/v1/agent/service/register", own).unwrap().ok();
        for id in ["alive", "own"] {
            let path = format!("/v1/agent/check/pass/{id}?note=fine");
            w.at(n).put(&path, "").unwrap().ok();
        }
        let checks = || {
            let path = format!("/v1/health/node/{}", w.node(n));
            let rows = w.at(1).get(&path).ok()?.json();
            let rows = rows.as_array()?.iter();
            let rows = rows.filter(|row| row["ServiceName"] != "");
            let shown = rows.map(|row| {
                let field = |name: &str| row[name].to_string();
                ["CheckID", "Status", "Output", "ModifyIndex"].map(field)
            });
            Some(shown.collect::<Vec<_>>())
        };
        let before = w.until("all to pass", || {
            let found = checks()?;
            let passing = found.iter().all(|check| check[1] == "\"passing\"");
            (found.len() == 3 && passing).then_some(found)
        });

        let dir = w.path(&format!("conf-{n}"));
        std::fs::write(dir.join("web.json"), web(8080, &w.address(n))).unwrap();
        w.signal(n, Signal::HUP);
        w.until("the new port in the catalog", || {
            let rows = w.at(1).get("/v1/catalog/service/web").ok()?.json();
            let mut rows = rows.as_array()?.iter();
            let port = rows.find(|row| row["Node"] == w.node(n).as_str())?["ServicePort"].clone();
            (port == 8080).then_some(())
        });
        assert_eq!(checks().unwrap(), before, "not even for a moment another");
    }
}
