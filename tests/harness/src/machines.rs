//! Simulated machines for tests. Each is a network namespace attached to a bridge by a link that the test can disrupt.

use std::process::Command;

use crate::netns::{self, BridgeLink};
use crate::{cannot_run, output_text};

const INSIDE: &str = "WEFT_TEST_INSIDE_NAMESPACES";
/// A MAC address that belongs to no machine.
const UNUSED_MAC: &str = "02:00:00:00:00:99";

/// Re-executes the current test in a new process with private namespaces, where it can create simulated machines.
///
/// Mark the test with `#[ignore = "needs network namespaces"]`, so that it is run by `tools/test.sh system`.
pub fn in_own_network(test: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        return test();
    }
    let thread = std::thread::current();
    let name = thread.name().expect("a test's thread has its name");
    let mut unshare: Command = netns::unshare().unwrap_or_else(|cause| cannot_run(cause));
    let done = unshare
        .arg(std::env::current_exe().expect("a test has a path"))
        .args(["--exact", name, "--nocapture", "--include-ignored"])
        .env(INSIDE, "1")
        .output()
        .expect("unshare runs, as it did a moment ago");
    print!("{}", output_text(&done));
    assert!(done.status.success(), "the run in namespaces failed");
    assert!(
        output_text(&done).contains(" 1 passed"),
        "no test is named {name}"
    );
}

/// Runs a test in a loopback-only network namespace, so that no traffic can leave the host.
pub fn with_only_loopback(test: impl FnOnce()) {
    in_own_network(|| {
        netns::prepare().unwrap();
        test();
    });
}

/// A bridge that connects simulated machines.
#[derive(Clone, Copy)]
pub struct Network {
    pub(crate) name: &'static str,
    /// The first three octets of every address.
    pub(crate) prefix: &'static str,
}

impl Network {
    /// Creates the first network (10.77.0.0/24) of a test that runs in [`in_own_network`].
    pub fn first() -> Self {
        assert!(std::env::var_os(INSIDE).is_some(), "use in_own_network");
        netns::prepare().unwrap();
        Self::bridged("lan", "10.77.0")
    }

    /// Creates another network that is isolated from this network.
    pub fn another(&self, name: &'static str, prefix: &'static str) -> Self {
        Self::bridged(name, prefix)
    }

    fn bridged(name: &'static str, prefix: &'static str) -> Self {
        netns::add_bridge(name).unwrap();
        Self { name, prefix }
    }

    /// Adds a machine. `host` is the last octet of its address.
    pub(crate) fn add_machine(&self, host: usize) -> Machine {
        let namespace = format!("{}-{host}", self.name);
        netns::add_namespace(&namespace).unwrap();
        self.link(&namespace, "eth0", host);
        Machine(Some((*self, host)))
    }

    /// Attaches a machine from another network to this network with a second interface.
    pub fn connect(&self, machine: &Machine, host: usize) {
        self.link(&machine.namespace(), "eth1", host);
    }

    fn link(&self, namespace: &str, device: &str, host: usize) {
        let link = BridgeLink {
            namespace,
            device,
            address: &format!("{}.{host}", self.prefix),
            bridge: self.name,
            port: &format!("to-{}-{host}", self.name),
        };
        link.add().unwrap();
    }
}

/// A simulated machine that runs an agent and its applications. The default value is the test's own network namespace,
/// which does not support link faults.
#[derive(Clone, Copy, Default)]
pub struct Machine(Option<(Network, usize)>);

impl Machine {
    /// Runs `work` in this machine's network namespace. Threads that it spawns inherit the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        if self.0.is_none() {
            return work();
        }
        netns::in_namespace(&self.namespace(), work).unwrap()
    }

    /// Sets the machine's network link up or down.
    pub fn set_link(&self, is_up: bool) {
        self.set_port(if is_up { "up" } else { "down" });
    }

    /// Silently drops all packets to and from the machine, while its link stays up.
    pub fn cut_off(&self) {
        self.set_port("nomaster");
    }

    /// Undoes [`Machine::cut_off`].
    pub fn reconnect(&self) {
        self.set_port(&format!("master {}", self.place().0.name));
    }

    /// Silently drops all packets between two machines, or restores connectivity.
    pub fn set_separated(&self, other: &Self, is_separated: bool) {
        for (from, to) in [(self, other), (other, self)] {
            let (network, host) = to.place();
            let neighbour = format!("{}.{host} dev eth0", network.prefix);
            if is_separated {
                from.ip(&format!(
                    "neigh replace {neighbour} lladdr {UNUSED_MAC} nud permanent"
                ));
            } else {
                from.ip(&format!("neigh del {neighbour}"));
            }
        }
    }

    /// Adds a route to the destination `to` through the machine's `eth0`.
    pub fn add_route(&self, to: &str) {
        self.ip(&format!("route add {to} dev eth0"));
    }

    fn ip(&self, arguments: &str) {
        netns::ip(&format!("-n {} {arguments}", self.namespace())).unwrap();
    }

    fn set_port(&self, setting: &str) {
        netns::ip(&format!("link set to-{} {setting}", self.namespace())).unwrap();
    }

    fn namespace(&self) -> String {
        let (network, host) = self.place();
        format!("{}-{host}", network.name)
    }

    fn place(&self) -> (Network, usize) {
        self.0.expect("a machine of World::on_machines")
    }
}
