//! Tests of `weft sidecar` against servers with TLS and ACLs that deny.

mod access;
mod ecs;
mod lifecycle;

use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use rustix::process::Signal;
use serde_json::{Value, json};
use weft_harness::issuer::TokenIssuer;
use weft_harness::mesh::{Application, ask, intend};
use weft_harness::process::{Process, log_tail, read_log};
use weft_harness::{Api, World, wait, weft};

const ADMIT_SIDECARS: &str = "-hcl=auto_encrypt { allow_tls = true }";
/// The local address at which `web` reaches `db`.
const DB_UPSTREAM: &str = "127.0.0.1:5432";

/// Servers that admit sidecars, with the auth method `tasks` and an intention from `web` to `db`.
struct SidecarCluster {
    w: World,
    issuer: TokenIssuer,
}

impl SidecarCluster {
    fn start(servers: usize) -> Self {
        let w = World::servers(servers).with(ADMIT_SIDECARS).start();
        let issuer = TokenIssuer::start();
        let config =
            json!({"JWTValidationPubKeys": [issuer.public_key()], "ClaimMappings": {"svc": "svc"}});
        let method = json!({"Name": "tasks", "Type": "jwt", "Config": config});
        let rule =
            json!({"AuthMethod": "tasks", "BindType": "service", "BindName": "${value.svc}"});
        for (path, body) in [("auth-method", method), ("binding-rule", rule)] {
            let path = format!("/v1/acl/{path}");
            w.at(1).put(&path, body.to_string()).unwrap().ok();
        }
        intend(&w.at(1), "web", "db", "allow");
        Self { w, issuer }
    }

    fn bearer_token(&self, service: &str) -> String {
        self.issuer.sign(
            &json!({"sub": "task", "svc": service, "iat": 1_767_225_600, "exp": 4_922_899_200_u64}),
        )
    }

    /// Starts sidecar number `n`, which logs in as `service`. `variables` override the defaults.
    fn sidecar(&self, n: u16, service: &str, variables: &[(&str, &str)]) -> Sidecar {
        let bearer = self.bearer_token(service);
        let login = [("AUTH_METHOD", "tasks"), ("BEARER_TOKEN", &bearer)];
        Sidecar::start(&self.w, n, service, &[&login, variables].concat())
    }

    /// Starts an instance of `db` that responds with `db-N`, and waits until it receives requests.
    fn db(&self, n: u16) -> (Sidecar, Application) {
        let application =
            Application::start(&format!("db-{n}"), &format!("127.0.0.1:{}", 9_000 + n));
        let port = application.address().port().to_string();
        let proxy_port = (22_000 + n).to_string();
        let variables = [
            ("PORT", &*port),
            ("PROXY_PORT", &proxy_port),
            ("CHECK_INTERVAL", "1s"),
        ];
        let sidecar = self.sidecar(n, "db", &variables);
        sidecar.wait_for("/health");
        (sidecar, application)
    }

    /// Starts `web`, which only makes calls, and waits until it reaches `db`.
    fn web(&self) -> Sidecar {
        let variables = [("UPSTREAMS", "db:5432"), ("DNS_ADDRESS", "127.0.0.1:8600")];
        let sidecar = self.sidecar(0, "web", &variables);
        sidecar.wait_for("/ready");
        self.w.until("db to answer web", || ask(DB_UPSTREAM).ok());
        sidecar
    }

    fn list(&self, path: &str) -> Vec<Value> {
        let list = self
            .w
            .until(path, || self.w.at(self.w.running()[0]).try_json(path));
        list.as_array().unwrap().clone()
    }

    /// Returns the node names of the instances of `db`.
    fn db_nodes(&self) -> Vec<String> {
        let instances = self.list("/v1/catalog/service/db");
        instances
            .iter()
            .map(|row| row["Node"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Returns the numbers of the sidecars' nodes, leases and tokens.
    fn records(&self) -> [usize; 3] {
        [
            self.list("/v1/catalog/nodes").len() - self.w.names().len(),
            self.list("/v1/session/list").len(),
            self.list("/v1/acl/tokens?authmethod=tasks").len(),
        ]
    }
}

/// A `weft sidecar` process. Prints the end of its log if the test fails.
struct Sidecar {
    process: Process,
    log: PathBuf,
    status: String,
}

impl Sidecar {
    /// Names in `variables` get the prefix `WEFT_SIDECAR_`, unless they start with `$`.
    fn start(w: &World, n: u16, service: &str, variables: &[(&str, &str)]) -> Self {
        let servers: Vec<_> = w.names().into_iter().map(|n| w.address(n)).collect();
        let ca = std::fs::read_to_string(w.files().folder().join("consul-agent-ca.pem"));
        let status = format!("127.0.0.1:{}", 23_000 + n);
        let defaults = [
            ("SERVERS", &*servers.join(",")),
            ("CA_CERT", &ca.unwrap()),
            ("SERVICE", service),
            ("STATUS_ADDRESS", &status),
            ("DNS_ADDRESS", "off"),
            ("LEASE", "6s"),
            ("DRAIN_DELAY", "1s"),
        ];
        let mut command = Command::new(weft());
        // The sidecar must not need a writable directory.
        command.arg("sidecar").env_clear().current_dir("/proc");
        for (name, value) in defaults.iter().chain(variables) {
            match name.strip_prefix('$') {
                Some(name) => command.env(name, value),
                None => command.env(format!("WEFT_SIDECAR_{name}"), value),
            };
        }
        let log = w.path(&format!("sidecar-{n}.log"));
        let process = Process::spawn(&mut command, &log).unwrap();
        Self {
            process,
            log,
            status,
        }
    }

    fn responds(&self, path: &str) -> bool {
        let reply = Api::new(&self.status).get(path);
        reply.is_ok_and(|reply| reply.status == 200)
    }

    fn wait_for(&self, path: &str) {
        wait::until(path, || self.responds(path).then_some(()));
    }

    fn wait_exit(&mut self) -> ExitStatus {
        wait::until("the sidecar to exit", || self.process.exit_status())
    }

    fn stop(&mut self) {
        self.process.signal(Signal::TERM).unwrap();
        assert!(self.wait_exit().success());
    }

    fn log(&self) -> String {
        read_log(&self.log)
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- {}\n{}", self.log.display(), log_tail(&self.log, 40));
        }
    }
}
