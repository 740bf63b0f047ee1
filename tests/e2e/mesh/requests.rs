//! Tests HTTP services, where intentions and routes apply to individual requests.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use weft_harness::mesh::{counted, intend, problems, proxy, register, web_calls_keys};
use weft_harness::{Api, World};

#[test]
fn l7_intention_allows_only_matching_requests() {
    let w = World::servers(1).clients(1).start();
    let there = w.at(1);
    for entry in [
        r#"{"Kind":"service-defaults","Name":"keys","Protocol":"http"}"#,
        r#"{"Kind":"service-intentions","Name":"keys","Sources":[{"Name":"web","Permissions":[
            {"Action":"allow","HTTP":{"PathPrefix":"/v1/kv/public/","Methods":["GET"]}},
            {"Action":"deny","HTTP":{"PathPrefix":"/"}}]}]}"#,
    ] {
        there.put("/v1/config", entry).unwrap().ok();
    }
    there.kv_put("public/color", "red");
    there.kv_put("secret/color", "blue");

    let keys = web_calls_keys(&w);
    w.until("keys to answer web", || {
        let answer = keys.get("/v1/kv/public/color?raw").ok()?;
        (answer.status == 200).then(|| assert_eq!(answer.text(), "red"))
    });
    let refused = |method: &str, path: &str| {
        let answer = keys.request(method, path, b"").unwrap();
        assert_eq!(answer.status, 403, "{}", answer.text());
        answer.header("x-weft-reason").unwrap().to_owned()
    };
    for (method, path) in [
        ("GET", "/v1/kv/secret/color?raw"),
        ("GET", "/v1/kv/public/../secret/color?raw"),
        ("GET", "/v1/kv/public/%2e%2e/secret/color?raw"),
        ("DELETE", "/v1/kv/public/color"),
    ] {
        assert_eq!(refused(method, path), "intention.permission_deny", "{path}");
    }
    // Encoded slashes are rejected, because an application that decodes them could resolve a different path.
    let escaped = keys.get("/v1/kv/public/..%2fsecret/color?raw").unwrap();
    assert_eq!(escaped.status, 400, "{}", escaped.text());
    assert_eq!(there.kv_get("public/color", "").as_deref(), Some("red"));

    let labels = [
        r#"source="web""#,
        r#"destination="keys""#,
        r#"status="4xx""#,
    ];
    assert!(counted(&there, "weft_proxy_requests_total", &labels) >= 4);
    let seconds = counted(&there, "weft_proxy_request_seconds_count", &labels[..2]);
    assert!(seconds >= 5, "{seconds}");
    // Prometheus needs the `+Inf` bucket to compute percentiles.
    let of_all = [labels[0], labels[1], r#"le="+Inf""#];
    let bucket = counted(&there, "weft_proxy_request_seconds_bucket", &of_all);
    assert_eq!(bucket, seconds);
}

#[test]
fn splitter_and_router_send_requests_to_expected_subset() {
    let w = World::servers(1).clients(2).start();
    let caller = w.at(12);
    intend(&caller, "web", "shop", "allow");
    // Use the HTTP APIs of two agents as the two versions, because each response identifies its agent.
    for (node, version) in [(1, "v1"), (11, "v2")] {
        let application = format!("{}:8500", w.address(node)).parse().unwrap();
        let mut sidecar = proxy("shop", 21_000, application, &[]);
        sidecar["Meta"] = json!({ "version": version });
        register(&w.at(node), application, &sidecar);
    }
    let split = |weights: [u8; 2]| {
        let splits = ["v1", "v2"].into_iter().zip(weights);
        let splits =
            splits.map(|(subset, weight)| json!({"Weight": weight, "ServiceSubset": subset}));
        json!({"Kind": "service-splitter", "Name": "shop", "Splits": splits.collect::<Vec<_>>()})
    };
    for entry in [
        json!({"Kind": "service-defaults", "Name": "shop", "Protocol": "http"}),
        json!({"Kind": "service-resolver", "Name": "shop", "Subsets": {
            "v1": {"Filter": "Service.Meta.version == v1"},
            "v2": {"Filter": "Service.Meta.version == v2"}}}),
        split([100, 0]),
        json!({"Kind": "service-router", "Name": "shop", "Routes": [{
            "Match": {"HTTP": {"PathPrefix": "/next/"}},
            "Destination": {"ServiceSubset": "v2", "PrefixRewrite": "/",
                "ResponseHeaders": {"Set": {"X-Version": "next"}}}}]}),
    ] {
        caller.put("/v1/config", entry.to_string()).unwrap().ok();
    }
    let upstream = format!("{}:9191", w.address(12));
    let unused = format!("{}:8080", w.address(12)).parse().unwrap();
    register(
        &caller,
        unused,
        &proxy("web", 21_001, unused, &[("shop", &upstream)]),
    );

    let shop = Api::new(&upstream).with_token(w.token());
    let name =
        |node| w.at(node).get("/v1/agent/self").unwrap().ok().json()["Config"]["NodeName"].clone();
    let first = name(1);
    let second = name(11);
    let request = |path: &str| {
        let answer = shop.get(path).ok().filter(|answer| answer.status == 200)?;
        Some((
            answer.json()["Config"]["NodeName"].clone(),
            answer.header("x-version").map(str::to_owned),
        ))
    };
    w.until("the first version to answer", || {
        request("/v1/agent/self").filter(|(identity, _)| *identity == first)
    });
    w.until("the second version to answer who asks for it", || {
        request("/next/v1/agent/self").filter(|(identity, _)| *identity == second)
    });
    for _ in 0..20 {
        assert_eq!(request("/v1/agent/self"), Some((first.clone(), None)));
        let next = Some((second.clone(), Some("next".to_owned())));
        assert_eq!(request("/next/v1/agent/self"), next);
    }
    caller
        .put("/v1/config", split([0, 100]).to_string())
        .unwrap()
        .ok();
    w.until("all requests to go to the second version", || {
        request("/v1/agent/self").filter(|(identity, _)| *identity == second)
    });
    assert_eq!(problems(&caller), Vec::<String>::new());
}

#[test]
fn ejected_instance_is_readmitted_after_health_check_recovers() {
    const BROKEN: &str = "/v1/agent/health/service/id/broken";
    let w = World::servers(1).clients(2).start();
    let caller = w.at(12);
    let instances = [1, 11];
    intend(&caller, "web", "shop", "allow");
    // Use the HTTP APIs of two agents as the applications. Only the first returns 503 for `BROKEN`.
    for node in instances {
        let application = format!("{}:8500", w.address(node)).parse().unwrap();
        let sidecar = proxy("shop", 21_000, application, &[]);
        register(&w.at(node), application, &sidecar);
    }
    let broken = r#"{"Name": "broken", "Check": {"TTL": "1h"}}"#;
    let registered = w.at(1).put("/v1/agent/service/register", broken);
    registered.unwrap().ok();
    for entry in [
        json!({"Kind": "service-defaults", "Name": "shop", "Protocol": "http"}),
        json!({"Kind": "service-resolver", "Name": "shop", "LoadBalancer": {"Policy": "round_robin"}}),
        json!({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": {
            "PassiveHealthCheck": {"BaseEjectionTime": "1h"}}}}),
    ] {
        caller.put("/v1/config", entry.to_string()).unwrap().ok();
    }
    let upstream = format!("{}:9191", w.address(12));
    let unused = format!("{}:8080", w.address(12)).parse().unwrap();
    let sidecar = proxy("web", 21_001, unused, &[("shop", &upstream)]);
    register(&caller, unused, &sidecar);

    let shop = Api::new(&upstream).with_token(w.token());
    let node_name = |api: &Api| {
        let answer = api.get("/v1/agent/self").ok();
        let answer = answer.filter(|answer| answer.status == 200)?;
        Some(answer.json()["Config"]["NodeName"].clone())
    };
    let until_answered_by = |node| {
        let expected = node_name(&w.at(node)).unwrap();
        w.until(&format!("{expected} to answer"), || {
            node_name(&shop).filter(|name| *name == expected)
        });
    };
    let set_maintenance = |node, is_on: bool| {
        let path = format!("/v1/agent/service/maintenance/shop-sidecar-proxy?enable={is_on}");
        w.at(node).as_service("shop").put(&path, "").unwrap().ok();
    };
    for node in instances {
        until_answered_by(node);
    }
    w.until("the first instance to be ejected", || {
        let is_from_second = |_| shop.get(BROKEN).unwrap().status == 404;
        (0..10).all(is_from_second).then_some(())
    });

    // This long-running request keeps the old configuration, which contains the ejected instance, alive.
    let mut open = TcpStream::connect(&upstream).unwrap();
    let token = w.token();
    let request =
        format!("GET /v1/agent/monitor HTTP/1.1\r\nHost: shop\r\nX-Consul-Token: {token}\r\n\r\n");
    open.write_all(request.as_bytes()).unwrap();
    open.read_exact(&mut [0]).unwrap();
    for node in instances {
        set_maintenance(node, true);
    }
    w.until("no instance to be left", || {
        node_name(&shop).is_none().then_some(())
    });
    // Restore the second instance first, because an ejected instance is still used if it is the only instance.
    for node in [11, 1] {
        set_maintenance(node, false);
        until_answered_by(node);
    }
}

#[test]
fn requests_appear_in_metrics_and_logs() {
    let w = World::servers(1).clients(1).start();
    let there = w.at(1);
    let here = w.at(11);
    intend(&here, "web", "keys", "allow");
    let log = w.path("access.log");
    for entry in [
        json!({"Kind": "service-defaults", "Name": "keys", "Protocol": "http"}),
        json!({"Kind": "proxy-defaults", "Name": "global", "AccessLogs": {
            "Enabled": true, "Type": "file", "Path": log}}),
    ] {
        there.put("/v1/config", entry.to_string()).unwrap().ok();
    }
    let keys = web_calls_keys(&w);
    w.until("keys to answer web", || {
        let answer = keys
            .get(&format!("/v1/status/leader?token={}", w.token()))
            .ok()?;
        (answer.status == 200).then_some(())
    });
    assert_eq!(keys.get("/v1/kv/none").unwrap().status, 404);

    let lines = || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        lines.collect::<Vec<Value>>()
    };
    // Both proxies log the request through their local agent, with the same request ID.
    let mut ids = Vec::new();
    for direction in ["outbound", "inbound"] {
        let line = w.until("the request in the access log", || {
            let mut lines = lines().into_iter();
            lines.find(|line| line["direction"] == direction && line["response_code"] == 404)
        });
        assert_eq!(line["path"], "/v1/kv/none", "{line}");
        assert_eq!(
            (&line["source"], &line["destination"]),
            (&json!("web"), &json!("keys"))
        );
        assert_eq!(line["response_code_details"], "via_upstream");
        ids.push(line["request_id"].as_str().unwrap().to_owned());
    }
    assert_eq!(ids[0], ids[1]);
    assert!(!std::fs::read_to_string(&log).unwrap().contains(w.token()));

    for (agent, direction) in [(&here, "outbound"), (&there, "inbound")] {
        let answer = agent
            .get("/v1/agent/connect/edges?window=15m")
            .unwrap()
            .ok()
            .json();
        let edges = answer["Edges"].as_array().unwrap();
        let edge = edges
            .iter()
            .find(|edge| edge["Direction"] == direction)
            .unwrap();
        assert_eq!(
            (&edge["Source"], &edge["Destination"]),
            (&json!("web"), &json!("keys"))
        );
        assert!(edge["Requests"].as_u64().unwrap() >= 2, "{edge}");
        assert!(edge["P99Millis"].as_f64().unwrap() > 0.0, "{edge}");
    }
    let odd = here.get("/v1/agent/connect/edges?window=soon").unwrap();
    assert_eq!(odd.status, 400, "{}", odd.text());
}
