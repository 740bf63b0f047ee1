//! Accounts at certificate authorities.
//!
//! Owns: that certificates with the same settings share an account, because authorities limit how many are created.
//! Never: stores the key of an account in clear text.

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

/// Purpose of the sealed credentials.
pub(super) const ACCOUNT: &str = "acme account";

impl CertificateOrders<'_> {
    /// The account for a certificate: its own, that of another certificate, or a new one.
    pub(super) async fn account(
        &self,
        settings: &AcmeCertificate,
        client: &DirectoryClient,
        record: &mut CertificateRecord<'_>,
    ) -> Result<Account, AcmeFailure> {
        if let Some(account) = self.known_account(settings, client, &record.state).await? {
            // RFC 8555, 7.3.2. A new account could need the external one, which may have been removed from the entry.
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
        // Only one account is created at a time, so that the next certificate finds it.
        let _creating = self.creating_account.lock().await;
        record.state.order = None;
        // After the authority has refused an account, that of another certificate may be the same.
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

    /// The account in the state of a certificate; `None`: there is none for these settings, or this server cannot open it.
    pub(super) async fn known_account(
        &self,
        settings: &AcmeCertificate,
        client: &DirectoryClient,
        state: &v1::AcmeState,
    ) -> Result<Option<Account>, AcmeFailure> {
        let known = state.account.as_ref().filter(|known| fits(settings, known));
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

    /// The account of another certificate with these settings.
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
            fits(settings, account)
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
        // Some authorities show it in the other alphabet, or with padding.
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

/// Whether an account belongs to these settings. The external account is needed only to create one, and may be removed
/// from the entry afterwards.
fn fits(settings: &AcmeCertificate, account: &v1::AcmeAccount) -> bool {
    let external = external_id(settings);
    account.directory == settings.directory
        && (external.is_empty() || account.external_id == external)
}

fn external_id(settings: &AcmeCertificate) -> &str {
    let external = settings.external_account.as_ref();
    external.map_or("", |external| external.key_id.as_str())
}
