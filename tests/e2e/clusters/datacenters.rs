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

/// Registers `web` on a node `n9`, with the address `10.0.0.HOST` and the WAN address `192.0.2.HOST`.
fn register_with_wan_address(at: &Api, host: u8) {
    let node = json!({"Node": "n9", "Address": format!("10.0.0.{host}"), "TaggedAddresses": {"wan": format!("192.0.2.{host}")},
        "Service": {"Service": "web", "Port": 80, "Tags": ["primary", "qa"]}});
    at.put("/v1/catalog/register", node.to_string())
        .unwrap()
        .ok();
}

#[test]
fn merged_query_returns_partial_results_while_datacenter_is_down() {
    let world = || {
        World::plain(1)
            .with(FAST)
            .with("-hcl=translate_wan_addrs = true")
    };
    let first = world().clients(1).start();
    let mut second = world()
        .with("-datacenter=dc2")
        .with(format!("-retry-join-wan={}", first.address(1)))
        .start();
    register_with_wan_address(&first.at(1), 1);
    register_with_wan_address(&second.at(1), 2);
    for (name, datacenter) in [("all", "*"), ("remote", "dc2")] {
        let flags = format!("query write -name={name} -service=web -merge-datacenter={datacenter}");
        let written = first.cli(11, &Vec::from_iter(flags.split(' ')));
        assert!(written.status.success(), "{}", output_text(&written));
    }
    let agent = first.at(11);
    let resolve = |n, name: &str| dns::udp(&first.address(n), &format!("{name}.consul"), A, None);
    let wait_for = |expected: &[&str], failed: Value| {
        first.until(&format!("{expected:?} over HTTP"), || {
            // The index must not make a merged query block.
            let result = read(
                &agent,
                "/v1/query/all/execute?near=_agent&index=999999999999",
            )?;
            let rows = result["Nodes"].as_array()?.iter();
            let addresses = Vec::from_iter(rows.filter_map(|row| row["Node"]["Address"].as_str()));
            (addresses == expected && result["FailedDatacenters"] == failed).then_some(())
        });
        let records = expected
            .iter()
            .map(|ip| format!("all.query.consul. 0 A {ip}"));
        let records = Vec::from_iter(records);
        for n in [1, 11] {
            first.until(&format!("{expected:?} in DNS at {n}"), || {
                (resolve(n, "all.query").answers == records).then_some(())
            });
        }
    };
    // The client agent started before `dc2`, and learns of it because a query names it.
    first.until("the remote instance", || {
        (resolve(11, "remote.query").answers == ["remote.query.consul. 0 A 192.0.2.2"])
            .then_some(())
    });
    wait_for(&["10.0.0.1", "192.0.2.2"], Value::Null);
    let tagged = "primary.tag.qa.tag.web.service.dc2";
    assert_eq!(
        resolve(11, tagged).answers,
        [format!("{tagged}.consul. 0 A 192.0.2.2")]
    );
    // An agent of the other datacenter sees the same instances from its own side.
    second.until("the query of dc1 to resolve in dc2", || {
        let answers = dns::udp(&second.address(1), "all.query.dc1.consul", A, None).answers;
        let addresses = answers
            .iter()
            .filter_map(|record| record.rsplit(' ').next());
        addresses.eq(["10.0.0.2", "192.0.2.1"]).then_some(())
    });

    second.kill(1);
    wait_for(&["10.0.0.1"], json!(["dc2"]));
    let printed = output_text(&first.cli(11, &["query", "execute", "all"]));
    assert!(
        printed.contains("have not answered: dc2") && printed.contains("10.0.0.1"),
        "{printed}"
    );
    let none = agent.get("/v1/query/remote/execute").unwrap();
    assert_eq!(
        (none.status, none.header("X-Weft-Reason")),
        (503, Some("query.merge.unavailable"))
    );
    assert_eq!(resolve(11, "remote.query").rcode, 2, "SERVFAIL");
    assert!(
        first
            .at(1)
            .metric("weft_http_merged_queries_total{outcome=\"partial\"}")
            > Some(0.0)
    );
    assert!(agent.metric("weft_dns_merged_queries_total{outcome=\"unavailable\"}") > Some(0.0));
    assert!(first.log(11).contains("dns.sources_failed"));

    second.launch(1);
    wait_for(&["10.0.0.1", "192.0.2.2"], Value::Null);
}

#[test]
fn merged_query_is_partial_until_restarted_server_has_rejoined() {
    let mut first = World::plain(1).with(FAST).start();
    let mut second = World::plain(1)
        .with(FAST)
        .with("-datacenter=dc2")
        .with(format!("-retry-join-wan={}", first.address(1)))
        .start();
    let command = [
        "query",
        "write",
        "-name=all",
        "-service=consul",
        "-merge-datacenter=*",
    ];
    assert!(first.cli(1, &command).status.success());
    let execute = |world: &World| read(&world.at(1), "/v1/query/all/execute");
    first.until("both datacenters", || {
        (execute(&first)?["Nodes"].as_array()?.len() == 2).then_some(())
    });

    first.stop(1);
    second.kill(1);
    first.launch(1);
    let result = first.until("a result", || execute(&first));
    assert_eq!(result["FailedDatacenters"], json!(["*"]));
}
