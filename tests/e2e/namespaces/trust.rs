//! Tests identities and intentions with the same service names in two namespaces.

use serde_json::{Value, json};
use weft_harness::mesh::{Application, ask, counted, intend, proxy};
use weft_harness::process::Process;
use weft_harness::{Api, World};

const SERVER: usize = 1;
const CLIENT: usize = 11;

fn world(clients: usize) -> World {
    let w = World::servers(1).clients(clients).start();
    for name in ["shop", "staging"] {
        let body = json!({"Name": name}).to_string();
        w.until("the namespace to be created", || {
            let answer = w.at(SERVER).put("/v1/namespace", &body).ok()?;
            (answer.status == 200).then_some(())
        });
    }
    w
}

/// Registers an application and its proxy with a token for only this service.
fn register(agent: &Api, namespace: &str, application: &Application, proxy: &Value) {
    let name = proxy["Proxy"]["DestinationServiceName"].as_str().unwrap();
    let agent = agent.as_service(&format!("{namespace}/{name}"));
    let service = json!({"Name": name, "Port": application.address().port()});
    for body in [&service, proxy] {
        let path = format!("/v1/agent/service/register?ns={namespace}");
        agent.put(&path, body.to_string()).unwrap().ok();
    }
}

/// Allows `web` to call `db` within a namespace, using a token that may write only the intentions of `db`.
fn allow_web_to_db(agent: &Api, namespace: &str) {
    let service_rule = r#"service "db" { policy = "read" intentions = "write" }"#;
    let rules = format!(r#"namespace "{namespace}" {{ {service_rule} }}"#);
    let path = format!("/v1/connect/intentions/exact?source=web&destination=db&ns={namespace}");
    agent
        .with_rules(&rules)
        .put(&path, r#"{"Action":"allow"}"#)
        .unwrap()
        .ok();
}

#[test]
fn cross_namespace_call_is_denied_until_intention_allows_it() {
    let w = world(1);
    let server = w.at(SERVER);
    let client = w.at(CLIENT);
    let at = |n: usize, port: u16| format!("{}:{port}", w.address(n));
    let own = [at(SERVER, 9100), at(SERVER, 9101)];
    let crossing = at(SERVER, 9200);
    let _applications = [("shop", 0), ("staging", 1)].map(|(namespace, n)| {
        let db = Application::start(&format!("{namespace}-db"), &at(CLIENT, 5432 + n));
        register(
            &client,
            namespace,
            &db,
            &proxy("db", 21_000 + n, db.address(), &[]),
        );
        let web = Application::start("web", &at(SERVER, 8080 + n));
        let mut upstreams = vec![("db", own[usize::from(n)].as_str())];
        upstreams.extend((namespace == "staging").then_some(("shop/db", crossing.as_str())));
        register(
            &server,
            namespace,
            &web,
            &proxy("web", 21_000 + n, web.address(), &upstreams),
        );
        allow_web_to_db(&client, namespace);
        (db, web)
    });
    let reaches = |address: &str, db: &str| assert_eq!(w.until(db, || ask(address).ok()), db);
    reaches(&own[0], "shop-db");
    reaches(&own[1], "staging-db");
    let is_refused = |reason: &str| {
        let reason = format!("reason=\"{reason}\"");
        let labels = [
            r#"source="staging/web""#,
            r#"destination="shop/db""#,
            &reason,
        ];
        w.until(&reason, || {
            ask(&crossing).err()?;
            (counted(&client, "weft_proxy_refusals_total", &labels) > 0).then_some(())
        });
    };
    is_refused("intention.default_deny");

    // An intention for all namespaces applies to a client agent's proxies. A namespace-specific intention takes
    // precedence over it.
    intend(&server, "*/*", "*/*", "allow");
    reaches(&crossing, "shop-db");
    intend(&server, "shop/*", "shop/*", "deny");
    is_refused("intention.deny");
    intend(&server, "staging/*", "shop/db", "allow");
    reaches(&crossing, "shop-db");
    reaches(&own[0], "shop-db");

    // A Connect-native application gets the same decisions, and cannot obtain the certificate of a same-named service
    // in another namespace.
    let db = client.as_service("shop/db");
    let leaf = db
        .get("/v1/agent/connect/ca/leaf/db?ns=shop")
        .unwrap()
        .ok()
        .json();
    assert_eq!([&leaf["Service"], &leaf["Namespace"]], ["db", "shop"]);
    let (domain, path) = leaf["ServiceURI"]
        .as_str()
        .unwrap()
        .split_once("/ns/")
        .unwrap();
    assert_eq!(path, "shop/dc/dc1/svc/db");
    let authorize = |namespace: &str| {
        let body = json!({"Target": "db", "ClientCertURI": format!("{domain}/ns/{namespace}/dc/dc1/svc/web")});
        let answer = db.request(
            "POST",
            "/v1/agent/connect/authorize?ns=shop",
            body.to_string().as_bytes(),
        );
        answer.unwrap().ok().json()
    };
    assert_eq!(
        authorize("staging")["Reason"],
        "Matched intention: ALLOW staging/* => shop/db (Precedence: 8)"
    );
    assert_eq!(authorize("default")["Authorized"], false);
    let of_default = client.with_rules(r#"service_prefix "" { policy = "write" }"#);
    for (agent, name) in [
        (&db, "db"),
        (&db, "staging/db"),
        (&of_default, "shop/db"),
        (&of_default, "default/shop/db"),
    ] {
        let answer = agent
            .get(&format!("/v1/agent/connect/ca/leaf/{name}"))
            .unwrap();
        assert!(
            matches!(answer.status, 400 | 403),
            "{name}: {}",
            answer.status
        );
    }
    let unknown = server.get("/v1/agent/connect/ca/leaf/db?ns=mail").unwrap();
    assert_eq!(unknown.header("x-weft-reason"), Some("namespace.unknown"));

    // A standalone proxy builds its plan from the HTTP API.
    let token = server.as_service("staging/web");
    let outside = at(SERVER, 9300);
    let upstream = format!("-upstream=db:{outside}");
    let mut command = w.cli_command(
        SERVER,
        token.token(),
        &["connect", "proxy", "-service=staging/web", &upstream],
    );
    let _proxy = Process::spawn(&mut command, &w.path("proxy.log")).unwrap();
    reaches(&outside, "staging-db");
}

#[test]
fn namespaced_intentions_api_matches_consul_format() {
    let w = world(0);
    let at = w.at(SERVER);
    let url = |rest: &str| format!("/v1/connect/intentions{rest}");
    let pairs = |rows: &Value| {
        let rows = rows.as_array().unwrap().iter().map(|row| {
            let [a, b, c, d] = ["SourceNS", "SourceName", "DestinationNS", "DestinationName"]
                .map(|name| row[name].as_str().unwrap());
            format!("{a}/{b}>{c}/{d}")
        });
        rows.collect::<Vec<_>>().join(" ")
    };
    let get = |agent: &Api, rest: &str| agent.get(&url(rest)).unwrap().ok().json();
    let body = json!({"SourceNS": "default", "SourceName": "web", "DestinationName": "db", "Action": "allow"});
    let created = at.request("POST", &url("?ns=shop"), body.to_string().as_bytes());
    let by_id = format!("/{}", created.unwrap().ok().json()["ID"].as_str().unwrap());
    at.put(&url(&by_id), r#"{"Action":"deny"}"#).unwrap().ok();
    let exact = get(&at, "/exact?source=default/web&destination=default/shop/db");
    assert_eq!(
        (&exact["Action"], &exact),
        (&json!("deny"), &get(&at, &by_id))
    );
    for (source, destination) in [
        ("staging/web", "db"),
        ("*", "*"),
        ("api", "*/*"),
        ("*/*", "staging/db"),
    ] {
        intend(&at, source, destination, "allow");
    }
    assert_eq!(
        pairs(&get(&at, "")),
        "staging/web>default/db default/*>default/*"
    );
    assert_eq!(pairs(&get(&at, "?ns=shop")), "default/web>shop/db");
    assert_eq!(get(&at, "?ns=*").as_array().unwrap().len(), 5);
    for (source, is_allowed) in [("staging/web", true), ("shop/web", false)] {
        let checked = get(&at, &format!("/check?source={source}&destination=db"));
        assert_eq!(checked["Allowed"], is_allowed);
    }
    let matched = |agent: &Api, by: &str, name: &str| {
        pairs(&get(agent, &format!("/match?by={by}&name={name}"))[name])
    };
    assert_eq!(
        matched(&at, "destination", "default/db"),
        "staging/web>default/db default/*>default/* default/api>*/*"
    );
    // Omit sources from other namespaces, because a namespace-unaware proxy would mistake `staging/web` for `web`.
    assert_eq!(matched(&at, "destination", "db"), "default/*>default/*");

    let of_default =
        at.with_rules(r#"service_prefix "" { policy = "write" intentions = "write" }"#);
    assert_eq!(
        matched(&of_default, "source", "cache"),
        "default/*>default/*"
    );
    for (agent, pair, status) in [
        (&of_default, "source=web&destination=shop/db", 403),
        (&of_default, "source=web&destination=*/*", 403),
        (&at, "source=*/web&destination=db", 400),
        (&at, "source=a_b/web&destination=db", 400),
        (&at, "source=web&destination=other/shop/db", 400),
        (&at, "source=web&destination=mail/db", 400),
    ] {
        let answer = agent
            .put(&url(&format!("/exact?{pair}")), r#"{"Action":"allow"}"#)
            .unwrap();
        assert_eq!(answer.status, status, "{pair}: {}", answer.text());
    }
    at.delete(&url(&by_id)).unwrap().ok();
    assert_eq!(pairs(&get(&at, "?ns=shop")), "");
}
