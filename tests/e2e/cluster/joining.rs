//! Tests join tokens. A new machine exchanges a token for its certificate and all other settings. A token is valid only
//! once, before it expires, and for its node name.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::process::{Process, read_log};
use weft_harness::{Api, World, output_text, weft};
use weft_proto::clock::{Clock as _, SystemClock};

/// A machine outside the cluster.
struct Machine {
    name: &'static str,
    address: String,
    dir: PathBuf,
    api: Api,
    process: Option<Process>,
}

impl Machine {
    fn new(w: &mut World, n: usize, name: &'static str) -> Self {
        w.add_client(n);
        let dir = w.path(name);
        std::fs::create_dir_all(&dir).unwrap();
        Self {
            name,
            address: w.address(n),
            dir,
            api: w.at(n),
            process: None,
        }
    }

    /// Starts the agent with only a data directory, its addresses and `arguments`.
    fn start(&mut self, arguments: &[&str]) {
        let mut command = Command::new(weft());
        command
            .args(["agent", "-log-level=debug"])
            .arg(format!("-data-dir={}", self.dir.join("data").display()))
            .arg(format!("-bind={}", self.address))
            .arg(format!("-client={}", self.address))
            .args(arguments)
            .env_clear();
        self.process = Some(Process::spawn(&mut command, &self.dir.join("log")).unwrap());
    }

    fn token_file(&self, token: &str) -> String {
        let path = self.dir.join("token");
        std::fs::write(&path, token).unwrap();
        format!("-join-token-file={}", path.display())
    }

    fn log(&self) -> String {
        read_log(&self.dir.join("log"))
    }

    fn identity(&self) -> PathBuf {
        self.dir.join("data/identity")
    }

    /// Runs the agent until it exits with an error, and returns its log output.
    fn refused(&mut self, w: &World, arguments: &[&str]) -> String {
        let before = self.log().len();
        self.start(arguments);
        let mut process = self.process.take().unwrap();
        let status = w.until(&format!("{} to give up", self.name), || {
            process.exit_status()
        });
        assert!(!status.success(), "{}", self.log());
        self.log()[before..].to_owned()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, self.log());
        }
    }
}

fn token(w: &World, node: &str, ttl: &str) -> Value {
    let body = json!({"Node": node, "TTL": ttl}).to_string();
    let reply = w.at(2).put("/v1/operator/join-token", &body);
    reply.unwrap().ok().json()
}

fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap().to_owned()
}

fn passing(w: &World, node: &str) {
    w.until(&format!("{node} to be seen alive"), || {
        let checks = w.at(1).get(&format!("/v1/health/node/{node}")).ok()?;
        let checks = checks.json();
        let alive = checks
            .as_array()?
            .iter()
            .any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing");
        alive.then_some(())
    });
}

fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn machine_joins_with_token_and_restarts_without_token() {
    let mut w = World::servers(3).start();
    let mut web = Machine::new(&mut w, 4, "web-1");
    let made = token(&w, "web-1", "10m");
    let file = web.token_file(&text(&made, "Token"));
    web.start(&[&file]);
    passing(&w, "web-1");
    for file in ["agent-key.pem", "enrolled.json"] {
        assert_eq!(mode(&web.identity().join(file)), 0o600, "{file}");
    }
    // The new agent forwards requests to the servers over mTLS.
    web.api.kv_put("color", "red");
    assert_eq!(w.at(3).kv_get("color", "").as_deref(), Some("red"));
    let listed = w.at(1).get("/v1/operator/join-tokens").unwrap().ok().json();
    assert_eq!(listed[0]["Status"], "used", "{listed}");
    assert!(!listed.to_string().contains(&text(&made, "Token")));
    // The agent restarts without a token, even though its join token is used up.
    web.process = None;
    web.start(&[]);
    w.until("the node to answer again", || {
        web.api.get("/v1/kv/color").ok().filter(|r| r.status == 200)
    });
    // The used token is rejected on another machine, even with the same node name.
    let mut thief = Machine::new(&mut w, 5, "thief");
    let stolen = thief.token_file(&text(&made, "Token"));
    let printed = thief.refused(&w, &[&stolen]);
    assert!(printed.contains("already used"), "{printed}");
    assert!(!thief.identity().join("agent.pem").exists());
}

#[test]
fn invalid_join_tokens_are_rejected_with_reason() {
    let mut w = World::servers(3).start();
    let mut db = Machine::new(&mut w, 4, "db-1");
    let open = token(&w, "db-1", "10m");
    let open = db.token_file(&text(&open, "Token"));
    let printed = db.refused(&w, &[&open, "-node=db-2"]);
    assert!(
        printed.contains("\"db-1\"") && printed.contains("db-2"),
        "{printed}"
    );
    let printed = db.refused(&w, &["-join-token=weft-join-1.AAAA"]);
    assert!(printed.contains("not a join token"), "{printed}");
    let revoked = token(&w, "db-1", "10m");
    let path = format!("/v1/operator/join-token/{}", text(&revoked, "ID"));
    w.at(1).delete(&path).unwrap().ok();
    let printed = db.refused(&w, &[&format!("-join-token={}", text(&revoked, "Token"))]);
    assert!(printed.contains("join_token.unknown"), "{printed}");
    let short = token(&w, "db-1", "1s");
    std::thread::sleep(Duration::from_millis(1_500));
    let printed = db.refused(&w, &[&format!("-join-token={}", text(&short, "Token"))]);
    assert!(printed.contains("has expired"), "{printed}");
    // The rejected attempts did not consume the valid token.
    db.start(&[&open]);
    passing(&w, "db-1");
    let bad = json!({"Node": "a b"}).to_string();
    let reply = w.at(1).put("/v1/operator/join-token", &bad).unwrap();
    assert_eq!(reply.status, 400, "{}", reply.text());
}

#[test]
fn certificates_are_renewed_before_expiry() {
    let short = "-hcl=join_tokens { certificate_ttl = \"20s\" }";
    let mut w = World::servers(3).with(short).start();
    let mut web = Machine::new(&mut w, 4, "web-1");
    let file = web.token_file(&text(&token(&w, "web-1", "10m"), "Token"));
    web.start(&[&file]);
    passing(&w, "web-1");
    let certificate = web.identity().join("agent.pem");
    let first = std::fs::read_to_string(&certificate).unwrap();
    // Renewal is due after between one third and one half of the certificate's lifetime.
    w.until("another certificate", || {
        let now = std::fs::read_to_string(&certificate).ok()?;
        (now != first && now.contains("BEGIN CERTIFICATE")).then_some(())
    });
    web.api.kv_put("color", "blue");
    assert_eq!(w.at(3).kv_get("color", "").as_deref(), Some("blue"));
}

/// Creates a join token and returns it as a `-join-token` flag for the agent.
fn create_token(w: &World, flags: &[&str]) -> String {
    let output = w.cli(1, &[&["join-token", "create"], flags].concat());
    assert!(output.status.success(), "{}", output_text(&output));
    format!(
        "-join-token={}",
        String::from_utf8_lossy(&output.stdout).trim()
    )
}

fn wait_for_instance(w: &World, service: &str) {
    w.until(&format!("a healthy instance of {service}"), || {
        w.at(1)
            .try_json(&format!("/v1/health/service/{service}?passing"))?
            .get(0)
            .map(drop)
    });
}

const RUNS_WEB: &str = r#"-hcl=service { name = "web" }"#;

#[test]
fn group_token_allows_reusing_name_of_terminated_machine() {
    let mut w = World::servers(1).start();
    let token = create_token(&w, &["-node-prefix=ip-", "-uses=2", "-service=web"]);
    let mut first = Machine::new(&mut w, 4, "first");
    let mut second = Machine::new(&mut w, 5, "second");
    assert!(
        first
            .refused(&w, &[&token, "-node=db-1"])
            .contains("join_token.node")
    );
    first.start(&[&token, "-node=ip-7"]);
    passing(&w, "ip-7");
    second.start(&[&token, "-node=ip-7"]);
    w.until("the name to be refused", || {
        second
            .log()
            .contains("belongs to a running machine")
            .then_some(())
    });
    second.process = None;
    first.process = None;
    w.until("the first machine to fail", || {
        w.at(1)
            .try_json("/v1/health/state/critical")?
            .get(0)
            .map(drop)
    });
    second.start(&[&token, "-node=ip-7", RUNS_WEB]);
    wait_for_instance(&w, "web");
    let listed = output_text(&w.cli(1, &["join-token", "list"]));
    assert!(
        listed.contains("ip-*") && listed.contains("2/2"),
        "{listed}"
    );
    let records = w.at(1).metric(r#"weft_limit_used{limit="machine_records""#);
    assert_eq!(records, Some(1.0));
    let mut third = Machine::new(&mut w, 6, "third");
    assert!(
        third
            .refused(&w, &[&token, "-node=ip-8"])
            .contains("join_token.used")
    );
    second.process = None;
    assert!(
        first
            .refused(&w, &[&token])
            .contains("has taken over the name")
    );
}

#[test]
fn machine_rejoins_after_certificate_expiry_and_acl_token_removal() {
    let mut w = World::servers(1)
        .with(r#"-hcl=join_tokens { certificate_ttl = "10s" }"#)
        .start();
    // Use a snapshot restore to remove the node and its token, as the periodic cleanup would after ten minutes.
    let archive = w.path("empty.snap").display().to_string();
    assert!(w.cli(1, &["snapshot", "save", &archive]).status.success());
    let token = create_token(&w, &["-node=web-1", "-service=web"]);
    let mut web = Machine::new(&mut w, 4, "web-1");
    web.start(&[&token, RUNS_WEB]);
    wait_for_instance(&w, "web");
    web.process = None;
    assert!(
        w.cli(1, &["snapshot", "restore", &archive])
            .status
            .success()
    );
    assert!(!output_text(&w.cli(1, &["acl", "token", "list"])).contains("web-1"));
    let pem = std::fs::read(web.identity().join("agent.pem")).unwrap();
    let certificate = weft_identity::CertificateFields::read_pem(&pem).unwrap();
    w.until("the certificate to expire", || {
        certificate
            .is_expired(SystemClock::new().wall())
            .then_some(())
    });
    web.start(&[&token, RUNS_WEB]);
    wait_for_instance(&w, "web");
}

#[test]
fn machine_services_command_grants_services_to_running_machine() {
    let mut w = World::servers(1).start();
    let mut web = Machine::new(&mut w, 4, "web-1");
    web.start(&[&create_token(&w, &["-node=web-1"]), RUNS_WEB]);
    passing(&w, "web-1");
    let services =
        |flags: &[&str]| output_text(&w.cli(1, &[&["machine", "services"], flags].concat()));
    assert!(
        services(&["-add=web,db", "-add-gateway=edge", "web-1"])
            .contains("Services: web, db\nGateways: edge")
    );
    wait_for_instance(&w, "web");
    services(&["-remove=db", "-remove-gateway=edge", "web-1"]);
    assert!(services(&["web-1"]).contains("Services: web\nGateways: (none)"));
    assert!(services(&["-add=web", "web-2"]).contains("no machine \"web-2\""));
}

fn run(w: &World, arguments: &[&str]) -> String {
    let output = w.cli(1, arguments);
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

fn copy_data(from: &Machine, to: &Machine) {
    let copied = Command::new("cp")
        .arg("-a")
        .arg(from.dir.join("data"))
        .arg(&to.dir)
        .status();
    assert!(copied.unwrap().success());
}

#[test]
fn cloned_machine_gets_new_identity_or_fails_to_start() {
    let mut w = World::servers(1).start();
    let token = create_token(&w, &["-node-prefix=web-", "-uses=9", "-service=web"]);
    let mut image = Machine::new(&mut w, 4, "image");
    image.start(&[&token, "-node=web-image"]);
    passing(&w, "web-image");
    image.process = None;
    let [mut clone, mut late] =
        [(5, "clone"), (6, "late")].map(|(n, name)| Machine::new(&mut w, n, name));
    copy_data(&image, &clone);
    copy_data(&image, &late);

    let printed = clone.refused(&w, &["-node=web-2"]);
    assert!(printed.contains("join.copied_identity"), "{printed}");
    clone.start(&[&token, "-node=web-2", RUNS_WEB]);
    wait_for_instance(&w, "web");
    let pem = std::fs::read(clone.identity().join("agent.pem")).unwrap();
    let certificate = weft_identity::CertificateFields::read_pem(&pem).unwrap();
    assert_eq!(certificate.agent_node("consul"), Some(("web-2", "dc1")));
    let node_id = |machine: &Machine| std::fs::read(machine.dir.join("data/node-id")).unwrap();
    assert_ne!(node_id(&clone), node_id(&image));

    let revoked = run(&w, &["revoke", "web-image"]);
    assert!(
        revoked.contains("one of these join tokens for groups"),
        "{revoked}"
    );
    let printed = late.refused(&w, &[&token, "-node=web-3"]);
    assert!(
        printed.contains("belongs to the revoked machine"),
        "{printed}"
    );
}

#[test]
fn certificate_is_rejected_under_different_node_name() {
    let mut w = World::servers(1).start();
    let mut web = Machine::new(&mut w, 4, "web-1");
    web.start(&[&create_token(&w, &["-node=web-1"])]);
    passing(&w, "web-1");
    // Pass the identity as a config file, which skips the agent's own identity check at startup.
    let mut other = Machine::new(&mut w, 5, "other");
    let settings = format!(
        "-config-file={}",
        web.identity().join("enrolled.json").display()
    );
    let printed = other.refused(&w, &[&settings, "-node=web-2"]);
    assert!(printed.contains("rpc.wrong_node"), "{printed}");
}

#[test]
fn group_token_survives_disaster_recovery_but_not_ca_replacement() {
    let mut w = World::servers(1).start();
    let group = create_token(&w, &["-node-prefix=web-", "-uses=9"]);
    let single = create_token(&w, &["-node=db-1"]);
    let archive = w.path("night.snap").display().to_string();
    run(&w, &["snapshot", "save", &archive]);
    w.kill(1);
    std::fs::remove_dir_all(w.data_dir(1)).unwrap();
    w.restart(1);
    w.until("a write", || {
        w.cli(1, &["kv", "put", "started", "yes"])
            .status
            .success()
            .then_some(())
    });

    let restored = run(&w, &["snapshot", "restore", &archive]);
    assert!(
        restored.contains("(web-*, 0 of 9 uses)") && restored.contains("(db-1)"),
        "{restored}"
    );
    let mut machine = Machine::new(&mut w, 4, "machine");
    assert!(
        machine
            .refused(&w, &[&single])
            .contains("join_token.unknown")
    );
    machine.start(&[&group, "-node=web-1"]);
    passing(&w, "web-1");

    let folder = w.path("new-ca");
    std::fs::create_dir(&folder).unwrap();
    for step in ["create", "replace"] {
        let mut command = w.cli_command(1, w.token(), &["tls", "ca", step]);
        let output = command.current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let printed = Machine::new(&mut w, 5, "late").refused(&w, &[&group, "-node=web-2"]);
    assert!(
        printed.contains("the cluster's CA was replaced"),
        "{printed}"
    );
}

#[test]
fn machine_can_read_namespace_only_if_join_token_grants_it() {
    let mut w = World::servers(1).start();
    let misspelled = w.cli(
        1,
        &[
            "join-token",
            "create",
            "-node=web-1",
            "-read-namespace=data",
        ],
    );
    assert!(
        output_text(&misspelled).contains("ReadNamespaces"),
        "{}",
        output_text(&misspelled)
    );
    run(&w, &["namespace", "create", "-name=data"]);
    let narrow = w
        .at(1)
        .with_rules("operator = \"write\"\nnode \"web-1\" { policy = \"write\" }");
    let body = json!({"Node": "web-1", "ReadNamespaces": ["data"]}).to_string();
    assert_eq!(
        narrow.put("/v1/operator/join-token", body).unwrap().status,
        403
    );
    assert_eq!(
        w.at(1).try_json("/v1/operator/join-tokens"),
        Some(json!([]))
    );
    run(&w, &["services", "register", "-namespace=data", "-name=db"]);

    let mut machines = Vec::new();
    for (n, node, flag) in [
        (4, "web-1", "-read-namespace=data"),
        (5, "web-2", "-ttl=1h"),
    ] {
        let mut machine = Machine::new(&mut w, n, node);
        machine.start(&[&create_token(&w, &[&format!("-node={node}"), flag])]);
        passing(&w, node);
        machines.push(machine);
    }
    let finds_db = |machine: &Machine| {
        let settings: Value = serde_json::from_slice(
            &std::fs::read(machine.identity().join("enrolled.json")).unwrap(),
        )
        .unwrap();
        let own = w
            .at(1)
            .with_token(&text(&settings["acl"]["tokens"], "agent"));
        own.try_json("/v1/catalog/service/db?ns=data")
            .is_some_and(|rows| rows != json!([]))
    };
    assert_eq!(
        [finds_db(&machines[0]), finds_db(&machines[1])],
        [true, false]
    );
    let changed = run(
        &w,
        &["machine", "services", "-add-read-namespace=data", "web-2"],
    );
    assert!(changed.contains("Further namespaces: data"), "{changed}");
    run(
        &w,
        &[
            "machine",
            "services",
            "-remove-read-namespace=data",
            "web-1",
        ],
    );
    assert_eq!(
        [finds_db(&machines[0]), finds_db(&machines[1])],
        [false, true]
    );
}
