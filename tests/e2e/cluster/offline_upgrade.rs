//! A client agent that is upgraded while no server can be reached continues with the data of the earlier release.
//!
//! The leaf certificates in `tests/data` have expired. Calls within one node do not depend on them, so the tests make those.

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
/// Where `web` calls itself. No intention names that call.
const WEB_TO_WEB: &str = "127.0.0.1:9180";

/// Adds a proxy of `web` with that upstream. The data has the certificate and the views that it needs.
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
fn an_agent_of_format_4_serves_the_mesh_without_servers() {
    // That release did not store the permissions of tokens, so its DNS needed this policy too.
    let token_setting = || r#"-hcl=acl { down_policy = "allow" }"#.to_owned();
    in_own_network(|| serve_data_without_namespaces("v4", token_setting));
}

#[test]
#[ignore = "needs network namespaces"]
fn an_agent_of_format_5_serves_the_mesh_without_servers() {
    // The agent has the stored permissions of this token, but not those of its own: it never got a DNS query.
    let token_setting = || {
        let token = production_token("s1");
        format!("-hcl=acl {{ tokens {{ dns = \"{token}\" }} }}")
    };
    in_own_network(|| serve_data_without_namespaces("v5", token_setting));
}

#[test]
#[ignore = "needs network namespaces"]
fn an_agent_of_format_6_serves_the_mesh_without_servers() {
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
fn lost_intentions_of_format_6_are_not_replaced_by_the_migration() {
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

/// `token_setting` returns the argument with which the agent knows the permissions of DNS queries and of the test.
fn serve_data_without_namespaces(format: &str, token_setting: impl FnOnce() -> String) {
    let (mut w, _web) = start_agent_alone(format);
    expect_gateways_to_reach_web(&w);
    expect_response(&w, WEB_TO_WEB, 403, "intention.default_deny");
    assert_eq!(query(&w, "web.service.consul").rcode, SERVFAIL);

    // The second start finds the migrated views.
    w.argument(AGENT, token_setting());
    restart_with(&mut w, ALLOW_BY_DEFAULT);
    expect_start_without_waiting_for_views(&w);
    expect_gateways_to_reach_web(&w);
    expect_dns_answer(&w, "web.service.consul");
    expect_response(&w, WEB_TO_WEB, 200, "web");
    w.until("the terminating gateway to listen", || {
        w.on(AGENT, || TcpStream::connect(TERMINATING_GATEWAY)).ok()
    });

    // Once a server is back, its intentions for all namespaces apply.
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

/// Starts only the client agent of the production cluster, and the application of `web`.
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
    // The stored views get older with every run, and DNS would refuse them after ten years.
    w.argument(AGENT, r#"-hcl=dns_config { max_stale = "876000h" }"#);
    w
}

fn restart_with(w: &mut World, argument: &str) {
    w.stop(AGENT);
    w.argument(AGENT, argument);
    w.launch(AGENT);
}

/// A proxy that lacks a view starts too, but only after it has waited for the servers.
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

/// The proxies start one after the other, and callers get 503 until then. The first other response must be the expected one.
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

/// The whole response, whose headers have the reason id of a refusal.
fn call(w: &World, address: &str) -> Option<String> {
    // The ingress gateway selects the service by the host.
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
