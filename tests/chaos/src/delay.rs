//! Injects packet delay on one server's link.
//!
//! Uses the kernel's netem if it is available. Otherwise, the link is moved to a second bridge, and wirefilter forwards
//! packets between the two bridges.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use weft_harness::netns::run;

use crate::host::{SERVERS_BRIDGE, is_installed, link_of, namespace};

/// Number of times to poll for a helper program to start. Startup normally takes milliseconds.
const START_TRIES: u32 = 1_000;
const START_PAUSE: Duration = Duration::from_millis(10);

/// Mean delay of the packets to and from a server. Individual packets have up to 50% jitter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkDelay {
    pub(crate) inward_ms: u32,
    pub(crate) outward_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DelayTool {
    Netem,
    Wirefilter,
}

/// An active packet delay on a server's link, which lasts until `end` is called.
pub(crate) enum DelayedLink {
    Netem(u8),
    Wirefilter(u8, [Child; 2]),
}

/// Returns `true` if this host can delay packets. Must be called inside a private network namespace.
pub(crate) fn is_available() -> bool {
    find_tool().is_some()
}

fn find_tool() -> Option<DelayTool> {
    if run("tc", "qdisc add dev lo root netem delay 1ms").is_ok() {
        return run("tc", "qdisc del dev lo root")
            .is_ok()
            .then_some(DelayTool::Netem);
    }
    // Also try to open the tun device, because some hosts allow only root to create tap devices.
    let is_complete = is_installed("vde_switch")
        && is_installed("wirefilter")
        && File::options()
            .read(true)
            .write(true)
            .open("/dev/net/tun")
            .is_ok();
    is_complete.then_some(DelayTool::Wirefilter)
}

impl DelayedLink {
    pub(crate) fn start(server: u8, delay: LinkDelay) -> Result<Self> {
        match find_tool().context("this machine cannot delay packets")? {
            DelayTool::Netem => start_netem(server, delay),
            DelayTool::Wirefilter => start_wirefilter(server, delay),
        }
    }

    /// Removes the delay. Packets in flight are dropped.
    pub(crate) fn end(self) -> Result<()> {
        match self {
            Self::Netem(server) => {
                let name = namespace(server);
                let link = link_of(server);
                run("tc", &format!("-n {name} qdisc del dev eth0 root"))?;
                Ok(run("tc", &format!("qdisc del dev {link} root"))?)
            }
            Self::Wirefilter(server, programs) => {
                let link = link_of(server);
                let near = near_bridge(server);
                run("ip", &format!("link set {link} master {SERVERS_BRIDGE}"))?;
                for mut program in programs {
                    program.kill().context("end a delayed link")?;
                    program.wait().context("wait for a delayed link")?;
                }
                for device in [near, near_tap(server), far_tap(server)] {
                    run("ip", &format!("link del {device}"))?;
                }
                Ok(())
            }
        }
    }
}

fn start_netem(server: u8, delay: LinkDelay) -> Result<DelayedLink> {
    let name = namespace(server);
    let link = link_of(server);
    // Raise the queue limit, because the default of 1,000 packets would cause drops on a busy server.
    let netem = |ms: u32| format!("root netem limit 100000 delay {ms}ms {}ms", ms / 2);
    let outward = netem(delay.outward_ms);
    run("tc", &format!("-n {name} qdisc add dev eth0 {outward}"))?;
    let inward = netem(delay.inward_ms);
    run("tc", &format!("qdisc add dev {link} {inward}"))?;
    Ok(DelayedLink::Netem(server))
}

/// Routes the server's link through a dedicated bridge, vde_switch and wirefilter to the servers' bridge. vde_switch is
/// needed because wirefilter cannot open two tap devices.
fn start_wirefilter(server: u8, delay: LinkDelay) -> Result<DelayedLink> {
    let bridge = near_bridge(server);
    let near = near_tap(server);
    let far = far_tap(server);
    for line in [
        format!("link add {bridge} type bridge"),
        format!("tuntap add dev {near} mode tap"),
        format!("tuntap add dev {far} mode tap"),
        format!("link set {bridge} up"),
        format!("link set {near} master {bridge} up"),
        format!("link set {far} master {SERVERS_BRIDGE} up"),
    ] {
        run("ip", &line)?;
    }
    let socket = format!("/run/{bridge}");
    if let Err(cause) = fs::remove_dir_all(&socket)
        && cause.kind() != ErrorKind::NotFound
    {
        return Err(cause).context("remove the socket of an earlier delay");
    }
    let switch = start_program("vde_switch", &["--hub", "--tap", &near, "--sock", &socket])?;
    // Wait until the switch accepts connections, because the socket file appears slightly earlier and wirefilter does
    // not retry.
    let control = Path::new(&socket).join("ctl");
    wait_until("vde_switch", || UnixStream::connect(&control).is_ok())?;
    let range = |way: &str, ms: u32| format!("{way}{ms}+{}", ms / 2);
    let outward = range("LR", delay.outward_ms);
    let inward = range("RL", delay.inward_ms);
    let ends = format!("{socket}:tap://{far}");
    let filter = start_program("wirefilter", &["-v", &ends, "-d", &outward, "-d", &inward])?;
    // A tap device reports a carrier once a program has opened it.
    wait_until("wirefilter", || {
        let shown = Command::new("ip").args(["link", "show", &far]).output();
        shown.is_ok_and(|shown| String::from_utf8_lossy(&shown.stdout).contains("LOWER_UP"))
    })?;
    run(
        "ip",
        &format!("link set {} master {bridge}", link_of(server)),
    )?;
    Ok(DelayedLink::Wirefilter(server, [switch, filter]))
}

/// Starts a helper program with a piped stdin. Both helpers exit on EOF, and the pipe stays open as long as the `Child`
/// exists.
fn start_program(program: &str, arguments: &[&str]) -> Result<Child> {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| format!("start {program}"))
}

fn wait_until(program: &str, is_ready: impl Fn() -> bool) -> Result<()> {
    for _ in 0..START_TRIES {
        if is_ready() {
            return Ok(());
        }
        std::thread::sleep(START_PAUSE);
    }
    bail!("{program} does not start for a delayed link")
}

fn near_bridge(server: u8) -> String {
    format!("delay-{}", namespace(server))
}

fn near_tap(server: u8) -> String {
    format!("near-{}", namespace(server))
}

fn far_tap(server: u8) -> String {
    format!("far-{}", namespace(server))
}
