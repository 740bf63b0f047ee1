//! TLS 1.3 record layer for established connections. Records are encrypted and decrypted directly from one buffer into
//! another, which avoids the copies that rustls would make (ADR 26).
//!
//! Holds the keys for both directions, partially received records, and unsent ciphertext. rustls performs the
//! [`handshake`](super::handshake), and derives keys through its kernel TLS interface.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{AlertDescription, ConnectionTrafficSecrets, ExtractedSecrets, SupportedCipherSuite};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::record_cipher::{CipherFailure, RecordCipher, TAG_BYTES};
use crate::scratch::BATCH_RECORDS;
use crate::wire::RECORD_BYTES;

/// Minimum size of a read buffer: a full record with its content type (RFC 8446, section 5.2).
pub(crate) const READ_BYTES_MIN: usize = RECORD_BYTES + 1;
/// Size of a record's header.
const HEAD_BYTES: usize = 5;
/// Size of an encrypted record with the maximum payload.
const SEALED_RECORD_BYTES: usize = HEAD_BYTES + READ_BYTES_MIN + TAG_BYTES;
/// Buffer size for a batch of encrypted records plus a preceding KeyUpdate message.
pub(super) const SEALED_BYTES: usize = BATCH_RECORDS * SEALED_RECORD_BYTES + 64;

/// Maximum number of consecutive records without application data. An empty record costs as much CPU time as a full
/// record.
const EMPTY_RECORDS_MAX: u8 = 32;

/// `ContentType` values (RFC 8446, section 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
/// `HandshakeType` values (RFC 8446, section 4).
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;

thread_local! {
    static SEALED: RefCell<Box<[u8]>> = RefCell::new(vec![0; SEALED_BYTES].into_boxed_slice());
}

/// Runs `use_it` with the thread's ciphertext buffer, which has unspecified contents. Calls must not be nested, but may
/// be made inside [`scratch::with`](crate::scratch::with).
fn with_sealed<R>(use_it: impl FnOnce(&mut [u8]) -> R) -> R {
    SEALED.with_borrow_mut(|sealed| use_it(sealed))
}

/// Key schedule that derives the next traffic keys for key updates.
pub(super) enum TrafficKeys {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

impl TrafficKeys {
    fn next(&mut self, way: fn(&mut Self) -> NextSecret) -> Result<DirectionKey, FatalAlert> {
        let (sequence, secrets) = way(self).map_err(|_| FatalAlert::INTERNAL)?;
        DirectionKey::new(sequence, &secrets)
    }

    fn next_in(&mut self) -> NextSecret {
        match self {
            Self::Client(keys) => keys.update_rx_secret(),
            Self::Server(keys) => keys.update_rx_secret(),
        }
    }

    fn next_out(&mut self) -> NextSecret {
        match self {
            Self::Client(keys) => keys.update_tx_secret(),
            Self::Server(keys) => keys.update_tx_secret(),
        }
    }

    /// Returns the maximum number of records that one key may encrypt.
    fn limit(&self) -> u64 {
        let suite = match self {
            Self::Client(keys) => keys.negotiated_cipher_suite(),
            Self::Server(keys) => keys.negotiated_cipher_suite(),
        };
        match suite {
            SupportedCipherSuite::Tls13(suite) => suite.common.confidentiality_limit,
            SupportedCipherSuite::Tls12(_) => 0,
        }
    }
}

type NextSecret = Result<(u64, ConnectionTrafficSecrets), rustls::Error>;

/// A fatal connection error, represented by the alert to send to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FatalAlert(AlertDescription);

impl FatalAlert {
    const INTERNAL: Self = Self(AlertDescription::InternalError);
    const UNEXPECTED: Self = Self(AlertDescription::UnexpectedMessage);
    const MALFORMED: Self = Self(AlertDescription::DecodeError);
}

impl From<FatalAlert> for io::Error {
    fn from(broken: FatalAlert) -> Self {
        Self::new(io::ErrorKind::InvalidData, format!("TLS: {:?}", broken.0))
    }
}

/// The key and record sequence number for one direction.
struct DirectionKey {
    cipher: RecordCipher,
    iv: [u8; 12],
    sequence: u64,
}

impl DirectionKey {
    fn new(sequence: u64, secrets: &ConnectionTrafficSecrets) -> Result<Self, FatalAlert> {
        let (cipher, iv) =
            RecordCipher::new(secrets).map_err(|CipherFailure| FatalAlert::INTERNAL)?;
        Ok(Self {
            cipher,
            iv,
            sequence,
        })
    }

    /// Returns the next nonce. Nonces are unique because the sequence number only increases (RFC 8446, section 5.3).
    fn nonce(&mut self) -> [u8; 12] {
        let mut nonce = self.iv;
        for (byte, count) in nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()) {
            *byte ^= count;
        }
        self.sequence += 1;
        nonce
    }

    /// Writes one record with `bytes` to the start of `into`, and returns its length.
    fn seal(&mut self, kind: u8, bytes: &[u8], into: &mut [u8]) -> Result<usize, FatalAlert> {
        let inside = bytes.len() + 1 + TAG_BYTES;
        let (head, body) = into.split_at_mut(HEAD_BYTES);
        head[..3].copy_from_slice(&[APPLICATION_DATA, 3, 3]);
        head[3..].copy_from_slice(&(inside as u16).to_be_bytes());
        let nonce = self.nonce();
        self.cipher
            .seal(nonce, head, bytes, kind, &mut body[..inside])
            .map_err(|CipherFailure| FatalAlert::INTERNAL)?;
        Ok(HEAD_BYTES + inside)
    }

    /// Decrypts a record. `into` must have the same length as the plaintext.
    fn open(&mut self, head: &[u8], body: &[u8], into: &mut [u8]) -> Result<(), FatalAlert> {
        let nonce = self.nonce();
        self.cipher
            .open(nonce, head, body, into)
            .map_err(|CipherFailure| FatalAlert(AlertDescription::BadRecordMac))
    }
}

/// An established TLS 1.3 connection.
pub(crate) struct RecordLayer<Io> {
    io: Io,
    keys: TrafficKeys,
    reading: DirectionKey,
    writing: DirectionKey,
    /// Number of records after which the sending key is replaced.
    records_per_key: u64,
    /// Bytes received but not yet decrypted.
    held: BytesMut,
    /// Ciphertext not yet written to the socket.
    unsent: BytesMut,
    /// Number of consecutive records without application data.
    empty_records: u8,
    /// True if the peer has requested an update of the sending key.
    key_update_requested: bool,
    /// True once the peer has sent `close_notify` or a fatal alert.
    has_ended: bool,
    /// Alert to send on shutdown. `None` if no alert is needed or it was already sent.
    closing_alert: Option<FatalAlert>,
}

impl<Io> RecordLayer<Io> {
    /// Creates the record layer. `held` contains any bytes already received after the handshake.
    pub(super) fn new(
        io: Io,
        secrets: &ExtractedSecrets,
        keys: TrafficKeys,
        held: BytesMut,
    ) -> io::Result<Self> {
        let read = &secrets.rx;
        let write = &secrets.tx;
        Ok(Self {
            io,
            reading: DirectionKey::new(read.0, &read.1)?,
            writing: DirectionKey::new(write.0, &write.1)?,
            // Replace keys well before the limit.
            records_per_key: keys.limit() / 2,
            keys,
            held,
            unsent: BytesMut::new(),
            empty_records: 0,
            key_update_requested: false,
            has_ended: false,
            closing_alert: Some(FatalAlert(AlertDescription::CloseNotify)),
        })
    }

    /// Returns the underlying connection.
    pub(crate) const fn io(&self) -> &Io {
        &self.io
    }

    /// Decrypts complete records from `raw` until `into` is full. Returns the number of bytes consumed from `raw`.
    fn open(&mut self, raw: &[u8], into: &mut ReadBuf<'_>) -> Result<usize, FatalAlert> {
        let mut used = 0;
        while !self.has_ended
            && let Some((head, rest)) = raw[used..].split_at_checked(HEAD_BYTES)
        {
            let length = usize::from(u16::from_be_bytes([head[3], head[4]]));
            if head[0] != APPLICATION_DATA {
                return Err(FatalAlert::UNEXPECTED);
            }
            if length <= TAG_BYTES || length > READ_BYTES_MIN + TAG_BYTES {
                return Err(FatalAlert(AlertDescription::RecordOverflow));
            }
            let inside = length - TAG_BYTES;
            let Some(body) = rest.get(..length) else {
                break;
            };
            if into.remaining() < inside {
                break;
            }
            let opened = into.initialize_unfilled_to(inside);
            self.reading.open(head, body, opened)?;
            used += HEAD_BYTES + length;
            // The content type is the last byte that is not zero; zeros are padding.
            let last = opened.iter().rposition(|byte| *byte != 0);
            let last = last.ok_or(FatalAlert::UNEXPECTED)?;
            self.empty_records = match (opened[last], last) {
                (APPLICATION_DATA, 1..) => 0,
                _ if self.empty_records == EMPTY_RECORDS_MAX => return Err(FatalAlert::UNEXPECTED),
                _ => self.empty_records + 1,
            };
            match opened[last] {
                APPLICATION_DATA => into.advance(last),
                ALERT => self.alert(&opened[..last])?,
                HANDSHAKE => self.handshake(&opened[..last])?,
                _ => return Err(FatalAlert::UNEXPECTED),
            }
        }
        Ok(used)
    }

    fn alert(&mut self, content: &[u8]) -> Result<(), FatalAlert> {
        let [_, what] = *content else {
            return Err(FatalAlert::MALFORMED);
        };
        let what = AlertDescription::from(what);
        if what == AlertDescription::UserCanceled {
            // Ignore `user_canceled`, which Java sends before `close_notify` (RFC 8446, section 6.1).
            return Ok(());
        }
        self.has_ended = true;
        match what {
            AlertDescription::CloseNotify => Ok(()),
            what => {
                // After an error alert the peer ignores further messages.
                self.closing_alert = None;
                Err(FatalAlert(what))
            }
        }
    }

    /// Handles post-handshake messages (RFC 8446, section 4.6). Fragmented messages are rejected, because no valid
    /// message here needs fragmentation.
    fn handshake(&mut self, mut content: &[u8]) -> Result<(), FatalAlert> {
        while let Some((&[kind, a, b, c], rest)) = content.split_first_chunk() {
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            let (message, rest) = rest.split_at_checked(length).ok_or(FatalAlert::MALFORMED)?;
            match (kind, message, &mut self.keys) {
                // The following records use the next key.
                (KEY_UPDATE, [update_requested @ (0 | 1)], keys) if rest.is_empty() => {
                    self.reading = keys.next(TrafficKeys::next_in)?;
                    self.key_update_requested |= *update_requested == 1;
                }
                (NEW_SESSION_TICKET, ticket, TrafficKeys::Client(keys)) => {
                    let kept = keys.handle_new_session_ticket(ticket);
                    kept.map_err(|_| FatalAlert::MALFORMED)?;
                }
                _ => return Err(FatalAlert::UNEXPECTED),
            }
            content = rest;
        }
        match content {
            [] => Ok(()),
            _ => Err(FatalAlert::MALFORMED),
        }
    }

    /// Writes a KeyUpdate message if one is due, and returns its length.
    fn renew_keys(&mut self, into: &mut [u8]) -> Result<usize, FatalAlert> {
        if !self.key_update_requested && self.writing.sequence < self.records_per_key {
            return Ok(0);
        }
        // Do not request a key update from the peer, which rotates its key on its own schedule.
        let message = [KEY_UPDATE, 0, 0, 1, 0];
        let length = self.writing.seal(HANDSHAKE, &message, into)?;
        self.writing = self.keys.next(TrafficKeys::next_out)?;
        self.key_update_requested = false;
        Ok(length)
    }
}

impl<Io: AsyncWrite + Unpin> RecordLayer<Io> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, &self.unsent))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.advance(count);
        }
        self.unsent = BytesMut::new();
        Poll::Ready(Ok(()))
    }

    /// Writes as much as the socket accepts, and keeps the rest in `unsent`.
    fn send_now(&mut self, cx: &mut Context<'_>, sealed: &[u8]) -> io::Result<()> {
        let sent = match Pin::new(&mut self.io).poll_write(cx, sealed) {
            Poll::Ready(sent) => sent?,
            Poll::Pending => 0,
        };
        self.unsent.extend_from_slice(&sealed[sent..]);
        Ok(())
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for RecordLayer<Io> {
    /// Reads as many complete records as are available and fit. `into` must have room for [`READ_BYTES_MIN`] bytes.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if into.remaining() < READ_BYTES_MIN {
            return Poll::Ready(Err(io::ErrorKind::InvalidInput.into()));
        }
        let before = into.filled().len();
        // Read only as much as fits into the caller's buffer. Any excess would have to be copied to `held` and back.
        let most = (into.remaining() - 1) / RECORD_BYTES * SEALED_RECORD_BYTES;
        with_sealed(|raw| {
            let most = most.min(raw.len());
            let mut from = 0;
            let mut to = this.held.len();
            raw[..to].copy_from_slice(&this.held);
            this.held.clear();
            let outcome = loop {
                match this.open(&raw[from..to], into) {
                    Ok(used) => from += used,
                    Err(broken) => {
                        this.closing_alert = this.closing_alert.and(Some(broken));
                        break Poll::Ready(Err(broken.into()));
                    }
                }
                if into.filled().len() > before || this.has_ended {
                    break Poll::Ready(Ok(()));
                }
                if from > 0 {
                    raw.copy_within(from..to, 0);
                    to -= from;
                    from = 0;
                }
                // This slice is never empty, because an incomplete record is shorter than `most`.
                let mut room = ReadBuf::new(&mut raw[to..most]);
                match Pin::new(&mut this.io).poll_read(cx, &mut room) {
                    Poll::Ready(Ok(())) if room.filled().is_empty() => {
                        // EOF without `close_notify` is an error, because the data may be truncated.
                        break Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                    Poll::Ready(Ok(())) => to += room.filled().len(),
                    Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                    Poll::Pending => break Poll::Pending,
                }
            };
            if from == to {
                // Free the buffer, so that idle connections hold no memory.
                this.held = BytesMut::new();
            } else {
                this.held.extend_from_slice(&raw[from..to]);
            }
            outcome
        })
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for RecordLayer<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(this.poll_send(cx))?;
        with_sealed(|sealed| {
            let mut length = this.renew_keys(sealed)?;
            let mut taken = 0;
            for piece in bytes.chunks(RECORD_BYTES).take(BATCH_RECORDS) {
                length += this
                    .writing
                    .seal(APPLICATION_DATA, piece, &mut sealed[length..])?;
                taken += piece.len();
            }
            this.send_now(cx, &sealed[..length])?;
            Poll::Ready(Ok(taken))
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Sends close_notify, or the alert for a previous error.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.poll_send(cx))?;
        if let Some(final_alert) = this.closing_alert.take() {
            let level = match final_alert.0 {
                AlertDescription::CloseNotify => 1,
                _ => 2,
            };
            let mut sealed = [0; HEAD_BYTES + 3 + TAG_BYTES];
            let message = [level, final_alert.0.into()];
            let length = this.writing.seal(ALERT, &message, &mut sealed)?;
            this.send_now(cx, &sealed[..length])?;
            ready!(this.poll_send(cx))?;
        }
        Pin::new(&mut this.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
impl<Io> RecordLayer<Io> {
    /// Sets the number of records after which the sending key is replaced.
    pub(super) fn renewing_after(mut self, records: u64) -> Self {
        self.records_per_key = records;
        self
    }

    /// Moves the TLS state onto a different transport.
    pub(super) fn over<Other>(self, io: Other) -> RecordLayer<Other> {
        RecordLayer {
            io,
            keys: self.keys,
            reading: self.reading,
            writing: self.writing,
            records_per_key: self.records_per_key,
            held: self.held,
            unsent: self.unsent,
            empty_records: self.empty_records,
            key_update_requested: self.key_update_requested,
            has_ended: self.has_ended,
            closing_alert: self.closing_alert,
        }
    }

    /// Sends an empty record.
    pub(super) fn send_empty_record(&mut self)
    where
        Io: Extend<u8>,
    {
        let mut sealed = [0; HEAD_BYTES + 1 + TAG_BYTES];
        let length = self.writing.seal(APPLICATION_DATA, &[], &mut sealed);
        assert_eq!(length, Ok(sealed.len()));
        self.io.extend(sealed);
    }

    pub(super) fn into_io(self) -> Io {
        self.io
    }
}
