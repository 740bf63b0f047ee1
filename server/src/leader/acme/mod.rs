//! Leader task that obtains and renews gateway certificates from public CAs using ACME.
//!
//! The CA validates each host name with a request to port 80. Any gateway can respond, because the response depends
//! only on the path and the account key, which all agents already have. If no gateway serves plain HTTP, the CA
//! validates through a TLS handshake instead, and each challenge response is replicated first. The proxies serve both
//! the challenge responses and the certificates.
//!
//! Every step that must not be repeated is persisted before it starts, so a new leader can resume the order. A failed
//! renewal leaves the current certificate in place.
//!
//! See RFC 8555 (ACME) and RFC 9773 (renewal information).

mod account;
mod client;
mod failure;
mod gateways;
mod metrics;
mod order;
mod record;
mod renewal_info;
mod schedule;
mod tracked;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::{ACME_PROFILE_MIN_VERSION, ReadTrace};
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
use metrics::CertificateTimes;
use record::CertificateRecord;
use tracked::TrackedCertificate;

/// Interval between scans of all certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of certificates that are ordered at the same time.
const ORDERS_MAX: usize = 8;
/// Maximum size of a file with CA certificates.
const CA_FILE_BYTES_MAX: usize = 1 << 20;

/// State of the ACME task while this server is the leader.
struct CertificateOrders<'a> {
    server: &'a ServerCore,
    ca: &'a CertificateAuthority,
    client: &'a AcmeClient,
    creating_account: tokio::sync::Mutex<()>,
    /// In-memory state of each certificate, keyed by config entry name.
    tracked: Mutex<BTreeMap<String, TrackedCertificate>>,
}

/// The next action to perform for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateTask {
    /// Order or renew the certificate.
    Order,
    /// Re-encrypt the certificate's keys for the current servers.
    Seal,
    /// Add the profile to a record from before cluster version 7.
    RecordProfile,
    /// Request the renewal information of the certificate.
    RenewalInfo,
}

pub(super) async fn run(server: &ServerCore, ca: &CertificateAuthority, client: &AcmeClient) {
    let _clear = ClearMetricsOnDrop(client);
    let duty = CertificateOrders {
        server,
        ca,
        client,
        creating_account: tokio::sync::Mutex::default(),
        tracked: Mutex::default(),
    };
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        let entries = duty.entries();
        duty.track(&entries);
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
        self.0.metrics.set_certificates(Vec::new());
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
        let state = self.server.state();
        let trace = ReadTrace::off();
        let found = state.read(&trace).config_entries(Kind::AcmeCertificate);
        found.rows.into_iter().cloned().collect()
    }

    /// Synchronizes `tracked` and the metrics with the config entries.
    fn track(&self, entries: &[Arc<ParsedConfigEntry>]) {
        let now = self.server.clock.wall().get();
        let no_state = v1::AcmeState::default();
        let mut all = self.tracked.lock();
        let mut previous = std::mem::take(&mut *all);
        let mut times = Vec::new();
        for entry in entries {
            let Some(settings) = settings_of(entry) else {
                continue;
            };
            let state = entry.acme.as_deref().unwrap_or(&no_state);
            let tracked = previous.remove(&entry.name);
            let mut tracked = tracked.unwrap_or_else(|| TrackedCertificate::new(settings));
            let issued = state.certificate.as_ref();
            let not_after = issued.map_or(0, |issued| issued.not_after_millis);
            let overdue = tracked.update_overdue(settings, state, now);
            times.push(CertificateTimes {
                name: entry.name.clone(),
                validity_left: Duration::from_millis(not_after.saturating_sub(now)),
                overdue: overdue.unwrap_or_default(),
            });
            all.insert(entry.name.clone(), tracked);
        }
        self.client.metrics.set_certificates(times);
    }

    fn task(&self, entry: &ParsedConfigEntry) -> Option<CertificateTask> {
        let settings = settings_of(entry)?;
        let Some(state) = entry.acme.as_deref() else {
            return Some(CertificateTask::Order);
        };
        let now = self.server.clock.wall().get();
        let assumed_profile = self.assumed_profile(&entry.name, settings);
        if now >= state.retry_at_millis
            && schedule::needs_order(settings, state, &assumed_profile, now)
        {
            return Some(CertificateTask::Order);
        }
        if !sealed(state).all(|(_, keys)| self.ca.is_sealed_for_servers(keys)) {
            return Some(CertificateTask::Seal);
        }
        let issued = state.certificate.as_ref()?;
        if issued.profile.is_none() && self.can_record_profiles() {
            return Some(CertificateTask::RecordProfile);
        }
        // Renewal information is only available from the issuing CA, and only until the certificate expires (RFC 9773
        // §4.3).
        let has_renewal_info =
            issued.directory == settings.directory && now < issued.not_after_millis;
        let timer = self.tracked.lock().get(&entry.name)?.renewal_info;
        (has_renewal_info && timer.is_due(self.server.clock.monotonic()))
            .then_some(CertificateTask::RenewalInfo)
    }

    /// See [`TrackedCertificate::assumed_profile`].
    fn assumed_profile(&self, name: &str, settings: &AcmeCertificate) -> String {
        let all = self.tracked.lock();
        let assumed = all.get(name).map(|tracked| &tracked.assumed_profile);
        assumed.unwrap_or(&settings.profile).clone()
    }

    /// Returns `true` if all servers support the `profile` field. Older servers would drop the field, and their state
    /// would diverge.
    fn can_record_profiles(&self) -> bool {
        self.server.state().cluster_version() >= ACME_PROFILE_MIN_VERSION
    }

    /// Returns the value of the `profile` field for a new order or certificate.
    fn profile_field(&self, settings: &AcmeCertificate) -> Option<String> {
        self.can_record_profiles().then(|| settings.profile.clone())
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
            CertificateTask::RecordProfile => {
                if let Some(issued) = &mut record.state.certificate {
                    issued.profile = Some(self.assumed_profile(&name, settings));
                }
                if let Err(why) = record.save().await {
                    tracing::debug!(acme.certificate = %name, error = %why.message, "cannot record the profile of a certificate");
                }
            }
            CertificateTask::RenewalInfo => self.update_renewal_time(settings, &mut record).await,
        }
        name
    }

    /// Orders a certificate and stores either the certificate or the failure reason.
    async fn renew(&self, settings: &AcmeCertificate, record: &mut CertificateRecord<'_>) {
        let failure = match self.obtain(settings, record).await {
            Ok(until) => {
                self.client.metrics.count_attempt("issued");
                let tracked = TrackedCertificate::new(settings);
                self.tracked.lock().insert(record.name.clone(), tracked);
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

    /// Obtains and stores a certificate, and returns its expiry time.
    async fn obtain(
        &self,
        settings: &AcmeCertificate,
        record: &mut CertificateRecord<'_>,
    ) -> Result<String, AcmeFailure> {
        let check = self
            .possible_check(&record.name, record.state.failures)
            .ok_or_else(|| {
                let why = "certificate authorities check host names at port 80 or 443, but no \
                           gateway is registered that has a listener for HTTP or serves this \
                           certificate";
                AcmeFailure::new("acme.no_listener", why, KeptProgress::Waiting)
            })?;
        let client = self.directory_client(settings).await?;
        let after = |failure: AcmeFailure| failure.after(client.retry_after());
        let account = self.account(settings, &client, record).await;
        let account = account.map_err(after)?;
        let certificate = self.order(settings, &account, check, record).await;
        let certificate = certificate.map_err(after)?;
        let until = rfc3339(UnixMillis(certificate.not_after_millis));
        record.complete(certificate).await?;
        Ok(until)
    }

    fn possible_check(&self, certificate: &str, failures: u32) -> Option<HostnameCheck> {
        let state = self.server.state();
        let trace = ReadTrace::off();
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
        let clock = self.server.clock.clone();
        let path = &settings.directory_ca_file;
        if path.is_empty() {
            return Ok(DirectoryClient::new(
                transport,
                clock,
                &settings.directory_ca,
            ));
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
        Ok(DirectoryClient::new(transport, clock, &certificates))
    }

    /// Re-encrypts all keys after servers have joined or left.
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
                // Another server can decrypt the keys once it becomes leader.
                None if self.ca.is_sealed_for_any_server(keys) => continue,
                // The keys are unrecoverable: they come from another cluster, or every server that could decrypt them
                // has left.
                None => keys.clear(),
            }
            is_changed = true;
        }
        if is_changed {
            record.save().await
        } else {
            Ok(())
        }
    }
}

/// Returns the encrypted keys of a certificate, each with its purpose string.
fn sealed(state: &v1::AcmeState) -> impl Iterator<Item = (&'static str, &[v1::SealedKey])> {
    let account = state.account.iter();
    let account = account.map(|account| (ACCOUNT, &account.credentials[..]));
    let order = state.order.iter();
    let order = order.map(|order| (KEY_PURPOSE, &order.keys[..]));
    let issued = state.certificate.iter();
    let issued = issued.map(|issued| (KEY_PURPOSE, &issued.keys[..]));
    account.chain(order).chain(issued)
}
