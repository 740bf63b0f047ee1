//! The sealing key from Vault's transit engine: `sealing_key_vault` (ADR 54).
//!
//! Owns: the file with the encrypted key, and the wait for Vault at the start.
//! Never: calls Vault once the key is known, or replaces a key that it cannot decrypt.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sd_notify::NotifyState;
use weft_base::{Backoff, durable_file};
use weft_config::RuntimeConfig;
use weft_identity::Secret;
use weft_identity::sealing::random_material;
use weft_proto::clock::SystemClock;
use weft_vault::transit::{TransitKey, TransitSettings};
use weft_vault::{VaultError, VaultFault};

/// The encrypted key, in the data directory.
pub(crate) const KEY_FILE: &str = "sealing-key.vault";
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// What systemd is asked to wait beyond each attempt, in microseconds.
const START_EXTENSION_MICROS: u32 = 60_000_000;

/// A reload reads sealed files again, and must work without Vault.
static DECRYPTED: OnceLock<Secret<Vec<u8>>> = OnceLock::new();

/// Why there is no key from Vault. Another start with the same settings will not help.
#[derive(Debug, thiserror::Error)]
#[error("sealing.vault: sealing_key_vault: {0}")]
pub(crate) struct VaultSealingError(String);

/// `None`: the configuration names no Vault.
pub(crate) fn settings(
    config: &RuntimeConfig,
) -> Result<Option<TransitSettings>, VaultSealingError> {
    let Some(json) = &config.sealing_key_vault else {
        return Ok(None);
    };
    let settings = TransitSettings::parse(json.reveal()).map_err(VaultSealingError)?;
    let host = settings.connection.host();
    let mut domains = [&config.domain].into_iter().chain(&config.alt_domain);
    if domains.any(|domain| host.ends_with(&format!(".{}", domain.to_ascii_lowercase()))) {
        return Err(VaultSealingError(format!(
            "{host} is a name in weft's DNS, which answers only once the agent has its key: use another address, of a Vault that does not keep its data in this cluster"
        )));
    }
    Ok(Some(settings))
}

/// The key, if this process has it already.
pub(crate) fn known_key() -> Option<&'static Secret<Vec<u8>>> {
    DECRYPTED.get()
}

/// Decrypts the key in `data_dir`, or creates one. Blocks for as long as Vault is away.
pub(crate) fn key(
    settings: TransitSettings,
    data_dir: &Path,
) -> Result<&'static Secret<Vec<u8>>, VaultSealingError> {
    if let Some(key) = known_key() {
        return Ok(key);
    }
    let fetch = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|why| VaultSealingError(why.to_string()))?;
        let vault = TransitKey::new(settings, Arc::new(SystemClock::new()));
        runtime.block_on(decrypt_or_create(&vault, data_dir))
    };
    // On a thread of its own, because some callers are in a runtime and others are not.
    let fetched = std::thread::scope(|scope| scope.spawn(fetch).join());
    let key = fetched.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    Ok(DECRYPTED.get_or_init(|| key))
}

async fn decrypt_or_create(
    vault: &TransitKey,
    data_dir: &Path,
) -> Result<Secret<Vec<u8>>, VaultSealingError> {
    let path = data_dir.join(KEY_FILE);
    let failed =
        |why: &dyn std::fmt::Display| VaultSealingError(format!("{}: {why}", path.display()));
    if !path.try_exists().map_err(|why| failed(&why))? {
        let key = random_material().map_err(|why| failed(&why))?;
        let encrypted = until_answered(|| vault.encrypt(key.reveal())).await?;
        weft_identity::files::create_directory(data_dir, 0o700).map_err(|why| failed(&why))?;
        create_once(&path, &encrypted).map_err(|why| failed(&why))?;
    }
    // A new key is decrypted, too: a policy that only allows encryption must show before anything is sealed.
    let encrypted = std::fs::read_to_string(&path).map_err(|why| failed(&why))?;
    let key = until_answered(|| vault.decrypt(encrypted.trim())).await;
    let key = key.map_err(|why| {
        failed(&format_args!(
            "{}; set the key_name that has encrypted this file, or restore the file",
            why.0
        ))
    })?;
    // With the newest version of Vault's key, so that the older ones can be retired.
    let again = vault
        .encrypt(key.reveal())
        .await
        .map_err(|why| why.to_string());
    let written = again.and_then(|again| {
        durable_file::write_with_mode(&path, again.as_bytes(), 0o600).map_err(|why| why.to_string())
    });
    if let Err(why) = written {
        weft_config::stderr::note!(
            "warning: {} keeps an older version of Vault's key: {why}",
            path.display()
        );
    }
    Ok(key)
}

/// Creates a file unless it exists. The data directory is not locked yet, and a second agent must not replace the key.
fn create_once(path: &Path, content: &str) -> std::io::Result<()> {
    let own = path.with_extension(std::process::id().to_string());
    durable_file::write_with_mode(&own, content.as_bytes(), 0o600)?;
    let linked = std::fs::hard_link(&own, path);
    // This also syncs the directory.
    durable_file::remove(&own)?;
    linked.or_else(|why| {
        if why.kind() == ErrorKind::AlreadyExists {
            Ok(())
        } else {
            Err(why)
        }
    })
}

/// Repeats a request until Vault has done it, or has refused its content.
async fn until_answered<T, F>(request: impl Fn() -> F) -> Result<T, VaultSealingError>
where
    F: Future<Output = Result<T, VaultError>>,
{
    let mut backoff = BACKOFF;
    let mut shown = "";
    loop {
        let why = match request().await {
            Ok(done) => return Ok(done),
            Err(why) if why.fault == VaultFault::Refused => {
                return Err(VaultSealingError(why.to_string()));
            }
            Err(why) => why,
        };
        let text = format!("waiting for the sealing key: {why} ({})", why.reason());
        if std::mem::replace(&mut shown, why.reason()) != why.reason() {
            // The log may not be open yet.
            weft_config::stderr::note!("{text}");
        }
        // Has no effect without a service manager.
        let _ = sd_notify::notify(&[
            NotifyState::Status(&text),
            NotifyState::ExtendTimeoutUsec(START_EXTENSION_MICROS),
        ]);
        tokio::time::sleep(backoff.fail()).await;
    }
}
