//! Servers and agents, each on a machine of its own, with the keys of `weft init`.
//!
//! Owns: processes in network namespaces, their data and logs; what they say of each other.
//! Never: decides by the clock; a wait has a generous deadline and names what it waited for.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use weft_proto::clock::{Clock, SystemClock};

use super::netns::{Network, at};
use super::{Api, WEFT, keys};

/// A machine under load does all of this more slowly; who waits this long has failed.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// A machine with an agent on it, of either role.
pub(crate) struct Machine {
    pub(crate) address: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) data_dir: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) child: Option<Child>,
}

/// All of them. Names are a letter and the last octet of the address: `s1`, `c11`; a server's begins with `s`.
pub(crate) struct Machines {
    pub(crate) network: Network,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) machines: BTreeMap<&'static str, Machine>,
    clock: SystemClock,
}

impl Machines {
    /// None runs yet. The first three of `servers` are to found the cluster.
    pub(crate) fn new(servers: &[&'static str], agents: &[&'static str]) -> Self {
        let network = Network::new();
        let dir = tempfile::Builder::new()
            .prefix("weft-machines-")
            .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
            .unwrap();
        let mut world = Self {
            network,
            dir,
            machines: BTreeMap::new(),
            clock: SystemClock::new(),
        };
        for name in servers.iter().chain(agents) {
            let host: usize = name[1..].parse().unwrap();
            let address = world.network.machine(name, host);
            let machine = Machine {
                arguments: vec![format!("-bind={address}")],
                data_dir: world.dir.path().join(format!("{name}.data")),
                log: world.dir.path().join(format!("{name}.log")),
                child: None,
                address,
            };
            world.machines.insert(name, machine);
        }
        world.init(servers);
        world
    }

    /// `weft init`, and what it made for each server installed there.
    fn init(&mut self, servers: &[&'static str]) {
        let keys = self.dir.path().join("keys");
        let seats: Vec<_> = servers
            .iter()
            .map(|name| (*name, self.machines[name].address.as_str()))
            .collect();
        keys::init(&keys, &seats);
        for (n, name) in (1..).zip(servers) {
            let dir = match n {
                1 => keys.clone(),
                _ => keys::installed(&keys, n, &self.dir.path().join(format!("{name}.etc"))),
            };
            let machine = self.machines.get_mut(name).unwrap();
            machine.arguments.extend([
                format!("-config-file={}", dir.join("weft.hcl").display()),
                "-bootstrap-expect=3".into(),
                "-hcl=autopilot { server_stabilization_time = \"2s\" }".into(),
            ]);
        }
    }

    /// Starts servers and waits until they are a cluster.
    pub(crate) fn found(&mut self, servers: &[&'static str]) {
        for server in servers {
            self.launch(server);
        }
        for server in servers {
            self.ready(server);
        }
    }

    /// Starts agents for the first time, each with a token of its own.
    pub(crate) fn join_by_token(&mut self, agents: &[&'static str]) {
        for agent in agents {
            let body = json!({"Node": agent, "TTL": "1h"}).to_string();
            let made = at("s1", || {
                api().put("/v1/operator/join-token", &body).unwrap().ok()
            });
            let token = made.json()["Token"].as_str().unwrap().to_owned();
            let file = self.dir.path().join(format!("{agent}.token"));
            std::fs::write(&file, token).unwrap();
            let machine = self.machines.get_mut(agent).unwrap();
            machine
                .arguments
                .push(format!("-join-token-file={}", file.display()));
            self.launch(agent);
        }
        for agent in agents {
            self.ready(agent);
            // From now on it is who it is, without the token.
            let machine = self.machines.get_mut(agent).unwrap();
            machine.arguments.pop();
        }
        self.everybody_is_alive();
    }

    pub(crate) fn launch(&mut self, name: &'static str) {
        let machine = self.machines.get_mut(name).unwrap();
        let log = File::options().create(true).append(true).open(&machine.log);
        let log = log.unwrap();
        let mut command = Command::new(WEFT);
        command
            .arg("agent")
            .arg(format!("-data-dir={}", machine.data_dir.display()))
            .args(&machine.arguments)
            .arg("-hcl=retry_interval = \"1s\"")
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        if name.starts_with('s') {
            command.arg(format!("-node={name}"));
        }
        let child = at(name, || command.spawn().unwrap());
        assert!(machine.child.replace(child).is_none(), "{name} runs");
    }

    pub(crate) fn kill(&mut self, name: &str) {
        let mut child = self.machines.get_mut(name).unwrap().child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    pub(crate) fn terminate(&mut self, name: &str) {
        let mut child = self.machines.get_mut(name).unwrap().child.take().unwrap();
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        child.wait().unwrap();
    }

    pub(crate) fn ready(&self, name: &str) {
        self.until(&format!("{name} to answer a linearizable read"), || {
            let reply = at(name, || api().get("/v1/kv/weft-is-there?consistent")).ok()?;
            (reply.status == 404 || reply.status == 200).then_some(())
        });
    }

    pub(crate) fn running(&self) -> Vec<&'static str> {
        let running = self.machines.iter().filter(|(_, m)| m.child.is_some());
        running.map(|(name, _)| *name).collect()
    }

    /// What a machine's agent said so far, over all its lives.
    pub(crate) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(&self.machines[name].log).unwrap_or_default()
    }

    /// Every machine says of every machine that it lives.
    pub(crate) fn everybody_is_alive(&self) {
        for of in self.running() {
            self.all_say(of, 1);
        }
    }

    /// Every other machine says so of this one; 1: alive, 4: failed.
    pub(crate) fn all_say(&self, of: &str, status: u64) {
        for name in self.running() {
            if name == of && status != 1 {
                continue;
            }
            self.until(&format!("{name} to say {status} of {of}"), || {
                (at(name, || status_of(of)) == Some(status)).then_some(())
            });
        }
    }

    /// The one of `among` that leads, as it says itself and can confirm.
    pub(crate) fn leader(&self, among: &[&'static str]) -> &'static str {
        self.until("a leader", || {
            among.iter().copied().find(|name| {
                let address = format!("{}:8300", self.machines[name].address);
                let api = api().within(Duration::from_secs(3));
                at(name, || {
                    let said = api.get("/v1/status/leader").ok()?;
                    let leads = said.status == 200 && said.json() == address.as_str();
                    let sure = leads && api.get("/v1/kv/x?consistent").ok()?.status < 500;
                    sure.then_some(())
                })
                .is_some()
            })
        })
    }

    pub(crate) fn cli(&self, name: &str, arguments: &[&str]) -> Output {
        let dir = self.dir.path();
        at(name, || {
            let mut command = Command::new(WEFT);
            command.args(arguments).env_clear().current_dir(dir);
            command.output().unwrap()
        })
    }

    pub(crate) fn until<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> T {
        super::until(&self.clock, TIME_LIMIT, what, look)
    }

    /// Time since the world began.
    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in self.machines.values_mut() {
            if let Some(mut child) = machine.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        if std::thread::panicking() {
            for name in self.machines.keys() {
                let log = self.log(name);
                let lines: Vec<_> = log.lines().collect();
                eprintln!("---- {name}, its last lines");
                for line in &lines[lines.len().saturating_sub(40)..] {
                    eprintln!("{line}");
                }
            }
        }
    }
}

/// A step of the story is done.
pub(crate) fn say(what: &str) {
    println!("-- {what}");
}

/// The agent of the machine that asks.
pub(crate) fn api() -> Api {
    Api::new("127.0.0.1:8500")
}

fn status_of(name: &str) -> Option<u64> {
    let members = api().get("/v1/agent/members").ok()?.json();
    let members = members.as_array()?;
    let member = members.iter().find(|m| m["Name"] == name)?;
    member["Status"].as_u64()
}

/// The first row of a metric, at the machine that asks.
pub(crate) fn metric(name: &str) -> Option<f64> {
    let text = api()
        .get("/v1/agent/metrics?format=prometheus")
        .ok()?
        .text();
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}
