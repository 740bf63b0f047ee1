//! A cluster of real `weft` processes, whose agents a test can start, stop and call.
//!
//! Owns: addresses that no other test uses, data directories, processes, and the logs that a failed test shows.

mod launch;
mod observe;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;
use std::time::Duration;

use weft_proto::clock::{Clock as _, SystemClock};

use crate::loopback::LoopbackNet;
use crate::machines::{Machine, Network};
use crate::process::{Process, log_tail, read_log, scratch_folder, weft};
use crate::profile::{ClusterFiles, Profile};
use crate::{Api, wait};

/// Lines of each agent's log that a failed test shows.
const LOG_LINES: usize = 60;
const FIRST_CLIENT: usize = 11;

/// Agents that belong together. Servers have the numbers 1, 2, … and the node names `s1`, `s2`, …; client agents are 11,
/// 12, … and `c11`, `c12`, ….
pub struct World {
    profile: Profile,
    datacenter: String,
    addresses: AddressRange,
    /// Before `dir`: their processes end before their data is removed.
    agents: BTreeMap<usize, Agent>,
    dir: tempfile::TempDir,
    bootstrap_expect: usize,
    /// Further arguments of every agent.
    arguments: Vec<String>,
    /// Created on first use, when all first servers are known.
    files: OnceLock<ClusterFiles>,
    /// Replaces the management token of the profile.
    token: Option<String>,
    clock: SystemClock,
}

enum AddressRange {
    Loopback(LoopbackNet),
    Machines(Network),
}

struct Agent {
    process: Option<Process>,
    is_server: bool,
    /// Gets nothing of the cluster's keys and tokens.
    is_outsider: bool,
    machine: Machine,
    /// Last octet of its address.
    host: usize,
    data_dir: PathBuf,
    arguments: Vec<String>,
}

/// What a test asks for. Nothing runs before [`World::start`] or [`World::launch`].
impl World {
    /// Servers as users run them: [`Profile::Production`].
    pub fn servers(count: usize) -> Self {
        Self::new(Profile::Production, count)
    }

    /// Servers of [`Profile::Plain`], for tests of settings that the production profile has already made.
    pub fn plain(count: usize) -> Self {
        Self::new(Profile::Plain, count)
    }

    /// One `weft agent -dev`.
    pub fn dev() -> Self {
        Self::new(Profile::Dev, 1)
    }

    fn new(profile: Profile, servers: usize) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("weft-world-")
            .tempdir_in(scratch_folder());
        let mut world = Self {
            profile,
            datacenter: "dc1".to_owned(),
            addresses: AddressRange::Loopback(LoopbackNet::reserve()),
            agents: BTreeMap::new(),
            dir: dir.expect("a directory for the world"),
            bootstrap_expect: servers,
            arguments: Vec::new(),
            files: OnceLock::new(),
            token: None,
            clock: SystemClock::new(),
        };
        (1..=servers).for_each(|n| world.add(n));
        world
    }

    /// Adds client agents.
    pub fn clients(mut self, count: usize) -> Self {
        (FIRST_CLIENT..FIRST_CLIENT + count).for_each(|n| self.add_client(n));
        self
    }

    pub fn in_datacenter(mut self, name: &str) -> Self {
        name.clone_into(&mut self.datacenter);
        self
    }

    /// Gives each agent a machine of its own in this network. HTTP and DNS are then on the machine's loopback address.
    pub fn on_machines(mut self, network: Network) -> Self {
        for (n, agent) in &mut self.agents {
            agent.machine = network.add_machine(*n);
        }
        self.addresses = AddressRange::Machines(network);
        self
    }

    /// Adds an argument to every agent's command line.
    pub fn with(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Sends this ACL token with every request that names no other.
    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.to_owned());
        self
    }

    /// A further server, not started.
    pub fn add(&mut self, n: usize) {
        self.add_agent(n, true);
    }

    /// A further client agent, not started.
    pub fn add_client(&mut self, n: usize) {
        self.add_agent(n, false);
    }

    fn add_agent(&mut self, n: usize, is_server: bool) {
        let machine = match &self.addresses {
            AddressRange::Loopback(_) => Machine::default(),
            AddressRange::Machines(network) => network.add_machine(n),
        };
        let agent = Agent {
            process: None,
            is_server,
            is_outsider: false,
            machine,
            host: n,
            data_dir: self.path(&format!("s{n}")),
            arguments: Vec::new(),
        };
        self.agents.insert(n, agent);
    }

    /// Gives an agent none of the cluster's keys and tokens: it has only what the test passes.
    pub fn keep_outside(&mut self, n: usize) {
        self.agent(n).is_outsider = true;
    }

    /// Adds an argument to one agent's command line, from its next start.
    pub fn argument(&mut self, n: usize, argument: impl Into<String>) {
        self.agent(n).arguments.push(argument.into());
    }

    /// Moves an agent to another address, from its next start.
    pub fn move_to(&mut self, n: usize, host: usize) {
        self.agent(n).host = host;
    }

    /// Keeps an agent's state elsewhere, from its next start.
    pub fn keep_data_in(&mut self, n: usize, dir: &Path) {
        dir.clone_into(&mut self.agent(n).data_dir);
    }

    fn agent(&mut self, n: usize) -> &mut Agent {
        self.agents.get_mut(&n).expect("an agent of this world")
    }
}

/// Where things are, and how a test calls them.
impl World {
    pub fn names(&self) -> Vec<usize> {
        self.agents.keys().copied().collect()
    }

    /// Agents with a process.
    pub fn running(&self) -> Vec<usize> {
        let agents = self.agents.iter();
        let running = agents.filter(|(_, agent)| agent.process.is_some());
        running.map(|(n, _)| *n).collect()
    }

    pub fn node(&self, n: usize) -> String {
        let role = if self.agents[&n].is_server { "s" } else { "c" };
        format!("{role}{n}")
    }

    /// The address at which other agents reach this one.
    pub fn address(&self, n: usize) -> String {
        let prefix = match &self.addresses {
            AddressRange::Loopback(net) => &net.prefix,
            AddressRange::Machines(network) => network.prefix,
        };
        format!("{prefix}.{}", self.agents[&n].host)
    }

    /// The address of HTTP and DNS.
    fn client_address(&self, n: usize) -> String {
        match self.addresses {
            AddressRange::Loopback(_) => self.address(n),
            AddressRange::Machines(_) => "127.0.0.1".to_owned(),
        }
    }

    pub fn machine(&self, n: usize) -> Machine {
        self.agents[&n].machine
    }

    /// Does `work` as a process on the machine of agent `n` would.
    pub fn on<T: Send>(&self, n: usize, work: impl FnOnce() -> T + Send) -> T {
        self.machine(n).run(work)
    }

    pub fn data_dir(&self, n: usize) -> PathBuf {
        self.agents[&n].data_dir.clone()
    }

    /// The configuration that the profile gives an agent, from its first start on.
    pub fn config_dir(&self, n: usize) -> PathBuf {
        self.path(&format!("etc-{}", self.node(n)))
    }

    /// A path in the world's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The log of an agent, over all its starts.
    pub fn log(&self, n: usize) -> String {
        read_log(&self.log_path(n))
    }

    fn log_path(&self, n: usize) -> PathBuf {
        self.path(&format!("s{n}.log"))
    }

    /// What `weft init` has created for this cluster.
    pub fn files(&self) -> &ClusterFiles {
        assert!(self.profile.has_keys(), "{:?} has no keys", self.profile);
        self.files.get_or_init(|| {
            let agents = self.agents.iter();
            let servers = agents.filter(|(_, agent)| agent.is_server && !agent.is_outsider);
            let servers: Vec<_> = servers
                .map(|(n, _)| (self.node(*n), self.address(*n)))
                .collect();
            ClusterFiles::init(&self.path("keys"), &self.datacenter, &servers, true)
        })
    }

    /// The operator's token; empty without ACLs.
    pub fn token(&self) -> &str {
        match &self.token {
            Some(token) => token,
            None if self.profile.has_keys() => &self.files().token,
            None => "",
        }
    }

    /// The HTTP API of an agent, with the operator's token. Applications use [`Api::as_service`] or [`Api::with_rules`].
    pub fn at(&self, n: usize) -> Api {
        let api = Api::new(&format!("{}:8500", self.client_address(n)));
        api.on(self.machine(n)).with_token(self.token())
    }

    /// Runs a command against an agent, with the operator's token.
    pub fn cli(&self, n: usize, arguments: &[&str]) -> Output {
        self.cli_with(n, self.token(), arguments)
    }

    /// As [`World::cli`], with another ACL token; empty: none.
    pub fn cli_with(&self, n: usize, token: &str, arguments: &[&str]) -> Output {
        let mut command = self.cli_command(n, token, arguments);
        self.on(n, || command.output()).expect("weft runs")
    }

    /// The command of [`World::cli_with`], for one that keeps running.
    pub fn cli_command(&self, n: usize, token: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(weft());
        isolate_environment(&mut command);
        if !token.is_empty() {
            command.env("CONSUL_HTTP_TOKEN", token);
        }
        let address = format!("{}:8500", self.client_address(n));
        command.env("CONSUL_HTTP_ADDR", address);
        command.args(arguments).current_dir(self.dir.path());
        command
    }

    /// Calls `probe` until it returns a value, at most for [`wait::TIME_LIMIT`].
    #[track_caller]
    pub fn until<T>(&self, what: &str, probe: impl FnMut() -> Option<T>) -> T {
        wait::until(what, probe)
    }

    /// Time since the world began.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for n in self.names() {
                let tail = log_tail(&self.log_path(n), LOG_LINES);
                let node = self.node(n);
                let datacenter = &self.datacenter;
                eprintln!("---- {node} in {datacenter}, its last lines\n{tail}");
            }
        }
    }
}

/// The variables of the person who runs the tests could name another agent or token. Script checks need `PATH`.
fn isolate_environment(command: &mut Command) {
    command.env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    // With no attempts, glibc sends nothing to the machine's name servers, whose answers and delays no test controls.
    command.env("RES_OPTIONS", "attempts:0");
}
