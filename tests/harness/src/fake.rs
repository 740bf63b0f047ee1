//! A fake agent with scripted HTTP responses, which can also leave requests unanswered.
//!
//! Records the requests that it receives. Implements none of the real API's logic.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// A fake agent that runs until the test process exits.
pub struct FakeAgent {
    address: String,
    received_requests: Arc<Mutex<Vec<String>>>,
}

impl FakeAgent {
    /// Starts the server. `answer` receives `METHOD target` and returns the status and body. If it returns `None`, the
    /// connection stays open without a response.
    pub fn start(answer: impl Fn(&str) -> Option<(u16, String)> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port of loopback");
        let address = listener.local_addr().expect("it is bound").to_string();
        let answer = Arc::new(answer);
        let received_requests = Arc::new(Mutex::default());
        let received = Arc::clone(&received_requests);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let answer = Arc::clone(&answer);
                let received = Arc::clone(&received);
                // Ignore errors, which occur when a client is stopped mid-request.
                thread::spawn(move || drop(serve(stream, &*answer, &received)));
            }
        });
        Self {
            address,
            received_requests,
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the number of received requests that start with `begin`.
    pub fn requests(&self, begin: &str) -> usize {
        let received_requests = self
            .received_requests
            .lock()
            .expect("nobody panics with it");
        received_requests
            .iter()
            .filter(|one| one.starts_with(begin))
            .count()
    }
}

fn serve(
    mut stream: TcpStream,
    answer: &dyn Fn(&str) -> Option<(u16, String)>,
    received: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut first = String::new();
    let mut body_bytes = 0;
    reader.read_line(&mut first)?;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim_end().to_ascii_lowercase();
        if let Some(length) = line.strip_prefix("content-length:") {
            body_bytes = length.trim().parse().unwrap_or_default();
        }
        if line.is_empty() {
            break;
        }
    }
    io::copy(&mut reader.by_ref().take(body_bytes), &mut io::sink())?;
    let request = first.trim_end().trim_end_matches(" HTTP/1.1");
    let answered = answer(request);
    received
        .lock()
        .expect("nobody panics with it")
        .push(request.to_owned());
    match answered {
        Some((status, body)) => write!(
            stream,
            "HTTP/1.1 {status} Said\r\nX-Consul-Index: 5\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ),
        // Keep the connection open until the client closes it.
        None => reader.read_to_end(&mut Vec::new()).map(drop),
    }
}
