//! Tests that an agent with a skewed clock is not issued a certificate, and that its requests do not consume the
//! signing rate limit.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::json;
use weft_harness::World;
use weft_identity::ca::create_request;
use weft_proto::clock::{Clock as _, SystemClock, rfc3339};
use weft_proto::ids::UnixMillis;

const TEN_DAYS: u64 = 10 * 86_400_000;

/// Sends a signing request as an agent with its clock set to `clock`. Returns the raw HTTP response.
fn sign(server: &str, service: &str, clock: UnixMillis) -> String {
    let csr = create_request("spiffe://weft").unwrap().request;
    let mut stream = TcpStream::connect(format!("{server}:8500")).unwrap();
    let head = format!(
        "PUT /v1/internal/connect/ca/sign/{service} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nx-weft-clock: {}\r\ncontent-length: {}\r\n\r\n",
        clock.get(),
        csr.len()
    );
    stream.write_all(&[head.as_bytes(), &csr].concat()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn csr_with_skewed_clock_is_rejected_without_consuming_rate_limit() {
    let w = World::plain(1).clients(1).start();
    let server = w.address(1);
    let agent = w.at(11);
    let leaf = |service: &str| {
        let path = format!("/v1/agent/connect/ca/leaf/{service}");
        agent.get(&path).ok().filter(|reply| reply.status == 200)
    };
    w.until("the first leaf", || leaf("first"));
    let few = json!({"Provider": "consul", "Config": {"CSRMaxPerSecond": 5}}).to_string();
    let set = w.at(1).put("/v1/connect/ca/configuration", few);
    set.unwrap().ok();

    let now = SystemClock::new().wall().get();
    let minute = 60_000;
    for wrong in [now + TEN_DAYS, now - TEN_DAYS, now + 6 * minute] {
        let clock = UnixMillis(wrong);
        for _ in 0..50 {
            let refused = sign(&server, "web", clock);
            assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
            assert!(refused.contains("ca.csr.clock"), "{refused}");
            // The error message includes both the agent's and the server's time.
            let ours = &rfc3339(UnixMillis(now))[..10];
            assert!(
                refused.contains(&rfc3339(clock)) && refused.contains(ours),
                "{refused}"
            );
        }
        // The rejected requests did not count against `CSRMaxPerSecond`.
        assert!(leaf(&format!("after-{wrong}")).is_some());
    }
    let signed = sign(&server, "web", UnixMillis(now + 4 * minute));
    assert!(!signed.contains("ca.csr.clock"), "{signed}");
}
