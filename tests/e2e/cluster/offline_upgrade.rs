//! Tests that a client agent that is upgraded while no server is reachable keeps serving from the data of the earlier
//! release.
//!
//! The leaf certificates in `tests/data` have expired, so these tests only make calls within one node, which do not
//! need them.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;

use weft_harness::machines::{Network, in_own_network};
use weft_harness::mesh::{Application, problems};
use weft_harness::{TIME_LIMIT, World, dns, http, output_text};

use super::formats::{production_machines, production_token, unpack_production};

const AGENT: usize = 11;
const API_GATEWAY: &str = "10.77.0.11:8081";
const INGRESS_GATEWAY: &str = "10.77.0.11:8082";
const TERMINATING_GATEWAY: &str = "10.77.0.11:8444";
/// Address of the upstream from `web` to itself. No intention explicitly matches this call.
const WEB_TO_WEB: &str = "127.0.0.1:9180";

/// Adds a proxy for `web` with the `WEB_TO_WEB` upstream. The stored data already contains the certificate and views
/// for this proxy.
const CALLING_PROXY: &str = r#"-hcl=service {
  name = "web-caller" kind = "connect-proxy" port = 21100
  proxy {
    destination_service_name = "web"
    local_service_port = 8080
    upstreams = [{ destination_name = "web", local_bind_port = 9180 }]
  }
}"#;
const SERVFAIL: u8 = 2;
const ALLOW_BY_DEFAULT: &str = r#"-hcl=default_intention_policy = "allow""#;

#[test]
#[ignore = "needs network namespaces"]
fn format_4_agent_serves_mesh_without_servers() {
    // The format 4 release did not persist token permissions, so DNS required this down policy there too.
    let token_setting = || r#"-hcl=acl { down_policy = "allow" }"#.to_owned();
    in_own_network(|| serve_data_without_namespaces("v4", token_setting));
}

#[test]
#[ignore = "needs network namespaces"]
fn format_5_agent_serves_mesh_without_servers() {
    // Use this token for DNS, because its permissions are in the stored data. The permissions of the agent's own token
    // are not, since the agent never received a DNS query.
    let token_setting = || {
        let token = production_token("s1");
        format!("-hcl=acl {{ tokens {{ dns = \"{token}\" }} }}")
    };
    in_own_network(|| serve_data_without_namespaces("v5", token_setting));
}

#[test]
#[ignore = "needs network namespaces"]
fn format_6_agent_serves_mesh_without_servers() {
    in_own_network(|| {
        let (mut w, _web) = start_agent_alone("v6");
        let _db = w.on(AGENT, || Application::start("db", "127.0.0.1:8090"));
        expect_gateways_to_reach_web(&w);
        expect_response(&w, "127.0.0.1:9190", 200, "db");
        expect_response(&w, "127.0.0.1:9191", 403, "intention.deny");
        expect_dns_answer(&w, "web.service.consul");
        expect_dns_answer(&w, "db.service.shop.ns.consul");

        // The stored intention for all namespaces still denies the call.
        restart_with(&mut w, ALLOW_BY_DEFAULT);
        expect_response(&w, WEB_TO_WEB, 403, "intention.deny");
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn migration_does_not_recreate_missing_format_6_intentions() {
    in_own_network(|| {
        let mut w = unpack_agent("v6");
        let views = std::fs::read_dir(w.data_dir(AGENT).join("views")).unwrap();
        let is_about_all_namespaces =
            |path: &PathBuf| String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains("*/*");
        let paths = views.map(|entry| entry.unwrap().path());
        let lost: Vec<_> = paths.filter(is_about_all_namespaces).collect();
        assert_eq!(lost.len(), 1);
        std::fs::remove_file(&lost[0]).unwrap();
        w.argument(AGENT, ALLOW_BY_DEFAULT);
        w.launch(AGENT);
        expect_response(&w, WEB_TO_WEB, 403, "intention.unknown");
    });
}

/// Runs the offline checks for a format that predates namespaces. `token_setting` returns the agent flag that lets the
/// agent authorize DNS queries and the test's requests offline.
fn serve_data_without_namespaces(format: &str, token_setting: impl FnOnce() -> String) {
    let (mut w, _web) = start_agent_alone(format);
    expect_gateways_to_reach_web(&w);
    expect_response(&w, WEB_TO_WEB, 403, "intention.default_deny");
    assert_eq!(query(&w, "web.service.consul").rcode, SERVFAIL);

    // On the second start, the agent loads the already migrated views.
    w.argument(AGENT, token_setting());
    restart_with(&mut w, ALLOW_BY_DEFAULT);
    expect_start_without_waiting_for_views(&w);
    expect_gateways_to_reach_web(&w);
    expect_dns_answer(&w, "web.service.consul");
    expect_response(&w, WEB_TO_WEB, 200, "web");
    w.until("the terminating gateway to listen", || {
        w.on(AGENT, || TcpStream::connect(TERMINATING_GATEWAY)).ok()
    });

    // Once a server is reachable again, its intentions for all namespaces apply.
    w.restart(1);
    for command in [
        "operator upgrade finalize",
        "intention create -deny */* */*",
    ] {
        let arguments: Vec<_> = command.split(' ').collect();
        let output = w.cli(1, &arguments);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    w.until("the new intention to deny the call", || {
        call(&w, WEB_TO_WEB).filter(|response| response.contains("intention.deny"))
    });
}

/// Starts the production cluster's client agent, without servers, and the `web` application.
fn start_agent_alone(format: &str) -> (World, Application) {
    let mut w = unpack_agent(format);
    let web = w.on(AGENT, || Application::start("web", "127.0.0.1:8080"));
    w.launch(AGENT);
    (w, web)
}

fn unpack_agent(format: &str) -> World {
    let network = Network::first();
    unpack_production(format);
    let mut w = production_machines(World::plain(1).clients(1), network, "s1");
    w.argument(AGENT, CALLING_PROXY);
    // Raise `max_stale`, because the stored views keep aging and DNS would reject them after ten years.
    w.argument(AGENT, r#"-hcl=dns_config { max_stale = "876000h" }"#);
    w
}

fn restart_with(w: &mut World, argument: &str) {
    w.stop(AGENT);
    w.argument(AGENT, argument);
    w.launch(AGENT);
}

/// Asserts that the gateway reaches `web` without reporting `proxy.warming`. A proxy with a missing view would also
/// start, but only after waiting for the servers.
fn expect_start_without_waiting_for_views(w: &World) {
    w.wait_serving(AGENT);
    w.until("the gateway to reach web", || {
        let found = problems(&w.at(AGENT));
        let waits = found.iter().any(|one| one.starts_with("proxy.warming"));
        assert!(!waits, "{found:?}");
        call(w, API_GATEWAY).filter(|response| response.starts_with("HTTP/1.1 200"))
    });
}

fn expect_gateways_to_reach_web(w: &World) {
    expect_response(w, API_GATEWAY, 200, "web");
    expect_response(w, INGRESS_GATEWAY, 200, "web");
}

/// Asserts the status and content of the first response that is not a 503. Callers receive 503 while the proxies are
/// still starting.
#[track_caller]
fn expect_response(w: &World, address: &str, status: u16, text: &str) {
    let response = w.until(&format!("a response at {address}"), || {
        call(w, address).filter(|response| !response.starts_with("HTTP/1.1 503"))
    });
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text),
        "{address}: {response}"
    );
}

/// Sends a request and returns the raw response, including the headers, which contain the reason ID if the call is
/// denied.
fn call(w: &World, address: &str) -> Option<String> {
    // The ingress gateway routes by the `Host` header.
    let request = "GET / HTTP/1.1\r\nHost: web.ingress.consul\r\nConnection: close\r\n\r\n";
    let address = address.parse().unwrap();
    let mut stream = w.on(AGENT, || http::connect(address, TIME_LIMIT)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let response = io::read_to_string(stream).ok();
    response.filter(|response| !response.is_empty())
}

#[track_caller]
fn expect_dns_answer(w: &World, name: &str) {
    let found = query(w, name);
    assert_eq!(found.answers.len(), 1, "{name}: {found:?}");
}

fn query(w: &World, name: &str) -> dns::Answer {
    w.on(AGENT, || dns::udp("127.0.0.1", name, dns::A, None))
}
