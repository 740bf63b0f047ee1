//! Tests that gateways obtain their certificates automatically from an ACME CA.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use weft_harness::authority::TestAuthority;
use weft_harness::mesh::{Application, intend, proxy, register, register_gateway};
use weft_harness::process::Process;
use weft_harness::{Api, World, cannot_run};

const HOST: &str = "api.shop.example";
/// DNS name of the gateway, as served by its local agent.
const DNS_HOST: &str = "edge.service.consul";
const OVERDUE: &str = r#"weft_acme_renewal_overdue_seconds{certificate="shop"}"#;
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Starts a service on agent `n` behind a gateway that serves the certificate `shop`. `listeners` are added to the
/// gateway's TLS listener.
fn serve_shop(w: &World, n: usize, listeners: &[Value]) -> Application {
    let at = w.at(n);
    let application = Application::start("shop", &format!("{}:9000", w.address(n)));
    at.write_entry(&json!({"Kind": "service-defaults", "Name": "shop", "Protocol": "http"}));
    intend(&at, "edge", "shop", "allow");
    let sidecar = proxy("shop", 21_000, application.address(), &[]);
    register(&at, application.address(), &sidecar);
    let tls = json!({"Certificates": [{"Kind": "acme-certificate", "Name": "shop"}]});
    let mut listeners = listeners.to_vec();
    listeners.push(json!({"Name": "tls", "Port": 8443, "Protocol": "http", "TLS": tls}));
    at.write_entry(&json!({"Kind": "api-gateway", "Name": "edge", "Meta": {"weft-https-redirect": "true"}, "Listeners": listeners}),
    );
    at.write_entry(&json!({"Kind": "http-route", "Name": "shop", "Hostnames": [HOST, DNS_HOST], "Parents": [{"Name": "edge"}],
            "Rules": [{"Services": [{"Name": "shop"}]}]}),
    );
    let gateway =
        json!({"Name": "edge", "Kind": "api-gateway", "Address": w.address(n), "Port": 8443});
    register_gateway(&at, &gateway);
    application
}

/// Returns a plaintext HTTP listener.
fn plain() -> Value {
    json!({"Name": "web", "Port": 8080, "Protocol": "http"})
}

/// Sends an HTTPS request on a new connection, trusting only the CA `root`. Returns the body and the server's
/// certificate.
fn get(address: &str, host: &str, path: &str, root: &str) -> io::Result<(String, Vec<u8>)> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(root.as_bytes()).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    let stream = TcpStream::connect_timeout(&address.parse().unwrap(), TIME_LIMIT)?;
    stream.set_read_timeout(Some(TIME_LIMIT))?;
    let mut stream = StreamOwned::new(tls, stream);
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body);
    let body = body.filter(|_| answer.starts_with("HTTP/1.1 200 "));
    let body = body.ok_or_else(|| io::Error::other(answer.clone()))?;
    let served = stream.conn.peer_certificates().unwrap_or_default();
    Ok((body.to_owned(), served[0].to_vec()))
}

/// Sends a request to the shop, and returns the certificate of the gateway.
fn visit(address: &str, host: &str, root: &str) -> io::Result<Vec<u8>> {
    let (body, certificate) = get(address, host, "/", root)?;
    if body == "shop" {
        Ok(certificate)
    } else {
        Err(io::Error::other(body))
    }
}

/// Returns the state and reason of the first ACME certificate.
fn state(agent: &Api) -> (String, String) {
    let listed = agent.get("/v1/acme/certificates").unwrap().ok().json();
    let text = |name: &str| listed[0][name].as_str().unwrap_or_default().to_owned();
    (text("State"), text("Reason"))
}

#[test]
fn certificate_is_issued_and_renewed_without_failed_requests() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let authority = TestAuthority::start(&w.address(11));
    at.write_entry(&authority.entry("shop", HOST));
    // No order is created while there is no gateway, because failed challenges count against the CA's rate limits.
    w.until("the reason of the wait", || {
        (state(&at).1 == "acme.no_listener").then_some(())
    });
    assert_eq!(authority.counts(), (0, 0));

    let _application = serve_shop(&w, 11, &[plain()]);
    let address = format!("{}:8443", w.address(11));
    let root = authority.root();
    let first = w.until("the gateway to serve the certificate", || {
        visit(&address, HOST, &root).ok()
    });
    assert_eq!(authority.counts(), (1, 1));
    assert_eq!(state(&at), ("issued".to_owned(), String::new()));

    let renewed = w.cli(11, &["acme", "renew", "shop"]);
    assert!(
        renewed.status.success(),
        "{}",
        weft_harness::output_text(&renewed)
    );
    let second = w.until("another certificate", || {
        let served = visit(&address, HOST, &root).expect("every request is answered");
        (served != first).then_some(served)
    });
    assert_eq!(authority.counts(), (2, 1), "the account is used again");

    // A failed renewal keeps the current certificate and is reported in the status.
    authority.set_busy(true);
    w.cli(11, &["acme", "renew", "shop"]);
    w.until("the reason of the failure", || {
        (state(&at).1 == "acme.rate_limited").then_some(())
    });
    assert_eq!(state(&at).0, "renewal-failed");
    assert_eq!(visit(&address, HOST, &root).unwrap(), second);
    let gateway = at.get("/v1/config/api-gateway/edge").unwrap().ok().json();
    let conditions = gateway["Status"]["Conditions"].as_array().unwrap().clone();
    let failed = conditions
        .iter()
        .find(|condition| condition["Reason"] == "RenewalFailed");
    let message = failed.unwrap()["Message"].as_str().unwrap();
    assert!(message.contains("too many orders"), "{message}");
    let metrics = w
        .at(1)
        .get("/v1/agent/metrics?format=prometheus")
        .unwrap()
        .ok();
    let expected = r#"weft_acme_certificate_expires_seconds{certificate="shop"}"#;
    assert!(metrics.text().contains(expected));
    w.until("the renewal to be reported as overdue", || {
        w.at(1).metric(OVERDUE).filter(|seconds| *seconds > 0.0)
    });
}

#[test]
fn changing_profile_orders_new_certificate() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let authority = TestAuthority::start(&w.address(11));
    let _application = serve_shop(&w, 11, &[plain()]);
    let address = format!("{}:8443", w.address(11));
    let mut entry = authority.entry("shop", HOST);
    let mut served = Vec::new();
    for profile in ["", "shortlived", ""] {
        entry["Profile"] = profile.into();
        at.write_entry(&entry);
        served = w.until("the gateway to serve a new certificate", || {
            let certificate = visit(&address, HOST, &authority.root()).ok();
            certificate.filter(|certificate| *certificate != served)
        });
    }
    w.until("no order to be due", || {
        w.at(1).metric(OVERDUE).filter(|seconds| *seconds == 0.0)
    });
    assert_eq!(authority.ordered_profiles(), ["", "shortlived", ""]);
}

#[test]
fn renewal_follows_window_suggested_by_ca() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let authority = TestAuthority::start(&w.address(11));
    // The certificate is valid from 2020 to 2090, so weft itself would renew it in 2066.
    authority.suggest_renewal("2075-03-01T00:00:00Z", "2075-03-02T00:00:00Z");
    let _application = serve_shop(&w, 11, &[plain()]);
    at.write_entry(&authority.entry("shop", HOST));
    w.until("the renewal to move into the window", || {
        let listed = at.try_json("/v1/acme/certificates")?;
        let renewal = listed[0]["RenewalAt"].as_str()?;
        renewal.starts_with("2075-03-01T").then_some(())
    });
}

#[test]
fn new_leader_resumes_pending_order() {
    let mut w = World::servers(3).clients(1).start();
    let authority = TestAuthority::start(&w.address(11));
    authority.set_slow(true);
    let _application = serve_shop(&w, 11, &[plain()]);
    w.at(11).write_entry(&authority.entry("shop", HOST));
    // `NextAttempt` is set while the order is being created, and cleared once the order is stored.
    let is_stored = |agent: &Api| {
        let listed = agent.get("/v1/acme/certificates").unwrap().ok().json();
        listed[0]["NextAttempt"].is_null()
    };
    w.until("the order to be stored", || {
        (authority.counts() == (1, 1) && is_stored(&w.at(11))).then_some(())
    });
    let leader = w.leader();
    w.kill(leader);
    authority.set_slow(false);
    let address = format!("{}:8443", w.address(11));
    let root = authority.root();
    w.until("the gateway to serve the certificate", || {
        visit(&address, HOST, &root).ok()
    });
    assert_eq!(authority.counts(), (1, 1));
}

#[test]
fn gateway_without_http_listener_obtains_certificate() {
    let w = World::servers(1).clients(1).start();
    let authority = TestAuthority::start(&w.address(11));
    w.at(11).write_entry(&authority.entry("shop", HOST));
    let _application = serve_shop(&w, 11, &[]);
    let address = format!("{}:8443", w.address(11));
    let root = authority.root();
    w.until("the gateway to serve the certificate", || {
        visit(&address, HOST, &root).ok()
    });
    assert_eq!(authority.counts(), (1, 1));
}

/// Pebble, the ACME test server from Let's Encrypt. Available as a Debian package.
struct PebbleAuthority {
    _process: Process,
}

impl PebbleAuthority {
    const DIRECTORY: u16 = 14_000;
    const MANAGEMENT: u16 = 15_000;

    /// Starts Pebble at `address`, using the agent at that address as its DNS resolver.
    fn start(w: &World, address: &str) -> (Self, Value) {
        let served = rcgen::generate_simple_self_signed([address.to_owned()]).unwrap();
        let files = ["pebble.json", "pebble.pem", "pebble-key.pem"].map(|name| w.path(name));
        let config = json!({"pebble": {
            "listenAddress": format!("{address}:{}", Self::DIRECTORY),
            "managementListenAddress": format!("{address}:{}", Self::MANAGEMENT),
            "certificate": files[1], "privateKey": files[2], "httpPort": 8080, "tlsPort": 8443}});
        let contents = [
            config.to_string(),
            served.cert.pem(),
            served.signing_key.serialize_pem(),
        ];
        for (file, content) in files.iter().zip(contents) {
            std::fs::write(file, content).unwrap();
        }
        let mut command = Command::new("pebble");
        command
            .arg("-config")
            .arg(&files[0])
            .args(["-dnsserver", &format!("{address}:8600")])
            .env("PEBBLE_VA_NOSLEEP", "1");
        let process = Process::spawn(&mut command, &w.path("pebble.log"));
        let process = process.unwrap_or_else(|cause| cannot_run(cause));
        let entry = json!({"Kind": "acme-certificate", "Name": "shop", "Hostnames": [DNS_HOST],
            "Directory": format!("https://{address}:{}/dir", Self::DIRECTORY), "DirectoryCA": served.cert.pem()});
        (Self { _process: process }, entry)
    }
}

#[test]
#[ignore = "needs pebble"]
fn pebble_issues_and_renews_certificate() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let host = w.address(11);
    let (_authority, entry) = PebbleAuthority::start(&w, &host);
    let _application = serve_shop(&w, 11, &[plain()]);
    at.write_entry(&entry.clone());
    let trusted = entry["DirectoryCA"].as_str().unwrap();
    let management = format!("{host}:{}", PebbleAuthority::MANAGEMENT);
    let root = w.until("the root of pebble", || {
        get(&management, &host, "/roots/0", trusted).ok()
    });
    let address = format!("{host}:8443");
    let first = w.until("the gateway to serve the certificate", || {
        visit(&address, DNS_HOST, &root.0).ok()
    });
    let renewed = w.cli(11, &["acme", "renew", "shop"]);
    assert!(
        renewed.status.success(),
        "{}",
        weft_harness::output_text(&renewed)
    );
    w.until("another certificate", || {
        let served = visit(&address, DNS_HOST, &root.0).expect("every request is answered");
        (served != first).then_some(())
    });
}
