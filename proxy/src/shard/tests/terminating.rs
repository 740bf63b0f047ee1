//! Tests for calls to external services through a terminating gateway.

use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::data_plane::DataPlane;
use crate::plan::external::{ExternalInstancePlan, ExternalServicePlan, ExternalTlsPlan};
use crate::plan::{InboundPlan, ProxySnapshot, ServicePlan};

const MAIL: &str = "mail.example";

/// Like [`application`], with TLS. Also returns its self-signed certificate for [`MAIL`].
async fn secure_application(name: &'static str) -> (SocketAddr, String) {
    let made = rcgen::generate_simple_self_signed([MAIL.to_owned()]).unwrap();
    let certificate = made.cert.pem();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(made.signing_key.serialize_pem().as_bytes()).unwrap(),
        );
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                // The handshake fails if the client does not trust the certificate.
                let Ok(stream) = acceptor.accept(stream).await else {
                    return;
                };
                let (mut reading, mut writing) = tokio::io::split(stream);
                writing.write_all(name.as_bytes()).await.unwrap();
                let _ = tokio::io::copy(&mut reading, &mut writing).await;
                let _ = writing.shutdown().await;
            });
        }
    });
    (address, certificate)
}

/// Builds a service that is linked to the gateway `out`. A name like `v2.db` selects subset `v2` of `db`.
fn linked(
    mesh: &TestMesh,
    name: &str,
    port: SocketAddr,
    instance: SocketAddr,
    tls: Option<ExternalTlsPlan>,
) -> Arc<ServicePlan> {
    let id = format!("out/{name}");
    let (subset, name) = name.split_once('.').unwrap_or(("", name));
    let external = ExternalServicePlan {
        hash: Vec::new(),
        gateway: "out".into(),
        ports: vec![port],
        instances: vec![ExternalInstancePlan {
            address: instance,
            weight: 1,
            hostname: String::new(),
        }],
        tls,
        rewrites_host: true,
        subset: subset.to_owned(),
        policy: Default::default(),
    };
    Arc::new(ServicePlan {
        exposed: Default::default(),
        gateway_rates: Default::default(),
        id,
        name: name.into(),
        leaf: Some(mesh.leaf_plan(name)),
        inbound: Some(InboundPlan {
            authorizers: Default::default(),
            bind: port,
            application: TcpOrUnixAddress::Tcp("0.0.0.0:0".parse().unwrap()),
            ports: Default::default(),
            connect_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(30),
            idle_timeout: Duration::ZERO,
            max_connections: 100,
            intentions: intentions(ALLOW_WEB),
            http: None,
            rates: Vec::new(),
            plaintext: PlaintextPolicy::NotCaptured,
            jwt_providers: Vec::new(),
            external: Some(external),
            peers: Vec::new(),
        }),
        upstreams: Vec::new(),
        captured: None,
        container: None,
        gateway_ports: Vec::new(),
        passthrough: None,
        log: None,
        tracing: None,
        outage_timeout: Duration::ZERO,
    })
}

#[test]
fn terminating_gateway_serves_only_linked_services() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let port = unused_address().await;
        let (secure, certificate) = secure_application("mail:").await;
        let tls = |server_name: &str| {
            Some(ExternalTlsPlan {
                authorities: certificate.as_str().into(),
                certificate: None,
                server_name: server_name.to_owned(),
            })
        };
        let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
        let snapshot = ProxySnapshot {
            index: 1,
            trust: Some(Arc::new(mesh.trust())),
            services: vec![
                linked(&mesh, "db", port, application("db:").await, None),
                linked(&mesh, "v2.db", port, application("v2:").await, None),
                linked(&mesh, "mail", port, secure, tls(MAIL)),
                // The instance's certificate matches neither `post.example` nor its IP address.
                linked(&mesh, "post", port, secure, tls("post.example")),
                linked(&mesh, "pop", port, secure, tls("")),
            ],
            taps: Arc::default(),
            gateway_pods: Default::default(),
            egress: None,
            peers: Vec::new(),
        };
        assert_eq!(plane.apply(&snapshot).await, []);
        for (caller, called, server_name, expected) in [
            (
                "web",
                "db",
                "db.default.dc1.internal.mesh",
                Some("db:hello"),
            ),
            ("api", "db", "db.default.dc1.internal.mesh", None),
            (
                "web",
                "mail",
                "mail.default.dc1.internal.mesh",
                Some("mail:hello"),
            ),
            ("web", "post", "post.default.dc1.internal.mesh", None),
            ("web", "pop", "pop.default.dc1.internal.mesh", None),
            (
                "web",
                "db",
                "v2.db.default.dc1.internal.mesh",
                Some("v2:hello"),
            ),
            ("api", "db", "v2.db.default.dc1.internal.mesh", None),
            // `shop` is not linked to the gateway, and `db` has no subset `v1`.
            ("web", "shop", "shop.default.dc1.internal.mesh", None),
            ("web", "db", "v1.db.default.dc1.internal.mesh", None),
        ] {
            let mut near = Node::new(&mesh);
            near.server_name = server_name;
            let local = near.add_caller(&mesh, caller, called, &[port]).await;
            let response = send_and_receive(local, "hello").await.ok();
            assert_eq!(response.as_deref(), expected, "{caller} {server_name}");
        }
    });
}
