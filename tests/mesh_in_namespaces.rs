//! The mesh of three servers and four agents, each on a machine of its own: denied unless allowed, changes that reach
//! open connections, endpoints and machines that come and go, a time without servers.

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

use crate::support::dns;
use crate::support::machines::{Machines, api, say};
use crate::support::mesh::{Application, Call, ask, counted, intend, problems, proxy, register};
use crate::support::netns::{at, enter, inside_namespaces};
use crate::support::said;

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
/// `web` is on the first, `db` on the next two, `report` on the last.
const AGENTS: [&str; 4] = ["c11", "c12", "c13", "c14"];
/// Without root, a namespace has a single user.
const NO_USERS: io::ErrorKind = io::ErrorKind::Unsupported;
/// Where `web` and `report` find `db`.
const DB: &str = "127.0.0.1:9191";

#[test]
fn services_call_each_other_from_machine_to_machine() {
    if !inside_namespaces() {
        return;
    }
    let mut mesh = Mesh(Machines::new(&SERVERS, &AGENTS));
    for machine in mesh.machines.values_mut() {
        let denies = "-hcl=default_intention_policy = \"deny\"";
        machine.arguments.push(denies.into());
    }
    mesh.found(&SERVERS);
    mesh.join_by_token(&AGENTS);
    let mut applications = mesh.services_are_registered();
    mesh.nobody_may_call_who_is_not_allowed();
    mesh.a_denial_ends_what_is_open_and_nothing_else();
    let web = Caller::start("c11");
    mesh.roots_are_replaced(&web);
    mesh.endpoints_come_and_go(&web, &mut applications);
    web.finish();
    mesh.a_service_is_called_by_its_name_alone();
    mesh.calls_to_the_outside_are_listed_or_denied();
    mesh.callers_without_a_proxy_are_served_for_a_while();
    mesh.a_machine_is_lost();
    mesh.servers_are_away();
    mesh.servers_are_back();
}

struct Mesh(Machines);

impl Deref for Mesh {
    type Target = Machines;

    fn deref(&self) -> &Machines {
        &self.0
    }
}

impl DerefMut for Mesh {
    fn deref_mut(&mut self) -> &mut Machines {
        &mut self.0
    }
}

/// Steps of the story.
impl Mesh {
    fn services_are_registered(&self) -> Vec<Application> {
        let mut applications = vec![self.serve("c12", "db")];
        for (machine, name) in [("c11", "web"), ("c14", "report")] {
            at(machine, || {
                let application = Application::start(name, "127.0.0.1:8080");
                let address = application.address();
                register(
                    &api(),
                    address,
                    &proxy(name, 21_000, address, &[("db", DB)]),
                );
                applications.push(application);
            });
        }
        applications
    }

    fn nobody_may_call_who_is_not_allowed(&self) {
        for (machine, source) in [("c11", "web"), ("c14", "report")] {
            self.until(&format!("{source} to be refused by db"), || {
                at(machine, || ask(DB)).err()?;
                (self.refused("c12", source, "intention.default_deny") > 0).then_some(())
            });
        }
        at("c11", || {
            intend(&api(), "web", "db", "allow");
            intend(&api(), "report", "db", "allow");
        });
        for machine in ["c11", "c14"] {
            self.answers(machine, &["c12"]);
        }
        say("denied by default, allowed by an intention");
    }

    fn a_denial_ends_what_is_open_and_nothing_else(&self) {
        let open = |machine| at(machine, || Call::open(DB).unwrap());
        let (mut web, mut report) = (open("c11"), open("c14"));
        for call in [&mut web, &mut report] {
            assert_eq!(call.ask("one").unwrap(), "db@c12");
        }
        let began = self.now();
        at("c11", || intend(&api(), "report", "db", "deny"));
        report.ended().unwrap();
        let took = self.now() - began;
        assert_eq!(web.ask("two").unwrap(), "db@c12");
        assert!(at("c14", || ask(DB)).is_err());
        assert!(self.refused("c12", "report", "intention.deny") > 0);
        say(&format!("an open connection was denied after {took:?}"));
        let began = self.now();
        at("c11", || intend(&api(), "report", "db", "allow"));
        self.answers("c14", &["c12"]);
        say(&format!("and allowed again after {:?}", self.now() - began));
    }

    /// Leaves of the new root come by and by (`tests/mesh_rotation.rs`); trust in it comes at once.
    fn roots_are_replaced(&self, web: &Caller) {
        let rotated = self.cli("s1", &["ca", "rotate"]);
        assert!(rotated.status.success(), "{}", said(&rotated));
        let began = self.now();
        let roots = at("s1", || api().get("/v1/connect/ca/roots").unwrap().ok());
        for machine in AGENTS {
            self.until(&format!("{machine} to work by the new roots"), || {
                let index = at(machine, proxies)[0]["Index"].as_u64();
                (machine == "c13" || index? >= roots.index()).then_some(())
            });
        }
        say(&format!(
            "new roots are trusted after {:?}",
            self.now() - began
        ));
        web.goes_on(self, 20);
    }

    fn endpoints_come_and_go(&self, web: &Caller, applications: &mut Vec<Application>) {
        let began = self.now();
        applications.push(self.serve("c13", "db"));
        self.answers("c11", &["c12", "c13"]);
        say(&format!(
            "a new endpoint answers after {:?}",
            self.now() - began
        ));
        web.goes_on(self, 20);
        // Out of service: new connections go to the other, and none is refused.
        at("c13", || {
            let path = "/v1/agent/service/maintenance/db-sidecar-proxy?enable=true";
            api().put(path, "").unwrap().ok();
        });
        self.until("web to know one endpoint", || {
            (endpoints("c11") == 1).then_some(())
        });
        for _ in 0..10 {
            assert_eq!(at("c11", || ask(DB)).unwrap(), "db@c12");
        }
        web.goes_on(self, 20);
        at("c13", || {
            let path = "/v1/agent/service/maintenance/db-sidecar-proxy?enable=false";
            api().put(path, "").unwrap().ok();
        });
        self.answers("c11", &["c12", "c13"]);
        web.goes_on(self, 20);
        say("an endpoint was out of service for a while");
    }

    /// The system brings calls to the proxy: the application knows a name, and the port that `db` has.
    fn a_service_is_called_by_its_name_alone(&self) {
        let transparent = json!({"Kind": "service-defaults", "Name": "web", "Mode": "transparent"});
        at("c11", || {
            let written = api().put("/v1/config", transparent.to_string());
            written.unwrap().ok();
        });
        let redirect = ["connect", "redirect-traffic", "-proxy-id", "web"];
        self.until("web's proxy to be transparent", || {
            let done = self.cli("c11", &redirect);
            done.status.success().then_some(())
        });
        // Machines of this network have no way out, which any other has.
        self.network.route("c11", "240.0.0.0/4");
        let named = at("c11", || {
            dns::udp("127.0.0.1", "db.virtual.consul.", dns::A, None).answers
        });
        let address = named[0].rsplit(' ').next().unwrap();
        let place = format!("{address}:5432");
        let began = self.now();
        let answer = at("c11", || ask(&place)).unwrap();
        assert!(answer.starts_with("db@c1"), "{answer}");
        say(&format!(
            "db is called at {place}, first after {:?}",
            self.now() - began
        ));
        // The same rules hold, and nobody is there where nobody is.
        at("c11", || intend(&api(), "web", "db", "deny"));
        self.until("web to be denied", || at("c11", || ask(&place)).err());
        at("c11", || intend(&api(), "web", "db", "allow"));
        self.until("web to be allowed", || at("c11", || ask(&place)).ok());
        let cleaned = self.cli("c11", &[&redirect[..], &["-cleanup"]].concat());
        assert!(cleaned.status.success(), "{}", said(&cleaned));
        assert!(
            at("c11", || Call::open(&place)).is_err(),
            "the rules are gone"
        );
    }

    /// An application that runs as a user of its own calls a machine without the mesh.
    fn calls_to_the_outside_are_listed_or_denied(&self) {
        let place = format!("{}:8443", self.machines["c14"].address);
        let outside = at("c14", || Application::start("outside", &place));
        if as_application(|| ask(&place)).is_err_and(|error| error.kind() == NO_USERS) {
            return say("NOT RUN: calls to the outside need another user");
        }
        let redirect = |arguments: &[&str]| {
            let usual = ["connect", "redirect-traffic", "-proxy-id", "web"];
            self.cli("c11", &[&usual[..], arguments].concat())
        };
        let only = "-only-uid=1001";
        let seen = |metric: &str, label: &str| {
            at("c11", || {
                counted(&api(), metric, &["source=\"web\"", label])
            })
        };
        // Observed: it passes, and is listed.
        let observed = redirect(&[only, "-egress=observe"]);
        assert!(observed.status.success(), "{}", said(&observed));
        assert_eq!(as_application(|| ask(&place)).unwrap(), "outside");
        let opened = "weft_proxy_connections_opened_total";
        let to_outside = "destination=\"(outside)\"";
        assert_eq!(seen(opened, to_outside), 1);
        self.until("the host to be suggested", || {
            let suggested = said(&self.cli("c11", &["intention", "suggest", "-egress"]));
            let has_it = suggested.contains(&*self.machines["c14"].address);
            (has_it && suggested.contains("Port = 8443")).then_some(())
        });
        // Denied, once the mesh says so.
        assert!(!redirect(&[only, "-egress=block"]).status.success());
        let write = |entry: Value| {
            let written = at("c11", || api().put("/v1/config", entry.to_string()));
            written.unwrap().ok();
        };
        write(json!({"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}}));
        let blocked = redirect(&[only, "-egress=block"]);
        assert!(blocked.status.success(), "{}", said(&blocked));
        self.until("the call to be denied", || {
            as_application(|| ask(&place)).err()
        });
        let denied = "reason=\"egress.denied\"";
        assert!(seen("weft_proxy_refusals_total", denied) > 0);
        let explain = ["explain", "call", "web", place.as_str(), "-o", "json"];
        self.until("the denial to be explained", || {
            let explained = self.cli("c11", &explain);
            let is_it = said(&explained).contains("egress.denied");
            (explained.status.code() == Some(1) && is_it).then_some(())
        });
        // Excluded calls do not reach the proxy, nor do those of other users.
        assert_eq!(at("c11", || ask(&place)).unwrap(), "outside");
        let excluded = redirect(&[only, "-egress=block", "-exclude-outbound-port=8443"]);
        assert!(excluded.status.success(), "{}", said(&excluded));
        assert_eq!(as_application(|| ask(&place)).unwrap(), "outside");
        assert!(redirect(&[only, "-egress=block"]).status.success());
        // Allowed: db stands for the host, so its instances answer.
        let address = &self.machines["c14"].address;
        let hosts = json!({"Addresses": [address, "api.bank.example"], "Port": 8443});
        write(json!({"Kind": "service-defaults", "Name": "db", "Destination": hosts}));
        write(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}));
        self.until("db to answer for the host", || {
            let answer = as_application(|| ask(&place)).ok()?;
            answer.starts_with("db@").then_some(())
        });
        let named = self.until("DNS to know the host", || {
            let answer = at("c11", || {
                dns::udp("127.0.0.1", "api.bank.example.", dns::A, None)
            });
            let address = answer.answers.first()?.rsplit(' ').next()?.to_owned();
            address.starts_with("240.").then_some(address)
        });
        let answer = as_application(|| ask(&format!("{named}:8443"))).unwrap();
        assert!(answer.starts_with("db@"), "{answer}");
        assert!(as_application(|| ask(&format!("{named}:80"))).is_err());
        for entry in [
            "terminating-gateway/out",
            "service-defaults/db",
            "mesh/mesh",
        ] {
            let deleted = at("c11", || api().delete(&format!("/v1/config/{entry}")));
            deleted.unwrap().ok();
        }
        let cleaned = redirect(&["-cleanup"]);
        assert!(cleaned.status.success(), "{}", said(&cleaned));
        at("c14", move || drop(outside));
        say("calls to the outside were listed, denied, excluded and allowed");
    }

    /// While callers get their proxies one by one, a service takes those that have none, and says who is left.
    fn callers_without_a_proxy_are_served_for_a_while(&self) {
        let (db, name) = (format!("{}:5432", self.machines["c12"].address), "db");
        let unproven = || {
            let labels = ["source=\"(unproven)\"", "destination=\"db\""];
            at("c12", || {
                counted(&api(), "weft_proxy_connections_opened_total", &labels)
            })
        };
        let wants = |mode: &str| {
            for entry in [
                json!({"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": true}),
                json!({"Kind": "service-defaults", "Name": name, "Mode": "transparent", "MutualTLSMode": mode}),
            ] {
                let written = at("c12", || api().put("/v1/config", entry.to_string()));
                written.unwrap().ok();
            }
        };
        // The application listens to its own machine only.
        assert!(at("c14", || ask(&db)).is_err());
        wants("strict");
        self.until("db's proxy to be transparent", || {
            let done = self.cli("c12", &["connect", "redirect-traffic", "-proxy-id", name]);
            done.status.success().then_some(())
        });
        assert!(at("c14", || ask(&db)).is_err());
        wants("permissive");
        self.until("a caller without a proxy to be served", || {
            let answer = at("c14", || ask(&db)).ok()?;
            (answer == "db@c12").then_some(())
        });
        assert!(unproven() > 0);
        wants("strict");
        self.until("it to be turned away", || at("c14", || ask(&db)).err());
        self.until("others to be served all the same", || {
            at("c11", || ask(DB)).ok()
        });
        say("a caller without a proxy was served for a while, and counted");
    }

    fn a_machine_is_lost(&mut self) {
        let mut open = at("c11", || Call::open(DB).unwrap());
        let lost = match open.ask("one").unwrap().as_str() {
            "db@c12" => ("c12", "c13"),
            _ => ("c13", "c12"),
        };
        let began = self.now();
        self.network.link_down(lost.0);
        self.until("the other endpoint to answer alone", || {
            let all = (0..10).all(|_| at("c11", || ask(DB)).is_ok());
            all.then_some(())
        });
        say(&format!(
            "calls go to the other after {:?}",
            self.now() - began
        ));
        self.all_say(lost.0, 4);
        self.until("web to know one endpoint", || {
            (endpoints("c11") == 1).then_some(())
        });
        self.network.link_up(lost.0);
        self.everybody_is_alive();
        self.answers("c11", &["c12", "c13"]);
        say("a machine was lost and is back");
    }

    fn servers_are_away(&mut self) {
        at("c11", || intend(&api(), "report", "db", "deny"));
        self.until("report to be denied", || at("c14", || ask(DB)).err());
        let mut open = at("c11", || Call::open(DB).unwrap());
        open.ask("one").unwrap();
        // What was learnt last is on disk a little later.
        std::thread::sleep(Duration::from_secs(3));
        let web = Caller::start("c11");
        for server in SERVERS {
            self.kill(server);
        }
        web.goes_on(self, 50);
        open.ask("two").unwrap();
        web.finish();
        // The caller's machine, the called one, and the one that is denied.
        for (machine, gently) in [
            ("c11", true),
            ("c12", false),
            ("c13", false),
            ("c14", false),
        ] {
            if gently {
                self.terminate(machine);
            } else {
                self.kill(machine);
            }
            self.launch(machine);
        }
        // Their proxies never stopped; the agents take a moment.
        for machine in ["c11", "c12", "c13", "c14"] {
            self.until("the agent to be back", || {
                at(machine, || api().get("/v1/agent/self")).ok()
            });
        }
        self.answers("c11", &["c12", "c13"]);
        let denied = self.refused("c12", "report", "intention.deny")
            + self.refused("c13", "report", "intention.deny");
        self.until("report to be denied by what is on disk", || {
            at("c14", || ask(DB)).err()?;
            let now = self.refused("c12", "report", "intention.deny")
                + self.refused("c13", "report", "intention.deny");
            (now > denied).then_some(())
        });
        // What nobody knows is not allowed, and says so.
        at("c14", || {
            let new = proxy("new", 21_001, "127.0.0.1:8081".parse().unwrap(), &[]);
            register(&api(), "127.0.0.1:8081".parse().unwrap(), &new);
        });
        self.until("the new service to be without a certificate", || {
            let problems = at("c14", || problems(&api()));
            let said = problems.iter().any(|p| p.starts_with("proxy.leaf_unknown"));
            said.then_some(())
        });
        say("without servers all goes on, also after a restart; what is new waits");
    }

    fn servers_are_back(&mut self) {
        for server in SERVERS {
            self.launch(server);
        }
        // The agents were restarted without servers. Each finds them at its own next attempt to join.
        for machine in SERVERS.into_iter().chain(AGENTS) {
            self.ready(machine);
        }
        self.until("the new service to have all it needs", || {
            at("c14", || problems(&api()).is_empty()).then_some(())
        });
        at("c11", || intend(&api(), "report", "db", "allow"));
        self.answers("c14", &["c12", "c13"]);
        say("the servers are back");
    }
}

/// What the steps are made of.
impl Mesh {
    /// An instance of a service that says where it is.
    fn serve(&self, machine: &'static str, name: &str) -> Application {
        at(machine, || {
            let application = Application::start(&format!("{name}@{machine}"), "127.0.0.1:5432");
            let address = application.address();
            register(&api(), address, &proxy(name, 21_000, address, &[]));
            application
        })
    }

    /// Waits until `db` answers a machine from each of these, and from no other, when many calls are open at once.
    fn answers(&self, machine: &'static str, from: &[&str]) {
        let expected: BTreeSet<_> = from.iter().map(|at| format!("db@{at}")).collect();
        self.until(&format!("{expected:?} to answer {machine}"), || {
            let calls = (0..20).map(|_| {
                let mut call = at(machine, || Call::open(DB)).ok()?;
                Some((call.ask("hello").ok()?, call))
            });
            let calls = calls.collect::<Option<Vec<_>>>()?;
            let heard: BTreeSet<_> = calls.into_iter().map(|(who, _)| who).collect();
            (heard == expected).then_some(())
        });
    }

    /// Calls of `source` that a machine refused for this reason.
    fn refused(&self, machine: &str, source: &str, reason: &str) -> u64 {
        let labels = [
            r#"direction="inbound""#.to_owned(),
            format!("source={source:?}"),
            format!("reason={reason:?}"),
        ];
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        at(machine, || {
            counted(&api(), "weft_proxy_refusals_total", &labels)
        })
    }
}

/// Does `work` on the machine of `web`, as the user of its application.
fn as_application<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    at("c11", || {
        // Of this thread only, which ends with the work.
        set_thread_uid(Uid::from_raw(1001)).map_err(|_| io::Error::from(NO_USERS))?;
        work()
    })
}

fn proxies() -> Value {
    api().get("/v1/agent/connect/proxies").unwrap().ok().json()
}

/// Of `db`, as a machine's first proxy knows them.
fn endpoints(machine: &str) -> usize {
    let proxies = at(machine, proxies);
    proxies[0]["Upstreams"][0]["Endpoints"]
        .as_array()
        .unwrap()
        .len()
}

/// Calls `db` all the time: on one connection that stays open, and on new ones. None may fail.
struct Caller {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: JoinHandle<Vec<String>>,
}

impl Caller {
    fn start(machine: &'static str) -> Self {
        let (stop, answered) = (
            Arc::new(AtomicBool::new(false)),
            Arc::<AtomicU64>::default(),
        );
        let (stopped, count) = (stop.clone(), answered.clone());
        let thread = std::thread::spawn(move || {
            enter(machine);
            let mut open = Call::open(DB).unwrap();
            let mut failures = Vec::new();
            while !stopped.load(Ordering::SeqCst) {
                for (what, answer) in [("open", open.ask("word")), ("new", ask(DB))] {
                    match answer {
                        Ok(_) => drop(count.fetch_add(1, Ordering::SeqCst)),
                        Err(error) => failures.push(format!("{what}: {error}")),
                    }
                }
                // Traffic, not load.
                std::thread::sleep(Duration::from_millis(5));
            }
            failures
        });
        Self {
            stop,
            answered,
            thread,
        }
    }

    /// Waits until `more` calls are answered from now on.
    fn goes_on(&self, mesh: &Mesh, more: u64) {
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
        say(&format!("{answered} calls, none failed"));
    }
}
