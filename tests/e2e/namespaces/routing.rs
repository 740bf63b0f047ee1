//! Tests calls to namespaced services through gateways, from a peer and from another datacenter.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::World;
use weft_harness::http::{Reply, connect};
use weft_harness::mesh::{Application, ask, counted, intend, proxy, register_gateway};

fn create_namespace(w: &World, name: &str) {
    w.until("the namespace", || {
        let reply = w.at(1).put(&format!("/v1/namespace/{name}"), "{}").ok()?;
        (reply.status == 200).then_some(())
    });
}

/// Starts a service with its sidecar on the server. The application responds with `NAMESPACE/NAME`.
fn start(w: &World, namespace: &str, name: &str, port: u16, upstreams: Value) -> Application {
    let key = format!("{namespace}/{name}");
    let application = Application::start(&key, &format!("{}:{port}", w.address(1)));
    let mut sidecar = proxy(name, port + 12_000, application.address(), &[]);
    sidecar["Proxy"]["Upstreams"] = upstreams;
    for mut service in [json!({"Name": name, "Port": port}), sidecar] {
        service["Namespace"] = namespace.into();
        w.at(1).register(&service);
    }
    application
}

fn start_mesh_gateway(w: &World) {
    let gateway = json!({"Name": "mesh-gateway", "Kind": "mesh-gateway", "Address": w.address(1), "Port": 8443});
    register_gateway(&w.at(1), &gateway);
}

fn answers(w: &World, port: u16, expected: &str) {
    w.until(expected, || {
        let answer = ask(&format!("{}:{port}", w.address(1))).ok()?;
        assert_eq!(answer, expected);
        Some(())
    });
}

#[test]
fn gateway_routes_to_same_service_name_in_two_namespaces() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(1);
    create_namespace(&w, "shop");
    at.write_entry(
        &json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
    );
    let _web = [("default", 9_000), ("shop", 9_001)].map(|(namespace, port)| {
        intend(&at, "shop/front", &format!("{namespace}/web"), "allow");
        start(&w, namespace, "web", port, json!([]))
    });
    let services = json!([{"Name": "*"}, {"Name": "web", "Namespace": "default"}]);
    at.write_entry(
        &json!({"Kind": "ingress-gateway", "Namespace": "shop", "Name": "front",
        "Listeners": [{"Port": 8080, "Protocol": "http", "Services": services}]}),
    );
    let gateway = json!({"Kind": "ingress-gateway", "Namespace": "shop", "Name": "front", "Address": w.address(11), "Port": 8080});
    w.at(11).as_service("shop/front").register(&gateway);
    for (host, expected) in [
        ("web.ingress.consul", "default/web"),
        ("web.ingress.shop.ns.consul", "shop/web"),
    ] {
        let answer = w.until(expected, || page(&format!("{}:8080", w.address(11)), host));
        assert_eq!(answer, expected);
    }
    let labels = [r#"source="shop/front""#, r#"destination="shop/web""#];
    w.until("the request to be counted", || {
        (counted(&at, "weft_proxy_requests_total", &labels) > 0).then_some(())
    });

    at.write_entry(&json!({"Kind": "service-router", "Namespace": "shop", "Name": "web",
        "Routes": [{"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": {"Namespace": "default"}}]}));
    let chain = &at.try_json("/v1/discovery-chain/web?ns=shop").unwrap()["Chain"];
    let names = |of: &Value, name: &str| json!([of[name], of["Namespace"]]);
    assert_eq!(names(chain, "ServiceName"), json!(["web", "shop"]));
    assert_eq!(
        names(&chain["Targets"]["web.shop.default.dc1"], "Service"),
        json!(["web", "shop"])
    );
    let routes = &chain["Nodes"]["router:web.shop.default"]["Routes"];
    for (at, namespace) in ["default", "shop"].into_iter().enumerate() {
        assert_eq!(
            names(&routes[at]["Definition"]["Destination"], "Service"),
            json!(["web", namespace])
        );
    }
}

/// Sends a GET request for `host`. Returns the body if the status is 200.
fn page(address: &str, host: &str) -> Option<String> {
    let mut stream = connect(address.parse().unwrap(), Duration::from_secs(30)).ok()?;
    write!(
        stream,
        "GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
    )
    .ok()?;
    let mut received = Vec::new();
    stream.read_to_end(&mut received).ok()?;
    let reply = Reply::parse(&received, false).ok()?;
    (reply.status == 200).then(|| reply.text())
}

#[test]
fn peer_calls_service_in_namespace_that_exists_only_on_exporter() {
    let [east, west] = ["east", "west"].map(|name| World::servers(1).in_datacenter(name).start());
    create_namespace(&east, "shop");
    create_namespace(&west, "mail");
    start_mesh_gateway(&east);
    let _db = [("default", 9_000), ("shop", 9_001)]
        .map(|(namespace, port)| start(&east, namespace, "db", port, json!([])));
    let post = |w: &World, path: &str, body: Value| {
        w.until(path, || {
            let reply = w
                .at(1)
                .request("POST", path, body.to_string().as_bytes())
                .ok()?;
            (reply.status == 200).then(|| reply.json())
        })
    };
    let token = post(&east, "/v1/peering/token", json!({"PeerName": "west"}));
    post(
        &west,
        "/v1/peering/establish",
        json!({"PeerName": "east", "PeeringToken": token["PeeringToken"]}),
    );
    east.at(1)
        .write_entry(&json!({"Kind": "exported-services", "Name": "default",
        "Services": [{"Name": "*", "Namespace": "shop", "Consumers": [{"Peer": "west"}]}]}));
    east.at(1).write_entry(
        &json!({"Kind": "service-intentions", "Namespace": "shop", "Name": "db",
        "Sources": [{"Name": "web", "Namespace": "mail", "Peer": "west", "Action": "allow"}]}),
    );
    let upstream = json!([{"DestinationName": "db", "DestinationNamespace": "shop", "DestinationPeer": "east",
        "LocalBindAddress": west.address(1), "LocalBindPort": 9_191}]);
    let _web = start(&west, "mail", "web", 9_000, upstream);
    answers(&west, 9_191, "shop/db");

    let exported =
        json!([{"Service": "db", "Namespace": "shop", "Consumers": {"Peers": ["west"]}}]);
    assert_eq!(
        east.at(1).try_json("/v1/exported-services?ns=*"),
        Some(exported)
    );
    let imported = json!([{"Service": "db", "Namespace": "shop", "SourcePeer": "east"}]);
    assert_eq!(
        west.at(1).try_json("/v1/imported-services?ns=shop"),
        Some(imported)
    );
    for path in ["/v1/imported-services", "/v1/health/service/db?peer=east"] {
        assert_eq!(west.at(1).try_json(path), Some(json!([])), "{path}");
    }
}

#[test]
fn secondary_replicates_namespaces_and_calls_namespaced_services() {
    let first = World::plain(1).start();
    let second = World::plain(1)
        .with("-datacenter=dc2")
        .with("-hcl=primary_datacenter = \"dc1\"")
        .with(format!("-retry-join-wan={}", first.address(1)))
        .start();
    let dc1 = first.at(1);
    let dc2 = second.at(1);
    create_namespace(&first, "shop");
    create_namespace(&first, "old");
    dc1.write_entry(&json!({"Kind": "service-resolver", "Namespace": "shop", "Name": "db", "Redirect": {"Datacenter": "dc1"}}));
    intend(&dc1, "shop/web", "shop/db", "allow");
    second.until("the entry", || {
        dc2.try_json("/v1/config/service-resolver/db?ns=shop")
    });
    start_mesh_gateway(&first);
    let _db = [("default", 9_000), ("shop", 9_001)]
        .map(|(namespace, port)| start(&first, namespace, "db", port, json!([])));
    let upstream = json!([{"DestinationName": "db", "MeshGateway": {"Mode": "remote"},
        "LocalBindAddress": second.address(1), "LocalBindPort": 9_191}]);
    let _web = start(&second, "shop", "web", 9_000, upstream);
    answers(&second, 9_191, "shop/db");

    // A deleted namespace that is still in use in the secondary is kept there, without blocking other replication.
    let instance = json!({"Node": "n9", "Address": "192.0.2.9", "Service": {"Service": "left"}});
    dc2.put("/v1/catalog/register?ns=old", instance.to_string())
        .unwrap()
        .ok();
    dc1.delete("/v1/namespace/old").unwrap().ok();
    create_namespace(&first, "new");
    second.until("the next namespace", || dc2.try_json("/v1/namespace/new"));
    assert!(dc2.try_json("/v1/namespace/old").is_some());
    dc2.put("/v1/catalog/deregister", json!({"Node": "n9"}).to_string())
        .unwrap()
        .ok();

    // Older servers receive only entries in `default`. Replication to them fails while there is a deny intention that
    // they would ignore.
    let for_earlier = || dc1.get("/v1/internal/replication/config-entries").unwrap();
    assert_eq!(for_earlier().ok().text(), "");
    intend(&dc1, "*/*", "*/*", "deny");
    assert_eq!(for_earlier().status, 409);
    second.until("the deletion", || {
        dc2.try_json("/v1/namespace/old").is_none().then_some(())
    });
}
