//! Tests the permissions of Docker hosts through the API of their own agents (ADR 76).

use serde_json::{Value, json};
use weft_harness::{Api, World, output_text};

fn run(w: &World, arguments: &[&str]) -> String {
    let output = w.cli(1, arguments);
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

/// Returns the API of client agent `n`, with a new token that has the node's identity and the templated policies.
fn with_node_token(w: &World, n: usize, templates: &Value) -> Api {
    let node = json!([{"NodeName": format!("host-{n}"), "Datacenter": "dc1"}]);
    let body = json!({"NodeIdentities": node, "TemplatedPolicies": templates});
    w.at(n)
        .with_token(&weft_harness::acl::create(&w.at(1), &body).secret)
}

fn docker_host(w: &World, n: usize) -> Api {
    with_node_token(w, n, &json!([{"TemplateName": "builtin/docker-host"}]))
}

fn put(api: &Api, path: &str, body: &Value) -> u16 {
    api.put(path, body.to_string()).unwrap().status
}

fn create_namespace(api: &Api, name: &str) -> u16 {
    put(api, "/v1/namespace", &json!({"Name": name}))
}

fn write_route(api: &Api, namespace: &str, host: &str, service_namespace: &str) -> u16 {
    let route = json!({
        "Kind": "http-route", "Name": "site", "Namespace": namespace, "Hostnames": [host],
        "Parents": [{"Name": "weft-edge", "Namespace": "default"}],
        "Rules": [{"Services": [{"Name": "web", "Namespace": service_namespace}]}],
    });
    put(api, "/v1/config", &route)
}

fn write_intention(api: &Api, namespace: &str) -> u16 {
    let sources = json!([{"Name": "web", "Action": "allow"}]);
    let entry = json!({"Kind": "service-intentions", "Name": "db", "Namespace": namespace, "Sources": sources});
    put(api, "/v1/config", &entry)
}

#[test]
fn host_writes_own_namespaces_and_those_granted_by_operator() {
    let w = World::servers(1).clients(2).start();
    let [first, second] = [11, 12].map(|n| docker_host(&w, n));
    assert_eq!(create_namespace(&first, "shop"), 200);
    assert_eq!(create_namespace(&w.at(1), "mail"), 200);
    assert_eq!(write_intention(&first, "shop"), 200);
    let at_server = |host: &Api| w.at(1).with_token(host.token());
    let leaf = |host| at_server(host).status_of("GET", "/v1/agent/connect/ca/leaf/db?ns=shop");
    assert_eq!(
        [&first, &second].map(|host| leaf(host).unwrap()),
        [200, 403]
    );
    for namespace in ["shop", "mail", "default"] {
        assert_ne!(create_namespace(&second, namespace), 200, "{namespace}");
        assert_eq!(write_intention(&second, namespace), 403, "{namespace}");
    }
    assert_eq!(second.delete("/v1/namespace/shop").unwrap().status, 403);
    let grant = "/v1/operator/namespace-grant/shop?node=host-12";
    assert_eq!(first.put(grant, "").unwrap().status, 403);

    for namespace in ["shop", "default"] {
        run(&w, &["namespace", "grant", "-node=host-12", namespace]);
        assert_eq!(write_intention(&second, namespace), 200, "{namespace}");
    }
    let updated = run(
        &w,
        &["namespace", "update", "-name=shop", "-description=Sells"],
    );
    assert!(updated.contains("Hosts: host-11, host-12"), "{updated}");
    w.until("the metric to count both grants", || {
        let metrics = w.at(1).get("/v1/agent/metrics?format=prometheus").ok()?;
        let row = r#"weft_catalog_rows{table="namespace_grants"} 2"#;
        metrics.text().contains(row).then_some(())
    });
    run(&w, &["namespace", "revoke", "-node=host-12", "shop"]);
    assert_eq!(write_intention(&second, "shop"), 403);
    let unknown = output_text(&w.cli(1, &["namespace", "grant", "-node=typo", "shop"]));
    assert!(unknown.contains("\"typo\" has no ACL token"), "{unknown}");
}

#[test]
fn host_writes_only_routes_that_leave_other_hosts_alone() {
    let w = World::servers(1).clients(2).start();
    let gateway =
        json!({"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": "weft-edge"}});
    let first = with_node_token(
        &w,
        11,
        &json!([{"TemplateName": "builtin/docker-host"}, gateway]),
    );
    let second = docker_host(&w, 12);
    assert_eq!(create_namespace(&first, "shop"), 200);
    assert_eq!(create_namespace(&second, "blog"), 200);
    assert_eq!(write_route(&first, "shop", "shop.example", "shop"), 200);
    assert_eq!(write_route(&second, "shop", "blog.example", "shop"), 403);
    assert_eq!(write_route(&second, "blog", "shop.example", "blog"), 403);
    assert_eq!(write_route(&second, "blog", "blog.example", "shop"), 403);
    assert_eq!(write_route(&second, "blog", "blog.example", "blog"), 200);
    for (namespace, status) in [("shop", 403), ("blog", 200)] {
        let redirect = json!({"Service": "admin", "Namespace": namespace});
        let resolver = json!({"Kind": "service-resolver", "Name": "web", "Namespace": "blog", "Redirect": redirect});
        assert_eq!(put(&second, "/v1/config", &resolver), status, "{namespace}");
    }
    let listed = second.try_json("/v1/config/http-route?ns=*").unwrap();
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");

    let entry = |name| json!({"Kind": "api-gateway", "Name": name, "Listeners": [{"Name": "http", "Port": 80, "Protocol": "http"}]});
    assert_eq!(put(&first, "/v1/config", &entry("weft-edge")), 200);
    assert_eq!(put(&first, "/v1/config", &entry("other")), 403);
    assert_eq!(put(&second, "/v1/config", &entry("weft-edge")), 403);
    assert_eq!(put(&first, "/v1/config", &json!({"Kind": "mesh"})), 403);

    // Tokens that an earlier version could create gain nothing.
    let earlier = with_node_token(&w, 11, &json!([gateway]));
    assert_eq!(create_namespace(&earlier, "mail"), 403);
    assert_eq!(put(&earlier, "/v1/config", &entry("weft-edge")), 403);
    let writer = w
        .at(1)
        .with_rules(r#"namespace "blog" { policy = "write" }"#);
    assert_eq!(write_route(&writer, "blog", "blog.example", "blog"), 403);
}

#[test]
fn join_token_grants_namespace_to_agent_but_not_to_local_programs() {
    let mut w = World::servers(1).start();
    run(&w, &["namespace", "create", "-name=shop"]);
    w.add_client(11);
    let node = w.node(11);
    let body = json!({"Node": node, "DockerHost": true, "Namespaces": ["shop"], "Gateways": ["weft-edge"]});
    let rules = r#"operator = "write"
        node_prefix "" { policy = "write" }
        service_prefix "" { policy = "write" }"#;
    let without_acl_write = w.at(1).with_rules(rules);
    assert_eq!(
        put(&without_acl_write, "/v1/operator/join-token", &body),
        403
    );
    let created = w.at(1).put("/v1/operator/join-token", body.to_string());
    let created = created.unwrap().ok().json();
    let file = w.path("host.token");
    std::fs::write(&file, created["Token"].as_str().unwrap()).unwrap();
    let mut command = w.command(11);
    command.arg(format!("-join-token-file={}", file.display()));
    command.arg(r#"-hcl=service { name = "db" namespace = "shop" }"#);
    w.launch_as(11, command);
    w.until("the service from the configuration", || {
        let instances = w.at(1).try_json("/v1/catalog/service/db?ns=shop")?;
        instances.get(0).map(drop)
    });
    let service = json!({"Name": "web", "Namespace": "shop"});
    let local_program = w.at(11).with_token("");
    assert_eq!(
        put(&local_program, "/v1/agent/service/register", &service),
        403
    );

    assert!(run(&w, &["namespace", "read", "shop"]).contains(&format!("Hosts: {node}")));
    run(&w, &["revoke", &node]);
    assert!(!run(&w, &["namespace", "read", "shop"]).contains("Hosts"));
}
