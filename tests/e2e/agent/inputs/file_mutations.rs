//! Applies one mutation at a time to every key of a valid file of each type: a duplicated key, a misspelt key, and a
//! value of the wrong type. The command that reads the file must reject it or warn about the key.
//!
//! Keys that start with `user` belong to maps with user-defined keys, so they cannot be misspelt.

use std::fmt::Write as _;

use serde_json::{Value, json};
use weft_harness::{World, output_text};

#[derive(Clone, Copy, Debug)]
enum Format {
    Hcl,
    Json,
    Yaml,
}

const ALL_FORMATS: [Format; 3] = [Format::Hcl, Format::Json, Format::Yaml];
const HCL_AND_JSON: [Format; 2] = [Format::Hcl, Format::Json];

#[derive(Clone, Copy, Debug)]
enum Mutation {
    Duplicate,
    Misspell,
    WrongType,
}

/// Serializes a sample and mutates the key at index `target`.
struct Writer {
    format: Format,
    mutation: Mutation,
    target: Option<usize>,
    keys_seen: usize,
    /// The mutated key as it appears in the output.
    mutated_key: Option<String>,
}

impl Writer {
    fn document(&mut self, sample: &Value) -> String {
        match (self.format, sample) {
            (Format::Hcl | Format::Yaml, Value::Object(_)) => self.members(sample).join("\n"),
            _ => self.value(sample),
        }
    }

    fn value(&mut self, value: &Value) -> String {
        match value {
            Value::Object(_) => format!("{{{}}}", self.members(value).join(", ")),
            Value::Array(items) => {
                let items: Vec<_> = items.iter().map(|item| self.value(item)).collect();
                format!("[{}]", items.join(", "))
            }
            scalar => scalar.to_string(),
        }
    }

    fn members(&mut self, object: &Value) -> Vec<String> {
        let mut members = Vec::new();
        for (key, value) in object.as_object().unwrap() {
            let is_target = self.target == Some(self.keys_seen);
            self.keys_seen += 1;
            let mut key = key.clone();
            let mut text = self.value(value);
            if is_target {
                match self.mutation {
                    Mutation::Duplicate => members.push(self.member(&key, &text)),
                    Mutation::Misspell => key.insert(1, 'q'),
                    Mutation::WrongType if value.is_object() => text = "7".to_owned(),
                    Mutation::WrongType => text = format!("{{{}}}", self.member("x", "[1]")),
                }
                self.mutated_key = Some(key.clone());
            }
            members.push(self.member(&key, &text));
        }
        members
    }

    fn member(&self, key: &str, value: &str) -> String {
        match self.format {
            Format::Hcl => format!("{key:?} = {value}"),
            Format::Json | Format::Yaml => format!("{key:?}: {value}"),
        }
    }
}

/// Runs `command` for each mutation of `sample`. `FILE` in an argument is replaced with the file name.
fn check(world: &World, command: &[&str], formats: &[Format], sample: &Value) {
    let mut silent = String::new();
    for &format in formats {
        let file = format!("sample.{format:?}").to_lowercase();
        let arguments: Vec<_> = command
            .iter()
            .map(|word| word.replace("FILE", &file))
            .collect();
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let run = |mutation, target| {
            let mut writer = Writer {
                format,
                mutation,
                target,
                keys_seen: 0,
                mutated_key: None,
            };
            let text = writer.document(sample);
            std::fs::write(world.path(&file), &text).unwrap();
            (writer, text, world.cli(1, &arguments))
        };
        let check_valid = || {
            let (writer, text, output) = run(Mutation::Duplicate, None);
            assert!(output.status.success(), "{text}\n{}", output_text(&output));
            (writer.keys_seen, output.stderr)
        };
        let (keys, usual_warnings) = check_valid();
        for mutation in [Mutation::Duplicate, Mutation::Misspell, Mutation::WrongType] {
            for target in 0..keys {
                let (writer, _, output) = run(mutation, Some(target));
                let key = writer.mutated_key.unwrap();
                let message = String::from_utf8_lossy(&output.stderr).to_lowercase();
                assert!(!message.contains("panicked"), "{message}");
                let is_refused = !output.status.success() && !message.is_empty();
                let is_named =
                    output.stderr != usual_warnings && message.contains(&key.to_lowercase());
                if !is_refused && !is_named && !key.starts_with("uqser") {
                    writeln!(silent, "{format:?}: {mutation:?} of {key}").unwrap();
                }
            }
        }
        // Confirm that the valid sample still passes, so that the rejections above were caused by the file and not by
        // cluster state.
        check_valid();
    }
    assert!(silent.is_empty(), "weft {command:?} ignores:\n{silent}");
}

fn service() -> Value {
    json!({
        "name": "web", "port": 8080, "tags": ["a"], "meta": {"user_team": "shop"},
        "check": {"ttl": "1m"},
        "weights": {"passing": 2, "warning": 1},
        "locality": {"region": "eu"},
        "tagged_addresses": {"user_lan": {"address": "127.0.0.1", "port": 81}},
        "connect": {"sidecar_service": {"proxy": {"upstreams": [{"destination_name": "db", "local_bind_port": 5001}]}}},
    })
}

#[test]
fn agent_config_mutations_are_reported() {
    let sample = json!({
        "data_dir": "data", "bind_addr": "127.0.0.1", "retry_join": ["127.0.0.2"],
        "acl": {"enabled": true, "tokens": {"agent": "a"}},
        "tls": {"defaults": {"tls_min_version": "TLSv1_3"}},
        "ports": {"http": 8501},
        "node_meta": {"user_rack": "a"},
        "checks": [{"name": "disk", "http": "http://127.0.0.1/", "interval": "1m", "header": {"user_a": ["b"]}}],
        "watches": [{"type": "key", "key": "a", "handler_type": "http", "http_handler_config": {"path": "http://127.0.0.1/"}}],
        "config_entries": {"bootstrap": [{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}]},
        "services": [service()],
    });
    check(&World::dev(), &["validate", "FILE"], &HCL_AND_JSON, &sample);
}

#[test]
fn service_definition_mutations_are_reported() {
    let world = World::dev().start();
    let sample = json!({"service": service()});
    check(
        &world,
        &["services", "register", "FILE"],
        &[Format::Hcl],
        &sample,
    );
}

#[test]
fn config_entry_mutations_are_reported() {
    let world = World::dev().start();
    let entry = json!({
        "Kind": "service-resolver", "Name": "web", "ConnectTimeout": "3s", "Meta": {"user_team": "shop"},
        "Subsets": {"user-v1": {"OnlyPassing": true}},
    });
    check(&world, &["config", "write", "FILE"], &ALL_FORMATS, &entry);
    check(
        &world,
        &["validate", "FILE"],
        &[Format::Yaml],
        &json!([entry]),
    );
}

#[test]
fn apply_and_intention_file_mutations_are_reported() {
    let world = World::dev().start();
    let command = ["apply", "-dry-run", "FILE"];
    let blocks = json!({
        "service_defaults": {"user_web": {"protocol": "http"}},
        "intention": {"user_api": {"user_web": {"action": "deny"}}},
    });
    check(&world, &command, &ALL_FORMATS, &blocks);
    let intention = json!({"SourceName": "web", "SourceNS": "default", "SourceType": "consul", "DestinationName": "db", "Action": "deny"});
    check(&world, &command, &[Format::Json], &intention);
    check(
        &world,
        &["intention", "create", "-replace", "-file", "FILE"],
        &[Format::Json],
        &intention,
    );
    let resource = json!({
        "apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceIntentions",
        "metadata": {"name": "db", "namespace": "default"},
        "spec": {"destination": {"name": "db"}, "sources": [{"name": "web", "action": "deny"}]},
    });
    check(&world, &command, &[Format::Yaml], &resource);
}

#[test]
fn namespace_kv_and_ca_file_mutations_are_reported() {
    let world = World::dev().start();
    let namespace = json!({"Name": "shop", "Description": "Sells", "Meta": {"user_team": "shop"}});
    check(
        &world,
        &["namespace", "write", "FILE"],
        &ALL_FORMATS,
        &namespace,
    );
    let keys = json!([{"key": "a", "flags": 1, "value": "YQ=="}]);
    check(&world, &["kv", "import", "@FILE"], &[Format::Json], &keys);
    let authority = json!({"Provider": "consul", "Config": {"LeafCertTTL": "48h"}});
    let command = ["connect", "ca", "set-config", "-config-file=FILE"];
    check(&world, &command, &HCL_AND_JSON, &authority);
}

#[test]
fn acl_file_mutations_are_reported() {
    let world = World::servers(1).start();
    let created = world.cli(
        1,
        &[
            "acl",
            "policy",
            "create",
            "-name=sample",
            "-rules=operator = \"read\"",
        ],
    );
    assert!(created.status.success(), "{}", output_text(&created));
    let rules = json!({"operator": "read", "service": {"user_web": {"policy": "write", "intentions": "read"}}});
    let command = ["acl", "policy", "update", "-name=sample", "-rules=@FILE"];
    check(&world, &command, &HCL_AND_JSON, &rules);
    let templates = json!({"TemplatedPolicy": {"builtin/service": {"Name": "web"}}});
    let command = ["acl", "token", "create", "-templated-policy-file=FILE"];
    check(&world, &command, &HCL_AND_JSON, &templates);
}
