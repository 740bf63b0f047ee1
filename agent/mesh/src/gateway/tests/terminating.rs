//! Tests for terminating gateway routing, based on config entries and instances.

use super::*;
use crate::gateway::{LinkInputs, TerminatingGateway, TerminatingGatewayCompiler};
use crate::inputs::hostnames::{
    HostnameAddresses, HostnameFollower, HostnameMetrics, HostnameResolver,
};

/// A resolver that only resolves `bank.example`.
struct OneHost;

#[async_trait::async_trait]
impl HostnameResolver for OneHost {
    async fn resolve(&self, hostname: &str) -> Result<HostnameAddresses, String> {
        if hostname != "bank.example" {
            return Err("no such name".to_owned());
        }
        Ok(HostnameAddresses {
            addresses: ["2001:db8::1", "192.0.2.1"]
                .map(|ip| ip.parse().unwrap())
                .into(),
            ttl: Duration::from_secs(60),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn terminating_gateway_routes_to_linked_external_services() {
    let mut cluster = TestCluster::new();
    for (service, address) in [
        ("bank", "bank.example"),
        ("lost", "lost.example"),
        ("mail", "192.0.2.9"),
    ] {
        cluster.register(v1::Service {
            id: service.to_owned(),
            name: service.to_owned(),
            address: address.to_owned(),
            port: 443,
            ..v1::Service::default()
        });
    }
    cluster.write(json!({"Kind": "service-defaults", "Name": "ledger",
        "Destination": {"Addresses": ["192.0.2.7"], "Port": 5432}}));
    cluster.write(
        json!({"Kind": "terminating-gateway", "Name": "out", "Services": [
        {"Name": "*"}, {"Name": "db"}, {"Name": "mail", "CAFile": "/missing.pem"}]}),
    );
    let catalog = input_reader(&mut cluster.catalog, "n1");
    let follower = HostnameFollower::new(
        Arc::new(OneHost),
        Arc::new(SystemClock::new()),
        HostnameMetrics::default(),
        Arc::default(),
    );
    let compiler = TerminatingGatewayCompiler::new(follower, Arc::default());
    let mut problems = Vec::new();
    let links = TerminatingGatewayCompiler::links(&catalog, "out", &mut problems).unwrap();
    assert_eq!(problems, []);
    let gateway = TerminatingGateway {
        service: v1::Service::default(),
        ports: vec!["10.0.0.9:8443".parse().unwrap()],
        links: None,
        problems,
    };
    let compile = || {
        let lines = links.iter().map(|link| {
            let known = LinkInputs {
                hash: &[],
                gateway: &gateway,
                link,
                is_http: true,
                subset: None,
                policy: Default::default(),
                before: None,
            };
            let mut unknown = BTreeSet::new();
            let mut problems = Vec::new();
            let plan = compiler.external_plan(&catalog, &known, &mut unknown, &mut problems);
            assert!(unknown.is_empty());
            let instances = plan.map(|plan| {
                let addresses = plan.instances.iter().map(|one| one.address.to_string());
                addresses.collect::<Vec<_>>().join(" ")
            });
            let instances = instances.unwrap_or_else(|| "not served".to_owned());
            format!(
                "{}: {instances} {}",
                link.name,
                reasons(&problems).join(" ")
            )
        });
        lines.collect::<Vec<_>>()
    };
    compile();
    // Wait for the background tasks to resolve the host names and read the CA file.
    while !compile()
        .iter()
        .any(|line| line.contains("gateway.certificate"))
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let expected = [
        "bank: 192.0.2.1:443 [2001:db8::1]:443 egress.clear_text",
        "db: not served egress.in_mesh",
        "ledger: 192.0.2.7:5432 ",
        "lost:  egress.hostname",
        "mail: not served gateway.certificate",
    ];
    assert_eq!(compile(), expected);
}

#[tokio::test]
async fn linked_services_inherit_timeouts_from_gateway_registration() {
    let mut cluster = TestCluster::new();
    let config = json!({"local_idle_timeout_ms": 3_000, "protocol": "tcp", "bind_port": 1});
    let gateway = v1::Service {
        proxy_json: json!({ "Config": config }).to_string(),
        ..v1::Service::default()
    };
    let linked = input_reader(&mut cluster.catalog, "n1").linked_service(&gateway, "orders");
    let config = crate::compile::opaque_settings::proxy_config(&linked);
    assert_eq!(config["local_idle_timeout_ms"], 3_000);
    assert_eq!(
        (config["protocol"].as_str(), config.get("bind_port")),
        (Some("http"), None)
    );
}
