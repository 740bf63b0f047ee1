//! Tests that parse input files and plan changes against an in-memory cluster.

use serde_json::{Value, json};
use weft_config::hcl::tree::SourceText;

use super::declared::{DeclaredConfig, canonical};
use super::diff::EntryDiff;
use super::files::EntryFiles;
use super::keys::{ClusterEntries, EntryKey, ItemKey};
use super::operations::PlannedWrites;
use super::origin::InputOrigin;
use super::ownership::AppliedSet;
use crate::failure::CliExit;

const API: &str = "service_defaults api { protocol = \"http\" }\n";
const SHOP: &str = "service_defaults api { protocol = \"http\" }\nintention web api {}\n";
const BLOG: &str = "intention blog api {}\n";

fn read(text: &str) -> Result<DeclaredConfig, String> {
    let mut files = EntryFiles::default();
    files.add(0, &SourceText::text("file", text));
    DeclaredConfig::new(files, "default", None, CliExit::Negative).map_err(|why| why.to_string())
}

fn entries(text: &str) -> Vec<Value> {
    read(text)
        .unwrap()
        .blocks
        .into_iter()
        .map(|block| block.entry)
        .collect()
}

/// Returns a file set named `mesh` with the given location.
fn from(location: &str) -> AppliedSet {
    let inputs = vec![InputOrigin {
        location: location.to_owned(),
        siblings: None,
    }];
    AppliedSet {
        name: "mesh".to_owned(),
        is_named: false,
        namespace: "default".to_owned(),
        inputs,
    }
}

#[derive(Default)]
struct FakeCluster(ClusterEntries);

impl FakeCluster {
    fn with(location: &str, text: &str) -> Self {
        let mut cluster = Self::default();
        cluster.apply(&from(location), text, false);
        cluster
    }

    /// Plans the changes and applies them, unless they require confirmation.
    fn apply(&mut self, set: &AppliedSet, text: &str, prunes: bool) -> PlannedWrites {
        let writes = PlannedWrites::new(&read(text).unwrap(), &self.0, set, prunes);
        for (key, entry) in writes
            .entries
            .iter()
            .filter(|_| writes.uncertain_removals.is_empty())
        {
            self.0.remove(key);
            self.0.extend(
                entry
                    .iter()
                    .map(|entry| (key.clone(), canonical(entry).unwrap())),
            );
        }
        writes
    }

    fn put(&mut self, entry: Value) {
        self.0.insert(EntryKey::of(&entry), entry);
    }

    fn entry(&mut self, kind: &str) -> &mut Value {
        self.0.get_mut(&EntryKey::new(kind, "api")).unwrap()
    }

    fn callers(&self) -> Vec<String> {
        self.0
            .values()
            .flat_map(ItemKey::all_in)
            .filter_map(|(key, _)| key.source)
            .collect()
    }
}

#[test]
fn all_file_formats_produce_identical_entries() {
    for text in [
        "# shop\nKind: service-defaults\nName: api\nProtocol: http\n---\nSourceName: web\nDestinationName: api\n",
        "- {kind: service-defaults, name: api, protocol: http}\n- intention: {web: {api: {}}}",
        "\u{feff}service_defaults:\r\n  api:\r\n    protocol: http\r\nintention:\r\n  web:\r\n    api: {}\r\n",
        r#"[{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}, {"SourceName": "web", "DestinationName": "api", "SourceType": "consul"}]"#,
    ] {
        assert_eq!(entries(text), entries(SHOP), "{text}");
    }
    let escaped = entries(r#"[{"Kind": "mesh", "Meta": {"a": "\ud83d\ude00"}}]"#);
    assert_eq!(escaped[0]["Meta"]["a"], "\u{1f600}");
    assert_eq!(entries("kind = \"mesh\"")[0]["Name"], "mesh");
}

#[test]
fn intention_can_specify_namespaces_and_peer() {
    for text in [
        r#"intention "default/web" "db" { namespace = "shop", peer = "east" }"#,
        r#"{"SourceName": "web", "SourceNS": "default", "SourcePeer": "east", "DestinationName": "db", "DestinationNS": "shop"}"#,
    ] {
        assert_eq!(
            ItemKey::all_in(&entries(text)[0])[0].0.to_string(),
            "intention web (peer east) => shop/db"
        );
    }
}

#[test]
fn errors_include_line_number() {
    for (text, line, expected) in [
        ("\nintention web {}", 2, "two names"),
        (
            "service_default web {}",
            1,
            "did you mean \"service-defaults\"",
        ),
        ("Name = \"web\"", 1, "no Kind"),
        ("mesh {}", 1, "needs a name"),
        ("service { name = \"web\" }", 1, "weft services register"),
        (
            "service_defaults a {\n protocol = \"http\"\n protcol = 1\n}",
            3,
            "protcol",
        ),
        ("intention a b {\n action = \"alow\"\n}", 2, "allow"),
        (
            "intention a b {}\nintention A b {}",
            2,
            "already declared at file:1",
        ),
        (
            "# é\nKind: service-defaults\nName: a\nProtocol: htp",
            4,
            "htp",
        ),
        (
            "Kind: service-router\nName: a\nRoutes:\n- Destination: {IdleTimeout: 1s}\n- Destination: {IdleTimeout: x}",
            5,
            "IdleTimeout",
        ),
        (
            "apiVersion: v1\nkind: ServiceDefaults",
            1,
            "consul.hashicorp.com/v1alpha1",
        ),
    ] {
        let error = read(text).err().unwrap();
        assert!(
            error.contains(&format!("file:{line}:")) && error.contains(expected),
            "{error}"
        );
    }
}

#[test]
fn error_does_not_leak_private_key() {
    let text = r#"{"Kind": "inline-certificate", "Name": "a", "PrivateKey": "-----BEGIN PRIVATE KEY-----s3cret", "X": 1}"#;
    assert!(!read(text).err().unwrap().contains("s3cret"));
}

#[test]
fn duration_without_unit_produces_warning() {
    let text = "service_resolver a { request_timeout = 30, connect_timeout = 5000000000, meta { ttl = 3 } }";
    let warnings = read(text).unwrap().warnings;
    assert!(matches!(&warnings[..], [only] if only.message.contains("30 nanoseconds")));
}

#[test]
fn skipped_files_produce_warnings() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("a.YML", "Kind: mesh"),
        ("b.hcl.txt", API),
        ("compose.yaml", "services: {}"),
    ] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    std::fs::create_dir(folder.path().join("more")).unwrap();
    let files = EntryFiles::read(&[folder.path().display().to_string()]).unwrap();
    assert_eq!((files.documents.len(), files.problems.len()), (1, 3));
    assert!(files.has_only_entries());
}

#[test]
fn prune_requires_confirmation_unless_files_are_recognized() {
    let blog_with_api = format!("{API}{BLOG}");
    for (first, second, text, is_pruned) in [
        ("/shop/mesh.hcl", "/shop/mesh.hcl", API, true),
        (
            "/shop/mesh.hcl",
            "/shop/mesh.hcl",
            "intention web db {}",
            true,
        ),
        ("/ci/1/mesh.hcl", "/ci/2/mesh.hcl", API, true),
        ("git/shop//mesh.hcl", "git/shop//mesh.hcl", BLOG, true),
        ("git/shop//mesh.hcl", "git/shop//mesh.hcl", "# empty", false),
        ("git/shop//mesh.hcl", "git/blog//mesh.hcl", API, false),
        (
            "git/all//shop/mesh.hcl",
            "git/all//blog/mesh.hcl",
            API,
            false,
        ),
        ("/shop/mesh.hcl", "/blog/mesh.hcl", BLOG, false),
        ("/shop/mesh.hcl", "/blog/mesh.hcl", &blog_with_api, false),
        ("/workspace/mesh.hcl", "/workspace/mesh.hcl", BLOG, false),
    ] {
        let mut cluster = FakeCluster::with(first, SHOP);
        let writes = cluster.apply(&from(second), text, true);
        let mut items = cluster.0.values().flat_map(ItemKey::all_in);
        let is_gone = !items.any(|(key, _)| key.to_string() == "intention web => api");
        assert_eq!(
            (is_gone, writes.uncertain_removals.is_empty()),
            (is_pruned, is_pruned),
            "{second}: {text}"
        );
    }
}

#[test]
fn explicit_name_allows_pruning_related_input_from_any_location() {
    let named = AppliedSet {
        is_named: true,
        ..from("stdin")
    };
    for (text, is_pruned) in [("intention web db {}", true), (BLOG, false), ("", false)] {
        let writes = FakeCluster::with("/shop/mesh.hcl", SHOP).apply(&named, text, true);
        assert_eq!(writes.uncertain_removals.is_empty(), is_pruned, "{text}");
    }
}

#[test]
fn prune_ignores_other_teams_file_with_same_name() {
    let mut cluster = FakeCluster::with("/shop/mesh.hcl", SHOP);
    cluster.apply(&from("/blog/mesh.hcl"), BLOG, false);
    cluster.put(json!({"Kind": "service-defaults", "Name": "by-hand"}));
    let before = cluster.0.clone();
    cluster.apply(&from("/blog/mesh.hcl"), BLOG, true);
    cluster.apply(&from("/another-checkout/mesh.hcl"), SHOP, true);
    assert_eq!(cluster.0, before);
    for rewritten in ["intention news feed {}", ""] {
        let uncertain_removals = cluster
            .apply(&from("/blog/mesh.hcl"), rewritten, true)
            .uncertain_removals;
        assert!(
            matches!(&uncertain_removals[..], [own] if own.contains("blog => api")),
            "{uncertain_removals:?}"
        );
    }
    cluster.apply(&from("/shop/mesh.hcl"), API, true);
    assert_eq!(cluster.callers(), ["blog"]);
}

#[test]
fn entries_of_omitted_file_are_pruned_only_if_file_was_deleted() {
    for (other, callers) in [("blog.hcl", 2), ("README.md", 1)] {
        let mut cluster = FakeCluster::with("/shop/mesh.hcl", SHOP);
        cluster.apply(&from("/shop/blog.hcl"), BLOG, false);
        let mut set = from("/shop/mesh.hcl");
        set.inputs[0].siblings = Some(["mesh.hcl", other].map(str::to_owned).into());
        cluster.apply(&set, SHOP, true);
        assert_eq!(cluster.callers().len(), callers);
    }
}

#[test]
fn legacy_ownership_marks_are_grouped_by_modify_index() {
    for (index, callers) in [(7, 0), (9, 1)] {
        let mut cluster = FakeCluster::default();
        let source = json!({"Name": "web", "Action": "allow", "Description": "(applied by mesh)"});
        cluster.put(json!({"Kind": "service-defaults", "Name": "api", "Meta": {"weft-applied-by": "mesh"}, "ModifyIndex": 7}));
        cluster.put(json!({"Kind": "service-intentions", "Name": "api", "Sources": [source], "ModifyIndex": index}));
        cluster.apply(&from("/shop/mesh.hcl"), API, true);
        assert_eq!(cluster.callers().len(), callers);
    }
}

#[test]
fn replacing_or_pruning_entry_protects_callers_of_other_owners() {
    let whole = format!(
        r#"{API} service_intentions api {{ sources = [{{ name = "web", action = "allow" }}] }}"#
    );
    let mut cluster = FakeCluster::with("/shop/mesh.hcl", &whole);
    cluster.apply(&from("/blog/mesh.hcl"), BLOG, false);
    assert_eq!(
        cluster
            .apply(&from("/shop/mesh.hcl"), &whole, false)
            .uncertain_removals
            .len(),
        1
    );
    cluster.apply(&from("/shop/mesh.hcl"), API, true);
    assert_eq!(cluster.callers(), ["blog"]);
}

#[test]
fn warns_when_removed_intention_still_allows_calls() {
    let mut renamed = AppliedSet {
        name: "store".to_owned(),
        ..from("/shop/store.hcl")
    };
    renamed.inputs[0].siblings = Some(["store.hcl".to_owned()].into());
    for set in [from("/shop/mesh.hcl"), renamed] {
        let warnings = FakeCluster::with("/shop/mesh.hcl", SHOP)
            .apply(&set, API, false)
            .warnings;
        assert!(
            warnings
                .iter()
                .any(|text| text.contains("web => api") && text.contains("still allows")),
            "{warnings:?}"
        );
    }
}

#[test]
fn prune_is_limited_to_referenced_namespaces() {
    let mut cluster = FakeCluster::with(
        "/mesh.hcl",
        &format!("{API} service_defaults \"mail/old\" {{}}"),
    );
    let warnings = cluster.apply(&from("/mesh.hcl"), API, true).warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("mail/old is not pruned")));
    assert_eq!(cluster.0.len(), 2);
}

#[test]
fn canary_splits_are_preserved_until_declared_splitter_changes() {
    let text = "service_resolver api { connect_timeout = \"3s\" }\nservice_splitter api { splits = [{ weight = 100 }] }";
    for (state, subset) in [
        ("running", "v3"),
        ("completed", "v3"),
        ("aborted", "v2"),
        ("failed", "v2"),
    ] {
        let mut cluster = FakeCluster::with("/mesh.hcl", text);
        cluster.put(json!({"Kind": "canary", "Name": "api", "State": state, "Target": {"ServiceSubset": "v3"}, "Baseline": {"ServiceSubset": "v2"}}));
        cluster.entry("service-resolver")["Subsets"] = json!({"not-v2": {}, "v2": {}, "v3": {}});
        cluster.entry("service-splitter")["Splits"][0]["ServiceSubset"] = subset.into();
        let before = cluster.0.clone();
        cluster.apply(&from("/mesh.hcl"), text, true);
        assert_eq!(cluster.0, before, "{state}");
        cluster.apply(&from("/mesh.hcl"), &text.replace("3s", "4s"), true);
        assert!(cluster.entry("service-resolver")["Subsets"][subset].is_object());
        cluster.apply(
            &from("/mesh.hcl"),
            &text.replace("100", "100, service = \"next\""),
            true,
        );
        assert_eq!(
            cluster.entry("service-splitter")["Splits"][0]["Service"],
            "next"
        );
    }
}

#[test]
fn plan_shows_old_and_new_values() {
    let cluster = FakeCluster::with("/mesh.hcl", SHOP);
    let new = entries(
        "service_defaults api { protocol = \"grpc\" }\nintention web api { action = \"deny\" }",
    );
    let lines = new.iter().flat_map(|entry| {
        let key = EntryKey::of(entry);
        EntryDiff::new("update", &key, cluster.0.get(&key), Some(entry)).lines()
    });
    let expected = [
        "update service-defaults/api",
        "  ~ Protocol: http -> grpc",
        "update service-intentions/api",
        "  ~ web => api: allow -> deny",
    ];
    assert_eq!(Vec::from_iter(lines), expected);
}
