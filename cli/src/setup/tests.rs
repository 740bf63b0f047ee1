//! Tests for `weft setup`, using a temporary directory as the machine's root directory.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use weft_identity::cluster::{self, InitRequest, PlannedServer};
use weft_identity::enrolment::{JoinToken, SECRET_BYTES};
use weft_identity::pki::{self, CertKind, CertRequest};
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::v1;

use super::layout::{self, RESOLVER_FILE, SEALING_KEY_FILE, SEALING_SETTING_FILE, TOKEN_FILE};
use super::machine::{InstalledFiles, SetupHost, effective_config, program_problem};
use super::plan::{FileAction, ServiceAction, SetupPlan};
use super::readiness::{SetupOutcome, host_of};
use super::source::SetupSource;
use super::systemd::{UnitStatus, parse_version};
use super::{report, write_files};
use crate::failure::CliFailure;

const UNIT: &str = "/etc/systemd/system/weft.service";
const CONFIG: &str = "/etc/weft.d/weft.hcl";

struct TestMachine {
    directory: tempfile::TempDir,
    host: SetupHost,
}

impl TestMachine {
    /// Creates an empty machine with the address 10.0.0.11, and runs `weft init` for two clusters, `ours` and `other`.
    fn new() -> Self {
        let machine = Self {
            directory: tempfile::tempdir().unwrap(),
            host: SetupHost {
                program: "/usr/local/bin/weft".to_owned(),
                has_package: false,
                systemd_version: 252,
                service: UnitStatus::Stopped,
                configures_resolver: true,
                addresses: vec![IpAddr::from([10, 0, 0, 11])],
                now: SystemClock::new().wall(),
                new_key: "first key".to_owned(),
            },
        };
        machine.init("ours", |_| {});
        machine.init("other", |_| {});
        machine
    }

    fn init(&self, name: &str, adjust: impl FnOnce(&mut InitRequest)) {
        let server = |number: u8| PlannedServer {
            name: format!("s{number}"),
            address: Some(IpAddr::from([10, 0, 0, 10 + number])),
        };
        let mut request = InitRequest::new(&self.path(name), [1, 2, 3].map(server).to_vec());
        adjust(&mut request);
        cluster::init(&request, self.host.now).unwrap();
    }

    fn path(&self, path: &str) -> PathBuf {
        layout::path_under_root(self.directory.path(), path)
    }

    fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).unwrap()
    }

    fn write(&self, path: &str, content: &str) {
        std::fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        std::fs::write(self.path(path), content).unwrap();
    }

    fn set_up(&self, source: &SetupSource) -> Result<SetupPlan, CliFailure> {
        let root = self.directory.path();
        let installed = InstalledFiles::read(root)?;
        let config = effective_config(root, &installed, source)?;
        let plan = SetupPlan::new(source, &config, &installed, &self.host)?;
        write_files(root, &plan.files)?;
        Ok(plan)
    }

    fn set_up_server(&self, directory: &str) -> Result<SetupPlan, CliFailure> {
        self.set_up(&SetupSource::read(Some(&self.path(directory)), None)?)
    }

    fn set_up_client(&self, ticket: &v1::JoinTicket) -> Result<SetupPlan, CliFailure> {
        // Set `bind_addr` explicitly, so that the test does not depend on the host's network interfaces.
        self.write("/etc/weft.d/bind.hcl", "bind_addr = \"10.0.0.11\"");
        self.write("token", &JoinToken::new(ticket.clone()).text());
        self.set_up(&SetupSource::read(None, Some(&self.path("token")))?)
    }

    fn ticket(&self, cluster: &str, node: &str) -> v1::JoinTicket {
        let ca = CertificateDer::from_pem_file(self.path(cluster).join("consul-agent-ca.pem"));
        v1::JoinTicket {
            secret: Bytes::from(vec![1; SECRET_BYTES]),
            node: node.to_owned(),
            domain: "consul".to_owned(),
            servers: vec!["10.0.0.12:8300".to_owned()],
            ca_der: vec![ca.unwrap().to_vec().into()],
            expires_millis: self.host.now.get() + 3_600_000,
            ..v1::JoinTicket::default()
        }
    }

    /// Simulates the first start of the service.
    fn start(&mut self) {
        self.write(layout::NODE_ID_FILE, "id");
        self.host.service = UnitStatus::Running;
        self.host.new_key = "second key".to_owned();
    }

    /// Simulates the first start of a client agent in the cluster `ours`.
    fn join(&mut self, node: &str) {
        let (certificate, key) = pki::ca_files(&self.path("ours"), "consul");
        let ca = pki::read_pair(&certificate, &key).unwrap();
        let mut request = CertRequest::new(CertKind::Client, "dc1", "consul");
        request.dns_names = vec![format!("{node}.client.dc1.consul")];
        let own = pki::create_cert(&request, &ca, (&certificate, &key), self.host.now).unwrap();
        self.write(layout::AGENT_CA_FILE, &ca.certificate);
        self.write(layout::AGENT_CERTIFICATE_FILE, &own.certificate);
        self.start();
    }
}

fn paths_with(plan: &SetupPlan, action: FileAction) -> Vec<&str> {
    let files = plan.files.iter().filter(|file| file.action == action);
    files.map(|file| file.path.to_str().unwrap()).collect()
}

#[track_caller]
fn assert_refused(result: Result<SetupPlan, CliFailure>, expected: &str) {
    let message = result.err().expect("the setup is refused").to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn server_config_paths_point_to_installed_files() {
    let machine = TestMachine::new();
    machine.init("odd", |request| {
        request.install_directory = "/it's \"${x".into()
    });
    let plan = machine.set_up_server("odd/s1").unwrap();
    assert_eq!(
        (plan.node.as_str(), plan.service),
        ("s1", ServiceAction::Start)
    );

    let root = machine.directory.path();
    let installed = InstalledFiles::read(root).unwrap();
    let config = effective_config(root, &installed, &SetupSource::Installed).unwrap();
    let tls = config.tls.internal_rpc;
    let signer = config.enrolment.signer.unwrap();
    let files = [
        tls.ca_file,
        tls.cert_file,
        tls.key_file,
        config.sealing_key_file,
    ];
    for file in files
        .map(Option::unwrap)
        .into_iter()
        .chain([signer.0, signer.1])
    {
        assert!(installed.has(&file), "{file:?}");
    }
    assert!(installed.has("/etc/weft.d/server-signer-key.pem"));
    let mode = |path| weft_base::platform::file_mode(&machine.path(path)).unwrap();
    assert_eq!(
        [mode(CONFIG), mode(SEALING_KEY_FILE), mode(UNIT)],
        [0o600, 0o600, 0o644]
    );
}

#[test]
fn operator_secrets_are_not_installed() {
    let machine = TestMachine::new();
    machine.write("ours/first.token", "secret");
    let plan = machine.set_up_server("ours").unwrap();
    for path in paths_with(&plan, FileAction::Create) {
        let is_secret = ["ca-key", "-cli-", "first.token"]
            .iter()
            .any(|part| path.contains(part));
        assert!(!is_secret, "{path}");
    }
    assert!(plan.notes[0].contains("CA's private key"));
}

#[test]
fn units_use_path_of_installed_binary() {
    let machine = TestMachine::new();
    machine.set_up_server("ours/s1").unwrap();
    assert!(
        machine
            .read(UNIT)
            .contains("\nExecStart=/usr/local/bin/weft agent ")
    );
    for (path, _) in layout::SYSTEMD_FILES {
        assert!(
            !machine.read(path).contains(layout::PACKAGED_PROGRAM),
            "{path}"
        );
    }
}

#[test]
fn all_packaged_units_are_embedded() {
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
    for entry in std::fs::read_dir(units).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let mut paths = layout::SYSTEMD_FILES.iter().map(|(path, _)| path);
        assert!(
            paths.any(|path| path.split('/').any(|part| part == name)),
            "{name}"
        );
    }
}

#[test]
fn units_are_not_written_when_package_is_installed() {
    let mut machine = TestMachine::new();
    machine.host.has_package = true;
    machine.set_up_server("ours/s1").unwrap();
    assert!(!machine.path(UNIT).exists());
}

#[test]
fn setup_is_idempotent() {
    let mut machine = TestMachine::new();
    machine.set_up_server("ours/s1").unwrap();
    machine.start();
    let plan = machine.set_up_server("ours/s1").unwrap();
    assert_eq!(
        paths_with(&plan, FileAction::Unchanged).len(),
        plan.files.len()
    );
    assert_eq!(
        report::change_lines(&plan),
        ["weft.service is already running."]
    );

    machine.host.service = UnitStatus::Failed;
    assert_eq!(
        machine.set_up_server("ours/s1").unwrap().service,
        ServiceAction::Restart
    );
}

#[test]
fn rerun_after_interruption_keeps_sealing_key() {
    let machine = TestMachine::new();
    machine.write(SEALING_KEY_FILE, "earlier key");
    machine.set_up_server("ours/s1").unwrap();
    assert_eq!(machine.read(SEALING_KEY_FILE), "earlier key");
    assert!(machine.path(SEALING_SETTING_FILE).exists());
}

#[test]
fn sealing_key_is_not_generated_when_already_configured() {
    let settings = [
        ("/etc/weft.d/key.hcl", "sealing_key_file = \"/etc/key\""),
        (
            "/etc/systemd/system/weft.service.d/key.conf",
            "[Service]\nLoadCredentialEncrypted=weft-sealing-key:/etc/key",
        ),
    ];
    for (path, content) in settings {
        let machine = TestMachine::new();
        machine.write(path, content);
        assert!(
            !machine
                .set_up_server("ours/s1")
                .unwrap()
                .writes(SEALING_KEY_FILE),
            "{path}"
        );
    }
}

#[test]
fn outdated_units_are_updated_and_edited_files_are_kept() {
    let mut machine = TestMachine::new();
    machine.set_up_server("ours/s1").unwrap();
    machine.start();
    let proxy_unit = "/etc/systemd/system/weft-proxy.service";
    machine.write(UNIT, &layout::with_checksum("[Unit]\n"));
    for path in [CONFIG, proxy_unit] {
        machine.write(path, &(machine.read(path) + "# edited\n"));
    }
    let plan = machine.set_up_server("ours/s1").unwrap();
    assert_eq!(paths_with(&plan, FileAction::Update), [UNIT]);
    assert_eq!(paths_with(&plan, FileAction::Keep), [CONFIG, proxy_unit]);
    assert_eq!(plan.service, ServiceAction::Unchanged);
    assert!(machine.read(CONFIG).ends_with("# edited\n"));
}

#[test]
fn resolver_config_uses_cluster_domain_and_dns_port() {
    let machine = TestMachine::new();
    machine.init("corp", |request| request.domain = "corp".to_owned());
    machine.write("/etc/weft.d/dns.hcl", "ports { dns = 5300 }");
    machine.set_up_server("corp/s1").unwrap();
    let text = machine.read(RESOLVER_FILE);
    assert!(
        text.contains("\nDNS=127.0.0.1:5300\nDomains=~corp ~weft\n"),
        "{text}"
    );
}

#[test]
fn resolver_is_not_configured_when_disabled_or_systemd_is_too_old() {
    for (configures_resolver, systemd_version) in [(false, 252), (true, 239)] {
        let mut machine = TestMachine::new();
        machine.host.configures_resolver = configures_resolver;
        machine.host.systemd_version = systemd_version;
        assert!(
            !machine
                .set_up_server("ours/s1")
                .unwrap()
                .writes(RESOLVER_FILE)
        );
    }
}

#[test]
fn invalid_server_directories_are_rejected() {
    let machine = TestMachine::new();
    assert_refused(machine.set_up_server("ours/s2"), "for s2 at 10.0.0.12");
    assert_refused(machine.set_up_server("/"), "it has no weft.hcl");
    assert_refused(machine.set_up_server("ours/weft.hcl"), "is not a directory");
    machine.init("elsewhere", |request| request.data_dir = "/srv/weft".into());
    assert_refused(
        machine.set_up_server("elsewhere/s1"),
        "data_dir is /srv/weft",
    );
    machine.write("other/s1/dc1-server-consul-0-key.pem", "");
    assert_refused(
        machine.set_up_server("other/s1"),
        "0-key.pem is missing or empty",
    );
    assert_refused(
        machine.set_up(&SetupSource::Installed),
        "requires a server's directory",
    );
    assert!(!machine.path("/etc").exists());
}

#[test]
fn existing_server_is_not_replaced() {
    let mut machine = TestMachine::new();
    machine.set_up_server("ours/s1").unwrap();
    assert_refused(
        machine.set_up_server("other/s1"),
        "server of another cluster",
    );
    assert_refused(machine.set_up_server("ours/s2"), "configured as s1");
    assert_refused(
        machine.set_up_client(&machine.ticket("ours", "vm1")),
        "already a server",
    );
    machine.start();
    std::fs::remove_dir_all(machine.path("/etc/weft.d")).unwrap();
    assert_refused(
        machine.set_up_server("other/s1"),
        "contains the data of an agent",
    );
    assert_refused(
        machine.set_up_client(&machine.ticket("ours", "vm1")),
        "contains the data of an agent",
    );
}

#[test]
fn existing_client_agent_is_not_replaced() {
    let mut machine = TestMachine::new();
    machine
        .set_up_client(&machine.ticket("ours", "vm1"))
        .unwrap();
    machine.join("vm1");
    assert_refused(
        machine.set_up_client(&machine.ticket("other", "vm1")),
        "another CA",
    );
    assert_refused(
        machine.set_up_client(&machine.ticket("ours", "vm2")),
        "joined as vm1",
    );
    assert_refused(machine.set_up_server("ours/s1"), "already a client agent");
    assert_eq!(machine.set_up(&SetupSource::Installed).unwrap().node, "vm1");
}

#[test]
fn new_join_token_overwrites_old_token_and_restarts_agent() {
    let mut machine = TestMachine::new();
    let mut ticket = machine.ticket("ours", "vm1");
    machine.set_up_client(&ticket).unwrap();
    machine.join("vm1");
    ticket.secret = Bytes::from(vec![2; SECRET_BYTES]);
    let plan = machine.set_up_client(&ticket).unwrap();
    assert_eq!(paths_with(&plan, FileAction::Update), [TOKEN_FILE]);
    assert_eq!(plan.service, ServiceAction::Restart);
}

#[test]
fn expired_join_token_is_accepted_only_after_agent_has_joined() {
    let mut machine = TestMachine::new();
    let ticket = machine.ticket("ours", "vm1");
    machine.set_up_client(&ticket).unwrap();
    machine.host.now.0 += 7 * 86_400_000;
    assert_refused(machine.set_up_client(&ticket), "has expired");
    machine.join("vm1");
    assert_eq!(
        machine.set_up_client(&ticket).unwrap().service,
        ServiceAction::Unchanged
    );
}

#[test]
fn join_token_is_rejected_when_existing_config_overrides_it() {
    let machine = TestMachine::new();
    machine.write("/etc/weft.d/zz.hcl", "join_token_file = \"/etc/token\"");
    assert_refused(
        machine.set_up_client(&machine.ticket("ours", "vm1")),
        "would override",
    );
}

#[test]
fn waiting_for_servers_output_lists_unreachable_servers() {
    let plan = TestMachine::new().set_up_server("ours/s1").unwrap();
    let outcome = SetupOutcome::WaitingForServers {
        running: 2,
        expected: 3,
        unreachable: vec!["10.0.0.13".to_owned()],
    };
    let [state, next] = report::outcome_lines(&plan, &outcome);
    assert!(
        state.contains("2 of 3") && next.contains("on 10.0.0.13."),
        "{state} {next}"
    );
}

#[test]
fn host_is_parsed_from_join_address_with_optional_port() {
    let cases = [
        ("10.0.0.1", "10.0.0.1"),
        ("s1.example:8301", "s1.example"),
        ("fd00::1", "fd00::1"),
        ("[fd00::1]", "fd00::1"),
        ("[fd00::1]:8301", "fd00::1"),
    ];
    for (address, host) in cases {
        assert_eq!(host_of(address), host);
    }
}

#[test]
fn binary_path_is_rejected_when_not_executable_in_sandbox() {
    let mode = |path: &Path| {
        Some(if path.ends_with("private") {
            0o750
        } else {
            0o755
        })
    };
    let cases = [
        ("/usr/local/bin/weft", None),
        ("/homestead/weft", None),
        ("/home/ada/.cargo/bin/weft", Some("in /home")),
        ("/tmp/weft", Some("in /tmp")),
        ("/opt/50% off/weft", Some("special characters")),
        ("/opt/private/weft", Some("permission for /opt/private")),
    ];
    for (path, expected) in cases {
        let problem = program_problem(Path::new(path), mode);
        assert_eq!(problem.is_some(), expected.is_some(), "{path}");
        assert!(
            problem
                .unwrap_or_default()
                .contains(expected.unwrap_or_default()),
            "{path}"
        );
    }
}

#[test]
fn parses_systemctl_version_and_unit_status() {
    assert_eq!(
        parse_version("systemd 252 (252.39-1~deb12u1)\n+PAM"),
        Some(252)
    );
    assert_eq!(parse_version("systemd 256~rc3"), Some(256));
    let cases = [
        ("inactive", "dead", "", UnitStatus::Stopped),
        ("inactive", "dead", "71", UnitStatus::Starting),
        ("activating", "start", "71", UnitStatus::Starting),
        ("activating", "auto-restart", "", UnitStatus::Failed),
        ("failed", "failed", "", UnitStatus::Failed),
        ("active", "running", "", UnitStatus::Running),
    ];
    for (state, substate, job, expected) in cases {
        let properties = format!("ActiveState={state}\nSubState={substate}\nJob={job}");
        assert_eq!(UnitStatus::parse(&properties), expected, "{properties}");
    }
}
