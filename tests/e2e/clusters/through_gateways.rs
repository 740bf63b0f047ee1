//! Tests two peered clusters on separate networks, where only the mesh gateways share a network.

use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};

use serde_json::{Value, json};
use weft_harness::capture::PacketCapture;
use weft_harness::machines::{Network, in_own_network};
use weft_harness::mesh::{Application, Call, ask, counted, proxy, register, register_gateway};
use weft_harness::peer::{Leaf, Peer};
use weft_harness::wait::until;
use weft_harness::{World, dns, output_text};

/// Name and /24 network prefix of each cluster. Both clusters run a service named `orders`.
const CLUSTERS: [(&str, &str); 2] = [("east", "10.81.1"), ("west", "10.81.2")];
/// Machine numbers within each cluster.
const SERVER: usize = 1;
const APPS: usize = 11;
const GATE: usize = 12;
/// WAN address of the mesh gateway of `east`.
const EAST_GATEWAY: &str = "10.77.0.1:8443";
/// Listen address of the `orders` application in both clusters.
const ORDERS: &str = "127.0.0.1:8080";

/// Upstream address from `shop` in `west` to the local `orders`.
const LOCAL_UPSTREAM: &str = "127.0.0.1:9191";
/// Upstream address from `shop` in `west` to `orders` in `east`.
const PEER_UPSTREAM: &str = "127.0.0.1:9292";
/// Upstream address from `shop` in `west` to `internal` in `east`, which is not exported.
const NOT_EXPORTED: &str = "127.0.0.1:9393";
/// Upstream address from `report` in `west` to `orders` in `east`. No intention allows this call.
const DENIED: &str = "127.0.0.1:9494";

const PAYLOAD: &str = "a-payload-for-the-two-applications";
const IN_CLEAR: &str = "a-word-that-everybody-may-read";

#[test]
#[ignore = "needs network namespaces"]
fn peered_clusters_share_services_through_mesh_gateways() {
    in_own_network(share_services);
}

fn share_services() {
    let mut clusters = PeeredClusters::start();
    let [east, west] = clusters.register_services();
    clusters.register_gateways();
    clusters.check_call_to_peer();
    clusters.check_payload_is_encrypted();
    let _west = clusters.check_failover_to_peer(west);
    let _east = clusters.check_no_fallback_to_local_service(east);
    clusters.check_unauthorized_calls_are_denied();
    clusters.check_peer_server_outage();
}

struct PeeredClusters {
    east: World,
    west: World,
}

/// Steps of the test scenario.
impl PeeredClusters {
    fn start() -> Self {
        let shared = Network::first();
        let [east, west] = CLUSTERS.map(|(name, net)| {
            let world = World::servers(1).clients(2).in_datacenter(name);
            world.on_machines(shared.another(name, net)).start()
        });
        shared.connect(&east.machine(GATE), 1);
        shared.connect(&west.machine(GATE), 2);
        println!("two clusters, without a way between them");
        Self { east, west }
    }

    /// Registers the services of both clusters. Returns the two `orders` applications.
    fn register_services(&self) -> [Application; 2] {
        let orders = [("east", &self.east), ("west", &self.west)].map(|(name, cluster)| {
            let application = cluster.on(APPS, || {
                Application::start(&format!("orders@{name}"), ORDERS)
            });
            let address = application.address();
            register(
                &cluster.at(APPS),
                address,
                &proxy("orders", 21_000, address, &[]),
            );
            application
        });
        // The remaining services never receive calls, so they need no running application.
        let other = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let internal = proxy("internal", 21_001, other(8_081), &[]);
        register(&self.east.at(APPS), other(8_081), &internal);
        let shop = proxy("shop", 21_001, other(8_081), &[("orders", LOCAL_UPSTREAM)]);
        let shop = calling_east(shop, "orders", PEER_UPSTREAM);
        let shop = calling_east(shop, "internal", NOT_EXPORTED);
        register(&self.west.at(APPS), other(8_081), &shop);
        let report = proxy("report", 21_002, other(8_082), &[]);
        let report = calling_east(report, "orders", DENIED);
        register(&self.west.at(APPS), other(8_082), &report);
        let direct = self
            .west
            .on(APPS, || TcpStream::connect("10.81.1.11:21000"));
        assert!(direct.is_err(), "there is a way between the clusters");
        orders
    }

    fn register_gateways(&self) {
        for (number, cluster) in [(1, &self.east), (2, &self.west)] {
            for entry in [
                json!({"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": true}}),
                json!({"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "local"}}),
            ] {
                cluster.at(APPS).write_entry(&entry);
            }
            let wan = json!({"Address": format!("10.77.0.{number}"), "Port": 8443});
            let gateway = json!({
                "Name": "mesh-gateway", "Kind": "mesh-gateway", "Address": cluster.address(GATE), "Port": 8443,
                "TaggedAddresses": {"wan": wan},
                "Proxy": {"Config": {"envoy_gateway_bind_tagged_addresses": true}},
            });
            register_gateway(&cluster.at(GATE), &gateway);
        }
    }

    fn check_call_to_peer(&self) {
        // Retry, because a token can be generated only once the servers are ready and the gateway is in the catalog.
        let token = until("a token", || {
            succeeds(
                &self.east,
                SERVER,
                &["peering", "generate-token", "-name=west"],
            )
        });
        let began = self.west.now();
        let token = format!("-peering-token={}", token.trim());
        until("the peering to be established", || {
            let establish = ["peering", "establish", "-name=east", &token];
            succeeds(&self.west, SERVER, &establish)
        });
        let export = ["services", "export", "-name=orders", "-consumer-peers=west"];
        until("the export", || succeeds(&self.east, APPS, &export));
        allow(
            &self.east,
            json!([{"Name": "shop", "Peer": "west", "Action": "allow"}]),
        );
        let configured = self.west.now();
        self.answers(PEER_UPSTREAM, "orders@east");
        println!(
            "a peer's service answers {:?} after the last of four commands, {:?} after the token",
            self.west.now() - configured,
            self.west.now() - began
        );
    }

    fn check_payload_is_encrypted(&self) {
        let capture = PacketCapture::start();
        for _ in 0..5 {
            let answer = self
                .west
                .on(APPS, || Call::open(PEER_UPSTREAM)?.ask(PAYLOAD));
            assert_eq!(answer.unwrap(), "orders@east");
        }
        // Sanity check: the capture must see plaintext that is sent between the gateway machines.
        until("a word on the shared network", || {
            self.west.on(GATE, || {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                socket.send_to(IN_CLEAR.as_bytes(), EAST_GATEWAY).unwrap();
            });
            capture.has(IN_CLEAR).then_some(())
        });
        assert!(!capture.has(PAYLOAD), "the payload crossed in clear text");
        println!("nothing of the payload is on any network");
    }

    fn check_failover_to_peer(&self, home: Application) -> Application {
        allow(&self.west, json!([{"Name": "shop", "Action": "allow"}]));
        let failover = json!({"*": {"Targets": [{"Peer": "east"}]}});
        self.west.at(APPS).write_entry(
            &json!({"Kind": "service-resolver", "Name": "orders", "Failover": failover}),
        );
        self.answers(LOCAL_UPSTREAM, "orders@west");
        self.west.on(APPS, move || drop(home));
        let began = self.west.now();
        self.answers(LOCAL_UPSTREAM, "orders@east");
        println!("the peer took over after {:?}", self.west.now() - began);
        let home = self
            .west
            .on(APPS, || Application::start("orders@west", ORDERS));
        let began = self.west.now();
        self.answers(LOCAL_UPSTREAM, "orders@west");
        println!("and home again after {:?}", self.west.now() - began);
        home
    }

    fn check_no_fallback_to_local_service(&self, peer: Application) -> Application {
        for _ in 0..10 {
            assert_eq!(self.called(LOCAL_UPSTREAM).unwrap(), "orders@west");
            assert_eq!(self.called(PEER_UPSTREAM).unwrap(), "orders@east");
        }
        self.east.on(APPS, move || drop(peer));
        for _ in 0..10 {
            let answer = self.called(PEER_UPSTREAM);
            assert!(answer.is_err(), "{answer:?}");
        }
        let peer = self
            .east
            .on(APPS, || Application::start("orders@east", ORDERS));
        self.answers(PEER_UPSTREAM, "orders@east");
        println!("the service of the same name never answered");
        peer
    }

    fn check_unauthorized_calls_are_denied(&self) {
        assert!(self.called(NOT_EXPORTED).is_err());
        let explain = ["explain", "call", "shop", "internal", "-o", "json"];
        until("the missing export to be explained", || {
            let explained = self.west.cli(APPS, &explain);
            let is_it = output_text(&explained).contains("proxy.not_imported");
            (explained.status.code() == Some(1) && is_it).then_some(())
        });

        // Simulate a proxy that requests the unexported service anyway, using a certificate from `west`.
        let roots = self.east.at(APPS).get("/v1/agent/connect/ca/roots");
        let domain = roots.unwrap().ok().json()["TrustDomain"].clone();
        let name = format!(
            "internal.default.default.west.external.{}",
            domain.as_str().unwrap()
        );
        let shop = self.west.at(APPS).as_service("shop");
        let caller = Peer::knowing(&shop, "internal");
        let leaf = Leaf::of(&shop, "shop");
        let refused = || {
            let labels = [
                r#"destination="mesh-gateway""#,
                r#"reason="gateway.unknown_name""#,
            ];
            counted(
                &self.east.at(GATE),
                "weft_proxy_handshakes_refused_total",
                &labels,
            )
        };
        let before = refused();
        let answer = self
            .west
            .on(GATE, || caller.ask_by_name(EAST_GATEWAY, &leaf, &name));
        assert!(answer.is_err(), "{answer:?}");
        until("the gateway to count it", || {
            (refused() > before).then_some(())
        });

        let labels = [
            r#"direction="inbound""#,
            r#"source="report.west.peer""#,
            r#"reason="intention.default_deny""#,
        ];
        until("report to be denied", || {
            self.called(DENIED).err()?;
            let denied = counted(&self.east.at(APPS), "weft_proxy_refusals_total", &labels);
            (denied > 0).then_some(())
        });
        println!("refused: a service that is not exported, and a caller that is not allowed");
    }

    fn check_peer_server_outage(&mut self) {
        self.east.kill(SERVER);
        until("west to notice", || {
            let peering = self.west.at(APPS).get("/v1/peering/east").ok()?;
            let peering = (peering.status == 200).then(|| peering.json())?;
            let has_ended = peering["StreamStatus"]["LastError"].is_string();
            has_ended.then_some(())
        });
        until("the name of the peer's service to resolve", || {
            (self.resolved() == ["10.81.1.11"]).then_some(())
        });
        for _ in 0..20 {
            assert_eq!(self.called(PEER_UPSTREAM).unwrap(), "orders@east");
            assert_eq!(self.resolved(), ["10.81.1.11"]);
            let agent = self.west.at(APPS);
            agent.kv_put("still", "here");
            let rows = agent.get("/v1/health/service/orders?peer=east");
            let rows = rows.unwrap().ok().json();
            assert_eq!(rows[0]["Service"]["Port"], 8080, "{rows}");
        }
        println!("without the peer's server, calls, DNS and API go on");
    }
}

/// Helpers for the scenario steps.
impl PeeredClusters {
    /// Waits until a call from `shop` to `upstream` is served by the application named `identity`.
    fn answers(&self, upstream: &str, identity: &str) {
        until(&format!("{identity} to answer"), || {
            self.called(upstream)
                .ok()
                .filter(|answer| answer == identity)
        });
    }

    /// Calls `upstream` from `west` and returns the name of the application that responded.
    fn called(&self, upstream: &str) -> io::Result<String> {
        self.west.on(APPS, || ask(upstream))
    }

    /// Resolves the peer's `orders` service through DNS in `west` and returns the addresses.
    fn resolved(&self) -> Vec<String> {
        let name = "orders.service.east.peer.consul";
        let found = self
            .west
            .on(APPS, || dns::udp("127.0.0.1", name, dns::A, None));
        let addresses = found
            .answers
            .iter()
            .filter_map(|row| row.rsplit(' ').next());
        addresses.map(str::to_owned).collect()
    }
}

/// Sets the intention sources for the cluster's `orders` service.
fn allow(cluster: &World, sources: Value) {
    let entry = json!({"Kind": "service-intentions", "Name": "orders", "Sources": sources});
    cluster.at(APPS).write_entry(&entry);
}

/// Runs a command and returns its stdout. On failure, prints the error to the test output and returns `None`.
fn succeeds(cluster: &World, n: usize, arguments: &[&str]) -> Option<String> {
    let output = cluster.cli(n, arguments);
    if !output.status.success() {
        println!("{}: {}", arguments[1], output_text(&output).trim());
        return None;
    }
    Some(String::from_utf8(output.stdout).unwrap())
}

/// Adds an upstream in `east` to a proxy's registration.
fn calling_east(mut proxy: Value, service: &str, bind: &str) -> Value {
    let bind: SocketAddr = bind.parse().unwrap();
    let upstream = json!({
        "DestinationName": service, "DestinationPeer": "east",
        "LocalBindAddress": bind.ip(), "LocalBindPort": bind.port(),
    });
    let upstreams = proxy["Proxy"]["Upstreams"].as_array_mut();
    upstreams.unwrap().push(upstream);
    proxy
}
