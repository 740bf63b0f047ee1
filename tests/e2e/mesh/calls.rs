//! Tests calls between two services through the mesh, on the same host and across hosts.

use serde_json::json;
use weft_harness::mesh::{Application, Call, ask, counted, intend, proxy, register};
use weft_harness::{World, output_text};

/// Tests calls from `web` on node `web_at` to `db` on node `db_at`. Node 1 is the server and node 11 is a client agent.
fn web_calls_db(db_at: usize, web_at: usize) {
    let w = World::servers(1).clients(usize::from(web_at == 11)).start();
    let there = w.at(db_at);
    let here = w.at(web_at);
    let db = Application::start("db", &format!("{}:5432", w.address(db_at)));
    let web = Application::start("web", &format!("{}:8080", w.address(web_at)));
    let upstream = format!("{}:9191", w.address(web_at));
    register(
        &there,
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    let calls_db = proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    register(&here, web.address(), &calls_db);

    // With a default-deny ACL policy, a call requires an intention.
    w.until("the call without an intention to be refused", || {
        ask(&upstream).err()?;
        let reason = [r#"reason="intention.default_deny""#];
        (counted(&there, "weft_proxy_refusals_total", &reason) > 0).then_some(())
    });
    intend(&here, "web", "db", "allow");
    w.until("db to answer web", || {
        ask(&upstream).ok().filter(|identity| identity == "db")
    });
    let mut open = Call::open(&upstream).unwrap();
    assert_eq!(open.ask("one").unwrap(), "db");

    // A deny intention closes open connections. The reason is reported by both the destination and the source proxy.
    intend(&here, "web", "db", "deny");
    open.ended().unwrap();
    let pair = [r#"source="web""#, r#"destination="db""#];
    let refused = |agent, reason| {
        let labels = [pair[0], pair[1], reason];
        counted(agent, "weft_proxy_refusals_total", &labels)
    };
    // Poll, because proxy threads see the new intention at different times, so a call may be accepted and then closed
    // without being counted as denied. Counters are also reported only periodically.
    w.until("the refusal to be counted on both sides", || {
        ask(&upstream).err()?;
        let decided = refused(&there, r#"reason="intention.deny""#);
        let felt = refused(&here, r#"reason="intention.denied""#);
        (decided > 0 && felt > 0).then_some(())
    });
    let log = w.log(db_at);
    assert!(log.contains("reason=intention.deny"), "{log}");

    intend(&here, "web", "db", "allow");
    w.until("db to answer web again", || ask(&upstream).ok());
    let status = output_text(&w.cli(web_at, &["proxy", "status"]));
    assert!(status.contains("db=1"), "{status}");
    assert!(counted(&there, "weft_proxy_connections_opened_total", &pair) >= 3);
}

#[test]
fn intentions_govern_calls_on_same_host() {
    web_calls_db(1, 1);
}

#[test]
fn intentions_govern_calls_across_hosts() {
    web_calls_db(1, 11);
}

#[test]
fn discovery_chain_is_exposed_and_prefers_nearby_instances() {
    let agent = "-hcl=locality { region = \"eu\" zone = \"a\" }";
    let w = World::servers(1).clients(1).with(agent).start();
    let at = w.at(11);
    intend(&at, "web", "db", "allow");
    let db = Application::start("db", &format!("{}:5432", w.address(11)));
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    let upstream = format!("{}:9191", w.address(11));
    register(&at, db.address(), &proxy("db", 21_000, db.address(), &[]));
    let calls_db = proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    register(&at, web.address(), &calls_db);
    let far = json!({"Node": "far", "Address": w.address(11), "Locality": {"Region": "eu", "Zone": "b"},
        "Service": {"Service": "db-sidecar-proxy", "ID": "db-far", "Kind": "connect-proxy", "Port": 1,
            "Proxy": {"DestinationServiceName": "db"}}});
    let far = at.put("/v1/catalog/register", far.to_string());
    far.unwrap().ok();
    let resolver = json!({"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "2s",
        "PrioritizeByLocality": {"Mode": "failover"}});
    at.put("/v1/config", resolver.to_string()).unwrap().ok();

    w.until("the far instance to come second", || {
        let plan = at.get("/v1/agent/connect/proxies/config/web-sidecar-proxy");
        let plan = plan.ok().filter(|plan| plan.status == 200)?.json();
        let targets = plan.pointer("/Config/Upstreams/0/Branches/0/Targets")?;
        let address = |at: usize| targets[at]["Endpoints"][0]["Address"].as_str();
        (address(0)?.ends_with(":21000") && address(1)?.ends_with(":1")).then_some(())
    });
    // Poll, because the plan is published shortly before the proxy starts listening.
    let answer = w.until("an answer through the proxies", || ask(&upstream).ok());
    assert_eq!(answer, "db");
    let chain = output_text(&w.cli(11, &["config", "chain", "-o", "json", "db"]));
    for expected in [r#""ConnectTimeout": "2s""#, r#""Mode": "failover""#] {
        assert!(chain.contains(expected), "{chain}");
    }
    let topology = at.get("/v1/internal/ui/service-topology/web?kind=");
    let topology = topology.unwrap().ok().json();
    assert_eq!(topology["Upstreams"][0]["Name"], "db", "{topology}");
}

#[test]
fn upstream_idle_timeout_applies_to_tunneled_and_local_connections() {
    let w = World::servers(1).clients(1).start();
    let db = Application::start("db", &format!("{}:5432", w.address(1)));
    intend(&w.at(1), "web", "db", "allow");
    register(
        &w.at(1),
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    let calls = [1, 11].map(|n| {
        let upstream = format!("{}:9191", w.address(n));
        let unused = format!("{}:8080", w.address(n)).parse().unwrap();
        let mut sidecar = proxy("web", 21_001, unused, &[("db", &upstream)]);
        sidecar["Proxy"]["Upstreams"][0]["Config"] = json!({"idle_timeout_ms": 2_000});
        register(&w.at(n), unused, &sidecar);
        w.until("an answer", || {
            let mut call = Call::open(&upstream).ok()?;
            call.ask("hello").ok().map(|_| call)
        })
    });
    for mut call in calls {
        call.ended().unwrap();
    }
}
