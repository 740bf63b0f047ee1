//! A fake cloud provider: an HTTP server on 127.0.0.1 with responses defined by the test.
//!
//! All lookups in these tests use a context built here, in which every endpoint points to a socket opened by the test.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use weft_config::cloud_join::CloudJoinQuery;
use weft_discovery::{CloudEndpoints, DiscoveryContext, discover_addresses};
use weft_proto::clock::SystemClock;

/// A request received by the fake cloud.
pub(crate) struct CloudRequest {
    /// The request line, in the form `METHOD target`.
    pub(crate) line: String,
    /// Request headers, keyed by lowercase name.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl CloudRequest {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub(crate) fn is(&self, begin: &str) -> bool {
        self.line.starts_with(begin)
    }
}

/// Status and body of a response.
pub(crate) type CloudReply = (u16, String);

/// A fake cloud API server that runs until the test process exits.
pub(crate) struct FakeCloud {
    pub(crate) url: String,
    pub(crate) directory: tempfile::TempDir,
    /// Socket that receives all mDNS queries from the test.
    pub(crate) mdns: UdpSocket,
}

impl FakeCloud {
    /// Starts the server. `answer` is called with the server's URL and each request, and returns the response.
    pub(crate) fn start(
        answer: impl Fn(&str, &CloudRequest) -> CloudReply + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let own_url = url.clone();
        let answer = Arc::new(answer);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let own_url = own_url.clone();
                let answer = Arc::clone(&answer);
                // Ignore I/O errors. If the client disconnected without the response it needed, the test fails anyway.
                thread::spawn(move || drop(serve(stream, &own_url, &*answer)));
            }
        });
        Self {
            url,
            directory: tempfile::tempdir().unwrap(),
            mdns: UdpSocket::bind("127.0.0.1:0").unwrap(),
        }
    }

    /// Writes a temporary file and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Runs a lookup with all endpoints pointing to this fake cloud.
    pub(crate) async fn look_up(
        &self,
        query: &str,
        environment: &[(&str, &str)],
    ) -> Result<Vec<String>, String> {
        let query = CloudJoinQuery::parse(query).unwrap();
        let found = discover_addresses(&self.context(environment), &query).await;
        found.map_err(|error| error.to_string())
    }

    /// Returns a context in which all endpoints point to this fake cloud.
    pub(crate) fn context(&self, environment: &[(&str, &str)]) -> DiscoveryContext {
        let below = |path: &str| format!("{}/{path}", self.url);
        let environment = environment.iter();
        DiscoveryContext {
            endpoints: CloudEndpoints {
                aws_ec2: below("ec2/{region}"),
                aws_sts: below("sts"),
                aws_metadata: below("aws"),
                aws_metadata_ipv6: below("aws6"),
                aws_container_credentials: below("ecs"),
                azure_login: below("login"),
                azure_management: below("azure"),
                azure_metadata: below("azure-metadata"),
                digitalocean: below("digitalocean"),
                gce_compute: below("compute"),
                gce_metadata: below("gce"),
                google_token: below("google-token"),
                kubernetes_service_account: self.directory.path().to_owned(),
                mdns: self.mdns.local_addr().unwrap(),
            },
            environment: environment
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            clock: Arc::new(SystemClock::new()),
        }
    }
}

/// A flag that is true only on first use. Used to send exactly one throttling response.
#[derive(Default)]
pub(crate) struct OnlyOnce(AtomicBool);

impl OnlyOnce {
    pub(crate) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }
}

fn serve(
    mut stream: TcpStream,
    url: &str,
    answer: &dyn Fn(&str, &CloudRequest) -> CloudReply,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut first = String::new();
    reader.read_line(&mut first)?;
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else {
            break;
        };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length = headers
        .get("content-length")
        .map(|length| length.parse::<u64>());
    let mut body = String::new();
    let body_bytes = length.transpose().map_err(io::Error::other)?;
    reader
        .take(body_bytes.unwrap_or_default())
        .read_to_string(&mut body)?;
    let request = CloudRequest {
        line: first.trim_end().trim_end_matches(" HTTP/1.1").to_owned(),
        headers,
        body,
    };
    let (status, body) = answer(url, &request);
    write!(
        stream,
        "HTTP/1.1 {status} Status\r\nRetry-After: 0\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}
