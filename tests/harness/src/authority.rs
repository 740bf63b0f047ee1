//! A fake ACME certificate authority that validates host names against a gateway in the test.
//!
//! Tracks orders and can simulate slow validation and rate limiting. Does not verify request signatures, which the ACME
//! client library's own tests cover.
//!
//! See RFC 8555.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa,
    KeyPair, date_time_ymd,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, ServerConfig, ServerConnection,
    SignatureScheme, StreamOwned,
};
use serde_json::{Value, json};

/// Timeout for a gateway's response to a challenge.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// ALPN protocol of the TLS-ALPN-01 challenge, and the OID of the certificate extension that carries its response (RFC
/// 8737).
const TLS_CHECK: &[u8] = b"acme-tls/1";
const ACME_IDENTIFIER: &[u8] = &[6, 8, 0x2b, 6, 1, 5, 5, 7, 1, 31];
/// Length of the account key thumbprint in a challenge response.
const THUMBPRINT_CHARS: usize = 43;

/// A fake ACME server that runs until the test process exits.
pub struct TestAuthority {
    url: String,
    certificate: String,
    state: Arc<Mutex<AuthorityState>>,
}

struct AuthorityState {
    url: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// Addresses used for validation instead of ports 80 and 443 of the host name.
    gateway: [String; 2],
    orders: Vec<TestOrder>,
    accounts: usize,
    /// If set, challenge validation is postponed.
    is_slow: bool,
    /// If set, new orders are rejected as rate-limited.
    is_busy: bool,
    /// Start and end of the suggested renewal window (RFC 9773). `None` if the CA provides no renewal information.
    renewal_window: Option<[&'static str; 2]>,
}

#[derive(Default)]
struct TestOrder {
    hostname: String,
    profile: String,
    /// Challenge type that the client has selected.
    requested: String,
    /// Validation result, or `None` while validation is pending.
    checked: Option<Result<(), String>>,
    chain: String,
}

/// Status, `Location` header and body of a response.
type Response = (u16, String, Vec<u8>);

impl TestAuthority {
    /// Starts the CA. Challenges are validated against ports 8080 (HTTP) and 8443 (TLS) of the address `gateway`.
    pub fn start(gateway: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let served = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let state = Arc::new(Mutex::new(AuthorityState {
            url: url.clone(),
            issuer: CertifiedIssuer::self_signed(params, key).unwrap(),
            gateway: [8080, 8443].map(|port| format!("{gateway}:{port}")),
            orders: Vec::new(),
            accounts: 0,
            is_slow: false,
            is_busy: false,
            renewal_window: None,
        }));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivatePkcs8KeyDer::from(served.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![served.cert.der().clone()], PrivateKeyDer::Pkcs8(key))
            .unwrap();
        let config = Arc::new(config);
        let answering = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let config = Arc::clone(&config);
                let state = Arc::clone(&answering);
                // Ignore errors, which occur when a client is stopped mid-request.
                thread::spawn(move || drop(serve(stream, config, &state)));
            }
        });
        Self {
            url,
            certificate: served.cert.pem(),
            state,
        }
    }

    /// Returns an `acme-certificate` config entry that uses this CA.
    pub fn entry(&self, name: &str, hostname: &str) -> Value {
        json!({"Kind": "acme-certificate", "Name": name, "Hostnames": [hostname],
            "Directory": format!("{}/directory", self.url), "DirectoryCA": self.certificate})
    }

    /// Returns the CA's root certificate as PEM.
    pub fn root(&self) -> String {
        self.lock().issuer.as_ref().pem()
    }

    /// Returns the number of orders and the number of accounts.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.lock();
        (state.orders.len(), state.accounts)
    }

    /// Returns the profile of each order, or an empty string for an order without a profile.
    pub fn ordered_profiles(&self) -> Vec<String> {
        let state = self.lock();
        state
            .orders
            .iter()
            .map(|order| order.profile.clone())
            .collect()
    }

    /// Suggests this renewal window for every certificate. The times are in the format of RFC 3339.
    pub fn suggest_renewal(&self, start: &'static str, end: &'static str) {
        self.lock().renewal_window = Some([start, end]);
    }

    /// Sets whether challenge validation is postponed.
    pub fn set_slow(&self, is_slow: bool) {
        self.lock().is_slow = is_slow;
    }

    /// Sets whether new orders are rejected as rate-limited.
    pub fn set_busy(&self, is_busy: bool) {
        self.lock().is_busy = is_busy;
    }

    fn lock(&self) -> MutexGuard<'_, AuthorityState> {
        self.state.lock().unwrap()
    }
}

fn serve(
    stream: TcpStream,
    config: Arc<ServerConfig>,
    state: &Mutex<AuthorityState>,
) -> io::Result<()> {
    let tls = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut reader = BufReader::new(StreamOwned::new(tls, stream));
    let mut first = String::new();
    let mut length = 0;
    reader.read_line(&mut first)?;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim_end().to_ascii_lowercase();
        if let Some(text) = line.strip_prefix("content-length:") {
            length = text.trim().parse().unwrap_or_default();
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
    let payload = URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default());
    let payload = serde_json::from_slice(&payload.unwrap_or_default()).unwrap_or_default();
    let path = first.split(' ').nth(1).unwrap_or_default();
    let (status, location, body) = state.lock().unwrap().answer(path, &payload);
    // 34 hours: the interval at which Let's Encrypt allows another certificate for the same set of names.
    let retry_after = if status == 429 || path.starts_with("/renewal-info/") {
        "retry-after: 122400\r\n"
    } else {
        ""
    };
    let head = format!(
        "HTTP/1.1 {status} Answer\r\nreplay-nonce: nonce\r\nlocation: {location}\r\n{retry_after}connection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let is_head = first.starts_with("HEAD ");
    let stream = reader.get_mut();
    stream.write_all(head.as_bytes())?;
    if !is_head {
        stream.write_all(&body)?;
    }
    stream.conn.send_close_notify();
    stream.flush()
}

impl AuthorityState {
    fn answer(&mut self, path: &str, payload: &Value) -> Response {
        let url = self.url.clone();
        let json =
            |status, location: String, body: Value| (status, location, body.to_string().into());
        let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
        let at = parts.get(1).and_then(|at| at.parse::<usize>().ok());
        match (parts[0], at) {
            ("directory", _) => json(
                200,
                String::new(),
                json!({"newNonce": format!("{url}/nonce"), "newAccount": format!("{url}/account"),
                    "newOrder": format!("{url}/order"),
                    "renewalInfo": self.renewal_window.map(|_| format!("{url}/renewal-info"))}),
            ),
            ("renewal-info", _) => {
                let [start, end] = self.renewal_window.unwrap_or_default();
                json(
                    200,
                    String::new(),
                    json!({"suggestedWindow": {"start": start, "end": end}}),
                )
            }
            ("nonce", _) => json(200, String::new(), Value::Null),
            ("account", _) => {
                self.accounts += 1;
                let location = format!("{url}/account/{}", self.accounts);
                json(201, location, json!({"status": "valid"}))
            }
            ("order", None) if self.is_busy => json(
                429,
                String::new(),
                json!({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}),
            ),
            ("order", None) => {
                let hostname = payload["identifiers"][0]["value"].as_str();
                self.orders.push(TestOrder {
                    hostname: hostname.unwrap_or_default().to_owned(),
                    profile: payload["profile"].as_str().unwrap_or_default().to_owned(),
                    ..TestOrder::default()
                });
                let at = self.orders.len() - 1;
                json(201, format!("{url}/order/{at}"), self.order(at))
            }
            ("order", Some(at)) if at < self.orders.len() => {
                self.check(at);
                json(200, String::new(), self.order(at))
            }
            ("authorization", Some(at)) if at < self.orders.len() => {
                self.check(at);
                json(200, String::new(), self.authorization(at))
            }
            ("challenge", Some(at)) if at < self.orders.len() => {
                parts[2].clone_into(&mut self.orders[at].requested);
                let challenge = self.authorization(at)["challenges"][0].clone();
                json(200, String::new(), challenge)
            }
            ("finalize", Some(at)) if at < self.orders.len() => {
                self.issue(at, payload["csr"].as_str().unwrap_or_default());
                json(200, String::new(), self.order(at))
            }
            ("certificate", Some(at)) if at < self.orders.len() => {
                (200, String::new(), self.orders[at].chain.clone().into())
            }
            _ => json(404, String::new(), json!({"detail": format!("no {path}")})),
        }
    }

    fn order(&self, at: usize) -> Value {
        let url = &self.url;
        let order = &self.orders[at];
        let status = match &order.checked {
            _ if !order.chain.is_empty() => "valid",
            Some(Ok(())) => "ready",
            Some(Err(_)) => "invalid",
            None => "pending",
        };
        let certificate = (status == "valid").then(|| format!("{url}/certificate/{at}"));
        json!({"status": status, "authorizations": [format!("{url}/authorization/{at}")],
            "finalize": format!("{url}/finalize/{at}"), "certificate": certificate})
    }

    fn authorization(&self, at: usize) -> Value {
        let url = &self.url;
        let order = &self.orders[at];
        let (status, error) = match &order.checked {
            Some(Ok(())) => ("valid", Value::Null),
            Some(Err(why)) => ("invalid", json!({"detail": why})),
            None => ("pending", Value::Null),
        };
        let challenge = |kind: &str| {
            json!({"type": kind, "url": format!("{url}/challenge/{at}/{kind}"), "token": token(at),
                "status": status, "error": error})
        };
        json!({"identifier": {"type": "dns", "value": order.hostname}, "status": status,
            "challenges": [challenge("http-01"), challenge("tls-alpn-01")]})
    }

    /// Validates an order's challenge once, after the client has requested validation.
    fn check(&mut self, at: usize) {
        let is_waiting = self.is_slow;
        let order = &mut self.orders[at];
        if is_waiting || order.requested.is_empty() || order.checked.is_some() {
            return;
        }
        let [http, https] = &self.gateway;
        let checked = match order.requested.as_str() {
            "http-01" => check_http(http, &order.hostname, &token(at)),
            _ => check_tls(https, &order.hostname),
        };
        order.checked = Some(checked.map_err(|why| why.to_string()));
    }

    fn issue(&mut self, at: usize, request: &str) {
        let der = URL_SAFE_NO_PAD.decode(request).unwrap();
        let mut request = CertificateSigningRequestParams::from_der(&der.into()).unwrap();
        request.params.not_before = date_time_ymd(2020, 1, 1);
        request.params.not_after = date_time_ymd(2090, 1, 1);
        request.params.use_authority_key_identifier_extension = true;
        self.orders[at].chain = request.signed_by(&self.issuer).unwrap().pem();
    }
}

fn token(at: usize) -> String {
    format!("token-{at}")
}

/// Validates an HTTP-01 challenge against the gateway.
fn check_http(gateway: &str, hostname: &str, token: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(gateway)?;
    stream.set_read_timeout(Some(CHECK_TIMEOUT))?;
    let path = format!("/.well-known/acme-challenge/{token}");
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: {hostname}\r\nconnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let body = answer.split("\r\n\r\n").nth(1).unwrap_or_default();
    let account = body.trim_end().strip_prefix(&format!("{token}."));
    match account.filter(|account| account.len() == THUMBPRINT_CHARS) {
        Some(_) if answer.starts_with("HTTP/1.1 200 ") => Ok(()),
        _ => Err(io::Error::other(format!("the gateway answered {answer:?}"))),
    }
}

/// A verifier that accepts every certificate. Standard verifiers reject the challenge certificate because of its
/// unknown critical extension.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Validates a TLS-ALPN-01 challenge against the gateway.
fn check_tls(gateway: &str, hostname: &str) -> io::Result<()> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    config.alpn_protocols = vec![TLS_CHECK.to_vec()];
    let name = ServerName::try_from(hostname.to_owned()).unwrap();
    let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(gateway)?;
    stream.set_read_timeout(Some(CHECK_TIMEOUT))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream)?;
    }
    let presented = tls.peer_certificates().unwrap_or_default();
    let mut bytes = presented[0].windows(ACME_IDENTIFIER.len());
    if bytes.any(|bytes| bytes == ACME_IDENTIFIER) && tls.alpn_protocol() == Some(TLS_CHECK) {
        Ok(())
    } else {
        Err(io::Error::other("the gateway has another certificate"))
    }
}
