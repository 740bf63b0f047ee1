//! Tests for calls through a mesh gateway.

use super::*;
use crate::data_plane::DataPlane;
use crate::observe::access_log::line_queue::LineDestination;
use crate::plan::EndpointPlan;
use crate::plan::passthrough::{PassthroughPlan, PassthroughRoutePlan};
use crate::plan::{ProxySnapshot, ServicePlan};

/// Builds a snapshot with a mesh gateway at `port`. Each route maps a server name to pairs of endpoint address and
/// instance label.
fn gateway(
    mesh: &TestMesh,
    port: SocketAddr,
    routes: &[(&str, &[(SocketAddr, &str)])],
) -> ProxySnapshot {
    let routes = routes.iter().map(|(server_name, endpoints)| {
        let endpoints = endpoints.iter();
        let endpoints = endpoints.map(|(address, instance)| EndpointPlan {
            instance: (!instance.is_empty()).then(|| (*instance).into()),
            ..EndpointPlan::at(*address)
        });
        PassthroughRoutePlan {
            routed: Default::default(),
            server_name: (*server_name).into(),
            destination: "db".into(),
            endpoints: endpoints.collect(),
        }
    });
    let plan = PassthroughPlan {
        connect_timeout: Default::default(),
        ports: vec![port],
        trust_domains: vec!["mesh".to_owned()],
        routes: routes.collect(),
    };
    let service = ServicePlan {
        exposed: Default::default(),
        gateway_rates: Default::default(),
        id: "gateway-1".to_owned(),
        name: "mesh-gateway".into(),
        leaf: None,
        inbound: None,
        upstreams: Vec::new(),
        captured: None,
        container: None,
        gateway_ports: Vec::new(),
        passthrough: Some(plan),
        log: None,
        tracing: None,
        outage_timeout: Duration::ZERO,
    };
    ProxySnapshot {
        trust: Some(Arc::new(mesh.trust())),
        services: vec![Arc::new(service)],
        ..ProxySnapshot::default()
    }
}

#[test]
fn mesh_gateway_routes_by_server_name() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let first = Node::new(&mesh);
        let second = Node::new(&mesh);
        let one = application("one:").await;
        let one = first.add_service(&mesh, "db", one, ALLOW_WEB).await;
        let two = application("two:").await;
        let two = second.add_service(&mesh, "db", two, ALLOW_WEB).await;
        let port = unused_address().await;
        let requests = Arc::<LineQueue>::default();
        let plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
        let mut plane = plane.with_line_queue(requests.clone());
        let instances = [(one, "aaaaaaaaaaaaaaaa"), (two, "bbbbbbbbbbbbbbbb")];
        let db = ("db.default.dc1.internal.mesh", &instances[..]);
        let gone = ("gone.default.dc1.internal.mesh", &[][..]);
        let snapshot = gateway(&mesh, port, &[db, gone]);
        assert_eq!(plane.apply(&snapshot).await, []);

        let call = async |server_name: &'static str| {
            let mut near = Node::new(&mesh);
            near.server_name = server_name;
            let local = near.add_caller(&mesh, "web", "db", &[port]).await;
            send_and_receive(local, "hello").await.ok()
        };
        for (server_name, expected) in [
            (
                "aaaaaaaaaaaaaaaa.instance.db.default.dc1.internal.mesh",
                Some("one:hello"),
            ),
            (
                "bbbbbbbbbbbbbbbb.instance.db.default.dc1.internal.mesh",
                Some("two:hello"),
            ),
            ("gone.default.dc1.internal.mesh", None),
            ("db.default.dc1.internal.other", None),
        ] {
            let response = call(server_name).await;
            assert_eq!(response.as_deref(), expected, "{server_name}");
        }
        let refused = plane.metrics().await.handshakes;
        let key: (Arc<str>, &'static str) = ("mesh-gateway".into(), "gateway.unknown_name");
        assert!(refused.get(&key).is_some_and(|count| *count >= 2));

        // A connection with an unknown server name waits until the agent has configured a route for it.
        let web = "web.default.dc1.internal.mesh";
        let looking_up = async {
            let sink = LineDestination::RequestedAddresses {
                service: "gateway-1".to_owned(),
            };
            loop {
                let batch = requests.next().await;
                let mut parts = batch.parts.iter().filter(|(to, _)| *to == sink);
                let is_requested = parts.any(|(_, lines)| {
                    let lines = String::from_utf8_lossy(lines);
                    lines.lines().any(|line| line == web)
                });
                if is_requested {
                    break;
                }
            }
            let snapshot = gateway(&mesh, port, &[db, (web, &instances[..1])]);
            assert_eq!(plane.apply(&snapshot).await, []);
        };
        let (response, ()) = tokio::join!(call(web), looking_up);
        assert_eq!(response.as_deref(), Some("one:hello"));
    });
}

#[test]
fn tunnel_through_a_draining_gateway_keeps_its_streams_and_is_replaced() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let gateway = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let web = near
            .add_caller(&mesh, "web", "db", &[gateway.local_addr().unwrap()])
            .await;
        let mut open = TcpStream::connect(web).await.unwrap();
        let (mut tunnel, from) = gateway.accept().await.unwrap();
        let forwarding = tokio::spawn(async move {
            let mut onwards = TcpStream::connect(db).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut tunnel, &mut onwards).await;
        });
        open.read_exact(&mut [0; 3]).await.unwrap();

        far.drain_gateways(vec![from.ip()]).await;
        open.write_all(b"x").await.unwrap();
        assert_eq!(open.read_u8().await.unwrap(), b'x');
        let _next = TcpStream::connect(web).await.unwrap();
        let replacement = tokio::time::timeout(Duration::from_secs(20), gateway.accept()).await;
        assert!(replacement.is_ok(), "the next call needs a new tunnel");
        drop(open);
        forwarding.await.unwrap();
    });
}
