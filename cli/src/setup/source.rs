//! The input of `weft setup`: a server's directory or a join token.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use weft_base::{ShellCommand, hcl_string, shell_word};
use weft_config::{ConfigSources, RuntimeConfig};
use weft_identity::cluster::CONFIG_FILE;
use weft_identity::enrolment::JoinToken;
use weft_identity::{CertificateFields, pki};
use weft_proto::ids::UnixMillis;

use super::layout::{self, CONFIG_DIRECTORY};
use super::refusal;
use crate::agent_config::load_agent_config;
use crate::failure::CliFailure;

pub(super) enum SetupSource {
    Server(Box<ServerDirectory>),
    Client(Box<JoinTokenInput>),
    /// Use the configuration that is already installed.
    Installed,
}

/// A directory that `weft init` created for a server.
pub(super) struct ServerDirectory {
    pub(super) path: PathBuf,
    pub(super) config: RuntimeConfig,
    /// The directory that paths in the configuration refer to, as set by `weft init -install-directory`.
    original_path: PathBuf,
    /// The files that the server needs, keyed by installation path. Paths inside configuration files are rewritten to
    /// match.
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
    /// Installation path of the CA certificate.
    pub(super) ca_file: PathBuf,
    /// True if the directory also contains the CA's private key. That key is never included in `files`.
    pub(super) has_ca_key: bool,
}

pub(crate) struct JoinTokenInput {
    pub(super) file: PathBuf,
    pub(crate) text: String,
    pub(super) token: JoinToken,
}

impl SetupSource {
    pub(super) fn read(
        directory: Option<&Path>,
        token_file: Option<&Path>,
    ) -> Result<Self, CliFailure> {
        Ok(match (directory, token_file) {
            (Some(directory), _) => Self::Server(Box::new(ServerDirectory::read(directory)?)),
            (None, Some(file)) => Self::Client(Box::new(JoinTokenInput::read(file)?)),
            (None, None) => Self::Installed,
        })
    }

    /// Returns a hint that explains how to run this agent in the foreground, without systemd.
    pub(super) fn foreground_hint(&self) -> String {
        let agent = ShellCommand::new("weft agent");
        let command = match self {
            Self::Server(server) => {
                let command = agent
                    .flag("config-dir", server.original_path.display())
                    .flag("data-dir", "data");
                if !server.is_at_original_path() {
                    let target = server.original_path.to_string_lossy();
                    return format!(
                        "to run the agent in the foreground instead, copy the directory to {}, and run `{command}`",
                        shell_word(&target)
                    );
                }
                command
            }
            Self::Client(input) if input.file == Path::new("-") => agent
                .flag("join-token-file", "FILE")
                .flag("data-dir", "data"),
            Self::Client(input) => agent
                .flag("join-token-file", input.file.display())
                .flag("data-dir", "data"),
            Self::Installed => agent.flag("config-dir", CONFIG_DIRECTORY),
        };
        format!("to run the agent in the foreground instead, run `{command}`")
    }
}

impl JoinTokenInput {
    pub(crate) fn read(file: &Path) -> Result<Self, CliFailure> {
        let (name, text) = if file == Path::new("-") {
            let text = weft_config::read_text_from(io::stdin().lock());
            ("standard input".to_owned(), text)
        } else {
            (file.display().to_string(), weft_config::read_text(file))
        };
        let text = text.map_err(|error| refusal(format!("cannot read {name}: {error}")))?;
        let text = text.trim_start_matches('\u{feff}').trim().to_owned();
        if text.is_empty() {
            return Err(refusal(format!("{name} contains no join token"))
                .hint("create a token on a server with `weft join-token create -node=NAME`"));
        }
        // Skip the expiry check here. The plan performs it later, because an expired token is acceptable on a machine
        // that has already joined.
        let token = JoinToken::parse(&text, UnixMillis(0))
            .map_err(|error| refusal(format!("{name}: {error}")))?;
        Ok(Self {
            file: file.to_owned(),
            text,
            token,
        })
    }
}

impl ServerDirectory {
    fn read(path: &Path) -> Result<Self, CliFailure> {
        let config = load_server_config(path)?;
        let tls = &config.tls.internal_rpc;
        let Some(ca_file) = tls.ca_file.as_ref().filter(|_| config.server) else {
            return Err(not_a_server_directory(
                path,
                "it does not configure a server with TLS",
            ));
        };
        let original_path = ca_file.parent().unwrap_or(path).to_owned();
        let installed_path =
            |file: &Path| Path::new(CONFIG_DIRECTORY).join(file.file_name().unwrap_or_default());

        let mut files = BTreeMap::new();
        for file in server_files(path, &config).map_err(|error| unreadable(path, &error))? {
            let content = std::fs::read(&file).map_err(|error| unreadable(&file, &error))?;
            files.insert(installed_path(&file), content);
        }
        relocate(&mut files, &original_path);

        let signer = config.enrolment.signer.iter();
        let required = [&tls.ca_file, &tls.cert_file, &tls.key_file]
            .into_iter()
            .flatten()
            .chain(signer.flat_map(|(certificate, key)| [certificate, key]))
            .filter(|file| file.parent() == Some(&original_path));
        for file in required {
            if files.get(&installed_path(file)).is_none_or(Vec::is_empty) {
                let missing = path.join(file.file_name().unwrap_or_default());
                return Err(
                    refusal(format!("{} is missing or empty", missing.display()))
                        .hint("copy the server's whole directory again"),
                );
            }
        }
        let ca_file = installed_path(ca_file);
        if files
            .get(&ca_file)
            .and_then(|pem| CertificateFields::read_pem(pem))
            .is_none()
        {
            return Err(not_a_server_directory(
                path,
                "its CA certificate is invalid",
            ));
        }
        Ok(Self {
            path: path.to_owned(),
            has_ca_key: pki::ca_files(path, &config.domain).1.exists(),
            config,
            original_path,
            files,
            ca_file,
        })
    }

    fn is_at_original_path(&self) -> bool {
        let original = self.original_path.canonicalize().ok();
        original.is_some() && original == self.path.canonicalize().ok()
    }
}

fn load_server_config(directory: &Path) -> Result<RuntimeConfig, CliFailure> {
    let metadata = std::fs::metadata(directory).map_err(|error| {
        unreadable(directory, &error)
            .hint("copy the directory that `weft init` created for this server to this machine")
    })?;
    if !metadata.is_dir() {
        return Err(
            refusal(format!("{} is not a directory", directory.display())).hint(
                "name a server's directory from `weft init`, or pass a join token with \
                 -join-token-file=FILE",
            ),
        );
    }
    let file = directory.join(CONFIG_FILE);
    if !file
        .try_exists()
        .map_err(|error| unreadable(&file, &error))?
    {
        return Err(not_a_server_directory(
            directory,
            &format!("it has no {CONFIG_FILE}"),
        ));
    }
    let sources = ConfigSources {
        paths: vec![directory.to_owned()],
        ..ConfigSources::default()
    };
    load_agent_config(&sources).map_err(|problems| refusal(problems.to_string()))
}

/// Lists the configuration files and certificates to install on a server. Excludes the CA key, the operator's
/// certificate and the management token, which may be present in the top-level `weft init` directory.
fn server_files(directory: &Path, config: &RuntimeConfig) -> io::Result<Vec<PathBuf>> {
    let ca_key = pki::ca_files(directory, &config.domain).1;
    let operator_prefix = format!(
        "{}-cli-{}-",
        config.datacenter,
        config.domain.trim_matches('.')
    );
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_certificate =
            name.ends_with(".pem") && path != ca_key && !name.starts_with(&operator_prefix);
        if path.is_file() && (is_certificate || layout::is_config_file(&path)) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Rewrites file paths in the configuration files from their original location to their installed location.
fn relocate(files: &mut BTreeMap<PathBuf, Vec<u8>>, original_directory: &Path) {
    let quoted = |path: &Path| hcl_string(&path.to_string_lossy());
    let replacements: Vec<_> = files
        .keys()
        .filter_map(|path| {
            Some((
                quoted(&original_directory.join(path.file_name()?)),
                quoted(path),
            ))
        })
        .collect();
    for (path, content) in files {
        if let Ok(text) = str::from_utf8(content)
            && layout::is_config_file(path)
        {
            let replace = |text: String, (old, new): &(String, String)| text.replace(old, new);
            *content = replacements
                .iter()
                .fold(text.to_owned(), replace)
                .into_bytes();
        }
    }
}

fn not_a_server_directory(path: &Path, reason: &str) -> CliFailure {
    refusal(format!(
        "{} is not a server's directory from `weft init`: {reason}",
        path.display()
    ))
    .hint("`weft init -server=NAME=ADDRESS` creates a directory NAME for each server, below its -directory")
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> CliFailure {
    refusal(format!("cannot read {}: {error}", path.display()))
}
