//! Tests for gateway port limits and gateway-generated error responses.

use super::*;
use crate::config::HttpSettings;
use crate::shard::http::route_tests::route;

#[test]
fn gateway_errors_include_route_response_headers() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut gateway = TestGateway::new(&mesh, unused_address().await);
        let mut all = route("{}", 0);
        let set = [
            ("access-control-allow-origin", "*"),
            ("content-type", "text/html"),
        ];
        all.splits[0].response.set = set
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        gateway.plan.upstreams[0].routes = vec![all];
        let at = gateway.port(vec![plain(API)]).await;
        gateway.start().await;
        let response = ask_at(at, "GET / HTTP/1.1|Host: api.shop.example").await;
        assert_eq!(response.status, 503);
        assert_eq!(response.field("access-control-allow-origin"), "*");
        assert!(!response.head.contains("text/html"), "{}", response.head);
    });
}

#[test]
fn request_head_limit_can_be_raised_per_port() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut gateway = TestGateway::new(&mesh, unused_address().await);
        let at = gateway.port(vec![plain(API)]).await;
        let port = &mut gateway.plan.gateway_ports[0];
        let head_bytes_max = 96 << 10;
        port.head_bytes_max = head_bytes_max;
        port.http = Some(HttpSettings {
            head_bytes_max,
            ..HTTP
        });
        gateway.start().await;
        // Status 404 shows that the gateway accepted the request head, since the host has no route.
        for (bytes, status) in [(80_000, 404), (99_000, 431)] {
            let request = format!("GET / HTTP/1.1|Host: other|Cookie: {}", "x".repeat(bytes));
            assert_eq!(ask_at(at, &request).await.status, status, "{bytes}");
        }
    });
}

#[test]
fn gateway_binds_ipv4_and_ipv6_wildcards_on_same_port() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_far, endpoint) = db(&mesh).await;
        let mut gateway = TestGateway::new(&mesh, endpoint);
        let port = gateway.port(vec![plain(API)]).await.port();
        let at = |address: &str| SocketAddr::new(address.parse().unwrap(), port);
        let first = gateway.plan.gateway_ports.remove(0);
        for bind in [at("0.0.0.0"), at("::")] {
            gateway.plan.gateway_ports.push(GatewayPortPlan {
                bind,
                ..first.clone()
            });
        }
        gateway.start().await;
        for address in [at("127.0.0.1"), at("::1")] {
            let response = ask_at(address, "GET / HTTP/1.1|Host: api.shop.example").await;
            assert_eq!(response.status, 200, "{address}");
        }
    });
}
