//! Tests proxy failures and invalid connections. Each is reported with a reason ID in logs, metrics and status, and
//! does not affect other services.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::json;
use weft_harness::World;
use weft_harness::mesh::{Application, Call, ask, counted, intend, problems, proxy, register};

#[test]
fn each_proxy_fault_has_reason_id_and_is_isolated() {
    let w = World::servers(1)
        .clients(1)
        .with("-log-level=debug")
        .start();
    let there = w.at(1);
    let here = w.at(11);
    intend(&here, "web", "*", "allow");
    let upstream = format!("{}:9191", w.address(11));
    let db_address = format!("{}:5432", w.address(1));
    let db = Application::start("db", &db_address);
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    register(
        &there,
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    let plain = proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    register(&here, web.address(), &plain);
    w.until("db to answer web", || ask(&upstream).ok());
    let mut open = Call::open(&upstream).unwrap();
    let refused = |agent, metric: &str, reason: &str| {
        counted(agent, metric, &[&format!("reason={reason:?}")]) > 0
    };

    // Send plaintext to the mTLS port.
    let mut stream = TcpStream::connect(format!("{}:21000", w.address(1))).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    // The proxy may send a TLS alert or reset the connection. Either way, no application data may be returned.
    let mut received = Vec::new();
    let _ = stream.read_to_end(&mut received);
    assert!(!received.starts_with(b"db"), "{received:?}");
    w.until("the caller without TLS to be counted", || {
        let metric = "weft_proxy_handshakes_refused_total";
        refused(&there, metric, "tls.not_tls").then_some(())
    });
    assert!(w.log(1).contains("reason=tls.not_tls"));

    // Make the proxy attempt TLS to a plaintext endpoint that has no sidecar.
    let echo = Application::start("plain", &format!("{}:7000", w.address(1)));
    let native = json!({"Name": "plain", "Port": 7000, "Address": w.address(1), "Connect": {"Native": true}});
    there.as_service("plain").register(&native);
    let other = format!("{}:9192", w.address(11));
    let both = [("db", upstream.as_str()), ("plain", other.as_str())];
    let calls_both = proxy("web", 21_001, web.address(), &both);
    register(&here, web.address(), &calls_both);
    w.until("the endpoint without TLS to be counted", || {
        ask(&other).err()?;
        let metric = "weft_proxy_refusals_total";
        refused(&here, metric, "tls.not_tls").then_some(())
    });
    drop(echo);

    // Stop the application. The failure is reported, and calls succeed again as soon as the application is restarted.
    drop(db);
    open.ended().unwrap();
    for _ in 0..10 {
        assert!(ask(&upstream).is_err());
    }
    let metric = "weft_proxy_refusals_total";
    assert!(refused(&there, metric, "proxy.no_application"));
    let _db = Application::start("db", &db_address);
    assert_eq!(ask(&upstream).unwrap(), "db");
    let mut open = Call::open(&upstream).unwrap();
    assert_eq!(open.ask("one").unwrap(), "db");

    // Use one port that another process has bound, and one port that two proxies are configured with.
    let taken = TcpListener::bind(format!("{}:21002", w.address(11))).unwrap();
    for (name, port, application) in [("late", 21_002, 1), ("twin", 21_001, 2)] {
        let application = std::net::SocketAddr::new(web.address().ip(), application);
        register(&here, application, &proxy(name, port, application, &[]));
    }
    for port in [":21002", ":21001"] {
        w.until(&format!("the status to name {port}"), || {
            let found = problems(&here);
            let has_text = |p: &&String| p.starts_with("proxy.listen ") && p.contains(port);
            found.iter().find(has_text).map(drop)
        });
    }
    assert!(w.log(11).contains("reason=proxy.listen"));
    drop(taken);
    w.until("the port to be taken once it is free", || {
        let found = problems(&here);
        (!found.iter().any(|p| p.contains(":21002"))).then_some(())
    });

    // At debug level, every closed connection is logged.
    let log = w.log(11);
    let closed = log
        .lines()
        .filter(|line| line.contains("connection closed"));
    let to_db = [
        "direction=outbound",
        "service.source=web",
        "request_bytes=6",
    ];
    let is_reported = |line: &str| to_db.iter().all(|field| line.contains(field));
    assert!(closed.into_iter().any(is_reported), "{log}");

    // Calls between healthy services were not affected.
    assert_eq!(open.ask("two").unwrap(), "db");
    assert_eq!(ask(&upstream).unwrap(), "db");
}
