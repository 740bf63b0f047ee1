//! Compares a weft server with single-purpose servers: NSD serving the same DNS records, and nginx serving the same
//! response bodies from files.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use weft_harness::process::Process;

use crate::cluster::BenchCluster;
use crate::load::{self, LoadSettings};
use crate::metrics::RowMetrics;
use crate::turns::in_turns;
use crate::{dnsload, http, procfs, rows};

const INSTANCES: usize = 3;
const NSD_PORT: u16 = 8653;
const NGINX_PORT: u16 = 8580;
const START_PAUSE: Duration = Duration::from_secs(2);
const QUERIES: [(&str, u16); 2] = [("a", 1), ("srv", 33)];
const READS: [(&str, &str); 2] = [
    ("key", "/v1/kv/bench/00000"),
    ("health", "/v1/health/service/svc3"),
];

/// Callback that receives the system, name and metrics of each finished benchmark.
type SystemRowSink<'f> = &'f mut dyn FnMut(&'static str, String, RowMetrics);

/// An NSD process that is stopped with SIGTERM when dropped, because SIGKILL would leave its children running.
struct NsdProcess(Process);

impl Drop for NsdProcess {
    fn drop(&mut self) {
        if self.0.signal(Signal::TERM).is_ok() {
            std::thread::sleep(START_PAUSE);
        }
    }
}

/// Benchmarks DNS against NSD and HTTP reads against nginx. Only the CPU time of the responding server is counted.
pub(crate) async fn compare(
    cluster: &BenchCluster,
    time: Duration,
    data: &Path,
    found: SystemRowSink<'_>,
) -> Result<()> {
    let leader = rows::leader(cluster).await?;
    rows::register(cluster, leader, INSTANCES).await?;
    rows::fill(cluster, leader, 1, 1).await?;
    let api = cluster.client(leader);
    let dir = tempfile::tempdir_in(data)?;
    for (name, path) in READS {
        let (status, body) = http::once(api, "GET", path, b"").await?;
        ensure!(status == 200, "{path}: status {status}");
        std::fs::write(dir.path().join(name), body)?;
    }
    let nsd = start_nsd(api.ip(), dir.path())?;
    let nginx = start_nginx(api.ip(), dir.path())?;
    tokio::time::sleep(START_PAUSE).await;
    let load = |port, connections, pid| {
        anyhow::Ok(LoadSettings {
            target: SocketAddr::new(api.ip(), port),
            connections,
            time,
            pids: procfs::with_descendants(pid)?,
        })
    };
    let server = cluster.pids()[leader];
    for (name, kind) in QUERIES {
        let ours = load(cluster.dns(leader).port(), 32, server)?;
        let loads = [ours, load(NSD_PORT, 32, nsd.0.id())?];
        let question = dnsload::question("svc3.service.consul", kind);
        let both = in_turns(
            loads
                .iter()
                .map(|load| dnsload::run(load, question.clone())),
        )
        .await;
        for (system, metrics) in [cluster.name(), "nsd"].into_iter().zip(both) {
            found(system, format!("specialist.dns.{name}"), metrics?);
        }
    }
    for (name, path) in READS {
        let loads = [
            load(api.port(), 64, server)?,
            load(NGINX_PORT, 64, nginx.id())?,
        ];
        let read = |load| {
            let target = format!("{path}?stale");
            load::run(load, move |_, out| http::request(out, "GET", &target, b""))
        };
        let both = in_turns(loads.iter().map(read)).await;
        for (system, metrics) in [cluster.name(), "nginx"].into_iter().zip(both) {
            found(system, format!("specialist.http.{name}"), metrics?);
        }
    }
    Ok(())
}

/// Returns a zone file with the records of the instances that [`rows::register`] creates.
fn zone() -> String {
    let instance = |n| {
        let host = format!("0a{INSTANCES:02x}00{n:02x}.addr.dc1");
        let address = format!("10.{INSTANCES}.0.{n}");
        format!("svc3.service A {address}\nsvc3.service SRV 1 1 8080 {host}\n{host} A {address}\n")
    };
    let records: String = (1..=INSTANCES).map(instance).collect();
    format!("$ORIGIN consul.\n$TTL 0\n@ SOA ns hostmaster 1 3600 600 86400 0\n{records}")
}

fn start_nsd(address: IpAddr, dir: &Path) -> Result<NsdProcess> {
    std::fs::write(dir.join("zone"), zone())?;
    let folder = dir.display();
    let config = format!(
        r#"server:
        ip-address: {address}@{NSD_PORT}
        server-count: 1
        rrl-ratelimit: 0
        round-robin: yes
        username: ""
        database: ""
        pidfile: ""
        xfrdfile: ""
        xfrdir: "{folder}"
        zonelistfile: "{folder}/zones"
        remote-control:
        control-enable: no
        zone:
        name: consul
        zonefile: "{folder}/zone"
        "#
    );
    std::fs::write(dir.join("nsd.conf"), config)?;
    let mut command = Command::new("/usr/sbin/nsd");
    command.args(["-d", "-c"]).arg(dir.join("nsd.conf"));
    Ok(NsdProcess(Process::spawn(&mut command, &dir.join("log"))?))
}

fn start_nginx(address: IpAddr, dir: &Path) -> Result<Process> {
    let folder = dir.display();
    let location = |(name, path)| format!("location = {path} {{ alias {folder}/{name}; }}");
    let locations = READS.map(location).concat();
    let config = format!(
        "daemon off; master_process off; pid {folder}/nginx.pid; events {{}}
        http {{ access_log off; open_file_cache max=16; keepalive_requests 1000000000; \
         default_type application/json;
        server {{ listen {address}:{NGINX_PORT}; {locations} }} }}"
    );
    std::fs::write(dir.join("nginx.conf"), config)?;
    let mut command = Command::new("/usr/sbin/nginx");
    command
        .args(["-e", "stderr", "-c"])
        .arg(dir.join("nginx.conf"));
    Ok(Process::spawn(&mut command, &dir.join("log"))?)
}
