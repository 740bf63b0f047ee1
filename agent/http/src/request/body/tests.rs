use serde_json::{Value, json};

use super::inspection::inspect;
use super::schemas::{acl, agent, catalog, mesh, operator};
use super::*;

fn warnings(schema: &BodySchema, text: &str) -> Vec<String> {
    let body = serde_json::from_str(text).unwrap();
    inspect(text.as_bytes(), &body, schema).messages()
}

#[track_caller]
fn check(schema: &BodySchema, text: &str, expected: &[&str]) {
    assert_eq!(warnings(schema, text), expected, "{text}");
}

#[test]
fn unknown_fields_are_reported_with_suggestion_at_any_depth() {
    check(
        &agent::CHECK,
        r#"{"Name": "a", "ttl": "1s", "ServceID": "web", "Colour": false, "Unset": null}"#,
        &[
            r#"unknown field "Colour" has no effect"#,
            r#"unknown field "ServceID" has no effect; did you mean "ServiceID"?"#,
        ],
    );
    check(
        &agent::SERVICE,
        r#"{"connect": {"sidecar_service": {"proxy": {"upstreams": [{}, {"local_bind_prot": 1}]}}},
            "TaggedAddresses": {"any": {"Adress": "a"}}, "Meta": {"any": "a", "ANY": "b"}}"#,
        &[
            r#"unknown field "TaggedAddresses.any.Adress" has no effect; did you mean "Address"?"#,
            r#"unknown field "connect.sidecar_service.proxy.upstreams[1].local_bind_prot" has no effect; did you mean "LocalBindPort"?"#,
        ],
    );
}

#[test]
fn duplicate_and_overridden_fields_are_reported() {
    check(
        &agent::CHECK,
        r#"{"TTL": "1s", "TTL": "2s", "ServiceID": "a", "service_id": "b", "ID": "x", "CheckID": "y"}"#,
        &[
            r#"field "TTL" is set more than once; only the last value is used"#,
            r#"field "service_id" is also set as "ServiceID"; only one value is used"#,
            r#"field "ID" has no effect, because "CheckID" is set too"#,
        ],
    );
    check(&agent::CHECK, r#"{"ID": "x", "CheckID": "x"}"#, &[]);
    check(
        &catalog::OPERATION,
        r#"[{"KV": {"Verb": "get"}, "Node": {"Verb": "delete"}, "Check": null}]"#,
        &[r#"field "[0].Node" has no effect, because "KV" is set too"#],
    );
}

#[test]
fn config_entry_warnings_skip_fields_rejected_by_catalog() {
    let entry = r#"{"Kind": "service-resolver", "Nope": 1, "Subsets": {"a": {"Filter": "", "filter": ""}, "A": {}}}"#;
    check(
        &mesh::ENTRY,
        entry,
        &[r#"field "Subsets.a.filter" is also set as "Filter"; only one value is used"#],
    );
    check(
        &mesh::ENTRY_OPERATION,
        r#"[{"Verb": "delete", "Entry": {"Kind": "service-defaults", "Protocol": "tcp", "Namespce": "shop"}}]"#,
        &[r#"unknown field "[0].Entry.Namespce" has no effect; did you mean "Namespace"?"#],
    );
    check(
        &mesh::EXACT_INTENTION,
        r#"{"Permissions": [{"HTTP": {"PathExact": "/a", "path_exact": "/b"}}]}"#,
        &[
            r#"field "Permissions[0].HTTP.path_exact" is also set as "PathExact"; only one value is used"#,
        ],
    );
}

#[test]
fn unsupported_fields_are_reported_unless_empty() {
    check(&agent::CHECK, r#"{"partition": "default"}"#, &[]);
    check(
        &agent::CHECK,
        r#"{"Partition": "shop"}"#,
        &[r#"field "Partition" has no effect: weft has only the partition default"#],
    );
    check(
        &acl::POLICY,
        r#"{"CreateIndex": 7, "ModifyIndex": "7"}"#,
        &[r#"field "ModifyIndex" has no effect: it must be a number"#],
    );
}

#[test]
fn proxy_settings_of_the_wrong_type_are_reported() {
    check(
        &agent::SERVICE,
        r#"{"Proxy": {"Config": {"bind_port": "80", "local_request_timeout_ms": "5s", "other": []},
            "Upstreams": [{"Config": {"limits": {"MaxConnections": -1}, "passive_health_check": true}}]}}"#,
        &[
            r#"field "Proxy.Config.local_request_timeout_ms" has no effect: it must be a number that is not negative"#,
            r#"field "Proxy.Upstreams[0].Config.limits.MaxConnections" has no effect: it must be a number that is not negative"#,
            r#"field "Proxy.Upstreams[0].Config.passive_health_check" has no effect: it must be an object"#,
        ],
    );
}

#[test]
fn warnings_are_bounded_and_printable() {
    let key = |n| format!("{n}\r\nSet-Cookie: \"ä\u{1b}{}", "€".repeat(5_000));
    let body: Value = (0..100).map(|n| (key(n), json!(1))).collect();
    let found = warnings(&agent::CHECK, &body.to_string());
    assert_eq!(found.len(), 17);
    assert_eq!(found[16], "and 84 more fields");
    assert!(found[0].starts_with(r#"unknown field "0\r\nSet-Cookie: \"\u{e4}\u{1b}"#));
    for warning in found {
        let is_printable = warning.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        assert!(is_printable && warning.len() < 200, "{warning}");
    }
}

/// The bodies contain the fields that Consul's Go client always encodes, plus the read-only fields that it sends back
/// after a read.
#[test]
fn go_client_bodies_produce_no_warnings() {
    let time = "0001-01-01T00:00:00Z";
    let definition = json!({"Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s", "HTTP": "",
        "Header": null, "Method": "", "Body": "", "TLSServerName": "", "TLSSkipVerify": false, "TCP": "", "TCPUseTLS": false,
        "UDP": "", "GRPC": "", "OSService": "", "GRPCUseTLS": false});
    let health = json!({"Node": "n", "CheckID": "c", "Name": "c", "Status": "passing", "Notes": "", "Output": "",
        "ServiceID": "", "ServiceName": "", "ServiceTags": null, "Type": "", "ExposedPort": 0, "Definition": definition,
        "CreateIndex": 0, "ModifyIndex": 0});
    let service = json!({"ID": "a", "Service": "a", "Tags": null, "Meta": null, "Port": 0, "Address": "",
        "Weights": {"Passing": 0, "Warning": 0}, "EnableTagOverride": false, "ContentHash": "ab", "Datacenter": "dc1",
        "PeerName": "", "Proxy": {"Mode": "", "MeshGateway": {}, "Expose": {}}, "Connect": {}});
    let node = json!({"ID": "", "Node": "n", "Address": "a", "Datacenter": "", "TaggedAddresses": null, "Meta": null,
        "CreateIndex": 0, "ModifyIndex": 0});
    #[rustfmt::skip]
    let bodies = [
        (&catalog::REGISTER, json!({"ID": "", "Node": "n", "Address": "a", "TaggedAddresses": null, "NodeMeta": null,
            "Datacenter": "", "Service": service, "Check": null, "Checks": [health], "SkipNodeUpdate": false})),
        (&catalog::DEREGISTER, json!({"Node": "n", "Address": "a", "Datacenter": "", "ServiceID": "", "CheckID": ""})),
        (&catalog::OPERATION, json!([
            {"KV": {"Verb": "set", "Key": "a", "Value": null, "Flags": 0, "Index": 0, "Session": ""}, "Node": null},
            {"Node": {"Verb": "set", "Node": node}},
            {"Service": {"Verb": "set", "Node": "n", "Service": service}},
            {"Check": {"Verb": "set", "Check": health}}])),
        (&acl::TOKEN, json!({"CreateIndex": 4, "ModifyIndex": 4, "AccessorID": "", "SecretID": "", "Description": "",
            "Policies": [{"ID": "", "Name": "a"}], "Local": false, "CreateTime": time, "Hash": "YQ==", "Namespace": "default"})),
        (&acl::POLICY, json!({"ID": "", "Name": "a", "Description": "", "Rules": "", "Datacenters": null, "Hash": null,
            "CreateIndex": 0, "ModifyIndex": 0})),
        (&mesh::EXACT_INTENTION, json!({"SourceNS": "", "SourceName": "a", "DestinationNS": "", "DestinationName": "b",
            "SourceType": "", "Action": "allow", "Precedence": 0, "CreatedAt": time, "UpdatedAt": time, "CreateIndex": 0,
            "ModifyIndex": 0})),
        (&mesh::AUTHORIZATION, json!({"Target": "a", "ClientCertURI": "b", "ClientCertSerial": "00"})),
        (&mesh::CA_CONFIGURATION, json!({"Provider": "consul", "Config": {"LeafCertTTL": "72h"}, "State": null,
            "ForceWithoutCrossSigning": false, "CreateIndex": 5, "ModifyIndex": 5})),
        (&operator::AUTOPILOT, json!({"CleanupDeadServers": true, "RedundancyZoneTag": "", "DisableUpgradeMigration": false,
            "UpgradeVersionTag": "", "CreateIndex": 4, "ModifyIndex": 4})),
    ];
    for (schema, body) in bodies {
        check(schema, &body.to_string(), &[]);
    }
}
