//! Configures and starts pairs of proxies that connect `web` to `db`, and waits until they are ready. The processes are
//! killed when dropped.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use super::MeshBenchmark;
use super::application::{ApplicationProtocol, BenchApplication, BenchCaller};
use crate::http;
use crate::metrics::EARLIER;
use crate::stopwatch::BenchStopwatch;

const READY_LIMIT: Duration = Duration::from_secs(30);
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Kind of proxy, and its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BenchProxyKind {
    Weft,
    /// Both services use the same proxy.
    WeftOneNode,
    /// A typical production configuration, which logs failed requests and traces 1 % of all requests.
    WeftWatched,
    /// Every request is written to the access log.
    WeftAllLogged,
    Envoy,
    Haproxy,
    Consul,
    /// An earlier build.
    WeftEarlier,
}

impl BenchProxyKind {
    pub(super) const ALL: [Self; 8] = [
        Self::Weft,
        Self::WeftEarlier,
        Self::Envoy,
        Self::Haproxy,
        Self::Consul,
        Self::WeftOneNode,
        Self::WeftWatched,
        Self::WeftAllLogged,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::WeftEarlier => EARLIER,
            Self::WeftOneNode => "weft, one node",
            Self::WeftWatched => "weft, watched",
            Self::WeftAllLogged => "weft, access log",
            Self::Envoy => "envoy",
            Self::Haproxy => "haproxy",
            Self::Consul => "consul",
        }
    }

    /// Returns the name that selects this proxy on the command line.
    pub(super) fn option(self) -> &'static str {
        match self {
            Self::WeftOneNode => "one-node",
            Self::WeftWatched => "watched",
            Self::WeftAllLogged => "access-log",
            other => other.name(),
        }
    }

    /// Returns whether this proxy is benchmarked with the given protocol.
    pub(super) fn supports(self, protocol: ApplicationProtocol) -> bool {
        match self {
            Self::Weft | Self::WeftEarlier | Self::WeftOneNode | Self::Envoy => true,
            // Access logs and traces apply only to HTTP requests.
            Self::WeftWatched | Self::WeftAllLogged => protocol == ApplicationProtocol::Http,
            Self::Haproxy => matches!(
                protocol,
                ApplicationProtocol::Bytes | ApplicationProtocol::Http
            ),
            // Consul's built-in proxy supports only TCP.
            Self::Consul => protocol == ApplicationProtocol::Bytes,
        }
    }

    fn address(self, port: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::new(127, 0, 77, 1 + self as u8), port))
    }
}

/// Environment shared by all proxy pairs: certificates, the application, and a working directory.
#[derive(Debug)]
pub(super) struct ProxyTestbed {
    pub(super) dir: TempDir,
    pub(super) pair: PathBuf,
    earlier_pair: Option<PathBuf>,
    peers: PathBuf,
    pub(super) application: SocketAddr,
    pub(super) protocol: ApplicationProtocol,
}

impl ProxyTestbed {
    /// Creates a CA, and certificates of `web` and `db`.
    pub(super) fn new(
        plan: &MeshBenchmark,
        data: &Path,
        application: BenchApplication,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("mesh").tempdir_in(data)?;
        let reported = Command::new(&plan.pair).arg("ca").arg(dir.path()).status();
        let reported = reported.with_context(|| {
            format!(
                "{}: cargo build --release -p weft-proxy --example pair",
                plan.pair.display()
            )
        })?;
        if !reported.success() {
            bail!("pair ca: {reported}");
        }
        for name in ["web", "db"] {
            let read = |suffix| fs::read_to_string(dir.path().join(format!("{name}.{suffix}")));
            fs::write(
                dir.path().join(format!("{name}.both")),
                read("pem")? + &read("key")?,
            )?;
        }
        Ok(Self {
            dir,
            pair: plan.pair.clone(),
            earlier_pair: plan.earlier_pair.clone(),
            peers: plan.peers.clone(),
            application: application.address,
            protocol: application.protocol,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn envoy(&self) -> PathBuf {
        self.peers.join("envoy/envoy")
    }

    /// Starts a program with its output in `NAME.log`.
    pub(super) fn spawn(&self, name: &str, command: &mut Command, input: Stdio) -> Result<Child> {
        let log = File::create(self.dir.path().join(format!("{name}.log")))?;
        let command = command.stdin(input).stdout(log.try_clone()?).stderr(log);
        let started = command.spawn();
        started.with_context(|| format!("start {}", command.get_program().display()))
    }
}

/// A process that is killed when dropped.
#[derive(Debug)]
pub(super) struct KilledOnDrop(pub(super) Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        // Errors mean that the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running pair of proxies.
#[derive(Debug)]
pub(super) struct ProxyPair {
    pub(super) kind: BenchProxyKind,
    /// Address at which callers reach the service.
    pub(super) entry: SocketAddr,
    proxies: Vec<KilledOnDrop>,
    /// A control plane that the proxies need (Consul's agent). Its CPU time is not counted.
    _control: Option<KilledOnDrop>,
}

impl ProxyPair {
    /// Starts both proxies, and waits until a call succeeds.
    pub(super) async fn ready(kind: BenchProxyKind, testbed: &ProxyTestbed) -> Result<Self> {
        let entry = kind.address(20_001);
        let between = kind.address(20_002);
        for address in [entry, between] {
            TcpListener::bind(address).with_context(|| format!("{address} is in use"))?;
        }
        let mut pair = Self {
            kind,
            entry,
            proxies: Vec::new(),
            _control: None,
        };
        let mut commands = match kind {
            BenchProxyKind::Weft => weft(testbed, entry, between),
            BenchProxyKind::WeftEarlier => {
                let program = testbed
                    .earlier_pair
                    .as_deref()
                    .context("no earlier build")?;
                let both = weft(testbed, entry, between);
                both.iter().map(|one| with_program(one, program)).collect()
            }
            BenchProxyKind::WeftWatched | BenchProxyKind::WeftAllLogged => {
                let reported = if kind == BenchProxyKind::WeftAllLogged {
                    "all"
                } else {
                    "failures"
                };
                let mut both = weft(testbed, entry, between);
                both.iter_mut()
                    .for_each(|one| _ = one.env("PAIR_TOLD", reported));
                both
            }
            BenchProxyKind::WeftOneNode => {
                vec![pair_of(testbed, "both", entry, testbed.application)]
            }
            BenchProxyKind::Envoy => envoy(testbed, entry, between)?,
            BenchProxyKind::Haproxy => haproxy(testbed, entry, between)?,
            BenchProxyKind::Consul => {
                pair._control = Some(consul_agent(testbed).await?);
                consul(testbed, entry, between)
            }
        };
        for (number, command) in commands.iter_mut().enumerate() {
            let name = format!("{}-{number}", kind.name());
            pair.proxies.push(KilledOnDrop(testbed.spawn(
                &name,
                command,
                Stdio::null(),
            )?));
        }
        let waited = BenchStopwatch::start();
        while let Err(error) = answered(entry, testbed.protocol).await {
            if waited.elapsed() > READY_LIMIT {
                return Err(error.context("no answer within 30 s"));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(pair)
    }

    /// Process ids of the proxies.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.proxies.iter().map(|proxy| proxy.0.id()).collect()
    }
}

async fn answered(entry: SocketAddr, protocol: ApplicationProtocol) -> Result<()> {
    let mut caller = BenchCaller::open(entry, protocol).await?;
    tokio::time::timeout(TIME_LIMIT, caller.exchange()).await??;
    Ok(())
}

pub(super) fn pair_of(
    testbed: &ProxyTestbed,
    what: &str,
    listen: SocketAddr,
    to: SocketAddr,
) -> Command {
    let mut command = Command::new(&testbed.pair);
    command.arg(what).arg(testbed.dir.path());
    command.args([listen.to_string(), to.to_string()]);
    if let Some(version) = testbed.protocol.http() {
        command.env("PAIR_HTTP", version.to_string());
    }
    command
}

/// Returns a command that runs `program` with the arguments and environment of `command`.
fn with_program(command: &Command, program: &Path) -> Command {
    let variables = command.get_envs();
    let mut other = Command::new(program);
    other.args(command.get_args());
    other.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    other
}

fn weft(testbed: &ProxyTestbed, entry: SocketAddr, between: SocketAddr) -> Vec<Command> {
    vec![
        pair_of(testbed, "called", between, testbed.application),
        pair_of(testbed, "caller", entry, between),
    ]
}

/// Returns the commands for two Envoys, configured as Consul would for a service with protocol `tcp` or `http`.
fn envoy(testbed: &ProxyTestbed, entry: SocketAddr, between: SocketAddr) -> Result<Vec<Command>> {
    let files = [
        ("envoy-db.json", envoy_called(testbed, between)),
        ("envoy-web.json", envoy_caller(testbed, entry, between)),
    ];
    let mut commands = Vec::new();
    for (file, config) in files {
        fs::write(testbed.path(file), config.to_string())?;
        commands.push(envoy_command(testbed, file));
    }
    Ok(commands)
}

pub(super) fn envoy_command(testbed: &ProxyTestbed, file: &str) -> Command {
    let mut command = Command::new(testbed.envoy());
    command.args(["-c", &testbed.path(file), "--concurrency", "1"]);
    command.args(["--disable-hot-restart", "-l", "warn"]);
    command
}

pub(super) fn envoy_address(address: SocketAddr) -> serde_json::Value {
    serde_json::json!({"socket_address": {"address": address.ip().to_string(), "port_value": address.port()}})
}

/// Returns Envoy TLS settings with the certificate of `name`. `other` is the URI that the peer's certificate must
/// contain.
pub(super) fn envoy_tls(
    testbed: &ProxyTestbed,
    name: &str,
    other: Option<&str>,
) -> serde_json::Value {
    let expected: Vec<_> = other
        .iter()
        .map(|uri| serde_json::json!({"san_type": "URI", "matcher": {"exact": uri}}))
        .collect();
    serde_json::json!({
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "tls_certificates": [{
            "certificate_chain": {"filename": testbed.path(&format!("{name}.pem"))},
            "private_key": {"filename": testbed.path(&format!("{name}.key"))}
        }],
        "validation_context": {
            "trusted_ca": {"filename": testbed.path("root.pem")},
            "match_typed_subject_alt_names": expected
        }
    })
}

/// Returns an Envoy cluster with one endpoint. `tls` configures its transport socket.
pub(super) fn envoy_cluster(
    name: &str,
    to: SocketAddr,
    tls: Option<serde_json::Value>,
) -> serde_json::Value {
    let mut cluster = serde_json::json!({
        "name": name, "type": "STATIC", "connect_timeout": "5s", "outlier_detection": {},
        "common_lb_config": {"healthy_panic_threshold": {}},
        "circuit_breakers": {"thresholds": [{"max_connections": 100_000, "max_pending_requests": 100_000}]},
        "load_assignment": {"cluster_name": name, "endpoints": [
            {"lb_endpoints": [{"endpoint": {"address": envoy_address(to)}}]}
        ]}
    });
    if let Some(context) = tls {
        cluster["transport_socket"] = serde_json::json!({"name": "tls", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
            "sni": "db.default.dc1.internal.mesh",
            "common_tls_context": context
        }});
    }
    cluster
}

pub(super) fn envoy_tcp_proxy(cluster: &str) -> serde_json::Value {
    serde_json::json!({"name": "envoy.filters.network.tcp_proxy", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
        "stat_prefix": cluster, "cluster": cluster
    }})
}

/// Returns an HTTP connection manager that routes all requests to `cluster`. `first` is an optional filter that runs
/// before the router.
pub(super) fn envoy_http(cluster: &str, first: Option<serde_json::Value>) -> serde_json::Value {
    let router = serde_json::json!({"name": "envoy.filters.http.router", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"
    }});
    let filters: Vec<_> = first.into_iter().chain([router]).collect();
    serde_json::json!({"name": "envoy.filters.network.http_connection_manager", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": cluster,
        "http_filters": filters,
        "route_config": {"name": cluster, "virtual_hosts": [{"name": cluster, "domains": ["*"], "routes": [
            {"match": {"prefix": "/"}, "route": {"cluster": cluster}}
        ]}]}
    }})
}

const SPIFFE: &str = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/";

/// SPIFFE id of `db`.
pub(super) fn db_uri() -> String {
    format!("{SPIFFE}db")
}

fn envoy_caller(
    testbed: &ProxyTestbed,
    entry: SocketAddr,
    between: SocketAddr,
) -> serde_json::Value {
    let tls = envoy_tls(testbed, "web", Some(&db_uri()));
    let proxy = match testbed.protocol {
        ApplicationProtocol::Bytes => envoy_tcp_proxy("db"),
        _ => envoy_http("db", None),
    };
    let cluster = with_http_version(testbed.protocol, envoy_cluster("db", between, Some(tls)));
    serde_json::json!({"static_resources": {
        "listeners": [{"name": "db", "address": envoy_address(entry), "filter_chains": [{"filters": [proxy]}]}],
        "clusters": [cluster]
    }})
}

fn envoy_called(testbed: &ProxyTestbed, between: SocketAddr) -> serde_json::Value {
    let regex = format!("^{}web$", SPIFFE.replace('.', "\\."));
    let principal =
        serde_json::json!({"authenticated": {"principal_name": {"safe_regex": {"regex": regex}}}});
    let policy = serde_json::json!({"permissions": [{"any": true}], "principals": [principal]});
    let rules = serde_json::json!({"action": "ALLOW", "policies": {"consul-intentions": policy}});
    let filters = match testbed.protocol {
        ApplicationProtocol::Bytes => {
            let rbac = serde_json::json!({"name": "envoy.filters.network.rbac", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.network.rbac.v3.RBAC",
                "stat_prefix": "connect_authz", "rules": rules
            }});
            vec![rbac, envoy_tcp_proxy("local_app")]
        }
        _ => {
            let rbac = serde_json::json!({"name": "envoy.filters.http.rbac", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC", "rules": rules
            }});
            vec![envoy_http("local_app", Some(rbac))]
        }
    };
    serde_json::json!({"static_resources": {
        "listeners": [{"name": "public_listener", "address": envoy_address(between), "filter_chains": [{
            "filters": filters,
            "transport_socket": {"name": "tls", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
                "require_client_certificate": true,
                "common_tls_context": envoy_tls(testbed, "db", None)
            }}
        }]}],
        "clusters": [with_http_version(testbed.protocol, envoy_cluster("local_app", testbed.application, None))]
    }})
}

/// Enables HTTP/2 on the cluster for the protocols `http2` and `grpc`, as Consul does.
fn with_http_version(
    protocol: ApplicationProtocol,
    mut cluster: serde_json::Value,
) -> serde_json::Value {
    if protocol.http() == Some(2) {
        cluster["typed_extension_protocol_options"] = serde_json::json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                "explicit_http_config": {"http2_protocol_options": {}}
            }
        });
    }
    cluster
}

fn haproxy(testbed: &ProxyTestbed, entry: SocketAddr, between: SocketAddr) -> Result<Vec<Command>> {
    let root = testbed.path("root.pem");
    let web = testbed.path("web.both");
    let db = testbed.path("db.both");
    let sides = [
        (
            "haproxy-db.cfg",
            format!("bind {between} ssl crt {db} ca-file {root} verify required"),
            format!("server application {}", testbed.application),
        ),
        (
            "haproxy-web.cfg",
            format!("bind {entry}"),
            format!("server db {between} ssl crt {web} ca-file {root} verify required"),
        ),
    ];
    let mode = match testbed.protocol {
        ApplicationProtocol::Bytes => "tcp",
        _ => "http\n  http-reuse always",
    };
    let mut commands = Vec::new();
    for (file, bind, server) in sides {
        let text = format!(
            "global\n  nbthread 1\n  maxconn 9000\ndefaults\n  mode {mode}\n  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\nlisten mesh\n  {bind}\n  {server}\n"
        );
        fs::write(testbed.path(file), text)?;
        let mut command = Command::new("haproxy");
        // Debian installs haproxy in /usr/sbin, which is not in every user's PATH.
        let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
        command
            .env("PATH", path)
            .args(["-db", "-f", &testbed.path(file)]);
        commands.push(command);
    }
    Ok(commands)
}

fn consul_binary(testbed: &ProxyTestbed) -> PathBuf {
    testbed.peers.join("consul/usr/bin/consul")
}

/// Starts a Consul agent, which provides certificates and intentions to Consul's proxies. Its CPU time is not counted.
async fn consul_agent(testbed: &ProxyTestbed) -> Result<KilledOnDrop> {
    let address = BenchProxyKind::Consul.address(8_500);
    let ip = address.ip();
    let mut command = Command::new(consul_binary(testbed));
    command.args(["agent", "-dev", "-log-level=warn"]);
    command.args([&format!("-bind={ip}"), &format!("-client={ip}")]);
    command.args(["-grpc-port=-1", "-dns-port=-1"]);
    command.args(["-hcl", "limits { http_max_conns_per_client = 15000 }"]);
    let agent = KilledOnDrop(testbed.spawn("consul-agent", &mut command, Stdio::null())?);
    let waited = BenchStopwatch::start();
    for name in ["web", "db"] {
        let body = format!(r#"{{"Name":"{name}","Port":1,"Address":"127.0.0.1"}}"#);
        let target = "/v1/agent/service/register";
        while !matches!(
            http::once(address, "PUT", target, body.as_bytes()).await,
            Ok((200, _))
        ) {
            if waited.elapsed() > READY_LIMIT {
                bail!("Consul's agent did not accept a registration within 30 s");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(agent)
}

fn consul(testbed: &ProxyTestbed, entry: SocketAddr, between: SocketAddr) -> Vec<Command> {
    let agent = format!("-http-addr={}", BenchProxyKind::Consul.address(8_500));
    let proxy = |arguments: &[&str]| {
        let mut command = Command::new(consul_binary(testbed));
        command.args(["connect", "proxy", &agent, "-log-level=warn"]);
        command.args(arguments);
        command
    };
    vec![
        proxy(&[
            "-service=db",
            &format!("-service-addr={}", testbed.application),
            &format!("-listen={between}"),
            "-register",
        ]),
        proxy(&["-service=web", &format!("-upstream=db:{entry}")]),
    ]
}
