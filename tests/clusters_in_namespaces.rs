//! Two peered clusters whose machines cannot reach each other: only their mesh gateways have a network in common.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use weft_proto::clock::{Clock, SystemClock};

use crate::support::capture::PacketCapture;
use crate::support::machines::{api, say};
use crate::support::mesh::{Application, Call, ask, counted, proxy, register};
use crate::support::netns::{Network, at, inside_namespaces};
use crate::support::peer::{Leaf, Peer};
use crate::support::{TIME_LIMIT, WEFT, dns, said};

/// The clusters, each with the first three octets of its own network. `orders` is a service of both.
const CLUSTERS: [(&str, &str); 2] = [("east", "10.81.1"), ("west", "10.81.2")];
/// The machines of a cluster, by host in its network.
const ROLES: [(&str, usize); 3] = [("server", 1), ("apps", 2), ("gate", 3)];
/// Where the gateway of `east` is for other clusters.
const EAST_GATEWAY: &str = "10.77.0.1:8443";
/// Where the application of `orders` listens, in either cluster.
const ORDERS: &str = "127.0.0.1:8080";

/// Where `shop` in `west` calls `orders` of its own cluster.
const AT_HOME: &str = "127.0.0.1:9191";
/// Where it calls `orders` of `east`.
const OF_PEER: &str = "127.0.0.1:9292";
/// Where it calls `internal` of `east`, which is not exported.
const NOT_EXPORTED: &str = "127.0.0.1:9393";
/// Where `report` in `west`, which no intention allows, calls `orders` of `east`.
const DENIED: &str = "127.0.0.1:9494";

const PAYLOAD: &str = "a-payload-for-the-two-applications";
const IN_CLEAR: &str = "a-word-that-everybody-may-read";

#[test]
fn clusters_share_services_through_their_gateways() {
    if !inside_namespaces() {
        return;
    }
    let mut clusters = PeeredClusters::start();
    let [east, west] = clusters.services_are_registered();
    clusters.gateways_are_registered();
    clusters.a_service_of_the_peer_is_called();
    clusters.only_the_applications_read_what_they_send();
    let _west = clusters.the_peer_replaces_what_is_stopped_at_home(west);
    let _east = clusters.a_local_service_never_answers_for_the_peer(east);
    clusters.what_is_not_allowed_is_refused();
    clusters.the_server_of_the_peer_is_away();
}

/// Both clusters. A machine is called `CLUSTER-ROLE`.
struct PeeredClusters {
    dir: tempfile::TempDir,
    agents: BTreeMap<String, Child>,
    clock: SystemClock,
}

/// Steps of the story.
impl PeeredClusters {
    fn start() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("weft-peers-")
            .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
            .unwrap();
        let mut clusters = Self {
            dir,
            agents: BTreeMap::new(),
            clock: SystemClock::new(),
        };
        let shared = Network::new();
        for (number, (cluster, net)) in (1..).zip(CLUSTERS) {
            let own = shared.another(cluster, net);
            for (role, host) in ROLES {
                let address = own.machine(&format!("{cluster}-{role}"), host);
                clusters.launch(cluster, role, &address);
            }
            shared.connect_too(&format!("{cluster}-gate"), number);
        }
        for name in clusters.agents.keys() {
            clusters.until(&format!("{name} to answer a linearizable read"), || {
                let reply = at(name, || api().get("/v1/kv/weft-is-there?consistent")).ok()?;
                (reply.status == 404).then_some(())
            });
        }
        say("two clusters, without a way between them");
        clusters
    }

    /// Registers the services of both clusters. Returns the applications of `orders`.
    fn services_are_registered(&self) -> [Application; 2] {
        let orders = CLUSTERS.map(|(cluster, _)| {
            at(&format!("{cluster}-apps"), || {
                let application = Application::start(&format!("orders@{cluster}"), ORDERS);
                let address = application.address();
                register(&api(), address, &proxy("orders", 21_000, address, &[]));
                application
            })
        });
        // Their applications are never called.
        let other = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        at("east-apps", || {
            let internal = proxy("internal", 21_001, other(8_081), &[]);
            register(&api(), other(8_081), &internal);
        });
        at("west-apps", || {
            let shop = proxy("shop", 21_001, other(8_081), &[("orders", AT_HOME)]);
            let shop = calling_east(shop, "orders", OF_PEER);
            let shop = calling_east(shop, "internal", NOT_EXPORTED);
            register(&api(), other(8_081), &shop);
            let report = proxy("report", 21_002, other(8_082), &[]);
            let report = calling_east(report, "orders", DENIED);
            register(&api(), other(8_082), &report);
        });
        let direct = at("west-apps", || TcpStream::connect("10.81.1.2:21000"));
        assert!(direct.is_err(), "there is a way between the clusters");
        orders
    }

    fn gateways_are_registered(&self) {
        for (number, (cluster, net)) in (1..).zip(CLUSTERS) {
            self.configure(
                cluster,
                &json!({"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": true}}),
            );
            self.configure(
                cluster,
                &json!({"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "local"}}),
            );
            let wan = json!({"Address": format!("10.77.0.{number}"), "Port": 8443});
            let gateway = json!({
                "Name": "mesh-gateway", "Kind": "mesh-gateway", "Address": format!("{net}.3"), "Port": 8443,
                "TaggedAddresses": {"wan": wan},
                "Proxy": {"Config": {"envoy_gateway_bind_tagged_addresses": true}},
            });
            at(&format!("{cluster}-gate"), || {
                let registered = api().put("/v1/agent/service/register", gateway.to_string());
                registered.unwrap().ok();
            });
        }
    }

    fn a_service_of_the_peer_is_called(&self) {
        // Right after the start, servers cannot make a token yet, and the gateway must be in the catalog.
        let token = self.until("a token", || {
            self.succeeds("east-server", &["peering", "generate-token", "-name=west"])
        });
        let began = self.now();
        let token = format!("-peering-token={}", token.trim());
        self.until("the peering to be established", || {
            let establish = ["peering", "establish", "-name=east", &token];
            self.succeeds("west-server", &establish)
        });
        let export = ["services", "export", "-name=orders", "-consumer-peers=west"];
        self.until("the export", || self.succeeds("east-apps", &export));
        self.allow(
            "east",
            json!([{"Name": "shop", "Peer": "west", "Action": "allow"}]),
        );
        let configured = self.now();
        self.answers(OF_PEER, "orders@east");
        say(&format!(
            "a peer's service answers {:?} after the last of four commands, {:?} after the token",
            self.now() - configured,
            self.now() - began
        ));
    }

    fn only_the_applications_read_what_they_send(&self) {
        let capture = PacketCapture::start();
        for _ in 0..5 {
            let answer = at("west-apps", || Call::open(OF_PEER)?.ask(PAYLOAD));
            assert_eq!(answer.unwrap(), "orders@east");
        }
        // What is sent in clear text between the gateways is seen.
        self.until("a word on the shared network", || {
            at("west-gate", || {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                socket.send_to(IN_CLEAR.as_bytes(), EAST_GATEWAY).unwrap();
            });
            capture.has(IN_CLEAR).then_some(())
        });
        assert!(!capture.has(PAYLOAD), "the payload crossed in clear text");
        say("nothing of the payload is on any network");
    }

    fn the_peer_replaces_what_is_stopped_at_home(&self, home: Application) -> Application {
        self.allow("west", json!([{"Name": "shop", "Action": "allow"}]));
        let failover = json!({"*": {"Targets": [{"Peer": "east"}]}});
        self.configure(
            "west",
            &json!({"Kind": "service-resolver", "Name": "orders", "Failover": failover}),
        );
        self.answers(AT_HOME, "orders@west");
        at("west-apps", move || drop(home));
        let began = self.now();
        self.answers(AT_HOME, "orders@east");
        say(&format!(
            "the peer took over after {:?}",
            self.now() - began
        ));
        let home = at("west-apps", || Application::start("orders@west", ORDERS));
        let began = self.now();
        self.answers(AT_HOME, "orders@west");
        say(&format!("and home again after {:?}", self.now() - began));
        home
    }

    fn a_local_service_never_answers_for_the_peer(&self, peer: Application) -> Application {
        for _ in 0..10 {
            assert_eq!(called(AT_HOME).unwrap(), "orders@west");
            assert_eq!(called(OF_PEER).unwrap(), "orders@east");
        }
        at("east-apps", move || drop(peer));
        for _ in 0..10 {
            let answer = called(OF_PEER);
            assert!(answer.is_err(), "{answer:?}");
        }
        let peer = at("east-apps", || Application::start("orders@east", ORDERS));
        self.answers(OF_PEER, "orders@east");
        say("the service of the same name never answered");
        peer
    }

    fn what_is_not_allowed_is_refused(&self) {
        assert!(called(NOT_EXPORTED).is_err());
        let explain = ["explain", "call", "shop", "internal", "-o", "json"];
        self.until("the missing export to be explained", || {
            let explained = self.cli("west-apps", &explain);
            let is_it = said(&explained).contains("proxy.not_imported");
            (explained.status.code() == Some(1) && is_it).then_some(())
        });

        // A proxy that asks for it nevertheless, with a certificate of `west`.
        let roots = at("east-apps", || api().get("/v1/agent/connect/ca/roots"));
        let domain = roots.unwrap().ok().json()["TrustDomain"].clone();
        let name = format!(
            "internal.default.default.west.external.{}",
            domain.as_str().unwrap()
        );
        let (caller, leaf) = at("west-apps", || {
            (Peer::knowing(&api(), "internal"), Leaf::of(&api(), "shop"))
        });
        let refused = || {
            let labels = [
                r#"destination="mesh-gateway""#,
                r#"reason="gateway.unknown_name""#,
            ];
            at("east-gate", || {
                counted(&api(), "weft_proxy_handshakes_refused_total", &labels)
            })
        };
        let before = refused();
        let answer = at("west-gate", || {
            caller.ask_by_name(EAST_GATEWAY, &leaf, &name)
        });
        assert!(answer.is_err(), "{answer:?}");
        self.until("the gateway to count it", || {
            (refused() > before).then_some(())
        });

        let labels = [
            r#"direction="inbound""#,
            r#"source="report.west.peer""#,
            r#"reason="intention.default_deny""#,
        ];
        self.until("report to be denied", || {
            called(DENIED).err()?;
            let denied = at("east-apps", || {
                counted(&api(), "weft_proxy_refusals_total", &labels)
            });
            (denied > 0).then_some(())
        });
        say("refused: a service that is not exported, and a caller that is not allowed");
    }

    fn the_server_of_the_peer_is_away(&mut self) {
        let mut server = self.agents.remove("east-server").unwrap();
        server.kill().unwrap();
        server.wait().unwrap();
        self.until("west to notice", || {
            let peering = at("west-apps", || api().get("/v1/peering/east")).ok()?;
            let peering = (peering.status == 200).then(|| peering.json())?;
            let has_ended = peering["StreamStatus"]["LastError"].is_string();
            has_ended.then_some(())
        });
        self.until("the name of the peer's service to resolve", || {
            (resolved() == ["10.81.1.2"]).then_some(())
        });
        for _ in 0..20 {
            assert_eq!(called(OF_PEER).unwrap(), "orders@east");
            assert_eq!(resolved(), ["10.81.1.2"]);
            let rows = at("west-apps", || {
                api().kv_put("still", "here");
                api().get("/v1/health/service/orders?peer=east")
            });
            let rows = rows.unwrap().ok().json();
            assert_eq!(rows[0]["Service"]["Port"], 8080, "{rows}");
        }
        say("without the peer's server, calls, DNS and API go on");
    }
}

/// What the steps are made of.
impl PeeredClusters {
    fn launch(&mut self, cluster: &str, role: &str, address: &str) {
        let name = format!("{cluster}-{role}");
        let log = File::create(self.log_path(&name)).unwrap();
        let mut command = Command::new(WEFT);
        command
            .arg("agent")
            .arg(format!("-node={name}"))
            .arg(format!("-datacenter={cluster}"))
            .arg(format!("-bind={address}"))
            .arg(format!(
                "-data-dir={}",
                self.dir.path().join(&name).display()
            ))
            // Within a cluster; what crosses clusters has keys of its own.
            .arg("-hcl=allow_unencrypted = true")
            .arg("-hcl=default_intention_policy = \"deny\"")
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        if role == "server" {
            command.args(["-server", "-bootstrap-expect=1"]);
        } else {
            let (net, _) = address.rsplit_once('.').unwrap();
            command.arg(format!("-retry-join={net}.1"));
            command.arg("-hcl=retry_interval = \"1s\"");
        }
        let child = at(&name, || command.spawn().unwrap());
        self.agents.insert(name, child);
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    fn configure(&self, cluster: &str, entry: &Value) {
        at(&format!("{cluster}-apps"), || {
            let written = api().put("/v1/config", entry.to_string());
            written.unwrap().ok();
        });
    }

    /// Writes who may call `orders` of a cluster.
    fn allow(&self, cluster: &str, sources: Value) {
        let entry = json!({"Kind": "service-intentions", "Name": "orders", "Sources": sources});
        self.configure(cluster, &entry);
    }

    fn cli(&self, name: &str, arguments: &[&str]) -> Output {
        let dir = self.dir.path();
        at(name, || {
            let mut command = Command::new(WEFT);
            command.args(arguments).env_clear().current_dir(dir);
            command.output().unwrap()
        })
    }

    /// The output of a command, once it succeeds. Why it did not is in the output of the test.
    fn succeeds(&self, name: &str, arguments: &[&str]) -> Option<String> {
        let output = self.cli(name, arguments);
        if !output.status.success() {
            println!("{name}: {}: {}", arguments[1], said(&output).trim());
            return None;
        }
        Some(String::from_utf8(output.stdout).unwrap())
    }

    /// Waits until `who` answers `shop` at one of its upstreams.
    fn answers(&self, upstream: &str, who: &str) {
        self.until(&format!("{who} to answer"), || {
            called(upstream).ok().filter(|answer| answer == who)
        });
    }

    fn until<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let begun = self.now();
        loop {
            if let Some(found) = look() {
                return found;
            }
            let waited = self.now() - begun;
            assert!(waited < TIME_LIMIT, "waited {waited:?} for {what}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn now(&self) -> Duration {
        self.clock.monotonic()
    }
}

impl Drop for PeeredClusters {
    fn drop(&mut self) {
        for child in self.agents.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for (cluster, _) in CLUSTERS {
                for (role, _) in ROLES {
                    let name = format!("{cluster}-{role}");
                    let log = std::fs::read_to_string(self.log_path(&name)).unwrap_or_default();
                    let lines: Vec<_> = log.lines().collect();
                    eprintln!("---- {name}, its last lines");
                    for line in &lines[lines.len().saturating_sub(40)..] {
                        eprintln!("{line}");
                    }
                }
            }
        }
    }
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

/// Who answers an application in `west` at this upstream.
fn called(upstream: &str) -> io::Result<String> {
    at("west-apps", || ask(upstream))
}

/// Addresses of the peer's `orders`, by DNS in `west`.
fn resolved() -> Vec<String> {
    let name = "orders.service.east.peer.consul";
    let found = at("west-apps", || dns::udp("127.0.0.1", name, dns::A, None));
    let addresses = found
        .answers
        .iter()
        .filter_map(|row| row.rsplit(' ').next());
    addresses.map(str::to_owned).collect()
}
