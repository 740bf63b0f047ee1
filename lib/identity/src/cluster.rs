//! Generates a new cluster's key material for `weft init`.
//!
//! The output consists of a CA and its intermediates, the gossip key, the initial ACL tokens, and a certificate and
//! Consul-compatible configuration file for each server.
//!
//! Existing files are replaced only with `-force`, and keys are never printed. The CA's private key is written only to
//! the top-level output directory, from which the operator should move it to safe storage.

mod first_tokens;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use weft_base::hcl_string;
use weft_proto::ids::UnixMillis;

use crate::cluster_ca::{create_server_signer, server_signer_files};
use crate::enrolment;
use crate::files::{self, FileError, PRIVATE_DIRECTORY, PRIVATE_FILE};
use crate::pki::{self, CaRequest, CertKind, CertRequest, PemKeyPair, PkiError};
use crate::secret::Secret;

use first_tokens::FirstTokens;
pub use first_tokens::TokenWithSecret;

/// Maximum number of servers in a cluster. More servers would slow down every write without improving safety.
pub const SERVERS_MAX: usize = 9;
/// File name of a server's configuration.
pub const CONFIG_FILE: &str = "weft.hcl";

/// A server of the cluster to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedServer {
    /// Node name, which is also used as the name of the server's output directory.
    pub name: String,
    /// Address at which the other servers can reach this server, if already known.
    pub address: Option<IpAddr>,
}

/// Parameters of `weft init`.
#[derive(Clone, Debug)]
pub struct InitRequest {
    /// Output directory, created with mode 0700.
    pub directory: PathBuf,
    /// Directory in which the files will be installed on the servers. Paths in the generated configurations point here.
    pub install_directory: PathBuf,
    /// Value of `data_dir` in the generated configurations.
    pub data_dir: PathBuf,
    pub datacenter: String,
    pub domain: String,
    /// The cluster's servers, starting with the local server. A single entry creates a single-server cluster.
    pub servers: Vec<PlannedServer>,
    /// Lifetime of the server certificates, in days. The CA is valid for this long or for five years, whichever is
    /// longer.
    pub days: u32,
    /// Whether to enable ACLs with the default policy `deny` and create the initial tokens.
    pub acl: bool,
    /// Whether the servers' tokens are those of Docker hosts that may run the built-in gateway (ADR 76).
    pub docker_host: bool,
    /// Value of `ports.https`. A value of -1 disables HTTPS.
    pub https_port: i32,
    /// Whether to overwrite files from an earlier run, which invalidates that run's certificates.
    pub force: bool,
}

impl InitRequest {
    /// Creates a request with default parameters that writes files for `servers` to `directory`.
    #[must_use]
    pub fn new(directory: &Path, servers: Vec<PlannedServer>) -> Self {
        Self {
            directory: directory.to_owned(),
            install_directory: directory.to_owned(),
            data_dir: PathBuf::from("/var/lib/weft"),
            datacenter: "dc1".to_owned(),
            domain: "consul".to_owned(),
            servers,
            days: 365,
            acl: true,
            docker_host: false,
            https_port: 8501,
            force: false,
        }
    }
}

/// Summary of the generated files, used for the command's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitSummary {
    pub ca_file: PathBuf,
    /// The CA's private key, which should not be stored on the servers.
    pub ca_key_file: PathBuf,
    /// The operator's certificate and key, for using the CLI over HTTPS.
    pub cli: (PathBuf, PathBuf),
    /// One bundle per server. Each bundle has its own subdirectory, away from the CA's key, unless a single server is
    /// installed directly in the output directory.
    pub servers: Vec<ServerBundle>,
    /// Paths of all files that were written.
    pub files: Vec<PathBuf>,
    /// Lifetime of the server certificates in days.
    pub days: u32,
    /// Servers with no known address. The operator must add their addresses to `retry_join`.
    pub without_address: Vec<String>,
    /// The operator's management token, or `None` if ACLs are disabled. Its secret is not written to any file.
    pub management_token: Option<TokenWithSecret>,
}

/// The files for one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerBundle {
    /// Node name.
    pub name: String,
    /// Directory with the files to copy to `install_directory` on the server.
    pub directory: PathBuf,
    /// The configuration file in `directory`.
    pub config: PathBuf,
}

/// Error returned when `weft init` fails.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// A file from an earlier run already exists. Nothing was written.
    #[error(
        "{path} already exists: the cluster has key material; -force creates a new CA, and previously issued certificates stop working"
    )]
    Exists {
        /// The first existing file.
        path: String,
    },
    /// The list of servers is invalid. Nothing was written.
    #[error("-servers: {reason}")]
    Servers { reason: String },
    /// A CA or certificate could not be created. Any files already written are left in place, so retry with `-force`.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// A file could not be written. Any files already written are left in place, so retry with `-force`.
    #[error(transparent)]
    File(#[from] FileError),
    /// The system's random number generator failed. Nothing was written.
    #[error("cannot generate the gossip key: the system's random number generator failed")]
    Randomness,
}

/// Generates all key material and writes the files. `now` is the wall-clock time.
///
/// Each [`InitError`] variant documents whether any files were written.
pub fn init(request: &InitRequest, now: UnixMillis) -> Result<InitSummary, InitError> {
    check_servers(&request.servers)?;
    let plan = InitFiles::new(request);
    if !request.force
        && let Some(path) = plan.paths().into_iter().find(|path| path.exists())
    {
        return Err(InitError::Exists {
            path: path.display().to_string(),
        });
    }
    let days = request.days.max(CaRequest::new("").days);
    let ca = pki::create_ca(
        &CaRequest {
            days,
            ..CaRequest::new(&request.domain)
        },
        now,
    )?;
    let gossip_key = gossip_key()?;
    let tokens = request.acl.then(|| FirstTokens::create(&request.servers));
    // Everything is created before the first file is written, so that an invalid name leaves no files behind.
    let cli = certificate(request, CertKind::Cli, None, &plan, &ca, now)?;
    let mut servers = Vec::new();
    for member in &request.servers {
        servers.push(certificate(
            request,
            CertKind::Server,
            Some(member),
            &plan,
            &ca,
            now,
        )?);
    }

    let signer = enrolment::create_signer(
        &request.datacenter,
        &request.domain,
        days,
        &ca,
        (&plan.ca.0, &plan.ca.1),
        now,
    )?;
    let server_signer = create_server_signer(&ca, (&plan.ca.0, &plan.ca.1), now)?;
    files::create_directory(&request.directory, PRIVATE_DIRECTORY)?;
    pki::write_pair(&plan.ca, &ca)?;
    pki::write_pair(&plan.cli, &cli)?;
    for (member, pems) in plan
        .servers
        .iter()
        .zip(&servers)
        .chain(plan.in_place.iter().zip(&servers))
    {
        files::create_directory(&member.directory, PRIVATE_DIRECTORY)?;
        files::write(&member.ca, ca.certificate.as_bytes(), files::PUBLIC_FILE)?;
        pki::write_pair(&member.pair, pems)?;
        pki::write_pair(&member.signer, &signer)?;
        pki::write_pair(&server_signer_files(&member.ca), &server_signer)?;
        let mut config = Secret::new(configuration(request, member, &gossip_key));
        if let Some(tokens) = &tokens {
            config
                .reveal_mut()
                .push_str(&tokens.configuration(&member.server.name, request.docker_host));
        }
        files::write(&member.config, config.reveal().as_bytes(), PRIVATE_FILE)?;
    }
    Ok(plan.summary(request, tokens.map(|tokens| tokens.management)))
}

fn check_servers(servers: &[PlannedServer]) -> Result<(), InitError> {
    let bad = |reason: String| Err(InitError::Servers { reason });
    if servers.is_empty() || servers.len() > SERVERS_MAX {
        return bad(format!(
            "{} servers were requested, but 1 to {SERVERS_MAX} are allowed",
            servers.len()
        ));
    }
    for (at, member) in servers.iter().enumerate() {
        let plain = member
            .name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if member.name.is_empty()
            || member.name.len() > 63
            || !plain
            || member.name.starts_with('-')
        {
            return bad(format!(
                "{:?} is not a node name (letters, digits, dashes, at most 63)",
                member.name
            ));
        }
        if servers[..at]
            .iter()
            .any(|s| s.name.eq_ignore_ascii_case(&member.name))
        {
            return bad(format!("{:?} is listed twice", member.name));
        }
    }
    Ok(())
}

/// Paths of all files to write.
struct InitFiles {
    ca: (PathBuf, PathBuf),
    cli: (PathBuf, PathBuf),
    servers: Vec<ServerFiles>,
    /// A second copy of the first server's files in the output directory, so that this server can be started from
    /// there.
    in_place: Option<ServerFiles>,
}

struct ServerFiles {
    server: PlannedServer,
    directory: PathBuf,
    ca: PathBuf,
    pair: (PathBuf, PathBuf),
    /// Certificate and key of the intermediate CA that issues certificates to agents joining with a token.
    signer: (PathBuf, PathBuf),
    config: PathBuf,
}

impl InitFiles {
    fn new(request: &InitRequest) -> Self {
        let pair = |directory: &Path, kind: CertKind| {
            let stem = format!(
                "{}-{}-{}-0",
                request.datacenter,
                kind.as_str(),
                request.domain.trim_matches('.')
            );
            (
                directory.join(format!("{stem}.pem")),
                directory.join(format!("{stem}-key.pem")),
            )
        };
        let member = |member: &PlannedServer, directory: PathBuf| ServerFiles {
            server: member.clone(),
            ca: pki::ca_files(&directory, &request.domain).0,
            pair: pair(&directory, CertKind::Server),
            signer: enrolment::signer_files(&directory, &request.domain),
            config: directory.join(CONFIG_FILE),
            directory,
        };
        let in_place = request
            .servers
            .first()
            .map(|first| member(first, request.directory.clone()));
        let (servers, in_place) =
            if request.servers.len() == 1 && request.install_directory == request.directory {
                (Vec::from_iter(in_place), None)
            } else {
                (
                    request
                        .servers
                        .iter()
                        .map(|one| member(one, request.directory.join(&one.name)))
                        .collect(),
                    in_place,
                )
            };
        Self {
            ca: pki::ca_files(&request.directory, &request.domain),
            cli: pair(&request.directory, CertKind::Cli),
            servers,
            in_place,
        }
    }

    fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![
            self.ca.0.clone(),
            self.ca.1.clone(),
            self.cli.0.clone(),
            self.cli.1.clone(),
        ];
        for member in self.servers.iter().chain(&self.in_place) {
            paths.extend(<[_; 2]>::from(server_signer_files(&member.ca)));
            paths.extend([
                member.ca.clone(),
                member.pair.0.clone(),
                member.pair.1.clone(),
                member.signer.0.clone(),
                member.signer.1.clone(),
                member.config.clone(),
            ]);
        }
        paths.dedup();
        paths.sort();
        paths.dedup();
        paths
    }

    fn summary(
        &self,
        request: &InitRequest,
        management_token: Option<TokenWithSecret>,
    ) -> InitSummary {
        let bundle = |member: &ServerFiles| ServerBundle {
            name: member.server.name.clone(),
            directory: member.directory.clone(),
            config: member.config.clone(),
        };
        let unaddressed = request
            .servers
            .iter()
            .filter(|s| s.address.is_none() && request.servers.len() > 1);
        InitSummary {
            ca_file: self.ca.0.clone(),
            ca_key_file: self.ca.1.clone(),
            cli: self.cli.clone(),
            servers: self.servers.iter().map(bundle).collect(),
            files: self.paths(),
            days: request.days,
            without_address: unaddressed.map(|s| s.name.clone()).collect(),
            management_token,
        }
    }
}

fn certificate(
    request: &InitRequest,
    kind: CertKind,
    member: Option<&PlannedServer>,
    plan: &InitFiles,
    ca: &PemKeyPair,
    now: UnixMillis,
) -> Result<PemKeyPair, PkiError> {
    let mut wanted = CertRequest::new(kind, &request.datacenter, &request.domain);
    wanted.days = request.days;
    if let Some(member) = member {
        // Stagger expiry dates by a week, so that a missed renewal does not take down all servers at once.
        let earlier = request
            .servers
            .iter()
            .take_while(|server| *server != member)
            .count();
        wanted.days += 7 * u32::try_from(earlier).unwrap_or_default();
        wanted.node = Some(member.name.clone());
        wanted.dns_names = vec![member.name.clone()];
        wanted.addresses = member.address.into_iter().collect();
    }
    pki::create_cert(&wanted, ca, (&plan.ca.0, &plan.ca.1), now)
}

fn gossip_key() -> Result<Secret<String>, InitError> {
    let mut key = zeroize::Zeroizing::new([0u8; 32]);
    aws_lc_rs::rand::fill(&mut *key).map_err(|_| InitError::Randomness)?;
    Ok(Secret::new(STANDARD.encode(*key)))
}

fn configuration(request: &InitRequest, plan: &ServerFiles, gossip_key: &Secret<String>) -> String {
    let installed = |path: &Path| {
        let name = path.file_name().map(PathBuf::from).unwrap_or_default();
        hcl_string(&request.install_directory.join(name).to_string_lossy())
    };
    let mut text = String::new();
    let mut line = |indent: usize, content: &str| {
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{:indent$}{content}", "");
    };
    line(
        0,
        "# Written by `weft init`. It contains secrets: keep its mode at 0600.",
    );
    line(
        0,
        &format!("node_name        = {}", hcl_string(&plan.server.name)),
    );
    line(
        0,
        &format!("datacenter       = {}", hcl_string(&request.datacenter)),
    );
    line(
        0,
        &format!(
            "domain           = {}",
            hcl_string(request.domain.trim_matches('.'))
        ),
    );
    line(
        0,
        &format!(
            "data_dir         = {}",
            hcl_string(&request.data_dir.to_string_lossy())
        ),
    );
    line(0, "server           = true");
    line(0, &format!("bootstrap_expect = {}", request.servers.len()));
    if let Some(address) = plan.server.address {
        line(
            0,
            &format!("bind_addr        = {}", hcl_string(&address.to_string())),
        );
    }
    let others = request
        .servers
        .iter()
        .filter(|s| s.name != plan.server.name);
    let (known, unknown): (Vec<&PlannedServer>, Vec<&PlannedServer>) =
        others.partition(|s| s.address.is_some());
    for member in unknown {
        line(
            0,
            &format!("# Add the address of {} to retry_join.", member.name),
        );
    }
    let known: Vec<String> = known
        .iter()
        .filter_map(|s| s.address)
        .map(|a| hcl_string(&a.to_string()))
        .collect();
    if request.servers.len() > 1 {
        line(0, &format!("retry_join       = [{}]", known.join(", ")));
    }
    line(
        0,
        &format!("encrypt          = {}", hcl_string(gossip_key.reveal())),
    );
    line(0, "");
    line(
        0,
        "# The HTTP API in clear text stays on this machine; HTTPS requires a client certificate of the CA.",
    );
    line(0, "client_addr = \"127.0.0.1\"");
    line(0, "ports {");
    line(2, &format!("https = {}", request.https_port));
    line(0, "}");
    line(0, "");
    line(0, "ui_config {");
    line(2, "enabled = true");
    line(0, "}");
    line(0, "");
    line(0, "tls {");
    line(2, "defaults {");
    line(4, &format!("ca_file         = {}", installed(&plan.ca)));
    line(4, &format!("cert_file       = {}", installed(&plan.pair.0)));
    line(4, &format!("key_file        = {}", installed(&plan.pair.1)));
    line(4, "verify_incoming = true");
    line(4, "verify_outgoing = true");
    line(2, "}");
    line(2, "internal_rpc {");
    line(4, "verify_server_hostname = true");
    line(2, "}");
    line(0, "}");
    line(0, "");
    line(
        0,
        "# Certificates of agents that join with a token (`weft join-token create`) are signed with these.",
    );
    line(
        0,
        "# Keep a copy of the key with your backups: new servers need it to restore the mesh's CA.",
    );
    line(0, "join_tokens {");
    line(2, &format!("cert_file = {}", installed(&plan.signer.0)));
    line(2, &format!("key_file  = {}", installed(&plan.signer.1)));
    line(0, "}");
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::CertificateFields;
    use crate::tls::{TlsContext, TlsSettings};
    use weft_proto::clock::{Clock as _, SystemClock};

    fn planned_servers(names: &[(&str, Option<&str>)]) -> Vec<PlannedServer> {
        let member = |(name, address): &(&str, Option<&str>)| PlannedServer {
            name: (*name).to_owned(),
            address: address.map(|a| a.parse().unwrap()),
        };
        names.iter().map(member).collect()
    }

    fn mode(path: &Path) -> u32 {
        weft_base::platform::file_mode(path).unwrap()
    }

    #[test]
    fn init_creates_working_bundles_for_three_servers() {
        let now = SystemClock::new().wall();
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("weft.d");
        let servers = planned_servers(&[
            ("s1", Some("10.0.0.1")),
            ("s2", Some("10.0.0.2")),
            ("s3", None),
        ]);
        let summary = init(&InitRequest::new(&directory, servers), now).unwrap();
        assert_eq!(summary.without_address, ["s3"]);
        assert!(summary.files.iter().all(|path| path.exists()));
        assert_eq!(
            (mode(&directory), mode(&directory.join("s2"))),
            (0o700, 0o700)
        );
        let mut keys = Vec::new();
        for bundle in &summary.servers {
            let text = std::fs::read_to_string(&bundle.config).unwrap();
            assert_eq!(mode(&bundle.config), 0o600);
            for wanted in ["bootstrap_expect = 3", "verify_server_hostname = true"] {
                assert!(text.contains(wanted), "{text}");
            }
            keys.push(
                text.lines()
                    .find(|l| l.starts_with("encrypt"))
                    .unwrap()
                    .to_owned(),
            );
            let key = bundle.directory.join("dc1-server-consul-0-key.pem");
            assert_eq!(mode(&key), 0o600);
            let material = TlsSettings {
                ca_file: Some(bundle.directory.join("consul-agent-ca.pem")),
                cert_file: Some(bundle.directory.join("dc1-server-consul-0.pem")),
                key_file: Some(key),
                verify_incoming: true,
                verify_outgoing: true,
                ..TlsSettings::default()
            };
            let own: CertificateFields = TlsContext::load(material, now)
                .unwrap()
                .own_certificate()
                .unwrap();
            assert!(
                own.is_server("dc1", "consul") && own.dns_names.contains(&bundle.name),
                "{own:?}"
            );
        }
        assert!(keys.iter().all(|k| k == &keys[0] && k.len() > 44));
        let second = std::fs::read_to_string(&summary.servers[1].config).unwrap();
        assert!(
            second.contains("retry_join       = [\"10.0.0.1\"]")
                && second.contains("address of s3"),
            "{second}"
        );
        assert!(
            summary
                .servers
                .iter()
                .all(|bundle| !bundle.directory.join("consul-agent-ca-key.pem").exists()),
            "the CA's key stays at home"
        );
    }

    #[test]
    fn server_config_has_management_token_hash_and_unique_agent_token() {
        let now = UnixMillis(1_800_000_000_000);
        let root = tempfile::tempdir().unwrap();
        let mut request =
            InitRequest::new(root.path(), planned_servers(&[("s1", None), ("s2", None)]));
        let summary = init(&request, now).unwrap();
        let management = summary.management_token.unwrap();
        let hash = enrolment::secret_hash(management.secret.reveal().as_bytes());
        let entry = format!("secret_sha256 = \"{}\"", hex::encode(hash));
        for file in summary.files {
            let text = std::fs::read_to_string(&file).unwrap();
            assert!(!text.contains(management.secret.reveal()), "{file:?}");
        }
        let texts = summary.servers.iter();
        let texts: Vec<String> = texts
            .map(|bundle| std::fs::read_to_string(&bundle.config).unwrap())
            .collect();
        let own = |text: &str, key: &str| {
            let line = text.lines().find(|line| line.trim().starts_with(key));
            line.unwrap().split('"').nth(1).unwrap().to_owned()
        };
        let first_tokens = |text: &str| text.split_once("initial_tokens").unwrap().1.to_owned();
        for text in &texts {
            assert!(text.contains("default_policy           = \"deny\"") && text.contains(&entry));
            assert_eq!(own(text, "agent ="), own(text, "dns   ="));
            assert_eq!(first_tokens(text), first_tokens(&texts[0]));
        }
        assert_ne!(own(&texts[0], "agent ="), own(&texts[1], "agent ="));

        request.acl = false;
        request.force = true;
        let summary = init(&request, now).unwrap();
        assert_eq!(summary.management_token, None);
        let text = std::fs::read_to_string(&summary.servers[0].config).unwrap();
        assert!(!text.contains("acl {"), "{text}");
    }

    #[test]
    fn existing_files_are_not_overwritten_unless_forced() {
        let root = tempfile::tempdir().unwrap();
        let now = UnixMillis(1_800_000_000_000);
        let mut request = InitRequest::new(root.path(), planned_servers(&[("s1", None)]));
        let summary = init(&request, now).unwrap();
        let before = std::fs::read(&summary.ca_file).unwrap();
        let error = init(&request, now).unwrap_err().to_string();
        assert!(
            error.contains("already exists") && error.contains("-force"),
            "{error}"
        );
        assert_eq!(std::fs::read(&summary.ca_file).unwrap(), before);
        request.force = true;
        init(&request, now).unwrap();
        assert_ne!(std::fs::read(&summary.ca_file).unwrap(), before);
    }

    #[test]
    fn invalid_request_writes_no_files() {
        let root = tempfile::tempdir().unwrap();
        let now = UnixMillis(1_800_000_000_000);
        let check = |servers: Vec<PlannedServer>, datacenter: &str, word: &str| {
            let directory = root.path().join("out");
            let request = InitRequest {
                datacenter: datacenter.into(),
                ..InitRequest::new(&directory, servers)
            };
            let error = init(&request, now).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
            assert!(!directory.exists());
        };
        check(Vec::new(), "dc1", "0 servers");
        check(planned_servers(&[("../x", None)]), "dc1", "not a node name");
        check(
            planned_servers(&[("a", None), ("A", None)]),
            "dc1",
            "listed twice",
        );
        check(planned_servers(&[("a", None)]), "d c", "not a DNS name");
    }
}
