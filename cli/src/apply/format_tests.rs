//! Tests for the supported config entry file formats.

use serde_json::{Value, json};
use weft_config::hcl::tree::SourceText;

use super::declared::DeclaredConfig;
use super::files::EntryFiles;
use crate::failure::CliExit;
use crate::service_names::KnownNamespaces;

const RESOURCE: &str = "apiVersion: consul.hashicorp.com/v1alpha1\nkind:";

fn read(text: &str) -> Result<DeclaredConfig, String> {
    read_for(&KnownNamespaces::of(&["default", "shop"]), text)
}

fn read_for(known: &KnownNamespaces, text: &str) -> Result<DeclaredConfig, String> {
    let mut files = EntryFiles::default();
    files.add(0, &SourceText::text("file", text));
    DeclaredConfig::new(files, "default", Some(known), CliExit::Negative)
        .map_err(|why| why.to_string())
}

#[track_caller]
fn entries(text: &str) -> Vec<Value> {
    let blocks = read(text).unwrap().blocks;
    blocks.into_iter().map(|block| block.entry).collect()
}

#[track_caller]
fn check_error(text: &str, expected: &str) {
    let error = read(text).err().expect(text);
    assert!(error.contains(expected), "{text}\n{error}");
}

#[test]
fn duplicate_key_error_reports_both_line_numbers() {
    for text in [
        "Kind = \"mesh\"\nKind = \"mesh\"",
        "Kind = \"mesh\"\nkind = \"mesh\"",
        "{\"Kind\": \"mesh\",\n\"Kind\": \"mesh\"}",
        "[{\"Kind\": \"mesh\",\n\"Kind\": \"mesh\"}]",
        "Kind: mesh\nKind: mesh",
        "Kind: mesh\nkind: mesh",
        "service_intentions a { Sources { name = \"b\" }\nsources { name = \"c\" } }",
        "service_defaults a { mesh_gateway { mode = \"local\" }\nmesh_gateway {} }",
        "service_resolver a { subsets v1 { only_passing = true\nOnlyPassing = false } }",
        "proxy_defaults global { config { bind_port = 1\nBindPort = 2 } }",
        "intention a b { action = \"deny\"\nAction = \"allow\" }",
    ] {
        check_error(text, "is set twice, in lines 1 and 2");
    }
}

#[test]
fn repeated_list_blocks_and_case_distinct_map_keys_are_accepted() {
    let source = |name| format!("sources {{ name = \"{name}\" action = \"allow\" }}");
    let text = format!(
        "service_intentions a {{ {} {} meta {{ k = 1 K = 2 }} }}",
        source("b"),
        source("c")
    );
    let entry = &entries(&text)[0];
    assert_eq!(entry["Sources"].as_array().unwrap().len(), 2);
    assert_eq!(entry["Meta"], json!({"k": "1", "K": "2"}));
}

#[test]
fn name_field_must_match_block_label() {
    assert_eq!(
        entries("service_defaults web { name = \"web\" }")[0]["Name"],
        "web"
    );
    check_error(
        "service_defaults web { name = \"api\" }",
        "name \"api\" contradicts",
    );
    check_error(
        "service_defaults web { kind = \"mesh\" }",
        "kind \"mesh\" contradicts",
    );
    check_error(
        "intention web db { name = \"api\" }",
        "name \"api\" contradicts",
    );
    check_error(
        "Kind = \"mesh\" Name = [\"a\"]",
        "must be a string, not a list",
    );
}

#[test]
fn errors_for_common_mistakes_include_hints() {
    check_error("Knd: mesh\nName: mesh", "did you mean \"Kind\"?");
    check_error("Kind: service-intentions\nName: *", "write \"*\" in quotes");
    check_error("Kind: mesh\nTLS:\n\tIncoming: {}", "indent with spaces");
    check_error("Kind: mesh\nKind: mesh", "with a line \"---\"");
    check_error("Kind: mesh\nMeta: {}\nMeta: {}", "error[WFT2009]: file:3:1");
}

#[test]
fn ineffective_settings_are_detected_offline() {
    let mut declared = read("proxy_defaults global { config { protocl = \"http\" } }").unwrap();
    declared.warn_about_settings_without_effect();
    assert!(matches!(&declared.warnings[..], [only] if only.message.contains("Config.protocl")));
}

#[test]
fn yaml_yes_and_no_are_booleans_only_in_boolean_fields() {
    for (word, expected) in [("yes", true), ("On", true), ("no", false), ("OFF", false)] {
        let text = format!(
            "Kind: proxy-defaults\nTransparentProxy: {{DialedDirectly: {word}}}\nMeta: {{a: {word}}}\nConfig: {{builtin_proxy: {word}, b: {word}}}"
        );
        let entry = &entries(&text)[0];
        assert_eq!(
            entry["TransparentProxy"]["DialedDirectly"] == true,
            expected
        );
        assert_eq!(entry["Meta"]["a"], word);
        assert_eq!(
            entry["Config"],
            json!({"builtin_proxy": expected, "b": word})
        );
    }
    let hcl = "service_defaults a { transparent_proxy { dialed_directly = \"yes\" } }";
    check_error(hcl, "neither true nor false");
}

#[test]
fn yaml_anchors_in_extension_keys_can_be_merged_and_overridden() {
    let text = "x-http: &http\n  Protocol: http\n  Meta: {a: 1}\nservice_defaults:\n  web: *http\n  api:\n    protocol: grpc\n    <<: *http\n";
    let expected = "service_defaults web { protocol = \"http\" meta { a = 1 } }\n\
                    service_defaults api { protocol = \"grpc\" meta { a = 1 } }";
    assert_eq!(entries(text), entries(expected));
}

#[test]
fn aliases_under_long_key_are_rejected_with_short_error() {
    let levels = (1..5).map(|level| {
        let members = (0..10).map(|key| format!("k{key}: *a{}", level - 1));
        format!(
            "  l{level}: &a{level} {{{}}}\n",
            Vec::from_iter(members).join(", ")
        )
    });
    let key = "k".repeat(100_000);
    let text = format!(
        "Kind: mesh\n? {key}\n:\n  l0: &a0 {{a: 1}}\n{}",
        String::from_iter(levels)
    );
    let error = read(&text).err().unwrap();
    assert!(
        error.contains("invalid config key") && error.len() < 1_000,
        "{}",
        error.len()
    );
}

#[test]
fn oversized_entry_file_is_rejected() {
    let text = format!("Kind = \"mesh\"\n#{}", "x".repeat(600_000));
    let mut files = EntryFiles::default();
    files.add(0, &SourceText::text("file", &*text));
    assert!(files.has_only_entries());
    check_error(&text, "larger than 524288 bytes");
}

#[test]
fn consul_k8s_resources_are_converted_to_config_entries() {
    let intentions = format!(
        "{RESOURCE} ServiceIntentions\nmetadata: {{name: web-to-db, labels: {{a: b}}}}\nspec:\n  destination: {{name: db}}\n  sources: [{{name: web, action: allow}}]\nstatus: {{}}\n"
    );
    let defaults = format!(
        "{RESOURCE} ServiceDefaults\nmetadata: {{name: db, namespace: shop}}\nspec: {{protocol: http, transparentProxy: {{dialedDirectly: true}}}}\n"
    );
    let mesh = format!("{RESOURCE} Mesh\nmetadata: {{name: any, namespace: consul}}\n");
    let expected = entries(
        "service_intentions db { sources { name = \"web\" action = \"allow\" } }\n\
         service_defaults \"shop/db\" { protocol = \"http\" transparent_proxy { dialed_directly = true } }\n\
         mesh mesh {}",
    );
    let resources = [intentions, defaults, mesh];
    assert_eq!(entries(&resources.join("---\n")), expected);
    let items = resources.map(|resource| format!("- {}\n", resource.replace('\n', "\n  ")));
    let list = format!("apiVersion: v1\nkind: List\nitems:\n{}", items.concat());
    assert_eq!(entries(&list), expected);
}

#[test]
fn ignored_parts_of_kubernetes_manifest_produce_warnings() {
    let deployment = "apiVersion: apps/v1\nkind: Deployment\n";
    let text = format!(
        "{deployment}---\n{RESOURCE} ServiceDefaults\nmetadata: {{name: db, namespace: blog}}"
    );
    // An unknown namespace is passed through. The servers reject it if it does not exist or is not visible to the
    // token.
    for known in [KnownNamespaces::of(&["shop"]), KnownNamespaces::default()] {
        assert_eq!(
            read_for(&known, &text).unwrap().blocks[0].entry["Namespace"],
            "blog"
        );
    }
    let declared = read_for(&KnownNamespaces::of(&["default"]), &text).unwrap();
    let warnings: Vec<_> = declared
        .warnings
        .iter()
        .map(|warning| &warning.message)
        .collect();
    let expected = [
        "skipped the Kubernetes Deployment: it is not a config entry",
        "metadata.namespace \"blog\" has no effect, because the cluster has no namespaces",
    ];
    assert_eq!(warnings, expected);
    assert_eq!(declared.blocks[0].entry["Name"], "db");

    check_error(deployment, "kubectl apply");
    for (rest, expected) in [
        ("PeeringDialer", "apply other resources with kubectl"),
        (
            "ServiceDefaults\nmetadata: {nmae: a}",
            "did you mean \"name\"?",
        ),
        (
            "ServiceDefaults\nmetadata: {name: a}\nspce: {}",
            "did you mean \"spec\"?",
        ),
        (
            "ServiceDefaults\nmetadata: {name: a}\nspec: {name: b}",
            "spec must not have",
        ),
        (
            "ServiceIntentions\nmetadata: {name: a}",
            "spec.destination.name is missing",
        ),
    ] {
        check_error(&format!("{RESOURCE} {rest}"), expected);
    }
}
