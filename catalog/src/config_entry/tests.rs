//! Tests of config entry parsing: accepted spellings, the canonical form, and errors for malformed input.

mod refusals;

use proptest::prelude::*;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use super::*;

fn parse(text: &str) -> Result<ParsedConfigEntry, ConfigEntryError> {
    ParsedConfigEntry::parse(&serde_json::from_str(text).unwrap())
}

#[track_caller]
fn stored(text: &str) -> String {
    match parse(text) {
        Ok(entry) => entry.json().to_owned(),
        Err(error) => panic!("{text}\n{error}"),
    }
}

/// Asserts that each entry is rejected. Each case is a pair of the entry's JSON and a substring of the expected error.
#[track_caller]
fn refused(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        match parse(text) {
            Ok(entry) => panic!("{text}\nwas taken as {}", entry.json()),
            Err(error) => assert!(error.to_string().contains(expected), "{text}\n{error}"),
        }
    }
}

#[test]
fn alternative_spellings_are_normalized_to_canonical_json() {
    for (text, expected) in [
        (
            r#"{"kind":"service-defaults","name":"api","protocol":"HTTP","mesh_gateway":{"mode":"local"},"expose":{"paths":[{"path":"/x","local_path_port":"80"}]},"meta":{"n":1}}"#,
            r#"{"Kind":"service-defaults","Name":"api","Protocol":"http","TransparentProxy":{},"MeshGateway":{"Mode":"local"},"Expose":{"Paths":[{"Path":"/x","LocalPathPort":80,"ParsedFromCheck":false}]},"Meta":{"n":"1"}}"#,
        ),
        (
            r#"{"Kind":"service-defaults","Name":"web","Namespace":"default","Partition":"","CreateIndex":4,"ModifyIndex":9,"Hash":3}"#,
            r#"{"Kind":"service-defaults","Name":"web","Protocol":"","TransparentProxy":{},"MeshGateway":{},"Expose":{}}"#,
        ),
        (
            r#"{"Kind":"proxy-defaults","Config":{"protocol":"http","b":1.5,"c":3.0,"A":[1,{"x":null}]}}"#,
            r#"{"Kind":"proxy-defaults","Name":"global","Config":{"A":[1,{"x":null}],"b":1.5,"c":3,"protocol":"http"},"TransparentProxy":{},"MeshGateway":{},"Expose":{},"AccessLogs":{}}"#,
        ),
        (
            r#"{"Kind":"proxy-defaults","Name":"global"}"#,
            r#"{"Kind":"proxy-defaults","Name":"global","Config":null,"TransparentProxy":{},"MeshGateway":{},"Expose":{},"AccessLogs":{}}"#,
        ),
        (
            r#"{"Kind":"service-router","Name":"web","Routes":[{"Match":{"HTTP":{"PathPrefix":"/beta","Methods":["get"]}},"Destination":{"Service":"web","ServiceSubset":"v2","NumRetries":2,"RequestTimeout":"90s"}}]}"#,
            r#"{"Kind":"service-router","Name":"web","Routes":[{"Match":{"HTTP":{"PathPrefix":"/beta","Methods":["GET"]}},"Destination":{"Service":"web","ServiceSubset":"v2","RequestTimeout":"1m30s","NumRetries":2}}]}"#,
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":100,"Namespace":"default","Partition":""}]}"#,
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":100,"Namespace":"default"}]}"#,
        ),
        (
            r#"{"Kind":"service-router","Name":"web"}"#,
            r#"{"Kind":"service-router","Name":"web","Routes":null}"#,
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":100}],"hash_policies":{"field":"cookie","field_value":"v","cookie_config":{"ttl":"1h"}}}"#,
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":100}],"HashPolicies":[{"Field":"cookie","FieldValue":"v","CookieConfig":{"TTL":3600000000000}}]}"#,
        ),
        (
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":33.33,"ServiceSubset":"v1"},{"Weight":"66.67"}]}"#,
            r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":33.33,"ServiceSubset":"v1"},{"Weight":66.67}]}"#,
        ),
        (
            r#"{"Kind":"service-resolver","Name":"web","DefaultSubset":"v1","Subsets":{"v1":{"Filter":"Service.Meta.version == v1"},"v2":{"OnlyPassing":true}},"Failover":{"*":{"Datacenters":["dc2"]}},"ConnectTimeout":5000000000}"#,
            r#"{"Kind":"service-resolver","Name":"web","DefaultSubset":"v1","Subsets":{"v1":{"Filter":"Service.Meta.version == v1"},"v2":{"OnlyPassing":true}},"Failover":{"*":{"Datacenters":["dc2"]}},"ConnectTimeout":"5s"}"#,
        ),
        (
            r#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"*","Action":"deny"},{"Name":"web","Action":"allow","Precedence":1}]}"#,
            r#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"web","Action":"allow","Precedence":9,"Type":"consul"},{"Name":"*","Action":"deny","Precedence":8,"Type":"consul"}]}"#,
        ),
        (
            r#"{"Kind":"mesh","TLS":{"Incoming":{"TLSMinVersion":"TLSv1_2"}}}"#,
            r#"{"Kind":"mesh","Name":"mesh","TransparentProxy":{"MeshDestinationsOnly":false},"TLS":{"Incoming":{"TLSMinVersion":"TLSv1_2"}}}"#,
        ),
        (
            r#"{"Kind":"jwt-provider","Name":"okta","JSONWebKeySet":{"Local":{"Filename":"/k"}}}"#,
            r#"{"Kind":"jwt-provider","Name":"okta","JSONWebKeySet":{"Local":{"Filename":"/k"}},"ClockSkewSeconds":30}"#,
        ),
        (
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"web","Consumers":[{"peer_name":"east"}]}]}"#,
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"web","Consumers":[{"Peer":"east"}]}]}"#,
        ),
        (
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"web","Consumers":[{"Peer":"east"}]}]}"#,
            r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"web","Consumers":[{"Peer":"east"}]}]}"#,
        ),
        (
            r#"{"Kind":"ingress-gateway","Name":"in","Listeners":[{"Port":80,"Services":[{"Name":"a"}]}]}"#,
            r#"{"Kind":"ingress-gateway","Name":"in","TLS":{"Enabled":false},"Listeners":[{"Port":80,"Protocol":"tcp","Services":[{"Name":"a","Hosts":null}]}]}"#,
        ),
        (
            r#"{"Kind":"terminating-gateway","Name":"out","Services":[{"Name":"web","CAFile":"/ca","SNI":"x"},{"Name":"*"}]}"#,
            r#"{"Kind":"terminating-gateway","Name":"out","Services":[{"Name":"web","CAFile":"/ca","SNI":"x"},{"Name":"*"}]}"#,
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"l","Port":443,"Protocol":"HTTP","TLS":{"Certificates":[{"Name":"c"}]}}],"Status":{"Conditions":[]}}"#,
            r#"{"Kind":"api-gateway","Name":"g","Listeners":[{"Name":"l","Hostname":"","Port":443,"Protocol":"http","TLS":{"Certificates":[{"Kind":"inline-certificate","Name":"c"}]}}]}"#,
        ),
        (
            r#"{"Kind":"api-gateway","Name":"g","TLS":{"Enabled":true},"FrontendTLS":{"Default":{"CACertificateRefs":[{"Name":"c"}]}},"Defaults":{"PassiveHealthCheck":{"MaxFailures":3}},"Listeners":[{"Name":"l","Port":443,"Protocol":"grpc","Override":{"JWT":{"Providers":[{"Name":"p"}]}}},{"Name":"m","Port":443,"Protocol":"grpc"}]}"#,
            r#"{"Kind":"api-gateway","Name":"g","TLS":{"Enabled":true},"FrontendTLS":{"Default":{"Mode":"AllowValidOnly","CACertificateRefs":[{"Kind":"file-system-certificate","Name":"c"}]}},"Defaults":{"PassiveHealthCheck":{"MaxFailures":3}},"Listeners":[{"Name":"l","Hostname":"","Port":443,"Protocol":"grpc","TLS":{},"Override":{"JWT":{"Providers":[{"Name":"p"}]}}},{"Name":"m","Hostname":"","Port":443,"Protocol":"grpc","TLS":{}}]}"#,
        ),
        (
            r#"{"Kind":"tcp-route","Name":"r","Parents":[{"Name":"g"}],"Services":[{"Name":"db"}]}"#,
            r#"{"Kind":"tcp-route","Name":"r","Parents":[{"Kind":"api-gateway","Name":"g"}],"Services":[{"Name":"db"}]}"#,
        ),
        (
            r#"{"Kind":"http-route","Name":"r","Parents":[{"Name":"g"}],"Rules":[{"Matches":[{"Path":{}}],"Services":[{"Name":"web"}]}]}"#,
            r#"{"Kind":"http-route","Name":"r","Parents":[{"Kind":"api-gateway","Name":"g"}],"Rules":[{"Filters":{"Headers":null,"URLRewrite":null,"RetryFilter":null,"TimeoutFilter":null},"ResponseFilters":{"Headers":null},"Matches":[{"Headers":null,"Method":"","Path":{"Match":"prefix","Value":"/"},"Query":null}],"Services":[{"Name":"web","Weight":1,"Filters":{"Headers":null,"URLRewrite":null,"RetryFilter":null,"TimeoutFilter":null},"ResponseFilters":{"Headers":null}}]}],"Hostnames":null}"#,
        ),
        (
            r#"{"Kind":"file-system-certificate","Name":"c","Certificate":"/c","PrivateKey":"/k"}"#,
            r#"{"Kind":"file-system-certificate","Name":"c","Certificate":"/c","PrivateKey":"/k"}"#,
        ),
        (
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["API.shop.example","api.shop.example"],"Contacts":"ops@shop.example","Status":{}}"#,
            r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["api.shop.example"],"Directory":"https://acme-v02.api.letsencrypt.org/directory","Contacts":["mailto:ops@shop.example"]}"#,
        ),
    ] {
        let json = stored(text);
        assert_eq!(json, expected, "{text}");
        assert_eq!(
            stored(&json),
            json,
            "what is stored is taken again as it is"
        );
        let row = parse(text).unwrap().row();
        assert_eq!(
            ParsedConfigEntry::from_row(&row).unwrap(),
            parse(text).unwrap()
        );
    }
}

#[test]
fn explicit_zero_weight_is_preserved_unless_all_weights_are_zero() {
    for (services, expected) in [
        (r#"{"Name":"a"},{"Name":"b"}"#, [Some(1), Some(1)]),
        (
            r#"{"Name":"a","Weight":9},{"Name":"b"}"#,
            [Some(9), Some(1)],
        ),
        (
            r#"{"Name":"a","Weight":9},{"Name":"b","Weight":0}"#,
            [Some(9), Some(0)],
        ),
        (
            r#"{"Name":"a"},{"Name":"b","Weight":0}"#,
            [Some(1), Some(0)],
        ),
        // Go clients send 0 for unset weights, so all-zero weights default to 1.
        (
            r#"{"Name":"a","Weight":0},{"Name":"b","Weight":0}"#,
            [Some(1), Some(1)],
        ),
    ] {
        let text =
            format!(r#"{{"Kind":"http-route","Name":"r","Rules":[{{"Services":[{services}]}}]}}"#);
        let entry = parse(&text).unwrap();
        let ConfigEntryBody::HttpRoute(route) = &entry.body else {
            panic!("{entry:?}");
        };
        let weights: Vec<_> = route.rules[0]
            .services
            .iter()
            .map(|service| service.weight)
            .collect();
        assert_eq!(weights, expected, "{services}");
    }
}

#[test]
fn unknown_field_error_suggests_similar_field_name() {
    let error =
        parse(r#"{"Kind":"service-defaults","Name":"web","Protcol":"http","X":1}"#).unwrap_err();
    assert_eq!(error.reason(), "config.field.unknown");
    assert_eq!(
        error.to_string(),
        "2 errors occurred:\n\t* invalid config key \"Protcol\" (did you mean \"Protocol\"?)\n\t* invalid config key \"X\"\n\n"
    );
    refused(&[
        (
            r#"{"Kind":"service-defaults","Name":"x","Expose":{"Paths":[{"Pth":"/a"}]}}"#,
            "invalid config key \"Expose.Paths[0].Pth\" (did you mean \"Path\"?)",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","mesh-gateway":{}}"#,
            "invalid config key \"mesh-gateway\" (did you mean \"MeshGateway\"?)",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Partition":"team"}"#,
            "invalid config key \"Partition\", partitions are a consul enterprise feature",
        ),
        (
            r#"{"Kind":"service-resolver","Name":"x","Redirect":{"Service":"y","SamenessGroup":"g"}}"#,
            "sameness groups are a consul enterprise feature",
        ),
    ]);
}

#[test]
fn malformed_entry_is_rejected_with_expected_error() {
    refused(&[
        (
            r#"{"Name":"x"}"#,
            "Payload does not contain a kind/Kind key at the top level",
        ),
        (
            r#"{"Kind":"bogus","Name":"x"}"#,
            "invalid config entry kind: bogus",
        ),
        (
            r#"{"Kind":"sameness-group","Name":"x"}"#,
            "Consul Enterprise",
        ),
        (
            r#"{"Kind":"control-plane-request-limit","Name":"x"}"#,
            "Consul Enterprise",
        ),
        (r#"{"Kind":"rate-limit","Name":"x"}"#, "Consul Enterprise"),
        (
            r#"{"Kind":"bound-api-gateway","Name":"x"}"#,
            "the servers generate it",
        ),
        ("[]", "'' expected a map, got 'slice'"),
        (r#"{"Kind":"service-defaults"}"#, "serviceName is required"),
        (
            r#"{"Kind":"service-splitter","Splits":[{"Weight":100}]}"#,
            "Name is required",
        ),
        (
            r#"{"Kind":"proxy-defaults","Name":"foo"}"#,
            "only \"global\" is supported",
        ),
        (
            r#"{"Kind":"mesh","Name":"foo"}"#,
            "only \"mesh\" is supported",
        ),
        (
            r#"{"Kind":"exported-services","Name":"foo"}"#,
            "only \"default\" is supported",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"a\nb"}"#,
            "control character",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","MaxInboundConnections":-1}"#,
            "MaxInboundConnections",
        ),
        (
            r#"{"Kind":"service-defaults","Name":"x","Expose":3}"#,
            "'Expose' expected a map, got a number",
        ),
        (
            r#"{"Kind":"service-resolver","Name":"x","ConnectTimeout":"abc"}"#,
            "error decoding 'ConnectTimeout': time: invalid duration \"abc\"",
        ),
    ]);
    assert_eq!(
        parse(r#"{"Kind":"bound-api-gateway","Name":"x"}"#)
            .unwrap_err()
            .reason(),
        "config.kind.server_made"
    );
}

#[test]
fn private_key_is_stored_but_redacted_in_responses() {
    let pem = |label: &str| format!("-----BEGIN {label}-----\\nAAAA\\n-----END {label}-----\\n");
    let text = format!(
        r#"{{"Kind":"inline-certificate","Name":"c","Certificate":"{}","PrivateKey":"{}"}}"#,
        pem("CERTIFICATE"),
        pem("EC PRIVATE KEY")
    );
    let entry = parse(&text).unwrap();
    let mut json = JsonWriter::default();
    entry.write(&mut json);
    let shown: Value = serde_json::from_slice(&json.into_bytes()).unwrap();
    assert!(
        entry.json().contains("EC PRIVATE KEY") && !shown.to_string().contains("EC PRIVATE KEY")
    );
    assert_eq!(shown["PrivateKey"], gateway_certificate::HIDDEN);
    let error = ParsedConfigEntry::parse(&shown).unwrap_err();
    assert!(error.to_string().contains("set the actual key"), "{error}");
    // Replacing the key with its encrypted form must not change the content hash.
    let mut row = entry.row();
    ParsedConfigEntry::set_secret(&mut row, "sealed").unwrap();
    let stored = ParsedConfigEntry::from_row(&row).unwrap();
    assert_eq!(stored.stored_secret(), Some("sealed"));
    assert_eq!(stored.hash(), entry.hash());
}

#[test]
fn acme_certificate_sent_to_agents_contains_no_secrets() {
    let text = r#"{"Kind":"acme-certificate","Name":"c","Hostnames":["a.example"],"EAB":{"KeyID":"id","HMACKey":"c2VjcmV0"}}"#;
    let sealed = v1::SealedKey {
        sealed: "sealed".into(),
        ..v1::SealedKey::default()
    };
    let mut entry = parse(text).unwrap().at(3, 4);
    entry.acme = Some(Arc::new(v1::AcmeState {
        account: Some(v1::AcmeAccount {
            thumbprint: "thumbprint".to_owned(),
            credentials: vec![sealed.clone()],
            ..v1::AcmeAccount::default()
        }),
        certificate: Some(v1::AcmeIssuedCertificate {
            chain: "chain".to_owned(),
            keys: vec![sealed],
            ..v1::AcmeIssuedCertificate::default()
        }),
        ..v1::AcmeState::default()
    }));
    let row = entry.row();
    assert_eq!(ParsedConfigEntry::from_row(&row).unwrap(), entry);
    let seen = format!("{:?}", entry.for_agents().unwrap().row());
    for (text, is_seen) in [
        ("c2VjcmV0", false),
        ("sealed\"", false),
        ("thumbprint", true),
        ("\"chain\"", true),
        ("modify_index: 4", true),
    ] {
        assert_eq!(seen.contains(text), is_seen, "{text} in {seen}");
    }
}

#[test]
fn oversized_or_deeply_nested_entry_is_rejected() {
    let text = format!(
        r#"{{"Kind":"service-defaults","Name":"x","Meta":{{"a":"{}"}}}}"#,
        "x".repeat(CONFIG_ENTRY_BYTES_MAX)
    );
    refused(&[(&text, "at most 524288 are allowed")]);
    let deep = format!(
        r#"{{"Kind":"proxy-defaults","Config":{{"a":{}1{}}}}}"#,
        "[".repeat(60),
        "]".repeat(60)
    );
    refused(&[(&deep, "nested deeper than 32 levels")]);
}

fn any_json() -> impl Strategy<Value = Value> {
    let key = prop::sample::select(vec![
        "Name",
        "Kind",
        "Routes",
        "Splits",
        "Match",
        "HTTP",
        "Sources",
        "Permissions",
        "Services",
        "Listeners",
        "Config",
        "Meta",
        "Weight",
        "Subsets",
        "Failover",
        "Redirect",
        "x",
    ]);
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "[a-z/*:.-]{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(5, 48, 5, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((key.clone(), inner), 0..5).prop_map(|members| members
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect()),
        ]
    })
}

proptest! {
    #[test]
    fn parser_does_not_panic_and_accepted_entries_round_trip(kind in prop::sample::select(Kind::ALL), body in any_json()) {
        let mut body = match body {
            Value::Object(map) => Value::Object(map),
            other => json!({"Routes": other}),
        };
        body["Kind"] = kind.as_str().into();
        if let Ok(entry) = ParsedConfigEntry::parse(&body) {
            let again = ParsedConfigEntry::parse(&serde_json::from_str(entry.json()).unwrap()).unwrap();
            prop_assert_eq!(&again, &entry);
            prop_assert_eq!(ParsedConfigEntry::from_row(&entry.row()).unwrap(), entry);
        }
    }
}
