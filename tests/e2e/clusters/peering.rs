//! Tests cluster peering. `east` generates tokens and exports services, while `west` connects and imports them.

use serde_json::{Value, json};
use weft_harness::dns::{self, A, SRV};
use weft_harness::{Api, World, output_text};

/// EDNS buffer size that the tests advertise.
const EDNS: Option<u16> = Some(4_096);
const ORDERS: &str = "/v1/health/service/orders?peer=east";

fn cluster(datacenter: &str) -> World {
    World::servers(1).clients(1).in_datacenter(datacenter)
}

fn register(agent: &Api, service: &str, port: u16) {
    let body = json!({"Name": service, "Port": port});
    agent.as_service(service).register(&body);
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(w: &World, n: usize, arguments: &[&str]) -> String {
    let output = w.cli(n, arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        output_text(&output)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Generates a peering token for `peer`. Retries, because servers cannot generate tokens immediately after startup.
fn new_token(w: &World, peer: &str) -> String {
    let name = format!("-name={peer}");
    w.until("a token", || {
        let output = w.cli(11, &["peering", "generate-token", &name]);
        let token = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(token)
    })
}

/// Peers the clusters using the CLI.
fn peer(east: &World, west: &World) {
    let token = format!("-peering-token={}", new_token(east, "west"));
    let established = west.until("the peering to be established", || {
        let output = west.cli(11, &["peering", "establish", "-name=east", &token]);
        output.status.success().then(|| output_text(&output))
    });
    assert_eq!(
        established,
        "Successfully established peering connection with east\n"
    );
}

/// Exports `orders` and waits until `west` has imported it with the given port.
fn import_orders(east: &World, west: &World, port: u16) -> Value {
    let export = ["services", "export", "-name=orders", "-consumer-peers=west"];
    run(east, 11, &export);
    west.until("the service to be imported", || {
        let rows = west.at(1).get(ORDERS).ok()?.ok().json();
        (rows[0]["Service"]["Port"] == port).then_some(rows)
    })
}

fn state_of(w: &World, peer: &str) -> Option<String> {
    let reply = w.at(1).get(&format!("/v1/peering/{peer}")).ok()?;
    let state = || reply.json()["State"].as_str().map(str::to_owned);
    (reply.status == 200).then(state).flatten()
}

#[test]
fn exported_service_is_imported_and_survives_exporter_outage() {
    let mut east = cluster("east").start();
    let west = cluster("west").start();
    register(&east.at(11), "orders", 8080);
    register(&east.at(11), "internal", 8081);
    peer(&east, &west);
    let rows = import_orders(&east, &west, 8080);
    assert_eq!(rows[0]["Node"]["PeerName"], "east", "{rows}");
    assert_eq!(rows[0]["Node"]["Datacenter"], "east", "{rows}");

    // Only exported services are imported, and they are not listed among the local services.
    let services = |path: &str| west.at(1).get(path).unwrap().ok().json();
    assert_eq!(
        services("/v1/catalog/services?peer=east"),
        json!({"orders": []})
    );
    assert_eq!(services("/v1/catalog/service/orders"), json!([]));
    let address = east.address(11);
    for n in west.names() {
        let at = west.address(n);
        let target = west.until("the name of the service to resolve", || {
            let srv = dns::udp(&at, "orders.service.east.peer.consul", SRV, EDNS);
            let target = srv.answers.first()?.rsplit(' ').next()?.to_owned();
            Some(target)
        });
        let found = west.until("the target to resolve", || {
            dns::udp(&at, &target, A, EDNS).answers.pop()
        });
        assert!(found.ends_with(&format!(" A {address}")), "{found}");
        let explained =
            output_text(&west.cli(n, &["explain", "dns", "orders.service.east.peer.consul"]));
        assert!(
            explained.contains(&format!("DNS returns {address}")),
            "{explained}"
        );
        let shop = west.at(n).as_service("shop");
        let cached = west.until("the cached service", || {
            let reply = shop.get(&format!("{ORDERS}&cached")).ok()?;
            let rows = (reply.status == 200).then(|| reply.json())?;
            rows[0]["Service"]["PeerName"].as_str().map(str::to_owned)
        });
        assert_eq!(cached, "east");
        let listed = run(&west, n, &["peering", "list"]);
        assert!(listed.contains("east  ACTIVE  1 "), "{listed}");
    }
    let read = run(&east, 1, &["peering", "read", "-name=west"]);
    assert!(read.contains("Exported Services: 1\n"), "{read}");
    let exported = run(&east, 1, &["peering", "exported-services", "-name=west"]);
    assert_eq!(exported, "orders\n");
    west.until("the import in the metrics", || {
        let path = "/v1/agent/metrics?format=prometheus";
        let reply = west.at(1).get(path).ok()?;
        let value = |name: &str| {
            let prefix = format!("weft_peering_{name}{{peer=\"east\"}} ");
            let text = reply.text();
            let value = text.lines().find_map(|line| line.strip_prefix(&prefix))?;
            value.parse::<u64>().ok()
        };
        (value("imported_services")? == 1 && value("imported_bytes")? > 0).then_some(())
    });

    east.kill(1);
    let kept = west.at(1).get(ORDERS).unwrap().ok().json();
    assert_eq!(kept[0]["Service"]["Port"], 8080, "{kept}");
    // `peering doctor` reports the failing step.
    let doctor = west.cli(1, &["peering", "doctor", "-name=east"]);
    let findings = output_text(&doctor);
    assert_eq!(doctor.status.code(), Some(1), "{findings}");
    assert!(findings.contains("FAIL  "), "{findings}");
    assert!(findings.contains("0 of 128 MiB are used"), "{findings}");

    east.restart(1);
    east.settle();
    register(&east.at(11), "orders", 9090);
    import_orders(&east, &west, 9090);
}

#[test]
fn peering_can_be_deleted_from_either_side_and_reestablished() {
    let east = cluster("east").start();
    let west = cluster("west").start();
    register(&east.at(11), "orders", 8080);
    for west_deletes in [true, false] {
        peer(&east, &west);
        import_orders(&east, &west, 8080);
        let (deleting, name, other, name_there) = if west_deletes {
            (&west, "east", &east, "west")
        } else {
            (&east, "west", &west, "east")
        };
        run(
            deleting,
            1,
            &["peering", "delete", &format!("-name={name}")],
        );
        deleting.until("the peering to be deleted", || {
            let reply = deleting.at(1).get(&format!("/v1/peering/{name}")).ok()?;
            (reply.status == 404).then_some(())
        });
        other.until("the other side to know it", || {
            (state_of(other, name_there)? == "TERMINATED").then_some(())
        });
        west.until("the imported service to be gone", || {
            let imported = west.at(1).get("/v1/imported-services").ok()?;
            (imported.ok().json() == json!([])).then_some(())
        });
    }
    peer(&east, &west);
    import_orders(&east, &west, 8080);
}

#[test]
fn invalid_peering_token_is_rejected_with_reason() {
    let east = cluster("east").start();
    let west = cluster("west").start();
    let establish = |name: &str, token: &str| {
        let body = json!({"PeerName": name, "PeeringToken": token}).to_string();
        let sent = west
            .at(1)
            .request("POST", "/v1/peering/establish", body.as_bytes());
        sent.unwrap()
    };
    let voided = new_token(&east, "west");
    let good = new_token(&east, "west");
    let own = new_token(&west, "north");
    for (name, token, expected) in [
        ("east", "nonsense!", "base64"),
        ("east", &good[..good.len() / 2], "token"),
        ("East_1", &good, "name"),
        ("east", &own, "own"),
        ("east", &voided, "token"),
    ] {
        let refused = establish(name, token);
        let text = refused.text();
        assert!(refused.status >= 400, "{name} {expected}: {text}");
        assert!(text.contains(expected), "{name} {expected}: {text}");
        let reason = refused.header("X-Weft-Reason").unwrap_or_default();
        assert!(
            reason.starts_with("peering."),
            "{name} {expected}: {reason}"
        );
    }
    establish("east", &good).ok();
    west.until("the peering to be active", || {
        (state_of(&west, "east")? == "ACTIVE").then_some(())
    });
}

#[test]
fn prepared_query_returns_instances_from_peer() {
    let east = cluster("east").start();
    let west = cluster("west").start();
    register(&east.at(11), "orders", 1001);
    peer(&east, &west);
    import_orders(&east, &west, 1001);
    for (name, service) in [
        ("direct", json!({"Service": "orders", "Peer": "east"})),
        ("unknown", json!({"Service": "orders", "Peer": "north"})),
        (
            "second",
            json!({"Service": "orders", "Failover": {"Targets": [{"Peer": "north"}, {"Peer": "east"}]}}),
        ),
    ] {
        west.at(11)
            .request(
                "POST",
                "/v1/query",
                json!({"Name": name, "Service": service})
                    .to_string()
                    .as_bytes(),
            )
            .unwrap()
            .ok();
    }
    let shop = west.at(11).as_service("shop");
    let port = |api: &Api, name| {
        api.try_json(&format!("/v1/query/{name}/execute")).unwrap()["Nodes"][0]["Service"]["Port"]
            .as_u64()
    };
    let expect = |name, expected: Option<u64>| {
        west.until(&format!("{name} to find {expected:?}"), || {
            let answer = dns::udp(
                &west.address(11),
                &format!("{name}.query.consul"),
                SRV,
                EDNS,
            )
            .answers
            .pop();
            let by_dns = answer.and_then(|record| record.rsplit(' ').nth(1)?.parse().ok());
            (port(&shop, name) == expected && by_dns == expected).then_some(())
        })
    };
    expect("second", Some(1001));
    register(&west.at(11), "orders", 2002);
    expect("second", Some(2002));
    expect("direct", Some(1001));
    expect("unknown", None);
    let only_own = west
        .at(11)
        .with_rules(r#"service "orders" { policy = "read" } node_prefix "" { policy = "read" }"#);
    assert_eq!(port(&only_own, "direct"), None);
}

#[test]
fn imported_service_larger_than_raft_entry_stays_in_sync() {
    let east = cluster("east").start();
    let west = cluster("west").start();
    let write = |path: &str, body: Value| east.at(1).put(path, body.to_string()).unwrap().ok();
    // Register 40 instances of 128 KB each: 64 KB of tags, which are also copied into each instance's check.
    let service = json!({"Service": "orders", "Port": 80, "Tags": vec!["x".repeat(4_000); 16]});
    for n in 0..40 {
        write(
            "/v1/catalog/register",
            json!({"Node": format!("n{n}"), "Address": "192.0.2.1", "Service": service}),
        );
    }
    peer(&east, &west);
    import_orders(&east, &west, 80);
    write("/v1/catalog/deregister", json!({"Node": "n0"}));
    west.until("all but the removed instance", || {
        let rows = west.at(11).get(ORDERS).ok()?.ok().json();
        (rows.as_array()?.len() == 39 && rows[0]["Node"]["Node"] == "n1").then_some(())
    });
}

#[test]
fn merged_query_combines_local_and_imported_instances() {
    let east = cluster("east").start();
    let west = cluster("west").start();
    register(&east.at(11), "orders", 1001);
    register(&west.at(11), "orders", 1002);
    peer(&east, &west);
    import_orders(&east, &west, 1001);
    let write = "query write -name=all -service=orders -merge-datacenter=west -merge-peer=east -merge-peer=north";
    run(&west, 11, &Vec::from_iter(write.split(' ')));
    let path = "/v1/query/all/execute?near=_agent";
    let execute = |api: &Api| {
        let result = api.try_json(path)?;
        let rows = result["Nodes"].as_array()?.iter();
        let rows = rows.map(|row| json!([row["Node"]["PeerName"], row["Service"]["Port"]]));
        Some(json!([Vec::from_iter(rows), result["FailedPeers"]]))
    };
    let shop = west.at(11).as_service("shop");
    let both = json!([[[null, 1002], ["east", 1001]], ["north"]]);
    west.until("both instances", || (execute(&shop)? == both).then_some(()));
    for n in west.names() {
        let expected = [
            "all.query.consul. 0 SRV 1 1 1001 c11.node.east.peer.consul.",
            "all.query.consul. 0 SRV 1 1 1002 c11.node.west.consul.",
        ];
        west.until("both instances in DNS", || {
            (dns::udp(&west.address(n), "all.query.consul", SRV, EDNS).answers == expected)
                .then_some(())
        });
    }
    // A rule for one name does not cover imported services.
    let narrow = west
        .at(11)
        .with_rules(r#"service "orders" { policy = "read" } node_prefix "" { policy = "read" }"#);
    assert_eq!(execute(&narrow), Some(json!([[[null, 1002]], ["north"]])));

    // The definition can be edited and written back.
    let definition = run(&west, 11, &["query", "read", "all"]).replace("north", "south");
    let file = west.path("query.json");
    std::fs::write(&file, definition).unwrap();
    let written = run(&west, 11, &["query", "write", file.to_str().unwrap()]);
    assert!(written.starts_with("Replaced"), "{written}");
    assert!(run(&west, 11, &["query", "list"]).contains("west,peer:east,peer:south"));

    let invalid = json!({"Name": "bad", "Service": {"Service": "orders", "Peer": "east", "Merge": {"Peers": ["*"]}}});
    let reply = west
        .at(11)
        .request("POST", "/v1/query", invalid.to_string().as_bytes())
        .unwrap();
    assert_eq!(
        (reply.status, reply.header("X-Weft-Reason")),
        (400, Some("query.merge"))
    );
    run(&west, 11, &["query", "delete", "all"]);
    assert_eq!(shop.get(path).unwrap().status, 404);
}
