//! Tests a mesh of three servers and four agents, each on its own simulated machine. Covers default deny, intention
//! changes on open connections, endpoint and machine churn, and an outage of all servers.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Uid;
use rustix::thread::set_thread_uid;
use serde_json::{Value, json};
use weft_harness::machines::{Machine, Network, in_own_network};
use weft_harness::mesh::{Application, Call, ask, counted, intend, problems, proxy, register};
use weft_harness::{Api, World, cannot_run, dns, output_text};

const SERVERS: [usize; 3] = [1, 2, 3];
/// The client agents. `web` runs on the first, `db` on the next two, and `report` on the last.
const AGENTS: [usize; 4] = [11, 12, 13, 14];
/// Upstream address through which `web` and `report` call `db`.
const DB: &str = "127.0.0.1:9191";

#[test]
#[ignore = "needs network namespaces"]
fn cross_machine_calls_survive_mesh_changes() {
    in_own_network(call_through_changes);
}

fn call_through_changes() {
    let mut mesh = Mesh::start(World::servers(3));
    let mut applications = mesh.register_services();
    mesh.check_unauthorized_caller_is_denied();
    mesh.check_deny_closes_open_connections();
    let web = Caller::start(mesh.machine(11));
    mesh.rotate_roots(&web);
    mesh.check_endpoint_churn(&web, &mut applications);
    web.finish();
    mesh.check_transparent_proxy();
    mesh.check_egress_control();
    mesh.check_permissive_mtls();
    mesh.check_machine_failure();
    mesh.kill_servers();
    mesh.restart_servers();
}

#[test]
#[ignore = "needs network namespaces"]
fn intentions_are_enforced_after_agents_restart_without_servers() {
    in_own_network(|| {
        let world = World::servers(3);
        let mut mesh = Mesh::start(world);
        let mut applications = mesh.register_services();
        mesh.check_unauthorized_caller_is_denied();
        applications.push(mesh.serve(13, "db"));
        mesh.answers(11, &[12, 13]);
        mesh.kill_servers();
        mesh.agents_restart();
        mesh.check_new_service_waits_for_certificate();
        mesh.restart_servers();
    });
}

struct Mesh(World);

impl Deref for Mesh {
    type Target = World;

    fn deref(&self) -> &World {
        &self.0
    }
}

impl DerefMut for Mesh {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.0
    }
}

/// Steps of the test scenario.
impl Mesh {
    fn start(servers: World) -> Self {
        let world = servers.clients(AGENTS.len()).on_machines(Network::first());
        let world = world.start();
        world.wait_all_alive();
        Self(world)
    }

    fn register_services(&self) -> Vec<Application> {
        let mut applications = vec![self.serve(12, "db")];
        for (machine, name) in [(11, "web"), (14, "report")] {
            self.on(machine, || {
                let application = Application::start(name, "127.0.0.1:8080");
                let address = application.address();
                register(
                    &self.at(machine),
                    address,
                    &proxy(name, 21_000, address, &[("db", DB)]),
                );
                applications.push(application);
            });
        }
        applications
    }

    fn check_unauthorized_caller_is_denied(&self) {
        for (machine, source) in [(11, "web"), (14, "report")] {
            self.until(&format!("{source} to be refused by db"), || {
                self.on(machine, || ask(DB)).err()?;
                (self.refused(12, source, "intention.default_deny") > 0).then_some(())
            });
        }
        intend(&self.at(11), "web", "db", "allow");
        intend(&self.at(11), "report", "db", "allow");
        for machine in [11, 14] {
            self.answers(machine, &[12]);
        }
        println!("denied by default, allowed by an intention");
    }

    fn check_deny_closes_open_connections(&self) {
        let open = |machine| self.on(machine, || Call::open(DB).unwrap());
        let mut web = open(11);
        let mut report = open(14);
        for call in [&mut web, &mut report] {
            assert_eq!(call.ask("one").unwrap(), "db@c12");
        }
        let began = self.now();
        intend(&self.at(11), "report", "db", "deny");
        report.ended().unwrap();
        let took = self.now() - began;
        assert_eq!(web.ask("two").unwrap(), "db@c12");
        assert!(self.on(14, || ask(DB)).is_err());
        assert!(self.refused(12, "report", "intention.deny") > 0);
        println!("an open connection was denied after {took:?}");
        let began = self.now();
        intend(&self.at(11), "report", "db", "allow");
        self.answers(14, &[12]);
        println!("and allowed again after {:?}", self.now() - began);
    }

    /// Rotates the root CA. Proxies trust the new root immediately, while leaves are reissued gradually (see
    /// `tests/e2e/mesh/rotation.rs`).
    fn rotate_roots(&self, web: &Caller) {
        let rotated = self.cli(1, &["ca", "rotate"]);
        assert!(rotated.status.success(), "{}", output_text(&rotated));
        let began = self.now();
        let roots = self.at(1).get("/v1/connect/ca/roots").unwrap().ok();
        for machine in AGENTS {
            self.until(&format!("{machine} to use the new roots"), || {
                let index = proxies(&self.at(machine))[0]["Index"].as_u64();
                (machine == 13 || index? >= roots.index()).then_some(())
            });
        }
        println!("new roots are trusted after {:?}", self.now() - began);
        web.wait_for_progress(self, 20);
    }

    fn check_endpoint_churn(&self, web: &Caller, applications: &mut Vec<Application>) {
        let began = self.now();
        applications.push(self.serve(13, "db"));
        self.answers(11, &[12, 13]);
        println!("a new endpoint answers after {:?}", self.now() - began);
        web.wait_for_progress(self, 20);
        // Put one endpoint into maintenance. New connections must use the other endpoint, and none may fail.
        let path = "/v1/agent/service/maintenance/db-sidecar-proxy?enable=true";
        self.at(13).put(path, "").unwrap().ok();
        self.until("web to know one endpoint", || {
            (endpoints(&self.at(11)) == 1).then_some(())
        });
        for _ in 0..10 {
            assert_eq!(self.on(11, || ask(DB)).unwrap(), "db@c12");
        }
        web.wait_for_progress(self, 20);
        let path = "/v1/agent/service/maintenance/db-sidecar-proxy?enable=false";
        self.at(13).put(path, "").unwrap().ok();
        self.answers(11, &[12, 13]);
        web.wait_for_progress(self, 20);
        println!("an endpoint was out of service for a while");
    }

    /// Tests transparent proxying: the application connects to the virtual DNS name and port of `db`, and the kernel
    /// redirects the call to the proxy.
    fn check_transparent_proxy(&self) {
        let transparent = json!({"Kind": "service-defaults", "Name": "web", "Mode": "transparent"});
        let written = self.at(11).put("/v1/config", transparent.to_string());
        written.unwrap().ok();
        let redirect = ["connect", "redirect-traffic", "-proxy-id", "web"];
        self.until("web's proxy to be transparent", || {
            let done = self.cli(11, &redirect);
            done.status.success().then_some(())
        });
        // Add a route for the virtual IP range, because simulated machines have no default route.
        self.machine(11).add_route("240.0.0.0/4");
        let named = self.on(11, || {
            dns::udp("127.0.0.1", "db.virtual.consul.", dns::A, None).answers
        });
        let address = named[0].rsplit(' ').next().unwrap();
        let place = format!("{address}:5432");
        let began = self.now();
        let answer = self.on(11, || ask(&place)).unwrap();
        assert!(answer.starts_with("db@c1"), "{answer}");
        println!(
            "db is called at {place}, first after {:?}",
            self.now() - began
        );
        // Intentions also apply to transparent calls, and the virtual address is unreachable once the redirect rules
        // are removed.
        intend(&self.at(11), "web", "db", "deny");
        self.until("web to be denied", || self.on(11, || ask(&place)).err());
        intend(&self.at(11), "web", "db", "allow");
        self.until("web to be allowed", || self.on(11, || ask(&place)).ok());
        let cleaned = self.cli(11, &[&redirect[..], &["-cleanup"]].concat());
        assert!(cleaned.status.success(), "{}", output_text(&cleaned));
        assert!(
            self.on(11, || Call::open(&place)).is_err(),
            "the rules are gone"
        );
    }

    /// Tests egress control for an application that runs under a dedicated user and calls a host outside the mesh.
    fn check_egress_control(&self) {
        let place = format!("{}:8443", self.address(14));
        let outside = self.on(14, || Application::start("outside", &place));
        let redirect = |arguments: &[&str]| {
            let usual = ["connect", "redirect-traffic", "-proxy-id", "web"];
            self.cli(11, &[&usual[..], arguments].concat())
        };
        let only = "-only-uid=1001";
        let seen =
            |metric: &str, label: &str| counted(&self.at(11), metric, &["source=\"web\"", label]);
        // In observe mode, the call succeeds and is recorded.
        let observed = redirect(&[only, "-egress=observe"]);
        assert!(observed.status.success(), "{}", output_text(&observed));
        assert_eq!(self.ask_as_application(&place).unwrap(), "outside");
        let opened = "weft_proxy_connections_opened_total";
        let to_outside = "destination=\"(outside)\"";
        assert_eq!(seen(opened, to_outside), 1);
        self.until("the host to be suggested", || {
            let suggested = output_text(&self.cli(11, &["intention", "suggest", "-egress"]));
            let has_it = suggested.contains(&self.address(14));
            (has_it && suggested.contains("Port = 8443")).then_some(())
        });
        // With the wrong proxy UID, the proxy's own connections are redirected back to it.
        let looping = redirect(&[
            "-proxy-uid=1001",
            "-only-uid=0",
            "-egress=observe",
            "-exclude-outbound-port=8300",
            "-exclude-outbound-port=8301",
            "-exclude-outbound-port=21000",
        ]);
        assert!(looping.status.success(), "{}", output_text(&looping));
        assert!(self.on(11, || ask(&place)).is_err());
        assert!(seen("weft_proxy_refusals_total", "reason=\"egress.loop\"") > 0);
        // Blocking egress requires `MeshDestinationsOnly` in the mesh config entry.
        assert!(!redirect(&[only, "-egress=block"]).status.success());
        let write = |entry: Value| {
            let written = self.at(11).put("/v1/config", entry.to_string());
            written.unwrap().ok();
        };
        write(json!({"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}}));
        let blocked = redirect(&[only, "-egress=block"]);
        assert!(blocked.status.success(), "{}", output_text(&blocked));
        self.until("the call to be denied", || {
            self.ask_as_application(&place).err()
        });
        let denied = "reason=\"egress.denied\"";
        assert!(seen("weft_proxy_refusals_total", denied) > 0);
        let explain = ["explain", "call", "web", place.as_str(), "-o", "json"];
        self.until("the denial to be explained", || {
            let explained = self.cli(11, &explain);
            let is_it = output_text(&explained).contains("egress.denied");
            (explained.status.code() == Some(1) && is_it).then_some(())
        });
        // Calls from other users and calls to excluded ports bypass the proxy.
        assert_eq!(self.on(11, || ask(&place)).unwrap(), "outside");
        let excluded = redirect(&[only, "-egress=block", "-exclude-outbound-port=8443"]);
        assert!(excluded.status.success(), "{}", output_text(&excluded));
        assert_eq!(self.ask_as_application(&place).unwrap(), "outside");
        assert!(redirect(&[only, "-egress=block"]).status.success());
        // Allow the host by making it a destination of `db`, so that the `db` instances serve the call.
        let address = self.address(14);
        let hosts = json!({"Addresses": [address, "api.bank.example"], "Port": 8443});
        write(json!({"Kind": "service-defaults", "Name": "db", "Destination": hosts}));
        write(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}));
        self.until("db to answer for the host", || {
            let answer = self.ask_as_application(&place).ok()?;
            answer.starts_with("db@").then_some(())
        });
        let named = self.until("DNS to know the host", || {
            let answer = self.on(11, || {
                dns::udp("127.0.0.1", "api.bank.example.", dns::A, None)
            });
            let address = answer.answers.first()?.rsplit(' ').next()?.to_owned();
            address.starts_with("240.").then_some(address)
        });
        let answer = self.ask_as_application(&format!("{named}:8443")).unwrap();
        assert!(answer.starts_with("db@"), "{answer}");
        assert!(self.ask_as_application(&format!("{named}:80")).is_err());
        for entry in [
            "terminating-gateway/out",
            "service-defaults/db",
            "mesh/mesh",
        ] {
            let deleted = self.at(11).delete(&format!("/v1/config/{entry}"));
            deleted.unwrap().ok();
        }
        for expected in ["were removed", "do not exist; nothing was deleted"] {
            let cleaned = redirect(&["-cleanup"]);
            let text = output_text(&cleaned);
            assert!(
                cleaned.status.success() && text.contains(expected),
                "{text}"
            );
        }
        self.on(14, move || drop(outside));
        println!("calls to the outside were listed, denied, excluded and allowed");
    }

    /// Tests permissive mTLS: during a gradual migration, a service accepts callers without a proxy and reports them in
    /// its metrics.
    fn check_permissive_mtls(&self) {
        let db = format!("{}:5432", self.address(12));
        let name = "db";
        let unproven = || {
            let labels = ["source=\"(unproven)\"", "destination=\"db\""];
            counted(&self.at(12), "weft_proxy_connections_opened_total", &labels)
        };
        let wants = |mode: &str| {
            for entry in [
                json!({"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": true}),
                json!({"Kind": "service-defaults", "Name": name, "Mode": "transparent", "MutualTLSMode": mode}),
            ] {
                let written = self.at(12).put("/v1/config", entry.to_string());
                written.unwrap().ok();
            }
        };
        // The application listens on loopback only, so direct calls from other machines fail.
        assert!(self.on(14, || ask(&db)).is_err());
        wants("strict");
        self.until("db's proxy to be transparent", || {
            let done = self.cli(12, &["connect", "redirect-traffic", "-proxy-id", name]);
            done.status.success().then_some(())
        });
        assert!(self.on(14, || ask(&db)).is_err());
        wants("permissive");
        self.until("a caller without a proxy to be served", || {
            let answer = self.on(14, || ask(&db)).ok()?;
            (answer == "db@c12").then_some(())
        });
        assert!(unproven() > 0);
        wants("strict");
        self.until("it to be turned away", || self.on(14, || ask(&db)).err());
        self.until("others to be served all the same", || {
            self.on(11, || ask(DB)).ok()
        });
        println!("a caller without a proxy was served for a while, and counted");
    }

    fn check_machine_failure(&mut self) {
        let mut open = self.on(11, || Call::open(DB).unwrap());
        let lost = match open.ask("one").unwrap().as_str() {
            "db@c12" => (12, 13),
            _ => (13, 12),
        };
        let began = self.now();
        self.machine(lost.0).set_link(false);
        self.until("the other endpoint to answer alone", || {
            let all = (0..10).all(|_| self.on(11, || ask(DB)).is_ok());
            all.then_some(())
        });
        println!("calls go to the other after {:?}", self.now() - began);
        self.wait_failed(lost.0);
        self.until("web to know one endpoint", || {
            (endpoints(&self.at(11)) == 1).then_some(())
        });
        self.machine(lost.0).set_link(true);
        self.wait_all_alive();
        self.answers(11, &[12, 13]);
        println!("a machine was lost and is back");
    }

    fn kill_servers(&mut self) {
        intend(&self.at(11), "report", "db", "deny");
        self.until("report to be denied", || self.on(14, || ask(DB)).err());
        let mut open = self.on(11, || Call::open(DB).unwrap());
        open.ask("one").unwrap();
        // Wait for the latest updates to be flushed to disk.
        std::thread::sleep(Duration::from_secs(3));
        let web = Caller::start(self.machine(11));
        for server in SERVERS {
            self.kill(server);
        }
        web.wait_for_progress(self, 50);
        open.ask("two").unwrap();
        web.finish();
        println!("without servers, calls go on");
    }

    fn agents_restart(&mut self) {
        // Restart the agents of the caller, the destination instances and the denied caller.
        for (machine, gently) in [(11, true), (12, false), (13, false), (14, false)] {
            if gently {
                self.stop(machine);
            } else {
                self.kill(machine);
            }
            self.launch(machine);
        }
        // The proxies kept running, but the agents need time to start.
        for machine in AGENTS {
            self.wait_serving(machine);
        }
        self.answers(11, &[12, 13]);
        let denied = self.refused(12, "report", "intention.deny")
            + self.refused(13, "report", "intention.deny");
        self.until("report to be denied by what is on disk", || {
            self.on(14, || ask(DB)).err()?;
            let now = self.refused(12, "report", "intention.deny")
                + self.refused(13, "report", "intention.deny");
            (now > denied).then_some(())
        });
    }

    fn check_new_service_waits_for_certificate(&self) {
        let new = proxy("new", 21_001, "127.0.0.1:8081".parse().unwrap(), &[]);
        // Use a token that the agent has cached, because no server is available to create or resolve another token.
        self.at(14).register(&json!({"Name": "new", "Port": 8081}));
        self.at(14).register(&new);
        self.until("the new service to be without a certificate", || {
            let problems = problems(&self.at(14));
            let printed = problems.iter().any(|p| p.starts_with("proxy.leaf_unknown"));
            printed.then_some(())
        });
        println!("without servers all goes on, also after a restart; what is new waits");
    }

    fn restart_servers(&mut self) {
        for server in SERVERS {
            self.launch(server);
        }
        // An agent that restarted during the outage finds the servers on its next join attempt.
        for machine in SERVERS.into_iter().chain(AGENTS) {
            self.wait_ready(machine);
        }
        self.until("the services to have all they need", || {
            problems(&self.at(14)).is_empty().then_some(())
        });
        intend(&self.at(11), "report", "db", "allow");
        self.answers(14, &[12, 13]);
        println!("the servers are back");
    }
}

/// Helpers for the scenario steps.
impl Mesh {
    /// Starts and registers a service instance that responds with its name and machine.
    fn serve(&self, machine: usize, name: &str) -> Application {
        self.on(machine, || {
            let application = Application::start(&format!("{name}@c{machine}"), "127.0.0.1:5432");
            let address = application.address();
            register(
                &self.at(machine),
                address,
                &proxy(name, 21_000, address, &[]),
            );
            application
        })
    }

    /// Waits until concurrent calls from `machine` to `db` are served by exactly the machines in `from`.
    fn answers(&self, machine: usize, from: &[usize]) {
        let expected: BTreeSet<_> = from.iter().map(|at| format!("db@c{at}")).collect();
        self.until(&format!("{expected:?} to answer {machine}"), || {
            let calls = (0..20).map(|_| {
                let mut call = self.on(machine, || Call::open(DB)).ok()?;
                Some((call.ask("hello").ok()?, call))
            });
            let calls = calls.collect::<Option<Vec<_>>>()?;
            let received: BTreeSet<_> = calls.into_iter().map(|(identity, _)| identity).collect();
            (received == expected).then_some(())
        });
    }

    /// Calls `address` from the machine of `web`, using the application's UID.
    fn ask_as_application(&self, address: &str) -> io::Result<String> {
        self.on(11, || {
            // Change the UID of this short-lived thread only. This requires root, because an unprivileged user
            // namespace maps a single user.
            if let Err(cause) = set_thread_uid(Uid::from_raw(1001)) {
                cannot_run(format!("acting as another user needs root: {cause}"));
            }
            ask(address)
        })
    }

    /// Returns the number of inbound calls from `source` that `machine` rejected with `reason`.
    fn refused(&self, machine: usize, source: &str, reason: &str) -> u64 {
        let labels = [
            r#"direction="inbound""#.to_owned(),
            format!("source={source:?}"),
            format!("reason={reason:?}"),
        ];
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        counted(&self.at(machine), "weft_proxy_refusals_total", &labels)
    }
}

fn proxies(agent: &Api) -> Value {
    agent.get("/v1/agent/connect/proxies").unwrap().ok().json()
}

/// Returns the number of `db` endpoints in the agent's first proxy.
fn endpoints(agent: &Api) -> usize {
    let proxies = proxies(agent);
    let endpoints = proxies[0]["Upstreams"][0]["Endpoints"].as_array();
    endpoints.unwrap().len()
}

/// Calls `db` continuously, on one long-lived connection and on new connections. No call may fail.
struct Caller {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: JoinHandle<Vec<String>>,
}

impl Caller {
    fn start(machine: Machine) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::<AtomicU64>::default();
        let stopped = stop.clone();
        let count = answered.clone();
        let call = move || {
            let mut open = Call::open(DB).unwrap();
            let mut failures = Vec::new();
            while !stopped.load(Ordering::SeqCst) {
                for (what, answer) in [("open", open.ask("word")), ("new", ask(DB))] {
                    match answer {
                        Ok(_) => drop(count.fetch_add(1, Ordering::SeqCst)),
                        Err(error) => failures.push(format!("{what}: {error}")),
                    }
                }
                // Throttle the calls: the test needs steady traffic, not high load.
                std::thread::sleep(Duration::from_millis(5));
            }
            failures
        };
        let thread = machine.run(|| std::thread::spawn(call));
        Self {
            stop,
            answered,
            thread,
        }
    }

    /// Waits until `more` additional calls have succeeded.
    fn wait_for_progress(&self, mesh: &Mesh, more: u64) {
        let now = self.answered.load(Ordering::SeqCst);
        mesh.until("calls to go on", || {
            (self.answered.load(Ordering::SeqCst) >= now + more).then_some(())
        });
    }

    fn finish(self) {
        self.stop.store(true, Ordering::SeqCst);
        let failures = self.thread.join().unwrap();
        let answered = self.answered.load(Ordering::SeqCst);
        assert!(failures.is_empty(), "{answered} answered, but {failures:?}");
        println!("{answered} calls, none failed");
    }
}
