//! Checks that a token reveals nothing about data it may not read, and that no secret is logged. The requests are
//! generated from the route table, so they cover all routes.
//!
//! The cluster contains hidden objects of every kind, all named `alpha`. These are then replaced with the same number
//! of objects named `omega`. The responses to a restricted token must not change.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::mesh::{proxy, register};
use weft_harness::{Api, World, acl, output_text, wait};

/// Marker that appears in every hidden value but never in a request.
const SECRET_VALUE: &str = "classified";
/// Placeholder in request paths for the ID of the hidden session and prepared query.
const HIDDEN_ID: &str = "{id}";

const THREADS: usize = 20;

const TOKENS: [&str; 3] = [
    r#"key_prefix "app/" { policy = "write" } key_prefix "app/private/" { policy = "deny" }"#,
    r#"service "web" { policy = "write" } node "front" { policy = "read" }"#,
    r#"service "web" { policy = "read" } node "front" { policy = "read" } session "front" { policy = "read" } query "web" { policy = "read" } event "web" { policy = "read" }"#,
];
/// Names to append to routes that take a name as their last path segment.
const NAMES: [&str; 11] = [
    "",
    "web",
    "any",
    "critical",
    "alpha",
    "alpha-1",
    "service:alpha-1",
    "app/private/al",
    "service-defaults",
    "service-defaults/alpha",
    HIDDEN_ID,
];
const FILTERS: [&str; 8] = [
    "Meta.owner",
    "ServiceMeta.owner",
    "Service.Meta.owner",
    "Node",
    "Name",
    "Notes",
    "SourceName",
    "DestinationName",
];
/// Query parameters that are skipped because they make a request block or forward it to another node.
const OTHER_PARAMETERS: [&str; 7] = [
    "index",
    "wait",
    "hash",
    "dc",
    "peer",
    "max_stale",
    "consistent",
];
/// Routes with streaming responses. These are tested in [`super::current_rights`].
const STREAMS: [&str; 2] = ["/v1/agent/monitor", "/v1/internal/ui/events"];
const CHANGING_HEADERS: [&str; 5] = [
    "date",
    "x-consul-lastcontact",
    "age",
    "x-cache",
    "content-length",
];

/// Builds a request for every combination of GET route, name and query parameter.
fn requests() -> Vec<String> {
    let mut requests = Vec::new();
    let routes =
        weft_http::routes().filter(|route| route.method == "GET" && !STREAMS.contains(&route.path));
    for route in routes {
        let names: &[&str] = if route.path.ends_with('/') {
            &NAMES
        } else {
            &[""]
        };
        let parameters = route
            .parameters
            .iter()
            .filter(|name| !OTHER_PARAMETERS.contains(name));
        let mut queries = vec![String::new()];
        for parameter in parameters {
            match *parameter {
                "filter" => queries.extend(
                    FILTERS.map(|field| format!("?filter={field}%20matches%20%22%5Eal%22")),
                ),
                "node-meta" => queries.push("?node-meta=owner:alpha".to_owned()),
                "source" => queries.extend(
                    [
                        "?source=web&destination=alpha",
                        "?source=alpha&destination=web",
                    ]
                    .map(str::to_owned),
                ),
                "by" => queries.extend(
                    ["?by=source&name=alpha", "?by=destination&name=alpha"].map(str::to_owned),
                ),
                _ => queries.push(format!("?{parameter}=alpha")),
            }
        }
        for name in names {
            // Only these names return rows that a query parameter can filter.
            let has_rows = ["", "web", "any", "alpha", "app/private/al"].contains(name);
            let queries = queries.iter().take(if has_rows { usize::MAX } else { 1 });
            requests.extend(queries.map(|query| format!("{}{name}{query}", route.path)));
        }
    }
    requests
}

/// Sends a request and returns the headers, status and body as lines for comparison. The index header is included only
/// for lookups by name, because the index of a list increases with every change.
fn observe(api: &Api, request: &str) -> Vec<String> {
    // Agents run their diagnostics on demand, so retry while the response is marked as incomplete.
    let reply = wait::until("the agents to finish their checks", || {
        let reply = api.get(request).unwrap();
        let is_partial = match (request.split('?').next(), reply.status) {
            (Some("/v1/agent/findings"), 503) => true,
            (Some("/v1/internal/ui/diagnostics"), 200) => {
                let nodes = &reply.json()["Nodes"];
                nodes["Pending"].is_array() || nodes["Reported"] != nodes["Expected"]
            }
            _ => false,
        };
        (!is_partial).then_some(reply)
    });
    // The change history includes its index in the body, which must be excluded from the comparison.
    let is_history = request.starts_with("/v1/internal/ui/changes");
    let is_by_name = [
        "/service/alpha",
        "/checks/alpha",
        "/connect/alpha",
        "/node/alpha",
        "/node-services/alpha",
        "/kv/app/private/",
    ]
    .iter()
    .any(|name| request.contains(name));
    let headers = reply
        .headers
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value));
    let headers = headers.filter(|(name, _)| {
        // Ignore these counts, because they vary over time and these requests do not filter by name.
        let is_count = name == "x-weft-filtered"
            && ["/v1/internal/ui/changes", "/v1/internal/ui/diagnostics"].contains(&request);
        // Ignore this header, because it is set once a hidden node has reported a finding, and the token cannot wait
        // for that event.
        let follows_count =
            name == "x-consul-results-filtered-by-acls" && request == "/v1/internal/ui/diagnostics";
        !CHANGING_HEADERS.contains(&name.as_str())
            && (is_by_name || !name.ends_with("-index"))
            && !is_count
            && !follows_count
    });
    let mut lines: Vec<_> = headers
        .map(|(name, value)| format!("{name}: {value}"))
        .collect();
    lines.sort();
    let mut text = reply.text();
    // Strip the system resolver's error, because it differs between machines (failure or timeout). The DNS query is the
    // same for every request.
    if let Some((before, rest)) = text.split_once("the agent's DNS port work: ") {
        text = format!("{before}\"{}", rest.split_once('"').unwrap().1);
    }
    // Drop the `acl.denied` finding, which this test's own denied requests eventually trigger.
    if let Ok(mut body) = serde_json::from_str::<Value>(&text)
        && let Some(Value::Array(findings)) = body.get_mut("Findings")
    {
        findings.retain(|finding| finding["ID"] != "acl.denied");
        text = body.to_string();
    }
    let text = text
        .split_once("\"KnownAfter\"")
        .filter(|_| is_history)
        .map_or(&*text, |(_, rest)| rest);
    // Drop timestamps (Unix time in milliseconds, 13 digits).
    let parts = text
        .split([':', ','])
        .filter(|part| part.len() != 13 || part.parse::<u64>().is_err());
    lines.extend([
        reply.status.to_string(),
        parts.collect::<Vec<_>>().join(" "),
    ]);
    lines
}

/// Runs `observe` for all probes on several threads, because some routes block while waiting for agent reports.
fn observe_all(probes: &[(Api, String)]) -> Vec<Vec<String>> {
    let observe_part = |part: usize| {
        let probes = probes.iter().skip(part).step_by(THREADS);
        probes
            .map(|(api, request)| observe(api, request))
            .collect::<Vec<_>>()
            .into_iter()
    };
    let mut parts: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|part| scope.spawn(move || observe_part(part)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });
    (0..probes.len())
        .map(|at| parts[at % THREADS].next().unwrap())
        .collect()
}

fn put(api: &Api, path: &str, body: &Value) -> Value {
    serde_json::from_slice(&api.put(path, body.to_string()).unwrap().ok().body).unwrap_or_default()
}

fn add_visible(w: &World) {
    let api = w.at(11);
    api.kv_put("app/color", "red");
    put(
        &api,
        "/v1/catalog/register",
        &json!({"Node": "front", "Address": "10.1.0.1", "Service": {"Service": "web", "Port": 80}}),
    );
}

/// Creates hidden objects named `name`. Returns the session ID and the requests that delete the objects again.
fn add_hidden(w: &World, name: &str) -> (String, Vec<(usize, &'static str, String, Value)>) {
    let api = w.at(1);
    let meta = json!({"owner": name, "value": SECRET_VALUE});
    let id = format!("{name}-1");
    let service = json!({"ID": id, "Name": name, "Tags": [name, SECRET_VALUE], "Meta": meta, "Port": 9090, "Check": {"TTL": "1h", "Status": "passing", "Notes": format!("{name} {SECRET_VALUE}")}});
    let mut removals = Vec::new();
    for n in [1, 11] {
        w.at(n).register(&service);
        // Fail the check explicitly. Otherwise the "never passed" finding would appear in the middle of the test.
        put(
            &w.at(n),
            &format!("/v1/agent/check/fail/service:{id}"),
            &Value::Null,
        );
        removals.push((
            n,
            "PUT",
            format!("/v1/agent/service/deregister/{id}"),
            Value::Null,
        ));
    }
    put(
        &api,
        "/v1/catalog/register",
        &json!({"Node": name, "Address": "10.9.9.9", "NodeMeta": meta, "Check": {"CheckID": name, "Name": name, "Status": "passing", "Output": SECRET_VALUE}}),
    );
    let session = put(
        &api,
        "/v1/session/create",
        &json!({"Node": name, "Name": SECRET_VALUE, "NodeChecks": []}),
    );
    let query = json!({"Name": name, "Service": {"Service": name, "Tags": [SECRET_VALUE]}});
    let query = api
        .request("POST", "/v1/query", query.to_string().as_bytes())
        .unwrap()
        .ok()
        .json();
    api.kv_put(&format!("app/private/{name}"), SECRET_VALUE);
    api.write_entry(
        &json!({"Kind": "service-defaults", "Name": name, "Protocol": "http", "Meta": meta}),
    );
    api.write_entry(&json!({"Kind": "service-router", "Name": name, "Routes": [{"Destination": {"RequestHeaders": {"Set": {"key": SECRET_VALUE}}}}]}));
    api.write_entry(&json!({"Kind": "service-intentions", "Name": name, "Sources": [{"Name": id, "Action": "allow", "Description": SECRET_VALUE}]}));
    let entries = ["service-intentions", "service-router", "service-defaults"]
        .map(|kind| format!("/v1/config/{kind}/{name}"));
    let others = [
        format!("/v1/kv/app/private/{name}"),
        format!("/v1/query/{}", query["ID"].as_str().unwrap()),
    ];
    removals.extend(
        entries
            .into_iter()
            .chain(others)
            .map(|path| (1, "DELETE", path, Value::Null)),
    );
    removals.push((
        1,
        "PUT",
        "/v1/catalog/deregister".to_owned(),
        json!({"Node": name}),
    ));
    wait_until_critical(w, &format!("/v1/health/checks/{name}"));
    (session["ID"].as_str().unwrap().to_owned(), removals)
}

/// Waits until the catalog reports the hidden service's check as critical for both agents.
fn wait_until_critical(w: &World, checks_path: &str) {
    w.until("both hidden checks to be critical in the catalog", || {
        let checks = w.at(1).try_json(checks_path)?;
        let statuses = checks.as_array()?.iter().map(|check| &check["Status"]);
        statuses.eq(["critical"; 2]).then_some(())
    });
}

#[test]
fn responses_do_not_depend_on_data_hidden_from_token() {
    let w = World::servers(1)
        .clients(1)
        .with("-hcl=disable_coordinates = true")
        .start();
    add_visible(&w);
    let secrets = TOKENS.map(|rules| acl::token(&w.at(1), rules).secret);
    let (id, removals) = add_hidden(&w, "alpha");
    let mut probes = Vec::new();
    for request in requests()
        .into_iter()
        .map(|request| request.replace(HIDDEN_ID, &id))
    {
        // Send only locally served requests to the client agent, since it forwards all other requests to the server.
        let is_local = request.starts_with("/v1/agent/") || request.contains("?cached");
        for secret in secrets.iter().map(String::as_str).chain([""]) {
            probes.push((
                w.at(if is_local { 11 } else { 1 }).with_token(secret),
                request.clone(),
            ));
        }
    }
    assert!(probes.len() > 5_000, "{}", probes.len());
    let before = observe_all(&probes);

    for (n, method, path, body) in removals {
        w.at(n)
            .request(method, &path, body.to_string().as_bytes())
            .unwrap()
            .ok();
    }
    add_hidden(&w, "omega");
    assert_same(&probes, &before);
}

/// Panics if a response differs from `before` or contains hidden data.
fn assert_same(probes: &[(Api, String)], before: &[Vec<String>]) {
    let mut leaks = BTreeMap::new();
    for (((api, request), before), after) in probes.iter().zip(before).zip(observe_all(probes)) {
        let differs = before
            .iter()
            .zip(&after)
            .find(|(before, after)| before != after);
        let leak = match differs {
            _ if after
                .iter()
                .chain(before)
                .any(|line| line.contains(SECRET_VALUE) || line.contains("omega")) =>
            {
                format!("shows {before:?}")
            }
            // Skip responses that are unchanged or that differ on every request, e.g. because they contain a timestamp.
            _ if *before == after || observe(api, request) != after => continue,
            Some((before, after)) => {
                let pairs = before.chars().zip(after.chars());
                let same = pairs.take_while(|(one, other)| one == other).count();
                let [before, after] = [before, after].map(|line| {
                    line.chars()
                        .skip(same.saturating_sub(40))
                        .take(180)
                        .collect::<String>()
                });
                format!("had {before:?}, has {after:?}")
            }
            None => format!("had {before:?}, has {after:?}"),
        };
        let route = request.split('?').next().unwrap().to_owned();
        leaks
            .entry(route)
            .or_insert(format!("{request}: {leak:.400}"));
    }
    assert!(
        leaks.is_empty(),
        "\n{}",
        leaks.into_values().collect::<Vec<_>>().join("\n")
    );
}

/// Creates objects named `name` in a namespace. Returns the requests that delete them again.
fn add_to_namespace(w: &World, namespace: &str, name: &str) -> Vec<(usize, &'static str, String)> {
    let api = w.at(1);
    let meta = json!({"owner": name, "value": SECRET_VALUE});
    let mut removals = Vec::new();
    for n in [1, 11] {
        let check = json!({"TTL": "1h", "Status": "passing", "Notes": SECRET_VALUE});
        w.at(n).register(&json!({"Namespace": namespace, "ID": format!("{name}-1"), "Name": name, "Tags": [SECRET_VALUE], "Meta": meta, "Check": check}));
        put(
            &w.at(n),
            &format!("/v1/agent/check/fail/service:{name}-1?ns={namespace}"),
            &Value::Null,
        );
        removals.push((
            n,
            "PUT",
            format!("/v1/agent/service/deregister/{name}-1?ns={namespace}"),
        ));
    }
    for (kind, field, value) in [
        ("service-defaults", "Protocol", json!("http")),
        (
            "service-intentions",
            "Sources",
            json!([{"Name": name, "Action": "allow", "Description": SECRET_VALUE}]),
        ),
        (
            "ingress-gateway",
            "Listeners",
            json!([{"Port": 1, "Services": [{"Name": format!("{name}-1")}]}]),
        ),
        ("tcp-route", "Parents", json!([{"Name": name}])),
    ] {
        api.write_entry(&json!({"Kind": kind, "Namespace": namespace, "Name": name, "Meta": meta, field: value}));
        removals.push((
            1,
            "DELETE",
            format!("/v1/config/{kind}/{name}?ns={namespace}"),
        ));
    }
    wait_until_critical(w, &format!("/v1/health/checks/{name}?ns={namespace}"));
    removals
}

#[test]
fn responses_do_not_depend_on_namespace_hidden_from_token() {
    let w = World::servers(1)
        .clients(1)
        .with("-hcl=disable_coordinates = true")
        .start();
    add_visible(&w);
    for name in ["shop", "mail"] {
        put(&w.at(1), "/v1/namespace", &json!({"Name": name}));
    }
    // Grant the broadest service permissions in `default` (as before namespaces existed), plus full access to an
    // unrelated namespace.
    let rules = r#"service_prefix "" { policy = "write" intentions = "write" } node_prefix "" { policy = "read" } mesh = "write"
        namespace "mail" { policy = "write" }"#;
    let secret = acl::token(&w.at(1), rules).secret;
    let removals = add_to_namespace(&w, "shop", "alpha");
    let mut probes = Vec::new();
    for request in requests()
        .iter()
        .filter(|request| !request.contains(HIDDEN_ID))
    {
        let separator = if request.contains('?') { '&' } else { '?' };
        let in_namespaces =
            ["shop", "*"].map(|namespace| format!("{request}{separator}ns={namespace}"));
        for request in in_namespaces
            .into_iter()
            .chain([request.replace("alpha", "shop/alpha")])
        {
            let is_local = request.starts_with("/v1/agent/") || request.contains("?cached");
            probes.push((
                w.at(if is_local { 11 } else { 1 }).with_token(&secret),
                request,
            ));
        }
    }
    let before = observe_all(&probes);
    for (n, method, path) in removals {
        w.at(n).request(method, &path, b"").unwrap().ok();
    }
    add_to_namespace(&w, "shop", "omega");
    assert_same(&probes, &before);
}

/// The previous test only covers idle objects that are completely hidden. Here the token can read a node or a service,
/// but not all data related to it.
#[test]
fn responses_omit_hidden_parts_of_visible_objects() {
    let w = World::servers(1).start();
    let api = w.at(1);
    // Register a service with the same name as its node, as is common on a host that runs a single service.
    for status in ["passing", "critical"] {
        let check = json!({"CheckID": "up", "Name": "up", "ServiceID": "front", "Status": status, "Output": SECRET_VALUE});
        put(
            &api,
            "/v1/catalog/register",
            &json!({"Node": "front", "Address": "10.1.0.1", "Service": {"Service": "front"}, "Check": check}),
        );
    }
    api.write_entry(&json!({"Kind": "service-defaults", "Name": "alpha", "Protocol": "http"}));
    let permission = json!({"Action": "allow", "HTTP": {"PathPrefix": "/allowed"}});
    api.write_entry(&json!({"Kind": "service-intentions", "Name": "alpha", "Sources": [{"Name": "web", "Permissions": [permission]}]}));
    let upstream = format!("{}:9191", w.address(1));
    let [alpha, web] =
        [9090, 8080].map(|unused| format!("{}:{unused}", w.address(1)).parse().unwrap());
    register(&api, alpha, &proxy("alpha", 21_000, alpha, &[]));
    register(
        &api,
        web,
        &proxy("web", 21_001, web, &[("alpha", &upstream)]),
    );
    let owner = api.as_service("alpha");
    let mut requests = requests();
    for path in ["allowed", "denied"].map(|first| format!("/{first}/{SECRET_VALUE}")) {
        requests.push(w.until("the owner to see the failed request", || {
            Api::new(&upstream).get(&path).ok()?;
            let seen = owner.try_json("/v1/internal/ui/refusals")?;
            let row = seen["Refusals"]
                .as_array()?
                .iter()
                .find(|row| row["Path"] == path && row["Outbound"] == false)?;
            Some(format!(
                "/v1/agent/explain/request/{}",
                row["RequestID"].as_str()?
            ))
        }));
    }
    let reader = api.with_rules(concat!(
        r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } "#,
        r#"service "front" { policy = "deny" }"#,
    ));
    w.until("a suggestion without the paths to be refused", || {
        let output = output_text(&w.cli_with(1, reader.token(), &["intention", "suggest", "-l7"]));
        output.contains("service:write").then_some(())
    });
    requests.retain(|request| !request.contains(HIDDEN_ID));
    let probes: Vec<_> = requests
        .into_iter()
        .map(|request| (reader.clone(), request))
        .collect();
    let leaks = probes
        .iter()
        .zip(observe_all(&probes))
        .filter(|(_, lines)| lines.concat().contains(SECRET_VALUE));
    let leaks: Vec<_> = leaks.map(|((_, request), _)| request).collect();
    assert!(leaks.is_empty(), "{leaks:#?}");
}

#[test]
fn secret_in_request_path_is_not_logged() {
    let mut w = World::servers(1).with("-log-level=debug");
    let audit = w.path("audit.log");
    w.argument(
        1,
        format!(
            r#"-hcl=audit {{ enabled = true sink "log" {{ type = "file" path = {audit:?} }} }}"#
        ),
    );
    let w = w.start();
    let secret = acl::token(&w.at(1), TOKENS[0]).secret;
    let routes = weft_http::routes().filter(|route| route.path.ends_with('/'));
    // Use a read-only token. The operator's token could create an object with the secret as its name, and names are
    // legitimately logged.
    let reader = w
        .at(1)
        .with_rules(r#"acl = "read""#)
        .within(Duration::from_secs(5));
    for route in routes {
        reader
            .request(
                route.method.as_str(),
                &format!("{}{secret}", route.path),
                b"{}",
            )
            .unwrap();
    }
    w.at(1).delete(&format!("/v1/acl/token/{secret}")).unwrap();
    w.at(1).kv_put("last", "");
    let audited = w.until("the last event", || {
        std::fs::read_to_string(&audit)
            .ok()
            .filter(|text| text.contains("\"last\""))
    });
    assert!(audited.contains("<hidden>"), "{audited}");
    for text in [audited, w.log(1)] {
        let leaks: Vec<_> = text.lines().filter(|line| line.contains(&secret)).collect();
        assert!(leaks.is_empty(), "{leaks:#?}");
    }
}
