//! TLS handshakes between proxies, using rustls's unbuffered API.
//!
//! After the handshake, a connection uses weft's record layer, or a [`DirectTlsStream`] for TLS 1.2 and for proxies
//! without tunnel support. The rustls configuration determines which certificates are trusted.

use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, BytesMut};
use rustls::client::UnbufferedClientConnection;
use rustls::server::{Acceptor, ClientHello, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus,
};
use rustls::{ClientConfig, CommonState, Error, ProtocolVersion, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::outside_stream::OutsideTlsStream;
use super::records::{RecordLayer, SEALED_BYTES, TrafficKeys};
use super::stream::DirectTlsStream;
use crate::wire::{ALPN, ALPN_PINNING_HTTP, TunnelVersion};

/// Size of a record's header, and maximum size of its body (RFC 8446, section 5.2).
const HEAD_BYTES: usize = 5;
const BODY_BYTES_MAX: usize = 16_384 + 256;
/// Maximum number of received but unprocessed bytes. The limit is needed because the peer is not yet authenticated.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(
    RECEIVED_BYTES_MAX <= SEALED_BYTES,
    "the record layer accepts what was received"
);

/// A connection between peers that have authenticated each other.
pub(crate) enum AuthenticatedStream<Io> {
    /// The peer supports tunnels.
    Tunnel(Box<RecordLayer<Io>>, TunnelVersion),
    /// The peer does not support tunnels.
    Plain(Box<DirectTlsStream<Io>>),
}

impl<Io> AuthenticatedStream<Io> {
    /// Returns `true` if the peer dedicates a connection to one client once it has carried a login.
    pub(crate) fn peer_pins_logins(&self) -> bool {
        match self {
            Self::Tunnel(_, version) => *version >= TunnelVersion::Pins,
            Self::Plain(stream) => stream.peer_pins_logins(),
        }
    }
}

/// Performs a handshake as the client.
///
/// # Errors
/// Returns an I/O error, which wraps a [`rustls::Error`] if the handshake itself failed.
pub(crate) async fn connect<Io: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    mut io: Io,
) -> io::Result<AuthenticatedStream<Io>> {
    let connection = UnbufferedClientConnection::new(config, name).map_err(invalid)?;
    let mut connection = RustlsConnection::Client(connection);
    let mut received = BytesMut::new();
    connection
        .complete_handshake(&mut io, &mut received)
        .await?;
    connection.into_stream(io, received)
}

/// Reads a ClientHello in preparation for [`accept`]. Returns the bytes read, and whether the client supports tunnels.
///
/// # Errors
/// Returns an I/O error. If the message is malformed, the error wraps a [`rustls::Error`] and an alert is sent to the
/// client.
pub(crate) async fn read_client_hello<Io: AsyncRead + AsyncWrite + Unpin>(
    io: &mut Io,
) -> io::Result<(BytesMut, bool)> {
    let mut received = BytesMut::new();
    let supports_tunnel = inspect_client_hello(io, &mut received, offers_tunnel).await?;
    Ok((received, supports_tunnel))
}

/// Returns `true` if the client supports tunnels.
pub(crate) fn offers_tunnel(hello: &ClientHello<'_>) -> bool {
    let mut offers = hello.alpn().into_iter().flatten();
    offers.any(|name| name == ALPN)
}

/// Returns `true` if the client supports login pinning on connections without a tunnel.
pub(crate) fn offers_pinning_http(hello: &ClientHello<'_>) -> bool {
    let mut offers = hello.alpn().into_iter().flatten();
    offers.any(|name| name == ALPN_PINNING_HTTP)
}

/// Reads a ClientHello and returns the result of calling `inspect` on it. `received` may already contain the start of
/// the message, and all bytes read are appended to it.
///
/// # Errors
/// See [`read_client_hello`].
pub(crate) async fn inspect_client_hello<Io: AsyncRead + AsyncWrite + Unpin, T>(
    io: &mut Io,
    received: &mut BytesMut,
    inspect: impl FnOnce(&ClientHello<'_>) -> T,
) -> io::Result<T> {
    let mut acceptor = Acceptor::default();
    let mut seen = 0;
    loop {
        if seen == received.len() {
            more(io, received).await?;
        }
        while seen < received.len() {
            seen += acceptor.read_tls(&mut &received[seen..])?;
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => return Ok(inspect(&accepted.client_hello())),
                Err((error, mut alert)) => {
                    let mut out = Vec::new();
                    alert.write_all(&mut out)?;
                    let _ = io.write_all(&out).await;
                    return Err(invalid(error));
                }
            }
        }
    }
}

/// Completes a handshake as the server, after [`read_client_hello`]. Also returns the client's certificate chain.
///
/// # Errors
/// See [`connect`].
pub(crate) async fn accept<Io: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ServerConfig>,
    mut io: Io,
    mut received: BytesMut,
) -> io::Result<(AuthenticatedStream<Io>, Vec<CertificateDer<'static>>)> {
    let connection = UnbufferedServerConnection::new(config).map_err(invalid)?;
    let mut connection = RustlsConnection::Server(connection);
    connection
        .complete_handshake(&mut io, &mut received)
        .await?;
    let chain = connection.common().peer_certificates().unwrap_or_default();
    let chain = chain.to_vec();
    Ok((connection.into_stream(io, received)?, chain))
}

/// Completes a handshake with a client outside the mesh, after [`inspect_client_hello`].
///
/// # Errors
/// See [`connect`].
pub(crate) async fn accept_public<Io: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ServerConfig>,
    mut io: Io,
    mut received: BytesMut,
) -> io::Result<(OutsideTlsStream<Io>, Option<CertificateDer<'static>>)> {
    let connection = UnbufferedServerConnection::new(config).map_err(invalid)?;
    let mut connection = RustlsConnection::Server(connection);
    connection
        .complete_handshake(&mut io, &mut received)
        .await?;
    let certificate = connection
        .common()
        .peer_certificates()
        .and_then(|chain| chain.first().cloned());
    if connection.common().protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        let stream = DirectTlsStream::new(io, connection, received);
        return Ok((OutsideTlsStream::Rustls(Box::new(stream)), certificate));
    }
    let records = connection.into_records(io, received)?;
    Ok((
        OutsideTlsStream::Records(Box::new(records), BytesMut::new()),
        certificate,
    ))
}

pub(super) fn invalid(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The rustls state of a client or server connection.
pub(super) enum RustlsConnection {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// Data to send once the handshake is complete.
#[derive(Clone, Copy)]
pub(super) enum PendingWrite<'a> {
    Nothing,
    Bytes(&'a [u8]),
    CloseNotify,
}

/// Next action for the caller of [`RustlsConnection::step`].
pub(super) enum HandshakeStep {
    /// Call `step` again.
    Again,
    /// Send [`TlsOutput::out`].
    Send,
    /// Read another record to continue the handshake.
    Read,
    /// The handshake is complete, and [`PendingWrite`] was encrypted.
    Written,
    /// The peer sent close_notify.
    Ended,
}

/// Output of [`RustlsConnection::step`].
#[derive(Default)]
pub(super) struct TlsOutput {
    /// Bytes to send.
    pub(super) out: BytesMut,
    /// Decrypted application data.
    pub(super) opened: BytesMut,
}

impl RustlsConnection {
    pub(super) fn common(&self) -> &CommonState {
        match self {
            Self::Client(connection) => connection,
            Self::Server(connection) => connection,
        }
    }

    async fn complete_handshake<Io: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        io: &mut Io,
        received: &mut BytesMut,
    ) -> io::Result<()> {
        let mut output = TlsOutput::default();
        // Pass one record at a time to rustls, because records after the handshake may belong to the tunnel's record
        // layer.
        let mut shown = 0;
        loop {
            let (done_with, step) =
                self.step(&mut received[..shown], PendingWrite::Nothing, &mut output);
            received.advance(done_with);
            shown -= done_with;
            match step {
                Ok(HandshakeStep::Again) => {}
                Ok(HandshakeStep::Send) => io.write_all_buf(&mut output.out).await?,
                Ok(HandshakeStep::Read) => {
                    while is_incomplete(&received[shown..]) {
                        more(io, received).await?;
                    }
                    shown += record(&received[shown..]);
                }
                Ok(HandshakeStep::Written) => return Ok(()),
                Ok(HandshakeStep::Ended) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) => {
                    // Try to send the alert. The peer may already have closed the connection.
                    let _ = self.step(&mut received[..shown], PendingWrite::Nothing, &mut output);
                    let _ = io.write_all_buf(&mut output.out).await;
                    return Err(invalid(error));
                }
            }
        }
    }

    /// Advances the connection with the received bytes. Returns how many of them were consumed.
    pub(super) fn step(
        &mut self,
        received: &mut [u8],
        pending_write: PendingWrite<'_>,
        output: &mut TlsOutput,
    ) -> (usize, Result<HandshakeStep, Error>) {
        match self {
            Self::Client(connection) => step(
                connection.process_tls_records(received),
                pending_write,
                output,
            ),
            Self::Server(connection) => step(
                connection.process_tls_records(received),
                pending_write,
                output,
            ),
        }
    }

    fn into_stream<Io>(self, io: Io, received: BytesMut) -> io::Result<AuthenticatedStream<Io>> {
        let common = self.common();
        let Some(version) = common.alpn_protocol().and_then(TunnelVersion::of) else {
            return Ok(AuthenticatedStream::Plain(Box::new(DirectTlsStream::new(
                io, self, received,
            ))));
        };
        if common.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err(invalid(Error::General("a tunnel needs TLS 1.3".to_owned())));
        }
        let records = self.into_records(io, received)?;
        Ok(AuthenticatedStream::Tunnel(Box::new(records), version))
    }

    /// Extracts the TLS 1.3 secrets from rustls and switches to weft's record layer.
    fn into_records<Io>(self, io: Io, received: BytesMut) -> io::Result<RecordLayer<Io>> {
        let (secrets, keys) = match self {
            Self::Client(connection) => {
                let extracted = connection.dangerous_into_kernel_connection();
                let (secrets, keys) = extracted.map_err(invalid)?;
                (secrets, TrafficKeys::Client(keys))
            }
            Self::Server(connection) => {
                let extracted = connection.dangerous_into_kernel_connection();
                let (secrets, keys) = extracted.map_err(invalid)?;
                (secrets, TrafficKeys::Server(keys))
            }
        };
        RecordLayer::new(io, &secrets, keys, received)
    }
}

fn step<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    pending_write: PendingWrite<'_>,
    output: &mut TlsOutput,
) -> (usize, Result<HandshakeStep, Error>) {
    let step = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut data) => {
            let encode = |into: &mut [u8]| match data.encode(into) {
                Err(EncodeError::InsufficientSize(needs)) => Err(Some(needs)),
                encoded => encoded.map_err(|_| None),
            };
            append(&mut output.out, encode).map(|()| HandshakeStep::Again)
        }
        ConnectionState::TransmitTlsData(data) => {
            data.done();
            Ok(HandshakeStep::Send)
        }
        ConnectionState::BlockedHandshake => Ok(HandshakeStep::Read),
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record() {
                output.opened.extend_from_slice(record?.payload);
            }
            Ok(HandshakeStep::Again)
        }
        ConnectionState::WriteTraffic(mut traffic) => {
            let seal = |into: &mut [u8]| {
                let sealed = match pending_write {
                    PendingWrite::Nothing => return Ok(0),
                    PendingWrite::Bytes(bytes) => traffic.encrypt(bytes, into),
                    PendingWrite::CloseNotify => traffic.queue_close_notify(into),
                };
                match sealed {
                    Err(EncryptError::InsufficientSize(needs)) => Err(Some(needs)),
                    sealed => sealed.map_err(|_| None),
                }
            };
            append(&mut output.out, seal).map(|()| HandshakeStep::Written)
        }
        ConnectionState::PeerClosed | ConnectionState::Closed => Ok(HandshakeStep::Ended),
        _ => Err(Error::General(
            "unknown state of the TLS connection".to_owned(),
        )),
    });
    (status.discard, step)
}

/// Appends the output of `write` to `out`. `write` is first called with an empty buffer to determine the required size.
fn append(
    out: &mut BytesMut,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, Option<InsufficientSizeError>>,
) -> Result<(), Error> {
    let from = out.len();
    let needs = match write(&mut []) {
        Ok(_) => return Ok(()),
        Err(Some(needs)) => needs.required_size,
        Err(None) => return Err(Error::EncryptError),
    };
    out.resize(from + needs, 0);
    let written = write(&mut out[from..]).map_err(|_| Error::EncryptError)?;
    out.truncate(from + written);
    Ok(())
}

/// Returns the length of the record at the start of `bytes`. For invalid data, returns the whole length so that rustls
/// reports the error.
fn record(bytes: &[u8]) -> usize {
    match *bytes {
        [20..=24, _, _, a, b, ..] => {
            let body = usize::from(u16::from_be_bytes([a, b]));
            match body {
                0..=BODY_BYTES_MAX => HEAD_BYTES + body,
                _ => bytes.len(),
            }
        }
        _ => bytes.len().max(HEAD_BYTES),
    }
}

/// Returns `true` if the first record in `bytes` is incomplete.
fn is_incomplete(bytes: &[u8]) -> bool {
    record(bytes) > bytes.len()
}

/// Reads more bytes. Enforces [`RECEIVED_BYTES_MAX`], because rustls's unbuffered API has no such limit.
async fn more<Io: AsyncRead + Unpin>(io: &mut Io, received: &mut BytesMut) -> io::Result<()> {
    let room = RECEIVED_BYTES_MAX.saturating_sub(received.len());
    if room == 0 {
        return Err(invalid(Error::General(
            "the handshake exceeds the maximum size".to_owned(),
        )));
    }
    match io.read_buf(&mut received.limit(room)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}
