//! Tests that an in-flight response is delivered even if the service is deregistered in the meantime.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::json;
use weft_harness::mesh::{intend, proxy, register};
use weft_harness::{Api, TIME_LIMIT, World};

/// An application that responds immediately, except to `/slow`, where it notifies the test and waits to be released.
struct Slow {
    address: SocketAddr,
    received_requests: Receiver<()>,
    answers: Sender<()>,
}

impl Slow {
    fn start(address: &str) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let (notify_received, received_requests) = channel();
        let (answers, may_answer) = channel();
        let may_answer = Arc::new(Mutex::new(may_answer));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let notify_received = notify_received.clone();
                let may_answer = may_answer.clone();
                // Ignore errors from clients that disconnect without sending a request.
                thread::spawn(move || drop(answer(&stream, &notify_received, &may_answer)));
            }
        });
        Self {
            address,
            received_requests,
            answers,
        }
    }
}

fn answer(
    mut stream: &TcpStream,
    notify_received: &Sender<()>,
    may_answer: &Mutex<Receiver<()>>,
) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let Some(first) = lines.next().transpose()? else {
        return Ok(());
    };
    while lines
        .next()
        .transpose()?
        .is_some_and(|line| !line.is_empty())
    {}
    if first.contains("/slow") {
        notify_received.send(()).unwrap();
        let waiting = may_answer.lock().unwrap();
        waiting.recv_timeout(TIME_LIMIT).unwrap();
    }
    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ndone";
    stream.write_all(answer)
}

#[test]
fn in_flight_request_completes_when_service_is_deregistered() {
    for caller in [11, 1] {
        let w = World::servers(1).clients(usize::from(caller == 11)).start();
        let there = w.at(1);
        let here = w.at(caller);
        let http = json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"});
        there.put("/v1/config", http.to_string()).unwrap().ok();
        intend(&here, "web", "db", "allow");
        let db = Slow::start(&format!("{}:5432", w.address(1)));
        register(&there, db.address, &proxy("db", 21_000, db.address, &[]));
        let upstream = format!("{}:9191", w.address(caller));
        let unused = format!("{}:8080", w.address(caller)).parse().unwrap();
        let web = proxy("web", 21_001, unused, &[("db", &upstream)]);
        register(&here, unused, &web);
        w.until("db to answer web", || {
            let answer = Api::new(&upstream).get("/fast").ok()?;
            (answer.status == 200).then_some(())
        });

        let mut client = TcpStream::connect(&upstream).unwrap();
        client.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        let request = b"POST /slow HTTP/1.1\r\nHost: db\r\nConnection: close\r\n\r\n";
        client.write_all(request).unwrap();
        db.received_requests.recv_timeout(TIME_LIMIT).unwrap();
        for id in ["db-sidecar-proxy", "db"] {
            let path = format!("/v1/agent/service/deregister/{id}");
            there.as_service("db").put(&path, "").unwrap().ok();
        }
        w.until("new requests to be turned away", || {
            let answer = Api::new(&upstream).get("/fast").ok()?;
            (answer.status == 503).then_some(())
        });
        db.answers.send(()).unwrap();
        let mut received = String::new();
        client.read_to_string(&mut received).unwrap();
        assert!(
            received.starts_with("HTTP/1.1 200 OK\r\n") && received.ends_with("done"),
            "caller at {caller}: {received:?}"
        );
    }
}
