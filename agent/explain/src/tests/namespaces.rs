//! Tests that remedies use correctly qualified names for services in namespaces.

use serde_json::json;
use weft_catalog::config_entry::Kind;

use super::world::TestWorld;
use crate::remedy::change_entry;
use crate::{ClusterFacts, DnsFacts, Explanation, explain_dns, explain_health};

/// Builds a world in which `shop/web` calls `shop/cart`, in addition to the services in `default`.
fn shop() -> TestWorld {
    let mut world = TestWorld::healthy();
    let upstreams = json!([{"DestinationName": "shop/cart", "LocalBindPort": 5000}]);
    world.register("n4", "shop/web", upstreams);
    world.register("n5", "shop/cart", json!([]));
    world.caller = "shop/web";
    world.destination = "shop/cart";
    world
}

#[track_caller]
fn check(explanation: &Explanation, text: &str, remedy: &str) {
    let cause = explanation.cause().unwrap();
    assert!(
        cause.text.contains(text) && cause.remedy.contains(remedy),
        "{cause:#?}"
    );
}

#[test]
fn cross_namespace_call_requires_qualified_upstream_and_intention() {
    let mut world = shop();
    world.destination = "db";
    check(
        &world.explain_call(),
        "has no upstream db",
        r#"destination_name = "db", destination_namespace = "default""#,
    );
    world.proxy(
        "shop/web-proxy",
        "Upstreams",
        json!([{"DestinationName": "db", "LocalBindPort": 5000}]),
    );
    let remedy = "weft intention create -allow shop/web default/db";
    world.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "*", "Action": "deny"}]}));
    check(
        &world.explain_call(),
        "* => db also denies callers of other namespaces",
        remedy,
    );
    world.denies = true;
    world.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "allow"}]}));
    check(
        &world.explain_call(),
        "the intention for web applies to the namespace default",
        remedy,
    );
}

#[test]
fn name_in_other_namespace_is_suggested_only_with_read_permission() {
    shop().with_facts(|cluster| {
        check(
            &explain_health(cluster, "cart"),
            "Similar names: shop/cart",
            "weft explain health shop/cart",
        );
        let dns = |name| {
            explain_dns(&DnsFacts {
                cluster: *cluster,
                name,
                record_type: "",
                domains: &["consul".to_owned()],
                datacenters: &[],
                only_passing: false,
            })
        };
        check(
            &dns("cart.service.consul"),
            "shop/cart",
            " cart.service.shop.ns.consul",
        );
        check(
            &dns("v2.cart.service.shop.ns.consul"),
            "tag v2",
            " v1.cart.service.shop.ns.consul",
        );
        let outsider = ClusterFacts {
            shows_service: &|name| !name.starts_with("shop/"),
            ..*cluster
        };
        assert!(!format!("{:?}", explain_health(&outsider, "cart")).contains("shop"));
    });
}

#[test]
fn config_entry_in_remedy_uses_consul_format() {
    let command = shop().with_facts(|cluster| {
        change_entry(
            cluster.reader,
            Kind::ServiceIntentions,
            "shop/cart",
            |entry| {
                entry["Sources"] = json!([{"Name": "web", "Action": "allow"}]);
            },
        )
    });
    assert!(
        command.starts_with("weft config set service-intentions/shop/cart "),
        "{command}"
    );
    assert!(
        command.contains("default") && !command.contains("Stored"),
        "{command}"
    );
}
