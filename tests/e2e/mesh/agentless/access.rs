//! Tests the credentials of sidecars: what they permit, and how failures are reported.

use std::process::Command;

use serde_json::json;
use weft_harness::machines::with_only_loopback;
use weft_harness::mesh::{ask, intend};
use weft_harness::profile::ClusterFiles;
use weft_harness::{World, acl, output_text, weft};

use super::{DB_UPSTREAM, Sidecar, SidecarCluster};

#[test]
fn invalid_and_unknown_variables_are_reported_by_name() {
    let mut command = Command::new(weft());
    command.arg("sidecar").env_clear().envs([
        ("WEFT_SIDECAR_SERVERS", "127.0.0.1"),
        ("WEFT_SIDECAR_SERVCE", "web"),
        ("WEFT_SIDECAR_PORT", "http"),
    ]);
    let output = command.output().unwrap();
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(78), "{text}");
    for expected in [
        "WEFT_SIDECAR_SERVICE is not set",
        "WEFT_SIDECAR_SERVCE is unknown; did you mean WEFT_SIDECAR_SERVICE?",
        "WEFT_SIDECAR_PORT needs a port",
    ] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn unreadable_token_file_is_an_invalid_variable() {
    let mut command = Command::new(weft());
    command.arg("sidecar").env_clear().envs([
        ("WEFT_SIDECAR_SERVERS", "127.0.0.1:1"),
        ("WEFT_SIDECAR_SERVICE", "web"),
        ("WEFT_SIDECAR_TOKEN_FILE", "no-such-file"),
    ]);
    let output = command.output().unwrap();
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(78), "{text}");
    assert!(text.contains("WEFT_SIDECAR_TOKEN_FILE"), "{text}");
}

#[test]
#[ignore = "needs network namespaces"]
fn unreadable_upstream_is_reported_with_advice_for_a_sidecar() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        let server = w.at(1);
        server
            .put("/v1/namespace", r#"{"Name": "shop"}"#)
            .unwrap()
            .ok();
        let db = json!({"Name": "db", "Namespace": "shop", "Port": 1, "Connect": {"SidecarService": {}}});
        server
            .put("/v1/agent/service/register", db.to_string())
            .unwrap()
            .ok();
        let web = cluster.sidecar(0, "web", &[("UPSTREAMS", "shop/db:5432")]);
        w.until("the sidecar to name the missing policy", || {
            web.log().contains("builtin/namespace-read").then_some(())
        });
        assert!(!web.log().contains("acl.tokens.agent"), "{}", web.log());
        let metrics = server
            .get("/v1/agent/metrics?format=prometheus")
            .unwrap()
            .text();
        let logins = r#"weft_logins_total{type="jwt",outcome="succeeded"} 1"#;
        assert!(metrics.contains(logins), "{metrics}");
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn sidecar_that_cannot_log_in_or_register_exits_with_the_cause() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        let of_web = cluster.bearer_token("web");
        let other = ClusterFiles::unrelated(&w.path("other"), "s9", "127.0.0.9");
        let other_ca = std::fs::read_to_string(other.folder().join("consul-agent-ca.pem")).unwrap();
        let without_login = [("AUTH_METHOD", ""), ("BEARER_TOKEN", "")];
        let unknown_token = [
            without_login[0],
            without_login[1],
            ("TOKEN", "no-such-token"),
        ];
        let cases: [(&[_], i32, &str); 9] = [
            (&[("BEARER_TOKEN", "not-a-jwt")], 4, "cannot log in: "),
            (&[("AUTH_METHOD", "other")], 4, "acl.auth_method.unknown"),
            (
                &[("BEARER_TOKEN", &of_web)],
                4,
                "lacks permission 'service:write' on \"db\"",
            ),
            (
                &without_login,
                4,
                "needs a token that may write its service",
            ),
            (&unknown_token, 4, "ACL not found"),
            (&[("CA_CERT", &other_ca)], 4, "check WEFT_SIDECAR_CA_CERT"),
            (&[("DATACENTER", "dc2")], 4, "server.dc2.consul"),
            (&[("CA_CERT", "")], 4, "rpc.tls_required"),
            (
                &[("SERVERS", "127.0.0.1:1"), ("START_TIMEOUT", "1s")],
                7,
                "refused",
            ),
        ];
        let sidecars = (1..).zip(cases).map(|(n, (variables, code, cause))| {
            (cluster.sidecar(n, "db", variables), code, cause)
        });
        for (mut sidecar, code, cause) in Vec::from_iter(sidecars) {
            assert_eq!(sidecar.wait_exit().code(), Some(code), "{cause}");
            let log = sidecar.log();
            assert!(
                log.lines().last().unwrap().contains(cause),
                "{cause}: {log}"
            );
            assert!(!log.contains(&of_web) && !log.contains("no-such-token"));
        }
        assert_eq!(cluster.records(), [0, 0, 0]);
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn servers_admit_no_sidecar_by_default() {
    with_only_loopback(|| {
        let w = World::servers(1).start();
        let db = w.at(1).as_service("db");
        let mut sidecar = Sidecar::start(&w, 1, "db", &[("TOKEN", db.token())]);
        assert_eq!(sidecar.wait_exit().code(), Some(4));
        assert!(sidecar.log().contains("allow_tls = true"));
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn token_of_a_service_cannot_change_the_instance_of_a_sidecar() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let _db = cluster.db(1);
        let before = cluster.list("/v1/catalog/service/db");
        let node = &cluster.db_nodes()[0];
        let service = json!({"ID": node, "Service": "db", "Port": 1});
        let check = json!({"Node": node, "CheckID": "c", "ServiceID": node, "Status": "critical"});
        let same_service = cluster.w.at(1).as_service("db");
        for (path, body) in [
            (
                "catalog/deregister",
                json!({"Node": node, "ServiceID": node}),
            ),
            (
                "catalog/register",
                json!({"Node": node, "SkipNodeUpdate": true, "Service": service}),
            ),
            (
                "txn",
                json!([{"Service": {"Verb": "delete", "Node": node, "Service": service}}]),
            ),
            ("txn", json!([{"Check": {"Verb": "set", "Check": check}}])),
        ] {
            let reply = same_service
                .put(&format!("/v1/{path}"), body.to_string())
                .unwrap();
            assert!(
                reply.text().contains("node:write"),
                "{body}: {}",
                reply.text()
            );
        }
        assert_eq!(cluster.list("/v1/catalog/service/db"), before);
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn sidecar_in_a_namespace_follows_its_token_file() {
    with_only_loopback(|| {
        let cluster = SidecarCluster::start(1);
        let w = &cluster.w;
        w.at(1)
            .put("/v1/namespace", r#"{"Name": "shop"}"#)
            .unwrap()
            .ok();
        let _db = cluster.db(1);
        let file = w.path("token");
        let new_token = || {
            let token = acl::create(
                &w.at(1),
                &json!({"ServiceIdentities": [{"ServiceName": "shop/web"}]}),
            );
            std::fs::write(w.path("next"), &token.secret).unwrap();
            std::fs::rename(w.path("next"), &file).unwrap();
            token
        };
        let first = new_token();
        let variables = [
            ("TOKEN_FILE", file.to_str().unwrap()),
            ("NAMESPACE", "shop"),
            ("UPSTREAMS", "default/db:5432"),
        ];
        let mut web = Sidecar::start(w, 0, "web", &variables);
        web.wait_for("/ready");
        assert!(
            ask(DB_UPSTREAM).is_err(),
            "the intention is for default/web"
        );
        intend(&w.at(1), "shop/web", "db", "allow");
        w.until("db to answer web", || ask(DB_UPSTREAM).ok());

        w.at(1)
            .delete(&format!("/v1/acl/token/{}", first.accessor))
            .unwrap()
            .ok();
        w.until("the servers to reject the sidecar", || {
            (!web.responds("/health")).then_some(())
        });
        let second = new_token();
        web.wait_for("/health");
        let _other_db = cluster.db(2);
        w.until("web to find the new instance", || {
            ask(DB_UPSTREAM).ok().filter(|name| name == "db-2")
        });
        web.stop();
        assert_eq!(cluster.records(), [2, 2, 2]);
        w.at(1)
            .with_token(&second.secret)
            .get("/v1/acl/token/self")
            .unwrap()
            .ok();
    });
}
