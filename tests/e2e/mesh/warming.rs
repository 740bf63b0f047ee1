//! Tests that calls do not fail while a client agent is still fetching the data needed to route them.

use std::io::ErrorKind;
use std::thread;

use serde_json::json;
use weft_harness::mesh::{Application, Call, ask, intend, problems, proxy, register};
use weft_harness::process::{Process, read_log};
use weft_harness::{Api, TIME_LIMIT, World};

const SERVER: usize = 1;
const CLIENT: usize = 11;

/// A fixture in which `web` on a client agent calls `old`. The service `new` is also ready, but that agent has no
/// cached data for it.
struct WebCallsOld {
    w: World,
    /// The client agent, with the token of `web`.
    as_web: Api,
    web: Application,
    upstream: String,
    _called: [Application; 2],
}

impl WebCallsOld {
    fn start() -> Self {
        let w = World::servers(1).clients(1).start();
        let called = [("old", 0), ("new", 1)].map(|(name, n)| {
            let application =
                Application::start(name, &format!("{}:{}", w.address(SERVER), 5432 + n));
            let address = application.address();
            let port = 21_000 + n;
            intend(&w.at(SERVER), "web", name, "allow");
            register(&w.at(SERVER), address, &proxy(name, port, address, &[]));
            w.until("the called proxy to listen", || {
                Call::open(&format!("{}:{port}", address.ip())).ok()
            });
            application
        });
        let web = Application::start("web", &format!("{}:8080", w.address(CLIENT)));
        let upstream = format!("{}:9191", w.address(CLIENT));
        let as_web = w.at(CLIENT).as_service("web");
        as_web.register(&proxy("web", 21_000, web.address(), &[("old", &upstream)]));
        assert_eq!(first_answer(&w, &upstream), "old");
        Self {
            w,
            as_web,
            web,
            upstream,
            _called: called,
        }
    }
}

/// Waits until `address` accepts a connection, and returns the name of the service that responds on it.
#[track_caller]
fn first_answer(w: &World, address: &str) -> String {
    let mut call = w.until("the upstream to listen", || Call::open(address).ok());
    call.ask("hello").unwrap()
}

#[track_caller]
fn assert_closed(address: &str) {
    let error = Call::open(address).err().map(|error| error.kind());
    assert_eq!(error, Some(ErrorKind::ConnectionRefused), "{address}");
}

#[test]
fn new_proxy_listens_only_after_upstreams_are_resolved() {
    let mesh = WebCallsOld::start();
    let w = &mesh.w;
    let agent = mesh.w.at(CLIENT);
    let upstream = format!("{}:9192", w.address(CLIENT));
    // Use a second proxy for `web`. Its certificate is already cached, so it waits only for the upstream's instances.
    let mut second = proxy("web", 21_001, mesh.web.address(), &[("new", &upstream)]);
    second["ID"] = json!("second");
    // Polling the proxy status also loads the operator's token into the agent's cache, before the server is paused.
    w.until("the first proxy to have no problems", || {
        problems(&agent).is_empty().then_some(())
    });
    w.pause(SERVER);
    thread::scope(|scope| {
        scope.spawn(|| mesh.as_web.register(&second));
        w.until("the plan without instances", || {
            problems(&agent)
                .into_iter()
                .find(|problem| problem.starts_with("proxy.endpoints_unknown"))
        });
        assert_closed(&upstream);
        assert_closed(&format!("{}:21001", w.address(CLIENT)));
        assert!(problems(&agent).concat().contains("proxy.warming"));
        w.resume(SERVER);
    });
    assert_eq!(first_answer(w, &upstream), "new");
}

#[test]
fn flag_configured_proxy_serves_first_call_successfully() {
    let mesh = WebCallsOld::start();
    let w = &mesh.w;
    let upstream = format!("{}:9192", w.address(CLIENT));
    let arguments = [
        "connect",
        "proxy",
        "-service=web",
        &format!("-upstream=new:{upstream}"),
    ];
    let log = w.path("proxy.log");
    w.pause(SERVER);
    let _proxy = Process::spawn(
        &mut w.cli_command(CLIENT, mesh.as_web.token(), &arguments),
        &log,
    )
    .unwrap();
    w.until("the proxy to have its certificate", || {
        let log = read_log(&log);
        log.find("proxy.warming")
            .or_else(|| log.find("proxy is up to date"))
    });
    assert_closed(&upstream);
    w.resume(SERVER);
    assert_eq!(first_answer(w, &upstream), "new");
}

#[test]
fn calls_succeed_while_upstream_is_redirected() {
    let mesh = WebCallsOld::start();
    let server = mesh.w.at(SERVER);
    let upstream = &mesh.upstream;
    let redirect =
        json!({"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "new"}});
    thread::scope(|scope| {
        scope.spawn(|| server.put("/v1/config", redirect.to_string()).unwrap().ok());
        // Call in a tight loop, because the agent lacks the data for only a few milliseconds.
        let deadline = mesh.w.now() + TIME_LIMIT;
        while ask(upstream).unwrap() == "old" {
            assert!(mesh.w.now() < deadline, "the redirect has no effect");
        }
    });
}
