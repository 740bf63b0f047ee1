//! Tests calls from mesh services to external services through a terminating gateway.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use weft_harness::dns::{Recursor, RecursorBehavior};
use weft_harness::mesh::{Application, ask, intend, problems, proxy, register};
use weft_harness::{Api, World, output_text};
use weft_identity::CertificateFields;

const BANK: &str = "api.bank.example";

/// A certificate authority outside the mesh.
struct OutsideAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl OutsideAuthority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().pem();
        Self {
            issuer: Issuer::new(params, key),
            certificate,
        }
    }

    /// Issues a certificate for `name`. Returns the certificate and its private key as PEM.
    fn sign(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let signed = params.signed_by(&key, &self.issuer).unwrap();
        (signed.pem(), key.serialize_pem())
    }

    /// Issues a certificate for `name` and writes it and its key to the given files.
    fn write(&self, name: &str, certificate: &Path, key: &Path) {
        let (chain, private) = self.sign(name);
        std::fs::write(certificate, chain).unwrap();
        std::fs::write(key, private).unwrap();
    }
}

/// Serves HTTPS until the test process exits. Each response contains the request's host and the name in the client
/// certificate, or `nobody` if there is no certificate.
fn start_bank(authority: &OutsideAuthority, address: &str) -> SocketAddr {
    let (chain, key) = authority.sign(BANK);
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(authority.certificate.as_bytes());
    roots.add(root.unwrap()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let clients = clients.allow_unauthenticated().build().unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(chain.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        );
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind(address).unwrap();
    let bound = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let config = config.clone();
            // Ignore errors, which occur when a client closes its connection.
            std::thread::spawn(move || drop(serve(config, stream)));
        }
    });
    bound
}

fn serve(config: Arc<ServerConfig>, stream: TcpStream) -> io::Result<()> {
    let tls = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = BufReader::new(StreamOwned::new(tls, stream));
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        let host = fields.find(|(name, _)| name.eq_ignore_ascii_case("host"));
        let host = host.map_or("", |(_, host)| host);
        let client = stream.get_ref().conn.peer_certificates();
        let client = client.and_then(|chain| CertificateFields::read(chain.first()?));
        let client = client.and_then(|fields| fields.dns_names.into_iter().next());
        let body = format!("{host} {}", client.as_deref().unwrap_or("nobody"));
        let length = body.len();
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.get_mut().write_all(response.as_bytes())?;
        stream.get_mut().flush()?;
    }
}

/// Links `services` to the terminating gateway `out`.
fn link(agent: &Api, services: &Value) {
    agent.write_entry(&json!({"Kind": "terminating-gateway", "Name": "out", "Services": services}));
}

/// Registers the gateway `out`, with a token that may obtain the certificate of the linked `service`.
fn register_gateway(agent: &Api, address: &str, service: &str) {
    let gateway =
        json!({"Name": "out", "Kind": "terminating-gateway", "Address": address, "Port": 8443});
    let rules = format!(
        r#"service "out" {{ policy = "write" }} service "{service}" {{ policy = "write" }}"#
    );
    agent.with_rules(&rules).register(&gateway);
}

/// Registers a calling service that has a sidecar but no running application. Returns the address of its upstream.
fn register_caller(w: &World, n: usize, name: &str, number: u16, called: &str) -> String {
    let upstream = format!("{}:{}", w.address(n), 9_190 + number);
    let unused = format!("{}:{}", w.address(n), 8_080 + number);
    let unused = unused.parse().unwrap();
    let sidecar = proxy(name, 21_000 + number, unused, &[(called, &upstream)]);
    register(&w.at(n), unused, &sidecar);
    upstream
}

#[test]
fn terminating_gateway_originates_tls_and_enforces_intentions() {
    let recursor = Recursor::start(RecursorBehavior::Silence);
    let w = World::servers(1)
        .clients(2)
        .with(format!("-hcl=recursors = [\"{}\"]", recursor.address))
        .start();
    let at = w.at(11);
    let address = w.address(11);
    recursor.now(RecursorBehavior::Addresses(vec![
        address.parse::<Ipv4Addr>().unwrap().octets(),
    ]));
    let authority = OutsideAuthority::new();
    let bank = start_bank(&authority, &format!("{address}:9443"));
    let [ca, certificate, key] = ["ca.pem", "gateway.pem", "gateway.key"].map(|name| w.path(name));
    std::fs::write(&ca, &authority.certificate).unwrap();

    at.write_entry(&json!({"Kind": "service-defaults", "Name": "bank", "Protocol": "http"}));
    let instance = json!({"Node": "bank", "Address": BANK, "NodeMeta": {"external-node": "true"},
        "Service": {"Service": "bank", "Port": bank.port()}});
    let registered = at.put("/v1/catalog/register", instance.to_string());
    registered.unwrap().ok();
    link(&at, &json!([{"Name": "bank", "CAFile": ca}, {"Name": "*"}]));
    register_gateway(&at, &address, "bank");
    intend(&at, "web", "bank", "allow");
    intend(&at, "batch", "bank", "deny");
    let web = Api::new(&register_caller(&w, 12, "web", 1, "bank"));
    let batch = Api::new(&register_caller(&w, 12, "batch", 2, "bank"));

    let answers = |expected: &str| {
        let answer = web.get("/accounts").ok()?;
        (answer.status == 200 && answer.text() == expected).then_some(())
    };
    w.until("the bank to answer web", || {
        answers(&format!("{BANK} nobody"))
    });
    for metric in [
        "weft_gateway_certificate_expires_seconds",
        "weft_tls_ca_expires_seconds",
    ] {
        w.until(metric, || at.metric(metric).filter(|end| *end > 1e9));
    }
    w.until("the gateway to refuse batch", || {
        let answer = batch.get("/accounts").ok()?;
        assert_ne!(answer.status, 200, "an intention denies it");
        (answer.status == 403).then_some(())
    });
    w.until("the gateway to have no problem", || {
        problems(&at).is_empty().then_some(())
    });
    let links = at.get("/v1/catalog/gateway-services/out").unwrap().ok();
    assert_eq!(links.json()[0]["Service"]["Name"], "bank");
    let callable = at.get("/v1/health/connect/bank").unwrap().ok().json();
    assert_eq!(callable[0]["Service"]["Service"], "out");

    // Add a client certificate, then replace it while it is in use.
    authority.write("first.example", &certificate, &key);
    let both = json!([{"Name": "bank", "CAFile": ca, "CertFile": certificate, "KeyFile": key}]);
    link(&at, &both);
    w.until("the bank to see a certificate", || {
        answers(&format!("{BANK} first.example"))
    });
    authority.write("second.example", &certificate, &key);
    w.until("the bank to see the new certificate", || {
        answers(&format!("{BANK} second.example"))
    });
    std::fs::write(&certificate, "no certificate").unwrap();
    w.until("the status to name the file", || {
        let found = problems(&at);
        let is_named = |one: &String| one.starts_with("gateway.certificate ");
        found.iter().any(is_named).then_some(())
    });
    assert_eq!(answers(&format!("{BANK} second.example")), Some(()));

    // Without the gateway, calls must fail instead of bypassing it.
    let removed = at.put("/v1/agent/service/deregister/out", "");
    removed.unwrap().ok();
    w.until("web to have no gateway", || {
        let answer = web.get("/accounts").ok()?;
        let reason = answer.header("x-weft-reason");
        (answer.status == 503 && reason == Some("egress.no_gateway")).then_some(())
    });
    let explained = output_text(&w.cli(1, &["explain", "call", "web", "bank"]));
    assert!(explained.contains("no terminating gateway"), "{explained}");
}

#[test]
fn connections_reach_destination_without_catalog_instances() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let address = w.address(11);
    let ledger = Application::start("ledger", &format!("{address}:9000"));
    let destination = json!({"Addresses": [address], "Port": ledger.address().port()});
    at.write_entry(
        &json!({"Kind": "service-defaults", "Name": "ledger", "Protocol": "tcp",
            "Destination": destination}),
    );
    link(&at, &json!([{"Name": "*"}]));
    register_gateway(&at, &address, "ledger");
    intend(&at, "web", "ledger", "allow");
    intend(&at, "batch", "ledger", "deny");
    let web = register_caller(&w, 1, "web", 1, "ledger");
    let batch = register_caller(&w, 1, "batch", 2, "ledger");
    w.until("the ledger to answer web", || {
        (ask(&web).ok()? == "ledger").then_some(())
    });
    assert!(ask(&batch).is_err(), "an intention denies it");
}

#[test]
fn subset_filters_instances_behind_terminating_gateway() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let address = w.address(11);
    let _instances = [("v1", 9_001), ("v2", 9_002)].map(|(version, port)| {
        let service = json!({"Service": "ledger", "Port": port, "Meta": {"version": version}});
        let instance = json!({"Node": version, "Address": address, "Service": service});
        at.put("/v1/catalog/register", instance.to_string())
            .unwrap()
            .ok();
        Application::start(version, &format!("{address}:{port}"))
    });
    link(&at, &json!([{"Name": "ledger"}]));
    register_gateway(&at, &address, "ledger");
    intend(&at, "web", "ledger", "allow");
    let web = register_caller(&w, 1, "web", 1, "ledger");
    for (default, expected) in [("v1", &["v1"][..]), ("v2", &["v2"]), ("", &["v1", "v2"])] {
        let subset = |version| json!({"Filter": format!("Service.Meta.version == {version}")});
        at.write_entry(&json!({"Kind": "service-resolver", "Name": "ledger", "DefaultSubset": default,
            "Subsets": {"v1": subset("v1"), "v2": subset("v2")}, "LoadBalancer": {"Policy": "round_robin"}}));
        w.until(&format!("only {expected:?} to answer"), || {
            let answers: BTreeSet<String> =
                (0..20).map(|_| ask(&web).ok()).collect::<Option<_>>()?;
            answers.iter().eq(expected).then_some(())
        });
    }
}

#[test]
fn ring_hash_is_sticky_behind_terminating_gateway() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let address = w.address(11);
    let _instances = [("one", 9_001), ("two", 9_002)].map(|(node, port)| {
        let service = json!({"Service": "ledger", "Port": port});
        let instance = json!({"Node": node, "Address": address, "Service": service});
        at.put("/v1/catalog/register", instance.to_string())
            .unwrap()
            .ok();
        Application::start(node, &format!("{address}:{port}"))
    });
    at.write_entry(&json!({"Kind": "service-defaults", "Name": "ledger", "Protocol": "http"}));
    let balancer = json!({"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}]});
    at.write_entry(
        &json!({"Kind": "service-resolver", "Name": "ledger", "LoadBalancer": balancer}),
    );
    link(&at, &json!([{"Name": "ledger"}]));
    register_gateway(&at, &address, "ledger");
    intend(&at, "web", "ledger", "allow");
    let web = Api::new(&register_caller(&w, 1, "web", 1, "ledger"));
    w.until("a response", || {
        web.get("/").ok().filter(|reply| reply.status == 200)
    });
    let instances = || {
        Vec::from_iter((0..40).map(|user| {
            web.get_with("/", &format!("x-user: {user}"))
                .unwrap()
                .ok()
                .text()
        }))
    };
    let first = instances();
    assert_eq!(BTreeSet::from_iter(&first).len(), 2);
    assert_eq!(instances(), first);
}
