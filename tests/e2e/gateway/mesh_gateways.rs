//! Tests connections to services through mesh gateways.

use serde_json::json;
use weft_harness::mesh::{
    Application, counted, intend, problems, proxy, register, register_gateway,
};
use weft_harness::peer::{Leaf, Peer};
use weft_harness::{World, output_text};

#[test]
fn mesh_gateway_routes_connections_by_sni() {
    let w = World::servers(1).clients(1).start();
    let server = w.at(1);
    let agent = w.at(11);
    let db = Application::start("db", &format!("{}:5432", w.address(1)));
    let sidecar = proxy("db", 21_000, db.address(), &[]);
    register(&server, db.address(), &sidecar);
    intend(&server, "web", "db", "allow");
    let address = w.address(11);
    let gateway = json!({"Name": "mesh-gateway", "Kind": "mesh-gateway", "Address": address, "Port": 8443,
        "TaggedAddresses": {"wan": {"Address": address, "Port": 8443}}});
    register_gateway(&agent, &gateway);

    let roots = server.get("/v1/agent/connect/ca/roots").unwrap().ok();
    let domain = roots.json()["TrustDomain"].as_str().unwrap().to_owned();
    let caller = Peer::knowing(&server, "db");
    let at = format!("{address}:8443");
    let leaf = Leaf::of(&server.as_service("web"), "web");
    let ask = |name: &str| caller.ask_by_name(&at, &leaf, &format!("{name}.{domain}"));
    let name = "db.default.dc1.internal";
    w.until("db to answer through the gateway", || ask(name).ok());
    // For an unknown instance ID, the gateway falls back to any instance of the service.
    ask(&format!("0123456789abcdef.instance.{name}")).unwrap();

    assert!(ask("missing.default.dc1.internal").is_err());
    let outside = caller.ask_by_name(&at, &leaf, "db.default.dc1.internal.example");
    assert!(outside.is_err());
    let labels = [
        r#"destination="mesh-gateway""#,
        r#"reason="gateway.unknown_name""#,
    ];
    w.until("both refusals to be counted", || {
        let refused = counted(&agent, "weft_proxy_handshakes_refused_total", &labels);
        (refused >= 2).then_some(())
    });

    assert_eq!(problems(&agent), Vec::<String>::new());
    let status = output_text(&w.cli(11, &["proxy", "status"]));
    assert!(status.contains(&at) && status.contains("db=1"), "{status}");
    let checked = w.cli(11, &["check", "-only=mesh.certificates"]);
    assert_eq!(checked.status.code(), Some(0), "{}", output_text(&checked));

    // Once the service is deregistered, the gateway rejects its server name.
    for id in ["db-sidecar-proxy", "db"] {
        let path = format!("/v1/agent/service/deregister/{id}");
        server.put(&path, "").unwrap().ok();
    }
    w.until("the gateway to refuse db", || ask(name).err());
}
