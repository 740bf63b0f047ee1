//! Tests ACL operations: enabling ACLs on a live cluster, server outages, and diagnosing missing permissions.
//!
//! Per-route checks are in `matrix.rs`, and login tests are in `login.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::acl::{self, MANAGEMENT};
use weft_harness::dns::{self, A};
use weft_harness::{Api, World, output_text, wait};

/// A secret that does not belong to any token.
const UNKNOWN: &str = "11111111-2222-4333-8444-555555555555";
const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";

/// The number of requests that each server must answer successfully after each restart.
const SUCCESSES_PER_RESTART: u64 = 6;

/// The state that the test shares with its background client.
#[derive(Default)]
struct KeyClient {
    /// The number of successful requests to each server.
    successes: [AtomicU64; 3],
    stop: AtomicBool,
}

/// Writes and reads a key on each server in turn. Returns the bodies of all denied requests.
fn use_a_key(servers: &[Api], client: &KeyClient) -> Vec<String> {
    let path = "/v1/kv/orders/1";
    let mut refused = Vec::new();
    for (n, (api, successes)) in (0_u64..).zip(servers.iter().zip(&client.successes).cycle()) {
        if client.stop.load(Ordering::SeqCst) {
            break;
        }
        // Ignore transport errors, because a restarting server does not respond.
        let replies = [api.put(path, n.to_string()), api.get(path)];
        for reply in replies.into_iter().flatten() {
            successes.fetch_add(u64::from(reply.status == 200), Ordering::SeqCst);
            if matches!(reply.status, 401 | 403) {
                refused.push(reply.text());
            }
        }
    }
    refused
}

/// Restarts the servers one at a time, and checks that all servers serve the client after each restart.
fn restart_each(w: &mut World, default_policy: &str, client: &KeyClient) {
    for n in w.names() {
        w.argument(n, acl::settings(default_policy));
        w.stop(n);
        w.restart(n);
        w.wait_passing(n);
        let counts = || client.successes.iter().map(|c| c.load(Ordering::SeqCst));
        let goals: Vec<u64> = counts().map(|c| c + SUCCESSES_PER_RESTART).collect();
        let what = format!("successful requests after server {n} switched to {default_policy}");
        wait::until(&what, || {
            let all_served = counts().zip(&goals).all(|(count, goal)| count >= *goal);
            all_served.then_some(())
        });
    }
}

#[test]
fn enabling_acls_does_not_interrupt_clients_with_tokens() {
    let mut w = World::plain(3).with_token(MANAGEMENT).start();
    let client = Arc::new(KeyClient::default());
    let servers: Vec<Api> = w.names().into_iter().map(|n| w.at(n)).collect();
    let requests = std::thread::spawn({
        let client = Arc::clone(&client);
        move || use_a_key(&servers, &client)
    });
    restart_each(&mut w, "allow", &client);

    // Simulate a client that has no token yet. `acl report` must list its request before the default policy changes to
    // deny.
    let forgotten = w.at(1).with_token("");
    forgotten.get("/v1/kv/orders/1").unwrap().ok();
    let report = w.cli(1, &["acl", "report", "-o", "json"]);
    let rows: Value = serde_json::from_slice(&report.stdout).unwrap();
    let is_it = |row: &&Value| row["AccessorID"] == ANONYMOUS && row["Name"] == "orders/1";
    let row = rows.as_array().unwrap().iter().find(is_it);
    let row = row.unwrap_or_else(|| panic!("{rows}"));
    assert_eq!(row["Resource"], "key", "{row}");
    assert_eq!(row["Access"], "read", "{row}");

    restart_each(&mut w, "deny", &client);
    assert_eq!(forgotten.get("/v1/kv/orders/1").unwrap().status, 403);
    client.stop.store(true, Ordering::SeqCst);
    let refused = requests.join().unwrap();
    assert_eq!(refused, [""; 0]);
}

#[test]
fn new_cluster_denies_anonymous_access_and_accepts_bootstrap_token() {
    let w = World::servers(3).start();
    let unused = w.at(1).with_token("");
    assert_eq!(unused.get("/v1/kv/color").unwrap().status, 403);
    assert_eq!(unused.put("/v1/kv/color", "red").unwrap().status, 403);
    assert_eq!(unused.get("/v1/catalog/nodes").unwrap().ok().text(), "[]");
    let put = ["kv", "put", "color", "red"];
    let refused = w.cli_with(2, "", &put);
    assert!(!refused.status.success());
    assert!(output_text(&refused).contains("Permission denied"));
    let written = w.cli(2, &put);
    assert!(written.status.success(), "{}", output_text(&written));
    // Each server has its own token, which is sufficient to register its node and serve DNS.
    for n in w.names() {
        let answer = dns::udp(&w.address(n), "s3.node.consul.", A, None);
        assert_eq!(answer.answers.len(), 1, "{answer:?}");
    }
}

#[test]
fn joining_with_join_token_creates_agent_acl_token() {
    let mut w = World::servers(3).start();
    let body = json!({"Node": "c11", "TTL": "10m"}).to_string();
    let ticket = w.at(1).put("/v1/operator/join-token", body);
    let ticket = ticket.unwrap().ok().json();
    let file = w.path("join-token");
    std::fs::write(&file, ticket["Token"].as_str().unwrap()).unwrap();
    w.add_client(11);
    w.keep_outside(11);
    w.argument(11, format!("-join-token-file={}", file.display()));
    w.launch(11);
    w.wait_passing(11);
    let path = format!("/v1/acl/token/{}", ticket["ID"].as_str().unwrap());
    let token = w.at(1).get(&path).unwrap().ok().json();
    assert_eq!(token["NodeIdentities"][0]["NodeName"], "c11", "{token}");
    // Only the agent writes the node's tagged addresses, so they prove that its token works.
    w.until("the agent to write its node", || {
        let node = w.at(1).get("/v1/catalog/node/c11").ok()?.text();
        node.contains("\"lan\"").then_some(())
    });
    w.until("DNS at the new machine", || {
        let answer = dns::udp(&w.address(11), "s1.node.consul.", A, None);
        (answer.answers.len() == 1).then_some(())
    });
    // Services on the new node still need their own tokens.
    let register = |token: &str| {
        let api = w.at(11).with_token(token);
        let web = r#"{"Name":"web","Port":80}"#;
        api.put("/v1/agent/service/register", web).unwrap().status
    };
    assert_eq!(register(""), 403);
    let identity = json!({"ServiceIdentities": [{"ServiceName": "web"}]});
    assert_eq!(register(&acl::create(&w.at(1), &identity).secret), 200);
    w.until("the service to be in the catalog", || {
        let rows = w.at(1).get("/v1/catalog/service/web").ok()?.text();
        rows.contains("\"c11\"").then_some(())
    });
}

#[test]
fn agent_uses_cached_permissions_when_servers_are_down() {
    let more = format!(
        "-hcl=acl {{ token_ttl = \"1s\" policy_ttl = \"1s\" role_ttl = \"1s\" tokens {{ dns = \"{MANAGEMENT}\" }} }}"
    );
    let mut w = acl::denying(1).with(more).clients(1).start();
    let web = r#"{"Node":"n1","Address":"10.1.0.1","Service":{"Service":"web","Port":80}}"#;
    w.at(1).put("/v1/catalog/register", web).unwrap().ok();
    let local = r#"{"Name":"web-local","Port":81}"#;
    let registered = w.at(11).put("/v1/agent/service/register", local);
    registered.unwrap().ok();
    let rules =
        "service_prefix \"web\" { policy = \"read\" }\nnode_prefix \"\" { policy = \"read\" }";
    let reader = acl::token(&w.at(1), rules).secret;
    let agent = w.at(11);
    let address = w.address(11);
    let reads = [
        ("/v1/health/service/web?cached", "10.1.0.1"),
        ("/v1/agent/services", "web-local"),
    ];
    let shows = |token: &str, (path, text): (&str, &str)| {
        let reply = agent.with_token(token).get(path).unwrap();
        reply.status == 200 && reply.text().contains(text)
    };
    let resolves = || {
        let answer = dns::udp(&address, "web.service.consul.", A, None);
        answer.answers.len() == 1
    };
    w.until("the agent to know the service", || {
        let all = reads.iter().all(|read| shows(&reader, *read));
        (all && resolves()).then_some(())
    });
    w.kill(1);
    // Wait longer than the token TTL, after which the agent would normally resolve the token again.
    std::thread::sleep(Duration::from_secs(4));
    for read in reads {
        assert!(shows(&reader, read), "{read:?}");
        assert!(!shows("", read), "{read:?} without a token");
        assert!(!shows(UNKNOWN, read), "{read:?} with an unknown token");
    }
    assert!(resolves());
}

#[test]
fn blocking_query_returns_403_when_token_loses_permission() {
    let w = acl::denying(1).clients(1).start();
    let server = w.at(1);
    server.kv_put("app/a", "0");
    for n in [1, 11] {
        let token = acl::token(&server, r#"key "app/a" { policy = "read" }"#);
        let api = w.at(n).with_token(&token.secret);
        let index = api.get("/v1/kv/app/a").unwrap().ok().index();
        let waiting = std::thread::spawn(move || {
            let path = format!("/v1/kv/app/a?index={index}&wait=60s");
            api.get(&path).unwrap()
        });
        w.until("the query to wait", || {
            let metrics = server.get("/v1/agent/metrics?format=prometheus");
            let text = metrics.ok()?.text();
            text.contains("\nweft_http_blocking_queries 1")
                .then_some(())
        });
        let path = format!("/v1/acl/token/{}", token.accessor);
        let without = r#"{"Description":"without rights"}"#;
        server.put(&path, without).unwrap().ok();
        server.kv_put("app/a", n.to_string());
        let ended = waiting.join().unwrap();
        assert_eq!(ended.status, 403, "at {n}: {}", ended.text());
    }
}

/// A common ACL mistake: the token's policies, the action that the user expects to work, and a substring of the
/// expected explanation.
struct PolicyMistake {
    policies: &'static [&'static str],
    action: &'static str,
    name: &'static str,
    cause: &'static str,
}

const POLICY_MISTAKES: [PolicyMistake; 7] = [
    PolicyMistake {
        policies: &[r#"key "app" { policy = "read" }"#],
        action: "key:read",
        name: "app/limits",
        cause: "only a prefix rule includes longer names",
    },
    PolicyMistake {
        policies: &[r#"service "web" { policy = "write" }"#],
        action: "intention:write",
        name: "web",
        cause: "Changing them needs `intentions = \"write\"`",
    },
    PolicyMistake {
        policies: &[r#"service "web" { policy = "read" }"#],
        action: "service:read",
        name: "web",
        cause: "this token may read no node",
    },
    PolicyMistake {
        policies: &[
            r#"key_prefix "" { policy = "write" }"#,
            r#"key_prefix "app/" { policy = "read" }"#,
        ],
        action: "key:write",
        name: "app/limits",
        cause: "the rule with the longer prefix has precedence",
    },
    PolicyMistake {
        policies: &[
            r#"key_prefix "app/" { policy = "write" }"#,
            r#"key "app/limits" { policy = "read" }"#,
        ],
        action: "key:write",
        name: "app/limits",
        cause: "a rule for the exact name has precedence",
    },
    PolicyMistake {
        policies: &[
            r#"service "web" { policy = "write" }"#,
            r#"service "web" { policy = "deny" }"#,
        ],
        action: "service:write",
        name: "web",
        cause: "deny has precedence over any other access",
    },
    PolicyMistake {
        policies: &[r#"node "n1" { policy = "read" }"#],
        action: "node:write",
        name: "n1",
        cause: "does not give write access",
    },
];

#[test]
fn acl_why_explains_common_policy_mistakes() {
    let w = acl::denying(1).start();
    let api = w.at(1);
    let why = |secret: &str, expected: &[&str], cause: &str| {
        let output = w.cli_with(1, secret, &[&["acl", "why"][..], expected].concat());
        let text = output_text(&output);
        assert!(text.contains(cause), "{expected:?}: {text}");
    };
    for one in POLICY_MISTAKES {
        let policies = one.policies.iter();
        let policies = policies.map(|rules| json!({"Name": acl::policy(&api, rules)}));
        let token = json!({"Policies": policies.collect::<Vec<_>>()});
        let token = acl::create(&api, &token);
        why(
            MANAGEMENT,
            &[&token.accessor, one.action, one.name],
            one.cause,
        );
    }

    // A service identity grants access to the service, but not to KV keys with the same name.
    let identity = json!({"ServiceIdentities": [{"ServiceName": "web"}]});
    let token = acl::create(&api, &identity);
    let cause = "A service identity grants permissions on its service";
    why(MANAGEMENT, &[&token.accessor, "key:read", "web/a"], cause);

    // The policy is for another datacenter.
    let rules = r#"key "a" { policy = "read" }"#;
    let far = json!({"Name": "far", "Rules": rules, "Datacenters": ["dc9"]});
    api.put("/v1/acl/policy", far.to_string()).unwrap().ok();
    let token = acl::create(&api, &json!({"Policies": [{"Name": "far"}]}));
    let cause = "valid in datacenter dc9 and not in dc1";
    why(MANAGEMENT, &[&token.accessor, "key:read", "a"], cause);

    // Cover a deleted token, a missing token, and the fallback to the agent's default token.
    let read = ["key:read", "a"];
    let path = format!("/v1/acl/token/{}", token.accessor);
    api.delete(&path).unwrap().ok();
    why(&token.secret, &read, "it was deleted, has expired");
    why("", &read, "The request had no token");
    let default = acl::token(&api, r#"key "b" { policy = "read" }"#).secret;
    let set = json!({"Token": default}).to_string();
    api.put("/v1/agent/token/default", set).unwrap().ok();
    why("", &read, "the `default` token of agent s1");
}

#[test]
fn token_secrets_are_readable_until_disabled_in_config() {
    let mut w = acl::denying(1).start();
    let token = acl::token(&w.at(1), "acl = \"read\"");
    let path = format!("/v1/acl/token/{}", token.accessor);
    let secret = |api: &Api| api.get(&path).unwrap().ok().json()["SecretID"].clone();
    assert_eq!(secret(&w.at(1).with_token(&token.secret)), "<hidden>");
    w.stop(1);
    w.restart(1);
    assert_eq!(secret(&w.at(1)), *token.secret);
    let search = std::process::Command::new("grep")
        .args(["-rqF", &token.secret])
        .arg(w.data_dir(1))
        .status();
    assert_eq!(
        search.unwrap().code(),
        Some(1),
        "it is on disk in clear text"
    );

    w.stop(1);
    w.argument(1, "-hcl=acl { readable_secrets = false }");
    w.restart(1);
    w.until("the secret to be deleted", || {
        (secret(&w.at(1)) == "<hidden>").then_some(())
    });
    w.at(1).with_token(&token.secret).get(&path).unwrap().ok();
}

#[test]
fn initial_management_token_works_as_soon_as_node_is_healthy() {
    for _ in 0..10 {
        let mut w = World::dev()
            .with(r#"-hcl=acl { enabled = true, tokens { initial_management = "first" } }"#);
        w.launch(1);
        let api = w.at(1).with_token("first");
        w.until("the node to pass", || {
            api.get(&format!("/v1/health/node/{}", w.node(1)))
                .ok()
                .filter(|reply| reply.text().contains("passing"))
        });
        api.get("/v1/acl/tokens").unwrap().ok();
    }
}
