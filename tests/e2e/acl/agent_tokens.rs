//! Tests a client agent with an agent token that has too few permissions or was deleted.

use serde_json::json;
use weft_harness::dns::{self, A};
use weft_harness::mesh::{Application, ask, intend, problems, proxy, register};
use weft_harness::{Api, World, acl};

const SERVFAIL: u8 = 2;

fn delete_tokens(operator: &Api, predicate: impl Fn(&serde_json::Value) -> bool) {
    let tokens = operator.try_json("/v1/acl/tokens").unwrap();
    for token in tokens
        .as_array()
        .unwrap()
        .iter()
        .filter(|token| predicate(token))
    {
        operator
            .delete(&format!(
                "/v1/acl/token/{}",
                token["AccessorID"].as_str().unwrap()
            ))
            .unwrap()
            .ok();
    }
}

#[test]
fn dns_and_intentions_keep_updating_until_last_usable_token_is_deleted() {
    let w = World::servers(1)
        .clients(1)
        .with(r#"-hcl=acl { token_ttl = "2s" }"#)
        .start();
    let operator = w.at(1);
    let agent = w.at(11);
    let place = |address: &str| {
        let node = json!({"Node": "far", "Address": address, "Service": {"Service": "cache"}});
        operator
            .put("/v1/catalog/register", node.to_string())
            .unwrap()
            .ok();
    };
    let resolve = || dns::udp(&w.address(11), "cache.service.consul", A, None);
    let resolves_to = |address: &str| {
        w.until(address, || {
            resolve().answers.first()?.ends_with(address).then_some(())
        })
    };
    let for_dns = acl::token(
        &operator,
        r#"service "cache" { policy = "read" } node_prefix "" { policy = "read" }"#,
    );
    agent
        .put(
            "/v1/agent/token/dns",
            json!({"Token": for_dns.secret}).to_string(),
        )
        .unwrap()
        .ok();
    let db = Application::start("db", &format!("{}:9090", w.address(11)));
    register(
        &agent,
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    let upstream = format!("{}:9191", w.address(1));
    let web = format!("{}:8080", w.address(1)).parse().unwrap();
    register(
        &operator,
        web,
        &proxy("web", 21_001, web, &[("db", &upstream)]),
    );
    let calls = |action: &str, is_answered: bool| {
        intend(&operator, "web", "db", action);
        w.until(&format!("the intention to {action}"), || {
            (ask(&upstream).is_ok() == is_answered).then_some(())
        });
    };
    place("10.0.0.1");
    resolves_to("10.0.0.1");
    calls("allow", true);

    delete_tokens(&operator, |token| {
        token["NodeIdentities"][0]["NodeName"] == w.node(11)
    });
    // Servers recheck the permissions of an agent's views every five seconds.
    std::thread::sleep(std::time::Duration::from_secs(7));
    place("10.0.0.2");
    resolves_to("10.0.0.2");
    calls("deny", false);
    calls("allow", true);

    delete_tokens(&operator, |token| {
        token["ServiceIdentities"][0]["ServiceName"] == "db"
            || token["AccessorID"] == for_dns.accessor
    });
    w.until("DNS to fail", || {
        (resolve().rcode == SERVFAIL).then_some(())
    });
    w.until("the proxy to say why", || {
        problems(&agent)
            .iter()
            .any(|problem| problem.contains("proxy.view_refused"))
            .then_some(())
    });
    w.until("callers to be refused", || {
        ask(&upstream).is_err().then_some(())
    });
    assert!(w.log(11).contains("acl.agent_token_unknown"));
}
