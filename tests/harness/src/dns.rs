//! A minimal DNS client and a scriptable fake recursor.
//!
//! Implements RFC 1035 §4 independently, so that it does not share bugs with the server. The client never retries or
//! falls back to TCP.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TIME_LIMIT: Duration = Duration::from_secs(20);

pub const A: u16 = 1;
pub const PTR: u16 = 12;
pub const TXT: u16 = 16;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;
pub const ANY: u16 = 255;

/// The parts of a DNS response that tests inspect.
#[derive(Debug)]
pub struct Answer {
    pub rcode: u8,
    pub tc: bool,
    pub ra: bool,
    pub bytes: usize,
    /// Query name as echoed in the response.
    pub question: String,
    /// Records formatted as `name ttl type data`. Sorted, because servers shuffle them.
    pub answers: Vec<String>,
    pub additionals: Vec<String>,
}

/// Sends a query over UDP. If `size` is set, the query advertises it as the EDNS buffer size.
pub fn udp(server: &str, name: &str, kind: u16, size: Option<u16>) -> Answer {
    let loopback = if server.contains(':') {
        "::1"
    } else {
        "127.0.0.1"
    };
    let socket = UdpSocket::bind((loopback, 0)).unwrap();
    socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    socket.connect((server, 8600)).unwrap();
    socket.send(&question(7, name, kind, size)).unwrap();
    let mut bytes = vec![0; 65_535];
    let length = socket.recv(&mut bytes).expect("an answer by UDP");
    read(&bytes[..length])
}

/// Sends a query over TCP.
pub fn tcp(server: &str, name: &str, kind: u16) -> Answer {
    let mut stream = TcpStream::connect((server, 8600)).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream
        .write_all(&framed(&question(7, name, kind, None)))
        .unwrap();
    read(&take(&mut stream).expect("an answer by TCP"))
}

/// Sends raw bytes over UDP. Returns the response, or `None` if there is no response within `wait`.
pub fn packet_by_udp(server: &str, packet: &[u8], wait: Duration) -> Option<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(wait)).unwrap();
    socket.connect(format!("{server}:8600")).unwrap();
    socket.send(packet).unwrap();
    let mut bytes = vec![0; 65_535];
    let length = socket.recv(&mut bytes).ok()?;
    bytes.truncate(length);
    Some(bytes)
}

/// Sends raw bytes over TCP. Returns the response, or `None` if the server closes the connection instead.
pub fn packet_by_tcp(server: &str, packet: &[u8]) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(format!("{server}:8600")).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream.write_all(&framed(packet)).unwrap();
    take(&mut stream)
}

/// Encodes a query with the flags that a stub resolver would set.
pub fn question(id: u16, name: &str, kind: u16, size: Option<u16>) -> Vec<u8> {
    let mut out = id.to_be_bytes().to_vec();
    out.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(size.is_some())]);
    for label in name.trim_end_matches('.').split('.') {
        out.push(u8::try_from(label.len()).unwrap());
        out.extend(label.as_bytes());
    }
    out.push(0);
    out.extend(kind.to_be_bytes());
    out.extend([0, 1]);
    if let Some(size) = size {
        out.extend([0, 0, 41]);
        out.extend(size.to_be_bytes());
        out.extend([0; 6]);
    }
    out
}

fn framed(message: &[u8]) -> Vec<u8> {
    let length = u16::try_from(message.len()).unwrap();
    [&length.to_be_bytes()[..], message].concat()
}

fn take(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length).ok()?;
    let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

fn number(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_be_bytes([bytes[at], bytes[at + 1]]))
}

/// Decodes the name at offset `at`. Returns the name and the offset just past it.
fn name(bytes: &[u8], mut at: usize) -> (String, usize) {
    let mut text = String::new();
    let mut end = None;
    loop {
        match bytes[at] {
            0 => return (text, end.unwrap_or(at + 1)),
            pointer if pointer >= 0xc0 => {
                end = end.or(Some(at + 2));
                at = number(bytes, at) & 0x3fff;
            }
            length => {
                let label = &bytes[at + 1..=at + usize::from(length)];
                text.push_str(&String::from_utf8_lossy(label));
                text.push('.');
                at += 1 + usize::from(length);
            }
        }
    }
}

fn read(bytes: &[u8]) -> Answer {
    assert!(bytes[2] & 0x80 != 0, "a response");
    let (question, mut at) = match number(bytes, 4) {
        0 => (String::new(), 12),
        _ => {
            let (text, end) = name(bytes, 12);
            (text, end + 4)
        }
    };
    let mut section = |count: usize| {
        let mut lines = Vec::new();
        for _ in 0..count {
            let (owner, end) = name(bytes, at);
            let kind = number(bytes, end);
            let ttl = number(bytes, end + 4) << 16 | number(bytes, end + 6);
            let from = end + 10;
            let to = end + 10 + number(bytes, end + 8);
            at = to;
            // Skip the OPT pseudo-record.
            if kind != 41 {
                lines.push(format!("{owner} {ttl} {}", data(bytes, kind, from, to)));
            }
        }
        assert!(at <= bytes.len(), "records end where the message does");
        lines.sort();
        lines
    };
    let answers = section(number(bytes, 6));
    section(number(bytes, 8));
    let additionals = section(number(bytes, 10));
    Answer {
        rcode: bytes[3] & 0x0f,
        tc: bytes[2] & 2 != 0,
        ra: bytes[3] & 0x80 != 0,
        bytes: bytes.len(),
        question,
        answers,
        additionals,
    }
}

fn data(bytes: &[u8], kind: usize, from: usize, to: usize) -> String {
    let raw = &bytes[from..to];
    match (kind, raw.len()) {
        (1, 4) => format!("A {}.{}.{}.{}", raw[0], raw[1], raw[2], raw[3]),
        (28, 16) => {
            let octets: [u8; 16] = raw.try_into().unwrap();
            format!("AAAA {}", std::net::Ipv6Addr::from(octets))
        }
        (5, _) => format!("CNAME {}", name(bytes, from).0),
        (12, _) => format!("PTR {}", name(bytes, from).0),
        (16, _) => format!("TXT {}", String::from_utf8_lossy(&raw[1..])),
        (33, _) => format!(
            "SRV {} {} {} {}",
            number(bytes, from),
            number(bytes, from + 2),
            number(bytes, from + 4),
            name(bytes, from + 6).0
        ),
        _ => format!("TYPE{kind}"),
    }
}

/// The fake recursor's behavior for incoming queries.
#[derive(Clone)]
pub enum RecursorBehavior {
    /// Responds with these addresses (TTL 60). UDP responses over 512 bytes are truncated.
    Addresses(Vec<[u8; 4]>),
    /// Responds with this response code.
    Code(u8),
    /// Does not respond.
    Silence,
}

/// A query received by the fake recursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    pub name: String,
    pub id: u16,
    pub port: u16,
    pub tcp: bool,
}

/// A fake recursor that listens on one loopback port, over both UDP and TCP, until the test process exits.
pub struct Recursor {
    pub address: String,
    seen: Arc<Mutex<Vec<Seen>>>,
    behavior: Arc<Mutex<RecursorBehavior>>,
}

impl Recursor {
    pub fn start(behavior: RecursorBehavior) -> Self {
        let (udp, tcp) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
            if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()) {
                break (udp, tcp);
            }
        };
        let recursor = Self {
            address: udp.local_addr().unwrap().to_string(),
            seen: Arc::default(),
            behavior: Arc::new(Mutex::new(behavior)),
        };
        let seen = recursor.seen.clone();
        let behavior = recursor.behavior.clone();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok((length, from)) = udp.recv_from(&mut bytes) {
                let doing = behavior.lock().unwrap().clone();
                note(&seen, &bytes[..length], from.port(), false);
                if let Some(answer) = answer(&bytes[..length], &doing, true) {
                    let _ = udp.send_to(&answer, from);
                }
            }
        });
        let seen = recursor.seen.clone();
        let behavior = recursor.behavior.clone();
        std::thread::spawn(move || {
            for mut stream in tcp.incoming().flatten() {
                let Some(request) = take(&mut stream) else {
                    continue;
                };
                let doing = behavior.lock().unwrap().clone();
                note(&seen, &request, 0, true);
                if let Some(answer) = answer(&request, &doing, false) {
                    let _ = stream.write_all(&framed(&answer));
                }
            }
        });
        recursor
    }

    pub fn now(&self, behavior: RecursorBehavior) {
        *self.behavior.lock().unwrap() = behavior;
    }

    /// Returns the queries received since the previous call.
    pub fn seen(&self) -> Vec<Seen> {
        std::mem::take(&mut self.seen.lock().unwrap())
    }
}

fn note(seen: &Mutex<Vec<Seen>>, request: &[u8], port: u16, tcp: bool) {
    seen.lock().unwrap().push(Seen {
        name: name(request, 12).0,
        id: u16::from_be_bytes([request[0], request[1]]),
        port,
        tcp,
    });
}

fn answer(request: &[u8], behavior: &RecursorBehavior, udp: bool) -> Option<Vec<u8>> {
    let end = name(request, 12).1 + 4;
    let kind = number(request, end - 4);
    let (code, addresses): (u8, &[[u8; 4]]) = match behavior {
        RecursorBehavior::Addresses(all) if kind == usize::from(A) => (0, all),
        RecursorBehavior::Addresses(_) => (0, &[]),
        RecursorBehavior::Code(code) => (*code, &[]),
        RecursorBehavior::Silence => return None,
    };
    let cut = udp && end + addresses.len() * 16 > 512;
    let addresses = if cut { &[] } else { addresses };
    let count = u16::try_from(addresses.len()).unwrap();
    let mut out = request[..2].to_vec();
    out.extend([0x81 | if cut { 2 } else { 0 }, 0x80 | code, 0, 1]);
    out.extend(count.to_be_bytes());
    out.extend([0; 4]);
    out.extend(&request[12..end]);
    for address in addresses {
        out.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        out.extend(address);
    }
    Some(out)
}
