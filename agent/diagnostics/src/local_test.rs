//! Tests that checks run on the agent's host: TCP connections, DNS lookups and file inspection. Each test has a
//! timeout.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UdpSocket};
use weft_identity::CertificateFields;

/// Timeout of each test.
const TEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a DNS response.
const DNS_MAX_BYTES: usize = 4_096;
/// Maximum number of bytes that are read from a text file.
const TEXT_FILE_BYTES_MAX: u64 = 64 << 10;

/// The value produced by a test, or an error message.
pub(crate) type LocalTestResult = Result<LocalTestOutput, String>;

/// The value produced by a successful test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalTestOutput {
    /// The test produces no value, or found no file.
    Empty,
    /// The modification time of a file, as Unix time.
    ModifiedAt { millis: u64 },
    /// The validity period of a certificate, as Unix time in seconds.
    Validity { not_before: i64, not_after: i64 },
    /// The content of a file.
    Text(String),
}

/// A test that runs on the agent's host. The output is empty unless the variant documents a different value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LocalTest {
    /// Tests that a TCP connection to this address succeeds.
    Connect(String),
    /// Tests that a TCP connection to a weft server succeeds. Applications cannot observe this test.
    ConnectServer(String),
    /// Tests that the DNS server at `server` resolves `name`.
    DnsQuery { server: String, name: String },
    /// Tests that the system resolver resolves this name.
    Resolve(String),
    /// Tests that the DNS server at this address responds, with any response code.
    DnsServer(String),
    /// Returns the modification time of the newest file with this suffix, if there is such a file.
    NewestFile { directory: String, suffix: String },
    /// Returns the validity period of the first certificate in a PEM file.
    Certificate(String),
    /// Returns the beginning of a text file, if the file exists.
    TextFile(String),
}

impl LocalTest {
    /// Returns `true` if another program can observe the test or the test affects a metric.
    pub(crate) const fn is_observable(&self) -> bool {
        matches!(
            self,
            Self::Connect(_) | Self::DnsQuery { .. } | Self::Resolve(_) | Self::DnsServer(_)
        )
    }

    /// Runs the test. On failure, returns a human-readable error message.
    pub(crate) async fn run(&self) -> LocalTestResult {
        let tested = async {
            match self {
                Self::Connect(address) | Self::ConnectServer(address) => connect(address).await,
                Self::DnsQuery { server, name } => find_by_dns(server, name).await,
                Self::Resolve(name) => resolve(name).await,
                Self::DnsServer(server) => query_dns(server, ".", "A")
                    .await
                    .map(|_| LocalTestOutput::Empty),
                Self::NewestFile { directory, suffix } => newest_file(directory, suffix).await,
                Self::Certificate(file) => certificate_validity(file).await,
                Self::TextFile(file) => text_file(file).await,
            }
        };
        let result = tokio::time::timeout(TEST_TIMEOUT, tested).await;
        result.unwrap_or_else(|_| Err(format!("no response within {TEST_TIMEOUT:?}")))
    }
}

async fn connect(address: &str) -> LocalTestResult {
    let connected = TcpStream::connect(address).await;
    connected
        .map(|_| LocalTestOutput::Empty)
        .map_err(|error| error.to_string())
}

async fn resolve(name: &str) -> LocalTestResult {
    let found = tokio::net::lookup_host((name, 0)).await;
    found
        .map(|_| LocalTestOutput::Empty)
        .map_err(|error| error.to_string())
}

async fn find_by_dns(server: &str, name: &str) -> LocalTestResult {
    match query_dns(server, name, "A").await?.code {
        ResponseCode::NoError => Ok(LocalTestOutput::Empty),
        code => Err(format!("{server} answers {code}")),
    }
}

/// Summary of a DNS response.
pub struct DnsResponse {
    pub code: ResponseCode,
    pub answers: usize,
}

/// Queries a DNS server for records of the given type, such as `SRV`. Does not apply a timeout. On failure, returns a
/// human-readable error message.
pub async fn query_dns(server: &str, name: &str, kind: &str) -> Result<DnsResponse, String> {
    let at: SocketAddr = server
        .parse()
        .map_err(|_| format!("{server:?} is not an address"))?;
    let question = encode_question(name, kind)?;
    let answer = exchange(at, &question).await;
    let answer = answer.map_err(|error| format!("no response from {at}: {error}"))?;
    let answer = Message::from_vec(&answer).map_err(|error| error.to_string())?;
    Ok(DnsResponse {
        code: answer.metadata.response_code,
        answers: answer.answers.len(),
    })
}

fn encode_question(name: &str, kind: &str) -> Result<Vec<u8>, String> {
    let name = Name::from_str(name).map_err(|error| error.to_string())?;
    let mut question = Message::new(1, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(
        name,
        RecordType::from_str(kind).map_err(|error| error.to_string())?,
    ));
    question.to_vec().map_err(|error| error.to_string())
}

async fn exchange(at: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let own: SocketAddr = match at {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(own).await?;
    socket.connect(at).await?;
    socket.send(question).await?;
    let mut answer = vec![0; DNS_MAX_BYTES];
    let size = socket.recv(&mut answer).await?;
    answer.truncate(size);
    Ok(answer)
}

async fn newest_file(directory: &str, suffix: &str) -> LocalTestResult {
    let unreadable = |error: io::Error| format!("cannot read {directory}: {error}");
    let mut files = tokio::fs::read_dir(directory).await.map_err(unreadable)?;
    let mut newest: Option<SystemTime> = None;
    while let Some(file) = files.next_entry().await.map_err(unreadable)? {
        if file.file_name().to_string_lossy().ends_with(suffix) {
            let facts = file.metadata().await.map_err(unreadable)?;
            newest = newest.max(Some(facts.modified().map_err(unreadable)?));
        }
    }
    let age = newest.map(|changed| changed.duration_since(UNIX_EPOCH).unwrap_or_default());
    let millis = age.and_then(|age| u64::try_from(age.as_millis()).ok());
    Ok(millis.map_or(LocalTestOutput::Empty, |millis| {
        LocalTestOutput::ModifiedAt { millis }
    }))
}

async fn text_file(path: &str) -> LocalTestResult {
    let unreadable = |error: io::Error| format!("cannot read {path}: {error}");
    let file = match tokio::fs::File::open(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LocalTestOutput::Empty),
        opened => opened.map_err(unreadable)?,
    };
    let mut text = String::new();
    let mut beginning = file.take(TEXT_FILE_BYTES_MAX);
    beginning
        .read_to_string(&mut text)
        .await
        .map_err(unreadable)?;
    Ok(LocalTestOutput::Text(text))
}

async fn certificate_validity(file: &str) -> LocalTestResult {
    let pem = tokio::fs::read(file).await;
    let pem = pem.map_err(|error| format!("cannot read {file}: {error}"))?;
    let fields = CertificateFields::read_pem(&pem);
    let fields = fields.ok_or_else(|| format!("{file} has no certificate"))?;
    Ok(LocalTestOutput::Validity {
        not_before: fields.not_before,
        not_after: fields.not_after,
    })
}
