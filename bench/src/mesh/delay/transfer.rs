//! An HTTP/1.1 and HTTP/2 client and server for endless downloads, endless uploads and small requests.
//!
//! The HTTP/2 windows are large enough that they never limit a transfer. The defaults of common servers would slow down
//! the direct connection, and make every proxy look better in comparison.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const WINDOW_BYTES: u32 = 64 << 20;
/// A content length that no transfer reaches.
const ENDLESS_BYTES: u64 = 1 << 40;
static BLOCK: [u8; 256 << 10] = [0; 256 << 10];

/// Total number of body bytes received by the clients and the servers.
pub(super) type ReceivedBytes = Arc<AtomicUsize>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferProtocol {
    Http1,
    Http2,
}

impl TransferProtocol {
    pub(super) const ALL: [Self; 2] = [Self::Http1, Self::Http2];

    /// Returns the port of the server for this protocol.
    pub(super) const fn port(self) -> u16 {
        9_001 + self as u16
    }
}

/// A client connection. Transfers run until they fail, and dropping the client closes the connection.
pub(super) enum TransferClient {
    Http1(BufReader<TcpStream>),
    Http2 {
        requests: SendRequest<Bytes>,
        _connection: JoinSet<Result<(), h2::Error>>,
    },
}

impl TransferClient {
    pub(super) async fn connect(address: SocketAddr, protocol: TransferProtocol) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        if protocol == TransferProtocol::Http1 {
            return Ok(Self::Http1(BufReader::with_capacity(BLOCK.len(), stream)));
        }
        let (requests, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream)
            .await?;
        Ok(Self::Http2 {
            requests,
            _connection: JoinSet::from_iter([connection]),
        })
    }

    pub(super) async fn small_request(&mut self) -> Result<()> {
        match self {
            Self::Http1(stream) => get_http1(stream, "/small").await,
            Self::Http2 { requests, .. } => get_http2(requests, "/small").await.map(drop),
        }
    }

    pub(super) async fn download(&mut self, received: &ReceivedBytes) -> Result<()> {
        match self {
            Self::Http1(stream) => {
                get_http1(stream, "/download").await?;
                receive_http1(stream, received).await
            }
            Self::Http2 { requests, .. } => {
                receive_http2(get_http2(requests, "/download").await?, received).await
            }
        }
    }

    pub(super) async fn upload(&mut self) -> Result<()> {
        match self {
            Self::Http1(stream) => send_http1(stream, "PUT /upload HTTP/1.1\r\nhost: far").await,
            Self::Http2 { requests, .. } => {
                let request = Request::put("http://far/upload").body(())?;
                let (_response, body) = requests
                    .clone()
                    .ready()
                    .await?
                    .send_request(request, false)?;
                send_http2(body).await
            }
        }
    }
}

/// Serves connections until the future is dropped. Connection errors are ignored, because clients end every transfer by
/// disconnecting.
pub(super) async fn serve(
    listener: TcpListener,
    protocol: TransferProtocol,
    received: ReceivedBytes,
) -> Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        match protocol {
            TransferProtocol::Http1 => connections.spawn(serve_http1(stream, received.clone())),
            TransferProtocol::Http2 => connections.spawn(serve_http2(stream, received.clone())),
        };
    }
}

async fn serve_http1(stream: TcpStream, received: ReceivedBytes) -> Result<()> {
    const EMPTY: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
    let mut stream = BufReader::with_capacity(BLOCK.len(), stream);
    loop {
        match read_head(&mut stream).await?.split(' ').nth(1) {
            Some("/download") => send_http1(&mut stream, "HTTP/1.1 200 OK").await?,
            Some("/upload") => receive_http1(&mut stream, &received).await?,
            _ => stream.write_all(EMPTY).await?,
        }
    }
}

async fn get_http1(stream: &mut BufReader<TcpStream>, path: &str) -> Result<()> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: far\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let head = read_head(stream).await?;
    ensure!(head.starts_with("HTTP/1.1 200"), "{head}");
    Ok(())
}

async fn read_head(stream: &mut BufReader<TcpStream>) -> Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "connection closed");
    }
    Ok(head)
}

async fn send_http1(stream: &mut BufReader<TcpStream>, first_lines: &str) -> Result<()> {
    let head = format!("{first_lines}\r\ncontent-length: {ENDLESS_BYTES}\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    loop {
        stream.write_all(&BLOCK).await?;
    }
}

async fn receive_http1(stream: &mut BufReader<TcpStream>, received: &ReceivedBytes) -> Result<()> {
    loop {
        let length = stream.fill_buf().await?.len();
        ensure!(length > 0, "connection closed");
        stream.consume(length);
        received.fetch_add(length, Ordering::Relaxed);
    }
}

async fn serve_http2(stream: TcpStream, received: ReceivedBytes) -> Result<()> {
    let mut connection = h2::server::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await?;
    while let Some((request, response)) = connection.accept().await.transpose()? {
        tokio::spawn(respond_http2(request, response, received.clone()));
    }
    Ok(())
}

async fn respond_http2(
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    received: ReceivedBytes,
) -> Result<()> {
    match request.uri().path() {
        "/download" => send_http2(response.send_response(Response::new(()), false)?).await,
        "/upload" => receive_http2(request.into_body(), &received).await,
        _ => Ok(response.send_response(Response::new(()), true).map(drop)?),
    }
}

async fn get_http2(requests: &SendRequest<Bytes>, path: &str) -> Result<RecvStream> {
    let request = Request::get(format!("http://far{path}")).body(())?;
    let (response, _) = requests
        .clone()
        .ready()
        .await?
        .send_request(request, true)?;
    let response = response.await?;
    ensure!(response.status() == 200, "{response:?}");
    Ok(response.into_body())
}

async fn send_http2(mut body: SendStream<Bytes>) -> Result<()> {
    loop {
        body.reserve_capacity(BLOCK.len());
        let capacity = poll_fn(|context| body.poll_capacity(context)).await;
        let length = capacity.context("stream closed")??.min(BLOCK.len());
        body.send_data(Bytes::from_static(&BLOCK[..length]), false)?;
    }
}

async fn receive_http2(mut body: RecvStream, received: &ReceivedBytes) -> Result<()> {
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        received.fetch_add(data.len(), Ordering::Relaxed);
    }
    bail!("stream closed")
}
