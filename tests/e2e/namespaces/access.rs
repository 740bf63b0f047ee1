//! Tests namespaces with ACL records, prepared queries and DNS, on a client agent with a default-deny policy.

use serde_json::{Value, json};
use weft_harness::dns::{self, A};
use weft_harness::issuer::TokenIssuer;
use weft_harness::{World, acl, output_text};

const READS_SHOP_DB: &str =
    r#"namespace "shop" { service "db" { policy = "read" } } node_prefix "" { policy = "read" }"#;

fn put(w: &World, path: &str, body: &Value) {
    w.at(1).put(path, body.to_string()).unwrap().ok();
}

/// Starts a server and a client agent. `db` has the address 192.0.2.1 in `default` and 192.0.2.2 in `shop`.
fn with_two_dbs() -> World {
    let w = World::servers(1).clients(1).start();
    put(&w, "/v1/namespace", &json!({"Name": "shop"}));
    for (namespace, address) in [("default", "192.0.2.1"), ("shop", "192.0.2.2")] {
        let service =
            json!({"Namespace": namespace, "Service": "db", "Address": address, "Tags": ["v1"]});
        let body = json!({"Node": "elsewhere", "Address": "192.0.2.9", "Service": service});
        put(&w, "/v1/catalog/register", &body);
    }
    w
}

fn resolve(w: &World, name: &str) -> String {
    dns::udp(&w.address(11).to_string(), name, A, None)
        .answers
        .concat()
}

#[test]
fn prepared_query_token_grants_access_to_namespace() {
    let w = with_two_dbs();
    let create = |name: &str, token: &str| {
        let query = json!({"Name": name, "Token": token, "Service": {"Service": "db"}}).to_string();
        w.at(11)
            .request("POST", "/v1/query?ns=shop", query.as_bytes())
            .unwrap()
            .ok();
    };
    let of_default = r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;
    create("without-token", "");
    create("of-default", &acl::token(&w.at(1), of_default).secret);
    // Resolve the name first, so that the agent creates its view before the query exists.
    assert_eq!(resolve(&w, "of-shop.query.consul"), "");
    create("of-shop", &acl::token(&w.at(1), READS_SHOP_DB).secret);
    w.until("the instance of shop by the query", || {
        resolve(&w, "of-shop.query.consul")
            .ends_with("192.0.2.2")
            .then_some(())
    });
    for name in [
        "without-token.query",
        "of-default.query",
        "db.service.shop.dc1",
    ] {
        assert_eq!(resolve(&w, &format!("{name}.consul")), "", "{name}");
    }
    let result = w
        .at(11)
        .with_token("")
        .get("/v1/query/of-shop/execute?ns=shop")
        .unwrap()
        .ok()
        .json();
    assert_eq!(
        json!([
            result["Service"],
            result["Namespace"],
            result["Nodes"][0]["Service"]["Address"]
        ]),
        json!(["db", "shop", "192.0.2.2"])
    );
}

#[test]
fn namespace_scoped_client_finds_service_and_nodes() {
    let w = with_two_dbs();
    let reader = acl::token(&w.at(1), READS_SHOP_DB);
    let body = json!({"Token": reader.secret}).to_string();
    w.at(11).put("/v1/agent/token/dns", body).unwrap().ok();
    for front in ["db.service", "v1.db.service", "_db._tcp.service"] {
        w.until("the instance by the short form", || {
            resolve(&w, &format!("{front}.shop.dc1.consul"))
                .ends_with("192.0.2.2")
                .then_some(())
        });
    }
    let api = w.at(11).with_token(&reader.secret);
    assert!(
        api.get("/v1/catalog/nodes?ns=shop")
            .unwrap()
            .ok()
            .text()
            .contains("elsewhere")
    );
    for path in ["coordinate/nodes", "event/list", "acl/token/self"] {
        assert_eq!(
            api.get(&format!("/v1/{path}?ns=shop")).unwrap().status,
            200,
            "{path}"
        );
    }
}

#[test]
fn namespaced_acl_record_is_rejected_and_misconfiguration_is_reported() {
    let w = with_two_dbs();
    let issuer = TokenIssuer::start();
    let token = json!({"Namespace": "shop", "ServiceIdentities": [{"ServiceName": "db"}]});
    let refused = w.at(11).put("/v1/acl/token", token.to_string()).unwrap();
    assert!(
        refused.status == 400 && refused.text().contains("\"Namespace\""),
        "{}",
        refused.text()
    );
    let output = w.cli(
        11,
        &[
            "acl",
            "token",
            "create",
            "-namespace=shop",
            "-service-identity=db",
        ],
    );
    let text = output_text(&output);
    assert!(
        !output.status.success() && text.contains("shop/web"),
        "{text}"
    );

    let config = json!({"JWTValidationPubKeys": [issuer.public_key()], "ClaimMappings": {"ns": "ns", "svc": "svc"}});
    put(
        &w,
        "/v1/acl/auth-method",
        &json!({"Name": "jobs", "Type": "jwt", "Config": config}),
    );
    let rule = json!({"AuthMethod": "jobs", "BindType": "service", "BindName": "${value.svc}"});
    put(&w, "/v1/acl/binding-rule", &rule);
    acl::policy(&w.at(1), r#"service "shop/db" { policy = "deny" }"#);
    let text = output_text(&w.cli(11, &["check"]));
    for problem in [
        "no binding rule of jobs uses value.ns",
        "the rule for \"shop/db\"",
    ] {
        assert!(text.contains(problem), "{text}");
    }
}
