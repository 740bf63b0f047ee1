//! Security profiles for test clusters, and the files that an operator would create for them.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{output_of, weft};

/// The kind of cluster that a test runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// A production setup: the files from `weft init` (TLS, gossip key, default-deny ACLs), client agents that join
    /// with a token, and secrets sealed on disk.
    Production,
    /// No keys and no ACLs, unless the test configures them.
    Plain,
    /// `weft agent -dev`.
    Dev,
}

impl Profile {
    pub(crate) fn has_keys(self) -> bool {
        self == Self::Production
    }
}

/// The output of `weft init`.
pub struct ClusterFiles {
    /// Directory with the CA, the CLI certificate, and the files of the first server.
    pub folder: PathBuf,
    /// The management token, or an empty string if ACLs are disabled.
    pub token: String,
    datacenter: String,
    servers: Vec<String>,
}

impl ClusterFiles {
    /// Runs `weft init` for servers with these names and addresses.
    pub fn init(folder: &Path, datacenter: &str, servers: &[(String, String)], acl: bool) -> Self {
        let mut command = Command::new(weft());
        command.args(["init", "-output=json", &format!("-acl={acl}")]);
        command.arg(format!("-directory={}", folder.display()));
        command.arg(format!("-datacenter={datacenter}"));
        for (name, address) in servers {
            command.arg(format!("-server={name}={address}"));
        }
        let summary = output_of(&mut command).unwrap();
        let summary: serde_json::Value = serde_json::from_str(&summary).unwrap();
        let token = summary["management_token"]["secret_id"].as_str();
        Self {
            folder: folder.to_owned(),
            token: token.unwrap_or_default().to_owned(),
            datacenter: datacenter.to_owned(),
            servers: servers.iter().map(|(name, _)| name.clone()).collect(),
        }
    }

    /// Creates the files of an unrelated single-server cluster, with its own CA and gossip key.
    pub fn unrelated(folder: &Path, server: &str, address: &str) -> Self {
        let servers = [(server.to_owned(), address.to_owned())];
        Self::init(folder, "dc1", &servers, false)
    }

    /// Returns the output directory of `weft init`.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the cluster's initial gossip key.
    pub fn gossip_key(&self) -> String {
        let text = fs::read_to_string(self.folder.join("weft.hcl")).unwrap();
        let line = text.lines().find(|line| line.starts_with("encrypt"));
        line.unwrap().split('"').nth(1).unwrap().to_owned()
    }

    /// Returns `true` if `weft init` created files and a token for this server.
    pub(crate) fn has_server(&self, name: &str) -> bool {
        self.servers.iter().any(|server| server == name)
    }

    /// Copies a server's files to its machine, except for the CA key. A server added after `weft init` gets the first
    /// server's files and a new certificate.
    pub(crate) fn install(&self, name: &str, address: &str, to: &Path) {
        let own = self.folder.join(name);
        let from = if own.exists() { &own } else { &self.folder };
        fs::create_dir_all(to).unwrap();
        for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
            if file.path().is_file() && file.file_name() != "consul-agent-ca-key.pem" {
                fs::copy(file.path(), to.join(file.file_name())).unwrap();
            }
        }
        let config = to.join("weft.hcl");
        let text = fs::read_to_string(&config).unwrap();
        let text = text.replace(self.folder.to_str().unwrap(), to.to_str().unwrap());
        fs::write(config, text).unwrap();
        if !self.has_server(name) {
            self.replace_certificate(name, address, to);
        }
    }

    fn replace_certificate(&self, name: &str, address: &str, folder: &Path) {
        let datacenter = &self.datacenter;
        for file in ["0.pem", "0-key.pem"] {
            fs::remove_file(folder.join(format!("{datacenter}-server-consul-{file}"))).unwrap();
        }
        let key = self.folder.join("consul-agent-ca-key.pem");
        let mut command = Command::new(weft());
        command.args(["tls", "cert", "create", "-server"]).args([
            format!("-key={}", key.display()),
            format!("-dc={datacenter}"),
            format!("-node={name}"),
            format!("-additional-ipaddress={address}"),
        ]);
        output_of(command.current_dir(folder)).unwrap();
    }
}

/// Generates a sealing key in a config directory and sets `sealing_key_file` to it.
pub(crate) fn create_sealing_key(folder: &Path) {
    let key = output_of(Command::new(weft()).arg("keygen"));
    let file = folder.join("sealing.key");
    write_secret(&file, &key.unwrap());
    let setting = format!("sealing_key_file = \"{}\"", file.display());
    fs::write(folder.join("sealing.hcl"), setting).unwrap();
}

/// Writes a file that only its owner can read.
pub(crate) fn write_secret(path: &Path, secret: &str) {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(path).unwrap();
    file.write_all(secret.as_bytes()).unwrap();
}
