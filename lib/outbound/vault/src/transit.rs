//! Client for Vault's transit engine, which encrypts small secrets with a key that never leaves Vault.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use weft_identity::Secret;
use weft_proto::clock::Clock;

use crate::client::{VaultClient, VaultRequest, data_text};
use crate::error::{VaultError, VaultFault};
use crate::fields::SettingFields;
use crate::settings::VaultSettings;

/// The `sealing_key_vault` block of the agent configuration.
#[derive(Clone, Debug)]
pub struct TransitSettings {
    pub connection: VaultSettings,
    mount_path: String,
    key_name: String,
}

impl TransitSettings {
    /// Parses the settings from JSON. On failure, the error message names the invalid key.
    pub fn parse(json: &str) -> Result<Self, String> {
        let mut fields = SettingFields::parse(json)?;
        let settings = Self {
            connection: VaultSettings::take(&mut fields)?,
            mount_path: fields.api_path("mount_path", Some("transit"))?,
            key_name: fields.api_path("key_name", None)?,
        };
        fields.finish().map(|()| settings)
    }
}

/// Handle to an encryption key in Vault's transit engine.
pub struct TransitKey {
    client: VaultClient,
    settings: TransitSettings,
}

impl TransitKey {
    #[must_use]
    pub fn new(settings: TransitSettings, clock: Arc<dyn Clock>) -> Self {
        let client = VaultClient::new(settings.connection.clone(), clock);
        Self { client, settings }
    }

    /// Encrypts `secret` with the latest version of the key.
    ///
    /// # Errors
    ///
    /// Returns a [`VaultError`] if the request fails.
    pub async fn encrypt(&self, secret: &[u8]) -> Result<String, VaultError> {
        let body = json!({"plaintext": STANDARD.encode(secret)});
        let path = self.path("encrypt");
        data_text(
            &self
                .client
                .json(VaultRequest::new(&path, Some(&body)))
                .await?,
            "ciphertext",
        )
    }

    /// Decrypts `ciphertext` with this key.
    ///
    /// # Errors
    ///
    /// Returns a [`VaultError`] if the request fails. The fault is [`VaultFault::Refused`] if this key cannot decrypt
    /// the ciphertext.
    pub async fn decrypt(&self, ciphertext: &str) -> Result<Secret<Vec<u8>>, VaultError> {
        let path = self.path("decrypt");
        let body = json!({"ciphertext": ciphertext});
        let answer = self
            .client
            .json(VaultRequest::new(&path, Some(&body)))
            .await?;
        let text = Secret::new(data_text(&answer, "plaintext")?);
        let secret = STANDARD.decode(text.reveal()).map(Secret::new);
        secret.map_err(|_| VaultError::new(VaultFault::Refused, "Vault's plaintext is not base64"))
    }

    fn path(&self, operation: &str) -> String {
        let TransitSettings {
            mount_path,
            key_name,
            ..
        } = &self.settings;
        format!("{mount_path}/{operation}/{key_name}")
    }
}
