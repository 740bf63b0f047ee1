//! A cluster of real `weft` processes that a test can start, stop and send requests to.
//!
//! Manages unique addresses, data directories and processes, and prints the agents' logs when a test fails.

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

/// Number of log lines per agent to print when a test fails.
const LOG_LINES: usize = 60;
const FIRST_CLIENT: usize = 11;

/// A test cluster. Servers are numbered 1, 2, … with node names `s1`, `s2`, …. Client agents are numbered 11, 12, …
/// with node names `c11`, `c12`, ….
pub struct World {
    profile: Profile,
    datacenter: String,
    addresses: AddressRange,
    /// Declared before `dir`, so that the processes are killed before their data is removed.
    agents: BTreeMap<usize, Agent>,
    dir: tempfile::TempDir,
    bootstrap_expect: usize,
    /// Additional command-line arguments for every agent.
    arguments: Vec<String>,
    /// Created lazily, once all initial servers have been added.
    files: OnceLock<ClusterFiles>,
    /// Overrides the profile's management token.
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
    /// If set, the agent is not given the cluster's keys and tokens.
    is_outsider: bool,
    machine: Machine,
    /// Last octet of the agent's address.
    host: usize,
    data_dir: PathBuf,
    arguments: Vec<String>,
}

/// Builder methods. No process runs until [`World::start`] or [`World::launch`] is called.
impl World {
    /// Creates `count` servers with [`Profile::Production`].
    pub fn servers(count: usize) -> Self {
        Self::new(Profile::Production, count)
    }

    /// Creates `count` servers with [`Profile::Plain`]. Use this to test settings that the production profile would
    /// already set.
    pub fn plain(count: usize) -> Self {
        Self::new(Profile::Plain, count)
    }

    /// Creates a single `weft agent -dev`.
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

    /// Places each agent on its own simulated machine in `network`. HTTP and DNS then listen on that machine's loopback
    /// address.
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

    /// Sets the default ACL token for requests.
    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.to_owned());
        self
    }

    /// Adds a server without starting it.
    pub fn add(&mut self, n: usize) {
        self.add_agent(n, true);
    }

    /// Adds a client agent without starting it.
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

    /// Withholds the cluster's keys and tokens from agent `n`, so that it has only the credentials that the test passes
    /// explicitly.
    pub fn keep_outside(&mut self, n: usize) {
        self.agent(n).is_outsider = true;
    }

    /// Adds an argument to the command line of agent `n`. Takes effect on its next start.
    pub fn argument(&mut self, n: usize, argument: impl Into<String>) {
        self.agent(n).arguments.push(argument.into());
    }

    /// Changes the last octet of the address of agent `n`. Takes effect on its next start.
    pub fn move_to(&mut self, n: usize, host: usize) {
        self.agent(n).host = host;
    }

    /// Changes the data directory of agent `n`. Takes effect on its next start.
    pub fn keep_data_in(&mut self, n: usize, dir: &Path) {
        dir.clone_into(&mut self.agent(n).data_dir);
    }

    fn agent(&mut self, n: usize) -> &mut Agent {
        self.agents.get_mut(&n).expect("an agent of this world")
    }
}

/// Accessors for addresses and paths, and clients for the HTTP API and CLI.
impl World {
    pub fn names(&self) -> Vec<usize> {
        self.agents.keys().copied().collect()
    }

    /// Returns the numbers of the running agents.
    pub fn running(&self) -> Vec<usize> {
        let agents = self.agents.iter();
        let running = agents.filter(|(_, agent)| agent.process.is_some());
        running.map(|(n, _)| *n).collect()
    }

    pub fn node(&self, n: usize) -> String {
        let role = if self.agents[&n].is_server { "s" } else { "c" };
        format!("{role}{n}")
    }

    /// Returns the address at which other agents reach agent `n`.
    pub fn address(&self, n: usize) -> String {
        let prefix = match &self.addresses {
            AddressRange::Loopback(net) => &net.prefix,
            AddressRange::Machines(network) => network.prefix,
        };
        format!("{prefix}.{}", self.agents[&n].host)
    }

    /// Returns the address that the agent's HTTP and DNS servers listen on.
    fn client_address(&self, n: usize) -> String {
        match self.addresses {
            AddressRange::Loopback(_) => self.address(n),
            AddressRange::Machines(_) => "127.0.0.1".to_owned(),
        }
    }

    pub fn machine(&self, n: usize) -> Machine {
        self.agents[&n].machine
    }

    /// Runs `work` in the network namespace of agent `n`.
    pub fn on<T: Send>(&self, n: usize, work: impl FnOnce() -> T + Send) -> T {
        self.machine(n).run(work)
    }

    pub fn data_dir(&self, n: usize) -> PathBuf {
        self.agents[&n].data_dir.clone()
    }

    /// Returns the agent's config directory, which is populated on its first start.
    pub fn config_dir(&self, n: usize) -> PathBuf {
        self.path(&format!("etc-{}", self.node(n)))
    }

    /// Returns a path in the cluster's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns an agent's log, accumulated across restarts.
    pub fn log(&self, n: usize) -> String {
        read_log(&self.log_path(n))
    }

    fn log_path(&self, n: usize) -> PathBuf {
        self.path(&format!("s{n}.log"))
    }

    /// Returns the files that `weft init` created for this cluster.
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

    /// Returns the operator's token, or an empty string if ACLs are disabled.
    pub fn token(&self) -> &str {
        match &self.token {
            Some(token) => token,
            None if self.profile.has_keys() => &self.files().token,
            None => "",
        }
    }

    /// Returns an HTTP client for agent `n` with the operator's token. To act as an application, use
    /// [`Api::as_service`] or [`Api::with_rules`].
    pub fn at(&self, n: usize) -> Api {
        let api = Api::new(&format!("{}:8500", self.client_address(n)));
        api.on(self.machine(n)).with_token(self.token())
    }

    /// Runs a command against an agent, with the operator's token.
    pub fn cli(&self, n: usize, arguments: &[&str]) -> Output {
        self.cli_with(n, self.token(), arguments)
    }

    /// Like [`World::cli`], but with a different ACL token. An empty string means no token.
    pub fn cli_with(&self, n: usize, token: &str, arguments: &[&str]) -> Output {
        let mut command = self.cli_command(n, token, arguments);
        self.on(n, || command.output()).expect("weft runs")
    }

    /// Builds the command that [`World::cli_with`] would run, for spawning long-running commands.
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

    /// Calls `probe` until it returns a value. Panics after [`wait::TIME_LIMIT`].
    #[track_caller]
    pub fn until<T>(&self, what: &str, probe: impl FnMut() -> Option<T>) -> T {
        wait::until(what, probe)
    }

    /// Returns the time elapsed since the cluster was created.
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

/// Clears the environment, which could point to a different agent or token. Keeps `PATH`, which script checks need.
fn isolate_environment(command: &mut Command) {
    command.env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    // With zero attempts, glibc never queries the host's name servers, which would make tests nondeterministic.
    command.env("RES_OPTIONS", "attempts:0");
}
