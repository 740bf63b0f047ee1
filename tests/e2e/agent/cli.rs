//! Tests the CLI against its help text: runs every runnable example, and checks that every command can output JSON.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use weft_harness::{World, output_text, weft};

/// Prefixes of the examples that are not run here, each with the reason.
const NOT_RUN: &[(&str, &str)] = &[
    ("weft service ", "needs Windows; tests/python/windows"),
    ("weft setup", "needs root and systemd; tests/vm-cluster.sh"),
    (
        "weft snapshot save -verify -keep=14 s3://",
        "needs a bucket; tests/python/s3",
    ),
    (
        "weft snapshot restore s3://",
        "needs a bucket; tests/python/s3",
    ),
    (
        "weft explain request",
        "wants calls through the mesh; the guide",
    ),
    ("weft explain -at", NEEDS_TRAFFIC_HISTORY),
    ("weft stat -since", NEEDS_TRAFFIC_HISTORY),
    (
        "weft proxy run",
        "does not end by itself; the tests of containers and pods",
    ),
    (
        "weft tls ca status",
        "needs a cluster with a CA; cluster_ca.rs",
    ),
    (
        "weft tls ca signer",
        "needs a cluster with a CA; cluster_ca.rs",
    ),
    (
        "weft tls ca replace",
        "needs a cluster with a CA; cluster_ca.rs",
    ),
    (
        "weft tls ca retire",
        "needs a cluster with a CA; cluster_ca.rs",
    ),
    (
        "weft tls ca create && weft tls ca replace",
        "needs a cluster with a CA; cluster_ca.rs",
    ),
    ("weft tap", "does not end by itself; the guide"),
    ("weft changes -kind=check -follow", "does not end by itself"),
    (
        "weft acl bootstrap",
        "works once, and here there is a first token",
    ),
    (
        "weft capture",
        "needs capabilities, and does not end by itself; tests/python/containers",
    ),
    ("weft containers", "needs Docker; the Compose tutorial"),
    ("weft namespace grant", "needs a host; docker_hosts.rs"),
    ("weft namespace revoke", "needs a host; docker_hosts.rs"),
    ("weft agent", "starts an agent"),
    (
        "weft sidecar",
        "starts or needs a sidecar; tests/e2e/mesh/agentless",
    ),
    (
        "weft revoke vm-7",
        "wants a client agent; tests/e2e/acl/revocation.rs",
    ),
    (
        "weft peering establish",
        "wants the token of another cluster; tests/e2e/clusters/peering.rs",
    ),
    (
        "weft peering doctor",
        "wants a second cluster; tests/e2e/clusters/peering.rs",
    ),
    (
        "weft audit verify",
        "wants a log of some days; tests/e2e/acl/planted_secrets.rs",
    ),
    (
        "weft connect envoy",
        "does not end by itself; tests/e2e/gateway/inbound.rs",
    ),
    (
        "weft connect expose -service orders-db",
        "wants a service with the protocol tcp; the services here use http",
    ),
    (
        "weft connect proxy",
        "does not end by itself; tests/python/clients/mesh.py",
    ),
    ("weft debug", "takes two minutes; has a test of its own"),
    (
        "weft discover",
        "calls a cloud, which no test may; tests/e2e/agent/cloud_join.rs has its own",
    ),
    (
        "weft force-leave",
        "wants a failed member; tests/e2e/cluster/membership.rs",
    ),
    (
        "weft join-token",
        "wants a signer; tests/e2e/cluster/joining.rs and the guide",
    ),
    (
        "weft join ",
        "wants a second cluster; tests/e2e/cluster/membership.rs",
    ),
    ("weft leave", "ends the agent"),
    ("weft login", "wants a provider"),
    ("weft logout", "wants a login"),
    (
        "weft machine",
        "wants a machine with a join token; tests/e2e/cluster/joining.rs and the guide",
    ),
    ("weft monitor", "does not end by itself"),
    (
        "weft operator raft remove-peer",
        "wants a dead server; tests/e2e/cluster/replication.rs",
    ),
    (
        "weft operator raft transfer-leader",
        "wants a second server; tests/e2e/cluster/replication.rs",
    ),
    (
        "weft recover",
        "wants a stopped server that survived; tests/e2e/cluster/recover.rs and the guide",
    ),
    ("weft migrate scan -cluster", NEEDS_KUBERNETES),
    ("weft migrate convert -cluster", NEEDS_KUBERNETES),
    (
        "helm template",
        "needs Helm; tests/e2e/cli/migrate_manifests.rs",
    ),
    ("weft migrate import", NEEDS_CONSUL),
    ("weft migrate bridge", NEEDS_CONSUL),
    ("weft migrate host", NEEDS_CONSUL),
    ("weft migrate status", NEEDS_CONSUL),
    ("weft reload -http-addr=unix", "wants a socket"),
    (
        "weft rtt",
        "wants nodes that have measured each other; tests/e2e/cluster/coordinates.rs",
    ),
    (
        "weft watch -type=key -key=app/limits ./",
        "does not end by itself; tests/e2e/agent/watches.rs",
    ),
    (
        "weft acme renew",
        "wants a certificate authority; tests/e2e/gateway/acme.rs",
    ),
    (
        "weft canary",
        "wants a service in the mesh with two versions; tests/e2e/mesh/canary.rs and the guide",
    ),
    (
        "weft connect redirect-traffic",
        "sets rules of the machine's packet filter; tests/e2e/mesh/machines.rs",
    ),
];

const NEEDS_CONSUL: &str = "needs a Consul; tests/migrate/run.sh";
const NEEDS_TRAFFIC_HISTORY: &str =
    "needs earlier traffic; tests/e2e/mesh/diagnosis.rs and the guide";
const NEEDS_KUBERNETES: &str = "needs a Kubernetes cluster; tests/python/kubernetes/migration";

/// Gossip keys used by the examples: the server's initial key and its replacement.
const OLD_KEY: &str = "b2xkIGtleSBvZiB0aGUgZXhhbXBsZXMgaGVyZSAzMkI=";
const KEY: &str = "bmV3IGtleSBvZiB0aGUgZXhhbXBsZXMgaGVyZSAzMkI=";

/// Management token of the ACL-enabled server. Also used as its default token for requests without a token.
const MANAGEMENT_TOKEN: &str = "0b2a5d3c-6f5e-4f0a-9a38-2b5f0e6d7c11";

/// Prefixes of the examples that are expected to exit with a non-zero code, each with that code.
const EXPECTED_EXIT_CODES: &[(&str, i32)] = &[
    ("weft members -status='^(failed|left)$'", 2),
    ("weft explain call web db", 1),
    ("weft apply -dry-run -detailed-exitcode", 9),
];

#[test]
fn all_help_examples_run() {
    let open = ExampleFixture::new();
    let closed = ExampleFixture::with_acls();
    let mut ran = 0;
    let mut wrong = Vec::new();
    for (verb, example) in examples() {
        let begins = |begin: &str| example.starts_with(begin);
        // `weft top` runs until it is interrupted.
        let is_endless = example == "weft top";
        if is_endless || NOT_RUN.iter().any(|(begin, _)| begins(begin)) {
            continue;
        }
        let expected = EXPECTED_EXIT_CODES.iter().find(|(begin, _)| begins(begin));
        let needs_acls = begins("weft acl") || begins("weft migrate acls");
        let stage = if needs_acls { &closed } else { &open };
        let output = stage.run_example(&example);
        if output.status.code() != Some(expected.map_or(0, |(_, code)| *code)) {
            let status = output.status;
            let printed = output_text(&output);
            wrong.push(format!("weft {verb} -h: {example}\n{status}: {printed}"));
        }
        ran += 1;
    }
    assert!(
        wrong.is_empty(),
        "examples that do not work. One that cannot run against one server belongs into NOT_RUN, with the \
         reason.\n{}",
        wrong.join("\n")
    );
    assert!(ran > 80, "only {ran} examples were found");
}

/// Returns the examples of every command, as printed by `weft <verb> -h`.
fn examples() -> Vec<(String, String)> {
    let mut out = Vec::new();
    let all = Command::new(weft())
        .args(["help", "--all"])
        .output()
        .unwrap();
    let all = String::from_utf8(all.stdout).unwrap();
    let top_level = all
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut verbs: Vec<String> = top_level.map(str::to_owned).collect();
    // The order matters, because later examples depend on data written by earlier examples.
    verbs.sort();
    while let Some(verb) = verbs.pop() {
        let help = Command::new(weft())
            .args(verb.split_whitespace())
            .arg("-h")
            .output()
            .unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let lines = |heading: &str| -> Vec<String> {
            let section = help
                .split_once(&format!("\n{heading}:\n"))
                .map_or("", |(_, rest)| rest);
            let lines = section.lines().take_while(|line| line.starts_with("  "));
            lines.map(str::to_owned).collect()
        };
        for line in lines("Commands")
            .iter()
            .filter(|line| !line.starts_with("   "))
        {
            let name = line.split_whitespace().next().unwrap();
            verbs.push(format!("{verb} {name}").trim().to_owned());
        }
        out.extend(
            lines("Examples")
                .into_iter()
                .map(|line| (verb.clone(), line.trim().to_owned())),
        );
    }
    out
}

/// A single server plus all the data and files that the examples refer to.
struct ExampleFixture {
    world: World,
    bin: PathBuf,
    /// Directory containing the input files of the examples.
    files: PathBuf,
}

impl ExampleFixture {
    fn new() -> Self {
        Self::of(World::plain(1).with(format!("-encrypt={OLD_KEY}")))
    }

    /// Starts a server with ACLs enabled that uses the management token as its default token.
    fn with_acls() -> Self {
        let token = MANAGEMENT_TOKEN;
        Self::of(World::plain(1).with(format!(
            "-hcl=acl {{ enabled = true default_policy = \"deny\" \
             tokens {{ initial_management = \"{token}\" default = \"{token}\" }} }}"
        )))
    }

    fn of(world: World) -> Self {
        let world = world.start();
        let bin = world.path("bin");
        let files = world.path("files");
        std::fs::create_dir(&bin).unwrap();
        std::fs::create_dir_all(files.join("weft.d")).unwrap();
        std::fs::create_dir(files.join("shop")).unwrap();
        std::fs::create_dir(files.join("manifests")).unwrap();
        std::os::unix::fs::symlink(weft(), bin.join("weft")).unwrap();
        for (name, text) in [
            ("namespace.hcl", "Name = \"shop\""),
            ("value.txt", "blue"),
            (
                "manifests/shop.yaml",
                "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}",
            ),
            ("shop.hcl", "intention \"shop\" \"db\" {}"),
            ("shop/mesh.hcl", "intention \"shop\" \"web\" {}"),
            ("web.hcl", "service {\n  name = \"web\"\n  port = 80\n}\n"),
            ("db.json", r#"{"service": {"name": "db", "port": 5432}}"#),
            (
                "services.json",
                r#"{"service": {"name": "db", "port": 5432}}"#,
            ),
            (
                "server.hcl",
                "server = true\nbind_addr = \"127.0.0.1\"\ndata_dir = \"d\"\n",
            ),
            (
                "weft.d/server.hcl",
                "server = true\nbind_addr = \"127.0.0.1\"\ndata_dir = \"d\"\n",
            ),
            (
                "web-defaults.hcl",
                "Kind = \"service-defaults\"\nName = \"web\"\nProtocol = \"http\"\n",
            ),
            (
                "web-router.hcl",
                "Kind = \"service-router\"\nName = \"web\"\n",
            ),
            (
                "ca.json",
                r#"{"Provider": "consul", "Config": {"LeafCertTTL": "48h"}}"#,
            ),
            (
                "web-db.json",
                r#"{"SourceName": "web", "DestinationName": "db", "Action": "deny"}"#,
            ),
            ("rules.hcl", "key_prefix \"app/\" { policy = \"read\" }\n"),
            (
                "ci.json",
                r#"{"JWKSURL": "https://ci.example/keys", "BoundIssuer": "https://ci.example"}"#,
            ),
            ("service.token", MANAGEMENT_TOKEN),
            ("consul.token", MANAGEMENT_TOKEN),
            (
                "app.json",
                r#"[{"key": "app/a", "flags": 0, "value": "MQ=="}]"#,
            ),
        ] {
            std::fs::write(files.join(name), text).unwrap();
        }
        for name in ["backup.sh", "import", "server", "api", "nightly-job"] {
            std::fs::write(files.join(name), "#!/bin/sh\necho \"$0 $*\"\n").unwrap();
            let mode = std::fs::Permissions::from_mode(0o755);
            std::fs::set_permissions(files.join(name), mode).unwrap();
        }
        let stage = Self { world, bin, files };
        stage.prepare();
        let saved = stage.shell(
            &stage.files,
            "weft snapshot save backup.snap && weft tls ca create",
        );
        assert!(saved.status.success(), "{}", output_text(&saved));
        stage
    }

    /// Creates all the data that an example may read, modify or delete.
    fn prepare(&self) {
        let at = self.world.at(1);
        at.kv_put("color", "red");
        at.kv_put("app/limits", "100");
        for body in [
            json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
            json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"}),
            json!({"Kind": "service-router", "Name": "web"}),
            json!({"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100}]}),
        ] {
            at.put("/v1/config", body.to_string()).unwrap().ok();
        }
        let pair = "/v1/connect/intentions/exact?source=web&destination=db";
        at.put(pair, r#"{"Action": "allow"}"#).unwrap().ok();
        for id in ["web", "web-1", "db"] {
            let name = id.trim_end_matches("-1");
            let mut body = json!({"ID": id, "Name": name, "Port": 80});
            if id == "web" {
                body["Connect"] = json!({"SidecarService": {}});
            }
            at.put("/v1/agent/service/register", body.to_string())
                .unwrap()
                .ok();
        }
    }

    /// Resets the ACL tokens, policies, roles and auth methods to exactly the set that the examples use. Returns the ID
    /// of the binding rule.
    fn prepare_acls(&self) -> String {
        let at = self.world.at(1);
        for (list, one, id) in [
            ("auth-methods", "auth-method", "Name"),
            ("tokens", "token", "AccessorID"),
            ("roles", "role", "ID"),
            ("policies", "policy", "ID"),
        ] {
            let rows = at.get(&format!("/v1/acl/{list}")).unwrap().ok().json();
            for row in rows.as_array().unwrap() {
                let id = row[id].as_str().unwrap();
                let is_built_in = id.starts_with("00000000-");
                if !is_built_in && row["Description"] != "Initial Management Token" {
                    at.delete(&format!("/v1/acl/{one}/{id}")).unwrap().ok();
                }
            }
        }
        let create = |one: &str, record: Value| {
            let created = at.put(&format!("/v1/acl/{one}"), record.to_string());
            created.unwrap().ok().json()
        };
        let rules = "key_prefix \"app/\" { policy = \"write\" }";
        create("policy", json!({"Name": "kv-app", "Rules": rules}));
        create(
            "role",
            json!({"Name": "ops", "Policies": [{"Name": "kv-app"}]}),
        );
        let accessor = "6a1253d2-9c0f-4c57-a3be-17d3f6f8e0aa";
        create(
            "token",
            json!({"AccessorID": accessor, "Roles": [{"Name": "ops"}]}),
        );
        let keys = json!({
            "JWKSURL": "https://build.example/keys",
            "ClaimMappings": {"service": "service"},
        });
        create(
            "auth-method",
            json!({"Name": "build", "Type": "jwt", "Config": keys}),
        );
        let rule = json!({"AuthMethod": "build", "BindType": "role", "BindName": "ops"});
        let rule = create("binding-rule", rule);
        rule["ID"].as_str().unwrap().to_owned()
    }

    /// Changes the record of an example twice, and replaces the sample indexes 27 and 42 with those of the changes.
    fn with_real_versions(&self, line: &str) -> String {
        let at = self.world.at(1);
        at.write_entry(&json!({"Kind": "kv-history", "Name": "app", "Prefix": "app/"}));
        let source = json!({"Name": "web", "Action": "allow"});
        let intentions = json!({"Kind": "service-intentions", "Name": "db", "Sources": [source]});
        let defaults = json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"});
        let (path, mut entry) = if line.contains("intentions") {
            ("/v1/config/service-intentions/db", intentions)
        } else {
            ("/v1/config/service-defaults/web", defaults)
        };
        let [old, new] = ["old", "new"].map(|text| {
            entry["Meta"] = json!({"version": text});
            at.write_entry(&entry);
            at.kv_put("app/color", text);
            let is_key = line.starts_with("weft kv");
            let changed = at.get(if is_key { "/v1/kv/app/color" } else { path });
            changed.unwrap().index()
        });
        let with_real_index = |word: &str| match word.split_once('=') {
            Some((flag, "27")) => format!("{flag}={old}"),
            Some((flag, "42")) => format!("{flag}={new}"),
            _ => word.to_owned(),
        };
        line.split(' ')
            .map(with_real_index)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Runs an example in a fresh directory, after replacing its sample IDs with real IDs.
    fn run_example(&self, example: &str) -> Output {
        self.prepare();
        let at = self.world.at(1);
        for path in ["/v1/namespace/shop", "/v1/namespace/staging"] {
            if example.starts_with("weft namespace create") || example.starts_with("weft migrate") {
                at.delete(&format!("{path}?force")).unwrap().ok()
            } else {
                at.put(path, "{}").unwrap().ok()
            };
        }
        if example.starts_with("weft intention create") {
            for source in ["web", "*"] {
                let pair = format!("/v1/connect/intentions/exact?source={source}&destination=db");
                at.delete(&pair).unwrap().ok();
            }
        }
        let index = |path: &str| {
            let found = at.get(path).unwrap().ok().json();
            let found = found.get(0).unwrap_or(&found).clone();
            format!("-modify-index={}", found["ModifyIndex"])
        };
        let mut line = example.to_owned();
        if line.starts_with("weft acl") {
            line = line.replace("4e1f…", &self.prepare_acls());
        }
        if line.starts_with("weft query") {
            let arguments = [
                "query",
                "write",
                "-name=db-all",
                "-service=db",
                "-merge-datacenter=*",
            ];
            assert!(self.world.cli(1, &arguments).status.success());
        }
        if line.contains("7a1c…") {
            let session = at
                .put("/v1/session/create", r#"{"TTL": "30s"}"#)
                .unwrap()
                .ok()
                .json();
            line = line.replace("7a1c…", session["ID"].as_str().unwrap());
        }
        if line.contains("3d:91:5c") {
            at.put("/v1/operator/ca/rotate", "").unwrap().ok();
            let roots = at.get("/v1/connect/ca/roots").unwrap().ok().json();
            line = line.replace("3d:91:5c", roots["Roots"][1]["ID"].as_str().unwrap());
        }
        if ["history", "diff", "rollback", "-undo"]
            .iter()
            .any(|word| line.contains(word))
        {
            line = self.with_real_versions(&line);
        }
        let kind = if line.contains("router") {
            "service-router"
        } else {
            "service-defaults"
        };
        line = line
            .replace("-modify-index=42", &index("/v1/kv/color"))
            .replace(
                "-modify-index=27",
                &index(&format!("/v1/config/{kind}/web")),
            )
            .replace("vm-7", "s1")
            .replace("/etc/weft.d", "weft.d")
            .replace("/var/backups/weft", ".");
        for address in ["10.0.0.1:8500", "10.0.0.7:8500"] {
            line = line.replace(address, &format!("{}:8500", self.world.address(1)));
        }
        let place = self.world.path("place");
        let _ = std::fs::remove_dir_all(&place);
        let copied = Command::new("cp")
            .arg("-r")
            .args([&self.files, &place])
            .status()
            .unwrap();
        assert!(copied.success());
        if line.starts_with("weft tls ca") {
            std::fs::remove_file(place.join("consul-agent-ca.pem")).unwrap();
            std::fs::remove_file(place.join("consul-agent-ca-key.pem")).unwrap();
        }
        self.shell(&place, &line)
    }

    fn shell(&self, place: &Path, line: &str) -> Output {
        let path = format!("{}:{}", self.bin.display(), std::env::var("PATH").unwrap());
        Command::new("sh")
            .args(["-c", line])
            .current_dir(place)
            .env_clear()
            .env("PATH", path)
            .env("HOME", place)
            .env("KEY", KEY)
            .env("OLD_KEY", OLD_KEY)
            .env("WEFT_HTTP_ADDR", format!("{}:8500", self.world.address(1)))
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }
}

#[test]
fn every_command_supports_json_output() {
    let stage = ExampleFixture::new();
    let place = stage.files.clone();
    let run = |line: &str| stage.shell(&place, line);
    for (line, expected) in [
        ("kv put j 1", json!({"key": "j", "done": "written"})),
        (
            "kv delete j",
            json!({"key": "j", "recurse": false, "done": "deleted"}),
        ),
        (
            "kv import @app.json",
            json!({"keys": ["app/a"], "done": "imported"}),
        ),
        (
            "services register web.hcl",
            json!({"services": ["web"], "done": "registered"}),
        ),
        (
            "services deregister -id=web",
            json!({"services": ["web"], "done": "deregistered"}),
        ),
        (
            "maint -enable -reason=x",
            json!({"service": null, "reason": "x", "maintenance": true}),
        ),
        (
            "maint -disable",
            json!({"service": null, "reason": "", "maintenance": false}),
        ),
        ("reload", json!({"done": "reloaded"})),
        (
            "snapshot restore backup.snap",
            json!({"file": "backup.snap", "done": "restored", "warnings": []}),
        ),
    ] {
        let output = run(&format!("weft {line} -o json"));
        assert!(output.status.success(), "{line}: {}", output_text(&output));
        let printed: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{line}: {}", output_text(&output)));
        assert_eq!(printed, expected, "{line}");
    }
    for line in [
        "keygen",
        "init -directory=out",
        "version",
        "validate server.hcl",
        "members",
        "info",
        "snapshot save j.snap",
        "operator autopilot set-config -min-quorum=1",
        "tls cert create -cli",
        "catalog services",
        "config list -kind service-defaults",
    ] {
        let output = run(&format!("weft {line} -o json"));
        assert!(output.status.success(), "{line}: {}", output_text(&output));
        assert!(
            serde_json::from_slice::<Value>(&output.stdout).is_ok(),
            "{line}: {}",
            output_text(&output)
        );
    }
    for (line, code, word) in [
        ("kv get nope", 1, "negative"),
        ("kv put -cas color x", 1, "negative"),
        ("kv put", 2, "usage"),
        ("watch -type=nodes -key=a", 2, "usage"),
        ("services deregister -id=nope", 3, "not_found"),
        ("members -http-addr=127.0.0.1:1", 5, "unreachable"),
        ("members -status=[", 1, "negative"),
        ("debug -capture=nope", 2, "usage"),
        ("snapshot inspect value.txt", 1, "negative"),
    ] {
        let output = run(&format!("weft {line} -o json"));
        assert_eq!(
            output.status.code(),
            Some(code),
            "{line}: {}",
            output_text(&output)
        );
        let error: Value = serde_json::from_slice(&output.stderr)
            .unwrap_or_else(|_| panic!("{line}: {}", output_text(&output)));
        assert_eq!(error["error"]["code"], word, "{line}");
        assert!(output.stdout.is_empty(), "{line}: {}", output_text(&output));
    }
}
