//! Tests namespaced instances and checks on a client agent with ACLs, over HTTP and DNS, and across a restart and a
//! restore.

use serde_json::{Value, json};
use weft_harness::dns::{self, A};
use weft_harness::{World, acl};

#[test]
fn same_service_name_is_isolated_per_namespace() {
    let mut w = World::servers(1).clients(1).start();
    let namespaces = [
        ("default", "192.0.2.1"),
        ("shop", "192.0.2.2"),
        ("staging", "192.0.2.3"),
    ];
    let db = |namespace: &str, address: &str| json!({"Namespace": namespace, "Name": "db", "Address": address, "Check": {"TTL": "1h"}});
    let register = "/v1/agent/service/register";
    let early = w
        .at(11)
        .put(register, db("shop", "192.0.2.2").to_string())
        .unwrap();
    assert!(
        early.text().contains("weft namespace create"),
        "{}",
        early.text()
    );
    for (namespace, address) in namespaces {
        let key = format!("{namespace}/db").replace("default/", "");
        if namespace != "default" {
            w.at(11)
                .put("/v1/namespace", json!({"Name": namespace}).to_string())
                .unwrap()
                .ok();
            let of_default = w
                .at(11)
                .as_service("db")
                .put(register, db(namespace, address).to_string());
            assert_eq!(of_default.unwrap().status, 403);
        }
        let own = w.at(11).as_service(&key);
        own.register(&db(namespace, address));
        own.put(
            &format!("/v1/agent/check/pass/service:db?ns={namespace}"),
            "",
        )
        .unwrap()
        .ok();
    }
    let answers = |w: &World, namespace: &str| {
        let name = format!("db.service.{namespace}.ns.consul");
        dns::udp(&w.address(11).to_string(), &name, A, None)
            .answers
            .concat()
    };
    let is_found = |w: &World, (namespace, address): (&str, &str)| {
        w.until("the instance by DNS and HTTP", || {
            let rows = w.at(11).try_json(&format!(
                "/v1/health/service/db?passing&cached&ns={namespace}"
            ))?;
            let addresses: Value = rows
                .as_array()?
                .iter()
                .map(|row| row["Service"]["Address"].clone())
                .collect();
            (addresses == json!([address]) && answers(w, namespace).ends_with(address))
                .then_some(())
        });
    };
    is_found(&w, namespaces[0]);
    // The agent token from the join has no access to the new namespace.
    assert_eq!(answers(&w, "shop"), "");
    let reader = acl::token(
        &w.at(1),
        r#"namespace_prefix "" { policy = "read" node_prefix "" { policy = "read" } }"#,
    );
    w.at(11)
        .put(
            "/v1/agent/token/dns",
            json!({"Token": reader.secret}).to_string(),
        )
        .unwrap()
        .ok();
    namespaces.into_iter().for_each(|one| is_found(&w, one));

    let archive = w.at(1).get("/v1/snapshot").unwrap().ok().body;
    w.at(1)
        .put("/v1/namespace", r#"{"Name":"later"}"#)
        .unwrap()
        .ok();
    w.at(1).put("/v1/snapshot", archive).unwrap().ok();
    w.stop(11);
    w.restart(11);
    namespaces.into_iter().for_each(|one| is_found(&w, one));
    let names = w.at(1).try_json("/v1/namespaces").unwrap();
    let names: Value = names
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["Name"].clone())
        .collect();
    assert_eq!(names, json!(["default", "shop", "staging"]));
    let own = w.at(11).try_json("/v1/agent/services?ns=staging").unwrap();
    assert_eq!(own["db"]["Address"], "192.0.2.3");
}

#[test]
fn machine_registers_services_granted_by_join_token_without_acl_token() {
    let mut w = World::servers(1).start();
    w.at(1).put("/v1/namespace/shop", "{}").unwrap().ok();
    let body = json!({"Node": "c11", "Services": ["shop/db"]}).to_string();
    let ticket = w.at(1).put("/v1/operator/join-token", body);
    let ticket = ticket.unwrap().ok().json();
    let file = w.path("join-token");
    std::fs::write(&file, ticket["Token"].as_str().unwrap()).unwrap();
    w.add_client(11);
    w.keep_outside(11);
    w.argument(11, format!("-join-token-file={}", file.display()));
    w.launch(11);
    w.wait_passing(11);
    let register = |name: &str| w.cli_with(11, "", &["services", "register", "-name", name]);
    let output = register("shop/db");
    assert!(
        output.status.success(),
        "{}",
        weft_harness::output_text(&output)
    );
    assert!(!register("shop/web").status.success());
    w.until("the instance in its namespace", || {
        let names = w.at(1).try_json("/v1/catalog/services?ns=shop")?;
        (names == json!({"db": []})).then_some(())
    });
}
