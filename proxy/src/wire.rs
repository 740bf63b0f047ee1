//! Wire format of the `weft/1` tunnel, which multiplexes connections between two services over one TLS connection.
//!
//! This module only encodes and decodes frames. It performs no I/O and tracks no stream state. DATA payloads are not
//! buffered, and are returned in the chunks in which they arrive.
//!
//! A frame is `kind u8 · length u24 · stream u32` (big-endian), followed by `length` bytes. Receivers skip unknown
//! kinds of 0x80 and above. Any other unknown kind closes the tunnel.

use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};

/// ALPN name of the tunnel.
pub const ALPN: &[u8] = b"weft/1";
/// ALPN name of a tunnel in which OPEN may specify a named application port. Peers that only support [`ALPN`] would
/// ignore the name and use the default port.
pub const ALPN_PORTS: &[u8] = b"weft/1.1";
/// ALPN name of a tunnel that extends [`ALPN_PORTS`] with login pinning. Once a stream has carried a login, neither the
/// stream nor its application connection is shared with another client.
pub const ALPN_PINS: &[u8] = b"weft/1.2";
/// ALPN name of a non-tunnel connection on which both sides support login pinning. Accepted by mesh gateways that route
/// requests.
pub const ALPN_PINNING_HTTP: &[u8] = b"weft-http/1";
/// Size of a frame's header.
pub const HEADER_BYTES: usize = 8;
/// Maximum payload of a DATA frame: with its header it fills four TLS records.
pub const DATA_BYTES_MAX: usize = 4 * RECORD_BYTES - HEADER_BYTES;
/// Maximum payload of a TLS record.
pub const RECORD_BYTES: usize = 16_384;
/// Maximum payload of a control frame (any frame other than DATA).
const CONTROL_BYTES_MAX: usize = 256;
/// Maximum length of a port's name.
pub const PORT_BYTES_MAX: usize = CONTROL_BYTES_MAX - 4;
const SKIPPABLE: u8 = 0x80;
/// Port name prefix that marks an OPEN frame as a probe. Real port names never start with this prefix.
pub(crate) const PROBE_PORT: &str = "?probe:";
/// Prefix of the probed port name if the probe should only check for a listener.
pub(crate) const LISTENER_QUERY: &str = "?listener:";

/// Tunnel protocol version. Each version includes the features of earlier versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TunnelVersion {
    /// The initial version, negotiated as [`ALPN`].
    First,
    /// Adds named ports. Negotiated as [`ALPN_PORTS`].
    Ports,
    /// Adds login pinning. Negotiated as [`ALPN_PINS`].
    Pins,
}

impl TunnelVersion {
    /// Returns the version for an ALPN name, or `None` if the name is not a tunnel protocol.
    #[must_use]
    pub fn of(name: &[u8]) -> Option<Self> {
        match name {
            ALPN => Some(Self::First),
            ALPN_PORTS => Some(Self::Ports),
            ALPN_PINS => Some(Self::Pins),
            _ => None,
        }
    }
}

/// Extracts the probed port from a port name. Returns `None` if the stream is not a probe, and `Some(None)` for a probe
/// of the default port.
pub(crate) fn probed_port(name: &str) -> Option<Option<&str>> {
    let port = name.strip_prefix(PROBE_PORT)?;
    Some(Some(port).filter(|port| !port.is_empty()))
}

/// Reason for resetting a stream or closing a tunnel. Encoded as one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ResetReason {
    /// The application's connection was reset.
    Reset = 0,
    /// An intention denies the connection.
    Denied = 1,
    /// The local application could not be reached.
    NoApplication = 2,
    /// The tunnel's stream limit, or the service's connection or byte limit, was reached.
    Limit = 3,
    /// The idle timeout expired.
    Idle = 4,
    /// The proxy is shutting down, or the service was removed.
    Drained = 5,
    /// A certificate is no longer valid.
    Identity = 6,
    /// The peer violated the tunnel's protocol.
    Protocol = 7,
    /// The tunnel's connection was lost. This reason is local and is never sent to the peer.
    Lost = 8,
    /// The application has no port of the requested name.
    NoPort = 9,
    /// The proxy has not received the intentions yet, usually because its service is new.
    NoIntentions = 10,
    /// An unrecognized reason, sent by a newer version.
    Unknown = 255,
}

impl ResetReason {
    fn of(byte: u8) -> Self {
        use ResetReason::{
            Denied, Drained, Identity, Idle, Limit, Lost, NoApplication, NoPort, Protocol, Reset,
        };
        let known = [
            Reset,
            Denied,
            NoApplication,
            Limit,
            Idle,
            Drained,
            Identity,
            Protocol,
            Lost,
            NoPort,
            Self::NoIntentions,
        ];
        known
            .into_iter()
            .find(|reason| *reason as u8 == byte)
            .unwrap_or(Self::Unknown)
    }

    /// Returns `true` if this reason guarantees that the peer forwarded no data to its application, so that the
    /// connection can be retried on another instance.
    #[must_use]
    pub const fn is_unprocessed(self) -> bool {
        matches!(
            self,
            Self::NoApplication | Self::NoPort | Self::NoIntentions | Self::Limit | Self::Drained
        )
    }

    /// Returns a stable reason id for logs and metrics.
    #[must_use]
    pub fn id(self) -> &'static str {
        match self {
            Self::Reset => "proxy.reset",
            Self::Denied => "intention.denied",
            Self::NoApplication => "proxy.no_application",
            Self::Limit => "proxy.limit",
            Self::Idle => "proxy.idle",
            Self::Drained => "proxy.drained",
            Self::Identity => "proxy.identity",
            Self::Protocol => "proxy.protocol",
            Self::Lost => "proxy.tunnel_lost",
            Self::NoPort => "proxy.no_port",
            Self::NoIntentions => "intention.unknown",
            Self::Unknown => "proxy.unknown",
        }
    }
}

/// A frame of the tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TunnelFrame<'a> {
    /// Opens a stream. `window` is the opener's initial receive window.
    Open {
        /// Stream id, chosen by the opener and unique within the tunnel.
        stream: u32,
        /// Initial receive window in bytes.
        window: u32,
        /// Named application port, or `None` for the default port. Only allowed if both sides support [`ALPN_PORTS`].
        port: Option<Arc<str>>,
    },
    /// A non-empty chunk of a stream's data.
    Data { stream: u32, bytes: &'a [u8] },
    /// Half-closes a stream: the sender will send no more data.
    Fin { stream: u32 },
    /// Aborts a stream in both directions.
    Reset { stream: u32, reason: ResetReason },
    /// Permits the peer to send more bytes on a stream.
    Credit {
        stream: u32,
        /// Number of bytes to add to the stream's window.
        bytes: u32,
    },
    /// Requests a [`TunnelFrame::Pong`] with the same value.
    Ping(u64),
    /// Response to a [`TunnelFrame::Ping`].
    Pong(u64),
    /// Signals that no new streams are accepted. Open streams continue.
    GoAway(ResetReason),
}

/// Error for an invalid frame, which closes the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The kind is unknown and may not be skipped.
    #[error("frame of unknown kind {0:#04x}")]
    Kind(u8),
    /// The length is invalid for this kind.
    #[error("frame of kind {kind:#04x} with {length} bytes")]
    Length { kind: u8, length: usize },
}

const OPEN: u8 = 0;
const DATA: u8 = 1;
const FIN: u8 = 2;
const RESET: u8 = 3;
const CREDIT: u8 = 4;
const PING: u8 = 5;
const PONG: u8 = 6;
const GOAWAY: u8 = 7;

/// Appends a frame. For DATA, [`begin_data`] and [`end_data`] avoid a copy: the payload is read directly into `out`.
pub fn encode(frame: TunnelFrame<'_>, out: &mut BytesMut) {
    match frame {
        TunnelFrame::Open {
            stream,
            window,
            port,
        } => {
            let port = port.as_deref().unwrap_or_default();
            header(out, OPEN, 4 + port.len(), stream);
            out.put_u32(window);
            out.put_slice(port.as_bytes());
        }
        TunnelFrame::Data { stream, bytes } => {
            for piece in bytes.chunks(DATA_BYTES_MAX) {
                header(out, DATA, piece.len(), stream);
                out.put_slice(piece);
            }
        }
        TunnelFrame::Fin { stream } => header(out, FIN, 0, stream),
        TunnelFrame::Reset { stream, reason } => {
            header(out, RESET, 1, stream);
            out.put_u8(reason as u8);
        }
        TunnelFrame::Credit { stream, bytes } => {
            header(out, CREDIT, 4, stream);
            out.put_u32(bytes);
        }
        TunnelFrame::Ping(value) => {
            header(out, PING, 8, 0);
            out.put_u64(value);
        }
        TunnelFrame::Pong(value) => {
            header(out, PONG, 8, 0);
            out.put_u64(value);
        }
        TunnelFrame::GoAway(reason) => {
            header(out, GOAWAY, 1, 0);
            out.put_u8(reason as u8);
        }
    }
}

fn header(out: &mut BytesMut, kind: u8, length: usize, stream: u32) {
    debug_assert!(length < 1 << 24, "a frame of {length} bytes");
    out.put_u32(u32::from(kind) << 24 | length as u32);
    out.put_u32(stream);
}

/// Reserves the header of a DATA frame whose payload follows, and returns its position.
pub fn begin_data(out: &mut BytesMut) -> usize {
    let at = out.len();
    out.put_u64(0);
    at
}

/// Fills in the header reserved at `at`, or removes it if the payload is empty. Returns the payload's length.
pub fn end_data(out: &mut BytesMut, at: usize, stream: u32) -> usize {
    let length = out.len() - at - HEADER_BYTES;
    if length == 0 {
        out.truncate(at);
        return 0;
    }
    let word = u32::from(DATA) << 24 | length as u32;
    out[at..at + 4].copy_from_slice(&word.to_be_bytes());
    out[at + 4..at + HEADER_BYTES].copy_from_slice(&stream.to_be_bytes());
    length
}

/// Decodes frames from a stream of bytes.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    /// Partially received frame header or control frame payload.
    held: Vec<u8>,
    state: DecoderState,
}

#[derive(Clone, Copy, Debug, Default)]
enum DecoderState {
    #[default]
    Header,
    Control {
        kind: u8,
        stream: u32,
        length: usize,
    },
    Data {
        stream: u32,
        left: usize,
    },
    Skip {
        left: usize,
    },
}

impl FrameDecoder {
    /// Decodes the next frame and advances `input` past the consumed bytes. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// Returns an error if the input is not a valid frame. Decoding cannot continue after an error.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<TunnelFrame<'a>>, WireError> {
        loop {
            match self.state {
                DecoderState::Header => {
                    if !self.gather(input, HEADER_BYTES) {
                        return Ok(None);
                    }
                    self.state = begin(&self.held)?;
                    self.held.clear();
                }
                DecoderState::Data { left: 0, .. } | DecoderState::Skip { left: 0 } => {
                    self.state = DecoderState::Header;
                }
                DecoderState::Data { stream, left } => {
                    let Some(bytes) = take(input, left) else {
                        return Ok(None);
                    };
                    let left = left - bytes.len();
                    self.state = DecoderState::Data { stream, left };
                    return Ok(Some(TunnelFrame::Data { stream, bytes }));
                }
                DecoderState::Skip { left } => {
                    let Some(bytes) = take(input, left) else {
                        return Ok(None);
                    };
                    let left = left - bytes.len();
                    self.state = DecoderState::Skip { left };
                }
                DecoderState::Control {
                    kind,
                    stream,
                    length,
                } => {
                    if !self.gather(input, length) {
                        return Ok(None);
                    }
                    self.state = DecoderState::Header;
                    let frame = control(kind, stream, &self.held);
                    self.held.clear();
                    return frame.map(Some);
                }
            }
        }
    }

    /// Buffers input until `length` bytes are held. Returns `true` once all of them are available.
    fn gather(&mut self, input: &mut &[u8], length: usize) -> bool {
        if let Some(bytes) = take(input, length - self.held.len()) {
            self.held.extend_from_slice(bytes);
        }
        self.held.len() == length
    }
}

fn take<'a>(input: &mut &'a [u8], most: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at(most.min(input.len()));
    *input = rest;
    (!taken.is_empty()).then_some(taken)
}

fn begin(header: &[u8]) -> Result<DecoderState, WireError> {
    let (kind, length) = match *header {
        [kind, a, b, c, ..] => (
            kind,
            usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c),
        ),
        _ => return Err(WireError::Kind(0)),
    };
    let stream = word(header.get(4..).unwrap_or_default());
    match kind {
        DATA if length <= DATA_BYTES_MAX => Ok(DecoderState::Data {
            stream,
            left: length,
        }),
        OPEN | FIN | RESET | CREDIT | PING | PONG | GOAWAY if length <= CONTROL_BYTES_MAX => {
            Ok(DecoderState::Control {
                kind,
                stream,
                length,
            })
        }
        SKIPPABLE.. if length <= DATA_BYTES_MAX => Ok(DecoderState::Skip { left: length }),
        DATA | OPEN | FIN | RESET | CREDIT | PING | PONG | GOAWAY | SKIPPABLE.. => {
            Err(WireError::Length { kind, length })
        }
        _ => Err(WireError::Kind(kind)),
    }
}

/// Decodes a control frame. Trailing bytes are ignored, because a newer version may add fields.
fn control<'a>(kind: u8, stream: u32, payload: &[u8]) -> Result<TunnelFrame<'a>, WireError> {
    let needed = match kind {
        FIN => 0,
        RESET | GOAWAY => 1,
        OPEN | CREDIT => 4,
        _ => 8,
    };
    if payload.len() < needed {
        let length = payload.len();
        return Err(WireError::Length { kind, length });
    }
    let first = payload.first().copied().unwrap_or_default();
    Ok(match kind {
        OPEN => TunnelFrame::Open {
            stream,
            window: word(payload),
            port: match payload.get(4..) {
                None | Some([]) => None,
                // A name with invalid UTF-8 cannot match any port, so the lossy conversion results in
                // `ResetReason::NoPort`.
                Some(name) => Some(String::from_utf8_lossy(name).into()),
            },
        },
        FIN => TunnelFrame::Fin { stream },
        RESET => TunnelFrame::Reset {
            stream,
            reason: ResetReason::of(first),
        },
        CREDIT => TunnelFrame::Credit {
            stream,
            bytes: word(payload),
        },
        PING => TunnelFrame::Ping(long(payload)),
        PONG => TunnelFrame::Pong(long(payload)),
        _ => TunnelFrame::GoAway(ResetReason::of(first)),
    })
}

fn word(bytes: &[u8]) -> u32 {
    let first = bytes.first_chunk::<4>().copied().unwrap_or_default();
    u32::from_be_bytes(first)
}

fn long(bytes: &[u8]) -> u64 {
    let first = bytes.first_chunk::<8>().copied().unwrap_or_default();
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes `bytes` in chunks of `piece` bytes and returns a description of each frame. All DATA payloads are
    /// summarized in one final entry.
    fn read(bytes: &[u8], piece: usize) -> Result<Vec<String>, WireError> {
        let mut decoder = FrameDecoder::default();
        let mut seen: Vec<String> = Vec::new();
        let mut data: Vec<u8> = Vec::new();
        for mut input in bytes.chunks(piece) {
            while let Some(frame) = decoder.next(&mut input)? {
                match frame {
                    TunnelFrame::Data { bytes, .. } => data.extend_from_slice(bytes),
                    other => seen.push(format!("{other:?}")),
                }
            }
        }
        seen.push(format!(
            "{} bytes {:?}",
            data.len(),
            data.iter().map(|b| u64::from(*b)).sum::<u64>()
        ));
        Ok(seen)
    }

    #[test]
    fn frames_round_trip_regardless_of_chunk_size() {
        let payload: Vec<u8> = (0..140_000_u32).map(|n| n as u8).collect();
        let frames = [
            TunnelFrame::Open {
                stream: 1,
                window: 65_536,
                port: None,
            },
            TunnelFrame::Open {
                stream: 2,
                window: 1,
                port: Some("admin".into()),
            },
            TunnelFrame::Data {
                stream: 1,
                bytes: &payload,
            },
            TunnelFrame::Credit {
                stream: 1,
                bytes: 32_768,
            },
            TunnelFrame::Fin { stream: 1 },
            TunnelFrame::Reset {
                stream: 3,
                reason: ResetReason::Denied,
            },
            TunnelFrame::Ping(7),
            TunnelFrame::Pong(u64::MAX),
            TunnelFrame::GoAway(ResetReason::Drained),
        ];
        let mut out = BytesMut::new();
        for frame in frames {
            encode(frame, &mut out);
        }
        let whole = read(&out, out.len()).unwrap();
        assert_eq!(whole.len(), 9);
        assert!(whole[1].contains(r#"Some("admin")"#), "{whole:?}");
        assert!(whole[8].starts_with("140000 bytes"), "{whole:?}");
        for piece in [1, 2, 7, 8, 9, 1_000, 16_384] {
            assert_eq!(read(&out, piece).unwrap(), whole, "pieces of {piece}");
        }
    }

    #[test]
    fn data_frame_is_encoded_in_place() {
        let mut out = BytesMut::from(&b"before"[..]);
        let at = begin_data(&mut out);
        assert_eq!(end_data(&mut out, at, 5), 0);
        assert_eq!(&out[..], b"before", "an empty frame is taken back");
        let at = begin_data(&mut out);
        out.put_slice(b"hello");
        assert_eq!(end_data(&mut out, at, 5), 5);
        let mut input = &out[6..];
        let frame = FrameDecoder::default().next(&mut input).unwrap().unwrap();
        assert_eq!(
            frame,
            TunnelFrame::Data {
                stream: 5,
                bytes: b"hello"
            }
        );
    }

    #[test]
    fn decoder_rejects_invalid_frames_and_skips_optional_frames() {
        let cases: &[(&[u8], Result<usize, WireError>)] = &[
            (&[0x09, 0, 0, 0, 0, 0, 0, 0], Err(WireError::Kind(9))),
            (
                &[OPEN, 0, 0, 3, 0, 0, 0, 1, 1, 2, 3],
                Err(WireError::Length {
                    kind: OPEN,
                    length: 3,
                }),
            ),
            (
                &[RESET, 0, 0, 0, 0, 0, 0, 1],
                Err(WireError::Length {
                    kind: RESET,
                    length: 0,
                }),
            ),
            (
                &[DATA, 1, 0, 0, 0, 0, 0, 1],
                Err(WireError::Length {
                    kind: DATA,
                    length: 65_536,
                }),
            ),
            (
                &[PING, 1, 0, 0, 0, 0, 0, 1],
                Err(WireError::Length {
                    kind: PING,
                    length: 65_536,
                }),
            ),
            (
                &[0x90, 0, 0, 2, 0, 0, 0, 1, 9, 9, FIN, 0, 0, 0, 0, 0, 0, 1],
                Ok(2),
            ),
            // An OPEN frame with extra trailing bytes, as a newer version might send.
            (&[OPEN, 0, 0, 6, 0, 0, 0, 1, 0, 0, 1, 0, 5, 5], Ok(2)),
        ];
        for (bytes, expected) in cases {
            let read = read(bytes, 3).map(|frames| frames.len());
            assert_eq!(&read, expected, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn decoder_does_not_panic_on_arbitrary_input(bytes in proptest::collection::vec(any::<u8>(), 0..300), piece in 1..40_usize) {
            let _ = read(&bytes, piece);
        }
    }
}
