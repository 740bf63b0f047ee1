//! The backend application of the mesh benchmarks, and the load generator that calls it.
//!
//! A raw TCP request is 128 bytes, of which the first eight contain the number of bytes to return. With HTTP, the
//! response has a body of 128 bytes. The load generator also measures the CPU time of the proxies in between, which
//! other modules start.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::http2;
use crate::metrics::{RowMetrics, percentile};
use crate::pacer::Pacer;
use crate::stopwatch::BenchStopwatch;
use crate::turns;

pub(super) const MESSAGE_BYTES: usize = 128;
const PIECE_BYTES: usize = 256 << 10;
const WARM_UP: Duration = Duration::from_millis(300);
const ANSWER_LIMIT: Duration = Duration::from_secs(15);
/// Maximum number of latency samples per benchmark.
const LATENCIES_MAX: usize = 1 << 20;
/// Number of connections that [`open_idle_connections`] opens concurrently. It is small enough to fit in a listener's
/// backlog.
const OPENED_AT_ONCE: usize = 50;

/// Protocol between callers and application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplicationProtocol {
    Bytes,
    Http,
    Http2,
    Grpc,
}

impl ApplicationProtocol {
    pub(super) const ALL: [Self; 4] = [Self::Bytes, Self::Http, Self::Http2, Self::Grpc];

    /// Returns the major HTTP version, or `None` for raw TCP.
    pub(super) fn http(self) -> Option<u8> {
        match self {
            Self::Bytes => None,
            Self::Http => Some(1),
            Self::Http2 | Self::Grpc => Some(2),
        }
    }
}

/// Name of the service, used as the HTTP host and as the TLS server name.
const HOST: &str = "db";
const PATH: &str = "/v1/orders/4711?lines=all";
const HTTP_FIELDS: &str = "host: db\r\nuser-agent: weft-bench\r\naccept: application/json\r\n";
const HTTP_END: &[u8] = b"\r\n\r\n";

/// An application that runs on a thread of its own until the process ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BenchApplication {
    pub(crate) address: SocketAddr,
    pub(super) protocol: ApplicationProtocol,
}

impl BenchApplication {
    /// Starts the application. Every byte of its responses is `mark`.
    pub(crate) fn start(mark: u8, protocol: ApplicationProtocol) -> Result<Self> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let serve = move || {
            LocalSet::new().block_on(&runtime, async move {
                let Ok(listener) = TcpListener::from_std(listener) else {
                    return;
                };
                let answer: Rc<[u8]> = vec![mark; PIECE_BYTES].into();
                while let Ok((stream, _)) = listener.accept().await {
                    // Ignore errors: the client may close the connection at any time.
                    let answer = answer.clone();
                    tokio::task::spawn_local(async move {
                        let answered = match protocol {
                            ApplicationProtocol::Bytes => answer_all(stream, answer).await,
                            ApplicationProtocol::Http => answer_http(stream, answer).await,
                            ApplicationProtocol::Http2 | ApplicationProtocol::Grpc => {
                                let is_grpc = protocol == ApplicationProtocol::Grpc;
                                let answered = http2::answer(stream, answer, is_grpc).await;
                                answered.map_err(std::io::Error::other)
                            }
                        };
                        answered.unwrap_or_default();
                    });
                }
            });
        };
        std::thread::Builder::new()
            .name("application".to_owned())
            .spawn(serve)?;
        Ok(Self { address, protocol })
    }
}

async fn answer_all(mut stream: TcpStream, answer: Rc<[u8]>) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut request = [0; MESSAGE_BYTES];
    loop {
        if stream.read_exact(&mut request).await.is_err() {
            return Ok(());
        }
        let mut left = u64::from_be_bytes(request[..8].try_into().unwrap_or_default());
        while left > 0 {
            let piece = left.min(PIECE_BYTES as u64);
            #[expect(clippy::cast_possible_truncation, reason = "no more than a piece")]
            stream.write_all(&answer[..piece as usize]).await?;
            left -= piece;
        }
    }
}

async fn answer_http(mut stream: TcpStream, answer: Rc<[u8]>) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let head = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {MESSAGE_BYTES}\r\n\r\n"
    );
    let whole = [head.as_bytes(), &answer[..MESSAGE_BYTES]].concat();
    let mut received = Vec::new();
    loop {
        while let Some(end) = end_of_head(&received) {
            received.drain(..end);
            stream.write_all(&whole).await?;
        }
        if stream.read_buf(&mut received).await? == 0 {
            return Ok(());
        }
    }
}

/// Returns the index of the first byte after the header block.
fn end_of_head(bytes: &[u8]) -> Option<usize> {
    let at = bytes
        .windows(HTTP_END.len())
        .position(|four| four == HTTP_END)?;
    Some(at + HTTP_END.len())
}

/// The address, protocol and request settings that a caller uses.
#[derive(Debug, Clone)]
pub(super) struct CallTarget {
    pub(super) address: SocketAddr,
    pub(super) protocol: ApplicationProtocol,
    /// TLS client configuration, or `None` for plaintext.
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// Request path for HTTP/1.1.
    pub(super) path: Arc<str>,
    /// Bearer token for HTTP/1.1 requests. If it is empty, no `authorization` header is sent.
    pub(super) token: Arc<str>,
}

impl CallTarget {
    /// Creates a plaintext target with the default path and no token.
    pub(super) fn new(address: SocketAddr, protocol: ApplicationProtocol) -> Self {
        Self {
            address,
            protocol,
            tls: None,
            path: PATH.into(),
            token: "".into(),
        }
    }
}

/// Traffic pattern of a mesh benchmark.
#[derive(Debug, Clone, Copy)]
pub(super) enum MeshLoad {
    /// Sequential requests on each connection.
    Long { connections: usize },
    /// Requests at a fixed total rate, regardless of response latency.
    Paced { connections: usize, per_second: u32 },
    /// A new connection for each request.
    Connect { callers: usize },
    /// One endless response, read as fast as it arrives.
    Bulk { connections: usize },
}

/// Counters and latencies shared by all callers.
#[derive(Default)]
struct MeshTally {
    measuring: Cell<bool>,
    over: Cell<bool>,
    /// Number of requests or, for [`MeshLoad::Bulk`], of bytes.
    done: Cell<u64>,
    failed: RefCell<Option<anyhow::Error>>,
    micros: RefCell<Vec<u32>>,
}

impl MeshTally {
    fn record(&self, amount: u64, took: Duration) {
        if !self.measuring.get() {
            return;
        }
        self.done.set(self.done.get() + amount);
        let mut micros = self.micros.borrow_mut();
        if micros.len() < LATENCIES_MAX {
            micros.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
    }
}

/// Sends load to `target` for `time`. The metrics are per request, or per GiB for [`MeshLoad::Bulk`].
///
/// # Errors
/// Fails if any request fails, because the cost of the remaining requests would be misleading.
pub(super) async fn run(
    load: MeshLoad,
    target: CallTarget,
    time: Duration,
    pids: &[u32],
) -> Result<RowMetrics> {
    let tally = Rc::new(MeshTally::default());
    let local = LocalSet::new();
    let (MeshLoad::Long { connections: count }
    | MeshLoad::Paced {
        connections: count, ..
    }
    | MeshLoad::Connect { callers: count }
    | MeshLoad::Bulk { connections: count }) = load;
    let mut callers = Vec::new();
    for number in 0..count {
        let tally = Rc::clone(&tally);
        let target = target.clone();
        callers.push(local.spawn_local(async move {
            if let Err(error) = call(load, number, &target, &tally).await {
                tally.failed.borrow_mut().get_or_insert(error);
            }
        }));
    }
    let measured = turns::measure(&local, WARM_UP, time, pids, &tally.measuring).await?;
    let used = measured.cpu;
    let took = measured.elapsed;
    tally.over.set(true);
    for caller in callers {
        local.run_until(caller).await?;
    }
    if let Some(error) = tally.failed.take() {
        return Err(error);
    }
    let done = tally.done.get();
    if done == 0 || used.is_zero() {
        bail!("{done} requests, for which the proxies used {used:?}");
    }
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let done = done as f64;
    let gib = done / f64::from(1 << 30);
    if matches!(load, MeshLoad::Bulk { .. }) {
        return Ok(RowMetrics::from([
            ("mib_per_s", gib * 1024.0 / took.as_secs_f64()),
            ("cpu_s_per_gib", used.as_secs_f64() / gib),
        ]));
    }
    let mut micros = tally.micros.take();
    Ok(RowMetrics::from([
        ("rate_per_s", done / took.as_secs_f64()),
        ("p50_us", percentile(&mut micros, 0.5)),
        ("p99_us", percentile(&mut micros, 0.99)),
        ("cpu_us_per_op", used.as_secs_f64() * 1e6 / done),
    ]))
}

async fn call(load: MeshLoad, number: usize, target: &CallTarget, tally: &MeshTally) -> Result<()> {
    if let MeshLoad::Connect { .. } = load {
        while !tally.over.get() {
            let clock = BenchStopwatch::start();
            let mut caller = BenchCaller::call(target).await?;
            caller.exchange().await?;
            tally.record(1, clock.elapsed());
        }
        return Ok(());
    }
    let mut caller = BenchCaller::call(target).await?;
    match load {
        MeshLoad::Bulk { .. } => {
            let stream = caller.request_bytes(u64::MAX).await?;
            let mut piece = vec![0; PIECE_BYTES];
            while !tally.over.get() {
                let read = stream.read(&mut piece);
                let read = tokio::time::timeout(ANSWER_LIMIT, read).await??;
                if read == 0 {
                    bail!("the connection ended");
                }
                tally.record(read as u64, Duration::ZERO);
            }
        }
        MeshLoad::Paced {
            connections,
            per_second,
        } => {
            #[expect(clippy::cast_possible_truncation, reason = "a few connections")]
            let each = Duration::from_secs(1) * connections as u32 / per_second;
            #[expect(clippy::cast_possible_truncation, reason = "a few connections")]
            let first = each * number as u32 / connections as u32;
            let mut pacer = Pacer::start(first, each)?;
            while !tally.over.get() {
                // Measure from the scheduled time, so that the latency includes any wait for the previous request.
                let due = pacer.tick().await?;
                caller.exchange().await?;
                tally.record(1, pacer.since(due));
            }
        }
        _ => {
            while !tally.over.get() {
                let clock = BenchStopwatch::start();
                caller.exchange().await?;
                tally.record(1, clock.elapsed());
            }
        }
    }
    Ok(())
}

/// A connection to the application.
#[derive(Debug)]
pub(super) struct BenchCaller {
    line: CallerConnection,
    received: Vec<u8>,
    /// The encoded HTTP/1.1 request.
    request: Vec<u8>,
}

/// A connection with or without TLS.
pub(super) trait CallerStream:
    AsyncRead + AsyncWrite + Unpin + Send + std::fmt::Debug
{
}

impl<Io: AsyncRead + AsyncWrite + Unpin + Send + std::fmt::Debug> CallerStream for Io {}

#[derive(Debug)]
enum CallerConnection {
    Bytes(TcpStream),
    Http(Box<dyn CallerStream>),
    Two(http2::Http2Caller),
}

impl BenchCaller {
    pub(super) async fn open(target: SocketAddr, protocol: ApplicationProtocol) -> Result<Self> {
        Self::call(&CallTarget::new(target, protocol)).await
    }

    pub(super) async fn call(target: &CallTarget) -> Result<Self> {
        let protocol = target.protocol;
        let stream = TcpStream::connect(target.address)
            .await
            .context("connect")?;
        stream.set_nodelay(true)?;
        let line = match protocol {
            ApplicationProtocol::Bytes => CallerConnection::Bytes(stream),
            _ => {
                let stream: Box<dyn CallerStream> = match &target.tls {
                    None => Box::new(stream),
                    Some(config) => {
                        let connector = TlsConnector::from(config.clone());
                        let name = ServerName::try_from(HOST)?;
                        let connected = connector.connect(name, stream).await;
                        Box::new(connected.context("TLS handshake")?)
                    }
                };
                match protocol.http() {
                    Some(2) => {
                        let is_grpc = protocol == ApplicationProtocol::Grpc;
                        let is_secure = target.tls.is_some();
                        let caller = http2::Http2Caller::over(stream, is_grpc, is_secure);
                        CallerConnection::Two(caller.await?)
                    }
                    _ => CallerConnection::Http(stream),
                }
            }
        };
        let path = &target.path;
        let authorization = match &*target.token {
            "" => String::new(),
            token => format!("authorization: Bearer {token}\r\n"),
        };
        Ok(Self {
            line,
            received: Vec::new(),
            request: format!("GET {path} HTTP/1.1\r\n{HTTP_FIELDS}{authorization}\r\n").into(),
        })
    }

    /// Requests this many bytes. The caller reads them from the returned stream.
    async fn request_bytes(&mut self, bytes: u64) -> Result<&mut TcpStream> {
        let CallerConnection::Bytes(stream) = &mut self.line else {
            bail!("only the plain protocol can request a number of bytes");
        };
        let mut request = [0; MESSAGE_BYTES];
        request[..8].copy_from_slice(&bytes.to_be_bytes());
        stream.write_all(&request).await.context("ask")?;
        Ok(stream)
    }

    /// Sends one request and reads the whole response. Returns the marker byte that identifies the responding
    /// application.
    pub(super) async fn exchange(&mut self) -> Result<u8> {
        let exchanging = async {
            match &mut self.line {
                CallerConnection::Http(stream) => {
                    exchange_http(stream, &self.request, &mut self.received).await
                }
                CallerConnection::Two(caller) => caller.exchange().await,
                CallerConnection::Bytes(_) => {
                    let stream = self.request_bytes(MESSAGE_BYTES as u64).await?;
                    let mut answer = [0; MESSAGE_BYTES];
                    stream.read_exact(&mut answer).await.context("an answer")?;
                    Ok(answer[0])
                }
            }
        };
        let exchanged = tokio::time::timeout(ANSWER_LIMIT, exchanging).await;
        exchanged.context("no answer")?
    }
}

async fn exchange_http(
    stream: &mut Box<dyn CallerStream>,
    request: &[u8],
    received: &mut Vec<u8>,
) -> Result<u8> {
    stream.write_all(request).await.context("ask")?;
    stream.flush().await?;
    received.clear();
    loop {
        if stream.read_buf(received).await? == 0 {
            bail!("the connection ended");
        }
        let Some(body) = end_of_head(received) else {
            continue;
        };
        // Check the status first, because an error response may never reach the expected length.
        if !received.starts_with(b"HTTP/1.1 200") {
            bail!("{}", String::from_utf8_lossy(&received[..body]));
        }
        if received.len() >= body + MESSAGE_BYTES {
            return Ok(received[body]);
        }
    }
}

/// Opens this many connections and sends one request over each of them.
pub(super) async fn open_idle_connections(
    target: SocketAddr,
    count: usize,
) -> Result<Vec<BenchCaller>> {
    let mut held = Vec::with_capacity(count);
    while held.len() < count {
        let mut opening = tokio::task::JoinSet::new();
        for _ in 0..OPENED_AT_ONCE.min(count - held.len()) {
            opening.spawn(async move {
                let mut caller = BenchCaller::open(target, ApplicationProtocol::Bytes).await?;
                caller.exchange().await?;
                anyhow::Ok(caller)
            });
        }
        while let Some(opened) = opening.join_next().await {
            held.push(opened??);
        }
    }
    Ok(held)
}
