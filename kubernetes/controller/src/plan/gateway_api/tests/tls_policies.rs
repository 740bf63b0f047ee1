//! Tests for BackendTLSPolicies.

use std::sync::Arc;

use weft_identity::pki::{self, CaRequest};
use weft_proto::ids::UnixMillis;

use super::streams::{add_route, backend_port, route_reasons, with_listener};
use super::*;
use crate::plan::tests::object;

/// Returns a cluster with routes to `plain/old` and `shop/web`. Both namespaces have the ConfigMaps `ca` and `empty`.
fn routed() -> TestCluster {
    let mut cluster = with_listener("HTTP");
    let ca = pki::create_ca(&CaRequest::new("test"), UnixMillis(1_800_000_000_000)).unwrap();
    let file = format!("{}{}", ca.key.reveal(), ca.certificate);
    for (namespace, backend) in [("plain", "old"), ("shop", "web")] {
        add_route(
            &mut cluster,
            "HTTPRoute",
            &format!("{namespace}/r"),
            &[backend],
        );
        cluster.objects.gateway_api.config_maps.extend([
            object(
                &format!("{namespace}/ca"),
                json!({"data": {"ca.crt": file}}),
            ),
            object(&format!("{namespace}/empty"), json!({})),
        ]);
    }
    cluster
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"group": "", "kind": kind, "name": name})
}

fn valid(hostname: &str) -> Value {
    json!({"hostname": hostname, "caCertificateRefs": [reference("ConfigMap", "ca")]})
}

fn add_policy(cluster: &mut TestCluster, path: &str, section: &str, validation: Value) {
    let service = if path.starts_with("shop/") {
        "web"
    } else {
        "old"
    };
    let target = json!({"kind": "Service", "name": service, "sectionName": section});
    let spec = json!({"targetRefs": [target], "validation": validation});
    cluster.gateway_object("BackendTLSPolicy", path, spec);
}

fn policy_reasons(plan: &ClusterPlan, path: &str) -> String {
    let uid = format!("{}BackendTLSPolicy", path.replace('/', "-"));
    reasons(&status(plan, &uid)["ancestors"][0])
}

#[test]
fn policy_reaches_the_routing_record_without_the_private_key() {
    let mut cluster = routed();
    let mut validation = valid("old.example");
    validation["subjectAltNames"] = json!([{"type": "URI", "uri": "spiffe://a/b"}, {"type": "Hostname", "hostname": "b.example"}]);
    add_policy(&mut cluster, "plain/tls", "", validation);
    let plan = cluster.plan();
    assert_eq!(policy_reasons(&plan, "plain/tls"), "Accepted ResolvedRefs");
    let mut tls = backend_port(&plan, "plain/old")["Tls"].take();
    let authorities = tls["Authorities"].take();
    assert!(
        text(&authorities).starts_with("-----BEGIN CERTIFICATE-----")
            && !text(&authorities).contains("KEY")
    );
    let expected = json!({"Authorities": null, "ServerName": "old.example", "Hostnames": ["b.example"], "Uris": ["spiffe://a/b"]});
    assert_eq!(tls, expected);
}

#[test]
fn invalid_policy_names_the_field_and_blocks_the_backend() {
    let with = |reference| json!({"hostname": "old.example", "caCertificateRefs": [reference]});
    for (validation, expected, field) in [
        (
            with(reference("ConfigMap", "missing")),
            "NoValidCACertificate InvalidCACertificateRef",
            "caCertificateRefs[0]",
        ),
        (
            with(reference("ConfigMap", "empty")),
            "NoValidCACertificate InvalidCACertificateRef",
            "caCertificateRefs[0]",
        ),
        (
            with(reference("Secret", "ca")),
            "NoValidCACertificate InvalidKind",
            "caCertificateRefs[0]",
        ),
        (valid("not a name"), "Invalid ResolvedRefs", "hostname"),
        (
            json!({"hostname": "a", "wellKnownCACertificates": "a.example/b"}),
            "Invalid ResolvedRefs",
            "wellKnownCACertificates",
        ),
    ] {
        let mut cluster = routed();
        add_policy(&mut cluster, "plain/tls", "", validation);
        let plan = cluster.plan();
        assert_eq!(policy_reasons(&plan, "plain/tls"), expected);
        assert!(
            events(&plan).contains(&format!("spec.validation.{field}: ")),
            "{field}"
        );
        assert!(text(&backend_port(&plan, "plain/old")["Tls"]["Refusal"]).contains("plain/tls"));
    }
}

#[test]
fn policy_for_a_port_takes_precedence_and_then_the_oldest_policy() {
    let mut cluster = routed();
    Arc::make_mut(&mut cluster.objects.services[3]).spec.ports[0].name = "https".to_owned();
    for (name, section) in [("a", ""), ("c", "https"), ("b", "https"), ("d", "htps")] {
        add_policy(&mut cluster, &format!("plain/{name}"), section, valid(name));
    }
    let plan = cluster.plan();
    assert_eq!(backend_port(&plan, "plain/old")["Tls"]["ServerName"], "b");
    let found = ["a", "b", "c", "d"].map(|name| policy_reasons(&plan, &format!("plain/{name}")));
    assert_eq!(
        found,
        ["Accepted", "Accepted", "Conflicted", "TargetNotFound"]
            .map(|one| format!("{one} ResolvedRefs"))
    );
}

#[test]
fn port_in_the_mesh_with_a_policy_uses_tcp_and_keeps_its_identity() {
    let mut cluster = routed();
    add_policy(
        &mut cluster,
        "shop/tls",
        "",
        json!({"hostname": "web.example", "wellKnownCACertificates": "System"}),
    );
    let plan = cluster.plan();
    assert_eq!(
        route_reasons(&plan, "shop-rHTTPRoute"),
        "Accepted ResolvedRefs"
    );
    let port = backend_port(&plan, "shop/web");
    assert_eq!(port["MeshService"], "web");
    assert_eq!(
        port["Tls"],
        json!({"Authorities": null, "ServerName": "web.example"})
    );
    let protocol =
        |name: &str| plan.entries[&("service-defaults".to_owned(), name.to_owned())].protocol();
    assert_eq!(
        [protocol("web"), protocol(text(&port["Service"]))],
        ["tcp", "http"]
    );

    cluster.resource("ServiceDefaults", "shop/web", json!({"protocol": "http"}));
    assert_eq!(
        route_reasons(&cluster.plan(), "shop-rHTTPRoute"),
        "Accepted UnsupportedProtocol"
    );
}

#[test]
fn tls_route_ignores_the_policy_of_its_backend() {
    let mut cluster = with_listener("TLS");
    add_route(&mut cluster, "TLSRoute", "plain/r", &["old"]);
    add_policy(&mut cluster, "plain/tls", "", valid("old.example"));
    let port = backend_port(&cluster.plan(), "plain/old");
    assert_eq!(
        port,
        json!({"Port": 80, "Service": "old.plain.80.kubernetes"})
    );
}

#[test]
fn policy_status_keeps_the_ancestors_of_other_controllers() {
    let mut cluster = routed();
    add_policy(&mut cluster, "plain/tls", "", valid("old.example"));
    let foreign = json!({"ancestorRef": {"name": "other"}, "controllerName": "example/other", "conditions": []});
    let policy = Arc::make_mut(&mut cluster.objects.gateway_api.tls_policies[0]);
    policy.status = serde_json::from_value(json!({"ancestors": [foreign]})).unwrap();
    let ancestors = status(&cluster.plan(), "plain-tlsBackendTLSPolicy")["ancestors"].take();
    assert_eq!(ancestors[0], foreign);
    assert_eq!(ancestors[1]["ancestorRef"]["name"], "edge");
}
