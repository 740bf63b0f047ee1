//! Obtains the sealing key using Vault's transit engine (`sealing_key_vault`, ADR 54).
//!
//! This module stores the encrypted key in a file and waits for Vault on startup. Vault is not contacted again once the
//! key has been decrypted. A key that cannot be decrypted is never replaced.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use weft_base::platform::{self, ServiceNotification};
use weft_base::{Backoff, durable_file};
use weft_config::RuntimeConfig;
use weft_identity::Secret;
use weft_identity::sealing::random_material;
use weft_proto::clock::SystemClock;
use weft_vault::transit::{TransitKey, TransitSettings};
use weft_vault::{VaultError, VaultFault};

/// Name of the file in the data directory that stores the encrypted key.
pub(crate) const KEY_FILE: &str = "sealing-key.vault";
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// Extension of the systemd startup timeout requested after each failed attempt, in microseconds.
const START_EXTENSION_MICROS: u32 = 60_000_000;

/// The decrypted key. It is cached because a reload re-reads sealed files and must work while Vault is unavailable.
static DECRYPTED: OnceLock<Secret<Vec<u8>>> = OnceLock::new();

/// A failure to obtain the key from Vault. Restarting with the same settings will not help.
#[derive(Debug, thiserror::Error)]
#[error("sealing.vault: sealing_key_vault: {0}")]
pub(crate) struct VaultSealingError(String);

/// Parses and validates the Vault settings. Returns `None` if `sealing_key_vault` is not set.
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

/// Returns the key if this process has already decrypted it.
pub(crate) fn known_key() -> Option<&'static Secret<Vec<u8>>> {
    DECRYPTED.get()
}

/// Decrypts the key stored in `data_dir`, or creates a new key. Blocks until Vault is available.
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
    // Use a separate thread, because the caller may already be inside a tokio runtime.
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
        let encrypted = retry_vault_request(|| vault.encrypt(key.reveal())).await?;
        weft_identity::files::create_directory(data_dir, 0o700).map_err(|why| failed(&why))?;
        create_once(&path, &encrypted).map_err(|why| failed(&why))?;
    }
    // Decrypt even a newly created key, so that a Vault policy that only allows encryption is detected before anything
    // is sealed.
    let encrypted = std::fs::read_to_string(&path).map_err(|why| failed(&why))?;
    let key = retry_vault_request(|| vault.decrypt(encrypted.trim())).await;
    let key = key.map_err(|why| {
        failed(&format_args!(
            "{}; set the key_name that has encrypted this file, or restore the file",
            why.0
        ))
    })?;
    // Re-encrypt with the latest version of Vault's transit key, so that older versions can be retired.
    let reencrypted = vault
        .encrypt(key.reveal())
        .await
        .map_err(|why| why.to_string());
    let written = reencrypted.and_then(|reencrypted| {
        durable_file::write_with_mode(&path, reencrypted.as_bytes(), 0o600)
            .map_err(|why| why.to_string())
    });
    if let Err(why) = written {
        weft_config::stderr::note!(
            "warning: {} keeps an older version of Vault's key: {why}",
            path.display()
        );
    }
    Ok(key)
}

/// Creates a file unless it already exists. The data directory is not locked yet, so this prevents a second agent from
/// overwriting the key.
fn create_once(path: &Path, content: &str) -> std::io::Result<()> {
    let own = path.with_extension(std::process::id().to_string());
    durable_file::write_with_mode(&own, content.as_bytes(), 0o600)?;
    let linked = std::fs::hard_link(&own, path);
    // `durable_file::remove` also syncs the directory, which makes the new link durable.
    durable_file::remove(&own)?;
    linked.or_else(|why| {
        if why.kind() == ErrorKind::AlreadyExists {
            Ok(())
        } else {
            Err(why)
        }
    })
}

/// Retries a request until it succeeds or Vault rejects it as invalid.
async fn retry_vault_request<T, F>(request: impl Fn() -> F) -> Result<T, VaultSealingError>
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
            // Write to stderr, because logging may not be initialized yet.
            weft_config::stderr::note!("{text}");
        }
        // This is a no-op without a service manager.
        let _ = platform::notify_service_manager(ServiceNotification::StillStarting {
            status: &text,
            for_micros: START_EXTENSION_MICROS,
        });
        tokio::time::sleep(backoff.fail()).await;
    }
}
