//! Certificates of gateways from public certificate authorities.
//!
//! An authority checks each host name by a request to port 80, which any gateway answers: the answer depends only on the
//! path and on the key of the account, so that all agents know it beforehand. Without such a port, it checks them in a TLS
//! handshake, and each answer is replicated first. Every step that must not be repeated is
//! stored before it begins; a new leader continues from there.
//!
//! Owns: which certificates are due, and that a failed renewal keeps the current one.
//! Never: serves a certificate or answers a check; the proxies do.
//! Source: RFC 8555 (ACME), RFC 9773 (renewal information).

mod account;
mod client;
mod failure;
mod gateways;
mod metrics;
mod order;
mod record;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_identity::server_request::KEY_PURPOSE;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::ca::CertificateAuthority;
use crate::server_core::ServerCore;
use account::ACCOUNT;
pub(crate) use client::AcmeClient;
pub use client::AcmeTransport;
use client::DirectoryClient;
use failure::{AcmeFailure, KeptProgress};
use gateways::HostnameCheck;
use record::CertificateRecord;

/// Pause between two looks at all certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of certificates that are ordered at the same time.
const ORDERS_MAX: usize = 8;
/// Time after which an authority is asked again when it wants a certificate to be renewed.
const ADVICE_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// Maximum size of a file with CA certificates.
const CA_FILE_BYTES_MAX: usize = 1 << 20;

/// The duty, while this server leads.
struct CertificateOrders<'a> {
    server: &'a ServerCore,
    ca: &'a CertificateAuthority,
    client: &'a AcmeClient,
    creating_account: tokio::sync::Mutex<()>,
    /// When the authority is asked for advice again, on the monotonic clock, by certificate.
    next_advice: Mutex<BTreeMap<String, Duration>>,
}

/// What there is to do for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateTask {
    /// Order or renew it.
    Order,
    /// Seal its keys for the current servers.
    Seal,
    /// Find out whether the authority wants it to be renewed earlier.
    Advice,
}

pub(super) async fn run(server: &ServerCore, ca: &CertificateAuthority, client: &AcmeClient) {
    let _clear = ClearMetricsOnDrop(client);
    let duty = CertificateOrders {
        server,
        ca,
        client,
        creating_account: tokio::sync::Mutex::default(),
        next_advice: Mutex::default(),
    };
    let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let entries = duty.entries();
        duty.update_metrics(&entries);
        for entry in entries {
            if running.len() >= ORDERS_MAX {
                break;
            }
            let task = duty.task(&entry).filter(|_| !busy.contains(&entry.name));
            if let Some(task) = task {
                busy.insert(entry.name.clone());
                running.push(duty.perform(task, entry));
            }
        }
        let mut pause = pin!(tokio::time::sleep(server.clock.until_tick(CHECK_INTERVAL)));
        loop {
            tokio::select! {
                biased;
                Some(name) = running.next(), if !running.is_empty() => {
                    busy.remove(&name);
                }
                () = &mut pause => break,
            }
        }
    }
}

/// Removes the metrics when leadership ends.
struct ClearMetricsOnDrop<'a>(&'a AcmeClient);

impl Drop for ClearMetricsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.metrics.set_validity(std::iter::empty());
    }
}

fn settings_of(entry: &ParsedConfigEntry) -> Option<&AcmeCertificate> {
    match &entry.body {
        ConfigEntryBody::AcmeCertificate(settings) => Some(settings),
        _ => None,
    }
}

impl CertificateOrders<'_> {
    fn entries(&self) -> Vec<Arc<ParsedConfigEntry>> {
        let (state, trace) = (self.server.state(), ReadTrace::off());
        let found = state.read(&trace).config_entries(Kind::AcmeCertificate);
        found.rows.into_iter().cloned().collect()
    }

    fn update_metrics(&self, entries: &[Arc<ParsedConfigEntry>]) {
        let now = self.server.clock.wall().get();
        let validity = entries.iter().map(|entry| {
            let state = entry.acme.as_ref();
            let issued = state.and_then(|state| state.certificate.as_ref());
            let left = issued.map_or(0, |issued| issued.not_after_millis.saturating_sub(now));
            let seconds = i64::try_from(left / 1_000).unwrap_or(i64::MAX);
            (entry.name.clone(), seconds)
        });
        self.client.metrics.set_validity(validity);
    }

    fn task(&self, entry: &ParsedConfigEntry) -> Option<CertificateTask> {
        let settings = settings_of(entry)?;
        let now = self.server.clock.wall().get();
        if schedule::is_due(settings, entry.acme.as_deref(), now) {
            return Some(CertificateTask::Order);
        }
        let state = entry.acme.as_ref()?;
        if !sealed(state).all(|(_, keys)| self.ca.is_sealed_for_servers(keys)) {
            return Some(CertificateTask::Seal);
        }
        let next = self.next_advice.lock().get(&entry.name).copied();
        let is_requested = next.is_some_and(|next| self.server.clock.monotonic() < next);
        (state.certificate.is_some() && !is_requested).then_some(CertificateTask::Advice)
    }

    /// Performs a task and returns the name of the certificate.
    async fn perform(&self, task: CertificateTask, entry: Arc<ParsedConfigEntry>) -> String {
        let name = entry.name.clone();
        let Some(settings) = settings_of(&entry) else {
            return name;
        };
        let mut record = CertificateRecord::new(self.server, &entry);
        match task {
            CertificateTask::Order => self.renew(settings, &mut record).await,
            CertificateTask::Seal => {
                if let Err(why) = self.seal_again(&mut record).await {
                    tracing::debug!(acme.certificate = %name, error = %why.message, "cannot seal the keys of a certificate for the current servers");
                }
            }
            CertificateTask::Advice => {
                if let Err(why) = self.take_advice(settings, &mut record).await {
                    tracing::debug!(acme.certificate = %name, error = %why.message, "no renewal information");
                }
            }
        }
        name
    }

    /// Orders a certificate, and stores it or the reason of the failure.
    async fn renew(&self, settings: &AcmeCertificate, record: &mut CertificateRecord<'_>) {
        let failure = match self.obtain(settings, record).await {
            Ok(until) => {
                self.client.metrics.count_attempt("issued");
                self.next_advice.lock().remove(&record.name);
                tracing::info!(acme.certificate = %record.name, valid_until = %until, "a certificate authority has issued a certificate");
                return;
            }
            Err(failure) => failure,
        };
        let recorded = record.fail(&failure).await;
        if !matches!(recorded, Ok(true)) {
            return;
        }
        let next = rfc3339(UnixMillis(record.state.retry_at_millis));
        let name = &record.name;
        if failure.kept == KeptProgress::Waiting {
            tracing::warn!(acme.certificate = %name, reason = failure.reason, error = %failure.message, "a certificate cannot be ordered yet");
            return;
        }
        self.client.metrics.count_attempt("failed");
        tracing::warn!(acme.certificate = %name, reason = failure.reason, error = %failure.message, next_attempt = %next, "no certificate was issued; the current one stays in use");
    }

    /// Returns until when the new certificate is valid.
    async fn obtain(
        &self,
        settings: &AcmeCertificate,
        record: &mut CertificateRecord<'_>,
    ) -> Result<String, AcmeFailure> {
        let check = self.possible_check(&record.name, record.state.failures).ok_or_else(|| {
            let why = "certificate authorities check host names at port 80 or 443, but no gateway is registered that has a listener for HTTP or serves this certificate";
            AcmeFailure::new("acme.no_listener", why, KeptProgress::Waiting)
        })?;
        let client = self.directory_client(settings).await?;
        let after = |failure: AcmeFailure| failure.after(client.retry_after());
        let account = self.account(settings, &client, record).await;
        let account = account.map_err(after)?;
        let certificate = self.order(settings, (&account, check), record).await;
        let certificate = certificate.map_err(after)?;
        let until = rfc3339(UnixMillis(certificate.not_after_millis));
        record.complete(certificate).await?;
        Ok(until)
    }

    fn possible_check(&self, certificate: &str, failures: u32) -> Option<HostnameCheck> {
        let (state, trace) = (self.server.state(), ReadTrace::off());
        gateways::possible_check(&state.read(&trace), certificate, failures)
    }

    async fn directory_client(
        &self,
        settings: &AcmeCertificate,
    ) -> Result<DirectoryClient, AcmeFailure> {
        let failed = |why: String| AcmeFailure::new("acme.unreachable", why, KeptProgress::Order);
        let transport = self.client.transport.get().cloned();
        let transport =
            transport.ok_or_else(|| failed("this server is still starting".to_owned()))?;
        let path = &settings.directory_ca_file;
        if path.is_empty() {
            return Ok(DirectoryClient::new(transport, &settings.directory_ca));
        }
        let read = tokio::fs::read_to_string(path).await;
        let certificates = read.map_err(|why| {
            failed(format!(
                "DirectoryCAFile {path} cannot be read on the leader, {}: {why}",
                self.server.config.node_name
            ))
        })?;
        if certificates.len() > CA_FILE_BYTES_MAX {
            let why = format!("DirectoryCAFile {path} has more than {CA_FILE_BYTES_MAX} bytes");
            return Err(failed(why));
        }
        Ok(DirectoryClient::new(transport, &certificates))
    }

    /// Seals all keys again after servers have joined or left.
    async fn seal_again(&self, record: &mut CertificateRecord<'_>) -> Result<(), AcmeFailure> {
        let state = &mut record.state;
        let account = state.account.as_mut();
        let account = account.map(|account| (ACCOUNT, &mut account.credentials));
        let order = state.order.as_mut();
        let order = order.map(|order| (KEY_PURPOSE, &mut order.keys));
        let issued = state.certificate.as_mut();
        let issued = issued.map(|issued| (KEY_PURPOSE, &mut issued.keys));
        let mut is_changed = false;
        for (purpose, keys) in [account, order, issued].into_iter().flatten() {
            match self.ca.open_secret(purpose, keys) {
                Some(secret) => *keys = self.ca.seal_secret(purpose, secret.reveal())?,
                // Another server can open them when it leads.
                None if self.ca.is_sealed_for_any_server(keys) => continue,
                // They come from another cluster, or all servers that could open them are gone.
                None => keys.clear(),
            }
            is_changed = true;
        }
        match is_changed {
            true => record.save().await,
            false => Ok(()),
        }
    }

    /// Renews earlier if the authority wants it, for example because it will revoke the certificate.
    async fn take_advice(
        &self,
        settings: &AcmeCertificate,
        record: &mut CertificateRecord<'_>,
    ) -> Result<(), AcmeFailure> {
        let next = self.server.clock.monotonic() + ADVICE_INTERVAL;
        self.next_advice.lock().insert(record.name.clone(), next);
        let issued = record.state.certificate.as_ref();
        let chain = issued.map_or_else(String::new, |issued| issued.chain.clone());
        let Some(id) = order::certificate_id(&chain) else {
            return Ok(());
        };
        let client = self.directory_client(settings).await?;
        let account = self.known_account(settings, &client, &record.state).await?;
        let Some(account) = account else {
            return Ok(());
        };
        let (advice, _) = account.renewal_info(&id).await?;
        let window = advice.suggested_window;
        let [start, end] = [window.start, window.end]
            .map(|time| u64::try_from(time.unix_timestamp()).unwrap_or_default() * 1_000);
        let at = schedule::time_in_window((start, end), &chain);
        if at >= record.state.renew_at_millis {
            return Ok(());
        }
        record.state.renew_at_millis = at;
        record.save().await?;
        tracing::info!(acme.certificate = %record.name, renewal = %rfc3339(UnixMillis(at)), "the certificate authority wants an earlier renewal");
        Ok(())
    }
}

/// The sealed keys of a certificate with their purposes.
fn sealed(state: &v1::AcmeState) -> impl Iterator<Item = (&'static str, &[v1::SealedKey])> {
    let account = state.account.iter();
    let account = account.map(|account| (ACCOUNT, &account.credentials[..]));
    let order = state.order.iter();
    let order = order.map(|order| (KEY_PURPOSE, &order.keys[..]));
    let issued = state.certificate.iter();
    let issued = issued.map(|issued| (KEY_PURPOSE, &issued.keys[..]));
    account.chain(order).chain(issued)
}
