//! Tests that proxies run in a separate process, so that connections survive agent crashes, restarts and upgrades.

use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use weft_harness::World;
use weft_harness::mesh::{Application, Call, ask, counted, intend, proxy, register};
use weft_harness::process::Process;

/// `db` runs on a server, and `web` runs on a client agent.
const DB: usize = 1;
const WEB: usize = 11;

/// Starts a mesh in which `web` calls `db` on another host.
fn mesh() -> (World, [Application; 2]) {
    mesh_on(World::servers(1))
}

fn mesh_on(server: World) -> (World, [Application; 2]) {
    let w = server
        .clients(1)
        // A stopped agent must not leave the cluster or be marked as failed, even if it restarts slowly on a busy
        // machine.
        .with("-hcl=leave_on_terminate = false")
        .with("-hcl=gossip_lan { suspicion_mult = 60 }")
        .start();
    let db = Application::start("db", &format!("{}:5432", w.address(DB)));
    let web = Application::start("web", &format!("{}:8080", w.address(WEB)));
    intend(&w.at(DB), "web", "db", "allow");
    let of_db = proxy("db", 21_000, db.address(), &[]);
    register(&w.at(DB), db.address(), &of_db);
    let of_web = proxy(
        "web",
        21_000,
        web.address(),
        &[("db", &upstream_address(&w))],
    );
    register(&w.at(WEB), web.address(), &of_web);
    w.until("db to answer web", || ask(&upstream_address(&w)).ok());
    (w, [db, web])
}

/// Returns the upstream address through which `web` calls `db`.
fn upstream_address(w: &World) -> String {
    format!("{}:9191", w.address(WEB))
}

/// Continuous background load over a mix of long-lived and short-lived connections.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    fn on(w: &World) -> Self {
        Self::of(w, false)
    }

    /// Starts the load. Sends HTTP requests if `use_http` is set, and plain lines otherwise.
    fn of(w: &World, use_http: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicU64::new(0));
        let threads = (0..6).map(|n| {
            let stop = stop.clone();
            let done = done.clone();
            let upstream_address = upstream_address(w);
            std::thread::spawn(move || {
                let mut failures = Vec::new();
                let mut staying = (n < 3).then(|| Call::open(&upstream_address).unwrap());
                while !stop.load(Ordering::Relaxed) {
                    let printed = match &mut staying {
                        Some(call) if use_http => call.get().and_then(|(_, stays)| {
                            if !stays {
                                *call = Call::open(&upstream_address)?;
                            }
                            Ok(())
                        }),
                        Some(call) => call.ask("again").map(drop),
                        None if use_http => Call::open(&upstream_address)
                            .and_then(|mut c| c.get())
                            .map(drop),
                        None => ask(&upstream_address).map(drop),
                    };
                    match printed {
                        Ok(()) => drop(done.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => {
                            failures
                                .push(format!("{}: {error}", if n < 3 { "open" } else { "new" }));
                            if n < 3 {
                                return failures;
                            }
                        }
                    }
                    std::thread::sleep(Duration::from_millis(5));
                }
                failures
            })
        });
        Self {
            threads: threads.collect(),
            stop,
            done,
        }
    }

    /// Waits until 200 more exchanges have completed or a load thread has exited.
    fn wait_for_progress(&self, w: &World) {
        let before = self.done.load(Ordering::Relaxed);
        w.until("the load to go on", || {
            (self.done.load(Ordering::Relaxed) > before + 200
                || self.threads.iter().any(JoinHandle::is_finished))
            .then_some(())
        });
    }

    /// Stops the load and returns the number of exchanges. Panics if any exchange failed.
    fn end(self, after: &str) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        let failures: Vec<String> = self
            .threads
            .into_iter()
            .flat_map(|one| one.join().unwrap())
            .collect();
        assert!(failures.is_empty(), "{after}: {failures:?}");
        self.done.load(Ordering::Relaxed)
    }
}

/// Returns the PID of the process that runs the proxy of node `n`, and the proxy's status.
fn process(w: &World, n: usize) -> (i32, Value) {
    w.until("the proxy to have a process", || {
        let proxies = w.at(n).get("/v1/agent/connect/proxies").ok()?;
        let proxy = (proxies.status == 200).then(|| proxies.json()[0].clone())?;
        let pid = proxy["Process"]["PID"].as_i64()?;
        Some((i32::try_from(pid).unwrap(), proxy))
    })
}

fn is_running(pid: i32) -> bool {
    let state = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !state.is_empty() && !state.contains(") Z ")
}

/// Starts `weft connect proxy` for a service at the server, with the token of that service.
fn spawn_standalone_proxy(w: &World, service: &str) -> Process {
    let id = format!("-proxy-id={service}-sidecar-proxy");
    let agent = w.at(DB).as_service(service);
    let mut command = w.cli_command(DB, agent.token(), &["connect", "proxy", &id]);
    Process::spawn(&mut command, &w.path("proxy.log")).unwrap()
}

/// Returns a command with the same arguments but a different executable, to simulate an upgrade.
fn with_program(command: &Command, program: &Path) -> Command {
    let mut other = Command::new(program);
    other.args(command.get_args());
    other
}

#[test]
fn connections_survive_agent_kill_restart_and_upgrade() {
    let (mut w, _applications) = mesh();
    let pids = [DB, WEB].map(|n| process(&w, n).0);
    assert_ne!(pids[0], pids[1]);

    for n in [DB, WEB] {
        let load = Load::on(&w);
        load.wait_for_progress(&w);
        w.kill(n);
        load.wait_for_progress(&w);
        w.restart(n);
        load.wait_for_progress(&w);
        w.stop(n);
        load.wait_for_progress(&w);
        w.restart(n);
        process(&w, n);
        load.wait_for_progress(&w);
        println!(
            "killed and restarted {n}: {} exchanges",
            load.end("killed and restarted")
        );
    }
    assert_eq!(
        [DB, WEB].map(|n| process(&w, n).0),
        pids,
        "the proxies are those of before"
    );

    let newer = w.path("weft-newer");
    std::fs::copy(weft_harness::weft(), &newer).unwrap();
    for (at, n) in [DB, WEB].into_iter().enumerate() {
        let load = Load::on(&w);
        load.wait_for_progress(&w);
        let mut open = Call::open(&upstream_address(&w)).unwrap();
        open.ask("before").unwrap();
        w.stop(n);
        let command = with_program(&w.command(n), &newer);
        w.launch_as(n, command);
        w.until("the newer program to carry the proxy", || {
            (process(&w, n).0 != pids[at]).then_some(())
        });
        load.wait_for_progress(&w);
        assert!(is_running(pids[at]), "the older one carries what was open");
        println!("upgraded {n}: {} exchanges", load.end("upgraded"));
        // Connections that remain in the old process are still subject to new intentions.
        assert_eq!(open.ask("after").unwrap(), "db");
        intend(&w.at(DB), "web", "db", "deny");
        open.ended().unwrap();
        intend(&w.at(DB), "web", "db", "allow");
        w.until("db to answer web again", || ask(&upstream_address(&w)).ok());
        w.until("the older process to end", || {
            (!is_running(pids[at])).then_some(())
        });
        // Read `cmdline` instead of `exe`, which only root may read for a process that disables core dumps.
        let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", process(&w, n).0));
        assert_eq!(arguments.unwrap().split('\0').next(), newer.to_str());
    }
}

#[test]
fn agent_takes_over_when_standalone_proxy_is_killed() {
    let (w, _applications) = mesh();
    let carrier = spawn_standalone_proxy(&w, "db");
    w.until("the agent to leave the proxy to it", || {
        let proxies = w.at(DB).get("/v1/agent/connect/proxies").ok()?;
        let by = proxies.json()[0]["CarriedBy"].as_str()?.to_owned();
        by.contains("connect proxy").then_some(())
    });
    w.until("db to answer web through it", || {
        ask(&upstream_address(&w)).ok()
    });
    drop(carrier);
    let killed = w.now();
    w.until("db to answer web again", || ask(&upstream_address(&w)).ok());
    let took = w.now().saturating_sub(killed);
    // Takeover typically takes about two seconds. The limit leaves slack for a busy machine.
    weft_harness::check_duration("db answers again", took, Duration::from_secs(8));
}

#[test]
fn standalone_proxy_prefers_nearby_instances() {
    let agent = "-hcl=locality { region = \"eu\" zone = \"a\" }";
    let w = World::servers(1).with(agent).start();
    let at = w.at(DB);
    intend(&at, "web", "db", "allow");
    let names = [("near", 5_432), ("far", 5_433), ("web", 8_080)];
    let [near, far, web] =
        names.map(|(name, port)| Application::start(name, &format!("{}:{port}", w.address(DB))));
    register(
        &at,
        near.address(),
        &proxy("db", 21_000, near.address(), &[]),
    );
    let mut of_far = proxy("db", 21_001, far.address(), &[]);
    of_far["ID"] = json!("far-proxy");
    of_far["Locality"] = json!({"Region": "eu", "Zone": "b"});
    at.as_service("db").register(&of_far);
    let upstream = format!("{}:9191", w.address(DB));
    let mut of_web = proxy("web", 21_002, web.address(), &[("db", &upstream)]);
    of_web["Proxy"]["Upstreams"][0]["Config"] = json!({"load_balancer": "random"});
    register(&at, web.address(), &of_web);
    let carrier = spawn_standalone_proxy(&w, "web");
    w.until("the agent to leave the proxy to it", || {
        let proxies = at.get("/v1/agent/connect/proxies").ok()?.json();
        let mut proxies = proxies.as_array()?.iter();
        let by = proxies.find(|proxy| proxy["ID"] == "web-sidecar-proxy")?;
        by["CarriedBy"]
            .as_str()?
            .contains("connect proxy")
            .then_some(())
    });
    w.until("both instances to be called", || {
        (ask(&upstream).ok()? == "far").then_some(())
    });
    let resolver = json!({"Kind": "service-resolver", "Name": "db",
        "PrioritizeByLocality": {"Mode": "failover"}});
    at.put("/v1/config", resolver.to_string()).unwrap().ok();
    w.until("only the near one to be called", || {
        let is_near = |_| ask(&upstream).is_ok_and(|identity| identity == "near");
        (0..30).all(is_near).then_some(())
    });
    let removed = at.put("/v1/agent/service/deregister/db-sidecar-proxy", "");
    removed.unwrap().ok();
    w.until("the far one to be called again", || {
        (ask(&upstream).ok()? == "far").then_some(())
    });
    drop(carrier);
}

#[test]
fn http_requests_succeed_during_binary_upgrade() {
    let (mut w, _applications) = mesh();
    let http = json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"});
    w.at(DB).put("/v1/config", http.to_string()).unwrap().ok();
    w.until("db to answer requests", || {
        Call::open(&upstream_address(&w)).ok()?.get().ok()
    });
    let newer = w.path("weft-newer");
    std::fs::copy(weft_harness::weft(), &newer).unwrap();
    for n in [DB, WEB] {
        let pid = process(&w, n).0;
        let load = Load::of(&w, true);
        load.wait_for_progress(&w);
        w.stop(n);
        let command = with_program(&w.command(n), &newer);
        w.launch_as(n, command);
        w.until("the newer program to carry the proxy", || {
            (process(&w, n).0 != pid).then_some(())
        });
        load.wait_for_progress(&w);
        // The old process signals keep-alive clients to reconnect, so it can exit while the load continues.
        w.until("the older process to end", || {
            (!is_running(pid)).then_some(())
        });
        load.wait_for_progress(&w);
        println!("upgraded {n}: {} requests", load.end("upgraded"));
    }
}

#[test]
fn agent_restarted_without_cached_views_keeps_proxy_config() {
    let (mut w, _applications) = mesh_on(World::servers(1));
    let pid = process(&w, WEB).0;
    let load = Load::on(&w);
    load.wait_for_progress(&w);
    w.until("the agent to store its tokens and views", || {
        ["acl-cache", "views"]
            .iter()
            .all(|name| w.data_dir(WEB).join(name).exists())
            .then_some(())
    });
    // Restart the agent with no reachable server and no cached views.
    w.kill(DB);
    w.kill(WEB);
    std::fs::remove_dir_all(w.data_dir(WEB).join("views")).unwrap();
    w.launch(WEB);
    let proxy = process(&w, WEB).1;
    assert_eq!(
        proxy["Upstreams"][0]["Endpoints"],
        json!([format!("{}:21000", w.address(DB))])
    );
    load.wait_for_progress(&w);
    w.restart(DB);
    load.wait_for_progress(&w);
    load.end("without servers");
    assert_eq!(process(&w, WEB).0, pid);
}

#[test]
fn proxy_process_restarts_after_crash_and_exits_when_unused() {
    let (mut w, [_db, web]) = mesh();
    let (pid, status) = process(&w, WEB);
    assert_eq!(status["AppliedIndex"], status["Index"]);
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let next = w.until("another process", || {
        Some(process(&w, WEB).0).filter(|next| *next != pid)
    });
    w.until("db to be called again", || ask(&upstream_address(&w)).ok());
    assert!(w.log(WEB).contains("the proxy process has ended"));
    let restarts = counted(&w.at(WEB), "weft_proxy_process_restarts_total", &[]);
    assert_eq!(restarts, 1);

    // After the last proxy is deregistered, the process exits once its connections have closed. A proxy registered in
    // the meantime gets a new process.
    let gone = "/v1/agent/service/deregister/web-sidecar-proxy";
    let mut open = Call::open(&upstream_address(&w)).unwrap();
    open.ask("before").unwrap();
    w.at(WEB).put(gone, "").unwrap().ok();
    // Wait for the deregistration to complete, because an immediate re-registration would reuse the same process.
    w.until("no proxy to be left", || {
        let proxies = w.at(WEB).get("/v1/agent/connect/proxies").ok()?.json();
        proxies.as_array()?.is_empty().then_some(())
    });
    let of_web = proxy(
        "web",
        21_000,
        web.address(),
        &[("db", &upstream_address(&w))],
    );
    register(&w.at(WEB), web.address(), &of_web);
    w.until("db to be called again", || ask(&upstream_address(&w)).ok());
    open.ask("after").unwrap();
    drop(open);
    w.until("the process to end", || (!is_running(next)).then_some(()));
    let last = process(&w, WEB).0;
    w.at(WEB).put(gone, "").unwrap().ok();
    w.until("the process to end", || (!is_running(last)).then_some(()));

    // The proxy process exits when the agent's data directory is deleted.
    let db = process(&w, DB).0;
    w.kill(DB);
    assert!(is_running(db));
    std::fs::remove_dir_all(w.data_dir(DB)).unwrap();
    w.until("the process to end", || (!is_running(db)).then_some(()));
}

#[test]
fn proxy_process_exits_when_agent_leaves() {
    let (mut w, _applications) = mesh();
    let pid = process(&w, WEB).0;
    assert!(w.cli(WEB, &["leave"]).status.success());
    w.wait_exit(WEB);
    w.until("the process to end", || (!is_running(pid)).then_some(()));
}

#[test]
fn proxy_process_exits_when_agent_switches_to_in_process_mode() {
    let (mut w, _applications) = mesh();
    let pid = process(&w, WEB).0;
    w.stop(WEB);
    assert!(is_running(pid));
    let mut agent = w.command(WEB);
    agent.arg("-hcl=proxy { in_process = true }");
    w.launch_as(WEB, agent);
    w.until("the process to end", || (!is_running(pid)).then_some(()));
    w.until("db to be called again", || ask(&upstream_address(&w)).ok());
}

#[test]
fn proxy_process_can_be_socket_activated() {
    let mut w = World::servers(1);
    let path = w.path("proxies.sock");
    let socket = UnixListener::bind(&path).unwrap();
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::empty()).unwrap();
    let text = format!(
        "exec 3<&{}; LISTEN_PID=$$ LISTEN_FDS=1 exec \"$0\" proxy run",
        socket.as_raw_fd()
    );
    let mut managed = Command::new("bash");
    let mut managed = managed
        .args(["-c", &text, weft_harness::weft()])
        .spawn()
        .unwrap();
    drop(socket);
    let mut agent = w.command(DB);
    agent.env("WEFT_PROXY_SOCKET", &path);
    w.launch_as(DB, agent);
    w.settle();
    intend(&w.at(DB), "db", "db", "allow");
    let db = Application::start("db", &format!("{}:5432", w.address(DB)));
    let of_db = proxy(
        "db",
        21_000,
        db.address(),
        &[("db", &format!("{}:9191", w.address(DB)))],
    );
    register(&w.at(DB), db.address(), &of_db);
    w.until("db to answer itself", || {
        ask(&format!("{}:9191", w.address(DB))).ok()
    });
    assert_eq!(process(&w, DB).0, i32::try_from(managed.id()).unwrap());

    // A restarted agent reconnects to the same process, and stops it when the last proxy is deregistered.
    w.kill(DB);
    let mut agent = w.command(DB);
    agent.env("WEFT_PROXY_SOCKET", &path);
    w.launch_as(DB, agent);
    w.settle();
    assert_eq!(process(&w, DB).0, i32::try_from(managed.id()).unwrap());
    let gone = "/v1/agent/service/deregister/db-sidecar-proxy";

    // The process keeps running if the proxy is registered again while a connection is still open.
    let upstream_address = format!("{}:9191", w.address(DB));
    let mut open = Call::open(&upstream_address).unwrap();
    open.ask("before").unwrap();
    w.at(DB).put(gone, "").unwrap().ok();
    register(&w.at(DB), db.address(), &of_db);
    w.until("db to answer itself again", || ask(&upstream_address).ok());
    assert_eq!(process(&w, DB).0, i32::try_from(managed.id()).unwrap());
    open.ask("after").unwrap();
    drop(open);

    w.at(DB).put(gone, "").unwrap().ok();
    let status = w.until("the process to end", || managed.try_wait().unwrap());
    assert!(status.success(), "{status}");
}
