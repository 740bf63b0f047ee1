//! Manages ACME accounts.
//!
//! Certificates with the same settings share an account, because CAs limit account creation. Account keys are only
//! stored encrypted.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, NewAccount};
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::acme::{AcmeCertificate, ExternalAccount};
use weft_identity::Secret;
use weft_proto::v1;

use super::CertificateOrders;
use super::client::DirectoryClient;
use super::failure::{AcmeFailure, KeptProgress, REFUSED_ACCOUNT};
use super::record::CertificateRecord;
use crate::sealed_secrets::secret_purpose;

/// Purpose string used to encrypt the account credentials.
pub(super) const ACCOUNT: &str = "acme account";

impl CertificateOrders<'_> {
    /// Returns the ACME account for a certificate. Uses the certificate's existing account, shares another
    /// certificate's account, or creates a new account.
    pub(super) async fn account(
        &self,
        settings: &AcmeCertificate,
        client: &DirectoryClient,
        record: &mut CertificateRecord<'_>,
    ) -> Result<Account, AcmeFailure> {
        if let Some(account) = self.known_account(settings, client, &record.state).await? {
            // Update the contacts in place (RFC 8555, 7.3.2). Creating a new account could require the external account
            // binding, which may have been removed from the entry.
            if let Some(known) = record
                .state
                .account
                .as_mut()
                .filter(|known| known.contacts != settings.contacts)
            {
                let contacts: Vec<&str> = settings.contacts.iter().map(String::as_str).collect();
                account.update_contacts(&contacts).await?;
                known.contacts.clone_from(&settings.contacts);
                record.save().await?;
            }
            return Ok(account);
        }
        // Create only one account at a time, so that the next certificate can share it.
        let _creating = self.creating_account.lock().await;
        record.state.order = None;
        // Do not share an account after the CA has rejected this one, because another certificate may use the same
        // rejected account.
        let is_refused = record.state.reason == REFUSED_ACCOUNT;
        let shared = self.shared_account(settings).filter(|_| !is_refused);
        record.state.account = shared;
        if record.state.account.is_some() {
            record.save().await?;
            let shared = self.known_account(settings, client, &record.state).await?;
            if let Some(shared) = shared {
                return Ok(shared);
            }
        }
        record.reserve().await?;
        let contacts: Vec<&str> = settings.contacts.iter().map(String::as_str).collect();
        let wanted = NewAccount {
            contact: &contacts,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let external = settings.external_account.as_ref();
        let external = external.map(|external| self.external_key(external, &record.name));
        let external = external.transpose()?;
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let created = builder.create(&wanted, settings.directory.clone(), external.as_ref());
        let (account, credentials) = created.await?;
        let json = serde_json::to_vec(&credentials).map(Secret::new);
        let json = json
            .map_err(|why| AcmeFailure::new("acme.keys", why.to_string(), KeptProgress::Nothing))?;
        record.state.account = Some(v1::AcmeAccount {
            directory: settings.directory.clone(),
            contacts: settings.contacts.clone(),
            external_id: external_id(settings).to_owned(),
            thumbprint: account.key_thumbprint().to_owned(),
            credentials: self.ca.seal_secret(ACCOUNT, json.reveal())?,
        });
        record.save().await?;
        tracing::info!(acme.certificate = %record.name, acme.directory = %settings.directory, "created an account at a certificate authority");
        Ok(account)
    }

    /// Loads the account stored in a certificate's state. Returns `None` if no account matches these settings or this
    /// server cannot decrypt it.
    pub(super) async fn known_account(
        &self,
        settings: &AcmeCertificate,
        client: &DirectoryClient,
        state: &v1::AcmeState,
    ) -> Result<Option<Account>, AcmeFailure> {
        let known = state
            .account
            .as_ref()
            .filter(|known| matches_settings(settings, known));
        let credentials = known.and_then(|known| {
            let opened = self.ca.open_secret(ACCOUNT, &known.credentials)?;
            serde_json::from_slice::<AccountCredentials>(opened.reveal()).ok()
        });
        let Some(credentials) = credentials else {
            return Ok(None);
        };
        let builder = Account::builder_with_http(Box::new(client.clone()));
        Ok(Some(builder.from_credentials(credentials).await?))
    }

    /// Returns the account of another certificate with the same settings.
    fn shared_account(&self, settings: &AcmeCertificate) -> Option<v1::AcmeAccount> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let entries = state
            .read(&trace)
            .config_entries(Kind::AcmeCertificate)
            .rows;
        let states = entries.into_iter().filter_map(|entry| entry.acme.as_ref());
        let mut accounts = states.filter_map(|state| state.account.as_ref());
        let is_usable = |account: &&v1::AcmeAccount| {
            let sealed = &account.credentials;
            matches_settings(settings, account)
                && account.contacts == settings.contacts
                && self.ca.open_secret(ACCOUNT, sealed).is_some()
        };
        accounts.find(is_usable).cloned()
    }

    fn external_key(
        &self,
        external: &ExternalAccount,
        certificate: &str,
    ) -> Result<ExternalAccountKey, AcmeFailure> {
        let refuse = |why: &str| AcmeFailure::new(REFUSED_ACCOUNT, why, KeptProgress::Nothing);
        let purpose = secret_purpose(Kind::AcmeCertificate, certificate);
        let opened = self.server.open_secret(&purpose, &external.hmac_key);
        let opened = opened.ok_or_else(|| {
            refuse("EAB.HMACKey is sealed for servers that no longer exist: write the entry again")
        })?;
        // Some CAs display the key in standard base64 or with padding.
        let text = opened.reveal().trim_end_matches('=');
        let text = text.replace('+', "-").replace('/', "_");
        let key = URL_SAFE_NO_PAD.decode(text).map(Secret::new);
        let key = key.map_err(|_| {
            refuse("EAB.HMACKey is not base64url: copy it again from the certificate authority")
        })?;
        Ok(ExternalAccountKey::new(
            external.key_id.clone(),
            key.reveal(),
        ))
    }
}

/// Returns `true` if the account matches these settings. The external account binding is only needed to create an
/// account, so it may be removed from the entry afterwards.
fn matches_settings(settings: &AcmeCertificate, account: &v1::AcmeAccount) -> bool {
    let external = external_id(settings);
    account.directory == settings.directory
        && (external.is_empty() || account.external_id == external)
}

fn external_id(settings: &AcmeCertificate) -> &str {
    let external = settings.external_account.as_ref();
    external.map_or("", |external| external.key_id.as_str())
}
