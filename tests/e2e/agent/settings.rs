//! Tests that every setting is applied, reported or rejected. A setting that has no effect is reported in the write
//! response, in the status of the affected proxies, and by `weft check`.

use std::net::TcpStream;

use serde_json::json;
use weft_harness::mesh::{Application, ask, intend, problems, proxy, register};
use weft_harness::{Api, World, output_text};

const WARNINGS: &str = "x-weft-warnings";

fn written(at: &Api, entry: &serde_json::Value) -> String {
    let answer = at.put("/v1/config", entry.to_string()).unwrap().ok();
    assert_eq!(answer.text(), "true");
    answer.header(WARNINGS).unwrap_or_default().to_owned()
}

#[test]
fn unsupported_required_or_authz_envoy_extension_is_rejected() {
    let w = World::servers(1).start();
    let at = w.at(1);
    let file = w.path("db.hcl");
    let entry = |required: bool| {
        format!(
            "Kind = \"service-defaults\"\nName = \"db\"\nProtocol = \"http\"\n\
             EnvoyExtensions = [{{ Name = \"builtin/lua\", Required = {required} }}]\n"
        )
    };
    let write = |required: bool| {
        std::fs::write(&file, entry(required)).unwrap();
        w.cli(1, &["config", "write", file.to_str().unwrap()])
    };
    let refused = write(true);
    assert_eq!(refused.status.code(), Some(1));
    let text = output_text(&refused);
    assert!(
        text.contains("EnvoyExtensions[0] would have no effect"),
        "{text}"
    );
    assert_eq!(
        at.get("/v1/config/service-defaults/db").unwrap().status,
        404
    );

    // An optional extension is ignored with a warning.
    let taken = write(false);
    assert_eq!(taken.status.code(), Some(0));
    let text = output_text(&taken);
    assert!(
        text.contains("warning: service-defaults db: EnvoyExtensions[0] has no effect"),
        "{text}"
    );
    assert!(
        text.contains("Config entry written: service-defaults/db"),
        "{text}"
    );

    let of_service = json!({"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Proxy": {
        "EnvoyExtensions": [{"Name": "builtin/ext-authz"}]}}}});
    let refused = at.put("/v1/agent/service/register", of_service.to_string());
    let refused = refused.unwrap();
    assert_eq!(refused.status, 400, "{}", refused.text());
    assert_eq!(at.get("/v1/agent/services").unwrap().json(), json!({}));
}

#[test]
fn unknown_protocol_is_rejected() {
    let w = World::servers(1).start();
    let at = w.at(1);
    let defaults =
        |protocol: &str| json!({"Kind": "service-defaults", "Name": "db", "Protocol": protocol});
    let of_all = |protocol: &str| json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": protocol}});
    for entry in [defaults("htpp"), of_all("htpp"), defaults("https")] {
        let answer = at.put("/v1/config", entry.to_string()).unwrap();
        let text = answer.text();
        assert!(
            answer.status == 500 && text.contains("invalid value for protocol"),
            "{text}"
        );
    }
    for entry in [defaults("HTTP"), of_all("gRPC"), defaults("")] {
        assert_eq!(written(&at, &entry), "", "{entry}");
    }
}

#[test]
fn ineffective_settings_are_reported_by_write_status_and_check() {
    let w = World::servers(1).start();
    let at = w.at(1);
    let db = Application::start("db", &format!("{}:5432", w.address(1)));
    register(&at, db.address(), &proxy("db", 21_000, db.address(), &[]));
    w.until("the proxy to listen", || {
        TcpStream::connect(format!("{}:21000", w.address(1))).ok()
    });

    let setting = "service-defaults db: ExternalSNI has no effect";
    let entry = json!({"Kind": "service-defaults", "Name": "db", "ExternalSNI": "db.example.com"});
    assert!(written(&at, &entry).starts_with(setting));
    let read = at.get("/v1/config/service-defaults/db").unwrap().ok();
    assert!(read.header(WARNINGS).unwrap().starts_with(setting));
    w.until("the proxy to name it", || {
        let found = problems(&at);
        found
            .iter()
            .any(|problem| problem.contains(setting))
            .then_some(())
    });
    let checked = w.cli(1, &["check", "-only=mesh.problems"]);
    assert_eq!(
        checked.status.code(),
        Some(0),
        "it carries traffic all the same"
    );
    assert!(
        output_text(&checked).contains(setting),
        "{}",
        output_text(&checked)
    );

    // Also test an entry that does not apply to any proxy.
    let provider = json!({"Kind": "jwt-provider", "Name": "okta", "CacheConfig": {"Size": 9}, "JSONWebKeySet": {"Local": {"Filename": "/k"}}});
    let unused = "jwt-provider okta: CacheConfig.Size has no effect";
    let warned = written(&at, &provider);
    assert!(warned.starts_with(unused), "{warned}");
    w.until("the status to name it", || {
        let status = output_text(&w.cli(1, &["proxy", "status"]));
        status.contains(unused).then_some(())
    });
    let checked = output_text(&w.cli(1, &["check", "-only=mesh.settings"]));
    for named in [setting, unused] {
        assert!(checked.contains(named), "{checked}");
    }
}

#[test]
fn peer_upstream_does_not_route_to_local_service_with_same_name() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    intend(&at, "web", "db", "allow");
    let db = Application::start("db", &format!("{}:5432", w.address(11)));
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    let [here, of_peer] = [9191, 9192].map(|port| format!("{}:{port}", w.address(11)));
    register(&at, db.address(), &proxy("db", 21_000, db.address(), &[]));
    let both = [("db", here.as_str()), ("db", of_peer.as_str())];
    let mut calls_both = proxy("web", 21_001, web.address(), &both);
    calls_both["Proxy"]["Upstreams"][1]["DestinationPeer"] = "east".into();
    at.as_service("web").register(&calls_both);
    w.until("db to answer web", || ask(&here).ok());
    assert!(ask(&of_peer).is_err());
    let found = problems(&at);
    let is_named = |problem: &&String| problem.starts_with("proxy.upstream_peer ");
    assert_eq!(found.iter().filter(is_named).count(), 1, "{found:?}");
}
