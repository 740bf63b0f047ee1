//! Test environment that serves an agent's HTTP API on loopback, backed by an in-process catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_catalog::acl::AclDefaults;
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::ids::UnixMillis;

use super::tokens::{TestAuditLog, TestTokens};
use crate::test_doubles::{TestBackend, TestCluster, TestObserver, deps};
use crate::{HttpApiConfig, HttpServer, HttpStartError, ListenAddress};

/// A clock whose wall time does not advance.
#[derive(Debug)]
struct FixedWallClock(UnixMillis, SystemClock);

impl Clock for FixedWallClock {
    fn monotonic(&self) -> Duration {
        self.1.monotonic()
    }

    fn wall(&self) -> UnixMillis {
        self.0
    }
}

/// The API and its dependencies.
pub(crate) struct World {
    pub(crate) backend: Arc<TestBackend>,
    pub(crate) cluster: Arc<TestCluster>,
    pub(super) tokens: Arc<TestTokens>,
    pub(crate) access: AccessControl,
    pub(super) audit: Arc<TestAuditLog>,
    pub(crate) observer: Arc<TestObserver>,
    pub(crate) address: SocketAddr,
    shutdown: CancellationToken,
    server: HttpServer,
}

impl World {
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts the API with changed settings.
    pub(crate) async fn with(change: impl FnOnce(&mut HttpApiConfig)) -> Self {
        let mut config = loopback();
        change(&mut config);
        Self::try_with(config).await.unwrap()
    }

    /// Starts the API with ACLs enabled and `rules` granted to the anonymous token. Everything else is denied.
    pub(crate) async fn with_rules(rules: &str) -> Self {
        let world = Self::with_acls(AclDefaults {
            allow: false,
            key_list_policy: false,
        });
        let world = world.await;
        world.tokens.grant("", rules);
        world
    }

    /// Starts the API with ACLs and an audit log. The anonymous token has no rules.
    pub(crate) async fn with_acls(defaults: AclDefaults) -> Self {
        let world = Self::open(loopback(), Some(defaults), None).await.unwrap();
        world.tokens.grant("", "");
        world
    }

    /// Starts the API with a wall clock that stands at `wall_millis`. ACLs are disabled if `acls` is `None`.
    pub(crate) async fn at(wall_millis: u64, acls: Option<AclDefaults>) -> Self {
        let clock = FixedWallClock(UnixMillis(wall_millis), SystemClock::new());
        Self::open(loopback(), acls, Some(clock)).await.unwrap()
    }

    pub(crate) async fn try_with(config: HttpApiConfig) -> Result<Self, HttpStartError> {
        Self::open(config, None, None).await
    }

    /// Starts the API. ACLs are disabled if `acls` is `None`.
    async fn open(
        config: HttpApiConfig,
        acls: Option<AclDefaults>,
        clock: Option<FixedWallClock>,
    ) -> Result<Self, HttpStartError> {
        let backend = Arc::new(TestBackend::new());
        let cluster = Arc::new(TestCluster::default());
        let tokens = Arc::<TestTokens>::default();
        let audit = Arc::<TestAuditLog>::default();
        let observer = Arc::<TestObserver>::default();
        let mut deps = deps(&backend, &cluster);
        deps.observer = Some(observer.clone());
        if let Some(clock) = clock {
            deps.clock = Arc::new(clock);
        }
        if let Some(defaults) = acls {
            deps.access = tokens.access(defaults, deps.clock.clone());
            deps.audit = Some(audit.clone());
        }
        let access = deps.access.clone();
        let shutdown = CancellationToken::new();
        let server = HttpServer::start(config, deps, shutdown.clone()).await?;
        let address = server
            .addresses()
            .first()
            .copied()
            .unwrap_or(([127, 0, 0, 1], 0).into());
        Ok(Self {
            backend,
            cluster,
            tokens,
            access,
            audit,
            observer,
            address,
            shutdown,
            server,
        })
    }

    /// Sends one request on a new connection. `request` is a method and path such as `PUT /v1/kv/a`, and `headers`
    /// contains additional header lines.
    pub(crate) async fn send(&self, request: &str, body: &[u8], headers: &str) -> Answer {
        let stream = TcpStream::connect(self.address).await.unwrap();
        exchange(stream, request, body, headers).await
    }

    /// Sends a request with a token.
    pub(crate) async fn ask_as(&self, token: &str, request: &str, body: &str) -> Answer {
        let headers = format!("X-Consul-Token: {token}\r\n");
        self.send(request, body.as_bytes(), &headers).await
    }

    pub(crate) async fn ask(&self, request: &str, body: &str) -> Answer {
        self.send(request, body.as_bytes(), "").await
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.ask(&format!("GET {path}"), "").await
    }

    /// Sends each request and asserts the response. Each case is `(request, body, expected status, expected body)`.
    pub(crate) async fn check(&self, cases: &[(&str, &str, u16, &str)]) {
        for (request, body, status, expected) in cases {
            let answer = self.ask(request, body).await;
            assert_eq!(
                (answer.status, answer.text().as_str()),
                (*status, *expected),
                "{request} {body}"
            );
        }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        self.server.stopped().await;
    }
}

/// Returns a configuration that listens on a free loopback port.
fn loopback() -> HttpApiConfig {
    HttpApiConfig {
        addresses: vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())],
        ..Default::default()
    }
}

/// Sends a request and reads until the server closes the connection.
pub(crate) async fn exchange(
    mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    request: &str,
    body: &[u8],
    headers: &str,
) -> Answer {
    let mut bytes = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: \
         {}\r\n{headers}\r\n",
        body.len()
    )
    .into_bytes();
    bytes.extend_from_slice(body);
    // Ignore write errors, because the server may reject an upload before the whole body has been sent.
    let _ = stream.write_all(&bytes).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    Answer::parse(&answer)
}

/// A parsed response that preserves the case of header names.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    fn parse(bytes: &[u8]) -> Self {
        let end = bytes
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .expect("an answer has a head");
        let head = std::str::from_utf8(&bytes[..end]).unwrap();
        let mut lines = head.split("\r\n");
        let status = lines
            .next()
            .unwrap()
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let pairs = lines.map(|line| line.split_once(": ").unwrap());
        let headers: BTreeMap<_, _> = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut body = bytes[end + 4..].to_vec();
        if headers.contains_key("Transfer-Encoding") {
            body = unchunk(&body);
        }
        Self {
            status,
            headers,
            body,
        }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map(String::as_str)
            .unwrap_or_default()
    }

    pub(crate) fn index(&self) -> u64 {
        self.header("X-Consul-Index").parse().unwrap()
    }

    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.headers.keys().map(String::as_str).collect()
    }
}

fn unchunk(mut bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    loop {
        let end = bytes
            .windows(2)
            .position(|window| window == b"\r\n")
            .unwrap();
        let size = usize::from_str_radix(std::str::from_utf8(&bytes[..end]).unwrap(), 16).unwrap();
        if size == 0 {
            return out;
        }
        out.extend_from_slice(&bytes[end + 2..end + 2 + size]);
        bytes = &bytes[end + 2 + size + 2..];
    }
}
