//! Sends random bytes to every port and holds idle connections open. No node may hang or crash.

use std::io::Write as _;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use weft_harness::World;
use weft_harness::dns::{self, SRV};

const PORTS: [u16; 4] = [8300, 8301, 8500, 8600];
/// Number of concurrent idle connections per port. Below the per-address connection limits.
const SILENT: usize = 30;
const PACKETS: usize = 2_000;

/// Returns deterministic pseudo-random bytes (xorshift).
fn noise(state: &mut u64, length: usize) -> Vec<u8> {
    let mut next = || {
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        state.to_le_bytes()[3]
    };
    (0..length).map(|_| next()).collect()
}

fn by_udp(address: &str, state: &mut u64) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for n in 0..PACKETS {
        let bytes = noise(state, 1 + n % 1_400);
        for port in [8301, 8600] {
            // Ignore send errors, which occur when the kernel's buffer is full.
            let _ = socket.send_to(&bytes, (address, port));
        }
    }
}

fn by_tcp(address: &str, state: &mut u64) {
    for n in 0..40 {
        let bytes = noise(state, 1 + n * 97);
        for port in PORTS {
            // The server may legitimately refuse the connection or close it early.
            let Ok(mut stream) = TcpStream::connect((address, port)) else {
                continue;
            };
            stream
                .set_write_timeout(Some(Duration::from_secs(5)))
                .unwrap();
            let _ = stream.write_all(&bytes);
        }
    }
}

fn silent(address: &str) -> Vec<TcpStream> {
    let all = (0..SILENT).flat_map(|_| PORTS);
    all.filter_map(|port| TcpStream::connect((address, port)).ok())
        .collect()
}

#[test]
fn cluster_keeps_working_when_flooded_with_garbage() {
    let mut w = World::servers(3).clients(1).start();
    w.at(1).kv_put("color", "red");
    let held: Vec<_> = w
        .names()
        .into_iter()
        .flat_map(|n| silent(&w.address(n)))
        .collect();
    assert!(held.len() > SILENT * 4, "connections are taken");
    let addresses: Vec<_> = w.names().into_iter().map(|n| w.address(n)).collect();
    std::thread::scope(|scope| {
        for (n, address) in (1..).zip(&addresses) {
            scope.spawn(move || {
                let mut state = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(n);
                by_udp(address, &mut state);
                by_tcp(address, &mut state);
            });
        }
    });
    // Requests must succeed while the idle connections are still open.
    for n in w.names() {
        let key = format!("after-{n}");
        w.until("a write", || {
            let put = w.at(n).put(&format!("/v1/kv/{key}"), "garbage").ok()?;
            (put.status == 200).then_some(())
        });
        w.until("an answer by DNS", || {
            let question = dns::question(7, "consul.service.consul.", SRV, None);
            let answer = dns::packet_by_udp(&w.address(n), &question, Duration::from_secs(2))?;
            // Check the response code and the answer count in the DNS header.
            (answer[3] & 0x0f == 0 && answer[7] == 3).then_some(())
        });
        w.until("all four to be alive", || {
            let members = w.at(n).get("/v1/agent/members").ok()?.json();
            let alive = members.as_array()?.iter().filter(|m| m["Status"] == 1);
            (alive.count() == 4).then_some(())
        });
        let log = w.log(n);
        assert!(!log.contains("panicked"), "{log}");
    }
    drop(held);
    // No server was removed from the Raft configuration.
    assert_eq!(w.raft_servers(1).len(), 3);
    // Logging must be rate-limited, because one line per packet could fill the disk.
    for n in w.names() {
        let lines = w.log(n).lines().count();
        assert!(lines < PACKETS, "{lines} lines of node {n}");
    }
    for n in w.names() {
        assert_eq!(w.at(n).kv_get("color", "").as_deref(), Some("red"));
    }
    w.kill(11);
}
