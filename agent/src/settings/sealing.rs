//! Loads the sealing key that encrypts secrets in the data directory, and lists the files that contain secrets.
//!
//! Startup fails if the key differs from the key that sealed the existing files. Unencrypted secrets are reported. The
//! files themselves are written by the components that use them.

use std::io;
use std::path::Path;

use anyhow::Error;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use weft_config::RuntimeConfig;
use weft_gossip::KeyringCipher;
use weft_identity::secret_file::SecretFileError;
use weft_identity::server_key::ServerKey;
use weft_identity::{SealingKey, SecretFile};

use super::vault_sealing;

/// Files that contain secrets, relative to the data directory.
const SECRET_FILES: [&str; 8] = [
    // This key decrypts the mesh CA's private key in the Raft log and snapshots.
    "raft/server-key.pem",
    "serf/local.keyring",
    // This file holds the gossip keys of the WAN pool.
    "serf/remote.keyring",
    // This key decrypts the leaf certificates in the same directory.
    "leaves/sealing-key.pem",
    "acl-tokens.json",
    "auto-encrypt/agent-key.pem",
    // These files hold an enrolled agent's private key, gossip key and ACL token.
    "identity/agent-key.pem",
    "identity/enrolled.json",
];

/// Loads the configured sealing key and verifies that it decrypts every secret in the data directory, before any
/// component uses those secrets.
///
/// With `sealing_key_vault`, the first call blocks until Vault responds.
///
/// Returns an error, without modifying any secret, if the key is unusable or a secret was encrypted with a different
/// key.
pub(crate) fn sealing_key(config: &RuntimeConfig) -> anyhow::Result<SealingKey> {
    let Some(data_dir) = &config.data_dir else {
        return Ok(SealingKey::none());
    };
    let file = key_file(config)?;
    let vault_file = data_dir.join(vault_sealing::KEY_FILE);
    let Some(settings) = vault_sealing::settings(config)? else {
        let checked = verify_key_opens_secrets(file.unwrap_or_default(), data_dir);
        return checked.map_err(|error| {
            if vault_file.exists() {
                error.context(format!(
                    "{} is a key from Vault, but sealing_key_vault is not set",
                    vault_file.display()
                ))
            } else {
                error
            }
        });
    };
    if !vault_file.exists() {
        // Before creating a Vault key, verify that no secret was encrypted with a key that has been lost.
        let checked = verify_key_opens_secrets(file.clone().unwrap_or_default(), data_dir);
        checked
            .map_err(|error| error.context(format!("{} does not exist", vault_file.display())))?;
    }
    let material = vault_sealing::key(settings, data_dir)?;
    verify_key_opens_secrets(
        SealingKey::before_file(material.reveal(), file.as_ref()),
        data_dir,
    )
}

/// Loads the keys from `sealing_key_file`, if configured.
pub(crate) fn key_file(config: &RuntimeConfig) -> anyhow::Result<Option<SealingKey>> {
    let paths = config
        .sealing_key_file
        .as_ref()
        .zip(config.data_dir.as_ref());
    let loaded = paths.map(|(path, data_dir)| SealingKey::load(path, data_dir));
    loaded.transpose().map_err(|error| {
        let reason = error.reason();
        Error::new(error).context(reason)
    })
}

/// Returns `key` if it decrypts every secret in the data directory.
fn verify_key_opens_secrets(key: SealingKey, data_dir: &Path) -> anyhow::Result<SealingKey> {
    for file in secret_files(data_dir, &key) {
        let Err(error) = file.read() else {
            continue;
        };
        // Any other problem is reported by the component that uses the file.
        if let SecretFileError::Sealing { problem, .. } = &error {
            let reason = problem.reason();
            return Err(Error::new(error).context(reason));
        }
    }
    Ok(key)
}

/// Reports unencrypted secret files in the data directory as a metric. Also logs a warning if a sealing key is
/// configured. Must be called after the components have opened their files.
pub(crate) fn report_clear_text(data_dir: Option<&Path>, key: &SealingKey, metrics: &mut Registry) {
    let files = data_dir.into_iter().flat_map(|dir| secret_files(dir, key));
    let clear: Vec<SecretFile> = files.filter(SecretFile::is_clear_text).collect();
    metrics.register(
        "weft_agent_clear_text_secrets",
        "Files with secrets in the data directory that are not encrypted",
        ConstGauge::new(i64::try_from(clear.len()).unwrap_or(i64::MAX)),
    );
    for file in clear.iter().filter(|_| key.encrypts()) {
        tracing::warn!(
            reason = "sealing.clear_text",
            file.path = %file.path().display(),
            "this file has secrets in clear text: either this agent does not use it, and you can delete it, or an earlier entry says why it cannot be encrypted"
        );
    }
}

fn secret_files(data_dir: &Path, key: &SealingKey) -> impl Iterator<Item = SecretFile> {
    SECRET_FILES
        .map(|name| SecretFile::new(data_dir.join(name), key))
        .into_iter()
}

/// Encrypts a gossip keyring.
#[derive(Debug)]
pub(crate) struct KeyringSealing {
    pub(crate) key: SealingKey,
    /// Name of the keyring file. The ciphertext is bound to this name, as with every [`SecretFile`].
    pub(crate) file_name: String,
}

impl KeyringCipher for KeyringSealing {
    fn encrypt(&self, text: &[u8]) -> io::Result<Vec<u8>> {
        let sealed = self.key.seal(&self.file_name, text);
        sealed.map_err(io::Error::other)
    }

    fn decrypt(&self, stored: &[u8]) -> io::Result<Vec<u8>> {
        let text = self.key.open(&self.file_name, stored);
        text.map(|text| text.reveal().clone())
            .map_err(io::Error::other)
    }

    fn is_outdated(&self, stored: &[u8]) -> bool {
        self.key.is_outdated(stored)
    }
}

/// Loads the recovery key, which lets other servers decrypt the secrets in this cluster's snapshot archives.
///
/// Returns an error if `recovery_key_file` is unusable.
pub(crate) fn recovery_key(config: &RuntimeConfig) -> anyhow::Result<Option<ServerKey>> {
    let read = |path: &std::path::Path| {
        weft_identity::files::read(path)
            .map(|pem| ServerKey::from_pem(weft_identity::Secret::new(pem).reveal()))
    };
    let Some(path) = &config.recovery_key_file else {
        // Errors are ignored here, because they are reported when the file is used to sign a certificate.
        let signer = config.enrolment.signer.as_ref();
        return Ok(signer.and_then(|(_, key_file)| read(key_file).ok()?));
    };
    match read(path) {
        Ok(Some(key)) => Ok(Some(key)),
        Ok(None) => anyhow::bail!(
            "recovery_key_file: {} is not a P-256 key in PKCS #8; create one with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`",
            path.display()
        ),
        Err(cause) => Err(anyhow::Error::new(cause).context("recovery_key_file")),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use weft_config::{ConfigSources, MachineFacts};
    use weft_identity::{ServerKey, files};

    use super::*;

    const TEST_SECRET: &str = "planted-7";

    /// Test fixture with a data directory, a key file and an agent configuration that refers to both.
    struct TestAgent {
        _root: tempfile::TempDir,
        data_dir: PathBuf,
        key_file: PathBuf,
        config: RuntimeConfig,
    }

    impl TestAgent {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let data_dir = root.path().join("data");
            let key_file = root.path().join("key");
            files::create_directory(&data_dir.join("serf"), 0o700).unwrap();
            let text = format!(
                "bind_addr = \"127.0.0.1\" data_dir = {data_dir:?} sealing_key_file = {key_file:?}"
            );
            let request = ConfigSources {
                hcl: vec![text],
                ..ConfigSources::default()
            };
            let machine = MachineFacts {
                resolve: Default::default(),
                host_name: "n1".into(),
                ..MachineFacts::default()
            };
            let config = weft_config::load(&request, &machine);
            Self {
                _root: root,
                data_dir,
                key_file,
                config: config.unwrap_or_else(|problems| panic!("{problems}")),
            }
        }

        fn key(&self, letter: &str) -> anyhow::Result<SealingKey> {
            let text = letter.repeat(32);
            files::write(&self.key_file, text.as_bytes(), 0o600).unwrap();
            sealing_key(&self.config)
        }

        fn clear_text(&self, key: &SealingKey) -> String {
            let mut metrics = Registry::default();
            report_clear_text(Some(&self.data_dir), key, &mut metrics);
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &metrics).unwrap();
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.collect()
        }
    }

    #[test]
    fn startup_fails_when_sealing_key_has_changed() {
        let agent = TestAgent::new();
        let missing = sealing_key(&agent.config).unwrap_err();
        assert!(
            format!("{missing:#}").starts_with("sealing.key_file: "),
            "{missing:#}"
        );
        let key = agent.key("a").unwrap();
        ServerKey::load_or_create(&agent.data_dir, &key).unwrap();
        let path = agent.data_dir.join("raft/server-key.pem");
        let stored = std::fs::read(&path).unwrap();
        let error = agent.key("b").unwrap_err();
        assert!(error.is::<SecretFileError>());
        let error = format!("{error:#}");
        assert!(error.starts_with("sealing.other_key: "), "{error}");
        assert!(
            error.contains("raft/server-key.pem is encrypted"),
            "{error}"
        );
        assert_eq!(std::fs::read(&path).unwrap(), stored);
        agent.key("a").unwrap();
    }

    #[test]
    fn sealed_keyring_is_readable_as_secret_file() {
        let agent = TestAgent::new();
        let key = agent.key("a").unwrap();
        let keyring = KeyringSealing {
            key: key.clone(),
            file_name: "local.keyring".to_owned(),
        };
        let stored = keyring.encrypt(TEST_SECRET.as_bytes()).unwrap();
        assert!(!stored.windows(7).any(|window| window == b"planted"));
        assert_eq!(keyring.decrypt(&stored).unwrap(), TEST_SECRET.as_bytes());
        let path = agent.data_dir.join("serf/local.keyring");
        std::fs::write(&path, &stored).unwrap();
        let content = SecretFile::new(path, &key).read().unwrap().unwrap();
        assert_eq!(content.reveal(), TEST_SECRET.as_bytes());
    }

    #[test]
    fn metric_counts_unencrypted_secret_files() {
        let agent = TestAgent::new();
        let key = agent.key("a").unwrap();
        assert_eq!(agent.clear_text(&key), "weft_agent_clear_text_secrets 0");
        // Simulate a plaintext keyring left behind by Consul.
        let left = agent.data_dir.join("serf/remote.keyring");
        std::fs::write(left, TEST_SECRET).unwrap();
        ServerKey::load_or_create(&agent.data_dir, &key).unwrap();
        assert_eq!(agent.clear_text(&key), "weft_agent_clear_text_secrets 1");
    }
}
