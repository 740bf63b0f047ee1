//! Tests external clients that reach mesh services through a gateway.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertifiedKey, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use weft_harness::issuer::TokenIssuer;
use weft_harness::mesh::{Application, intend, problems, proxy, register, register_gateway};
use weft_harness::{Api, World};

const HOST: &str = "api.shop.example";
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// An HTTP response, reduced to its status, `Location` header and body.
#[derive(Debug, PartialEq, Eq)]
struct Response {
    status: u16,
    location: String,
    body: String,
}

/// An HTTP client that sends all requests over a single connection.
struct WebClient<S: Read + Write>(BufReader<S>);

impl WebClient<TcpStream> {
    fn plain(address: &str) -> io::Result<Self> {
        Ok(Self(BufReader::new(connect(address)?)))
    }
}

impl WebClient<StreamOwned<ClientConnection, TcpStream>> {
    /// Connects over TLS, trusting only `certificate` and verifying it against `host`.
    fn with_tls(address: &str, host: &str, certificate: &str) -> io::Result<Self> {
        Self::with_own_certificate(address, host, certificate, None)
    }

    /// Like `with_tls`, but presents the client certificate `own` if it is set.
    fn with_own_certificate(
        address: &str,
        host: &str,
        certificate: &str,
        own: Option<&CertifiedKey<KeyPair>>,
    ) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        let trusted = rustls::pki_types::CertificateDer::from_pem_slice(certificate.as_bytes());
        roots.add(trusted.unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match own {
            None => config.with_no_client_auth(),
            Some(own) => {
                let key = PrivateKeyDer::from_pem_slice(own.signing_key.serialize_pem().as_bytes());
                let chain = vec![own.cert.der().clone()];
                config.with_client_auth_cert(chain, key.unwrap()).unwrap()
            }
        };
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let stream = StreamOwned::new(tls, connect(address)?);
        Ok(Self(BufReader::new(stream)))
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let address = address.parse().map_err(io::Error::other)?;
    let stream = TcpStream::connect_timeout(&address, TIME_LIMIT)?;
    stream.set_read_timeout(Some(TIME_LIMIT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl<S: Read + Write> WebClient<S> {
    fn get(&mut self, host: &str, path: &str) -> io::Result<Response> {
        let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n");
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, head));
            }
        }
        let field = |name: &str| {
            let fields = head.lines().filter_map(|line| line.split_once(": "));
            let mut same = fields.filter(|(other, _)| other.eq_ignore_ascii_case(name));
            same.next().map(|(_, value)| value.to_owned())
        };
        let length = field("content-length").and_then(|text| text.parse().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        self.0.read_exact(&mut body)?;
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        Ok(Response {
            status: status.unwrap_or_default(),
            location: field("location").unwrap_or_default(),
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}

/// Builds a route for the gateway `edge` that splits requests for `path` across `services` by weight.
fn route(name: &str, path: &str, services: &[(&str, u32)]) -> Value {
    let services = services.iter();
    let services: Vec<Value> = services
        .map(|(name, weight)| json!({"Name": name, "Weight": weight}))
        .collect();
    json!({"Kind": "http-route", "Name": name, "Hostnames": [HOST],
        "Parents": [{"Name": "edge", "SectionName": "tls"}],
        "Rules": [{"Matches": [{"Path": {"Match": "prefix", "Value": path}}], "Services": services}]})
}

/// Starts HTTP services with sidecars on the server and allows the gateway `edge` to call them. Each application
/// responds with its name.
fn services(w: &World, names: &[&str]) -> Vec<Application> {
    let at = w.at(1);
    let ports = (9_000_u16..).zip(21_000_u16..);
    let applications = names.iter().zip(ports).map(|(name, (port, proxy_port))| {
        let application = Application::start(name, &format!("{}:{port}", w.address(1)));
        at.write_entry(&json!({"Kind": "service-defaults", "Name": name, "Protocol": "http"}));
        intend(&at, "edge", name, "allow");
        let sidecar = proxy(name, proxy_port, application.address(), &[]);
        register(&at, application.address(), &sidecar);
        application
    });
    applications.collect()
}

#[test]
fn gateway_routes_external_requests_by_host_and_path() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let _applications = services(&w, &["orders", "orders-next", "cart"]);
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let certificate = made.cert.pem();
    at.write_entry(
        &json!({"Kind": "inline-certificate", "Name": "shop", "Certificate": certificate,
            "PrivateKey": made.signing_key.serialize_pem()}),
    );
    let tls = json!({"Certificates": [{"Kind": "inline-certificate", "Name": "shop"}]});
    at.write_entry(&json!({"Kind": "api-gateway", "Name": "edge", "Meta": {"weft-https-redirect": "true"}, "Listeners": [
            {"Name": "web", "Port": 8080, "Protocol": "http"},
            {"Name": "tls", "Port": 8443, "Protocol": "http", "Hostname": "*.shop.example", "TLS": tls}]}),
    );
    at.write_entry(&route(
        "orders",
        "/orders",
        &[("orders", 9), ("orders-next", 1)],
    ));
    at.write_entry(&route("cart", "/cart", &[("cart", 1)]));
    let gateway =
        json!({"Name": "edge", "Kind": "api-gateway", "Address": w.address(11), "Port": 8443});
    register_gateway(&at, &gateway);

    let [http, https] = [8080, 8443].map(|port| format!("{}:{port}", w.address(11)));
    let mut client = w.until("the gateway to serve the cart", || {
        let mut client = WebClient::with_tls(&https, HOST, &certificate).ok()?;
        let answer = client.get(HOST, "/cart").ok()?;
        (answer.status == 200 && answer.body == "cart").then_some(client)
    });
    assert_eq!(problems(&at), [""; 0]);

    // Expect 10% of 1,000 requests. The bounds 50 and 150 are five standard deviations from the mean.
    let answers = (0..1_000).map(|_| client.get(HOST, "/orders/1").unwrap().body);
    let next = answers.filter(|body| {
        assert!(body == "orders" || body == "orders-next", "{body}");
        body == "orders-next"
    });
    let next = next.count();
    assert!((50..=150).contains(&next), "{next} of 1,000");

    let redirect = WebClient::plain(&http)
        .unwrap()
        .get(HOST, "/cart?a=1")
        .unwrap();
    assert_eq!(redirect.status, 308);
    let target = redirect.location.strip_prefix("https://api.shop.example");
    assert!(
        target.is_some_and(|rest| rest.ends_with("/cart?a=1")),
        "{redirect:?}"
    );

    // Removing a route must not affect other routes or open connections.
    at.delete("/v1/config/http-route/orders").unwrap().ok();
    w.until("the route to be gone", || {
        assert_eq!(client.get(HOST, "/cart").unwrap().body, "cart");
        (client.get(HOST, "/orders/1").unwrap().status == 404).then_some(())
    });
    assert_eq!(client.get(HOST, "/cart").unwrap().body, "cart");
}

#[test]
fn gateway_enforces_per_route_jwt_requirements() {
    let w = World::servers(1).clients(1).start();
    let issuer = TokenIssuer::start();
    let at = w.at(1);
    let _applications = services(&w, &["orders", "cart"]);
    let provider = |audience: &str| {
        json!({"Kind": "jwt-provider", "Name": "corp", "Issuer": issuer.url(), "Audiences": [audience],
            "JSONWebKeySet": {"Remote": {"URI": format!("{}/keys", issuer.url()), "CacheDuration": "1h"}}})
    };
    at.write_entry(&provider("shop"));
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let certificate = made.cert.pem();
    at.write_entry(
        &json!({"Kind": "inline-certificate", "Name": "shop", "Certificate": certificate,
            "PrivateKey": made.signing_key.serialize_pem()}),
    );
    let any = json!({"JWT": {"Providers": [{"Name": "corp"}]}});
    let tls = json!({"Certificates": [{"Kind": "inline-certificate", "Name": "shop"}]});
    at.write_entry(
        &json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [
            {"Name": "web", "Port": 8080, "Protocol": "http", "Default": any},
            {"Name": "tls", "Port": 8443, "Protocol": "http", "Default": any, "TLS": tls}]}),
    );
    let buyers = json!([{"Name": "corp", "VerifyClaims": [{"Path": ["role"], "Value": "buyer"}]}]);
    for (name, filters) in [
        ("cart", json!({})),
        ("orders", json!({"JWT": {"Providers": buyers}})),
    ] {
        let path = json!({"Match": "prefix", "Value": format!("/{name}")});
        let rule =
            json!({"Matches": [{"Path": path}], "Filters": filters, "Services": [{"Name": name}]});
        at.write_entry(&json!({"Kind": "http-route", "Name": name, "Parents": [{"Name": "edge"}], "Rules": [rule]}),
        );
    }
    // Run the gateway on a client agent, which must fetch the private key from a server.
    let here = w.at(11);
    let address = w.address(11);
    let gateway = json!({"Name": "edge", "Kind": "api-gateway", "Address": address, "Port": 8080});
    register_gateway(&here, &gateway);

    let edge = Api::new(&format!("{address}:8080"));
    let token = |role: &str| issuer.sign(&json!({"aud": "shop", "role": role}));
    let ask = |path: &str, token: &str| {
        let answer = edge.get_with(path, &format!("Authorization: Bearer {token}"));
        answer.map(|answer| answer.status)
    };
    let guest = token("guest");
    let buyer = token("buyer");
    w.until("the gateway to serve the cart", || {
        (ask("/cart", &guest).ok()? == 200).then_some(())
    });
    let without = edge.get("/cart").unwrap();
    assert_eq!(
        (without.status, without.header("x-weft-reason")),
        (401, Some("jwt.missing"))
    );
    let stranger = TokenIssuer::start().sign(&json!({"aud": "shop", "role": "buyer"}));
    for (token, status) in [(&guest, 403), (&stranger, 401), (&buyer, 200)] {
        assert_eq!(ask("/orders", token).unwrap(), status);
    }
    let https = format!("{address}:8443");
    let without = w.until("the port with TLS to answer", || {
        let mut client = WebClient::with_tls(&https, HOST, &certificate).ok()?;
        client.get(HOST, "/cart").ok()
    });
    assert_eq!(without.status, 401);
    assert_eq!(problems(&here), [""; 0]);

    // The running gateway picks up a rotated issuer key and a change to the provider entry.
    issuer.rotate();
    let newest = token("buyer");
    w.until("the new key to be found", || {
        match ask("/orders", &newest).unwrap() {
            200 => Some(()),
            status => {
                assert_eq!(status, 503);
                None
            }
        }
    });
    at.write_entry(&provider("warehouse"));
    w.until("the token to be for another audience", || {
        (ask("/orders", &newest).unwrap() == 401).then_some(())
    });
}

#[test]
fn gateway_requires_client_certificate_from_configured_ca() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let _applications = services(&w, &["orders"]);
    let names = [HOST, "partner.example", "other.example"];
    let made = names.map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    let [shop, partner, other] = made;
    let certificate = shop.cert.pem();
    let authority = w.path("clients.pem");
    std::fs::write(&authority, partner.cert.pem()).unwrap();
    for entry in [
        json!({"Kind": "inline-certificate", "Name": "shop", "Certificate": certificate,
            "PrivateKey": shop.signing_key.serialize_pem()}),
        json!({"Kind": "file-system-certificate", "Name": "clients", "Certificate": authority}),
        json!({"Kind": "api-gateway", "Name": "edge",
            "FrontendTLS": {"Default": {"CACertificateRefs": [{"Name": "clients"}]}},
            "Listeners": [{"Name": "tls", "Port": 8443, "Protocol": "http",
                "TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "shop"}]}}]}),
        route("orders", "/orders", &[("orders", 1)]),
    ] {
        at.write_entry(&entry);
    }
    let address = w.address(11);
    let gateway = json!({"Name": "edge", "Kind": "api-gateway", "Address": address, "Port": 8443});
    register_gateway(&at, &gateway);

    let https = format!("{address}:8443");
    let get = |own| {
        let mut client = WebClient::with_own_certificate(&https, HOST, &certificate, own)?;
        client.get(HOST, "/orders")
    };
    let serves = |own| {
        let answer = get(Some(own)).ok()?;
        (answer.status == 200 && answer.body == "orders").then_some(())
    };
    w.until("the partner to be served", || serves(&partner));
    assert_eq!(problems(&at), [""; 0]);
    assert!(get(None).is_err() && get(Some(&other)).is_err());

    // The gateway reloads the CA file without a restart.
    std::fs::write(&authority, other.cert.pem()).unwrap();
    w.until("clients of the new authority to be served", || {
        serves(&other)
    });
    assert!(get(Some(&partner)).is_err());
}

#[test]
fn gateway_calls_are_subject_to_intentions() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let _applications = services(&w, &["web"]);
    let address = w.address(11);
    let exposed = w.cli(
        11,
        &[
            "connect",
            "expose",
            "-service=web",
            "-ingress-gateway=front",
            "-port=8081",
            "-protocol=http",
            "-host=web.example",
        ],
    );
    assert!(
        exposed.status.success(),
        "{}",
        weft_harness::output_text(&exposed)
    );
    let gateway =
        json!({"Name": "front", "Kind": "ingress-gateway", "Address": address, "Port": 8081});
    register_gateway(&at, &gateway);

    let at_gateway = format!("{address}:8081");
    let get = |host: &str| WebClient::plain(&at_gateway)?.get(host, "/");
    w.until("the gateway to serve web", || {
        let answer = get("web.example").ok()?;
        (answer.status == 200 && answer.body == "web").then_some(())
    });
    assert_eq!(get("other.example").unwrap().status, 404);

    intend(&at, "front", "web", "deny");
    w.until("web to refuse the gateway", || {
        let answer = get("web.example").ok()?;
        (answer.status == 403).then_some(())
    });
    w.until("the status to name the intention", || {
        let found = problems(&at);
        let mut found = found.iter();
        found
            .find(|one| one.starts_with("gateway.intention "))
            .map(drop)
    });

    // A port conflict is reported as a gateway problem only, not as a proxy problem.
    let taken = std::net::TcpListener::bind(format!("{address}:8082")).unwrap();
    at.write_entry(
        &json!({"Kind": "ingress-gateway", "Name": "front", "Listeners": [
            {"Port": 8082, "Protocol": "http", "Services": [{"Name": "web"}]}]}),
    );
    w.until("the status to name the port", || {
        let found = problems(&at);
        let is_named = |one: &&String| one.starts_with("gateway.listen ") && one.contains(":8082");
        found.iter().find(is_named).map(drop)
    });
    assert_eq!(
        problems(&at)
            .iter()
            .filter(|one| one.starts_with("proxy."))
            .count(),
        0
    );
    drop(taken);
}
