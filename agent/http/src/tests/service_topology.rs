//! Tests for the Consul-compatible service topology endpoint.

use serde_json::{Value, json};
use weft_catalog::intention::DefaultPolicy;

use super::permissions::{DENY, ROOT};
use super::world::World;

async fn register(world: &World, service: Value) {
    let body = json!({"Node": "n1", "Address": "10.0.0.1", "Service": service});
    let answer = world
        .ask_as("root", "PUT /v1/catalog/register", &body.to_string())
        .await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

async fn write(world: &World, entry: &Value) {
    let answer = world
        .ask_as("root", "PUT /v1/config", &entry.to_string())
        .await;
    assert_eq!(answer.text(), "true", "{entry}");
}

/// Registers the test topology: `web` has the upstream `db`, `api` uses a transparent proxy, and an ingress gateway
/// routes to `web`.
async fn fill(world: &World) {
    for name in ["web", "db", "api", "cron"] {
        register(world, json!({"Service": name, "Port": 80})).await;
        let upstreams = match name {
            "web" => {
                json!([{"DestinationName": "db"}, {"DestinationName": "old"}, {"DestinationName": "none"}])
            }
            _ => json!([]),
        };
        let mode = ["", "transparent"][usize::from(name == "api")];
        let proxy = json!({"Service": format!("{name}-sidecar-proxy"), "Kind": "connect-proxy", "Port": 21000,
            "Proxy": {"DestinationServiceName": name, "Mode": mode, "Upstreams": upstreams}});
        register(world, proxy).await;
    }
    register(
        world,
        json!({"Service": "edge", "Kind": "ingress-gateway", "Port": 8443}),
    )
    .await;
    for entry in [
        json!({"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "db"}}),
        json!({"Kind": "service-intentions", "Name": "db", "Meta": {"external-source": "nomad"},
            "Sources": [{"Name": "web", "Action": "allow"}]}),
        json!({"Kind": "service-intentions", "Name": "cron", "Sources": [{"Name": "*", "Action": "allow"}]}),
        json!({"Kind": "ingress-gateway", "Name": "edge", "Listeners": [
            {"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "web"}]}]}),
    ] {
        write(world, &entry).await;
    }
}

/// Formats each service in a topology list as its name, its `Source` and whether intentions allow the connection.
fn connected(services: &Value) -> Vec<String> {
    let services = services.as_array().unwrap().iter();
    let texts = services.map(|service| {
        let [name, source] = ["Name", "Source"].map(|key| service[key].as_str().unwrap());
        let allowed = service["Intention"]["Allowed"].as_bool().unwrap();
        format!("{name} {source} {allowed}")
    });
    texts.collect()
}

#[tokio::test]
async fn topology_is_derived_from_upstreams_gateways_and_intentions() {
    let world = World::with(|config| config.default_intention_policy = DefaultPolicy::Deny).await;
    fill(&world).await;
    for (path, upstreams, downstreams) in [
        (
            "web?kind=",
            &["db proxy-registration true", "old routing-config false"][..],
            &["edge proxy-registration false"][..],
        ),
        ("db?kind=", &[], &["web proxy-registration true"]),
        ("api?kind=", &["cron wildcard-intention true"], &[]),
        ("cron?kind=", &[], &["api wildcard-intention true"]),
        (
            "edge?kind=ingress-gateway",
            &["web proxy-registration false"],
            &[],
        ),
        // The service `none` is not registered, and appears only as an upstream of `web`.
        ("none?kind=", &[], &["web proxy-registration false"]),
    ] {
        let path = format!("/v1/internal/ui/service-topology/{path}");
        let topology = world.get(&path).await.json();
        assert_eq!(connected(&topology["Upstreams"]), upstreams, "{topology}");
        assert_eq!(
            connected(&topology["Downstreams"]),
            downstreams,
            "{topology}"
        );
    }
    let web = world
        .get("/v1/internal/ui/service-topology/web?kind=")
        .await;
    let web = web.json();
    assert_eq!(
        (&web["Protocol"], &web["TransparentProxy"]),
        (&json!("tcp"), &json!(false))
    );
    let expected = json!({"Name": "db", "Datacenter": "dc1", "Tags": [], "Nodes": ["n1"], "ExternalSources": [],
        "InstanceCount": 1, "ChecksPassing": 0, "ChecksWarning": 0, "ChecksCritical": 0, "GatewayConfig": {},
        "TransparentProxy": false, "ConnectNative": false, "Source": "proxy-registration",
        "Intention": {"DefaultAllow": false, "Allowed": true, "HasPermissions": false,
            "ExternalSource": "nomad", "HasExact": true}});
    assert_eq!(web["Upstreams"][0], expected);
    let intentions = world.get("/v1/internal/ui/gateway-intentions/edge").await;
    assert_eq!(intentions.json(), json!([]));
    let to_web = json!({"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "edge", "Action": "allow"}]});
    write(&world, &to_web).await;
    let intentions = world.get("/v1/internal/ui/gateway-intentions/edge").await;
    assert_eq!(intentions.json()[0]["DestinationName"], "web");
    world
        .check(&[
            (
                "GET /v1/internal/ui/service-topology/web",
                "",
                400,
                "Missing service kind",
            ),
            (
                "GET /v1/internal/ui/service-topology/web?kind=x",
                "",
                400,
                "Unsupported service kind \"x\"",
            ),
            (
                "GET /v1/internal/ui/service-topology/?kind=",
                "",
                400,
                "Missing service name",
            ),
            (
                "GET /v1/internal/ui/gateway-intentions/",
                "",
                400,
                "Missing gateway name",
            ),
        ])
        .await;
    world.stop().await;
}

#[tokio::test]
async fn topology_omits_services_that_token_may_not_read() {
    let world = World::with_acls(DENY).await;
    let rule = |name| format!(r#"service "{name}" {{ policy = "write" intentions = "write" }}"#);
    let rules = format!("{ROOT}{}{}", rule("db"), rule("cron"));
    world.tokens.grant("root", &rules);
    fill(&world).await;
    let web = r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#;
    world.tokens.grant("t", web);
    let path = "GET /v1/internal/ui/service-topology/web?kind=";
    let topology = world.ask_as("t", path, "").await.json();
    assert_eq!(topology["Upstreams"], json!([]));
    assert_eq!(topology["FilteredByACLs"], true);
    world.stop().await;
}
