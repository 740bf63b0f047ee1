//! Machines for tests: each is a network namespace on a bridge, and its link can fail.

use std::process::Command;

use crate::netns::{self, BridgeLink};
use crate::{cannot_run, output_text};

const INSIDE: &str = "WEFT_TEST_INSIDE_NAMESPACES";
/// A hardware address that no machine has.
const NOWHERE: &str = "02:00:00:00:00:99";

/// Runs a test in namespaces of its own, where it can make machines. For that, the test is started again in another process.
///
/// Mark the test `#[ignore = "needs network namespaces"]`: `tools/test.sh system` runs it.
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

/// Runs a test in a network that has only loopback, so that nothing that it sends can leave the machine.
pub fn with_only_loopback(test: impl FnOnce()) {
    in_own_network(|| {
        netns::prepare().unwrap();
        test();
    });
}

/// A bridge for machines.
#[derive(Clone, Copy)]
pub struct Network {
    pub(crate) name: &'static str,
    /// The first three octets of every address.
    pub(crate) prefix: &'static str,
}

impl Network {
    /// The first network of a test that runs [`in_own_network`]: 10.77.0.0/24.
    pub fn first() -> Self {
        assert!(std::env::var_os(INSIDE).is_some(), "use in_own_network");
        netns::prepare().unwrap();
        Self::bridged("lan", "10.77.0")
    }

    /// Another network, without a connection to this one.
    pub fn another(&self, name: &'static str, prefix: &'static str) -> Self {
        Self::bridged(name, prefix)
    }

    fn bridged(name: &'static str, prefix: &'static str) -> Self {
        netns::add_bridge(name).unwrap();
        Self { name, prefix }
    }

    /// A new machine; `host` is the last octet of its address.
    pub(crate) fn add_machine(&self, host: usize) -> Machine {
        let namespace = format!("{}-{host}", self.name);
        netns::add_namespace(&namespace).unwrap();
        self.link(&namespace, "eth0", host);
        Machine(Some((*self, host)))
    }

    /// Connects a machine of another network to this one too.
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

/// Where an agent and its applications run. The default is the network of the test itself, whose links cannot fail.
#[derive(Clone, Copy, Default)]
pub struct Machine(Option<(Network, usize)>);

impl Machine {
    /// Does `work` as a process of this machine would. Threads that it starts are on the machine too.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        if self.0.is_none() {
            return work();
        }
        netns::in_namespace(&self.namespace(), work).unwrap()
    }

    /// Pulls its cable, or plugs it in again.
    pub fn set_link(&self, is_up: bool) {
        self.set_port(if is_up { "up" } else { "down" });
    }

    /// Drops all packets from and to it, which it does not notice.
    pub fn cut_off(&self) {
        self.set_port("nomaster");
    }

    /// Ends [`Machine::cut_off`].
    pub fn reconnect(&self) {
        self.set_port(&format!("master {}", self.place().0.name));
    }

    /// Drops the packets between two machines, or delivers them again. Neither notices.
    pub fn set_separated(&self, other: &Self, is_separated: bool) {
        for (from, to) in [(self, other), (other, self)] {
            let (network, host) = to.place();
            let neighbour = format!("{}.{host} dev eth0", network.prefix);
            if is_separated {
                from.ip(&format!(
                    "neigh replace {neighbour} lladdr {NOWHERE} nud permanent"
                ));
            } else {
                from.ip(&format!("neigh del {neighbour}"));
            }
        }
    }

    /// Sends packets to these addresses through its cable.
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
