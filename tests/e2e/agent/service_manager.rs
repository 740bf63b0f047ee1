//! Tests systemd integration: `sd_notify` messages, and socket activation across a restart.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use weft_harness::World;

/// A fake service manager: the notification socket and all messages received on it.
struct Manager {
    socket: UnixDatagram,
    received: Vec<String>,
}

impl Manager {
    fn at(w: &World) -> Self {
        let socket = UnixDatagram::bind(w.path("notify")).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        Self {
            socket,
            received: Vec::new(),
        }
    }

    /// Waits for a message at index `from` or later that satisfies `fits`. Returns its index and text.
    fn wait_for_message(
        &mut self,
        w: &World,
        from: usize,
        what: &str,
        fits: impl Fn(&str) -> bool,
    ) -> (usize, String) {
        w.until(what, || {
            let mut message = [0; 4_096];
            while let Ok(length) = self.socket.recv(&mut message) {
                self.received
                    .push(String::from_utf8_lossy(&message[..length]).into_owned());
            }
            let found = (self.received.iter().enumerate().skip(from)).find(|(_, text)| fits(text));
            found.map(|(at, text)| (at, text.clone()))
        })
    }
}

fn has(line: &'static str) -> impl Fn(&str) -> bool {
    move |message| message.lines().any(|one| one == line)
}

fn status_with(expected: &'static str) -> impl Fn(&str) -> bool {
    move |message| {
        let mut lines = message.lines();
        lines.any(|one| one.starts_with("STATUS=") && one.contains(expected))
    }
}

/// Builds the command for agent `n` with the environment that a service manager would set.
fn notified(w: &World, n: usize) -> Command {
    let mut command = w.command(n);
    command.env("NOTIFY_SOCKET", w.path("notify"));
    command.env("WATCHDOG_USEC", "3000000");
    command
}

#[test]
fn agent_sends_ready_status_reload_watchdog_and_stopping_notifications() {
    let mut w = World::servers(1).clients(1);
    w.argument(1, "-hcl=log_level = \"info\"");
    let mut manager = Manager::at(&w);
    let command = notified(&w, 1);
    w.launch_as(1, command);
    let (ready, _) = manager.wait_for_message(&w, 0, "READY=1", has("READY=1"));
    assert!(
        w.at(1).get("/v1/agent/self").unwrap().status == 200,
        "it answers once it is ready"
    );
    assert!(
        TcpStream::connect(format!("{}:8600", w.address(1))).is_ok(),
        "so does DNS"
    );
    manager.wait_for_message(&w, 0, "who leads", status_with("leads dc1; 1 servers"));
    let (alive, _) = manager.wait_for_message(&w, 0, "a sign of life", has("WATCHDOG=1"));
    manager.wait_for_message(&w, alive + 1, "a second one", has("WATCHDOG=1"));

    for by_signal in [true, false] {
        let before = manager.received.len().max(ready + 1);
        if by_signal {
            w.signal(1, Signal::HUP);
        } else {
            assert!(w.cli(1, &["reload"]).status.success());
        }
        let (at, reloading) =
            manager.wait_for_message(&w, before, "RELOADING=1", has("RELOADING=1"));
        let stamp = reloading
            .lines()
            .find_map(|line| line.strip_prefix("MONOTONIC_USEC="));
        assert!(
            stamp.is_some_and(|stamp| stamp.parse::<u64>().is_ok_and(|micros| micros > 0)),
            "{reloading}"
        );
        manager.wait_for_message(&w, at + 1, "READY=1 again", has("READY=1"));
    }

    let metrics = w.at(1).get("/v1/agent/metrics?format=prometheus").unwrap();
    let metrics = metrics.ok().text().to_owned();
    let signs = metrics
        .lines()
        .find_map(|line| line.strip_prefix("weft_process_signs_of_life_total "));
    assert!(
        signs.is_some_and(|signs| signs.parse::<u64>().unwrap() >= 2),
        "{metrics}"
    );

    let before = manager.received.len();
    assert!(w.stop(1).success());
    manager.wait_for_message(&w, before, "STOPPING=1", has("STOPPING=1"));
}

#[test]
fn client_agent_notifies_ready_only_after_joining() {
    let mut w = World::plain(1).clients(1);
    let mut manager = Manager::at(&w);
    let command = notified(&w, 11);
    w.launch_as(11, command);
    manager.wait_for_message(
        &w,
        0,
        "that it joins",
        status_with("joining; client agent of dc1"),
    );
    w.until("its API", || w.at(11).get("/v1/agent/self").ok());
    let early: Vec<_> = manager
        .received
        .iter()
        .filter(|text| has("READY=1")(text))
        .collect();
    assert!(early.is_empty(), "nobody is there to join: {early:?}");
    w.launch(1);
    manager.wait_for_message(&w, 0, "READY=1", has("READY=1"));
    assert!(
        w.log(11).contains("joined the LAN pool"),
        "ready before it had joined"
    );
    manager.wait_for_message(
        &w,
        0,
        "whom it asks",
        status_with("client agent of dc1, uses server s1"),
    );
    // A paused agent must send no watchdog pings. In particular, no other process may send them on its behalf.
    w.pause(11);
    std::thread::sleep(Duration::from_millis(300));
    manager.received.clear();
    let mut message = [0; 4_096];
    while manager.socket.recv(&mut message).is_ok() {}
    std::thread::sleep(Duration::from_secs(4));
    assert!(manager.socket.recv(&mut message).is_err());
    w.resume(11);
    manager.wait_for_message(&w, 0, "a sign of life", has("WATCHDOG=1"));
}

/// Builds the command to start agent `n` with socket activation. The sockets are passed as descriptors from 3 upwards
/// and also remain open in this process.
fn activated(w: &World, n: usize, sockets: &[(&str, &OwnedFd)]) -> Command {
    let mut script = String::from("export LISTEN_PID=$$;");
    let mut names = Vec::new();
    // Move the descriptors to high numbers first, so that renumbering does not overwrite a descriptor that has not been
    // moved yet.
    for (at, (name, socket)) in sockets.iter().enumerate() {
        let from = socket.as_raw_fd();
        let far = 200 + at;
        script += &format!(" exec {far}<&{from};");
        names.push(*name);
    }
    for at in 0..sockets.len() {
        script += &format!(" exec {}<&{} {}<&-;", 3 + at, 200 + at, 200 + at);
    }
    let plain = w.command(n);
    let mut command = Command::new("bash");
    command
        .arg("-c")
        .arg(script + " exec \"$@\"")
        .arg("weft")
        .arg(plain.get_program())
        .args(plain.get_args())
        .env("LISTEN_FDS", sockets.len().to_string())
        .env("LISTEN_FDNAMES", names.join(":"));
    command
}

/// Clears close-on-exec, so that child processes inherit the socket.
fn shared(socket: impl Into<OwnedFd>) -> OwnedFd {
    let socket = socket.into();
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::empty()).unwrap();
    socket
}

#[test]
fn restart_with_socket_activation_refuses_no_connections() {
    let mut w = World::servers(1);
    let address = w.address(1);
    let http = TcpListener::bind(format!("{address}:8500")).unwrap();
    let dns = UdpSocket::bind(format!("{address}:8600")).unwrap();
    let dns_tcp = TcpListener::bind(format!("{address}:8600")).unwrap();
    let http = shared(http);
    let dns = shared(dns);
    let dns_tcp = shared(dns_tcp);
    let passed = [("http", &http), ("dns", &dns), ("dns", &dns_tcp)];
    let command = activated(&w, 1, &passed);
    w.launch_as(1, command);
    w.settle();
    w.wait_passing(1);
    assert!(
        w.log(1)
            .contains("using the sockets passed by the service manager")
    );
    let shown = w.at(1).get("/v1/agent/self").unwrap().ok().json();
    assert_eq!(
        shown["DebugConfig"]["HTTPAddrs"][0],
        format!("tcp://{address}:8500")
    );
    assert_eq!(resolve(&address), 1, "DNS over the socket that was passed");

    let over = Arc::new(AtomicBool::new(false));
    let answered = Arc::new(AtomicU32::new(0));
    let failed = Arc::new(Mutex::new(Vec::new()));
    let callers: Vec<_> = (0..4)
        .map(|_| {
            let over = over.clone();
            let answered = answered.clone();
            let failed = failed.clone();
            let at = format!("{address}:8500");
            std::thread::spawn(move || {
                while !over.load(Ordering::SeqCst) {
                    match call(&at) {
                        Ok(()) => {
                            answered.fetch_add(1, Ordering::SeqCst);
                        }
                        Err(cause) => failed.lock().unwrap().push(cause.to_string()),
                    }
                }
            })
        })
        .collect();
    let progress = |w: &World| {
        let before = answered.load(Ordering::SeqCst);
        w.until("answers", || {
            (answered.load(Ordering::SeqCst) > before + 20).then_some(())
        });
    };
    progress(&w);
    for _ in 0..3 {
        assert!(w.stop(1).success());
        // While the agent is down, new connections wait in the socket's accept backlog.
        std::thread::sleep(Duration::from_millis(200));
        let command = activated(&w, 1, &passed);
        w.launch_as(1, command);
        w.settle();
        progress(&w);
    }
    over.store(true, Ordering::SeqCst);
    for caller in callers {
        caller.join().unwrap();
    }
    w.wait_passing(1);
    assert_eq!(*failed.lock().unwrap(), Vec::<String>::new());
    assert_eq!(resolve(&address), 1);
}

/// Sends one request on a new connection, with a timeout long enough to cover a restart.
fn call(at: &str) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(weft_harness::TIME_LIMIT))?;
    stream.write_all(
        b"GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.starts_with("HTTP/1.1 200") {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("answered {answer:?}")))
    }
}

/// Resolves the node `s1` over UDP and TCP and returns the number of answers.
fn resolve(address: &str) -> usize {
    let udp = weft_harness::dns::udp(address, "s1.node.consul", weft_harness::dns::A, None);
    let tcp = weft_harness::dns::tcp(address, "s1.node.consul", weft_harness::dns::A);
    assert_eq!(udp.answers, tcp.answers);
    udp.answers.len()
}

#[test]
fn activated_socket_with_wrong_name_or_type_is_rejected() {
    let mut w = World::servers(1);
    let address = w.address(1);
    let tcp = shared(TcpListener::bind(format!("{address}:8500")).unwrap());
    let udp = shared(UdpSocket::bind(format!("{address}:8600")).unwrap());
    for (name, socket, expected) in [
        ("weft.socket", &tcp, "no such name; it must be http"),
        (
            "http",
            &udp,
            "http needs a listening TCP or unix stream socket",
        ),
        ("https", &udp, "https needs a listening TCP socket"),
        ("dns-udp", &tcp, "dns-udp needs a UDP socket"),
        ("dns-tcp", &udp, "dns-tcp needs a listening TCP socket"),
    ] {
        let before = w.log(1).len();
        let command = activated(&w, 1, &[(name, socket)]);
        w.launch_as(1, command);
        let status = w.wait_exit(1);
        let printed = w.log(1)[before..].to_owned();
        assert_eq!(status.code(), Some(78), "{name}: {printed}");
        assert!(
            printed.contains(expected) && printed.contains(&format!("{name:?}")),
            "{name}: {printed}"
        );
    }
    // An inherited socket on a wildcard address gets the same exposure check as a configured address.
    let open = shared(TcpListener::bind("0.0.0.0:0").unwrap());
    let before = w.log(1).len();
    let mut command = activated(&w, 1, &[("http", &open)]);
    command.arg(r#"-hcl=acl { default_policy = "allow" }"#);
    w.launch_as(1, command);
    assert_eq!(w.wait_exit(1).code(), Some(78));
    assert!(w.log(1)[before..].contains("exposure.http"));
}

/// Returns the RPM pre-uninstall script from `Cargo.toml`.
fn removal_script() -> String {
    let manifest = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    let manifest = manifest.unwrap();
    let (_, from) = manifest
        .split_once("\npre_uninstall_script = \"\"\"\n")
        .unwrap();
    from.split_once("\"\"\"").unwrap().0.to_owned()
}

#[test]
fn package_removal_succeeds_when_unit_fails_to_stop() {
    let w = World::plain(0);
    let calls = w.path("calls");
    let systemctl = w.path("systemctl");
    // The fake `systemctl` fails to stop `weft.service`.
    let fake = format!(
        "#!/bin/sh\necho \"$*\" >>'{}'\n[ \"$3\" != weft.service ]\n",
        calls.display()
    );
    std::fs::write(&systemctl, fake).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&systemctl, mode).unwrap();
    let script = removal_script().replace("/run/systemd/system", "/");
    let path = std::env::var("PATH").unwrap();
    let output = Command::new("sh")
        .args(["-c", &script, "sh", "0"])
        .env("PATH", format!("{}:{path}", w.path("").display()))
        .output()
        .unwrap();
    assert!(output.status.success(), "rpm would keep the package");
    let printed = weft_harness::output_text(&output);
    assert!(
        printed.contains("weft.service was not stopped"),
        "{printed}"
    );
    let calls = std::fs::read_to_string(calls).unwrap();
    for unit in ["weft.service", "weft-proxy.service", "weft-snapshot.timer"] {
        assert!(
            calls.contains(&format!("disable --now {unit}\n")),
            "{calls}"
        );
    }
}

#[test]
#[ignore = "needs network namespaces"]
fn address_template_finds_default_route_with_restricted_procfs() {
    weft_harness::machines::in_own_network(|| {
        // Mount `/proc` as the systemd unit does (`ProcSubset=pid`), and add a single default route.
        let sandbox = "mount -t proc -o subset=pid proc /proc && ip link set lo up && ip link add out0 type bridge && ip link set out0 up \
        && ip address add 10.77.9.2/24 dev out0 && ip route add default via 10.77.9.1 dev out0";
        let made = Command::new("sh").args(["-c", sandbox]).output().unwrap();
        assert!(
            made.status.success(),
            "{}",
            weft_harness::output_text(&made)
        );
        let w = World::plain(0);
        let file = w.path("agent.hcl");
        let template =
            r#"{{ GetDefaultInterfaces | include \"type\" \"IPv4\" | attr \"address\" }}"#;
        let text =
            format!("allow_unencrypted = true\ndata_dir = \"d\"\nbind_addr = \"{template}\"\n");
        std::fs::write(&file, text).unwrap();
        let validated = Command::new(weft_harness::weft())
            .arg("validate")
            .arg(&file)
            .output()
            .unwrap();
        let printed = weft_harness::output_text(&validated);
        assert!(validated.status.success(), "{printed}");
        assert!(printed.contains("10.77.9.2"), "{printed}");
    });
}
