//! Tests the exit codes of `weft apply`, which CI pipelines depend on.

use std::process::Stdio;

use weft_harness::mesh::{proxy, register, register_gateway};
use weft_harness::{World, output_text};

const CLIENT: usize = 11;
const HTTP: &str = "service_defaults web { protocol = \"http\" }\n";
const GATEWAY: &str =
    r#"api_gateway edge { listeners = [{ name = "http", port = 8888, protocol = "http" }] }"#;
const ROUTE: &str = r#"http_route shop { parents = [{ name = "edge" }], rules = [{ services = [{ name = "web" }] }] }"#;

struct Pipeline<'w> {
    world: &'w World,
    agent: usize,
    token: &'w str,
}

impl<'w> Pipeline<'w> {
    fn at(world: &'w World, agent: usize) -> Self {
        Self {
            world,
            agent,
            token: world.token(),
        }
    }

    /// Writes `content` to the file named by the last argument, runs the command, and checks its exit code and output.
    #[track_caller]
    fn check(&self, line: &str, content: &str, code: i32, expected: &str) {
        let words: Vec<_> = line.split(' ').collect();
        std::fs::write(self.world.path(words.last().unwrap()), content).unwrap();
        let output = self
            .world
            .cli_command(self.agent, self.token, &words)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = output_text(&output);
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{}: {text}",
            output.status
        );
    }
}

#[test]
fn apply_fails_for_config_that_gateway_cannot_serve() {
    let w = World::servers(1).clients(1).start();
    let ci = Pipeline::at(&w, CLIENT);
    ci.check(
        "apply -yes route.hcl",
        ROUTE,
        1,
        "route.hcl:1: http-route/shop would not be accepted",
    );
    ci.check("apply -f web.hcl", HTTP, 0, "1 created");
    ci.check("apply route.hcl", ROUTE, 1, "there is no api-gateway");
    let with_tls = GATEWAY.replace(
        "8888",
        r#"8443, tls { certificates = [{ kind = "inline-certificate", name = "a" }] }"#,
    );
    ci.check("apply edge.hcl", &with_tls, 1, "does not exist");
    let acme = r#"acme_certificate a { hostnames = ["shop.example.com"], directory = "https://127.0.0.1:14000/dir" }"#;
    ci.check(
        "apply -dry-run edge.hcl",
        &(with_tls.replace("inline", "acme") + acme),
        0,
        "has no valid certificate",
    );
    ci.check("apply edge.hcl", GATEWAY, 0, "1 created");
    ci.check("apply route.hcl", ROUTE, 0, "no intention allows");
    ci.check(
        "apply web.hcl",
        "service_defaults web {}",
        1,
        "http-route/shop would not be accepted",
    );
    ci.check("apply -prune edge.hcl", "", 1, "would detach");
    ci.check("apply -prune -o json route.hcl", "", 1, "input is empty");
    ci.check("apply -prune -yes route.hcl", "", 0, "1 deleted");

    register_gateway(
        &w.at(CLIENT),
        &serde_json::json!({"Name": "edge", "Kind": "api-gateway"}),
    );
    w.until("the gateway to be in the catalog", || {
        w.at(1)
            .try_json("/v1/catalog/service/edge")?
            .get(0)
            .cloned()
    });
    let absent =
        r#"file_system_certificate a { certificate = "/absent.pem", private_key = "/absent.key" }"#;
    ci.check(
        "apply edge.hcl",
        &(with_tls.replace("inline", "file-system") + absent),
        1,
        "cannot use its files",
    );
}

#[test]
fn read_only_token_can_plan_but_not_apply() {
    let w = World::servers(1).clients(1).start();
    let writer = Pipeline::at(&w, CLIENT);
    writer.check("apply web.hcl", HTTP, 0, "1 created");
    let api = w
        .at(CLIENT)
        .with_rules(r#"service "web" { policy = "read" }"#);
    let reader = Pipeline {
        token: api.token(),
        ..writer
    };
    let plan = "apply -dry-run -detailed-exitcode web.hcl";
    let grpc = HTTP.replace("http", "grpc") + "intention a web {}";
    reader.check("validate web.hcl", &grpc, 0, "are valid");
    reader.check(
        "validate web.hcl",
        "intention a web { acton = 1 }",
        78,
        "web.hcl:1:19",
    );
    reader.check(plan, &grpc, 9, "Protocol: http -> grpc");
    reader.check("config plan web.hcl", &grpc, 0, "+ a => web: allow");
    reader.check(
        "config plan web.yml",
        "Kind: service-defaults\nName: web",
        0,
        "service-defaults/web",
    );
    reader.check("apply web.hcl", &grpc, 4, "service:write");
    reader.check(plan, HTTP, 0, "No changes");
    reader.check(plan, "service_defaults db {}", 4, "service:read");
    reader.check(plan, "proxy_defaults global {}", 4, "mesh:read");
}

#[test]
fn concurrent_applies_succeed_and_rerun_waits_for_proxies() {
    let mut w = World::servers(1).clients(1).start();
    let commands = (0..6).map(|n| {
        let file = format!("team{n}.hcl");
        std::fs::write(w.path(&file), format!("intention caller{n} web {{}}")).unwrap();
        w.cli_command(CLIENT, w.token(), &["apply", &file])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    });
    for child in Vec::from_iter(commands) {
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let entry = w
        .at(1)
        .try_json("/v1/config/service-intentions/web")
        .unwrap();
    assert_eq!(entry["Sources"].as_array().unwrap().len(), 6);

    let application = format!("{}:8080", w.address(CLIENT)).parse().unwrap();
    register(
        &w.at(CLIENT),
        application,
        &proxy("web", 21_000, application, &[]),
    );
    w.until("the proxy to be in the catalog", || {
        w.at(1).try_json("/v1/catalog/connect/web")?.get(0).cloned()
    });
    w.kill(CLIENT);
    let ci = Pipeline::at(&w, 1);
    for expected in ["Applied", "No changes"] {
        ci.check("apply -wait=100ms web.hcl", HTTP, 7, expected);
    }
    for expected in ["Applied", "No changes"] {
        ci.check(
            "apply -prune -wait=100ms team0.hcl",
            "intention caller0 db {}",
            7,
            expected,
        );
    }
    ci.check(
        "apply team0.hcl",
        "intention caller0 db {}",
        0,
        "No proxies",
    );
}
