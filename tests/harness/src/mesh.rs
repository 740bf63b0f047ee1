//! Helpers for mesh tests: sample applications, proxy registrations and client connections.
//!
//! The sample application responds to each line with its name. Applications and clients use plain TCP and are unaware
//! of TLS and proxies.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::{Api, World, acl};

/// Timeout for connecting and for responses. Reaching it indicates a test failure.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// A TCP server that responds to each line `WORD` with `NAME WORD`, and to each HTTP/1.1 request with `NAME`. Stops
/// when dropped.
pub struct Application {
    address: SocketAddr,
    over: Arc<AtomicBool>,
    open: Open,
}

/// Open connections, keyed by peer address.
type Open = Arc<Mutex<BTreeMap<SocketAddr, TcpStream>>>;

impl Application {
    /// Listens on `address` in the network namespace of the calling thread.
    pub fn start(name: &str, address: &str) -> Self {
        let listener = TcpListener::bind(address).expect("an address of the test's own");
        let address = listener.local_addr().expect("it is bound");
        let over = Arc::new(AtomicBool::new(false));
        let open = Open::default();
        let ends = Arc::clone(&over);
        let connections = Arc::clone(&open);
        let name = name.to_owned();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if ends.load(Ordering::SeqCst) {
                    break;
                }
                let name = name.clone();
                let open = Arc::clone(&connections);
                // Ignore errors, which occur when a client disconnects.
                thread::spawn(move || drop(answer(&name, &stream, &open)));
            }
        });
        Self {
            address,
            over,
            open,
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.over.store(true, Ordering::SeqCst);
        for stream in self.open.lock().expect("nobody panics with it").values() {
            let _ = stream.shutdown(Shutdown::Both);
        }
        // Wake the accept loop so that it sees the shutdown flag.
        let _ = TcpStream::connect(self.address);
    }
}

fn answer(name: &str, mut stream: &TcpStream, open: &Open) -> io::Result<()> {
    let caller = stream.peer_addr()?;
    let known = stream.try_clone()?;
    let connections = || open.lock().expect("nobody panics with it");
    connections().insert(caller, known);
    let mut lines = BufReader::new(stream).lines();
    while let Some(Ok(word)) = lines.next() {
        let answer = if word.ends_with(" HTTP/1.1") {
            // Skip the headers. Test requests never have a body.
            let _ = lines
                .by_ref()
                .find(|line| line.as_ref().is_ok_and(String::is_empty));
            let length = name.len();
            format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{name}")
        } else {
            format!("{name} {word}\n")
        };
        if stream.write_all(answer.as_bytes()).is_err() {
            break;
        }
    }
    connections().remove(&caller);
    stream.shutdown(Shutdown::Both)
}

/// A client connection from an application to an upstream service.
pub struct Call(BufReader<TcpStream>);

impl Call {
    /// Connects to an upstream's local address. Success does not imply that the destination is reachable.
    pub fn open(address: &str) -> io::Result<Self> {
        let address = address.parse().map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, TIME_LIMIT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIME_LIMIT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends `word` and returns the name of the application that responds. Fails if the connection closes without a
    /// response.
    pub fn ask(&mut self, word: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{word}\n").as_bytes())?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let answer = line.strip_suffix(&format!(" {word}\n"));
        let answer = answer.map(str::to_owned);
        answer.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, format!("{line:?}")))
    }

    /// Sends an HTTP/1.1 request. Returns the name of the application that responds, and whether the connection can be
    /// reused.
    pub fn get(&mut self) -> io::Result<(String, bool)> {
        let request = b"GET /again HTTP/1.1\r\nhost: db\r\n\r\n";
        self.0.get_mut().write_all(request)?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, head));
            }
        }
        let head = head.to_ascii_lowercase();
        let field = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
        let length = field("content-length: ").and_then(|text| text.parse().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        self.0.read_exact(&mut body)?;
        if head.starts_with("http/1.1 200 ") {
            Ok((
                String::from_utf8_lossy(&body).into_owned(),
                field("connection: ") != Some("close"),
            ))
        } else {
            Err(io::Error::other(head))
        }
    }

    /// Waits until the peer closes the connection. Fails if any data arrives first.
    pub fn ended(&mut self) -> io::Result<()> {
        match self.0.fill_buf() {
            Ok([]) => Ok(()),
            Ok(more) => Err(io::Error::other(format!("{more:?} came"))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Opens a new connection to `address` and returns the name of the application that responds.
pub fn ask(address: &str) -> io::Result<String> {
    Call::open(address)?.ask("hello")
}

/// Builds the registration of a sidecar proxy for `service` that listens on `port`. `upstreams` are pairs of service
/// name and local bind address.
pub fn proxy(
    service: &str,
    port: u16,
    application: SocketAddr,
    upstreams: &[(&str, &str)],
) -> Value {
    let upstreams = upstreams.iter().map(|(name, bind)| {
        let bind: SocketAddr = bind.parse().expect("an address");
        json!({
            "DestinationName": name,
            "LocalBindAddress": bind.ip(), "LocalBindPort": bind.port()
        })
    });
    json!({
        "Name": format!("{service}-sidecar-proxy"), "Kind": "connect-proxy", "Port": port,
        "Proxy": {
            "DestinationServiceName": service, "DestinationServiceID": service,
            "LocalServiceAddress": application.ip(), "LocalServicePort": application.port(),
            "Upstreams": upstreams.collect::<Vec<_>>(),
        },
    })
}

/// Registers a service and its proxy, using a token scoped to that service. `agent` must use the operator's token.
#[track_caller]
pub fn register(agent: &Api, application: SocketAddr, proxy: &Value) {
    let name = proxy["Proxy"]["DestinationServiceName"].as_str().unwrap();
    // Keep the operator's token if the application is the agent's own API, because a service token may not register a
    // proxy for that port.
    let agent = if application.port() == 8500 {
        agent.clone()
    } else {
        agent.as_service(name)
    };
    agent.register(&json!({"Name": name, "Port": application.port()}));
    agent.register(proxy);
}

/// Registers a gateway, using a token scoped to that gateway. `agent` must use the operator's token.
#[track_caller]
pub fn register_gateway(agent: &Api, gateway: &Value) {
    let name = gateway["Name"].as_str().unwrap();
    // As documented in the guide, these gateways also need a `mesh` rule: routes and certificates do not belong to a
    // service, and any proxy may use any mesh gateway.
    let rules = match gateway["Kind"].as_str() {
        Some("api-gateway") => r#"mesh = "read""#,
        Some("mesh-gateway") if name != "mesh-gateway" => r#"mesh = "write""#,
        _ => "",
    };
    if rules.is_empty() || agent.token().is_empty() {
        return agent.as_service(name).register(gateway);
    }
    let token = json!({"ServiceIdentities": [{"ServiceName": name}], "Policies": [{"Name": acl::policy(agent, rules)}]});
    agent
        .with_token(&acl::create(agent, &token).secret)
        .register(gateway);
}

/// Creates or replaces the intention from `source` to `destination`. `action` is `allow` or `deny`.
pub fn intend(agent: &Api, source: &str, destination: &str, action: &str) {
    let path = format!("/v1/connect/intentions/exact?source={source}&destination={destination}");
    let printed = agent.put(&path, json!({"Action": action}).to_string());
    printed.expect("the agent answers").ok();
}

/// Returns the sum of the samples of a metric that have all of `labels`, each given as `name="value"`.
pub fn counted(agent: &Api, name: &str, labels: &[&str]) -> u64 {
    let text = agent.get("/v1/agent/metrics?format=prometheus");
    let text = text.expect("the agent answers").ok().text();
    let rows = text.lines().filter(|line| {
        let is_it = line.split(['{', ' ']).next() == Some(name);
        is_it && labels.iter().all(|label| line.contains(label))
    });
    let values = rows.map(|row| row.rsplit(' ').next().and_then(|n| n.parse::<f64>().ok()));
    values.map(|value| value.expect("a number") as u64).sum()
}

/// Returns the problems reported by an agent's proxies, each formatted as a reason ID followed by details.
pub fn problems(agent: &Api) -> Vec<String> {
    let proxies = agent.get("/v1/agent/connect/proxies");
    let proxies = proxies.expect("the agent answers").ok().json();
    let proxies = proxies.as_array().expect("a list").clone();
    let found = proxies.iter().flat_map(|proxy| {
        let problems = proxy["Problems"].as_array().expect("a list");
        problems.iter().map(|problem| {
            let word = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
            format!("{} {}", word("Reason"), word("Detail"))
        })
    });
    found.collect()
}

/// Registers the API of server 1 as the service `keys`, and `web` on agent 11 with `keys` as its upstream. Returns a
/// client for that upstream. The caller is responsible for creating intentions.
pub fn web_calls_keys(w: &World) -> Api {
    let application = format!("{}:8500", w.address(1)).parse().unwrap();
    let sidecar = proxy("keys", 21_000, application, &[]);
    register(&w.at(1), application, &sidecar);
    let upstream = format!("{}:9191", w.address(11));
    let unused = format!("{}:8080", w.address(11)).parse().unwrap();
    let sidecar = proxy("web", 21_001, unused, &[("keys", &upstream)]);
    register(&w.at(11), unused, &sidecar);
    Api::new(&upstream).with_token(w.token())
}
