//! Creates network namespaces, bridges and links using `unshare` and `ip`.
//!
//! The host's network is never modified, because a program first re-executes itself under [`unshare`].

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::output_of;

/// Returns an `unshare` command that runs a program in private network, mount and PID namespaces, which are destroyed
/// when the program exits.
///
/// # Errors
/// Fails if the current user cannot create these namespaces or set up networking in them.
pub fn unshare() -> io::Result<Command> {
    const OWN: &str = "--net --mount --pid --fork --kill-child --mount-proc";
    const TRIAL: &str = "mount -t tmpfs tmpfs /run && ip netns add try && ip link add br0 type bridge \
                         && ip link add to-try type veth peer name eth0 netns try";
    let command = |flags: &str| {
        let mut command = Command::new("unshare");
        command.args(flags.split(' '));
        command
    };
    let attempt = |flags: &str| {
        output_of(command(flags).args(["sh", "-c", TRIAL]))?;
        Ok(command(flags))
    };
    attempt(OWN)
        .or_else(|_: io::Error| attempt(&format!("--user --map-root-user {OWN}")))
        .map_err(|cause| {
            let needed = "they need util-linux, iproute2, and root or user namespaces";
            io::Error::other(format!("no network namespaces ({needed}): {cause}"))
        })
}

/// Initializes the namespaces created by [`unshare`]. Must be called before the other functions in this module.
pub fn prepare() -> io::Result<()> {
    // `ip netns` keeps its namespaces in /run.
    run("mount", "-t tmpfs tmpfs /run")?;
    ip("link set lo up")
}

pub fn add_bridge(name: &str) -> io::Result<()> {
    ip(&format!("link add {name} type bridge"))?;
    ip(&format!("link set {name} up"))
}

/// Creates a network namespace with only a loopback interface.
pub fn add_namespace(name: &str) -> io::Result<()> {
    ip(&format!("netns add {name}"))?;
    ip(&format!("-n {name} link set lo up"))
}

/// A pair of virtual Ethernet devices between a namespace and a bridge.
pub struct BridgeLink<'a> {
    pub namespace: &'a str,
    /// Device name inside the namespace.
    pub device: &'a str,
    /// IPv4 address of the device, with a /24 prefix.
    pub address: &'a str,
    pub bridge: &'a str,
    /// Device name on the bridge side.
    pub port: &'a str,
}

impl BridgeLink<'_> {
    pub fn add(&self) -> io::Result<()> {
        let Self {
            namespace,
            device,
            address,
            bridge,
            port,
        } = self;
        [
            format!("link add {port} type veth peer name {device} netns {namespace}"),
            format!("link set {port} master {bridge} up"),
            format!("-n {namespace} addr add {address}/24 dev {device}"),
            format!("-n {namespace} link set {device} up"),
        ]
        .iter()
        .try_for_each(|line| ip(line))
    }
}

/// Runs `work` on a thread in a network namespace. Sockets and processes that it creates belong to that namespace.
pub fn in_namespace<T: Send>(name: &str, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let namespace = File::open(format!("/run/netns/{name}"))?;
    std::thread::scope(|scope| {
        let inside = scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(work())
        });
        inside
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub fn ip(arguments: &str) -> io::Result<()> {
    run("ip", arguments)
}

/// Runs a program with arguments that are separated by spaces.
pub fn run(program: &str, arguments: &str) -> io::Result<()> {
    output_of(Command::new(program).args(arguments.split(' '))).map(drop)
}
