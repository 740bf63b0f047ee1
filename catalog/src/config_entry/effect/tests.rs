//! Tests that the settings table matches the parsers' fields, and that settings without effect are reported.

use std::fmt::Write as _;

use serde_json::json;

use super::*;
use crate::config_entry::form::FieldSchema;
use crate::config_entry::{ParsedConfigEntry, fields};
use crate::mesh::registration;

/// Collects the paths of all leaf fields in `members`.
fn values(members: &[FieldSchema], place: &str, into: &mut Vec<String>) {
    for member in members {
        let path = format!("{place}{}", member.key);
        let any = if member.is_map { ".*" } else { "" };
        match member.members {
            [] => into.push(path),
            members => values(members, &format!("{path}{any}."), into),
        }
    }
}

#[test]
fn settings_table_covers_every_parsed_field() {
    let mut missing = Vec::new();
    let mut check = |what: &str, rows: &[SettingRow], members: &[FieldSchema], place: &str| {
        let tree = SettingTree::of(rows);
        let mut read = Vec::new();
        values(members, place, &mut read);
        let without = read.iter().filter(|field| !tree.covers(field));
        missing.extend(without.map(|field| format!("{what} {field}")));
        // Check the reverse too: a row that matches no parsed field is a typo or refers to a removed field.
        let patterns = rows.iter().flat_map(SettingRow::paths);
        let is_opaque = |path: &String| path.split('.').any(|name| name == "Config");
        let patterns = patterns.filter(|path| path.starts_with(place) && !is_opaque(path));
        for path in patterns.filter(|path| !path.is_empty()) {
            let is_read = |field: &String| *field == path || field.starts_with(&format!("{path}."));
            if !read.iter().any(is_read) {
                missing.push(format!("{what} {path}: no reader has it"));
            }
        }
    };
    for kind in Kind::ALL {
        check(kind.as_str(), table::of(*kind), fields(*kind), "");
    }
    check("Proxy", table::REGISTRATION, registration::FIELDS, "Proxy.");
    assert_eq!(missing, [""; 0], "fields without a row in effect/table.rs");
}

fn notices(entry: &Value) -> Vec<String> {
    let row = weft_proto::v1::ConfigEntry {
        kind: entry["Kind"].as_str().unwrap().to_owned(),
        name: "x".to_owned(),
        json: entry.to_string(),
        ..Default::default()
    };
    let entry = ParsedConfigEntry::from_row(&row).unwrap();
    let notices = entry.notices().iter();
    notices
        .map(|notice| format!("{} {}", notice.reason, notice.field))
        .collect()
}

#[test]
fn ignored_setting_is_reported_with_field_path() {
    for (entry, expected) in [
        (
            json!({"Kind": "service-defaults", "Protocol": "http", "MeshGateway": {}, "Expose": {}, "Meta": {"a": "b"}}),
            &[][..],
        ),
        (
            json!({"Kind": "service-defaults", "Protocol": "htpp", "ExternalSNI": "a",
                "Expose": {"Checks": true}, "Destination": {"Addresses": ["a"], "Port": 1}}),
            &[
                "proxy.expose Expose.Checks",
                "proxy.setting ExternalSNI",
                "proxy.setting Protocol",
            ],
        ),
        (
            json!({"Kind": "service-defaults", "UpstreamConfig": {
                "Defaults": {"PassiveHealthCheck": {"EnforcingConsecutive5xx": 0, "MaxFailures": 3}},
                "Overrides": [{"Name": "a", "PassiveHealthCheck": {"EnforcingConsecutive5xx": 50}}, {"Name": "b", "Peer": "c"}]}}),
            &[],
        ),
        (
            json!({"Kind": "proxy-defaults", "Config": {"protocol": "HTTP", "Connect_Timeout": 1,
                "envoy_stats_bind_addr": "a"}, "PrioritizeByLocality": {"Mode": "failover"}}),
            &[
                "proxy.setting Config.Connect_Timeout",
                "proxy.envoy_setting Config.envoy_stats_bind_addr",
            ],
        ),
        (
            json!({"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_2", "CipherSuites": ["a", "b"]},
                "Outgoing": {"TLSMinVersion": "TLSv1_3"}}}),
            &[
                "proxy.mesh_tls TLS.Incoming.CipherSuites",
                "proxy.mesh_tls TLS.Outgoing.TLSMinVersion",
            ],
        ),
        (
            json!({"Kind": "jwt-provider", "Issuer": "a", "CacheConfig": {"Size": 9}, "JSONWebKeySet": {"Remote": {
                "URI": "https://a", "RetryPolicy": {"NumRetries": 3}}}}),
            &[
                "proxy.setting CacheConfig.Size",
                "proxy.setting JSONWebKeySet.Remote.RetryPolicy.NumRetries",
            ],
        ),
        (
            json!({"Kind": "terminating-gateway", "Services": [{"Name": "a", "CAFile": "b", "SDS": {"ClusterName": "c"}}]}),
            &["proxy.setting Services[0].SDS"],
        ),
        (
            json!({"Kind": "api-gateway", "Status": {"Conditions": []}, "TLS": {"Enabled": true, "TLSMinVersion": "TLSv1_2"},
                "FrontendTLS": {"Default": {"Mode": "DenyAll"}}, "Listeners": [{"Name": "a", "Port": 1,
                    "TLS": {"MinVersion": "TLSv1_0", "SDS": {"ClusterName": "c"}}, "Override": {"JWT": {"Providers": [{"Name": "p"}]}}}]}),
            &[
                "proxy.setting Listeners[0].TLS.MinVersion",
                "proxy.setting Listeners[0].TLS.SDS",
            ],
        ),
        (
            json!({"Kind": "http-route", "Rules": [{"Matches": [{"Headers": [{"Match": "present", "Name": "a", "Invert": true}]}],
                "Services": [{"Name": "a", "Weight": 1, "Filters": {"URLRewrite": {"Path": "/"}}}]}]}),
            &[],
        ),
        // An unknown setting, as a newer version might write it.
        (
            json!({"Kind": "service-splitter", "Sticky": true}),
            &["proxy.setting Sticky"],
        ),
    ] {
        assert_eq!(notices(&entry), expected, "{entry}");
    }
}

#[test]
fn entry_is_parsed_from_api_response() {
    let written = json!({"Kind": "service-defaults", "Name": "web", "ExternalSNI": "a"});
    let written = ParsedConfigEntry::parse(&written).unwrap().at(7, 9);
    let mut answer = weft_proto::json::JsonWriter::with_capacity(512);
    written.write(&mut answer);
    let answer: Value = serde_json::from_slice(&answer.into_bytes()).unwrap();
    let read = ParsedConfigEntry::from_response(&answer).unwrap();
    assert_eq!(read.notices(), written.notices());
    assert_eq!((read.create_index, read.modify_index), (7, 9));
    // Parsing must succeed even if the private key is missing, or if the stored entry would be rejected as a new write.
    for (answer, notices) in [
        (
            json!({"Kind": "inline-certificate", "Name": "edge", "Certificate": "a", "ModifyIndex": 9}),
            0,
        ),
        (
            json!({"Kind": "service-defaults", "Name": "web", "EnvoyExtensions": [{"Name": "builtin/lua", "Required": true}]}),
            1,
        ),
    ] {
        let entry = ParsedConfigEntry::from_response(&answer).unwrap();
        assert_eq!(entry.notices().len(), notices);
    }
    assert!(ParsedConfigEntry::from_response(&json!({"Kind": "of a newer version"})).is_err());
}

#[test]
fn required_envoy_extension_is_rejected_on_write_and_reported_if_stored() {
    for (extension, is_refused) in [
        (json!({"Name": "builtin/lua", "Required": true}), true),
        (json!({"Name": "builtin/lua"}), false),
    ] {
        for kind in ["service-defaults", "proxy-defaults"] {
            let name = ["x", "global"][usize::from(kind == "proxy-defaults")];
            let entry = json!({"Kind": kind, "Name": name, "EnvoyExtensions": [{"Name": "builtin/wasm"}, extension]});
            let written = ParsedConfigEntry::parse(&entry).map_err(|error| error.to_string());
            assert_eq!(written.is_err(), is_refused, "{entry}");
            if let Err(why) = written {
                assert!(
                    why.starts_with("EnvoyExtensions[1] would have no effect"),
                    "{why}"
                );
            }
            let expected = [
                "proxy.setting EnvoyExtensions[0]",
                "proxy.setting EnvoyExtensions[1]",
            ];
            assert_eq!(notices(&entry), expected);
        }
    }
}

#[test]
fn ext_authz_is_accepted_in_config_entry_but_rejected_in_registration() {
    let service = json!({"GrpcService": {"Target": {"URI": "localhost:9191"}}});
    let extensions = json!([{"Name": "builtin/ext-authz", "Arguments": {"Config": service}}]);
    let entry = json!({"Kind": "service-defaults", "Name": "x", "EnvoyExtensions": extensions});
    assert_eq!(ParsedConfigEntry::parse(&entry).unwrap().notices(), []);
    let registration = json!({"Name": "x", "Proxy": {"EnvoyExtensions": extensions}});
    assert!(registration_notices(&registration, "dc1")[0].is_refused);
    let empty = json!({"Kind": "service-defaults", "Name": "x", "EnvoyExtensions": [{"Name": "builtin/ext-authz"}]});
    let why = ParsedConfigEntry::parse(&empty).unwrap_err().to_string();
    assert!(
        why.contains("exactly one of GrpcService or HttpService"),
        "{why}"
    );
}

#[test]
fn registration_notices_support_all_field_name_spellings() {
    let named = |registration: Value| -> Vec<String> {
        let notices = registration_notices(&registration, "dc1").into_iter();
        notices.map(|notice| notice.field).collect()
    };
    let usual = json!({"ID": "web1", "Name": "web", "Port": 80, "Namespace": "default", "Weights": {"Passing": 1, "Warning": 1},
        "Check": {"TTL": "1s"}, "Proxy": null, "Connect": {"SidecarService": {"Proxy": {"Config": {"protocol": "http"},
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 1, "Datacenter": "DC1", "MeshGateway": {"Mode": "local"}}]}}}});
    assert_eq!(named(usual), [""; 0]);
    let written = json!({"name": "web", "prot": 80, "locality": {"region": "eu"}, "connect": {"sidecar_service": {"proxy": {
        "upstreams": [{"destination_name": "db", "destination_peer": "east"}, {"destination_name": "db", "datacenter": "dc2",
            "config": {"passive_health_check": {"enforcing": 7}, "limits": {"max_connections": 1}}}]}}}});
    assert_eq!(
        named(written),
        [
            "prot",
            "Connect.SidecarService.proxy.upstreams[1].config.passive_health_check.enforcing",
        ]
    );
}

#[test]
fn rejected_setting_is_reported_even_when_notice_limit_is_reached() {
    let mut extensions = vec![json!({"Name": "builtin/lua"}); 100];
    extensions.push(json!({"Name": "builtin/lua", "Required": true}));
    let entry = json!({"Kind": "service-defaults", "EnvoyExtensions": extensions});
    assert_eq!(notices(&entry).len(), NOTICES_MAX + 1);
}

/// Formats a row's fields and their parent objects as Markdown.
fn names(row: &SettingRow) -> String {
    let quoted = |names: &str| {
        let names = names.split_whitespace().map(|name| format!("`{name}`"));
        names.collect::<Vec<_>>().join(", ")
    };
    match (row.fields, row.within) {
        (fields, "") => quoted(fields),
        ("", places) => quoted(places),
        (fields, places) => format!("{} of {}", quoted(fields), quoted(places)),
    }
}

/// Generates the documentation page that lists the effect of every setting, grouped by kind.
fn page() -> String {
    let mut out = String::from(HEAD);
    let kinds = Kind::ALL
        .iter()
        .map(|kind| (format!("`{}`", kind.as_str()), table::of(*kind)));
    let registration = ("A service's registration".to_owned(), table::REGISTRATION);
    for (title, rows) in kinds.chain([registration]) {
        writeln!(out, "\n## {title}\n").unwrap();
        let (applied, named): (Vec<&SettingRow>, Vec<&SettingRow>) = rows
            .iter()
            .partition(|row| row.effect == SettingEffect::Applied);
        out.push_str("| Setting | | Why |\n|---|---|---|\n");
        for row in named {
            let effect = match row.effect {
                SettingEffect::Refused => "refused",
                _ => "ignored",
            };
            let dot = if row.values.is_empty() { "" } else { ": " };
            let names = names(row);
            let values = row.values;
            let why = row.why;
            writeln!(out, "| {names} | {effect}{dot}{values} | {why} |").unwrap();
        }
        for row in applied {
            let dot = if row.values.is_empty() { "" } else { ": " };
            let names = names(row);
            let values = row.values;
            writeln!(out, "| {names} | takes effect{dot}{values} | |").unwrap();
        }
    }
    out
}

const HEAD: &str = "# Settings and their effect

What happens to each setting of a [config entry](../how-to/config-entries.md) and of a service registration. *Ignored*: it is
stored, but has no effect yet. The response to the write reports it in the header `X-Weft-Warnings`, which the command line
prints. `weft proxy status` and `weft check` report it too, for every config entry and for the registration of every proxy of
the agent. *Refused*: a write with it fails, because ignoring it would be unsafe; if it is already stored, it is reported.
`*` matches any name. [The last table](#where-a-setting-does-not-apply) lists the proxies to which a setting does not apply.

This page is generated from the table that the program uses.
";

/// Run `WEFT_WRITE_PAGE=1 cargo test` to regenerate the documentation page.
#[test]
fn settings_reference_page_matches_table() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/src/reference/settings.md"
    );
    let stored = std::fs::read_to_string(path).unwrap();
    // The last section of the page is generated by the settings matrix test, so leave it unchanged.
    let (table, limits) = stored.split_at(stored.find("\n## Where a setting").unwrap());
    if std::env::var_os("WEFT_WRITE_PAGE").is_some() {
        std::fs::write(path, page() + limits).unwrap();
    } else {
        assert_eq!(table, page());
    }
}
