//! Tests two WAN-federated datacenters: cross-datacenter HTTP and DNS requests, and the outage and recovery of one
//! datacenter.

use serde_json::{Value, json};
use weft_harness::dns::{self, A};
use weft_harness::{Api, World, acl, output_text};

/// Speeds up WAN gossip probes, which are slow by default.
const FAST: &str = "-hcl=gossip_wan { gossip_interval = \"50ms\" probe_interval = \"200ms\" probe_timeout = \"100ms\" suspicion_mult = 2 }";

/// Starts `dc1` with one server and the client agent `c11`, and `dc2` with two servers. The first server of `dc2` joins
/// `dc1` over the WAN.
fn two_datacenters() -> (World, World) {
    let first = World::plain(1).clients(1).with(FAST).start();
    let mut second = World::plain(2).with("-datacenter=dc2").with(FAST);
    second.argument(1, format!("-retry-join-wan={}", first.address(1)));
    let second = second.start();
    for (w, n, names) in [
        (&first, 1, json!(["dc1", "dc2"])),
        (&first, 11, json!(["dc1", "dc2"])),
        (&second, 2, json!(["dc2", "dc1"])),
    ] {
        w.until("the datacenters to know each other", || {
            let known = w.at(n).get("/v1/catalog/datacenters").ok()?.ok().json();
            (known == names).then_some(())
        });
    }
    (first, second)
}

/// Returns the sorted names of the live servers in the WAN gossip pool.
fn pool(at: &Api) -> Vec<String> {
    let members = at.get("/v1/agent/members?wan=1").unwrap().ok().json();
    let alive = members.as_array().unwrap().iter();
    let alive = alive.filter(|member| member["Status"] == 1);
    let mut names: Vec<_> = alive
        .map(|member| member["Name"].as_str().unwrap().to_owned())
        .collect();
    names.sort();
    names
}

fn register(at: &Api) {
    let service =
        json!({"Node": "n9", "Address": "10.2.0.9", "Service": {"Service": "web", "Port": 80}});
    let registered = at.put("/v1/catalog/register", service.to_string());
    registered.unwrap().ok();
}

fn read(at: &Api, path: &str) -> Option<Value> {
    let reply = at.get(path).ok()?;
    (reply.status == 200).then(|| reply.json())
}

#[test]
fn batched_cross_datacenter_writes_are_applied_exactly_once() {
    let (first, second) = two_datacenters();
    let agent = first.at(11);
    let mut written = 0;
    first.until("writes to share a message", || {
        for _ in 0..10 {
            let key = format!("new/{written}");
            let created = agent.put(&format!("/v1/kv/{key}?dc=dc2&cas=0"), "red");
            assert_eq!(created.unwrap().ok().text(), "true");
            assert_eq!(second.at(1).kv_get(&key, "").as_deref(), Some("red"));
            assert_eq!(first.at(1).kv_get(&key, ""), None);
            written += 1;
            // Send extra requests, because the agent opens the batching stream only at a high request rate.
            (0..3).for_each(|_| drop(agent.get("/v1/kv/missing")));
        }
        (agent.metric("weft_rpc_client_shared_writes_total")? > 0.0).then_some(())
    });
}

#[test]
fn body_warnings_from_remote_datacenter_are_returned_once() {
    let (first, _second) = two_datacenters();
    let expected = [
        r#"field "Node" is set more than once; only the last value is used"#,
        r#"unknown field "NodeMetta" has no effect; did you mean "NodeMeta"?"#,
    ];
    let fields = r#""Node": "n8", "Node": "n9", "Address": "10.2.0.9", "NodeMetta": {}"#;
    for (query, datacenter) in [("?dc=dc2", ""), ("", "dc2")] {
        let body = format!(r#"{{{fields}, "Datacenter": "{datacenter}"}}"#);
        let reply = first
            .at(11)
            .put(&format!("/v1/catalog/register{query}"), body);
        let mut warnings = reply.unwrap().ok().headers;
        warnings.retain(|(name, _)| name.eq_ignore_ascii_case("x-weft-warnings"));
        let mut texts: Vec<_> = warnings.iter().map(|(_, text)| text).collect();
        texts.sort();
        assert_eq!(texts, expected, "{query}");
    }
}

#[test]
fn any_agent_forwards_requests_to_remote_datacenter() {
    let (first, second) = two_datacenters();
    first.until("all servers in one pool", || {
        (pool(&first.at(1)) == ["s1.dc1", "s1.dc2", "s2.dc2"]).then_some(())
    });
    let listed = first.cli(1, &["members", "-wan"]);
    assert!(
        output_text(&listed).contains("s2.dc2 "),
        "{}",
        output_text(&listed)
    );
    assert_eq!(pool(&first.at(11)), [""; 0], "a client agent is not in it");

    register(&second.at(1));
    first.at(11).put("/v1/kv/color?dc=dc2", "red").unwrap().ok();
    assert_eq!(second.at(2).kv_get("color", "").as_deref(), Some("red"));
    assert_eq!(first.at(1).kv_get("color", ""), None);
    let there = first.cli(11, &["kv", "get", "-datacenter=dc2", "color"]);
    assert_eq!(output_text(&there).trim(), "red");
    for path in [
        "/v1/kv/color?",
        "/v1/catalog/nodes?",
        "/v1/catalog/services?",
        "/v1/health/service/web?",
        "/v1/health/state/any?",
        "/v1/status/leader?",
    ] {
        for n in [1, 11] {
            first.until(&format!("the same answer to {path}"), || {
                let there = read(&second.at(1), path)?;
                let here = read(&first.at(n), &format!("{path}dc=dc2"))?;
                (here == there).then_some(())
            });
        }
    }

    // A blocking query wakes when the other datacenter changes.
    let index = first.at(11).get("/v1/kv/color?dc=dc2").unwrap().index();
    let path = format!("/v1/kv/color?dc=dc2&raw&wait=60s&index={index}");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| first.at(11).get(&path).unwrap().ok().text());
        second.at(1).kv_put("color", "blue");
        assert_eq!(waiting.join().unwrap(), "blue");
    });

    let unknown = first.at(11).get("/v1/catalog/nodes?dc=dc9").unwrap();
    assert_eq!(
        (unknown.status, unknown.text().as_str()),
        (500, "No path to datacenter")
    );

    let distance = first.until("coordinates of the other datacenter", || {
        let output = first.cli(1, &["rtt", "-wan", "s1.dc1", "s1.dc2"]);
        output.status.success().then(|| output_text(&output))
    });
    assert!(distance.contains("(using WAN coordinates)"), "{distance}");
}

#[test]
fn dns_and_query_failover_reach_remote_datacenter_and_recover_from_outage() {
    let (first, mut second) = two_datacenters();
    register(&second.at(1));
    let query = json!({"Name": "geo", "Service": {"Service": "web", "Failover": {"NearestN": 1}}});
    let created = first
        .at(1)
        .request("POST", "/v1/query", query.to_string().as_bytes());
    created.unwrap().ok();
    let found = first.until("the query to fail over", || {
        let found = read(&first.at(11), "/v1/query/geo/execute")?;
        (found["Nodes"][0]["Node"]["Node"] == "n9").then_some(found)
    });
    assert_eq!(
        (&found["Datacenter"], &found["Failovers"]),
        (&json!("dc2"), &json!(1))
    );
    for n in [1, 11] {
        for name in [
            "web.service.dc2.consul",
            "n9.node.dc2.consul",
            "geo.query.consul",
        ] {
            first.until(&format!("the address of {name} at {n}"), || {
                let answer = dns::udp(&first.address(n), name, A, None);
                let expected = format!("{name}. 0 A 10.2.0.9");
                (answer.answers == [expected]).then_some(())
            });
        }
        let unknown = dns::udp(&first.address(n), "web.service.dc9.consul", A, None);
        assert_eq!(unknown.rcode, 3, "NXDOMAIN");
    }

    for n in [1, 2] {
        second.kill(n);
    }
    let path = "/v1/catalog/nodes?dc=dc2";
    let away = first.at(11).get(path).unwrap();
    assert_eq!(
        (away.status, away.text().as_str()),
        (500, "No path to datacenter")
    );
    first.until("the other datacenter to have failed", || {
        (pool(&first.at(1)) == ["s1.dc1"]).then_some(())
    });
    for n in [1, 2] {
        second.launch(n);
    }
    second.settle();
    first.until("the other datacenter to be back", || {
        read(&first.at(11), path)
    });
}

#[test]
fn remote_datacenter_checks_token_of_forwarded_request() {
    let first = World::plain(1).with(FAST).start();
    let mut second = acl::denying(1).with("-datacenter=dc2").with(FAST);
    second.argument(1, format!("-retry-join-wan={}", first.address(1)));
    let second = second.start();
    second.at(1).kv_put("color", "red");
    let path = "/v1/kv/color?raw&dc=dc2";
    let trusted = first.at(1).with_token(acl::MANAGEMENT);
    let text = first.until("the other datacenter", || {
        let reply = trusted.get(path).ok()?;
        (reply.status == 200).then(|| reply.text())
    });
    assert_eq!(text, "red");
    assert_ne!(first.at(1).get(path).unwrap().status, 200);
}

#[test]
fn wan_addresses_are_returned_for_other_datacenters_only() {
    let world = || {
        World::plain(1)
            .with(FAST)
            .with("-hcl=translate_wan_addrs = true")
    };
    let first = world().start();
    let second = world()
        .with("-datacenter=dc2")
        .with(format!("-retry-join-wan={}", first.address(1)))
        .start();
    let node = json!({"Node": "n9", "Address": "10.2.0.9", "TaggedAddresses": {"wan": "192.0.2.9"}, "Service": {"Service": "web"}});
    second
        .at(1)
        .put("/v1/catalog/register", node.to_string())
        .unwrap()
        .ok();
    for (w, address) in [(&first, "192.0.2.9"), (&second, "10.2.0.9")] {
        let rows = w.until("the instance", || {
            read(&w.at(1), "/v1/health/service/web?dc=dc2")
        });
        assert_eq!(rows[0]["Node"]["Address"], address);
        let answers = dns::udp(&w.address(1), "web.service.dc2.consul", A, None).answers;
        assert_eq!(answers, [format!("web.service.dc2.consul. 0 A {address}")]);
    }
}
