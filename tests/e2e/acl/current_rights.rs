//! Tests that a request is authorized against the same state that serves it, and that a request with no effect is not
//! written to the Raft log.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use weft_harness::machines::{Network, in_own_network};
use weft_harness::mesh::{proxy, register};
use weft_harness::{Api, World, acl};

#[test]
#[ignore = "needs network namespaces"]
fn lagging_server_rejects_deleted_token() {
    in_own_network(|| {
        let w = World::servers(3).on_machines(Network::first()).start();
        let leader = w.leader();
        let follower = w.follower();
        let token = acl::token(&w.at(leader), r#"key_prefix "" { policy = "write" }"#);
        let stolen = w.at(follower).with_token(&token.secret);
        stolen.kv_put("password", "old");

        w.machine(follower).set_separated(&w.machine(leader), true);
        w.pause(follower);
        w.at(leader)
            .delete(&format!("/v1/acl/token/{}", token.accessor))
            .unwrap()
            .ok();
        w.at(leader).kv_put("password", "new");
        let statuses = std::thread::scope(|scope| {
            let read = scope.spawn(|| stolen.get("/v1/kv/password?raw").unwrap().status);
            let write = scope.spawn(|| stolen.put("/v1/kv/planted", "yes").unwrap().status);
            w.resume(follower);
            std::thread::sleep(Duration::from_millis(300));
            w.machine(follower).set_separated(&w.machine(leader), false);
            [read, write].map(|request| request.join().unwrap())
        });
        assert_eq!(statuses[0], 403);
        assert_ne!(statuses[1], 200);
        assert_eq!(w.at(leader).kv_get("planted", ""), None);
    });
}

#[test]
fn streaming_response_is_closed_when_token_becomes_invalid() {
    let w = World::servers(1)
        .clients(1)
        .with(r#"-hcl=acl { token_ttl = "1s" }"#)
        .start();
    let rules = r#"agent_prefix "" { policy = "read" } service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;
    let token = acl::token(&w.at(1), rules);
    let paths = ["/v1/agent/monitor", "/v1/internal/ui/events?topic=services"];
    let streams = [1, 11]
        .into_iter()
        .flat_map(|n| paths.map(|path| (n, path)))
        .map(|(n, path)| {
            let mut stream = TcpStream::connect(format!("{}:8500", w.address(n))).unwrap();
            let secret = &token.secret;
            write!(
                stream,
                "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX-Consul-Token: \
                 {secret}\r\n\r\n"
            )
            .unwrap();
            stream
                .set_read_timeout(Some(Duration::from_secs(10)))
                .unwrap();
            let mut status = [0; 12];
            stream.read_exact(&mut status).unwrap();
            assert_eq!(&status, b"HTTP/1.1 200", "{path}");
            stream
        });
    let streams: Vec<_> = streams.collect();
    w.at(1)
        .delete(&format!("/v1/acl/token/{}", token.accessor))
        .unwrap()
        .ok();
    for mut stream in streams {
        stream.set_nonblocking(true).unwrap();
        w.until("the stream to end", || {
            match stream.read(&mut [0; 65_536]) {
                Ok(0) => Some(()),
                Err(error) if error.kind() != std::io::ErrorKind::WouldBlock => Some(()),
                _ => None,
            }
        });
    }
}

fn last_log_index(server: &Api) -> String {
    let about = server.try_json("/v1/agent/self").unwrap();
    about["Stats"]["raft"]["last_log_index"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[test]
fn rejected_and_no_op_requests_are_not_written_to_raft_log() {
    let w = World::servers(1).start();
    let api = w.at(1);
    let unknown = "11111111-2222-4333-8444-555555555555";
    let node =
        json!({"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "db"}}).to_string();
    let entry = json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}).to_string();
    let routes = json!([{"Destination": {"Service": "other"}}]);
    let router = json!({"Kind": "service-router", "Name": "db", "Routes": routes}).to_string();
    let failing = json!([
        {"KV": {"Verb": "set", "Key": "b"}},
        {"KV": {"Verb": "check-index", "Key": "a", "Index": 1}}
    ])
    .to_string();
    let intention = "/v1/connect/intentions/exact?source=web&destination=db";
    let mut requests = vec![
        ("PUT", "/v1/kv/a".to_owned(), "1"),
        ("PUT", "/v1/kv/a?cas=0".to_owned(), "2"),
        ("PUT", format!("/v1/kv/a?acquire={unknown}"), "2"),
        ("DELETE", "/v1/kv/none?recurse".to_owned(), ""),
        ("PUT", "/v1/txn".to_owned(), &failing),
        ("PUT", "/v1/catalog/register".to_owned(), &node),
        (
            "PUT",
            "/v1/catalog/deregister".to_owned(),
            r#"{"Node": "none"}"#,
        ),
        ("PUT", "/v1/config".to_owned(), &entry),
        ("PUT", "/v1/config".to_owned(), &router),
        ("DELETE", "/v1/config/service-defaults/none".to_owned(), ""),
        ("PUT", intention.to_owned(), r#"{"Action": "allow"}"#),
        (
            "PUT",
            "/v1/session/create".to_owned(),
            r#"{"Node": "none"}"#,
        ),
    ];
    let by_name =
        weft_http::routes().filter(|route| route.method != "GET" && route.path.ends_with('/'));
    let removals =
        by_name.filter(|route| route.method == "DELETE" || route.path.starts_with("/v1/session/"));
    requests.extend(removals.map(|route| {
        (
            route.method.as_str(),
            format!("{}{unknown}", route.path),
            "",
        )
    }));
    let mut callers: Vec<_> = requests
        .into_iter()
        .map(|request| (api.clone(), request))
        .collect();
    let anonymous = weft_http::routes().filter(|route| route.method != "GET");
    callers.extend(anonymous.map(|route| {
        (
            api.with_token(""),
            (
                route.method.as_str(),
                route.path.to_owned(),
                r#"{"Node": "n1", "CheckID": "none"}"#,
            ),
        )
    }));
    let logged = callers
        .into_iter()
        .filter_map(|(caller, (method, path, body))| {
            // Repeat the request, because the first attempt may change state and the leader also writes log entries in
            // the background.
            let is_logged = (0..4).all(|_| {
                let before = last_log_index(&api);
                caller.request(method, &path, body.as_bytes()).unwrap();
                last_log_index(&api) != before
            });
            is_logged.then(|| format!("{method} {path}"))
        });
    assert_eq!(logged.collect::<Vec<_>>(), Vec::<std::path::PathBuf>::new());
}

#[test]
fn concurrent_intention_creates_for_same_destination_all_succeed() {
    let w = World::servers(3).start();
    std::thread::scope(|scope| {
        for client in 0..9 {
            let api = w.at(client % 3 + 1);
            scope.spawn(move || {
                for n in 0..10 {
                    let intention = json!({
                        "SourceName": format!("app-{client}-{n}"),
                        "DestinationName": "db", "Action": "allow"
                    });
                    api.request(
                        "POST",
                        "/v1/connect/intentions",
                        intention.to_string().as_bytes(),
                    )
                    .unwrap()
                    .ok();
                }
            });
        }
    });
    let entry = w
        .at(1)
        .try_json("/v1/config/service-intentions/db")
        .unwrap();
    assert_eq!(entry["Sources"].as_array().unwrap().len(), 90);
}

#[test]
fn service_token_cannot_access_other_resources_on_host() {
    let w = World::servers(1).clients(1).start();
    let agent = w.at(11);
    let db = format!("{}:5432", w.address(11)).parse().unwrap();
    register(&agent, db, &proxy("db", 21_000, db, &[]));
    agent.register(&json!({"Name": "queue", "Check": {"TTL": "1h"}}));
    let notes = w.path("notes.txt");
    std::fs::write(&notes, "keep me").unwrap();
    let sidecar = |proxy| json!({"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Proxy": proxy}}});
    let socket = |path: PathBuf| {
        sidecar(json!({"Upstreams": [{"DestinationName": "db", "LocalBindSocketPath": path}]}))
    };
    let web = agent.as_service("web");
    for (registration, missing) in [
        (
            json!({"Name": "web", "Check": {"CheckID": "service:queue", "TTL": "1h"}}),
            "service:write",
        ),
        (
            json!({"Name": "web", "Kind": "mesh-gateway", "Port": 8443}),
            "mesh:write",
        ),
        (socket(w.data_dir(11).join("node-id")), "agent:write"),
        (
            sidecar(json!({"LocalServiceSocketPath": "/run/docker.sock"})),
            "agent:write",
        ),
        (sidecar(json!({"LocalServicePort": 8500})), "agent:write"),
        (
            sidecar(json!({"LocalServicePort": 5432})),
            "bypassing its intentions",
        ),
    ] {
        let reply = web
            .put("/v1/agent/service/register", registration.to_string())
            .unwrap();
        assert!(
            reply.status == 403 && reply.text().contains(missing),
            "{registration}: {}",
            reply.text()
        );
    }
    web.register(&socket(notes.clone()));
    w.until("the proxy to say why it does not listen", || {
        agent
            .get("/v1/agent/connect/proxies")
            .ok()?
            .text()
            .contains("not a socket")
            .then_some(())
    });
    assert_eq!(std::fs::read_to_string(&notes).unwrap(), "keep me");

    for n in w.names() {
        assert_eq!(
            readable_by_others(&w.data_dir(n)),
            Vec::<std::path::PathBuf>::new()
        );
    }
}

#[test]
fn namespace_token_cannot_reach_port_of_default_service_with_slash_in_name() {
    let w = World::servers(1).start();
    let agent = w.at(1);
    agent
        .put("/v1/namespace", json!({"Name": "shop"}).to_string())
        .unwrap()
        .ok();
    let db = format!("{}:5432", w.address(1)).parse().unwrap();
    agent.register(&json!({"Name": "shop/db", "Port": 5432}));
    agent.register(&proxy("shop/db", 21_000, db, &[]));
    let rules = r#"namespace "shop" { service_prefix "" { policy = "write" } }"#;
    let token = acl::token(&agent, rules);
    let registration = json!({
        "Name": "web",
        "Namespace": "shop",
        "Port": 8080,
        "Connect": {"SidecarService": {"Proxy": {"LocalServicePort": 5432}}},
    });

    let reply = agent
        .with_token(&token.secret)
        .put("/v1/agent/service/register", registration.to_string())
        .unwrap();

    assert_eq!(reply.status, 403, "{}", reply.text());
    assert!(reply.text().contains("bypassing its intentions"));
}

fn readable_by_others(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().flatten();
    let found = entries.flat_map(|entry| match entry.metadata() {
        Ok(about) if about.is_dir() => readable_by_others(&entry.path()),
        Ok(about) if about.is_file() && about.permissions().mode() & 0o007 != 0 => {
            vec![entry.path()]
        }
        _ => Vec::new(),
    });
    found.collect()
}
